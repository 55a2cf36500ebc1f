//! The memory that all processes of a simulation map at the same address: a heap, the kernel in it, and one futex per thread.
//!
//! The heap is the global allocator of the driver and of the preloaded library, so the kernel can use ordinary collections.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::UnsafeCell;
use std::os::fd::{BorrowedFd, RawFd};
use std::sync::OnceLock;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicPtr, AtomicU32};

use crate::Kernel;

const ADDRESS: usize = 0x2000_0000_0000;
const BYTES: usize = 1 << 30;
const THREADS_MAX: usize = 1 << 16;

/// The start of the mapping. Its initial state is all zeros.
#[repr(C)]
struct Header {
    /// Null while the kernel is borrowed.
    kernel: AtomicPtr<Kernel>,
    is_heap_locked: AtomicBool,
    heap: UnsafeCell<Heap>,
    permits: [AtomicU32; THREADS_MAX],
}

struct Heap {
    used: usize,
    /// A linked list of free blocks for each power of two.
    free: [*mut u8; 64],
}

static MEMORY: OnceLock<RawFd> = OnceLock::new();

fn map(fd: RawFd) -> RawFd {
    let access = libc::PROT_READ | libc::PROT_WRITE;
    let flags = libc::MAP_SHARED | libc::MAP_FIXED_NOREPLACE;
    // SAFETY: no existing mapping is replaced.
    if unsafe { libc::mmap(ADDRESS as _, BYTES, access, flags, fd, 0) } as usize != ADDRESS {
        std::process::abort(); // a panic would allocate
    }
    fd
}

/// Maps the driver's memory. Must precede the first allocation.
pub fn attach(fd: RawFd) {
    MEMORY.get_or_init(|| map(fd));
}

/// The descriptor of the shared memory, which the first call creates.
pub fn memory() -> BorrowedFd<'static> {
    // SAFETY: the name is a C string, and the descriptor is never closed.
    unsafe {
        BorrowedFd::borrow_raw(*MEMORY.get_or_init(|| {
            let fd = libc::memfd_create(c"simulation".as_ptr(), libc::MFD_CLOEXEC);
            libc::ftruncate(fd, BYTES as _);
            map(fd)
        }))
    }
}

fn header() -> &'static Header {
    memory();
    // SAFETY: the address is mapped for the life of the process.
    unsafe { &*(ADDRESS as *const Header) }
}

pub fn install(kernel: Kernel) {
    header()
        .kernel
        .store(Box::into_raw(Box::new(kernel)), Release);
}

/// Borrows the kernel. `action` must neither switch threads nor borrow it again.
pub fn with<T>(action: impl FnOnce(&mut Kernel) -> T) -> T {
    let slot = &header().kernel;
    let kernel = slot.swap(std::ptr::null_mut(), Acquire);
    // SAFETY: taking the pointer out of its slot makes this the only reference.
    let result = action(unsafe { kernel.as_mut() }.expect("the kernel is already borrowed"));
    slot.store(kernel, Release);
    result
}

/// The futex on which a thread waits until it may run.
pub fn permit(thread: usize) -> &'static AtomicU32 {
    &header().permits[thread]
}

/// A real system call, which the preloaded library does not see. Returns a negative `errno` on failure.
///
/// # Safety
/// The arguments must be valid for the call.
pub unsafe fn real_syscall(number: i64, args: [usize; 6]) -> isize {
    let result;
    // SAFETY: this is the x86-64 calling convention; the caller vouches for the arguments.
    unsafe {
        std::arch::asm!(
            "syscall", inlateout("rax") number as isize => result,
            in("rdi") args[0], in("rsi") args[1], in("rdx") args[2], in("r10") args[3], in("r8") args[4], in("r9") args[5],
            out("rcx") _, out("r11") _, options(nostack),
        );
    }
    result
}

struct Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Locks the heap, and passes it with the size class of `layout`.
fn with_heap<T>(layout: Layout, action: impl FnOnce(&mut Heap, usize) -> T) -> T {
    let header = header();
    while header
        .is_heap_locked
        .compare_exchange(false, true, Acquire, Relaxed)
        .is_err()
    {
        std::thread::yield_now();
    }
    let class = layout
        .pad_to_align()
        .size()
        .max(16)
        .next_power_of_two()
        .ilog2();
    // SAFETY: the lock is held.
    let result = action(unsafe { &mut *header.heap.get() }, class as usize);
    header.is_heap_locked.store(false, Release);
    result
}

// SAFETY: blocks are disjoint, and aligned to their size, which covers the layout.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        with_heap(layout, |heap, class| {
            let block = heap.free[class];
            if !block.is_null() {
                // SAFETY: a free block starts with the address of the next.
                heap.free[class] = unsafe { *block.cast() };
                return block;
            }
            let start = heap
                .used
                .max(size_of::<Header>())
                .next_multiple_of(1 << class);
            heap.used = start + (1 << class);
            if heap.used > BYTES {
                return std::ptr::null_mut();
            }
            (ADDRESS + start) as *mut u8
        })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        with_heap(layout, |heap, class| {
            // SAFETY: the block is unused and can hold a pointer.
            unsafe { *block.cast() = heap.free[class] };
            heap.free[class] = block;
        });
    }
}
