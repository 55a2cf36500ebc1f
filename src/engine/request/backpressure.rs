//! Bounds the memory in flight. While the allowance is used up:
//!
//! | A request that | Waits for |
//! |---|---|
//! | is known to be large, or follows large messages of its pipeline | its turn in the server's queue (`mesh/allowance.rs`) |
//! | follows unsent replies of its pipeline | its own client |
//! | has an unknown size | earlier such requests of its core to run, but not for their memory |
//!
//! A batch that spans shards cannot stop, so it always reserves its expected replies, and takes only a part of the free allowance.
//! Dependent requests (`dependent.rs`) count as one: only the first of them waits. Reads of one hash slot are divided only by the
//! real size of their replies.

use std::ops::Range;

use crate::net::{Awaited, Connection, ExpectedReplies};
use slotwise_dispatch::spec::{Behavior, Flags, Merge, ReplySize, Run, Scope};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::slot::{Slot, shard_of};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::plan::Need;

use crate::clients::in_flight::awaits_output;
use crate::context::Context;
use crate::core::Core;
use crate::request::cursor::Requests;
use crate::request::dependent::{are_dependent, ranges};
use crate::request::parse::{Item, Shape, resolve_command};
use crate::request::pipeline::Disposition;
use crate::request::window::declared_need;

/// A batch may reserve this fraction of the free allowance.
const BATCH_DIVISOR: usize = 4;

impl Core {
    /// Resumes a connection whose turn has come.
    pub(crate) fn on_granted(&mut self, place: Place, grant: Reserved) {
        let connection = self.clients.connections.take(place);
        let mut connection = connection.expect("a connection keeps its place while it waits");
        if !connection.state.waits_for(Awaited::Allowance) {
            connection.pacing.reserved = grant; // for its batch or query
            self.clients.connections.put(connection);
            return self.cx.send(self.cx.index, CoreMessage::Resume(place));
        }
        let is_deferred = self.cx.allowance.probing == Some(place);
        connection.state.end_wait(Awaited::Allowance);
        if is_deferred && !connection.has_work() {
            drop(grant); // it reserves its own replies
            connection.barrier = self.cx.links.barrier();
            self.run_buffered(&mut connection);
        } else {
            (connection.pacing.grant, connection.pacing.pushed_bytes) = (Some(grant), 0);
            self.clients.resume(&mut self.cx, &mut connection);
        }
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Runs the next slice of the deferred requests.
    pub(crate) fn run_deferred(&mut self) {
        self.cx.allowance.begin_slice();
        for _ in 0..self.cx.allowance.deferred.len() {
            if !can_run_deferred(&self.cx)
                || self.cx.has_backpressure() && self.cx.allowance.is_slice_full()
            {
                break;
            }
            let view = &mut self.cx.allowance;
            view.probing = view.deferred.pop_front();
            let place = view.probing.expect("a request is deferred");
            self.on_granted(place, Reserved::new(self.cx.allowance.slice));
        }
    }
}

/// Whether there is a deferred request that follows no running one.
pub(crate) fn can_run_deferred(cx: &Context) -> bool {
    !cx.allowance.deferred.is_empty() && (cx.allowance.probing.is_none() || !cx.has_backpressure())
}

/// Holds dependent requests if the allowance is used up, and they are not to run now.
#[cold]
pub(super) fn hold(
    cx: &mut Context,
    connection: &mut Connection,
    all: &Args<'_>,
    items: &[Item],
) -> Option<Disposition> {
    // An exempt connection never waits for its client. It still waits for its own batch, or its large replies would all be built at once.
    let awaits_only_batch =
        connection.pacing.is_exempt && connection.batch.is_some() && !connection.client.primary;
    if connection.may_exceed_allowance() && !awaits_only_batch || !cx.has_backpressure() {
        return None;
    }
    let resolve = |it: &Item| {
        Some(
            resolve_command(cx, &mut it.hashed_args(all), it)
                .ok()?
                .command,
        )
    };
    let commands = || items.iter().filter_map(resolve);
    let is_queued = connection.client.multi.is_some() && !commands().any(is_exec);
    if is_queued || !commands().any(|it| may_be_large(cx, it)) {
        return None;
    }
    let query = resolve(&items[0]).and_then(|it| it.query(&items[0].args(all)));
    if connection.batch.is_none() && query.is_some() {
        return hold_unsized(cx, connection, usize::MAX);
    } else if let Some(disposition) = hold_for_output(cx, connection) {
        return Some(disposition);
    }
    // For another shard, its holder decides.
    let is_home = |it: &&Item| it.is_simple() && shard_of(it.slot, cx.shards) == cx.index;
    let size = |it: &Item| {
        it.command?
            .reply_size(cx.shard.as_deref()?, &it.hashed_args(all))
    };
    let replies: usize = items.iter().filter(is_home).filter_map(size).sum();
    let bytes = match awaits_only_batch {
        true => replies,
        false => replies + connection.pacing.pushed_bytes,
    };
    if bytes < cx.allowance.large {
        return None;
    }
    // Behind a batch, it is tried again when that has ended.
    if connection.batch.is_none() {
        connection.state.wait_for(Awaited::Allowance);
        cx.await_allowance(connection.place, bytes);
    }
    Some(Disposition::Wait)
}

/// Under backpressure: lets the core send first. Inline requests are deferred together, so that no other client runs between them.
#[cold]
pub(super) fn hold_inline(
    cx: &mut Context,
    it: &mut Connection,
    items: &[Item],
) -> Option<Disposition> {
    let is_exempt = it.may_exceed_allowance() || cx.allowance.probing == Some(it.place);
    let mut commands = items.iter().filter_map(|item| item.command);
    let may_grow = !is_exempt
        && commands.any(|command| {
            command.spec.reply_size != ReplySize::Shared && may_be_large(cx, command)
        });
    (may_grow && it.batch.is_none() && cx.allowance.is_slice_full()).then(|| defer(cx, it))
}

/// Holds a request until the client has read earlier replies.
fn hold_for_output(cx: &Context, connection: &mut Connection) -> Option<Disposition> {
    let waits = awaits_output(cx, connection);
    if waits && connection.batch.is_none() {
        cx.counters().in_flight_waits.add(1);
        connection.state.wait_for(Awaited::Output);
    }
    waits.then_some(Disposition::Wait)
}

fn defer(cx: &mut Context, connection: &mut Connection) -> Disposition {
    connection.state.wait_for(Awaited::Allowance);
    cx.allowance.defer(connection);
    Disposition::Wait
}

/// Holds a request that may need this many bytes on other cores. Under backpressure, each core runs one such request at a time.
pub(super) fn hold_unsized(
    cx: &mut Context,
    connection: &mut Connection,
    bytes: usize,
) -> Option<Disposition> {
    if bytes < cx.allowance.large || connection.may_exceed_allowance() || !cx.has_backpressure() {
        return None;
    }
    hold_for_output(cx, connection).or_else(|| {
        let view = &mut cx.allowance;
        if view.deferred.is_empty() {
            view.probing.get_or_insert(connection.place);
        }
        (view.probing != Some(connection.place)).then(|| defer(cx, connection))
    })
}

/// False for writes that add data, and for commands about the connection or the server, such as SUBSCRIBE.
/// COMMAND DOCS is an exception: many clients send it when they connect.
#[inline]
pub(super) fn may_be_large(cx: &Context, command: &'static Registered) -> bool {
    let flags = command.spec.flags;
    // With many receivers, the keyspace events of any write take much memory.
    let has_events = cx.config.notify_keyspace_events != 0;
    match command.spec.run {
        Run::Client(_) => is_exec(command) || command.is(Behavior::RepliesMuch),
        Run::Plan(..) if flags.has(Flags::MOVABLE_KEYS) => true, // such as SORT
        Run::Keys { merge, .. } => merge == Merge::Interleave || has_events,
        _ => !flags.has(Flags::DENYOOM) || has_events,
    }
}

/// Which of the planned requests may join the connection's batch.
pub(super) enum Fit {
    All,
    /// The replies of this many fit.
    First(usize),
    /// This many join without a reservation (`Plan::Unreserved`).
    Unreserved(usize),
}

/// The bytes that the replies of one batch may take, if this much of the allowance is free.
#[inline]
pub(super) fn batch_bytes_max(cx: &Context, free: usize) -> usize {
    (free / BATCH_DIVISOR).max(cx.allowance.step)
}

/// Reserves memory for the replies of the `planned` requests, which are about to join the connection's batch.
#[inline]
pub(super) fn reserve_replies(
    cx: &mut Context,
    connection: &mut Connection,
    all: &Args<'_>,
    requests: &Requests,
    planned: Range<usize>,
) -> Result<Fit, Disposition> {
    let free = match connection.pacing.is_exempt {
        true => cx.allowance.limit,
        false => cx.free_allowance(),
    };
    if connection.batch.is_none() {
        connection.pacing.estimate.begin();
    }
    let most = batch_bytes_max(cx, free);
    let expected = expected_replies(cx, connection, &requests.items[planned.clone()]);
    if connection.pacing.reserved.get() + expected.bytes > most {
        return reserve_first_replies(cx, connection, all, requests, planned, most);
    }
    connection.pacing.reserve(expected);
    Ok(Fit::All)
}

/// Reserves replies until the batch has `most` bytes. The estimate divides neither dependent requests nor adjacent reads of one slot.
#[cold]
fn reserve_first_replies(
    cx: &mut Context,
    connection: &mut Connection,
    all: &Args<'_>,
    requests: &Requests,
    planned: Range<usize>,
    most: usize,
) -> Result<Fit, Disposition> {
    let items = &requests.items;
    let mut next = planned.start;
    let ranges = ranges(items, are_dependent).skip_while(|range| range.end <= planned.start);
    let mut ranges = ranges
        .take_while(|range| range.start < planned.end)
        .peekable();
    while let Some(mut range) = ranges.next() {
        let slot_of = |range: &Range<usize>| match &items[range.clone()] {
            [single] => slot_of_read(cx, connection, all, single),
            _ => None,
        };
        let slot = slot_of(&range);
        while let Some(later) = ranges.next_if(|later| slot.is_some() && slot_of(later) == slot) {
            range.end = later.end;
        }
        let joining = &items[next..range.end.min(planned.end)];
        let mut expected = expected_replies(cx, connection, joining);
        let fits = expected.bytes <= most.saturating_sub(connection.pacing.reserved.get());
        let may_wait = !fits && range.start == next;
        if may_wait {
            if connection.batch.is_some() || next > planned.start {
                break;
            }
            // The first range of a batch joins at any size. Reads of one slot can still wait at their shard, or end early there.
            match joining {
                [single] if single.is_simple() => expected.bytes = 0,
                [_, _, ..] if let Some(slot) = slot => {
                    // The planner has left the needs of a parallel batch open.
                    for need in requests.needs.iter().take(joining.len()) {
                        need.get_or_init(|| Need::of_slot(slot, cx.shards));
                    }
                    expected.bytes = 0;
                    connection.pacing.reserve(expected);
                    return Ok(Fit::Unreserved(joining.len()));
                }
                _ => hold_unsized(cx, connection, expected.bytes).map_or(Ok(()), Err)?,
            }
        }
        expected.bytes = expected.bytes.min(cx.allowance.limit / 2);
        connection.pacing.reserve(expected);
        next += joining.len();
        if may_wait {
            break;
        }
    }
    match next - planned.start {
        0 => Err(Disposition::Wait),
        count if count == planned.len() => Ok(Fit::All),
        count => Ok(Fit::First(count)),
    }
}

/// The hash slot of a request that only reads keys of that slot, and that can be taken back from a batch.
fn slot_of_read(
    cx: &Context,
    connection: &Connection,
    all: &Args<'_>,
    item: &Item,
) -> Option<Slot> {
    let args = &mut item.hashed_args(all);
    let command = resolve_command(cx, args, item).ok()?.command;
    let flags = command.spec.flags;
    let is_plain_read = flags.has(Flags::READONLY)
        && !(flags.has(Flags::BLOCKING) || command.follows_links)
        && matches!(
            command.spec.run,
            Run::Shard(_) | Run::Keys { .. } | Run::Plan(..)
        )
        && command.scope(args) == Scope::Keys;
    if !is_plain_read || connection.client.multi.is_some() {
        return None;
    }
    let slots = declared_need(cx, command, args, false).slots;
    let first = *slots.first()?;
    slots.iter().all(|slot| *slot == first).then_some(first)
}

#[inline]
fn expected_replies(cx: &Context, connection: &Connection, items: &[Item]) -> ExpectedReplies {
    let mut expected = ExpectedReplies::default();
    let multi = connection.client.multi.as_ref();
    for run in items.chunk_by(|_, next| next.shape == Shape::Repeated) {
        if let Some(command) = run[0].command.filter(|it| may_be_large(cx, it)) {
            let units = match command.has_one_key() {
                true => 1,
                false if is_exec(command) => 1 + multi.map_or(0, |it| it.queue.len()),
                false => run[0].len(),
            };
            expected.add(&connection.pacing.estimate, command.id, run.len(), units);
        }
    }
    expected
}
