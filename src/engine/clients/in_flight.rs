//! Counts the buffers of connections as in flight, and keeps input in the sockets while the allowance is used up.
//!
//! A client *stalls* if it neither reads its replies nor completes its request. Its buffers stay in flight, so they never evict a key or
//! fail a write. `stalled.rs` closes such a client when memory is short.

use crate::net::{Awaited, Connection};
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::sys;

use crate::clients::Clients;
use crate::clients::connections::stop_reading;
use crate::clients::stalled::count_stalled;
use crate::context::Context;
use crate::request::long_input::resume_reading;

/// A client stalls after this time without progress.
const STALL_MS: i64 = 5000;
/// With a full socket and this much input, a client is taken to send its whole pipeline before it reads.
const BLOCKED_WRITER_BYTES: usize = 256 << 10;
/// For how long sockets are read one buffer at a time after input has piled up.
const SLOW_READS_MS: i64 = 1000;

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
        measure(cx, connection);
        if must_be_read(connection) && !connection.client.primary {
            resume_reading(cx, connection);
        }
    }

    #[cold]
    fn limit_reading(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.input.is_empty() {
            connection.trim_input();
        }
        if needs_grant_to_read(cx, connection) {
            let bytes = match connection.missing_input() {
                bytes if bytes >= cx.allowance.step => bytes,
                _ => 2 * cx.allowance.slice, // its length is unknown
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
fn update_exemption(cx: &Context, connection: &mut Connection) {
    let total = cx.links.allowance.total().max(cx.allowance.limit);
    let is_alone = connection.output.allocated() >= total / 8 * 7;
    let is_writing = connection.unfinished_input() >= BLOCKED_WRITER_BYTES;
    let pacing = &mut connection.pacing;
    pacing.is_congested = !connection.output.is_done();
    pacing.is_exempt |= is_alone || is_writing || pacing.is_stalled;
    pacing.is_exempt &= pacing.is_congested;
}

/// Counts the buffers of a connection whose input is not running.
#[inline]
pub fn measure(cx: &Context, connection: &mut Connection) {
    let (pacing, input) = (&connection.pacing, connection.input_memory());
    let may_hold = pacing.is_congested || input > 0 || connection.client.multi.is_some();
    if may_hold || pacing.held_bytes > 0 {
        measure_held(cx, connection, input);
    }
    connection.pacing.input.set(input);
    measure_results(cx, connection);
}

/// Counts the buffers that grow while the requests of a connection run.
#[inline]
pub fn measure_results(cx: &Context, connection: &mut Connection) {
    let mut bytes = connection.queued_memory();
    // EXEC checks `maxmemory` only once, so most of a huge transaction has to count before that.
    if bytes > cx.allowance.limit && !is_transaction_abandoned(connection) {
        bytes = cx.allowance.limit;
    }
    connection.pacing.queued.set(bytes);
    connection.output.measure();
}

/// Whether the commands that MULTI has queued are unlikely ever to run.
#[cold]
fn is_transaction_abandoned(connection: &Connection) -> bool {
    let multi = connection.client.multi.as_ref();
    multi.is_some_and(|multi| multi.refused)
        || connection.pacing.is_stalled
        || connection.state.is_closed()
}

/// Counts the buffers that the server cannot free by working.
fn measure_held(cx: &Context, connection: &mut Connection, input: usize) {
    let (output, state) = (&connection.output, connection.state);
    let has_arrived =
        || cx.has_backpressure() && sys::queued_bytes(connection.fd, libc::FIONREAD) > 0;
    let is_held = !state.is_closed()
        && connection.leaving.is_none()
        && output.owed() + unfinished_bytes(connection) >= cx.allowance.step
        && (must_be_read(connection)
            || connection.is_paused
            || state.waits_for(Awaited::Allowance)
            || is_uploading(cx, connection) && !has_arrived());
    let bytes = output.owed().max(output.allocated()) + input + connection.queued_memory();
    let pacing = &mut connection.pacing;
    pacing.is_stalled &= is_held;
    let mut held = 0;
    if is_held {
        if let Some(grant) = pacing.grant.as_mut().filter(|_| cx.has_backpressure()) {
            grant.set(grant.get().min(2 * bytes)); // announced bytes may never come
        }
        held = bytes + pacing.grant.as_ref().map_or(0, Reserved::get);
    }
    let change = held.wrapping_sub(std::mem::replace(&mut pacing.held_bytes, held));
    if change != 0 {
        let held_by_all = &cx.server.observatory.client_held_bytes;
        held_by_all.add(cx.index, change as u64);
    }
    count_stalled(cx, connection, bytes);
}

/// Whether the server waits for the rest of a request or transaction that is not short.
fn is_uploading(cx: &Context, connection: &Connection) -> bool {
    !(connection.client.primary || connection.has_work())
        && unfinished_bytes(connection) >= cx.allowance.step
}

/// Finds out whether a client that the server waits for is active, or has stalled. Called in each tick.
pub(super) fn check_progress(cx: &mut Context, connection: &mut Connection) {
    let is_uploading = is_uploading(cx, connection);
    let (now_ms, pacing) = (cx.clock.steady_ms(), &mut connection.pacing);
    let mut progress = connection.bytes_in;
    if pacing.is_congested && connection.output.is_sending() {
        // A send completes only as a whole, but the socket's queue changes as the client reads.
        progress += connection.bytes_out + sys::queued_bytes(connection.fd, libc::TIOCOUTQ) as u64;
    } else if !is_uploading {
        pacing.progress = (u64::MAX, now_ms);
        pacing.is_stalled = false;
        return;
    }
    if pacing.progress.0 != progress {
        (pacing.progress, connection.client.active_ms) = ((progress, now_ms), now_ms);
    }
    pacing.is_stalled = now_ms - pacing.progress.1 >= STALL_MS;
    cx.cron.has_idle_client = true;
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

/// Under backpressure: whether further input stays in the socket. A paused client is read further, to notice a disconnection.
pub fn has_enough_input(cx: &Context, connection: &Connection) -> bool {
    connection.has_work()
        && unfinished_bytes(connection) >= cx.allowance.step
        && !(connection.client.primary
            || must_be_read(connection)
            || connection.is_paused && connection.pending_input() < cx.allowance.large)
}

/// Under backpressure: whether the rest of a large request or transaction is read only in its turn.
/// That turn must not depend on the connection's own replies, which its client may read only later.
pub fn needs_grant_to_read(cx: &Context, connection: &Connection) -> bool {
    let state = connection.state;
    unfinished_bytes(connection) >= cx.allowance.large
        && connection.output.allocated() < cx.allowance.large
        && state.is_open()
        && !(connection.has_work() || state.is_half_closed() || connection.may_exceed_allowance())
}
