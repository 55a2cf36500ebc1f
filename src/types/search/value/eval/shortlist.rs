//! Shortlists, which let a search stop early.
//!
//! For some orders the index can name its first documents without looking at the others. A shortlist is such a start of the
//! order, and every match outside it ranks below every match in it. If it has enough matches, those are the results. If
//! not, the search begins again with a longer shortlist, and finally with all documents.
//!
//! A shortlist only removes candidates from a window, so it cannot add a match.

use super::window::{Bitmap, GROUP_SIZE, Window};
use super::{Order, Selection};
use crate::index::column::CHUNK;
use crate::index::numeric::encode;
use crate::query::Kind;
use crate::{DocId, Index, Query, Scorer};
use slotwise_foundation::base::bits::ones;
use slotwise_foundation::base::simd::vectorized;

/// A shortlist is made without yielding, so its length is limited.
const LENGTH_MAX: usize = 16_384;
/// It saves little if it has more than one in this many documents.
const INDEX_DIVISOR: usize = 4;
/// A smaller index is scanned as quickly as a shortlist is made.
const DOCUMENTS_MIN: usize = 1024;
/// Each attempt aims at this many times the matches of the previous one.
const GROWTH: usize = 8;
/// If a shortlist of this length has no match, the matches are rare or lie at the other end of the order.
const FRUITLESS_LENGTH_MIN: usize = 64;
/// The cost of listing and sorting one ID.
const ID_COST: usize = 15;

/// An order whose first documents the index can name.
#[derive(Clone, Copy)]
enum Criterion {
    Number {
        field: usize,
        descending: bool,
        /// The code at which the query's own range of this field begins, in the direction of the order.
        start: Option<u64>,
    },
    /// The order of `*` under BM25STD.
    ShortestText,
}

/// What a search needs of a shortlist.
#[derive(Clone, Copy)]
pub struct ShortlistRequest {
    criterion: Criterion,
    matches: usize,
}

impl ShortlistRequest {
    /// The first attempt for a search. Returns `None` if its order has no shortlist.
    pub fn first(query: &Query, selection: &Selection, index: &Index) -> Option<Self> {
        // Another attempt would repeat a vector search, and BM25STD.NORM needs the score of every match.
        let needs_all_matches =
            query.has_vectors() || selection.is_scored() && query.scorer == Scorer::Bm25StdNorm;
        if needs_all_matches || selection.limit == 0 || index.len() < DOCUMENTS_MIN {
            return None;
        }
        let criterion = match selection.order {
            Order::Field {
                field, descending, ..
            } => Criterion::Number {
                field,
                descending,
                start: range_start(query, field, descending),
            },
            Order::Score if ranks_by_text_length(query, index) => Criterion::ShortestText,
            _ => return None,
        };
        Some(ShortlistRequest {
            criterion,
            matches: selection.limit,
        })
    }
}

/// The first code of a range that all matches are in. Applications page with such a range, so its start can be anywhere.
fn range_start(query: &Query, sorted_field: usize, descending: bool) -> Option<u64> {
    let required = match query.root.kind {
        Kind::And(_) => &query.root.children[..],
        _ => std::slice::from_ref(&query.root),
    };
    required.iter().find_map(|clause| match &clause.kind {
        Kind::Numeric { field, min, max } if *field == sorted_field => {
            Some(encode(if descending { max.value } else { min.value }))
        }
        _ => None,
    })
}

fn ranks_by_text_length(query: &Query, index: &Index) -> bool {
    matches!(query.root.kind, Kind::All)
        && query.root.weight == 1.0
        && query.scores_lengths
        && query.scorer == Scorer::Bm25Std
        && query.schema.score == 1.0
        && index.scores.is_unwritten()
}

/// The first documents of an order.
pub struct Shortlist {
    /// In ascending order.
    ids: Vec<DocId>,
    /// The version of the index. After an update, the documents may no longer be the first.
    pub version: u64,
    request: ShortlistRequest,
}

impl Shortlist {
    /// Lists enough documents for a query with about `match_count` matches. Returns `None` if a whole pass is as cheap.
    pub fn new(index: &Index, request: ShortlistRequest, match_count: usize) -> Option<Shortlist> {
        let length = if match_count >= index.len() {
            request.matches
        } else {
            // With this margin, about one in a hundred first attempts fails if the matches are scattered.
            let wanted = request.matches.saturating_add(request.matches / 2 + 4);
            wanted.saturating_mul(index.len()) / match_count.max(1)
        };
        let length_max = LENGTH_MAX.min(index.len() / INDEX_DIVISOR).min(match_count);
        if length > length_max {
            return None;
        }
        let mut ids = match request.criterion {
            Criterion::Number {
                field,
                descending,
                start,
            } => {
                let numbers = index.sort_numbers(field)?;
                numbers.first_documents(descending, start, length, length_max)?
            }
            Criterion::ShortestText => shortest_texts(index, length, length_max)?,
        };
        ids.sort_unstable();
        Some(Shortlist {
            ids,
            version: index.version,
            request,
        })
    }

    /// The next attempt after this one has found only `found` matches. Returns `None` if that is unlikely to succeed.
    pub fn longer(&self, found: usize) -> Option<ShortlistRequest> {
        let is_promising = found > 0 || self.ids.len() < FRUITLESS_LENGTH_MIN;
        is_promising.then_some(ShortlistRequest {
            matches: self.request.matches.saturating_mul(GROWTH),
            ..self.request
        })
    }

    /// The estimated nanoseconds that making it has taken.
    pub fn cost(&self) -> usize {
        ID_COST * self.ids.len()
    }

    /// Its first document from `id` on, or `DocId::MAX`.
    pub fn skip_to(&self, id: DocId) -> DocId {
        self.ids_from(id).first().copied().unwrap_or(DocId::MAX)
    }

    /// Removes the candidates of a window that it does not list.
    pub fn restrict(&self, window: &Window, candidates: &mut Bitmap) {
        let mut listed = Bitmap::EMPTY;
        let ids = self.ids_from(window.start).iter();
        for &id in ids.take_while(|&&id| id < window.end) {
            listed.insert_if(id, true);
        }
        candidates.combine(&listed, |candidate, listed| candidate & listed);
    }

    fn ids_from(&self, start: DocId) -> &[DocId] {
        &self.ids[self.ids.partition_point(|&id| id < start)..]
    }
}

/// All documents up to a text length that about `count` of them have at most. Returns `None` if there are more than `count_max`.
fn shortest_texts(index: &Index, count: usize, count_max: usize) -> Option<Vec<DocId>> {
    let min_lengths = index.documents.min_text_length_of_each_group();
    if count > min_lengths.len() {
        return None;
    }
    let (_, &mut length_max, _) = min_lengths.clone().select_nth_unstable(count - 1);

    let mut ids = Vec::with_capacity(2 * count);
    for (group, &min_length) in (0..).zip(&min_lengths) {
        if min_length > length_max {
            continue;
        }
        let first_id = group * GROUP_SIZE as DocId;
        let chunk = index.text.lengths.chunk(first_id);
        let lengths = chunk.get(first_id as usize % CHUNK..)?;
        let live = *index.documents.live.get(group);
        let short = at_most(lengths, length_max);
        ids.extend(ones(short & live).map(|bit| first_id + bit as DocId));
        if ids.len() > count_max {
            return None;
        }
    }
    Some(ids)
}

/// One bit for each of a group's lengths that does not exceed `length_max`.
fn at_most(lengths: &[u32], length_max: u32) -> u64 {
    vectorized(
        #[inline(always)]
        move || {
            let mut short = 0;
            for (bit, length) in lengths[..lengths.len().min(GROUP_SIZE)].iter().enumerate() {
                short |= u64::from(*length <= length_max) << bit;
            }
            short
        },
    )
}
