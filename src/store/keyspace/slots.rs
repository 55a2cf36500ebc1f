//! Moves whole slots when the number of shards changes.
//!
//! A slot's table is moved as it is: no key is hashed or copied. Sizes and TTLs are counted again.

use std::sync::Arc;

use slotwise_foundation::base::slot::{SLOTS, Slot, key_slot};
use slotwise_foundation::structures::stream::Extras;
use slotwise_foundation::structures::table::Table;
use slotwise_search::catalog::Catalog;

use super::db::{KeyEntry, Keyspace, TableDeadlines};

/// A slot's keys in all databases.
pub struct SlotTables {
    slot: Slot,
    /// A database, its table for the slot, and the bounds of that table's deadlines.
    tables: Vec<(usize, Table<KeyEntry>, TableDeadlines)>,
}

impl SlotTables {
    /// Whether the slot holds no key.
    pub fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }
}

impl Keyspace {
    /// Removes a slot that this shard owns from these databases, which must include all that hold keys.
    fn take_slot(&mut self, slot: Slot, databases: &[usize]) -> SlotTables {
        let table_index = self.table_index(slot);
        let mut taken = SlotTables {
            slot,
            tables: Vec::new(),
        };
        for &number in databases {
            let db = &mut self.dbs[number];
            let Some(table) = db
                .tables
                .get_mut(table_index)
                .filter(|table| !table.is_empty())
            else {
                continue;
            };
            let table = std::mem::take(table);
            let deadlines = db.counts.take_slot(table_index, &table);
            taken.tables.push((number, table, deadlines));
        }
        taken
    }

    /// Inserts a slot that this shard owns and that is empty here.
    fn put_slot(&mut self, taken: SlotTables) {
        assert_eq!(
            usize::from(taken.slot) % self.shards(),
            self.index(),
            "the slot is ours"
        );
        let (table_index, slots) = (self.table_index(taken.slot), self.slots());
        for (number, table, deadlines) in taken.tables {
            self.prepare(number);
            let db = &mut self.dbs[number];
            assert!(
                db.tables.entry(table_index, slots).is_empty(),
                "the slot holds no key"
            );
            db.counts.put_slot(table_index, slots, &table, deadlines);
            db.tables[table_index] = table;
        }
    }

    /// The same keys, divided among `shards` shards.
    ///
    /// `from` has one part for each current shard, in order.
    /// Each has loaded its own copy of the catalog; the results share one.
    pub fn redistribute(from: Vec<Keyspace>, shards: usize) -> Vec<Keyspace> {
        let catalog = from
            .first()
            .map(|first| first.catalog.clone())
            .unwrap_or_default();
        let mut to = Keyspace::move_slots(from, shards);
        to.iter_mut()
            .for_each(|share| share.catalog = catalog.clone());
        to
    }

    /// Adds the definitions of a file.
    pub fn extend_catalog(&mut self, loaded: &Catalog) {
        Arc::make_mut(&mut self.catalog).extend(loaded.clone());
    }

    /// Adds those migration intents of a file that belong to this shard.
    pub fn extend_intents(&mut self, loaded: &[Box<[u8]>]) {
        let (index, shards) = (self.index(), self.shards());
        let own = loaded
            .iter()
            .filter(|name| usize::from(key_slot(name)) % shards == index);
        self.intents.extend(own.cloned());
    }

    fn move_slots(mut from: Vec<Keyspace>, shards: usize) -> Vec<Keyspace> {
        let before = from.len();
        if before == shards {
            return from;
        }
        let databases = from.first().map_or(0, Keyspace::databases);
        let mut to: Vec<Keyspace> = (0..shards)
            .map(|index| Keyspace::new(index, shards, databases))
            .collect();
        // A tool that reads files opens as many databases as there can be, and few have keys.
        let used: Vec<usize> = (0..databases)
            .filter(|db| from.iter().any(|share| share.db(*db).keys() > 0))
            .collect();
        for db in 0..databases {
            let extras = from.iter().map(|share| share.db(db).counts.streams);
            let extras = extras.fold(Extras::default(), Extras::and);
            to.iter_mut()
                .for_each(|share| share.record_stream_extras(db, extras));
        }
        for slot in 0..SLOTS {
            let taken = from[slot % before].take_slot(slot as Slot, &used);
            if !taken.is_empty() {
                to[slot % shards].put_slot(taken);
            }
        }
        for write in from.iter_mut().flat_map(|share| share.deferred.drain(..)) {
            to[usize::from(write.0) % shards].deferred.push(write);
        }
        for name in from.into_iter().flat_map(|share| share.intents) {
            to[usize::from(key_slot(&name)) % shards]
                .intents
                .insert(name);
        }
        to
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;
    use slotwise_foundation::resp::request::Key;
    use slotwise_foundation::structures::entry::NewValue;

    /// Keys with their databases and expiries, in order.
    fn content(shares: &[Keyspace]) -> Vec<(usize, Vec<u8>, Option<i64>)> {
        let mut all = Vec::new();
        for share in shares {
            share.check();
            for db in 0..share.databases() {
                let entries = share.entries(db);
                all.extend(entries.map(|entry| (db, entry.key().to_vec(), entry.expire_at())));
            }
        }
        all.sort();
        all
    }

    #[test]
    fn slots_go_over_with_their_keys_and_counters_whatever_the_numbers_of_shards() {
        let mut random = Random::new(7);
        let mut shares: Vec<Keyspace> = vec![Keyspace::new(0, 1, 3)];
        for number in 0..5000 {
            let name = match number % 5 {
                0 => format!("{{tag}}{number}"),
                _ => format!("key:{number}"),
            };
            let key = Key::new(name.as_bytes());
            let expire_at = (random.below(3) == 0).then_some(1_700_000_000_000 + number);
            let db = random.below(3) as usize;
            shares[0].insert(db, &key, NewValue::Int(number), 0, expire_at);
        }
        let before = content(&shares);
        let sizes = |shares: &[Keyspace]| -> Vec<usize> {
            (0..3)
                .map(|db| shares.iter().map(|share| share.db(db).keys()).sum())
                .collect()
        };
        let sizes_before = sizes(&shares);
        for shards in [2, 3, 8, 1, 5, 16384, 4, 4, 1] {
            shares = Keyspace::redistribute(shares, shards);
            assert_eq!(shares.len(), shards);
            assert_eq!(content(&shares), before, "{shards} shards");
            assert_eq!(sizes(&shares), sizes_before);
        }
        // The keys are found on their new shards, and can be changed.
        shares = Keyspace::redistribute(shares, 3);
        for (db, name, expire_at) in &before {
            let key = Key::new(name);
            let share = &mut shares[usize::from(key.slot) % 3];
            let entry = share.remove(*db, &key).expect("it is there");
            assert_eq!(entry.expire_at(), *expire_at);
        }
        assert!(content(&shares).is_empty());
    }
}
