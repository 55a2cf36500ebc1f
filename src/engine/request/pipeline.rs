//! The stages of a request, in order.
//!
//! | Stage | Function | Result |
//! |---|---|---|
//! | parse | `Reading::parse` | up to 32 requests, and where parsing stopped |
//! | preload | `Core::preload`, only with cold values | their values are in memory |
//! | plan | `Core::plan` | a [`Plan`] for the first of them |
//! | run | `Core::dispatch`, for each request | a [`Disposition`]; the request has run on the home shard, or has joined the batch |
//! | | `Core::launch_batch` | the batch joins a group, which takes the forward, split or exclusive path |
//! | commit | `Core::log_changes`, `Core::finish_batch` | its writes are in the logs of all its shards |
//! | reply | `Core::send_replies` | one send for each connection |
//!
//! A request that cannot begin stays in the connection's input, and passes all stages again when the connection resumes.

use std::cell::OnceCell;

use crate::net::{Awaited, Connection, LongInput};
use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::{Args, Caller, Span};
use slotwise_foundation::resp::{ErrorReply, parser};
use slotwise_foundation::structures::entry::Text;
use slotwise_shard::observe::{ExclusiveCause, Path};
use slotwise_shard::transaction::plan::{Need, Order};

use crate::clients::Clients;
use crate::context::Context;
use crate::core::Core;
use crate::request::backpressure::{hold, hold_inline, reserve_replies};
use crate::request::dependent::range_at;
use crate::request::parse::{Item, Reading, Stop};
use crate::request::plan::Plan;

/// The most requests of a batch after one that may block. If it does, planning them was wasted.
const REWIND_MAX: u32 = 128;

/// What follows a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// The next request can run.
    Next,
    /// The request was refused, so the plan for the next ones may no longer hold.
    Refused,
    /// The request has begun, and the next one must wait for it.
    Stop,
    /// The request did not run. The end of what it waits for resumes the connection.
    Wait,
    /// The request did not run, and is tried again after the other connections.
    Yield,
}

/// Requests that were parsed together. The vectors are reused.
#[derive(Default)]
pub(super) struct Requests {
    pub spans: Vec<Span>,
    pub items: Vec<Item>,
    /// What each request of the current plan needs, as far as the planner has asked.
    needs: Vec<OnceCell<Need>>,
}

/// The progress through one connection's input.
pub(super) struct Cursor {
    /// The bytes and the number of the requests that have begun.
    bytes: usize,
    requests: usize,
    /// The sum of their weights.
    pub weight: usize,
    /// How many more may begin in this event-loop iteration.
    pub budget: u32,
    /// The long arguments of the first request, until it has begun.
    long: Option<Box<LongInput>>,
    /// The client as of the next request of the running plan.
    caller: Caller,
}

impl Cursor {
    #[inline]
    fn long_arguments(&self) -> &[Text] {
        self.long.as_ref().map_or(&[], |long| long.arguments())
    }

    #[inline]
    pub fn advance(&mut self, items: &[Item]) {
        let mut weight = 0;
        for item in items {
            weight += item.command.map_or(1, |it| u32::from(it.weight));
        }
        self.bytes = items.last().map_or(self.bytes, |it| it.end as usize);
        self.requests += items.len();
        self.budget = self.budget.saturating_sub(weight);
        self.weight += weight as usize;
    }
}

impl Core {
    /// Runs the requests in `bytes` until none is left or one has to wait. Returns the number of bytes used, and why it stopped.
    pub(super) fn run_input(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
    ) -> (usize, Disposition) {
        let mut cursor = Cursor {
            bytes: 0,
            requests: 0,
            weight: 0,
            budget: self.cx.request_budget(connection),
            long: connection.long.take_if(|long| !long.is_coming()),
            caller: Caller::default(),
        };
        (connection.needs, connection.needs_shard) = (0, false);
        self.memory.forget_freed(&self.cx);
        // A reply also acknowledges earlier writes that had none.
        self.cx.round.depend_on_commit(connection.unlogged.commit);
        connection
            .output
            .take_spare_buffer(self.clients.connections.spare_buffers());
        let (outer, begun) = (self.cx.dependency.take(), self.cx.clock.last());
        let mut requests = std::mem::take(&mut self.reading.requests);
        let mut disposition = Disposition::Next;
        while disposition == Disposition::Next {
            disposition = self.parse_and_run(connection, bytes, &mut requests, &mut cursor);
        }
        self.reading.requests = requests;
        connection.timing.execution += self.cx.clock.last().saturating_sub(begun);
        connection
            .dependency
            .merge(self.cx.dependency.replace(outer));
        if cursor.long.is_some() {
            connection.long = cursor.long;
        }
        for checked in [&mut connection.ordered_input, &mut connection.drained_input] {
            *checked = bytes.len().min(*checked).saturating_sub(cursor.bytes);
        }
        self.exchange.add_credit();
        self.exchange.begun += cursor.weight;
        self.reading
            .count_unbatched(&self.cx, connection, cursor.requests);
        if let Some(batch) = &mut connection.batch {
            batch.rewind.keep(&bytes[..cursor.bytes]);
            (batch.bytes, batch.weight) = (cursor.bytes, cursor.weight);
        }
        self.launch_batch(connection);
        connection
            .output
            .return_spare_buffer(self.clients.connections.spare_buffers());
        (cursor.bytes, disposition)
    }

    /// Parses the next requests and runs them.
    #[inline]
    fn parse_and_run(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        cursor: &mut Cursor,
    ) -> Disposition {
        let Requests { spans, items, .. } = requests;
        spans.clear();
        items.clear();
        let (cx, long) = (&self.cx, cursor.long_arguments());
        let mut stop = Reading::parse(cx, connection, bytes, long, cursor.bytes, (spans, items));
        if connection.client.primary
            && let Some(disposition) =
                self.batch_stream(connection, bytes, (spans, items, &mut stop), cursor)
        {
            return disposition;
        }
        let mut combined = 0;
        if items.len() > 1 && items[0].names_subcommand() && cursor.long.is_none() {
            let most = cursor.budget as usize;
            combined = self.begin_combined(connection, bytes, (spans, items, &mut stop), most);
            cursor.advance(&items[..combined]);
        }
        let disposition = match combined {
            0 => self.run_requests(connection, bytes, requests, cursor),
            _ => Disposition::Stop,
        };
        if disposition != Disposition::Next {
            rewind_parser(connection, requests, cursor, &stop);
            return disposition;
        }
        match stop {
            Stop::More(at) => {
                cursor.bytes = at;
                Disposition::Next
            }
            Stop::Used(at, missing) => {
                (cursor.bytes, connection.needs) = (at, bytes.len() - at + missing);
                Disposition::Wait
            }
            // The replies of the batch come first. Then the same bytes are parsed again.
            Stop::Failed(_) | Stop::Quoted(_) if connection.batch.is_some() => {
                connection.parser.restart();
                Disposition::Wait
            }
            Stop::Failed(text) => self
                .clients
                .fail_protocol(&self.cx, connection, bytes, cursor, &text),
            Stop::Quoted(at) => self.run_quoted(connection, (bytes, at), cursor),
        }
    }

    /// Plans and runs parsed requests.
    fn run_requests(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        cursor: &mut Cursor,
    ) -> Disposition {
        if self.tiering.is_on {
            let all = Args::new(bytes, &requests.spans, connection.client.caller());
            if let Some(disposition) = self.preloads.preload(
                &mut self.cx,
                &mut self.clients,
                connection,
                &all.with_apart(cursor.long_arguments()),
                &requests.items,
            ) {
                return disposition;
            }
        }
        let (first, mut begun, mut disposition) = (cursor.requests, 0, Disposition::Next);
        while disposition == Disposition::Next && begun < requests.items.len() {
            let items = &requests.items[begun..];
            if connection.client.subscribed
                && self
                    .clients
                    .awaits_messages(&mut self.cx, connection, items)
            {
                return Disposition::Wait;
            }
            let all = Args::new(bytes, &requests.spans, connection.client.caller());
            let all = all.with_apart(cursor.long.as_ref().map_or(&[], |long| long.arguments()));
            let plan = self.plan(
                connection,
                (&all, items),
                &mut requests.needs,
                cursor.requests == 0,
            );
            let plan = plan.and_then(|plan| {
                if plan.order() != Order::Alone && !connection.client.primary {
                    let planned = begun..begun + plan.count();
                    let count =
                        reserve_replies(&mut self.cx, connection, &requests.items, planned)?;
                    if count < plan.count() {
                        cursor.budget = cursor.budget.min(count as u32);
                    }
                } else if begun == 0 && self.cx.has_backpressure() {
                    hold_inline(&mut self.cx, connection, items).map_or(Ok(()), Err)?;
                }
                Ok(plan)
            });
            disposition = match plan {
                Ok(plan @ Plan::Admitted(_))
                    if cursor.long.is_none()
                        && connection.pacing.grant.is_none()
                        && connection.output.blocks() == 0
                        && items.len() <= cursor.budget as usize =>
                {
                    self.exchange
                        .add_admitted(&self.cx, connection, &plan, &all, items);
                    cursor.advance(items);
                    Disposition::Next
                }
                Ok(plan) => {
                    if begun == 0 && items.len() > 1 && plan.order() == Order::Alone {
                        self.reading.prefetch_parsed(&self.cx, &all, items);
                    }
                    self.run_plan(connection, &plan, (bytes, requests, begun), cursor)
                }
                Err(disposition) => disposition,
            };
            begun = cursor.requests - first;
        }
        if !self.popular.pass(begun as u32) {
            // A primary's stream says nothing about clients of this server.
            let (Requests { spans, items, .. }, is_client) =
                (&*requests, !connection.client.primary);
            let key_of = |at: usize| items[at].key(bytes, spans).filter(|_| is_client);
            self.popular.note_keys(begun, key_of);
        }
        disposition
    }

    /// Runs the requests of a plan, which begin at index `first`.
    #[inline(never)]
    fn run_plan(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        (bytes, requests, first): (&[u8], &Requests, usize),
        cursor: &mut Cursor,
    ) -> Disposition {
        let is_alone = plan.order() == Order::Alone;
        let (items, mut searched) = (&requests.items, 0);
        let is_throttled = items.len() > 1 && self.throttles_writes();
        cursor.caller = connection.client.caller();
        for (index, item) in items[first..][..plan.count()].iter().enumerate() {
            if cursor.budget == 0 {
                return Disposition::Yield;
            }
            // Requests in a batch get their time when they run. A stopped clock would cost a lock for each of them here.
            if index == 0 || is_alone {
                self.cx.refresh_clock();
            }
            let may_change_client = !(item.is_simple() && connection.client.is_plain());
            let all = Args::new(bytes, &requests.spans, cursor.caller);
            let all = all.with_apart(cursor.long_arguments());
            if (is_throttled || self.cx.has_backpressure())
                && let Some(range) = range_at(items, first + index, &mut searched)
                && let Some(disposition) = self
                    .await_throttles(connection, &all, &range[1..])
                    .or_else(|| hold(&mut self.cx, connection, &all, range))
            {
                connection.needs_shard = self.cx.shard.is_none();
                return disposition;
            }
            let args = &mut item.hashed_args(&all);
            let pushed_bytes = self.cx.allowance.pushed_bytes;
            let disposition =
                self.dispatch(connection, (plan, requests.needs.get(index)), args, item);
            if matches!(disposition, Disposition::Wait | Disposition::Yield) {
                connection.needs_shard = self.cx.shard.is_none();
                return disposition;
            }
            cursor.advance(std::slice::from_ref(item));
            connection.pacing.pushed_bytes += self.cx.allowance.pushed_bytes - pushed_bytes;
            if may_change_client {
                cursor.caller = connection.client.caller();
            }
            if index == 0 || may_change_client {
                end_waits(&mut self.cx, connection, cursor);
            }
            let mut yields = false;
            match &mut connection.batch {
                Some(batch) => {
                    batch.requests += 1;
                    if batch.order >= Order::Blocking
                        && item
                            .command
                            .is_some_and(|it| it.spec.flags.has(Flags::BLOCKING))
                    {
                        let requests = batch.fragment_for(0).requests.len();
                        batch
                            .rewind
                            .mark(requests, connection.commands, cursor.bytes);
                        cursor.budget = cursor.budget.min(REWIND_MAX);
                    }
                }
                None => {
                    yields = disposition == Disposition::Next
                        && !self.clients.may_continue(&mut self.cx, connection)
                }
            }
            if connection.output.blocks() > 0 {
                self.clients.limit_replies(&mut self.cx, connection);
            }
            match disposition {
                _ if !connection.state.is_open() => return Disposition::Stop,
                _ if yields => return Disposition::Yield,
                Disposition::Stop => return disposition,
                Disposition::Refused if !is_alone => break, // the plan has assumed that a MULTI or EXEC succeeds
                _ => {}
            }
        }
        match plan.order() == Order::Last && connection.batch.is_some() {
            true => Disposition::Stop,
            false => Disposition::Next,
        }
    }

    /// Runs the inline request with quotes that begins at offset `at`.
    #[cold]
    fn run_quoted(
        &mut self,
        connection: &mut Connection,
        (bytes, at): (&[u8], usize),
        cursor: &mut Cursor,
    ) -> Disposition {
        let (request, length) = match parser::unquoted(&bytes[at..]) {
            Ok(unquoted) => unquoted,
            Err(text) => {
                return self
                    .clients
                    .fail_protocol(&self.cx, connection, bytes, cursor, &text);
            }
        };
        let mut requests = Requests::default();
        let parsed = (&mut requests.spans, &mut requests.items);
        Reading::parse(&self.cx, connection, &request, &[], 0, parsed);
        match requests.items.first_mut() {
            Some(item) => item.end = (at + length) as u32, // an offset in the received bytes, not in the converted request
            None => cursor.bytes = at + length,
        }
        self.run_requests(connection, &request, &mut requests, cursor)
    }
}

/// Releases what a request has gathered while it waited to begin.
#[inline]
fn end_waits(cx: &mut Context, connection: &mut Connection, cursor: &mut Cursor) {
    let (pacing, is_in_multi) = (&mut connection.pacing, connection.client.multi.is_some());
    if pacing.decoded.get() != 0 {
        // The value is left if its RESTORE was refused.
        (connection.restoring, pacing.decoded) = Default::default();
    }
    // The grant for a transaction lasts until its EXEC.
    if let Some(grant) = pacing.grant.take_if(|_| !is_in_multi) {
        pacing.reserved.add(grant.get());
    }
    if cursor.long.is_some()
        && let Some(long) = cursor.long.take()
    {
        cx.free_texts(long.into_orphans()); // before the next command changes the values that it has brought
    }
}

/// Makes the parser begin again with the first request that has not begun.
fn rewind_parser(connection: &mut Connection, requests: &Requests, cursor: &Cursor, stop: &Stop) {
    if let (Some(_), Some(first)) = (&cursor.long, requests.items.first()) {
        let request = &requests.spans[..first.spans_to as usize];
        connection.parser.put_back(first.end as usize, request);
    } else if !matches!(stop, Stop::Used(at, _) if *at == cursor.bytes) {
        connection.parser.restart();
    }
}

impl Clients {
    /// Called after a request that has run here. False if the next one has to wait for the next turn: for pushes to the client itself,
    /// or for a transaction that has stopped the shard's clock during a slow script.
    #[inline]
    fn may_continue(&mut self, cx: &mut Context, connection: &mut Connection) -> bool {
        let client = &connection.client;
        let is_script = |it: &Registered| matches!(it.spec.run, Run::Script { .. });
        if cx.shards > 1 && client.last_command.is_some_and(is_script) {
            cx.refresh_clock();
            let now = cx.clock.moment();
            if cx.scripting.was_slow() && cx.shard.as_ref().is_some_and(|it| it.time() < now) {
                return false;
            }
        }
        let may_continue = !connection.gets_pushes()
            || connection.state.is_waiting()
            || client.announcing
            || self.deliver_pending(cx, connection);
        if !may_continue {
            self.await_own_pushes(cx, connection);
        }
        may_continue
    }

    /// Whether a subscriber's requests have to wait for the messages of requests that took effect before they arrived.
    #[cold]
    fn awaits_messages(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        items: &[Item],
    ) -> bool {
        if items[items.len() - 1].end as usize <= connection.ordered_input
            || connection.unconfirmed > 0
            || cx.refuses_most()
            || items[0]
                .command
                .is_some_and(|it| it.changes_subscriptions())
        {
            return false;
        }
        if connection.batch.is_some() {
            return true;
        }
        connection.ordered_input = usize::MAX; // all input so far
        self.deliver_pending(cx, connection);
        let must_wait = !self.outbox.is_current(cx);
        if must_wait {
            self.subscribers.confirm(connection, Vec::new());
            connection.state.wait_for(Awaited::Confirmation);
        }
        must_wait
    }

    /// Answers a protocol error, and drops the rest of the input.
    #[cold]
    fn fail_protocol(
        &mut self,
        cx: &Context,
        connection: &mut Connection,
        bytes: &[u8],
        cursor: &mut Cursor,
        text: &[u8],
    ) -> Disposition {
        self.write_error(cx, connection, &ErrorReply::protocol(text));
        connection.state.close_after_replies();
        cursor.bytes = bytes.len();
        Disposition::Stop
    }
}

impl Reading {
    /// Counts the paths of an input's requests, except for those in its batch.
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
