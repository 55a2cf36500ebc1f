//! A restarted member compares its data with the other members' before it seeks promotion, and lets one with more go first.
//!
//! A node cannot detect that its whole directory was rolled back, as by a volume snapshot, or that its AOF has lost the last appends
//! before a crash. The comparison keeps it from overwriting newer copies. Members compare what they have loaded, so each waits for
//! those that are still loading.

use super::Lossless;
use super::context::Context;
use crate::NodeId;
use crate::lossless::message::Message;
use crate::lossless::policy::DataPosition;
use crate::lossless::record::Member;
use crate::lossless::timing::Timing;

/// For this many leases a report is valid, and reports are awaited.
const REPORT_LEASES: i64 = 2;
/// The least age of a position that a watermark is expected to have reached.
const SAMPLE_MS_MIN: i64 = 2000;

/// The positions of this node and of the other members of its group.
#[derive(Default)]
pub(super) struct Comparison {
    own: DataPosition,
    /// This process has neither produced nor applied the stream.
    is_from_files: bool,
    /// Recent reports, each with its time.
    reports: Vec<(Member, DataPosition, i64)>,
    /// When most keepers last were disconnected. Members that start together with them need time to report.
    isolated_ms: i64,
    awaits_report: bool,
    is_behind: bool,
    /// Another member is still loading its files.
    awaits_load: bool,
    /// Until when this node waits for an absent member, because it has no other copy to compare with.
    absent_until_ms: i64,
    /// In a standalone group, the recorded nodes that have been replaced. They are not awaited.
    former: Vec<NodeId>,
    /// This replica's position at two earlier heartbeats, and the time of the later one. The primary's watermark has long passed the first.
    samples: ([DataPosition; 2], i64),
}

impl Comparison {
    /// Whether another member has reported more data.
    pub fn is_behind(&self) -> bool {
        self.is_from_files && self.is_behind
    }

    /// Whether another member has more data, or may be about to say so.
    pub fn must_wait(&self) -> bool {
        self.is_from_files && (self.awaits_report || self.awaits_load || self.is_behind)
    }

    /// Whether this node is still loading the files that it has started with.
    pub fn is_loading(&self) -> bool {
        self.own == DataPosition::LOADING
    }

    /// Whether an automatic promotion has to wait for a member that is not running.
    pub fn awaits_member(&self, now_ms: i64) -> bool {
        self.is_from_files && now_ms < self.absent_until_ms
    }

    pub fn on_heartbeat(&mut self, now_ms: i64, timing: Timing) {
        let ([_, later], at_ms) = self.samples;
        if now_ms - at_ms >= timing.stall_ms().max(SAMPLE_MS_MIN) {
            self.samples = ([later, self.own], now_ms);
        }
    }
}

impl Lossless {
    /// Called before each tick with the position of this node's data.
    pub fn compare_data(&mut self, cx: &mut Context<'_>, own: DataPosition, is_from_files: bool) {
        let state = &mut self.comparison;
        (state.own, state.is_from_files) = (own, is_from_files);
        let Some(record) = self.record().filter(|_| is_from_files) else {
            return;
        };
        let has_keepers = record.has_majority(|keeper| cx.members.has_link_from(keeper.node));
        let others = self.other_members();
        // A record that was rolled back too may lack members.
        let is_alone = cx.members.nodes.len() == 1;
        let now_ms = self.clock.now_ms;
        let recent_ms = now_ms - REPORT_LEASES * self.timing.lease_ms;
        let state = &mut self.comparison;
        if !has_keepers {
            state.isolated_ms = now_ms;
        }
        state
            .reports
            .retain(|(member, _, at_ms)| *at_ms > recent_ms && others.contains(member));
        state.awaits_report = !is_alone && state.isolated_ms > recent_ms;
        let newer = || state.reports.iter().filter(|(_, theirs, _)| *theirs > own);
        let loading = newer().find(|(_, theirs, _)| *theirs == DataPosition::LOADING);
        let has_awaited_load = std::mem::replace(&mut state.awaits_load, loading.is_some());
        if let Some((member, ..)) = loading.filter(|_| !has_awaited_load) {
            let text = format!(
                "Node {} is still loading its data, which may be newer. This restarted node waits for it before it seeks promotion",
                member.node
            );
            cx.env.note(log::Level::Info, text);
        }
        let ahead = newer().find(|(_, theirs, _)| *theirs != DataPosition::LOADING);
        let was_behind = std::mem::replace(&mut state.is_behind, ahead.is_some());
        if let Some((member, ..)) = ahead.filter(|_| !was_behind) {
            let text = format!(
                "Node {} has newer data than this restarted node, and goes first in a failover. If it has cluster-replica-no-failover, run CLUSTER FAILOVER FORCE on it",
                member.node
            );
            cx.env.note(log::Level::Info, text);
        }
        let mut awaited = others.clone();
        awaited.retain(|member| !self.comparison.former.contains(&member.node));
        if self.awaits_absent(cx, &awaited) {
            self.comparison.absent_until_ms = now_ms + REPORT_LEASES * self.timing.lease_ms;
        }
        for member in others {
            self.report_position(cx, member, false);
        }
    }

    /// Names the nodes that a standalone group will forget once it has a primary.
    pub(crate) fn set_former_members(&mut self, nodes: Vec<NodeId>) {
        self.comparison.former = nodes;
    }

    /// Whether only absent members could show that this node lacks data, and they still have time to start. Under
    /// `min-replicas-to-write` that time is unlimited while this node could not serve without them.
    fn awaits_absent(&self, cx: &Context<'_>, others: &[Member]) -> bool {
        let is_present = |member: &Member| {
            cx.members.has_link_from(member.node)
                && self.reports.of(member.node).health.can_take_role()
        };
        let has_copy = |member: &Member| {
            is_present(member)
                && self
                    .status_of(member.node)
                    .is_some_and(|status| status.identity.member == *member)
        };
        let has_time = self.clock.now_ms - self.comparison.isolated_ms
            < self.timing.node_timeout_ms
            || cx.env.settings.replicas_min > 0 && !others.iter().any(is_present);
        has_time && !others.iter().all(is_present) && !others.iter().any(has_copy)
    }

    pub(super) fn on_position(
        &mut self,
        cx: &mut Context<'_>,
        member: Member,
        position: DataPosition,
        wants_reply: bool,
    ) {
        if !self.other_members().contains(&member) {
            return;
        }
        let state = &mut self.comparison;
        if state.is_from_files {
            state.reports.retain(|(other, ..)| *other != member);
            state.reports.push((member, position, self.clock.now_ms));
        } else if wants_reply {
            let ([settled, _], _) = state.samples;
            // A sample beyond the current position is from another group.
            let is_rolled_back =
                position != DataPosition::default() && position < settled && settled <= state.own;
            self.report_position(cx, member, is_rolled_back);
        }
    }

    /// The rest of the in-sync set, if this node is in one.
    fn other_members(&self) -> Vec<Member> {
        let own = self.identity().member;
        let group = self.record().and_then(|record| record.group_of(&own));
        let members = group.into_iter().flat_map(|group| group.members());
        members.copied().filter(|member| *member != own).collect()
    }

    fn report_position(&mut self, cx: &mut Context<'_>, to: Member, is_rolled_back: bool) {
        // Others must not wait for a node that will not seek promotion, unless they lack more than a lagging watermark explains.
        let abstains = self.led_group().is_some()
            || cx.env.observed.has_diverged
            || !self.own_health().can_take_role()
            || cx.members.me().is_replica()
                && cx.env.settings.replica_no_failover
                && !is_rolled_back;
        let state = &self.comparison;
        let message = Message::Position {
            member: self.identity().member,
            position: if abstains {
                DataPosition::default()
            } else {
                state.own
            },
            is_from_files: state.is_from_files,
        };
        self.tell(cx, to.node, message);
    }
}
