//! The names and attributes of a vector set by node ID, and the IDs in the order of their names.
//!
//! That order is a list of sorted, copy-on-write leaves. It serves both lookups and VRANGE, with about six bytes per element.

use std::ops::Bound;
use std::sync::Arc;

use crate::chunks::{Chunks, Item};
use crate::graph::SMALL_CHUNK_BYTES;
use slotwise_foundation::base::relocate::{Cursor, Relocator};

/// A leaf is split at this length.
const LEAF_MAX: usize = if cfg!(test) { 16 } else { 1024 };

/// An element without its vector.
#[derive(Clone, Debug, Default)]
pub struct Element {
    name: Box<[u8]>,
    attributes: Option<Arc<Vec<u8>>>,
}

impl Element {
    /// Its name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Its attributes, which need not be valid JSON.
    pub fn attributes(&self) -> Option<&[u8]> {
        self.attributes.as_ref().map(|it| &it[..])
    }

    fn bytes(&self) -> usize {
        const ARC_BYTES: usize = 48;
        let attributes = self
            .attributes()
            .map_or(0, |it| ARC_BYTES + it.len().next_multiple_of(16));
        self.name.len().next_multiple_of(8) + attributes
    }
}

impl Item for Element {
    fn relocate_all(elements: &mut [Self], relocator: &mut Relocator) {
        for element in elements {
            relocator.slice(&mut element.name);
            element
                .attributes
                .iter_mut()
                .for_each(|it| relocator.unshared(it));
        }
    }
}

/// A leaf, and an index in it that may be its length.
type Position = (usize, usize);

#[derive(Clone)]
pub struct Elements {
    pub by_node: Chunks<Element>,
    /// None of them is empty.
    leaves: Vec<Arc<Vec<u32>>>,
    /// Elements that have attributes.
    pub attributed: usize,
    /// Bytes of all names and attributes that were ever added, and of those that were removed since.
    added_bytes: usize,
    pub removed_bytes: usize,
}

impl Elements {
    pub fn new() -> Elements {
        Elements {
            by_node: Chunks::new(1, SMALL_CHUNK_BYTES),
            leaves: Vec::new(),
            attributed: 0,
            added_bytes: 0,
            removed_bytes: 0,
        }
    }

    /// The position of the first name that is not less than `name`, or greater if `is_after`.
    fn position(&self, name: &[u8], is_after: bool) -> Position {
        let precedes = |node: &u32| {
            let order = self.by_node[*node].name().cmp(name);
            order.is_lt() || is_after && order.is_eq()
        };
        let Some((_, others)) = self.leaves.split_last() else {
            return (0, 0);
        };
        let leaf = others.partition_point(|leaf| leaf.last().is_some_and(precedes));
        (leaf, self.leaves[leaf].partition_point(precedes))
    }

    pub fn find(&self, name: &[u8]) -> Option<u32> {
        let (leaf, at) = self.position(name, false);
        let node = *self.leaves.get(leaf)?.get(at)?;
        (self.by_node[node].name() == name).then_some(node)
    }

    /// The nodes whose names are within the bounds, in order.
    pub fn range<'a>(
        &'a self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a [u32]> + use<'a> {
        let locate = |bound, is_end: bool| match bound {
            Bound::Included(name) => self.position(name, is_end),
            Bound::Excluded(name) => self.position(name, !is_end),
            Bound::Unbounded => (if is_end { self.leaves.len() } else { 0 }, 0),
        };
        let start = locate(start, false);
        let end = locate(end, true).max(start);
        (start.0..=end.0)
            .zip(&self.leaves[start.0..])
            .map(move |(index, leaf)| {
                let from = if index == start.0 { start.1 } else { 0 };
                &leaf[from..if index == end.0 { end.1 } else { leaf.len() }]
            })
    }

    /// Adds a name that is not present.
    pub fn insert(&mut self, node: u32, name: &[u8]) {
        let (index, at) = self.position(name, false);
        self.by_node[node].name = name.into();
        self.added_bytes += self.by_node[node].bytes();
        if self.leaves.is_empty() {
            self.leaves.push(Arc::default());
        }
        let leaf = Arc::make_mut(&mut self.leaves[index]);
        leaf.insert(at, node);
        if leaf.len() == LEAF_MAX {
            let upper = leaf.split_off(LEAF_MAX / 2);
            leaf.shrink_to_fit();
            self.leaves.insert(index + 1, Arc::new(upper));
        }
    }

    pub fn remove(&mut self, node: u32) {
        self.set_attributes(node, &[]);
        let (index, at) = self.position(self.by_node[node].name(), false);
        self.removed_bytes += std::mem::take(&mut self.by_node[node]).bytes();
        let leaf = Arc::make_mut(&mut self.leaves[index]);
        assert_eq!(leaf.remove(at), node);
        if leaf.is_empty() {
            self.leaves.remove(index);
        } else if leaf.len() < leaf.capacity() / 4 {
            leaf.shrink_to_fit();
        }
    }

    /// Moves an element to an unused node, or leaves it if both are the same.
    pub fn renumber(&mut self, from: u32, to: u32) {
        if from != to {
            let (leaf, at) = self.position(self.by_node[from].name(), false);
            Arc::make_mut(&mut self.leaves[leaf])[at] = to;
            self.by_node[to] = std::mem::take(&mut self.by_node[from]);
        }
    }

    /// Empty attributes are none.
    pub fn set_attributes(&mut self, node: u32, attributes: &[u8]) {
        let element = &mut self.by_node[node];
        self.removed_bytes += element.bytes();
        self.attributed -= usize::from(element.attributes.is_some());
        element.attributes = (!attributes.is_empty()).then(|| Arc::new(attributes.to_vec()));
        self.attributed += usize::from(element.attributes.is_some());
        self.added_bytes += element.bytes();
    }

    pub fn bytes(&self) -> usize {
        let order = 6 * self.by_node.len() as usize + 56 * self.leaves.len();
        self.by_node.bytes() + order + (self.added_bytes - self.removed_bytes)
    }

    /// Frees one chunk and one leaf; false if none was left.
    pub fn free_chunk(&mut self) -> bool {
        self.leaves.pop().is_some() | self.by_node.free_chunk()
    }

    pub fn relocate_order(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        u32::relocate_chunks(&mut self.leaves, cursor, relocator)
    }
}
