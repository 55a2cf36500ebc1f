//! The allocator's statistics, which INFO, MEMORY STATS and defragmentation share.
//!
//! jemalloc adds up all its arenas to report them, and there is about one per thread. That takes milliseconds on a large host,
//! so a helper thread does it, and only when memory use has changed. With few shards it is quick, and reports measure too.

use std::sync::Mutex;

use crate::mesh::sync::lock;
use slotwise_foundation::base::allocator::{Fragmentation, Statistics};
use slotwise_foundation::base::system;

/// The shortest time between two measurements for each shard, which keeps them below 1 % of a CPU.
const INTERVAL_PER_SHARD_MS: i64 = 8;
/// With up to this many shards, a report does not use statistics older than this.
const FEW_SHARDS: usize = 8;
const REPORT_AGE_MAX_MS: i64 = 10;
/// A measurement is repeated after this time, or when used or resident memory has changed by this fraction of the latter.
const AGE_MAX_MS: i64 = 60_000;
const CHANGE_DIVISOR: u64 = 256;
/// What is resident for an idle shard without keys, at least.
const SHARD_BYTES: u64 = 256 << 10;

/// The last measurement.
#[derive(Debug, Default)]
pub struct AllocatorSampler(Mutex<Option<(Conditions, Statistics)>>);

/// The state of the process at a measurement.
#[derive(Clone, Copy, Debug, Default)]
pub struct Conditions {
    steady_ms: i64,
    used: u64,
    resident: u64,
}

impl Conditions {
    fn differ_from(&self, earlier: &Conditions) -> bool {
        let change = self
            .used
            .abs_diff(earlier.used)
            .max(self.resident.abs_diff(earlier.resident));
        change > self.resident / CHANGE_DIVISOR || self.steady_ms - earlier.steady_ms >= AGE_MAX_MS
    }
}

impl AllocatorSampler {
    /// The statistics for a report that shows these `used` and `resident` bytes.
    pub(super) fn for_report(&self, shards: usize, used: u64, resident: u64) -> Statistics {
        let (last, steady_ms) = (
            *lock(&self.0),
            slotwise_foundation::base::clock::steady_ms(),
        );
        match last {
            Some((at, statistics))
                if shards > FEW_SHARDS || steady_ms - at.steady_ms <= REPORT_AGE_MAX_MS =>
            {
                statistics
            }
            _ => self.measure(Conditions {
                steady_ms,
                used,
                resident,
            }),
        }
    }

    /// The holes in slabs that can be resident. Each arena has slabs whose ends were never used, which add up on a large host.
    pub fn fragmentation(&self, shards: usize) -> Fragmentation {
        let (conditions, statistics) = lock(&self.0).unwrap_or_default();
        let bytes = match conditions.resident {
            0 => statistics.unused_in_slabs, // the resident size is unknown
            resident => statistics
                .unused_in_slabs
                .min(resident.saturating_sub(conditions.used + SHARD_BYTES * shards as u64)),
        };
        Fragmentation::of(bytes, statistics.allocated)
    }

    /// Measures now.
    pub fn refresh(&self) {
        let conditions = lock(&self.0).unwrap_or_default().0;
        self.measure(conditions);
    }

    /// The current conditions, if the statistics may be outdated. Defragmentation changes them before it changes the resident size.
    pub(crate) fn due(
        &self,
        steady_ms: i64,
        used: u64,
        shards: usize,
        is_defragmenting: bool,
    ) -> Option<Conditions> {
        let last = lock(&self.0).unwrap_or_default().0;
        if steady_ms - last.steady_ms < INTERVAL_PER_SHARD_MS * shards as i64 {
            return None;
        }
        let resident = system::resident_bytes();
        let now = Conditions {
            steady_ms,
            used,
            resident,
        };
        (is_defragmenting || now.differ_from(&last)).then_some(now)
    }

    /// Measures now, and records the conditions.
    pub fn measure(&self, conditions: Conditions) -> Statistics {
        let statistics = Statistics::measure();
        *lock(&self.0) = Some((conditions, statistics));
        statistics
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statistics_are_outdated_by_age_or_by_a_relative_change() {
        let at = |steady_ms, used: u64, resident: u64| Conditions {
            steady_ms,
            used: used << 20,
            resident: resident << 20,
        };
        let earlier = at(0, 900, 1000);
        assert!(!at(5000, 901, 1002).differ_from(&earlier));
        for now in [at(1, 890, 1000), at(1, 900, 990), at(AGE_MAX_MS, 900, 1000)] {
            assert!(now.differ_from(&earlier), "{now:?}");
        }
    }
}
