//! The queue of removed values that a shard frees incrementally, with an estimate of the memory that this will release.
//!
//! An excess over `maxmemory` that the estimate covers is awaited instead of evicted (`engine/eviction.rs`). Too high an estimate
//! only delays eviction until the values are freed, whereas too low a one costs keys. So it has a margin.

use super::search::LocalIndex;
use super::state::LAZY_FREE_ELEMENTS;
use crate::keyspace::{Db, LazyFree};

/// A value's size is estimated from one of this many elements, and from at most `SAMPLES_MAX`.
const ELEMENTS_PER_SAMPLE: usize = 32;
const SAMPLES_MAX: usize = 64;
/// The default size limit of a list's node.
const NODE_BYTES: usize = 8 << 10;

/// Raises a size that was estimated from samples, so that it is unlikely to be too low.
pub(super) fn with_margin(bytes: usize) -> u64 {
    2 * bytes as u64
}

/// Something that waits to be freed.
pub(super) enum Garbage {
    Value(LazyFree),
    Db(Box<Db>),
    Index(Box<LocalIndex>),
}

impl Garbage {
    fn estimated_bytes(&self) -> u64 {
        match self {
            Garbage::Value(LazyFree::String(text)) => text.capacity() as u64,
            Garbage::Value(LazyFree::Nodes(nodes)) => with_margin(nodes.nodes() * NODE_BYTES),
            Garbage::Value(LazyFree::Value(value)) => {
                let samples = (value.elements() / ELEMENTS_PER_SAMPLE).clamp(1, SAMPLES_MAX);
                with_margin(value.allocated(samples))
            }
            // All shards get their parts of these at once, and each frees its part before it evicts.
            Garbage::Db(_) | Garbage::Index(_) => 0,
        }
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct LazyFreeQueue {
    /// Each item counts with its whole estimate until its last element is freed.
    items: Vec<(Garbage, u64)>,
    bytes: u64,
}

impl LazyFreeQueue {
    #[inline(never)]
    pub fn push(&mut self, garbage: Garbage) {
        let bytes = garbage.estimated_bytes();
        self.bytes += bytes;
        self.items.push((garbage, bytes));
    }

    pub fn len(&self) -> usize {
        self.items.len()
    }

    pub fn is_empty(&self) -> bool {
        self.items.is_empty()
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of values, including those in databases.
    pub fn values(&self) -> usize {
        let values = |(garbage, _): &(Garbage, u64)| match garbage {
            Garbage::Value(_) | Garbage::Index(_) => 1,
            Garbage::Db(db) => db.keys(),
        };
        self.items.iter().map(values).sum()
    }

    /// Frees up to `budget` elements. Returns the number of values that are now gone.
    pub fn free_some(&mut self, budget: usize) -> usize {
        let Some((garbage, bytes)) = self.items.last_mut() else {
            return 0;
        };
        let mut large = Vec::new();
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
        if is_done {
            self.bytes -= *bytes;
            self.items.pop();
        }
        for value in large {
            self.push(Garbage::Value(value));
        }
        freed
    }
}
