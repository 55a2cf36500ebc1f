//! The queue of removed values that a shard frees incrementally, with an estimate of the memory that this will release.

use super::search::LocalIndex;
use super::state::LAZY_FREE_ELEMENTS;
use crate::base::allocator::Allocation;
use crate::keyspace::{Db, LazyFree};

/// A value's size is estimated from one of this many elements, and from at most `SAMPLES_MAX`.
const ELEMENTS_PER_SAMPLE: usize = 32;
const SAMPLES_MAX: usize = 64;
/// The default size limit of a list's node.
const NODE_BYTES: usize = 8 << 10;

thread_local! {
    /// Measures what one step of this thread has freed.
    static ALLOCATION: Allocation = Allocation::of_this_thread();
}

/// The bytes that removed values are about to release, as estimated from samples (`engine/eviction.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freeing {
    /// The best estimate. Writes that cannot wait may use this memory in advance.
    pub expected: u64,
    /// An estimate with a margin. No key is evicted for this memory, so too high a number only delays eviction.
    pub most: u64,
}

impl Freeing {
    /// For the removal of `expected` bytes from a value of `whole` bytes. The removed elements may be its largest ones.
    pub(super) fn of(expected: usize, whole: usize) -> Self {
        Freeing {
            expected: expected as u64,
            most: (expected + whole) as u64,
        }
    }
}

/// Something that waits to be freed.
pub(super) enum Garbage {
    Value(LazyFree),
    Db(Box<Db>),
    Index(Box<LocalIndex>),
}

impl Garbage {
    fn estimated_bytes(&self) -> usize {
        match self {
            Garbage::Value(LazyFree::String(text)) => text.capacity(),
            Garbage::Value(LazyFree::Nodes(nodes)) => nodes.nodes() * NODE_BYTES,
            Garbage::Value(LazyFree::Value(value)) => {
                let samples = (value.elements() / ELEMENTS_PER_SAMPLE).clamp(1, SAMPLES_MAX);
                value.allocated(samples)
            }
            // All shards get their parts of these at once, and each frees its part before it evicts.
            Garbage::Db(_) | Garbage::Index(_) => 0,
        }
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct LazyFreeQueue {
    items: Vec<(Garbage, Freeing)>,
    total: Freeing,
}

impl LazyFreeQueue {
    #[inline(never)]
    pub fn push(&mut self, garbage: Garbage) {
        let bytes = garbage.estimated_bytes();
        let freeing = Freeing::of(bytes, bytes);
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
            Garbage::Value(_) | Garbage::Index(_) => 1,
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
            Garbage::Index(index) => (index.free_some(budget), 0),
            Garbage::Db(db) => {
                let before = db.keys();
                let is_done = db.drain_some(budget, LAZY_FREE_ELEMENTS, |job| large.push(job));
                // Large values are counted later, when they have been freed.
                (is_done, (before - db.keys()).saturating_sub(large.len()))
            }
        };
        let measured = before.wrapping_sub(ALLOCATION.with(Allocation::balance)) as i64;
        let released = left.expected.min(measured.max(0) as u64);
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
