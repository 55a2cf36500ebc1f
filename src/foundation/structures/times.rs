//! When the fields of a big hash expire: for each range of the table a moment before which nothing there does.
//!
//! The time of a field stands beside its value (`blob.rs`). What has to be known in addition is where to look for those whose
//! time has come. The table's positions (`table.rs`) are divided into ranges of some hundred fields, and of each the
//! *earliest* moment is kept at which one of them may expire. It is lowered when a field gets a time, and otherwise found anew
//! when the range is looked through because its moment has come. So a look finds a field that is due, or has been
//! made by a field that was changed since, and 16 bytes of a field that expires are all the bookkeeping there is for hundreds.
//! Rejected: fields in the order of their times, which would cost each of them twice what the time itself takes.

use super::table::CURSOR_BITS;
use crate::base::relocate::Relocator;

/// Nothing expires.
pub const NEVER: i64 = i64::MAX;

/// Elements of a range that make it two ...
const RANGE_MAX: usize = 512;
/// ... or make one out of two.
const RANGE_MIN: usize = 128;

/// See the head of the file.
#[derive(Clone, Debug)]
pub struct Times {
    /// Elements with a time.
    timed: usize,
    /// The earliest of all ranges, or a moment before it.
    next: i64,
    /// By range; there are 2^n of them.
    earliest: Vec<i64>,
    /// The range from which the next search goes on, round and round: otherwise, with more fields to expire than there is
    /// time for, those of the first ranges would always come first.
    at: usize,
}

impl Default for Times {
    fn default() -> Self {
        Times {
            timed: 0,
            next: NEVER,
            earliest: vec![NEVER],
            at: 0,
        }
    }
}

impl Times {
    /// How many elements have a time.
    #[inline]
    pub fn len(&self) -> usize {
        self.timed
    }

    /// Whether no element has a time.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.timed == 0
    }

    /// Bits of a position within a range.
    fn shift(&self) -> u32 {
        CURSOR_BITS - self.earliest.len().ilog2()
    }

    /// The element at `position`, one of so many, has another time now, or it has come or gone.
    pub fn change(&mut self, position: u64, old: Option<i64>, new: Option<i64>, elements: usize) {
        self.timed = self.timed + usize::from(new.is_some()) - usize::from(old.is_some());
        if let Some(new) = new {
            self.fit(elements);
            let range = (position >> self.shift()) as usize;
            self.earliest[range] = self.earliest[range].min(new);
            self.next = self.next.min(new);
        }
    }

    /// Divides the ranges, or joins them, so that each is some hundred elements.
    pub fn fit(&mut self, elements: usize) {
        while elements > self.earliest.len() * RANGE_MAX {
            self.earliest = self.earliest.iter().flat_map(|at| [*at; 2]).collect();
            self.at *= 2;
        }
        while elements < self.earliest.len() * RANGE_MIN && self.earliest.len() > 1 {
            let pairs = self.earliest.chunks(2);
            self.earliest = pairs.map(|pair| pair[0].min(pair[1])).collect();
            self.at /= 2;
        }
    }

    /// A moment before which no element expires.
    #[inline]
    pub fn earliest(&self) -> i64 {
        self.next
    }

    /// A moment before which no element at a position like this one expires.
    pub fn earliest_at(&self, position: u64) -> i64 {
        self.earliest[(position >> self.shift()) as usize]
    }

    /// The next range in which an element may be due: its number, and the positions where it begins and where the next one
    /// does.
    pub fn due(&mut self, now: i64) -> Option<(usize, u64, u64)> {
        let (passed, ahead) = self.earliest.split_at(self.at);
        let is_due = |time: &i64| *time <= now;
        let found = ahead.iter().position(is_due).map(|range| self.at + range);
        let Some(range) = found.or_else(|| passed.iter().position(is_due)) else {
            self.next = self.earliest.iter().copied().min().unwrap_or(NEVER);
            return None;
        };
        self.at = range;
        let start = (range as u64) << self.shift();
        Some((range, start, start + (1 << self.shift())))
    }

    /// All ranges in which an element may be due: the positions where each begins and where the next one does.
    pub fn all_due(&self, now: i64) -> impl Iterator<Item = (u64, u64)> + '_ {
        let ranges = self.earliest.iter().enumerate();
        let due = ranges.filter(move |(_, time)| **time <= now);
        due.map(|(range, _)| {
            let start = (range as u64) << self.shift();
            (start, start + (1 << self.shift()))
        })
    }

    /// What has been found in a range that was looked through: the earliest time of those that are not due.
    pub fn settle(&mut self, range: usize, earliest: i64) {
        self.earliest[range] = earliest;
    }

    /// Offers the allocation for defragmentation.
    pub fn relocate(&mut self, relocator: &mut Relocator) {
        relocator.vec(&mut self.earliest);
    }

    /// Bytes on the heap.
    pub fn allocated(&self) -> usize {
        self.earliest.capacity() * size_of::<i64>()
    }
}
