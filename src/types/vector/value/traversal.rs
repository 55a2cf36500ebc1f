//! The best-first search of one level of a graph. It is resumable, and a search of level 0 tolerates any change to the graph
//! between its steps, though its results may then name nodes that were removed or renumbered.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::graph::Graph;
use super::row::Measure;
use slotwise_foundation::structures::table::{prefetch, prefetch_all};

/// How far prefetching runs ahead of the distance computations.
const PREFETCH_BYTES: usize = 2048;
/// Up to this many vectors are always scanned.
const SCAN_ALWAYS: usize = 512;
/// A greater effort means a scan, whose steps stay short.
pub const TRAVERSAL_EF_MAX: usize = 16_384;
/// Vectors between two checks of the budget.
pub const SCAN_BATCH: usize = 64;

/// Whether to scan the `matches` of a filter among `total` nodes.
/// A traversal computes about `m` distances for each node that it expands, and only a share of those passes the filter.
pub fn is_scan_cheaper(matches: usize, total: usize, ef: usize, m: usize) -> bool {
    matches <= SCAN_ALWAYS || ef > TRAVERSAL_EF_MAX || matches <= ef * m * total / matches
}

/// An ID with a distance, ordered by the distance first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scored(i64);

impl Scored {
    #[inline(always)]
    pub fn new(distance: f32, id: u32) -> Scored {
        let distance = distance.min(f32::INFINITY); // replaces NaN

        Scored(i64::from(flip_negative(distance.to_bits() as i32)) << 32 | i64::from(id))
    }

    #[inline(always)]
    pub fn id(self) -> u32 {
        self.0 as u32
    }

    #[inline(always)]
    pub fn distance(self) -> f32 {
        f32::from_bits(flip_negative((self.0 >> 32) as i32) as u32)
    }
}

/// Maps the bits of a float to an integer with the same order, and back.
#[inline(always)]
fn flip_negative(bits: i32) -> i32 {
    bits ^ (bits >> 31 & i32::MAX)
}

/// A query vector.
#[derive(Clone, Copy)]
pub struct Probe<'a> {
    pub graph: &'a Graph,
    pub measure: Measure,
    pub row: &'a [u8],
}

impl<'a> Probe<'a> {
    /// A node's own vector, with the measure by which it is linked.
    pub fn of_node(graph: &'a Graph, node: u32) -> Self {
        Probe {
            graph,
            measure: graph.measure,
            row: graph.row(node),
        }
    }

    #[inline(always)]
    pub fn score(&self, node: u32) -> Scored {
        let distance = self
            .graph
            .format
            .distance(self.measure, self.row, self.graph.row(node));
        Scored::new(distance, node)
    }

    /// Scores several nodes, with their cache misses overlapped.
    #[inline(always)]
    pub fn score_each(&self, nodes: &[u32], mut each: impl FnMut(Scored)) {
        let prefix = self.row.len().min(PREFETCH_BYTES);
        let fetch = |node: &u32| {
            let row = &self.graph.row(*node)[..prefix];
            prefetch_all(row);
            prefetch(&row[prefix - 1]);
        };
        let ahead = PREFETCH_BYTES / prefix;
        nodes
            .iter()
            .for_each(|node| prefetch(self.graph.row(*node).as_ptr()));
        nodes.iter().take(ahead).for_each(fetch);
        for (at, node) in nodes.iter().enumerate() {
            if let Some(next) = nodes.get(at + ahead) {
                fetch(next);
            }
            each(self.score(*node));
        }
    }

    /// `nodes`, the nearest first.
    pub fn rank(&self, nodes: &[u32]) -> Vec<Scored> {
        let mut ranked = Vec::with_capacity(nodes.len());
        self.score_each(nodes, |it| ranked.push(it));
        ranked.sort_unstable();
        ranked
    }
}

thread_local! {
    /// A zeroed bitmap, so that a search does not cost time in proportion to the graph's size.
    static SPARE_BITS: Cell<Vec<u64>> = const { Cell::new(Vec::new()) };
}

/// The nodes that a search has seen.
#[derive(Clone)]
struct Visited {
    bits: Vec<u64>,
    order: Vec<u32>,
}

impl Visited {
    fn cover(&mut self, graph: &Graph) {
        let words = graph.id_limit().div_ceil(64) as usize;
        self.bits.resize(words.max(self.bits.len()), 0);
    }

    /// Appends the new ones among `nodes` to `order`, without a branch that could be mispredicted.
    #[inline(always)]
    fn extend(&mut self, nodes: &[u32]) {
        let mut len = self.order.len();
        self.order.extend_from_slice(nodes);
        for node in nodes {
            let (word, bit) = (&mut self.bits[*node as usize / 64], 1 << (node % 64));
            self.order[len] = *node;
            len += usize::from(*word & bit == 0);
            *word |= bit;
        }
        self.order.truncate(len);
    }
}

impl Drop for Visited {
    fn drop(&mut self) {
        for node in &self.order {
            self.bits[*node as usize / 64] = 0;
        }
        let _ = SPARE_BITS.try_with(|spare| spare.set(std::mem::take(&mut self.bits)));
    }
}

#[derive(Clone)]
pub struct Traversal {
    level: usize,
    ef: usize,
    visited: Visited,
    candidates: BinaryHeap<Reverse<Scored>>,
    results: BinaryHeap<Scored>,
    /// Distances computed so far.
    pub computations: usize,
    /// The search ends early beyond this many.
    pub computations_max: usize,
}

/// Decides whether a node may be a result, and charges the budget if that is costly.
pub type Accept<'a> = dyn FnMut(u32, &mut u64) -> bool + 'a;

impl Traversal {
    /// A search for the `ef` nearest nodes of `level`.
    pub fn new(level: usize, ef: usize) -> Traversal {
        Traversal {
            level,
            ef: ef.max(1),
            visited: Visited {
                bits: SPARE_BITS.take(),
                order: Vec::with_capacity(2048),
            },
            candidates: BinaryHeap::with_capacity(512),
            results: BinaryHeap::with_capacity(ef.min(512)),
            computations: 0,
            computations_max: usize::MAX,
        }
    }

    /// Continues the search; true when it is complete.
    pub fn run(&mut self, probe: Probe<'_>, accept: &mut Accept<'_>, budget: &mut u64) -> bool {
        let graph = probe.graph;
        self.visited.cover(graph);
        if self.visited.order.is_empty() {
            let Some(entry) = graph.entry(self.level) else {
                return true;
            };
            // The entry is the way out if the descent ends at a node that has lost its links.
            let start = self.descend(probe).unwrap_or(entry);
            graph.format.charge(budget, self.computations);
            self.visit(probe, &[start, entry], accept, budget);
        }
        while let Some(Reverse(nearest)) = self.candidates.pop() {
            if nearest.distance() > self.limit() || self.computations > self.computations_max {
                break;
            }
            if nearest.id() < graph.id_limit() {
                self.visit(
                    probe,
                    &graph.layers.links(nearest.id(), self.level),
                    accept,
                    budget,
                );
            }
            if *budget == 0 {
                return false;
            }
        }
        true
    }

    /// Greedily approaches the query in the higher levels.
    fn descend(&mut self, probe: Probe<'_>) -> Option<u32> {
        let layers = &probe.graph.layers;
        let mut nearest = probe.score(probe.graph.entry(layers.top_level())?);
        for level in (self.level + 1..=layers.top_level()).rev() {
            loop {
                let (from, links) = (nearest, layers.links(nearest.id(), level));
                probe.score_each(&links, |it| nearest = nearest.min(it));
                self.computations += links.len();
                if nearest == from {
                    break;
                }
            }
        }
        Some(nearest.id())
    }

    /// The distance of the worst result, if there are enough.
    fn limit(&self) -> f32 {
        let worst = self
            .results
            .peek()
            .filter(|_| self.results.len() == self.ef);
        worst.map_or(f32::INFINITY, |it| it.distance())
    }

    fn visit(
        &mut self,
        probe: Probe<'_>,
        nodes: &[u32],
        accept: &mut Accept<'_>,
        budget: &mut u64,
    ) {
        let known = self.visited.order.len();
        self.visited.extend(nodes);
        let new = &self.visited.order[known..];
        self.computations += new.len();
        probe.graph.format.charge(budget, new.len() + 2);
        probe.score_each(new, |scored| {
            let is_full = self.results.len() == self.ef;
            if is_full
                && !self
                    .results
                    .peek()
                    .is_some_and(|worst| scored.distance() < worst.distance())
            {
                return;
            }
            self.candidates.push(Reverse(scored));
            probe.graph.layers.prefetch(scored.id());
            if !accept(scored.id(), budget) {
                return;
            }
            if !is_full {
                self.results.push(scored);
            } else if let Some(mut worst) = self.results.peek_mut() {
                *worst = scored;
            }
        });
    }

    /// Takes the results, in no order.
    pub fn take_results(&mut self) -> Vec<Scored> {
        std::mem::take(&mut self.results).into_vec()
    }
}
