//! A queue of stream bytes that shares its buffers with their other readers.

use std::collections::VecDeque;

use bytes::Bytes;

/// A FIFO queue of bytes.
#[derive(Debug, Default)]
pub struct ChunkQueue {
    /// None is empty.
    chunks: VecDeque<Bytes>,
    /// Copied bytes that follow the chunks.
    tail: Vec<u8>,
    len: usize,
}

impl ChunkQueue {
    /// The number of bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends a chunk without copying it.
    pub fn push(&mut self, chunk: Bytes) {
        if !chunk.is_empty() {
            self.freeze_tail();
            self.len += chunk.len();
            self.chunks.push_back(chunk);
        }
    }

    /// Appends a copy. Consecutive copies form one chunk.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        self.tail.extend_from_slice(bytes);
    }

    /// The first chunk.
    pub fn front(&mut self) -> Option<&Bytes> {
        self.freeze_tail();
        self.chunks.front()
    }

    /// Removes up to `max` bytes of the first chunk. `None` if that is no bytes.
    pub fn pop(&mut self, max: usize) -> Option<Bytes> {
        let chunk = match self.front()?.len() {
            _ if max == 0 => return None,
            len if len <= max => self.chunks.pop_front()?,
            _ => self.chunks[0].split_to(max),
        };
        self.len -= chunk.len();
        Some(chunk)
    }

    /// Removes up to `count` bytes, as the iterator advances.
    pub fn drain(&mut self, mut count: usize) -> impl Iterator<Item = Bytes> {
        std::iter::from_fn(move || self.pop(count).inspect(|chunk| count -= chunk.len()))
    }

    /// The bytes, in order.
    pub fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let tail = (!self.tail.is_empty()).then_some(&self.tail[..]);
        self.chunks.iter().map(|chunk| &chunk[..]).chain(tail)
    }

    /// The bytes in one buffer, for a reader that changes them.
    pub fn into_vec(self) -> Vec<u8> {
        match self.chunks.is_empty() {
            true => self.tail,
            false => self.slices().collect::<Vec<_>>().concat(),
        }
    }

    fn freeze_tail(&mut self) {
        if !self.tail.is_empty() {
            self.chunks.push_back(std::mem::take(&mut self.tail).into());
        }
    }
}

impl From<Vec<u8>> for ChunkQueue {
    fn from(tail: Vec<u8>) -> Self {
        ChunkQueue {
            chunks: VecDeque::new(),
            len: tail.len(),
            tail,
        }
    }
}
