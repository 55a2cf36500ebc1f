//! A simulated client: sends its pipelines in pieces, reads at its own pace, and may disconnect at any byte.

use std::collections::VecDeque;
use std::os::fd::RawFd;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_sockets::Socket;
use slotwise_foundation::resp::request::write_parts;
use slotwise_shard::mesh::message::{Accepted, CoreMessage};

use super::history::History;
use super::server::Server;
use super::workload::Op;
use super::{Verdict, one_in, pick};

/// A reply in RESP2 or RESP3.
#[derive(Clone, PartialEq)]
pub(super) enum Value {
    Null,
    Integer(i64),
    Text(Vec<u8>),
    Error(String),
    Array(Vec<Value>),
    Push(Vec<Value>),
}

impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Value::Null => write!(f, "null"),
            Value::Integer(number) => write!(f, "{number}"),
            Value::Text(text) => {
                let end = &text[text.len().saturating_sub(24)..];
                write!(f, "({} bytes) {}", text.len(), end.escape_ascii())
            }
            Value::Error(error) => write!(f, "-{error}"),
            Value::Array(items) | Value::Push(items) => items.fmt(f),
        }
    }
}

/// Parses a value from the start of `bytes`. `None` while it is incomplete.
fn parse(bytes: &mut &[u8]) -> Option<Value> {
    let line = bytes.split_off(..memchr::memchr(b'\n', bytes)? + 1)?;
    let text = &line[1..line.len() - 2];
    let number =
        || parse_i64(text).unwrap_or_else(|| panic!("malformed reply {}", line.escape_ascii()));
    let mut items = |count: i64| (0..count).map(|_| parse(bytes)).collect::<Option<_>>();
    Some(match line[0] {
        b'_' => Value::Null,
        b'$' | b'*' if text == b"-1" => Value::Null,
        b'+' => Value::Text(text.to_vec()),
        b'-' => Value::Error(String::from_utf8_lossy(text).into_owned()),
        b':' => Value::Integer(number()),
        b'*' => Value::Array(items(number())?),
        b'%' => Value::Array(items(2 * number())?),
        b'>' => Value::Push(items(number())?),
        b'$' => {
            Value::Text(bytes.split_off(..number() as usize + 2)?[..number() as usize].to_vec())
        }
        _ => panic!("malformed reply {}", line.escape_ascii()),
    })
}

fn encode(pipeline: &[Op]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for request in pipeline.iter().flat_map(|op| &op.requests) {
        write_parts(&mut bytes, request.len(), request.iter().map(Vec::as_slice));
    }
    bytes
}

/// An operation that a client has begun to send.
pub(super) struct Record {
    pub op: Op,
    /// The index of its pipeline, if that has reached the server in one read and no script can have let other clients in.
    pub whole_pipeline: Option<usize>,
    /// Times in the history.
    pub sent: u64,
    pub answered: Option<u64>,
    pub replies: Vec<Value>,
}

/// A push that a client has received.
#[derive(Debug)]
pub(super) struct Push {
    pub items: Vec<Value>,
    /// Number of records that were answered before it.
    pub answered: usize,
    /// Number of records of which it follows at least one reply.
    pub begun: usize,
    /// The time in the history at which it was in the socket.
    pub arrived: u64,
}

impl Push {
    /// The channel and the payload, unless it is an invalidation.
    pub fn message(&self) -> Option<(&[u8], &[u8])> {
        match &self.items[..] {
            [_, .., Value::Text(channel), Value::Text(payload)] => Some((channel, payload)),
            _ => None,
        }
    }
}

/// See the module documentation.
pub(super) struct Client {
    fd: RawFd,
    pipelines: VecDeque<Vec<Op>>,
    unsent: VecDeque<u8>,
    received: Vec<u8>,
    /// Most bytes that it writes and reads at once.
    write_max: usize,
    read_max: usize,
    /// It disconnects after writing this many more bytes.
    bytes_left: usize,
    is_closed: bool,
    /// Number of records that are answered.
    answered: usize,
    pub records: Vec<Record>,
    pub pushes: Vec<Push>,
    /// Its socket has been full, so the server could not always send at once.
    pub was_congested: bool,
    /// Its output waits for the disk, because of `appendfsync always`.
    pub awaits_fsync: bool,
    /// The index of the first record of the current pipeline and the time at which it was sent, if it has a script.
    scripted: Option<(usize, u64)>,
    /// Number of bytes that it has parsed.
    parsed: usize,
    /// For the bytes that it has not parsed: how many had arrived in total, and when.
    arrivals: VecDeque<(usize, u64)>,
}

impl Client {
    pub fn connect(
        server: &Server,
        id: usize,
        core: usize,
        pipelines: Vec<Vec<Op>>,
        is_reliable: bool,
        random: &mut Random,
    ) -> Self {
        let bytes: usize = pipelines.iter().map(|it| encode(it).len()).sum();
        // Small pieces of large values would take too long.
        let piece = (bytes / 150).max(7);
        let write_max = pick(random, &[piece, usize::MAX, usize::MAX]);
        let socket = Socket {
            capacity: pick(random, &[2048, 65536]),
            segment: if write_max == piece {
                pick(random, &[piece / 2, 16384])
            } else {
                16384
            },
            ..Socket::default()
        };
        Client {
            write_max,
            read_max: pick(random, &[1000, usize::MAX, usize::MAX]),
            bytes_left: match is_reliable {
                true => usize::MAX,
                false if one_in(random, 3) => bytes, // right behind its last request
                false => random.below(bytes as u64) as usize,
            },
            ..Client::new(server, id, core, pipelines, socket)
        }
    }

    /// Connects a client that writes whole pipelines and reads at once.
    pub fn steady(server: &Server, id: usize, core: usize, pipelines: Vec<Vec<Op>>) -> Self {
        let socket = Socket {
            capacity: 1 << 20,
            segment: 65536,
            ..Socket::default()
        };
        Client::new(server, id, core, pipelines, socket)
    }

    /// Connects a client that writes the first `bytes` of a pipeline, and never reads.
    pub fn stalled(server: &Server, id: usize, core: usize, pipeline: &[Op], bytes: usize) -> Self {
        let socket = Socket {
            requests: encode(pipeline).into_iter().take(bytes).collect(),
            capacity: 2048,
            segment: 16384,
            ..Socket::default()
        };
        Client {
            read_max: 0,
            ..Client::new(server, id, core, Vec::new(), socket)
        }
    }

    fn new(
        server: &Server,
        id: usize,
        core: usize,
        pipelines: Vec<Vec<Op>>,
        mut socket: Socket,
    ) -> Self {
        socket.replies.reserve(socket.capacity); // here, so that it does not count as the memory of a core
        let fd = server.world.state().sockets.add(socket);
        server.links.core(core).connections.fetch_add(1, Relaxed);
        let accepted = Accepted {
            fd,
            client: id as u64 + 1,
            peer: format!("127.0.0.1:{id}"),
            local: "127.0.0.1:6379".to_owned(),
            unix: false,
            tls: None,
        };
        server.mail(core, CoreMessage::Accept(accepted));
        Client {
            fd,
            pipelines: pipelines.into(),
            unsent: VecDeque::new(),
            received: Vec::new(),
            write_max: usize::MAX,
            read_max: usize::MAX,
            bytes_left: usize::MAX,
            is_closed: false,
            answered: 0,
            records: Vec::new(),
            pushes: Vec::new(),
            was_congested: false,
            awaits_fsync: server.syncs_always(),
            scripted: None,
            parsed: 0,
            arrivals: VecDeque::new(),
        }
    }

    /// Queues another pipeline.
    pub fn send(&mut self, pipeline: Vec<Op>) {
        self.pipelines.push_back(pipeline);
    }

    /// Removes the records that are answered.
    pub fn take_answered(&mut self) -> Vec<Record> {
        let answered = std::mem::take(&mut self.answered);
        self.records.drain(..answered).collect()
    }

    /// The oldest operation without a reply.
    pub fn waits_for(&self) -> Option<&Op> {
        let record = self
            .records
            .get(self.answered)
            .filter(|_| !self.is_closed)?;
        Some(&record.op)
    }

    /// Whether it has something left to send or to receive.
    pub fn is_waiting(&self) -> bool {
        self.waits_for().is_some() || !self.is_closed && !self.pipelines.is_empty()
    }

    /// Whether it has stayed connected.
    pub fn is_connected(&self) -> bool {
        !self.is_closed
    }

    pub fn close(&mut self, server: &Server) {
        self.disconnect(server, true);
    }

    fn disconnect(&mut self, server: &Server, resets: bool) {
        if !std::mem::replace(&mut self.is_closed, true) {
            let mut state = server.world.state();
            let socket = state.sockets.get(self.fd);
            (socket.has_ended, socket.is_reset) = (true, resets);
            socket.actor.inspect(|actor| state.wake(*actor));
        }
    }

    /// Notes the time of the bytes that the server has sent since the last call. It precedes each call of `act`.
    pub fn note_arrivals(&mut self, server: &Server, history: &mut History) {
        let mut state = server.world.state();
        let socket = state.sockets.get(self.fd);
        self.was_congested |= socket.replies.len() == socket.capacity;
        let total = self.parsed + self.received.len() + socket.replies.len();
        if total > self.arrivals.back().map_or(self.parsed, |it| it.0) {
            self.arrivals.push_back((total, history.now()));
        }
    }

    /// Sends or reads a little. Returns whether it had something to do.
    pub fn act(
        &mut self,
        server: &Server,
        history: &mut History,
        random: &mut Random,
    ) -> Verdict<bool> {
        if self.bytes_left == 0 && !self.is_closed && one_in(random, 4) {
            self.disconnect(server, !one_in(random, 3));
            return Ok(true);
        }
        if self.waits_for().is_none()
            && !self.is_closed
            && let Some(pipeline) = self.pipelines.pop_front()
        {
            self.begin(pipeline, history, server.world.state().now_ns);
        }
        let mut state = server.world.state();
        // Other clients may run after a script of a millisecond, and before one that restarts because a snapshot scans its shard.
        let may_yield = |(_, sent_ns): &mut (usize, u64)| {
            state.now_ns >= *sent_ns + 1_000_000 || server.disk.is_rewriting()
        };
        if self.waits_for().is_some()
            && let Some((first, _)) = self.scripted.take_if(may_yield)
        {
            let records = self.records.iter_mut().skip(first);
            records.for_each(|record| record.whole_pipeline = None);
        }
        let socket = state.sockets.get(self.fd);
        if socket.is_shut_down && !self.is_closed && server.may_close_clients() {
            drop(state);
            self.disconnect(server, true);
            return Ok(true);
        }
        if socket.is_shut_down && !self.is_closed {
            return Err(format!(
                "the server has closed a client that waits for {:?}",
                self.waits_for()
            ));
        }
        let written = self.unsent.len().min(self.write_max).min(self.bytes_left);
        socket.requests.extend(self.unsent.drain(..written));
        self.bytes_left -= written;
        let read = socket.replies.len().min(self.read_max);
        self.received.extend(socket.replies.drain(..read));
        if written + read > 0 {
            socket.actor.inspect(|actor| state.wake(*actor));
        }
        drop(state);
        if read > 0 && !self.is_closed {
            self.take_replies(history)?;
        }
        Ok(written + read > 0 || self.bytes_left == 0 && !self.is_closed)
    }

    fn begin(&mut self, pipeline: Vec<Op>, history: &mut History, now_ns: u64) {
        let bytes = encode(&pipeline);
        let count: usize = pipeline.iter().map(|op| op.requests.len()).sum();
        let is_whole = self.write_max == usize::MAX && bytes.len() < 16384 && count <= 32;
        let (sent, index) = (history.now(), self.records.len());
        let mut requests = pipeline.iter().flat_map(|op| &op.requests);
        let has_script = requests.any(|request| matches!(&request[0][..], b"EVAL" | b"FCALL"));
        self.scripted = has_script.then_some((index, now_ns));
        self.records.extend(pipeline.into_iter().map(|op| Record {
            op,
            whole_pipeline: is_whole.then_some(index),
            sent,
            answered: None,
            replies: Vec::new(),
        }));
        self.unsent.extend(bytes);
    }

    fn take_replies(&mut self, history: &mut History) -> Verdict {
        let (mut rest, mut used) = (&self.received[..], 0);
        while let Some(value) = parse(&mut rest) {
            used = self.received.len() - rest.len();
            while self.arrivals[0].0 < self.parsed + used {
                self.arrivals.pop_front();
            }
            let confirms =
                |kind: &Value| matches!(kind, Value::Text(it) if it.ends_with(b"subscribe"));
            let value = match value {
                Value::Push(items) if !confirms(&items[0]) => {
                    let next = self.records.get(self.answered);
                    self.pushes.push(Push {
                        items,
                        answered: self.answered,
                        begun: self.answered
                            + usize::from(next.is_some_and(|it| !it.replies.is_empty())),
                        arrived: self.arrivals[0].1,
                    });
                    continue;
                }
                value => value,
            };
            let Some(record) = self.records.get_mut(self.answered) else {
                return Err(format!("{value:?} answers no request"));
            };
            record.replies.push(value);
            if record.replies.len() == record.op.requests.len() - record.op.unanswered {
                record.answered = Some(history.now());
                self.answered += 1;
            }
        }
        self.received.drain(..used);
        self.parsed += used;
        Ok(())
    }
}
