//! The results of FT.SEARCH, their order, and the merge of the shards' lists.

use std::cmp::Ordering;

use super::{Explanation, Profile};
use crate::base::wire::wire_struct;
use crate::index::numeric::{ABSENT, encode};
use crate::{DocId, Knn, Query, Scorer, SortValue, compare_keys};

/// The order of results. Ties are broken by the KNN distance, then by [`compare_keys`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// The highest score first.
    Score,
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
    pub key: Vec<u8>,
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

impl<T> Hits<T> {
    /// Produces the final results. It must be called exactly once, also for a single shard.
    pub fn merge(parts: Vec<Hits<T>>, query: &Query, selection: &Selection) -> Hits<T> {
        let mut parts = parts.into_iter();
        let mut all = parts.next().unwrap_or(Hits {
            total: 0,
            max_score: 0.0,
            hits: Vec::new(),
            profile: Profile::default(),
        });
        for part in parts {
            all.total = all.total.saturating_add(part.total);
            all.max_score = all.max_score.max(part.max_score);
            all.hits.extend(part.hits);
            all.profile.merge(&part.profile);
        }
        let (order, knn) = (selection.order, query.knn());
        if let Some(Knn { k, .. }) = knn {
            all.keep_best(k, &|a, b| {
                a.knn_code(knn)
                    .cmp(&b.knn_code(knn))
                    .then_with(|| compare_keys(&a.key, &b.key))
            });
            all.total = all.total.min(k as u64);
            all.max_score = all
                .hits
                .iter()
                .map(|(hit, _)| hit.score)
                .fold(0.0, f64::max);
        }
        all.keep_best(selection.limit, &|a, b| {
            a.rank(order, knn).compare(&b.rank(order, knn), order)
        });
        if query.scorer == Scorer::Bm25StdNorm && all.max_score > 0.0 {
            all.hits
                .iter_mut()
                .for_each(|(hit, _)| hit.score /= all.max_score);
        }
        all
    }

    fn keep_best(&mut self, count: usize, compare: &dyn Fn(&Hit, &Hit) -> Ordering) {
        // The stable sort merges the shards' sorted runs.
        self.hits.sort_by(|(a, _), (b, _)| compare(a, b));
        self.hits.truncate(count);
    }
}

crate::base::wire::wire_struct!(impl<T> Hits<T> { total, max_score, hits, profile });
