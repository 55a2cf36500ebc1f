//! Where the epoll ring receives to: bytes of many connections lie one behind the other, so that what a turn brings
//! takes few cache lines and the next turn finds them in the cache.
//!
//! A chunk begins anew when everything in it has been given back, which is the case at the end of nearly every turn.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, handle_alloc_error};
use std::ptr::NonNull;

use slotwise_foundation::base::allocator::{Uncounted, discard_pages};

use super::completion::Received;

/// Bytes of a chunk.
pub const CHUNK_BYTES: usize = 256 * 1024;
/// Room for a receive at least: a pipeline of a hundred small commands fits.
const ROOM_MIN: usize = 16 * 1024;
/// Room for a receive at most: others have their turn, and what is copied on is still in the cache.
const ROOM_MAX: usize = 64 * 1024;
/// What lies in a chunk begins at a cache line of its own.
const LINE: usize = 64;

struct Chunk {
    memory: NonNull<u8>,
    used: usize,
    /// How many that lie in it have not been given back.
    lent: u32,
}

/// The memory of one ring.
pub struct Arena {
    chunks: Vec<Chunk>,
    /// The chunk that is filled now.
    current: u16,
    /// Other empty ones.
    empty: Vec<u16>,
    /// The chunks after the first. Like that one they must not displace keys.
    added: Uncounted,
}

// SAFETY: the pointers are to memory that this value owns alone.
unsafe impl Send for Arena {}

impl Arena {
    /// One chunk, whose pages the kernel provides when they are written to.
    pub fn new() -> Self {
        Arena {
            chunks: vec![Chunk::new()],
            current: 0,
            empty: Vec::new(),
            added: Uncounted::default(),
        }
    }

    /// Where the next bytes may be put, and how many.
    #[inline]
    pub fn room(&mut self) -> (*mut u8, usize) {
        let mut used = self.chunks[usize::from(self.current)].used;
        if used + ROOM_MIN > CHUNK_BYTES {
            self.next_chunk();
            used = 0;
        }
        let memory = self.chunks[usize::from(self.current)].memory;
        // SAFETY: a chunk has more bytes than are used.
        let at = unsafe { memory.add(used) };
        (at.as_ptr(), (CHUNK_BYTES - used).min(ROOM_MAX))
    }

    #[cold]
    fn next_chunk(&mut self) {
        self.current = self.empty.pop().unwrap_or_else(|| {
            self.added.set(self.chunks.len() * CHUNK_BYTES);
            self.chunks.push(Chunk::new());
            u16::try_from(self.chunks.len() - 1).expect("a turn receives less than gigabytes")
        });
    }

    /// So many bytes have been put where `room` said.
    #[inline]
    pub fn filled(&mut self, length: usize) -> Received {
        let chunk = &mut self.chunks[usize::from(self.current)];
        assert!(
            chunk.used + length <= CHUNK_BYTES,
            "no more comes than there is room for"
        );
        // SAFETY: the bytes lie within the chunk and have been written. Nothing is received to that place again before the
        // result has been given back.
        let received = unsafe {
            let at = chunk.memory.add(chunk.used);
            Received::new(at, length as u32, self.current)
        };
        chunk.used = (chunk.used + length).next_multiple_of(LINE);
        chunk.lent += 1;
        received
    }

    /// Frees all chunks but one, and returns its pages to the kernel. False if some are in use.
    pub fn release(&mut self) -> bool {
        if self.chunks.iter().any(|chunk| chunk.lent > 0) {
            return false;
        }
        self.chunks.truncate(1);
        self.added.set(0);
        (self.current, self.empty) = (0, Vec::new());
        // SAFETY: the chunk has this size, and nothing refers to its content.
        unsafe { discard_pages(self.chunks[0].memory, CHUNK_BYTES) };
        true
    }

    /// Takes the memory back.
    #[inline]
    pub fn give_back(&mut self, received: Received) {
        let chunk = &mut self.chunks[usize::from(received.id)];
        chunk.lent -= 1;
        if chunk.lent == 0 {
            chunk.used = 0;
            if received.id != self.current {
                self.empty.push(received.id);
            }
        }
    }
}

impl Chunk {
    fn new() -> Self {
        let layout = Layout::from_size_align(CHUNK_BYTES, 4096).expect("some pages");
        // SAFETY: the layout is not empty.
        let Some(memory) = NonNull::new(unsafe { alloc(layout) }) else {
            handle_alloc_error(layout);
        };
        Chunk {
            memory,
            used: 0,
            lent: 0,
        }
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        if self.lent > 0 {
            return; // somebody may still read: it happens where the process ends
        }
        let layout = Layout::from_size_align(CHUNK_BYTES, 4096).expect("some pages");
        // SAFETY: allocated with this layout, and nobody has anything of it.
        unsafe { std::alloc::dealloc(self.memory.as_ptr(), layout) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(arena: &mut Arena, byte: u8, length: usize) -> Received {
        let (at, room) = arena.room();
        assert!(room >= length);
        // SAFETY: there is room.
        unsafe { at.write_bytes(byte, length) };
        arena.filled(length)
    }

    #[test]
    fn bytes_stay_until_they_are_given_back_and_their_place_is_used_again() {
        let mut arena = Arena::new();
        let first = put(&mut arena, 1, 100);
        let place = first.as_ptr();
        let others: Vec<Received> = (0..40).map(|n| put(&mut arena, n, ROOM_MIN)).collect();
        assert!(arena.chunks.len() > 1, "they need another chunk");
        assert!(
            others
                .iter()
                .zip(0..)
                .all(|(one, n)| one.iter().all(|&byte| byte == n))
        );
        assert!(first.iter().all(|&byte| byte == 1));
        let chunks = arena.chunks.len();
        others.into_iter().for_each(|one| arena.give_back(one));
        arena.give_back(first);
        for n in 0..200 {
            let one = put(&mut arena, n, ROOM_MIN);
            arena.give_back(one);
        }
        assert_eq!(arena.chunks.len(), chunks, "nothing more is allocated");
        let all: Vec<Received> = (0..40).map(|n| put(&mut arena, n, ROOM_MIN)).collect();
        assert!(all.iter().any(|one| one.as_ptr() == place));
    }
}
