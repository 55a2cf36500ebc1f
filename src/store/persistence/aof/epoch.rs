//! Epochs: consistent states of all logs, to which recovery returns after a power failure.
//!
//! An epoch has a marker only in the logs that were written since the previous one. Each marker states how many markers the current
//! files of all logs contain up to and including its epoch, so recovery can tell an idle log from one that has lost a marker.
//! `engine/persistence/log/epoch.rs` decides when to mark an epoch, and docs/internals/design/persistence.md has the durability argument.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use super::annotation::EpochMarker;
use super::log::Log;
use slotwise_foundation::base::slot::SLOTS;

/// The shards that have logged a write since the last epoch. Only the holder of a shard removes it.
///
/// Every append reads this set, so it shares no cache line with other data.
#[repr(align(128))]
pub struct DirtyShards([AtomicU64; SLOTS / 64]);

impl Default for DirtyShards {
    fn default() -> Self {
        DirtyShards(std::array::from_fn(|_| AtomicU64::new(0)))
    }
}

impl DirtyShards {
    /// Adds a shard. Must be called before its log is appended to.
    #[inline]
    pub fn insert(&self, shard: usize) {
        let (word, bit) = (&self.0[shard / 64], 1 << (shard % 64));
        if word.load(SeqCst) & bit == 0 {
            word.fetch_or(bit, SeqCst);
        }
    }

    /// Removes a shard.
    pub fn remove(&self, shard: usize) {
        self.0[shard / 64].fetch_and(!(1 << (shard % 64)), SeqCst);
    }

    /// The dirty shards of a server with `shards` shards, ascending. All others were clean when the call began.
    pub fn list(&self, shards: usize) -> Vec<u16> {
        let mut dirty = Vec::new();
        for (at, word) in self.0[..shards.div_ceil(64)].iter().enumerate() {
            let mut bits = word.load(SeqCst);
            while bits != 0 {
                dirty.push(at as u16 * 64 + bits.trailing_zeros() as u16);
                bits &= bits - 1;
            }
        }
        dirty
    }
}

/// Marks epochs in the current files. Replace it with a new one when the logs switch files.
#[derive(Default)]
pub struct EpochWriter {
    markers: u64,
}

impl EpochWriter {
    /// Marks an epoch in `logs`, which are those of all dirty shards. The previous epoch must be on disk.
    ///
    /// Returns false, and marks nothing, if an earlier file has to be synced first: recovery could not detect the loss of its end.
    #[must_use]
    pub fn mark(&mut self, number: u64, logs: &mut [&mut Log]) -> bool {
        if logs.iter().any(|log| log.has_unsynced_earlier_file()) {
            return false;
        }
        self.markers += logs.len() as u64;
        let line = EpochMarker::line(number, self.markers);
        for log in logs {
            log.queue_sealed(&line);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dirty_shards_are_listed_once_and_in_order() {
        let dirty = DirtyShards::default();
        for shard in [128, 0, 63, 64, 63, 5] {
            dirty.insert(shard);
        }
        dirty.remove(5);
        assert_eq!(dirty.list(129), [0, 63, 64, 128]);
    }
}
