//! Which hash slots have blocked clients that could observe the order in which the fragments of a split transaction run.
//!
//! Such a client waits for the first of several keys on different shards, or moves an element to another shard. Requests for its
//! slots run in sequence; all others are unaffected.

use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering::Relaxed};

use slotwise_foundation::base::slot::{SLOTS, Slot};

/// See the module documentation.
#[derive(Debug)]
#[repr(align(128))]
pub struct CrossShardWaiters {
    /// The number of those that wait for the first of several keys.
    pub selecting: AtomicUsize,
    /// The number of those that move an element to another shard.
    pub moving: AtomicUsize,
    /// For each slot, the number of their keys in it.
    by_slot: Box<[AtomicU32]>,
}

impl Default for CrossShardWaiters {
    fn default() -> Self {
        CrossShardWaiters {
            selecting: AtomicUsize::new(0),
            moving: AtomicUsize::new(0),
            by_slot: (0..SLOTS).map(|_| AtomicU32::new(0)).collect(),
        }
    }
}

impl CrossShardWaiters {
    /// Counts a client with keys in these slots when it `begins` to wait, and discounts it otherwise.
    pub fn count(&self, slots: &[Slot], moves: bool, begins: bool) {
        let change: isize = if begins { 1 } else { -1 };
        for slot in slots {
            self.by_slot[usize::from(*slot)].fetch_add(change as u32, Relaxed);
        }
        let total = if moves { &self.moving } else { &self.selecting };
        total.fetch_add(change as usize, Relaxed);
    }

    /// Whether one of them has a key in this slot.
    #[inline]
    pub fn has(&self, slot: Slot) -> bool {
        self.by_slot[usize::from(slot)].load(Relaxed) > 0
    }
}
