//! The keys of one hash slot, for a cluster: counts, lists and deletes them.

use std::sync::Arc;

use slotwise_cluster::migration::transfer::Transfer;
use slotwise_cluster::{SlotMap, SlotSet};
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::request::Key;
use slotwise_store::effect::Effects;
use slotwise_store::keyspace::{KeyEntry, Keyspace};

use super::state::{Class, Shard, delete_command};

/// The one database of a server in cluster mode.
pub(super) const DB: usize = 0;

impl Shard {
    /// Whether this shard serves the slot without further cluster checks.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.slot_map.as_ref().is_none_or(|map| map.serves(slot))
    }

    /// Whether a slot's keys would be on this shard.
    pub fn has_slot(&self, slot: Slot) -> bool {
        usize::from(slot) % self.keyspace.shards() == self.keyspace.index()
    }

    /// The number of keys that this shard stores in `slots`, including expired and hidden ones.
    pub fn keys_in(&self, slots: &SlotSet) -> usize {
        let own = (0..self.keyspace.slots()).map(|index| self.keyspace.slot_at(index));
        let in_first: usize = own
            .filter(|slot| slots.contains(*slot))
            .map(|slot| self.keyspace.slot_len(DB, slot))
            .sum();
        // Only a standalone group has further databases, and it has all slots.
        let others = (1..self.keyspace.databases_used()).map(|db| self.keyspace.db(db).keys());
        in_first + others.sum::<usize>()
    }

    /// Replaces all data with loaded data.
    pub fn set_keyspace(&mut self, keyspace: Keyspace) {
        self.keyspace = keyspace;
        self.rebuild_indexes();
        self.hide_copies();
    }

    /// Takes a new slot map, and returns the previous one.
    pub fn set_slot_map(&mut self, map: &Arc<SlotMap>) -> Option<Arc<SlotMap>> {
        let old = self.slot_map.replace(map.clone())?;
        if !Arc::ptr_eq(&old, map) {
            self.moved_series.follow(&old, map);
            let mut open = map.facts().open.iter().map(|open| open.slot);
            let begins_to_leave =
                |slot| self.has_slot(slot) && map.is_migrating(slot) && !old.is_migrating(slot);
            if map.drops_channels_of(&old) || open.any(begins_to_leave) {
                self.pushes.tracking.begin_sweep();
            }
        }
        Some(old)
    }

    /// Continues to invalidate the tracked keys of slots that have left this node or are leaving it. Another node can now create a
    /// key that a client has found missing here, and no deletion here would tell the client.
    pub fn invalidate_departed_keys(&mut self) {
        let Some(map) = &self.slot_map else {
            return;
        };
        let has_departed = |key: &[u8]| {
            let slot = key_slot(key);
            !map.has_channels(slot) || map.is_migrating(slot)
        };
        for (key, readers) in self.pushes.tracking.continue_sweep(has_departed) {
            self.pushes.invalidate(&key, readers);
        }
    }

    /// Hides the slots whose keys are only copies, according to the slot map.
    pub fn hide_copies(&mut self) {
        if let Some(map) = &self.slot_map {
            // An open slot may have been taken before all its keys had moved.
            let open = map.facts().open.iter().map(|open| open.slot);
            let lost = open.filter(|slot| !map.is_here(*slot));
            self.keyspace.hide(map.facts().hidden.iter().chain(lost));
        }
    }

    /// Whether a client would find this key now. The key is neither touched nor expired.
    pub fn has_key(&self, bytes: &[u8]) -> bool {
        let entry = self.keyspace.find(DB, &Key::new(bytes));
        entry.is_some_and(|entry| !self.is_due(entry))
    }

    /// The entry of a key that has not expired and is not in a hidden slot. Nothing is touched, counted or deleted.
    pub fn visible(&self, db: usize, key: &Key<'_>) -> Option<&KeyEntry> {
        let is_hidden = self.keyspace.is_hidden(self.keyspace.table_index(key.slot));
        self.keyspace
            .find(db, key)
            .filter(|entry| !is_hidden && !self.is_due(entry))
    }

    /// Up to `most` of the wanted keys of a slot that this shard owns.
    pub fn keys_of_slot(
        &self,
        slot: Slot,
        most: usize,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        if !self.has_slot(slot) || most == 0 {
            return keys;
        }
        let (table_index, mut cursor) = (self.keyspace.table_index(slot), 0);
        loop {
            cursor = self.keyspace.scan(DB, table_index, cursor, |entry| {
                if keys.len() < most && is_wanted(entry.key()) {
                    keys.push(Box::from(entry.key()));
                }
            });
            if cursor == 0 || keys.len() >= most {
                return keys;
            }
        }
    }

    /// How many keys a slot holds here.
    pub fn slot_len(&self, slot: Slot) -> usize {
        match self.has_slot(slot) {
            true => self.keyspace.slot_len(DB, slot),
            false => 0,
        }
    }

    /// Deletes about `budget` keys of a slot that another node owns now, scanning from `cursor`. Returns their number.
    pub fn drop_keys_of_slot(&mut self, slot: Slot, cursor: &mut u64, budget: usize) -> usize {
        self.end_obsolete_intents();
        let command = delete_command(self.config.lazyfree_lazy_server_del);
        let record = |effects: &mut Effects, key: &[u8]| effects.record_aside(DB, &[command, key]);
        self.delete_in_slot(DB, slot, cursor, budget, record)
    }

    /// Deletes all keys that this shard holds in `slots`. With `by_key` each deletion is an effect of the running command;
    /// otherwise the caller records one.
    pub fn flush_slots(&mut self, db: usize, slots: &SlotSet, by_key: bool) {
        let overlaps = |transfer: &Transfer| slots.iter().any(|slot| transfer.slots.contains(slot));
        self.transfers.on_flush(overlaps);
        if self.keyspace.db(db).keys() == 0 {
            return;
        }
        for slot in slots.iter() {
            if self.has_slot(slot) {
                self.delete_in_slot(db, slot, &mut 0, usize::MAX, |effects, key| {
                    if by_key {
                        effects.record(db, &[b"DEL", key]);
                    }
                });
            }
        }
    }

    fn delete_in_slot(
        &mut self,
        db: usize,
        slot: Slot,
        cursor: &mut u64,
        budget: usize,
        record: impl Fn(&mut Effects, &[u8]),
    ) -> usize {
        let table_index = self.keyspace.table_index(slot);
        let (mut names, mut deleted) = (Vec::<Box<[u8]>>::new(), 0);
        while deleted < budget && self.keyspace.slot_len(db, slot) > 0 {
            let visit = |entry: &KeyEntry| names.push(entry.key().into());
            *cursor = self.keyspace.scan(db, table_index, *cursor, visit);
            for name in names.drain(..) {
                let key = Key::new(&name);
                let Some(entry) = self.keyspace.remove(db, &key) else {
                    continue;
                };
                deleted += 1;
                self.release(db, entry);
                record(&mut self.effects, key.bytes);
                match self.keyspace.is_hidden(table_index) {
                    true => self.changed_silently(db, &key), // the key has moved, and still exists
                    false => self.changed(db, &key, Class::Generic, "del"),
                }
            }
        }
        deleted
    }

    /// Like [`Shard::changed`], without a keyspace notification.
    fn changed_silently(&mut self, db: usize, key: &Key<'_>) {
        self.effects.count(1);
        let (_, mut hooks) = self.split();
        hooks.signal_key(db, key);
        hooks.invalidate_tracked(db, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::config::Config;
    use slotwise_foundation::structures::entry::NewValue;

    #[test]
    fn keys_of_one_slot_are_listed_and_dropped_and_others_stay() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 1);
        for number in 0..100 {
            for tag in ["a", "b"] {
                let name = format!("{{{tag}}}{number}");
                let key = Key::new(name.as_bytes());
                shard
                    .keyspace
                    .insert(0, &key, NewValue::Int(number), 0, None);
            }
        }
        let (a, b) = (key_slot(b"a"), key_slot(b"b"));
        assert_eq!(shard.keys_of_slot(a, 10, |_| true).len(), 10);
        assert_eq!(shard.keys_of_slot(a, 1000, |_| true).len(), 100);
        assert!(shard.has_key(b"{a}7") && !shard.has_key(b"{a}700"));
        let mut cursor = 0;
        assert!((60..100).contains(&shard.drop_keys_of_slot(a, &mut cursor, 60)));
        shard.drop_keys_of_slot(a, &mut cursor, 60);
        assert_eq!((shard.slot_len(a), shard.slot_len(b)), (0, 100));
        assert!(shard.serves(a), "there is no cluster");
    }
}
