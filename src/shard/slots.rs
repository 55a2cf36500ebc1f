//! The keys of one hash slot, for a cluster: counts, lists and deletes them.

use crate::base::slot::Slot;
use crate::cluster::SlotSet;
use crate::resp::request::Key;

use super::own::{Class, Shard, gone};

/// The one database of a server in cluster mode.
const DB: usize = 0;

impl Shard {
    /// Whether this shard serves requests for this slot without further checks, as far as the cluster is concerned.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.slot_map.as_ref().is_none_or(|map| map.serves(slot))
    }

    /// Whether a client would find this key now. The key is neither touched nor expired.
    pub fn has_key(&self, bytes: &[u8]) -> bool {
        let entry = self.keyspace.find(DB, &Key::new(bytes));
        entry.is_some_and(|entry| !self.is_due(entry))
    }

    /// Up to `most` keys of a slot that this shard owns.
    pub fn keys_of_slot(&self, slot: Slot, most: usize) -> Vec<Box<[u8]>> {
        let mut keys = Vec::new();
        if usize::from(slot) % self.keyspace.shards() != self.keyspace.index() || most == 0 {
            return keys;
        }
        let (place, mut cursor) = (self.keyspace.place(slot), 0);
        loop {
            cursor = self.keyspace.scan(DB, place, cursor, |entry| {
                if keys.len() < most {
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
        match usize::from(slot) % self.keyspace.shards() == self.keyspace.index() {
            true => self.keyspace.slot_len(DB, slot),
            false => 0,
        }
    }

    /// Deletes up to `budget` keys of a slot that another node owns now. Returns whether some are left.
    pub fn drop_keys_of_slot(&mut self, slot: Slot, budget: usize) -> bool {
        for bytes in self.keys_of_slot(slot, budget) {
            let key = Key::new(&bytes);
            let Some(entry) = self.keyspace.remove(DB, &key) else {
                continue;
            };
            self.release(DB, entry);
            let word = gone(self.config.lazyfree_lazy_server_del);
            self.effects.record_aside(DB, &[word, key.bytes]);
            self.changed(DB, &key, Class::Generic, "del");
        }
        self.slot_len(slot) > 0
    }

    /// Deletes all keys that this shard holds in `slots`. The caller records the effect.
    pub fn flush_slots(&mut self, db: usize, slots: &SlotSet) {
        if self.keyspace.db(db).keys() == 0 {
            return;
        }
        let is_owned = |slot: &Slot| usize::from(*slot) % self.keyspace.shards() == self.index;
        let slots: Vec<Slot> = slots.iter().filter(is_owned).collect();
        for slot in slots {
            self.flush_slot_by_key(db, slot);
        }
    }

    fn flush_slot_by_key(&mut self, db: usize, slot: Slot) {
        let (place, mut cursor) = (self.keyspace.place(slot), 0);
        let mut names: Vec<Box<[u8]>> = Vec::new();
        while self.keyspace.slot_len(db, slot) > 0 {
            cursor = self
                .keyspace
                .scan(db, place, cursor, |entry| names.push(entry.key().into()));
            for name in names.drain(..) {
                let key = Key::new(&name);
                if let Some(entry) = self.keyspace.remove(db, &key) {
                    self.release(db, entry);
                    self.changed(db, &key, Class::Generic, "del");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::base::slot::key_slot;
    use crate::config::Config;
    use crate::structures::entry::NewValue;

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
        assert_eq!(shard.keys_of_slot(a, 10).len(), 10);
        assert_eq!(shard.keys_of_slot(a, 1000).len(), 100);
        assert!(shard.has_key(b"{a}7") && !shard.has_key(b"{a}700"));
        assert!(shard.drop_keys_of_slot(a, 60));
        assert!(!shard.drop_keys_of_slot(a, 60));
        assert_eq!((shard.slot_len(a), shard.slot_len(b)), (0, 100));
        assert!(shard.serves(a), "there is no cluster");
    }
}
