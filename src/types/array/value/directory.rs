//! An ordered map from indexes to elements: a sorted vector of *blocks*, each a sorted vector of slices.
//!
//! No block or slice is empty. Without gaps, a lookup computes both positions; otherwise it uses binary search. Rejected: a
//! radix tree, whose memory depends on the indexes, and `BTreeMap`, whose nodes cannot be defragmented.

use std::mem::take;
use std::ops::{ControlFlow, Range};

use smallvec::SmallVec;

use super::element::Element;
use super::slice::{Slice, id_of};
use super::span::Span;
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// The most slices in a block. Tests use few, to reach many blocks.
const BLOCK_SLICES: usize = if cfg!(test) { 4 } else { 128 };
/// Elements of a slice that are measured for each sample of MEMORY USAGE.
const ELEMENTS_PER_SAMPLE: usize = 16;

#[derive(Clone, Default)]
pub(super) struct Directory {
    blocks: SmallVec<Block, 1>,
    elements: usize,
    slices: usize,
}

#[derive(Clone)]
struct Block {
    /// The ID of the first slice.
    first: u64,
    slices: Vec<Slice>,
}

/// The layout of an array, for ARINFO FULL.
#[derive(Debug, Default)]
#[allow(missing_docs)] // each is a count
pub struct Statistics {
    pub dense_slices: usize,
    pub dense_cells: usize,
    pub dense_elements: usize,
    pub sparse_slices: usize,
    pub sparse_cells: usize,
}

impl Block {
    fn new(slices: Vec<Slice>) -> Block {
        Block {
            first: slices[0].id,
            slices,
        }
    }

    #[inline]
    fn find(&self, id: u64) -> Result<usize, usize> {
        let guess = id.wrapping_sub(self.first) as usize;
        match self.slices.get(guess) {
            Some(slice) if slice.id == id => Ok(guess),
            _ => self.slices.binary_search_by_key(&id, |slice| slice.id),
        }
    }

    fn overlapping(&self, span: Span) -> Range<usize> {
        let (Ok(start) | Err(start)) = self.find(id_of(span.low()));
        start
            ..self
                .find(id_of(span.high()))
                .map_or_else(|at| at, |at| at + 1)
    }

    /// Restores the invariants after slices were removed; false if none is left.
    fn settle(&mut self) -> bool {
        let Some(slice) = self.slices.first() else {
            return false;
        };
        self.first = slice.id;
        if self.slices.len() * 2 < self.slices.capacity() {
            self.slices.shrink_to_fit();
        }
        true
    }
}

/// The items in the direction of `span`.
fn directed<T>(items: &[T], span: Span) -> impl Iterator<Item = &T> {
    let mut items = items.iter();
    std::iter::from_fn(move || {
        if span.is_descending() {
            items.next_back()
        } else {
            items.next()
        }
    })
}

impl Directory {
    #[inline]
    pub fn count(&self) -> usize {
        self.elements
    }

    pub fn slices_and_blocks(&self) -> (usize, usize) {
        (self.slices, self.blocks.len())
    }

    #[inline]
    pub fn last_index(&self) -> Option<u64> {
        Some(self.blocks.last()?.slices.last()?.last_index())
    }

    /// The position of the block that has or would get a slice.
    #[inline]
    fn block_of(&self, id: u64) -> usize {
        let guess = id as usize / BLOCK_SLICES;
        match self.blocks.get(guess..) {
            Some([last]) if last.first <= id => guess,
            Some([block, next, ..]) if (block.first..next.first).contains(&id) => guess,
            _ => self
                .blocks
                .partition_point(|block| block.first <= id)
                .saturating_sub(1),
        }
    }

    fn overlapping(&self, span: Span) -> Range<usize> {
        self.block_of(id_of(span.low()))
            ..self.blocks.len().min(self.block_of(id_of(span.high())) + 1)
    }

    #[inline]
    pub fn get(&self, index: u64) -> Option<&Element> {
        let block = self.blocks.get(self.block_of(id_of(index)))?;
        block.slices[block.find(id_of(index)).ok()?].get(index)
    }

    /// Returns the element that it replaces.
    #[inline]
    pub fn set(&mut self, index: u64, element: Element) -> Option<Element> {
        let at = self.block_of(id_of(index));
        if let Some(block) = self.blocks.get_mut(at)
            && let Ok(position) = block.find(id_of(index))
        {
            let old = block.slices[position].set(index, element);
            self.elements += usize::from(old.is_none());
            return old;
        }
        self.insert_slice(Slice::new(index, element));
        None
    }

    #[inline(never)]
    fn insert_slice(&mut self, slice: Slice) {
        self.elements += slice.count();
        self.slices += 1;
        let at = self.block_of(slice.id);
        let is_last = at + 1 == self.blocks.len();
        let Some(block) = self.blocks.get_mut(at) else {
            return self.blocks.push(Block::new(vec![slice]));
        };
        let position = block.find(slice.id).expect_err("the slice is new");
        if is_last && position == BLOCK_SLICES {
            return self.blocks.push(Block::new(vec![slice]));
        }
        let len = block.slices.len();
        if len == block.slices.capacity() {
            block
                .slices
                .reserve_exact((len.next_power_of_two() / 4).max(1));
        }
        block.first = block.first.min(slice.id);
        block.slices.insert(position, slice);
        if len == BLOCK_SLICES {
            let upper = block.slices.split_off(BLOCK_SLICES / 2);
            block.slices.shrink_to_fit();
            self.blocks.insert(at + 1, Block::new(upper));
        }
    }

    /// Removes the elements within `span`. Whole slices go to `detached` if that is given, and all else to `removed`.
    pub fn remove(
        &mut self,
        span: Span,
        mut detached: Option<&mut Directory>,
        removed: &mut dyn FnMut(u64, Element),
    ) {
        // Only the first and the last block can keep slices, so the emptied ones are adjacent.
        let mut emptied: Option<Range<usize>> = None;
        for at in self.overlapping(span) {
            let block = &mut self.blocks[at];
            let (range, detaches) = (block.overlapping(span), detached.is_some());
            let extracted = block.slices.extract_if(range, |slice| {
                self.elements -= slice.count();
                if detaches && slice.is_within(span) {
                    return true;
                }
                slice.remove(span, &mut *removed);
                self.elements += slice.count();
                slice.count() == 0
            });
            for slice in extracted {
                self.slices -= 1;
                if let Some(detached) = detached.as_mut().filter(|_| slice.count() > 0) {
                    detached.insert_slice(slice);
                }
            }
            if !block.settle() {
                emptied.get_or_insert(at..at).end += 1;
            }
        }
        if let Some(range) = emptied {
            let mut blocks = self.blocks.drain(range);
            assert!(blocks.all(|block| block.slices.is_empty()));
            drop(blocks);
            if self.blocks.len() * 4 < self.blocks.capacity() {
                self.blocks.shrink_to_fit();
            }
        }
    }

    /// Removes one element.
    #[inline]
    pub fn take(&mut self, index: u64) -> Option<Element> {
        let at = self.block_of(id_of(index));
        let block = self.blocks.get_mut(at)?;
        let position = block.find(id_of(index)).ok()?;
        let slice = &mut block.slices[position];
        slice.get(index)?;
        let (span, mut taken) = (Span::new(index, index), None);
        if slice.count() > 1 {
            slice.remove(span, |_, element| taken = Some(element));
            self.elements -= 1;
        } else {
            self.remove(span, None, &mut |_, element| taken = Some(element));
        }
        taken
    }

    /// Visits the elements within `span` until `each` returns false. Returns the rest of the span in that case.
    #[inline]
    pub fn visit(&self, span: Span, mut each: impl FnMut(u64, &Element) -> bool) -> Option<Span> {
        for block in directed(&self.blocks[self.overlapping(span)], span) {
            for slice in directed(&block.slices[block.overlapping(span)], span) {
                if let ControlFlow::Break(index) = slice.visit(span, &mut each) {
                    return span.after(index);
                }
            }
        }
        None
    }

    /// The index of the `n`th element within `span`, counted from 1, or the end of the span if it has fewer.
    pub fn nth_index(&self, span: Span, mut n: usize) -> u64 {
        let rest = self.visit(span, |_, _| {
            n -= 1;
            n > 0
        });
        rest.map_or(span.last, |rest| rest.first - 1)
    }

    fn all_slices(&self) -> impl Iterator<Item = &Slice> {
        self.blocks.iter().flat_map(|block| &block.slices)
    }

    pub fn statistics(&self) -> Statistics {
        let mut sums = Statistics::default();
        for slice in self.all_slices() {
            if slice.is_dense() {
                sums.dense_slices += 1;
                sums.dense_cells += slice.capacity();
                sums.dense_elements += slice.count();
            } else {
                sums.sparse_slices += 1;
                sums.sparse_cells += slice.capacity();
            }
        }
        sums
    }

    /// Bytes on the heap, estimated from `samples` slices (0: all of them).
    pub fn allocated(&self, samples: usize) -> usize {
        let samples = if samples == 0 { usize::MAX } else { samples };
        let scaled = |bytes: usize, total: usize| {
            (bytes as u128 * total as u128 / total.clamp(1, samples) as u128) as usize
        };
        let slices = self.all_slices().take(samples);
        let slices =
            slices.map(|slice| slice.allocated(samples.saturating_mul(ELEMENTS_PER_SAMPLE)));
        let blocks = self.blocks.iter().take(samples);
        let blocks =
            blocks.map(|block| usable_bytes(block.slices.capacity() * size_of::<Slice>(), 8));
        let own = match self.blocks.spilled() {
            true => usable_bytes(self.blocks.capacity() * size_of::<Block>(), 8),
            false => 0,
        };
        own + scaled(blocks.sum(), self.blocks.len()) + scaled(slices.sum(), self.slices)
    }

    /// Frees about `budget` elements; true if none is left. The map cannot be read afterwards.
    pub fn free_some(&mut self, budget: usize) -> bool {
        let mut budget = budget.max(1);
        while let Some(block) = self.blocks.last_mut() {
            while block
                .slices
                .pop_if(|slice| slice.free_some(&mut budget))
                .is_some()
            {}
            if !block.slices.is_empty() {
                return false;
            }
            self.blocks.pop();
        }
        true
    }
}

impl Relocate for Directory {
    /// The cursor is a slice's ID and a cell. Slices are visited in descending order, so appending cannot prolong the pass.
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        if cursor.is_start() {
            cursor.part = self.slices; // bounds the pass if the array grows downwards
            if self.blocks.spilled() {
                let mut blocks = take(&mut self.blocks).into_vec();
                relocator.vec(&mut blocks);
                self.blocks = SmallVec::from_vec(blocks);
            }
        }
        let resumed = cursor.position.map_or(u64::MAX, |id| id as u64);
        let blocks = self.block_of(resumed) + 1;
        for block in self.blocks.iter_mut().take(blocks).rev() {
            for slice in block
                .slices
                .iter_mut()
                .rev()
                .filter(|slice| slice.id <= resumed)
            {
                if slice.id != resumed {
                    let Some(left) = cursor.part.checked_sub(1) else {
                        return true;
                    };
                    (cursor.part, cursor.item) = (left, 0);
                }
                if let Some(cell) = slice.relocate(cursor.item, relocator) {
                    (cursor.position, cursor.item) = (Some(slice.id.into()), cell);
                    return false;
                }
            }
            relocator.vec(&mut block.slices);
        }
        true
    }
}
