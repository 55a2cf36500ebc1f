//! When to shrink a hash map, which never gives memory back by itself.

/// Whether a map should be shrunk after a removal. The margin keeps the rehashing amortized.
#[inline]
pub fn is_sparse(len: usize, capacity: usize) -> bool {
    capacity > 64 && len < capacity / 8
}
