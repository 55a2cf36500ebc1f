//! The operations that simulated clients send.
//!
//! Every write appends a token that is unique in the run. So the final value of a key is the order of its writes, and a read or
//! the length in a write's reply tells exactly which writes came before it (`history.rs`).

use crate::base::random::Random;
use crate::config::Config;

use super::history::Command;
use super::{one_in, pick};

pub(super) const STRINGS: [&str; 6] = ["s0", "s1", "s2", "s3", "s4", "s5"];
pub(super) const LISTS: [&str; 3] = ["l0", "l1", "l4"];
/// These keys are always set or deleted together.
pub(super) const GROUP: [&str; 5] = ["g0", "g1", "g2", "g3", "g4"];
/// Lists from which clients pop.
pub(super) const QUEUES: [&str; 3] = ["q0", "q1", "q4"];
/// Bytes of a token.
pub(super) const TOKEN: usize = 6;

/// What an element of a reply says.
#[derive(Clone, Debug)]
pub(super) enum Meaning {
    /// The length of the key after this token was appended.
    Appended(&'static str, Vec<u8>),
    /// The value of the key.
    Read(&'static str),
    /// The values of these keys.
    ReadAll(Vec<&'static str>),
    /// The values of the group.
    Group,
    /// This token was pushed to a queue.
    Pushed(Vec<u8>),
    /// What was popped from a queue.
    Popped,
    /// The reply is this string.
    Equals(Vec<u8>),
    /// The reply is an array with these elements, or null for a broken watch.
    Each(Vec<Meaning>),
    Nothing,
}

/// Requests that take effect atomically. Only the reply to the last one has a meaning.
#[derive(Clone)]
pub(super) struct Op {
    pub requests: Vec<Command>,
    pub meaning: Meaning,
    /// It may overtake plain requests for other keys.
    pub is_plain: bool,
    pub may_block: bool,
    /// Other clients may run between its neighbors in a pipeline.
    pub yields: bool,
    /// The previous operation is a read under WATCH of the key that this one writes.
    pub is_watched: bool,
}

impl std::fmt::Debug for Op {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word =
            |word: &Vec<u8>| String::from_utf8_lossy(&word[..word.len().min(24)]).into_owned();
        let line = |request: &Command| request.iter().map(word).collect::<Vec<_>>().join(" ");
        write!(
            f,
            "[{}]",
            self.requests
                .iter()
                .map(line)
                .collect::<Vec<_>>()
                .join("; ")
        )
    }
}

fn words<const N: usize>(words: [&dyn AsRef<[u8]>; N]) -> Command {
    words.iter().map(|word| word.as_ref().to_vec()).collect()
}

impl Op {
    pub fn new(request: Command, meaning: Meaning) -> Self {
        let plain: [&[u8]; 5] = [b"GET", b"SET", b"APPEND", b"LRANGE", b"LPOP"];
        let yielding: [&[u8]; 8] = [
            b"PUBLISH",
            b"BLPOP",
            b"BLMOVE",
            b"SCRIPT",
            b"DBSIZE",
            b"HELLO",
            b"SUBSCRIBE",
            b"CLIENT",
        ];
        let is_large = request.iter().any(|word| word.len() > 1000);
        Op {
            is_plain: plain.contains(&&request[0][..]),
            may_block: request[0].starts_with(b"BL"),
            yields: yielding.contains(&&request[0][..]) || is_large,
            is_watched: false,
            requests: vec![request],
            meaning,
        }
    }

    /// A request whose reply does not matter.
    pub fn line(line: &str) -> Self {
        Op::new(line.split(' ').map(Vec::from).collect(), Meaning::Nothing)
    }

    pub fn kill_script() -> Self {
        Op::line("SCRIPT KILL")
    }

    /// These operations between MULTI and EXEC.
    pub fn exec(ops: Vec<Op>) -> Self {
        let mut exec = Op::line("MULTI");
        let mut meanings = Vec::new();
        for op in ops {
            exec.requests.extend(op.requests);
            exec.yields |= op.yields;
            meanings.push(op.meaning);
        }
        exec.requests.push(words([&"EXEC"]));
        exec.meaning = Meaning::Each(meanings);
        exec
    }
}

/// What a client does beside the common operations.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Writer,
    Subscriber,
    Tracker,
}

type Generator = fn(&mut Workload, &mut Random) -> Vec<Op>;

/// Generates operations. Each run uses a random subset of the kinds, so that rare combinations get dense runs too.
pub(super) struct Workload {
    generators: Vec<Generator>,
    has_listeners: bool,
    tokens: u32,
}

impl Workload {
    pub fn draw(random: &mut Random, config: &Config) -> Self {
        let optional: [Generator; 15] = [
            |it, random| vec![it.push(random)],
            |it, random| vec![it.read_many(random)],
            |it, random| vec![it.group(random)],
            |it, random| vec![it.exec(random)],
            Self::watch,
            |it, random| vec![it.confined_script(random)],
            |it, random| vec![it.open_script(random)],
            |it, random| vec![it.long_script(random)],
            |it, random| vec![it.queue(random, false)],
            |it, random| vec![it.queue(random, true)],
            |it, random| vec![it.publish(random)],
            |it, random| vec![it.large(random)],
            |it, random| vec![it.bystander(random)],
            |_, _| vec![Op::line("SELECT 0")],
            |it, random| {
                vec![if one_in(random, 4) {
                    Op::line("SCRIPT FLUSH")
                } else {
                    it.plain(random)
                }]
            },
        ];
        let mut generators: Vec<Generator> = vec![|it, random| vec![it.plain(random)]; 3];
        let sparseness = pick(random, &[1, 2, 4]);
        generators.extend(optional.into_iter().filter(|_| one_in(random, sparseness)));
        if config.busy_reply_threshold_ms < 100 {
            generators.push(|it, random| {
                vec![if one_in(random, 10) {
                    it.endless_script(random)
                } else {
                    it.plain(random)
                }]
            });
        }
        if config.maxmemory > 0 {
            generators.push(|it, random| vec![it.large(random)]);
        }
        Workload {
            generators,
            has_listeners: one_in(random, 2),
            tokens: 0,
        }
    }

    /// All that one client sends. It waits for the replies to each pipeline before the next.
    pub fn pipelines(&mut self, role: Role, random: &mut Random) -> Vec<Vec<Op>> {
        let mut pipelines = match role {
            Role::Subscriber => vec![vec![Op::line("HELLO 3"), Op::line("SUBSCRIBE news")]],
            Role::Tracker if self.has_listeners => {
                vec![vec![Op::line("HELLO 3"), Op::line("CLIENT TRACKING ON")]]
            }
            Role::Tracker | Role::Writer => Vec::new(),
        };
        let depths = pick(random, &[[1, 1, 1], [1, 2, 4], [2, 6, 40]]);
        for _ in 0..8 {
            let mut pipeline = Vec::new();
            for _ in 0..pick(random, &depths) {
                pipeline.append(&mut pick(random, &self.generators)(self, random));
            }
            pipelines.push(pipeline);
        }
        pipelines
    }

    /// Reads the final state.
    pub fn read_everything(&self) -> Vec<Op> {
        let strings = STRINGS.map(|key| Op::new(words([&"GET", &key]), Meaning::Read(key)));
        let lists = LISTS.iter().chain(&QUEUES).map(|key| read_list(key));
        strings.into_iter().chain(lists).collect()
    }

    fn token(&mut self) -> Vec<u8> {
        self.tokens += 1;
        format!("{:05},", self.tokens).into_bytes()
    }

    fn plain(&mut self, random: &mut Random) -> Op {
        let (key, token) = (pick(random, &STRINGS), self.token());
        match random.below(6) {
            0 => read_list(pick(random, &LISTS)),
            1 | 2 => Op::new(words([&"GET", &key]), Meaning::Read(key)),
            _ => Op::new(
                words([&"APPEND", &key, &token]),
                Meaning::Appended(key, token),
            ),
        }
    }

    fn push(&mut self, random: &mut Random) -> Op {
        let (key, token) = (pick(random, &LISTS), self.token());
        Op::new(
            words([&"RPUSH", &key, &token]),
            Meaning::Appended(key, token),
        )
    }

    fn read_many(&mut self, random: &mut Random) -> Op {
        let keys: Vec<_> = (0..1 + random.below(5))
            .map(|_| pick(random, &STRINGS))
            .collect();
        let request = ["MGET"].iter().chain(&keys).map(|word| Vec::from(*word));
        Op::new(request.collect(), Meaning::ReadAll(keys))
    }

    fn group(&mut self, random: &mut Random) -> Op {
        let value = self
            .token()
            .repeat(if one_in(random, 20) { 6000 } else { 1 });
        let name = pick(random, &["MSET", "MSET", "MGET", "MGET", "DEL"]);
        let mut request = words([&name]);
        for key in GROUP {
            request.push(key.into());
            request.extend((name == "MSET").then(|| value.clone()));
        }
        Op::new(
            request,
            if name == "MGET" {
                Meaning::Group
            } else {
                Meaning::Nothing
            },
        )
    }

    fn exec(&mut self, random: &mut Random) -> Op {
        let mut op = |random: &mut Random| match random.below(12) {
            0 | 1 => self.push(random),
            2 => self.read_many(random),
            3 => self.group(random),
            4 => self.confined_script(random),
            5 if one_in(random, 3) => self.open_script(random),
            _ => self.plain(random),
        };
        Op::exec((0..1 + random.below(4)).map(|_| op(random)).collect())
    }

    fn watch(&mut self, random: &mut Random) -> Vec<Op> {
        let (key, token) = (pick(random, &STRINGS), self.token());
        let mut read = Op::new(words([&"GET", &key]), Meaning::Read(key));
        read.requests
            .insert(0, words([&"WATCH", &key, &pick(random, &[key, "s0"])]));
        read.is_plain = false;
        let mut ops = vec![Op::new(
            words([&"APPEND", &key, &token]),
            Meaning::Appended(key, token),
        )];
        ops.extend(one_in(random, 2).then(|| self.plain(random)));
        let mut exec = Op::exec(ops);
        exec.is_watched = true;
        vec![read, exec]
    }

    /// A script that appends to `first` and then reads `second`, both declared.
    fn confined_script(&mut self, random: &mut Random) -> Op {
        let (first, token) = (pick(random, &STRINGS), self.token());
        let second = if one_in(random, 4) {
            pick(random, &STRINGS)
        } else {
            first
        };
        let script = "return {redis.call('append',KEYS[1],ARGV[1]), redis.call('get',KEYS[2])}";
        let meaning = Meaning::Each(vec![
            Meaning::Appended(first, token.clone()),
            Meaning::Read(second),
        ]);
        Op::new(
            words([&"EVAL", &script, &"2", &first, &second, &token]),
            meaning,
        )
    }

    /// A script that appends to a declared key and then to an undeclared one.
    fn open_script(&mut self, random: &mut Random) -> Op {
        let (first, second) = (pick(random, &STRINGS), pick(random, &STRINGS));
        let (one, other) = (self.token(), self.token());
        let script = format!(
            "return {{redis.call('append',KEYS[1],ARGV[1]), redis.call('append',ARGV[2],ARGV[3])}} --{}",
            random.below(20)
        );
        let request = words([&"EVAL", &script, &"1", &first, &one, &second, &other]);
        let meanings = vec![
            Meaning::Appended(first, one),
            Meaning::Appended(second, other),
        ];
        Op {
            yields: true,
            ..Op::new(request, Meaning::Each(meanings))
        }
    }

    fn long_script(&mut self, random: &mut Random) -> Op {
        let (key, token) = (pick(random, &STRINGS), self.token());
        let script = "for i=1,ARGV[2] do end return redis.call('append',KEYS[1],ARGV[1])";
        let request = words([
            &"EVAL",
            &script,
            &"1",
            &key,
            &token,
            &pick(random, &["1", "25000"]),
        ]);
        Op::new(request, Meaning::Appended(key, token))
    }

    /// It ends only by SCRIPT KILL.
    fn endless_script(&mut self, random: &mut Random) -> Op {
        let (first, second) = (pick(random, &STRINGS), pick(random, &STRINGS));
        let request = words([
            &"EVAL",
            &"while true do end",
            &pick(random, &["0", "1", "2"]),
            &first,
            &second,
        ]);
        Op::new(request, Meaning::Nothing)
    }

    fn queue(&mut self, random: &mut Random, spans_shards: bool) -> Op {
        let (key, token) = (pick(random, &QUEUES), self.token());
        let other = if spans_shards {
            pick(random, &QUEUES)
        } else {
            key
        };
        let op = match random.below(6) {
            0 => Op::new(words([&"LPOP", &key]), Meaning::Popped),
            1 => Op::new(words([&"BLPOP", &key, &other, &"0.01"]), Meaning::Popped),
            2 => Op::new(
                words([&"BLMOVE", &key, &other, &"LEFT", &"RIGHT", &"0.01"]),
                Meaning::Nothing,
            ),
            _ => Op::new(words([&"RPUSH", &key, &token]), Meaning::Pushed(token)),
        };
        Op { yields: true, ..op }
    }

    /// Tokens ascend within a client, so subscribers can check the order of its messages.
    fn publish(&mut self, random: &mut Random) -> Op {
        let (key, token) = (pick(random, &STRINGS), self.token());
        let script = "return redis.call('publish','news',ARGV[1])";
        let request = match one_in(random, 2) {
            true => words([&"PUBLISH", &"news", &token]),
            false => words([&"EVAL", &script, &"1", &key, &token]),
        };
        Op::new(request, Meaning::Nothing)
    }

    /// Writes a large value that may be evicted, or reads one.
    fn large(&mut self, random: &mut Random) -> Op {
        let key = format!("large{}", random.below(40));
        let value = vec![b'x'; pick(random, &[5_000, 40_000, 70_000, 70_000, 270_000])];
        let request = match one_in(random, 3) {
            true => words([&"GET", &key]),
            false => words([&"SET", &key, &value, &"EX", &pick(random, &["1", "1000"])]),
        };
        Op::new(request, Meaning::Nothing)
    }

    /// Requests without data that others read, of every execution path.
    fn bystander(&mut self, random: &mut Random) -> Op {
        let token = self.token();
        match random.below(6) {
            0 => Op::line("DBSIZE"),
            1 => Op::line("SINTERCARD 2 absent0 absent1"),
            2 => Op::line("DEL absent0 absent1 absent4"),
            3 => Op::line("TIME"),
            _ => Op::new(words([&"ECHO", &token]), Meaning::Equals(token)),
        }
    }
}

fn read_list(key: &'static str) -> Op {
    Op::new(words([&"LRANGE", &key, &"0", &"-1"]), Meaning::Read(key))
}
