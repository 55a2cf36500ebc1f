//! A request's way in: the stages from received bytes to a reply in the connection's output buffer.
//!
//! | Stage | Called by | Function | Result |
//! |---|---|---|---|
//! | 1. parse | `parse_and_run` | `Reading::parse` | usually up to 32 requests, and the reason why parsing stopped |
//! | 2. preload | `run_requests` | `Core::preload_values` | the values that were on the disk tier are in memory |
//! | 3. plan | `run_requests` | `Core::plan` | a [`Plan`] that says how the first of these requests run |
//! | 4. run | `run_plan` | `Core::dispatch` | each request has run on a shard, or has joined the connection's batch |
//! | 5. launch | `run_input` | `Core::launch_batch` | the batch joins a group, which takes the forward, split or exclusive path |
//!
//! [`Core::run_input`] is the entry point. The functions of the stages follow it, and then their helpers. A *batch* holds the requests of
//! one connection that need other shards, and a *group* holds the batches that travel together. If the plan has already admitted simple
//! requests, they join the batch together, without `run_plan`. At the end of the event-loop iteration, the writes are logged and the
//! replies are sent. `engine/output/mod.rs` explains that second half, and follows a GET and a durable SET through both halves.
//!
//! Three concerns interrupt the stages. Each has its own file, and none affects an ordinary request on an unloaded server:
//!
//! - `throttle.rs`: requests wait while memory, replication or a snapshot applies backpressure, or a worker uses their keys.
//! - `rewind.rs`: requests that were parsed or batched too early return to the input.
//! - `push_order.rs`: the requests of a subscriber or a tracking client wait for the pushes that must precede their replies.
//!
//! A request that cannot begin stays in the connection's input, and passes all stages again when the connection resumes.

use crate::net::Connection;
use slotwise_dispatch::spec::Run;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, parser};
use slotwise_shard::transaction::plan::Order;

use crate::context::Context;
use crate::core::Core;
use crate::request::cursor::{Cursor, Requests};
use crate::request::dispatch::RequestPlan;
use crate::request::neighbors::{Neighbors, Placement};
use crate::request::parse::{Reading, Stop};
use crate::request::plan::Plan;
use crate::request::rewind::{keep_rewindable_input, mark_rewind_point, rewind_parser};
use crate::request::throttle::{RequestThrottle, throttle_plan};

/// What has become of a request, and therefore whether the connection's next request may begin.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disposition {
    /// The request has run or has joined the batch. The next request may begin.
    Next,
    /// The request was answered with an error instead of running, so the plan for the following requests may no longer be valid.
    Refused,
    /// The request has begun, and the next request must wait until it has finished.
    Stop,
    /// The request has not begun. The event that it waits for will resume the connection.
    Wait,
    /// The request has not begun. It is tried again after the other connections have been served.
    Yield,
}

impl Disposition {
    /// Whether the request has not begun, and therefore stays in the input to be parsed again.
    #[inline(always)]
    pub fn is_postponed(self) -> bool {
        matches!(self, Disposition::Wait | Disposition::Yield)
    }
}

/// The parsed requests that have not begun yet.
struct RemainingRequests<'a> {
    /// The input from which the requests were parsed.
    bytes: &'a [u8],
    /// All requests that were parsed together, including those that have begun.
    parsed: &'a Requests,
    /// The index in `parsed` of the first request that has not begun.
    first: usize,
}

impl Core {
    /// Runs the requests in `bytes` until none is left or one has to wait. Returns the number of bytes that were consumed, and the
    /// reason for stopping. The caller keeps the remaining bytes for later.
    pub(super) fn run_input(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
    ) -> (usize, Disposition) {
        let mut cursor = self.begin_input(connection);

        // Stages 1 to 4, for up to 32 requests at a time.
        let mut requests = std::mem::take(&mut self.reading.requests);
        let mut disposition = Disposition::Next;
        while disposition == Disposition::Next {
            disposition = self.parse_and_run(connection, bytes, &mut requests, &mut cursor);
        }
        self.reading.requests = requests;

        let used_bytes = cursor.bytes;
        self.finish_input(connection, bytes, cursor);
        keep_rewindable_input(connection, &bytes[..used_bytes]);

        // Stage 5: launch the requests that have joined the batch, if there are any.
        self.launch_batch(connection);

        let spare_buffers = self.clients.connections.spare_buffers();
        connection.output.return_spare_buffer(spare_buffers);
        (used_bytes, disposition)
    }

    /// Parses the next requests of the input, and runs them.
    #[inline]
    fn parse_and_run(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        cursor: &mut Cursor,
    ) -> Disposition {
        // Stage 1: parse.
        requests.clear();
        let long = cursor.long_arguments();
        let mut stop = Reading::parse(&self.cx, connection, bytes, long, cursor.bytes, requests);

        // On a replica, a transaction from the primary's replication stream joins the batch directly, without a plan.
        if connection.client.primary
            && let Some(disposition) =
                self.batch_stream(connection, bytes, requests, &mut stop, cursor)
        {
            return disposition;
        }

        // Stages 2 to 4.
        let disposition = if self.try_combining(connection, bytes, requests, &mut stop, cursor) {
            Disposition::Stop
        } else {
            self.run_requests(connection, bytes, requests, cursor)
        };
        if disposition != Disposition::Next {
            rewind_parser(connection, requests, cursor, &stop);
            return disposition;
        }
        self.handle_parser_stop(connection, bytes, stop, cursor)
    }

    /// Preloads, plans and runs requests that were parsed together. A plan may cover only some of them, so planning and running
    /// alternate until all requests have begun or one has to wait.
    fn run_requests(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        cursor: &mut Cursor,
    ) -> Disposition {
        // Stage 2: preload.
        if let Some(disposition) = self.preload_values(connection, bytes, requests, cursor) {
            return disposition;
        }

        if let Some(batch) = &mut connection.batch {
            batch.begin_window();
        }
        let begun_earlier = cursor.requests;
        let mut begun = 0;
        let mut disposition = Disposition::Next;
        while disposition == Disposition::Next && begun < requests.items.len() {
            let items = &requests.items[begun..];
            if self.awaits_earlier_messages(connection, items) {
                return Disposition::Wait;
            }

            // Stage 3: plan.
            let long = cursor.long.as_ref();
            let all_args = Args::new(bytes, &requests.spans, connection.client.caller())
                .with_apart(long.map_or(&[], |long| long.arguments()));
            let is_first = cursor.requests == 0;
            let plan = self.plan(connection, &all_args, items, &mut requests.needs, is_first);
            let plan = plan.and_then(|plan| {
                let budget = &mut cursor.budget;
                let cx = &mut self.cx;
                throttle_plan(cx, connection, plan, &all_args, requests, begun, budget)
            });

            // Stage 4: run.
            disposition = match plan {
                Ok(plan @ Plan::Admitted(_))
                    if may_join_at_once(connection, cursor, items.len()) =>
                {
                    self.exchange
                        .add_admitted(&self.cx, connection, &plan, &all_args, items);
                    cursor.advance(items);
                    Disposition::Next
                }
                Ok(plan) => {
                    if begun == 0 && items.len() > 1 && plan.order() == Order::Alone {
                        self.reading.prefetch_parsed(&self.cx, &all_args, items);
                    }
                    let remaining = RemainingRequests {
                        bytes,
                        parsed: requests,
                        first: begun,
                    };
                    self.run_plan(connection, &plan, remaining, cursor)
                }
                Err(disposition) => disposition,
            };
            begun = cursor.requests - begun_earlier;
        }
        self.sample_popular_keys(connection, bytes, requests, begun);
        disposition
    }

    /// Stage 4: runs the requests that a plan covers, one at a time.
    #[inline(never)]
    fn run_plan(
        &mut self,
        connection: &mut Connection,
        plan: &Plan,
        remaining: RemainingRequests<'_>,
        cursor: &mut Cursor,
    ) -> Disposition {
        let RemainingRequests {
            bytes,
            parsed,
            first,
        } = remaining;
        let runs_inline = plan.order() == Order::Alone;
        let mut throttle = RequestThrottle::new(self, &parsed.items);
        let mut neighbors = Neighbors::new(bytes, parsed, first + plan.count());
        cursor.caller = connection.client.caller();

        for (index, item) in parsed.items[first..][..plan.count()].iter().enumerate() {
            // Check that the request may begin.
            if cursor.budget == 0 {
                return Disposition::Yield;
            }
            // A batched request gets its time when its fragment runs. Refreshing the clock for each one here would be wasted, and
            // would take a lock each time while a queued transaction has stopped the shard's clock.
            if index == 0 || runs_inline {
                self.cx.refresh_clock();
            }
            let may_change_client = !(item.is_simple() && connection.client.is_plain());
            let all_args = Args::new(bytes, &parsed.spans, cursor.caller);
            let all_args = all_args.with_apart(cursor.long_arguments());
            if let Some(disposition) =
                throttle.check(self, connection, &all_args, &parsed.items, first + index)
            {
                return postpone(&self.cx, connection, disposition);
            }

            // Run the request, or add it to the batch.
            let args = &mut item.hashed_args(&all_args);
            let pushed_bytes_before = self.cx.allowance.pushed_bytes;
            neighbors.index = first + index;
            let request_plan = RequestPlan {
                plan,
                need: parsed.needs.get(index),
                neighbors: &neighbors,
            };
            let disposition = self.dispatch(connection, request_plan, args, item);
            if disposition.is_postponed() {
                return postpone(&self.cx, connection, disposition);
            }

            // The request has begun, so account for it.
            cursor.advance(std::slice::from_ref(item));
            connection.pacing.pushed_bytes += self.cx.allowance.pushed_bytes - pushed_bytes_before;
            if may_change_client {
                cursor.caller = connection.client.caller();
            }
            if index == 0 || may_change_client {
                release_waiting_memory(&mut self.cx, connection, cursor);
            }

            // Decide whether the next request may follow.
            let must_yield = if let Some(batch) = &mut connection.batch {
                batch.requests += 1;
                mark_rewind_point(batch, plan, item, connection.commands, cursor);
                false
            } else {
                disposition == Disposition::Next
                    && (is_clock_stopped_after_script(&mut self.cx, connection)
                        || !self.clients.deliver_own_pushes(&mut self.cx, connection))
            };
            if connection.output.blocks() > 0 {
                self.clients.limit_replies(&mut self.cx, connection);
            }
            if !connection.state.is_open() {
                return Disposition::Stop;
            }
            if must_yield {
                return Disposition::Yield;
            }
            // After a long command, the connection waits only when the requests that are related to it have begun too.
            match neighbors.placement.get() {
                None | Some(Placement::Shard) if disposition != Disposition::Stop => {}
                Some(Placement::WorkerWithBatch) => return Disposition::Next,
                _ if neighbors.follows_long_read(neighbors.index + 1) => {}
                _ => return Disposition::Stop,
            }
            if disposition == Disposition::Refused && !runs_inline {
                // The plan assumed that each MULTI and EXEC succeeds, so the remaining requests need a new plan.
                break;
            }
        }

        if neighbors.placement.get() == Some(Placement::Shard) {
            cursor.budget = 0; // other clients have waited for a long command, so they go next
        }
        // A batch with the order `Last` must finish before any later request is admitted.
        if plan.order() == Order::Last && connection.batch.is_some() {
            Disposition::Stop
        } else {
            Disposition::Next
        }
    }

    /// Stage 2: starts to read the values that the requests need from the disk tier. Returns `None` if the requests can go on to
    /// be planned, which is always the case without tiering.
    #[inline(always)]
    fn preload_values(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &Requests,
        cursor: &Cursor,
    ) -> Option<Disposition> {
        if !self.tiering.is_on {
            return None;
        }
        let all_args = Args::new(bytes, &requests.spans, connection.client.caller());
        self.preloads.preload(
            &mut self.cx,
            &mut self.clients,
            connection,
            &all_args.with_apart(cursor.long_arguments()),
            &requests.items,
        )
    }

    /// Combines consecutive requests such as CLUSTER SETSLOT or CLIENT LIST into one question to the other cores (`combined.rs`).
    /// Returns true if it has done so, in which case the connection waits for the answer.
    #[inline(always)]
    fn try_combining(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        requests: &mut Requests,
        stop: &mut Stop,
        cursor: &mut Cursor,
    ) -> bool {
        let items = &requests.items;
        let is_candidate = items.len() > 1 && items[0].names_subcommand() && cursor.long.is_none();
        if !is_candidate {
            return false;
        }
        let budget = cursor.budget as usize;
        let combined = self.begin_combined(connection, bytes, requests, stop, budget);
        cursor.advance(&requests.items[..combined]);
        combined > 0
    }

    /// Acts on the reason why the parser stopped, after all requests before that point have begun.
    #[inline(always)]
    fn handle_parser_stop(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        stop: Stop,
        cursor: &mut Cursor,
    ) -> Disposition {
        match stop {
            Stop::More(offset) => {
                cursor.bytes = offset;
                Disposition::Next
            }
            Stop::Used(offset, missing_bytes) => {
                cursor.bytes = offset;
                connection.needs = bytes.len() - offset + missing_bytes;
                Disposition::Wait
            }
            // The replies to the batch must come first. When the batch has finished, the same bytes are parsed again.
            Stop::Failed(_) | Stop::Quoted(_) if connection.batch.is_some() => {
                connection.parser.restart();
                Disposition::Wait
            }
            Stop::Failed(text) => self.fail_protocol(connection, bytes, cursor, &text),
            Stop::Quoted(offset) => self.run_quoted(connection, bytes, offset, cursor),
        }
    }

    /// Runs a request in the inline protocol that contains quotes, and begins at `offset`. Its arguments cannot be used in place,
    /// so it is first converted to an unquoted copy.
    #[cold]
    fn run_quoted(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        offset: usize,
        cursor: &mut Cursor,
    ) -> Disposition {
        let (request, length) = match parser::unquoted(&bytes[offset..]) {
            Ok(unquoted) => unquoted,
            Err(text) => return self.fail_protocol(connection, bytes, cursor, &text),
        };
        let mut requests = Requests::default();
        Reading::parse(&self.cx, connection, &request, &[], 0, &mut requests);
        match requests.items.first_mut() {
            // The cursor advances through the received bytes, so the end must be an offset in those and not in the copy.
            Some(item) => item.end = (offset + length) as u32,
            None => cursor.bytes = offset + length,
        }
        self.run_requests(connection, &request, &mut requests, cursor)
    }

    /// Replies with a protocol error, discards the rest of the input, and closes the connection once its replies are sent.
    #[cold]
    fn fail_protocol(
        &mut self,
        connection: &mut Connection,
        bytes: &[u8],
        cursor: &mut Cursor,
        text: &[u8],
    ) -> Disposition {
        self.clients
            .write_error(&self.cx, connection, &ErrorReply::protocol(text));
        connection.state.close_after_replies();
        cursor.bytes = bytes.len();
        Disposition::Stop
    }

    /// Samples the keys of the first `begun` requests for the statistics of popular keys.
    #[inline(always)]
    fn sample_popular_keys(
        &mut self,
        connection: &Connection,
        bytes: &[u8],
        requests: &Requests,
        begun: usize,
    ) {
        if !self.popular.pass(begun as u32) {
            // The keys in a primary's replication stream are left out, because no client of this server has asked for them.
            let is_client = !connection.client.primary;
            let key_of = |index: usize| {
                let key = requests.items[index].key(bytes, &requests.spans);
                key.filter(|_| is_client)
            };
            self.popular.note_keys(begun, key_of);
        }
    }
}

/// Whether `count` requests that were admitted together can join the batch all at once. That skips `run_plan`, so it is allowed only
/// if `run_plan` would have no memory to release, no output limit to check and no budget to enforce.
#[inline(always)]
fn may_join_at_once(connection: &Connection, cursor: &Cursor, count: usize) -> bool {
    cursor.long.is_none()
        && connection.pacing.grant.is_none()
        && connection.output.blocks() == 0
        && count <= cursor.budget as usize
}

/// Leaves a request in the input. If this core does not hold its shard at the moment, the request may be waiting for that, so the
/// connection is marked to be tried again when the shard returns.
#[inline(always)]
fn postpone(cx: &Context, connection: &mut Connection, disposition: Disposition) -> Disposition {
    connection.needs_shard = cx.shard.is_none();
    disposition
}

/// Releases the memory that a request has acquired while it waited to begin: a decoded RESTORE value, a grant from the memory
/// allowance, and long arguments. The next request also counts its waits from zero.
#[inline]
fn release_waiting_memory(cx: &mut Context, connection: &mut Connection, cursor: &mut Cursor) {
    let is_in_multi = connection.client.multi.is_some();
    let pacing = &mut connection.pacing;
    pacing.lock_waits = 0;
    if pacing.decoded.get() != 0 {
        // A RESTORE that was refused has not consumed its decoded value.
        connection.restoring = None;
        pacing.decoded = Default::default();
    }
    // Within MULTI, the grant is kept until EXEC has begun.
    if let Some(grant) = pacing.grant.take_if(|_| !is_in_multi) {
        pacing.reserved.add(grant.get());
    }
    // If the command has stored a long argument as a key's value, the two may share memory. Drop the argument before the next command
    // changes that value.
    if cursor.long.is_some()
        && let Some(long) = cursor.long.take()
    {
        cx.write_meter.count_input(long.argument_bytes());
        cx.free_texts(long.into_orphans());
    }
}

/// Whether the last request was a slow script, and a queued split transaction keeps the shard's clock from advancing
/// (`transaction/time.rs`). The connection then lets that transaction run first, so that its next request sees the time after the
/// script.
#[inline(always)]
fn is_clock_stopped_after_script(cx: &mut Context, connection: &Connection) -> bool {
    let is_script = |command: &Registered| matches!(command.spec.run, Run::Script { .. });
    if cx.shards > 1 && connection.client.last_command.is_some_and(is_script) {
        cx.refresh_clock();
        let now = cx.clock.moment();
        cx.scripting.was_slow() && cx.shard.as_ref().is_some_and(|shard| shard.time() < now)
    } else {
        false
    }
}
