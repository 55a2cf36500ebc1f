//! Exact histograms of the sizes of one database's values, for INFO keysizes and `subexpiry`.
//!
//! Handlers edit values through a plain reference and do not report the new size. Instead the database remembers the one
//! entry that it last handed out for editing, and [`Sizes::settle`] reclassifies that entry before the next key is changed
//! or the histograms are read. The entry is still in the CPU cache then. Rejected: a call in every handler, where one
//! omission makes the counts drift, and a scan during INFO, which takes time in proportion to the number of keys.
//!
//! The same lookup ends the edit for the entry's memory: a small collection is embedded again ([`KeyEntry::compact`]). That
//! waits until another key is used, so that consecutive writes to one key copy nothing.

use std::cell::Cell;

use crate::tier::Header;
use slotwise_foundation::structures::entry::Payload;
use slotwise_foundation::structures::table::Element;

use super::db::{KeyEntry, Keyspace, Tables};

/// Buckets in a histogram. Bucket 0 counts empty values, bucket `n` sizes from `2^(n-1)`; the last has no upper bound.
pub const BUCKETS: usize = 36;
/// The number of [`Group`]s.
pub const GROUPS: usize = Group::Other as usize + 1;
const _: () = assert!(GROUPS <= 8, "`Sizes::reported` has a bit for each");

/// The values that share a histogram.
#[derive(Clone, Copy, Debug)]
pub enum Group {
    /// Strings, by bytes. The others count elements.
    Strings,
    /// Lists.
    Lists,
    /// Sets.
    Sets,
    /// Sorted sets.
    Zsets,
    /// Hashes without a field TTL.
    Hashes,
    /// Hashes with a field TTL.
    ExpiringHashes,
    /// Arrays, which INFO does not report. All are in bucket 0.
    Arrays,
    /// Streams and module types, which INFO does not report. All are in bucket 0.
    Other,
}

/// A bucket of one group: `group * BUCKETS + bucket`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct SizeClass(pub usize);

impl SizeClass {
    #[inline(always)]
    pub(super) fn of(entry: &KeyEntry) -> Self {
        if entry.is_cold() {
            return SizeClass::of_cold(entry);
        }
        let (group, size) = match entry.payload() {
            Payload::Bytes(bytes) => (Group::Strings, bytes.len()),
            Payload::Int(number) => (Group::Strings, digits_rounded_down(number)),
            Payload::Boxed(value) => value.size_group(),
        };
        let bucket = (usize::BITS - size.leading_zeros()) as usize;
        SizeClass(group as usize * BUCKETS + bucket.min(BUCKETS - 1))
    }

    #[cold]
    fn of_cold(entry: &KeyEntry) -> Self {
        SizeClass(
            entry
                .stub()
                .map_or(0, |it| Header::of(it).size_class.into()),
        )
    }
}

/// The length of an integer as text, rounded down to a power of two.
#[inline]
fn digits_rounded_down(number: i64) -> usize {
    let is_outside = |low: i64, high: i64| u32::from(!(low..=high).contains(&number));
    1 << (is_outside(0, 9)
        + is_outside(-99, 999)
        + is_outside(-999_999, 9_999_999)
        + is_outside(-99_999_999_999_999, 999_999_999_999_999))
}

/// An entry that may have changed since it was counted.
#[derive(Clone, Copy)]
struct Edit {
    table: usize,
    hash: u64,
    /// `None` once it has been counted again, and only its compaction is left.
    counted_as: Option<SizeClass>,
}

impl Edit {
    /// The keyed 64-bit hash identifies the entry, which saves copying its key. A collision would only skew a count.
    #[inline]
    fn is_of(&self, entry: &KeyEntry) -> bool {
        entry.hash() == self.hash
    }
}

/// The histograms of one database. The cells let a reader settle them through a shared reference.
#[derive(Default)]
pub(super) struct Sizes {
    /// Keys by size class; empty until the database has tables.
    counts: Box<[Cell<u64>]>,
    edit: Cell<Option<Edit>>,
    /// One bit per group: it has not changed since it was last reported.
    reported: Cell<u8>,
}

impl Sizes {
    pub(super) fn new() -> Self {
        Sizes {
            counts: vec![Cell::new(0); GROUPS * BUCKETS].into(),
            ..Sizes::default()
        }
    }

    /// Adds `keys`, which may be negative, to a bucket.
    #[inline]
    pub(super) fn add(&self, SizeClass(class): SizeClass, keys: i64) {
        let count = &self.counts[class];
        count.set(count.get().saturating_add_signed(keys));
        let reported = self.reported.get() & !(1 << (class / BUCKETS));
        self.reported.set(reported);
    }

    /// Moves a key to the bucket of its current value.
    #[inline]
    pub(super) fn reclassify(&self, counted_as: SizeClass, entry: &KeyEntry) {
        let class = SizeClass::of(entry);
        if class != counted_as {
            self.add(counted_as, -1);
            self.add(class, 1);
        }
    }

    /// Remembers an entry that is about to be edited.
    #[inline]
    pub(super) fn begin_edit(&self, table: usize, hash: u64, entry: &KeyEntry) {
        let is_settled = |edit: Edit| edit.counted_as.is_none();
        debug_assert!(
            self.edit.get().is_none_or(is_settled),
            "the lookup has settled"
        );
        self.edit.set(Some(Edit {
            table,
            hash,
            counted_as: Some(SizeClass::of(entry)),
        }));
    }

    /// Accounts for the last edit, before the histograms are read.
    #[inline]
    pub(super) fn settle(&self, tables: &Tables) {
        if let Some(mut edit) = self.edit.get()
            && let Some(counted_as) = edit.counted_as.take()
        {
            if let Some(entry) = tables[edit.table].find_by(edit.hash, |entry| edit.is_of(entry)) {
                self.reclassify(counted_as, entry);
            }
            self.edit.set(Some(edit));
        }
    }

    /// Ends the last edit, before the key with `hash` is looked up. Must precede every change to `tables`.
    #[inline]
    pub(super) fn settle_before(&self, tables: &mut Tables, hash: u64) {
        if self.edit.get().is_some() {
            self.finish_edit(tables, hash);
        }
    }

    #[inline(never)]
    fn finish_edit(&self, tables: &mut Tables, next_hash: u64) {
        let is_due = |edit: &Edit| edit.counted_as.is_some() || edit.hash != next_hash;
        let Some(mut edit) = self.edit.get().filter(is_due) else {
            return;
        };
        self.edit.set(None);
        let Some(entry) = tables[edit.table].find_mut_by(edit.hash, |entry| edit.is_of(entry))
        else {
            return;
        };
        if let Some(counted_as) = edit.counted_as.take() {
            self.reclassify(counted_as, entry);
        }
        if edit.hash == next_hash {
            self.edit.set(Some(edit));
        } else {
            entry.compact();
        }
    }

    /// Passes the index and buckets of each group that has changed since the last call.
    #[inline]
    pub(super) fn report(&self, mut report: impl FnMut(usize, &[Cell<u64>])) {
        let reported = self.reported.replace(u8::MAX);
        if reported != u8::MAX {
            for (group, buckets) in self.counts.chunks(BUCKETS).enumerate() {
                if reported >> group & 1 == 0 {
                    report(group, buckets);
                }
            }
        }
    }

    /// Whether any key belongs to a group.
    fn has_any(&self, group: Group, tables: &Tables) -> bool {
        self.settle(tables);
        let buckets = self.counts.chunks(BUCKETS).nth(group as usize);
        buckets.is_some_and(|buckets| buckets.iter().any(|count| count.get() > 0))
    }

    /// Makes the next report complete, because the database has another index now.
    pub(super) fn invalidate_report(&self) {
        self.reported.set(0);
    }

    /// Compares the histograms with a full count. For tests.
    pub(super) fn check(&self, tables: &Tables, used: impl Iterator<Item = usize>) {
        self.settle(tables);
        let expected = Sizes::new();
        for entry in used.flat_map(|table_index| tables[table_index].iter()) {
            expected.add(SizeClass::of(entry), 1);
        }
        assert!(tables.is_empty() || self.counts == expected.counts);
    }
}

impl Keyspace {
    /// Whether any key holds an array.
    pub fn has_arrays(&self) -> bool {
        let mut databases = (0..self.databases()).map(|index| self.db(index));
        databases.any(|db| db.counts.sizes.has_any(Group::Arrays, &db.tables))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_is_classified_by_its_length_as_text() {
        let powers = (0..19).map(|exponent| 10i64.pow(exponent));
        let edges = powers.flat_map(|power| [power - 1, power, 1 - power, -power]);
        for number in edges.chain([i64::MIN, i64::MAX]) {
            let expected = 1 << number.to_string().len().ilog2();
            assert_eq!(digits_rounded_down(number), expected, "{number}");
        }
    }
}
