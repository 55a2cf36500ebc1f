//! The elements of 4,096 consecutive indexes, in one allocation of *cells*.
//!
//! ```text
//!   dense:   [ a cell for each offset from `start` on ]
//!   sparse:  [ `listed` cells in the order of their offsets | these offsets, five in each integer ]
//! ```
//!
//! In both layouts a cell may be empty, so a removal moves nothing until most are.

use std::mem::{replace, take};
use std::ops::{ControlFlow, Range};

use smallvec::SmallVec;

use super::element::{Content, Element};
use super::span::Span;
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::relocate::Relocator;

const OFFSET_BITS: usize = 12;
/// The indexes of one slice.
pub const SLICE_SIZE: usize = 1 << OFFSET_BITS;
const OFFSETS_PER_CELL: usize = 5;
/// The most elements of a sparse slice. An insertion rewrites all of them.
const SPARSE_MAX: usize = 32;

type Entries = SmallVec<(usize, Element), SPARSE_MAX>;

#[derive(Clone)]
pub(super) struct Slice {
    /// The index divided by [`SLICE_SIZE`].
    pub id: u64,
    cells: Box<[Element]>,
    count: u16,
    /// The position after the last cell that has an element.
    end: u16,
    /// The offset of the first cell, if dense.
    start: u16,
    /// The number of offsets if sparse, otherwise zero.
    listed: u16,
}

/// The slice of an index.
#[inline]
pub(super) fn id_of(index: u64) -> u64 {
    index >> OFFSET_BITS
}

#[inline]
fn offset_of(index: u64) -> usize {
    index as usize % SLICE_SIZE
}

/// The bytes of the dense slices that elements at these indexes need, even in an empty array.
pub fn dense_bytes(indexes: &[u64]) -> usize {
    let mut indexes = indexes.to_vec();
    indexes.sort_unstable();
    indexes.dedup();
    let slices = indexes.chunk_by(|a, b| id_of(*a) == id_of(*b));
    let spans = slices
        .filter(|it| it.len() > SPARSE_MAX)
        .map(|it| it[it.len() - 1] - it[0]);
    spans.sum::<u64>() as usize * size_of::<Element>()
}

fn empty_cells(count: usize) -> Box<[Element]> {
    (0..count).map(|_| Element::default()).collect()
}

impl Slice {
    pub fn new(index: u64, element: Element) -> Slice {
        Slice {
            id: id_of(index),
            cells: Box::new([element]),
            count: 1,
            end: 1,
            start: offset_of(index) as u16,
            listed: 0,
        }
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.count.into()
    }

    #[inline]
    pub fn is_dense(&self) -> bool {
        self.listed == 0
    }

    /// The cells for elements.
    pub fn capacity(&self) -> usize {
        if self.is_dense() {
            self.cells.len()
        } else {
            self.listed.into()
        }
    }

    #[inline]
    pub fn last_index(&self) -> u64 {
        self.index_at(usize::from(self.end) - 1)
    }

    #[inline]
    fn index_at(&self, position: usize) -> u64 {
        self.id << OFFSET_BITS | self.offset_at(position) as u64
    }

    #[inline]
    fn offset_at(&self, position: usize) -> usize {
        if self.is_dense() {
            return usize::from(self.start) + position;
        }
        let cell = &self.cells[usize::from(self.listed) + position / OFFSETS_PER_CELL];
        let Content::Integer(offsets) = cell.content() else {
            unreachable!("offsets are stored in integers")
        };
        offset_of(offsets as u64 >> (position % OFFSETS_PER_CELL * OFFSET_BITS))
    }

    /// The number of cells with a lower offset.
    fn rank(&self, offset: usize) -> usize {
        if self.is_dense() {
            return offset
                .saturating_sub(self.start.into())
                .min(self.cells.len());
        }
        let (mut low, mut high) = (0, usize::from(self.listed));
        while low < high {
            let middle = low.midpoint(high);
            match self.offset_at(middle) < offset {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        low
    }

    #[inline]
    fn position(&self, offset: usize) -> Option<usize> {
        if self.is_dense() {
            return Some(offset.wrapping_sub(self.start.into()))
                .filter(|at| *at < self.cells.len());
        }
        Some(self.rank(offset))
            .filter(|at| *at < self.listed.into() && self.offset_at(*at) == offset)
    }

    /// The used cells within `span`, which overlaps the slice.
    #[inline]
    fn positions(&self, span: Span) -> Range<usize> {
        let mut range = 0..usize::from(self.end);
        if id_of(span.high()) == self.id {
            range.end = range.end.min(self.rank(offset_of(span.high()) + 1));
        }
        if id_of(span.low()) == self.id {
            range.start = range.end.min(self.rank(offset_of(span.low())));
        }
        range
    }

    /// Whether all elements are within `span`, which overlaps the slice.
    pub fn is_within(&self, span: Span) -> bool {
        self.positions(span).len() == usize::from(self.end)
    }

    #[inline]
    pub fn get(&self, index: u64) -> Option<&Element> {
        Some(&self.cells[self.position(offset_of(index))?]).filter(|cell| cell.is_present())
    }

    /// Returns the element that it replaces.
    #[inline]
    pub fn set(&mut self, index: u64, element: Element) -> Option<Element> {
        let offset = offset_of(index);
        let position = self
            .position(offset)
            .unwrap_or_else(|| self.add_cell(offset));
        let old = replace(&mut self.cells[position], element);
        if old.is_present() {
            return Some(old);
        }
        self.count += 1;
        self.end = self.end.max(position as u16 + 1);
        None
    }

    #[inline(never)]
    fn add_cell(&mut self, offset: usize) -> usize {
        let is_adjacent = offset == usize::from(self.start) + self.count();
        if self.is_dense() && (is_adjacent || self.count() >= SPARSE_MAX) {
            self.widen(offset);
        } else {
            let mut entries = self.take_entries();
            let at = entries.partition_point(|(other, _)| *other < offset);
            entries.insert(at, (offset, Element::default()));
            self.rebuild(entries);
        }
        self.position(offset).expect("the cell has been added")
    }

    /// Extends a dense slice to `offset`. Its size at least doubles, except for one step that saves memory in small arrays.
    fn widen(&mut self, offset: usize) {
        let old_start = usize::from(self.start);
        let low = old_start.min(offset);
        let high = (old_start + self.cells.len()).max(offset + 1);
        let size = match high - low {
            ..=4 => 4,
            9..=10 => 10,
            width => width.next_power_of_two(),
        };
        let start = match offset < old_start {
            true => high.saturating_sub(size),
            false => low.min(SLICE_SIZE - size),
        };
        let mut old = replace(&mut self.cells, empty_cells(size));
        self.cells[old_start - start..][..old.len()].swap_with_slice(&mut old);
        self.end += (old_start - start) as u16;
        self.start = start as u16;
    }

    fn take_entries(&mut self) -> Entries {
        let mut entries = Entries::new();
        for position in 0..self.end.into() {
            if self.cells[position].is_present() {
                entries.push((self.offset_at(position), take(&mut self.cells[position])));
            }
        }
        entries
    }

    /// Stores sorted entries in the smaller layout.
    fn rebuild(&mut self, mut entries: Entries) {
        let (count, start) = (entries.len(), entries[0].0);
        let width = entries[count - 1].0 - start + 1;
        let sparse_cells = count + count.div_ceil(OFFSETS_PER_CELL);
        if count > SPARSE_MAX || width <= sparse_cells {
            self.cells = empty_cells(width);
            for (offset, element) in &mut entries {
                self.cells[*offset - start] = take(element);
            }
            (self.start, self.end, self.listed) = (start as u16, width as u16, 0);
            return;
        }
        let mut cells = Vec::with_capacity(sparse_cells);
        cells.extend(entries.iter_mut().map(|(_, element)| take(element)));
        cells.extend(entries.chunks(OFFSETS_PER_CELL).map(|chunk| {
            let offsets = chunk.iter().map(|(offset, _)| *offset as i64);
            Element::from_integer(offsets.rfold(0, |word, offset| word << OFFSET_BITS | offset))
        }));
        (self.cells, self.end, self.listed) = (cells.into(), count as u16, count as u16);
    }

    /// Passes the elements within `span` to `removed`. The slice may be empty afterwards.
    #[inline]
    pub fn remove(&mut self, span: Span, mut removed: impl FnMut(u64, Element)) {
        for position in self.positions(span) {
            let element = take(&mut self.cells[position]);
            if element.is_present() {
                self.count -= 1;
                removed(self.index_at(position), element);
            }
        }
        if self.count == 0 {
            return;
        }
        while !self.cells[usize::from(self.end) - 1].is_present() {
            self.end -= 1;
        }
        if self.count() <= SPARSE_MAX / 2 && self.count() * 4 < self.capacity() {
            let entries = self.take_entries();
            self.rebuild(entries);
        }
    }

    /// Visits the elements within `span` until `each` returns false, and breaks with that index.
    #[inline]
    pub fn visit(
        &self,
        span: Span,
        each: &mut impl FnMut(u64, &Element) -> bool,
    ) -> ControlFlow<u64> {
        let positions = self.positions(span);
        // One loop for both directions, so that `each` is inlined.
        let (mut position, step) = match span.is_descending() {
            true => (positions.end.wrapping_sub(1), -1),
            false => (positions.start, 1),
        };
        for _ in positions {
            let cell = &self.cells[position];
            if cell.is_present() && !each(self.index_at(position), cell) {
                return ControlFlow::Break(self.index_at(position));
            }
            position = position.wrapping_add_signed(step);
        }
        ControlFlow::Continue(())
    }

    /// Bytes on the heap, estimated from about `samples` elements.
    pub fn allocated(&self, samples: usize) -> usize {
        let elements = self.cells[..self.end.into()]
            .iter()
            .filter(|cell| cell.is_present());
        let sampled: usize = elements.take(samples).map(Element::allocated).sum();
        usable_bytes(size_of_val(&*self.cells), 8)
            + sampled * self.count() / samples.min(self.count())
    }

    /// Frees cells from the end while there is budget; true if none is left. The slice cannot be read afterwards.
    pub fn free_some(&mut self, budget: &mut usize) -> bool {
        while self.end > 0 && *budget > 0 {
            self.end -= 1;
            *budget -= usize::from(take(&mut self.cells[usize::from(self.end)]).is_present());
        }
        self.end == 0
    }

    /// Defragments from cell `from` on. Returns where to continue if the budget is spent.
    pub fn relocate(&mut self, from: usize, relocator: &mut Relocator) -> Option<usize> {
        /// Cells that are examined for one unit of the budget.
        const CELLS_PER_UNIT: usize = 16;
        if from == 0 {
            relocator.slice(&mut self.cells);
        }
        for position in from..self.end.into() {
            self.cells[position].relocate(relocator);
            relocator.spend(usize::from(position.is_multiple_of(CELLS_PER_UNIT)));
            if !relocator.has_budget() {
                return Some(position + 1);
            }
        }
        None
    }
}
