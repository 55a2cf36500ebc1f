//! Checks in every scenario that a core evicts a key only if the stored account was over the limit when it last read the accounts.
//!
//! The driver could not check that: memory can rise and fall again between two of its steps.

use std::cell::Cell;

use crate::engine::context::Context;

thread_local! {
    /// `mem_stored` at this core's last reading, until it evicts a key.
    static STORED: Cell<u64> = const { Cell::new(0) };
}

/// Called when a core reads the accounts.
pub(crate) fn note_accounts(cx: &Context) {
    STORED.set(cx.observatory.used_memory() - cx.observatory.in_flight_memory());
}

/// Called before each attempt to evict a key.
pub(crate) fn check_eviction(cx: &Context) {
    let (stored, limit) = (STORED.take(), cx.config.maxmemory);
    // Eviction continues to slightly below the limit, and a full disk tier sets a quarter of it aside for copies.
    let for_copies = if cx.tiers.is_file_full() {
        limit / 4
    } else {
        0
    };
    assert!(
        limit > 0 && stored + for_copies > limit - limit / 2048,
        "a key is evicted with {stored} bytes stored, and maxmemory {limit}"
    );
}
