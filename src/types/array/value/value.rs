//! An array as the value of a key: its elements, its insert position, and the state of a snapshot or undo log.
//!
//! During a walk, the first write to an index that the walk has not reached moves the old element aside. Rejected: shared
//! slices that are copied on write, because a script that changes one element would copy thousands.

use super::directory::{Directory, Statistics};
use super::element::Element;
use super::span::{INDEX_MAX, Span};
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::thin::Packed;

/// An estimate of what a preserved element takes, without its string.
const PRESERVED_BYTES: usize = 48;
/// Indexes that one step of a walk merges at most.
const WALK_STEP_MAX: usize = 512;

/// A sparse sequence of strings.
#[derive(Default)]
pub struct Array {
    elements: Directory,
    next: u64,
    walk: Option<Box<Walk>>,
}

struct Walk {
    /// The indexes that it has not reached. Those above the original length are left out.
    ahead: Option<Span>,
    /// The original elements at the changed indexes; `Element::MARKER` where there was none.
    preserved: Directory,
    preserved_bytes: usize,
    /// The original insert position.
    next: u64,
}

impl Walk {
    #[cold]
    fn preserve(&mut self, index: u64, old: Element) {
        let is_ahead = self
            .ahead
            .is_some_and(|span| (span.first..=span.last).contains(&index));
        if is_ahead && self.preserved.get(index).is_none() {
            self.preserved_bytes += PRESERVED_BYTES + old.allocated();
            self.preserved.set(index, old);
        }
    }
}

impl Array {
    fn with_elements(elements: Directory) -> Array {
        Array {
            elements,
            ..Array::default()
        }
    }

    /// The number of elements.
    #[inline]
    pub fn count(&self) -> usize {
        self.elements.count()
    }

    /// The highest index plus one.
    #[inline]
    pub fn length(&self) -> u64 {
        self.elements.last_index().map_or(0, |last| last + 1)
    }

    /// The insert position. It is `INDEX_MAX + 1` if no index is left.
    #[inline]
    pub fn next_index(&self) -> u64 {
        self.next
    }

    /// Sets the insert position.
    #[inline]
    pub fn seek(&mut self, next: u64) {
        self.next = next;
    }

    /// The element at an index.
    #[inline]
    pub fn get(&self, index: u64) -> Option<&Element> {
        self.elements.get(index)
    }

    /// Stores an element; true if the index had none.
    pub fn set(&mut self, index: u64, element: Element) -> bool {
        assert!(index <= INDEX_MAX && element.is_present());
        let old = self.elements.set(index, element);
        let is_new = old.is_none();
        if let Some(walk) = &mut self.walk {
            walk.preserve(index, old.unwrap_or(Element::MARKER));
        }
        is_new
    }

    /// Removes an element; true if there was one.
    pub fn remove(&mut self, index: u64) -> bool {
        let Some(old) = self.elements.take(index) else {
            return false;
        };
        if let Some(walk) = &mut self.walk {
            walk.preserve(index, old);
        }
        true
    }

    /// Removes the elements within `span`. Whole slices are moved to `garbage`, to be freed lazily. It must hold nothing but
    /// what was removed from this array since the last insertion.
    pub fn remove_span(&mut self, span: Span, garbage: &mut Array) {
        match &mut self.walk {
            Some(walk) => self
                .elements
                .remove(span, None, &mut |index, old| walk.preserve(index, old)),
            None => self
                .elements
                .remove(span, Some(&mut garbage.elements), &mut |_, _| {}),
        }
    }

    /// Visits the elements within `span` until `each` returns false. Returns the rest of the span in that case.
    #[inline]
    pub fn visit(&self, span: Span, each: impl FnMut(u64, &Element) -> bool) -> Option<Span> {
        self.elements.visit(span, each)
    }

    /// The `count` indexes before the insert position, newest first. They wrap around from 0 to the highest index.
    pub fn latest(&self, count: u64) -> [Option<Span>; 2] {
        self.spans_before(self.next, count)
    }

    fn spans_before(&self, next: u64, count: u64) -> [Option<Span>; 2] {
        assert!(count <= self.length());
        let before = |end: u64, count: u64| (count > 0).then(|| Span::new(end - 1, end - count));
        [
            before(next, count.min(next)),
            before(self.length(), count.saturating_sub(next)),
        ]
    }

    /// Whether the elements must be renumbered for a ring of `size`: it shrinks, or it grows after it has wrapped around.
    #[inline]
    pub fn needs_resize(&self, size: u64) -> bool {
        let length = self.length();
        size < length || size > length && (1..length).contains(&self.next)
    }

    /// Keeps at most `size` of the latest elements, back to the first gap, and renumbers them from 0. Returns what is left to
    /// free.
    #[cold]
    pub fn resize_ring(&mut self, size: u64) -> Array {
        let length = self.length();
        let next = self.next % length;
        let mut kept = 0;
        for span in self
            .spans_before(next, size.min(length))
            .into_iter()
            .flatten()
        {
            let mut run = 0;
            self.visit(span, |index, _| {
                let is_adjacent = span.first - index == run;
                run += u64::from(is_adjacent);
                is_adjacent
            });
            kept += run;
            if run < span.width() {
                break;
            }
        }
        let mut ring = Directory::default();
        for span in self.spans_before(next, kept).into_iter().rev().flatten() {
            self.elements.remove(span, None, &mut |index, element| {
                if let Some(walk) = &mut self.walk {
                    walk.preserve(index, element.clone());
                }
                ring.set(ring.count() as u64, element);
            });
        }
        let mut garbage = Array::default();
        self.remove_span(Span::ALL, &mut garbage);
        if let Some(walk) = &mut self.walk {
            (0..kept).for_each(|index| walk.preserve(index, Element::MARKER));
        }
        (self.elements, self.next) = (ring, kept);
        garbage
    }

    /// The numbers of slices and of directory blocks.
    pub fn slices_and_blocks(&self) -> (usize, usize) {
        self.elements.slices_and_blocks()
    }

    /// Examines every slice.
    pub fn statistics(&self) -> Statistics {
        self.elements.statistics()
    }

    /// An independent copy.
    pub fn duplicate(&self) -> Array {
        Array {
            next: self.next,
            ..Array::with_elements(self.elements.clone())
        }
    }

    /// Bytes on the heap, estimated from `samples` slices (0: all of them).
    pub fn memory_bytes(&self, samples: usize) -> usize {
        usable_bytes(size_of::<Array>(), 8) + self.elements.allocated(samples)
    }

    /// Frees about `budget` elements; true if none is left. The array cannot be read afterwards.
    pub fn free_incrementally(&mut self, budget: usize) -> bool {
        self.walk
            .as_mut()
            .is_none_or(|walk| walk.preserved.free_some(budget))
            && self.elements.free_some(budget)
    }

    /// Preserves the present content from now on.
    pub fn start_walk(&mut self) {
        assert!(self.walk.is_none(), "one walk runs at a time");
        self.walk = Some(Box::new(Walk {
            ahead: self.elements.last_index().map(|last| Span::new(0, last)),
            preserved: Directory::default(),
            preserved_bytes: 0,
            next: self.next,
        }));
    }

    /// The bytes that a walk has preserved, if one is running.
    pub fn preserved_bytes(&self) -> Option<usize> {
        self.walk.as_ref().map(|walk| walk.preserved_bytes)
    }

    /// Visits about `count` further elements as they were when the walk began, or until `each` returns false. After the last
    /// one it ends the walk and returns true.
    pub fn walk_step(&mut self, count: usize, mut each: impl FnMut(u64, &Element) -> bool) -> bool {
        let Some((ahead, walk)) = self
            .walk
            .as_mut()
            .and_then(|walk| Some((walk.ahead?, walk)))
        else {
            self.walk = None;
            return true;
        };
        let count = count.clamp(1, WALK_STEP_MAX);
        let mut step = ahead;
        step.last = self.elements.nth_index(step, count);
        step.last = walk.preserved.nth_index(step, count);
        let mut indexes = Vec::with_capacity(count);
        for source in [&self.elements, &walk.preserved] {
            source.visit(step, |index, _| {
                indexes.push(index);
                true
            });
        }
        indexes.sort();
        indexes.dedup();
        let stopped = indexes.into_iter().find(|&index| {
            let old = walk.preserved.take(index);
            walk.preserved_bytes -= old
                .as_ref()
                .map_or(0, |old| PRESERVED_BYTES + old.allocated());
            let original = old.as_ref().or_else(|| self.elements.get(index));
            original.is_some_and(|element| *element != Element::MARKER && !each(index, element))
        });
        walk.ahead = ahead.after(stopped.unwrap_or(step.last));
        self.walk.take_if(|walk| walk.ahead.is_none()).is_some()
    }

    /// Ends a walk. Returns what it has preserved, as an array that can only be freed.
    pub fn finish_walk(&mut self) -> Option<Array> {
        let preserved = self.walk.take()?.preserved;
        (preserved.count() > 0).then(|| Array::with_elements(preserved))
    }

    /// Ends a walk that has visited nothing, and restores the content at its beginning.
    pub fn roll_back(&mut self) {
        let Some(mut walk) = self.walk.take() else {
            return;
        };
        if let Some(appended) = Span::ALL.skip(walk.ahead.map_or(0, Span::width)) {
            self.remove_span(appended, &mut Array::default());
        }
        walk.preserved.remove(Span::ALL, None, &mut |index, old| {
            match old == Element::MARKER {
                true => self.remove(index),
                false => self.set(index, old),
            };
        });
        self.next = walk.next;
    }
}

impl Relocate for Array {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        self.elements.relocate(cursor, relocator)
    }
}

impl Packed for Array {}
