//! A batch: the matches of one window with their scores, as a scan passes them to its consumer.
//!
//! The bitmap of matches is a consumer's only source of document IDs. Pruning and scores can remove documents from a copy of
//! that bitmap, but have no way to add any. A batch lives for one window, so it cannot carry anything into the next.

use std::cell::RefCell;

use super::plan::{Context, Plan};
use super::prune::Floor;
use super::window::{Bitmap, GROUP_SIZE};
use crate::DocId;
use crate::index::column::CHUNK;
use slotwise_foundation::base::simd::vectorized;

/// The scores of one window's matches.
#[derive(Clone, Copy)]
pub enum Scores<'a> {
    /// All matches have this score. It is zero if the query needs no scores.
    Uniform(f64),
    /// Each match in `scored` has its own score. The other matches were pruned, because they cannot become results.
    Individual {
        scored: &'a Bitmap,
        /// Indexed by a document's offset in the chunk. Only the elements of the matches in `scored` are meaningful.
        by_offset: &'a [f64],
    },
}

/// The matches of one window.
pub struct Batch<'a> {
    pub context: &'a Context<'a>,
    pub plan: &'a Plan<'a>,
    /// The first ID of the window's chunk.
    pub base: DocId,
    pub matches: &'a Bitmap,
    pub scores: Scores<'a>,
    /// The result that later matches must beat. A consumer that sets it may only ask for the scores of [`Batch::competitive`]
    /// matches from then on.
    pub floor: &'a RefCell<Floor>,
}

impl Batch<'_> {
    pub fn ids(&self) -> impl Iterator<Item = DocId> {
        self.matches.ids(self.base)
    }

    /// Whether a document is one of the matches.
    #[inline]
    pub fn contains(&self, id: DocId) -> bool {
        (id.wrapping_sub(self.base) as usize) < CHUNK && self.matches.contains(id)
    }

    pub fn key(&self, id: DocId) -> &[u8] {
        self.context.index.documents.keys.name(id)
    }

    pub fn distances(&self, id: DocId) -> impl Iterator<Item = Option<f64>> {
        let clauses = self
            .context
            .query
            .vectors
            .iter()
            .zip(self.context.neighbors);
        clauses
            .filter(|(clause, _)| clause.alias.is_some())
            .map(move |(_, neighbors)| neighbors.distance(self.context, id))
    }

    /// The score of a match that was not pruned.
    #[inline(always)]
    pub fn score(&self, id: DocId) -> f64 {
        debug_assert!(self.contains(id), "only a match has a score");
        match self.scores {
            Scores::Uniform(score) => score,
            Scores::Individual { scored, by_offset } => {
                debug_assert!(scored.contains(id), "a pruned match has no score");
                by_offset[id as usize % CHUNK]
            }
        }
    }

    /// Whether pruning has left no match that could beat the floor.
    pub fn is_fully_pruned(&self) -> bool {
        matches!(self.scores, Scores::Individual { scored, .. } if scored.is_empty())
    }

    /// The matches, without the pruned ones and without most of those that score below `score_min`.
    /// Comparing whole groups of scores is faster than visiting each match.
    pub fn competitive(&self, score_min: f64) -> Bitmap {
        let mut competitive = self.matches.clone();
        if let Scores::Individual { scored, by_offset } = self.scores {
            competitive.combine(scored, |matched, scored| matched & scored);
            remove_low_scores(&mut competitive, by_offset, score_min);
        }
        competitive
    }
}

/// Removes the documents that score below `score_min`. A last group for which `by_offset` is incomplete stays as it is.
fn remove_low_scores(documents: &mut Bitmap, by_offset: &[f64], score_min: f64) {
    let (score_groups, _) = by_offset.as_chunks::<GROUP_SIZE>();
    let groups = documents.0.iter_mut().zip(score_groups);
    vectorized(
        #[inline(always)]
        move || {
            for (word, scores) in groups {
                if *word == 0 {
                    continue;
                }
                let are_all_low = scores
                    .iter()
                    .fold(true, |all, &score| all & (score < score_min));
                if are_all_low {
                    *word = 0;
                    continue;
                }
                let mut low = 0;
                for (bit, score) in scores.iter().enumerate() {
                    low |= u64::from(*score < score_min) << bit;
                }
                *word &= !low;
            }
        },
    );
}
