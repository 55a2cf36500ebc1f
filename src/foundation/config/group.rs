//! The settings of a standalone group (`group-name`, `group-members`), and what follows from them.

use std::fmt;

use super::Config;
use crate::base::sort::ColdSort;

/// The bus listens on the client port plus this, unless `cluster-port` is set.
pub const BUS_PORT_OFFSET: u16 = 10_000;
/// The Sentinel port is the client port plus this, unless `group-sentinel-port` is set.
const SENTINEL_PORT_OFFSET: u16 = 20_000;

/// One word of `group-members`: `host[:port[@bus-port]]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemberAddress {
    /// A host name in lower case, or an IP address.
    pub host: String,
    /// The port for clients and replicas.
    pub port: u16,
    /// The port of the bus.
    pub bus_port: u16,
}

impl MemberAddress {
    fn parse(word: &str, default_port: u16) -> Option<Self> {
        let port_of = |text: &str| text.parse().ok().filter(|port| *port != 0);
        let (address, bus_port) = match word.split_once('@') {
            Some((address, bus_port)) => (address, Some(port_of(bus_port)?)),
            None => (word, None),
        };
        let is_ipv6 = |text: &str| text.parse::<std::net::Ipv6Addr>().is_ok();
        let (host, port) = match address.rsplit_once(':') {
            Some((host, port)) if !is_ipv6(address) && !address.ends_with(']') => {
                (host, port_of(port)?)
            }
            _ => (address, default_port),
        };
        let bracketed = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let host = bracketed.unwrap_or(host);
        let is_name_byte = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_name = (1..256).contains(&host.len()) && host.bytes().all(is_name_byte);
        (is_name || is_ipv6(host)).then_some(MemberAddress {
            host: host.to_ascii_lowercase(),
            port,
            bus_port: bus_port.or(port.checked_add(BUS_PORT_OFFSET))?,
        })
    }
}

impl MemberAddress {
    /// Checks that the host can be one. The resolver reads any digits and dots as an IPv4 address, whose last number fills the
    /// remaining bytes, as in `127.1`.
    fn check_host(&self) -> Result<(), String> {
        let host = &self.host;
        if !host
            .bytes()
            .all(|byte| byte.is_ascii_digit() || byte == b'.')
        {
            return Ok(());
        }
        if host.parse::<u16>().is_ok() {
            return Err(format!(
                "'{host}' is a port without a host. Write each member as one word, such as 127.0.0.1:{host}"
            ));
        }
        let numbers: Option<Vec<u64>> = host.split('.').map(|part| part.parse().ok()).collect();
        match numbers.as_deref() {
            Some([first @ .., last])
                if first.len() < 4
                    && first.iter().all(|number| *number < 256)
                    && *last < 1 << (8 * (4 - first.len())) =>
            {
                Ok(())
            }
            _ => Err(format!("'{host}' is not a valid IPv4 address")),
        }
    }

    /// Checks that this member and a different entry of the list can both exist.
    fn check_beside(&self, other: &MemberAddress) -> Result<(), String> {
        if self == other {
            return Err(format!("{self} is listed twice"));
        }
        let other_ports = [other.port, other.bus_port];
        let mut own_ports = [self.port, self.bus_port].into_iter();
        let Some(shared_port) = own_ports.find(|port| other_ports.contains(port)) else {
            return Ok(());
        };
        if self.host == other.host {
            return Err(format!("{self} and {other} both need port {shared_port}"));
        }
        // On one machine, a wildcard with a port of its own works like a loopback address.
        let is_wildcard = |member: &&MemberAddress| {
            (member.host.parse::<std::net::IpAddr>()).is_ok_and(|ip| ip.is_unspecified())
        };
        match [self, other].into_iter().find(is_wildcard) {
            Some(member) => Err(format!(
                "'{}' is the wildcard address. List the address at which the other members reach that member",
                member.host
            )),
            None => Ok(()),
        }
    }
}

impl fmt::Display for MemberAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port)?,
            false => write!(f, "{}:{}", self.host, self.port)?,
        }
        match self.port.checked_add(BUS_PORT_OFFSET) == Some(self.bus_port) {
            true => Ok(()),
            false => write!(f, "@{}", self.bus_port),
        }
    }
}

impl Config {
    /// Whether this server is a member of a standalone group.
    #[inline]
    pub fn is_group(&self) -> bool {
        !self.group_name.is_empty()
    }

    /// Whether it runs the cluster bus: as a cluster node, or as a member of a group.
    #[inline]
    pub fn has_bus(&self) -> bool {
        self.cluster_enabled || self.is_group()
    }

    /// Whether it asks for lossless failover.
    pub fn wants_lossless(&self) -> bool {
        self.cluster_lossless || self.is_group()
    }

    /// The password for other servers. The members of a group share `requirepass` unless `masterauth` is set.
    pub fn peer_password(&self) -> &[u8] {
        match self.is_group() {
            true => self.bus_password(),
            false => &self.masterauth,
        }
    }

    /// The user as which this server logs in on the bus of its group or cluster.
    pub fn bus_user(&self) -> &[u8] {
        match self.masteruser.is_empty() {
            true => b"default",
            false => &self.masteruser,
        }
    }

    /// The password of [`Self::bus_user`].
    pub fn bus_password(&self) -> &[u8] {
        match self.masterauth.is_empty() {
            true => &self.requirepass,
            false => &self.masterauth,
        }
    }

    /// The port on which the other members reach this one.
    fn member_port(&self) -> u16 {
        match self.tls_replication {
            true => self.tls_port,
            false => self.port,
        }
    }

    /// The port on which a member answers as a Sentinel; `None` if it would be above 65535.
    pub fn sentinel_port(&self) -> Option<u16> {
        match self.group_sentinel_port {
            0 => self.member_port().checked_add(SENTINEL_PORT_OFFSET),
            port => Some(port),
        }
    }

    /// The members in sorted order, or what is wrong with the list.
    pub fn member_addresses(&self) -> Result<Vec<MemberAddress>, String> {
        // One quoted argument may hold the whole list, as when it comes from an environment variable.
        let words = self.group_members.iter();
        let words = words.flat_map(|word| word.split([',', ' ']));
        let parse = |word: &str| {
            MemberAddress::parse(word, self.member_port()).ok_or_else(|| {
                let word = word.escape_debug();
                format!("'{word}' is not host, host:port or host:port@bus-port, with a bus port of at most 65535")
            })
        };
        let members = words.filter(|word| !word.is_empty()).map(parse);
        let mut members = members.collect::<Result<Vec<_>, _>>()?;
        members.cold_sort();
        for (index, member) in members.iter().enumerate() {
            member.check_host()?;
            if member.port == member.bus_port {
                return Err(format!(
                    "{member} has the same port for clients and the bus"
                ));
            }
            for earlier in &members[..index] {
                earlier.check_beside(member)?;
            }
        }
        match members.len() {
            3 | 5 => Ok(members),
            count => Err(format!(
                "a group has three or five members, including this server, but {count} are listed"
            )),
        }
    }

    /// Whether a member listens for clients or for the bus on this port.
    fn is_client_or_bus_port(&self, port: u16) -> bool {
        let bus_port = match self.cluster_port {
            0 => self.member_port().checked_add(BUS_PORT_OFFSET),
            bus_port => Some(bus_port),
        };
        [Some(self.port), Some(self.tls_port), bus_port].contains(&Some(port))
    }

    /// Checks the settings of lossless failover against each other. The error has a directive and the reason.
    pub fn check_lossless(&self) -> Result<(), (&'static str, String)> {
        let (name, reason) = if !self.is_group() {
            if !self.group_members.is_empty() {
                ("group-members", "it needs 'group-name'")
            } else if self.cluster_lossless && !self.cluster_enabled {
                (
                    "cluster-lossless",
                    "it needs 'cluster-enabled yes'. Sentinel and REPLICAOF can promote a replica that lacks writes. \
                     For lossless failover without cluster mode, set 'group-name' and 'group-members'",
                )
            } else {
                return Ok(());
            }
        } else if self.cluster_enabled {
            (
                "group-name",
                "a group is not a cluster. Remove it, or 'cluster-enabled yes'",
            )
        } else if self.tls_cluster != self.tls_replication {
            (
                "tls-cluster",
                "in a group it must have the same value as 'tls-replication'",
            )
        } else if self.member_port() == 0 {
            (
                "group-name",
                "it needs 'port', or 'tls-port' with 'tls-replication yes' and 'tls-cluster yes'",
            )
        } else if self.sentinel_port().is_none() {
            (
                "group-name",
                "the Sentinel port, which is the port plus 20000, is too high. Set 'group-sentinel-port'",
            )
        } else if (self.sentinel_port()).is_some_and(|port| self.is_client_or_bus_port(port)) {
            (
                "group-sentinel-port",
                "the Sentinel port must differ from 'port', 'tls-port' and the bus port, which is the port plus 10000 by default",
            )
        } else {
            let members = self.member_addresses();
            return members.map(drop).map_err(|it| ("group-members", it));
        };
        Err((name, reason.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_a_host_and_optional_ports() {
        for (word, shown) in [
            ("Node-1.example", "node-1.example:6379"),
            ("10.0.0.1:7000", "10.0.0.1:7000"),
            ("10.0.0.1:7000@17000", "10.0.0.1:7000"),
            ("app_db_1:60000@7001", "app_db_1:60000@7001"),
            ("::1", "[::1]:6379"),
            ("[::1]", "[::1]:6379"),
            ("[fd00::2]:7000", "[fd00::2]:7000"),
        ] {
            let member = MemberAddress::parse(word, 6379).expect(word);
            assert_eq!(member.to_string(), shown);
        }
        for word in [
            ":7000", "a:0", "a:x", "a:60000", "a:1@", "a/b", "a\r\n", "a:1:2",
        ] {
            assert_eq!(MemberAddress::parse(word, 6379), None, "{word}");
        }
    }
}
