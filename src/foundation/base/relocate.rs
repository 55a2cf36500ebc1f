//! Moves allocations out of sparsely used slabs, for active defragmentation.
//!
//! jemalloc keeps small allocations of one size class in *slabs* of a few pages, and can release a slab only when it is empty.
//! For each size class, an arena fills one slab at a time. An allocation is moved to that slab if more than one in
//! [`SPARSE`] regions of its own is free. Dense slabs never lose an allocation this way, so after one pass over all
//! allocations, every slab is dense or empty.
//!
//! A move bypasses the thread cache, which would hand the vacated region out again, and stays in its arena, so that it fills a
//! hole instead of taking new pages.
#![allow(unsafe_code)]

use std::alloc::Layout;
use std::collections::VecDeque;
use std::ffi::{CStr, c_int};
use std::mem::{ManuallyDrop, MaybeUninit};
use std::ptr::{self, NonNull};
use std::sync::Arc;

use tikv_jemalloc_sys as jemalloc;

use super::allocator;

/// A slab is sparse if more than one in this many of its regions is free.
const SPARSE: usize = 16;
/// Copying this many bytes costs as much of a budget as examining one allocation.
const BYTES_PER_UNIT: usize = 512;
/// Slabs whose arena is remembered.
const KNOWN_SLABS: usize = 61;

/// A structure whose memory can be moved incrementally.
pub trait Relocate {
    /// Passes the allocations from `cursor` on to `relocator` until its budget is spent; true after the last one.
    ///
    /// Every call makes progress, even without budget. The content, the order of iteration and SCAN cursors stay the same.
    /// Between two calls the structure may change or be replaced by another: any cursor is valid, and at worst allocations are
    /// skipped. Growth between calls must not keep the cursor from reaching the end.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool;
}

/// A position in a structure, which gives the fields their meaning. The default is the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cursor {
    /// A part of the structure.
    pub part: usize,
    /// An item of that part.
    pub item: usize,
    /// A position in that item.
    pub position: Option<u128>,
}

impl Cursor {
    /// Whether nothing has been visited.
    pub fn is_start(&self) -> bool {
        *self == Cursor::default()
    }
}

/// Decides which allocations move, and moves them.
pub struct Relocator {
    /// Without them, every allocation moves. For tests.
    slabs: Option<Box<Slabs>>,
    budget: usize,
    /// Allocations that were moved.
    pub hits: u64,
    /// Allocations that stayed.
    pub misses: u64,
    /// The size classes of what was moved, added up.
    #[cfg(any(test, debug_assertions))]
    pub moved_bytes: usize,
}

impl Relocator {
    /// `None` unless jemalloc is the global allocator and has the necessary controls.
    pub fn new() -> Option<Relocator> {
        let slabs = allocator::is_jemalloc().then(Slabs::new)??;
        Some(Relocator::with(Some(Box::new(slabs))))
    }

    /// A relocator that moves every allocation, and overwrites the old one.
    #[cfg(any(test, debug_assertions))]
    pub fn moving_everything() -> Relocator {
        Relocator::with(None)
    }

    fn with(slabs: Option<Box<Slabs>>) -> Relocator {
        Relocator {
            slabs,
            budget: 0,
            hits: 0,
            misses: 0,
            #[cfg(any(test, debug_assertions))]
            moved_bytes: 0,
        }
    }

    /// Allows about this many allocations to be examined.
    pub fn set_budget(&mut self, allocations: usize) {
        self.budget = allocations;
    }

    /// Whether the budget is not spent yet.
    #[inline]
    pub fn has_budget(&self) -> bool {
        self.budget > 0
    }

    /// Charges work that examines no allocation.
    #[inline]
    pub fn spend(&mut self, units: usize) {
        self.budget = self.budget.saturating_sub(units);
    }

    /// Moves an allocation if that pays, and returns where it is now.
    ///
    /// # Safety
    /// `at` came from the global allocator with `layout`, and nothing refers to it during the call. Afterwards only the
    /// result may be used.
    #[must_use]
    pub unsafe fn raw<T>(&mut self, at: NonNull<T>, layout: Layout) -> NonNull<T> {
        // SAFETY: promised by the caller.
        let moved = unsafe {
            match &mut self.slabs {
                Some(slabs) => slabs.move_if_sparse(at.cast(), layout),
                None => move_always(at.cast(), layout),
            }
        };
        let Some(moved) = moved else {
            self.misses += 1;
            self.spend(1);
            return at;
        };
        self.hits += 1;
        self.spend(1 + layout.size() / BYTES_PER_UNIT);
        #[cfg(any(test, debug_assertions))]
        {
            // SAFETY: it only computes the size class of a size that is not zero.
            self.moved_bytes += unsafe { jemalloc::nallocx(layout.size(), 0) };
        }
        moved.cast()
    }

    /// Offers the allocation of a box.
    pub fn boxed<T>(&mut self, boxed: &mut Box<T>) {
        const { assert!(size_of::<T>() > 0, "it has an allocation") };
        // SAFETY: a box owns an allocation with the layout of its content. It is written back before anything can panic.
        unsafe {
            let at = NonNull::new_unchecked(Box::into_raw(ptr::read(boxed)));
            ptr::write(
                boxed,
                Box::from_raw(self.raw(at, Layout::new::<T>()).as_ptr()),
            );
        }
    }

    /// Offers the buffer of a vector.
    pub fn vec<T>(&mut self, vec: &mut Vec<T>) {
        let (len, capacity) = (vec.len(), vec.capacity());
        let Some(layout) = Layout::array::<T>(capacity).ok().filter(|it| it.size() > 0) else {
            return;
        };
        let mut taken = ManuallyDrop::new(std::mem::take(vec));
        // SAFETY: a vector with capacity owns an allocation with this layout, and the old handle is forgotten.
        unsafe {
            let at = self.raw(NonNull::new_unchecked(taken.as_mut_ptr()), layout);
            *vec = Vec::from_raw_parts(at.as_ptr(), len, capacity);
        }
    }

    /// Offers a boxed slice.
    pub fn slice<T>(&mut self, slice: &mut Box<[T]>) {
        let mut vec = std::mem::take(slice).into_vec();
        self.vec(&mut vec);
        *slice = vec.into_boxed_slice();
    }

    /// Offers the buffer of a deque.
    pub fn deque<T>(&mut self, deque: &mut VecDeque<T>) {
        // The conversion may have to rotate the elements, which is pointless for a buffer that is too large for a slab.
        let slab_max = self
            .slabs
            .as_ref()
            .map_or(usize::MAX, |slabs| slabs.size_max);
        if deque.capacity() * size_of::<T>() <= slab_max {
            let mut vec = Vec::from(std::mem::take(deque));
            self.vec(&mut vec);
            *deque = vec.into();
        }
    }

    /// Offers the allocation of an `Arc`, and returns its content. `None` if it is shared, and therefore stays.
    pub fn arc<'a, T>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        /// The allocation of an `Arc`, which std declares in the same way. A test checks the offset and the size.
        #[repr(C)]
        struct ArcInner<T> {
            counts: [usize; 2],
            data: T,
        }
        let offset = std::mem::offset_of!(ArcInner<T>, data);
        Arc::get_mut(arc)?;
        // SAFETY: no other handle exists, strong or weak, and this one is written back before anything can panic.
        unsafe {
            let data = NonNull::new_unchecked(Arc::into_raw(ptr::read(arc)).cast_mut());
            let inner = self.raw(data.byte_sub(offset), Layout::new::<ArcInner<T>>());
            ptr::write(arc, Arc::from_raw(inner.byte_add(offset).as_ptr()));
        }
        Arc::get_mut(arc)
    }

    /// Offers both allocations of a byte string, unless it is shared: a reply may be sent from it.
    pub fn unshared(&mut self, text: &mut Arc<Vec<u8>>) {
        if let Some(bytes) = self.arc(text) {
            self.vec(bytes);
        }
    }
}

/// # Safety
/// As for [`Relocator::raw`].
unsafe fn move_always(at: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
    // SAFETY: both allocations have the size of the layout, and the old one is not used again.
    unsafe {
        let moved = NonNull::new(std::alloc::alloc(layout))?;
        moved.copy_from_nonoverlapping(at, layout.size());
        at.write_bytes(0xdd, layout.size());
        std::alloc::dealloc(std::hint::black_box(at).as_ptr(), layout);
        Some(moved)
    }
}

/// The answer of `experimental.utilization.query`.
#[repr(C)]
struct Utilization {
    /// The slab that the next allocation of this size class comes from.
    filling: usize,
    free_regions: usize,
    regions: usize,
    slab_bytes: usize,
    of_size_class: [usize; 2],
}

/// What jemalloc knows about its slabs.
struct Slabs {
    utilization: Control<3>,
    arena_lookup: Control<2>,
    /// Larger allocations have pages of their own.
    size_max: usize,
    /// Slabs that are being filled, with their arenas, because `arena_lookup` takes a global lock. An outdated entry only
    /// sends an allocation to another arena.
    arenas: [(usize, u32); KNOWN_SLABS],
}

impl Slabs {
    fn new() -> Option<Slabs> {
        Some(Slabs {
            utilization: Control::new(c"experimental.utilization.query")?,
            arena_lookup: Control::new(c"arenas.lookup")?,
            size_max: allocator::size_classes().last()?.region_bytes,
            arenas: [(0, 0); KNOWN_SLABS],
        })
    }

    /// # Safety
    /// As for [`Relocator::raw`].
    unsafe fn move_if_sparse(&mut self, at: NonNull<u8>, layout: Layout) -> Option<NonNull<u8>> {
        if layout.size() > self.size_max {
            return None;
        }
        // SAFETY: `at` is a live allocation of jemalloc, and the control answers with this struct.
        let slab: Utilization = unsafe { self.utilization.ask(at) }?;
        let is_filling = at.addr().get().wrapping_sub(slab.filling) < slab.slab_bytes;
        if slab.free_regions * SPARSE <= slab.regions || is_filling {
            return None;
        }
        let known = &mut self.arenas[slab.filling % KNOWN_SLABS];
        if known.0 != slab.filling {
            // SAFETY: as above; the answer is an `unsigned`.
            *known = (slab.filling, unsafe { self.arena_lookup.ask(at) }?);
        }
        let flags: c_int = jemalloc::MALLOCX_ALIGN(layout.align()) | jemalloc::MALLOCX_TCACHE_NONE;
        let arena = jemalloc::MALLOCX_ARENA(known.1 as usize);
        // SAFETY: the new allocation has the size class that the global allocator gives to `layout`, so it can be freed with
        // that layout. The old one is not used again.
        unsafe {
            let moved = NonNull::new(jemalloc::mallocx(layout.size(), flags | arena))?.cast();
            at.copy_to_nonoverlapping(moved, layout.size());
            jemalloc::sdallocx(at.as_ptr().cast(), layout.size(), flags);
            Some(moved)
        }
    }
}

/// A `mallctl` name of `N` components, translated once.
struct Control<const N: usize>([usize; N]);

impl<const N: usize> Control<N> {
    fn new(name: &CStr) -> Option<Self> {
        let (mut mib, mut len) = ([0; N], N);
        // SAFETY: `mib` has room for `len` components.
        let status =
            unsafe { jemalloc::mallctlnametomib(name.as_ptr(), mib.as_mut_ptr(), &mut len) };
        (status == 0 && len == N).then_some(Control(mib))
    }

    /// # Safety
    /// The control takes the address of a live allocation, which `at` is, and answers with a `T`.
    unsafe fn ask<T>(&self, mut at: NonNull<u8>) -> Option<T> {
        let (mut answer, mut len) = (MaybeUninit::<T>::uninit(), size_of::<T>());
        let (output, input) = (answer.as_mut_ptr().cast(), (&raw mut at).cast());
        // SAFETY: the lengths are those of both buffers, and on success the answer has been written.
        unsafe {
            let status = jemalloc::mallctlbymib(
                self.0.as_ptr(),
                N,
                output,
                &mut len,
                input,
                size_of::<usize>(),
            );
            (status == 0).then(|| answer.assume_init())
        }
    }
}

#[cfg(all(test, not(asan), not(miri)))]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::base::allocator::Allocation;

    #[test]
    fn one_pass_packs_scattered_allocations_and_the_next_leaves_them() {
        let all = (0..100_000_u32).map(|number| Box::new([number; 80]));
        let mut kept: Vec<_> = all.collect();
        kept.retain(|it| it[0] % 10 == 0);
        let pages = |kept: &[Box<[u32; 80]>]| {
            let pages = kept.iter().map(|it| it.as_ptr().addr() / 4096);
            pages.collect::<HashSet<_>>().len()
        };
        let before = pages(&kept);
        let mut relocator = Relocator::new().expect("tests run on jemalloc");
        kept.iter_mut().for_each(|it| relocator.boxed(it));
        assert!(pages(&kept) < before / 4, "{} of {before}", pages(&kept));
        relocator.hits = 0;
        kept.iter_mut().for_each(|it| relocator.boxed(it));
        assert!(relocator.hits < 2000, "{}", relocator.hits);
        assert!(
            (0..)
                .step_by(10)
                .zip(kept)
                .all(|(number, it)| *it == [number; 80])
        );
    }

    #[test]
    fn an_arc_has_the_assumed_layout_and_stays_while_it_is_shared() {
        let counter = Allocation::of_this_thread();
        let before = counter.balance();
        let mut text = Arc::new(vec![7; 1024]);
        let allocated = counter.balance().wrapping_sub(before);
        let reply = text.clone();
        // SAFETY: if the assumption holds, the counts are initialized and nobody writes them.
        let counts = unsafe { Arc::as_ptr(&text).cast::<[usize; 2]>().sub(1).read() };
        assert_eq!(counts, [2, 1]);
        let mut relocator = Relocator::moving_everything();
        relocator.unshared(&mut text);
        assert_eq!(relocator.hits, 0);
        drop(reply);
        relocator.unshared(&mut text);
        assert_eq!(relocator.moved_bytes as u64, allocated);
        assert_eq!(Arc::into_inner(text), Some(vec![7; 1024]));
    }
}
