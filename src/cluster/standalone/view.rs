//! A group as one member sees it, for its Sentinel port, INFO, the metrics and the dashboard.

use std::fmt;

use super::{ClientPorts, Difference};
use crate::NodeId;

/// An address for clients.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostPort {
    /// A host name or an IP address.
    pub host: String,
    /// The port.
    pub port: u16,
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.host.contains(':') {
            true => write!(f, "[{}]:{}", self.host, self.port),
            false => write!(f, "{}:{}", self.host, self.port),
        }
    }
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberView {
    /// `None` for a listed address at which no member is known, and for a primary outside the group.
    pub id: Option<NodeId>,
    /// Where clients reach it that use the same transport as this member.
    pub address: HostPort,
    /// Its ports for clients with and without TLS, as far as they are known.
    pub ports: ClientPorts,
    /// Its Sentinel port refuses clients without TLS.
    pub requires_tls: bool,
    /// Its Sentinel port; 0 until it has been heard.
    pub sentinel_port: u16,
    /// It is this server.
    pub is_myself: bool,
    /// It is the primary.
    pub is_primary: bool,
    /// It has all acknowledged writes.
    pub is_in_sync: bool,
    /// It has been heard recently.
    pub is_up: bool,
    /// The milliseconds since it was last heard; 0 if it never was.
    pub silent_ms: i64,
    /// It is a replica that applies the stream of its primary.
    pub is_linked: bool,
    /// It reports that it refuses requests for data.
    pub has_outage: bool,
    /// Its replication offset.
    pub offset: u64,
}

/// See the module documentation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupView {
    /// `group-name`.
    pub name: String,
    /// Rises with each promotion; 0 until the group has formed.
    pub epoch: u64,
    /// The members, in the order of their addresses.
    pub members: Vec<MemberView>,
    /// Before the group has formed: the server that this member replicates.
    pub source: Option<MemberView>,
    /// How many members a failover needs.
    pub quorum: usize,
    /// This member hears most members, or has a lease. Otherwise the group may have a primary that it does not know.
    pub is_current: bool,
    /// This server has been removed from the group, and learns of no further changes.
    pub has_left: bool,
    /// Why the group cannot serve, as far as this member knows.
    pub reason: Option<String>,
    /// While the group has no serving primary: the reachable member with the most data.
    pub best_copy: Option<HostPort>,
    /// The settings in which the members that are up differ.
    pub differences: Vec<Difference>,
    /// After how many milliseconds of silence a primary is replaced.
    pub down_after_ms: i64,
    /// `cluster-manual-failover-timeout`.
    pub failover_timeout_ms: i64,
}

impl GroupView {
    /// The group for clients with or without TLS. A server that has no port for them counts as unknown, so they are not sent to it.
    pub fn for_clients(&self, tls: bool) -> GroupView {
        let mut view = self.clone();
        view.source.take_if(|source| source.ports.of(tls) == 0);
        for member in &mut view.members {
            member.address.port = member.ports.of(tls);
            if member.address.port == 0 {
                member.id = None;
                member.is_primary = false;
            }
            if member.address.port == 0 || member.requires_tls && !tls {
                member.sentinel_port = 0;
            }
        }
        view
    }

    /// The server to which clients are sent.
    pub fn primary(&self) -> Option<&MemberView> {
        let own = self.members.iter().find(|member| member.is_primary);
        own.or(self.source.as_ref())
    }

    /// The known members other than the primary.
    pub fn replicas(&self) -> impl Iterator<Item = &MemberView> {
        (self.members.iter()).filter(|member| member.id.is_some() && !member.is_primary)
    }

    /// This server.
    pub fn myself(&self) -> Option<&MemberView> {
        self.members.iter().find(|member| member.is_myself)
    }
}
