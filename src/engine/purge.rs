//! Returns freed pages to the system early during a burst.
//!
//! The allocator keeps them for half a second, and each core can reuse only its own. As the allowance moves from core to core, they
//! can add up to several times its size.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::time::Duration;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::base::{allocator, system};

/// The time between two checks. Each purge causes page faults.
const INTERVAL_MS: i64 = 15;
/// Resident memory may exceed `maxmemory` by this fraction, and by these bytes for the program and its fixed buffers.
const EXCESS_DIVISOR: u64 = 16;
const EXCESS_BYTES: u64 = 24 << 20;

/// When the next check is due; never while one is running.
static DUE_MS: AtomicI64 = AtomicI64::new(0);
static THREAD: LazyLock<Pool> =
    LazyLock::new(|| Pool::new("purge", 1, Duration::from_secs(1), Fallback::Caller));

/// Called by any core under backpressure.
#[cold]
pub(super) fn purge_if_due(maxmemory: u64, now_ms: i64) {
    let claim = |due_ms| (due_ms <= now_ms).then_some(i64::MAX);
    // Resident memory is not simulated.
    if cfg!(test) || maxmemory == 0 || DUE_MS.try_update(Relaxed, Relaxed, claim).is_err() {
        return;
    }
    THREAD.submit(move || {
        if system::resident_bytes().saturating_sub(maxmemory)
            > maxmemory / EXCESS_DIVISOR + EXCESS_BYTES
        {
            allocator::purge();
        }
        DUE_MS.store(steady_ms() + INTERVAL_MS, Relaxed);
    });
}
