//! Tells any core that a key needs no disk read, without asking the key's shard.
//!
//! It is a lossy set of key hashes. The holder of a shard adds a key that it has found in memory or missing, and removes it one sweep
//! before the value leaves memory. A lost hint costs a message, and a wrong one a blocking read.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const WAYS: usize = 4;
/// There is one hint for this many bytes of `maxmemory`.
const BYTES_PER_HINT: u64 = 512;
const BUCKETS: (u64, u64) = (1 << 12, 1 << 24);

/// See the module documentation.
pub struct Hints(Box<[[AtomicU32; WAYS]]>);

impl Hints {
    pub(super) fn new(maxmemory: u64) -> Self {
        let buckets = (maxmemory / BYTES_PER_HINT / WAYS as u64).clamp(BUCKETS.0, BUCKETS.1);
        Hints((0..buckets).map(|_| Default::default()).collect())
    }

    #[inline]
    fn locate(&self, db: usize, hash: u64) -> (&[AtomicU32; WAYS], u32) {
        let hash = hash ^ (db as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let index = ((hash >> 32) * self.0.len() as u64) >> 32;
        (&self.0[index as usize], hash as u32 | 1)
    }

    /// Prepares a call of [`Hints::contains`].
    #[inline]
    pub fn prefetch(&self, db: usize, hash: u64) {
        slotwise_foundation::structures::table::prefetch(self.locate(db, hash).0.as_ptr().cast());
    }

    /// Whether the key with this hash is known to need no read.
    #[inline]
    pub fn contains(&self, db: usize, hash: u64) -> bool {
        let (bucket, tag) = self.locate(db, hash);
        bucket
            .iter()
            .fold(false, |is_found, it| is_found | (it.load(Relaxed) == tag))
    }

    /// Adds a key. In a full bucket, `random` selects the one that it replaces.
    pub fn insert(&self, db: usize, hash: u64, random: u64) {
        let (bucket, tag) = self.locate(db, hash);
        let find = |wanted| bucket.iter().find(|it| it.load(Relaxed) == wanted);
        if find(tag).is_none() {
            find(0)
                .unwrap_or(&bucket[random as usize % WAYS])
                .store(tag, Relaxed);
        }
    }

    /// Removes a key; false if it was not there.
    pub fn remove(&self, db: usize, hash: u64) -> bool {
        let (bucket, tag) = self.locate(db, hash);
        let found = bucket.iter().find(|it| it.load(Relaxed) == tag);
        found.inspect(|it| it.store(0, Relaxed)).is_some()
    }
}
