//! The index of one vector field in one shard.
//!
//! It stores int8 codes with the size of their error, and queries rerank with the documents' own vectors. Where vectors lie so
//! close together that codes cannot tell them apart, their documents move to a second graph, of floats.

use std::cell::{Cell, RefCell};

use super::chunks::Chunks;
use super::graph::{Event, Graph, SMALL_CHUNK_BYTES};
use super::index_search::{RecallSample, VectorQuery, VectorSearch};
use super::row::{Format, Header, Measure, Quantization};
use super::space::{self, Metric, Space, VectorError};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::structures::table::prefetch;

/// Up to this dimension, all vectors are stored as floats.
const FLOAT_DIMENSION_MAX: usize = 16;
/// Between two recall samples, queries compute this many distances per vector. A sample computes one.
const SAMPLE_INTERVAL: u64 = 100;
/// Beyond this many expected results, older samples lose half of their weight.
const RECALL_WINDOW: u64 = 2000;
/// The indexes of `VectorIndex::parts`.
const CODES: usize = 0;
const FLOATS: usize = 1;

/// The parameters of an HNSW field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HnswOptions {
    /// The most links per node and level. Level 0 has twice as many.
    pub m: usize,
    /// The number of candidates for a new node's links.
    pub ef_construction: usize,
    /// The default number of candidates of a KNN query.
    pub ef_runtime: usize,
    /// The default share by which a range query searches beyond its radius.
    pub epsilon: f64,
}

impl Default for HnswOptions {
    fn default() -> Self {
        HnswOptions {
            m: 16,
            ef_construction: 200,
            ef_runtime: 10,
            epsilon: 0.01,
        }
    }
}

/// How a field is searched.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Algorithm {
    /// By an exact scan.
    Flat,
    /// Through a graph.
    Hnsw(HnswOptions),
}

/// Appends a document's current blobs to an empty buffer, or nothing if the document must be left out.
pub type Source<'a> = dyn FnMut(u32, &mut Vec<u8>) + 'a;

/// Counters of an index. They add up across shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct VectorStats {
    /// Indexed vectors.
    pub vectors: u64,
    /// Those that wait to be linked.
    pub unlinked: u64,
    /// Removed vectors that are still linked.
    pub tombstones: u64,
    /// Memory.
    pub bytes: u64,
    /// Distances that queries have computed.
    pub distance_computations: u64,
    /// The true neighbors that recently sampled queries found.
    pub recall_found: u64,
    /// The neighbors that they should have found.
    pub recall_expected: u64,
}

wire_struct!(VectorStats {
    vectors,
    unlinked,
    tombstones,
    bytes,
    distance_computations,
    recall_found,
    recall_expected
});

/// An optional node of one of the two parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Location(u32);

impl Location {
    fn new(part: usize, node: u32) -> Location {
        assert!(node < u32::MAX / 2);
        Location((node + 1) << 1 | part as u32)
    }

    fn get(self) -> Option<(usize, u32)> {
        Some((self.0 as usize & 1, (self.0 >> 1).checked_sub(1)?))
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Owner {
    document: u32,
    /// The document's next vector.
    next: Location,
}

/// A graph, with the document of each node.
pub(super) struct Part {
    pub graph: Graph,
    owners: Chunks<Owner>,
}

impl Part {
    pub fn document(&self, node: u32) -> u32 {
        self.owners[node].document
    }

    #[inline]
    pub fn prefetch_document(&self, node: u32) {
        prefetch(self.owners.record(node).as_ptr().cast());
    }
}

/// See the module documentation.
pub struct VectorIndex {
    pub(super) space: Space,
    /// `m` is 0 for FLAT.
    pub(super) options: HnswOptions,
    pub(super) parts: [Part; 2],
    /// The first vector of each document.
    documents: Chunks<Location>,
    computations: Cell<u64>,
    /// The value of `computations` from which the next sample is due.
    next_sample: Cell<u64>,
    sample: RefCell<Option<Box<RecallSample>>>,
    recall_found: u64,
    recall_expected: u64,
}

impl VectorIndex {
    /// An empty index.
    pub fn new(space: Space, algorithm: Algorithm) -> Self {
        let options = match algorithm {
            Algorithm::Flat => HnswOptions {
                m: 0,
                ..HnswOptions::default()
            },
            Algorithm::Hnsw(options) => HnswOptions {
                m: options.m.max(4),
                ..options
            },
        };
        let measure = if space.metric == Metric::Ip {
            Measure::InvertedL2
        } else {
            Measure::L2
        };
        let parts = [Quantization::Int8, Quantization::F32].map(|quantization| {
            let format = Format::new(
                quantization,
                space.dimension,
                space.metric == Metric::Cosine,
            );
            Part {
                graph: Graph::new(format, measure, options.m),
                owners: Chunks::new(1, SMALL_CHUNK_BYTES),
            }
        });
        VectorIndex {
            space,
            options,
            parts,
            documents: Chunks::new(1, SMALL_CHUNK_BYTES),
            computations: Cell::new(0),
            next_sample: Cell::new(0),
            sample: RefCell::new(None),
            recall_found: 0,
            recall_expected: 0,
        }
    }

    /// Replaces a document's vectors with one or more concatenated blobs. `seed`, a hash of its key, determines their levels.
    /// After an error the document has no vectors.
    pub fn insert(&mut self, document: u32, seed: u64, blobs: &[u8]) -> Result<(), VectorError> {
        let part = if self.space.dimension <= FLOAT_DIMENSION_MAX {
            FLOATS
        } else {
            CODES
        };
        self.remove(document);
        let rows = self.encode_all(part, blobs)?;
        self.add(part, document, seed, &rows);
        Ok(())
    }

    fn encode_all(&self, part: usize, blobs: &[u8]) -> Result<Vec<Vec<u8>>, VectorError> {
        if blobs.is_empty() || !blobs.len().is_multiple_of(self.space.blob_len()) {
            return Err(self.space.size_error(blobs));
        }
        let each = blobs.chunks(self.space.blob_len());
        each.map(|blob| Ok(self.encode(part, &self.space.decode(blob)?)))
            .collect()
    }

    /// The row of a vector, with the length of its error.
    pub(super) fn encode(&self, part: usize, values: &[f64]) -> Vec<u8> {
        let format = self.parts[part].graph.format;
        let length = space::dot(values, values).sqrt();
        let exact: Vec<f64> = match self.space.metric {
            Metric::Cosine if length == 0.0 => vec![0.0; values.len()],
            Metric::Cosine => values.iter().map(|it| it * length.recip()).collect(),
            _ => values.to_vec(),
        };
        let floats: Vec<f32> = exact.iter().map(|it| *it as f32).collect();
        let mut row = format.encode(&floats, length as f32);
        let header = Header::of(&row);
        let decode = |code: &u8| f64::from(*code as i8) * f64::from(header.scale);
        let stored: Vec<f64> = match part {
            CODES => format.codes(&row).iter().map(decode).collect(),
            _ => floats.iter().map(|it| f64::from(*it)).collect(),
        };
        let extra = space::squared_l2(&exact, &stored).sqrt() as f32;
        Header { extra, ..header }.store(&mut row);
        row
    }

    fn add(&mut self, part: usize, document: u32, seed: u64, rows: &[Vec<u8>]) {
        let Part { graph, owners } = &mut self.parts[part];
        for (number, row) in (0..).zip(rows) {
            let node = graph.add(row, seed.wrapping_add(number), self.options.ef_construction);
            let next = std::mem::replace(&mut self.documents[document], Location::new(part, node));
            owners[node] = Owner { document, next };
        }
    }

    /// Removes a document's vectors; false if it had none. Its ID may be reused at once.
    pub fn remove(&mut self, document: u32) -> bool {
        if !self.contains(document) {
            return false;
        }
        let mut next = std::mem::take(&mut self.documents[document]);
        while let Some((part, node)) = next.get() {
            next = self.parts[part].owners[node].next;
            self.parts[part].graph.remove(node);
        }
        true
    }

    /// Whether a document has vectors.
    pub fn contains(&self, document: u32) -> bool {
        document < self.document_limit() && self.documents[document].get().is_some()
    }

    /// All document IDs are below this.
    pub(super) fn document_limit(&self) -> u32 {
        self.documents.len()
    }

    /// The part and the node of each vector of a document below the limit.
    pub(super) fn nodes(&self, document: u32) -> impl Iterator<Item = (usize, u32)> {
        let next = |&(part, node): &(usize, u32)| self.parts[part].owners[node].next.get();
        std::iter::successors(self.documents[document].get(), next)
    }

    fn graphs(&self) -> impl Iterator<Item = &Graph> {
        self.parts.iter().map(|part| &part.graph)
    }

    /// The number of vectors.
    pub fn len(&self) -> usize {
        self.graphs().map(Graph::len).sum()
    }

    /// Whether there are no vectors.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Bytes on the heap.
    pub fn bytes(&self) -> usize {
        let parts = self
            .parts
            .iter()
            .map(|it| it.graph.bytes() + it.owners.bytes());
        self.documents.bytes() + parts.sum::<usize>()
    }

    /// Vectors that wait to be linked or unlinked. They make queries slower, but not wrong.
    pub fn backlog(&self) -> usize {
        self.graphs().map(Graph::backlog).sum()
    }

    /// Whether `maintain` has work.
    pub fn needs_maintenance(&self) -> bool {
        !self.graphs().all(Graph::is_settled) || self.sample.borrow().is_some()
    }

    /// Links new vectors, frees removed ones, and measures recall.
    pub fn maintain(&mut self, source: &mut Source<'_>, budget: &mut u64) {
        self.check_sample(source, budget);
        while !self.graphs().all(Graph::is_settled) {
            for part in [FLOATS, CODES] {
                match self.parts[part].graph.step(budget) {
                    Event::Linked { node, nearby }
                        if part == CODES && self.is_too_coarse(node, nearby) =>
                    {
                        self.store_as_floats(self.parts[CODES].document(node), source);
                    }
                    Event::Compacted(node) => self.renumber(part, node),
                    _ => {}
                }
            }
            if *budget == 0 {
                return;
            }
        }
    }

    /// Whether the quantization error of `node` would reorder its neighbors. Only a share of 1 / sqrt(dimension) of the error
    /// lies in the direction of a neighbor, but all of it affects inner products.
    fn is_too_coarse(&self, node: u32, nearby: u32) -> bool {
        let graph = &self.parts[CODES].graph;
        let least = if self.space.metric == Metric::Ip {
            20.0
        } else {
            5.0
        };
        let margin = (200.0 / (self.space.dimension as f32).sqrt()).max(least);
        let squared = graph
            .format
            .distance(Measure::L2, graph.row(node), graph.row(nearby));
        squared < (margin * Header::of(graph.row(node)).extra).powi(2)
    }

    fn store_as_floats(&mut self, document: u32, source: &mut Source<'_>) {
        let mut blobs = Vec::new();
        source(document, &mut blobs);
        if let Ok(rows) = self.encode_all(FLOATS, &blobs) {
            self.remove(document);
            self.add(FLOATS, document, u64::from(document) << 32, &rows);
        }
    }

    /// Follows `Event::Compacted`.
    fn renumber(&mut self, part: usize, node: u32) {
        let owners = &mut self.parts[part].owners;
        owners.swap_remove(node);
        let last = owners.len();
        if node == last {
            return;
        }
        let mut link = &mut self.documents[owners[node].document];
        while *link != Location::new(part, last) {
            let (_, next) = link.get().expect("a document lists all of its vectors");
            link = &mut owners[next].next;
        }
        *link = Location::new(part, node);
    }

    fn check_sample(&mut self, source: &mut Source<'_>, budget: &mut u64) {
        let Some(mut sample) = self.sample.take() else {
            return;
        };
        let Some((found, expected)) = sample.step(self, source, budget) else {
            *self.sample.get_mut() = Some(sample);
            return;
        };
        if self.recall_expected > RECALL_WINDOW {
            self.recall_found /= 2;
            self.recall_expected /= 2;
        }
        self.recall_found += found;
        self.recall_expected += expected;
    }

    pub(super) fn count_computations(&self, count: usize) {
        self.computations
            .set(self.computations.get() + count as u64);
    }

    /// Takes a recall sample if one is due.
    pub(super) fn offer_sample(&self, sample: impl FnOnce() -> RecallSample) {
        if self.computations.get() >= self.next_sample.get() {
            self.next_sample
                .set(self.computations.get() + SAMPLE_INTERVAL * self.len() as u64);
            self.sample
                .borrow_mut()
                .get_or_insert_with(|| Box::new(sample()));
        }
    }

    /// The current counters.
    pub fn stats(&self) -> VectorStats {
        VectorStats {
            vectors: self.len() as u64,
            unlinked: self.graphs().map(|it| it.unlinked().len()).sum(),
            tombstones: self.graphs().map(Graph::tombstones).sum(),
            bytes: self.bytes() as u64,
            distance_computations: self.computations.get(),
            recall_found: self.recall_found,
            recall_expected: self.recall_expected,
        }
    }

    /// Starts a query for the neighbors of `blob`.
    pub fn search(&self, blob: &[u8], query: VectorQuery) -> Result<VectorSearch, VectorError> {
        Ok(VectorSearch::new(self, self.space.decode(blob)?, query))
    }
}
