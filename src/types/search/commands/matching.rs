//! What all queries share: opening an index, their options, and evaluation on all shards.
//!
//! A query whose scores or terms depend on other documents first gathers statistics, so its result does not depend on the shard count.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::create::parse_language;
use super::meter::Meter;
use slotwise_dispatch::distributed::IndexIdentity;
use slotwise_dispatch::query::{Origin, Outcome, Part, Phase, Reader, Slice, Task};
use slotwise_dispatch::routing::require_whole_slots;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::wire::{Input, Wire};
use slotwise_foundation::config::{OnOom, OnTimeout};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::aggregate::MemoryLimit;
use slotwise_search::arguments::Arguments;
use slotwise_search::catalog::{Definition, tagged_slot};
use slotwise_search::schema::{FIELDS_MAX, Schema};
use slotwise_search::{
    Index, MinLengths, Query, QueryOptions, Scorer, Statistics, Survey, TagScoring, error_texts,
};
use slotwise_shard::Shard;
use slotwise_shard::acl::Need;
use slotwise_shard::search::{DB, Documents, Freshness};

/// The estimated nanoseconds of evaluation between two readings of the clock.
pub(super) const STEP_NS: usize = 200_000;
const DIALECT_MAX: usize = 4;
/// The most arguments of PARAMS and of INKEYS.
const LIST_MAX: usize = 100_000;

const TIMEOUT_WARNING: &str = "Timeout limit was reached";
const MEMORY_WARNING: &str =
    "Index contains partial data due to an indexing failure caused by insufficient memory";
const EXPANSION_WARNING: &str = "Max prefix expansions limit was reached";

/// The index with this name or alias. In a mixed cluster, an unknown name with a hash tag is redirected to the owner of its slot.
pub(super) fn find_index(
    shard: &Shard,
    args: &Args<'_>,
    name: &[u8],
) -> Result<Arc<Definition>, ErrorReply> {
    if let Some(definition) = shard.catalog().find(name).filter(|_| args.db() == DB) {
        return Ok(definition.clone());
    }
    if let Some(slot) = tagged_slot(name).filter(|_| !shard.shares_catalog()) {
        require_whole_slots(shard, Some(slot), &args.caller)?;
    }
    Err(error_texts::no_such_index(name))
}

/// Fails unless the user may access every key that an index can cover.
pub(super) fn require_access(
    reader: &Reader,
    schema: &Schema,
    need: Need,
) -> Result<(), ErrorReply> {
    let is_allowed = schema
        .prefixes
        .iter()
        .all(|prefix| reader.may_use_prefix(prefix, need));
    is_allowed.then_some(()).ok_or(error_texts::INDEX_DENIED)
}

/// Adds the way out to the error for a node that lacks slots.
pub(super) fn explain_missing_slots(error: ErrorReply) -> ErrorReply {
    match error == ErrorReply::QUERY_LACKS_SLOTS {
        true => error_texts::INDEX_LACKS_SLOTS,
        false => error,
    }
}

/// Finds an index that the client may query on this node.
pub(super) fn open(
    origin: &mut Origin<'_>,
    args: &Args<'_>,
    name: &[u8],
) -> Result<Arc<Definition>, ErrorReply> {
    let definition = match &origin.index {
        Some(identity) => identity.find(origin.shard.catalog())?,
        None => find_index(origin.shard, args, name)?,
    };
    require_access(&origin.reader, &definition.schema, Need::READ)?;
    origin
        .require_slots(definition.slot)
        .map_err(explain_missing_slots)?;
    if origin.index.is_none() {
        definition.usage.uses.fetch_add(1, Relaxed);
        origin.index = origin
            .is_distributed()
            .then(|| IndexIdentity::of(origin.shard.catalog(), &definition));
    }
    definition.touch(origin.shard.now);
    definition
        .cursors
        .set_limit(origin.shard.config.search_index_cursor_limit);
    Ok(definition)
}

/// Brings a shard's index up to date. False if the task has to yield first.
pub(super) fn refresh(
    shard: &mut Shard,
    definition: &Definition,
    slice: &Slice,
) -> Result<bool, ErrorReply> {
    if shard.is_purging(definition) {
        return Err(error_texts::INDEX_DROPPED);
    }
    let freshness = if slice.can_yield() {
        Freshness::Wait
    } else {
        Freshness::Refuse
    };
    shard.refresh_index(definition, freshness, &|| slice.is_over())
}

/// The options that determine which documents match, and their scores.
#[derive(Clone)]
pub(super) struct MatchOptions {
    pub query: QueryOptions,
    /// Zero for none.
    pub timeout_ms: u64,
    /// A cursor's first request finds the rows of all pages, so the timeout restarts after this many.
    pub page_rows: usize,
    /// Whether the reply can carry a warning. If not, a timeout is an error.
    pub shows_warnings: bool,
    on_timeout: OnTimeout,
    budget: Budget,
}

impl MatchOptions {
    pub fn new(origin: &Origin<'_>, args: &Args<'_>) -> Self {
        let config = &origin.shard.config;
        let query = QueryOptions {
            dialect: config.search_default_dialect,
            min_prefix: config.search_min_prefix,
            max_expansions: config.search_max_prefix_expansions,
            min_lengths: MinLengths {
                stem: config.search_min_stem_len,
                phonetic: config.search_min_phonetic_len,
            },
            value_distance: config.search_multi_text_slop,
            scorer: config.search_default_scorer,
            tag_scoring: if origin.has_older_nodes() {
                TagScoring::Never
            } else {
                TagScoring::Always
            },
            fuzzy_matches_empty: !origin.has_older_nodes(),
            is_for_version_0_3: origin.has_nodes_of_version_0_3(),
            is_profiled: origin.is_profiled,
            tanh_factor: config.search_tanh_factor.into(),
            ..QueryOptions::default()
        };
        MatchOptions {
            query,
            timeout_ms: config.search_timeout_ms,
            page_rows: usize::MAX,
            shows_warnings: args.caller.resp3,
            budget: origin.shard.budget(),
            on_timeout: config.search_on_timeout,
        }
    }

    pub fn timeout(&self) -> Duration {
        match self.timeout_ms {
            0 => Duration::MAX,
            ms => Duration::from_millis(ms),
        }
    }

    /// Consumes the option at `at`. False if it is none of these.
    pub fn parse_one(&mut self, args: &Args<'_>, at: &mut usize) -> Result<bool, ErrorReply> {
        let (mut words, query) = (Arguments::new(args, *at), &mut self.query);
        match &words.keyword().unwrap_or_default()[..] {
            b"VERBATIM" => query.verbatim = true,
            b"NOSTOPWORDS" => query.no_stop_words = true,
            b"INORDER" => query.in_order = true,
            b"SLOP" => query.slop = u32::try_from(words.parsed(parse_i64)?).ok(),
            b"LANGUAGE" => query.language = Some(parse_language(&mut words)?),
            b"INFIELDS" => {
                query.in_fields = Some(words.list(FIELDS_MAX)?).filter(|it| !it.is_empty())
            }
            b"INKEYS" => query.in_keys = Some(words.list(LIST_MAX)?),
            b"PAYLOAD" => query.payload = Some(words.value()?.to_vec()),
            b"EXPANDER" => _ = words.value()?,
            b"PARAMS" => parse_params(&mut words, &mut query.params)?,
            b"SCORER" => query.scorer = parse_scorer(words.value()?)?,
            b"BM25STD_TANH_FACTOR" => query.tanh_factor = words.float(1.0..=10_000.0)?,
            b"TIMEOUT" => self.timeout_ms = words.count()? as u64,
            b"DIALECT" if words.is_empty() => {
                return Err(error_texts::search_argument("Need an argument for DIALECT"));
            }
            b"DIALECT" => {
                let error = |_| {
                    error_texts::search_argument(
                        "DIALECT requires a non negative integer >=1 and <= 4",
                    )
                };
                query.dialect = words.integer(1..=DIALECT_MAX).map_err(error)? as u8;
            }
            _ => return Ok(false),
        }
        *at = words.at;
        Ok(true)
    }
}

fn parse_scorer(name: &[u8]) -> Result<Scorer, ErrorReply> {
    Scorer::parse(name).ok_or_else(|| {
        error_texts::search_argument(format_args!("No such scorer {}", ErrorReply::excerpt(name)))
    })
}

fn parse_params(
    words: &mut Arguments<'_>,
    params: &mut Vec<(Vec<u8>, Vec<u8>)>,
) -> Result<(), ErrorReply> {
    let mut list = words.list(LIST_MAX)?.into_iter();
    if !params.is_empty() {
        return Err(error_texts::search_argument(
            "Multiple PARAMS are not allowed. Parameters can be defined only once",
        ));
    }
    if !list.len().is_multiple_of(2) {
        return Err(error_texts::search_argument(
            "Parameters must be specified in PARAM VALUE pairs",
        ));
    }
    params.extend(std::iter::from_fn(|| list.next().zip(list.next())));
    params.sort_unstable();
    match params.windows(2).find(|pair| pair[0].0 == pair[1].0) {
        Some(pair) => Err(error_texts::search_argument(format_args!(
            "Duplicate parameter `{}`",
            ErrorReply::excerpt(&pair[0].0)
        ))),
        None => Ok(()),
    }
}

/// Incremental work on one shard's index, which is up to date at each step.
pub(super) trait Evaluation: Send + 'static {
    type Output: Part;

    /// Works for about [`STEP_NS`]. True when it is done.
    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        slice: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply>;

    /// The matches that it has processed for a cursor.
    fn rows(&self) -> usize {
        0
    }

    /// The result so far.
    fn finish(self) -> Self::Output;
}

/// Runs an evaluation in slices. Only its own steps count toward the timeout, so a busy server does not truncate results.
struct Evaluating<E> {
    evaluation: Option<E>,
    definition: Arc<Definition>,
    /// `Shard::index_epoch` at the first step.
    epoch: Option<u64>,
    timeout: Duration,
    page_rows: usize,
    time_left: Duration,
    meter: Meter,
}

struct Evaluated<O> {
    output: O,
    has_timed_out: bool,
    /// The backfill of the index waits for memory.
    lacks_memory: bool,
}

impl<O: Wire> Wire for Evaluated<O> {
    fn put(&self, out: &mut Vec<u8>) {
        self.output.put(out);
        (self.has_timed_out, self.lacks_memory).put(out);
    }

    fn take(input: &mut Input<'_>) -> Option<Self> {
        let (output, has_timed_out, lacks_memory) = Wire::take(input)?;
        Some(Evaluated {
            output,
            has_timed_out,
            lacks_memory,
        })
    }
}

impl<O: Part> Part for Evaluated<O> {
    fn summary(parts: &[&Self]) -> Option<Self> {
        let output = O::summary(&parts.iter().map(|it| &it.output).collect::<Vec<_>>())?;
        Some(Evaluated {
            output,
            has_timed_out: false,
            lacks_memory: false,
        })
    }
}

impl<E: Evaluation> Task for Evaluating<E> {
    type Output = Evaluated<E::Output>;

    fn run(
        &mut self,
        shard: &mut Shard,
        slice: &Slice,
    ) -> Result<Option<Self::Output>, ErrorReply> {
        if shard.config.search_on_oom == OnOom::Fail && shard.are_backfills_paused() {
            return Err(error_texts::SEARCH_OUT_OF_MEMORY);
        }
        if !refresh(shard, &self.definition, slice)? {
            return Ok(None);
        }
        if *self.epoch.get_or_insert(shard.index_epoch) != shard.index_epoch {
            return Err(error_texts::INDEX_DROPPED);
        }
        let (local, documents) = shard.local_index(&self.definition)?;
        let evaluation = self
            .evaluation
            .as_mut()
            .expect("a finished task does not run again");
        let mut is_complete = false;
        while !is_complete && !self.time_left.is_zero() {
            let pages = evaluation.rows() / self.page_rows;
            self.meter.begin_step(slice);
            is_complete = evaluation.step(&local.index, documents, slice, &mut self.meter)?;
            self.time_left = self.time_left.saturating_sub(self.meter.step_time(slice));
            if evaluation.rows() / self.page_rows > pages {
                self.time_left = self.timeout;
            }
            if !is_complete && slice.is_over() {
                return Ok(None);
            }
        }
        let lacks_memory = shard.are_backfills_paused() && shard.index_stats(local).unscanned > 0;
        shard.end_index_query(&self.definition);
        Ok(self.evaluation.take().map(|it| Evaluated {
            output: it.finish(),
            has_timed_out: !is_complete,
            lacks_memory,
        }))
    }
}

/// A parsed query on an index.
pub(super) struct Matching {
    pub query: Arc<Query>,
    definition: Arc<Definition>,
    dialect: u8,
    pub wants_scores: bool,
    pub timeout: Duration,
    pub page_rows: usize,
    /// False if it continues a query that the statistics of the index have counted.
    pub is_new_query: bool,
    /// See [`Meter::rows_limit`].
    pub rows_limit: Option<MemoryLimit>,
    budget: Budget,
    on_timeout: OnTimeout,
    warnings: Vec<&'static str>,
}

/// The outputs of all shards.
pub(super) struct Matched<O> {
    pub outputs: Vec<O>,
    pub warnings: Vec<&'static str>,
}

impl Matching {
    pub fn new(
        definition: &Arc<Definition>,
        text: &[u8],
        options: &MatchOptions,
    ) -> Result<Matching, ErrorReply> {
        let query = Query::parse(&definition.schema, text, &options.query)?;
        Ok(Matching::of_query(definition, Arc::new(query), options))
    }

    /// The same for a query that was parsed with these options.
    pub fn of_query(
        definition: &Arc<Definition>,
        query: Arc<Query>,
        options: &MatchOptions,
    ) -> Matching {
        Matching {
            query,
            is_new_query: true,
            rows_limit: None,
            definition: definition.clone(),
            dialect: options.query.dialect,
            wants_scores: false,
            timeout: options.timeout(),
            page_rows: options.page_rows,
            budget: options.budget,
            on_timeout: if options.shows_warnings {
                options.on_timeout
            } else {
                OnTimeout::Fail
            },
            warnings: Vec::new(),
        }
    }

    /// Gathers statistics if the query needs them, and runs an evaluation on each shard.
    pub fn evaluate<E: Evaluation>(
        self,
        mut make: impl FnMut(Arc<Query>, Arc<Statistics>) -> E + Send + 'static,
        then: impl FnOnce(Matched<E::Output>, &Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        self.survey(Box::new(|matching, statistics| {
            let query = matching.query.clone();
            matching.scatter(
                move || make(query.clone(), statistics.clone()),
                |mut matching, outputs, slice, reply| {
                    // A node that only replays this phase for another has no outputs.
                    matching.is_new_query &= !outputs.is_empty();
                    let warnings = matching.conclude(slice);
                    then(Matched { outputs, warnings }, slice, reply)
                },
            )
        }))
    }

    /// Counts the query after its last evaluation, and returns the warnings for its reply.
    pub fn conclude(self, slice: &Slice) -> Vec<&'static str> {
        if self.is_new_query {
            let usage = &self.definition.usage;
            let elapsed_us = slice.elapsed().as_micros() as u64;
            usage.queries.fetch_add(1, Relaxed);
            usage.query_us.fetch_add(elapsed_us, Relaxed);
        }
        self.warnings
    }

    /// Whether an evaluation has ended with partial results.
    pub fn has_timed_out(&self) -> bool {
        self.warnings.contains(&TIMEOUT_WARNING)
    }

    /// Begins the query: gathers statistics if it needs them, and passes them to `next`.
    pub fn survey(self, next: Box<dyn FnOnce(Matching, Arc<Statistics>) -> Phase + Send>) -> Phase {
        self.definition.usage.add_dialect(self.dialect);
        if !self.query.needs_statistics(self.wants_scores) {
            return next(self, Arc::default());
        }
        let query = self.query.clone();
        self.scatter(
            move || Survey::new(query.clone()),
            |mut matching, parts, _, _| {
                if !parts.iter().all(|part| part.fit(&matching.query)) {
                    return Err(error_texts::QUERY_TERMS_DIFFER);
                }
                let mut statistics = Statistics::default();
                parts.into_iter().for_each(|part| statistics.merge(part));
                matching
                    .warnings
                    .extend(statistics.is_truncated().then_some(EXPANSION_WARNING));
                Ok(next(matching, Arc::new(statistics)))
            },
        )
    }

    /// Runs an evaluation on each shard.
    pub fn scatter<E: Evaluation>(
        mut self,
        mut make: impl FnMut() -> E + Send + 'static,
        then: impl FnOnce(Matching, Vec<E::Output>, &Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        let (definition, time_left) = (self.definition.clone(), self.timeout);
        let mut meter = Meter::new(self.budget, time_left);
        meter.rows_limit = self.rows_limit;
        let page_rows = self.page_rows;
        let task = move || Evaluating {
            timeout: time_left,
            page_rows,
            meter: meter.clone(),
            evaluation: Some(make()),
            definition: definition.clone(),
            epoch: None,
            time_left,
        };
        Phase::scatter(task, move |parts, slice, reply| {
            if parts.iter().any(|it| it.lacks_memory) && !self.warnings.contains(&MEMORY_WARNING) {
                self.warnings.push(MEMORY_WARNING);
            }
            if parts.iter().any(|it| it.has_timed_out) {
                self.time_out()?;
            }
            then(
                self,
                parts.into_iter().map(|it| it.output).collect(),
                slice,
                reply,
            )
        })
    }

    fn time_out(&mut self) -> Result<(), ErrorReply> {
        if !self.has_timed_out() {
            self.warnings.push(TIMEOUT_WARNING);
            self.definition.usage.timeouts.fetch_add(1, Relaxed);
        }
        (self.on_timeout != OnTimeout::Fail)
            .then_some(())
            .ok_or(error_texts::SEARCH_TIMEOUT)
    }
}

impl Evaluation for Survey {
    type Output = Statistics;

    fn step(
        &mut self,
        index: &Index,
        documents: Documents<'_>,
        _: &Slice,
        meter: &mut Meter,
    ) -> Result<bool, ErrorReply> {
        let is_done = self.step_visible(index, &documents, documents.hidden_totals(), STEP_NS);
        meter.hold(self.bytes()).map(|()| is_done)
    }

    fn finish(self) -> Statistics {
        Survey::finish(self)
    }
}
