//! The nodes of an HNSW graph (Malkov and Yashunin).
//!
//! `add` and `remove` take constant time, and leave the rest to `step`. Until then a new node is *unlinked*, so queries must scan
//! it, and a removed one is a *tombstone*, which searches pass through. A graph with an `m` of 0 only stores rows.

use roaring::RoaringBitmap;

use super::chunks::{Chunks, Item};
use super::layers::Layers;
use super::linking::{self, Job};
use super::row::{Format, Measure};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};

/// The highest level.
pub const LEVEL_MAX: usize = 15;
/// Larger values of `M` and of the construction effort act like these, which bounds the work per node.
const EFFECTIVE_M_MAX: usize = 128;
const EFFECTIVE_EF_MAX: usize = 4096;
const ROW_CHUNK_BYTES: usize = 512 * 1024;
/// The chunk size for arrays with a few bytes per node.
pub const SMALL_CHUNK_BYTES: usize = 12 * 1024;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum State {
    #[default]
    Free,
    Unlinked,
    /// It has some of its links, and is still listed as unlinked.
    Linking,
    Linked,
    Tombstone,
}

#[derive(Clone, Copy, Debug, Default)]
struct Node {
    state: State,
    /// The level that it will reach.
    level: u8,
    ef: u16,
}

impl Item for Node {}

/// What the owner of a graph must know about a step.
pub enum Event {
    None,
    /// `node` has been linked. `nearby` is about its tenth nearest neighbor.
    Linked {
        node: u32,
        nearby: u32,
    },
    /// This free ID was removed as by `swap_remove`: unless it was the last, the last node has it now.
    Compacted(u32),
}

#[derive(Clone)]
pub struct Graph {
    pub format: Format,
    /// The measure by which nodes are linked.
    pub measure: Measure,
    pub layers: Layers,
    rows: Chunks<u8>,
    nodes: Chunks<Node>,
    /// A node that is linked in level 0.
    entry: Option<u32>,
    len: usize,
    unlinked: RoaringBitmap,
    tombstones: RoaringBitmap,
    free: RoaringBitmap,
    /// A stack. No linked node is freed or renumbered until it is empty.
    jobs: Vec<Job>,
}

impl Graph {
    pub fn new(format: Format, measure: Measure, m: usize) -> Graph {
        Graph {
            format,
            measure,
            layers: Layers::new(m.min(EFFECTIVE_M_MAX)),
            rows: Chunks::new(format.row_len(), ROW_CHUNK_BYTES),
            nodes: Chunks::new(1, SMALL_CHUNK_BYTES),
            entry: None,
            len: 0,
            unlinked: RoaringBitmap::new(),
            tombstones: RoaringBitmap::new(),
            free: RoaringBitmap::new(),
            jobs: Vec::new(),
        }
    }

    /// Nodes that were added and not removed.
    pub fn len(&self) -> usize {
        self.len
    }

    /// All IDs are below this.
    pub fn id_limit(&self) -> u32 {
        self.nodes.len()
    }

    #[inline]
    pub fn state(&self, node: u32) -> State {
        if node < self.nodes.len() {
            self.nodes[node].state
        } else {
            State::Free
        }
    }

    pub fn contains(&self, node: u32) -> bool {
        !matches!(self.state(node), State::Free | State::Tombstone)
    }

    #[inline]
    pub fn row(&self, node: u32) -> &[u8] {
        self.rows.record(node)
    }

    pub fn distance(&self, a: u32, b: u32) -> f32 {
        self.format.distance(self.measure, self.row(a), self.row(b))
    }

    /// A node of `level` at which searches start.
    pub fn entry(&self, level: usize) -> Option<u32> {
        match level {
            0 => self.entry,
            _ => (level <= self.layers.top_level()).then(|| self.layers.first(level)),
        }
    }

    pub fn unlinked(&self) -> &RoaringBitmap {
        &self.unlinked
    }

    pub fn tombstones(&self) -> u64 {
        self.tombstones.len()
    }

    /// Nodes that wait to be linked or unlinked.
    pub fn backlog(&self) -> usize {
        (self.unlinked.len() + self.tombstones.len()) as usize
    }

    /// The operations that `step` has yet to do. A tombstone is unlinked, and then its ID is removed.
    pub fn deferred(&self) -> usize {
        self.backlog() + (self.tombstones.len() + self.free.len()) as usize
    }

    /// Whether `step` has nothing to do. All IDs below the limit are then linked nodes.
    pub fn is_settled(&self) -> bool {
        self.jobs.is_empty()
            && self.unlinked.is_empty()
            && self.tombstones.is_empty()
            && self.free.is_empty()
    }

    pub fn bytes(&self) -> usize {
        self.rows.bytes() + self.nodes.bytes() + self.layers.bytes()
    }

    /// Frees some chunks of a graph that is not used again; false if none was left.
    pub fn free_chunk(&mut self) -> bool {
        self.rows.free_chunk() | self.nodes.free_chunk() | self.layers.free_chunk()
    }

    /// Bytes that writes have copied because a clone shared them.
    pub fn copied_bytes(&self) -> usize {
        self.rows.copied_bytes() + self.nodes.copied_bytes() + self.layers.copied_bytes()
    }

    /// `Relocate::relocate` for the array with this index; `None` after the last.
    pub fn relocate_array(
        &mut self,
        index: usize,
        cursor: &mut Cursor,
        relocator: &mut Relocator,
    ) -> Option<bool> {
        if self.is_settled() {
            (self.unlinked, self.tombstones, self.free) = Default::default();
        }
        match index {
            0 => Some(self.rows.relocate(cursor, relocator)),
            1 => Some(self.nodes.relocate(cursor, relocator)),
            _ => self.layers.relocate_level(index - 2, cursor, relocator),
        }
    }

    /// Adds an unlinked node. `seed` determines its level, and `ef` is its construction effort.
    pub fn add(&mut self, row: &[u8], seed: u64, ef: usize) -> u32 {
        let node = self.free.min().unwrap_or(self.nodes.len());
        self.free.remove(node);
        self.rows.record_mut(node).copy_from_slice(row);
        self.layers.enter(node, 0);
        let (m, mut level) = (self.layers.m(), 0);
        if m > 0 {
            let draw = Random::new(seed).next_u64();
            level = (u64::MAX / draw.max(1))
                .ilog(m as u64)
                .min(LEVEL_MAX as u32) as u8;
            self.unlinked.insert(node);
        }
        let ef = ef.clamp(2 * m, EFFECTIVE_EF_MAX) as u16;
        self.nodes[node] = Node {
            state: State::Unlinked,
            level,
            ef,
        };
        self.len += 1;
        node
    }

    pub fn remove(&mut self, node: u32) {
        assert!(self.contains(node));
        self.len -= 1;
        self.unlinked.remove(node);
        if self.state(node) == State::Unlinked {
            self.release(node);
        } else {
            self.nodes[node].state = State::Tombstone;
            self.tombstones.insert(node);
        }
    }

    fn release(&mut self, node: u32) {
        self.nodes[node].state = State::Free;
        self.free.insert(node);
    }

    /// Does some of the deferred work.
    pub fn step(&mut self, budget: &mut u64) -> Event {
        self.format.charge(budget, 4);
        if let Some(job) = self.jobs.pop() {
            return self.continue_job(job, budget);
        }
        if let Some(node) = self.tombstones.max() {
            self.unlink(node, budget);
        } else if let Some(node) = self.unlinked.min() {
            self.nodes[node].state = State::Linking;
            // Level 0 is linked first, so that a search that descends through the node can continue.
            for level in (0..=self.nodes[node].level).rev() {
                self.schedule(node, level.into());
            }
        } else if let Some(node) = self.free.max() {
            self.format.charge(budget, 2 * self.layers.capacity(0));
            self.compact(node);
            return Event::Compacted(node);
        }
        Event::None
    }

    /// Schedules a search for more links of `node`.
    pub fn schedule(&mut self, node: u32, level: usize) {
        self.jobs
            .push(Job::new(node, level, self.nodes[node].ef.into()));
    }

    /// Declares that `node` has its links in level 0.
    pub fn mark_linked(&mut self, node: u32) {
        self.nodes[node].state = State::Linked;
        self.unlinked.remove(node);
        self.entry.get_or_insert(node);
    }

    fn continue_job(&mut self, mut job: Job, budget: &mut u64) -> Event {
        let node = job.node;
        if self.contains(node) && !job.run(self, budget) {
            self.jobs.push(job);
            return Event::None;
        }
        if self.jobs.is_empty() {
            self.jobs = Vec::new();
        }
        if self.state(node) != State::Linking {
            return Event::None;
        }
        self.mark_linked(node);
        job.nearby()
            .map_or(Event::None, |nearby| Event::Linked { node, nearby })
    }

    fn unlink(&mut self, node: u32, budget: &mut u64) {
        self.tombstones.remove(node);
        self.release(node);
        if self.entry == Some(node) {
            let neighbors = self.layers.links(node, 0).into_iter();
            let mut all = neighbors
                .chain(self.tombstones.min())
                .chain(0..self.id_limit());
            self.entry = all.find(|it| matches!(self.state(*it), State::Linked | State::Tombstone));
        }
        for level in (0..=self.layers.level_of(node)).rev() {
            linking::bypass(self, node, level, budget);
            if level > 0 {
                self.layers.leave(node, level);
            }
        }
    }

    fn compact(&mut self, node: u32) {
        self.free.remove(node);
        self.layers.swap_remove(node);
        self.rows.swap_remove(node);
        self.nodes.swap_remove(node);
        if self.entry == Some(self.nodes.len()) {
            self.entry = Some(node);
        }
    }

    /// Asserts the invariants.
    #[cfg(test)]
    pub fn check(&self) {
        assert_eq!(
            (0..self.id_limit()).filter(|it| self.contains(*it)).count(),
            self.len
        );
        for node in 0..self.id_limit() {
            for level in 0..=self.layers.level_of(node) {
                for other in &self.layers.links(node, level) {
                    assert!(
                        *other != node
                            && !matches!(self.state(node), State::Free | State::Unlinked)
                    );
                    let back = self.layers.links(*other, level);
                    assert_eq!(back.iter().filter(|it| **it == node).count(), 1);
                }
            }
        }
    }
}
