//! Takes the jobs of a query (`dispatch/query.rs`) to their shards and back.
//!
//! Each round is a batch with one job in each fragment, so it is ordered, gated and refused like any other. The first slices of a
//! phase are a split transaction. Unfinished jobs are then forwarded to the cores of their shards, and take turns as background work.
//!
//! A job returns home early when it has allocated its share of the allowance. There a query that has grown large may have to wait for
//! older ones (`mesh/large_queries.rs`). It then discards its results, so that any number can wait, and begins again in its turn.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::{Awaited, Batch, Connection, RunningQuery};
use slotwise_dispatch::client::{Client, ReplyMode};
use slotwise_dispatch::query::{BeginFn, CursorAccount, Job, Query, Reader, Slice};
use slotwise_dispatch::spec::{Filtered, Flags, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::resp::request::{Args, OwnedArgs};
use slotwise_foundation::resp::{ErrorReply, Insertion};
use slotwise_search_commands::{guarded, memory_limit};
use slotwise_shard::Shard;
use slotwise_shard::mesh::large_queries::Ticket;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::mesh::{Fragment, Place};

use crate::clients::monitor::feed_monitors;
use crate::context::{Context, Held, shard_refs};
use crate::core::Core;
use crate::request::suspend::Continuation;
use crate::transaction::pending::ShardsTask;

/// A job returns home after this many slices, where it ends if its client has gone or another job has failed.
const SLICES_PER_ROUND: u32 = 64;
/// It also does after a slice that has taken this long.
const SLOW_SLICE_NS: u64 = 10_000_000;
/// Jobs that take longer are worth waking the cores of their shards.
const BORROW_NS_MAX: u64 = 40_000;
/// With a single shard, queries start in the background once a turn has lasted this long.
const INLINE_TURN_NS_MAX: u64 = 300_000;
/// A longer reply is sent from the buffer in which it was written.
const COPIED_BYTES_MAX: usize = 64 * 1024;
/// Without backpressure, a query is large from this many steps of the allowance on.
const LARGE_STEPS: usize = 32;
/// A running query reserves more, because one document can exceed that.
const RESERVED_STEPS: usize = 48;
/// Large queries share this fraction of the allowance. The rest is for their replies, and for other requests.
const LARGE_DIVISOR: usize = 2;
/// One round may allocate this fraction of the free allowance, or of what the query already holds.
const GROWTH_DIVISOR: usize = 4;
/// How often a query begins again if it lacks memory that other aggregations or cursors may hold.
const RETRIES_MAX: u8 = 3;
/// A cursor counts with at most this multiple of its estimated size, because its queries can also allocate memory that it does not own.
const CURSOR_OVERHEAD: usize = 4;

/// A core's share of the running queries.
#[derive(Default)]
pub(crate) struct Queries {
    /// Fragments whose jobs continue on this core's shard.
    pub waiting: VecDeque<Box<Fragment>>,
    /// For first, second and later phases: a decaying maximum of the clock ticks of recent jobs.
    recent_ticks: [u64; 3],
}

impl Queries {
    fn recent_ticks(&mut self, query: &Query) -> &mut u64 {
        &mut self.recent_ticks[query.phase.min(2)]
    }
}

impl Core {
    /// Runs a command within EXEC or a script. Those that list key names, or find their keys through an index, need the client's
    /// permissions.
    #[inline]
    pub(crate) fn run_held_for(
        &mut self,
        client: &Client,
        held: &mut Held,
        command: &'static Registered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        if let Some(filtered) = command.filtered_for(client) {
            return self.run_filtered(client, held, command, filtered, args, out);
        }
        match command.spec.run {
            Run::Query(begin) => self.run_query_held(client, held, (command, begin), args, out),
            Run::Plan(plan, _) if command.is_global() => {
                let plan = guarded(plan, &held[0], client, command, args);
                self.execute_plan(&mut shard_refs(held), command, plan, args, out);
            }
            _ => _ = self.run_held(held, command, args, out),
        }
    }

    /// Runs a command that lists key names for a client that may not see all keys.
    #[inline(never)]
    fn run_filtered(
        &mut self,
        client: &Client,
        held: &mut Held,
        command: &'static Registered,
        filtered: Filtered,
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        match filtered {
            Filtered::Query(begin) => {
                self.run_query_held(client, held, (command, begin), args, out)
            }
            Filtered::Plan(handler) => {
                let reader = Reader::of(client, command, args);
                self.execute_plan(
                    &mut shard_refs(held),
                    command,
                    |shards, args, reply| handler(shards, args, &reader, reply),
                    args,
                    out,
                );
            }
        }
    }

    fn run_query_held(
        &mut self,
        client: &Client,
        held: &mut Held,
        (command, begin): (&'static Registered, BeginFn),
        args: &Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let (start, reader) = (out.len(), Reader::of(client, command, args));
        let mut memory = Buffered::default();
        let query = self.cx.count_in(&mut memory, || {
            Query::run_atomically(begin, &mut shard_refs(held), reader, args)
        });
        match finish(&self.cx, query, &mut memory) {
            Ok(reply) => out.extend_from_slice(&reply),
            Err(error) => self.cx.failed(command, &error, out, start),
        }
        held.iter().for_each(|shard| self.cx.depend_on_shard(shard));
        self.command_log
            .ran(&mut self.cx, command, args, out.len() - start);
    }

    /// Begins a query that may yield. With a single shard, its first slice runs at once.
    pub(crate) fn begin_query(
        &mut self,
        connection: &mut Connection,
        (command, begin): (&'static Registered, BeginFn),
        args: &Args<'_>,
    ) {
        let mut shard = self
            .cx
            .shard
            .take()
            .expect("a query waits for the home shard");
        let reader = Reader::of(&connection.client, command, args);
        let (begun, slice) = (
            self.cx.clock.last(),
            Slice::unlimited(self.cx.server.observatory.scale).renewed(),
        );
        let mut memory = Buffered::default();
        let mut query = self.cx.count_in(&mut memory, || {
            Query::begin(begin, &mut shard, reader, args, slice)
        });
        if query.needs_all_shards {
            self.restore_home(shard);
            let task = ShardsTask::ForClient(command, OwnedArgs::copy_of(args));
            return self.run_exclusive(connection, self.cx.everyone(), task);
        }
        if self.cx.has_monitors() {
            feed_monitors(&mut self.cx, &connection.client, command, args);
        }
        // A long turn has had its share, or a pipeline of queries would occupy the core.
        if self.cx.shards == 1 && self.cx.turn_ns() < INLINE_TURN_NS_MAX {
            let slice = slice.with_room(small_bytes_max(&self.cx));
            self.cx
                .count_in(&mut memory, || query.run_on(&mut [&mut *shard], &slice));
        }
        if query.is_done() || self.cx.shards == 1 {
            self.cx.depend_on_shard(&shard);
        }
        self.restore_home(shard);
        if query.is_done() && !lacks_shared_memory(&self.cx, &query) {
            return self.answer_query(connection, (query, memory), command, args, begun);
        }
        connection
            .pacing
            .reserved
            .set(RESERVED_STEPS * self.cx.allowance.step);
        let args = OwnedArgs::copy_of(args);
        let running = Box::new(RunningQuery {
            query,
            command,
            args,
            begun,
            memory,
            ticket: None,
            retries: 0,
            needs_grant: false,
        });
        if running.query.is_done() || held_bytes(&running.memory) >= small_bytes_max(&self.cx) {
            // `advance_query` decides whether it waits or begins again.
            self.clients
                .suspended
                .suspend(connection, Continuation::Query(running));
            self.cx
                .send(self.cx.index, CoreMessage::Resume(connection.place));
        } else {
            self.begin_round(connection, running);
        }
        self.cx.clock.restart(ticks());
    }

    /// Gives the connection a batch with the unfinished jobs. If they are a split transaction, the caller launches it.
    fn begin_round(&mut self, connection: &mut Connection, mut running: Box<RunningQuery>) {
        if let Some(signal) = running.query.awaited.take() {
            // Nodes that kept their reservations while they ask each other would delay one another.
            release_allowance(&mut self.cx, connection);
            let place = connection.place;
            self.clients
                .suspended
                .suspend(connection, Continuation::Query(running));
            return signal.subscribe(self.cx.callback(CoreMessage::Resume(place)));
        }
        let mut batch = self.exchange.new_batch(&self.cx, connection, false);
        let room = self
            .cx
            .allowance
            .large
            .max(held_bytes(&running.memory) / GROWTH_DIVISOR);
        let room = room / running.query.jobs.len().max(1);
        let RunningQuery {
            query,
            command,
            args,
            ..
        } = &mut *running;
        let is_split = query.jobs.len() > 1 && query.jobs[0].slices == 0;
        let recent_ns = self
            .cx
            .server
            .observatory
            .scale
            .ns(*self.queries.recent_ticks(query));
        let name = args.args(connection.client.caller()).part(0..1);
        for mut job in query.jobs.extract_if(.., |job| !job.is_done()) {
            job.room = room;
            let fragment = batch.push_part(job.shard, command, &name, &mut self.exchange.pool);
            fragment.is_slow = !is_split || recent_ns > BORROW_NS_MAX;
            fragment.job = Some(job);
        }
        batch.query = Some(running);
        if !is_split {
            connection.state.wait_for(Awaited::Batch);
            let mut group = batch.launch();
            for (shard, fragment) in group.launch() {
                self.exchange.pass_to(shard.into(), fragment);
            }
            self.exchange.pool.put(group);
        }
        connection.batch = Some(batch);
    }

    /// Continues a query whose fragments are all back and committed.
    pub(crate) fn end_round(
        &mut self,
        connection: &mut Connection,
        mut batch: Box<Batch>,
        mut running: Box<RunningQuery>,
    ) {
        let query = &mut running.query;
        let recent = self.queries.recent_ticks(query);
        *recent -= *recent / 4;
        for fragment in batch.own_fragments() {
            running
                .memory
                .add(std::mem::take(&mut fragment.job_memory).get());
            *recent = fragment.last_section().share_ticks.max(*recent);
            query
                .jobs
                .extend(fragment.job.take().and_then(|job| job.downcast().ok()));
            if !fragment.out.is_empty() {
                query.abort(std::mem::take(&mut fragment.out)); // the server is busy or loading
            }
        }
        self.exchange.pool.recycle(batch);
        connection.state.end_wait(Awaited::Batch);
        self.advance_query(connection, running);
    }

    /// Continues a query whose worker has finished, or whose turn has come.
    pub(crate) fn on_query_ready(&mut self, place: Place, running: Box<RunningQuery>) {
        let Some(mut connection) = self.clients.connections.take(place) else {
            unreachable!("a connection keeps its place while it waits");
        };
        connection.state.end_wait(Awaited::Task);
        self.advance_query(&mut connection, running);
        self.clients.put_back(&mut self.cx, connection);
    }

    fn advance_query(&mut self, connection: &mut Connection, mut running: Box<RunningQuery>) {
        if running.query.reply_bytes() > self.cx.reply_budget(connection) {
            self.clients.close_over_budget(&mut self.cx, connection);
        }
        if !connection.state.is_closed() {
            // A merge can double the memory, and can fail for lack of it.
            let mut may_run = take_turn(&self.cx, connection, &mut running);
            if may_run && running.query.awaited.is_none() {
                self.cx
                    .count_in(&mut running.memory, || running.query.merge());
                may_run = !running.query.is_done() || take_turn(&self.cx, connection, &mut running);
            }
            if !may_run {
                release_allowance(&mut self.cx, connection);
                return self
                    .clients
                    .suspended
                    .suspend(connection, Continuation::Query(running));
            }
            let query = &mut running.query;
            if connection.state.is_half_closed() {
                query.cancel_if_abandoned();
            }
            self.cx.clock.restart(ticks());
            if !query.is_done() {
                self.begin_round(connection, running);
                return self.launch_batch(connection);
            }
            let args = running.args.args(connection.client.caller());
            self.answer_query(
                connection,
                (running.query, running.memory),
                running.command,
                &args,
                running.begun,
            );
        }
        self.clients.write_late(&mut self.cx, connection);
        self.clients.resume(&mut self.cx, connection);
    }

    fn answer_query(
        &mut self,
        connection: &mut Connection,
        (query, mut memory): (Query, Buffered),
        command: &'static Registered,
        args: &Args<'_>,
        begun: u64,
    ) {
        connection
            .output
            .take_spare_buffer(self.clients.connections.spare_buffers());
        let (out, bytes) = (connection.output.buffer(), query.reply_bytes());
        let at = out.len();
        match finish(&self.cx, query, &mut memory) {
            Err(error) => self.cx.failed(command, &error, out, at),
            Ok(mut reply)
                if bytes > COPIED_BYTES_MAX && connection.client.reply_mode == ReplyMode::On =>
            {
                out.extend(reply.pop()); // an inserted text must be followed by something
                connection
                    .output
                    .insert(&mut vec![Insertion::owned(at, reply)]);
            }
            Ok(reply) => out.extend_from_slice(&reply),
        }
        connection.end_reply(at);
        self.command_log
            .ran_since(&mut self.cx, command, args, begun, bytes);
    }

    /// Gives the next waiting job a slice.
    pub(crate) fn continue_queries(&mut self) {
        let Some(mut shard) = self.cx.shard.take() else {
            return;
        };
        if let Some(mut fragment) = self.queries.waiting.pop_front() {
            match run_job(&mut self.cx, &mut shard, &mut fragment) {
                true => self.exchange.reply(fragment),
                false => self.queries.waiting.push_back(fragment),
            }
        }
        self.restore_home(shard);
    }
}

/// Takes the reply of a query that is done. The rest of its `memory` is what it has added to its cursor, or has freed of it.
fn finish(cx: &Context, query: Query, memory: &mut Buffered) -> Result<Vec<u8>, ErrorReply> {
    let Some(cursor) = query.open_cursor().cloned() else {
        return query.into_reply();
    };
    let is_distributed = query.is_distributed;
    let reply = cx.count_in(memory, || query.into_reply());
    let rest = memory
        .get()
        .wrapping_sub(reply.as_ref().map_or(0, allocated));
    let change = match is_distributed {
        true => cursor.opened_bytes.load(Relaxed), // workers have received the rows, so `memory` lacks them
        false => rest,
    } as isize;
    // In this order, other cores never take the rows for stored data.
    note_cursor_read(cx, &cursor, change.max(0));
    memory.add(rest.wrapping_neg());
    cx.publish_memory();
    note_cursor_read(cx, &cursor, change.min(0));
    reply
}

/// Keeps a cursor in flight, and changes its size.
fn note_cursor_read(cx: &Context, cursor: &CursorAccount, change: isize) {
    let (bytes, now_ms) = (cursor.opened_bytes.load(Relaxed), cx.clock.steady_ms());
    let ticket = cursor
        .ticket
        .get_or_init(|| Box::new(cx.links.allowance.queries.open_cursor(bytes, now_ms)));
    let ticket: &Ticket = ticket.downcast_ref().expect("only this function sets it");
    ticket.note_read(change, CURSOR_OVERHEAD * bytes, now_ms);
}

/// Lets other requests run while a query waits.
fn release_allowance(cx: &mut Context, connection: &mut Connection) {
    (connection.pacing.reserved, connection.pacing.grant) = Default::default();
    cx.allowance.probing.take_if(|it| *it == connection.place);
}

/// A query that holds less never waits for others.
fn small_bytes_max(cx: &Context) -> usize {
    match cx.has_backpressure() {
        true => cx.allowance.large,
        false => LARGE_STEPS * cx.allowance.step,
    }
}

/// The count is negative if a query has freed more than it has allocated.
fn held_bytes(memory: &Buffered) -> usize {
    (memory.get() as isize).max(0) as usize
}

/// Whether a query has failed at the memory limit that all aggregations share.
fn lacks_shared_memory(cx: &Context, query: &Query) -> bool {
    query
        .error()
        .is_some_and(|it| *it == memory_limit(&cx.config).error())
}

/// In the turn of a query that has lacked memory: lets it wait for the cursors that are being read. False if there are none.
fn await_cursors(cx: &Context, connection: &Connection, running: &mut RunningQuery) -> bool {
    if let Some(ticket) = &mut running.ticket
        && std::mem::take(&mut ticket.lacks_memory)
        && ticket.await_cursors(|| cx.callback(CoreMessage::Resume(connection.place)))
    {
        running.needs_grant = true;
        cx.counters().in_flight_waits.add(1);
        return true;
    }
    false
}

/// Whether a query may continue now. If not, `CoreMessage::Resume` follows.
fn take_turn(cx: &Context, connection: &Connection, running: &mut RunningQuery) -> bool {
    let (bytes, client, command) = (
        held_bytes(&running.memory),
        &connection.client,
        running.command,
    );
    if await_cursors(cx, connection, running) {
        return false;
    }
    if std::mem::take(&mut running.needs_grant) && cx.has_backpressure() {
        cx.await_allowance(connection.place, cx.allowance.slice);
        return false;
    }
    let has_failed = lacks_shared_memory(cx, &running.query);
    if !has_failed && (running.query.is_done() || bytes < small_bytes_max(cx)) {
        return true;
    }
    // A part of another node's query has had its turn there. If it waited here too, two nodes could wait for each other.
    let args = running.args.args(client.caller());
    let Some(begin) = command
        .query_for(client, &args)
        .filter(|_| !command.spec.flags.has(Flags::SYSTEM))
    else {
        return true;
    };
    // An older query may need the memory of this one's cursor, and then has to step aside.
    let cursor = running
        .query
        .open_cursor()
        .inspect(|it| note_cursor_read(cx, it, 0));
    let is_repeatable = cursor.is_none();
    let opens_cursor = is_repeatable && running.query.cursor.is_some();
    let ticket = running
        .ticket
        .get_or_insert_with(|| cx.links.allowance.queries.join());
    if has_failed && !(is_repeatable && running.retries < RETRIES_MAX && ticket.was_contended()) {
        return true;
    }
    ticket.lacks_memory = has_failed;
    running.retries += u8::from(has_failed);
    let limit = cx.allowance.limit.min(memory_limit(&cx.config).bytes_max) / LARGE_DIVISOR;
    // After a failure it runs alone.
    let bytes = if has_failed { usize::MAX } else { bytes };
    let may_run = ticket.may_run(bytes, limit, opens_cursor, || {
        cx.callback(CoreMessage::Resume(connection.place))
    });
    if has_failed || !may_run && is_repeatable {
        running
            .query
            .restart(begin, Reader::of(client, command, &args), &args);
        running.memory.set(0);
        running.needs_grant = !may_run;
    }
    cx.counters().in_flight_waits.add((!may_run).into());
    may_run && !await_cursors(cx, connection, running)
}

/// Runs the job of a fragment for one slice. True if the fragment should return home.
#[inline(never)]
pub(crate) fn run_job(cx: &mut Context, shard: &mut Shard, fragment: &mut Fragment) -> bool {
    let job = fragment
        .job
        .as_mut()
        .and_then(|job| job.downcast_mut::<Job>());
    let (job, begun) = (job.expect("the fragment belongs to a query"), ticks());
    cx.clock.restart(begun);
    cx.clock.refresh(cx.server.observatory.scale);
    cx.advance_clock(shard);
    let room = job
        .room
        .max(cx.free_allowance() / GROWTH_DIVISOR / cx.shards);
    let left = room.saturating_sub(held_bytes(&fragment.job_memory));
    cx.count_in(&mut fragment.job_memory, || job.run(shard, left));
    cx.note_index_backlog(shard);
    cx.clock.restart(ticks());
    let (section, spent) = (
        &mut fragment.sections[0],
        cx.clock.last().saturating_sub(begun),
    );
    section.share_ticks = section.share_ticks.max(spent);
    section.spent += spent;
    section.dependency.merge(cx.read_dependency(shard, None));
    fragment.commit = fragment.commit.max(cx.uncommitted(shard));
    fragment.ends.resize(1, 0);
    let is_slow = cx.server.observatory.scale.ns(section.share_ticks) > SLOW_SLICE_NS;
    let is_full = held_bytes(&fragment.job_memory) >= room;
    job.is_done() || is_slow || is_full || job.slices.is_multiple_of(SLICES_PER_ROUND)
}
