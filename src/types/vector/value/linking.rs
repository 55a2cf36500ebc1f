//! Chooses a node's links, and repairs the graph when a node is removed.
//!
//! Links follow HNSW's diversity heuristic. Since they are bidirectional, dropping one also affects its other end, so a full node
//! keeps its links to nodes that have few, and keeps a long link unless its ends have a common neighbor.

use super::graph::Graph;
use super::traversal::{Probe, Scored, Traversal};

/// The rank of `Job::nearby`.
const NEARBY_RANK: usize = 10;
/// The most partners that a repair considers for one node.
const PARTNERS_MAX: usize = 32;
/// A neighbor covers a candidate only if it is nearer by this factor (Vamana's alpha). That saves queries 7 % of their distances.
const COVER_RATIO: f32 = 1.1;
/// A link that is this much longer than a node's short ones may be the only one between two clusters.
const BRIDGE_RATIO: f32 = 2.0;

/// The linking of one node in one level. It keeps the links that the node already has.
#[derive(Clone)]
pub struct Job {
    pub node: u32,
    level: usize,
    ef: usize,
    phase: Phase,
    /// The nearest first.
    candidates: Vec<Scored>,
}

#[derive(Clone)]
enum Phase {
    New,
    Search(Box<Traversal>),
    /// Links candidates in different directions, from this index on.
    Diverse(usize),
    /// Links any candidates, until the node has the minimum.
    Fill(usize),
}

/// A node with fewer links is hard to find.
fn links_min(graph: &Graph, level: usize) -> usize {
    (graph.layers.capacity(level) / 4).max(1)
}

impl Job {
    pub fn new(node: u32, level: usize, ef: usize) -> Job {
        Job {
            node,
            level,
            ef,
            phase: Phase::New,
            candidates: Vec::new(),
        }
    }

    /// A neighbor whose distance shows how dense the node's surroundings are.
    pub fn nearby(&self) -> Option<u32> {
        self.candidates.get(NEARBY_RANK - 1).map(|it| it.id())
    }

    /// Continues the job; true when it is complete.
    pub fn run(&mut self, graph: &mut Graph, budget: &mut u64) -> bool {
        let (node, level) = (self.node, self.level);
        loop {
            match self.phase {
                Phase::New => self.phase = Phase::Search(Box::new(Traversal::new(level, self.ef))),
                Phase::Search(ref mut traversal) => {
                    if !traversal.run(Probe::of_node(graph, node), &mut |it, _| it != node, budget)
                    {
                        return false;
                    }
                    self.candidates = traversal.take_results();
                    self.candidates.sort_unstable();
                    if graph.layers.level_of(node) < level {
                        graph.layers.enter(node, level);
                    }
                    self.phase = Phase::Diverse(0);
                }
                Phase::Diverse(at) => {
                    match self.candidate(graph, at, graph.layers.capacity(level) / 2) {
                        Some(candidate) => {
                            if !is_covered(graph, node, candidate, level, budget) {
                                self.link(graph, candidate, budget);
                            }
                            self.phase = Phase::Diverse(at + 1);
                        }
                        None => self.phase = Phase::Fill(0),
                    }
                }
                Phase::Fill(at) => match self.candidate(graph, at, links_min(graph, level) + 1) {
                    Some(candidate) => {
                        self.link(graph, candidate, budget);
                        self.phase = Phase::Fill(at + 1);
                    }
                    None => return true,
                },
            }
            if *budget == 0 {
                return false;
            }
        }
    }

    /// The candidate with this index, unless the node has the `wanted` number of links.
    fn candidate(&self, graph: &Graph, at: usize, wanted: usize) -> Option<Scored> {
        let needs_more = graph.layers.link_count(self.node, self.level) < wanted;
        self.candidates.get(at).copied().filter(|_| needs_more)
    }

    /// Links the node to a candidate, unless that is full of better links.
    fn link(&self, graph: &mut Graph, candidate: Scored, budget: &mut u64) {
        let (node, level, other) = (self.node, self.level, candidate.id());
        let own = &graph.layers.links(node, level);
        if own.contains(&other) {
            return;
        }
        if graph.layers.is_full(other, level) {
            let is_needed = own.len() < links_min(graph, level);
            let ranked = Probe::of_node(graph, other).rank(&graph.layers.links(other, level));
            graph.format.charge(budget, 2 * ranked.len());
            let floor = if is_needed {
                f32::NEG_INFINITY
            } else {
                candidate.distance()
            };
            if let Some(dropped) = self.redundant_link(graph, &ranked, floor, budget) {
                graph.layers.disconnect(other, dropped, level);
            } else if is_needed && own.len() + 2 <= graph.layers.capacity(level) {
                // The node is inserted into an existing link.
                let nearest = Probe::of_node(graph, node).rank(&graph.layers.links(other, level));
                let Some(end) = nearest.iter().find(|it| !own.contains(&it.id())) else {
                    return;
                };
                graph.layers.disconnect(other, end.id(), level);
                graph.layers.connect(node, end.id(), level);
            } else {
                return;
            }
        }
        graph.layers.connect(node, other, level);
    }

    /// The longest of a node's `ranked` links, from `floor` on, whose end is nearer to another neighbor.
    fn redundant_link(
        &self,
        graph: &Graph,
        ranked: &[Scored],
        floor: f32,
        budget: &mut u64,
    ) -> Option<u32> {
        let longest = ranked.iter().enumerate().rev().take(PARTNERS_MAX);
        for (at, end) in longest.take_while(|(_, it)| it.distance() >= floor) {
            let links = &graph.layers.links(end.id(), self.level);
            if links.len() <= links_min(graph, self.level) {
                continue;
            }
            graph.format.charge(budget, 1 + at / 2);
            let may_be_bridge =
                end.distance() >= BRIDGE_RATIO * ranked[ranked.len() / 4].distance();
            let mut detours = ranked[..at].iter().map(|it| it.id()).chain([self.node]);
            if detours.any(|via| {
                (!may_be_bridge || links.contains(&via))
                    && graph.distance(via, end.id()) <= end.distance()
            }) {
                return Some(end.id());
            }
        }
        None
    }
}

/// Whether a neighbor of `node` is nearer to `candidate` than `node` is, or has the same vector.
fn is_covered(graph: &Graph, node: u32, candidate: Scored, level: usize, budget: &mut u64) -> bool {
    let probe = Probe::of_node(graph, candidate.id());
    graph.layers.links(node, level).iter().any(|neighbor| {
        graph.format.charge(budget, 1);
        probe.score(*neighbor).distance() * COVER_RATIO < candidate.distance()
            || graph.row(*neighbor) == probe.row
    })
}

/// Removes the links of `node`, and links its former neighbors in pairs. Those left with too few links search for more.
pub fn bypass(graph: &mut Graph, node: u32, level: usize, budget: &mut u64) {
    let ranked = Probe::of_node(graph, node).rank(&graph.layers.links(node, level));
    let neighbors: Vec<u32> = ranked.iter().map(|it| it.id()).collect();
    for neighbor in &neighbors {
        graph.layers.disconnect(node, *neighbor, level);
    }
    // The farthest chooses first, because its link may have been the only one between two clusters.
    let mut waiting = neighbors.clone();
    while let Some(from) = waiting.pop() {
        let possible = neighbors
            .iter()
            .copied()
            .filter(|it| graph.layers.can_connect(from, *it, level));
        let partners: Vec<u32> = possible.take(PARTNERS_MAX).collect();
        graph.format.charge(budget, 4 + partners.len());
        let ranked = Probe::of_node(graph, from).rank(&partners);
        if let Some(partner) = ranked.first() {
            graph.layers.connect(from, partner.id(), level);
            waiting.retain(|it| *it != partner.id());
        }
    }
    for neighbor in neighbors {
        replenish(graph, neighbor, level);
    }
}

/// Schedules a search for more links if `node` has too few.
pub fn replenish(graph: &mut Graph, node: u32, level: usize) {
    if graph.layers.link_count(node, level) < links_min(graph, level) {
        graph.schedule(node, level);
    }
}
