//! Makes the negated patterns and vector ranges of a scan exact.
//!
//! A pattern that misses a term only loses results. If it is negated, it adds results instead, which the query meant to exclude.
//! So each shard expands such patterns for itself when its scan begins, with a higher limit. A match that was written after that
//! moment is tested again (`recheck.rs`), and so is every match if a pattern has exceeded the limit.

use std::sync::Arc;

use super::plan::Context;
use super::recheck::retain_matches;
use super::window::{Bitmap, Window};
use super::{Statistics, Survey};
use crate::{Index, Query};

/// The most terms of all negated patterns. Each step of a scan binds them to the index again, which takes about a millisecond.
const TERMS_MAX: usize = 10_000;
/// The most bytes of those terms.
const BYTES_MAX: usize = 4 << 20;

/// See the module documentation.
pub struct Exclusions {
    /// Expands the negated patterns, until it is done.
    survey: Option<Box<Survey>>,
    /// The expansions and vector searches are exact for the documents up to this version of the index. `None` before the first
    /// step, and if the query needs no recheck.
    exact_version: Option<u64>,
}

impl Exclusions {
    pub fn new(query: &Arc<Query>) -> Exclusions {
        let are_needed = query
            .lookups
            .iter()
            .any(|lookup| lookup.is_negated_pattern())
            || query.vectors.iter().any(|clause| clause.is_negated);
        let survey = || Box::new(Survey::of_negated_patterns(query.clone(), TERMS_MAX));
        Exclusions {
            survey: are_needed.then(survey),
            exact_version: None,
        }
    }

    /// Expands the negated patterns for about `budget` nanoseconds. Returns true when `statistics` have their terms.
    pub fn prepare(
        &mut self,
        index: &Index,
        query: &Query,
        statistics: &mut Arc<Statistics>,
        budget: usize,
    ) -> bool {
        let Some(mut survey) = self.survey.take() else {
            return true;
        };
        self.exact_version.get_or_insert(index.version);
        let is_done = survey.step(index, budget);
        if !is_done && survey.bytes() <= BYTES_MAX {
            self.survey = Some(survey);
            return false;
        }
        let negated = survey.finish();
        if !is_done || negated.is_truncated() {
            // Every document is newer than version 0, so every match gets a recheck.
            self.exact_version = Some(0);
        }
        *statistics = Arc::new(statistics.with_negated_patterns(query, negated));
        true
    }

    /// Removes the matches of a window that only an incomplete negation has let through. It may end the window early.
    pub fn enforce(&mut self, context: &Context<'_>, window: &mut Window, matches: &mut Bitmap) {
        let index = context.index;
        let Some(exact_version) = self
            .exact_version
            .filter(|version| *version < index.version)
        else {
            return;
        };
        let mut doubtful = Bitmap::EMPTY;
        for id in matches.ids(window.base) {
            doubtful.insert_if(id, index.key_as_of(id, exact_version).is_none());
        }
        if doubtful.is_empty() {
            return;
        }
        matches.combine(&doubtful, |matched, doubtful| matched & !doubtful);
        retain_matches(context, window, &mut doubtful);
        matches.combine(&doubtful, |certain, confirmed| certain | confirmed);
        matches.truncate(window.end - window.base);
    }
}
