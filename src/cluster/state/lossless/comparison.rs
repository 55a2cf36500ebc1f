//! A restarted member compares its data with the other members' before it seeks promotion, and lets one with more go first.
//!
//! A node cannot detect that its whole directory was rolled back, as by a volume snapshot. The comparison keeps it from overwriting
//! newer copies. It only orders members of the in-sync set, so a position that lags costs no write.

use super::Lossless;
use super::context::Context;
use crate::cluster::lossless::message::Message;
use crate::cluster::lossless::policy::DataPosition;
use crate::cluster::lossless::record::Member;

/// For this many leases a report is valid, and reports are awaited.
const REPORT_LEASES: i64 = 2;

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
}

impl Comparison {
    /// Whether another member has more data, or may be about to say so.
    pub fn must_wait(&self) -> bool {
        self.is_from_files && (self.awaits_report || self.is_behind)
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
        let is_alone = others.is_empty() && cx.members.me().replicas.is_empty();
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
        let ahead = state.reports.iter().find(|(_, theirs, _)| *theirs > own);
        let was_behind = std::mem::replace(&mut state.is_behind, ahead.is_some());
        if let Some((member, ..)) = ahead.filter(|_| !was_behind) {
            let text = format!(
                "Node {} has newer data than this restarted node, and goes first in a failover",
                member.node
            );
            cx.env.note(log::Level::Info, text);
        }
        for member in others {
            self.report_position(cx, member);
        }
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
            self.report_position(cx, member);
        }
    }

    /// The rest of the in-sync set, if this node is in one.
    fn other_members(&self) -> Vec<Member> {
        let own = self.identity().member;
        let group = self.record().and_then(|record| record.group_of(&own));
        let members = group.into_iter().flat_map(|group| group.members());
        members.copied().filter(|member| *member != own).collect()
    }

    fn report_position(&mut self, cx: &mut Context<'_>, to: Member) {
        // Others must not wait for a node that will not seek promotion.
        let abstains = self.led_group().is_some()
            || cx.env.observed.has_diverged
            || !self.own_health().can_take_role()
            || cx.members.me().is_replica() && cx.env.settings.replica_no_failover;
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
