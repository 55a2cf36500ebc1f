//! Pruning for TFIDF, TFIDF.DOCNORM, BM25 and DISMAX, which score one document at a time.
//!
//! Most of their time goes to the distance penalty, which reads a document's tokens and can only lower its score. The sum of the
//! terms' scores without that penalty is therefore an upper bound, and it is computed for a whole window from the postings
//! alone. Only a match whose bound reaches the worst result gets its exact score.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::plan::{Context, Operator, Plan};
use super::prune::{Floor, ROUNDING_MARGIN};
use super::score::occurrence_score;
use super::window::{Bitmap, Window};
use crate::index::column::CHUNK;
use crate::index::numeric::{decode, encode};
use crate::{DocId, Scorer};

/// The cost of turning one match's sum into its bound.
const BOUND_COST: usize = 6;

/// Whether bounds could prune any of a window's matches.
pub fn can_prune(scorer: Scorer, floor: &Floor, match_count: usize) -> bool {
    let has_bounds = matches!(
        scorer,
        Scorer::TfIdf | Scorer::TfIdfDocNorm | Scorer::Bm25 | Scorer::DisMax
    );
    let has_competition = |results| floor.score > 0.0 || match_count > results;
    has_bounds && floor.result_count.is_some_and(has_competition)
}

/// Writes an upper bound of each match's score at its offset in the chunk.
pub fn write_bounds(
    context: &Context<'_>,
    plan: &Plan<'_>,
    window: &mut Window,
    matches: &Bitmap,
    bounds: &mut [f64],
) {
    for offset in matches.ids(0) {
        bounds[offset as usize] = 0.0;
    }
    plan.add_term_scores(context, window, matches, 1.0, bounds);
    for id in matches.ids(window.base) {
        let bound = &mut bounds[id as usize % CHUNK];
        *bound *= document_factor(context, id) * ROUNDING_MARGIN;
        window.cost += BOUND_COST;
    }
}

/// An upper bound of the factor by which a scorer multiplies the sum of a document's terms.
fn document_factor(context: &Context<'_>, id: DocId) -> f64 {
    let index = context.index;
    let own_score = index.scores.get(id).max(0.0);
    let norm = match context.query.scorer {
        Scorer::DisMax => return 1.0,
        Scorer::TfIdf => index.text.max_frequency(id),
        Scorer::TfIdfDocNorm => f64::from(*index.text.lengths.get(id)),
        _ => 1.0,
    };
    if norm == 0.0 { 0.0 } else { own_score / norm }
}

impl Plan<'_> {
    /// Adds the score of every term of this clause to its matches among `wanted`. The scorers add at most these terms.
    fn add_term_scores(
        &self,
        context: &Context<'_>,
        window: &mut Window,
        wanted: &Bitmap,
        outer_weight: f64,
        sums: &mut [f64],
    ) {
        let mut wanted = wanted.clone();
        wanted.combine(&self.matches, |wanted, matched| wanted & matched);
        let count = wanted.len();
        let weight = outer_weight * self.weight;
        let scorer = context.query.scorer;
        let average_length = context.statistics.average_length();
        // These scorers do not use a document's length for a term.
        let score = |idf, frequency| occurrence_score(scorer, idf, frequency, 0, average_length);
        match &self.operator {
            _ if count == 0 => {}
            Operator::All | Operator::Ids(_) | Operator::Ranges(..) => {
                let constant = weight * score(1.0, 1.0);
                for offset in wanted.ids(0) {
                    sums[offset as usize] += constant;
                }
            }
            Operator::Words(terms) | Operator::Tags(terms, Some(_)) => {
                let is_text = matches!(self.operator, Operator::Words(_));
                for term in terms {
                    term.each_posting(window, &wanted, count, |id, payload| {
                        if wanted.contains(id)
                            && let Some(frequency) = term.frequency(context, is_text, id, payload)
                        {
                            sums[id as usize % CHUNK] +=
                                weight * term.weight * score(term.idf, frequency);
                        }
                    });
                }
            }
            _ => {
                for child in &self.children {
                    child.add_term_scores(context, window, &wanted, weight, sums);
                }
            }
        }
    }
}

/// The score that a match needs. It starts at the floor, and rises as the matches of a window get their scores.
///
/// Without that, the first window would be scored in full, and a small shard has only one.
pub struct RisingFloor {
    score: f64,
    result_count: usize,
    /// The codes of the best scores in this window, with the worst on top.
    best: BinaryHeap<Reverse<u64>>,
}

impl RisingFloor {
    pub fn new(floor: &Floor) -> RisingFloor {
        RisingFloor {
            score: floor.score,
            result_count: floor.result_count.unwrap_or(usize::MAX),
            best: BinaryHeap::new(),
        }
    }

    /// Whether enough other matches score higher than this bound.
    #[inline]
    pub fn excludes(&self, bound: f64) -> bool {
        bound < self.score
    }

    /// Records the exact score of a match.
    pub fn record(&mut self, score: f64) {
        self.best.push(Reverse(encode(score)));
        if self.best.len() > self.result_count {
            self.best.pop();
        }
        if self.best.len() == self.result_count
            && let Some(Reverse(worst)) = self.best.peek()
        {
            self.score = self.score.max(decode(*worst));
        }
    }
}
