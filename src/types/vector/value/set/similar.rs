//! The search of VSIM. It is resumable, but every step must get the same state of the set.

use std::collections::BTreeSet;

use super::filter::Filter;
use super::value::{VectorSet, score};
use crate::graph::State;
use crate::row::Measure;
use crate::traversal::{Probe, SCAN_BATCH, Scored, Traversal, is_scan_cheaper};

/// The default `filter_ef` for each wanted result.
const FILTER_EF_PER_RESULT: usize = 100;

/// The options of VSIM.
pub struct SimilarOptions {
    /// The most results.
    pub count: usize,
    /// The search effort.
    pub ef: usize,
    /// The lowest score of a result is 1 minus this.
    pub epsilon: f64,
    /// A condition on the attributes.
    pub filter: Option<Filter>,
    /// About how many nodes a filtered search expands at most.
    pub filter_ef: Option<usize>,
    /// Forces a scan.
    pub is_exact: bool,
}

impl Default for SimilarOptions {
    fn default() -> Self {
        SimilarOptions {
            count: 10,
            ef: 100,
            epsilon: 1.0,
            filter: None,
            filter_ef: None,
            is_exact: false,
        }
    }
}

impl SimilarOptions {
    fn accepts(&self, set: &VectorSet, node: u32, budget: &mut u64) -> bool {
        self.filter.as_ref().is_none_or(|filter| {
            set.element(node)
                .attributes()
                .is_some_and(|it| filter.matches(it, budget))
        })
    }
}

enum Phase {
    /// Scans all nodes from this ID on.
    Scan(u32),
    Traverse(Box<Traversal>),
    Done,
}

/// A running search.
pub struct Similar {
    options: SimilarOptions,
    row: Vec<u8>,
    phase: Phase,
    /// While this is set, a scan collects this many of the nearest nodes. Only those are then filtered, as `filter_ef` asks.
    shortlist: Option<usize>,
    /// Scored nodes that the filter has yet to see.
    pending: Vec<Scored>,
    /// Their IDs are inverted, so that the newer of two equally near elements comes first, as it tends to in Redis.
    results: BTreeSet<Scored>,
}

fn invert_id(scored: Scored) -> Scored {
    Scored::new(scored.distance(), !scored.id())
}

impl Similar {
    /// Starts a search for a vector of the set's dimension.
    pub fn new(set: &VectorSet, vector: &[f32], options: SimilarOptions) -> Similar {
        let (ef, m) = (options.ef.max(options.count), set.graph.layers.m());
        let (mut phase, mut shortlist) = (Phase::Scan(0), None);
        if !options.is_exact && !is_scan_cheaper(set.count(), set.count(), ef, m) {
            let mut traversal = Traversal::new(0, ef);
            if options.filter.is_some() {
                let expansions = options
                    .filter_ef
                    .unwrap_or(options.count * FILTER_EF_PER_RESULT);
                traversal.computations_max = expansions.max(ef).saturating_mul(2 * m);
            }
            phase = Phase::Traverse(Box::new(traversal));
        } else if !options.is_exact && options.filter.is_some() {
            shortlist = options
                .filter_ef
                .map(|it| it.saturating_mul(2 * m))
                .filter(|it| *it < set.count());
        }
        Similar {
            options,
            row: set.encode(vector),
            phase,
            shortlist,
            pending: Vec::new(),
            results: BTreeSet::new(),
        }
    }

    /// Continues the search; true when it is complete.
    pub fn step(&mut self, set: &VectorSet, mut budget: u64) -> bool {
        while budget > 0 {
            if let Some(scored) = self.pending.pop() {
                self.offer(set, scored, &mut budget);
                continue;
            }
            self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
                Phase::Scan(from) if from < set.graph.id_limit() => {
                    let end = from + SCAN_BATCH as u32;
                    self.score_all(
                        set,
                        (from..end).filter(|it| set.graph.contains(*it)).collect(),
                        &mut budget,
                    );
                    Phase::Scan(end)
                }
                Phase::Traverse(traversal) => self.traverse(set, traversal, &mut budget),
                Phase::Scan(_) if self.shortlist.take().is_some() => {
                    let nearest = std::mem::take(&mut self.results).into_iter();
                    self.pending.extend(nearest.rev().map(invert_id));
                    Phase::Done
                }
                _ => return true,
            };
        }
        false
    }

    fn traverse(
        &mut self,
        set: &VectorSet,
        mut traversal: Box<Traversal>,
        budget: &mut u64,
    ) -> Phase {
        let probe = Probe {
            graph: &set.graph,
            measure: Measure::Dot,
            row: &self.row,
        };
        let mut accept = |node, budget: &mut u64| {
            set.graph.state(node) == State::Linked && self.options.accepts(set, node, budget)
        };
        if !traversal.run(probe, &mut accept, budget) {
            return Phase::Traverse(traversal);
        }
        let found = traversal.take_results();
        if found.len() < self.options.count
            && traversal.computations < traversal.computations_max.min(set.count() / 2)
        {
            return Phase::Scan(0); // the graph is not connected
        }
        self.pending = found;
        self.score_all(set, set.graph.unlinked().iter().collect(), budget);
        self.pending.sort_unstable_by(|a, b| b.cmp(a));
        Phase::Done
    }

    fn score_all(&mut self, set: &VectorSet, nodes: Vec<u32>, budget: &mut u64) {
        let probe = Probe {
            graph: &set.graph,
            measure: Measure::Dot,
            row: &self.row,
        };
        probe.score_each(&nodes, |it| self.pending.push(it));
        set.graph.format.charge(budget, nodes.len());
    }

    fn offer(&mut self, set: &VectorSet, scored: Scored, budget: &mut u64) {
        let result = invert_id(scored);
        let is_full = self.results.len() == self.shortlist.unwrap_or(self.options.count);
        if is_full && self.results.last() < Some(&result)
            || 1.0 - score(scored.distance()) > self.options.epsilon
            || self.shortlist.is_none() && !self.options.accepts(set, scored.id(), budget)
        {
            return;
        }
        set.graph.format.charge(budget, 2);
        self.results.insert(result);
        if is_full {
            self.results.pop_last();
        }
    }

    /// The number of results that have not been taken.
    pub fn remaining(&self) -> usize {
        self.results.len()
    }

    /// Takes the best result: its node and its score.
    pub fn take_best(&mut self) -> Option<(u32, f64)> {
        self.results
            .pop_first()
            .map(|it| (!it.id(), score(it.distance())))
    }
}
