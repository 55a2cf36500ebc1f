//! Counts the buffers of connections as in flight, and keeps input in the sockets while the allowance is used up.
//!
//! A client *stalls* if it neither reads its replies nor completes its request. Its buffers then leave the allowance and count toward
//! `maxmemory`, as in Redis, so that it holds up no other client.

use crate::base::sys;
use crate::net::{Awaited, Connection};

use crate::engine::clients::Clients;
use crate::engine::clients::connections::stop_reading;
use crate::engine::context::Context;
use crate::engine::core::TICK_MS;
use crate::engine::request::long_input::resume_reading;

/// A client stalls after this time without progress.
const STALL_MS: i64 = 1000;
/// After this time its further requests run although it has not read the earlier replies. A blocked client stalls only then.
const UNREAD_MS: i64 = 5000;
/// With this many bytes waiting in its socket, a client may be unable to read before it has sent the rest of its pipeline.
const BLOCKED_WRITER_BYTES: usize = 32 << 10;
/// For how long sockets are read one buffer at a time after input has piled up.
const SLOW_READS_MS: i64 = 1000;
/// Under backpressure, this much is read behind a paused or blocked request.
const WAITING_INPUT_MAX: usize = 64 << 10;
/// An incomplete request of unknown length is expected to need this many steps more.
const INCOMPLETE_STEPS: usize = 64;

impl Clients {
    /// Called after any work on a connection.
    #[inline]
    pub(super) fn pace(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.batch.is_none() && !connection.state.waits_for(Awaited::Task) {
            connection.pacing.reserved.set(0);
        }
        if connection.state.waits_for(Awaited::Output) && !awaits_output(cx, connection) {
            connection.state.end_wait(Awaited::Output);
            self.resume(cx, connection);
        }
        measure(cx, connection);
        if cx.has_backpressure() && !connection.client.primary {
            self.limit_reading(cx, connection);
        }
    }

    /// Lets the next request of unknown size run. A tick does so too, in case the running one waits for a busy shard.
    pub fn end_probe(&mut self, cx: &mut Context) {
        cx.allowance.probing.set(None);
        self.retry(cx, Awaited::Allowance);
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
                _ => INCOMPLETE_STEPS * cx.allowance.step,
            };
            connection.state.wait_for(Awaited::Allowance);
            cx.await_allowance(connection, bytes, true);
        }
        if has_enough_input(cx, connection) {
            stop_reading(cx, connection);
            // One multishot receive can fill all buffers before it is cancelled, so they are all replaced.
            let now_ms = cx.clock.steady_ms();
            if std::mem::replace(
                &mut cx.allowance.reads_slowly_until_ms,
                now_ms + SLOW_READS_MS,
            ) <= now_ms
            {
                let clients = self.connections.iter().filter(|it| !it.client.primary);
                clients.for_each(|it| stop_reading(cx, it));
            }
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
    pacing.ignores_output &= is_stalled;
    pacing.input.set(0);
    pacing.queued.set(0);
    pacing.grant.iter_mut().for_each(|it| it.set(0));
    connection.output.set_unread(is_stalled);
    connection.output.measure();
    is_stalled
}

/// Finds out whether a client has stalled. Called in each tick.
pub(super) fn check_progress(cx: &mut Context, connection: &mut Connection) {
    let (now_ms, step) = (cx.clock.steady_ms(), cx.allowance.step);
    let mut stall_ms = STALL_MS;
    let (progress, unread_input) =
        if connection.output.is_sending() && connection.output.owed() >= step {
            // A send completes only as a whole, but the socket's queue changes with each read of the client.
            let [unread, unsent] = sys::queued_bytes(connection.fd);
            (connection.bytes_out + unsent as u64, unread)
        } else if !connection.client.primary
            && (!connection.has_work() || connection.blocked.is_some())
            && unfinished_bytes(connection) >= step
        {
            if connection.blocked.is_some() {
                stall_ms = UNREAD_MS;
                resume_reading(cx, connection); // no event reports the end of backpressure
            }
            (connection.bytes_in, 0)
        } else {
            connection.pacing.progress = (u64::MAX, now_ms);
            return;
        };
    let pacing = &mut connection.pacing;
    if pacing.progress.0 != progress {
        pacing.progress = (progress, now_ms);
    }
    let waited_ms = now_ms - pacing.progress.1;
    if waited_ms >= stall_ms {
        pacing.stalled_bytes.get_or_insert(0);
        pacing.ignores_output |= waited_ms >= UNREAD_MS || unread_input >= BLOCKED_WRITER_BYTES;
    }
    cx.cron.has_idle_client |= waited_ms < UNREAD_MS + 2 * TICK_MS;
}

/// The bytes of the requests that have not run, with those that they have announced.
fn unfinished_bytes(connection: &Connection) -> usize {
    connection.unfinished_input() + connection.missing_input() + connection.queued_memory()
}

/// Under backpressure: whether the next request waits until the client has read earlier replies.
pub fn awaits_output(cx: &Context, connection: &Connection) -> bool {
    connection.output.owed() >= cx.allowance.step
        && !connection.pacing.ignores_output
        && connection.state.is_open()
}

/// Under backpressure: whether further input stays in the socket. Blocked and paused clients are read further,
/// to notice their disconnection.
pub fn has_enough_input(cx: &Context, connection: &Connection) -> bool {
    connection.has_work()
        && unfinished_bytes(connection) >= cx.allowance.step
        && !(connection.client.primary
            || connection.blocked.is_some() && connection.pacing.stalled_bytes.is_some()
            || (connection.is_paused || connection.blocked.is_some())
                && connection.pending_input() < WAITING_INPUT_MAX)
}

/// Under backpressure: whether the rest of a large request or transaction is read only in its turn.
pub fn needs_grant_to_read(cx: &Context, connection: &Connection) -> bool {
    let (pacing, state) = (&connection.pacing, connection.state);
    unfinished_bytes(connection) >= cx.allowance.large
        && state.is_open()
        && !(connection.has_work()
            || state.is_half_closed()
            || pacing.is_granted()
            || pacing.stalled_bytes.is_some())
}
