//! Machines with Sentinels and servers, and the network between them.
//!
//! A connection delivers in order, each message after a delay of its own. In a split network a connection hangs until
//! the split ends or one side closes it. A Sentinel that crashes starts again with the file as it was last written.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::net::IpAddr;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::words;
use slotwise_foundation::resp::Reply;
use slotwise_foundation::resp::request::{Caller, OwnedArgs};
use slotwise_foundation::resp::value::Value;

use super::super::own::{Action, Surroundings, Turn};
use super::super::settings::rewrite;
use super::super::state::Sentinel;
use super::super::watch::HELLO_CHANNEL;
use super::checks::Checks;
use super::server::{Server, info, words_of};

/// When the world begins, Unix milliseconds.
const START_MS: i64 = 1_700_000_000_000;
/// How often a message that a split holds back is tried again.
const RETRY_MS: i64 = 100;
/// How often replicas take over what their primary has.
const COPY_MS: i64 = 100;

struct NoNames;

impl Surroundings for NoNames {
    fn refresh(&mut self, _: &str) -> bool {
        true
    }

    fn known(&self, _: &str) -> Option<IpAddr> {
        None
    }

    fn mark(&self) -> u64 {
        0
    }

    fn renew(&mut self, _: &str, _: u64) -> bool {
        true
    }

    fn has_left(&self, _: &str, _: IpAddr) -> bool {
        false
    }

    fn is_executable(&self, _: &str) -> bool {
        false
    }
}

/// A machine with a Sentinel.
pub(super) struct Watcher {
    pub(super) ip: String,
    /// `None` while it is down.
    pub(super) sentinel: Option<Sentinel>,
    start: u32,
    file: Vec<u8>,
    /// Ahead of the world's clock.
    pub(super) clock_ms: i64,
    pub(super) side: u8,
}

/// The other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Server(usize),
    Watcher(usize),
}

/// A connection that a Sentinel has made.
struct Connection {
    /// The Sentinel, and the number that it gave the connection.
    from: usize,
    number: u64,
    to: End,
    /// The start of the other end that it was made to; `None` until it is made.
    to_start: Option<u32>,
    listens: bool,
    requests: VecDeque<Vec<u8>>,
    replies: VecDeque<Value>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Tick { watcher: usize, start: u32 },
    Connect(u64),
    Request(u64),
    Reply(u64),
    Copy,
}

/// All machines and the network.
pub(super) struct World {
    pub(super) watchers: Vec<Watcher>,
    pub(super) servers: Vec<Server>,
    pub(super) random: Random,
    pub(super) checks: Checks,
    pub(super) now_ms: i64,
    /// One save in this many ends in a crash, before or after it; 0 for none.
    pub(super) crash_one_in: u64,
    connections: BTreeMap<u64, Connection>,
    last_connection: u64,
    events: BinaryHeap<Reverse<(i64, u64, Event)>>,
    number: u64,
    log: bool,
}

impl World {
    /// `watchers` Sentinels that watch `primaries` primaries with two replicas each: `p0`, whose servers are 0, 1 and
    /// 2, and so on.
    pub(super) fn new(seed: u64, watchers: usize, primaries: usize, quorum: usize) -> World {
        let mut world = World {
            watchers: Vec::new(),
            servers: Vec::new(),
            random: Random::new(seed),
            checks: Checks::default(),
            now_ms: 0,
            crash_one_in: 0,
            connections: BTreeMap::new(),
            last_connection: 0,
            events: BinaryHeap::new(),
            number: 0,
            log: std::env::var_os("SLOTWISE_SIM_LOG").is_some(),
        };
        let mut file = String::new();
        for primary in 0..primaries {
            for at in 0..3 {
                let follows = (at > 0).then_some(primary * 3);
                let ip = format!("10.0.{primary}.{}", at + 1);
                world.servers.push(Server::new(ip, follows));
            }
            let name = format!("p{primary}");
            file += &format!("sentinel monitor {name} 10.0.{primary}.1 6379 {quorum}\n");
            file += &format!("sentinel down-after-milliseconds {name} 1000\n");
            file += &format!("sentinel failover-timeout {name} 5000\n");
        }
        for at in 0..watchers {
            let clock_ms = world.random.below(400) as i64 - 200;
            world.watchers.push(Watcher {
                ip: format!("10.1.0.{}", at + 1),
                sentinel: None,
                start: 0,
                file: file.clone().into_bytes(),
                clock_ms,
                side: 0,
            });
            world.start_watcher(at);
        }
        world.after(COPY_MS, Event::Copy);
        world
    }

    fn after(&mut self, ms: i64, event: Event) {
        self.number += 1;
        let entry = (self.now_ms + ms, self.number, event);
        self.events.push(Reverse(entry));
    }

    fn delay_ms(&mut self) -> i64 {
        1 + self.random.below(20) as i64
    }

    fn clock(&self, at: usize) -> i64 {
        START_MS + self.now_ms + self.watchers[at].clock_ms
    }

    /// Starts a Sentinel that is down, with the file that it has.
    pub(super) fn start_watcher(&mut self, at: usize) {
        let (now, seed) = (self.clock(at), self.random.next_u64());
        let watcher = &mut self.watchers[at];
        assert!(watcher.sentinel.is_none());
        watcher.start += 1;
        let id = format!("{:040x}", at + 1);
        let mut sentinel = Sentinel::new(id, 26379, seed, Box::new(NoNames), now);
        let lines = watcher
            .file
            .split(|byte| *byte == b'\n')
            .filter(|line| !line.is_empty());
        let lines: Vec<Vec<String>> = lines
            .map(|line| {
                let words = words::split(line).expect("it was written whole");
                let words = words.iter().skip(1);
                words
                    .map(|word| String::from_utf8_lossy(word).into_owned())
                    .collect()
            })
            .collect();
        sentinel
            .load(&lines, now)
            .expect("a Sentinel reads its file");
        sentinel.begin();
        watcher.sentinel = Some(sentinel);
        let start = watcher.start;
        self.say(at, "starts");
        self.end_turn(at);
        self.after(1, Event::Tick { watcher: at, start });
    }

    /// Crashes a Sentinel.
    pub(super) fn crash_watcher(&mut self, at: usize) {
        if self.watchers[at].sentinel.take().is_some() {
            self.say(at, "crashes");
            self.connections.retain(|_, it| it.from != at);
        }
    }

    /// Crashes a server.
    pub(super) fn crash_server(&mut self, at: usize) {
        self.servers[at].is_up = false;
        if self.log {
            eprintln!("{:>7} server {at} crashes", self.now_ms);
        }
    }

    /// Starts a server that is down, with the role that its configuration has.
    pub(super) fn start_server(&mut self, at: usize) {
        let now_ms = self.now_ms;
        let server = &mut self.servers[at];
        if !server.is_up {
            (server.is_up, server.start) = (true, server.start + 1);
            server.alone_since = server.follows.map(|_| now_ms);
        }
        if self.log {
            eprintln!("{now_ms:>7} server {at} starts");
        }
    }

    fn say(&self, at: usize, what: &str) {
        if self.log {
            eprintln!("{:>7} Sentinel {at}: {what}", self.now_ms);
        }
    }

    /// Lets `ms` pass.
    pub(super) fn run_ms(&mut self, ms: i64) {
        let end = self.now_ms + ms;
        while let Some(Reverse((at, _, _))) = self.events.peek()
            && *at <= end
        {
            let Reverse((at, _, event)) = self.events.pop().expect("it was looked at");
            self.now_ms = at;
            self.happen(event);
        }
        self.now_ms = end;
    }

    /// Lets time pass until `holds`, for `ms` at most. Returns whether it does.
    pub(super) fn run_until(&mut self, ms: i64, holds: impl Fn(&World) -> bool) -> bool {
        let end = self.now_ms + ms;
        while !holds(self) {
            if self.now_ms >= end {
                return false;
            }
            self.run_ms(100);
        }
        true
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Tick { watcher, start } => {
                let now = self.clock(watcher);
                let it = &mut self.watchers[watcher];
                let Some(sentinel) = it.sentinel.as_mut().filter(|_| it.start == start) else {
                    return;
                };
                sentinel.tick(now);
                let pause_ms = sentinel.pause_ms() as i64;
                self.after(pause_ms, event);
                self.end_turn(watcher);
            }
            Event::Copy => {
                self.copy();
                self.after(COPY_MS, event);
            }
            Event::Connect(id) => self.connect(id),
            Event::Request(id) => self.request(id),
            Event::Reply(id) => self.reply(id),
        }
    }

    /// Writes to the primaries, and copies to the replicas what they have.
    fn copy(&mut self) {
        for at in 0..self.servers.len() {
            let server = &self.servers[at];
            if !server.is_up {
                continue;
            }
            let Some(primary) = server.follows else {
                self.servers[at].offset += 1;
                self.servers[at].alone_since = None;
                continue;
            };
            let from = &self.servers[primary];
            let reached = from.is_up && from.side == server.side && from.follows != Some(at);
            let (offset, now_ms) = (from.offset, self.now_ms);
            let server = &mut self.servers[at];
            if reached {
                (server.offset, server.alone_since) = (offset, None);
            } else {
                server.alone_since = server.alone_since.or(Some(now_ms));
            }
        }
    }

    /// The number of the other end's present start, if it is up, and its part of the network.
    fn end(&self, to: End) -> (Option<u32>, u8) {
        match to {
            End::Server(at) => {
                let server = &self.servers[at];
                (server.is_up.then_some(server.start), server.side)
            }
            End::Watcher(at) => {
                let it = &self.watchers[at];
                (it.sentinel.as_ref().map(|_| it.start), it.side)
            }
        }
    }

    /// Whether a message can pass over a connection now. The connection is closed when its other end is gone. During a
    /// split `event` comes again later.
    fn passes(&mut self, id: u64, event: Event) -> bool {
        let Some(connection) = self.connections.get(&id) else {
            return false;
        };
        let (start, side) = self.end(connection.to);
        if side != self.watchers[connection.from].side {
            self.after(RETRY_MS, event);
            return false;
        }
        let is_made = connection.to_start.is_some();
        if start.is_some() && (connection.to_start == start || event == Event::Connect(id)) {
            return true;
        }
        if is_made || event == Event::Connect(id) {
            self.close(id);
        } else {
            self.after(1, event); // the connection is being made
        }
        false
    }

    fn close(&mut self, id: u64) {
        if let Some(Connection { from, number, .. }) = self.connections.remove(&id)
            && let Some(sentinel) = &mut self.watchers[from].sentinel
        {
            sentinel.closed(number);
            self.end_turn(from);
        }
    }

    fn connect(&mut self, id: u64) {
        if !self.passes(id, Event::Connect(id)) {
            return;
        }
        let (start, _) = self.end(self.connections[&id].to);
        let connection = self.connections.get_mut(&id).expect("it passes");
        connection.to_start = start;
        let (from, number) = (connection.from, connection.number);
        let watcher = &mut self.watchers[from];
        if let Some(sentinel) = &mut watcher.sentinel {
            sentinel.connected(number, &watcher.ip);
            self.end_turn(from);
        }
    }

    /// A request arrives at the other end.
    fn request(&mut self, id: u64) {
        if !self.passes(id, Event::Request(id)) {
            return;
        }
        let connection = self.connections.get_mut(&id).expect("it passes");
        let Some(request) = connection.requests.pop_front() else {
            return;
        };
        let words = words_of(&request);
        let to = connection.to;
        let reply = match to {
            End::Server(at) => {
                if words[0].eq_ignore_ascii_case(b"SUBSCRIBE") {
                    connection.listens = true;
                }
                self.server_answers(at, &words)
            }
            End::Watcher(at) => self.watcher_answers(at, &words),
        };
        if let Some(reply) = reply {
            self.send_back(id, reply);
        }
    }

    fn send_back(&mut self, id: u64, reply: Value) {
        if let Some(connection) = self.connections.get_mut(&id) {
            connection.replies.push_back(reply);
            let delay_ms = self.delay_ms();
            self.after(delay_ms, Event::Reply(id));
        }
    }

    /// A reply arrives at the Sentinel.
    fn reply(&mut self, id: u64) {
        if !self.passes(id, Event::Reply(id)) {
            return;
        }
        let connection = self.connections.get_mut(&id).expect("it passes");
        let (from, number) = (connection.from, connection.number);
        let Some(value) = connection.replies.pop_front() else {
            return;
        };
        let now = self.clock(from);
        if let Some(sentinel) = &mut self.watchers[from].sentinel {
            sentinel.received(number, value, now);
            self.end_turn(from);
        }
    }

    fn server_answers(&mut self, at: usize, words: &[Vec<u8>]) -> Option<Value> {
        let word = |place: usize| String::from_utf8_lossy(&words[place]).to_uppercase();
        let now_ms = self.now_ms;
        let ok = Value::Status(b"OK".to_vec());
        let bulk = |text: &[u8]| Value::Bulk(Some(text.to_vec()));
        Some(match word(0).as_str() {
            "PING" => Value::Status(b"PONG".to_vec()),
            "INFO" => bulk(info(&self.servers, at, now_ms).as_bytes()),
            "SUBSCRIBE" => {
                Value::Array(vec![bulk(b"subscribe"), bulk(&words[1]), Value::Integer(1)])
            }
            "PUBLISH" => {
                assert_eq!(words[1], HELLO_CHANNEL.as_bytes());
                let heard = |it: &Connection| it.listens && it.to == End::Server(at);
                let all = self.connections.iter();
                let ids: Vec<u64> = all.filter(|(_, it)| heard(it)).map(|(id, _)| *id).collect();
                let message =
                    Value::Array(vec![bulk(b"message"), bulk(&words[1]), bulk(&words[2])]);
                for id in &ids {
                    self.send_back(*id, message.clone());
                }
                Value::Integer(ids.len() as i64)
            }
            "SLAVEOF" => {
                let ip = String::from_utf8_lossy(&words[1]).into_owned();
                let follows = self.servers.iter().position(|it| it.ip == ip);
                let server = &mut self.servers[at];
                if server.follows != follows {
                    server.follows = follows;
                    server.alone_since = follows.map(|_| now_ms);
                }
                ok
            }
            _ => ok,
        })
    }

    /// A Sentinel answers another one. `None` when it crashes while doing so.
    pub(super) fn watcher_answers(&mut self, at: usize, words: &[Vec<u8>]) -> Option<Value> {
        let now = self.clock(at);
        let sentinel = self.watchers[at].sentinel.as_mut()?;
        let request: OwnedArgs = words.iter().map(Vec::as_slice).collect();
        let args = request.args(Caller::default());
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, false);
        let outcome = match () {
            () if args.is(0, "sentinel") => sentinel.command(&args, &mut reply, now),
            () if args.is(0, "publish") => sentinel.publish(&args, &mut reply, now),
            () if args.is(0, "ping") => {
                reply.status(b"PONG");
                Ok(())
            }
            () => {
                reply.ok();
                Ok(())
            }
        };
        outcome.expect("Sentinels ask each other for what they serve");
        if !self.end_turn(at) {
            return None;
        }
        let (value, length) = Value::read(&out).expect("a reply").expect("all of it");
        assert_eq!(length, out.len());
        Some(value)
    }

    /// Carries out what a Sentinel has decided: first its file is saved, then everything else. False when it crashes
    /// while doing so.
    fn end_turn(&mut self, at: usize) -> bool {
        let Some(sentinel) = &mut self.watchers[at].sentinel else {
            return false;
        };
        let Turn { save, actions } = sentinel.end_turn();
        if save {
            let crashes = self.crash_one_in > 0 && self.random.below(self.crash_one_in) == 0;
            if crashes && self.random.below(2) == 0 {
                self.crash_watcher(at);
                return false;
            }
            let watcher = &mut self.watchers[at];
            let sentinel = watcher.sentinel.as_mut().expect("seen above");
            watcher.file = rewrite(&watcher.file, sentinel.lines());
            sentinel.saved();
            self.checks.saved(at, sentinel);
            if crashes {
                self.crash_watcher(at);
                return false;
            }
        }
        for action in actions {
            let all = self.watchers.len();
            if let Some(sentinel) = &self.watchers[at].sentinel {
                self.checks.acts(sentinel, &action, all);
            }
            self.act(at, action);
        }
        true
    }

    fn act(&mut self, from: usize, action: Action) {
        match action {
            Action::Connect {
                connection: number,
                ip,
                ..
            } => {
                let server = self.servers.iter().position(|it| it.ip == ip);
                let watcher = self.watchers.iter().position(|it| it.ip == ip);
                let to = server.map(End::Server).or(watcher.map(End::Watcher));
                let to = to.unwrap_or_else(|| panic!("nobody is at {ip}"));
                self.last_connection += 1;
                let connection = Connection {
                    from,
                    number,
                    to,
                    to_start: None,
                    listens: false,
                    requests: VecDeque::new(),
                    replies: VecDeque::new(),
                };
                self.connections.insert(self.last_connection, connection);
                let delay_ms = self.delay_ms();
                self.after(delay_ms, Event::Connect(self.last_connection));
            }
            Action::Close(number) => {
                self.connections
                    .retain(|_, it| (it.from, it.number) != (from, number));
            }
            Action::Send {
                connection,
                request,
                ..
            } => {
                let mut open = self.connections.iter_mut();
                let open = open.find(|(_, it)| (it.from, it.number) == (from, connection));
                if let Some((id, open)) = open {
                    let id = *id;
                    open.requests.push_back(request);
                    let delay_ms = self.delay_ms();
                    self.after(delay_ms, Event::Request(id));
                }
            }
            Action::Event { name, text, .. } => self.say(from, &format!("{name} {text}")),
            Action::Log(_, text) => self.say(from, &text),
            Action::Exit(_) => self.crash_watcher(from),
            Action::SetLogLevel(_)
            | Action::LogDelay(_)
            | Action::RunScript { .. }
            | Action::KillScript(_) => {}
        }
    }

    /// The place of the server to which a Sentinel sends the clients of a primary.
    pub(super) fn told(&self, at: usize, name: &str) -> Option<usize> {
        let sentinel = self.watchers[at].sentinel.as_ref()?;
        let ip = &sentinel.primaries[name].current_address().ip;
        self.servers.iter().position(|it| it.ip == *ip)
    }

    /// `None` if every Sentinel sends the clients of every primary to one working server that all its others follow;
    /// else why not.
    pub(super) fn why_not_settled(&self) -> Option<String> {
        for primary in 0..self.servers.len() / 3 {
            let name = format!("p{primary}");
            let told: Vec<Option<usize>> = (0..self.watchers.len())
                .map(|at| self.told(at, &name))
                .collect();
            let Some(to) = told[0].filter(|_| told.iter().all(|it| *it == told[0])) else {
                return Some(format!("{name}: Sentinels say {told:?}"));
            };
            for at in primary * 3..primary * 3 + 3 {
                let follows = self.servers[at].follows;
                let right = match at == to {
                    true => follows.is_none(),
                    false => follows == Some(to),
                };
                if !right || !self.servers[at].is_up {
                    return Some(format!("{name} is {to}, and {at} follows {follows:?}"));
                }
            }
        }
        None
    }
}
