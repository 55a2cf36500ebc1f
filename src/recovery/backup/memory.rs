//! Reports that `slotwise-dump` has run out of memory, or is about to.
//!
//! Under `ulimit -v` or strict overcommit an allocation fails, which Rust would turn into an abort. At the limit of a cgroup or of
//! the machine the kernel kills the process instead, so only an earlier warning can explain that.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::io::Write;
use std::time::Duration;

use slotwise_foundation::base::accounting::CountingAllocator;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::{control_group, system};
use slotwise_store::persistence::output_file::remove_unpublished;

const ADVICE: &str = "'check', 'merge', 'export' and a restore from an AOF load the whole data set. Raise the memory limit, or \
                      keep the values on disk with --tier-dir.";
/// The share of the limit at which the warning is given.
const WARNING_PERCENT: u64 = 80;
const POLL_PERIOD: Duration = Duration::from_millis(20);

/// jemalloc, except that a failed allocation ends the process with a message and status 1.
pub struct ReportingAllocator;

// SAFETY: every call is passed to jemalloc unchanged, and a failure exits without unwinding.
unsafe impl GlobalAlloc for ReportingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        exit_if_null(unsafe { CountingAllocator.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        exit_if_null(unsafe { CountingAllocator.alloc_zeroed(layout) })
    }

    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        exit_if_null(unsafe { CountingAllocator.realloc(at, layout, size) })
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: the caller's contract is the same.
        unsafe { CountingAllocator.dealloc(at, layout) }
    }
}

fn exit_if_null(allocation: *mut u8) -> *mut u8 {
    if !allocation.is_null() {
        return allocation;
    }
    let mut stderr = std::io::stderr().lock(); // other threads that fail wait here
    let _ = writeln!(stderr, "Out of memory. {ADVICE}");
    remove_unpublished();
    // SAFETY: it has no preconditions. Unlike `exit`, it runs no handlers, which could allocate.
    unsafe { libc::_exit(1) }
}

/// Starts a thread that warns once when the process nears the memory of its cgroup or machine.
pub fn warn_near_memory_limit() {
    let limits = [control_group::memory_bytes(), system::machine_bytes()];
    let Some(limit) = limits.into_iter().filter(|bytes| *bytes > 0).min() else {
        return;
    };
    // The work can proceed without this thread.
    let _ = Helper::named("memory").spawn(move || {
        while system::resident_bytes() < limit / 100 * WARNING_PERCENT {
            std::thread::sleep(POLL_PERIOD);
        }
        let megabytes = limit >> 20;
        log::error!("Warning: the {megabytes} MB of memory are nearly used up, and the kernel may kill this process. {ADVICE}");
    });
}
