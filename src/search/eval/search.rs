//! Counts one shard's matches and keeps the best.
//!
//! Most matches are rejected by comparing one integer with that of the worst result so far. A result is loaded at the end of
//! the step that found it, so its content is the one that matched. Slow loading continues in further steps, and the search
//! restarts if such a result changes meanwhile.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

use super::batch::{Batch, Scores};
use super::hits::{Rank, text_code};
use super::{Hit, Hits, Order, READ_COST, Scan, Selection, Statistics, score, spend};
use crate::base::bits::ones;
use crate::index::column::CHUNK;
use crate::index::numeric::{ABSENT, decode, encode};
use crate::index::values::as_text;
use crate::{DocId, Error, Index, Knn, Query, Scorer, SortValue, Source, compare_keys};

/// The cost of loading a result.
const LOAD_COST: usize = 1500;
/// Up to this many results are few enough to load in any step.
const FEW_RESULTS: usize = 256;
/// The cost of producing one byte of an explanation.
const EXPLANATION_BYTE_COST: usize = 10;
/// After this many restarts loading no longer pauses, so that writes cannot starve a search.
const RESTARTS_MAX: u8 = 2;

/// Reads the content of results.
pub trait Loader<T> {
    /// The content and its size. `held` is the size of the results so far.
    fn load(&mut self, hit: &Hit, held: usize) -> (T, usize);

    /// Whether the step should end before the next result is loaded.
    fn should_pause(&self) -> bool {
        false
    }
}

impl<T, F: FnMut(&Hit) -> T> Loader<T> for F {
    fn load(&mut self, hit: &Hit, _: usize) -> (T, usize) {
        (self(hit), size_of::<T>())
    }
}

/// One shard's part of FT.SEARCH. `T` is what the caller loads for a result.
pub struct Search<T> {
    scan: Scan,
    best: Best<T>,
    /// The index's version at the first step.
    version: Option<u64>,
    /// The keys of results that were written during the search. They may have been found before, under another ID.
    rewritten: hashbrown::HashMap<Vec<u8>, DocId>,
    /// The index's version when the results that wait to be loaded were found.
    fresh_version: u64,
    is_scanned: bool,
    restarts: u8,
}

impl<T> Search<T> {
    /// Starts a search with the merged statistics of all shards.
    pub fn new(query: Arc<Query>, statistics: Arc<Statistics>, mut selection: Selection) -> Self {
        let knn = query.knn();
        let scan = Scan::new(query, statistics, selection.is_scored());
        if let Some(knn) = knn
            && selection.limit > 0
        {
            // Only the merge can tell which of them are among the nearest of all shards.
            selection.limit = knn.k;
        }
        let best = Best::new(selection, knn);
        Search {
            scan,
            best,
            version: None,
            rewritten: Default::default(),
            fresh_version: 0,
            is_scanned: false,
            restarts: 0,
        }
    }

    /// Works for about `budget` nanoseconds. Returns true when done.
    pub fn step(
        &mut self,
        index: &Index,
        source: &dyn Source,
        budget: usize,
        mut load: &mut dyn FnMut(&Hit) -> T,
    ) -> bool {
        self.step_with(index, source, budget, &mut load)
    }

    /// The same with a loader that may pause.
    pub fn step_with(
        &mut self,
        index: &Index,
        source: &dyn Source,
        budget: usize,
        loader: &mut dyn Loader<T>,
    ) -> bool {
        let documents = &index.documents;
        let has_changed =
            |id, since: u64| !documents.contains(id) || *documents.keys.value(id) > since;
        if self
            .best
            .fresh
            .iter()
            .any(|entry| has_changed(entry.hit.id, self.fresh_version))
        {
            self.scan.restart();
            self.best = Best::new(self.best.selection, self.best.knn);
            self.rewritten.clear();
            self.restarts += 1;
        }
        let version = *self.version.get_or_insert(index.version);
        if self.best.fresh.is_empty() {
            let mut candidates = Vec::new();
            self.fresh_version = index.version;
            self.is_scanned =
                self.scan
                    .step_batches(index, source, budget, &mut |batch, budget| {
                        self.best.collect(batch, &mut candidates, budget)
                    });
        }
        let mut fresh = std::mem::take(&mut self.best.fresh).into_vec();
        while let Some(mut entry) = fresh.pop() {
            if has_changed(entry.hit.id, version) {
                self.rewritten.insert(entry.hit.key.clone(), entry.hit.id);
            }
            let (row, bytes) = loader.load(&entry.hit, self.best.loaded_bytes + entry.bytes);
            entry.bytes += bytes;
            self.best.loaded_bytes += entry.bytes;
            self.best.loaded.insert(entry, row);
            if self.restarts < RESTARTS_MAX && loader.should_pause() {
                break;
            }
        }
        self.best.fresh = fresh.into();
        self.is_scanned && self.best.fresh.is_empty()
    }

    /// See [`Scan::check`].
    pub fn check(&self) -> Result<(), Error> {
        self.scan.check()
    }

    /// The results so far, for [`Hits::merge`].
    pub fn finish(self) -> Hits<T> {
        let mut hits: Vec<(Hit, T)> = self
            .best
            .loaded
            .into_iter()
            .map(|(entry, row)| (entry.hit, row))
            .collect();
        let found = hits.len();
        hits.retain(|(hit, _)| {
            self.rewritten
                .get(&hit.key)
                .is_none_or(|&latest| latest == hit.id)
        });
        let total = self.scan.pass.total - (found - hits.len()) as u64;
        Hits {
            total,
            max_score: self.best.max_score,
            hits,
            profile: self.scan.pass.profile,
        }
    }
}

struct Entry {
    hit: Hit,
    /// Its estimated size, with the content once that is loaded.
    bytes: usize,
    code: u64,
    distance: u64,
    order: Order,
}

impl Entry {
    fn rank(&self) -> Rank<'_> {
        let text = if let SortValue::Text(text) = &self.hit.sort_value {
            &text[..]
        } else {
            &[]
        };
        Rank {
            code: self.code,
            text,
            distance: self.distance,
            key: &self.hit.key,
        }
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank()
            .compare(&other.rank(), self.order)
            .then(self.hit.id.cmp(&other.hit.id))
    }
}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

struct Best<T> {
    selection: Selection,
    knn: Option<Knn>,
    /// The results of earlier steps. They are kept sorted, so that finishing is quick.
    loaded: BTreeMap<Box<Entry>, T>,
    loaded_bytes: usize,
    /// The results that wait to be loaded.
    fresh: BinaryHeap<Box<Entry>>,
    /// A match with a higher code cannot be a result.
    threshold: u64,
    max_score: f64,
}

impl<T> Best<T> {
    fn new(selection: Selection, knn: Option<Knn>) -> Self {
        Best {
            selection,
            knn,
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            fresh: BinaryHeap::new(),
            threshold: u64::MAX,
            max_score: 0.0,
        }
    }

    /// The result that a match must beat, once there are enough.
    fn worst(&self) -> Option<&Entry> {
        if self.loaded.len() + self.fresh.len() < self.selection.limit {
            return None;
        }
        self.fresh
            .peek()
            .max(self.loaded.keys().next_back())
            .map(|entry| &**entry)
    }

    fn collect(
        &mut self,
        batch: &Batch<'_>,
        candidates: &mut Vec<(u64, DocId)>,
        budget: &mut usize,
    ) -> Option<DocId> {
        let Selection { order, limit, .. } = self.selection;
        if limit == 0 || batch.is_fully_pruned() {
            return None;
        }
        if batch.context.query.scorer == Scorer::Bm25StdNorm {
            self.max_score = batch
                .ids()
                .map(|id| batch.score(id))
                .fold(self.max_score, f64::max);
        }
        match (order, batch.scores) {
            (Order::Score, Scores::Uniform(score)) if self.knn.is_none() => {
                return self.collect_ties(batch, order.direct(encode(score)), budget);
            }
            (Order::Field { field, .. }, _) if !is_stored(batch.context.index, field) => {
                return self.collect_unsortable(batch, field, budget);
            }
            _ => {}
        }
        spend(
            budget,
            find_candidates(batch, order, self.threshold, candidates),
        );
        // With ascending timestamps and DESC, every match would otherwise be a result for a moment.
        let preselects =
            limit <= FEW_RESULTS && candidates.len() > limit && !self.selection.explain_scores;
        if preselects {
            let cutoff = candidates
                .select_nth_unstable_by_key(limit - 1, |&(code, _)| code)
                .1
                .0;
            candidates.retain(|&(code, _)| code <= cutoff);
            if let Order::Field {
                reverses_ties: true,
                ..
            } = order
            {
                candidates.reverse(); // keys tend to ascend with their IDs
            }
        }
        for &(code, id) in candidates.iter() {
            let text = match order {
                Order::Field { field, .. } => batch.context.index.sort_text(id, field),
                _ => None,
            };
            self.offer(batch, id, code, text, budget);
            if *budget == 0 && !preselects {
                return Some(id);
            }
        }
        if let Some(worst) = self.worst().filter(|_| order == Order::Score) {
            let mut floor = batch.floor.borrow_mut();
            floor.score = worst.hit.score;
            floor.key.clone_from(&worst.hit.key);
        }
        None
    }

    /// Collects matches that have the same score, so that only their keys matter.
    fn collect_ties(&mut self, batch: &Batch<'_>, code: u64, budget: &mut usize) -> Option<DocId> {
        let first_keys = &batch.context.index.documents.first_keys;
        let can_beat = |worst: Option<&Entry>, key: &[u8]| {
            worst.is_none_or(|worst| {
                code.cmp(&worst.code)
                    .then_with(|| compare_keys(key, &worst.hit.key))
                    .is_lt()
            })
        };
        let mut worst = self.worst();
        for (group, &word) in (batch.base / 64..)
            .zip(&batch.matches.0)
            .filter(|(_, word)| **word != 0)
        {
            spend(budget, 10);
            if !can_beat(worst, first_keys.get(group)) {
                continue;
            }
            for id in ones(word).map(|bit| group * 64 + bit as DocId) {
                spend(budget, 20);
                if can_beat(worst, batch.key(id)) {
                    self.offer(batch, id, code, None, budget);
                    if *budget == 0 {
                        return Some(id);
                    }
                    worst = self.worst();
                }
            }
        }
        None
    }

    /// Collects by a field that must be read from each document.
    fn collect_unsortable(
        &mut self,
        batch: &Batch<'_>,
        field: usize,
        budget: &mut usize,
    ) -> Option<DocId> {
        let mut buffer = Vec::new();
        batch.ids().find(|&id| {
            let mut found = false;
            batch
                .context
                .source
                .with_document(batch.key(id), &mut |document| {
                    document.read(field, &mut |value| {
                        if !found && let Some(text) = as_text(value) {
                            text.clone_into(&mut buffer);
                            found = true;
                        }
                    });
                });
            let text = found.then_some(&buffer[..]);
            spend(budget, READ_COST + buffer.len() / 8);
            self.offer(
                batch,
                id,
                self.selection.order.direct(text.map_or(ABSENT, text_code)),
                text,
                budget,
            );
            *budget == 0
        })
    }

    fn offer(
        &mut self,
        batch: &Batch<'_>,
        id: DocId,
        code: u64,
        text: Option<&[u8]>,
        budget: &mut usize,
    ) {
        // Every result passes through here. Returning any other document could show one user's data to another.
        assert!(batch.contains(id), "a result must match the query");
        let order = self.selection.order;
        let distance = self
            .knn
            .and_then(|knn| batch.distances(id).nth(knn.distance)?)
            .map_or(ABSENT, encode);
        let rank = Rank {
            code,
            text: text.unwrap_or_default(),
            distance,
            key: batch.key(id),
        };
        spend(budget, 40);
        match self.worst() {
            Some(worst) if rank.compare(&worst.rank(), order).is_ge() => return,
            Some(worst)
                if self
                    .fresh
                    .peek()
                    .is_some_and(|fresh| fresh.hit.id == worst.hit.id) =>
            {
                self.fresh.pop();
                spend(budget, 200);
            }
            Some(_) => {
                self.loaded_bytes -= self.loaded.pop_last().map_or(0, |(entry, _)| entry.bytes);
                spend(budget, LOAD_COST);
            }
            None => spend(budget, LOAD_COST),
        }
        let hit = make_hit(batch, id, text, &self.selection);
        let explained = hit.explanation.as_ref().map_or(0, |it| it.bytes());
        spend(budget, EXPLANATION_BYTE_COST * explained);
        self.fresh.push(Box::new(Entry {
            bytes: size_of::<Entry>() + rank.key.len() + rank.text.len() + explained,
            hit,
            code,
            distance,
            order,
        }));
        self.threshold = self.worst().map_or(u64::MAX, |worst| worst.code);
    }
}

/// Whether the index has the field's sort values.
fn is_stored(index: &Index, field: usize) -> bool {
    index.sort_numbers(field).is_some()
        || index
            .schema()
            .fields
            .get(field)
            .is_none_or(|field| field.options.sortable)
}

/// Lists the matches whose codes do not exceed `threshold`, and returns the cost.
fn find_candidates(
    batch: &Batch<'_>,
    order: Order,
    threshold: u64,
    candidates: &mut Vec<(u64, DocId)>,
) -> usize {
    let index = batch.context.index;
    candidates.clear();
    let mut consider = |id, code| {
        if order.direct(code) <= threshold {
            candidates.push((order.direct(code), id));
        }
    };
    let cost = match order {
        Order::Score => {
            // Without a threshold this is NaN, which no score is below.
            let floor = decode(order.direct(threshold));
            batch
                .competitive(floor)
                .ids(batch.base)
                .for_each(|id| consider(id, encode(batch.score(id))));
            3
        }
        Order::Distance { position, .. } => {
            batch.ids().for_each(|id| {
                consider(
                    id,
                    batch
                        .distances(id)
                        .nth(position)
                        .flatten()
                        .map_or(ABSENT, encode),
                )
            });
            50
        }
        Order::Field { field, .. } => match index
            .sort_numbers(field)
            .map(|numbers| numbers.codes.first.chunk(batch.base))
        {
            Some(codes) => {
                batch.ids().for_each(|id| {
                    consider(
                        id,
                        codes.get(id as usize % CHUNK).copied().unwrap_or(ABSENT),
                    )
                });
                3
            }
            None => {
                batch.ids().for_each(|id| {
                    consider(id, index.sort_text(id, field).map_or(ABSENT, text_code))
                });
                30
            }
        },
    };
    cost * batch.matches.len() + 5 * candidates.len()
}

fn make_hit(batch: &Batch<'_>, id: DocId, text: Option<&[u8]>, selection: &Selection) -> Hit {
    let distances: Vec<Option<f64>> = batch.distances(id).collect();
    let sort_value = match (selection.order, text) {
        (_, Some(text)) => SortValue::Text(text.to_vec()),
        (Order::Score, _) => SortValue::Missing,
        (Order::Field { field, .. }, _) => batch.context.index.sort_value(id, field),
        (Order::Distance { position, .. }, _) => distances
            .get(position)
            .copied()
            .flatten()
            .map_or(SortValue::Missing, SortValue::Number),
    };
    let explanation = selection
        .explain_scores
        .then(|| score::explain(batch.context, batch.plan, id))
        .flatten();
    Hit {
        id,
        key: batch.key(id).to_vec(),
        score: batch.score(id),
        sort_value,
        distances,
        explanation,
    }
}
