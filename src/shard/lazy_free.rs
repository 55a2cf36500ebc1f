//! The queue of removed values that a shard frees incrementally, with the memory that this will release.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::search::LocalIndex;
use super::state::LAZY_FREE_ELEMENTS;
use slotwise_foundation::base::allocator::Allocation;
use slotwise_store::keyspace::{Db, LazyFree};

/// A value with up to this many elements is measured when it is queued.
const MEASURED_MAX: usize = 1024;
/// Stands for any amount of memory. Millions of them can still be added up.
const UNBOUNDED: u64 = 1 << 38;

thread_local! {
    /// Measures what one step of this thread has freed.
    static ALLOCATION: Allocation = Allocation::of_this_thread();
}

/// The bytes that removed values are about to release (`engine/eviction.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freeing {
    /// The part whose size is known. Writes that cannot wait may use this memory in advance.
    pub expected: u64,
    /// An upper bound. No key is evicted for this memory, so too high a number only delays eviction.
    pub most: u64,
}

impl Freeing {
    fn measured(bytes: usize) -> Self {
        // Some types report their size without the rounding to size classes.
        Freeing {
            expected: bytes as u64,
            most: (bytes + bytes / 4) as u64,
        }
    }

    /// For memory that only freeing it will measure. Until then no key is evicted.
    pub(super) fn estimated(bytes: usize) -> Self {
        Freeing {
            expected: bytes as u64,
            most: UNBOUNDED,
        }
    }
}

/// A shard's removed values that are too large to measure. Any core may free a part of them for a write that cannot wait.
#[derive(Default)]
pub struct LargeValues {
    values: Mutex<Vec<LazyFree>>,
    /// What the holder of the shard has freed of them since it last published its memory.
    pub unpublished_bytes: AtomicU64,
}

impl LargeValues {
    fn lock(&self) -> MutexGuard<'_, Vec<LazyFree>> {
        self.values.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether all have been freed.
    pub fn is_empty(&self) -> bool {
        self.lock().is_empty()
    }

    /// Frees up to `budget` elements, and returns the number of values that are left. `report` gets the freed bytes before another
    /// core can find the values gone.
    pub fn free_some(&self, budget: usize, report: impl FnOnce(u64)) -> usize {
        let (mut values, before) = (self.lock(), ALLOCATION.with(Allocation::balance));
        drop(values.pop_if(|it| it.drain_some(budget)));
        report(freed_since(before));
        values.len()
    }
}

/// The bytes by which this thread's allocations have fallen below `balance`.
fn freed_since(balance: u64) -> u64 {
    (balance.wrapping_sub(ALLOCATION.with(Allocation::balance)) as i64).max(0) as u64
}

/// Something that waits to be freed.
pub(super) enum Garbage {
    Value(LazyFree),
    /// The value at this position in the [`LargeValues`].
    Large(usize),
    Db(Box<Db>),
    Index(Box<LocalIndex>),
}

/// `None` if measuring the value would take about as long as freeing it.
fn measure(value: &LazyFree) -> Option<usize> {
    match value {
        LazyFree::String(text) => Some(text.capacity()),
        LazyFree::Value(value) if value.elements() <= MEASURED_MAX => Some(value.allocated(0)),
        LazyFree::Value(_) | LazyFree::Nodes(_) => None,
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct LazyFreeQueue {
    items: Vec<(Garbage, Freeing)>,
    total: Freeing,
    pub large: Arc<LargeValues>,
    /// There is no `maxmemory`, so values are not worth measuring.
    pub is_unlimited: bool,
}

impl LazyFreeQueue {
    pub fn new(is_unlimited: bool) -> Self {
        LazyFreeQueue {
            is_unlimited,
            ..Self::default()
        }
    }

    #[inline(never)]
    pub fn push(&mut self, garbage: Garbage) {
        let (garbage, freeing) = match garbage {
            _ if self.is_unlimited => (garbage, Freeing::estimated(0)),
            Garbage::Value(value) => match measure(&value) {
                Some(bytes) => (Garbage::Value(value), Freeing::measured(bytes)),
                None => {
                    let mut values = self.large.lock();
                    values.push(value);
                    (Garbage::Large(values.len() - 1), Freeing::estimated(0))
                }
            },
            // All shards get their parts of a database or index at once, and each frees its part before it evicts.
            _ => (garbage, Freeing::default()),
        };
        self.total.expected += freeing.expected;
        self.total.most += freeing.most;
        self.items.push((garbage, freeing));
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn freeing(&self) -> Freeing {
        self.total
    }

    /// The number of values, including those in databases.
    pub fn values(&self) -> usize {
        let values = |(garbage, _): &(Garbage, Freeing)| match garbage {
            Garbage::Value(_) | Garbage::Large(_) | Garbage::Index(_) => 1,
            Garbage::Db(db) => db.keys(),
        };
        self.items.iter().map(values).sum()
    }

    /// Frees up to `budget` elements. Returns the number of values that are now gone.
    pub fn free_some(&mut self, budget: usize) -> usize {
        let Some((garbage, left)) = self.items.last_mut() else {
            return 0;
        };
        let (mut large, before) = (Vec::new(), ALLOCATION.with(Allocation::balance));
        let (is_done, freed) = match garbage {
            Garbage::Value(value) => {
                let is_done = value.drain_some(budget);
                (is_done, usize::from(is_done))
            }
            Garbage::Large(position) => {
                let report = |bytes| _ = self.large.unpublished_bytes.fetch_add(bytes, SeqCst);
                let is_done = self.large.free_some(budget, report) <= *position;
                (is_done, usize::from(is_done))
            }
            Garbage::Index(index) => (index.free_some(budget), 0),
            Garbage::Db(db) => {
                let before = db.keys();
                let is_done = db.drain_some(budget, LAZY_FREE_ELEMENTS, |job| large.push(job));
                // Large values are counted later, when they have been freed.
                (is_done, (before - db.keys()).saturating_sub(large.len()))
            }
        };
        let released = left.expected.min(freed_since(before));
        left.expected -= released;
        self.total.expected -= released;
        if is_done {
            self.total.expected -= left.expected;
            self.total.most -= left.most;
            self.items.pop();
        }
        for value in large {
            self.push(Garbage::Value(value));
        }
        freed
    }
}
