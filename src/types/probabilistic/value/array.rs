//! A fixed-size byte array that can preserve its old content for a snapshot or a rollback.
//!
//! While it has a journal, the first change to each line of [`LINE`] bytes saves that line. Larger blocks were rejected: probes are
//! scattered, so a few thousand writes would copy the whole array.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use slotwise_foundation::base::relocate::Relocator;
use slotwise_foundation::base::{allocator, sys};

/// The largest array. RDB files store an array as one string, and this is the longest string that the decoder accepts.
pub const ARRAY_BYTES_MAX: u64 = i32::MAX as u64;

/// Bytes that the journal saves together.
const LINE: usize = 64;
/// The memory of a saved line, in a B-tree whose nodes are two thirds full.
const SAVED_LINE_BYTES: usize = (LINE + size_of::<u32>()) * 3 / 2;

/// A value would exceed a size limit, or its memory cannot be allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooLarge;

/// See the module documentation.
#[derive(Debug)]
pub struct Array {
    bytes: Vec<u8>,
    journal: Option<Box<Journal>>,
}

#[derive(Debug, Default)]
struct Journal {
    /// The old content of changed lines, by line number.
    lines: BTreeMap<u32, [u8; LINE]>,
    /// The old content of lines before this one is no longer needed.
    first_needed: usize,
}

impl Journal {
    #[cold]
    fn save(&mut self, bytes: &[u8], line: usize) {
        if line >= self.first_needed {
            self.lines.entry(line as u32).or_insert_with(|| {
                let (mut saved, old) = ([0; LINE], &bytes[line_range(line, bytes.len())]);
                saved[..old.len()].copy_from_slice(old);
                saved
            });
        }
    }
}

/// The bytes of a line in an array of `len` bytes.
fn line_range(line: usize, len: usize) -> Range<usize> {
    line * LINE..len.min((line + 1) * LINE)
}

impl From<Vec<u8>> for Array {
    fn from(bytes: Vec<u8>) -> Self {
        Array {
            bytes,
            journal: None,
        }
    }
}

impl Array {
    /// An array of `count` zeroed cells of `cell_bytes` bytes. Large ones use no physical memory until they are written.
    pub(super) fn zeroed(count: u64, cell_bytes: u64) -> Result<Array, TooLarge> {
        let len = count.checked_mul(cell_bytes);
        let len = len.filter(|len| *len <= ARRAY_BYTES_MAX).ok_or(TooLarge)?;
        let bytes = allocator::try_zeroed(len as usize).ok_or(TooLarge)?;
        Ok(bytes.into())
    }

    /// The current content.
    #[inline]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Overwrites a cell. `at` is a multiple of `N`, so the cell is within one line.
    #[inline]
    pub(super) fn set<const N: usize>(&mut self, at: usize, cell: [u8; N]) {
        const { assert!(LINE.is_multiple_of(N)) };
        if let Some(journal) = &mut self.journal
            && self.bytes[at..at + N] != cell
        {
            journal.save(&self.bytes, at / LINE);
        }
        self.bytes[at..at + N].copy_from_slice(&cell);
    }

    /// Overwrites the bytes from `at` on.
    pub(super) fn write(&mut self, at: usize, data: &[u8]) {
        let end = at + data.len();
        if let Some(journal) = &mut self.journal {
            (at / LINE..end.div_ceil(LINE)).for_each(|line| journal.save(&self.bytes, line));
        }
        self.bytes[at..end].copy_from_slice(data);
    }

    /// Preserves the current content from now on.
    pub(super) fn begin_journal(&mut self) {
        self.journal = Some(Box::default());
    }

    /// Stops preserving the old content. Returns an empty array that owns the saved lines, if there are any.
    pub(super) fn end_journal(&mut self) -> Option<Array> {
        let journal = self.journal.take().filter(|it| !it.lines.is_empty())?;
        Some(Array {
            bytes: Vec::new(),
            journal: Some(journal),
        })
    }

    /// Restores the old content, none of which may have been released, and ends the journal.
    pub(super) fn roll_back(&mut self) {
        for (line, saved) in self.journal.take().into_iter().flat_map(|it| it.lines) {
            let range = line_range(line as usize, self.bytes.len());
            self.bytes[range.clone()].copy_from_slice(&saved[..range.len()]);
        }
    }

    /// A range of the old content, which starts at a line boundary.
    pub(super) fn old_bytes(&self, range: Range<usize>) -> Cow<'_, [u8]> {
        assert!(range.start.is_multiple_of(LINE), "whole lines are read");
        let mut bytes = Cow::from(&self.bytes[range.clone()]);
        let lines = (range.start / LINE) as u32..range.end.div_ceil(LINE) as u32;
        let saved = self
            .journal
            .iter()
            .flat_map(|it| it.lines.range(lines.clone()));
        for (line, old) in saved {
            let within = line_range(*line as usize, range.end);
            let at = within.start - range.start;
            bytes.to_mut()[at..at + within.len()].copy_from_slice(&old[..within.len()]);
        }
        bytes
    }

    /// Releases the old content before `end`, which is a line boundary or at least the array's length.
    pub(super) fn release_old(&mut self, end: usize) {
        if let Some(journal) = &mut self.journal {
            journal.first_needed = end.min(self.bytes.len()).div_ceil(LINE);
            journal.lines = journal.lines.split_off(&(journal.first_needed as u32));
        }
    }

    /// The memory of the saved lines.
    pub(super) fn journal_bytes(&self) -> usize {
        let lines = self.journal.as_ref().map_or(0, |it| it.lines.len());
        lines * SAVED_LINE_BYTES
    }

    /// Frees up to `lines` saved lines, or else up to `bytes` bytes. True if nothing is left.
    pub(super) fn free_some(&mut self, lines: usize, bytes: usize) -> bool {
        if let Some(journal) = &mut self.journal
            && (0..lines).all(|_| journal.lines.pop_last().is_some())
        {
            return false;
        }
        let len = self.bytes.len();
        if len > bytes {
            self.bytes.truncate(len - bytes);
            sys::give_back(&mut self.bytes.spare_capacity_mut()[..bytes]);
        }
        len <= bytes
    }

    pub(super) fn relocate(&mut self, relocator: &mut Relocator) {
        relocator.vec(&mut self.bytes);
    }
}
