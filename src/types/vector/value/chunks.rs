//! An array of fixed-width records in reference-counted chunks. Growth copies at most one chunk. A clone shares all chunks, and a
//! write copies the chunk that it changes.

use std::sync::Arc;

use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// An item of an array that can be defragmented.
pub trait Item: Sized {
    /// Offers the allocations that these items own.
    fn relocate_all(_items: &mut [Self], _relocator: &mut Relocator) {}

    /// `Relocate::relocate` for a list of chunks. It starts at the last, so growth cannot prolong it.
    fn relocate_chunks(
        chunks: &mut Vec<Arc<Vec<Self>>>,
        cursor: &mut Cursor,
        relocator: &mut Relocator,
    ) -> bool {
        let end = cursor.position.map_or(usize::MAX, |it| it as usize);
        for (index, chunk) in chunks.iter_mut().enumerate().take(end).rev() {
            if let Some(items) = relocator.arc(chunk) {
                relocator.vec(items);
                Self::relocate_all(items, relocator);
            }
            if index > 0 && !relocator.has_budget() {
                cursor.position = Some(index as u128);
                return false;
            }
        }
        relocator.vec(chunks);
        true
    }
}

impl Item for u8 {}
impl Item for u32 {}

#[derive(Clone, Debug)]
pub struct Chunks<T> {
    chunks: Vec<Arc<Vec<T>>>,
    /// Items per record.
    width: u32,
    /// Records per chunk. It is no power of two, so that a chunk fills its size class.
    per_chunk: u32,
    /// 2^64 / `per_chunk`, rounded up, which replaces the division.
    reciprocal: u64,
    len: u32,
    copied_bytes: usize,
}

impl<T: Clone + Default> Chunks<T> {
    pub fn new(width: usize, chunk_bytes: usize) -> Self {
        let per_chunk = (chunk_bytes / (width * size_of::<T>())).max(2);
        Chunks {
            chunks: Vec::new(),
            width: width as u32,
            per_chunk: per_chunk as u32,
            reciprocal: u64::MAX / per_chunk as u64 + 1,
            len: 0,
            copied_bytes: 0,
        }
    }

    pub fn len(&self) -> u32 {
        self.len
    }

    #[inline(always)]
    fn locate(&self, at: u32) -> (usize, std::ops::Range<usize>) {
        let chunk = ((u128::from(self.reciprocal) * u128::from(at)) >> 64) as u32;
        let start = ((at - chunk * self.per_chunk) * self.width) as usize;
        (chunk as usize, start..start + self.width as usize)
    }

    #[inline(always)]
    pub fn record(&self, at: u32) -> &[T] {
        let (chunk, items) = self.locate(at);
        &self.chunks[chunk][items]
    }

    /// Appends default records if `at` is beyond the end.
    pub fn record_mut(&mut self, at: u32) -> &mut [T] {
        while self.len <= at {
            self.grow(at);
        }
        let (chunk, items) = self.locate(at);
        &mut self.unshare(chunk)[items]
    }

    fn unshare(&mut self, chunk: usize) -> &mut Vec<T> {
        let chunk = &mut self.chunks[chunk];
        if Arc::strong_count(chunk) > 1 {
            let mut copy = Vec::with_capacity(chunk.capacity());
            copy.extend_from_slice(chunk);
            self.copied_bytes += copy.capacity() * size_of::<T>();
            *chunk = Arc::new(copy);
        }
        Arc::make_mut(chunk)
    }

    /// Appends records up to `last`, or to the end of a chunk. Only the first chunk starts small.
    fn grow(&mut self, last: u32) {
        let last = last.min((self.len + 1).next_multiple_of(self.per_chunk) - 1);
        let (index, items) = self.locate(last);
        let full = (self.per_chunk * self.width) as usize;
        if index == self.chunks.len() {
            self.chunks.push(Arc::default());
        }
        let chunk = self.unshare(index);
        if chunk.capacity() < items.end {
            let wanted = if index == 0 {
                items.end + chunk.len() / 2
            } else {
                full
            };
            chunk.reserve_exact(wanted.min(full) - chunk.len());
        }
        chunk.resize(items.end, T::default());
        self.len = last + 1;
    }

    /// Removes a record, and puts the last one in its place.
    pub fn swap_remove(&mut self, at: u32) {
        self.len -= 1;
        let (index, items) = self.locate(self.len);
        let chunk = self.unshare(index);
        let mut last: Vec<T> = chunk.drain(items).collect();
        if chunk.is_empty() {
            self.chunks.pop();
        } else if index == 0 && chunk.len() < chunk.capacity() / 4 {
            chunk.shrink_to_fit();
        }
        if at < self.len {
            self.record_mut(at).swap_with_slice(&mut last);
        }
    }

    /// Frees a chunk of an array that is not used again; false if none was left.
    pub fn free_chunk(&mut self) -> bool {
        self.chunks.pop().is_some()
    }

    /// Bytes that writes have copied so far.
    pub fn copied_bytes(&self) -> usize {
        self.copied_bytes
    }

    pub fn bytes(&self) -> usize {
        let chunk = self.chunks.first().map_or(0, |it| it.capacity());
        self.chunks.len() * (chunk * size_of::<T>() + CHUNK_OVERHEAD)
    }
}

/// The allocation of a chunk's `Arc`, and the pointer to it.
pub const CHUNK_OVERHEAD: usize = 56;

impl<T: Item> Relocate for Chunks<T> {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        T::relocate_chunks(&mut self.chunks, cursor, relocator)
    }
}

/// For records of one item.
impl<T: Clone + Default> std::ops::Index<u32> for Chunks<T> {
    type Output = T;

    #[inline(always)]
    fn index(&self, at: u32) -> &T {
        &self.record(at)[0]
    }
}

impl<T: Clone + Default> std::ops::IndexMut<u32> for Chunks<T> {
    fn index_mut(&mut self, at: u32) -> &mut T {
        &mut self.record_mut(at)[0]
    }
}
