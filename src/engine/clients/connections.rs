//! The connections of a core: where each is kept, how input and output pass, and how a connection ends.
//!
//! While a connection is served it is taken out of its place and passed to the function that does the work, which puts it back
//! afterwards: no other code can change it in between.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use crate::net::{Connection, Output, SpareBuffers};
use slotwise_foundation::base::sys;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::table::prefetch_all;
use slotwise_io::ring::Completion;
use slotwise_shard::mesh::Place;
use slotwise_shard::replication::relay::ReplicaSocket;

use crate::clients::Clients;
use crate::clients::by_id::PlacesById;
use crate::clients::in_flight::measure;
use crate::clients::monitor::monitor_ended;
use crate::clients::tls::send_close_notify;
use crate::context::Context;
use crate::core::Core;
use crate::output::append_gates::AppendGates;
use crate::persistence::slow_disk::DiskStall;
use crate::request::long_input::{free_orphans, resume_reading};
use crate::transaction::multi::forget_watches;

/// Bounds the memory of a core's detached connections. Further ones keep their sockets, and count against `maxclients`.
const DETACHED_MAX: usize = 4096;

/// All connections of a core.
#[derive(Default)]
pub(crate) struct Connections {
    /// By index; `None` where a place is free, or its connection is being served.
    places: Vec<Option<Box<Connection>>>,
    /// The next generation of each place.
    generations: Vec<u32>,
    free: Vec<u32>,
    by_id: Option<Box<PlacesById>>,
    /// Connections with output that can be sent.
    pub dirty: Vec<Place>,
    /// Connections with kept input to execute.
    ready: VecDeque<u32>,
    /// How many have given up their sockets.
    detached: usize,
    /// Tells whether those that wait are held up by the AOF.
    pub disk_stall: DiskStall,
    /// Those whose replies wait for a failed append.
    pub append_gates: AppendGates,

    pub spare_buffers: SpareBuffers,
    /// The sockets of replicas that this core watches, each with a place for its token.
    pub replicas: Vec<(Place, Arc<ReplicaSocket>)>,
    /// The indexes of the connections that are taken out of their places, for `invariants.rs`.
    #[cfg(debug_assertions)]
    pub taken: Vec<u32>,
}

impl Connections {
    /// Whether a connection that is not being served still accepts requests.
    pub fn is_open(&self, place: Place) -> bool {
        self.get(place.index as usize)
            .is_some_and(|it| it.place == place && it.state.is_open())
    }

    /// How many places there are, free ones included.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// All connections that are in their places.
    pub fn iter(&self) -> impl Iterator<Item = &Connection> {
        self.places.iter().filter_map(Option::as_deref)
    }

    /// The same, to be changed.
    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut Connection> {
        self.places.iter_mut().filter_map(Option::as_deref_mut)
    }

    /// The connection with this index, if it is in its place.
    #[inline]
    pub fn get(&self, index: usize) -> Option<&Connection> {
        self.places.get(index)?.as_deref()
    }

    /// The same, to be changed.
    #[inline]
    pub fn get_mut(&mut self, index: usize) -> Option<&mut Connection> {
        self.places.get_mut(index)?.as_deref_mut()
    }

    /// Takes a connection out of its place to serve it.
    #[inline]
    pub fn take_at(&mut self, index: usize) -> Option<Box<Connection>> {
        let slot = self.places.get_mut(index)?;
        #[cfg(debug_assertions)]
        self.taken.extend(slot.is_some().then_some(index as u32));
        slot.take()
    }

    /// The same, if it is still the one that had this place.
    #[inline]
    pub fn take(&mut self, place: Place) -> Option<Box<Connection>> {
        let slot = self.places.get_mut(place.index as usize)?;
        match slot {
            Some(connection) if connection.place == place => {
                #[cfg(debug_assertions)]
                self.taken.push(place.index);
                slot.take()
            }
            _ => None,
        }
    }

    /// Puts a connection back into its place.
    #[inline]
    pub fn put(&mut self, connection: Box<Connection>) {
        let index = connection.place.index as usize;
        #[cfg(debug_assertions)]
        self.taken.retain(|&taken| taken as usize != index);
        self.places[index] = Some(connection);
    }

    /// Whether the connection of this place is being served.
    pub fn is_being_served(&self, place: Place) -> bool {
        let index = place.index as usize;
        self.places.get(index).is_some_and(Option::is_none)
            && self.generations[index] == place.generation
    }

    /// A place for a new connection.
    pub fn new_place(&mut self) -> Place {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.places.push(None);
                self.generations.push(0);
                self.places.len() as u32 - 1
            }
        };
        let place = Place {
            index,
            generation: self.generations[index as usize],
        };
        self.by_id
            .take_if(|by_id| !by_id.add(place, self.places.len()));
        place
    }

    /// Frees a place for another connection.
    pub fn free_place(&mut self, place: Place) {
        self.generations[place.index as usize] = place.next().generation;
        self.free.push(place.index);
        #[cfg(debug_assertions)]
        self.taken.retain(|&taken| taken != place.index);
    }

    /// How many connections have output that can be sent.
    pub fn dirty(&self) -> usize {
        self.dirty.len()
    }

    /// Calls `act` with each connection that has output to send.
    pub fn for_each_dirty(&mut self, mut act: impl FnMut(&mut Connection)) {
        for place in &self.dirty {
            if let Some(connection) = &mut self.places[place.index as usize]
                && connection.place == *place
            {
                act(connection);
            }
        }
    }

    /// Calls `change` with the output of each connection. Where it returns true, output that may be sent now is queued.
    pub fn change_output(&mut self, mut change: impl FnMut(&mut Output) -> bool) {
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
    pub fn ready(&self) -> usize {
        self.ready.len()
    }

    /// Those connections.
    pub fn queued(&self) -> impl Iterator<Item = &Connection> {
        self.ready.iter().filter_map(|it| self.get(*it as usize))
    }

    /// Queues a connection for the execution of its kept input, unless it waits for something else.
    pub fn queue(&mut self, connection: &mut Connection) {
        if !connection.has_work() && connection.state.is_open() && connection.pending_input() > 0 {
            connection.ready = true;
            self.ready.push_back(connection.place.index);
        }
    }

    /// Whether another connection may give up its socket.
    pub fn can_detach(&self) -> bool {
        self.detached < DETACHED_MAX
    }

    /// Empty buffers for reuse.
    pub fn spare_buffers(&mut self) -> &mut SpareBuffers {
        &mut self.spare_buffers
    }

    /// The places of the connections that are not closed and satisfy `test`.
    pub fn find(&self, test: impl Fn(&Connection) -> bool) -> Vec<Place> {
        let found = self.iter().filter(|it| !it.state.is_closed() && test(it));
        found.map(|it| it.place).collect()
    }

    /// The same among the clients with these IDs, or among all if there are no IDs.
    pub fn find_among(&mut self, ids: &[u64], test: impl Fn(&Connection) -> bool) -> Vec<Place> {
        if ids.is_empty() {
            return self.find(test);
        }
        let mut by_id = self.by_id.take().unwrap_or_else(|| {
            let free: BTreeSet<u32> = self.free.iter().copied().collect();
            let places = (0..)
                .zip(&self.generations)
                .map(|(index, &generation)| Place { index, generation });
            Box::new(PlacesById::of(
                places.filter(|place| !free.contains(&place.index)),
            ))
        });
        let distinct_ids: BTreeSet<u64> = ids.iter().copied().collect();
        let places = distinct_ids
            .into_iter()
            .filter_map(|id| by_id.find(self, id));
        let connections = places.filter_map(|place| self.at(place));
        let found =
            connections.filter(|connection| !connection.state.is_closed() && test(connection));
        let found = found.map(|connection| connection.place).collect();
        self.by_id = Some(by_id);
        found
    }

    /// The connection that has this place, unless it has ended or is being served.
    pub fn at(&self, place: Place) -> Option<&Connection> {
        self.get(place.index as usize)
            .filter(|connection| connection.place == place)
    }

    /// Prefetches a connection that is served soon. With many clients, each leaves the cache between two of its requests.
    #[inline]
    pub fn prefetch(&self, place: Place) {
        if let Some(connection) = self.get(place.index as usize) {
            prefetch_all(std::slice::from_ref(connection));
        }
    }
}

impl Clients {
    /// Puts a connection back after work on it; frees it when it has ended.
    pub fn put_back(&mut self, cx: &mut Context, mut connection: Box<Connection>) {
        if self.outbox.acks.is_noted() {
            let cores = self.outbox.acks.take(connection.client.id);
            self.outbox.await_acks(cx, &mut connection, &cores);
        }
        if connection.leaving.is_some() {
            measure(cx, &mut connection);
            match self.hand_over(cx, connection) {
                Some(staying) => connection = staying,
                None => return,
            }
        }
        if connection.output.blocks() > 0 {
            self.limit_output(cx, &mut connection);
            connection.output.adopt_strings();
        }
        self.pace(cx, &mut connection);
        if connection.state.is_half_closed() || connection.state.is_closed() {
            self.abandon(cx, &mut connection);
        }
        if connection.state.is_half_closed() && !connection.has_work() {
            connection.state.close_after_replies(); // everything before the end of the input has been executed
        }
        // A client that kills itself gets its reply first.
        let answer_due = connection.client.closing && connection.state.is_waiting()
            || connection.unconfirmed > 0;
        if !connection.state.is_open()
            && !connection.state.is_closed()
            && !answer_due
            && connection.output.is_done()
        {
            self.shut_down(cx, &mut connection);
        }
        if connection.state.is_closed()
            && !connection.client.primary // `end_feed` has to find it first
            && !connection.receiving
            && !connection.output.is_sending()
            && !connection.state.is_waiting()
        {
            self.free(cx, connection);
            return;
        }
        if self.memory.are_limited() {
            self.memory.count_client(cx, &mut connection);
        }
        self.connections.queue_output(cx, &mut connection);
        self.connections.put(connection);
    }

    /// Adds a connection to those whose kept input is executed next.
    pub fn make_ready(&mut self, cx: &mut Context, connection: &mut Connection) {
        (connection.barrier, connection.needs_shard) = (cx.links.barrier(), false);
        self.connections.queue(connection);
        // Without its shard a core sleeps although connections are queued, but this one may not need the shard.
        cx.poll_again(connection.ready && cx.shard.is_none());
    }

    /// Ends a connection: no more input or output. It is freed when the ring has finished its operations.
    pub fn shut_down(&mut self, cx: &mut Context, connection: &mut Connection) {
        if !connection.state.close() {
            return;
        }
        let has_socket = !connection.state.is_detached();
        if has_socket {
            send_close_notify(connection);
        }
        connection.output.clear();
        connection.input = Vec::new();
        connection.input_at = 0;
        free_orphans(cx, connection);
        measure(cx, connection);
        cx.publish_memory();
        self.deregister_client(cx, connection);
        if has_socket {
            sys::shutdown_client(connection.fd);
        }
    }

    /// Frees the socket of a client that sends no more, and its share of `maxclients`. The requests that it has sent still run.
    pub fn detach(&mut self, cx: &mut Context, connection: &mut Connection) {
        let state = connection.state;
        if !state.is_waiting() && connection.batch.is_none() && connection.pending_input() == 0 {
            return self.shut_down(cx, connection);
        }
        let is_in_ring = connection.receiving || connection.output.is_sending();
        if is_in_ring || state.is_detached() || !self.connections.can_detach() {
            return;
        }
        if !state.is_closed() {
            send_close_notify(connection);
            sys::shutdown_socket(connection.fd);
            count_disconnection(cx);
        }
        sys::close(connection.fd);
        (connection.fd, connection.client.fd) = (-1, -1);
        connection.state.detach();
        self.connections.detached += 1;
    }

    /// Removes everything that is kept elsewhere about a connection. It stops counting against `maxclients`, so that a client
    /// that sees the end can reconnect.
    pub fn deregister_client(&mut self, cx: &mut Context, connection: &mut Connection) {
        if !connection.state.is_detached() {
            count_disconnection(cx);
        }
        forget_watches(cx, connection);
        self.blocked.cancel_on_close(cx, connection);
        connection.late.clear();
        self.outbox.acks.end_delay(cx, connection.place);
        self.memory.discount_client(cx, connection);
        self.subscribers.forget(cx, connection);
    }

    fn free(&mut self, cx: &mut Context, mut connection: Box<Connection>) {
        // A request that was waiting for shards when the connection closed may have registered more.
        forget_watches(cx, &mut connection);
        self.subscribers.forget(cx, &mut connection);
        match connection.state.is_detached() {
            true => self.connections.detached -= 1,
            false => sys::close(connection.fd),
        }
        self.connections.free_place(connection.place);
        if connection.client.monitor {
            monitor_ended(cx, connection.client.id);
        }
    }

    /// Writes a complete reply and resumes the connection.
    pub fn finish_with(&mut self, cx: &mut Context, connection: &mut Connection, reply: &[u8]) {
        self.write_reply(connection, |out| out.buffer().extend_from_slice(reply));
        self.resume(cx, connection);
    }

    /// Writes an error to the connection's output.
    pub fn write_error(&mut self, cx: &Context, connection: &mut Connection, error: &ErrorReply) {
        cx.count_error(error);
        if connection.client.primary {
            let command = connection.client.last_command;
            cx.feed_failed(command.map_or("", |command| &command.name), error);
        }
        self.write_reply(connection, |reply| reply.error(error));
    }

    /// Writes a reply to the connection's output, unless the client has switched replies off.
    pub fn write_reply(&mut self, connection: &mut Connection, write: impl FnOnce(&mut Reply<'_>)) {
        let resp3 = connection.client.resp3;
        if let Some(batch) = connection.batch.as_mut().filter(|it| !it.is_launched()) {
            return batch.reply_inline(|out| write(&mut Reply::new(out, resp3)));
        }
        connection
            .output
            .take_spare_buffer(self.connections.spare_buffers()); // the reply may come long after the request was read
        let start = connection.output.buffer().len();
        write(&mut Reply::new(connection.output.buffer(), resp3));
        self.subscribers.end_reply(connection, start);
    }

    /// Resumes a connection after it has waited: continues with its kept input, or with reading.
    pub fn resume(&mut self, cx: &mut Context, connection: &mut Connection) {
        if connection.state.is_closed() {
            return;
        }
        connection.client.active_ms = cx.clock.steady_ms();
        if connection.pending_input() > 0 {
            self.make_ready(cx, connection);
        } else {
            resume_reading(cx, connection);
        }
    }
}

impl Core {
    /// Handles the completion of a receive. If it `continues`, the next one has more bytes of the same connection.
    pub(crate) fn on_receive(&mut self, mut completion: Completion, continues: bool) {
        let place = Place::of_token(completion.token);
        if let Some(mut connection) = self.clients.connections.take(place) {
            if !completion.more {
                connection.receiving = false;
            }
            if connection.client.primary && !connection.state.is_closed() {
                self.on_stream_received(&mut connection, &mut completion, continues);
            } else if let Some(bytes) = completion.received.as_deref_mut()
                && !bytes.is_empty()
            {
                self.cx.counters().count_read(bytes.len());
                self.cx.count_as_active(&mut connection);
                connection.count_read(bytes.len());
                let mean = &mut self.cx.allowance.read_bytes;
                *mean = (7 * *mean + bytes.len()) / 8;
                if self.cx.config.latency_tracking && !connection.awaits_server() {
                    connection.timing = self.cx.clock.timing(self.cx.clock.begun());
                }
                if connection.state.is_open() {
                    connection.client.active_ms = self.cx.clock.steady_ms();
                    match connection.tls {
                        // The pieces of a pipeline form one batch, which saves round trips between the cores.
                        None if continues && self.cx.shards > 1 && connection.sends_short() => self
                            .clients
                            .keep_bytes(&mut self.cx, &mut connection, bytes),
                        None => self.on_bytes(&mut connection, bytes),
                        Some(_) => self.on_records(&mut connection, bytes),
                    }
                }
            } else {
                match -completion.result {
                    libc::ENOBUFS => self.cx.grow_buffers(),
                    libc::EINTR | libc::EAGAIN => {}
                    libc::ECANCELED => {} // reading was stopped; it starts again below, or when the wait is over
                    0 => {
                        // The client sends no more, but may still read: `printf ... | nc` does.
                        connection.state.half_close();
                        connection.client.active_ms = self.cx.clock.steady_ms();
                    }
                    _ => {
                        // The connection has failed, so unsent replies are dropped.
                        connection.output.clear();
                        self.clients.shut_down(&mut self.cx, &mut connection);
                    }
                }
            }
            if !connection.receiving && connection.long.is_some() {
                self.clients.receive_long(&mut self.cx, &mut connection);
            }
            resume_reading(&mut self.cx, &mut connection);
            self.clients.put_back(&mut self.cx, connection);
        } else {
            self.target_links.on_link_received(
                &mut self.cx,
                &mut self.clients.connections,
                &mut completion,
            );
        }
        if let Some(received) = completion.received {
            self.cx.ring.recycle(received);
        }
    }

    /// Executes kept input of the connections that are ready, each at most once a turn.
    pub(crate) fn run_ready(&mut self) {
        for _ in 0..self.clients.connections.ready.len() {
            self.run_first_ready();
            self.between_inputs();
        }
    }

    /// The same for the first connection that is ready.
    pub(crate) fn run_first_ready(&mut self) {
        let Some(index) = self.clients.connections.ready.pop_front() else {
            return;
        };
        let Some(mut connection) = self.clients.connections.take_at(index as usize) else {
            return;
        };
        connection.ready = false;
        if !connection.state.is_waiting() && !connection.awaited_gates.is_any() {
            self.run_buffered(&mut connection);
        }
        self.clients.put_back(&mut self.cx, connection);
    }

    /// Executes the buffered input of a connection that has waited. One that was closed meanwhile has lost the input that its
    /// parser state refers to, and runs nothing.
    pub(crate) fn run_buffered(&mut self, connection: &mut Connection) {
        if !connection.state.is_open() {
            return;
        }
        match connection.client.primary {
            true => self.run_feed_input(connection),
            false => self.run_kept_input(connection),
        }
    }
}

fn count_disconnection(cx: &Context) {
    cx.counters().connected.subtract_wrapping(1);
    cx.link()
        .connections
        .fetch_sub(1, std::sync::atomic::Ordering::Relaxed);
}

/// Cancels the receive operation of a connection, if there is one.
pub fn stop_reading(cx: &mut Context, connection: &Connection) {
    if connection.receiving {
        cx.ring
            .cancel_receive(connection.fd, connection.place.token());
    }
}
