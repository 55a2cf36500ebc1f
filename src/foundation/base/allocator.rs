//! What only the allocator can do: report on itself and give unused memory back.
#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::{Cell, OnceCell};
use std::ffi::{CStr, c_int};
use std::ptr::{NonNull, null_mut};
use std::sync::{LazyLock, Mutex};

use tikv_jemalloc_ctl::{epoch, raw, stats_print, thread};
use tikv_jemalloc_sys as jemalloc;

use super::accounting::counted;
use super::budget::process_bytes_max;
use super::system::{address_space_bytes, memory_sizes};

/// jemalloc, with each size padded to its alignment. The crate's allocator must not be used directly: it assumes that every size
/// class is aligned to 16 bytes, which those of 24, 40 and 56 bytes are not (.cargo/config.toml).
pub struct Jemalloc;

// SAFETY: all methods pad alike, and the size class of a multiple of 16 is aligned to 16.
unsafe impl GlobalAlloc for Jemalloc {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: promised by the caller.
        or_after_purge(move || unsafe { tikv_jemallocator::Jemalloc.alloc(layout.pad_to_align()) })
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: promised by the caller.
        or_after_purge(move || unsafe {
            tikv_jemallocator::Jemalloc.alloc_zeroed(layout.pad_to_align())
        })
    }

    #[inline]
    unsafe fn realloc(&self, at: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: promised by the caller, including that the new size makes a valid layout.
        or_after_purge(move || unsafe {
            let new = Layout::from_size_align_unchecked(size, layout.align()).pad_to_align();
            tikv_jemallocator::Jemalloc.realloc(at, layout.pad_to_align(), new.size())
        })
    }

    #[inline]
    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        // SAFETY: promised by the caller.
        unsafe { tikv_jemallocator::Jemalloc.dealloc(at, layout.pad_to_align()) }
    }
}

/// Repeats a failed allocation once. Under `ulimit -v`, pages that were freed in the last half second may be in its way.
#[inline(always)]
fn or_after_purge(allocate: impl Fn() -> *mut u8) -> *mut u8 {
    #[cold]
    #[inline(never)]
    fn again(allocate: impl Fn() -> *mut u8) -> *mut u8 {
        purge();
        allocate()
    }
    let at = allocate();
    if at.is_null() { again(allocate) } else { at }
}

/// Gives a large buffer this capacity, without holding its content twice. False if that would endanger the process.
pub fn grow_large(buffer: &mut Vec<u8>, capacity: usize) -> bool {
    const STEP_BYTES: usize = 1 << 20;
    /// A smaller buffer may take the last free memory, so that a nearly full server stays readable.
    const CHECKED_BYTES_MIN: usize = 64 << 20;
    static GROWING: Mutex<()> = Mutex::new(());
    let has_room = || {
        let [mapped, resident, _] = memory_sizes();
        let resident = resident + (capacity - buffer.len()) as u64;
        mapped + capacity as u64 <= address_space_bytes() / 8 * 7
            && (buffer.len() < CHECKED_BYTES_MIN || resident <= process_bytes_max())
    };
    let (mut grown, alone) = (Vec::new(), GROWING.lock());
    if !has_room() {
        purge();
    }
    if !has_room() || grown.try_reserve_exact(capacity).is_err() {
        return false;
    }
    drop(alone);
    for step in buffer.chunks_mut(STEP_BYTES) {
        grown.extend_from_slice(step);
        let bytes = step.len();
        // SAFETY: the bytes belong to the buffer, which is dropped below.
        unsafe { discard_pages(NonNull::from(step).cast(), bytes) };
    }
    *buffer = grown;
    true
}

/// What the allocator counts, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Statistics {
    /// Handed out, to the program or to a thread cache.
    pub allocated: u64,
    /// In pages that hold something.
    pub active: u64,
    /// An upper bound of what is resident, metadata included.
    pub resident: u64,
    /// In unused pages that the kernel may reclaim.
    pub muzzy: u64,
    /// The allocator's own structures.
    pub metadata: u64,
    /// Free regions that threads keep for their next allocations, and the arrays that list them.
    pub thread_caches: u64,
    /// Free regions in slabs.
    pub unused_in_slabs: u64,
}

impl Statistics {
    /// Asks jemalloc, which has to add up all arenas.
    pub fn measure() -> Self {
        if epoch::advance().is_err() {
            return Self::default();
        }
        let unused = |class: &SizeClass| {
            let used = read_size(&class.regions) * class.region_bytes;
            (read_size(&class.slabs) * class.slab_bytes).saturating_sub(used) as u64
        };
        let read = |name| read_size(name) as u64;
        // The arrays of the thread caches, which jemalloc counts both as allocated and as metadata.
        let internal = read("stats.arenas.4096.internal\0");
        Statistics {
            allocated: read("stats.allocated\0"),
            active: read("stats.active\0"),
            resident: read("stats.resident\0"),
            // Arena 4096 stands for the sum of all arenas.
            muzzy: read("stats.arenas.4096.pmuzzy\0") * read("arenas.page\0"),
            metadata: read("stats.metadata\0").saturating_sub(internal),
            thread_caches: read("stats.arenas.4096.tcache_bytes\0") + internal,
            unused_in_slabs: size_classes().iter().map(unused).sum(),
        }
    }
}

/// Name and release of the allocator, as in `jemalloc-5.3.0`.
pub fn name() -> String {
    let version = tikv_jemalloc_ctl::version::read().unwrap_or("unknown");
    let release = version.split('-').next().unwrap_or(version);
    format!("jemalloc-{release}")
}

/// Whether jemalloc is the global allocator. It is not under AddressSanitizer, or in most test programs.
pub fn is_jemalloc() -> bool {
    if cfg!(miri) {
        return false;
    }
    let before = thread_balance();
    let _probe = std::hint::black_box(Box::new(0_u64));
    thread_balance() != before
}

/// A size class whose allocations share slabs.
pub struct SizeClass {
    /// The size of each allocation.
    pub region_bytes: usize,
    slab_bytes: usize,
    /// Names of the statistics of all arenas together: slabs, and allocations in them.
    slabs: String,
    regions: String,
}

/// Reads a `size_t` by a name that ends in a zero byte; 0 if there is none.
fn read_size(name: &str) -> usize {
    // SAFETY: every bit pattern is a `usize`, and jemalloc rejects a read of another size.
    unsafe { raw::read(name.as_bytes()) }.unwrap_or(0)
}

/// The size classes with slabs, in ascending order.
pub fn size_classes() -> &'static [SizeClass] {
    static CLASSES: LazyLock<Vec<SizeClass>> = LazyLock::new(|| {
        // SAFETY: the entry has the type `unsigned`.
        let count: u32 = unsafe { raw::read(b"arenas.nbins\0") }.unwrap_or(0);
        let class = |bin| SizeClass {
            region_bytes: read_size(&format!("arenas.bin.{bin}.size\0")),
            slab_bytes: read_size(&format!("arenas.bin.{bin}.slab_size\0")),
            slabs: format!("stats.arenas.4096.bins.{bin}.curslabs\0"),
            regions: format!("stats.arenas.4096.bins.{bin}.curregs\0"),
        };
        (0..count).map(class).collect()
    });
    &CLASSES
}

/// The memory that defragmentation could release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fragmentation {
    /// Unused bytes in slabs.
    pub bytes: u64,
    /// The same as a percentage of all allocated bytes.
    pub percent: u64,
}

impl Fragmentation {
    /// The number of unused bytes beside `allocated` ones.
    pub fn of(bytes: u64, allocated: u64) -> Fragmentation {
        let percent = bytes * 100 / allocated.max(1);
        Fragmentation { bytes, percent }
    }
}

/// jemalloc's own report.
pub fn report() -> Vec<u8> {
    let mut text = Vec::new();
    let options = stats_print::Options::default();
    if let Err(error) = stats_print::stats_print(&mut text, options) {
        text = format!("Stats not supported for the current allocator: {error}\n").into_bytes();
    }
    text
}

/// Returns the unused pages of all arenas to the system.
pub fn purge() {
    // Arena 4096 stands for all arenas.
    trigger(c"arena.4096.purge");
}

/// Returns the whole pages within an allocation to the system. They stay usable, and read as zeros.
///
/// # Safety
/// The caller must own the `bytes` bytes at `start`, and must not need their content.
pub unsafe fn discard_pages(start: NonNull<u8>, bytes: usize) {
    let page = super::sys::page_bytes();
    let skipped = start.align_offset(page).min(bytes);
    let length = (bytes - skipped) / page * page;
    if length == 0 {
        return;
    }
    // SAFETY: the range lies within the caller's. If the call fails, the pages stay resident.
    unsafe {
        libc::madvise(
            start.add(skipped).as_ptr().cast(),
            length,
            libc::MADV_DONTNEED,
        )
    };
}

/// Returns the pages of the calling thread's stack that only deeper calls have used. Not for the main thread, whose stack grows on demand.
#[inline(never)]
pub fn discard_unused_stack() {
    /// Room for the frames of the calls below, and for the red zone.
    const KEPT_BYTES: usize = 4096;
    let mut attributes = std::mem::MaybeUninit::<libc::pthread_attr_t>::uninit();
    let mut lowest = std::ptr::null_mut();
    let mut stack_bytes = 0;
    // SAFETY: the attributes are read and destroyed only after they have been initialized.
    unsafe {
        if libc::pthread_getattr_np(libc::pthread_self(), attributes.as_mut_ptr()) != 0 {
            return;
        }
        libc::pthread_attr_getstack(attributes.as_ptr(), &raw mut lowest, &raw mut stack_bytes);
        libc::pthread_attr_destroy(attributes.as_mut_ptr());
    }
    // A sanitizer may keep local variables elsewhere, so the address is checked.
    let bytes_below = attributes.as_ptr().addr().wrapping_sub(lowest.addr());
    if let Some(lowest) = NonNull::new(lowest.cast::<u8>())
        && (KEPT_BYTES..stack_bytes).contains(&bytes_below)
    {
        // SAFETY: the stack grows downward, so no live frame is in this part of it.
        unsafe { discard_pages(lowest, bytes_below - KEPT_BYTES) };
    }
}

/// Returns the free pages within the slabs that the calling thread's arena fills next. jemalloc returns only empty slabs, so one
/// survivor of a burst can keep 64 KB resident in each size class.
pub fn discard_free_regions() {
    const FLAGS: c_int = jemalloc::MALLOCX_TCACHE_NONE;
    let mut regions = Vec::with_capacity(8192); // too large for a slab, whose pages it would use
    for class in size_classes().iter().filter(|it| it.region_bytes >= 48) {
        let size = class.region_bytes;
        // SAFETY: the size is not zero. Allocating a region does not touch it.
        let allocate = |_| NonNull::new(unsafe { jemalloc::mallocx(size, FLAGS) }.cast::<u8>());
        regions.extend((0..2 * class.slab_bytes / size).map_while(allocate));
        for run in regions.chunk_by(|one, next| one.addr().get() + size == next.addr().get()) {
            // SAFETY: the regions are adjacent, and belong to this function.
            unsafe { discard_pages(run[0], run.len() * size) };
        }
        for region in regions.drain(..) {
            // SAFETY: it was allocated above with this size.
            unsafe { jemalloc::sdallocx(region.as_ptr().cast(), size, FLAGS) };
        }
    }
}

/// Makes the calling thread allocate from the first arena. Free space in a slab is only reused by the threads of its arena.
pub fn use_shared_arena() {
    thread_local! { static IS_SHARED: Cell<bool> = const { Cell::new(false) }; }
    if !IS_SHARED.replace(true) {
        // SAFETY: the control takes an `unsigned`.
        _ = unsafe { tikv_jemalloc_ctl::raw::write(b"thread.arena\0", 0u32) };
    }
}

/// Calls a control that neither takes nor returns a value.
fn trigger(name: &CStr) {
    // SAFETY: the name is a C string, and no other memory is passed.
    unsafe { jemalloc::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
}

thread_local! {
    /// The sum of this thread's changes to any [`Uncounted`], modulo 2^64: one may be dropped on another thread.
    static UNCOUNTED: Cell<u64> = const { Cell::new(0) };
}

/// Allocated bytes that are left out of `used_memory` until this is dropped, on any thread.
#[derive(Debug, Default)]
pub struct Uncounted(usize);

impl Uncounted {
    /// Leaves out `bytes` bytes.
    pub fn new(bytes: usize) -> Self {
        let mut uncounted = Uncounted(0);
        uncounted.set(bytes);
        uncounted
    }

    /// Changes the number of bytes.
    #[inline]
    pub fn set(&mut self, bytes: usize) {
        let change = (bytes as u64).wrapping_sub(self.0 as u64);
        exclude_from_balance(change);
        super::accounting::exclude(change);
        self.0 = bytes;
    }

    /// Counts up to `bytes` of them again.
    pub fn reduce(&mut self, bytes: usize) {
        self.set(self.0.saturating_sub(bytes));
    }
}

/// Subtracts bytes, modulo 2^64, from the calling thread's [`Allocation::balance`].
#[inline]
pub(super) fn exclude_from_balance(bytes: u64) {
    UNCOUNTED.set(UNCOUNTED.get().wrapping_add(bytes));
}

impl Drop for Uncounted {
    fn drop(&mut self) {
        self.set(0);
    }
}

/// jemalloc's options, which it reads from this symbol when it starts. docs/internals/design/memory.md gives the reasons.
///
/// Empty pages stay resident for half a second instead of ten. Slabs of 160 to 1024 bytes have 14 to 16 pages, a multiple of
/// the size class, instead of 1 to 7. On arm64 jemalloc's pages have 64 KB, whatever the kernel's, so one page is enough.
/// Larger slabs would also enlarge every thread's cache of these classes, so that is set separately.
#[used]
// SAFETY: jemalloc declares the symbol as a weak `const char *`, and nothing else defines it.
#[unsafe(export_name = "_rjem_malloc_conf")]
static OPTIONS: &u8 = &if cfg!(target_arch = "aarch64") {
    c"dirty_decay_ms:500,cache_oblivious:false,tcache_ncached_max:129-1024:48,\
    slab_sizes:1-1024:1"
} else {
    c"dirty_decay_ms:500,cache_oblivious:false,tcache_ncached_max:129-1024:48,\
    slab_sizes:160-192:15|224-224:14|256-256:16|320-384:15|448-448:14|512-512:16|\
    640-768:15|896-896:14|1024-1024:16"
}
.to_bytes_with_nul()[0];

/// A second cache of the thread. jemalloc fills a cache with runs of neighbouring regions, so what is allocated through it shares
/// few slabs with other data.
struct SecondCache(OnceCell<Option<u32>>);

thread_local! {
    static SECOND_CACHE: SecondCache = const { SecondCache(OnceCell::new()) };
}

impl Drop for SecondCache {
    fn drop(&mut self) {
        if let Some(&Some(cache)) = self.0.get() {
            // SAFETY: the entry has the type `unsigned`, and the cache is not used again.
            let _ = unsafe { raw::write(b"tcache.destroy\0", cache) };
        }
    }
}

/// Returns the free regions in the calling thread's caches to their slabs, which they keep from becoming empty.
pub fn flush_thread_caches() {
    trigger(c"thread.tcache.flush");
    if let Ok(Some(cache)) = SECOND_CACHE.try_with(|cache| *cache.0.get()?) {
        // SAFETY: the entry takes the `unsigned` of a cache, which only this thread uses.
        let _ = unsafe { raw::write(b"tcache.flush\0", cache) };
    }
}

#[inline]
fn second_cache_flags(layout: Layout) -> Option<c_int> {
    // SAFETY: the entry has the type `unsigned`.
    let create = || is_jemalloc().then(|| unsafe { raw::read(b"tcache.create\0") }.ok())?;
    let cache = SECOND_CACHE
        .try_with(|cache| *cache.0.get_or_init(create))
        .ok()??;
    Some(jemalloc::MALLOCX_TCACHE(cache as usize) | jemalloc::MALLOCX_ALIGN(layout.align()))
}

/// Like `std::alloc::alloc`, for the few index nodes that are allocated among many keys and outlive them. Scattered, each would
/// keep a slab of otherwise freed keys resident. The result belongs to the global allocator.
///
/// # Safety
/// As for `std::alloc::alloc`.
#[inline]
pub unsafe fn alloc_apart(layout: Layout) -> *mut u8 {
    // SAFETY: the layout has a size. There is a second cache only if jemalloc is the global allocator.
    unsafe {
        match second_cache_flags(layout) {
            Some(flags) => counted((0, layout.size()), layout.align(), move || {
                jemalloc::mallocx(layout.size(), flags).cast()
            }),
            None => std::alloc::alloc(layout),
        }
    }
}

/// Like `std::alloc::dealloc`, and keeps the region for [`alloc_apart`].
///
/// # Safety
/// As for `std::alloc::dealloc`.
#[inline]
pub unsafe fn dealloc_apart(at: *mut u8, layout: Layout) {
    // SAFETY: promised by the caller; any cache of jemalloc takes any of its allocations.
    unsafe {
        match second_cache_flags(layout) {
            Some(flags) => {
                counted((layout.size(), 0), layout.align(), move || {
                    jemalloc::sdallocx(at.cast(), layout.size(), flags);
                    null_mut()
                });
            }
            None => std::alloc::dealloc(at, layout),
        }
    }
}

/// Like `vec![0; len]`, which leaves fresh pages untouched, but returns `None` if the allocation fails.
pub fn try_zeroed(len: usize) -> Option<Vec<u8>> {
    if len == 0 {
        return Some(Vec::new());
    }
    let layout = Layout::array::<u8>(len).ok()?;
    // SAFETY: the layout has a size, and is that of a vector with this capacity. All bytes are initialized.
    unsafe {
        let bytes = std::alloc::alloc_zeroed(layout);
        (!bytes.is_null()).then(|| Vec::from_raw_parts(bytes, len, len))
    }
}

/// Whether the allocator's own threads return empty pages. Otherwise threads do so when they allocate, and an idle one keeps
/// what it has freed.
pub fn free_in_background(on: bool) {
    // An allocator without such threads refuses, and goes on as it did.
    let _ = super::affinity::as_helper(|| tikv_jemalloc_ctl::background_thread::write(on));
}

/// The allocation counters of the thread that made this, at hand.
pub struct Allocation {
    allocated: Option<thread::ThreadLocal<u64>>,
    freed: Option<thread::ThreadLocal<u64>>,
}

impl Allocation {
    /// Of the calling thread.
    pub fn of_this_thread() -> Self {
        Allocation {
            allocated: thread::allocatedp::read().ok(),
            freed: thread::deallocatedp::read().ok(),
        }
    }

    /// Bytes allocated less bytes freed, modulo 2^64: a thread may free what others allocated. Without [`Uncounted`] bytes.
    #[inline]
    pub fn balance(&self) -> u64 {
        match (&self.allocated, &self.freed) {
            (Some(allocated), Some(freed)) => allocated
                .get()
                .wrapping_sub(freed.get())
                .wrapping_sub(UNCOUNTED.get()),
            _ => 0,
        }
    }
}

/// The balance of the calling thread, for those who ask now and then.
pub(super) fn thread_balance() -> u64 {
    Allocation::of_this_thread().balance()
}

#[cfg(test)]
mod tests {
    use super::{GlobalAlloc, Jemalloc, Layout};

    #[test]
    fn sizes_that_are_no_multiple_of_the_alignment_are_aligned() {
        let layout = |size| Layout::from_size_align(size, 16).unwrap();
        for size in 1..64 {
            // SAFETY: no size is zero, and each allocation is freed once, with its layout.
            unsafe {
                let small = [(); 4].map(|()| Jemalloc.alloc(layout(size)));
                let grown = small.map(|at| Jemalloc.realloc(at, layout(size), size + 16));
                assert!(small.iter().chain(&grown).all(|at| at.addr() % 16 == 0));
                for at in grown {
                    Jemalloc.dealloc(at, layout(size + 16));
                }
            }
        }
    }

    #[test]
    fn the_options_are_in_effect_and_small_classes_fill_slabs_of_at_most_64_kb() {
        assert_eq!(super::read_size("opt.dirty_decay_ms\0"), 500);
        for class in super::size_classes() {
            let (region, slab) = (class.region_bytes, class.slab_bytes);
            let is_one_page = slab == super::read_size("arenas.page\0");
            let remainder_max = if is_one_page { slab / 256 } else { 0 };
            assert!(slab % region <= remainder_max, "{region} in {slab}");
            if region <= 1024 {
                assert!(slab <= 64 << 10, "{region} in {slab}");
                assert!(region < 160 || slab >= 56 << 10, "{region} in {slab}");
            }
        }
    }

    #[test]
    fn discarding_free_regions_leaves_live_ones_intact() {
        let values: Vec<_> = (0..20_000).map(|it| vec![7_u8; 130 + it % 890]).collect();
        let values: Vec<_> = values.into_iter().step_by(97).collect();
        super::flush_thread_caches();
        super::discard_free_regions();
        assert!(values.iter().flatten().all(|byte| *byte == 7));
    }

    #[test]
    fn the_allocator_answers() {
        super::purge();
        assert!(!super::report().is_empty());
    }
}
