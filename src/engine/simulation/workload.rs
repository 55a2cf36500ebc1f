//! The operations that simulated clients send.
//!
//! Every write appends a token that is unique in the run. So the final value of a key is the order of its writes, and a read or
//! the length in a write's reply tells exactly which writes came before it (`history.rs`).

use std::collections::BTreeSet;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;

use super::history::Command;
use super::{one_in, pick};

/// The last two share the hash slots of the first two.
pub(super) const STRINGS: [&str; 8] = ["s0", "s1", "s2", "s3", "s4", "s5", "s{s0}", "s{s1}"];
/// Strings in database 1.
pub(super) const OTHER_DB: [&str; 2] = ["s6", "s7"];
pub(super) const LISTS: [&str; 3] = ["l0", "l1", "l4"];
/// These keys are always set or deleted together.
pub(super) const KEY_SET: [&str; 5] = ["g0", "g1", "g2", "g3", "g4"];
/// These keys always get the same value and the same short TTL.
const VOLATILE: [&str; 5] = ["t0", "t1", "t2", "t3", "t4"];
/// Lists from which clients pop.
pub(super) const QUEUES: [&str; 3] = ["q0", "q1", "q4"];
/// Bytes of a token.
pub(super) const TOKEN: usize = 6;
/// The TTL that is set behind a slow script.
pub(super) const LEASE_MS: i64 = 1_000_000;
/// Channels whose messages are tokens. The key of an LPUSH or SADD is a token.
const TOKEN_CHANNELS: [&str; 3] = ["news", "__keyevent@0__:lpush", "__keyevent@0__:sadd"];
/// Further channels with tokens, for SSUBSCRIBE and for PSUBSCRIBE.
const SHARD_CHANNEL: &str = "sharded";
const PATTERN_CHANNEL: &str = "matched";
/// The channel of the events of the checked strings.
pub(super) const APPEND_CHANNEL: &str = "__keyevent@0__:append";

/// The functions of the second library keep state between calls, which a rollback cannot restore.
const LIBRARIES: [&str; 2] = [
    "#!lua name=stateless
    redis.register_function('declared', function(keys, args)
        return {redis.call('append', keys[1], args[1]), redis.call('get', keys[2])}
    end)
    redis.register_function('undeclared', function(keys, args)
        return {redis.call('append', keys[1], args[1]), redis.call('get', args[2])}
    end)",
    "#!lua name=stateful
    local seen = {}
    redis.register_function('once', function(keys, args)
        if seen[args[1]] then return redis.error_reply('ERR the function has run twice') end
        seen[args[1]] = true
        return {redis.call('append', keys[1], args[1]), redis.call('get', args[2])}
    end)",
];

/// What an element of a reply says.
#[derive(Clone, Debug)]
pub(super) enum Meaning {
    /// The length of the key after this token was appended.
    Appended(&'static str, Vec<u8>),
    /// The value of the key.
    Read(&'static str),
    /// The values of these keys.
    ReadAll(Vec<&'static str>),
    /// The value of the key, read from a copy. That does not track the key.
    Copied(&'static str),
    /// The elements are equal, apart from the one with this index.
    Uniform {
        except: Option<usize>,
    },
    /// The reply is zero or this number.
    AllOrNone(i64),
    /// The reply is null.
    Absent,
    /// TIME at the end of a slow script.
    EndTime,
    /// The subscribers of the channel get this token in a message or a keyspace event.
    Published(&'static str, Vec<u8>),
    /// The confirmation that a subscription begins or ends.
    Subscription {
        channel: &'static str,
        begins: bool,
    },
    /// What the reply would have said without CLIENT REPLY OFF.
    Unanswered(Box<Meaning>),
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

/// Requests that take effect atomically. Only the last reply, or the first error, has a meaning.
#[derive(Clone)]
pub(super) struct Op {
    pub requests: Vec<Command>,
    pub meaning: Meaning,
    pub may_block: bool,
    /// Other clients may run between its neighbors in a pipeline.
    pub yields: bool,
    /// The previous operation is a read under WATCH of the key that this one writes.
    pub is_watched: bool,
    /// Number of requests that get no reply.
    pub unanswered: usize,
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
        let yielding: [&[u8]; 6] = [
            b"BLPOP",
            b"BLMOVE",
            b"SCRIPT",
            b"HELLO",
            b"SUBSCRIBE",
            b"CLIENT",
        ];
        let is_large = request.iter().any(|word| word.len() > 1000);
        Op {
            may_block: request[0].starts_with(b"BL"),
            yields: yielding.contains(&&request[0][..]) || is_large,
            is_watched: false,
            unanswered: 0,
            requests: vec![request],
            meaning,
        }
    }

    /// A request whose reply does not matter.
    pub fn line(line: &str) -> Self {
        Op::new(line.split(' ').map(Vec::from).collect(), Meaning::Nothing)
    }

    /// A script whose reply does not matter. `rest` begins with the number of keys.
    pub fn eval(script: &str, rest: &str) -> Self {
        let mut op = Op::line(&format!("EVAL {rest}"));
        op.requests[0].insert(1, script.into());
        op
    }

    /// These requests, one after the other.
    pub fn lines(lines: &[&str], meaning: Meaning) -> Self {
        let ops = || lines.iter().map(|line| Op::line(line));
        Op {
            requests: ops().flat_map(|op| op.requests).collect(),
            yields: ops().any(|op| op.yields),
            ..Op::line(lines[0]).with(meaning)
        }
    }

    pub fn with(self, meaning: Meaning) -> Self {
        Op { meaning, ..self }
    }

    /// The command of its first request.
    pub fn name(&self) -> &[u8] {
        &self.requests[0][0]
    }

    pub fn load_libraries() -> Vec<Self> {
        let load = |code| Op::new(words([&"FUNCTION", &"LOAD", &code]), Meaning::Nothing);
        LIBRARIES.map(load).into()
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

pub(super) type Generator = fn(&mut Workload, &mut Random) -> Vec<Op>;

/// Generates operations. Each run uses a random subset of the kinds, so that rare combinations get dense runs too.
pub(super) struct Workload {
    pub generators: Vec<Generator>,
    /// The most generators whose operations are in one pipeline.
    pub depth_max: usize,
    /// AOF rewrites are frequent, and their memory is often full.
    pub has_slow_disk: bool,
    has_trackers: bool,
    /// The channels of the subscribers.
    channels: Vec<&'static str>,
    /// See `focus_on_messages`.
    changes_subscriptions: bool,
    tokens: u32,
}

impl Workload {
    pub fn draw(random: &mut Random, config: &Config) -> Self {
        let optional: [Generator; 21] = [
            |it, random| vec![it.function(random)],
            |it, random| vec![it.computed_script(random)],
            |it, random| vec![it.abandoned_watch(random)],
            |it, random| vec![it.data_flow(random)],
            Self::slow_script_and_ttls,
            Self::keyless_between_plain,
            |it, random| vec![it.push(random)],
            |it, random| vec![it.read_many(random)],
            |it, random| vec![it.key_set(random)],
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
        // BUSY would refuse SELECT and CLIENT REPLY, and eviction would take single keys of a key set.
        let conditional: [(bool, Generator); 3] = [
            (config.busy_reply_threshold_ms >= 100, Self::other_database),
            (config.busy_reply_threshold_ms >= 100, |it, random| {
                vec![it.without_reply(random)]
            }),
            (config.maxmemory == 0, Self::volatile_key_set),
        ];
        for (is_possible, generator) in conditional {
            generators.extend((is_possible && one_in(random, sparseness)).then_some(generator));
        }
        let mut channels = vec![TOKEN_CHANNELS[0]];
        if config.notify_keyspace_events != 0 {
            generators.push(|it, random| vec![it.event(random), it.event(random)]);
            channels.extend(&TOKEN_CHANNELS[1..]);
            channels.extend(one_in(random, 2).then_some(APPEND_CHANNEL));
        }
        Workload {
            generators,
            depth_max: usize::MAX,
            has_slow_disk: false,
            has_trackers: one_in(random, 2),
            channels,
            changes_subscriptions: false,
            tokens: 0,
        }
    }

    /// Makes most operations publish, and lets about half of the clients change their subscriptions during the run.
    pub fn focus_on_messages(&mut self, random: &mut Random) {
        let optional: [Generator; 9] = [
            Self::announced_writes,
            |it, random| vec![Op::exec(it.announced_writes(random))],
            |it, random| vec![it.announcing_script(random)],
            |it, random| {
                vec![Op::exec(vec![
                    it.message(random),
                    it.announcing_script(random),
                ])]
            },
            |it, random| vec![it.contended(random), it.message(random)],
            Self::announced_job,
            |it, random| vec![it.read_many(random)],
            |it, random| vec![it.key_set(random)],
            |it, random| vec![it.exec(random)],
        ];
        let sparseness = pick(random, &[3, 10]);
        self.generators.retain(|_| one_in(random, sparseness));
        self.generators
            .push(|it, random| vec![it.contended(random)]);
        self.generators.push(pick(random, &optional[..3]));
        self.generators
            .extend(optional.into_iter().filter(|_| !one_in(random, 3)));
        let others = [SHARD_CHANNEL, PATTERN_CHANNEL].into_iter();
        self.channels.extend(others.filter(|_| one_in(random, 3)));
        self.changes_subscriptions = true;
    }

    /// Makes most operations cause keyspace events, and lets subscribers run scripts that take six simulated milliseconds.
    pub fn focus_on_busy_subscribers(&mut self, _: &mut Random) {
        self.generators = vec![|workload, random| vec![workload.event(random)]; 8];
        self.generators.push(|workload, random| {
            let script = workload.slow_script(random);
            let first = match one_in(random, 3) {
                true => Op::exec(vec![script]),
                false => script,
            };
            vec![first, workload.event(random)]
        });
        self.changes_subscriptions = true;
    }

    /// All that one client sends. It waits for the replies to each pipeline before the next.
    pub fn pipelines(&mut self, random: &mut Random) -> Vec<Vec<Op>> {
        if self.changes_subscriptions && one_in(random, 2) {
            return self.subscriber_pipelines(random);
        }
        let mut setup = vec![Op::line("HELLO 3")];
        if self.has_trackers && one_in(random, 3) {
            setup.push(Op::line("CLIENT TRACKING ON"));
        }
        if one_in(random, 3) {
            setup.extend(self.channels.iter().map(|it| subscription(it, true)));
        }
        let mut pipelines = Vec::from_iter((setup.len() > 1).then_some(setup));
        let depths = pick(random, &[[1, 1, 1], [1, 2, 4], [2, 6, 40]]);
        for _ in 0..8 {
            let mut pipeline = Vec::new();
            for _ in 0..pick(random, &depths).min(self.depth_max) {
                pipeline.append(&mut pick(random, &self.generators)(self, random));
            }
            pipelines.push(pipeline);
        }
        if one_in(random, 3) {
            let watch = Op::line(&format!("WATCH {}", pick(random, &STRINGS)));
            pipelines.push(vec![self.plain(random), watch]); // only the disconnect ends it
        }
        pipelines
    }

    /// A client that subscribes and unsubscribes between other requests.
    fn subscriber_pipelines(&mut self, random: &mut Random) -> Vec<Vec<Op>> {
        let mut setup = vec![Op::line("HELLO 3")];
        setup.extend(self.channels.iter().map(|it| subscription(it, true)));
        let (mut pipelines, mut left) = (vec![setup], BTreeSet::new());
        let (depth_max, kinds) = (pick(random, &[1, 2, 5]), pick(random, &[5, 8]));
        for _ in 0..20 {
            let mut pipeline = Vec::new();
            for _ in 0..1 + random.below(depth_max) {
                match random.below(kinds) {
                    0 | 1 => {
                        let channel = self.token_channel(random);
                        let begins = left.remove(channel);
                        left.extend((!begins).then_some(channel));
                        let change = subscription(channel, begins);
                        pipeline.push(match random.below(8) {
                            0 => Op::exec(vec![change, self.contended(random)]),
                            1 => Op::exec(vec![self.read_many(random), change]),
                            _ => change,
                        });
                    }
                    2 => pipeline.push(Op::line("PING")),
                    3 | 4 => pipeline.push(read_string(contended_key(random))),
                    _ => pipeline.append(&mut pick(random, &self.generators)(self, random)),
                }
            }
            pipelines.push(pipeline);
        }
        pipelines
    }

    /// Reads the final state.
    pub fn read_everything(&self) -> Vec<Op> {
        let mut ops = Vec::from(STRINGS.map(read_string));
        ops.extend(LISTS.iter().chain(&QUEUES).map(|key| read_list(key)));
        ops.push(Op::line("SELECT 1"));
        ops.extend(OTHER_DB.map(read_string));
        ops
    }

    pub fn token(&mut self) -> Vec<u8> {
        self.tokens += 1;
        format!("{:05},", self.tokens).into_bytes()
    }

    fn plain(&mut self, random: &mut Random) -> Op {
        match random.below(6) {
            0 => read_list(pick(random, &LISTS)),
            1 | 2 => read_string(pick(random, &STRINGS)),
            _ => self.append(pick(random, &STRINGS)),
        }
    }

    fn append(&mut self, key: &'static str) -> Op {
        let token = self.token();
        Op::new(
            words([&"APPEND", &key, &token]),
            Meaning::Appended(key, token),
        )
    }

    /// A key that no other operation uses.
    pub fn private_key(&mut self) -> String {
        format!("p{}", self.token().escape_ascii())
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

    fn key_set(&mut self, random: &mut Random) -> Op {
        let value = self
            .token()
            .repeat(if one_in(random, 20) { 6000 } else { 1 });
        let name = pick(random, &["MSET", "MSET", "MGET", "MGET", "DEL"]);
        let mut request = words([&name]);
        for key in KEY_SET {
            request.push(key.into());
            request.extend((name == "MSET").then(|| value.clone()));
        }
        Op::new(
            request,
            if name == "MGET" {
                Meaning::Uniform { except: None }
            } else {
                Meaning::Nothing
            },
        )
    }

    fn exec(&mut self, random: &mut Random) -> Op {
        let mut op = |random: &mut Random| match random.below(14) {
            0 | 1 => self.push(random),
            2 => self.read_many(random),
            3 => self.key_set(random),
            4 => self.confined_script(random),
            5 => self.open_script(random),
            6 => self.computed_script(random),
            7 => self.function(random),
            8 if one_in(random, 2) => self.publish(random),
            _ => self.plain(random),
        };
        Op::exec((0..1 + random.below(4)).map(|_| op(random)).collect())
    }

    fn watch(&mut self, random: &mut Random) -> Vec<Op> {
        let (key, token) = (pick(random, &STRINGS), self.token());
        let mut read = Op::new(words([&"GET", &key]), Meaning::Read(key));
        let mut watch = words([&"WATCH", &key]);
        watch.extend(one_in(random, 2).then(|| pick(random, &[key, "s0"]).into()));
        read.requests.insert(0, watch);
        let mut ops = vec![Op::new(
            words([&"APPEND", &key, &token]),
            Meaning::Appended(key, token),
        )];
        ops.extend(one_in(random, 2).then(|| self.plain(random)));
        let mut exec = Op::exec(ops);
        exec.is_watched = true;
        vec![read, exec]
    }

    /// A watch that ends without EXEC. If it stayed, it would abort a later EXEC.
    fn abandoned_watch(&mut self, random: &mut Random) -> Op {
        let key = pick(random, &STRINGS);
        let (watch, append) = (format!("WATCH {key}"), format!("APPEND {key} never,"));
        match one_in(random, 2) {
            true => Op::lines(&[&watch, "UNWATCH"], Meaning::Nothing),
            false => Op::lines(&[&watch, "MULTI", &append, "DISCARD"], Meaning::Nothing),
        }
    }

    /// A function that appends to a declared key and then reads a key, which it may not have declared.
    fn function(&mut self, random: &mut Random) -> Op {
        let (first, token) = (pick(random, &STRINGS), self.token());
        let second = if one_in(random, 4) {
            pick(random, &STRINGS)
        } else {
            first
        };
        let name = pick(random, &["declared", "undeclared", "once"]);
        let request = match name {
            "declared" => words([&"FCALL", &name, &"2", &first, &second, &token]),
            _ => words([&"FCALL", &name, &"1", &first, &token, &second]),
        };
        let meanings = vec![Meaning::Appended(first, token), Meaning::Read(second)];
        Op {
            yields: name != "declared" && second != first,
            ..Op::new(request, Meaning::Each(meanings))
        }
    }

    /// A script that appends to its declared key and to one whose name it builds, usually in the same hash slot.
    fn computed_script(&mut self, random: &mut Random) -> Op {
        let (tag, computed) = pick(random, &[("s0", "s{s0}"), ("s1", "s{s1}")]);
        let declared = if one_in(random, 5) {
            pick(random, &STRINGS)
        } else {
            tag
        };
        let (one, other) = (self.token(), self.token());
        let script = format!(
            "return {{redis.call('append',KEYS[1],ARGV[1]), redis.call('append','s{{'..ARGV[2]..'}}',ARGV[3])}} --{}",
            random.below(4)
        );
        let request = words([&"EVAL", &script, &"1", &declared, &one, &tag, &other]);
        let meanings = vec![
            Meaning::Appended(declared, one),
            Meaning::Appended(computed, other),
        ];
        Op {
            yields: declared != tag,
            ..Op::new(request, Meaning::Each(meanings))
        }
    }

    /// Moves a value to another key, usually on another shard, and reads it there.
    fn data_flow(&mut self, random: &mut Random) -> Op {
        let (key, from, to) = (
            pick(random, &STRINGS),
            self.private_key(),
            self.private_key(),
        );
        if one_in(random, 3) {
            return sort_by_keys(&from, pick(random, &[KEY_SET, VOLATILE]));
        }
        let read = format!("GETDEL {to}");
        match one_in(random, 3) {
            true => {
                let (write, rename) =
                    (format!("MSET {from} {from}"), format!("RENAME {from} {to}"));
                Op::lines(&[&write, &rename, &read], Meaning::Equals(from.into()))
            }
            false => Op::lines(&[&format!("COPY {key} {to}"), &read], Meaning::Copied(key)),
        }
    }

    /// Requests in database 1, where the keys of database 0 do not exist.
    fn other_database(&mut self, random: &mut Random) -> Vec<Op> {
        let mut ops = vec![Op::line("SELECT 1")];
        for _ in 0..1 + random.below(3) {
            let (key, absent) = (pick(random, &OTHER_DB), pick(random, &STRINGS));
            ops.push(match random.below(4) {
                0 => read_string(absent).with(Meaning::Absent),
                1 => read_string(key),
                _ => self.append(key),
            });
        }
        ops.push(Op::line("SELECT 0"));
        ops
    }

    fn without_reply(&mut self, random: &mut Random) -> Op {
        let write = self.append(pick(random, &STRINGS));
        let meaning = Meaning::Unanswered(Box::new(write.meaning));
        let mut op = Op::lines(&["CLIENT REPLY OFF", "CLIENT REPLY ON"], meaning);
        op.requests.splice(1..1, write.requests);
        Op {
            unanswered: 2,
            ..op
        }
    }

    /// Plain commands, and between them a command without keys, which orders them.
    fn keyless_between_plain(&mut self, random: &mut Random) -> Vec<Op> {
        let (before, token) = (self.plain(random), self.token());
        let keyless = match random.below(4) {
            0 => Op::new(words([&"PING", &token]), Meaning::Equals(token)),
            1 => Op::line("TIME"),
            2 => Op::line("DBSIZE"),
            _ => Op::new(
                words([&"PUBLISH", &"news", &token]),
                Meaning::Published("news", token),
            ),
        };
        vec![before, keyless, self.plain(random)]
    }

    /// Sets equal TTLs in one transaction, and then reads the keys while they expire.
    fn volatile_key_set(&mut self, random: &mut Random) -> Vec<Op> {
        let (value, ttl_ms, keys) = (self.private_key(), 1 + random.below(3), VOLATILE.join(" "));
        // The script takes 2 ms in the middle of the transaction.
        let exec = |command: &dyn Fn(&str) -> String, is_slow: bool| {
            let mut ops = Vec::from(VOLATILE.map(|key| Op::line(&command(key))));
            ops.splice(2..2, is_slow.then(|| Op::eval("for i=1,25000 do end", "0")));
            Op::exec(ops).with(Meaning::Uniform {
                except: is_slow.then_some(2),
            })
        };
        let for_each_key = |call: &str, is_slow: bool| {
            let loops = if is_slow { 6000 } else { 0 };
            let script = format!(
                "local r={{}} for i=1,5 do for j=1,{loops} do end r[i]=redis.call({call}) end return r"
            );
            Op::eval(&script, &format!("5 {keys} {value} {ttl_ms}"))
                .with(Meaning::Uniform { except: None })
        };
        let mut ops = Vec::new();
        for index in 0..1 + random.below(4) {
            let is_slow = one_in(random, 3);
            ops.push(
                match if index == 0 {
                    random.below(3)
                } else {
                    2 + random.below(5)
                } {
                    0 => exec(&|key| format!("SET {key} {value} PX {ttl_ms}"), is_slow),
                    1 => for_each_key("'set',KEYS[i],ARGV[1],'px',ARGV[2]", is_slow),
                    2 => Op::line(&format!("MGET {keys}")).with(Meaning::Uniform { except: None }),
                    3 => Op::line(&format!("EXISTS {keys}")).with(Meaning::AllOrNone(5)),
                    4 => exec(&|key| format!("GET {key}"), is_slow),
                    5 => exec(&|key| format!("PEXPIRETIME {key}"), is_slow),
                    _ => for_each_key("'get',KEYS[i]", is_slow),
                },
            );
        }
        ops
    }

    /// A script of 6 ms during which a key expires, then a read of that key, and a new TTL. See `check_slow_scripts`.
    fn slow_script_and_ttls(&mut self, random: &mut Random) -> Vec<Op> {
        if !one_in(random, 4) {
            return vec![self.plain(random)];
        }
        let (expiring, lease) = (self.private_key(), self.private_key());
        let script = "for i=1,65000 do end redis.call('exists',KEYS[1]) return redis.call('time')";
        vec![
            Op::line(&format!("SET {expiring} 1 PX 2")),
            Op::eval(script, &format!("1 {}", pick(random, &STRINGS))).with(Meaning::EndTime),
            Op::line(&format!("GET {expiring}")),
            Op::line(&format!("SET {lease} 1 PX {LEASE_MS}")),
            Op::line(&format!("PEXPIRETIME {lease}")),
        ]
    }

    /// A write that must keep its place in the pipeline, and whose keyspace event carries a token.
    fn event(&mut self, random: &mut Random) -> Op {
        let token = self.token();
        let (name, channel) = match one_in(random, 2) {
            true => ("SADD", TOKEN_CHANNELS[2]),
            false => ("LPUSH", TOKEN_CHANNELS[1]),
        };
        Op::new(
            words([&name, &token, &"x"]),
            Meaning::Published(channel, token),
        )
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
        let op = match random.below(7) {
            0 => Op::new(words([&"LPOP", &key]), Meaning::Popped),
            1 => Op::new(words([&"BLPOP", &key, &other, &"0.01"]), Meaning::Popped),
            2 => Op::new(
                words([&"BLMOVE", &key, &other, &"LEFT", &"RIGHT", &"0.01"]),
                Meaning::Nothing,
            ),
            3 => Op::line(&format!("LMOVE {key} {other} LEFT RIGHT")),
            _ => Op::new(words([&"RPUSH", &key, &token]), Meaning::Pushed(token)),
        };
        Op { yields: true, ..op }
    }

    fn publish(&mut self, random: &mut Random) -> Op {
        let (key, token) = (pick(random, &STRINGS), self.token());
        let script = "return redis.call('publish','news',ARGV[1])";
        let request = match one_in(random, 2) {
            true => words([&"PUBLISH", &"news", &token]),
            false => words([&"EVAL", &script, &"1", &key, &token]),
        };
        Op::new(request, Meaning::Published("news", token))
    }

    fn token_channel(&self, random: &mut Random) -> &'static str {
        match pick(random, &self.channels) {
            APPEND_CHANNEL => "news",
            channel => channel,
        }
    }

    /// A command that causes one message or keyspace event with a token.
    fn message(&mut self, random: &mut Random) -> Op {
        let channel = self.token_channel(random);
        let name = match channel {
            SHARD_CHANNEL => "SPUBLISH",
            "news" | PATTERN_CHANNEL => "PUBLISH",
            _ => return self.event(random),
        };
        let token = self.token();
        Op::new(
            words([&name, &channel, &token]),
            Meaning::Published(channel, token),
        )
    }

    fn contended(&mut self, random: &mut Random) -> Op {
        match one_in(random, 3) {
            true => self.append(contended_key(random)),
            false => read_string(contended_key(random)),
        }
    }

    /// Writes, each with a message before or after it.
    fn announced_writes(&mut self, random: &mut Random) -> Vec<Op> {
        let mut ops = Vec::new();
        for _ in 0..pick(random, &[1, 1, 2, 3]) {
            let mut pair = [self.append(contended_key(random)), self.message(random)];
            pair.rotate_left(pick(random, &[0, 1]));
            ops.extend(pair);
        }
        ops
    }

    /// A script that writes and publishes twice. If its second key is undeclared, it may be rolled back after its first message.
    fn announcing_script(&mut self, random: &mut Random) -> Op {
        let keys = [contended_key(random), contended_key(random)];
        let (second, count) = pick(random, &[("KEYS[2]", 2), ("KEYS[2]", 2), ("ARGV[5]", 1)]);
        let script = format!(
            "return {{redis.call('append',KEYS[1],ARGV[1]), redis.call('publish','news',ARGV[2]),
                redis.call('append',{second},ARGV[3]), redis.call('publish','news',ARGV[4])}} --{}",
            random.below(10)
        );
        let mut op = Op::eval(&script, &format!("{count} {}", keys[..count].join(" ")));
        let mut meanings = Vec::new();
        for key in keys {
            let (written, published) = (self.token(), self.token());
            op.requests[0].extend([written.clone(), published.clone()]);
            meanings.push(Meaning::Appended(key, written));
            meanings.push(Meaning::Published("news", published));
        }
        op.requests[0].push(keys[1].into());
        op.yields = count == 1;
        op.with(Meaning::Each(meanings))
    }

    /// A slow script that starts on the home shard of its client. Some then write an undeclared key, and restart with all shards.
    fn slow_script(&mut self, random: &mut Random) -> Op {
        let slow_loop = "for i=1,65000 do end";
        if one_in(random, 2) {
            return Op::eval(slow_loop, "0");
        }
        let key = pick(random, &STRINGS);
        let token = self.token();
        let script = format!(
            "{slow_loop} return redis.call('append',ARGV[1],ARGV[2]) --{}",
            random.below(100)
        );
        let request = words([&"EVAL", &script, &"0", &key, &token]);
        Op {
            yields: true,
            ..Op::new(request, Meaning::Appended(key, token))
        }
    }

    /// A producer publishes and pushes a job, or a worker waits for a job and publishes.
    fn announced_job(&mut self, random: &mut Random) -> Vec<Op> {
        let (key, message) = (pick(random, &QUEUES[..2]), self.message(random));
        if one_in(random, 2) {
            let pop = words([&"BLPOP", &key, &pick(random, &QUEUES[..2]), &"0.01"]);
            return vec![Op::new(pop, Meaning::Popped), message];
        }
        let token = self.token();
        let mut push = Op::new(words([&"RPUSH", &key, &token]), Meaning::Pushed(token));
        push.yields = true;
        let ops = vec![message, push, self.plain(random)];
        match one_in(random, 2) {
            true => vec![Op::exec(ops)],
            false => ops,
        }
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

/// Reads keys that always have equal values through SORT's patterns. Their names are a common letter and a digit.
fn sort_by_keys(source: &str, keys: [&str; 5]) -> Op {
    let members = keys.map(|key| format!("0 {}", &key[1..])).join(" ");
    let fill = format!("ZADD {source} {members}");
    let sort = format!("SORT_RO {source} BY {0}* ALPHA GET {0}*", &keys[0][..1]);
    Op::lines(&[&fill, &sort], Meaning::Uniform { except: None })
}

fn contended_key(random: &mut Random) -> &'static str {
    pick(random, &["s0", "s0", "s1", "s4"])
}

fn subscription(channel: &'static str, begins: bool) -> Op {
    let name = if begins { "SUBSCRIBE" } else { "UNSUBSCRIBE" };
    let mut op = Op::line(&match channel {
        SHARD_CHANNEL => format!("S{name} {channel}"),
        PATTERN_CHANNEL => format!("P{name} {channel}*"),
        _ => format!("{name} {channel}"),
    });
    op.yields = true;
    op.with(Meaning::Subscription { channel, begins })
}

fn read_string(key: &'static str) -> Op {
    Op::new(words([&"GET", &key]), Meaning::Read(key))
}

fn read_list(key: &'static str) -> Op {
    Op::new(words([&"LRANGE", &key, &"0", &"-1"]), Meaning::Read(key))
}
