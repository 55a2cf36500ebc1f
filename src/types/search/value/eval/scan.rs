//! Drives a query through its stages: the negated patterns, the vector ranges, the filter and search of KNN, and the pass that
//! yields the matches.

use std::cell::RefCell;
use std::sync::Arc;

use roaring::RoaringBitmap;

use super::batch::{Batch, Scores};
use super::exclusions::Exclusions;
use super::neighbors::{NeighborSearch, Neighbors};
use super::plan::{Context, Plan, Planner};
use super::proximity::PositionWork;
use super::prune::Floor;
use super::score::{Explanation, ScoreBuffer, explain, score_window};
use super::shortlist::{Shortlist, ShortlistRequest};
use super::window::{Bitmap, GROUP_SIZE, Window};
use super::{Profile, Statistics, spend};
use crate::index::column::CHUNK;
use crate::query::Kind;
use crate::{DocId, Error, Index, Query, Source};

/// The cost of matching and scoring one posting.
const ENTRY_COST: usize = 8;
/// The cost of ruling out a group of documents by its first key.
const SKIPPED_GROUP_COST: usize = 5;

/// A matching document.
#[derive(Clone, Copy)]
pub struct Match<'a> {
    /// Its ID, valid during this step.
    pub id: DocId,
    /// Its key.
    pub key: &'a [u8],
    /// Its score, or 0 if scores were not requested. BM25STD.NORM is not yet divided by the maximum.
    pub score: f64,
    /// Parallel to [`Query::distance_names`].
    pub distances: &'a [Option<f64>],
    batch: &'a Batch<'a>,
}

impl<'a> Match<'a> {
    /// How its score is computed.
    pub fn explain(&self) -> Option<Explanation> {
        explain(self.batch.context, self.batch.plan, self.id)
    }

    /// The first `most` distinct words through which it matches, including the expansions of patterns.
    pub fn words(&self, most: usize) -> Vec<&'a [u8]> {
        let (batch, mut words) = (self.batch, Vec::new());
        batch
            .plan
            .matched_words(batch.context.index, self.id, most, &mut words);
        words
    }
}

/// Receives a batch and the budget. To end the step within the batch, it returns the last ID that it has processed.
type Consumer<'a> = dyn FnMut(&Batch<'_>, &mut usize) -> Option<DocId> + 'a;

/// Yields one shard's matches in ID order. With KNN, these are the shard's own nearest neighbors.
pub struct Scan {
    query: Arc<Query>,
    statistics: Arc<Statistics>,
    exclusions: Exclusions,
    neighbors: Vec<Neighbors>,
    search: NeighborSearch,
    /// The documents among which KNN searches.
    knn_filter: Option<(Pass, RoaringBitmap)>,
    position_work: PositionWork,
    pub(super) pass: Pass,
}

impl Scan {
    /// Starts a scan with the merged statistics of all shards.
    pub fn new(query: Arc<Query>, statistics: Arc<Statistics>, scored: bool) -> Scan {
        let pass = Pass {
            scored,
            profile: Profile::new(&query),
            ..Pass::default()
        };
        Scan {
            exclusions: Exclusions::new(&query),
            query,
            statistics,
            neighbors: Vec::new(),
            search: NeighborSearch::default(),
            knn_filter: None,
            position_work: PositionWork::default(),
            pass,
        }
    }

    /// Works for about `budget` nanoseconds, including the costs that `visit` returns. Returns true when done.
    pub fn step(
        &mut self,
        index: &Index,
        source: &dyn Source,
        budget: usize,
        visit: &mut dyn FnMut(Match<'_>) -> usize,
    ) -> bool {
        let mut distances = Vec::new();
        self.step_batches(index, source, budget, &mut |batch, left| {
            batch.ids().find(|&id| {
                distances.clear();
                distances.extend(batch.distances(id));
                let cost = visit(Match {
                    id,
                    key: batch.key(id),
                    score: batch.score(id),
                    distances: &distances,
                    batch,
                });
                spend(left, cost.saturating_add(10));
                *left == 0
            })
        })
    }

    /// Fails if a step has met a document that is too costly to evaluate. The matches are then invalid.
    pub fn check(&self) -> Result<(), Error> {
        self.position_work.check()
    }

    /// Begins again with all documents.
    pub(super) fn restart(&mut self) {
        let result_count = self.pass.floor.get_mut().result_count;
        *self = Scan::new(
            self.query.clone(),
            self.statistics.clone(),
            self.pass.scored,
        );
        self.pass.floor.get_mut().result_count = result_count;
    }

    /// Declares that only this many matches with the highest scores are wanted.
    pub(super) fn keep_best_scores(&mut self, result_count: usize) {
        self.pass.floor.get_mut().result_count = Some(result_count);
    }

    pub(super) fn query(&self) -> &Query {
        &self.query
    }

    /// The counters so far.
    pub fn profile(&self) -> Profile {
        self.pass.profile.clone()
    }

    pub(super) fn step_batches(
        &mut self,
        index: &Index,
        source: &dyn Source,
        mut budget: usize,
        consume: &mut Consumer<'_>,
    ) -> bool {
        let query = &*self.query;
        if !self
            .exclusions
            .prepare(index, query, &mut self.statistics, budget)
        {
            return false;
        }
        loop {
            let context = Context {
                index,
                source,
                query,
                statistics: &self.statistics,
                neighbors: &self.neighbors,
                position_work: &self.position_work,
            };
            let remaining = query.vectors.len() - self.neighbors.len();
            if remaining == 0 {
                return self
                    .pass
                    .step(&context, &mut self.exclusions, &mut budget, consume);
            }
            let is_filtered = !matches!(query.root.kind, Kind::All | Kind::Optional)
                || source.hides_keys()
                || self.knn_filter.is_some();
            if remaining == 1 && query.knn().is_some() && is_filtered {
                let (pass, filter) = self.knn_filter.get_or_insert_default();
                if !pass.step(
                    &context,
                    &mut self.exclusions,
                    &mut budget,
                    &mut |batch, budget| add_to_filter(filter, batch, budget),
                ) {
                    return false;
                }
            }
            let filter = self.knn_filter.as_ref().map(|(_, filter)| filter);
            let Some(neighbors) = self.search.step(&context, filter, &mut budget) else {
                return false;
            };
            self.neighbors.push(neighbors);
        }
    }
}

fn add_to_filter(
    filter: &mut RoaringBitmap,
    batch: &Batch<'_>,
    budget: &mut usize,
) -> Option<DocId> {
    let added = filter.append(batch.ids()).expect("IDs ascend");
    spend(budget, 8 * added as usize);
    None
}

/// One pass over the documents.
#[derive(Default)]
pub(super) struct Pass {
    scored: bool,
    floor: RefCell<Floor>,
    next: DocId,
    /// Fixed at the first step, so that inserts cannot keep the pass from ending.
    end: Option<DocId>,
    /// The first step makes a shortlist for this, if that is cheaper than a pass over all documents.
    pub shortlist_request: Option<ShortlistRequest>,
    /// If present, the pass visits only these documents.
    pub shortlist: Option<Shortlist>,
    /// The matches among the documents that the pass has visited.
    pub total: u64,
    pub profile: Profile,
}

impl Pass {
    /// Whether it may have left out matches that cannot become results. Its total is then too low.
    pub fn is_partial(&self) -> bool {
        self.shortlist.is_some() || self.floor.borrow().key_limit.is_some()
    }

    /// A lower bound of the next document that the consumer wants.
    fn first_wanted(&self, index: &Index, budget: &mut usize) -> DocId {
        if let Some(shortlist) = &self.shortlist {
            return shortlist.skip_to(self.next);
        }
        let Some(key_limit) = &self.floor.borrow().key_limit else {
            return self.next;
        };
        let wanted = index.documents.skip_to_earlier_key(self.next, key_limit);
        spend(
            budget,
            SKIPPED_GROUP_COST * (wanted - self.next) as usize / GROUP_SIZE,
        );
        wanted
    }

    fn step(
        &mut self,
        context: &Context<'_>,
        exclusions: &mut Exclusions,
        budget: &mut usize,
        consume: &mut Consumer<'_>,
    ) -> bool {
        let end = context
            .index
            .id_limit()
            .min(*self.end.get_or_insert(context.index.id_limit()));
        if self.next >= end {
            return true;
        }
        let mut planner = Planner::new(*context);
        let mut plan = planner.root();
        let mut score_buffer = ScoreBuffer::EMPTY;
        if let Some(request) = self.shortlist_request.take() {
            self.shortlist = Shortlist::new(context.index, request, plan.estimate);
            spend(budget, self.shortlist.as_ref().map_or(0, Shortlist::cost));
        }
        // Planning is repeated in each step, and must not be most of the work.
        *budget = (*budget).max(4 * planner.cost);
        let allowance = *budget / (planner.slow_clauses + 1);
        let width =
            (*budget / (1 + ENTRY_COST * planner.entries / end as usize)).clamp(1, CHUNK) as DocId;
        let mut has_advanced = false;
        loop {
            let start = match self.first_wanted(context.index, budget) {
                wanted if wanted < end => plan.skip_to(wanted),
                _ => end,
            };
            if start >= end {
                self.next = DocId::MAX;
                return true;
            }
            if *budget == 0 && has_advanced {
                return false;
            }
            has_advanced = true;
            let base = start - start % CHUNK as DocId;
            let mut window = Window {
                base,
                start,
                end: end.min(base + CHUNK as DocId).min(start + width),
                cost: 0,
                allowance,
            };
            context.position_work.begin_window();
            let mut matches =
                match_window(context, &mut plan, &mut window, self.shortlist.as_ref());
            exclusions.enforce(context, &mut window, &mut matches);
            let scores = if self.scored && !matches.is_empty() {
                let floor = self.floor.borrow();
                score_window(
                    context,
                    &plan,
                    &mut window,
                    &mut matches,
                    &floor,
                    &mut score_buffer,
                )
            } else {
                Scores::Uniform(0.0)
            };
            if cfg!(debug_assertions) {
                check_matches(context, &plan, &window, &matches);
            }
            let last = consume(
                &Batch {
                    context,
                    plan: &plan,
                    base,
                    matches: &matches,
                    scores,
                    floor: &self.floor,
                },
                budget,
            );
            spend(
                budget,
                if last.is_some() {
                    usize::MAX
                } else {
                    window.cost
                },
            );
            self.next = last.map_or(window.end, |last| last + 1);
            self.total += matches.rank(self.next - base);
            if context.query.is_profiled {
                self.profile.record(&plan, self.next - base);
            }
        }
    }
}

fn match_window(
    context: &Context<'_>,
    plan: &mut Plan<'_>,
    window: &mut Window,
    shortlist: Option<&Shortlist>,
) -> Bitmap {
    let (documents, word) = (&context.index.documents, window.base / 64);
    let mut candidates = window.select(&documents.live.chunk(word)[word as usize % CHUNK..]);
    if let Some(shortlist) = shortlist {
        shortlist.restrict(window, &mut candidates);
    }
    plan.filter(context, window, &candidates);
    let mut matches = Bitmap::clone(&plan.matches);
    matches.truncate(window.end - window.base);
    if context.source.hides_keys() {
        window.retain(&mut matches, &mut |id| {
            (!context.source.is_hidden(documents.keys.name(id)), 50)
        });
    }
    matches
}

/// Asserts that a consumer gets only documents of this window that exist and that the plan has matched.
fn check_matches(context: &Context<'_>, plan: &Plan<'_>, window: &Window, matches: &Bitmap) {
    for id in matches.ids(window.base) {
        assert!((window.start..window.end).contains(&id));
        assert!(context.index.documents.contains(id));
        assert!(plan.matches.contains(id));
    }
}
