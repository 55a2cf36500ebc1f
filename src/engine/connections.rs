//! The connections of a core: where each is kept, how input and output pass, and how a connection ends.
//!
//! While a connection is served it is taken out of its place and passed to the function that does the work, which puts it back
//! afterwards: no other code can change it in between.

use std::collections::VecDeque;

use crate::mesh::Place;
use crate::net::{Connection, Output, Sent};
use crate::ring::Completion;

use super::core::{Core, SPARE_MAX};

/// All connections of a core.
#[derive(Default)]
pub(super) struct Connections {
    /// By index; `None` where a place is free, or its connection is being served.
    places: Vec<Option<Box<Connection>>>,
    /// The next generation of each place.
    generations: Vec<u32>,
    free: Vec<u32>,
    /// Connections with output that can be sent.
    dirty: Vec<Place>,
    /// Connections with kept input to execute.
    ready: VecDeque<u32>,
    /// More work follows as soon as a send that was queued in this turn has ended.
    follow_up: bool,
    spare_buffers: Vec<Vec<u8>>,
}

impl Connections {
    /// How many places there are, free ones included.
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    /// All connections that are in their places.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.places.iter().filter_map(Option::as_deref)
    }

    /// The same, to be changed.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.places.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// The connection with this index, if it is in its place.
    #[inline]
    pub(super) fn get(&self, index: usize) -> Option<&Connection> {
        self.places.get(index)?.as_deref()
    }

    /// The same, to be changed.
    #[inline]
    pub(super) fn get_mut(&mut self, index: usize) -> Option<&mut Connection> {
        self.places.get_mut(index)?.as_deref_mut()
    }

    /// Takes a connection out of its place to serve it.
    #[inline]
    pub(super) fn take_at(&mut self, index: usize) -> Option<Box<Connection>> {
        self.places.get_mut(index)?.take()
    }

    /// The same, if it is still the one that had this place.
    #[inline]
    pub(super) fn take(&mut self, place: Place) -> Option<Box<Connection>> {
        let slot = self.places.get_mut(place.index as usize)?;
        match slot {
            Some(connection) if connection.place == place => slot.take(),
            _ => None,
        }
    }

    /// Puts a connection back into its place.
    #[inline]
    pub(super) fn put(&mut self, connection: Box<Connection>) {
        let index = connection.place.index as usize;
        self.places[index] = Some(connection);
    }

    /// Whether the connection of this place is being served.
    pub(super) fn is_in_hand(&self, place: Place) -> bool {
        let index = place.index as usize;
        self.places.get(index).is_some_and(Option::is_none)
            && self.generations[index] == place.generation
    }

    /// A place for a new connection.
    pub(super) fn new_place(&mut self) -> Place {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.places.push(None);
                self.generations.push(0);
                self.places.len() as u32 - 1
            }
        };
        Place {
            index,
            generation: self.generations[index as usize],
        }
    }

    /// Frees a place for another connection.
    pub(super) fn free_place(&mut self, place: Place) {
        self.generations[place.index as usize] = place.next().generation;
        self.free.push(place.index);
    }

    /// How many connections have output that can be sent.
    pub(super) fn dirty(&self) -> usize {
        self.dirty.len()
    }

    /// Calls `act` with each connection that has output to send.
    pub(super) fn for_each_dirty(&mut self, mut act: impl FnMut(&mut Connection)) {
        for place in &self.dirty {
            if let Some(connection) = &mut self.places[place.index as usize]
                && connection.place == *place
            {
                act(connection);
            }
        }
    }

    /// Calls `change` with the output of each connection. Where it returns true, output that may be sent now is queued.
    pub(super) fn change_output(&mut self, mut change: impl FnMut(&mut Output) -> bool) {
        for connection in self.places.iter_mut().flatten() {
            if !change(&mut connection.output) {
                continue;
            }
            if connection.output.has_more() && !connection.dirty && !connection.state.is_closed() {
                connection.dirty = true;
                self.dirty.push(connection.place);
            }
        }
    }

    /// How many connections have kept input to execute.
    pub(super) fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Notes that a connection has kept input to execute.
    pub(super) fn add_ready(&mut self, index: u32) {
        self.ready.push_back(index);
    }

    /// Queues a connection for the execution of its kept input, unless it waits for something else.
    pub(super) fn queue(&mut self, connection: &mut Connection) {
        if !connection.has_work() && connection.state.is_open() && connection.pending_input() > 0 {
            connection.ready = true;
            self.ready.push_back(connection.place.index);
        }
    }

    /// Makes the core poll its ring again at once, since more work follows a send that it has queued.
    pub(super) fn follow_up(&mut self, follows: bool) {
        self.follow_up |= follows;
    }

    /// Whether that was requested since the last call.
    pub(super) fn take_follow_up(&mut self) -> bool {
        std::mem::take(&mut self.follow_up)
    }

    /// Empty buffers for reuse.
    pub(super) fn spare_buffers(&mut self) -> &mut Vec<Vec<u8>> {
        &mut self.spare_buffers
    }
}

impl Core {
    /// Takes the connection at a place, unless it has ended.
    pub(super) fn take_connection(&mut self, place: Place) -> Option<Box<Connection>> {
        self.connections.take(place)
    }

    /// Puts a connection back as it is.
    pub(super) fn keep(&mut self, connection: Box<Connection>) {
        self.connections.put(connection);
    }

    /// Puts a connection back after work on it; frees it when it has ended.
    pub(super) fn put_back(&mut self, mut connection: Box<Connection>) {
        self.pushing.write_postponed(&mut connection);
        if self.telling.is_noted() {
            self.hold_for_noted(&mut connection);
        }
        if connection.leaving.is_some() {
            match self.hand_over(connection) {
                Some(staying) => connection = staying,
                None => return,
            }
        }
        if connection.output.blocks() > 0 {
            self.limit_output(&mut connection);
        }
        if connection.state.is_half_closed() && connection.blocked.is_some() {
            self.shut_down(&mut connection); // the client cannot be served any more
        }
        if connection.state.is_half_closed() && !connection.has_work() {
            connection.state.close_after_replies(); // everything before the end of the input has been executed
        }
        // A client that kills itself gets its reply first.
        let answer_due = connection.client.closing && connection.state.is_waiting();
        if !connection.state.is_open()
            && !connection.state.is_closed()
            && !answer_due
            && connection.output.is_done()
        {
            self.shut_down(&mut connection);
        }
        if connection.state.is_closed()
            && !connection.receiving
            && !connection.output.is_sending()
            && !connection.state.is_waiting()
        {
            self.free(connection);
            return;
        }
        if self.clients.are_limited() {
            self.count_client(&mut connection);
        }
        let sends = if self.durable.is_gating() {
            if !self.durable.is_ungated() && !connection.output.is_gated() {
                connection.output.gate_all(); // it was being served when all other connections were gated
            }
            connection.output.has_more()
        } else {
            connection.output.can_send()
        };
        if sends && !connection.dirty && !connection.state.is_closed() {
            connection.dirty = true;
            self.connections.dirty.push(connection.place);
        }
        self.connections.put(connection);
    }

    /// Adds a connection to those whose kept input is executed next.
    pub(super) fn make_ready(&mut self, connection: &mut Connection) {
        (connection.barrier, connection.needs_shard) = (self.links.barrier(), false);
        self.connections.queue(connection);
        // Without its shard a core sleeps although connections are queued, but this one may not need the shard.
        self.connections
            .follow_up(connection.ready && self.shard.is_none());
    }

    pub(super) fn on_receive(&mut self, mut completion: Completion) {
        let place = Place::of_token(completion.token);
        if let Some(mut connection) = self.take_connection(place) {
            if !completion.more {
                connection.receiving = false;
            }
            if let Some(bytes) = completion.received.as_deref_mut()
                && !bytes.is_empty()
            {
                self.counters().bytes_in.add(bytes.len() as u64);
                self.counters().reads.add(1);
                connection.bytes_in += bytes.len() as u64;
                if connection.state.is_open() {
                    connection.client.active_ms = self.clock.steady_ms();
                    match connection.tls {
                        None => self.on_bytes(&mut connection, bytes),
                        Some(_) => self.on_records(&mut connection, bytes),
                    }
                }
            } else {
                match -completion.result {
                    libc::ENOBUFS => self.ring.grow_buffers(),
                    libc::EINTR | libc::EAGAIN => {}
                    libc::ECANCELED => {} // reading was stopped; it starts again below, or when the wait is over
                    0 => {
                        // The client sends no more, but may still read: `printf ... | nc` does.
                        connection.state.half_close();
                        connection.client.active_ms = self.clock.steady_ms();
                    }
                    _ => {
                        // The connection has failed, so unsent replies are dropped.
                        connection.output.clear();
                        self.shut_down(&mut connection);
                    }
                }
            }
            self.read_on(&mut connection);
            self.put_back(connection);
        } else {
            self.on_link_received(&mut completion);
        }
        if let Some(received) = completion.received {
            self.ring.recycle(received);
        }
    }

    pub(super) fn on_sent(&mut self, completion: &Completion) {
        let place = Place::of_token(completion.token);
        let mut block = self.ring.take_sent(completion.token);
        let Some(mut connection) = self.take_connection(place) else {
            self.on_link_sent(completion, block);
            return;
        };
        let sent = completion.result.max(0) as usize;
        let before = block.len() - connection.output.in_flight();
        self.counters().bytes_out.add(sent as u64);
        connection.bytes_out += sent as u64;
        if connection.state.is_half_closed() && sent > 0 {
            connection.client.active_ms = self.clock.steady_ms();
        }
        let retry = completion.result == -libc::EAGAIN || completion.result == -libc::EINTR;
        if completion.result <= 0 && !retry {
            connection.output.sent(0);
            connection.output.clear();
            self.shut_down(&mut connection);
        } else if before + sent < block.len() {
            connection.output.sent(block.len() - before - sent);
            if connection.state.is_closed() {
                connection.output.sent(0);
            } else {
                self.ring
                    .send(connection.fd, completion.token, block, before + sent, true);
                self.connections.put(connection);
                return;
            }
        } else {
            connection.output.sent(0);
        }
        if self.connections.spare_buffers.len() < SPARE_MAX && block.capacity() <= 16 * 1024 {
            block.clear();
            self.connections.spare_buffers.push(block);
        } else {
            drop(block); // before its memory is reported as free
        }
        self.put_back(connection);
    }

    /// Passes every connection's output to the ring.
    pub(super) fn send_dirty(&mut self) {
        if self.connections.dirty.is_empty() {
            return;
        }
        let mut dirty = std::mem::take(&mut self.connections.dirty);
        let stamp = self.links.stamps.next();
        for place in dirty.drain(..) {
            let Some(mut connection) = self.connections.take(place) else {
                if self.connections.is_in_hand(place) {
                    self.connections.dirty.push(place); // sent when its script has ended
                }
                continue;
            };
            // Output that was written after this round's gate has to pass the next one.
            connection.dirty = connection.has_ungated_output();
            if connection.dirty {
                self.connections.dirty.push(place);
                self.connections.follow_up = true;
            }
            if connection.output.can_send() && !connection.state.is_closed() {
                let spare = &mut self.connections.spare_buffers;
                let mut block = connection.output.take(|| spare.pop().unwrap_or_default());
                if let Some(channel) = &mut connection.tls {
                    channel.seal(&mut block);
                    connection.output.sent(block.len());
                }
                let rests = !connection.state.is_waiting() && connection.batch.is_none();
                connection.sent = Sent {
                    stamp,
                    commands: if rests { connection.commands } else { 0 },
                };
                self.observatory.core(self.index).writes.add(1);
                self.ring
                    .send(connection.fd, connection.place.token(), block, 0, false);
                self.connections.follow_up |= !connection.state.is_open()
                    || connection.state.is_half_closed()
                    || connection.output.has_more();
                if let Some(empty) = connection.output.release()
                    && self.connections.spare_buffers.len() < SPARE_MAX
                {
                    self.connections.spare_buffers.push(empty);
                }
            }
            self.connections.put(connection);
        }
        dirty.append(&mut self.connections.dirty);
        self.connections.dirty = dirty;
    }

    /// Executes kept input of the connections that are ready, each at most once a turn.
    pub(super) fn run_ready(&mut self) {
        for _ in 0..self.connections.ready.len() {
            self.run_first_ready();
            self.between_inputs();
        }
    }

    /// The same for the first connection that is ready.
    pub(super) fn run_first_ready(&mut self) {
        let Some(index) = self.connections.ready.pop_front() else {
            return;
        };
        let Some(mut connection) = self.connections.take_at(index as usize) else {
            return;
        };
        connection.ready = false;
        if !connection.state.is_waiting() && !connection.held.is_any() {
            self.run_buffered(&mut connection);
        }
        self.put_back(connection);
    }

    /// Executes the buffered input of a connection that has waited. One that was closed meanwhile has lost the input that its
    /// parser state refers to, and runs nothing.
    pub(super) fn run_buffered(&mut self, connection: &mut Connection) {
        if !connection.state.is_open() {
            return;
        }
        match connection.client.primary {
            true => self.run_feed_input(connection),
            false => self.run_kept_input(connection),
        }
    }

    /// Ends a connection: no more input or output. It is freed when the ring has finished its operations.
    pub(super) fn shut_down(&mut self, connection: &mut Connection) {
        if !connection.state.close() {
            return;
        }
        Core::say_farewell(connection);
        connection.output.clear();
        connection.input = Vec::new();
        connection.input_at = 0;
        self.free_orphans(connection);
        // The kernel keeps the block being sent until it handles the shutdown. Tell the other cores first what is still in use
        // and what was freed: they would evict keys for memory that counts for no client.
        connection.counted.left = connection.output.in_flight() as u64;
        self.counters().replies_left.add(connection.counted.left);
        self.publish_memory();
        self.part_with(connection);
        crate::base::sys::shutdown_socket(connection.fd);
    }

    /// Removes everything that is kept elsewhere about a connection. It stops counting against `maxclients`, so that a client
    /// that sees the end can reconnect.
    pub(super) fn part_with(&mut self, connection: &mut Connection) {
        let connected = &self.counters().connected;
        connected.set(connected.get().saturating_sub(1));
        self.link()
            .connections
            .fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
        self.forget_watches(connection);
        self.cancel_on_close(connection);
        self.discount_client(connection);
        self.forget_subscriptions(connection);
        self.forget_tracking(connection);
    }

    fn free(&mut self, mut connection: Box<Connection>) {
        // A request that was waiting for shards when the connection closed may have registered more.
        self.forget_watches(&mut connection);
        self.forget_subscriptions(&mut connection);
        self.forget_tracking(&mut connection);
        crate::base::sys::close(connection.fd);
        self.vacate(connection.place);
        if connection.client.monitor {
            self.monitor_ended(connection.client.id);
        }
        let left = connection.counted.left;
        drop(connection); // with what was being sent: only then the sums are right
        if left > 0 {
            self.settle_replies(left);
        }
    }

    /// Frees the place of a client's connection.
    pub(super) fn vacate(&mut self, place: Place) {
        self.transactions.end_wait(place.index);
        self.connections.free_place(place);
    }
}
