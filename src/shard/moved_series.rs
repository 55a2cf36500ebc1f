//! Tells whether the missing end of a compaction rule was deleted, or is on the other node of a slot that moves key by key.
//!
//! A deletion ends the rule. But while the two ends are on different nodes, the rule cannot run, so requests that need it get TRYAGAIN.
//! To tell these cases apart, a node notes each linked series that leaves or arrives while its slot is open. The notes are not
//! stored or replicated. A node that has none for a slot assumes that every missing end is on the other node, which loses nothing.

use hashbrown::{HashMap, HashSet};

use slotwise_cluster::SlotMap;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::request::Key;
use slotwise_store::keyspace::{series_in, series_in_mut};

use super::slots::DB;
use super::state::Shard;

/// The names of the linked series that have moved, for each slot that was opened while this node was a primary.
#[derive(Default)]
pub struct MovedSeries(HashMap<Slot, HashSet<Box<[u8]>>>);

impl MovedSeries {
    /// Begins the notes of the slots that have been opened, and drops those that no longer apply.
    pub(super) fn follow(&mut self, old: &SlotMap, new: &SlotMap) {
        self.0.retain(|slot, _| {
            let keeps_direction = old.is_migrating(*slot) == new.is_migrating(*slot);
            new.open(*slot).is_some() && keeps_direction && !new.facts().is_replica
        });
        if old.facts().is_replica || new.facts().is_replica {
            return;
        }
        for open in &new.facts().open {
            if old.open(open.slot).is_none() && !old.is_split(open.slot) {
                self.0.insert(open.slot, HashSet::new());
            }
        }
    }
}

impl Shard {
    /// Notes that MIGRATE is about to delete a key here, or that RESTORE has stored it.
    pub fn note_moved_key(&mut self, key: &Key<'_>) {
        if let Some(names) = self.moved_series.0.get_mut(&key.slot)
            && let Some(series) = self.keyspace.find(DB, key).and_then(series_in)
            && series.is_linked()
        {
            names.insert(key.bytes.into());
        }
    }

    /// Whether the other end of a compaction rule may be on the other node of its open slot.
    pub fn is_on_other_node(&self, name: &[u8]) -> bool {
        let Some(map) = &self.slot_map else {
            return false;
        };
        let key = Key::new(name);
        if map.open(key.slot).is_none() || !self.has_slot(key.slot) || self.has_key(name) {
            return false;
        }
        match self.moved_series.0.get(&key.slot) {
            Some(departed) if map.is_migrating(key.slot) => departed.contains(name),
            Some(arrived) => !arrived.contains(name),
            None => true,
        }
    }

    /// Whether a key is a series that shares a compaction rule with a series on the other node of its open slot.
    pub fn has_split_rule(&self, name: &[u8]) -> bool {
        let series = self.keyspace.find(DB, &Key::new(name)).and_then(series_in);
        series.is_some_and(|series| {
            series
                .links()
                .any(|link| self.is_on_other_node(link.target()))
        })
    }

    /// Removes the links to deleted keys from a series that is about to move, because the target would wait for those keys. Such a
    /// link has no effect here, so its removal is not propagated.
    pub fn drop_ended_links(&mut self, key: &Key<'_>) {
        if !self.moved_series.0.contains_key(&key.slot) {
            return;
        }
        let Some(series) = self.keyspace.find(DB, key).and_then(series_in) else {
            return;
        };
        let is_deleted = |name: &[u8]| {
            Key::new(name).slot == key.slot && !self.has_key(name) && !self.is_on_other_node(name)
        };
        let links = series.links().filter(|link| is_deleted(link.target()));
        let ended: Vec<_> = links.cloned().collect();
        if !ended.is_empty()
            && let Some(series) = self.write(&Default::default(), key).and_then(series_in_mut)
        {
            ended.iter().for_each(|link| series.unlink(link.target()));
        }
    }
}
