//! The best matches of one shard so far.
//!
//! Most matches are rejected by comparing one integer with that of the worst result.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BinaryHeap};

use smallvec::SmallVec;

use super::batch::{Batch, Scores};
use super::hits::{Rank, text_code};
use super::window::Bitmap;
use super::{Hit, Order, READ_COST, Selection, score, spend};
use crate::index::column::CHUNK;
use crate::index::numeric::{ABSENT, decode, encode};
use crate::index::values::as_text;
use crate::{DocId, Index, Knn, Scorer, SortValue, compare_keys};
use slotwise_foundation::base::bits::ones;

/// The cost of loading a result.
const LOAD_COST: usize = 1500;
/// Up to this many results are few enough to load in any step.
const FEW_RESULTS: usize = 256;
/// The cost of producing one byte of an explanation.
const EXPLANATION_BYTE_COST: usize = 10;

pub struct Entry {
    pub hit: Hit,
    /// Its estimated size, with the content once that is loaded.
    pub bytes: usize,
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

pub struct Best<T> {
    pub selection: Selection,
    pub knn: Option<Knn>,
    /// The results of earlier steps. They are kept sorted, so that finishing is quick.
    pub loaded: BTreeMap<Box<Entry>, T>,
    pub loaded_bytes: usize,
    /// The results that wait to be loaded.
    pub fresh: BinaryHeap<Box<Entry>>,
    /// A match with a higher code cannot be a result.
    threshold: u64,
    pub max_score: f64,
    /// In the order of keys, whether the scan may skip the matches after the worst result.
    pub skips_later_keys: bool,
}

impl<T> Best<T> {
    pub fn new(selection: Selection, knn: Option<Knn>) -> Self {
        Best {
            selection,
            knn,
            loaded: BTreeMap::new(),
            loaded_bytes: 0,
            fresh: BinaryHeap::new(),
            threshold: u64::MAX,
            max_score: 0.0,
            skips_later_keys: false,
        }
    }

    /// The result that a match must beat, once there are enough.
    pub fn worst(&self) -> Option<&Entry> {
        if self.loaded.len() + self.fresh.len() < self.selection.limit {
            return None;
        }
        self.fresh
            .peek()
            .max(self.loaded.keys().next_back())
            .map(|entry| &**entry)
    }

    pub fn collect(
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
            (Order::Key, _) => return self.collect_by_key(batch, budget),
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
        let preselects = self.can_preselect() && candidates.len() > limit;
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
            worst.hit.key[..].clone_into(&mut floor.key);
        }
        None
    }

    fn collect_by_key(&mut self, batch: &Batch<'_>, budget: &mut usize) -> Option<DocId> {
        let last_id = self.collect_ties(batch, ABSENT, budget);
        if let Some(worst) = self.worst().filter(|_| self.skips_later_keys) {
            let mut floor = batch.floor.borrow_mut();
            let key_limit = floor.key_limit.get_or_insert_default();
            worst.hit.key[..].clone_into(key_limit);
        }
        last_id
    }

    /// Collects matches that have the same code, so that only their keys matter.
    fn collect_ties(&mut self, batch: &Batch<'_>, code: u64, budget: &mut usize) -> Option<DocId> {
        let key_to_beat = match self.worst() {
            Some(worst) if worst.code < code => return None,
            Some(worst) if worst.code == code => Some(&worst.hit.key[..]),
            _ => None,
        };
        // With descending keys, every match would otherwise be a result for a moment.
        let preselects = self.can_preselect();
        let candidates = if preselects {
            first_by_key(batch, key_to_beat, self.selection.limit, budget)
        } else {
            let first_keys = &batch.context.index.documents.first_keys;
            let may_win = |group| {
                precedes(
                    first_keys.get(batch.base / 64 + group as DocId),
                    key_to_beat,
                )
            };
            let mut candidates = batch.matches.clone();
            candidates.retain_groups(batch.matches.groups_where(may_win));
            candidates
        };
        for id in candidates.ids(batch.base) {
            self.offer(batch, id, code, None, budget);
            if *budget == 0 && !preselects {
                return Some(id);
            }
        }
        None
    }

    /// Whether the best matches of a window are few and cheap enough to be taken without yielding.
    fn can_preselect(&self) -> bool {
        self.selection.limit <= FEW_RESULTS && !self.selection.explain_scores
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
        let explanation = hit.explanation.as_ref();
        let explained = explanation.map_or(0, |explanation| explanation.bytes());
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

/// The `count` matches with the first keys among those before `key_to_beat`.
fn first_by_key(
    batch: &Batch<'_>,
    key_to_beat: Option<&[u8]>,
    count: usize,
    budget: &mut usize,
) -> Bitmap {
    let first_keys = &batch.context.index.documents.first_keys;
    let mut key_to_beat = key_to_beat;
    // These tuples have the order of `compare_keys`.
    let mut first: BinaryHeap<(usize, &[u8], DocId)> = BinaryHeap::new();
    let groups = (batch.base / 64..).zip(&batch.matches.0);
    for (group, &word) in groups.filter(|(_, word)| **word != 0) {
        spend(budget, 10);
        if !precedes(first_keys.get(group), key_to_beat) {
            continue;
        }
        for id in ones(word).map(|bit| group * 64 + bit as DocId) {
            spend(budget, 20);
            let key = batch.key(id);
            if !precedes(key, key_to_beat) {
                continue;
            }
            if first.len() < count {
                first.push((key.len(), key, id));
            } else if let Some(mut last) = first.peek_mut() {
                *last = (key.len(), key, id);
            }
            if first.len() == count {
                key_to_beat = first.peek().map(|(_, key, _)| *key);
            }
        }
    }
    let mut selected = Bitmap::EMPTY;
    for (_, _, id) in first {
        selected.insert_if(id, true);
    }
    selected
}

#[inline]
fn precedes(key: &[u8], limit: Option<&[u8]>) -> bool {
    limit.is_none_or(|limit| compare_keys(key, limit).is_lt())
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
        Order::Key => unreachable!("all matches tie in the order of keys"),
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
        (Order::Score | Order::Key, _) => SortValue::Missing,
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
        key: SmallVec::from(batch.key(id)),
        score: batch.score(id),
        sort_value,
        distances,
        explanation,
    }
}
