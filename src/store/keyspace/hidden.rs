//! Hidden slots: their keys are copies that an atomic slot migration is importing or has yet to delete.
//!
//! Commands that list, count or draw keys skip them, and they neither expire actively nor are evicted: the source decides that.
//! Snapshots include them, because a replica applies the rest of the import on top of its full sync.

use super::db::{KeyEntry, Keyspace};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::Slot;

impl Keyspace {
    /// Hides exactly these slots. Those of other shards are ignored.
    pub fn hide(&mut self, slots: impl Iterator<Item = Slot>) {
        self.hidden.clear();
        for slot in slots {
            if usize::from(slot) % self.shards() == self.index() {
                let table_index = self.table_index(slot);
                self.hidden
                    .resize(self.hidden.len().max(table_index / 64 + 1), 0);
                self.hidden[table_index / 64] |= 1 << (table_index % 64);
            }
        }
        for db in self.dbs.iter_mut() {
            db.counts.key_deadlines.refresh(&self.hidden);
            db.counts.field_deadlines.refresh(&self.hidden);
        }
    }

    /// Whether a table is hidden.
    #[inline]
    pub fn is_hidden(&self, table_index: usize) -> bool {
        has_bit(&self.hidden, table_index)
    }

    /// The hidden tables of a database that have keys.
    pub(super) fn hidden_tables(&self, db: usize) -> impl Iterator<Item = usize> {
        let words = self
            .hidden
            .iter()
            .zip(&self.dbs[db].counts.used)
            .enumerate();
        let words = words.map(|(word, (hidden, used))| (word, hidden & used));
        words
            .filter(|(_, bits)| *bits != 0)
            .flat_map(|(word, bits)| {
                (0..64)
                    .filter(move |bit| bits >> bit & 1 != 0)
                    .map(move |bit| word * 64 + bit)
            })
    }

    /// The hidden slots of a database that have keys.
    pub fn hidden_slots(&self, db: usize) -> impl Iterator<Item = Slot> {
        self.hidden_tables(db)
            .map(|table_index| (table_index * self.shards() + self.index()) as Slot)
    }

    /// Whether a database has keys in hidden tables.
    pub fn has_hidden_keys(&self, db: usize) -> bool {
        self.hidden_tables(db).next().is_some()
    }

    /// The number of keys in a database that are not hidden.
    pub fn visible_keys(&self, db: usize) -> usize {
        let hidden = self
            .hidden_tables(db)
            .map(|table_index| self.dbs[db].tables[table_index].len());
        self.dbs[db].keys() - hidden.sum::<usize>()
    }

    /// The first non-empty table at or after `from` that is not hidden.
    pub fn next_visible(&self, db: usize, from: usize) -> Option<usize> {
        let next = |table_index: &usize| self.next_used(db, table_index + 1);
        std::iter::successors(self.next_used(db, from), next)
            .find(|table_index| !self.is_hidden(*table_index))
    }

    /// A random key that is not hidden; each has the same probability.
    pub fn random_visible(&mut self, db: usize, random: &mut Random) -> Option<&KeyEntry> {
        if self.hidden_tables(db).next().is_none() {
            return self.random(db, random);
        }
        let mut rank = random.below(self.visible_keys(db).max(1) as u64) as usize;
        let mut table_index = self.next_visible(db, 0)?;
        while let Some(rest) = rank.checked_sub(self.dbs[db].tables[table_index].len()) {
            (rank, table_index) = (rest, self.next_visible(db, table_index + 1)?);
        }
        self.dbs[db].tables[table_index].random(&mut || random.next_u64())
    }
}

pub(super) fn has_bit(words: &[u64], table_index: usize) -> bool {
    words
        .get(table_index / 64)
        .is_some_and(|word| word >> (table_index % 64) & 1 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::EvictionScope;
    use slotwise_foundation::base::slot::key_slot;
    use slotwise_foundation::resp::request::Key;
    use slotwise_foundation::structures::entry::NewValue;

    #[test]
    fn hidden_keys_are_not_counted_listed_drawn_or_evictable() {
        let mut keyspace = Keyspace::new(0, 1, 1);
        for name in ["{a}1", "{a}2", "{a}3", "{b}1"] {
            keyspace.insert(0, &Key::new(name.as_bytes()), NewValue::Int(1), 0, Some(5));
        }
        let (a, b) = (key_slot(b"a"), key_slot(b"b"));
        keyspace.hide([a].into_iter());
        assert_eq!(keyspace.visible_keys(0), 1);
        assert_eq!(keyspace.population(EvictionScope::All), 1);
        assert_eq!(keyspace.population(EvictionScope::Volatile), 1);
        assert_eq!(keyspace.next_visible(0, 0), Some(keyspace.table_index(b)));
        assert_eq!(keyspace.next_visible(0, keyspace.table_index(b) + 1), None);
        assert_eq!(keyspace.next_volatile(0, keyspace.table_index(b) + 1), None);
        let mut random = Random::new(1);
        for _ in 0..20 {
            assert_eq!(
                keyspace.random_visible(0, &mut random).unwrap().key(),
                b"{b}1"
            );
        }
        keyspace.hide([a, b].into_iter());
        assert!(keyspace.random_visible(0, &mut random).is_none());
        keyspace.hide([].into_iter());
        assert_eq!(keyspace.visible_keys(0), 4);
    }
}
