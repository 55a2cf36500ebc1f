//! Where a server is: the host as it was given, its address, and its port.

use std::net::IpAddr;

use super::own::Surroundings;

/// Where a server is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    /// As it was given: a host name or an address.
    pub host: String,
    /// The address; empty while a host name cannot be resolved.
    pub ip: String,
    /// The port; zero for an address that is known to be wrong.
    pub port: u16,
}

/// Whether `host` is not an IP address.
pub(super) fn is_name(host: &str) -> bool {
    host.parse::<IpAddr>().is_err()
}

impl Address {
    /// Resolves `host`; a name only if `names` allows that. `None` if it cannot be resolved, or not yet.
    pub(super) fn resolve(
        host: &str,
        port: u16,
        names: bool,
        outside: &mut dyn Surroundings,
    ) -> Option<Address> {
        if names && is_name(host) {
            outside.refresh(host);
        }
        Address::known(host, port, names, outside)
    }

    /// The same without starting a lookup.
    pub(super) fn known(
        host: &str,
        port: u16,
        names: bool,
        outside: &dyn Surroundings,
    ) -> Option<Address> {
        let ip = match host.parse::<IpAddr>() {
            Ok(ip) => ip,
            Err(_) if names => outside.known(host)?,
            Err(_) => return None,
        };
        Some(Address {
            host: host.to_owned(),
            ip: ip.to_string(),
            port,
        })
    }

    /// A host that is known to exist, although its name cannot be resolved at the moment.
    pub(super) fn unresolved(host: &str, port: u16) -> Address {
        Address {
            host: host.to_owned(),
            ip: String::new(),
            port,
        }
    }

    /// Whether both belong to one server: by address, or by name.
    pub fn is_same(&self, other: &Address) -> bool {
        self.port == other.port
            && (!self.ip.is_empty() && self.ip == other.ip
                || self.host.eq_ignore_ascii_case(&other.host))
    }

    /// What is shown to others: the name or the address.
    pub fn shown(&self, by_name: bool) -> &str {
        if by_name { &self.host } else { &self.ip }
    }

    /// The key of a replica: host and port, the former in brackets when it has colons.
    pub(super) fn key(&self, by_name: bool) -> String {
        let host = self.shown(by_name);
        match host.contains(':') {
            true => format!("[{host}]:{}", self.port),
            false => format!("{host}:{}", self.port),
        }
    }
}
