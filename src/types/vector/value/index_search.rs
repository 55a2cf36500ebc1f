//! KNN and range queries on a vector field.
//!
//! A scan or a traversal yields candidates, each with a lower bound of its exact distance. They are reranked in the order of these
//! bounds until none can be a result. A scan is therefore exact, although it reads few of the documents' vectors.

use std::cmp::Reverse;
use std::collections::{BTreeSet, BinaryHeap};

use roaring::RoaringBitmap;

use super::graph::State;
use super::index::{Source, VectorIndex};
use super::row::{Header, Measure};
use super::space::Metric;
use super::traversal::{Probe, SCAN_BATCH, Scored, TRAVERSAL_EF_MAX, Traversal, is_scan_cheaper};

/// A scan reranks when it has this many candidates.
const CANDIDATES_MAX: usize = 2048;
/// The first effort of a range query.
const RANGE_EF: usize = 64;
/// The estimated cost of looking up a document, without reading its vectors.
const LOOKUP_NS: u64 = 500;

/// Which documents a query wants.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// This many of the nearest.
    Nearest(usize),
    /// All up to this distance.
    Within(f64),
}

/// The parameters of a query.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct VectorQuery {
    /// Which documents it wants.
    pub target: Target,
    /// Overrides `HnswOptions::ef_runtime`.
    pub ef: Option<usize>,
    /// Overrides `HnswOptions::epsilon`.
    pub epsilon: Option<f64>,
    /// Forces a scan.
    pub exact: bool,
}

impl VectorQuery {
    /// A query with the field's defaults.
    pub fn new(target: Target) -> Self {
        VectorQuery {
            target,
            ef: None,
            epsilon: None,
            exact: false,
        }
    }
}

/// A result. Results are ordered by distance, then by document.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Neighbor {
    /// The document's ID.
    pub document: u32,
    /// The exact distance of its nearest vector. It is never NaN.
    pub distance: f64,
}

impl Eq for Neighbor {}

impl Ord for Neighbor {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.distance
            .total_cmp(&other.distance)
            .then(self.document.cmp(&other.document))
    }
}

impl PartialOrd for Neighbor {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// The best documents so far.
struct Results {
    count: usize,
    best: BTreeSet<Neighbor>,
    /// Further documents at the distance `limit`.
    ties: Vec<Neighbor>,
    /// No result is farther.
    limit: f64,
}

impl Results {
    fn add(&mut self, neighbor: Neighbor) {
        if neighbor.distance <= self.limit {
            self.best.insert(neighbor);
        }
        if self.best.len() > self.count {
            self.ties.extend(self.best.pop_last());
        }
        if let Some(worst) = self.best.last().filter(|_| self.best.len() == self.count) {
            if worst.distance < self.limit {
                self.ties.clear();
            }
            self.limit = worst.distance;
        }
    }
}

/// Vectors only move from unlinked to linked and from part 0 to part 1, so this order misses none that moves meanwhile.
enum Phase {
    Plan,
    /// Scans the documents from this ID on.
    Scan(u32),
    /// Scans a part's unlinked nodes from this ID on.
    Unlinked(usize, u32),
    Traverse(usize, Box<Traversal>),
    /// Decides whether to repeat the traversal with more effort.
    Review,
    Done,
}

/// A running query.
pub struct VectorSearch {
    query: VectorQuery,
    values: Vec<f64>,
    /// The query in the format of each part, once that is needed.
    rows: [Vec<u8>; 2],
    ef: usize,
    phase: Phase,
    is_exact: bool,
    /// A traversal has not reached well beyond the radius.
    is_saturated: bool,
    /// Documents with their lower bounds.
    candidates: BinaryHeap<Reverse<Scored>>,
    is_reranking: bool,
    reranked: RoaringBitmap,
    results: Results,
    computations: usize,
}

impl VectorSearch {
    pub(super) fn new(index: &VectorIndex, values: Vec<f64>, query: VectorQuery) -> Self {
        let (count, limit, ef_min) = match query.target {
            Target::Nearest(count) => (count, f64::INFINITY, count),
            Target::Within(radius) => (usize::MAX, radius, RANGE_EF),
        };
        VectorSearch {
            query,
            values,
            rows: Default::default(),
            ef: query.ef.unwrap_or(index.options.ef_runtime).max(ef_min),
            phase: if count == 0 { Phase::Done } else { Phase::Plan },
            is_exact: true,
            is_saturated: false,
            candidates: BinaryHeap::new(),
            is_reranking: false,
            reranked: RoaringBitmap::new(),
            results: Results {
                count,
                best: BTreeSet::new(),
                ties: Vec::new(),
                limit,
            },
            computations: 0,
        }
    }

    /// Continues the query among the documents in `filter`; true when it is complete. The index may change between steps.
    pub fn step(
        &mut self,
        index: &VectorIndex,
        filter: Option<&RoaringBitmap>,
        source: &mut Source<'_>,
        budget: &mut u64,
    ) -> bool {
        let is_done = self.advance(index, filter, source, budget);
        index.count_computations(std::mem::take(&mut self.computations));
        let is_knn = matches!(self.query.target, Target::Nearest(1..=TRAVERSAL_EF_MAX));
        if is_done && is_knn && filter.is_none() && index.options.m > 0 && !index.is_empty() {
            index.offer_sample(|| RecallSample::of(self, index));
        }
        is_done
    }

    /// Whether the query has used a scan instead of the graph.
    pub fn is_exact(&self) -> bool {
        self.is_exact
    }

    /// The results, the nearest first. Those that tie with the last of a KNN query are included.
    pub fn finish(self) -> Vec<Neighbor> {
        self.results
            .best
            .into_iter()
            .chain(self.results.ties)
            .collect()
    }

    fn advance(
        &mut self,
        index: &VectorIndex,
        filter: Option<&RoaringBitmap>,
        source: &mut Source<'_>,
        budget: &mut u64,
    ) -> bool {
        for (part, row) in self.rows.iter_mut().enumerate() {
            if row.is_empty() && index.parts[part].graph.id_limit() > 0 {
                *row = index.encode(part, &self.values);
            }
        }
        loop {
            if self.is_reranking && !self.rerank(index, source, budget) {
                return false;
            }
            self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
                Phase::Plan => self.plan(index, filter),
                Phase::Scan(from) => self.scan(index, filter, from, budget),
                Phase::Unlinked(part, from) => {
                    self.scan_unlinked(index, filter, part, from, budget)
                }
                Phase::Traverse(part, traversal) => {
                    self.traverse(index, filter, part, traversal, budget)
                }
                Phase::Review => self.review(),
                Phase::Done => return true,
            };
            self.is_reranking = matches!(self.phase, Phase::Review | Phase::Done)
                || self.candidates.len() >= CANDIDATES_MAX;
            if *budget == 0 {
                return false;
            }
        }
    }

    fn plan(&mut self, index: &VectorIndex, filter: Option<&RoaringBitmap>) -> Phase {
        let (total, m) = (index.len(), index.parts[0].graph.layers.m());
        let matches = filter.map_or(total, |it| total.min(it.len() as usize));
        self.is_exact = self.query.exact || m == 0 || is_scan_cheaper(matches, total, self.ef, m);
        if self.is_exact {
            Phase::Scan(0)
        } else {
            Phase::Unlinked(0, 0)
        }
    }

    fn review(&mut self) -> Phase {
        let needs_more = match self.query.target {
            Target::Nearest(count) => self.results.best.len() < count,
            Target::Within(_) => std::mem::take(&mut self.is_saturated),
        };
        self.ef *= 4;
        if needs_more { Phase::Plan } else { Phase::Done }
    }

    fn scan(
        &mut self,
        index: &VectorIndex,
        filter: Option<&RoaringBitmap>,
        from: u32,
        budget: &mut u64,
    ) -> Phase {
        let remaining = from..index.document_limit().max(from);
        let documents: Vec<u32> = match filter {
            Some(filter) => next_batch(filter.range(remaining)),
            None => remaining.take(SCAN_BATCH).collect(),
        };
        *budget = budget.saturating_sub(4 * SCAN_BATCH as u64);
        let mut nodes = [(); 2].map(|()| Vec::with_capacity(SCAN_BATCH));
        for document in &documents {
            index
                .nodes(*document)
                .for_each(|(part, node)| nodes[part].push(node));
        }
        for (part, nodes) in nodes.iter().enumerate() {
            self.consider(index, part, nodes, budget);
        }
        documents
            .get(SCAN_BATCH - 1)
            .map_or(Phase::Done, |last| Phase::Scan(last + 1))
    }

    fn scan_unlinked(
        &mut self,
        index: &VectorIndex,
        filter: Option<&RoaringBitmap>,
        part: usize,
        from: u32,
        budget: &mut u64,
    ) -> Phase {
        let Some(owner) = index.parts.get(part) else {
            return Phase::Review;
        };
        if owner.graph.len() == 0 {
            return Phase::Unlinked(part + 1, 0);
        }
        let mut nodes = next_batch(owner.graph.unlinked().range(from..));
        let Some(&last) = nodes.last() else {
            return Phase::Traverse(part, Box::new(Traversal::new(0, self.ef)));
        };
        *budget = budget.saturating_sub(10 * SCAN_BATCH as u64);
        nodes.retain(|node| filter.is_none_or(|it| it.contains(owner.document(*node))));
        self.consider(index, part, &nodes, budget);
        Phase::Unlinked(part, last + 1)
    }

    fn traverse(
        &mut self,
        index: &VectorIndex,
        filter: Option<&RoaringBitmap>,
        part: usize,
        mut traversal: Box<Traversal>,
        budget: &mut u64,
    ) -> Phase {
        let (owner, probe) = (&index.parts[part], probe(index, part, &self.rows));
        // A settled graph saves the cache miss of reading each node's state.
        let linked_below = if owner.graph.is_settled() {
            owner.graph.id_limit()
        } else {
            0
        };
        let accepts = |node| {
            (node < linked_below || owner.graph.state(node) == State::Linked)
                && filter.is_none_or(|it| it.contains(owner.document(node)))
        };
        // If the filter excludes the query's surroundings, a scan is cheaper after all.
        traversal.computations_max = filter.map_or(usize::MAX, |it| it.len() as usize);
        let mut visit = |node, _: &mut u64| {
            owner.prefetch_document(node);
            accepts(node)
        };
        if !traversal.run(probe, &mut visit, budget) {
            return Phase::Traverse(part, traversal);
        }
        self.computations += traversal.computations;
        if traversal.computations > traversal.computations_max {
            self.is_exact = true;
            return Phase::Scan(0);
        }
        let found = traversal
            .take_results()
            .into_iter()
            .filter(|it| accepts(it.id()));
        let found: Vec<Scored> = found
            .map(|it| candidate(index, part, probe.row, it))
            .collect();
        if let Target::Within(radius) = self.query.target {
            let reach = radius + radius.abs() * self.query.epsilon.unwrap_or(index.options.epsilon);
            let inside = found.iter().filter(|it| f64::from(it.distance()) <= reach);
            self.is_saturated |= inside.count() > self.ef / 2;
        }
        self.candidates.extend(found.into_iter().map(Reverse));
        Phase::Unlinked(part + 1, 0)
    }

    /// Makes candidates of those `nodes` that could be results.
    fn consider(&mut self, index: &VectorIndex, part: usize, nodes: &[u32], budget: &mut u64) {
        if nodes.is_empty() {
            return;
        }
        let probe = probe(index, part, &self.rows);
        probe.graph.format.charge(budget, nodes.len());
        self.computations += nodes.len();
        probe.score_each(nodes, |scored| {
            let candidate = candidate(index, part, probe.row, scored);
            if f64::from(candidate.distance()) <= self.results.limit {
                self.candidates.push(Reverse(candidate));
            }
        });
    }

    /// Computes exact distances; true when no candidate is left.
    fn rerank(&mut self, index: &VectorIndex, source: &mut Source<'_>, budget: &mut u64) -> bool {
        let mut blobs = Vec::new();
        while let Some(Reverse(candidate)) = self.candidates.pop() {
            let document = candidate.id();
            if f64::from(candidate.distance()) > self.results.limit {
                break;
            }
            if !index.contains(document) || !self.reranked.insert(document) {
                continue;
            }
            blobs.clear();
            source(document, &mut blobs);
            let vectors = blobs.chunks_exact(index.space.blob_len());
            self.computations += vectors.len();
            let distances = vectors.map(|blob| index.space.distance_to(&self.values, blob));
            if let Some(distance) = distances.reduce(f64::min) {
                self.results.add(Neighbor { document, distance });
            }
            *budget = budget.saturating_sub(LOOKUP_NS + blobs.len() as u64);
            if *budget == 0 {
                return false;
            }
        }
        self.candidates.clear();
        true
    }
}

/// Unlike `collect`, this asks for no size hint, which would count the rest of the bitmap.
fn next_batch(ids: roaring::bitmap::Iter<'_>) -> Vec<u32> {
    let mut batch = Vec::with_capacity(SCAN_BATCH);
    for id in ids.take(SCAN_BATCH) {
        batch.push(id);
    }
    batch
}

fn probe<'a>(index: &'a VectorIndex, part: usize, rows: &'a [Vec<u8>; 2]) -> Probe<'a> {
    let measure = if index.space.metric == Metric::Ip {
        Measure::Dot
    } else {
        Measure::L2
    };
    Probe {
        graph: &index.parts[part].graph,
        measure,
        row: &rows[part],
    }
}

/// The document of a scored node, with a lower bound of its exact distance by the triangle or Cauchy-Schwarz inequality.
#[inline]
fn candidate(index: &VectorIndex, part: usize, query: &[u8], scored: Scored) -> Scored {
    /// Below this, f32 arithmetic has no relative accuracy.
    const UNDERFLOW: f32 = 1e-30;
    let part = &index.parts[part];
    let (a, b) = (Header::of(query), Header::of(part.graph.row(scored.id())));
    let rounding = (16 + index.space.dimension / 16) as f32 * f32::EPSILON;
    let l2 = || {
        let squared =
            scored.distance() * (1.0 - rounding) - (a.offset + b.offset) * rounding - UNDERFLOW;
        (squared.max(0.0).sqrt() - a.extra - b.extra)
            .max(0.0)
            .powi(2)
    };
    let bound = match index.space.metric {
        Metric::L2 => l2(),
        Metric::Cosine => l2() / 2.0 - 1e-12,
        Metric::Ip => {
            let error = a.length * b.extra + a.extra * (b.length + b.extra);
            scored.distance() - error - (1.0 + a.length * b.length) * rounding
        }
    };
    let bound = if bound.is_finite() {
        bound
    } else {
        f32::NEG_INFINITY
    };
    Scored::new(bound, part.document(scored.id()))
}

/// A query that is repeated in the background, as it was and as an exact scan.
pub(super) struct RecallSample([VectorSearch; 2]);

impl RecallSample {
    fn of(search: &VectorSearch, index: &VectorIndex) -> RecallSample {
        let repeat = |exact| {
            VectorSearch::new(
                index,
                search.values.clone(),
                VectorQuery {
                    exact,
                    ..search.query
                },
            )
        };
        RecallSample([true, false].map(repeat))
    }

    /// When both are complete, returns how many true neighbors the query found, and how many there are.
    pub fn step(
        &mut self,
        index: &VectorIndex,
        source: &mut Source<'_>,
        budget: &mut u64,
    ) -> Option<(u64, u64)> {
        if !self
            .0
            .iter_mut()
            .all(|it| it.advance(index, None, source, budget))
        {
            return None;
        }
        let [exact, approximate] = self.0.each_ref().map(|it| &it.results);
        let found = approximate
            .best
            .iter()
            .filter(|it| it.distance <= exact.limit);
        Some((
            found.count().min(exact.best.len()) as u64,
            exact.best.len() as u64,
        ))
    }
}
