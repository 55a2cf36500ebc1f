//! The memory that lazy freeing and deferred removals are about to release, summed over all shards and workers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};

use crate::{Freeing, LargeValues, Shard};
use slotwise_foundation::base::background_drop::pending_bytes;

/// The discarded results of a query take at most this multiple of their estimated size.
const RESULT_OVERHEAD: u64 = 4;

/// See the module documentation.
#[repr(align(128))]
pub struct FreeingSum {
    expected: AtomicU64,
    most: AtomicU64,
    /// By shard.
    large: Box<[OnceLock<Arc<LargeValues>>]>,
}

impl std::fmt::Debug for FreeingSum {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.get().fmt(f)
    }
}

impl FreeingSum {
    /// An empty sum.
    pub fn new(shards: usize) -> Self {
        FreeingSum {
            expected: 0.into(),
            most: 0.into(),
            large: (0..shards).map(|_| OnceLock::new()).collect(),
        }
    }

    /// Lets all cores reach the large values that a shard removes.
    pub fn register(&self, shard: &Shard) {
        self.large[shard.index].get_or_init(|| shard.large_garbage().clone());
    }

    /// Those values.
    pub fn large_values(&self, shard: usize) -> Option<&LargeValues> {
        self.large[shard].get().map(Arc::as_ref)
    }

    /// Replaces the part of one shard or job.
    #[inline]
    pub fn replace(&self, old: Freeing, new: Freeing) {
        if old != new {
            self.most.fetch_add(new.most.wrapping_sub(old.most), SeqCst);
            self.expected
                .fetch_add(new.expected.wrapping_sub(old.expected), SeqCst);
        }
    }

    /// The sum.
    #[inline]
    pub fn get(&self) -> Freeing {
        let results = pending_bytes();
        Freeing {
            expected: self.expected.load(SeqCst) + results,
            most: self.most.load(SeqCst) + RESULT_OVERHEAD * results,
        }
    }
}
