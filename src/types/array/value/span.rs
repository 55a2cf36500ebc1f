//! A range of array indexes with a direction. It is never empty.

/// The highest index of an array.
pub const INDEX_MAX: u64 = u64::MAX - 1;

/// The indexes from `first` to `last`, inclusive. They descend if `first` is the greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// Where it starts.
    pub first: u64,
    /// Where it ends.
    pub last: u64,
}

impl Span {
    /// All indexes, ascending.
    pub const ALL: Span = Span::new(0, INDEX_MAX);

    /// Neither index may exceed [`INDEX_MAX`].
    pub const fn new(first: u64, last: u64) -> Span {
        Span { first, last }
    }

    /// The number of indexes.
    pub fn width(self) -> u64 {
        self.first.abs_diff(self.last) + 1
    }

    /// The same indexes in the other direction.
    pub fn reversed(self) -> Span {
        Span::new(self.last, self.first)
    }

    /// What follows the first `count` indexes.
    pub fn skip(self, count: u64) -> Option<Span> {
        (count < self.width()).then(|| match self.is_descending() {
            true => Span::new(self.first - count, self.last),
            false => Span::new(self.first + count, self.last),
        })
    }

    pub(super) fn after(self, index: u64) -> Option<Span> {
        self.skip(self.first.abs_diff(index) + 1)
    }

    pub(super) fn is_descending(self) -> bool {
        self.first > self.last
    }

    pub(super) fn low(self) -> u64 {
        self.first.min(self.last)
    }

    pub(super) fn high(self) -> u64 {
        self.first.max(self.last)
    }
}
