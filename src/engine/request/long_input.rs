//! Resumes reading from connections, and passes long arguments from the network to the keyspace (see `net/long_input.rs`).

use std::io;

use crate::net::{Connection, LongStreak};
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Reserved;
use slotwise_foundation::base::sys;
use slotwise_io::ring::Completion;
use slotwise_shard::mesh::Place;

use crate::clients::Clients;
use crate::clients::connections::stop_reading;
use crate::clients::in_flight::{has_enough_input, needs_grant_to_read};
use crate::context::Context;
use crate::request::input::is_held_back;

/// The least receive window of a client that keeps sending long requests.
///
/// The kernel widens a window according to the bytes that are read at once, which is slow if requests are read in two parts.
/// Until then it divides requests into more packets, and acknowledges each part separately.
const STREAK_WINDOW_BYTES: usize = 512 * 1024;

impl Clients {
    /// Receives more of a long argument, or notices the end of the connection.
    pub fn on_readable(&mut self, cx: &mut Context, completion: &Completion) {
        let Some(mut connection) = self.connections.take(Place::of_token(completion.token)) else {
            return;
        };
        connection.receiving = false;
        self.receive_long(cx, &mut connection);
        resume_reading(cx, &mut connection);
        self.put_back(cx, connection);
    }

    /// Receives what has arrived of a long argument directly into its memory. The ring must have no receive for the connection.
    pub fn receive_long(&mut self, cx: &mut Context, connection: &mut Connection) {
        debug_assert!(!connection.receiving, "input would be reordered");
        let waits = cx.has_backpressure()
            && (needs_grant_to_read(cx, connection) || has_enough_input(cx, connection));
        if waits || !(connection.state.is_open() && connection.receives_apart()) {
            return;
        }
        let result = connection.receive_long();
        cx.clock.restart(ticks()); // the time of the next command must not include this
        match result {
            Ok((0, _)) => connection.state.half_close(),
            Ok((received, is_whole)) => {
                cx.counters().count_read(received);
                connection.count_read(received);
                connection.client.active_ms = cx.clock.steady_ms();
                match is_whole {
                    true => self.after_keeping(cx, connection),
                    false => self.limit_input(cx, connection),
                }
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => {
                connection.output.clear(); // the client cannot read it
                self.shut_down(cx, connection);
            }
        }
    }
}

/// Notes whether input that has just been run had nothing but long requests: `requests` complete ones of `bytes` bytes together,
/// and possibly the start of another.
#[inline(never)]
pub fn update_long_streak(
    cx: &mut Context,
    connection: &mut Connection,
    requests: u64,
    bytes: usize,
) {
    let request_bytes = match requests {
        0 => connection.parser.coming().map_or(0, |(_, length)| length),
        _ => bytes / requests as usize,
    };
    let can_receive_directly = connection.tls.is_none() && cx.ring.can_receive_once();
    if request_bytes < LongStreak::REQUEST_BYTES_MIN || !can_receive_directly {
        return connection.long_streak.end();
    }
    let was_on = connection.long_streak.is_on();
    connection.long_streak.extend();
    if connection.long_streak.is_on() && !was_on {
        stop_reading(cx, connection); // a multishot receive would take each request from the socket as a whole
        sys::widen_receive_window(connection.fd, STREAK_WINDOW_BYTES);
    }
}

/// Called when the input has been parsed as far as possible. Keeps the `rest` that is not in the connection's input yet.
/// A long argument at its end is received separately from now on.
#[inline]
pub fn keep_unfinished(cx: &mut Context, connection: &mut Connection, rest: &[u8]) {
    // If waiting clients allocated their buffers now, none could reuse the pages that an earlier request frees.
    let is_limited = !connection.may_exceed_allowance();
    if is_limited && cx.has_backpressure() {
        return connection.keep_input(rest);
    }
    let was_coming = connection.receives_apart();
    connection.keep_parsed(rest);
    if connection.receives_apart() && !was_coming {
        stop_reading(cx, connection); // `resume_reading` continues with plain reads
        if is_limited {
            connection.pacing.grant = Some(Reserved::new(
                connection.missing_input().min(cx.allowance.limit / 2),
            ));
        }
    }
}

/// Starts to receive from a connection, if it should be read and is not.
pub fn resume_reading(cx: &mut Context, connection: &mut Connection) {
    let over = !connection.state.is_open() || connection.state.is_half_closed();
    if !connection.receiving && !over && connection.leaving.is_none() && !is_held_back(connection) {
        if cx.has_backpressure() && has_enough_input(cx, connection) {
            return;
        }
        if connection.receives_apart() {
            cx.ring
                .await_readable(connection.fd, connection.place.token());
        } else if connection.long_streak.is_on() {
            cx.ring.receive_once(
                connection.fd,
                connection.place.token(),
                LongStreak::START_BYTES,
            );
        } else if cx.clock.steady_ms() < cx.allowance.reads_slowly_until_ms
            && !connection.client.primary
        {
            cx.ring
                .receive_once(connection.fd, connection.place.token(), usize::MAX);
        } else {
            cx.ring.receive(connection.fd, connection.place.token());
        }
        connection.receiving = true;
    }
}

/// Frees long strings that have been sent and belong to no key any more, and what is left of requests when a connection
/// ends.
pub fn free_orphans(cx: &mut Context, connection: &mut Connection) {
    cx.free_texts(connection.output.take_orphans().into_iter());
    if connection.state.is_closed()
        && let Some(long) = connection.long.take()
    {
        cx.free_texts(long.into_orphans());
    }
}
