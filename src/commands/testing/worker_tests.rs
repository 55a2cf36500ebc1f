//! Long commands that are forced onto a worker, while a snapshot advances between their steps. They must give the same replies and
//! values as inline, and the snapshot must have the values of its beginning.

use std::sync::{Arc, mpsc};

use super::walk_tests::{World, assert_same, state};
use crate::digest_of;
use slotwise_dispatch::admit;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::seeds::seeds;
use slotwise_foundation::resp::request::OwnedArgs;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::Reader;
use slotwise_shard::job::{Computed, IS_FORCED, Values};
use slotwise_shard::mesh::long_commands::Version;
use slotwise_shard::{Progress, Shard, Shards};
use slotwise_store::persistence::background::Layout;

/// Each `#` becomes the number of a key, and each `%` a count.
const REQUESTS: &str = "SMEMBERS s#; SINTER s# s#; SUNION s# s#; SDIFF s# s#; SINTERCARD 2 s# s# LIMIT %; SDIFFCARD 2 s# s# LIMIT %;
    SUNIONCARD 2 s# s#; SUNIONSTORE s# s# s#; SINTERSTORE s# s# s#; SDIFFSTORE out s# s#; SMISMEMBER s# m% m%; SPOP s# %; SPOP s# 690;
    ZRANGE z# 0 %; ZINTER 2 z# s#; ZDIFF 2 z# z#; ZINTERCARD 2 z# z#; ZUNIONSTORE z# 2 z# s#; ZRANGESTORE z# z# 1 -1; ZMSCORE z# m%;
    ZPOPMIN z# %; ZMPOP 2 z# z# MAX COUNT %; GEOSEARCHSTORE out z# FROMLONLAT -179 -85 BYRADIUS 500 km; HGETALL h#; HMGET h# %;
    LRANGE l# 0 %; LPOS l# m%; LPOP l# %; LMPOP 2 l# l# RIGHT COUNT %; LMOVEM l# l# LEFT LEFT COUNT % BULK;
    LMOVEM l# l# RIGHT LEFT EXACTLY % OBO; LMOVEM l# out LEFT RIGHT COUNT % OBO; SORT s# ALPHA STORE l#; SORT l# ALPHA LIMIT 0 9 GET t*;
    XRANGE x# - + COUNT %; XTRIM x# MAXLEN % DELREF; XTRIM x# MINID % ACKED; XADD x# DELREF MAXLEN % * f v; XADD x# ACKED MINID % * f v;
    XADD x# DELREF MAXLEN 1 1 f v; XREADGROUP GROUP g c# COUNT % STREAMS x# x# > >; XAUTOCLAIM x# g c# 0 0 COUNT %;
    XACK x# g % % % %; XGROUP DELCONSUMER x# g c#;
    XPENDING x# g IDLE 0 - + %; BITOP XOR t# t# t#; BITCOUNT t#; DIGEST t#; LCS t# t#;
    SET t# % IFDNE 0123456789abcdef; DELEX t# IFDNE 0123456789abcdef; JSON.NUMINCRBY j# $[*] %; JSON.SET j# $[*] %;
    JSON.DEL j# $[%:]; JSON.CLEAR j# $[*]; JSON.MSET j# $[*] 1 j# $[*] 2; CMS.MERGE c# 2 c# c#; COPY c# out REPLACE; COPY x# x# REPLACE;
    COPY h# out REPLACE; COPY z# z# REPLACE; PEXPIRE l# 1000; PEXPIRE x# 1000; PEXPIRE j# 1000; PEXPIRE s# 1000; RENAME out l#";
const KEYS_PER_TYPE: u64 = 3;
/// A snapshot writes values of this size incrementally.
const ELEMENTS: u64 = 700;

fn filled(seed: u64) -> World {
    let mut world = World::new(1, seed, &[(b"list-max-listpack-size", b"16")]);
    for n in 0..KEYS_PER_TYPE {
        let numbers = 1 + 100 * n..=100 * n + ELEMENTS;
        let members: String = numbers.clone().map(|it| format!(" m{it}")).collect();
        let pairs: String = numbers.clone().map(|it| format!(" {it} m{it}")).collect();
        let entries = numbers.map(|it| format!("XADD x{n} {it} f v"));
        for line in entries.chain([
            format!("SADD s{n}{members}"),
            format!("RPUSH l{n}{members}"),
            format!("ZADD z{n}{pairs}"),
            format!("HSET h{n}{pairs}"),
            format!("SET t{n} text{n}"),
            format!("JSON.SET j{n} $ [{}1]", "123456789012345678,".repeat(4000)),
            format!("CMS.INITBYDIM c{n} 10000 4"),
            format!("CMS.INCRBY c{n} item 1"),
            format!("XGROUP CREATE x{n} g 0"),
            format!("XREADGROUP GROUP g c0 COUNT 300 STREAMS x{n} >"),
        ]) {
            assert!(!world.h.line(&line).starts_with('-'), "{line}");
        }
    }
    world
}

fn encoded(error: &ErrorReply) -> Vec<u8> {
    let mut out = Vec::new();
    Reply::new(&mut out, false).error(error);
    out
}

/// Runs a request as a core does. Returns its reply, and the number of the worker's results that it has used.
fn run_with_worker(world: &mut World, line: &str) -> (Vec<u8>, usize) {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    let owned = Arc::new(words.iter().copied().collect::<OwnedArgs>());
    let args = owned.args(world.h.caller);
    let command = admit::find(commands(), &args).unwrap();
    world.h.caller.waits = true;
    let first = world.h.run_bytes(&words);
    let Some(job) = world.h.shards[0].job.take() else {
        return (first, 0);
    };
    let (keys, reader, (sender, outcome)) = (
        command.distinct_keys(&args),
        Arc::<Reader>::default(),
        mpsc::channel(),
    );
    let versions = |world: &mut World| {
        let held: &mut [&mut Shard] = &mut [&mut world.h.shards[0]];
        let shards = Shards::new(held, 1);
        keys.iter()
            .map(|key| Version::of(Values::Held(&shards, 0).entry(key)))
            .collect::<Vec<_>>()
    };
    let shared = Shards::new(&mut [&mut world.h.shards[0]], 1).share(0, &keys, &reader);
    let (before, request, caller) = (versions(world), owned.clone(), args.caller);
    reader.assign(move || drop(sender.send(job.run(&shared, &request.args(caller), first))));
    let worker = std::thread::spawn(move || reader.finish());
    world.step(0, 1);
    worker.join().unwrap();
    world.step(0, 1);
    assert!(versions(world) == before, "a snapshot changes no version");
    let reply = match outcome.recv().unwrap() {
        Computed::Reply(reply) => reply,
        Computed::Store(store) => {
            let mut out = Vec::new();
            store(
                &mut Shards::new(&mut [&mut world.h.shards[0]], 1),
                &args,
                &mut Reply::new(&mut out, false),
            )
            .map(|()| out)
        }
    };
    (reply.unwrap_or_else(|error| encoded(&error)), 1)
}

/// The order of a table's members depends on its history.
fn sorted_lines(reply: &str) -> Vec<&str> {
    let mut lines: Vec<_> = reply.lines().collect();
    lines.sort_unstable();
    lines
}

#[test]
fn long_commands_equal_their_inline_versions_and_leave_a_snapshot_intact() {
    let requests: Vec<_> = REQUESTS.split(';').map(str::trim).collect();
    for seed in seeds(8) {
        let (mut world, mut inline, mut all_steps) = (filled(seed), filled(seed).h, 0);
        let before = state(&world.h.shards);
        let (_feed, ended) = world.begin(Layout::Joined);
        for _ in 0..requests.len() {
            let request = requests[world.below(requests.len() as u64) as usize];
            let expand = |letter| match letter {
                '#' => world.below(KEYS_PER_TYPE).to_string(),
                '%' => (1 + world.below(ELEMENTS)).to_string(),
                _ => letter.to_string(),
            };
            let line: String = request.chars().map(expand).collect();
            IS_FORCED.set(true);
            let (reply, steps) = run_with_worker(&mut world, &line);
            IS_FORCED.set(false);
            all_steps += steps;
            let reply = String::from_utf8_lossy(&reply);
            if let ["SPOP", key, _] = line.split(' ').collect::<Vec<_>>()[..] {
                let popped = reply.lines().filter(|it| it.starts_with('m'));
                inline.run(&["SREM", key].into_iter().chain(popped).collect::<Vec<_>>());
            } else {
                assert_eq!(
                    sorted_lines(&reply),
                    sorted_lines(&inline.line(&line)),
                    "seed {seed}: {line}"
                );
            }
        }
        assert!(
            all_steps > requests.len() / 4,
            "seed {seed}: the worker was used"
        );
        assert_eq!(
            digest_of(&world.h.keyspaces()).unwrap(),
            digest_of(&inline.keyspaces()).unwrap(),
            "seed {seed}"
        );
        while world.step(0, 100) != Progress::Over {
            std::thread::yield_now();
        }
        assert!(ended.recv().unwrap(), "seed {seed}");
        assert_same(&world.read(Layout::Joined), &before);
    }
}
