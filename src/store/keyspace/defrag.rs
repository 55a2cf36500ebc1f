//! One pass of active defragmentation over all keys of a shard.
//!
//! The pass keeps only cursors and key names between batches, so anything may happen to the keyspace meanwhile. It changes no
//! content, so it needs no notice to snapshots, undo logs, watches or replicas. Memory that they or a reply refer to stays where
//! it is: values during their walk, and shared values.

use super::db::{KeyEntry, Keyspace};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::resp::request::Key;

/// The position of a pass.
#[derive(Default)]
pub struct DefragPass {
    db: usize,
    table_index: usize,
    cursor: u64,
    /// Values of the last bucket that exceeded the budget. They are finished before the next bucket.
    unfinished: Vec<Unfinished>,
    /// Keys of which something was moved.
    pub key_hits: u64,
    /// Keys of which nothing was moved.
    pub key_misses: u64,
}

struct Unfinished {
    key: Box<[u8]>,
    cursor: Cursor,
    has_moved: bool,
}

impl DefragPass {
    /// Continues with one bucket or one large value, within the relocator's budget; true when the pass is complete.
    pub fn step(&mut self, keyspace: &mut Keyspace, relocator: &mut Relocator) -> bool {
        if let Some(unfinished) = self.unfinished.pop() {
            self.continue_value(unfinished, keyspace, relocator);
            return false;
        }
        if self.cursor == 0 {
            let Some(table_index) = keyspace.next_used(self.db, self.table_index) else {
                (self.db, self.table_index) = (self.db + 1, 0);
                return self.db == keyspace.databases();
            };
            self.table_index = table_index;
            let counts = &mut keyspace.dbs[self.db].counts;
            counts.key_deadlines.relocate(table_index, relocator);
            counts.field_deadlines.relocate(table_index, relocator);
        }
        self.cursor = match keyspace.dbs[self.db].tables.get_mut(self.table_index) {
            Some(table) => table.relocate_bucket(self.cursor, relocator, |entry, relocator| {
                self.begin_key(entry, relocator);
            }),
            None => 0,
        };
        self.table_index += usize::from(self.cursor == 0);
        false
    }

    fn begin_key(&mut self, entry: &mut KeyEntry, relocator: &mut Relocator) {
        let (hits, mut cursor) = (relocator.hits, Cursor::default());
        entry.compact();
        entry.relocate(relocator);
        let is_done = relocate_value(entry, &mut cursor, relocator);
        let has_moved = relocator.hits > hits;
        if is_done {
            return self.count_key(has_moved);
        }
        self.unfinished.push(Unfinished {
            key: entry.key().into(),
            cursor,
            has_moved,
        });
    }

    fn continue_value(
        &mut self,
        mut value: Unfinished,
        keyspace: &mut Keyspace,
        relocator: &mut Relocator,
    ) {
        let (key, hits) = (Key::new(&value.key), relocator.hits);
        let table_index = keyspace.table_index(key.slot);
        let table = keyspace.dbs[self.db].tables.get_mut(table_index);
        let entry = table.and_then(|table| table.find_mut(key.hash, key.bytes));
        let is_done = entry.is_none_or(|entry| relocate_value(entry, &mut value.cursor, relocator));
        value.has_moved |= relocator.hits > hits;
        match is_done {
            true => self.count_key(value.has_moved),
            false => self.unfinished.push(value),
        }
    }

    fn count_key(&mut self, has_moved: bool) {
        self.key_hits += u64::from(has_moved);
        self.key_misses += u64::from(!has_moved);
    }
}

/// Continues with the memory that a collection has outside its entry; true when that is done.
fn relocate_value(entry: &mut KeyEntry, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
    entry.is_embedded()
        || entry.is_cold()
        || entry.is_in_use()
        || entry
            .boxed_to_maintain()
            .is_none_or(|value| value.relocate(cursor, relocator))
}

#[cfg(test)]
mod tests;
