//! The counters of both tiers. They are striped by shard, so that cores do not contend for them.

use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::Tier;

const STRIPES: usize = 32;

/// What is counted for each tier.
#[derive(Clone, Copy)]
pub enum Stat {
    /// Cold values.
    Values,
    /// Their uncompressed size.
    ValueBytes,
    /// Their size in the tier.
    StoredBytes,
    /// Those that have a cached copy.
    Copies,
    /// The size of these.
    CachedBytes,
    /// Values that were loaded for commands. CONFIG RESETSTAT resets this counter and the following ones.
    Loads,
    /// The time that took.
    LoadNanos,
    /// Loads for which the calling thread has waited.
    BlockingLoads,
    /// Failed reads and wrong checksums.
    ReadErrors,
    /// Failed writes.
    WriteErrors,
    /// Bytes written to the file.
    WrittenBytes,
    /// The part of them that compaction has caused.
    CompactedBytes,
}

/// One stripe.
#[derive(Default)]
#[repr(align(128))]
pub struct Stats {
    by_tier: [[AtomicI64; Stat::CompactedBytes as usize + 1]; 2],
    accesses: AtomicI64,
}

impl Stats {
    /// Changes a counter.
    #[inline]
    pub fn add(&self, tier: Tier, stat: Stat, amount: i64) {
        if amount != 0 {
            self.by_tier[tier as usize][stat as usize].fetch_add(amount, Relaxed);
        }
    }

    /// This stripe's part of a counter.
    pub fn get(&self, tier: Tier, stat: Stat) -> usize {
        self.by_tier[tier as usize][stat as usize]
            .load(Relaxed)
            .max(0) as usize
    }

    /// Counts values that commands have needed, wherever they were.
    pub fn add_accesses(&self, count: i64) {
        self.accesses.fetch_add(count, Relaxed);
    }
}

/// All stripes that are in use.
#[derive(Default)]
pub struct Stripes([OnceLock<Arc<Stats>>; STRIPES]);

impl Stripes {
    /// The stripe of a shard.
    pub fn of(&self, shard: usize) -> Arc<Stats> {
        self.0[shard % STRIPES].get_or_init(Arc::default).clone()
    }

    fn used(&self) -> impl Iterator<Item = &Arc<Stats>> {
        self.0.iter().filter_map(OnceLock::get)
    }

    /// The value of a counter.
    pub fn sum(&self, tier: Tier, stat: Stat) -> u64 {
        let parts = self
            .used()
            .map(|it| it.by_tier[tier as usize][stat as usize].load(Relaxed));
        parts.sum::<i64>().max(0) as u64
    }

    /// See [`Stats::add_accesses`].
    pub fn accesses(&self) -> u64 {
        self.used().map(|it| it.accesses.load(Relaxed) as u64).sum()
    }

    /// CONFIG RESETSTAT.
    pub fn reset(&self) {
        for stripe in self.used() {
            let totals = stripe
                .by_tier
                .iter()
                .flat_map(|it| &it[Stat::Loads as usize..]);
            totals
                .chain([&stripe.accesses])
                .for_each(|it| it.store(0, Relaxed));
        }
    }
}
