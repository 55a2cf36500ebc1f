//! The value of a vector set key.
//!
//! All of its arrays are copy-on-write, so a snapshot, a script's undo record, COPY and a long query each take a cheap copy.
//! A node ID is valid until the next call that takes `&mut self`.

use std::ops::Bound;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use xxhash_rust::xxh3::xxh3_64;

use super::elements::{Element, Elements};
use super::projection::Projection;
use super::stored::{Export, StoredVector};
use crate::graph::{Event, Graph, State};
use crate::row::{CODE_MAX, Format, Header, Measure, Quantization};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::structures::thin::Packed;

/// The default construction effort.
pub const DEFAULT_EF: usize = 200;
/// Beyond this many deferred operations, writes do some of them. Queries scan the unlinked nodes, and saving links them first.
const DEFERRED_MAX: usize = 64;
/// What a write spends for each deferred operation above the limit.
const BACKPRESSURE_NS: u64 = 100_000;

/// What the first VADD fixes.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The dimension of the stored vectors.
    pub dimension: usize,
    /// How they are stored.
    pub quantization: Quantization,
    /// The most links per node and level. Level 0 has twice as many.
    pub m: usize,
    /// The matrix of REDUCE.
    pub projection: Option<Projection>,
}

/// See the module documentation.
pub struct VectorSet {
    shape: Shape,
    pub(super) graph: Graph,
    pub(super) elements: Elements,
    uid: usize,
    insertions: usize,
    /// The set at the beginning of a walk, and its `superseded_bytes` then.
    walk: Option<Box<(Export, usize)>>,
}

impl VectorSet {
    /// An empty set.
    pub fn new(shape: Shape) -> VectorSet {
        static CREATED: AtomicUsize = AtomicUsize::new(0);
        let format = Format::new(shape.quantization, shape.dimension, true);
        VectorSet {
            graph: Graph::new(format, Measure::L2, shape.m),
            shape,
            elements: Elements::new(),
            uid: CREATED.fetch_add(1, Relaxed),
            insertions: 0,
            walk: None,
        }
    }

    /// A copy that shares all memory until one of the two changes.
    pub fn snapshot(&self) -> VectorSet {
        VectorSet {
            shape: self.shape.clone(),
            graph: self.graph.clone(),
            elements: self.elements.clone(),
            walk: None,
            ..*self
        }
    }

    /// What the first VADD has fixed.
    pub fn shape(&self) -> &Shape {
        &self.shape
    }

    /// The number of elements.
    pub fn count(&self) -> usize {
        self.graph.len()
    }

    /// The number of elements with attributes.
    pub fn attributed(&self) -> usize {
        self.elements.attributed
    }

    /// A serial number within this process.
    pub fn uid(&self) -> usize {
        self.uid
    }

    /// How many vectors were added or replaced.
    pub fn insertions(&self) -> usize {
        self.insertions
    }

    /// The graph's highest level.
    pub fn top_level(&self) -> usize {
        self.graph.layers.top_level()
    }

    /// The node of an element.
    pub fn find(&self, name: &[u8]) -> Option<u32> {
        self.elements.find(name)
    }

    /// The element of a node.
    pub fn element(&self, node: u32) -> &Element {
        &self.elements.by_node[node]
    }

    /// Runs of the nodes whose names are within the bounds, in the order of the names.
    pub fn range<'a>(
        &'a self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> impl Iterator<Item = &'a [u32]> + use<'a> {
        self.elements.range(start, end)
    }

    /// All nodes, in the order of their names.
    pub fn nodes(&self) -> impl Iterator<Item = u32> {
        self.range(Bound::Unbounded, Bound::Unbounded)
            .flatten()
            .copied()
    }

    /// A uniformly random element. Few IDs are unused, because freeing one is a deferred operation.
    pub fn random(&self, random: &mut Random) -> &Element {
        assert!(self.count() > 0);
        loop {
            let node = random.below(self.graph.id_limit().into()) as u32;
            if self.graph.contains(node) {
                return self.element(node);
            }
        }
    }

    /// A node's vector as it is stored.
    pub fn stored_vector(&self, node: u32) -> StoredVector<'_> {
        let row = self.graph.row(node);
        let Header {
            length,
            extra: range,
            ..
        } = Header::of(row);
        StoredVector {
            codes: self.graph.format.codes(row),
            range,
            length,
        }
    }

    /// The approximation of a node's original vector. Bits become 1 and -1.
    pub fn vector(&self, node: u32) -> Vec<f32> {
        let StoredVector {
            codes,
            range,
            length,
        } = self.stored_vector(node);
        let value = |at: usize| match self.shape.quantization {
            Quantization::F32 => f32::from_le_bytes(codes.as_chunks().0[at]) * length,
            Quantization::Int8 => f32::from(codes[at] as i8) * range / CODE_MAX * length,
            Quantization::Bits => f32::from(codes[at / 8] >> (at % 8) & 1) * 2.0 - 1.0,
        };
        (0..self.shape.dimension).map(value).collect()
    }

    /// Whether a node has its links.
    pub fn is_linked(&self, node: u32) -> bool {
        self.graph.state(node) == State::Linked
    }

    /// The neighbors of a node in each of its levels, from level 0.
    pub fn links(&self, node: u32) -> Vec<Vec<u32>> {
        let layers = &self.graph.layers;
        let in_level = |level| {
            layers
                .links(node, level)
                .iter()
                .copied()
                .filter(|it| self.graph.contains(*it))
                .collect()
        };
        (0..=layers.level_of(node)).map(in_level).collect()
    }

    /// The score between two nodes.
    pub fn similarity(&self, a: u32, b: u32) -> f64 {
        score(
            self.graph
                .format
                .distance(Measure::Dot, self.graph.row(a), self.graph.row(b)),
        )
    }

    /// Normalizes and quantizes a vector, with the same rounding as Redis.
    pub(super) fn encode(&self, vector: &[f32]) -> Vec<u8> {
        assert_eq!(vector.len(), self.shape.dimension);
        let (groups, rest) = vector.as_chunks::<4>();
        let squares = groups
            .iter()
            .map(|group| group.iter().map(|it| it * it).sum());
        let length = match squares.chain(rest.iter().map(|it| it * it)).sum::<f32>() {
            0.0 => 1.0,
            sum => sum.sqrt(),
        };
        let unit: Vec<f32> = vector.iter().map(|it| it / length).collect();
        self.graph.format.encode(&unit, length)
    }

    /// Adds an element, or replaces its vector; true if it is new. `ef` is the construction effort.
    pub fn insert(&mut self, name: &[u8], vector: &[f32], ef: usize) -> bool {
        self.limit_deferred();
        let count = self.count();
        self.insert_row(name, &self.encode(vector), ef);
        self.count() > count
    }

    pub(super) fn insert_row(&mut self, name: &[u8], row: &[u8], ef: usize) -> u32 {
        self.insertions += 1;
        let old = self.find(name);
        if let Some(old) = old {
            if self.graph.row(old) == row {
                return old;
            }
            self.graph.remove(old);
        }
        let node = self.graph.add(row, xxh3_64(name), ef);
        match old {
            Some(old) => self.elements.renumber(old, node),
            None => self.elements.insert(node, name),
        }
        node
    }

    /// Replaces an element's attributes, or removes them if these are empty; false if there is no such element.
    pub fn set_attributes(&mut self, name: &[u8], attributes: &[u8]) -> bool {
        self.find(name)
            .inspect(|node| self.elements.set_attributes(*node, attributes))
            .is_some()
    }

    /// Removes an element; false if there is none.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(node) = self.find(name) else {
            return false;
        };
        self.elements.remove(node);
        self.graph.remove(node);
        self.limit_deferred();
        true
    }

    fn limit_deferred(&mut self) {
        if let excess @ 1.. = self.graph.deferred().saturating_sub(DEFERRED_MAX) {
            self.maintain(excess as u64 * BACKPRESSURE_NS);
        }
    }

    /// Whether `maintain` has work.
    pub fn needs_maintenance(&self) -> bool {
        !self.graph.is_settled()
    }

    /// Links new elements and frees removed ones. The set's content stays the same.
    pub fn maintain(&mut self, mut budget: u64) {
        while budget > 0 && self.needs_maintenance() {
            if let Event::Compacted(node) = self.graph.step(&mut budget) {
                let last = self.graph.id_limit();
                self.elements.renumber(last, node);
                self.elements.by_node.swap_remove(last);
            }
        }
    }

    /// Bytes of memory, shared ones included.
    pub fn bytes(&self) -> usize {
        let matrix = self
            .shape
            .projection
            .as_ref()
            .map_or(0, |it| it.matrix.len());
        size_of::<Self>() + self.graph.bytes() + self.elements.bytes() + matrix
    }

    /// Frees some hundred elements of a set that is not used again; false if nothing was left.
    pub fn free_chunk(&mut self) -> bool {
        self.elements.free_chunk() | self.graph.free_chunk()
            || self.export().is_some_and(|it| it.set.free_chunk())
    }

    /// Grows by the size of everything that a snapshot may have to keep.
    fn superseded_bytes(&self) -> usize {
        self.graph.copied_bytes()
            + self.elements.by_node.copied_bytes()
            + self.elements.removed_bytes
    }

    /// Keeps the present state until `take_preserved`.
    pub fn preserve(&mut self) {
        self.walk = Some(Box::new((Export::of(self), self.superseded_bytes())));
    }

    /// The memory that only the preserved state uses, if there is one.
    pub fn preserved_bytes(&self) -> Option<usize> {
        let (export, before) = self.walk.as_deref()?;
        Some(
            self.superseded_bytes()
                .saturating_sub(*before)
                .min(export.set.bytes()),
        )
    }

    /// The preserved state, to save it.
    pub fn export(&mut self) -> Option<&mut Export> {
        self.walk.as_mut().map(|walk| &mut walk.0)
    }

    /// Takes the preserved state.
    pub fn take_preserved(&mut self) -> Option<VectorSet> {
        self.walk.take().map(|walk| walk.0.set)
    }
}

/// The score for 1 minus a cosine: 1 for the same direction, and 0 for the opposite one.
pub(super) fn score(distance: f32) -> f64 {
    1.0 - f64::from(distance.clamp(0.0, 2.0)) / 2.0
}

impl Relocate for VectorSet {
    fn relocate(&mut self, cursor: &mut Cursor, relocator: &mut Relocator) -> bool {
        loop {
            let is_done = match cursor.part {
                0 => Some(self.elements.by_node.relocate(cursor, relocator)),
                1 => Some(self.elements.relocate_order(cursor, relocator)),
                part => self.graph.relocate_array(part - 2, cursor, relocator),
            };
            match is_done {
                Some(true) => (cursor.part, cursor.position) = (cursor.part + 1, None),
                Some(false) => return false,
                None => break,
            }
        }
        if let Some(projection) = &mut self.shape.projection {
            relocator.unshared(&mut projection.matrix);
        }
        true
    }
}

impl Packed for VectorSet {}
