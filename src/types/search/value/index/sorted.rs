//! A sorted sequence as a B+ tree of two levels. Unlike `BTreeSet`, it takes its order from the caller, and knows its size.
//!
//! Each method takes a predicate that holds for exactly the elements before the position of interest.

const LEAF_MAX: usize = 512;
/// A leaf grows by this many elements.
const LEAF_STEP: usize = 32;

#[derive(Default)]
pub struct Sorted<T> {
    /// Nonempty leaves, each with a copy of its last element.
    leaves: Vec<(T, Vec<T>)>,
    allocated: usize,
}

impl<T: Copy> Sorted<T> {
    fn position(&self, is_before: impl Fn(&T) -> bool) -> (usize, usize) {
        let inner = &self.leaves[..self.leaves.len().saturating_sub(1)];
        let leaf = inner.partition_point(|(last, _)| is_before(last));
        (
            leaf,
            self.leaves
                .get(leaf)
                .map_or(0, |(_, items)| items.partition_point(is_before)),
        )
    }

    pub fn insert(&mut self, item: T, is_before: impl Fn(&T) -> bool) {
        let (leaf, at) = self.position(is_before);
        if self.leaves.is_empty() {
            self.leaves.push((item, Vec::new()));
        }
        let (last, items) = &mut self.leaves[leaf];
        self.allocated -= items.capacity();
        if items.len() == items.capacity() {
            items.reserve_exact(LEAF_STEP);
        }
        items.insert(at, item);
        let upper = (items.len() == LEAF_MAX).then(|| items.split_off(LEAF_MAX / 2));
        items.shrink_to(items.len() + 2 * LEAF_STEP);
        *last = items[items.len() - 1];
        self.allocated += items.capacity();
        if let Some(upper) = upper {
            self.allocated += upper.capacity();
            self.leaves
                .insert(leaf + 1, (upper[upper.len() - 1], upper));
        }
    }

    /// Removes the element at the position, which must exist.
    pub fn remove(&mut self, is_before: impl Fn(&T) -> bool) -> T {
        let (leaf, at) = self.position(is_before);
        let (last, items) = &mut self.leaves[leaf];
        self.allocated -= items.capacity();
        let removed = items.remove(at);
        if items.len() <= items.capacity() / 3 {
            items.shrink_to_fit();
        }
        self.allocated += items.capacity();
        match items.last() {
            Some(item) => *last = *item,
            None => drop(self.leaves.remove(leaf)),
        }
        removed
    }

    /// The elements from the position on, leaf by leaf.
    pub fn slices_from<F: Fn(&T) -> bool>(&self, is_before: F) -> impl Iterator<Item = &[T]> {
        let (leaf, mut at) = self.position(is_before);
        self.leaves[leaf..]
            .iter()
            .map(move |(_, items)| &items[std::mem::take(&mut at)..])
    }

    /// A reader at the position.
    pub fn reader(&self, is_before: impl Fn(&T) -> bool) -> Reader<'_, T> {
        let (leaf, at) = self.position(is_before);
        match self.leaves[leaf..].split_first() {
            Some(((_, items), later_leaves)) => Reader {
                items: &items[at..],
                later_leaves,
            },
            None => Reader {
                items: &[],
                later_leaves: &[],
            },
        }
    }

    /// The elements before the position, from the last to the first.
    pub fn backward_from<F: Fn(&T) -> bool>(&self, is_before: F) -> impl Iterator<Item = &T> {
        let (leaf, at) = self.position(is_before);
        let partial = self
            .leaves
            .get(leaf)
            .map_or(&[][..], |(_, items)| &items[..at]);
        let whole = self.leaves[..leaf].iter().flat_map(|(_, items)| items);
        whole.chain(partial).rev()
    }

    pub fn iter(&self) -> impl Iterator<Item = T> {
        self.leaves.iter().flat_map(|(_, items)| items).copied()
    }

    pub fn heap_bytes(&self) -> usize {
        self.allocated * size_of::<T>() + self.leaves.capacity() * size_of::<(T, Vec<T>)>()
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        while *budget > 0 && self.leaves.pop().is_some() {
            *budget -= 1;
        }
        self.leaves.is_empty()
    }
}

/// A position in a sorted sequence, which only moves forward.
pub struct Reader<'a, T> {
    /// The rest of the current leaf.
    items: &'a [T],
    later_leaves: &'a [(T, Vec<T>)],
}

impl<'a, T> Reader<'a, T> {
    /// The element this many places ahead, if it is in the current leaf.
    pub fn ahead(&self, distance: usize) -> Option<&'a T> {
        self.items.get(distance)
    }

    /// Skips the elements before a position. The time grows with the logarithm of their number.
    #[inline]
    pub fn seek(&mut self, is_before: impl Fn(&T) -> bool) {
        self.items = &self.items[gallop(self.items, &is_before)..];
        if self.items.is_empty() {
            let skipped = gallop(self.later_leaves, |(last, _)| is_before(last));
            self.later_leaves = &self.later_leaves[skipped..];
            if let Some((_, items)) = self.later_leaves.split_off_first() {
                self.items = &items[items.partition_point(is_before)..];
            }
        }
    }
}

impl<'a, T> Iterator for Reader<'a, T> {
    type Item = &'a T;

    #[inline]
    fn next(&mut self) -> Option<&'a T> {
        if self.items.is_empty() {
            self.items = &self.later_leaves.split_off_first()?.1;
        }
        self.items.split_off_first()
    }
}

/// Exponential search: gives the result of `partition_point`, but reads only the start of the slice if the result is small.
#[inline]
fn gallop<T>(items: &[T], is_before: impl Fn(&T) -> bool) -> usize {
    let mut start = 0;
    let mut end = 4;
    while end < items.len() && is_before(&items[end - 1]) {
        start = end;
        end *= 4;
    }
    start + items[start..end.min(items.len())].partition_point(is_before)
}
