//! The end of an event-loop iteration: logs its writes, and sends the output that no gate holds.
//!
//! A connection with new output is *dirty*, and is on a list of its core. Sending from that list once per iteration answers a whole
//! pipeline with one send. A connection has at most one send in flight, and its completion queues the next.

use crate::net::{Awaited, Connection, Hold, Sent};
use slotwise_foundation::base::clock::ticks;
use slotwise_io::ring::Completion;
use slotwise_shard::mesh::Place;

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::context::Context;
use crate::core::Core;
use crate::output::append_gates::confirm_writes;
use crate::output::commit_gates::GateMoment;
use crate::request::long_input::free_orphans;

impl Core {
    /// Appends the writes on the home shard to the AOF and the replication stream, and ends the round (`round.rs`). If the replies of the
    /// round depend on data that is not written or committed yet, they are put behind a disk gate.
    pub(crate) fn log_changes(&mut self) {
        // Split transactions that have run on this shard finish only when their writes are logged. Log those first, so that their
        // replies can leave in this iteration.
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

    /// Releases the output of the round that has just ended, or puts it behind a disk gate.
    pub(crate) fn gate_output(&mut self) {
        self.aof
            .gate_or_release(&mut self.cx, &mut self.clients, &mut self.exchange);
    }

    /// Sends the output of all connections that no gate holds, and starts the journal sync that the held output waits for.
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
    /// Adds a connection to the dirty list if it has output that can be sent or needs a gate. This is called whenever the core has
    /// finished working on a connection.
    #[inline]
    pub fn queue_output(&mut self, cx: &Context, connection: &mut Connection) {
        let needs_visit = if cx.round.is_gating() {
            if !cx.round.is_starting_to_gate() && !connection.output.has_hold(Hold::Disk) {
                // The connection was being served when the disk hold was placed on all other connections, so it gets the hold now.
                connection.output.hold(Hold::Disk);
            }
            connection.output.has_more()
        } else {
            connection.output.can_send()
                || connection.needs_commit_gate()
                || cx.journal_gates.is_on
                    && !connection.pacing.is_congested
                    && connection.output.needs_journal_gate()
        };
        if needs_visit && !connection.dirty && !connection.state.is_closed() {
            connection.dirty = true;
            self.dirty.push(connection.place);
        }
    }

    /// Visits each dirty connection: adds the journal and commit gates that its new output needs, and sends what no gate holds.
    pub fn send_dirty(&mut self, cx: &mut Context) {
        self.send_stream(cx);
        if self.dirty.is_empty() {
            return;
        }
        // Connections that need another visit are added to `self.dirty` again during the loop.
        let mut dirty = std::mem::take(&mut self.dirty);
        let stamp = cx.links.stamps.next();
        let now_ticks = ticks();
        let mut gate_moment: Option<GateMoment> = None;
        let uses_journal = cx.uses_journal();
        let outage = cx.append_outage();
        for (index, &place) in dirty.iter().enumerate() {
            if let Some(&next) = dirty.get(index + 1) {
                self.prefetch(next);
            }
            let Some(mut connection) = self.take(place) else {
                if self.is_being_served(place) {
                    // The connection is running a slow script. Its output is sent when that script has ended.
                    self.dirty.push(place);
                }
                continue;
            };

            if uses_journal && connection.output.needs_journal_gate() {
                cx.gate_until_durable(&mut connection);
            }
            if connection.needs_commit_gate() {
                cx.gate_until_committed(&mut connection, &mut gate_moment);
            }
            // Output that was written after this round's disk gate was added has to pass the disk gate of the next round.
            connection.dirty = connection.has_ungated_output();
            if connection.dirty {
                self.dirty.push(place);
                cx.poll_again(true);
            }

            if outage.is_none() {
                confirm_writes(&mut connection);
            }

            if connection.output.can_send() && !connection.state.is_closed() {
                if connection.state.is_detached() {
                    self.discard_output(cx, &mut connection);
                } else if self.append_gates.holds(cx, &mut connection, outage) {
                    // `append_gates_tick` puts the connection on the dirty list again.
                } else if !cx.stopping && connection.is_corked(cx.clock.steady_ms()) {
                    // The client is blocked in WAIT. Its earlier replies are delayed briefly, so that one send can carry them all.
                    self.mark_dirty(&mut connection);
                } else {
                    self.send_output(cx, &mut connection, stamp, now_ticks);
                }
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
        // `gate_until_committed` passes the home shard's writes to the replication stream. Send any such writes to the replicas now.
        self.send_stream(cx);
    }

    /// Adds a connection to the dirty list. Returns false if it was on that list already.
    #[inline(always)]
    fn mark_dirty(&mut self, connection: &mut Connection) -> bool {
        let is_new = !std::mem::replace(&mut connection.dirty, true);
        if is_new {
            self.dirty.push(connection.place);
        }
        is_new
    }

    /// Drops the next output of a connection whose socket has been closed while its requests still run.
    #[inline]
    fn discard_output(&mut self, cx: &mut Context, connection: &mut Connection) {
        self.spare_buffers.put(connection.output.take(true));
        connection.output.end_send(&mut self.spare_buffers);
        if connection.output.can_send() && self.mark_dirty(connection) {
            cx.poll_again(true);
        }
    }

    /// Starts a send, and records the latency of the requests that it answers. `stamp` is the current stamp of the replication
    /// stream, which a later WAIT uses to locate the connection's writes.
    #[inline(always)]
    fn send_output(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        stamp: u64,
        now_ticks: u64,
    ) {
        if connection.timing.read_at > 0 {
            cx.counters().request_latency.record(
                &connection.timing,
                now_ticks,
                cx.clock.logging,
                cx.server.observatory.scale,
            );
            connection.timing = cx
                .clock
                .timing(if connection.has_work() { now_ticks } else { 0 });
        }
        connection.corked_until_ms = None;
        connection.client.active_ms = cx.clock.steady_ms();
        let has_finished = !connection.state.is_waiting() && connection.batch.is_none();
        connection.sent = Sent {
            stamp,
            commands: if has_finished { connection.commands } else { 0 },
        };
        begin_send(cx, connection);
        // A send that completes immediately does not wake a sleeping core. So the core stays awake if it has to act on the completion.
        let is_ending = !connection.state.is_open() || connection.state.is_half_closed();
        let awaits_send = is_ending
            || connection.state.waits_for(Awaited::Output)
            || connection.output.in_flight() >= cx.allowance.step;
        cx.poll_again(awaits_send || connection.output.has_more());
        connection
            .output
            .return_spare_buffer(&mut self.spare_buffers);
    }
}

impl Clients {
    /// Handles the completion of a send, and offers any unsent bytes to the socket again. If the send did not belong to a client
    /// connection, returns its buffer, so that the caller can pass it to the link of a MIGRATE.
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
        let is_retryable = completion.result == -libc::EAGAIN || completion.result == -libc::EINTR;
        let has_failed = completion.result <= 0 && !is_retryable;
        let unsent = connection.output.in_flight() - sent;
        if unsent > 0 && !has_failed && !connection.state.is_closed() {
            let is_socket_full = sent < connection.output.offered();
            connection.output.set_in_flight(unsent);
            offer_to_socket(cx, &connection, block, is_socket_full);
            if is_socket_full {
                connection.pacing.is_congested = true;
                // The periodic tick checks whether a congested client is still reading.
                cx.cron.has_idle_client = true;
            } else {
                // A send that completes immediately does not wake a sleeping core, so stay awake for its completion.
                cx.poll_again(true);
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

/// Passes the next output of a connection to the ring, either as a list of blocks for a vectored send or as a single buffer. TLS always
/// needs a single buffer, which is encrypted here.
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

/// Submits the unsent bytes of the current send to the ring. They are at the end of `buffer`, unless the send is vectored. With
/// `waits_for_room`, the send waits until the socket is writable.
#[inline]
fn offer_to_socket(
    cx: &mut Context,
    connection: &Connection,
    buffer: Vec<u8>,
    waits_for_room: bool,
) {
    let fd = connection.fd;
    let token = connection.place.token();
    match connection.output.gathered() {
        Some((blocks, range)) => cx
            .ring
            .send_slices(fd, token, blocks, range, waits_for_room),
        None => {
            let from = buffer.len() - connection.output.in_flight();
            cx.ring.send(fd, token, buffer, from, waits_for_room);
        }
    }
}
