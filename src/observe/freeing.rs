//! The memory that lazy freeing and deferred removals are about to release, summed over all shards and workers.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::shard::Freeing;

/// See the module documentation.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct FreeingSum {
    expected: AtomicU64,
    most: AtomicU64,
}

impl FreeingSum {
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
        Freeing {
            expected: self.expected.load(SeqCst),
            most: self.most.load(SeqCst),
        }
    }
}
