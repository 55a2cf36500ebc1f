//! The rows of an unsorted cursor after its first page.
//!
//! Such rows are in the order of their keys. So the first request finds only its own page (`first_rows.rs`), and the second
//! builds the rows of all later keys. No document is returned twice, and none is missed that matches at both times.

use std::sync::Arc;

use super::matching::{MatchOptions, Matching};
use super::pipeline::{self, Aggregated, Pipeline, Then};
use slotwise_dispatch::query::Phase;
use slotwise_search::Query;
use slotwise_search::catalog::Definition;

/// What a cursor needs to build its remaining rows. It must not refer to the index's definition, which owns the cursor.
pub(super) struct Remainder {
    pub query: Arc<Query>,
    pub options: MatchOptions,
    /// It skips the keys of the first page.
    pub pipeline: Pipeline,
    /// The total that the first page has reported.
    pub total: usize,
    /// What is left of the pipeline's limit.
    pub rows_max: usize,
}

impl Remainder {
    /// Runs the pipeline for a client whose reply may or may not show warnings.
    pub fn build(
        &self,
        definition: &Arc<Definition>,
        shows_warnings: bool,
        then: Then<Aggregated>,
    ) -> Phase {
        let mut options = self.options.clone();
        options.shows_warnings = shows_warnings;
        let mut matching = Matching::of_query(definition, self.query.clone(), &options);
        matching.is_new_query = false;
        let total = self.total;
        let rows_max = self.rows_max;
        pipeline::run(
            matching,
            self.pipeline.clone(),
            Box::new(move |mut aggregated, slice, reply| {
                aggregated.rows.total = total;
                aggregated.rows.truncate(rows_max);
                then(aggregated, slice, reply)
            }),
        )
    }
}
