//! Aggregations that only want their first rows.
//!
//! If a pipeline begins with a limit and no step before it drops a row, the index alone tells which documents become rows. They
//! are found as the page of a search is (`ranking.rs`), and only they enter the pipeline. The other matches are just counted.

use std::sync::Arc;

use super::matching::Matching;
use super::pipeline::{self, Found, Input, Pipeline, Rows, Then, memory_limit};
use super::ranking::{CheckLimits, Content, FoundPage, PageSearch};
use slotwise_dispatch::query::{Origin, Outcome, Phase, Slice};
use slotwise_foundation::base::background_drop::BackgroundDrop;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::aggregate::{Merge, Plan, Stage};
use slotwise_search::schema::{FieldKind, Schema};
use slotwise_search::value::{Value, total_bytes};
use slotwise_search::{Hit, Hits, Index, Order, Profile, Selection};
use slotwise_shard::search::Documents;

/// A row costs more this way than in a plain pipeline, so a larger limit would slow down queries with few matches.
const ROWS_MAX: usize = 1000;
/// The most rows up to the end of a limit. The shards' results are merged without yielding.
const RANKED_MAX: usize = 10_000;

/// The rows that a pipeline's first sort keeps.
#[derive(Clone, Copy)]
pub(super) struct FirstRows {
    pub order: Order,
    pub offset: usize,
    pub count: usize,
}

/// The result of a pipeline that has seen only its first rows.
pub(super) struct Ranked {
    pub rows: Rows,
    /// The key of the last document that has become a row.
    pub last_key: Vec<u8>,
    pub profile: Profile,
    /// The caller concludes it.
    pub matching: Matching,
}

impl FirstRows {
    /// Returns `None` unless a search can find these rows.
    pub fn of(origin: &Origin<'_>, pipeline: &Pipeline, schema: &Schema) -> Option<FirstRows> {
        let needs_scan = |input: &Input| matches!(input, Input::Terms | Input::Explanation);
        if origin.has_phases_of_version_0_5() || pipeline.inputs.iter().any(needs_scan) {
            return None;
        }
        let sort = pipeline.plan.leading_sort()?;
        let order = match sort.key {
            None => Order::Key,
            Some(key) => match pipeline.inputs.get(key.column)? {
                &Input::Indexed(field) if schema.fields[field].kind == FieldKind::Numeric => {
                    Order::Field {
                        field,
                        descending: key.descending,
                        reverses_ties: false,
                    }
                }
                _ => return None,
            },
        };
        Some(FirstRows {
            order,
            offset: sort.offset,
            count: sort.count,
        })
    }

    /// Whether they are few enough to be worth a search.
    pub fn are_few(&self) -> bool {
        self.count <= ROWS_MAX && self.offset <= RANKED_MAX - self.count
    }

    /// Finds and loads the rows, and runs the pipeline on them.
    pub fn run(
        self,
        origin: &Origin<'_>,
        mut matching: Matching,
        pipeline: &Pipeline,
        then: Then<Ranked>,
    ) -> Phase {
        matching.rows_limit = Some(memory_limit(&origin.shard.config));
        let selection = Selection {
            order: self.order,
            limit: self.offset + self.count,
            with_scores: pipeline.is_scored(),
            explain_scores: false,
            caps_total: false,
        };
        let columns = Arc::new(Columns {
            plan: pipeline.plan.clone(),
            inputs: pipeline.inputs.clone(),
        });
        let plan = pipeline.plan.clone();
        PageSearch::new(origin, selection, self.offset, columns).run(
            matching,
            Box::new(|page, slice, reply| run_plan(plan, page, then, slice, reply)),
        )
    }
}

fn run_plan(
    plan: Arc<Plan>,
    page: FoundPage<Vec<Value>>,
    then: Then<Ranked>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    let FoundPage { hits, matching } = page;
    let Hits {
        total,
        hits,
        profile,
        ..
    } = hits;
    let last_key = hits
        .last()
        .map_or_else(Vec::new, |(hit, _)| hit.key.to_vec());
    let mut stage = BackgroundDrop::new(Stage::new(plan), Stage::bytes);
    let mut documents = hits.into_iter();
    let add_next = move |_: &mut Reply<'_>| {
        let Some((hit, values)) = documents.next() else {
            return Ok(Some(Merge::of_page(&mut stage, total as usize)));
        };
        stage.add_computed(&hit.key, values).map(|()| None)
    };
    let timeout = matching.timeout;
    let finish: Then<Rows> = Box::new(|rows, slice, reply| {
        let ranked = Ranked {
            rows,
            last_key,
            profile,
            matching,
        };
        then(ranked, slice, reply)
    });
    pipeline::repeat(
        add_next,
        Box::new(move |merge, slice, reply| pipeline::merge(merge, timeout, finish, slice, reply)),
        slice,
        reply,
    )
}

/// Loads the input columns of a pipeline, and runs its first steps at once, since they may replace large values by small ones.
struct Columns {
    plan: Arc<Plan>,
    inputs: Arc<[Input]>,
}

impl Content for Columns {
    type Row = Vec<Value>;

    fn load(
        &self,
        hit: &Hit,
        index: &Index,
        documents: Documents<'_>,
        check: &mut CheckLimits<'_>,
    ) -> Result<Vec<Value>, ErrorReply> {
        let found = Found {
            id: hit.id,
            key: &hit.key,
            score: hit.score,
            distances: &hit.distances,
            scanned: None,
        };
        let is_in_document = |input: &Input| matches!(input, Input::Document(_));
        let document = match self.inputs.iter().any(is_in_document) {
            true => documents.get(&hit.key),
            false => None,
        };
        let mut row = Vec::with_capacity(self.inputs.len());
        let mut bytes = 0;
        for input in self.inputs.iter() {
            let value = match (input, &document) {
                (Input::Document(fetch), Some(document)) => {
                    check(bytes)?;
                    fetch.read(document)?
                }
                _ => input.read(&found, index, |_| Value::Null),
            };
            bytes += value.bytes();
            row.push(value);
        }
        self.plan.compute_row(&mut row)?;
        Ok(row)
    }

    fn bytes(row: &Vec<Value>) -> usize {
        total_bytes(row)
    }

    fn is_costly(&self) -> bool {
        !self.inputs.is_empty()
    }
}
