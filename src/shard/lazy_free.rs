//! The queue of removed values that a shard frees incrementally, with the memory that this will release.

use super::search::LocalIndex;
use super::state::LAZY_FREE_ELEMENTS;
use crate::base::allocator::Allocation;
use crate::keyspace::{Db, LazyFree};

/// A value with up to this many elements is measured when it is queued.
const MEASURED_MAX: usize = 1024;
/// Stands for any amount of memory. Millions of them can still be added up.
const UNBOUNDED: u64 = 1 << 38;
/// A larger value's size is estimated from one of this many elements, and from at most `SAMPLES_MAX`.
const ELEMENTS_PER_SAMPLE: usize = 32;
const SAMPLES_MAX: usize = 64;
/// The default size limit of a list's node.
const NODE_BYTES: usize = 8 << 10;

thread_local! {
    /// Measures what one step of this thread has freed.
    static ALLOCATION: Allocation = Allocation::of_this_thread();
}

/// The bytes that removed values are about to release (`engine/eviction.rs`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freeing {
    /// The best estimate. Writes that cannot wait may use this memory in advance.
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

/// Something that waits to be freed.
pub(super) enum Garbage {
    Value(LazyFree),
    Db(Box<Db>),
    Index(Box<LocalIndex>),
}

impl Garbage {
    fn freeing(&self) -> Freeing {
        match self {
            Garbage::Value(LazyFree::String(text)) => Freeing::measured(text.capacity()),
            Garbage::Value(LazyFree::Nodes(nodes)) => {
                Freeing::estimated(nodes.nodes() * NODE_BYTES)
            }
            Garbage::Value(LazyFree::Value(value)) => match value.elements() {
                ..=MEASURED_MAX => Freeing::measured(value.allocated(0)),
                elements => Freeing::estimated(
                    value.allocated((elements / ELEMENTS_PER_SAMPLE).min(SAMPLES_MAX)),
                ),
            },
            // All shards get their parts of these at once, and each frees its part before it evicts.
            Garbage::Db(_) | Garbage::Index(_) => Freeing::default(),
        }
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct LazyFreeQueue {
    items: Vec<(Garbage, Freeing)>,
    total: Freeing,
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
        let freeing = if self.is_unlimited {
            Freeing::estimated(0)
        } else {
            garbage.freeing()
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
