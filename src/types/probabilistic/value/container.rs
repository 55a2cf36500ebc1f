//! The container that all probabilistic types share: a small [`State`] and a stack of large arrays.
//!
//! A walk preserves the value as it was when the walk began, for a snapshot or a rollback. It clones the state, starts a journal
//! in each array, and keeps the arrays that are removed.

use std::borrow::Cow;
use std::ops::Range;

use smallvec::SmallVec;

use super::array::{Array, TooLarge};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::table::prefetch;
use slotwise_foundation::structures::thin::Packed;

/// The largest total size of a value's arrays.
const TOTAL_BYTES_MAX: u64 = 16 << 30;
/// The largest chunk of SCANDUMP, as in Redis.
const CHUNK_BYTES_MAX: usize = 16 << 20;
/// Freeing this many bytes costs about as much as freeing one small allocation.
const BYTES_PER_ELEMENT: usize = 4096;
/// The largest array that is prefetched whole. A default Bloom filter has 144 bytes.
const PREFETCH_BYTES_MAX: usize = 256;

/// Everything in a value except its arrays.
pub trait State: Clone + Send + 'static {
    /// The bytes that it owns on the heap, estimated from `samples` items (0: all of them).
    fn heap_bytes(&self, _samples: usize) -> usize {
        0
    }

    /// The number of items with allocations of their own.
    fn items(&self) -> usize {
        0
    }

    /// Frees up to `budget` of these items. True if none is left.
    fn free_some(&mut self, _budget: usize) -> bool {
        true
    }

    /// As [`Relocate::relocate`], from the item `next` on.
    fn relocate(&mut self, _next: &mut usize, _relocator: &mut Relocator) -> bool {
        true
    }
}

/// A value of a probabilistic type.
#[derive(Debug)]
pub struct Sketch<S> {
    pub(super) state: S,
    /// Most values have one array, which is then reached without another cache miss.
    pub(super) arrays: SmallVec<Array, 1>,
    walk: Option<Box<Walk<S>>>,
}

#[derive(Debug)]
struct Walk<S> {
    state: S,
    /// The number of original arrays that are still at the bottom of the stack.
    remaining: usize,
    /// The other original arrays, in the order of their removal.
    removed: Vec<Array>,
    position: Position,
}

/// How far a value has been serialized. The default is the start.
#[derive(Clone, Copy, Debug, Default)]
pub struct Position {
    /// A part of the encoding, as the type numbers them.
    pub part: usize,
    /// The number of complete arrays.
    pub array: usize,
    /// The complete bytes of the next array.
    pub offset: usize,
}

/// A value to serialize: the current one, or the one that a walk preserves.
pub struct View<'a, S> {
    sketch: &'a Sketch<S>,
    walk: Option<&'a Walk<S>>,
}

/// Why LOADCHUNK cannot store a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkError {
    /// It starts outside the arrays.
    Offset,
    /// It extends beyond the end of its array.
    Length,
}

impl<'a, S> View<'a, S> {
    /// The state.
    pub fn state(&self) -> &'a S {
        self.walk.map_or(&self.sketch.state, |walk| &walk.state)
    }

    /// The number of arrays.
    pub fn arrays(&self) -> usize {
        let original = |walk: &Walk<S>| walk.remaining + walk.removed.len();
        self.walk.map_or(self.sketch.arrays.len(), original)
    }

    fn array(&self, index: usize) -> &'a Array {
        match self.walk {
            Some(walk) if index >= walk.remaining => &walk.removed[self.arrays() - 1 - index],
            _ => &self.sketch.arrays[index],
        }
    }

    /// The length of an array in bytes.
    pub fn array_len(&self, index: usize) -> usize {
        self.array(index).bytes().len()
    }

    /// A range of an array, which starts at a multiple of 64.
    pub fn bytes(&self, index: usize, range: Range<usize>) -> Cow<'a, [u8]> {
        match self.walk {
            Some(_) => self.array(index).old_bytes(range),
            None => self.array(index).bytes()[range].into(),
        }
    }
}

impl<S: State> Sketch<S> {
    pub(super) fn with_arrays(state: S, arrays: impl IntoIterator<Item = Array>) -> Self {
        Sketch {
            state,
            arrays: arrays.into_iter().collect(),
            walk: None,
        }
    }

    /// A value with zeroed arrays of these lengths.
    pub(super) fn zeroed(state: S, lengths: &[u64]) -> Result<Self, TooLarge> {
        let total = lengths
            .iter()
            .try_fold(0, |sum: u64, len| sum.checked_add(*len));
        total.filter(|it| *it <= TOTAL_BYTES_MAX).ok_or(TooLarge)?;
        let arrays = lengths.iter().map(|len| Array::zeroed(*len, 1));
        Ok(Sketch {
            state,
            arrays: arrays.collect::<Result<_, _>>()?,
            walk: None,
        })
    }

    /// Everything except the arrays.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// The arrays.
    pub fn arrays(&self) -> &[Array] {
        &self.arrays
    }

    /// Prefetches the state and the handles of the arrays, without reading them.
    #[inline]
    pub fn prefetch_header(&self) {
        prefetch_range(std::ptr::from_ref(self).cast(), size_of::<Self>());
    }

    /// Prefetches the newest array, if it is small. This reads the header.
    #[inline]
    pub fn prefetch_array(&self) {
        let newest = self.arrays.last().map(Array::bytes);
        if let Some(bytes) = newest.filter(|it| it.len() <= PREFETCH_BYTES_MAX) {
            prefetch_range(bytes.as_ptr(), bytes.len());
        }
    }

    /// The total length of the arrays.
    pub fn array_bytes(&self) -> usize {
        self.arrays.iter().map(|it| it.bytes().len()).sum()
    }

    /// Adds a zeroed array of `len` bytes, if all arrays together fit the budget.
    pub(super) fn push_zeroed(&mut self, len: u64, budget: Budget) -> Result<(), TooLarge> {
        if len.saturating_add(self.array_bytes() as u64) > TOTAL_BYTES_MAX.min(budget.left() as u64)
        {
            return Err(TooLarge);
        }
        self.arrays.push(Array::zeroed(len, 1)?);
        Ok(())
    }

    /// Removes the last array.
    pub(super) fn pop_array(&mut self) {
        let array = self.arrays.pop();
        if let Some(walk) = &mut self.walk
            && self.arrays.len() < walk.remaining
        {
            walk.remaining -= 1;
            walk.removed.extend(array);
        }
    }

    /// Finds an offset into the concatenated arrays: the array's index, and the offset within it.
    fn locate(&self, mut offset: u64) -> Option<(usize, usize)> {
        for (index, array) in self.arrays.iter().enumerate() {
            match offset.checked_sub(array.bytes().len() as u64) {
                Some(rest) => offset = rest,
                None => return Some((index, offset as usize)),
            }
        }
        None
    }

    /// The chunk of SCANDUMP at an offset into the concatenated arrays. It never spans two arrays.
    pub fn chunk(&self, offset: u64) -> Option<&[u8]> {
        let (index, at) = self.locate(offset)?;
        self.arrays[index].bytes()[at..]
            .chunks(CHUNK_BYTES_MAX)
            .next()
    }

    /// Stores such a chunk.
    pub fn load_chunk(&mut self, offset: u64, chunk: &[u8]) -> Result<(), ChunkError> {
        let (index, at) = self.locate(offset).ok_or(ChunkError::Offset)?;
        if chunk.len() > self.arrays[index].bytes().len() - at {
            return Err(ChunkError::Length);
        }
        self.arrays[index].write(at, chunk);
        Ok(())
    }

    /// An independent copy of the current value.
    pub fn duplicate(&self) -> Self {
        let arrays = self.arrays.iter().map(|it| it.bytes().to_vec().into());
        Sketch::with_arrays(self.state.clone(), arrays)
    }

    /// The memory of the value, with the state estimated from `samples` items (0: all of them).
    pub fn memory_bytes(&self, samples: usize) -> usize {
        let handles = usize::from(self.arrays.spilled()) * self.arrays.capacity();
        size_of::<Self>()
            + handles * size_of::<Array>()
            + self.array_bytes()
            + self.state.heap_bytes(samples)
    }

    /// The cost of freeing the value, in small allocations.
    pub fn free_cost(&self) -> usize {
        let bytes = self
            .arrays
            .iter()
            .map(|it| it.bytes().len() + it.journal_bytes());
        1 + self.state.items() + bytes.map(|it| 1 + it / BYTES_PER_ELEMENT).sum::<usize>()
    }

    /// Does about `budget` of that work, and leaves the value unusable. True if dropping the rest is cheap.
    pub fn free_incrementally(&mut self, mut budget: usize) -> bool {
        budget = budget.max(1);
        while let Some(array) = self.arrays.last_mut() {
            let cost = 1 + (array.bytes().len() + array.journal_bytes()) / BYTES_PER_ELEMENT;
            if budget == 0 || !array.free_some(budget, budget.saturating_mul(BYTES_PER_ELEMENT)) {
                return false;
            }
            self.arrays.pop();
            budget = budget.saturating_sub(cost);
        }
        self.state.free_some(budget)
    }

    /// The current value, to serialize.
    pub fn view(&self) -> View<'_, S> {
        View {
            sketch: self,
            walk: None,
        }
    }

    /// Preserves the current value until [`Sketch::finish_walk`] or [`Sketch::roll_back`].
    pub fn start_walk(&mut self) {
        self.arrays.iter_mut().for_each(Array::begin_journal);
        self.walk = Some(Box::new(Walk {
            state: self.state.clone(),
            remaining: self.arrays.len(),
            removed: Vec::new(),
            position: Position::default(),
        }));
    }

    /// Whether a walk is running.
    pub fn has_walk(&self) -> bool {
        self.walk.is_some()
    }

    /// Lets `serialize` advance through the preserved value, and releases what it has passed.
    pub fn advance_walk<R>(
        &mut self,
        serialize: impl FnOnce(View<'_, S>, &mut Position) -> R,
    ) -> R {
        let walk = self.walk.as_deref().expect("a walk is running");
        let (from, mut to) = (walk.position, walk.position);
        let remaining = walk.remaining;
        let view = View {
            sketch: self,
            walk: Some(walk),
        };
        let result = serialize(view, &mut to);
        for index in from.array..remaining.min(to.array + 1) {
            let end = if index < to.array {
                usize::MAX
            } else {
                to.offset
            };
            self.arrays[index].release_old(end);
        }
        self.walk.as_mut().expect("a walk is running").position = to;
        result
    }

    /// The bytes that writes have made the walk keep.
    pub fn preserved_bytes(&self) -> usize {
        let removed = self.walk.iter().flat_map(|walk| &walk.removed);
        let removed = removed.map(|it| it.bytes().len() + it.journal_bytes());
        removed
            .chain(self.arrays.iter().map(Array::journal_bytes))
            .sum()
    }

    /// Ends the walk. Returns an unusable value that owns what the walk kept, to be freed incrementally.
    pub fn finish_walk(&mut self) -> Option<Self> {
        let walk = self.walk.take()?;
        let journals = self.arrays.iter_mut().filter_map(Array::end_journal);
        Some(Sketch::with_arrays(
            walk.state,
            journals.chain(walk.removed),
        ))
    }

    /// Restores the preserved value and ends the walk, which must not have advanced.
    pub fn roll_back(&mut self) {
        let Some(walk) = self.walk.take() else {
            return;
        };
        self.state = walk.state;
        self.arrays.truncate(walk.remaining);
        self.arrays.extend(walk.removed.into_iter().rev());
        self.arrays.iter_mut().for_each(Array::roll_back);
    }
}

#[inline]
fn prefetch_range(start: *const u8, len: usize) {
    for offset in (0..len).step_by(64) {
        prefetch(start.wrapping_add(offset));
    }
    prefetch(start.wrapping_add(len.saturating_sub(1)));
}

/// Offers the buffer of a small vector, if it is on the heap.
pub(super) fn relocate_spilled<T>(vec: &mut SmallVec<T, 1>, relocator: &mut Relocator) {
    if vec.spilled() {
        let mut buffer = std::mem::replace(vec, SmallVec::new()).into_vec();
        relocator.vec(&mut buffer);
        *vec = SmallVec::from_vec(buffer);
    }
}

impl<S: State> Relocate for Sketch<S> {
    /// Part 0 is the arrays, and part 1 the state.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.is_start() {
            relocate_spilled(&mut self.arrays, relocator);
        }
        if cursor.part == 0 {
            while let Some(array) = self.arrays.get_mut(cursor.item) {
                array.relocate(relocator);
                cursor.item += 1;
                if !relocator.has_budget() {
                    return false;
                }
            }
            (cursor.part, cursor.item) = (1, 0);
        }
        self.state.relocate(&mut cursor.item, relocator)
    }
}

/// Reads the little-endian fields of a SCANDUMP header.
pub(super) struct HeaderReader<'a>(pub(super) &'a [u8]);

impl HeaderReader<'_> {
    /// The next field, of `N` bytes.
    pub(super) fn next<const N: usize>(&mut self) -> Option<u64> {
        let (field, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        let mut word = [0; 8];
        word[..N].copy_from_slice(field);
        Some(u64::from_le_bytes(word))
    }
}

impl<S> Packed for Sketch<S> {}
