//! The state of one pass through a connection's input, and the bookkeeping before and after that pass.
//!
//! `pipeline.rs` has the stages in between.

use std::cell::OnceCell;

use crate::net::{Connection, LongInput};
use slotwise_foundation::resp::request::{Caller, Span};
use slotwise_foundation::structures::entry::Text;
use slotwise_shard::observe::{ExclusiveCause, Path};
use slotwise_shard::replication::commit::Dependency;
use slotwise_shard::transaction::plan::Need;

use crate::context::Context;
use crate::core::Core;
use crate::request::parse::{Item, Reading};

/// The most arguments for which a core keeps room between requests. That room counts toward `maxmemory`.
const SPANS_KEPT_MAX: usize = 64 * 1024;

/// Requests that were parsed together. The core reuses these vectors, so that parsing does not allocate.
#[derive(Default)]
pub(crate) struct Requests {
    /// The position in the input of each argument of each request.
    pub spans: Vec<Span>,
    /// One entry for each request.
    pub items: Vec<Item>,
    /// The slots and shards that each request of the current plan uses. An entry is computed only if the planner asks for it.
    pub needs: Vec<OnceCell<Need>>,
}

impl Requests {
    /// Removes the requests, so that the next ones can be parsed.
    #[inline(always)]
    pub fn clear(&mut self) {
        if self.spans.capacity() > SPANS_KEPT_MAX {
            self.spans = Vec::new();
        }
        self.spans.clear();
        self.items.clear();
    }
}

/// The progress through one connection's input.
pub(super) struct Cursor {
    /// The number of input bytes that have been consumed.
    pub bytes: usize,
    /// The number of requests that have begun.
    pub requests: usize,
    /// The total weight of the requests that have begun. An ordinary command weighs 1, and an expensive one more.
    pub weight: usize,
    /// The weight of the requests that may still begin. At zero, the connection yields to the other connections.
    pub budget: u32,
    /// The long arguments of the first request, which were received into their own buffers. They are kept until it has begun.
    pub long: Option<Box<LongInput>>,
    /// A copy of the client's database, protocol and other settings. It is refreshed after a request that may have changed them.
    pub caller: Caller,
    /// The value of `Context::dependency` before this pass. A script over its time limit serves other connections in the middle
    /// of its own pass, and must not lose the dependency that it has collected.
    outer_dependency: Dependency,
    /// The time at which this pass began, in clock ticks.
    begun_ticks: u64,
}

impl Cursor {
    /// The long arguments of the first request, or an empty slice.
    #[inline]
    pub fn long_arguments(&self) -> &[Text] {
        self.long.as_ref().map_or(&[], |long| long.arguments())
    }

    /// Moves past requests that have begun, and charges their weight to the budget.
    #[inline]
    pub fn advance(&mut self, items: &[Item]) {
        let mut weight = 0;
        for item in items {
            weight += item.command.map_or(1, |command| u32::from(command.weight));
        }
        self.bytes = items.last().map_or(self.bytes, |item| item.end as usize);
        self.requests += items.len();
        self.budget = self.budget.saturating_sub(weight);
        self.weight += weight as usize;
    }
}

impl Core {
    /// Prepares a connection for running its input, and returns a cursor at the start of that input.
    #[inline(always)]
    pub(super) fn begin_input(&mut self, connection: &mut Connection) -> Cursor {
        let budget = self.cx.request_budget(connection);
        let long = connection.long.take_if(|long| !long.is_coming());
        connection.needs = 0;
        connection.needs_shard = false;
        self.memory.forget_freed(&self.cx);
        // A client takes any reply as proof that its earlier writes are done, including those whose replies CLIENT REPLY
        // suppressed. So the new replies wait for the split transaction that those writes depend on.
        self.cx.round.depend_on_commit(connection.unlogged.commit);
        let spare_buffers = self.clients.connections.spare_buffers();
        connection.output.take_spare_buffer(spare_buffers);
        Cursor {
            bytes: 0,
            requests: 0,
            weight: 0,
            budget,
            long,
            caller: Caller::default(),
            outer_dependency: self.cx.dependency.take(),
            begun_ticks: self.cx.clock.last(),
        }
    }

    /// Records the results of a pass through `bytes` in the connection, in its batch and in the core's counters.
    #[inline(always)]
    pub(super) fn finish_input(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        cursor: Cursor,
    ) {
        connection.timing.execution += self.cx.clock.last().saturating_sub(cursor.begun_ticks);
        let dependency = self.cx.dependency.replace(cursor.outer_dependency);
        connection.dependency.merge(dependency);
        if cursor.long.is_some() {
            connection.long = cursor.long;
        }
        // These two offsets count from the start of the unconsumed input, which has just moved.
        for offset in [&mut connection.ordered_input, &mut connection.drained_input] {
            *offset = bytes.len().min(*offset).saturating_sub(cursor.bytes);
        }
        self.cx.write_meter.count_input(cursor.bytes);
        if self.cx.write_meter.is_due() {
            let now_ms = self.cx.clock.steady_ms();
            (self.cx.write_meter).end_pass(connection, cursor.requests, now_ms);
        }
        self.exchange.add_credit();
        self.exchange.begun += cursor.weight;
        self.reading
            .count_unbatched(&self.cx, connection, cursor.requests);
        if let Some(batch) = &mut connection.batch {
            batch.bytes = cursor.bytes;
            batch.weight = cursor.weight;
        }
    }
}

impl Reading {
    /// Counts for `INFO execution` which path the requests of a pass have taken. Batched requests are counted at their launch instead.
    #[inline]
    fn count_unbatched(&mut self, cx: &Context, connection: &Connection, requests: usize) {
        let batched = connection.batch.as_ref().map_or(0, |batch| batch.requests);
        let gathered = std::mem::take(&mut self.gathered);
        let borrowed = u64::from(std::mem::take(&mut self.has_borrowed));
        let paths = &cx.counters().paths;
        paths.count(Path::Forward, borrowed);
        if gathered > 0 {
            paths.count_exclusive(ExclusiveCause::CrossShard, gathered);
        }
        paths.count(
            Path::Local,
            (requests as u64).saturating_sub(batched + gathered + borrowed),
        );
    }
}
