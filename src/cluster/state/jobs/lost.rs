//! Slots that the claim of another node has taken from this replica group, outside lossless mode.
//!
//! A failover during a migration can leave a group with two primaries, because they disagree on its slots: the one with the lower epoch
//! keeps those that the other does not claim. It may have their only copy, so it migrates them to the other and then replicates it.

use super::common::SECOND_MS;
use crate::SlotSet;
use crate::migration::{Dialect, JobId};
use crate::state::{Context, Jobs, NodeKey};
use slotwise_foundation::base::slot::Slot;

impl Jobs {
    /// Marks the keys of lost slots as copies. A slot that has moved key by key has left none.
    pub(in crate::state) fn note_lost_slots(
        &mut self,
        cx: &mut Context<'_>,
        claimer: NodeKey,
        slots: &SlotSet,
    ) {
        let is_unplanned = |slot: &Slot| !cx.migrating.contains_key(slot) && !self.includes(*slot);
        let slots: SlotSet = slots.iter().filter(is_unplanned).collect();
        let is_of_group = cx.nodes[claimer].shard_id == cx.me().shard_id;
        if cx.me().is_replica() {
            if !is_of_group {
                self.track_leftovers(cx, &slots);
            }
            return;
        }
        self.copies = self.copies.iter().chain(slots.iter()).collect();
        // A node keeps its shard ID after CLUSTER RESET SOFT, so that alone shows no failover. A claim in the packet that
        // announces the promotion does, and so does the loss of most slots at once.
        let kept = cx.me().slot_count;
        let is_promotion = cx.nodes[claimer].promoted_ms == Some(cx.now_ms);
        if is_of_group && kept > 0 && (is_promotion || kept <= slots.len()) {
            self.rejoin_ms = Some(cx.now_ms);
            cx.save_durably();
        }
    }

    /// On a replaced primary: starts the migration of its remaining slots, and repeats it until it succeeds.
    pub(super) fn rejoin_group(&mut self, cx: &mut Context<'_>) {
        if cx.me().slot_count == 0 {
            self.rejoin_ms = None;
        }
        if self.rejoin_ms.is_none_or(|at_ms| cx.now_ms < at_ms)
            || !self.active.is_empty()
            || !self.held().is_empty()
            || self.check_can_migrate(cx, Dialect::Valkey, 1).is_err()
        {
            return;
        }
        let me = cx.me();
        let peers = cx.nodes.iter().map(|(_, node)| node).filter(|node| {
            node.shard_id == me.shard_id
                && node.id != me.id
                && node.is_voter()
                && node.supports_lossless != Some(false)
        });
        let Some(successor) = peers
            .max_by_key(|node| node.config_epoch)
            .map(|node| node.id)
        else {
            self.rejoin_ms = None;
            return;
        };
        let (slots, id) = (me.slots.clone(), JobId::random(cx.random));
        self.rejoin_ms = Some(cx.now_ms + cx.settings.timeout_ms().max(SECOND_MS));
        cx.note(log::Level::Warn, format!("Node {successor} has replaced this primary without all of its slots. Moving the others there."));
        self.begin_export(cx, id, successor, slots, None);
    }
}
