//! Slots that the claim of another node has taken from this replica group, outside lossless mode.
//!
//! A failover during a migration can leave a group with two primaries, because they disagree on its slots: the one with the lower epoch
//! keeps those that the other does not claim. It may have their only copy, so it migrates them to the other and then replicates it.

use super::common::SECOND_MS;
use crate::base::slot::Slot;
use crate::cluster::migration::{Dialect, JobId};
use crate::cluster::state::NodeKey;
use crate::cluster::{Cluster, SlotSet};

impl Cluster {
    /// Marks the keys of lost slots as copies. A slot that has moved key by key has left none.
    pub(in crate::cluster::state) fn note_lost_slots(&mut self, claimer: NodeKey, slots: &SlotSet) {
        let is_unplanned =
            |slot: &Slot| !self.migrating.contains_key(slot) && !self.jobs.includes(*slot);
        let slots: SlotSet = slots.iter().filter(is_unplanned).collect();
        let is_of_group = self.nodes[claimer].shard_id == self.me().shard_id;
        if self.me().is_replica() {
            if !is_of_group {
                self.track_leftovers(&slots);
            }
            return;
        }
        self.jobs.copies = self.jobs.copies.iter().chain(slots.iter()).collect();
        // A node keeps its shard ID after CLUSTER RESET SOFT, so only the loss of most slots at once shows a failover.
        if is_of_group && (1..=slots.len()).contains(&self.me().slot_count) {
            self.jobs.rejoin_ms = Some(self.now_ms);
        }
    }

    /// On a replaced primary: starts the migration of its remaining slots, and repeats it until it succeeds.
    pub(super) fn rejoin_group(&mut self) {
        if self.me().slot_count == 0 {
            self.jobs.rejoin_ms = None;
        }
        if self.jobs.rejoin_ms.is_none_or(|at_ms| self.now_ms < at_ms)
            || !self.jobs.active.is_empty()
            || !self.jobs.held().is_empty()
            || self.check_can_migrate(Dialect::Valkey, 1).is_err()
        {
            return;
        }
        let me = self.me();
        let peers = self.nodes.iter().map(|(_, node)| node).filter(|node| {
            node.shard_id == me.shard_id
                && node.id != me.id
                && node.is_voter()
                && node.supports_lossless != Some(false)
        });
        let Some(successor) = peers
            .max_by_key(|node| node.config_epoch)
            .map(|node| node.id)
        else {
            self.jobs.rejoin_ms = None;
            return;
        };
        let (slots, id) = (me.slots.clone(), JobId::random(&mut self.random));
        self.jobs.rejoin_ms = Some(self.now_ms + self.settings.timeout_ms().max(SECOND_MS));
        self.note(log::Level::Warn, format!("Node {successor} has replaced this primary without all of its slots. Moving the others there."));
        self.begin_export(id, successor, slots, None);
    }
}
