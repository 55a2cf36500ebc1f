//! Posting lists: the documents that contain a term, in ID order.
//!
//! An entry has four bytes: the low half of the document ID, and a 16-bit payload. The entries of a block share the high half.
//! Delta coding would halve the size, but fixed widths allow binary search, updates in place, and loops without decoding.

use smallvec::SmallVec;

use super::column::spilled_bytes;
use crate::DocId;
use slotwise_foundation::base::relocate::Relocator;
use slotwise_foundation::structures::table::prefetch_all;

const BLOCK_MAX: usize = 512;
const ENTRIES_PER_CACHE_LINE: usize = 16;

#[derive(Clone, Copy)]
pub struct Entry {
    pub low: u16,
    pub payload: u16,
}

#[derive(Clone)]
struct Block {
    last: DocId,
    /// Never empty.
    entries: SmallVec<Entry, 4>,
}

impl Block {
    #[inline]
    fn id(&self, at: usize) -> DocId {
        self.last & !0xffff | DocId::from(self.entries[at].low)
    }

    fn can_hold(&self, id: DocId) -> bool {
        self.last >> 16 == id >> 16
    }

    /// Like `rank`, when the result is at least `at`. Blocks are rarely cached, so stepping forward beats a binary search.
    #[inline]
    fn rank_from(&self, mut at: usize, id: DocId) -> usize {
        if id > self.last || !self.can_hold(id) {
            return self.rank(id);
        }
        let (entries, is_below) = (&self.entries[..], |entry: &Entry| entry.low < id as u16);
        while entries
            .get(at + ENTRIES_PER_CACHE_LINE)
            .is_some_and(is_below)
        {
            at += ENTRIES_PER_CACHE_LINE;
        }
        at + entries[at..entries.len().min(at + ENTRIES_PER_CACHE_LINE)].partition_point(is_below)
    }

    /// The number of entries below `id`.
    #[inline]
    fn rank(&self, id: DocId) -> usize {
        if id > self.last {
            self.entries.len()
        } else if self.can_hold(id) {
            self.entries.partition_point(|entry| entry.low < id as u16)
        } else {
            0
        }
    }
}

/// Methods that allocate or free adjust their argument `bytes`.
#[derive(Clone, Default)]
pub struct Postings {
    blocks: SmallVec<Block, 1>,
    len: u32,
}

impl Postings {
    pub fn len(&self) -> usize {
        self.len as usize
    }

    /// The first block that ends at or after `id`.
    fn block_of(&self, id: DocId) -> usize {
        match self.blocks.last() {
            Some(block) if block.last < id => self.blocks.len(),
            _ => self.blocks.partition_point(|block| block.last < id),
        }
    }

    fn find(&self, id: DocId) -> Option<(usize, usize)> {
        let number = self.block_of(id);
        let block = self.blocks.get(number)?;
        let at = block.rank(id);
        (block.id(at) == id).then_some((number, at))
    }

    pub fn get(&self, id: DocId) -> Option<u16> {
        self.find(id)
            .map(|(block, at)| self.blocks[block].entries[at].payload)
    }

    pub fn prefetch_last_block(&self) {
        prefetch_all(&self.blocks[self.blocks.len().saturating_sub(1)..]);
    }

    pub fn prefetch_entries(&self, id: DocId) {
        match (self.blocks.get(self.block_of(id)), self.blocks.last()) {
            (Some(block), _) => prefetch_all(&block.entries),
            (None, Some(last)) => prefetch_all(&last.entries[last.entries.len() - 1..]),
            (None, None) => {}
        }
    }

    /// Adds a document, or changes its payload. Returns whether it was added.
    pub fn set(&mut self, id: DocId, payload: u16, bytes: &mut usize) -> bool {
        let number = self.block_with_space(id, bytes);
        let block = &mut self.blocks[number];
        let (at, entry) = (
            block.rank(id),
            Entry {
                low: id as u16,
                payload,
            },
        );
        if let Some(existing) = block
            .entries
            .get_mut(at)
            .filter(|existing| existing.low == entry.low)
        {
            *existing = entry;
            return false;
        }
        let length = block.entries.len();
        if length == block.entries.capacity() {
            *bytes -= spilled_bytes(&block.entries);
            block
                .entries
                .grow((length + 1).next_multiple_of((length + 1).next_power_of_two().max(16) / 4));
            *bytes += spilled_bytes(&block.entries);
        }
        block.entries.insert(at, entry);
        block.last = block.last.max(id);
        self.len += 1;
        true
    }

    fn block_with_space(&mut self, id: DocId, bytes: &mut usize) -> usize {
        let number = self.block_of(id);
        if let Some(block) = self
            .blocks
            .get_mut(number)
            .filter(|block| block.can_hold(id))
        {
            if block.entries.len() < BLOCK_MAX {
                return number;
            }
            let upper = Block {
                last: block.last,
                entries: SmallVec::from(&block.entries[BLOCK_MAX / 2..]),
            };
            block.entries.truncate(BLOCK_MAX / 2);
            shrink(&mut block.entries, bytes);
            block.last = block.id(BLOCK_MAX / 2 - 1);
            let target = number + usize::from(id > block.last);
            self.insert_block(number + 1, upper, bytes);
            return target;
        }
        if self.blocks[..number]
            .last()
            .is_some_and(|block| block.can_hold(id) && block.entries.len() < BLOCK_MAX)
        {
            return number - 1;
        }
        self.insert_block(
            number,
            Block {
                last: id,
                entries: SmallVec::new(),
            },
            bytes,
        );
        number
    }

    fn insert_block(&mut self, number: usize, block: Block, bytes: &mut usize) {
        *bytes += spilled_bytes(&block.entries);
        *bytes -= spilled_bytes(&self.blocks);
        self.blocks.insert(number, block);
        *bytes += spilled_bytes(&self.blocks);
    }

    pub fn remove(&mut self, id: DocId, bytes: &mut usize) -> bool {
        let Some((number, at)) = self.find(id) else {
            return false;
        };
        let block = &mut self.blocks[number];
        block.entries.remove(at);
        shrink(&mut block.entries, bytes);
        if block.entries.is_empty() {
            self.blocks.remove(number);
            shrink(&mut self.blocks, bytes);
        } else {
            block.last = block.id(block.entries.len() - 1);
        }
        self.len -= 1;
        true
    }

    /// A reader that is positioned at the first document from `id` on.
    pub fn reader(&self, id: DocId) -> Reader<'_> {
        let mut reader = Reader {
            blocks: &self.blocks,
            at: 0,
            next: 0,
        };
        reader.position(id);
        reader
    }

    /// Offers one block to the defragmenter. Returns false if there is no such block.
    pub fn relocate_block(&mut self, number: usize, relocator: &mut Relocator) -> bool {
        let Some(block) = self.blocks.get_mut(number) else {
            return false;
        };
        if block.entries.spilled() {
            let mut entries = std::mem::take(&mut block.entries).into_vec();
            relocator.vec(&mut entries);
            block.entries = SmallVec::from_vec(entries);
        }
        true
    }

    /// Asserts the invariants, and returns the allocated bytes.
    pub fn check(&self) -> usize {
        let ids = || {
            self.blocks
                .iter()
                .flat_map(|block| (0..block.entries.len()).map(|at| block.id(at)))
        };
        assert!(ids().is_sorted_by(|a, b| a < b));
        assert_eq!(ids().count(), self.len());
        assert!(
            self.blocks
                .iter()
                .all(|block| block.last == block.id(block.entries.len() - 1))
        );
        spilled_bytes(&self.blocks)
            + self
                .blocks
                .iter()
                .map(|block| spilled_bytes(&block.entries))
                .sum::<usize>()
    }
}

fn shrink<T, const N: usize>(items: &mut SmallVec<T, N>, bytes: &mut usize) {
    if items.len() <= items.capacity() / 2 {
        *bytes -= spilled_bytes(items);
        items.shrink_to_fit();
        *bytes += spilled_bytes(items);
    }
}

/// A position in a posting list, which only moves forward.
pub struct Reader<'a> {
    blocks: &'a [Block],
    at: usize,
    next: DocId,
}

impl<'a> Reader<'a> {
    fn position(&mut self, id: DocId) {
        if self.blocks.first().is_some_and(|block| block.last < id) {
            self.blocks = &self.blocks[self.blocks.partition_point(|block| block.last < id)..];
            self.at = 0;
        }
        self.at = self
            .blocks
            .first()
            .map_or(0, |block| block.rank_from(self.at, id));
        self.next = self
            .blocks
            .first()
            .map_or(DocId::MAX, |block| block.id(self.at));
    }

    /// Moves to the first document from `id` on and returns it, or `DocId::MAX`.
    #[inline]
    pub fn seek(&mut self, id: DocId) -> DocId {
        if self.next < id {
            self.position(id);
        }
        self.next
    }

    /// The entries from the position up to document `end`, in nonempty runs.
    #[inline]
    pub fn runs(&self, end: DocId) -> impl Iterator<Item = &'a [Entry]> + use<'a> {
        let blocks = if self.next < end { self.blocks } else { &[] };
        let mut at = self.at;
        blocks.iter().map_while(move |block| {
            let start = std::mem::take(&mut at);
            (block.id(start) < end).then(|| &block.entries[start..block.rank_from(start, end)])
        })
    }
}
