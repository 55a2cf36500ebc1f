//! Parallel flows, the primary's side: their connections, and what is sent over them.
//!
//! If a replica can use flows and this server offers them, the stream is sent to it in frames from the beginning
//! (`replication/spread.rs`). The replica then connects its flows, each of which names the offer and its own number.
//! Until all are connected, and if they never are, everything goes over the main connection.

use std::os::fd::{AsRawFd, RawFd};

use socket2::Socket;

use crate::base::sys;
use crate::control::context::Context;
use crate::control::replication::Replicas;
use crate::control::replication::replicas::replica::{Replica, SEND_MAX};
use crate::control::replication::replicas::sender::Sender;
use crate::control::replication::replicas::stream::ReplicationStream;
use crate::control::replication::role::Upstream;
use crate::mesh::control_message::Candidate;
use crate::replication::handshake::Offer;
use crate::replication::{Backlog, ChunkQueue, Replid, Spread, SyncRequest};
use crate::ring::{Completion, Operation, Ring};
use crate::tls::Stream;

/// Marks the tokens of flows' operations. The lower half is an odd number; even ones are for replicas.
const FLOW: u64 = 2 << 32;

/// Which flow of which replica an operation belongs to.
#[derive(Debug, Default)]
pub(in crate::control::replication) struct FlowPlaces(Vec<Option<(u32, usize)>>);

impl FlowPlaces {
    /// Registers a flow and returns the token of its operations.
    fn take(&mut self, place: u32, number: usize) -> u64 {
        let at = match self.0.iter().position(Option::is_none) {
            Some(at) => at,
            None => {
                self.0.push(None);
                self.0.len() - 1
            }
        };
        self.0[at] = Some((place, number));
        FLOW | (at as u64) << 1 | 1
    }

    /// The replica's place and the flow's number, if the token is one of a flow.
    pub fn of(&self, token: u64) -> Option<(u32, usize)> {
        let is_flow = token >> 32 == FLOW >> 32;
        let at = token as u32 as usize >> 1;
        self.0.get(at).copied().flatten().filter(|_| is_flow)
    }

    /// Forgets the flows of a replica that has gone, when none of their operations is under way.
    pub fn free(&mut self, place: u32) {
        for known in &mut self.0 {
            known.take_if(|known| known.0 == place);
        }
    }
}

/// One flow's connection.
struct Connection {
    socket: Stream,
    receiving: bool,
    sender: Sender,
}

impl Connection {
    fn fd(&self) -> RawFd {
        self.socket.as_raw_fd()
    }
}

/// The flows of one replica.
pub(in crate::control) struct Flows {
    name: Replid,
    spread: Spread,
    connections: Vec<Option<Connection>>,
    /// How many of them are established.
    connected: usize,
    /// Bytes that their sockets have not taken.
    queued: usize,
}

impl Flows {
    fn there(&self) -> impl Iterator<Item = &Connection> {
        self.connections.iter().flatten()
    }

    /// Whether a flow has yet to be connected.
    fn lacks(&self, number: usize) -> bool {
        matches!(self.connections.get(number), Some(None))
    }

    /// How many flows there are, if all are connected; otherwise 0.
    pub fn in_use(&self) -> usize {
        match self.connected {
            count if count == self.connections.len() => count,
            _ => 0,
        }
    }

    /// Memory of the send buffers.
    pub fn memory(&self) -> usize {
        self.queued
    }

    /// Whether some flow has not sent all of its last share.
    pub fn are_sending(&self) -> bool {
        self.queued > 0
    }

    /// Distributes the next part of the stream, and advances `next`. Returns the share of the main connection, and how many bytes
    /// the flows' sockets took.
    pub fn send(
        &mut self,
        ring: &mut Ring,
        backlog: &mut Backlog,
        next: &mut u64,
    ) -> (ChunkQueue, usize) {
        let ready = self.in_use() > 0;
        let mut shares = self.spread.distribute(backlog, next, SEND_MAX, ready);
        let (main, mut sent) = (shares.remove(&0).unwrap_or_default(), 0);
        for (way, share) in shares {
            let flow = self.connections[way - 1]
                .as_mut()
                .expect("flows are used once all are connected");
            sent += flow.sender.send(ring, &flow.socket, share);
            self.queued += flow.sender.queued();
        }
        (main, sent)
    }

    /// Whether the ring has no operation of a flow under way.
    pub fn are_free(&self) -> bool {
        self.there()
            .all(|flow| !flow.receiving && !flow.sender.is_waiting())
    }

    /// Shuts down all connections.
    pub fn shut_down(&self) {
        self.there()
            .for_each(|flow| sys::shutdown_socket(flow.fd()));
    }
}

impl Replicas {
    /// Offers flows to a replica. Returns the words to add to the line that tells it how it gets the stream.
    pub(in crate::control::replication) fn offer_flows(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        upstream: &Upstream,
        place: u32,
    ) -> String {
        let is_wanted = cx.config.repl_parallel_flows && !upstream.is_replica();
        let name = cx.new_replid();
        let (Some(backlog), Some(replica)) = (&mut stream.backlog, self.get_mut(place)) else {
            return String::new();
        };
        replica.flows = None;
        let facts = &replica.facts;
        if !is_wanted || !facts.knows_two_histories || facts.copy_only {
            return String::new();
        }
        let Some(spread) = Spread::between(cx.links.shards(), facts.flows) else {
            return String::new();
        };
        backlog.note_sources();
        let flows = spread.flows();
        replica.flows = Some(Box::new(Flows {
            name,
            spread,
            connections: (0..flows).map(|_| None).collect(),
            connected: 0,
            queued: 0,
        }));
        Offer { flows, name }.words()
    }

    /// A connection asks to be a flow.
    pub(in crate::control::replication) fn on_flow_asked_for(
        &mut self,
        cx: &mut Context,
        candidate: Candidate,
    ) {
        let connection = candidate.connection;
        let socket = Socket::from(sys::own(connection.fd));
        let socket = Stream::new(socket, connection.tls.map(|peer| *peer));
        let SyncRequest::Flow { offer, number } = candidate.request else {
            return;
        };
        let (name, number) = (Replid::parse(&offer), usize::from(number));
        let is_its = |replica: &&Replica| {
            let flows = replica.flows.as_ref();
            flows.is_some_and(|flows| Some(flows.name) == name && flows.lacks(number))
        };
        let Some(place) = self.iter().find(is_its).map(|replica| replica.place) else {
            return; // its replica has gone, so the flow is closed
        };
        if !socket.send_now(b"+OK\r\n") {
            return;
        }
        let token = self.flow_places.take(place, number);
        let Some(replica) = self.get_mut(place) else {
            return;
        };
        let replica_name = replica.name();
        let Some(flows) = &mut replica.flows else {
            return;
        };
        let _ = socket.socket().set_tcp_nodelay(true); // an optimization only
        cx.ring.receive(socket.as_raw_fd(), token);
        flows.connections[number] = Some(Connection {
            socket,
            receiving: true,
            sender: Sender::new(token),
        });
        flows.connected += 1;
        let in_use = flows.in_use();
        if in_use > 0 {
            log::info!("Replica {replica_name} replicates over {in_use} parallel flows");
        }
    }

    /// Handles a completion of a flow's connection.
    pub(in crate::control::replication) fn on_flow_completion(
        &mut self,
        cx: &mut Context,
        stream: &mut ReplicationStream,
        place: u32,
        number: usize,
        completion: &mut Completion,
    ) {
        let slot = self.places.get_mut(place as usize);
        let Some(replica) = slot.and_then(Option::as_deref_mut) else {
            return;
        };
        let is_closed = replica.is_closed;
        let Some(flows) = &mut replica.flows else {
            return;
        };
        let Some(Some(flow)) = flows.connections.get_mut(number) else {
            return;
        };
        if completion.operation == Operation::Writable {
            let result = flow.sender.on_writable(&mut cx.ring, &flow.socket);
            flows.queued -= result.as_ref().unwrap_or(&0);
            return self.on_sent(cx, stream, place, result);
        }
        let result = completion.result;
        let again = matches!(-result, libc::EAGAIN | libc::EINTR | libc::ENOBUFS);
        let mut has_ended = false;
        if !completion.more {
            flow.receiving = false;
        }
        match completion.received.take() {
            Some(received) => {
                // A replica sends nothing over a flow, so only the end of the connection matters.
                has_ended = received.is_empty() && result == 0;
                cx.ring.recycle(received);
            }
            None if -result == libc::ENOBUFS => cx.ring.grow_buffers(),
            None => has_ended = !again,
        }
        if !has_ended && !is_closed && !flow.receiving {
            flow.receiving = true;
            cx.ring.receive(flow.fd(), completion.token);
        }
        if has_ended {
            self.close_replica(cx, stream, place);
        }
    }

    /// Closes replicas that follow over flows. This server becomes a replica, and a replica offers no flows.
    pub(in crate::control::replication) fn drop_flows(
        &mut self,
        cx: &Context,
        stream: &mut ReplicationStream,
    ) {
        let with_flows = self.iter().filter(|replica| replica.flows.is_some());
        let places: Vec<u32> = with_flows.map(|replica| replica.place).collect();
        places
            .into_iter()
            .for_each(|place| self.close_replica(cx, stream, place));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::replication::replicas::replica::token_of;

    #[test]
    fn an_operation_is_known_by_its_token() {
        let mut places = FlowPlaces::default();
        let tokens =
            [(0, 0), (0, 1), (3, 0), (3, 1)].map(|(place, number)| places.take(place, number));
        let found = tokens.map(|token| places.of(token));
        assert_eq!(
            found,
            [Some((0, 0)), Some((0, 1)), Some((3, 0)), Some((3, 1))]
        );
        assert!((0..9).all(|place| places.of(token_of(place)).is_none()));
        let low = |token: u64| token as u32;
        assert!((0..9).all(|place| !tokens.map(low).contains(&low(token_of(place)))));
        places.free(0);
        assert_eq!(
            tokens.map(|token| places.of(token).is_some()),
            [false, false, true, true]
        );
        assert_eq!(places.take(5, 0), tokens[0]);
    }
}
