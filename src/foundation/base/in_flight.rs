//! Counts the memory that requests hold only for a moment. It is part of `used_memory`, but does not count toward `maxmemory`.
//!
//! The owner of such buffers keeps a [`Buffered`] of their size. Changes go to a sum of the calling thread, which a data core
//! publishes together with its allocations, so no other core sees one without the other. A count may move between data cores.
//! Workers use [`InFlight`](super::accounting::InFlight) instead.

use std::cell::Cell;

thread_local! {
    /// This thread's changes to all counts of each kind, modulo 2^64.
    static SUMS: [Cell<u64>; 2] = const { [Cell::new(0), Cell::new(0)] };
    /// Whether this thread publishes its sums.
    static IS_PUBLISHED: Cell<bool> = const { Cell::new(false) };
}

/// Notes that the calling thread is a data core, which publishes its sums.
pub fn publish_thread() {
    IS_PUBLISHED.set(true);
}

/// Whether the calling thread publishes its sums.
pub fn is_thread_published() -> bool {
    IS_PUBLISHED.get()
}

/// Counts bytes like a [`Buffered`], for an owner that has no room for one. It must call [`uncount_buffered`] later.
pub fn count_buffered(bytes: usize) {
    Buffered::replace(0, bytes);
}

/// Undoes [`count_buffered`], on any data core.
pub fn uncount_buffered(bytes: usize) {
    Buffered::replace(bytes, 0);
}

/// The calling thread's changes to [`Buffered`] and [`Reserved`], modulo 2^64.
#[inline(never)] // in another crate, each access to a thread-local takes two calls
pub fn thread_sums() -> (u64, u64) {
    SUMS.with(|[buffered, reserved]| (buffered.get(), reserved.get()))
}

#[inline(never)]
fn add_to_thread(kind: usize, change: u64) {
    SUMS.with(|sums| sums[kind].update(|sum| sum.wrapping_add(change)));
}

/// Bytes that count until this is dropped.
#[derive(Debug, Default)]
pub struct Count<const KIND: usize>(usize);

/// Allocated bytes that are in flight.
pub type Buffered = Count<0>;
/// Bytes that running requests are expected to allocate. They count only for backpressure.
pub type Reserved = Count<1>;

impl<const KIND: usize> Count<KIND> {
    /// Counts this many bytes.
    #[inline]
    pub fn new(bytes: usize) -> Self {
        Self::replace(0, bytes);
        Count(bytes)
    }

    /// The number of bytes.
    #[inline]
    pub fn get(&self) -> usize {
        self.0
    }

    /// Changes the number of bytes.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        Self::replace(std::mem::replace(&mut self.0, bytes), bytes);
    }

    /// Counts this many more bytes, modulo 2^64.
    #[inline]
    pub fn add(&mut self, bytes: usize) {
        self.set(self.get().wrapping_add(bytes));
    }

    /// The sum of the calling thread's changes, modulo 2^64.
    #[inline]
    pub fn of_this_thread() -> u64 {
        <[u64; 2]>::from(thread_sums())[KIND]
    }

    #[inline]
    fn replace(old: usize, new: usize) {
        if new != old {
            add_to_thread(KIND, new.wrapping_sub(old) as u64);
        }
    }
}

impl<const KIND: usize> Drop for Count<KIND> {
    #[inline]
    fn drop(&mut self) {
        self.set(0);
    }
}

/// The size class of an allocation: jemalloc has four for each doubling, and at least one for each page.
/// Below 32 bytes the result can be a few bytes too low.
#[inline]
pub fn size_class(bytes: usize) -> usize {
    const PAGE: usize = if cfg!(target_arch = "aarch64") {
        64 << 10
    } else {
        4 << 10
    };
    let mask = ((usize::MAX >> 3) >> (bytes | 1).leading_zeros()) & (PAGE - 1);
    (bytes + mask) & !mask
}

/// The bytes that a vector has allocated.
#[inline]
pub fn allocated<T>(items: &Vec<T>) -> usize {
    size_class(items.capacity() * size_of::<T>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::accounting::usable_bytes;

    #[test]
    fn size_classes_are_those_of_the_allocator() {
        let large = (14..32).flat_map(|power| [(1 << power) - 1, 1 << power, (5 << power) + 1]);
        for bytes in (64..20_000).chain(large).chain([0]) {
            assert_eq!(size_class(bytes), usable_bytes(bytes, 1), "{bytes}");
        }
    }

    #[test]
    fn the_sums_of_all_threads_add_up_when_a_count_moves() {
        let (before, mut count) = (Buffered::of_this_thread(), Buffered::new(100));
        let other = std::thread::spawn(move || {
            count.add(50);
            drop(count);
            Buffered::of_this_thread()
        });
        let other = other.join().expect("it does not panic");
        assert_eq!(Buffered::of_this_thread().wrapping_add(other), before);
    }
}
