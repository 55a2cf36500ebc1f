//! Bounds the memory in flight by making requests wait.
//!
//! A batch that spans shards cannot stop, so it reserves its expected replies, and takes only a part of the free allowance. While
//! that is used up, each connection advances by one small step at a time, after its earlier replies have been sent. Large requests
//! then wait in queues for the whole server. A request counts as large if its command has recently had a large reply, and its key,
//! if it has only one, is large too. So small requests never wait for other clients, and neither does a primary's stream.

use crate::base::in_flight::Reserved;
use crate::base::slot::shard_of;
use crate::command::spec::{Acl, Flags, Run};
use crate::command::table::Registered;
use crate::command::transactions::is_exec;
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::resp::request::Args;
use crate::shard::{Shard, stored_bytes};

use crate::engine::clients::in_flight::awaits_output;
use crate::engine::context::Context;
use crate::engine::core::Core;
use crate::engine::request::parse::{Found, Item, Shape};
use crate::engine::request::pipeline::Flow;
use crate::engine::request::suspend::Suspended;

/// A batch may reserve this fraction of the free allowance.
const BATCH_DIVISOR: usize = 4;
/// A reply can be this many times as large as the compact value that it shows.
const EXPANSION: usize = 4;
/// A reply from several shards is in their fragments, and then also in the output.
const COPIES: usize = 2;
/// A query is expected to need this many steps.
pub(super) const QUERY_STEPS: usize = 32;

impl Core {
    /// Resumes a connection whose turn has come.
    pub(crate) fn on_granted(&mut self, place: Place, grant: Reserved) {
        let connection = self.clients.connections.take(place);
        let mut connection = connection.expect("a connection keeps its place while it waits");
        if connection.batch.is_some() || !connection.state.waits_for(Awaited::Allowance) {
            connection.pacing.reserved = grant;
            self.clients.connections.put(connection);
            return self.cx.send(self.cx.index, CoreMessage::Resume(place));
        }
        connection.pacing.grant = Some(grant);
        connection.state.end_wait(Awaited::Allowance);
        self.clients.resume(&mut self.cx, &mut connection);
        self.clients.put_back(&mut self.cx, connection);
    }
}

/// Under backpressure: holds a request that is not to run now.
#[cold]
pub(super) fn hold(
    cx: &Context,
    connection: &mut Connection,
    found: Found,
    args: &Args<'_>,
) -> Option<Flow> {
    let (client, command) = (&connection.client, found.command);
    if client.primary || connection.pacing.is_granted() {
        return None;
    }
    if let Some(flow) = hold_for_output(cx, connection) {
        return Some(flow);
    }
    if connection.client.multi.is_some() && !is_exec(command) {
        return None;
    }
    let home = cx
        .shard
        .as_deref()
        .filter(|_| shard_of(found.slot, cx.shards) == cx.index);
    // For the first request of a batch, the holder of its shard decides.
    if command.has_one_key() && home.is_none() && connection.batch.is_none() {
        return None;
    }
    let bytes = expected_if_large(cx, home, command, args)?;
    Some(await_turn(cx, connection, bytes))
}

/// Under backpressure: holds a request until the client has read earlier replies.
pub(super) fn hold_for_output(cx: &Context, connection: &mut Connection) -> Option<Flow> {
    let waits = awaits_output(cx, connection);
    if waits && connection.batch.is_none() {
        cx.counters().in_flight_waits.add(1);
        connection.state.wait_for(Awaited::Output);
    }
    waits.then_some(Flow::Hold)
}

/// Queues a request for this many bytes of the allowance. If the connection has a batch, it is tried again after that instead.
pub(super) fn await_turn(cx: &Context, connection: &mut Connection, bytes: usize) -> Flow {
    if connection.batch.is_none() {
        connection.state.wait_for(Awaited::Allowance);
        cx.await_allowance(connection, bytes, false);
    }
    Flow::Hold
}

/// The memory that a request is expected to need, if it counts as large. `shard` is that of its key, if this core holds it.
pub(super) fn expected_if_large(
    cx: &Context,
    shard: Option<&Shard>,
    command: &'static Registered,
    args: &Args<'_>,
) -> Option<usize> {
    // Queries take turns, so all would have begun before the first one shows its size.
    let of_query = || command.query(args).map(|_| QUERY_STEPS * cx.allowance.step);
    let bytes = cx
        .recent_request_size(command.id)
        .filter(|_| may_wait(command) || is_discovery(command))
        .or_else(of_query)?;

    let Some(shard) = shard.filter(|_| command.has_one_key() && !has_events(cx, command)) else {
        return Some(bytes);
    };
    let entry = shard
        .keyspace
        .find(args.db(), &args.key(command.first_key.into()))?;
    let expansion = if entry.is_string() { 1 } else { EXPANSION };
    (expansion * stored_bytes(entry) >= cx.allowance.large).then_some(bytes)
}

/// Commands about the connection or the server, such as PING and INFO, never wait for other clients.
fn may_wait(command: &'static Registered) -> bool {
    !matches!(command.spec.run, Run::Client(_)) || is_exec(command)
}

/// Whether a command causes keyspace events. With many receivers, those of a small key take much memory too.
#[inline]
fn has_events(cx: &Context, command: &Registered) -> bool {
    cx.config.notify_keyspace_events != 0 && command.spec.flags.has(Flags::WRITE)
}

/// Whether clients send a command when they connect, as with COMMAND DOCS. Health probes and operators do not depend on those.
fn is_discovery(command: &Registered) -> bool {
    let spec = command.spec;
    spec.acl.has(Acl::CONNECTION) && !spec.flags.any(Flags::FAST.and(Flags::ADMIN))
}

/// Reserves memory for the replies of requests that are about to join the connection's batch. Returns how many may.
#[inline]
pub(super) fn reserve_replies(
    cx: &Context,
    suspended: &mut Suspended,
    connection: &mut Connection,
    items: &[Item],
) -> Result<usize, Flow> {
    let (is_new, free) = (connection.batch.is_none(), cx.free_allowance());
    let (pacing, queued) = (
        &mut connection.pacing,
        connection
            .client
            .multi
            .as_ref()
            .map_or(0, |it| it.queue.len()),
    );
    if is_new {
        pacing.estimate.begin(cx.clock.steady_ms());
    }
    let (before, mut count) = (pacing.reserved.get(), 0);
    let (most, mut total) = ((free / BATCH_DIVISOR).max(cx.allowance.step), before);
    let is_alike = |one: &Item, next: &Item| {
        next.shape == Shape::Repeated
            || one.command.map(std::ptr::from_ref) == next.command.map(std::ptr::from_ref)
                && one.len() == next.len()
    };
    for run in items.chunk_by(is_alike) {
        // A write that adds data has a short reply.
        let Some(command) = run[0].command.filter(|it| {
            may_wait(it) && (!it.spec.flags.has(Flags::DENYOOM) || has_events(cx, it))
        }) else {
            count += run.len();
            continue;
        };
        let (units, least) = match command.has_one_key() {
            true if has_events(cx, command) => (1, cx.recent_request_size(command.id).unwrap_or(0)),
            true => (1, 0),
            false => (
                run[0].len() + queued,
                cx.recent_request_size(command.id).unwrap_or(0),
            ),
        };
        let copies = if command.has_one_key() { 1 } else { COPIES };
        let bytes = copies * pacing.estimate.bytes(command.id, units).max(least);
        let mut fitting = match total + run.len() * bytes <= most {
            true => run.len(),
            false => most.saturating_sub(total) / bytes,
        };
        total += fitting * bytes;
        let is_oversized = is_new && count + fitting == 0;
        if is_oversized {
            // By itself, a request for one key can still wait when it has reached its shard.
            if !command.has_one_key() && !pacing.is_granted() {
                if free == 0 && least == 0 && !pacing.estimate.knows(command.id) {
                    // It is probably small, so it does not queue behind large requests. Each core tries one at a time.
                    if cx
                        .allowance
                        .probing
                        .get()
                        .is_some_and(|it| it != connection.place)
                    {
                        return Err(suspended.defer(cx, connection, Awaited::Allowance));
                    }
                    cx.allowance.probing.set(Some(connection.place));
                } else if free == 0 && bytes >= cx.allowance.large {
                    return Err(hold_for_output(cx, connection)
                        .unwrap_or_else(|| await_turn(cx, connection, bytes)));
                }
                total += bytes.min(cx.allowance.limit / 2);
            }
            fitting = 1;
        }
        if fitting > 0 {
            pacing.estimate.add(command.id, fitting * units);
        }
        count += fitting;
        if fitting < run.len() || is_oversized {
            break;
        }
    }
    pacing.reserved.set(total);
    match count {
        0 => Err(Flow::Hold),
        _ => Ok(count),
    }
}

/// Notes the size of the replies that this many requests have got after a wait. Returns their bytes.
#[inline]
pub(crate) fn note_replies(cx: &Context, connection: &mut Connection, requests: usize) -> usize {
    let written = connection.output.written();
    let bytes = written.saturating_sub(std::mem::replace(&mut connection.pacing.written, written));
    if bytes >= cx.allowance.large
        && let Some(command) = connection.client.last_command
    {
        cx.note_request_size(command.id, bytes / requests.max(1));
    }
    bytes
}
