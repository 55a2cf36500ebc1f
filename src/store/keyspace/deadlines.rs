//! An index of deadlines, with which active expiry finds due keys without scanning the others.
//!
//! A deadline is stored in its key. The index only keeps lower bounds: one for the database, one for each slot, and in a table
//! of more than `RANGE_KEYS_MAX` keys one for each *range*, the keys whose hashes have the same low bits. Setting a deadline lowers
//! the bounds. Deleting a key or extending its deadline leaves them, and they become exact again when the range is scanned. So
//! each scan of a range is caused by a key that is due, or that would have been.
//!
//! Rejected: a heap or timer wheel, which needs 8 to 16 bytes for each key and an update whenever a TTL is refreshed.

use slotwise_foundation::base::relocate::Relocator;
use slotwise_foundation::structures::table::Element;
use slotwise_foundation::structures::times::NEVER;

use super::db::{KeyEntry, Tables};
use super::hidden::has_bit;
use super::per_slot::{PerSlot, Vacant};

/// A table's ranges are split when they average more keys than this. It bounds the cost of finding one due key.
const RANGE_KEYS_MAX: usize = 128;
/// Before a scan, they are merged if they average fewer keys than this.
const RANGE_KEYS_MIN: usize = 32;

impl Vacant for i64 {
    fn vacant() -> Self {
        NEVER
    }

    fn is_vacant(&self) -> bool {
        *self == NEVER
    }
}

impl Vacant for Box<[i64]> {
    fn vacant() -> Self {
        Box::default()
    }

    fn is_vacant(&self) -> bool {
        self.is_empty()
    }
}

/// Lower bounds of the deadlines in one database, in Unix milliseconds. Tables are identified by their index in the shard.
pub(super) struct DeadlineIndex {
    /// The bound for all tables that are not hidden.
    earliest: i64,
    tables: PerSlot<i64>,
    /// The bounds of each large table's ranges. Their number is a power of two.
    ranges: PerSlot<Box<[i64]>>,
    /// The table and range at which the sweep continues. It wraps around, so that no table starves.
    cursor: (usize, usize),
}

impl Default for DeadlineIndex {
    fn default() -> Self {
        DeadlineIndex {
            earliest: NEVER,
            tables: PerSlot::default(),
            ranges: PerSlot::default(),
            cursor: (0, 0),
        }
    }
}

/// The position of a key in its database.
#[derive(Clone, Copy)]
pub(super) struct KeyPosition {
    /// The index of its table, and the number of tables in the shard.
    pub(super) table: usize,
    pub(super) tables: usize,
    /// The number of keys in its table.
    pub(super) table_len: usize,
    pub(super) hash: u64,
}

impl DeadlineIndex {
    /// Whether the database is known to have no deadline.
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty()
    }

    /// A time before which no deadline lies, apart from those in hidden tables.
    #[inline]
    pub(super) fn earliest(&self) -> i64 {
        self.earliest
    }

    /// Records a new or earlier deadline of a key.
    #[inline]
    pub(super) fn add(&mut self, key: KeyPosition, deadline: i64) {
        if deadline == NEVER {
            return;
        }
        let bound = self.tables.entry(key.table, key.tables);
        let before = std::mem::replace(bound, deadline.min(*bound));
        self.earliest = self.earliest.min(deadline);
        if key.table_len <= RANGE_KEYS_MAX && self.ranges.is_empty() {
            return;
        }
        let ranges = match key.table_len > RANGE_KEYS_MAX {
            true => Some(self.ranges.entry(key.table, key.tables)),
            false => self.ranges.get_mut(key.table),
        };
        if let Some(ranges) = ranges {
            if key.table_len > RANGE_KEYS_MAX * ranges.len().max(1) {
                resize(ranges, key.table_len, before);
            }
            if let Some(mask) = ranges.len().checked_sub(1) {
                let bound = &mut ranges[key.hash as usize & mask];
                *bound = deadline.min(*bound);
            }
        }
    }

    /// Records the bound of a whole table that has been moved here.
    pub(super) fn put_table(&mut self, table: usize, tables: usize, bound: i64) {
        self.take_table(table);
        if bound != NEVER {
            *self.tables.entry(table, tables) = bound;
            self.earliest = self.earliest.min(bound);
        }
    }

    /// Removes a table from the index, and returns its bound.
    pub(super) fn take_table(&mut self, table: usize) -> i64 {
        self.free_ranges(table);
        let bound = self.tables.get_mut(table);
        bound.map_or(NEVER, |bound| std::mem::replace(bound, NEVER))
    }

    /// Frees the bounds of a table's ranges. The bound of the table remains valid for all of them.
    #[inline]
    pub(super) fn free_ranges(&mut self, table: usize) {
        if !self.ranges.is_empty()
            && let Some(ranges) = self.ranges.get_mut(table)
        {
            *ranges = Box::default();
        }
    }

    /// The first table at or after `from` that may hold a deadline.
    pub(super) fn next_table(&self, from: usize) -> Option<usize> {
        let mut bounds = self.tables.indexed_from(from);
        bounds.find_map(|(table, bound)| (*bound != NEVER).then_some(table))
    }

    /// Recomputes the bound of the database from those of its tables, and frees the index if no deadline is left.
    pub(super) fn refresh(&mut self, hidden: &[u64]) {
        let visible = self.tables.indexed_from(0);
        let visible = visible.filter(|(table, _)| !has_bit(hidden, *table));
        self.earliest = visible.map(|(_, bound)| *bound).min().unwrap_or(NEVER);
        if self.earliest == NEVER && self.next_table(0).is_none() {
            *self = DeadlineIndex::default();
        }
    }

    /// The table with which the sweep continues: the next one that is not hidden and whose bound is at most `cutoff`.
    pub(super) fn next_due(&mut self, hidden: &[u64], cutoff: i64) -> Option<usize> {
        while self.earliest <= cutoff {
            let is_due =
                |(table, bound): &(usize, &i64)| **bound <= cutoff && !has_bit(hidden, *table);
            let found = self.tables.indexed_from(self.cursor.0).find(is_due);
            if let Some((table, _)) = found {
                if table != self.cursor.0 {
                    self.cursor = (table, 0);
                }
                return Some(table);
            }
            self.cursor = (0, 0);
            self.refresh(hidden);
        }
        None
    }

    /// Scans the next range whose bound is at most `cutoff`, in the table that [`DeadlineIndex::next_due`] has returned. `visit`
    /// returns a key's deadline, or `NEVER` if it has none or if the caller deletes the key or adds it again.
    pub(super) fn scan_range(
        &mut self,
        (tables, count): (&Tables, usize),
        cutoff: i64,
        mut visit: impl FnMut(&KeyEntry) -> i64,
    ) {
        let (index, from) = self.cursor;
        let Some(table) = tables.get(index).filter(|table| !table.is_empty()) else {
            self.take_table(index);
            return;
        };
        let mut scan = |range, ranges| {
            let mut bound = NEVER;
            table.visit_range(range, ranges, |entry| bound = bound.min(visit(entry)));
            bound
        };
        let bound = if table.len() <= RANGE_KEYS_MAX {
            self.free_ranges(index);
            scan(0, 1)
        } else {
            let ranges = self.ranges.entry(index, count);
            let fitting = ranges.len() * RANGE_KEYS_MIN..=ranges.len() * RANGE_KEYS_MAX;
            if !fitting.contains(&table.len()) {
                resize(ranges, table.len(), self.tables[index]);
            }
            if let Some(range) = (from..ranges.len()).find(|range| ranges[*range] <= cutoff) {
                ranges[range] = scan(range, ranges.len());
                self.cursor.1 = range + 1;
                return;
            }
            ranges.iter().copied().min().unwrap_or(NEVER)
        };
        self.cursor = (index + 1, 0);
        match bound {
            NEVER => drop(self.take_table(index)),
            _ => self.tables[index] = bound,
        }
    }

    /// Offers the memory of a table's ranges for defragmentation.
    pub(super) fn relocate(&mut self, table: usize, relocator: &mut Relocator) {
        if let Some(ranges) = self.ranges.get_mut(table) {
            relocator.slice(ranges);
        }
    }

    /// Asserts that no bound is later than the deadline of a key that it covers.
    pub(super) fn check(&self, table: usize, is_hidden: bool, entry: &KeyEntry, deadline: i64) {
        if deadline == NEVER {
            return;
        }
        assert!(is_hidden || self.earliest <= deadline);
        assert!(self.tables[table] <= deadline);
        if let Some(ranges) = self.ranges.get(table).filter(|ranges| !ranges.is_empty()) {
            assert!(ranges[entry.hash() as usize & (ranges.len() - 1)] <= deadline);
        }
    }
}

/// Splits or merges ranges to fit a table of `keys` keys. If there are none yet, each gets `table_bound`.
#[cold]
fn resize(ranges: &mut Box<[i64]>, keys: usize, table_bound: i64) {
    let count = keys.div_ceil(RANGE_KEYS_MAX).next_power_of_two();
    let bound_of = |range: usize| {
        let first = range & ranges.len().saturating_sub(1);
        let covered = ranges[first..].iter().step_by(count);
        covered.copied().min().unwrap_or(table_bound)
    };
    *ranges = (0..count).map(bound_of).collect();
}
