//! The registered buffer ring: where the kernel puts what multishot receives bring.
//!
//! A buffer belongs to a connection only between its completion and the end of the loop turn's parse, so few buffers
//! serve many connections and an idle one holds none. The ring starts small, which keeps the buffers in the cache, and
//! doubles when the kernel reports that it ran dry (ENOBUFS) with many connections to serve. It does not grow for a few
//! connections that send a lot: buffers are never freed, and that input can wait in its socket.
//!
//! The kernel fills the buffers in the order of the ring, which is kept the same as their order in memory. So a request that is
//! longer than a buffer usually lies in adjacent ones, and can be parsed in place.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc_zeroed, handle_alloc_error};
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

use io_uring::{IoUring, types};

use slotwise_foundation::base::allocator::discard_pages;
use slotwise_foundation::base::sys::page_bytes;

use super::completion::Received;

/// Bytes in a buffer: a pipeline of a hundred small commands fits.
pub const BUFFER_BYTES: usize = 16 * 1024;
/// The most bytes of adjacent buffers that are handed out together. Larger requests have to pass the checks for incomplete input,
/// which make them take turns while memory is short.
pub const JOINED_BYTES_MAX: usize = 128 * 1024;
/// Buffers at start: one megabyte, about what stays in a core's own cache.
const BUFFERS_START: u16 = 64;
/// Buffers at most: a burst past it ends in ENOBUFS and a re-armed receive, never in an error.
const BUFFERS_MAX: u16 = 1024;
/// The same for a small ring, whose entries then fit into one page.
const SMALL_BUFFERS_MAX: u16 = 256;
/// The ring grows only while it has fewer buffers than this for each connection with input.
const BUFFERS_PER_CONNECTION: usize = 4;
/// The only buffer group of a ring.
pub const GROUP: u16 = 0;

/// The buffers and the ring that tells the kernel of them.
pub struct Buffers {
    entries: NonNull<types::BufRingEntry>,
    /// The number of entries, a power of two.
    capacity: u16,
    memory: Vec<NonNull<u8>>,
    tail: u16,
    /// Buffers between `received` and `provide`.
    in_use: usize,
    /// An estimate of the connections with input since the last `publish`: each one's last receive is short, or finds no buffer.
    connections: usize,
    /// A receive has filled its buffer since the last `restore_order`.
    has_filled_one: bool,
}

// SAFETY: the pointers are to memory this value owns; it may move to the thread that drives the ring.
unsafe impl Send for Buffers {}

/// The kernel refuses a ring that is not page aligned, and pins its whole pages.
fn entries_layout(capacity: u16) -> Layout {
    let bytes = usize::from(capacity) * size_of::<types::BufRingEntry>();
    let layout = Layout::from_size_align(bytes, page_bytes()).expect("a few pages");
    layout.pad_to_align()
}

fn buffers_layout(count: u16) -> Layout {
    Layout::from_size_align(usize::from(count) * BUFFER_BYTES, page_bytes())
        .expect("a few megabytes")
}

impl Buffers {
    /// Registers the ring with `uring` and fills it.
    pub fn register(uring: &IoUring, is_small: bool) -> io::Result<Self> {
        let capacity = if is_small {
            SMALL_BUFFERS_MAX
        } else {
            BUFFERS_MAX
        };
        // SAFETY: the layout is not empty; zeroed memory is what the kernel expects of a new ring.
        let entries = unsafe { alloc_zeroed(entries_layout(capacity)) };
        let Some(entries) = NonNull::new(entries.cast()) else {
            handle_alloc_error(entries_layout(capacity));
        };
        // SAFETY: the memory is page aligned, as large as announced, and never freed while the process lives: the
        // kernel may write to it until the ring is gone, and rings live as long as their core.
        unsafe {
            uring.submitter().register_buf_ring_with_flags(
                entries.as_ptr() as u64,
                capacity,
                GROUP,
                0,
            )?;
        }
        let mut buffers = Buffers {
            entries,
            capacity,
            memory: Vec::new(),
            tail: 0,
            in_use: 0,
            connections: 0,
            has_filled_one: false,
        };
        buffers.add(BUFFERS_START);
        buffers.publish();
        Ok(buffers)
    }

    /// A receive found no buffer: provides as many again, up to the maximum, if many connections have input.
    pub fn grow(&mut self) {
        self.connections += 1;
        if self.connections * BUFFERS_PER_CONNECTION > self.memory.len() {
            let have = self.memory.len() as u16;
            self.add(have.min(self.capacity - have));
        }
    }

    /// Number of buffers.
    pub fn count(&self) -> usize {
        self.memory.len()
    }

    /// Returns the pages of all buffers to the kernel. False if some are in use.
    ///
    /// # Safety
    /// Each buffer that the kernel has filled must have been passed to `received`.
    pub unsafe fn release(&mut self) -> bool {
        if self.in_use > 0 {
            return false;
        }
        // Buffers are allocated in multiples of this number.
        for run in self.memory.chunks(BUFFERS_START.into()) {
            // SAFETY: the run is contiguous, and none of its buffers holds input.
            unsafe { discard_pages(run[0], run.len() * BUFFER_BYTES) };
        }
        true
    }

    fn add(&mut self, count: u16) {
        if count == 0 {
            return;
        }
        // SAFETY: the layout is not empty.
        let Some(first) = NonNull::new(unsafe { alloc_zeroed(buffers_layout(count)) }) else {
            return; // no memory for more: the ring stays as it is
        };
        for i in 0..usize::from(count) {
            // SAFETY: the allocation holds `count` buffers.
            self.memory.push(unsafe { first.add(i * BUFFER_BYTES) });
            self.provide_id(self.memory.len() as u16 - 1);
        }
    }

    /// The first `length` bytes of a buffer that a completion named. The kernel names a buffer once each time it is
    /// provided, so the result is the only view of it.
    #[inline]
    pub fn received(&mut self, id: u16, length: usize) -> Received {
        assert!(length <= BUFFER_BYTES, "the kernel fills a buffer at most");
        self.connections += usize::from(length < BUFFER_BYTES);
        self.has_filled_one |= length == BUFFER_BYTES;
        self.in_use += 1;
        let at = self.memory[usize::from(id)];
        // SAFETY: buffers are never freed, and the kernel writes to this one only after `provide` has taken this value.
        unsafe { Received::new(at, length as u32, id) }
    }

    /// Appends `next` to `first` if its bytes follow directly in memory. Otherwise it returns `next`.
    #[inline]
    pub fn join(&self, first: &mut Received, next: Received) -> Option<Received> {
        let is_adjacent = first.len() == usize::from(next.id.wrapping_sub(first.id)) * BUFFER_BYTES
            && !next.id.is_multiple_of(BUFFERS_START); // such a buffer may begin another allocation
        if !is_adjacent || next.is_empty() || first.len() + next.len() > JOINED_BYTES_MAX {
            return Some(next);
        }
        // SAFETY: `first` fills all buffers up to that of `next`, and consecutive IDs within a run are adjacent in memory.
        unsafe { first.join(next) };
        None
    }

    /// Gives the buffers of a receive back to the kernel; it learns of them with the next `publish`.
    #[inline]
    pub fn provide(&mut self, received: Received) {
        let count = received.len().div_ceil(BUFFER_BYTES).max(1);
        self.in_use -= count;
        for id in received.id..received.id + count as u16 {
            self.provide_id(id);
        }
    }

    /// Whether long requests are arriving, and no buffer is in use.
    #[inline]
    pub fn should_restore_order(&self) -> bool {
        self.has_filled_one && self.in_use == 0
    }

    /// Makes the kernel continue with the first buffer, which is likely to be in the cache, and take the others in their order in memory.
    ///
    /// # Safety
    /// The kernel is not using the ring, and each buffer that it has filled has been passed to `received` and then to `provide`.
    pub unsafe fn restore_order(&mut self) {
        let count = self.memory.len() as u16;
        self.tail = self.tail.wrapping_sub(count);
        (0..count).for_each(|id| self.provide_id(id));
        self.has_filled_one = false;
    }

    #[inline]
    fn provide_id(&mut self, id: u16) {
        let place = usize::from(self.tail & (self.capacity - 1));
        // SAFETY: `place` is below the number of entries, and the kernel reads an entry only after the tail has passed
        // it, which `publish` does.
        unsafe {
            let entry = &mut *self.entries.as_ptr().add(place);
            entry.set_addr(self.memory[usize::from(id)].as_ptr() as u64);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(id);
        }
        self.tail = self.tail.wrapping_add(1);
    }

    /// Lets the kernel see the buffers given back.
    #[inline]
    pub fn publish(&mut self) {
        self.connections = 0;
        // SAFETY: the tail lies within the first entry (its reserved field) and is aligned for a 16-bit atomic; the
        // release order makes the entries visible before it.
        unsafe {
            let tail = types::BufRingEntry::tail(self.entries.as_ptr()).cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }
}
