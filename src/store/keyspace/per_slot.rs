//! An array with a value for each slot of a shard, whose memory is proportional to the slots in use.
//!
//! It starts as a sorted list of the slots that have been written, and becomes a plain array when many are in use. A lookup in
//! the array costs what a `Vec`'s does: only a failed bounds check leads to the list.

use std::ops::{Index, IndexMut};

/// The list becomes an array when more than one in this many slots is in use.
const DENSE_FROM: usize = 8;

/// A value that has a state in which it need not be stored.
pub(super) trait Vacant {
    fn vacant() -> Self;
    fn is_vacant(&self) -> bool;
}

impl Vacant for u32 {
    fn vacant() -> Self {
        0
    }

    fn is_vacant(&self) -> bool {
        *self == 0
    }
}

/// Values by the index of their slot within the shard. A vacant value may be absent.
pub(super) struct PerSlot<T> {
    /// All values, or none.
    dense: Vec<T>,
    /// Indexes with their values, ascending; empty once `dense` is used.
    sparse: Vec<(u16, T)>,
}

impl<T> Default for PerSlot<T> {
    fn default() -> Self {
        PerSlot {
            dense: Vec::new(),
            sparse: Vec::new(),
        }
    }
}

impl<T: Vacant> PerSlot<T> {
    /// Whether no value is stored, not even a vacant one.
    pub(super) fn is_empty(&self) -> bool {
        self.dense.is_empty() && self.sparse.is_empty()
    }

    /// Whether it is a plain array.
    pub(super) fn is_dense(&self) -> bool {
        !self.dense.is_empty()
    }

    /// Makes it a plain array of `slots` values.
    #[cold]
    pub(super) fn make_dense(&mut self, slots: usize) {
        self.dense.resize_with(slots, T::vacant);
        for (index, value) in std::mem::take(&mut self.sparse) {
            self.dense[usize::from(index)] = value;
        }
    }

    #[inline(never)]
    fn search(&self, index: usize) -> Result<usize, usize> {
        self.sparse
            .binary_search_by_key(&index, |(index, _)| usize::from(*index))
    }

    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&T> {
        match self.dense.get(index) {
            Some(value) => Some(value),
            None => self.search(index).ok().map(|at| &self.sparse[at].1),
        }
    }

    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut T> {
        match index < self.dense.len() {
            true => Some(&mut self.dense[index]),
            false => self.search(index).ok().map(|at| &mut self.sparse[at].1),
        }
    }

    /// The value at `index`, out of `slots`, which is stored if it is absent. Other vacant values may be dropped.
    #[inline]
    pub(super) fn entry(&mut self, index: usize, slots: usize) -> &mut T {
        match index < self.dense.len() {
            true => &mut self.dense[index],
            false => self.sparse_entry(index, slots),
        }
    }

    #[inline(never)]
    fn sparse_entry(&mut self, index: usize, slots: usize) -> &mut T {
        if let Ok(at) = self.search(index) {
            return &mut self.sparse[at].1;
        }
        if self.sparse.len() == self.sparse.capacity() {
            self.sparse.retain(|(_, value)| !value.is_vacant());
            if self.sparse.len() * DENSE_FROM >= slots {
                self.make_dense(slots);
                return &mut self.dense[index];
            }
            // This amortizes the pass above. The step is small because evicting keys does not give it back.
            self.sparse.reserve_exact(4 + self.sparse.len() / 16);
        }
        let at = self.search(index).unwrap_or_else(|at| at);
        self.sparse.insert(at, (index as u16, T::vacant()));
        &mut self.sparse[at].1
    }

    /// The stored values from index `from` on, with their indexes, ascending.
    pub(super) fn indexed_from(&self, from: usize) -> impl Iterator<Item = (usize, &T)> {
        let dense = (from..).zip(self.dense.get(from..).unwrap_or_default());
        let sparse = self.sparse[self.search(from).unwrap_or_else(|at| at)..].iter();
        dense.chain(sparse.map(|(index, value)| (usize::from(*index), value)))
    }

    pub(super) fn indexed_mut(&mut self) -> impl Iterator<Item = (usize, &mut T)> {
        let sparse = self
            .sparse
            .iter_mut()
            .map(|(index, value)| (usize::from(*index), value));
        self.dense.iter_mut().enumerate().chain(sparse)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &T> {
        self.indexed_from(0).map(|(_, value)| value)
    }

    pub(super) fn last_mut(&mut self) -> Option<&mut T> {
        let sparse = self.sparse.last_mut().map(|(_, value)| value);
        sparse.or(self.dense.last_mut())
    }

    /// Drops the last stored value, to free everything incrementally. No `entry` may follow.
    pub(super) fn pop(&mut self) {
        self.sparse.pop();
        self.dense.pop();
    }
}

/// For a value that is known not to be vacant.
impl<T: Vacant> Index<usize> for PerSlot<T> {
    type Output = T;

    #[inline]
    fn index(&self, index: usize) -> &T {
        self.get(index).expect("the slot is in use")
    }
}

impl<T: Vacant> IndexMut<usize> for PerSlot<T> {
    #[inline]
    fn index_mut(&mut self, index: usize) -> &mut T {
        self.get_mut(index).expect("the slot is in use")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    #[test]
    fn it_equals_a_plain_array_before_and_after_it_becomes_one() {
        let (mut random, mut values, mut model) =
            (Random::new(1), PerSlot::<u32>::default(), [0; 512]);
        for _ in 0..400 {
            let (index, value) = (random.below(512) as usize, random.below(3) as u32);
            *values.entry(index, 512) = value;
            model[index] = value;
            assert!((0..512).all(|at| values.get(at).copied().unwrap_or(0) == model[at]));
            let stored = values.indexed_from(index).filter(|(_, value)| **value != 0);
            assert!(
                stored
                    .map(|(at, _)| at)
                    .eq((index..512).filter(|at| model[*at] != 0))
            );
        }
        assert!(values.is_dense());
    }

    #[test]
    fn slots_that_were_used_once_take_no_memory() {
        let mut values = PerSlot::<u32>::default();
        for index in 0..16384 {
            *values.entry(index, 16384) = 1;
            values[index] = 0;
        }
        assert!(!values.is_dense() && values.sparse.capacity() <= 8);
    }
}
