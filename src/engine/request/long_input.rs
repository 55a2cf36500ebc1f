//! Resumes reading from connections, and passes long arguments from the network to the keyspace (see `net/long_input.rs`).

use std::io;

use crate::mesh::Place;
use crate::net::{Connection, LongInput};
use crate::ring::Completion;

use crate::engine::core::Core;

impl Core {
    /// Called when the input has been parsed as far as possible: a long argument at its end is received separately from now on.
    #[inline]
    pub(in crate::engine) fn begin_long(&mut self, connection: &mut Connection) {
        if connection.begin_long() && connection.receiving {
            // `read_on` continues in the other way once that has ended.
            self.ring
                .cancel_receive(connection.fd, connection.place.token());
        }
    }

    /// Receives more of a long argument, or notices the end of the connection.
    pub(in crate::engine) fn on_readable(&mut self, completion: &Completion) {
        let Some(mut connection) = self.take_connection(Place::of_token(completion.token)) else {
            return;
        };
        connection.receiving = false;
        if connection.state.is_open() && connection.receives_apart() {
            match connection.receive_long() {
                Ok((0, _)) => connection.state.half_close(),
                Ok((received, is_whole)) => {
                    self.counters().bytes_in.add(received as u64);
                    self.counters().reads.add(1);
                    connection.bytes_in += received as u64;
                    connection.client.active_ms = self.clock.steady_ms();
                    match is_whole {
                        true => self.after_keeping(&mut connection),
                        false => self.limit_input(&mut connection),
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => {
                    connection.output.clear(); // the client cannot read it
                    self.shut_down(&mut connection);
                }
            }
        }
        self.read_on(&mut connection);
        self.put_back(connection);
    }

    /// Starts to receive from a connection, if it should be read and is not.
    pub(in crate::engine) fn read_on(&mut self, connection: &mut Connection) {
        let over = !connection.state.is_open() || connection.state.is_half_closed();
        if !connection.receiving
            && !over
            && connection.leaving.is_none()
            && !self.is_held_back(connection)
        {
            if connection.receives_apart() {
                self.ring
                    .await_readable(connection.fd, connection.place.token());
            } else {
                self.ring.receive(connection.fd, connection.place.token());
            }
            connection.receiving = true;
        }
    }

    /// After a request with long arguments has run: frees in steps those that have not become values.
    #[cold]
    pub(in crate::engine) fn free_long(&mut self, long: LongInput) {
        self.free_texts(long.into_orphans());
    }

    /// Frees long strings that have been sent and belong to no key any more, and what is left of requests when a connection
    /// ends.
    pub(in crate::engine) fn free_orphans(&mut self, connection: &mut Connection) {
        self.free_texts(connection.output.take_orphans().into_iter());
        if connection.state.is_closed()
            && let Some(long) = connection.long.take()
        {
            self.free_long(*long);
        }
    }

    fn free_texts(&mut self, texts: impl Iterator<Item = Vec<u8>>) {
        for text in texts {
            // Without the shard it is freed at once: that is rare, and there is no other place to keep it.
            if let Some(shard) = &mut self.shard {
                shard.discard_text(text);
            }
        }
    }
}
