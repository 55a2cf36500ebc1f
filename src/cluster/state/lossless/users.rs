//! How the shared users of a standalone group (`users/`) and lossless failover depend on each other.

use crate::NodeId;
use crate::lossless::policy::Policy;
use crate::state::Cluster;
use crate::users::Standing;

/// What the exchange of users has found.
#[derive(Default)]
pub(super) struct Users {
    /// This member has restarted, and may lack acknowledged changes. It does not count as in sync.
    pub is_catching_up: bool,
    /// The members that lack acknowledged changes. The primary does not add them to the in-sync set.
    pub outdated_members: Vec<NodeId>,
}

impl Cluster {
    /// What the exchange of users needs to know. `boot_ms` is the clock of leases.
    pub fn standing(&self, boot_ms: i64) -> Standing {
        let group = (self.lossless.record()).and_then(|record| record.groups.first());
        let recorded = group.into_iter().flat_map(|group| group.members());
        let mut in_sync: Vec<NodeId> = recorded.map(|member| member.node).collect();
        if let Policy::Primary(rule) = self.lossless.policy() {
            let awaited = rule.waits_for.iter().map(|replica| replica.node);
            let joining: Vec<NodeId> = awaited.filter(|node| !in_sync.contains(node)).collect();
            in_sync.extend(joining);
        }
        let nodes = self.members.nodes.iter().map(|(_, node)| node);
        let others = nodes.filter(|node| !node.is_myself() && !node.is_in_handshake());
        Standing {
            is_founded: self.is_founded(),
            epoch: group.map_or(0, |group| group.epoch),
            primary: group.map(|group| group.primary_node()),
            is_leading: self.lossless.led_group().is_some(),
            is_serving: self.serves_until_ms() > boot_ms,
            in_sync,
            others: others.map(|node| node.id).collect(),
            listed: self.group().map_or(0, |group| group.members.len()),
            lease_ms: self.env.settings.lossless_timeout_ms,
        }
    }

    /// Takes over the findings of the exchange of users.
    pub fn observe_users(&mut self, is_catching_up: bool, outdated_members: Vec<NodeId>) {
        let users = &mut self.lossless.users;
        self.env.todo.map |= users.is_catching_up != is_catching_up;
        users.is_catching_up = is_catching_up;
        users.outdated_members = outdated_members;
    }

    /// Whether this member must not serve data, because its users may be out of date.
    pub(in crate::state) fn lacks_users(&self) -> bool {
        self.lossless.users.is_catching_up && self.is_founded()
    }
}
