//! The links of an HNSW graph. Every link is stored at both of its ends, which Redis requires of a vector set, and which lets a
//! node be removed or renumbered without a search for references to it.
//!
//! Each level is a dense array of records. At level 0, a node's position is its ID.
//!
//! ```text
//!   record = node, position in the next level + 1 (0: none), link count, linked nodes
//! ```

use smallvec::SmallVec;

use super::packed::{PackedRecords, Record};
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::table::prefetch_all;

const NODE: usize = 0;
const ABOVE: usize = 1;
const COUNT: usize = 2;
const LINKS: usize = 3;

#[derive(Clone, Debug)]
pub struct Layers {
    m: usize,
    /// None of them is empty.
    levels: Vec<PackedRecords>,
}

impl Layers {
    pub fn new(m: usize) -> Layers {
        Layers {
            m,
            levels: Vec::new(),
        }
    }

    pub fn m(&self) -> usize {
        self.m
    }

    /// The most links of a node.
    pub fn capacity(&self, level: usize) -> usize {
        if level == 0 { 2 * self.m } else { self.m }
    }

    pub fn top_level(&self) -> usize {
        self.levels.len().saturating_sub(1)
    }

    /// Any node of a level.
    pub fn first(&self, level: usize) -> u32 {
        self.levels[level].record(0).get(NODE)
    }

    #[inline(always)]
    fn position(&self, node: u32, level: usize) -> u32 {
        let below = self.levels[..level].iter();
        below.fold(node, |at, level| level.record(at).get(ABOVE) - 1)
    }

    #[inline(always)]
    fn record(&self, node: u32, level: usize) -> Record<'_> {
        self.levels[level].record(self.position(node, level))
    }

    fn set(&mut self, node: u32, level: usize, field: usize, value: u32) {
        let at = self.position(node, level);
        self.levels[level].set(at, field, value);
    }

    /// The highest level that contains `node`.
    pub fn level_of(&self, node: u32) -> usize {
        let (mut level, mut at) = (0, node);
        while let Some(above) = self.levels[level].record(at).get(ABOVE).checked_sub(1) {
            (level, at) = (level + 1, above);
        }
        level
    }

    pub fn link_count(&self, node: u32, level: usize) -> usize {
        self.record(node, level).get(COUNT) as usize
    }

    pub fn links(&self, node: u32, level: usize) -> SmallVec<u32, 64> {
        let record = self.record(node, level);
        (0..record.get(COUNT) as usize)
            .map(|link| record.get(LINKS + link))
            .collect()
    }

    #[inline(always)]
    pub fn prefetch(&self, node: u32) {
        prefetch_all(self.levels[0].storage(node));
    }

    pub fn is_full(&self, node: u32, level: usize) -> bool {
        self.link_count(node, level) == self.capacity(level)
    }

    /// Adds `node` to level 0, or to the level above its highest.
    pub fn enter(&mut self, node: u32, level: usize) {
        if level == self.levels.len() {
            self.levels.reserve_exact(1);
            self.levels
                .push(PackedRecords::new(LINKS + self.capacity(level)));
        }
        if level > 0 {
            self.set(node, level - 1, ABOVE, self.levels[level].len() + 1);
        }
        self.set(node, level, NODE, node);
    }

    /// Removes `node` from its highest level, which is not 0, and where it has no links.
    pub fn leave(&mut self, node: u32, level: usize) {
        let at = self.position(node, level);
        let last = self.levels[level]
            .record(self.levels[level].len() - 1)
            .get(NODE);
        self.set(last, level - 1, ABOVE, at + 1);
        self.set(node, level - 1, ABOVE, 0);
        self.remove_record(at, level);
    }

    /// Removes a node that is only in level 0 and has no links, and gives its ID to the last node.
    pub fn swap_remove(&mut self, node: u32) {
        let last = self.levels[0].len() - 1;
        for level in 0..=self.level_of(last) {
            for neighbor in self.links(last, level) {
                let at = self.link_index(neighbor, last, level);
                self.set(neighbor, level, at, node);
            }
            self.set(last, level, NODE, node);
        }
        self.remove_record(node, 0);
    }

    fn remove_record(&mut self, at: u32, level: usize) {
        assert_eq!(
            [ABOVE, COUNT].map(|field| self.levels[level].record(at).get(field)),
            [0, 0]
        );
        self.levels[level].swap_remove(at);
        self.levels.pop_if(|top| top.len() == 0);
    }

    fn link_index(&self, from: u32, to: u32, level: usize) -> usize {
        let at = self.links(from, level).iter().position(|it| *it == to);
        LINKS + at.expect("links are bidirectional")
    }

    /// Whether `connect` is allowed.
    pub fn can_connect(&self, a: u32, b: u32, level: usize) -> bool {
        a != b
            && !self.is_full(a, level)
            && !self.is_full(b, level)
            && !self.links(a, level).contains(&b)
    }

    pub fn connect(&mut self, a: u32, b: u32, level: usize) {
        debug_assert!(self.can_connect(a, b, level));
        for (from, to) in [(a, b), (b, a)] {
            let count = self.link_count(from, level);
            assert!(count < self.capacity(level));
            self.set(from, level, LINKS + count, to);
            self.set(from, level, COUNT, count as u32 + 1);
        }
    }

    pub fn disconnect(&mut self, a: u32, b: u32, level: usize) {
        for (from, to) in [(a, b), (b, a)] {
            let at = self.link_index(from, to, level);
            let last = self.link_count(from, level) - 1;
            self.set(from, level, at, self.record(from, level).get(LINKS + last));
            self.set(from, level, COUNT, last as u32);
        }
    }

    pub fn free_chunk(&mut self) -> bool {
        self.levels.iter_mut().any(PackedRecords::free_chunk)
    }

    pub fn copied_bytes(&self) -> usize {
        self.levels.iter().map(PackedRecords::copied_bytes).sum()
    }

    /// `Relocate::relocate` for one level; `None` above the highest.
    pub fn relocate_level(
        &mut self,
        level: usize,
        cursor: &mut Cursor,
        relocator: &mut Relocator,
    ) -> Option<bool> {
        if level >= self.levels.len() {
            relocator.vec(&mut self.levels);
        }
        Some(self.levels.get_mut(level)?.relocate(cursor, relocator))
    }

    pub fn bytes(&self) -> usize {
        size_of_val(&*self.levels) + self.levels.iter().map(PackedRecords::bytes).sum::<usize>()
    }
}
