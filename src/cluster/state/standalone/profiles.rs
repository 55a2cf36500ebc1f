//! The [profiles](Profile) of the members, and the ports at which clients reach each of them.
//!
//! While TLS is turned on or off, `group-members` and the members' ports change at different moments. So a listed port is given to
//! clients only as long as the member's profile does not contradict it.

use super::SILENT_LEASES;
use crate::NodeId;
use crate::lossless::message::Message;
use crate::standalone::{ClientPorts, GroupSettings, Profile};
use crate::state::{Cluster, NodeKey};

/// The last profile of a member, which may be this one.
pub(super) struct Reported {
    profile: Profile,
    at_ms: i64,
    /// The member has listened on its listed port, so no NAT or proxy translates its ports.
    is_direct: bool,
}

impl Cluster {
    /// Takes note of this member's profile.
    pub fn observe_profile(&mut self, profile: Profile) {
        self.on_profile(self.my_id(), profile);
    }

    pub(in crate::state) fn on_profile(&mut self, node: NodeId, profile: Profile) {
        let (Some(group), Some(key)) = (self.group(), self.members.nodes.find(&node)) else {
            return;
        };
        let ports = [profile.ports.plain, profile.ports.tls];
        let earlier = self.standalone.profiles.get(&node);
        let is_direct = earlier.is_some_and(|earlier| earlier.is_direct)
            || (self.listed_port(key, group)).is_some_and(|port| ports.contains(&port));
        let reported = Reported {
            profile,
            at_ms: self.env.now_ms,
            is_direct,
        };
        self.standalone.profiles.insert(node, reported);
    }

    /// `None` for a member that has not been heard, or whose release reports no profile.
    pub(super) fn profile_of(&self, node: NodeId) -> Option<&Profile> {
        Some(&self.standalone.profiles.get(&node)?.profile)
    }

    /// Sends this member's profile, and forgets those of members that are gone or now run a release without profiles.
    pub(super) fn exchange_profiles(&mut self) {
        let limit_ms = SILENT_LEASES * self.env.settings.lossless_timeout_ms;
        let myself = self.my_id();
        let reports = &self.standalone.reports;
        self.standalone.profiles.retain(|node, reported| {
            let heard_ms = reports.get(node).map(|(_, at_ms)| *at_ms);
            *node == myself || heard_ms.is_some_and(|at_ms| at_ms - reported.at_ms <= limit_ms)
        });
        let Some(profile) = self.profile_of(myself).cloned() else {
            return;
        };
        // An older release closes a link on which it gets an unknown message before it knows the sender. One that reports knows it.
        let mut receivers: Vec<NodeId> = self.standalone.reports.keys().copied().collect();
        receivers.retain(|node| self.recent_report(*node).is_some());
        for node in receivers {
            let message = Message::Profile(profile.clone());
            self.with_lossless(|lossless, cx| lossless.tell(cx, node, message));
        }
    }

    fn listed_port(&self, key: NodeKey, group: &GroupSettings) -> Option<u16> {
        let listed = group.members.iter().find(|member| self.is_at(key, member));
        listed.map(|member| member.port)
    }

    /// The ports at which a member is reached. If they may be translated, only the listed one is known, which is for the transport
    /// that this member uses itself.
    pub(super) fn ports_of(&self, key: NodeKey, group: &GroupSettings) -> ClientPorts {
        let node = &self.members.nodes[key];
        let tls = self.env.settings.tls;
        match self.standalone.profiles.get(&node.id) {
            Some(reported) if reported.is_direct => reported.profile.ports,
            Some(reported) if reported.profile.ports.of(tls) == 0 => ClientPorts::default(),
            _ => {
                let listed_port = self.listed_port(key, group);
                let port = listed_port.unwrap_or(node.address.client_port(tls));
                ClientPorts::default().with(tls, port)
            }
        }
    }
}
