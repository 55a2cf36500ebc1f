//! Transparent huge pages (`disable-thp`).
//!
//! Each core has its own allocator arena and stack, and with huge pages the first touch of each takes 2 MB or more. jemalloc touches
//! memory before `main`, so the server opts out first and opts in again if the configuration says so.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use super::sys;

/// False if the process inherited the opt-out, which `disable-thp no` must not undo.
static HAS_OPTED_OUT: AtomicBool = AtomicBool::new(false);

/// Opts out until [`configure`] is called. It runs before `main` and must not allocate.
pub extern "C" fn disable_early() {
    let has_opted_out = !sys::is_thp_disabled() && sys::set_thp_disabled(true).is_ok();
    HAS_OPTED_OUT.store(has_opted_out, Relaxed);
}

/// Applies `disable-thp`.
pub fn configure(disable: bool) {
    if disable != HAS_OPTED_OUT.load(Relaxed)
        && let Err(error) = sys::set_thp_disabled(disable)
    {
        log::warn!("Can't apply disable-thp: {error}");
    }
}
