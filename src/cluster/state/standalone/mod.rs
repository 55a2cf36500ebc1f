//! A member of a standalone group. It does what an operator does for a lossless cluster with one primary: it meets the listed
//! servers, gives all slots to one of them, and forgets those that have been replaced. Lossless failover does everything else.
//!
//! A node is a member because it answers at a listed address. So gossip adds, moves and removes no node here. One that has left
//! the list stays a member while the record names it.
//!
//! - `founding.rs`: the choice of the first primary
//! - `profiles.rs`: what the members report about their configuration, and their ports for clients
//! - `roster.rs`: which node answers at which listed address
//! - `transport.rs`: moving the links to other client ports, and to TLS and back
//! - `view.rs`: the group as this member describes it

mod founding;
mod profiles;
mod roster;
mod transport;
mod view;

use std::collections::BTreeMap;

use super::{Cluster, Failover};
use crate::NodeId;
use crate::address::IpText;
use crate::lossless::message::{LocalData, Message, Presence};
use crate::standalone::GroupSettings;
use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::config::MemberAddress;
use slotwise_foundation::resp::ErrorReply;

/// A member that has been silent for this many leases is reported as down.
const SILENT_LEASES: i64 = 3;

/// The state of a member.
#[derive(Default)]
pub(super) struct Standalone {
    /// The IP addresses of each listed host.
    resolved: BTreeMap<String, Vec<IpText>>,
    /// For each known member that does not answer: when the other addresses of its name are tried next.
    next_search_ms: BTreeMap<MemberAddress, i64>,
    /// Why the server at an IP address and bus port has refused this member's last link.
    refusals: BTreeMap<(String, u16), roster::Refusal>,
    /// The last report of each other member, and its time.
    reports: BTreeMap<NodeId, (Presence, i64)>,
    profiles: BTreeMap<NodeId, profiles::Reported>,
    /// Some member has another list, and that has been logged.
    has_other_lists: bool,
    transport: transport::Transport,
    data: LocalData,
    founding: founding::Founding,
}

/// The text of an error after its first word.
fn without_code(error: &ErrorReply) -> String {
    let text = String::from_utf8_lossy(error.as_bytes());
    text.split_once(' ').map_or("", |it| it.1).to_owned()
}

impl Cluster {
    /// The settings of this node's group, if it is a member of one.
    pub fn group(&self) -> Option<&GroupSettings> {
        self.env.settings.group.as_ref()
    }

    /// Takes note of whether this member has keys or functions.
    pub fn observe_data(&mut self, has_data: bool) {
        self.standalone.data.has_data = has_data;
    }

    /// Called ten times a second.
    pub(super) fn tick_standalone(&mut self) {
        let Some(group) = self.group().cloned() else {
            return;
        };
        let data = &mut self.standalone.data;
        data.is_loading = self.env.observed.is_loading;
        data.is_replicating = self.env.observed.is_replicating;
        data.offset = self.env.observed.repl_offset;
        let presence = self.presence(&group);
        self.compare_lists(presence.member_list);
        self.with_lossless(|it, cx| it.tell_each(cx, Message::Presence(presence)));
        self.exchange_profiles();
        self.tick_transport(&group);
        self.meet_missing_members(&group);
        self.ping_new_members(&group);
        self.forget_former_members(&group);
        self.tick_founding(&group);
    }

    fn presence(&self, group: &GroupSettings) -> Presence {
        Presence {
            data: self.standalone.data,
            sentinel_port: group.sentinel_port,
            announced_host: group.announced_host.clone(),
            announced_port: group.announced_port,
            is_linked: self.env.observed.is_linked && !self.env.observed.is_loading,
            is_in_sync: self.lossless.promotable_group(&self.env).is_some()
                && !self.awaits_vote(group),
            member_list: crc64(group.member_list().as_bytes()),
            outage: self.group_outage().as_ref().map(without_code),
        }
    }

    pub(super) fn on_presence(&mut self, sender: NodeId, presence: Presence) {
        if self.group().is_some() {
            let report = (presence, self.env.now_ms);
            self.standalone.reports.insert(sender, report);
        }
    }

    /// The report of another member, if that is recent.
    fn recent_report(&self, node: NodeId) -> Option<&Presence> {
        let (presence, at_ms) = self.standalone.reports.get(&node)?;
        let limit_ms = SILENT_LEASES * self.env.settings.lossless_timeout_ms;
        (self.env.now_ms - at_ms <= limit_ms).then_some(presence)
    }

    /// The reply to requests for data, if this member neither replicates nor is a primary that can serve.
    pub(super) fn group_outage(&self) -> Option<ErrorReply> {
        let obstacle = &self.standalone.founding.obstacle;
        match self.lossless.outage() {
            _ if self.me().is_replica() => {
                let primary = self.me().primary.map(|key| &self.members.nodes[key]);
                let has_address = primary.is_some_and(|node| !node.address.ip.is_empty());
                (!has_address && !self.env.observed.is_replicating)
                    .then_some(ErrorReply::GROUP_NO_SUCCESSOR)
            }
            Some(error) if self.is_lossless() => Some(error.clone()),
            _ if self.lossless.led_group().is_some() && obstacle.is_empty() => None,
            _ => Some(ErrorReply::group_not_ready(match obstacle.is_empty() {
                true => "this member is starting",
                false => obstacle,
            })),
        }
    }

    /// SENTINEL FAILOVER: has an in-sync replica replace the primary, without loss.
    pub fn replace_primary(&mut self, now_ms: i64) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        if self.manual.is_running() {
            return Err(ErrorReply::FAILOVER_IN_PROGRESS);
        }
        let is_listed = |node: NodeId| {
            let key = self.members.nodes.find(&node);
            (key.zip(self.group())).is_some_and(|(key, group)| self.is_listed(key, group))
        };
        let (successor, epoch) = (self.lossless)
            .choose_successor(&self.members, &self.env, is_listed)
            .ok_or(ErrorReply::NO_GOOD_REPLICA)?;
        self.with_lossless(|it, cx| it.tell(cx, successor, Message::Replace { epoch }));
        Ok(())
    }

    /// Starts the manual failover that a member has asked this one for. A primary that is down is replaced without one.
    pub(super) fn on_replace(&mut self, epoch: u64) {
        let group = self.lossless.promotable_group(&self.env);
        if self.group().is_some()
            && group.is_some_and(|group| group.epoch == epoch)
            && !self.manual.is_running()
        {
            let _ = self.failover(self.env.now_ms, Failover::Plain);
        }
    }

    /// SENTINEL FAILOVER with TAKEOVER: this member becomes the primary, even if it lacks writes. The outcome has a ticket.
    pub fn take_over_group(&mut self, now_ms: i64) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let mut listed = self.group().into_iter().flat_map(|group| &group.members);
        if let Some(refusal) = listed.find_map(|member| self.refusal_by(member)) {
            return Err(ErrorReply::group_takeover_refused(&refusal));
        }
        match self.with_lossless(|it, cx| it.record_takeover(cx)) {
            true => Ok(()),
            false => Err(ErrorReply::GROUP_NO_TAKEOVER),
        }
    }
}
