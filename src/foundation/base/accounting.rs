//! Counts the memory of every thread for `used_memory`, without the thread's cooperation.
//!
//! Memory moves between threads, so the total is right only if every allocation and every free is counted, whichever thread makes
//! it. The global allocator therefore counts for all threads by default: also for those that libraries start, and while a thread
//! exits. Only the cores opt out ([`count_separately`]). They publish jemalloc's per-thread counters, which needs no atomic
//! operation per allocation.
//!
//! The temporary memory of long commands has an account of its own ([`InFlight`]), which does not count toward `maxmemory`.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use tikv_jemalloc_sys as jemalloc;

use super::allocator::Jemalloc;

/// Bytes allocated minus bytes freed, modulo 2^64. Aligned so that no two share a cache line.
#[repr(align(128))]
struct Counter(AtomicU64);

const COUNTERS_MAX: usize = 64;
/// The index of the counter of in-flight memory, which follows those that are assigned to threads.
const IN_FLIGHT: usize = COUNTERS_MAX;
static COUNTERS: [Counter; IN_FLIGHT + 1] = [const { Counter(AtomicU64::new(0)) }; IN_FLIGHT + 1];
/// Zero until [`begin`].
static COUNTERS_USED: AtomicUsize = AtomicUsize::new(0);
static NEXT_COUNTER: AtomicUsize = AtomicUsize::new(0);
/// What the threads had allocated when they began to count, modulo 2^64.
static STARTUP: AtomicU64 = AtomicU64::new(0);

/// Values of `COUNTER` that are not an index.
const SEPARATE: u8 = u8::MAX;
const UNASSIGNED: u8 = u8::MAX - 1;

thread_local! {
    /// The index of this thread's counter. It has no destructor, so it is usable until the thread has exited.
    static COUNTER: Cell<u8> = const { Cell::new(UNASSIGNED) };
    /// The sum of what this thread has added to counters, modulo 2^64.
    static COUNTED: Cell<u64> = const { Cell::new(0) };
}

/// Starts counting; what was allocated during startup is left out. Up to `threads` threads, such as the loaders of all shards,
/// can allocate at once without sharing a counter.
pub fn begin(threads: usize) {
    let before = COUNTERS_USED.swap(threads.clamp(1, COUNTERS_MAX), Relaxed);
    assert_eq!(before, 0, "counting begins once");
    end_startup(0);
}

/// Notes that the allocations of the calling thread so far are left out of `used_memory`, and returns their bytes.
/// `reported_elsewhere` of them are left out of [`startup_bytes`] too.
pub fn end_startup(reported_elsewhere: u64) -> u64 {
    let balance = super::allocator::thread_balance();
    STARTUP.fetch_add(balance.wrapping_sub(reported_elsewhere), Relaxed);
    balance
}

/// Bytes that were allocated during startup.
pub fn startup_bytes() -> u64 {
    (STARTUP.load(Relaxed) as i64).max(0) as u64
}

/// Stops counting the calling thread, which from now on must publish its own [`Allocation`](super::allocator::Allocation).
pub fn count_separately() {
    COUNTER.set(SEPARATE);
}

/// Bytes allocated minus bytes freed by all threads but the cores, minus what is in flight, modulo 2^64.
pub fn background_bytes() -> u64 {
    #[cfg(any(test, debug_assertions))]
    if let Some(bytes) = super::sim_scheduler::with(|world, _| world.background_bytes.load(Relaxed))
    {
        return bytes;
    }
    let counters = COUNTERS[..COUNTERS_USED.load(Relaxed)].iter();
    counters.fold(0, |sum, counter| sum.wrapping_add(counter.0.load(Relaxed)))
}

/// The bytes that are in flight, modulo 2^64.
pub fn in_flight_bytes() -> u64 {
    COUNTERS[IN_FLIGHT].0.load(Relaxed)
}

/// One request's share of the memory in flight. Dropping it returns the bytes to the ordinary account, so a core that has freed them
/// must publish its allocations first.
#[derive(Debug, Default)]
pub struct InFlight(AtomicU64);

impl InFlight {
    /// Counts all that `work` allocates and frees on this thread as in flight.
    pub fn measure<T>(&self, work: impl FnOnce() -> T) -> T {
        // A core publishes nothing while it works, so it can move the bytes afterwards.
        let counter = COUNTER.get();
        let is_counted = counter != SEPARATE && COUNTERS_USED.load(Relaxed) > 0;
        if !is_counted {
            let before = super::allocator::thread_balance();
            let result = work();
            self.adopt(super::allocator::thread_balance().wrapping_sub(before));
            return result;
        }
        COUNTER.set(IN_FLIGHT as u8);
        let before = COUNTED.get();
        let result = work();
        self.0
            .fetch_add(COUNTED.get().wrapping_sub(before), Relaxed);
        COUNTER.set(counter);
        result
    }

    /// Moves bytes that are already allocated from the ordinary account to this share, modulo 2^64.
    pub fn adopt(&self, bytes: u64) {
        if COUNTERS_USED.load(Relaxed) > 0 {
            self.0.fetch_add(bytes, Relaxed);
            COUNTERS[0].0.fetch_sub(bytes, Relaxed);
            COUNTERS[IN_FLIGHT].0.fetch_add(bytes, Relaxed);
        }
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.adopt(self.0.load(Relaxed).wrapping_neg());
    }
}

/// The bytes that jemalloc uses for an allocation, or 0 if it is empty or too large.
pub fn usable_bytes(size: usize, align: usize) -> usize {
    match size {
        0 => 0,
        // SAFETY: the size is not zero, and nothing is allocated.
        _ => unsafe { jemalloc::nallocx(size, jemalloc::MALLOCX_ALIGN(align)) },
    }
}

/// Runs `allocate`, which replaces an allocation of `old` bytes by one of `new` bytes, and counts that. Either size may be zero.
/// If `new` is not, a null result means that nothing has changed.
#[inline(always)]
pub(super) fn counted(
    (old, new): (usize, usize),
    align: usize,
    allocate: impl FnOnce() -> *mut u8,
) -> *mut u8 {
    // Out of line, so that a core's call of jemalloc remains a tail call.
    #[cold]
    #[inline(never)]
    fn slow(old: usize, new: usize, align: usize, allocate: impl FnOnce() -> *mut u8) -> *mut u8 {
        let result = allocate();
        if new == 0 || !result.is_null() {
            add(usable_bytes(new, align).wrapping_sub(usable_bytes(old, align)) as u64);
        }
        result
    }
    match COUNTER.get() {
        SEPARATE => allocate(),
        _ => slow(old, new, align, allocate),
    }
}

/// Subtracts bytes, modulo 2^64, from the calling thread's count, unless it counts separately.
#[inline]
pub(super) fn exclude(bytes: u64) {
    if COUNTER.get() != SEPARATE {
        add(bytes.wrapping_neg());
    }
}

/// Counts all that `work` allocates, frees and excludes as one change, at its end.
pub fn count_at_end(work: impl FnOnce()) {
    let (counter, before) = (
        COUNTER.replace(SEPARATE),
        super::allocator::thread_balance(),
    );
    work();
    COUNTER.set(counter);
    exclude(before.wrapping_sub(super::allocator::thread_balance()));
}

/// Counts what `work` allocates and frees at once, also on a core. Otherwise, blocking work that frees the buffers of other threads
/// would seem to keep them all until the core publishes its allocations.
pub fn count_at_once<T>(work: impl FnOnce() -> T) -> T {
    if COUNTER.get() != SEPARATE || COUNTERS_USED.load(Relaxed) == 0 {
        return work();
    }
    let before = COUNTED.get();
    COUNTER.set(0);
    let result = work();
    COUNTER.set(SEPARATE);
    super::allocator::exclude_from_balance(COUNTED.get().wrapping_sub(before));
    result
}

fn add(bytes: u64) {
    if COUNTER.get() == UNASSIGNED {
        let used = COUNTERS_USED.load(Relaxed);
        if used == 0 {
            return;
        }
        COUNTER.set((NEXT_COUNTER.fetch_add(1, Relaxed) % used) as u8);
    }
    let counter = &COUNTERS[usize::from(COUNTER.get())];
    counter.0.fetch_add(bytes, Relaxed);
    COUNTED.set(COUNTED.get().wrapping_add(bytes));
}

/// The server's global allocator: jemalloc, with counting.
pub struct CountingAllocator;

// SAFETY: every call is passed to jemalloc unchanged. Counting neither allocates nor panics.
unsafe impl GlobalAlloc for CountingAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        let allocate = move || unsafe { Jemalloc.alloc(layout) };
        counted((0, layout.size()), layout.align(), allocate)
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        let allocate = move || unsafe { Jemalloc.alloc_zeroed(layout) };
        counted((0, layout.size()), layout.align(), allocate)
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller's contract is the same.
        let reallocate = move || unsafe { Jemalloc.realloc(at, layout, size) };
        counted((layout.size(), size), layout.align(), reallocate)
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        counted((layout.size(), 0), layout.align(), move || {
            // SAFETY: the caller's contract is the same.
            unsafe { Jemalloc.dealloc(at, layout) };
            std::ptr::null_mut()
        });
    }
}
