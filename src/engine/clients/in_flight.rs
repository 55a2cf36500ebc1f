//! Counts the buffers of connections as in flight, and keeps input in the sockets while the allowance is used up.
//!
//! A client *stalls* if it neither reads its replies nor completes its request. Its buffers then count toward `maxmemory`, as in Redis.

use crate::base::in_flight::Reserved;
use crate::base::sys;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};

use crate::engine::clients::Clients;
use crate::engine::clients::connections::stop_reading;
use crate::engine::context::Context;
use crate::engine::core::TICK_MS;
use crate::engine::request::long_input::resume_reading;

/// A client stalls after this time without progress.
const STALL_MS: i64 = 5000;
/// With a full socket and this much input, a client is taken to send its whole pipeline before it reads.
const BLOCKED_WRITER_BYTES: usize = 256 << 10;
/// For how long sockets are read one buffer at a time after input has piled up.
const SLOW_READS_MS: i64 = 1000;
/// Under backpressure, this much is read behind a paused request, to notice a disconnection.
const WAITING_INPUT_MAX: usize = 64 << 10;

impl Clients {
    /// Called after any work on a connection.
    #[inline]
    pub(super) fn pace(&mut self, cx: &mut Context, connection: &mut Connection) {
        let state = connection.state;
        if connection.batch.is_none() && !state.waits_for(Awaited::Task) {
            connection.pacing.reserved.set(0);
            if connection.pending_input() == 0 {
                connection.pacing.written = connection.output.written();
                connection.pacing.pushed_bytes = 0;
            }
            if cx.allowance.probing == Some(connection.place) && !state.waits_for(Awaited::Values) {
                cx.allowance.probing = None;
            }
        }
        measure(cx, connection);
        if connection.pacing.is_congested {
            update_exemption(cx, connection);
        }
        let has_backpressure = cx.has_backpressure();
        if state.waits_for(Awaited::Output) && !(has_backpressure && awaits_output(cx, connection))
        {
            connection.state.end_wait(Awaited::Output);
            self.make_ready(cx, connection);
        }
        if has_backpressure && !connection.client.primary {
            self.limit_reading(cx, connection);
        }
        if must_be_read(connection) && !connection.client.primary {
            resume_reading(cx, connection);
        }
    }

    #[cold]
    fn limit_reading(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.input.is_empty() {
            connection.trim_input();
            measure(cx, connection);
        }
        if needs_grant_to_read(cx, connection) {
            let bytes = match connection.missing_input() {
                bytes if bytes >= cx.allowance.step => bytes,
                _ => cx.allowance.slice, // its length is unknown
            };
            connection.state.wait_for(Awaited::Allowance);
            cx.await_allowance(connection.place, bytes);
        }
        if has_enough_input(cx, connection) {
            stop_reading(cx, connection);
            // One multishot receive can fill all buffers before it is cancelled, so they are all replaced.
            let now_ms = cx.clock.steady_ms();
            let until_ms = &mut cx.allowance.reads_slowly_until_ms;
            if std::mem::replace(until_ms, now_ms + SLOW_READS_MS) <= now_ms {
                let clients = self.connections.iter().filter(|it| !it.client.primary);
                clients.for_each(|it| stop_reading(cx, it));
            }
        }
    }
}

/// Exempts a congested connection if its client does not read yet, or if no other one needs the allowance.
#[cold]
fn update_exemption(cx: &mut Context, connection: &mut Connection) {
    let is_alone =
        connection.output.allocated() / 7 >= cx.links.allowance.total().max(cx.allowance.limit) / 8;
    let is_writing = connection.unfinished_input() >= BLOCKED_WRITER_BYTES;
    let (pacing, place) = (&mut connection.pacing, connection.place);
    if connection.output.is_done() {
        (pacing.is_congested, pacing.is_exempt) = (false, false);
    } else if !pacing.is_exempt && (is_alone || is_writing || pacing.stalled_bytes.is_some()) {
        pacing.is_exempt = true;
        if cx.links.allowance.has_waiters() && cx.links.allowance.cancel(cx.index, place) {
            cx.send(cx.index, CoreMessage::Granted(place, Reserved::default()));
        }
    }
}

/// Counts the buffers of a connection whose input is not running.
#[inline]
pub fn measure(cx: &Context, connection: &mut Connection) {
    if connection.pacing.stalled_bytes.is_some() && measure_stalled(cx, connection) {
        return;
    }
    connection.pacing.input.set(connection.input_memory());
    measure_results(cx, connection);
}

/// Counts the buffers that grow while the requests of a connection run.
#[inline]
pub fn measure_results(cx: &Context, connection: &mut Connection) {
    if connection.pacing.stalled_bytes.is_none() {
        // EXEC checks `maxmemory` only once, so most of a huge transaction has to count before that.
        connection
            .pacing
            .queued
            .set(connection.queued_memory().min(cx.allowance.limit));
    }
    connection.output.measure();
}

/// Counts the buffers of a stalled client. False if it has caught up.
#[cold]
fn measure_stalled(cx: &Context, connection: &mut Connection) -> bool {
    let unfinished = connection.output.owed() + unfinished_bytes(connection);
    let is_stalled = unfinished >= cx.allowance.step
        && !connection.state.is_closed()
        && connection.leaving.is_none();
    let bytes = is_stalled.then(|| {
        connection.output.owed().max(connection.output.allocated())
            + connection.input_memory()
            + connection.queued_memory()
    });
    let pacing = &mut connection.pacing;
    let before = std::mem::replace(&mut pacing.stalled_bytes, bytes).unwrap_or(0);
    cx.observatory
        .stalled_bytes
        .add(cx.index, bytes.unwrap_or(0).wrapping_sub(before) as u64);
    pacing.input.set(0);
    pacing.queued.set(0);
    pacing.grant.iter_mut().for_each(|it| it.set(0));
    connection.output.set_unread(is_stalled);
    connection.output.measure();
    is_stalled
}

/// Finds out whether a client that the server waits for is active, or has stalled. Called in each tick.
pub(super) fn check_progress(cx: &mut Context, connection: &mut Connection) {
    let is_uploading = !(connection.client.primary || connection.has_work())
        && unfinished_bytes(connection) >= cx.allowance.step;
    let (now_ms, pacing) = (cx.clock.steady_ms(), &mut connection.pacing);
    let mut progress = connection.bytes_in;
    if pacing.is_congested && connection.output.is_sending() {
        // A send completes only as a whole, but the socket's queue changes as the client reads.
        progress += connection.bytes_out + sys::unsent_bytes(connection.fd) as u64;
    } else if !is_uploading {
        pacing.progress = (u64::MAX, now_ms);
        return;
    }
    if pacing.progress.0 != progress {
        (pacing.progress, connection.client.active_ms) = ((progress, now_ms), now_ms);
    }
    let waited_ms = now_ms - pacing.progress.1;
    if waited_ms >= STALL_MS {
        pacing.stalled_bytes.get_or_insert(0);
    }
    cx.cron.has_idle_client |= waited_ms < STALL_MS + 2 * TICK_MS;
}

/// The bytes of the requests that have not run, with those that they have announced.
fn unfinished_bytes(connection: &Connection) -> usize {
    connection.unfinished_input() + connection.missing_input() + connection.queued_memory()
}

/// Under backpressure: whether the next request waits until the client has read the earlier replies of its pipeline.
/// The output of a subscriber or monitor depends on other clients, and may never drain.
pub fn awaits_output(cx: &Context, connection: &Connection) -> bool {
    let (output, client, pacing) = (&connection.output, &connection.client, &connection.pacing);
    let replies = output.written().saturating_sub(pacing.written);
    replies.min(output.owed()) >= cx.allowance.step
        && !(pacing.is_exempt || client.subscribed || client.monitor)
        && connection.state.is_open()
}

/// Whether its client may be unable to read before it has sent more, or may disconnect while it is blocked.
#[inline]
fn must_be_read(connection: &Connection) -> bool {
    connection.pacing.is_congested || connection.blocked.is_some()
}

/// Under backpressure: whether further input stays in the socket.
pub fn has_enough_input(cx: &Context, connection: &Connection) -> bool {
    connection.has_work()
        && unfinished_bytes(connection) >= cx.allowance.step
        && !(connection.client.primary
            || must_be_read(connection)
            || connection.is_paused && connection.pending_input() < WAITING_INPUT_MAX)
}

/// Under backpressure: whether the rest of a large request or transaction is read only in its turn.
pub fn needs_grant_to_read(cx: &Context, connection: &Connection) -> bool {
    let (pacing, state) = (&connection.pacing, connection.state);
    unfinished_bytes(connection) >= cx.allowance.large
        && state.is_open()
        && !(connection.has_work()
            || state.is_half_closed()
            || connection.may_exceed_allowance()
            || pacing.stalled_bytes.is_some())
}
