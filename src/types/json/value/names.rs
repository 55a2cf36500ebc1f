//! The index of a large object: from the hash of a name to the member's position.
//!
//! It is a sorted list in blocks. Unlike a hash table, it never rehashes, and a write copies only one block of a shared index.

use std::sync::Arc;

use super::edit::Changes;
use super::text::Escaped;
use slotwise_foundation::base::hash::hash;

/// Entries in a block.
const BLOCK_MAX: usize = 512;

/// A hash in the high half, and a position in the low half.
type Entry = u64;

#[inline]
fn entry(name: Escaped<'_>, position: usize) -> Entry {
    hash(name.0) << 32 | position as u64
}

#[derive(Clone)]
pub(super) struct Block {
    /// No entry of this block is lower, and all entries of earlier blocks are.
    lowest: Entry,
    pub entries: Arc<Vec<Entry>>,
}

/// It has no blocks if the container is an array or has few members.
#[derive(Clone, Default)]
pub(super) struct NameIndex {
    pub blocks: Vec<Block>,
}

impl NameIndex {
    /// An empty index that is ready for insertions.
    pub fn new() -> NameIndex {
        let first = Block {
            lowest: 0,
            entries: Arc::default(),
        };
        NameIndex {
            blocks: vec![first],
        }
    }

    #[inline]
    pub fn exists(&self) -> bool {
        !self.blocks.is_empty()
    }

    #[inline]
    fn block_of(&self, entry: Entry) -> usize {
        self.blocks.partition_point(|block| block.lowest <= entry) - 1
    }

    /// The positions of the members that may have this name.
    #[inline]
    pub fn candidates(&self, name: Escaped<'_>) -> impl Iterator<Item = usize> {
        let lowest = entry(name, 0);
        let block = self.block_of(lowest);
        let entries = &self.blocks[block].entries;
        let later = self.blocks[block + 1..].iter();
        entries[entries.partition_point(|entry| *entry < lowest)..]
            .iter()
            .chain(later.flat_map(|block| block.entries.iter()))
            .take_while(move |entry| *entry >> 32 == lowest >> 32)
            .map(|entry| *entry as u32 as usize)
    }

    fn entries_mut(&mut self, block: usize, changes: &mut Changes) -> &mut Vec<Entry> {
        changes.unshare(&mut self.blocks[block].entries, |entries| {
            size_of_val(entries.as_slice())
        })
    }

    pub fn insert(&mut self, name: Escaped<'_>, position: usize, changes: &mut Changes) {
        let entry = entry(name, position);
        let block = self.block_of(entry);
        let entries = self.entries_mut(block, changes);
        if entries.len() == entries.capacity() {
            entries.reserve_exact(entries.len() / 4 + 4);
        }
        entries.insert(entries.partition_point(|other| *other < entry), entry);
        if entries.len() >= BLOCK_MAX {
            let upper = entries.split_off(BLOCK_MAX / 2);
            entries.shrink_to_fit();
            let upper = Block {
                lowest: upper[0],
                entries: Arc::new(upper),
            };
            self.blocks.insert(block + 1, upper);
        }
    }

    pub fn remove(&mut self, name: Escaped<'_>, position: usize, changes: &mut Changes) {
        let entry = entry(name, position);
        let block = self.block_of(entry);
        let entries = self.entries_mut(block, changes);
        let at = entries.binary_search(&entry);
        entries.remove(at.expect("every member is in the index"));
        if entries.len() < entries.capacity() / 4 {
            entries.shrink_to_fit();
        }
        if entries.is_empty() && block > 0 {
            self.blocks.remove(block);
        }
    }
}
