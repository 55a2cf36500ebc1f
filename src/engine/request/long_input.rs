//! Resumes reading from connections, and passes long arguments from the network to the keyspace (see `net/long_input.rs`).

use std::io;

use crate::base::in_flight::Reserved;
use crate::mesh::Place;
use crate::net::Connection;
use crate::ring::Completion;

use crate::engine::clients::Clients;
use crate::engine::clients::connections::stop_reading;
use crate::engine::clients::in_flight::{has_enough_input, needs_grant_to_read};
use crate::engine::context::Context;
use crate::engine::request::input::is_held_back;

impl Clients {
    /// Receives more of a long argument, or notices the end of the connection.
    pub fn on_readable(&mut self, cx: &mut Context, completion: &Completion) {
        let Some(mut connection) = self.connections.take(Place::of_token(completion.token)) else {
            return;
        };
        connection.receiving = false;
        let waits = cx.has_backpressure()
            && (needs_grant_to_read(cx, &connection) || has_enough_input(cx, &connection));
        if connection.state.is_open() && connection.receives_apart() && !waits {
            match connection.receive_long() {
                Ok((0, _)) => connection.state.half_close(),
                Ok((received, is_whole)) => {
                    cx.counters().count_read(received);
                    connection.count_read(received);
                    connection.client.active_ms = cx.clock.steady_ms();
                    match is_whole {
                        true => self.after_keeping(cx, &mut connection),
                        false => self.limit_input(cx, &mut connection),
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    connection.output.clear(); // the client cannot read it
                    self.shut_down(cx, &mut connection);
                }
            }
        }
        resume_reading(cx, &mut connection);
        self.put_back(cx, connection);
    }
}

/// Called when the input has been parsed as far as possible: a long argument at its end is received separately from now on.
#[inline]
pub fn begin_long(cx: &mut Context, connection: &mut Connection) {
    // If waiting clients allocated their buffers now, none could reuse the pages that an earlier request frees.
    let is_limited = !connection.may_exceed_allowance();
    if is_limited && cx.has_backpressure() {
        return;
    }
    if connection.begin_long() {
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
        } else if cx.clock.steady_ms() < cx.allowance.reads_slowly_until_ms
            && !connection.client.primary
        {
            cx.ring
                .receive_slowly(connection.fd, connection.place.token());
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
