//! Gives the cores a new slot map, holds replies until all have it, and has clients told of failovers.
//!
//! The cores take a map at different times, and a request can run on a shard that still has the previous one. After a promotion, that
//! shard would redirect the client to the old primary. So the cores first get the map with this node's slots frozen, and get the real
//! one when all have answered.

use std::sync::Arc;

use super::Bus;
use super::asks::Asker;
use crate::context::Context;
use slotwise_cluster::SlotMap;
use slotwise_cluster::notices::{Notice, replacements};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_shard::mesh::message::{CoreAnswer, CoreAsk};

/// How long a reply or a promotion waits at most until all cores have the latest map.
const LATE_MS_MAX: i64 = 1000;

/// Replies about a map that not all cores have yet.
#[derive(Default)]
pub(super) struct LateReplies {
    /// The number of the question with which the cores get the map; `None` if they have it.
    round: Option<u64>,
    since_ms: i64,
    replies: Vec<(Asker, CoreAnswer)>,
    /// That map is the frozen one of a promotion.
    is_frozen: bool,
}

impl Bus {
    /// Sends the cores a map of the state machine.
    pub(super) fn publish_map(&mut self, cx: &mut Context, map: Arc<SlotMap>) {
        let old = self.saves.on_published(&map);
        self.migration.stop_released(&map);
        if self.late.replies.is_empty() && !self.late.is_frozen {
            self.late.since_ms = steady_ms();
        }
        self.late.is_frozen |= cx.links.shards() > 1
            && !map.facts().is_replica
            && old.as_ref().is_some_and(|old| old.facts().awaits_promotion);
        let sent = match self.late.is_frozen {
            true => Arc::new(map.to_frozen()),
            false => map.clone(),
        };
        self.map_round = Some(cx.ask_all(CoreAsk::TakeSlotMap(sent), None));
        self.late.round = self.map_round;
        // The clients of a standalone group know no slots.
        let sends_notices = cx.config.cluster_enabled && cx.config.cluster_maint_notifications;
        if sends_notices && let Some(old) = old {
            self.announce_failovers(cx, &old, &map);
        }
    }

    /// Has the cores tell their clients of each failed primary that was replaced between two maps.
    fn announce_failovers(&self, cx: &mut Context, old: &SlotMap, new: &SlotMap) {
        let nodes = self.cluster.nodes();
        for replacement in replacements(old, new) {
            // A former primary that still runs redirects its clients with MOVED.
            if self.cluster.is_unreachable(replacement.former.id)
                && let Some(successor) = nodes.find(&replacement.successor.id)
            {
                let epoch = nodes[successor].config_epoch;
                let notice = Arc::new(Notice::new(new, &replacement, epoch));
                cx.ask_all(CoreAsk::Notify(notice), None);
            }
        }
    }

    /// Answers a question about the cluster, once all cores have the map that the answer is about: a client that reads
    /// `cluster_state:ok` may write to any slot at once.
    pub(super) fn answer_with_map(&mut self, cx: &Context, asker: Asker, answer: CoreAnswer) {
        if cx.links.shards() > 1 && self.late.round.is_some() {
            self.late.replies.push((asker, answer));
        } else {
            cx.answer(asker.0, asker.1, answer);
        }
    }

    /// All cores have answered question `round`, which may have been that of the latest map.
    pub fn on_map_taken(&mut self, cx: &mut Context, round: u64) {
        if self.late.round == Some(round) && !self.thaw(cx) {
            self.send_late_replies(cx);
        }
    }

    /// Called ten times a second: nothing waits longer than [`LATE_MS_MAX`] for a core that is busy or hangs.
    pub(super) fn bound_late_replies(&mut self, cx: &mut Context, now: i64) {
        if self.late.round.is_some() && now - self.late.since_ms >= LATE_MS_MAX {
            self.thaw(cx);
            self.send_late_replies(cx);
        }
    }

    /// Replaces a frozen map by the real one. Returns false if there is none.
    fn thaw(&mut self, cx: &mut Context) -> bool {
        let was_frozen = std::mem::take(&mut self.late.is_frozen);
        if was_frozen && let Some(map) = self.saves.current_map() {
            self.late.round = Some(cx.ask_all(CoreAsk::TakeSlotMap(map), None));
        }
        was_frozen
    }

    fn send_late_replies(&mut self, cx: &Context) {
        for ((core, ticket), answer) in std::mem::take(&mut self.late).replies {
            cx.answer(core, ticket, answer);
        }
    }
}
