//! The keyspace's side of active expiry: finds the keys that are due, and the values that have due parts.
//!
//! Each database has one index (`deadlines.rs`) of the TTLs of keys, and one of the deadlines within values: the TTLs of hash
//! fields, and the idempotency records of streams.

use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::table::Table;
use slotwise_foundation::structures::times::NEVER;

use super::db::{Db, KeyEntry, Keyspace};
use super::deadlines::KeyPosition;
use super::types::Value;

/// A time before which no hash field or stream idempotency record of this key expires.
pub(super) fn earliest_field(entry: &KeyEntry) -> i64 {
    entry
        .boxed_in_memory()
        .map_or(NEVER, Value::earliest_expiry)
}

impl Db {
    /// A time before which no key expires, apart from those in hidden slots.
    #[inline]
    pub fn earliest_expiry(&self) -> i64 {
        self.counts.key_deadlines.earliest()
    }

    /// The same for hash fields and stream idempotency records.
    #[inline]
    pub fn earliest_field_expiry(&self) -> i64 {
        self.counts.field_deadlines.earliest()
    }

    /// Whether a field of a hash may expire.
    #[inline]
    pub fn has_field_times(&self) -> bool {
        !self.counts.field_deadlines.is_empty()
    }
}

impl Keyspace {
    /// A time before which no key or hash field expires, apart from those in hidden slots.
    pub fn earliest_deadline(&self) -> i64 {
        self.dbs.earliest_deadline()
    }

    /// Whether any field of a hash may expire.
    pub fn has_field_times(&self) -> bool {
        self.dbs.iter().any(Db::has_field_times)
    }

    /// Schedules active expiry for the earliest hash field TTL or stream idempotency record of a key.
    pub fn schedule_field_expiry(&mut self, db: usize, key: &Key<'_>) {
        let earliest = self.find(db, key).map_or(NEVER, earliest_field);
        let position = KeyPosition {
            table: self.table_index(key.slot),
            tables: self.slots(),
            table_len: self.slot_len(db, key.slot),
            hash: key.hash,
        };
        self.dbs[db].counts.field_deadlines.add(position, earliest);
    }

    /// Scans the next range of keys that may hold one that was due at `cutoff`; false if there is none. `is_deleted` gets each key
    /// that has a TTL, with its deadline. The caller must delete those for which it returns true, and all that were due at `cutoff`.
    pub fn scan_due_keys(
        &mut self,
        db: usize,
        cutoff: i64,
        mut is_deleted: impl FnMut(&[u8], i64) -> bool,
    ) -> bool {
        let slots = self.slots();
        let Db { tables, counts } = &mut self.dbs[db];
        let index = &mut counts.key_deadlines;
        let Some(table) = index.next_due(&self.hidden, cutoff) else {
            return false;
        };
        if counts.volatile.get(table).is_none_or(|keys| *keys == 0) {
            index.take_table(table);
            return true;
        }
        index.scan_range((tables, slots), cutoff, |entry| match entry.expire_at() {
            Some(deadline) if !is_deleted(entry.key(), deadline) => deadline,
            _ => NEVER,
        });
        true
    }

    /// Scans the next range of keys that may hold a value with a part that is due at `now`, and passes their names to `on_due`;
    /// false if there is none. The caller must then call [`Keyspace::schedule_field_expiry`] for each.
    pub fn scan_due_fields(&mut self, db: usize, now: i64, mut on_due: impl FnMut(&[u8])) -> bool {
        let slots = self.slots();
        let Db { tables, counts } = &mut self.dbs[db];
        let index = &mut counts.field_deadlines;
        if index.next_due(&self.hidden, now).is_none() {
            return false;
        }
        index.scan_range((tables, slots), now, |entry| match earliest_field(entry) {
            deadline if deadline > now => deadline,
            _ => {
                on_due(entry.key());
                NEVER
            }
        });
        true
    }

    /// Removes the bounds of deleted fields from the index, until a field with a TTL is found or about `budget` keys have been
    /// visited.
    pub(super) fn forget_field_times(&mut self, mut budget: usize) {
        for Db { tables, counts } in self.dbs.iter_mut() {
            let (index, mut from) = (&mut counts.field_deadlines, 0);
            while let Some(next) = index.next_table(from) {
                let table = tables.get(next);
                let Some(rest) = budget.checked_sub(table.map_or(0, Table::len)) else {
                    return;
                };
                let mut entries = table.into_iter().flat_map(Table::iter);
                if entries.any(|entry| earliest_field(entry) < NEVER) {
                    return;
                }
                index.take_table(next);
                (budget, from) = (rest, next + 1);
            }
            index.refresh(&self.hidden);
        }
    }
}
