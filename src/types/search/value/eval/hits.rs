//! The results of FT.SEARCH, their order, and the merge of the shards' lists.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

use smallvec::SmallVec;

use super::{Explanation, Profile};
use crate::index::numeric::{ABSENT, encode};
use crate::{DocId, Knn, Query, Scorer, SortValue, compare_keys};
use slotwise_foundation::base::wire::{Part, Wire, wire_struct};

/// The order of results. Ties are broken by the KNN distance, then by [`compare_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The highest score first.
    Score,
    /// Only by key, as the rows of an aggregation start.
    Key,
    /// SORTBY a field.
    Field {
        /// Its position in the schema.
        field: usize,
        /// DESC.
        descending: bool,
        /// Ties are in descending key order.
        reverses_ties: bool,
    },
    /// SORTBY a vector distance.
    Distance {
        /// Its position in [`Query::distance_names`].
        position: usize,
        /// DESC.
        descending: bool,
    },
}

impl Order {
    #[inline]
    fn is_descending(self) -> bool {
        matches!(
            self,
            Order::Score
                | Order::Field {
                    descending: true,
                    ..
                }
                | Order::Distance {
                    descending: true,
                    ..
                }
        )
    }

    /// Turns an ascending code into a [`Rank::code`].
    #[inline]
    pub(super) fn direct(self, code: u64) -> u64 {
        if self.is_descending() && code != ABSENT {
            ABSENT - 1 - code
        } else {
            code
        }
    }
}

/// Which results to keep.
#[derive(Clone, Copy, Debug)]
pub struct Selection {
    /// Their order.
    pub order: Order,
    /// The sum of LIMIT's offset and count.
    pub limit: usize,
    /// WITHSCORES.
    pub with_scores: bool,
    /// EXPLAINSCORE.
    pub explain_scores: bool,
    /// The total counts at most `limit` matches, so the search may stop when it has found the best ones.
    pub caps_total: bool,
}

impl Selection {
    /// Whether scores are needed.
    pub fn is_scored(&self) -> bool {
        self.limit > 0 && (self.order == Order::Score || self.with_scores || self.explain_scores)
    }
}

/// A result.
#[derive(Clone, Debug, PartialEq)]
pub struct Hit {
    /// The document's ID in its shard, valid while it is loaded.
    pub id: DocId,
    /// Its key.
    pub key: SmallVec<u8, 24>,
    /// Its score, or 0 if scores are not needed.
    pub score: f64,
    /// Its value for SORTBY.
    pub sort_value: SortValue,
    /// Parallel to [`Query::distance_names`].
    pub distances: Vec<Option<f64>>,
    /// For EXPLAINSCORE.
    pub explanation: Option<Explanation>,
}

wire_struct!(Hit {
    id,
    key,
    score,
    sort_value,
    distances,
    explanation
});

/// A document's place in the results. Lower is better.
pub(super) struct Rank<'a> {
    /// The score, the number, or the start of the string. It decides most comparisons.
    pub code: u64,
    pub text: &'a [u8],
    pub distance: u64,
    pub key: &'a [u8],
}

impl Rank<'_> {
    #[inline]
    pub fn compare(&self, other: &Rank<'_>, order: Order) -> Ordering {
        let by_text = || match (self.text, other.text) {
            ([], []) => Ordering::Equal,
            (own, other) if order.is_descending() => other.cmp(own),
            (own, other) => own.cmp(other),
        };
        let by_value = self.code.cmp(&other.code).then_with(by_text);
        by_value
            .then(self.distance.cmp(&other.distance))
            .then_with(|| match order {
                Order::Field {
                    reverses_ties: true,
                    ..
                } => compare_keys(other.key, self.key),
                _ => compare_keys(self.key, other.key),
            })
    }
}

/// The first seven bytes of a string, as an integer with the same order.
#[inline]
pub(super) fn text_code(text: &[u8]) -> u64 {
    (0..7).fold(0, |code, at| {
        code << 8 | u64::from(text.get(at).copied().unwrap_or(0))
    })
}

impl Hit {
    /// A copy with all that ranking and loading need.
    pub fn without_explanation(&self) -> Hit {
        Hit {
            key: SmallVec::from(&self.key[..]),
            sort_value: self.sort_value.clone(),
            distances: self.distances.clone(),
            explanation: None,
            ..*self
        }
    }

    fn knn_code(&self, knn: Option<Knn>) -> u64 {
        knn.and_then(|knn| *self.distances.get(knn.distance)?)
            .map_or(ABSENT, encode)
    }

    pub(super) fn rank(&self, order: Order, knn: Option<Knn>) -> Rank<'_> {
        let (code, text) = match &self.sort_value {
            _ if order == Order::Score => (encode(self.score), &[][..]),
            SortValue::Missing => (ABSENT, &[][..]),
            SortValue::Number(number) => (encode(*number), &[][..]),
            SortValue::Text(text) => (text_code(text), &text[..]),
        };
        Rank {
            code: order.direct(code),
            text,
            distance: self.knn_code(knn),
            key: &self.key,
        }
    }
}

/// The best results of one shard or of all, each with what the caller loaded for it.
#[derive(Clone, Debug)]
pub struct Hits<T> {
    /// The number of matches.
    pub total: u64,
    /// For BM25STD.NORM, the highest score of any match.
    pub max_score: f64,
    /// The results, best first.
    pub hits: Vec<(Hit, T)>,
    /// The counters for FT.PROFILE.
    pub profile: Profile,
}

impl<T> Default for Hits<T> {
    fn default() -> Self {
        Hits {
            total: 0,
            max_score: 0.0,
            hits: Vec::new(),
            profile: Profile::default(),
        }
    }
}

impl<T> Hits<T> {
    /// Produces the final results. It must be called exactly once, also for a single shard.
    pub fn merge(parts: Vec<Hits<T>>, query: &Query, selection: &Selection) -> Hits<T> {
        let mut all = Hits::default();
        let mut lists = Vec::with_capacity(parts.len());
        for part in parts {
            all.total = all.total.saturating_add(part.total);
            all.max_score = all.max_score.max(part.max_score);
            if all.profile.kind.is_empty() {
                all.profile = part.profile;
            } else {
                all.profile.merge(&part.profile);
            }
            if !part.hits.is_empty() {
                lists.push(part.hits);
            }
        }
        match query.knn() {
            Some(knn) => all.keep_nearest(lists, knn, selection),
            None => all.hits = merge_sorted(lists, selection),
        }
        if selection.caps_total {
            all.total = all.total.min(selection.limit as u64);
        }
        if query.scorer == Scorer::Bm25StdNorm && all.max_score > 0.0 {
            all.hits
                .iter_mut()
                .for_each(|(hit, _)| hit.score /= all.max_score);
        }
        all
    }

    /// The same results with other contents. Those for which `convert` returns `None` are left out.
    pub fn filter_map<U>(self, mut convert: impl FnMut(T) -> Option<U>) -> Hits<U> {
        let hits = self.hits.into_iter();
        Hits {
            total: self.total,
            max_score: self.max_score,
            hits: hits
                .filter_map(|(hit, content)| Some((hit, convert(content)?)))
                .collect(),
            profile: self.profile,
        }
    }

    /// Takes the nearest neighbors among those of all shards, and then the best of these.
    fn keep_nearest(&mut self, lists: Vec<Vec<(Hit, T)>>, knn: Knn, selection: &Selection) {
        self.hits = lists.into_iter().flatten().collect();
        self.keep_best(knn.k, &|left, right| {
            let by_distance = left.knn_code(Some(knn)).cmp(&right.knn_code(Some(knn)));
            by_distance.then_with(|| compare_keys(&left.key, &right.key))
        });
        self.total = self.total.min(knn.k as u64);
        let scores = self.hits.iter().map(|(hit, _)| hit.score);
        self.max_score = scores.fold(0.0, f64::max);
        let order = selection.order;
        self.keep_best(selection.limit, &|left, right| {
            let left_rank = left.rank(order, Some(knn));
            left_rank.compare(&right.rank(order, Some(knn)), order)
        });
    }

    fn keep_best(&mut self, count: usize, compare: &dyn Fn(&Hit, &Hit) -> Ordering) {
        self.hits
            .sort_by(|(left, _), (right, _)| compare(left, right));
        self.hits.truncate(count);
    }
}

/// The best result of one list that the merge has not taken yet. The best of all is the greatest.
struct Head<'a> {
    rank: Rank<'a>,
    order: Order,
    list: usize,
    position: usize,
}

impl Ord for Head<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.rank.compare(&self.rank, self.order)
    }
}

impl PartialOrd for Head<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head<'_> {}

/// A k-way merge of sorted lists. It never looks at the results beyond the limit, which are most of them on many shards.
fn merge_sorted<T>(mut lists: Vec<Vec<(Hit, T)>>, selection: &Selection) -> Vec<(Hit, T)> {
    let Selection { order, limit, .. } = *selection;
    if lists.len() <= 1 {
        let mut only = lists.pop().unwrap_or_default();
        only.truncate(limit);
        return only;
    }
    let head_at = |list: usize, position: usize| {
        let (hit, _) = lists[list].get(position)?;
        Some(Head {
            rank: hit.rank(order, None),
            order,
            list,
            position,
        })
    };
    let first_heads = (0..lists.len()).filter_map(|list| head_at(list, 0));
    let mut heads: BinaryHeap<Head<'_>> = first_heads.collect();
    let mut sources = Vec::new();
    while sources.len() < limit
        && let Some(mut best) = heads.peek_mut()
    {
        sources.push(best.list);
        match head_at(best.list, best.position + 1) {
            Some(next) => *best = next,
            None => drop(PeekMut::pop(best)),
        }
    }
    let mut lists: Vec<_> = lists.into_iter().map(Vec::into_iter).collect();
    let take_next = |list: usize| lists[list].next().expect("the merge has seen this result");
    sources.into_iter().map(take_next).collect()
}

slotwise_foundation::base::wire::wire_struct!(impl<T> Hits<T> { total, max_score, hits, profile });

impl<R: Wire + Send + 'static> Part for Hits<R> {}
