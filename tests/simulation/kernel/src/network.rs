//! TCP between the hosts: ordered streams with latency, segmentation, flow control and resets.
//!
//! A partition holds segments back until it heals, as retransmission does. No call here blocks; it returns `EAGAIN` instead.

use std::collections::{BTreeMap, VecDeque};

use crate::descriptor::{FAILED, Kind, READABLE, WRITABLE};
use crate::scheduler::Event;
use crate::{DRIVER, Kernel, MS, Result, SECOND, Time};

/// A host and a port.
pub type Endpoint = (usize, u16);

const END_OF_STREAM: u32 = READABLE | libc::EPOLLRDHUP as u32;
/// The largest segment on a slow link.
const SLOW_SEGMENT_BYTES: usize = 16 << 10;

#[derive(Default)]
pub struct Network {
    /// The usual upper bound on the delay of a segment.
    pub latency: Time,
    /// The most bytes that a socket can have sent and its peer not read.
    pub window: usize,
    /// Source and destination hosts between which nothing passes. Overlapping partitions repeat a pair.
    pub blocked: Vec<(usize, usize)>,
    pub slow_link: Option<SlowLink>,
    listeners: BTreeMap<Endpoint, usize>,
    /// Sockets whose next segment is held back.
    stalled: Vec<usize>,
}

/// Limits the rate of each connection from one host to another. They do not delay each other, as with a router that queues fairly.
#[derive(Clone, Copy)]
pub struct SlowLink {
    pub from: usize,
    pub to: usize,
    pub bytes_per_second: u64,
}

enum Segment {
    Syn,
    SynAck,
    Data(Vec<u8>),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum State {
    #[default]
    New,
    Listening,
    Connecting,
    Established,
    Closed,
}

#[derive(Default)]
pub struct Socket {
    pub state: State,
    pub local: Endpoint,
    pub remote: Endpoint,
    pub error: Option<i32>,
    pub receive_timeout: Option<Time>,
    pub send_timeout: Option<Time>,
    /// Connections that a listener has not accepted yet.
    pub backlog: VecDeque<usize>,
    peer: Option<usize>,
    pub received: Vec<u8>,
    /// Segments with their earliest arrival.
    in_flight: VecDeque<(Time, Segment)>,
    /// When a slow link will have taken the last of them.
    busy_until: Time,
    /// Bytes sent that the peer has not read.
    pub unread: usize,
    is_read_closed: bool,
    is_write_closed: bool,
}

impl Socket {
    pub(crate) fn readiness(&self, window: usize) -> u32 {
        let when = |condition, events| if condition { events } else { 0 };
        when(
            !self.received.is_empty() || !self.backlog.is_empty(),
            READABLE,
        ) | when(self.is_read_closed, END_OF_STREAM)
            | when(
                self.is_write_closed || self.state == State::Established && self.unread < window,
                WRITABLE,
            )
            | when(
                self.is_read_closed && self.is_write_closed,
                libc::EPOLLHUP as u32,
            )
            | when(self.error.is_some(), FAILED)
    }
}

impl Kernel {
    pub fn create_socket(&mut self, host: usize) -> usize {
        let local = (host, 32768 + (self.objects.len() % 28000) as u16);
        self.create_object(Kind::Socket(Box::new(Socket {
            local,
            ..Socket::default()
        })))
    }

    pub fn socket(&mut self, object: usize) -> &mut Socket {
        match &mut self.objects[object].kind {
            Kind::Socket(socket) => socket,
            _ => panic!("not a socket"),
        }
    }

    pub fn listen(&mut self, id: usize) {
        self.socket(id).state = State::Listening;
        let local = self.socket(id).local;
        self.network.listeners.insert(local, id);
    }

    pub fn connect(&mut self, id: usize, remote: Endpoint) {
        self.socket(id).state = State::Connecting;
        self.socket(id).remote = remote;
        self.transmit(id, Segment::Syn);
    }

    /// The result of `connect`.
    pub fn connected(&mut self, id: usize) -> Result<()> {
        match self.socket(id).state {
            State::Connecting => Err(libc::EAGAIN),
            _ => self.socket(id).error.take().map_or(Ok(()), Err),
        }
    }

    pub fn send(&mut self, id: usize, bytes: &[u8]) -> Result<usize> {
        self.connected(id)?;
        let window = self.network.window;
        let socket = self.socket(id);
        if socket.is_write_closed || socket.state != State::Established {
            return Err(libc::EPIPE);
        }
        if bytes.is_empty() {
            return Ok(0);
        }
        if socket.unread == window {
            return Err(libc::EAGAIN);
        }
        let bytes = &bytes[..bytes.len().min(window - socket.unread)];
        socket.unread += bytes.len();
        let host = socket.local.0;
        if bytes[0] == b'*' && bytes.windows(7).take(256).any(|it| it == b"\nPSYNC\r") {
            self.hosts[host].resets.push(self.now);
        }
        self.trace(bytes);
        let split = if self.random.one_in(16) {
            self.random.index(bytes.len())
        } else {
            0
        };
        let segment_bytes = self
            .slow_link_of(id)
            .map_or(usize::MAX, |_| SLOW_SEGMENT_BYTES);
        for part in [&bytes[..split], &bytes[split..]] {
            for segment in part.chunks(segment_bytes) {
                self.transmit(id, Segment::Data(segment.to_vec()));
            }
        }
        Ok(bytes.len())
    }

    /// Returns up to `limit` bytes, and none at the end of the stream.
    pub fn receive(&mut self, id: usize, limit: usize, is_peek: bool) -> Result<Vec<u8>> {
        let socket = self.socket(id);
        if socket.received.is_empty() {
            return match socket.error.take() {
                None if socket.is_read_closed => Ok(Vec::new()),
                error => Err(error.unwrap_or(libc::EAGAIN)),
            };
        }
        let bytes = socket.received[..limit.min(socket.received.len())].to_vec();
        if !is_peek {
            socket.received.drain(..bytes.len());
            let peer = socket.peer.expect("data has a sender");
            if self.socket(peer).unread == self.network.window {
                self.notify(peer, WRITABLE);
            }
            self.socket(peer).unread -= bytes.len();
        }
        Ok(bytes)
    }

    pub fn shutdown(&mut self, id: usize, how: i32) {
        let socket = self.socket(id);
        if socket.state == State::Connecting {
            return self.abort(id);
        }
        socket.is_read_closed |= how != libc::SHUT_WR;
        if how != libc::SHUT_RD
            && !std::mem::replace(&mut socket.is_write_closed, true)
            && socket.peer.is_some()
        {
            self.transmit(id, Segment::Fin);
        }
        self.notify(id, FAILED);
    }

    pub fn close_socket(&mut self, id: usize) {
        let socket = self.socket(id);
        if socket.state == State::Listening {
            let (local, backlog) = (socket.local, std::mem::take(&mut socket.backlog));
            self.network.listeners.remove(&local);
            backlog.into_iter().for_each(|it| self.abort(it));
        } else if socket.received.is_empty() {
            self.shutdown(id, libc::SHUT_RDWR);
        } else {
            self.abort(id);
        }
        self.socket(id).state = State::Closed;
    }

    /// Resets a connection, and discards what this end has in flight.
    fn abort(&mut self, id: usize) {
        self.fail(id, libc::ECONNRESET);
        self.transmit(id, Segment::Reset);
    }

    fn fail(&mut self, id: usize, error: i32) {
        let socket = self.socket(id);
        socket.in_flight.clear();
        socket.state = State::Closed;
        socket.error = Some(error);
        (socket.is_read_closed, socket.is_write_closed) = (true, true);
        self.notify(id, FAILED);
    }

    fn slow_link_of(&mut self, id: usize) -> Option<SlowLink> {
        let hosts = (self.socket(id).local.0, self.socket(id).remote.0);
        (self.network.slow_link).filter(|link| (link.from, link.to) == hosts)
    }

    fn transmit(&mut self, id: usize, segment: Segment) {
        let mut departure = self.now.max(self.socket(id).busy_until);
        if let (Segment::Data(bytes), Some(link)) = (&segment, self.slow_link_of(id)) {
            departure += bytes.len() as u64 * SECOND / link.bytes_per_second;
            self.socket(id).busy_until = departure;
        }
        let limit = self.network.latency * if self.random.one_in(50) { 10 } else { 1 };
        let arrival = departure + self.random.range(limit / 8..limit);
        self.socket(id).in_flight.push_back((arrival, segment));
        self.schedule(arrival, Event::Deliver { socket: id });
    }

    /// Delivers the segments of a socket that are due.
    pub(crate) fn deliver(&mut self, id: usize) {
        let (now, from, to) = (self.now, self.socket(id).local.0, self.socket(id).remote.0);
        if self.hosts[to].is_powered_off || self.network.blocked.contains(&(from, to)) {
            if !self.network.stalled.contains(&id) {
                self.network.stalled.push(id);
            }
            return;
        }
        while self
            .socket(id)
            .in_flight
            .front()
            .is_some_and(|it| it.0 <= now)
        {
            let (_, segment) = self.socket(id).in_flight.pop_front().expect("just seen");
            match (segment, self.socket(id).peer) {
                (Segment::Syn, _) => self.on_syn(id),
                (segment, Some(peer)) => self.on_segment(peer, segment),
                (_, None) => {}
            }
        }
    }

    fn on_syn(&mut self, client: usize) {
        let (remote, local) = (self.socket(client).local, self.socket(client).remote);
        let id = self.create_socket(local.0);
        self.socket(client).peer = Some(id);
        *self.socket(id) = Socket {
            state: State::Established,
            local,
            remote,
            peer: Some(client),
            ..Socket::default()
        };
        let Some(&listener) = self.network.listeners.get(&local) else {
            return self.abort(id);
        };
        self.transmit(id, Segment::SynAck);
        self.socket(listener).backlog.push_back(id);
        self.notify(listener, READABLE);
    }

    fn on_segment(&mut self, id: usize, segment: Segment) {
        let socket = self.socket(id);
        match (socket.state, segment) {
            (State::Closed, Segment::Reset | Segment::Fin) => {}
            (State::Closed, _) => self.transmit(id, Segment::Reset),
            (State::Connecting, Segment::Reset) => self.fail(id, libc::ECONNREFUSED),
            (_, Segment::Reset) => self.fail(id, libc::ECONNRESET),
            (_, Segment::Syn | Segment::SynAck) => {
                socket.state = State::Established;
                self.notify(id, WRITABLE);
            }
            (_, Segment::Data(bytes)) => {
                socket.received.extend(bytes);
                self.notify(id, READABLE);
            }
            (_, Segment::Fin) => {
                socket.is_read_closed = true;
                self.notify(id, END_OF_STREAM);
            }
        }
    }

    /// Retries the segments that were held back. Each connection has its own retransmission timer.
    pub fn retransmit(&mut self) {
        for socket in std::mem::take(&mut self.network.stalled) {
            let at = self.now + self.random.range(0..200 * MS);
            if let Some(first) = self.socket(socket).in_flight.front_mut() {
                first.0 = at;
            }
            self.schedule(at, Event::Deliver { socket });
        }
    }

    fn sockets_of(&self, host: usize) -> Vec<usize> {
        let is_local =
            |id: &usize| matches!(&self.objects[*id].kind, Kind::Socket(it) if it.local.0 == host);
        (0..self.objects.len()).filter(is_local).collect()
    }

    /// Resets about half of a host's connections to other servers.
    pub fn break_connections(&mut self, host: usize) {
        for id in self.sockets_of(host) {
            let socket = self.socket(id);
            if socket.state == State::Established
                && socket.remote.0 != DRIVER
                && self.random.one_in(2)
            {
                self.abort(id);
            }
        }
    }

    /// Silences a host whose process has just ended. Peers learn of that only when they send to it after its next boot.
    pub fn power_off(&mut self, host: usize) {
        self.hosts[host].is_powered_off = true;
        for id in self.sockets_of(host) {
            self.socket(id).in_flight.clear();
        }
    }
}
