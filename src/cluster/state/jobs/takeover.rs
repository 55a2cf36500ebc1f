//! The target after it has claimed the slots, outside lossless mode. The claim may be delayed until the source has resumed writes, so
//! the target holds its own writers until the source or a majority has accepted it.

use super::common::UPDATE_WAIT_MS;
use crate::migration::Job;
use crate::state::context::Request;
use crate::state::{Context, Jobs, NodeKey};
use crate::{NodeId, SlotSet};

/// Slots that this node has taken, and that their source may still claim.
pub(super) struct Takeover {
    source: NodeId,
    pub slots: SlotSet,
    paused_ms: i64,
    taken_ms: i64,
    /// Since when a majority has answered pings that carried the claim.
    confirmed_ms: Option<i64>,
    pub holds_writes: bool,
}

impl Takeover {
    pub fn of(job: &Job, now_ms: i64) -> Takeover {
        Takeover {
            source: job.source,
            slots: job.slots.clone(),
            paused_ms: job.attempt.paused_ms,
            taken_ms: now_ms,
            confirmed_ms: None,
            holds_writes: true,
        }
    }
}

impl Jobs {
    /// Ends the takeovers that `sender` has accepted.
    pub(in crate::state) fn confirm_takeovers(
        &mut self,
        cx: &mut Context<'_>,
        sender: NodeKey,
        claimed: &SlotSet,
    ) {
        let (id, before) = (cx.nodes[sender].id, self.takeovers.len());
        self.takeovers
            .retain(|it| it.source != id || it.slots.iter().any(|slot| claimed.contains(slot)));
        cx.todo.map |= self.takeovers.len() != before;
    }

    /// Without an answer from the source, writes begin when a majority has had time to contest the claim.
    pub(super) fn tick_takeovers(&mut self, cx: &mut Context<'_>) {
        let mut takeovers = std::mem::take(&mut self.takeovers);
        for it in takeovers.iter_mut().filter(|it| it.holds_writes) {
            cx.ping(|node| node.is_voter() || node.id == it.source);
            if cx.has_majority(|node| node.answered_ping_ms > it.taken_ms) {
                it.confirmed_ms.get_or_insert(cx.now_ms);
            }
            let is_lost = !it.slots.iter().any(|slot| cx.me().slots.contains(slot));
            if is_lost
                || it
                    .confirmed_ms
                    .is_some_and(|ms| cx.now_ms - ms >= UPDATE_WAIT_MS)
            {
                (it.holds_writes, cx.todo.map) = (false, true);
            }
        }
        takeovers.retain(|it| it.holds_writes || !self.is_stale(cx, it.paused_ms));
        self.takeovers = takeovers;
    }

    /// A source may have taken a new epoch just before its grant, for another migration or after a collision. It still holds its
    /// writers, while this node may have acknowledged writes. So this node outbids the source instead of returning the slots.
    pub(in crate::state) fn defend_takeovers(
        &mut self,
        cx: &mut Context<'_>,
        claimer: NodeKey,
        epoch: u64,
        claimed: &SlotSet,
    ) {
        let is_contested = |slot| {
            claimed.contains(slot)
                && cx.owner(slot) == Some(cx.myself)
                && !self.includes(slot)
                && !cx.migrating.contains_key(&slot)
        };
        let must_win = self.takeovers.iter().any(|it| {
            it.source == cx.nodes[claimer].id
                && !self.is_stale(cx, it.paused_ms)
                && it.slots.iter().any(is_contested)
        });
        if must_win && epoch >= cx.me().config_epoch {
            cx.request(Request::NewEpoch {
                above: epoch,
                skips: 0,
            });
        }
    }
}
