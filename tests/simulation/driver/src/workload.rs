//! The clients: their commands, how they find a key's node, and what they record.

use std::cell::Cell;
use std::collections::BTreeMap;

use kernel::random::Random;
use kernel::{MS, NEVER, Time};

use crate::checker::{Operation, Outcome, Token};
use crate::connection::{Connection, Reply};
use crate::executor::{now, random, until};
use crate::group;
use crate::setup::Mode;
use crate::world::{World, note};

/// Hash tags with their slots. The first two start in the first group, on different shards, and are the first that `reshard` moves.
pub const TAGS: [(&str, usize); 3] = [("t10790", 0), ("t3034", 1), ("d", 11298)];
pub const KINDS: [Kind; 5] = [
    Kind::Register,
    Kind::Counter,
    Kind::List,
    Kind::String,
    Kind::Compound,
];

const TOKEN_DIGITS: usize = 6;

/// Errors that mean that a command was not executed. Any other fails the run.
const REFUSALS: &[&str] = &[
    "MOVED",
    "ASK",
    "TRYAGAIN",
    "CLUSTERDOWN",
    "LOADING",
    "READONLY",
    "MASTERDOWN",
    "NOREPLICAS",
    "MISCONF",
    "OOM",
    "EXECABORT",
];

const SCRIPT: &str = "return{redis.call('RPUSH',KEYS[1],ARGV[1]),redis.call('APPEND',KEYS[2],ARGV[1]),redis.call('INCR',KEYS[3])}";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Register,
    Counter,
    List,
    String,
    /// A list, a string and a counter, which transactions and scripts change together.
    Compound,
}

const COMPOUND: [Kind; 3] = [Kind::List, Kind::String, Kind::Counter];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Key {
    pub tag: usize,
    pub kind: Kind,
}

impl Kind {
    /// The commands that write a token or read, one per line.
    fn commands(self, prefix: &str, write: Option<Token>) -> String {
        let key = format!("{prefix}{self:?}");
        match (self, write.map(|token| format!("{token:0TOKEN_DIGITS$}"))) {
            (Kind::Register, Some(token)) => format!("SET {key} {token}\n"),
            (Kind::Counter, Some(_)) => format!("INCR {key}\n"),
            (Kind::List, Some(token)) => format!("RPUSH {key} {token}\n"),
            (Kind::String, Some(token)) => format!("APPEND {key} {token}\n"),
            (Kind::Compound, Some(token)) if random(|it| it.one_in(3)) => {
                format!("EVAL {SCRIPT} 3 {key}List {key}String {key}Counter {token}\n")
            }
            (Kind::Compound, _) => format!(
                "MULTI\n{}EXEC\n",
                COMPOUND.map(|it| it.commands(&key, write)).concat()
            ),
            (Kind::List, None) => format!("LRANGE {key} 0 -1\n"),
            (_, None) => format!("GET {key}\n"),
        }
    }

    /// Returns `None` for a reply that these commands cannot have.
    fn outcome(self, write: Option<Token>, reply: &Reply) -> Option<Outcome> {
        Some(match (self, write, reply) {
            (.., Reply::Error(error)) if REFUSALS.contains(&error.split(' ').next()?) => {
                Outcome::Refused(error.clone())
            }
            (Kind::Register, Some(_), Reply::Text(_)) | (Kind::Register, None, Reply::Null) => {
                Outcome::Value(write)
            }
            (Kind::Register, None, Reply::Text(text)) => Outcome::Value(Some(text.parse().ok()?)),
            (Kind::Counter | Kind::List, Some(_), Reply::Integer(count)) => {
                Outcome::Count(*count as usize)
            }
            (Kind::Counter, None, Reply::Null) => Outcome::Count(0),
            (Kind::Counter, None, Reply::Text(text)) => Outcome::Count(text.parse().ok()?),
            (Kind::List, None, Reply::Array(items)) => Outcome::Sequence(
                items
                    .iter()
                    .map(|it| it.text().parse().ok())
                    .collect::<Option<_>>()?,
            ),
            (Kind::String, Some(_), Reply::Integer(length)) => {
                Outcome::Count(*length as usize / TOKEN_DIGITS)
            }
            (Kind::String, None, Reply::Null | Reply::Text(_)) => {
                let chunks = reply.text().as_bytes().chunks(TOKEN_DIGITS);
                Outcome::Sequence(
                    chunks
                        .map(|it| str::from_utf8(it).ok()?.parse().ok())
                        .collect::<Option<_>>()?,
                )
            }
            (Kind::Compound, _, Reply::Array(items)) => {
                let part = |index: usize| COMPOUND[index].outcome(write, items.get(index)?);
                let (list, string, counter) = (part(0)?, part(1)?, part(2)?);
                let length = match &list {
                    Outcome::Sequence(tokens) => Outcome::Count(tokens.len()),
                    other => other.clone(),
                };
                if list == string && length == counter {
                    list
                } else {
                    Outcome::Torn(format!("{list:?}, {string:?}, {counter:?}"))
                }
            }
            _ => return None,
        })
    }
}

/// A write that only the comparison of digests checks. These fill the backlog, and have effects that differ from the command.
fn unrecorded_write(random: &mut Random, prefix: &str) -> String {
    let n = random.index(8);
    match random.index(7) {
        0 => format!("SET {prefix}volatile{n} {n} PX 100\n"),
        1 => format!("SADD {prefix}set {n} a{n} b{n}\n"),
        2 => format!("SPOP {prefix}set\n"),
        3 => format!("HINCRBYFLOAT {prefix}hash {n} 0.1\n"),
        4 => format!("XADD {prefix}stream MAXLEN 5 * field {n}\n"),
        5 => format!("DEL {prefix}large{n}\n"),
        _ => format!(
            "SET {prefix}large{n} {}\n",
            random.bits().to_string().repeat(random.index(400))
        ),
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum Role {
    Writer,
    /// Never waits behind its own writes, so it finds stale reads on a deposed primary.
    Reader,
    ReplicaReader,
}

pub struct Client<'a> {
    world: &'a World,
    role: Role,
    connections: BTreeMap<usize, Connection>,
    /// The host that is believed to serve each tag.
    routes: [usize; TAGS.len()],
    has_long_writes: bool,
    /// Unchecked commands that begin each pipeline, one per line.
    prelude: Option<&'a str>,
}

impl<'a> Client<'a> {
    pub fn new(world: &'a World, role: Role) -> Self {
        Client {
            world,
            role,
            connections: BTreeMap::new(),
            routes: [1; TAGS.len()],
            has_long_writes: false,
            prelude: None,
        }
    }

    /// A writer that begins each pipeline with a long command, and tries `host` first.
    pub fn with_long_writes(world: &'a World, host: usize) -> Self {
        Client {
            routes: [host; TAGS.len()],
            has_long_writes: true,
            ..Client::new(world, Role::Writer)
        }
    }

    /// A writer that begins each pipeline with these commands, and tries `host` first.
    pub fn with_prelude(world: &'a World, host: usize, prelude: &'a str) -> Self {
        Client {
            routes: [host; TAGS.len()],
            prelude: Some(prelude),
            ..Client::new(world, Role::Writer)
        }
    }

    /// Sends random pipelines until `is_done` is set.
    pub async fn run(&mut self, is_done: &Cell<bool>) {
        while !is_done.get() {
            let access =
                |it: &mut Random| (it.pick(&KINDS), self.role == Role::Writer && !it.one_in(4));
            let length = random(|it| it.pick(&[1, 1, 2, 3, 6]));
            let accesses: Vec<_> = match self.role {
                Role::Reader => KINDS.map(|kind| (kind, false)).into(),
                _ => (0..length).map(|_| random(access)).collect(),
            };
            self.request(random(|it| it.index(TAGS.len())), &accesses)
                .await;

            let burst_end = self.world.burst_end.get();
            let pause = if now() < burst_end { 4 * MS } else { 200 * MS };
            let is_interrupted = || is_done.get() || self.world.burst_end.get() != burst_end;
            until(now() + random(|it| it.range(0..pause)), || {
                is_interrupted().then_some(())
            })
            .await;
        }
    }

    /// Sends one pipeline, and follows a redirection. Each access is a key and whether to write it. Returns the last outcome.
    pub async fn request(&mut self, tag: usize, accesses: &[(Kind, bool)]) -> Outcome {
        let needs_primary = self.world.setup.is_group && self.role != Role::ReplicaReader;
        if needs_primary && !self.find_primary(tag).await {
            return Outcome::Unknown;
        }
        let outcome = match self.role {
            Role::ReplicaReader => {
                return self
                    .exchange(self.world.random_host(), "READONLY\n", tag, accesses)
                    .await;
            }
            _ => self.exchange(self.route(tag), "", tag, accesses).await,
        };
        let Outcome::Refused(error) = &outcome else {
            return outcome;
        };
        let target = || error.rsplit(['.', ':']).nth(1)?.parse().ok();
        match (error.split(' ').next(), target()) {
            (Some("ASK"), Some(host)) => {
                self.exchange(host, "ASKING\n", tag, &accesses[accesses.len() - 1..])
                    .await
            }
            (Some("MOVED"), Some(host)) => {
                self.routes[tag] = host;
                self.exchange(host, "", tag, accesses).await
            }
            _ => {
                self.routes[tag] = self.world.random_host();
                outcome
            }
        }
    }

    /// Makes sure that the route has an open connection, which has found a primary. A group's replicas do not redirect reads.
    async fn find_primary(&mut self, tag: usize) -> bool {
        let idle = self.connections.get(&self.routes[tag]);
        if idle.is_none_or(Connection::is_closed) {
            let Some((host, connection)) = group::discover(self.world).await else {
                return false;
            };
            self.routes[tag] = host;
            self.connections.insert(host, connection);
        }
        !self.connections[&self.routes[tag]].is_closed()
    }

    fn route(&self, tag: usize) -> usize {
        match self.world.setup.mode {
            Mode::Standalone => crate::operator::standalone_primary(self.world),
            _ => self.routes[tag],
        }
    }

    async fn exchange(
        &mut self,
        host: usize,
        preamble: &str,
        tag: usize,
        accesses: &[(Kind, bool)],
    ) -> Outcome {
        let deadline = now() + random(|it| it.pick(&[200 * MS, 600 * MS, 2500 * MS]));
        let outcome = self
            .try_exchange(host, preamble, tag, accesses, deadline)
            .await;
        outcome.unwrap_or_else(|| {
            self.routes[tag] = self.world.random_host();
            Outcome::Unknown
        })
    }

    async fn try_exchange(
        &mut self,
        host: usize,
        preamble: &str,
        tag: usize,
        accesses: &[(Kind, bool)],
        deadline: Time,
    ) -> Option<Outcome> {
        let world = self.world;
        if self.role == Role::Writer && world.machine(host).has_only_readers.get() {
            return None;
        }
        let idle = self.connections.remove(&host).filter(|it| !it.is_closed());
        let mut connection = idle.unwrap_or_else(|| Connection::open(host));
        connection.established(deadline).await?;

        // Without a hash tag, transactions span shards.
        let is_standalone = world.setup.mode == Mode::Standalone || world.setup.is_group;
        let prefix = if is_standalone {
            TAGS[tag].0.to_owned()
        } else {
            format!("{{{}}}", TAGS[tag].0)
        };
        let mut commands = vec![preamble.to_owned()];
        if preamble.is_empty() && self.has_long_writes {
            commands[0] = crate::waits::long_write(&prefix);
        } else if let ("", Some(prelude)) = (preamble, self.prelude) {
            commands[0] = prelude.to_owned();
        } else if preamble.is_empty() && self.role == Role::Writer && random(|it| it.one_in(2)) {
            commands[0] = random(|it| unrecorded_write(it, &prefix));
        }
        let pipeline = world.history.borrow().len();
        for (token, &(kind, is_write)) in (pipeline..).zip(accesses) {
            commands.push(kind.commands(&prefix, is_write.then_some(token)));
            world.history.borrow_mut().push(Operation {
                token,
                key: Key { tag, kind },
                is_write,
                allows_stale: self.role == Role::ReplicaReader,
                host,
                pipeline,
                start: now(),
                end: NEVER,
                outcome: Outcome::Unknown,
            });
        }
        if world.setup.is_group {
            group::widen(&mut commands, tag, self.role == Role::Writer);
        }
        connection.send(&commands.concat(), deadline).await?;
        connection
            .receive(commands[0].lines().count(), deadline)
            .await?;
        for (token, lines) in (pipeline..).zip(&commands[1..]) {
            self.record(
                token,
                &connection.receive(lines.lines().count(), deadline).await?,
            );
        }
        self.connections.insert(host, connection);
        Some(
            world.history.borrow()[pipeline + accesses.len() - 1]
                .outcome
                .clone(),
        )
    }

    fn record(&self, token: Token, replies: &[Reply]) {
        let world = self.world;
        let operation = &mut world.history.borrow_mut()[token];
        let is_error = |it: &&Reply| matches!(it, Reply::Error(_));
        // An aborted transaction's first error has the redirection.
        let last = &replies[replies.len() - 1];
        let reply = replies
            .iter()
            .find(is_error)
            .filter(|_| is_error(&last))
            .unwrap_or(last);
        let outcome = operation
            .key
            .kind
            .outcome(operation.is_write.then_some(token), reply);
        operation.end = now();
        operation.outcome = outcome
            .unwrap_or_else(|| world.fail(&format!("unexpected reply {replies:?} to {operation}")));
        // A standalone replica serves reads without READONLY.
        let machine = world.machine(operation.host);
        operation.allows_stale |= machine.upstream.get().is_some()
            || machine.is_being_promoted.get() && !operation.is_write;
        if world.is_verbose {
            note(operation.to_string());
        }
    }
}
