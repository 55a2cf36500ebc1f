//! The index of a NUMERIC field, or of a GEO field's geohashes.
//!
//! A sorted sequence answers narrow ranges. Wide ranges and sorting read a column in ID order, which is faster than
//! sorting many IDs. Numbers are stored as integers with the same order.

use super::column::MultiColumn;
use super::sorted::Sorted;
use crate::DocId;

/// The code of a missing number. It is above the code of infinity.
pub const ABSENT: u64 = u64::MAX;

/// Maps a number to an integer with the same order. Both zeros have one code.
#[inline]
pub fn encode(value: f64) -> u64 {
    let bits = (value + 0.0).to_bits();
    if bits >> 63 == 0 {
        bits | 1 << 63
    } else {
        !bits
    }
}

#[inline]
pub fn decode(code: u64) -> f64 {
    f64::from_bits(if code >> 63 == 1 {
        code & !(1 << 63)
    } else {
        !code
    })
}

#[derive(Clone, Copy, Debug, Default, PartialEq, PartialOrd)]
#[repr(C, packed(4))]
struct Entry {
    code: u64,
    id: DocId,
}

pub struct NumericIndex {
    pub codes: MultiColumn<u64>,
    pub records: usize,
    order: Sorted<Entry>,
}

impl NumericIndex {
    pub fn new() -> NumericIndex {
        NumericIndex {
            codes: MultiColumn::new(ABSENT),
            records: 0,
            order: Sorted::default(),
        }
    }

    pub fn set(&mut self, id: DocId, codes: &[u64]) {
        let Some(old) = self.codes.replace(id, codes) else {
            return;
        };
        self.records = self.records + codes.len() - old.len();
        for entry in old.iter().map(|&code| Entry { code, id }) {
            assert_eq!(self.order.remove(|other| *other < entry), entry);
        }
        for entry in codes.iter().map(|&code| Entry { code, id }) {
            self.order.insert(entry, |other| *other < entry);
        }
    }

    /// The sorted IDs with a code in one of the inclusive ranges, unless there are more than `limit`.
    pub fn select(&self, ranges: &[(u64, u64)], mut limit: usize) -> Option<Vec<DocId>> {
        let mut runs = Vec::new();
        for &(min, max) in ranges {
            for leaf in self.order.slices_from(move |entry| { entry.code } < min) {
                let count = leaf.partition_point(|entry| { entry.code } <= max);
                limit = limit.checked_sub(count)?;
                runs.push(&leaf[..count]);
                if count < leaf.len() {
                    break;
                }
            }
        }
        let mut ids: Vec<DocId> = runs.into_iter().flatten().map(|entry| entry.id).collect();
        ids.sort_unstable();
        Some(ids)
    }

    /// The first `count` documents in the order of their first numbers, and all that tie with the last of them. Returns `None` if
    /// that takes more than `visits_max` entries, or if there are fewer documents.
    ///
    /// If the caller only wants documents with a number from the code `start` on, earlier ones may be left out.
    pub fn first_documents(
        &self,
        descending: bool,
        start: Option<u64>,
        count: usize,
        visits_max: usize,
    ) -> Option<Vec<DocId>> {
        // A document with several numbers can be wanted for one, and ordered by another.
        let has_further_numbers = !self.codes.rest.is_unwritten();
        let start = start.filter(|_| !has_further_numbers);
        let entries: &mut dyn Iterator<Item = &Entry> = if descending {
            let is_wanted = |entry: &Entry| start.is_none_or(|start| { entry.code } <= start);
            &mut self.order.backward_from(is_wanted)
        } else {
            let is_unwanted = |entry: &Entry| start.is_some_and(|start| { entry.code } < start);
            &mut self.order.reader(is_unwanted)
        };
        let mut ids = Vec::with_capacity(count);
        let mut last_code = ABSENT;
        for (visits, &Entry { code, id }) in entries.enumerate() {
            if ids.len() >= count && code != last_code {
                break;
            }
            if visits == visits_max {
                return None;
            }
            last_code = code;
            if !has_further_numbers || *self.codes.first.get(id) == code {
                ids.push(id);
            }
        }
        (ids.len() >= count).then_some(ids)
    }

    pub fn heap_bytes(&self) -> usize {
        self.codes.heap_bytes() + self.order.heap_bytes()
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        self.codes.free_some(budget) && self.order.free_some(budget)
    }

    pub fn check(&self, ids: &[DocId]) {
        assert!(self.order.iter().is_sorted());
        assert!(
            self.order
                .iter()
                .all(|Entry { code, id }| self.codes.iter(id).any(|stored| stored == code))
        );
        assert_eq!(self.order.iter().count(), self.records);
        assert_eq!(
            ids.iter().flat_map(|&id| self.codes.iter(id)).count(),
            self.records
        );
    }
}
