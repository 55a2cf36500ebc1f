//! The options of a time series that directives can set. They lie below the type, because the configuration parses them.

use std::ops::RangeInclusive;

/// The valid chunk sizes, which must also be multiples of 8.
pub const CHUNK_BYTES: RangeInclusive<i64> = 48..=1 << 20;
/// The most rules of one series.
pub const RULES_MAX: usize = 1024;

/// What happens to a sample whose time is taken, with its number in RDB files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the names are Redis's
pub enum DuplicatePolicy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

impl DuplicatePolicy {
    /// All of them with their names, in the order of their numbers.
    pub const ALL: [(DuplicatePolicy, &'static str); 6] = [
        (Self::Block, "block"),
        (Self::Last, "last"),
        (Self::First, "first"),
        (Self::Min, "min"),
        (Self::Max, "max"),
        (Self::Sum, "sum"),
    ];

    /// The one with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let found = Self::ALL
            .iter()
            .find(|it| name.eq_ignore_ascii_case(it.1.as_bytes()));
        found.map(|it| it.0)
    }

    /// Its name in lower case.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize - 1].1
    }
}

/// A function of a bucket's samples, with its number in RDB files. All but the last two skip NaN.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the names are Redis's
pub enum Aggregator {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    Twa,
    CountNan,
    CountAll,
}

impl Aggregator {
    /// All of them with their names, in the order of their numbers.
    pub const ALL: [(Aggregator, &'static str); 15] = [
        (Self::Min, "min"),
        (Self::Max, "max"),
        (Self::Sum, "sum"),
        (Self::Avg, "avg"),
        (Self::Count, "count"),
        (Self::First, "first"),
        (Self::Last, "last"),
        (Self::Range, "range"),
        (Self::StdP, "std.p"),
        (Self::StdS, "std.s"),
        (Self::VarP, "var.p"),
        (Self::VarS, "var.s"),
        (Self::Twa, "twa"),
        (Self::CountNan, "countnan"),
        (Self::CountAll, "countall"),
    ];

    /// The one with this name, in any case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let found = Self::ALL
            .iter()
            .find(|it| name.eq_ignore_ascii_case(it.1.as_bytes()));
        found.map(|it| it.0)
    }

    /// Its name in lower case.
    pub fn name(self) -> &'static str {
        Self::ALL[self as usize - 1].1
    }
}

/// A division of time into equal buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Buckets {
    /// Milliseconds, at least 1.
    pub duration: i64,
    /// A time at which a bucket starts, not negative.
    pub alignment: i64,
}

impl Buckets {
    /// The start of the bucket that contains `time`. That of the first bucket may be negative, and is reported as 0.
    #[inline]
    pub fn start(self, time: i64) -> i64 {
        time - (time - self.alignment).rem_euclid(self.duration)
    }

    /// The last time in the bucket at `start`.
    #[inline]
    pub fn last(self, start: i64) -> i64 {
        start.saturating_add(self.duration - 1)
    }

    /// The start of the next bucket.
    pub fn end(self, start: i64) -> i64 {
        start.saturating_add(self.duration)
    }
}
