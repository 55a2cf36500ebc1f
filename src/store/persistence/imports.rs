//! Tracks whether keys that came from another cluster node are in a snapshot yet.
//!
//! The source of a migration deletes its keys. Until the target has saved them, a crash loses keys that may have been on disk for years.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Imports {
    count: AtomicU64,
    /// The count at the snapshot point of the last snapshot that was completed.
    saved: AtomicU64,
}

impl Imports {
    /// Notes that the shards have imported a key, or all keys of some slots.
    pub fn add(&self) {
        self.count.fetch_add(1, Relaxed);
    }

    /// The number of imports so far. A snapshot reads it while it holds all shards.
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Notes that a snapshot with the first `count` imports is on disk.
    pub fn set_saved(&self, count: u64) {
        self.saved.fetch_max(count, Relaxed);
    }

    /// Whether the last snapshot lacks an import.
    pub fn are_unsaved(&self) -> bool {
        self.saved.load(Relaxed) < self.count()
    }
}
