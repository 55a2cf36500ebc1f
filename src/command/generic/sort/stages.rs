//! Runs a SORT in stages: load the elements, look up their weights, sort, and write the result.
//!
//! Usually they all run at once. A long SORT with key patterns alternates between a worker, which loads and sorts, and the shards, where
//! it looks up a few thousand keys at a time. It takes effect in its last step, provided that nothing it has read has changed by then.

use std::sync::Arc;

use crate::base::budget::Budget;
use crate::base::collate::Collation;
use crate::command::decimal;
use crate::command::list::fill;
use crate::keyspace::pattern_watch::PatternWatch;
use crate::keyspace::pins;
use crate::resp::request::Args;
use crate::resp::{ErrorReply, Reply};
use crate::shard::Shards;
use crate::shard::offload::{self, Suspended};
use crate::structures::list::List;
use crate::structures::quicklist::End;

use super::pattern::{Lookups, Pattern, is_prefetch_due};
use super::{Elements, Request, head_of_score, heads, load, score_of};

/// The least that a list needs for an element besides its bytes.
const ELEMENT_OVERHEAD: usize = 2;
/// A worker reserves up to this much for the next step's reply, because growing a large buffer would stall the core.
const STEP_REPLY_BYTES: usize = 2 * offload::LONG_ELEMENTS * offload::BYTES_PER_ELEMENT;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Load,
    Weigh,
    Sort,
    Output,
    Done,
}

/// Which stages a call may run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    All,
    /// Those that look up no keys.
    Worker,
    /// One step of the others.
    Shards,
}

/// The state of one SORT.
#[derive(Default)]
pub(super) struct Sorting {
    stage: Stage,
    elements: Elements,
    /// The weights of the first elements: numbers, with NaN for anything else, or collation keys with ALPHA.
    scores: Vec<f64>,
    texts: Vec<Option<Vec<u8>>>,
    /// The indexes of the elements that LIMIT leaves, sorted.
    order: Vec<usize>,
    /// The number of values in the result.
    written: usize,
    /// The memory that the current stage has charged to the request's budget.
    bytes: usize,
    lookups: Lookups,
    /// The result for STORE.
    pub list: List,
    /// A replica that runs the request stores the same list.
    pub is_replayable: bool,
}

/// A SORT with key patterns between two steps, and its reply so far.
type State = Result<(Sorting, Vec<u8>), ErrorReply>;

impl Sorting {
    /// Runs all stages. Without STORE, it writes the reply.
    pub fn run(
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Sorting, ErrorReply> {
        let mut sorting = Sorting::default();
        reply.set_budget(shards.any().reply_budget());
        sorting.advance(shards, args, request, reply, Mode::All)?;
        Ok(sorting)
    }

    /// The same for a request with key patterns. If it `is_long`, each call runs one step, and all but the last one suspend it.
    pub fn run_in_steps(
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
        reply: &mut Reply<'_>,
        is_long: bool,
    ) -> Result<Sorting, ErrorReply> {
        let Some(Suspended { watch, state }) = offload::take_prepared() else {
            if !(is_long && args.caller.waits) {
                return Sorting::run(shards, args, request, reply);
            }
            return Err(offload::suspend(None, State::Ok(Default::default())));
        };
        let state: State = *state.downcast().expect("SORT has suspended it");
        let (mut sorting, mut out) = state?;
        let mode = match &watch {
            _ if pins::is_reading() => {
                out.reserve(out.len().min(STEP_REPLY_BYTES));
                Mode::Worker
            }
            // The patterns are locked only after loading, so that writers get a turn between consecutive commands. The lookups
            // begin one step later, when the writes that were already admitted have run.
            None => {
                let watch = PatternWatch::new(request.patterns().filter_map(Pattern::affixes));
                return Err(offload::suspend(
                    Some(Arc::new(watch)),
                    State::Ok((sorting, out)),
                ));
            }
            Some(watch) if sorting.lookups.are_current(shards, args.db(), watch) => Mode::Shards,
            Some(_) => {
                drop((sorting, out));
                return Sorting::run(shards, args, request, reply);
            }
        };
        let left = shards.any().reply_budget().left().saturating_sub(out.len());
        let mut partial = Reply::new(&mut out, args.caller.resp3);
        partial.set_budget(Budget::new(left));
        let result = sorting.advance(shards, args, request, &mut partial, mode);
        if let (Mode::Shards, Some(watch)) = (mode, &watch) {
            watch.take_change(); // the lookups have deleted expired keys
            if sorting.stage == Stage::Done {
                if request.store.is_none() {
                    offload::PreparedReply(out).append_to(shards.any(), args, reply);
                }
                return Ok(sorting);
            }
        }
        Err(offload::suspend::<State>(
            watch,
            result.map(|()| (sorting, out)),
        ))
    }

    fn advance(
        &mut self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
        reply: &mut Reply<'_>,
        mode: Mode,
    ) -> Result<(), ErrorReply> {
        self.lookups.begin_step(mode == Mode::Shards);
        while self.stage != Stage::Done && !self.lookups.is_step_over() {
            let needs_shards = match self.stage {
                Stage::Weigh => request.by.is_some_and(Pattern::is_key),
                Stage::Output => request.get.iter().any(|it| it.is_key()),
                _ => false,
            };
            if mode != Mode::All && needs_shards != (mode == Mode::Shards) {
                break;
            }
            self.stage = match self.stage {
                Stage::Load => self.load(shards, args, request)?,
                Stage::Weigh => self.weigh(shards, args, request)?,
                Stage::Sort => self.sort(request, reply)?,
                _ => self.output(shards, args, request, reply)?,
            };
            self.lookups.error.take().map_or(Ok(()), Err)?;
        }
        Ok(())
    }

    fn load(
        &mut self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
    ) -> Result<Stage, ErrorReply> {
        self.elements = load(shards, args, request)?;
        self.is_replayable = request.store.is_some()
            && !request.reaches_everything()
            && self.elements.iter().all(decimal::is_portable);
        if request.keeps_order() || request.compares_bytes() {
            return Ok(Stage::Sort);
        }
        match request.texts {
            true => self.texts.reserve_exact(self.elements.len()),
            false => self.scores.reserve_exact(self.elements.len()),
        }
        Ok(Stage::Weigh)
    }

    /// All weights are looked up even if one is no number, since a lookup is an access to its key.
    fn weigh(
        &mut self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
    ) -> Result<Stage, ErrorReply> {
        let (by, budget) = (
            request.by.unwrap_or(Pattern::Element),
            shards.any().budget(),
        );
        // A stored result must not depend on the locale.
        let collation = match request.texts && request.store.is_none() {
            true => Collation::named(&shards.any().config.locale_collate),
            false => Collation::bytes(),
        };
        let (elements, lookups) = (&self.elements, &mut self.lookups);
        for index in self.scores.len() + self.texts.len()..elements.len() {
            if lookups.is_step_over() {
                return Ok(Stage::Weigh);
            }
            if is_prefetch_due(index, elements.len()) && by.is_key() {
                let next = (index..elements.len()).map(|it| (by, elements.get(it)));
                lookups.prefetch(shards, args, next);
            }
            lookups.get(shards, args, (by, elements.get(index)), |value| {
                if request.texts {
                    self.bytes += value.filter(|_| by.is_key()).map_or(0, <[u8]>::len);
                    budget.check(self.bytes)?;
                    self.texts.push(value.map(|it| collation.key(it)));
                } else {
                    self.scores
                        .push(value.map_or(Some(0.0), score_of).unwrap_or(f64::NAN));
                }
                Ok::<_, ErrorReply>(())
            })?;
        }
        Ok(Stage::Sort)
    }

    fn sort(&mut self, request: &Request<'_>, reply: &mut Reply<'_>) -> Result<Stage, ErrorReply> {
        let (scores, texts) = (
            std::mem::take(&mut self.scores),
            std::mem::take(&mut self.texts),
        );
        let elements = &self.elements;
        let by_element = |one, other| elements.get(one).cmp(elements.get(other));
        self.order = if request.keeps_order() {
            (0..elements.len()).collect()
        } else if request.compares_bytes() {
            request.arrange(heads(elements.iter()), by_element)
        } else if request.texts {
            let heads = heads(texts.iter().map(|it| it.as_deref().unwrap_or_default()));
            request.arrange(heads, |one, other| texts[one].cmp(&texts[other]))
        } else if scores.iter().any(|it| it.is_nan()) {
            return Err(ErrorReply::SORT_SCORES);
        } else {
            request.arrange(scores.into_iter().map(head_of_score), by_element)
        };
        if request.store.is_none() {
            reply.array(self.order.len() * request.get.len().max(1));
        }
        self.bytes = 0;
        Ok(Stage::Output)
    }

    fn output(
        &mut self,
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        request: &Request<'_>,
        reply: &mut Reply<'_>,
    ) -> Result<Stage, ErrorReply> {
        let (elements, order, fill) = (&self.elements, &self.order, fill(shards.any()));
        if request.get.is_empty() {
            reply.lift_budget();
            let sorted = order.iter().map(|index| elements.get(*index));
            match request.store {
                Some(_) => self.list.push_all(End::Tail, sorted, fill),
                None => sorted.for_each(|element| reply.bulk(element)),
            }
            return Ok(Stage::Done);
        }
        let budget = shards.any().budget().min(shards.any().value_budget());
        let (width, total) = (request.get.len(), request.get.len() * order.len());
        let lookup = |at: usize| (request.get[at % width], elements.get(order[at / width]));
        while self.written < total {
            if self.lookups.is_step_over() {
                return Ok(Stage::Output);
            }
            if is_prefetch_due(self.written, total) {
                self.lookups
                    .prefetch(shards, args, (self.written..total).map(lookup));
            }
            self.lookups
                .get(shards, args, lookup(self.written), |value| {
                    match (request.store, value) {
                        (None, Some(value)) => reply.bulk(value),
                        (None, None) => reply.null(),
                        (Some(_), _) => {
                            let value = value.unwrap_or_default();
                            self.bytes += ELEMENT_OVERHEAD + value.len();
                            budget.check(self.bytes)?;
                            self.list.push(End::Tail, value, fill);
                        }
                    }
                    reply.check()
                })?;
            self.written += 1;
        }
        Ok(Stage::Done)
    }
}
