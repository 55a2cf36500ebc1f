//! A vector set's elements as they are saved and loaded, links included. `types/vector/value/codec.rs` encodes them.

use hashbrown::HashMap;
use roaring::RoaringBitmap;

use super::value::{DEFAULT_EF, Shape, VectorSet};
use crate::graph::LEVEL_MAX;
use crate::linking;

/// A normalized, quantized vector.
#[derive(Clone, Copy, Debug)]
pub struct StoredVector<'a> {
    /// Its elements.
    pub codes: &'a [u8],
    /// For int8, the value of the code 127.
    pub range: f32,
    /// The length before normalization.
    pub length: f32,
}

/// A snapshot that is being saved. Once it needs no maintenance, its nodes are `0..count`, and all are linked.
pub struct Export {
    /// The snapshot.
    pub set: VectorSet,
    /// The written bytes of the projection matrix.
    pub matrix_bytes: usize,
    /// The next node to write.
    pub node: u32,
}

impl Export {
    /// The start of the present state of `set`.
    pub fn of(set: &VectorSet) -> Export {
        Export {
            set: set.snapshot(),
            matrix_bytes: 0,
            node: 0,
        }
    }
}

/// A set that is being loaded. A link is made when its second end arrives, so the graph is valid whatever the input says.
pub struct Import {
    set: VectorSet,
    /// The node for each stored ID.
    nodes: HashMap<u64, u32>,
    /// Nodes that have lost a link, because Redis lets a node exceed its capacity.
    trimmed: RoaringBitmap,
}

impl Import {
    /// An empty set.
    pub fn new(shape: Shape) -> Import {
        Import {
            set: VectorSet::new(shape),
            nodes: HashMap::new(),
            trimmed: RoaringBitmap::new(),
        }
    }

    /// Adds an element with the stored IDs of its neighbors in each level.
    pub fn add(
        &mut self,
        id: u64,
        (name, attributes): (&[u8], &[u8]),
        vector: StoredVector<'_>,
        levels: &[&[u64]],
    ) -> Result<(), &'static str> {
        let format = self.set.graph.format;
        if vector.codes.len() != format.codes_len() {
            return Err("a vector has the wrong size");
        }
        let node = self.set.insert_row(
            name,
            &format.assemble(vector.codes, vector.range, vector.length),
            DEFAULT_EF,
        );
        if self.nodes.insert(id, node).is_some() || self.nodes.len() != self.set.count() {
            return Err("a duplicate element");
        }
        self.set.elements.set_attributes(node, attributes);
        self.set.graph.mark_linked(node);
        let layers = &mut self.set.graph.layers;
        for (level, links) in levels.iter().enumerate().take(LEVEL_MAX + 1) {
            layers.enter(node, level);
            for &other in links.iter().filter_map(|id| self.nodes.get(id)) {
                if layers.level_of(other) >= level && layers.can_connect(node, other, level) {
                    layers.connect(node, other, level);
                } else {
                    self.trimmed.extend([node, other]);
                }
            }
        }
        Ok(())
    }

    /// The complete set.
    pub fn finish(mut self) -> VectorSet {
        for node in self.trimmed {
            linking::replenish(&mut self.set.graph, node, 0);
        }
        self.set
    }
}
