//! Arrays that are indexed by ID and grow in chunks, so that growth never copies much.

use smallvec::SmallVec;

/// The elements of a chunk. Queries evaluate one chunk of documents at a time.
pub const CHUNK: usize = 4096;

/// An unbounded array. Elements that were never written read as a fill value.
#[derive(Default)]
pub struct Column<T> {
    chunks: Vec<Vec<T>>,
    fill: T,
    allocated: usize,
}

impl<T: Clone> Column<T> {
    pub fn new(fill: T) -> Self {
        Column {
            chunks: Vec::new(),
            fill,
            allocated: 0,
        }
    }

    /// The allocated part of the chunk that contains `id`.
    #[inline]
    pub fn chunk(&self, id: u32) -> &[T] {
        self.chunks
            .get(id as usize / CHUNK)
            .map_or(&[], |chunk| chunk)
    }

    #[inline]
    pub fn get(&self, id: u32) -> &T {
        self.chunk(id)
            .get(id as usize % CHUNK)
            .unwrap_or(&self.fill)
    }

    #[inline]
    pub fn get_mut(&mut self, id: u32) -> &mut T {
        let (chunk, offset) = (id as usize / CHUNK, id as usize % CHUNK);
        if offset >= self.chunk(id).len() {
            self.grow(chunk, offset);
        }
        &mut self.chunks[chunk][offset]
    }

    #[cold]
    fn grow(&mut self, chunk: usize, offset: usize) {
        self.chunks
            .resize_with(self.chunks.len().max(chunk + 1), Vec::new);
        let length = (offset + 1).next_power_of_two().max(4);
        self.allocated += length - self.chunks[chunk].len();
        self.chunks[chunk].resize(length, self.fill.clone());
    }

    /// Whether no element is allocated, so that all read as the fill value.
    pub fn is_unwritten(&self) -> bool {
        self.allocated == 0
    }

    /// Frees the chunk that contains `id`. Its elements read as the fill value again.
    pub fn release_chunk(&mut self, id: u32) {
        if let Some(chunk) = self.chunks.get_mut(id as usize / CHUNK) {
            self.allocated -= std::mem::take(chunk).len();
        }
    }

    /// Excludes what the elements own.
    pub fn heap_bytes(&self) -> usize {
        self.allocated * size_of::<T>() + self.chunks.capacity() * size_of::<Vec<T>>()
    }

    /// Drops elements from the end while `budget` lasts. Returns true when none are left.
    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        while *budget > 0
            && let Some(chunk) = self.chunks.last_mut()
        {
            if !std::mem::needs_drop::<T>() || chunk.pop().is_none() {
                self.chunks.pop();
            }
            *budget -= 1;
        }
        self.chunks.is_empty()
    }
}

/// An array that stores only the elements that are present, so removals return memory in whatever order they come.
#[derive(Default)]
pub struct SparseColumn<T> {
    pages: Column<Page<T>>,
    fill: T,
    allocated: usize,
}

/// The elements of 64 IDs.
#[derive(Clone, Default)]
struct Page<T> {
    present: u64,
    items: Vec<T>,
}

impl<T> Page<T> {
    /// The position of an element, or the position at which to insert it.
    #[inline]
    fn position(&self, id: u32) -> Result<usize, usize> {
        if self.present == u64::MAX {
            return Ok(id as usize % 64);
        }
        let bit = 1 << (id % 64);
        let rank = (self.present & (bit - 1)).count_ones() as usize;
        if self.present & bit != 0 {
            Ok(rank)
        } else {
            Err(rank)
        }
    }
}

impl<T: Clone + Default> SparseColumn<T> {
    /// An absent element reads as the default.
    #[inline]
    pub fn get(&self, id: u32) -> &T {
        let page = self.pages.get(id / 64);
        page.position(id).map_or(&self.fill, |at| &page.items[at])
    }

    #[inline]
    pub fn get_mut(&mut self, id: u32) -> &mut T {
        let page = self.pages.get_mut(id / 64);
        let at = page.position(id).expect("the ID is in use");
        &mut page.items[at]
    }

    pub fn insert(&mut self, id: u32, item: T) {
        let page = self.pages.get_mut(id / 64);
        self.allocated -= page.items.capacity();
        if page.items.len() == page.items.capacity() {
            page.items.reserve_exact(8 - page.items.len() % 8);
        }
        page.items
            .insert(page.position(id).expect_err("the ID is free"), item);
        page.present |= 1 << (id % 64);
        self.allocated += page.items.capacity();
    }

    pub fn remove(&mut self, id: u32) -> T {
        let page = self.pages.get_mut(id / 64);
        self.allocated -= page.items.capacity();
        let item = page
            .items
            .remove(page.position(id).expect("the ID is in use"));
        page.present &= !(1 << (id % 64));
        if page.items.len() <= page.items.capacity() * 3 / 4 {
            page.items.shrink_to_fit();
        }
        self.allocated += page.items.capacity();
        item
    }

    pub fn heap_bytes(&self) -> usize {
        self.pages.heap_bytes() + self.allocated * size_of::<T>()
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        let mut pages = budget.div_ceil(64);
        let done = self.pages.free_some(&mut pages);
        *budget = pages.saturating_mul(64).min(*budget);
        done
    }
}

/// Any number of values for each ID, stored compactly if there is at most one.
pub struct MultiColumn<T> {
    pub first: Column<T>,
    pub rest: Column<Box<[T]>>,
    rest_bytes: usize,
}

impl<T: Copy + PartialEq> MultiColumn<T> {
    /// `absent` must not occur as a value.
    pub fn new(absent: T) -> Self {
        MultiColumn {
            first: Column::new(absent),
            rest: Column::default(),
            rest_bytes: 0,
        }
    }

    #[inline]
    pub fn iter(&self, id: u32) -> impl Iterator<Item = T> {
        let first = Some(*self.first.get(id)).filter(|first| *first != self.first.fill);
        first.into_iter().chain(self.rest.get(id).iter().copied())
    }

    /// Stores `values` and returns the previous ones, or `None` if they are the same.
    pub fn replace(&mut self, id: u32, values: &[T]) -> Option<SmallVec<T, 4>> {
        let old: SmallVec<T, 4> = self.iter(id).collect();
        if old[..] == *values {
            return None;
        }
        *self.first.get_mut(id) = values.first().copied().unwrap_or(self.first.fill);
        if old.len() > 1 || values.len() > 1 {
            let rest = values.get(1..).unwrap_or_default();
            self.rest_bytes += size_of_val(rest);
            self.rest_bytes -= size_of_val(&*std::mem::replace(self.rest.get_mut(id), rest.into()));
        }
        Some(old)
    }

    /// Frees a chunk that has no values.
    pub fn release_chunk(&mut self, id: u32) {
        self.first.release_chunk(id);
        self.rest.release_chunk(id);
    }

    pub fn heap_bytes(&self) -> usize {
        self.first.heap_bytes() + self.rest.heap_bytes() + self.rest_bytes
    }

    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        self.first.free_some(budget) && self.rest.free_some(budget)
    }
}

/// The bytes that a small vector has allocated.
pub fn spilled_bytes<T, const N: usize>(items: &SmallVec<T, N>) -> usize {
    if items.spilled() {
        items.capacity() * size_of::<T>()
    } else {
        0
    }
}
