//! The last bytes of the stream: what replicas are sent, and what replicas that connect again may still ask for.
//!
//! Bytes are numbered as PSYNC numbers them: the first byte of a history has the number 1. They lie in reference-counted
//! chunks, which the sends to all replicas share. A long chunk is the very buffer that a data core has filled; short writes are
//! copied together. A slow replica keeps more chunks alive than the configured size, which its output buffer limit bounds.

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};

use super::ChunkQueue;
use slotwise_foundation::structures::entry::class_size;
use slotwise_store::effect::{CHUNK_MAX, SHARED_MIN};

/// The allocation in which `Bytes` keeps a reference count.
const REFERENCE_COUNT_BYTES: usize = 32;
/// Bytes freed at a time: a replica that has caught up leaves thousands of chunks, which take milliseconds.
const TRIMMED_MAX: u64 = 1 << 20;
/// The most bytes of a replica's applied writes that are copied at a time. Copying hundreds of megabytes would keep the control core
/// from answering heartbeats.
const COPIED_MAX: usize = 8 << 20;

#[derive(Debug)]
struct Chunk {
    /// The number of its first byte.
    from: u64,
    bytes: Bytes,
    /// The memory that it accounts for.
    memory: usize,
}

/// See the head of the file.
#[derive(Debug)]
pub struct Backlog {
    chunks: VecDeque<Chunk>,
    /// The sum of the chunks' `memory`.
    chunk_memory: usize,
    /// Copied bytes that follow the chunks. Several chunks may be split off one buffer.
    tail: BytesMut,
    /// Bytes that have been copied in or out.
    #[cfg(any(test, debug_assertions))]
    pub copied: usize,
    /// Number of the next byte to come.
    next: u64,
    /// Number of the first byte held.
    first: u64,
}

impl Backlog {
    /// An empty backlog, whose next byte has the number `next`.
    pub fn new(next: u64) -> Self {
        Backlog {
            chunks: VecDeque::new(),
            chunk_memory: 0,
            tail: BytesMut::new(),
            #[cfg(any(test, debug_assertions))]
            copied: 0,
            next,
            first: next,
        }
    }

    /// The same bytes with numbers higher by `offset`.
    pub fn behind(mut self, offset: u64) -> Self {
        self.chunks
            .iter_mut()
            .for_each(|chunk| chunk.from += offset);
        self.next += offset;
        self.first += offset;
        self
    }

    /// The number of the first byte held.
    pub fn first(&self) -> u64 {
        self.first
    }

    /// The number of the next byte to come.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// Bytes held: `repl_backlog_histlen`.
    pub fn len(&self) -> u64 {
        self.next - self.first
    }

    /// Bytes of memory it takes.
    pub fn memory(&self) -> usize {
        let index = self.chunks.capacity() * size_of::<Chunk>();
        self.chunk_memory + self.tail.capacity() + index
    }

    /// Appends a copy of `bytes`.
    pub fn append(&mut self, mut bytes: &[u8]) {
        self.count_copy(bytes.len());
        while !bytes.is_empty() {
            if self.tail.len() == self.tail.capacity() {
                self.freeze_tail();
                self.tail = BytesMut::with_capacity(CHUNK_MAX);
            }
            let (now, later) =
                bytes.split_at(bytes.len().min(self.tail.capacity() - self.tail.len()));
            self.tail.extend_from_slice(now);
            self.next += now.len() as u64;
            bytes = later;
        }
    }

    /// Appends a chunk of a segment, without copying it unless it is short.
    pub fn append_chunk(&mut self, chunk: Vec<u8>) {
        if chunk.len() < SHARED_MIN {
            return self.append(&chunk);
        }
        self.freeze_tail();
        self.next += chunk.len() as u64;
        let memory = class_size(chunk.capacity()) + REFERENCE_COUNT_BYTES;
        self.push(chunk.into(), memory);
    }

    /// Appends the writes that a replica has applied. They lie in its input buffers, which can be much larger than the writes.
    ///
    /// The last [`COPIED_MAX`] bytes are copied, and earlier ones are shared. So a backlog of the usual size keeps no input buffer.
    pub fn append_applied(&mut self, mut applied: ChunkQueue) {
        let shared_bytes = applied.len().saturating_sub(COPIED_MAX);
        for chunk in applied.drain(shared_bytes) {
            self.freeze_tail();
            self.next += chunk.len() as u64;
            let memory = chunk.len() + REFERENCE_COUNT_BYTES;
            self.push(chunk, memory);
        }
        for bytes in applied.slices() {
            self.append(bytes);
        }
    }

    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            let (memory, bytes) = (self.tail.len(), self.tail.split().freeze());
            self.push(bytes, memory);
        }
    }

    /// Adds the chunk that ends before byte `next`.
    fn push(&mut self, bytes: Bytes, memory: usize) {
        let from = self.next - bytes.len() as u64;
        self.chunk_memory += memory;
        self.chunks.push_back(Chunk {
            from,
            bytes,
            memory,
        });
    }

    fn count_copy(&mut self, _bytes: usize) {
        #[cfg(any(test, debug_assertions))]
        {
            self.copied += _bytes;
        }
    }

    /// Frees old bytes beyond `size`, except from byte `needed` on, the first one that a replica has yet to be sent.
    /// True when there is more to free than is done at once.
    pub fn trim(&mut self, size: u64, needed: Option<u64>) -> bool {
        let keep = self.next.saturating_sub(size).max(self.first);
        let keep = needed.map_or(keep, |needed| keep.min(needed.max(self.first)));
        let (start, mut has_more) = (self.first, false);
        while let Some(chunk) = self.chunks.front()
            && chunk.from + chunk.bytes.len() as u64 <= keep
        {
            has_more = self.first - start >= TRIMMED_MAX;
            if has_more {
                break;
            }
            self.first += chunk.bytes.len() as u64;
            self.chunk_memory -= chunk.memory;
            self.chunks.pop_front();
        }
        if self.chunks.capacity() > 8 * self.chunks.len().max(8) {
            self.chunks.shrink_to(2 * self.chunks.len());
        }
        has_more
    }

    /// Whether bytes from number `from` on are held, or `from` is the next byte to come.
    pub fn holds(&self, from: u64) -> bool {
        (self.first..=self.next).contains(&from)
    }

    /// Appends up to `max` bytes from number `from` on, which must be held, to `into`. Returns how many.
    pub fn read(&mut self, from: u64, max: usize, into: &mut ChunkQueue) -> usize {
        assert!(
            self.holds(from),
            "replicas that lag too far are closed first"
        );
        let (end, mut copied) = (self.next.min(from.saturating_add(max as u64)), 0);
        // The requested part of a buffer that begins with byte `start`.
        let range = |start: u64, len: usize| {
            from.saturating_sub(start) as usize..len.min(end.saturating_sub(start) as usize)
        };
        if range(self.next - self.tail.len() as u64, self.tail.len()).len() >= SHARED_MIN {
            self.freeze_tail();
        }
        let first = self
            .chunks
            .partition_point(|chunk| chunk.from + chunk.bytes.len() as u64 <= from);
        for chunk in self
            .chunks
            .range(first..)
            .take_while(|chunk| chunk.from < end)
        {
            let range = range(chunk.from, chunk.bytes.len());
            if range.len() >= SHARED_MIN {
                into.push(chunk.bytes.slice(range));
            } else {
                copied += range.len();
                into.extend_from_slice(&chunk.bytes[range]);
            }
        }
        let rest = &self.tail[range(self.next - self.tail.len() as u64, self.tail.len())];
        into.extend_from_slice(rest);
        self.count_copy(copied + rest.len());
        (end - from) as usize
    }

    /// All bytes from number `from` on.
    #[cfg(any(test, debug_assertions))]
    pub fn copy_from(&mut self, from: u64) -> Vec<u8> {
        let mut queue = ChunkQueue::default();
        self.read(from, usize::MAX, &mut queue);
        queue.into_vec()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(from: u64, count: usize) -> Vec<u8> {
        (from..).take(count).map(|n| (n * 7 % 251) as u8).collect()
    }

    #[test]
    fn bytes_are_found_by_their_numbers_across_blocks() {
        let mut backlog = Backlog::new(101);
        for step in [1, 10, CHUNK_MAX, 3 * CHUNK_MAX + 5, 100] {
            backlog.append(&bytes(backlog.next(), step));
        }
        assert_eq!(backlog.len(), (4 * CHUNK_MAX + 116) as u64);
        for from in [
            101,
            102,
            101 + CHUNK_MAX as u64,
            backlog.next() - 1,
            backlog.next(),
        ] {
            for max in [0, 1, 1000, 10 * CHUNK_MAX] {
                let mut got = ChunkQueue::default();
                let count = backlog.read(from, max, &mut got);
                let expected = max.min((backlog.next() - from) as usize);
                assert_eq!(
                    (count, got.into_vec()),
                    (expected, bytes(from, expected)),
                    "{from} {max}"
                );
            }
        }
        assert!(!backlog.holds(100) && !backlog.holds(backlog.next() + 1));
    }

    #[test]
    fn of_a_large_applied_write_only_the_end_is_copied_and_kept() {
        for length in [100, COPIED_MAX, COPIED_MAX + 1, 3 * COPIED_MAX] {
            let mut backlog = Backlog::new(1);
            backlog.append(&bytes(1, 10));
            let mut applied = ChunkQueue::default();
            applied.push(bytes(11, length - 50).into());
            applied.push(bytes(11 + length as u64 - 50, 50).into());
            backlog.append_applied(applied);
            assert_eq!(backlog.copied, 10 + length.min(COPIED_MAX));
            let mut read = ChunkQueue::default();
            backlog.read(1, usize::MAX, &mut read);
            assert!(read.into_vec() == bytes(1, 10 + length));
            while backlog.trim(1 << 20, None) {}
            assert!(backlog.memory() < 2 << 20);
        }
    }

    #[test]
    fn any_mix_of_copied_and_shared_chunks_reads_back_and_takes_bounded_memory() {
        const SIZE: u64 = 256 * 1024;
        let mut random = slotwise_foundation::base::random::Random::new(1);
        for longest in [100, 2 * SHARED_MIN, CHUNK_MAX] {
            let mut backlog = Backlog::new(1);
            while backlog.next() < 4 * SIZE {
                let chunk = bytes(backlog.next(), 1 + random.below(longest as u64) as usize);
                backlog.append_chunk(chunk);
                backlog.trim(SIZE, None);
                let from = backlog.next() - random.below(backlog.len().min(4 * longest as u64));
                let mut queue = ChunkQueue::default();
                let count = backlog.read(from, random.below(20_000) as usize, &mut queue);
                assert_eq!(queue.into_vec(), bytes(from, count));
                assert!((backlog.len()..SIZE * 4 / 3).contains(&(backlog.memory() as u64)));
            }
        }
    }

    #[test]
    fn replicas_share_the_buffers() {
        let mut backlog = Backlog::new(1);
        backlog.append_chunk(bytes(1, 5000));
        (0..100).for_each(|_| backlog.append(&[0; 30]));
        let queues = [(); 2].map(|()| {
            let mut queue = ChunkQueue::default();
            assert_eq!(backlog.read(1, usize::MAX, &mut queue), 8000);
            queue
        });
        let addresses = |at: usize| queues[at].slices().map(<[u8]>::as_ptr);
        assert!(addresses(0).eq(addresses(1)));
    }

    #[test]
    fn what_nobody_needs_goes_beyond_the_size_and_what_somebody_needs_stays() {
        let mut backlog = Backlog::new(1);
        backlog.append(&bytes(1, 10 * CHUNK_MAX + 1));
        backlog.trim(2 * CHUNK_MAX as u64, Some(5 * CHUNK_MAX as u64 + 3));
        assert_eq!(backlog.first(), 5 * CHUNK_MAX as u64 + 1);
        backlog.trim(2 * CHUNK_MAX as u64, None);
        assert_eq!(backlog.first(), 8 * CHUNK_MAX as u64 + 1);
        assert!(backlog.len() >= 2 * CHUNK_MAX as u64);
        let got = backlog.copy_from(backlog.first());
        assert_eq!(got, bytes(backlog.first(), got.len()));
        // A size of nothing keeps what the last block holds.
        backlog.trim(0, None);
        assert_eq!(backlog.first(), 10 * CHUNK_MAX as u64 + 1);
        let last = bytes(backlog.first(), 1);
        let mut moved = backlog.behind(1000);
        let got = moved.copy_from(moved.first());
        assert_eq!((moved.first(), got), (10 * CHUNK_MAX as u64 + 1001, last));
    }
}
