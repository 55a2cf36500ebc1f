//! This node's health report, and the handover by which a primary that cannot do its job gives way.
//!
//! A handover is an ordinary promotion that the primary invites, so it is safe at any moment. The primary keeps serving until a
//! successor is recorded, and invites only a healthy one. A fault that all members share therefore causes no failover.

use std::cmp::Reverse;

use super::Lossless;
use super::context::Context;
use crate::NodeId;
use crate::lossless::message::Message;
use crate::lossless::policy::ReplicationStatus;
use crate::lossless::record::Group;
use crate::lossless::report::{NodeHealth, Report};
use crate::lossless::timing::Timing;
use crate::state::env::Env;
use crate::state::membership::Membership;
use slotwise_foundation::base::crc64::crc64;
use slotwise_foundation::base::sort::ColdSort;

/// The leases after which the next replica is invited. The first may be unable to reach the keepers.
const INVITATION_LEASES: i64 = 4;

/// This node's health, and the progress of its handover.
#[derive(Default)]
pub(super) struct Handover {
    health: NodeHealth,
    /// The shutdown has paused writes, and all are committed.
    is_drained: bool,
    /// When the first invitation is or was due.
    due_ms: Option<i64>,
}

impl Handover {
    /// The number of the current invitation, if one is due. A fault has to last for a lease.
    fn attempt(&mut self, now_ms: i64, timing: Timing) -> Option<usize> {
        let delay_ms = match self.health {
            NodeHealth::Stopping => self.is_drained.then_some(0)?,
            _ => timing.lease_ms,
        };
        let waited_ms = now_ms - *self.due_ms.get_or_insert(now_ms + delay_ms);
        (waited_ms >= 0).then(|| (waited_ms / (INVITATION_LEASES * timing.lease_ms)) as usize)
    }
}

impl Lossless {
    /// The verdict on this node.
    pub fn own_health(&self) -> NodeHealth {
        self.handover.health
    }

    /// Sets the verdict from what the driver has observed, and from this node's view of the cluster.
    pub fn observe_health(&mut self, cx: &mut Context<'_>, observed: NodeHealth) {
        let health = match self.is_on() && cx.members.is_isolated(cx.env) {
            true => observed.max(NodeHealth::Isolated),
            false => observed,
        };
        if health != self.own_health() {
            self.handover = Handover {
                health,
                ..Handover::default()
            };
            let level = match health {
                NodeHealth::Ok | NodeHealth::Stopping => log::Level::Info,
                _ => log::Level::Warn,
            };
            cx.env
                .note(level, format!("Node health changed: {}", health.word()));
            self.adopt_when_durable(cx);
            self.tick_soon(cx.env);
        }
    }

    pub(super) fn report(&self, env: &Env) -> Report {
        let (health, zone) = (self.own_health(), &env.settings.zone);
        Report {
            run: self.identity().run,
            health,
            can_lead: health == NodeHealth::Ok
                && !env.settings.replica_no_failover
                && !self.comparison.must_wait()
                && self.promotable_group(env).is_some(),
            zone: (!zone.is_empty()).then(|| crc64(zone.as_bytes())),
            lease_ms: Some(self.timing.lease_ms),
        }
    }

    pub(super) fn broadcast_report_change(&mut self, cx: &mut Context<'_>) {
        let (node, report) = (self.node, self.report(cx.env));
        if self.reports.update(node, report) {
            self.tell_all(cx, Message::Report(report));
        }
    }

    /// Whether a member of this node's group would accept a handover.
    pub(super) fn is_successor(&self, node: NodeId) -> bool {
        self.reports.of(node).can_lead && self.was_heard(node, self.timing.lease_ms)
    }

    /// A healthy in-sync replica for a manual failover, preferably this node, and the epoch of its primary.
    pub(in crate::state) fn choose_successor(
        &self,
        members: &Membership,
        env: &Env,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<(NodeId, u64)> {
        let group = self.own_group(members)?;
        let is_fit = |node: &NodeId| match *node == self.node {
            true => self.report(env).can_lead,
            false => self.is_successor(*node),
        };
        let replicas = group.replicas.iter().map(|member| member.node);
        let replicas = replicas.filter(|node| is_eligible(*node));
        let successor = replicas.filter(is_fit).max_by_key(|it| *it == self.node)?;
        Some((successor, group.epoch))
    }

    /// Invites a replica if this primary has to give way. A node that cannot even save its promotion does so too.
    pub(super) fn tick_handover(&mut self, cx: &mut Context<'_>, replication: &ReplicationStatus) {
        let (record, timing) = (self.latest.clone(), self.timing);
        let group = record.as_ref().and_then(|record| record.led_by(self.node));
        let Some(group) = group.filter(|it| self.own_health().gives_way() && !it.is_empty()) else {
            self.handover.due_ms = None;
            return;
        };
        let mut replicas: Vec<NodeId> = group.replicas.iter().map(|member| member.node).collect();
        if self.led_group().is_none() {
            // There are no heartbeats to show who is alive.
            replicas
                .iter()
                .for_each(|node| self.tell(cx, *node, Message::Ping));
        }
        replicas.retain(|node| self.is_successor(*node));
        // After a stall of all disks, this node's gets as long to recover as a new fault has to last.
        if replicas.is_empty() {
            self.handover.due_ms = None;
            return;
        }
        replicas.cold_sort_by_key(|node| {
            let link = replication
                .replicas
                .iter()
                .find(|link| link.id.node == *node);
            Reverse(link.map(|link| link.acked))
        });
        let attempt = self.handover.attempt(self.clock.now_ms, timing);
        if let Some(at) = attempt.and_then(|attempt| attempt.checked_rem(replicas.len())) {
            self.tell(cx, replicas[at], Message::HandOver { epoch: group.epoch });
        }
    }

    /// Takes note of another node's report. If the disk of this node's primary stalls, a save shows whether its own still works.
    pub(super) fn on_report(&mut self, cx: &mut Context<'_>, sender: NodeId, report: Report) {
        if !self.reports.update(sender, report) {
            return;
        }
        if matches!(
            report.health,
            NodeHealth::DiskSlow | NodeHealth::DiskStalled
        ) && self
            .own_group(cx.members)
            .is_some_and(|group| group.primary_node() == sender)
        {
            self.save_again(cx.env);
        }
        self.tick_soon(cx.env);
    }

    pub(super) fn on_hand_over(&mut self, env: &mut Env, sender: NodeId, epoch: u64) {
        let is_current = |group: &Group| (group.primary_node(), group.epoch) == (sender, epoch);
        let may_share_stall =
            self.reports.of(sender).health == NodeHealth::DiskStalled && self.storage.is_saving();
        if !may_share_stall
            && self.report(env).can_lead
            && self.promotable_group(env).is_some_and(is_current)
        {
            let health = self.reports.of(sender).health.word();
            self.seek_promotion(env, &format!("the primary hands over ({health})"));
        }
    }

    /// Whether this node is in an in-sync set with others, which wait for it.
    pub fn is_awaited(&self) -> bool {
        let group = self
            .record()
            .and_then(|record| record.group_of(&self.identity().member));
        group.is_some_and(|group| !group.replicas.is_empty())
    }

    /// Continues to take a stopping node out of its in-sync set. `is_drained` says that a primary has paused and committed its writes.
    /// Returns false once that is complete, or if it is impossible.
    pub fn continue_leaving(&mut self, cx: &Context<'_>, is_drained: bool) -> bool {
        if is_drained && !std::mem::replace(&mut self.handover.is_drained, true) {
            self.tick_soon(cx.env);
        }
        let (Some(record), Some(group)) = (self.record(), self.promotable_group(cx.env)) else {
            return false;
        };
        let primary = group.primary_node();
        let can_leave = if primary == self.node {
            group
                .replicas
                .iter()
                .any(|member| self.is_successor(member.node))
        } else {
            let report = self.reports.of(primary);
            report != Report::default()
                && report.health.can_take_role()
                && cx.members.has_link_from(primary)
                && group.replicas.len() > cx.env.settings.replicas_min
        };
        can_leave
            && !group.is_empty()
            && record
                .has_majority(|voter| self.can_vote(voter) && cx.members.has_link_from(voter.node))
    }
}
