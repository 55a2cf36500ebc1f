//! Runs an aggregation plan: feeds each shard's matches into it, and merges the results.

use std::cell::OnceCell;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use super::late_loading::Provenance;
use super::matching::{Evaluation, Matching, STEP_NS};
use super::meter::{Meter, STALL_MIN};
use slotwise_dispatch::query::{Outcome, Phase, Slice};
use slotwise_foundation::base::background_drop::BackgroundDrop;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::aggregate::{MemoryLimit, Merge, Partial, Plan, Results, Source, Stage};
use slotwise_search::expression::MATCHED_TERMS_MAX;
use slotwise_search::schema::{FieldKind, KeyType, Schema};
use slotwise_search::selector::Selector;
use slotwise_search::value::Value;
use slotwise_search::{DocId, Index, Match, Profile, Scan, SortValue, compare_keys, error_texts};
use slotwise_shard::search::{Document, Documents};

/// The merge gets the timeout once more for this much data from the shards, whose work was parallel.
const MERGE_BYTES_PER_TIMEOUT: usize = 2 << 20;

/// The limit for all aggregations and cursors of the server.
pub fn memory_limit(config: &Config) -> MemoryLimit {
    static USED: AtomicUsize = AtomicUsize::new(0);
    let bytes_max: usize = match config.maxmemory as usize {
        0 => 4 << 30,
        maxmemory => (maxmemory / 4).max(16 << 20),
    };
    MemoryLimit {
        used: &USED,
        bytes_max: bytes_max.min(config.request_budget().left()),
    }
}

/// What is read from a document, and in which dialect.
pub(super) enum Fetch {
    AllFields(u8),
    /// A value for the steps.
    Operand(Selector, u8),
    /// A value that only the reply needs.
    Shown(Selector, u8),
    /// A SORTABLE attribute without LOAD. Only several values are shown as a JSON array.
    Sortable(Selector, u8),
}

impl Fetch {
    pub fn read(&self, document: &Document<'_>) -> Result<Value, ErrorReply> {
        Ok(match self {
            Fetch::AllFields(dialect) => {
                let mut fields = Vec::new();
                document.load_all(*dialect, &mut |name, value| {
                    fields.extend([name, value].map(Value::text))
                });
                Value::Map(fields.into())
            }
            Fetch::Operand(selector, dialect) => document.load(selector, *dialect)?,
            Fetch::Shown(selector, dialect) => match document.load(selector, *dialect)? {
                Value::Matches(it) => Value::text(&it.1),
                value => value,
            },
            Fetch::Sortable(selector, dialect) => match document.load(selector, *dialect)? {
                Value::Matches(it)
                    if !it.1.starts_with(b"[[")
                        && selector
                            .json_path
                            .as_ref()
                            .is_some_and(|path| path.is_static()) =>
                {
                    it.0.clone()
                }
                value => value,
            },
        })
    }
}

/// How a shard gets the value of an input column.
pub(super) enum Input {
    Null,
    Key,
    Provenance,
    Score,
    Distance(usize),
    Terms,
    Explanation,
    /// A field whose values the index has.
    Indexed(usize),
    Document(Fetch),
}

/// The inputs of a plan, in the order of its columns. Those that a step uses are read in `operand_dialect`.
pub(super) fn inputs(plan: &Plan, schema: &Schema, dialect: u8, operand_dialect: u8) -> Vec<Input> {
    let operand = |name: &[u8], dialect| {
        Input::Document(Fetch::Operand(Selector::new(schema, name), dialect))
    };
    let shows_all_matches = schema.key_type == KeyType::Json && operand_dialect >= 3;
    let is_indexed = |field: &usize| match &schema.fields[*field] {
        field if field.kind == FieldKind::Numeric => {
            field.options.sortable || !field.options.no_index
        }
        field => {
            field.options.sortable
                && schema.key_type == KeyType::Hash
                && matches!(field.kind, FieldKind::Text { .. } | FieldKind::Tag { .. })
        }
    };
    let input = |(column, source): (usize, &Source)| match source {
        Source::Computed | Source::Fused(_) => Input::Null,
        Source::Key => Input::Key,
        Source::Provenance => Input::Provenance,
        Source::Score => Input::Score,
        Source::Distance(position) => Input::Distance(*position),
        Source::Explanation => Input::Explanation,
        Source::MatchedTerms => Input::Terms,
        Source::AllFields => Input::Document(Fetch::AllFields(dialect)),
        Source::Loaded(name) if plan.uses(column) => operand(name, operand_dialect),
        Source::Loaded(name) => Input::Document(Fetch::Shown(Selector::new(schema, name), dialect)),
        Source::Attribute(name) => match schema.field(name) {
            Some(field) if shows_all_matches && !schema.fields[field].options.sortable => {
                operand(name, operand_dialect)
            }
            Some(_) if shows_all_matches => Input::Document(Fetch::Sortable(
                Selector::new(schema, name),
                operand_dialect,
            )),
            field => field
                .filter(is_indexed)
                .map_or_else(|| operand(name, 1), Input::Indexed),
        },
    };
    plan.sources().enumerate().map(input).collect()
}

/// A document that becomes a row.
pub(super) struct Found<'a> {
    pub id: DocId,
    pub key: &'a [u8],
    pub score: f64,
    pub distances: &'a [Option<f64>],
    /// The matched terms and the explanation are only known while a scan is at the document.
    pub scanned: Option<&'a Match<'a>>,
}

impl<'a> From<&'a Match<'a>> for Found<'a> {
    #[inline]
    fn from(scanned: &'a Match<'a>) -> Self {
        Found {
            id: scanned.id,
            key: scanned.key,
            score: scanned.score,
            distances: scanned.distances,
            scanned: Some(scanned),
        }
    }
}

impl Input {
    #[inline(always)]
    pub fn read(
        &self,
        found: &Found<'_>,
        index: &Index,
        read: impl FnOnce(&Fetch) -> Value,
    ) -> Value {
        match self {
            Input::Null => Value::Null,
            Input::Key => Value::text(found.key),
            Input::Provenance => Provenance::encode(found, index),
            Input::Score => Value::Number(found.score),
            Input::Distance(position) => {
                let distance = found.distances.get(*position).copied().flatten();
                distance.map_or(Value::Null, Value::Number)
            }
            Input::Explanation => {
                let explanation = found.scanned.and_then(|scanned| scanned.explain());
                explanation.map_or(Value::Null, Value::from)
            }
            Input::Terms => found.scanned.map_or(Value::Null, |scanned| {
                let words = scanned.words(MATCHED_TERMS_MAX);
                Value::List(words.into_iter().map(Value::text).collect())
            }),
            Input::Indexed(field) => match index.sort_value(found.id, *field) {
                SortValue::Missing => Value::Null,
                SortValue::Number(number) => Value::Number(number),
                SortValue::Text(text) => Value::text(&text),
            },
            Input::Document(fetch) => read(fetch),
        }
    }
}

/// A plan with the sources of its rows.
#[derive(Clone)]
pub(super) struct Pipeline {
    pub plan: Arc<Plan>,
    pub inputs: Arc<[Input]>,
    /// If present, only the documents with later keys become rows.
    pub after_key: Option<Arc<[u8]>>,
}

impl Pipeline {
    pub fn new(plan: Arc<Plan>, inputs: Vec<Input>) -> Pipeline {
        Pipeline {
            plan,
            inputs: inputs.into(),
            after_key: None,
        }
    }

    pub fn is_scored(&self) -> bool {
        self.plan.sources().any(|source| *source == Source::Score)
    }

    #[inline]
    fn skips(&self, key: &[u8]) -> bool {
        let last_skipped = self.after_key.as_ref();
        last_skipped.is_some_and(|last| compare_keys(key, last).is_le())
    }
}

struct Aggregating {
    scan: Scan,
    pipeline: Pipeline,
    stage: BackgroundDrop<Stage>,
    rows: usize,
}

impl Evaluation for Aggregating {
    type Output = (BackgroundDrop<Partial>, Profile);

    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        const ROW_NS: usize = 200;
        let (mut outcome, mut deadline) = (Ok(()), None);
        let is_done = self.scan.step(index, &documents, STEP_NS, &mut |found| {
            if self.pipeline.skips(found.key) {
                self.rows += 1;
                return 0;
            }
            let found = Found::from(&found);
            // Each step binds the query again. The rows get twice that time, or a long union would yield after each of them.
            let deadline = *deadline.get_or_insert_with(|| {
                3 * meter.step_time(slice) + Duration::from_nanos(STEP_NS as u64)
            });
            let (document, failure) = (
                OnceCell::<Option<Document<'_>>>::new(),
                OnceCell::<ErrorReply>::new(),
            );
            let read = |fetch: &Fetch| -> Result<Value, ErrorReply> {
                if document.get().is_some() {
                    meter.check_time(slice)?;
                }
                match document.get_or_init(|| documents.get(found.key)) {
                    Some(document) if failure.get().is_none() => fetch.read(document),
                    _ => Ok(Value::Null),
                }
            };
            let load = |column: usize| {
                self.pipeline.inputs[column].read(&found, index, |fetch| {
                    read(fetch).unwrap_or_else(|error| {
                        failure.get_or_init(|| error);
                        Value::Null
                    })
                })
            };
            if outcome.is_ok() {
                self.rows += 1;
                outcome = self.stage.add_document(found.key, &load);
            }
            if let Some(error) = failure.into_inner() {
                outcome = Err(error);
            }
            if outcome.is_err() || meter.step_time(slice) > deadline || slice.is_full() {
                usize::MAX
            } else {
                ROW_NS
            }
        });
        self.scan.check()?;
        outcome?;
        meter.hold(self.stage.bytes()).map(|()| is_done)
    }

    fn rows(&self) -> usize {
        self.rows
    }

    fn finish(mut self) -> Self::Output {
        (
            BackgroundDrop::new(self.stage.take_partial(), Partial::bytes),
            self.scan.profile(),
        )
    }
}

/// The final rows of a plan.
pub(super) type Rows = BackgroundDrop<Results>;

/// The result of a plan and its query.
pub(super) struct Aggregated {
    pub rows: Rows,
    pub warnings: Vec<&'static str>,
    pub profile: Profile,
}

/// What a query does with an intermediate result.
pub(super) type Then<T> = Box<dyn FnOnce(T, &Slice, &mut Reply<'_>) -> Outcome + Send>;

/// Runs a pipeline over the matches of all shards.
pub(super) fn run(mut matching: Matching, pipeline: Pipeline, then: Then<Aggregated>) -> Phase {
    let is_scored = pipeline.is_scored();
    matching.wants_scores = is_scored;
    let plan = pipeline.plan.clone();
    let make = move |query, statistics| Aggregating {
        scan: Scan::new(query, statistics, is_scored),
        pipeline: pipeline.clone(),
        stage: BackgroundDrop::new(Stage::new(pipeline.plan.clone()), Stage::bytes),
        rows: 0,
    };
    let timeout = matching.timeout;
    matching.evaluate(make, move |matched, slice, reply| {
        let (mut partials, mut profile, warnings) =
            (Vec::new(), Profile::default(), matched.warnings);
        for (partial, work) in matched.outputs {
            if !partial.fits(&plan) {
                return Err(ErrorReply::INDEX_DIFFERS);
            }
            partials.push(partial.into_inner());
            profile.merge(&work);
        }
        let then: Then<Rows> = Box::new(|rows, slice, reply| {
            then(
                Aggregated {
                    rows,
                    warnings,
                    profile,
                },
                slice,
                reply,
            )
        });
        let shares = 1 + partials
            .iter()
            .map(Partial::bytes)
            .fold(0, usize::saturating_add)
            / MERGE_BYTES_PER_TIMEOUT;
        let timeout = timeout.saturating_mul(shares.try_into().unwrap_or(u32::MAX));
        merge(Merge::new(plan, partials), timeout, then, slice, reply)
    })
}

/// Completes a merge, or fails once its own slices have taken longer than `timeout`.
pub(super) fn merge(
    merge: Merge,
    timeout: Duration,
    then: Then<Rows>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    let merge = BackgroundDrop::new(merge, Merge::bytes);
    continue_merge(merge, timeout.max(STALL_MIN), then, slice, reply)
}

fn continue_merge(
    mut merge: BackgroundDrop<Merge>,
    time_left: Duration,
    then: Then<Rows>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    let deadline = slice.elapsed().saturating_add(time_left);
    loop {
        if let Some(results) = merge.step()? {
            return then(BackgroundDrop::new(results, Results::bytes), slice, reply);
        }
        if slice.can_yield() && !slice.is_over() {
            continue;
        }
        let time_left = deadline
            .checked_sub(slice.elapsed())
            .ok_or(error_texts::SEARCH_TIMEOUT)?;
        if slice.can_yield() {
            return Ok(Phase::resume(move |slice, reply| {
                continue_merge(merge, time_left, then, slice, reply)
            }));
        }
    }
}

/// Calls `step` until it has a result, and yields whenever a slice is over.
pub(super) fn repeat<T: 'static>(
    mut step: impl FnMut(&mut Reply<'_>) -> Result<Option<T>, ErrorReply> + Send + 'static,
    then: Then<T>,
    slice: &Slice,
    reply: &mut Reply<'_>,
) -> Outcome {
    loop {
        if let Some(result) = step(reply)? {
            return then(result, slice, reply);
        }
        if slice.is_over() {
            return Ok(Phase::resume(|slice, reply| {
                repeat(step, then, slice, reply)
            }));
        }
    }
}
