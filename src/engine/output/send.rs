//! Logs the writes of an iteration, and sends the replies that no gate holds.

use crate::net::{Awaited, Connection, Hold, Sent};
use slotwise_foundation::base::clock::ticks;
use slotwise_io::ring::Completion;
use slotwise_shard::mesh::Place;

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::context::Context;
use crate::core::Core;
use crate::request::long_input::free_orphans;

impl Core {
    /// Writes the changes to the log. Replies that depend on the disk are held back from here on.
    pub(crate) fn log_changes(&mut self) {
        if self.aof.has_unlogged() {
            self.aof.flush_home(&mut self.cx);
            self.finish_splits();
            self.finish_committed();
        }
        self.flush_pushes();
        self.clients.take_served(&mut self.cx);
        self.aof.flush_home(&mut self.cx);
        self.aof.end_round(&mut self.cx);
        self.exchange.pass_on(&mut self.cx);
        if self.aof.has_pending_output(&self.cx) {
            self.flush_pushes();
            self.gate_output();
        }
    }

    /// Releases the output of the round that has ended, or gates it.
    pub(crate) fn gate_output(&mut self) {
        let (cx, clients) = (&mut self.cx, &mut self.clients);
        self.aof.gate_or_release(cx, clients, &mut self.exchange);
    }

    /// Sends the replies.
    pub(crate) fn send_replies(&mut self) {
        self.exchange.pool.free_sent_replies();
        if self.clients.outbox.acks.is_busy() {
            self.clients.exchange_acks(&mut self.cx);
        }
        self.clients.connections.send_dirty(&mut self.cx);
        self.clients.outbox.acks.follow_gates(&mut self.cx);
        self.cx.submit_journal();
        if self.clients.outbox.acks.has_released() {
            self.clients.resume_acknowledged(&mut self.cx);
        }
        if self.command_log.slow_runs() > 0 {
            self.command_log
                .write_slow_runs(&mut self.cx, &mut self.clients.connections, None);
        }
    }
}

impl Connections {
    /// Adds a connection to the list of those with output to send.
    #[inline]
    pub fn queue_output(&mut self, cx: &Context, connection: &mut Connection) {
        let sends = if cx.round.is_gating() {
            if !cx.round.is_ungated() && !connection.output.has_hold(Hold::Disk) {
                connection.output.hold(Hold::Disk); // it was being served when all other connections were gated
            }
            connection.output.has_more()
        } else {
            connection.output.can_send()
                || connection.needs_commit_gate()
                || cx.journal_gates.is_on
                    && !connection.pacing.is_congested
                    && connection.output.needs_journal_gate()
        };
        if sends && !connection.dirty && !connection.state.is_closed() {
            connection.dirty = true;
            self.dirty.push(connection.place);
        }
    }

    /// Passes every connection's output to the ring.
    pub fn send_dirty(&mut self, cx: &mut Context) {
        self.send_stream(cx);
        if self.dirty.is_empty() {
            return;
        }
        let mut dirty = std::mem::take(&mut self.dirty);
        let (stamp, now, mut moment) = (cx.links.stamps.next(), ticks(), None);
        let uses_journal = cx.uses_journal();
        for (index, &place) in dirty.iter().enumerate() {
            if let Some(&next) = dirty.get(index + 1) {
                self.prefetch(next);
            }
            let Some(mut connection) = self.take(place) else {
                if self.is_being_served(place) {
                    self.dirty.push(place); // sent when its script has ended
                }
                continue;
            };
            if uses_journal && connection.output.needs_journal_gate() {
                cx.gate_until_durable(&mut connection);
            }
            if connection.needs_commit_gate() {
                cx.gate_until_committed(&mut connection, &mut moment);
            }
            // Output that was written after this round's gate has to pass the next one.
            connection.dirty = connection.has_ungated_output();
            if connection.dirty {
                self.dirty.push(place);
                cx.poll_again(true);
            }
            let mut sends = connection.output.can_send() && !connection.state.is_closed();
            if sends && connection.state.is_detached() {
                sends = false;
                self.spare_buffers.put(connection.output.take(true));
                connection.output.end_send(&mut self.spare_buffers);
                if connection.output.can_send() && !std::mem::replace(&mut connection.dirty, true) {
                    self.dirty.push(place);
                    cx.poll_again(true);
                }
            }
            if sends && !cx.stopping && connection.is_corked(cx.clock.steady_ms()) {
                sends = false;
                if !std::mem::replace(&mut connection.dirty, true) {
                    self.dirty.push(place);
                }
            }
            if sends {
                if connection.timing.read_at > 0 {
                    cx.counters().request_latency.record(
                        &connection.timing,
                        now,
                        cx.clock.logging,
                        cx.observatory.scale,
                    );
                    connection.timing =
                        cx.clock.timing(if connection.has_work() { now } else { 0 });
                }
                connection.corked_until_ms = None;
                connection.client.active_ms = cx.clock.steady_ms();
                let rests = !connection.state.is_waiting() && connection.batch.is_none();
                connection.sent = Sent {
                    stamp,
                    commands: if rests { connection.commands } else { 0 },
                };
                begin_send(cx, &mut connection);
                let is_ending = !connection.state.is_open() || connection.state.is_half_closed();
                let awaits_send = is_ending
                    || connection.state.waits_for(Awaited::Output)
                    || connection.output.in_flight() >= cx.allowance.step;
                cx.poll_again(awaits_send || connection.output.has_more());
                connection
                    .output
                    .return_spare_buffer(&mut self.spare_buffers);
            }
            if connection.output.has_orphans() {
                free_orphans(cx, &mut connection);
            }
            connection.output.measure();
            self.put(connection);
        }
        dirty.clear();
        dirty.append(&mut self.dirty);
        self.dirty = dirty;
        self.send_stream(cx); // a commit gate may have forwarded more writes
    }
}

impl Clients {
    /// Handles the completion of a send. Returns its bytes if it was not for a connection.
    pub fn on_sent(&mut self, cx: &mut Context, completion: &Completion) -> Option<Vec<u8>> {
        let place = Place::of_token(completion.token);
        let block = cx.ring.take_sent(completion.token);
        let Some(mut connection) = self.connections.take(place) else {
            return Some(block);
        };
        let sent = completion.result.max(0) as usize;
        cx.counters().bytes_out.add(sent as u64);
        connection.bytes_out += sent as u64;
        if sent > 0 {
            connection.client.active_ms = cx.clock.steady_ms();
        }
        let retry = completion.result == -libc::EAGAIN || completion.result == -libc::EINTR;
        let has_failed = completion.result <= 0 && !retry;
        let rest = connection.output.in_flight() - sent;
        if rest > 0 && !has_failed && !connection.state.is_closed() {
            let is_socket_full = sent < connection.output.offered();
            connection.output.set_in_flight(rest);
            offer_to_socket(cx, &connection, block, is_socket_full);
            if is_socket_full {
                connection.pacing.is_congested = true;
                cx.cron.has_idle_client = true; // ticks watch its progress
            } else {
                cx.poll_again(true); // a send that goes through at once does not end a sleep
            }
            self.put_back(cx, connection);
            return None;
        }
        connection
            .output
            .end_send(&mut self.connections.spare_buffers);
        if has_failed {
            connection.output.clear();
            self.shut_down(cx, &mut connection);
        }
        if connection.output.has_orphans() {
            free_orphans(cx, &mut connection);
        }
        self.connections.spare_buffers.put(block);
        self.put_back(cx, connection);
        None
    }
}

/// Passes the next output of a connection to the ring.
#[inline]
fn begin_send(cx: &mut Context, connection: &mut Connection) {
    let output = &mut connection.output;
    let mut buffer = Vec::new();
    if connection.tls.is_none() && output.is_worth_gathering() {
        output.gather();
    } else {
        buffer = output.take(cx.has_backpressure());
        if let Some(channel) = &mut connection.tls {
            channel.seal(&mut buffer);
            output.set_in_flight(buffer.len());
        }
    }
    cx.counters().writes.add(1);
    offer_to_socket(cx, connection, buffer, false);
}

/// Offers the rest of the running send to the socket. Its bytes are in `buffer`, unless they are gathered.
/// A `patient` send waits for room in the socket.
#[inline]
fn offer_to_socket(cx: &mut Context, connection: &Connection, buffer: Vec<u8>, patient: bool) {
    let fd = connection.fd;
    let token = connection.place.token();
    match connection.output.gathered() {
        Some((blocks, range)) => cx.ring.send_slices(fd, token, blocks, range, patient),
        None => {
            let from = buffer.len() - connection.output.in_flight();
            cx.ring.send(fd, token, buffer, from, patient);
        }
    }
}
