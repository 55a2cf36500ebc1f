//! Pruning: finds the matches of a window that cannot become results, so that they need no score.
//!
//! The index keeps the shortest text length and the first key of every 64 document IDs. If only tags or `*` are scored, a
//! document's score falls with the length of its text. These two values therefore bound the rank of all documents in the group.
//!
//! The outcome is a [`GroupMask`], which holds no document IDs and can only clear bits of the window's matches. A wrong
//! bound could therefore lose a result, but never return a document that does not match.

use super::plan::{Context, Operator, Plan};
use super::score::bm25;
use super::window::{Bitmap, GROUP_SIZE, GroupMask, Window};
use crate::index::column::CHUNK;
use crate::{DocId, Scorer, compare_keys};

/// A bound on a sum of scores is multiplied by this, to cover the rounding errors of that sum.
pub const ROUNDING_MARGIN: f64 = 1.0 + 1e-9;

/// The worst result so far. A match beats it with a higher score, or with the same score and an earlier key.
#[derive(Default)]
pub struct Floor {
    pub score: f64,
    pub key: Vec<u8>,
    /// How many results the consumer keeps, if it only wants those with the highest scores.
    pub result_count: Option<usize>,
    /// If present, the consumer only wants earlier keys than this one, and does not need the number of the other matches.
    pub key_limit: Option<Vec<u8>>,
}

/// The groups of the window that may contain a match that beats `floor`. Returns all groups if the scores have no known bound.
pub fn competitive_groups(
    context: &Context<'_>,
    plan: &Plan<'_>,
    window: &Window,
    matches: &Bitmap,
    floor: &Floor,
) -> GroupMask {
    let Context { index, query, .. } = *context;
    let can_prune = floor.score > 0.0
        && query.scorer == Scorer::Bm25Std
        && !context.has_document_scores(window);
    if !can_prune {
        return GroupMask::ALL;
    }
    let Some(idf_max) = plan.idf_max(context, window, Some(matches.len())) else {
        return GroupMask::ALL;
    };
    let inverse_average = context.statistics.average_length().recip();
    let score_max = |text_length: u32| bm25(idf_max, 1.0, text_length, inverse_average);

    let first_group = window.base / GROUP_SIZE as DocId;
    let position = first_group as usize % CHUNK;
    let min_lengths = &index.documents.min_text_lengths.chunk(first_group)[position..];
    let first_keys = &index.documents.first_keys.chunk(first_group)[position..];

    let window_min_length = min_lengths
        .iter()
        .take(CHUNK / GROUP_SIZE)
        .fold(u32::MAX, |min, length| min.min(*length));
    let window_score_max = score_max(window_min_length);
    if window_score_max < floor.score {
        return GroupMask::NONE;
    }
    matches.groups_where(|group| {
        let can_win_tie = compare_keys(&first_keys[group], &floor.key).is_lt();
        if can_win_tie {
            score_max(min_lengths[group]) >= floor.score
        } else {
            // The first comparison saves computing the bound when many documents tie with the floor.
            window_score_max > floor.score && score_max(min_lengths[group]) > floor.score
        }
    })
}

impl Plan<'_> {
    /// The highest sum of weighted IDFs that a match in the window can have. Returns `None` unless only `*` or tags are scored.
    ///
    /// `match_count` is the number of the window's matches, if they are exactly those of this clause.
    fn idf_max(
        &self,
        context: &Context<'_>,
        window: &Window,
        match_count: Option<usize>,
    ) -> Option<f64> {
        match &self.operator {
            Operator::All if context.query.scores_lengths => Some(self.weight),
            Operator::Tags(tags, Some(_)) => {
                let runs = tags.iter().flat_map(|tag| tag.reader.runs(window.end));
                let idfs = tags.iter().map(|tag| self.weight * tag.idf);
                let each_match_has_one_tag = Some(runs.map(<[_]>::len).sum()) == match_count;
                Some(if each_match_has_one_tag {
                    idfs.fold(0.0, f64::max)
                } else {
                    idfs.fold(0.0, add_bounds)
                })
            }
            Operator::And { .. } if self.weight == 1.0 && context.query.knn().is_none() => {
                self.children.iter().try_fold(0.0, |sum, child| {
                    Some(add_bounds(sum, child.idf_max(context, window, None)?))
                })
            }
            _ => self.constant_score().filter(|score| *score == 0.0),
        }
    }
}

/// Adds two upper bounds. Adding zero is exact and needs no margin, which lets matches that tie with the floor be pruned by key.
fn add_bounds(left: f64, right: f64) -> f64 {
    if left == 0.0 || right == 0.0 {
        left + right
    } else {
        (left + right) * ROUNDING_MARGIN
    }
}
