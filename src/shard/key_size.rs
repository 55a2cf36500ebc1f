//! Estimates how much memory the keys of a shard take, from a sample.
//!
//! Per-thread allocation counters do not show it: commands run on lent and borrowed shards, and one thread frees what another has
//! allocated. Exact accounting would slow down every write. So a few keys are periodically sampled, uniformly, into a moving
//! average.

use slotwise_store::keyspace::{EvictionScope, KeyEntry};
use slotwise_store::tier::{Header, Tier};

use super::state::Shard;

/// Keys in one sample.
const SAMPLED_KEYS: usize = 4;
/// The mean covers about this many of the last keys.
const REMEMBERED: f64 = 128.0;
/// Elements sampled in a large value.
const SAMPLES: usize = 5;
/// A key's share of its hash table: one cell with its tag, at the usual load factor.
const CELL_BYTES: usize = 64 / 7 + 2;

/// The mean, and the number of keys behind it.
#[derive(Debug, Default)]
pub(super) struct MeanKeySize {
    mean: f64,
    seen: f64,
}

/// Bytes that a key takes with its value, estimated from `samples` elements (0: all of them): MEMORY USAGE.
pub fn key_bytes(entry: &KeyEntry, samples: usize) -> usize {
    let apart = entry.boxed_in_memory().filter(|_| !entry.is_embedded());
    let value = apart.map_or(0, |value| value.allocated(samples));
    entry.allocated_bytes() + value + CELL_BYTES
}

/// Bytes that a key takes in memory, without a cached copy of its value.
#[inline]
pub(super) fn uncached_bytes(entry: &KeyEntry) -> usize {
    match entry.is_cold() {
        true => entry.allocated_bytes() - entry.cached_bytes() + CELL_BYTES,
        false => key_bytes(entry, SAMPLES),
    }
}

/// Bytes that a key takes in memory and in the disk tier.
pub fn stored_bytes(entry: &KeyEntry) -> usize {
    let on_disk = entry.cold().filter(|(store, _)| store.tier() == Tier::Disk);
    key_bytes(entry, SAMPLES) + on_disk.map_or(0, |(_, stub)| Header::of(stub).length as usize)
}

impl Shard {
    /// Samples some keys, and returns the estimated bytes per key.
    pub fn sample_key_size(&mut self) -> u64 {
        let keys = self.keyspace.population(EvictionScope::All);
        if keys == 0 {
            self.mean_key_size = MeanKeySize::default();
            return 0;
        }
        for _ in 0..SAMPLED_KEYS {
            let mut rank = self.random.below(keys as u64) as usize;
            let db = (0..self.keyspace.databases()).find(|&db| {
                let here = self.keyspace.db(db).keys();
                let found = rank < here;
                rank = rank.saturating_sub(here);
                found
            });
            let drawn = db.and_then(|db| self.keyspace.random(db, &mut self.random));
            if let Some(entry) = drawn {
                let bytes = key_bytes(entry, SAMPLES) as f64;
                let mean_key_size = &mut self.mean_key_size;
                mean_key_size.seen = (mean_key_size.seen + 1.0).min(REMEMBERED);
                mean_key_size.mean += (bytes - mean_key_size.mean) / mean_key_size.seen;
            }
        }
        self.mean_key_size.mean as u64
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use slotwise_foundation::config::Config;
    use slotwise_foundation::resp::request::{Caller, Key};
    use slotwise_foundation::structures::entry::NewValue;

    #[test]
    fn the_mean_is_that_of_all_keys_and_goes_with_them() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 1);
        assert_eq!(shard.sample_key_size(), 0);
        for n in 0..1000 {
            let (name, value) = (format!("key:{n}"), vec![b'v'; 1000 * (1 + n % 2)]);
            let key = Key::new(name.as_bytes());
            shard.put(&Caller::default(), &key, NewValue::Bytes(&value), false);
        }
        for _ in 0..50 {
            shard.sample_key_size();
        }
        let mean = shard.sample_key_size();
        assert!((1300..1900).contains(&mean), "{mean}");
        shard.flush_db(0);
        assert_eq!(shard.sample_key_size(), 0);
    }
}
