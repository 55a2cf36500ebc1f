//! The two places for cold values: compressed in memory, and a scratch file on disk (docs/internals/design/tiering.md).
//!
//! This module stores bytes. `keyspace/cold.rs` converts values, and `shard/demotion.rs` chooses them.
//!
//! - `compression.rs`: zstd, and the training of its dictionaries
//! - `disk.rs`: the file and its free space
//! - `hints.rs`: which keys are known to be in memory
//! - `record.rs`: stubs, and reading what they stand for
//! - `segment.rs`: appends records to a part of the file
//! - `stats.rs`: the counters for INFO
//! - `unreadable.rs`: logs the keys whose values cannot be read

mod compression;
mod disk;
mod hints;
mod record;
mod segment;
mod stats;
#[cfg(test)]
mod tests;
pub mod unreadable;

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

use slotwise_foundation::base::pool::Pool;
use slotwise_foundation::base::test_mode;

pub use compression::{COMPRESSED_MAX, Compressor};
pub use disk::{Disk, FileRead};
pub use record::{Header, Record, Store, Tier, WeakRecord, read_all};
pub use segment::{Appender, RECORD_MAX};
pub use stats::{Stat, Stats};

/// Exhausted shards try again when deletions or evictions have freed this fraction of the file.
const RETRY_DIVISOR: u64 = 64;

/// What all shards of a server share.
#[derive(Default)]
pub struct Tiers {
    /// Set at startup, with `tier-dir`.
    pub disk: OnceLock<Arc<Disk>>,
    /// Returns the memory that counts for `maxmemory`.
    pub used_memory: OnceLock<Box<dyn Fn() -> u64 + Send + Sync>>,
    /// The counters.
    pub stats: stats::Stripes,
    /// With a disk tier: the memory of the keys whose values are small or on disk, as of the last sweeps.
    pub small_bytes: AtomicU64,
    trainer: Arc<compression::Trainer>,
    /// The number of the current memory shortage in the upper half, and in the lower the shards that have nothing left to demote.
    exhausted: AtomicU64,
    /// The live bytes on disk when the last shard was added there.
    stored_when_exhausted: AtomicU64,
}

impl Tiers {
    /// Whether one of this many shards may be able to free memory without evicting keys.
    pub fn can_demote(&self, shards: usize) -> bool {
        if (self.exhausted.load(Relaxed) as u32 as usize) < shards {
            return true;
        }
        let has_room = self.disk.get().is_some_and(|disk| {
            self.stats.sum(Tier::Disk, Stat::StoredBytes) + disk.capacity() / RETRY_DIVISOR
                < self.stored_when_exhausted.load(Relaxed)
        });
        if has_room {
            self.end_shortage();
        }
        has_room
    }

    /// The size of all cached copies of cold values.
    pub fn cached_bytes(&self) -> u64 {
        [Tier::Compressed, Tier::Disk]
            .map(|tier| self.stats.sum(tier, Stat::CachedBytes))
            .iter()
            .sum()
    }

    /// Whether values have filled the file, apart from the room that eviction and compaction keep making.
    pub fn is_file_full(&self) -> bool {
        self.disk.get().is_some_and(|disk| {
            self.stats.sum(Tier::Disk, Stat::StoredBytes) >= disk.usable_bytes() / 8 * 7
        })
    }

    /// The number of the current memory shortage.
    pub fn shortage(&self) -> u32 {
        (self.exhausted.load(Relaxed) >> 32) as u32
    }

    /// Adds or removes a shard that has nothing left to demote, unless that shortage has ended.
    pub fn count_exhausted(&self, shortage: u32, change: i64) {
        self.stored_when_exhausted
            .store(self.stats.sum(Tier::Disk, Stat::StoredBytes), Relaxed);
        let changed =
            |word: u64| ((word >> 32) as u32 == shortage).then(|| word.wrapping_add_signed(change));
        _ = self.exhausted.try_update(Relaxed, Relaxed, changed);
    }

    /// There is enough memory, so in the next shortage all shards try again.
    pub fn end_shortage(&self) {
        let next = |word: u64| (word as u32 > 0).then(|| ((word >> 32) + 1) << 32);
        _ = self.exhausted.try_update(Relaxed, Relaxed, next);
    }
}

impl std::fmt::Debug for Tiers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Tiers").finish_non_exhaustive()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs a job on a pool. Unit tests and simulations must be deterministic, so there it runs at once.
fn submit(pool: &Pool, job: impl FnOnce() + Send + 'static) {
    if test_mode::is_on() {
        job()
    } else {
        pool.submit(job)
    }
}
