//! Checks that no other client runs within a short pipeline, and provokes the waits that could let one in: long commands, locked keys,
//! a snapshot whose memory is full, eviction and backpressure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::{Config, MaxmemoryPolicy};
use slotwise_store::persistence::background::Feed;

use super::history::{Command, Node};
use super::server::Server;
use super::workload::{Generator, LISTS, Meaning, Op, TOKEN, Workload};
use super::{Verdict, check_seeds, one_in, pick, simulate_workload};

/// More than eviction tolerates with four shards.
const LARGE_BYTES: usize = 5 << 20;

/// A client, and the index of the first operation of one of its pipelines.
type Pipeline = (usize, usize);

/// The pipeline of an operation, if that has reached the server in one read.
fn pipeline_of(node: &Node<'_>) -> Option<Pipeline> {
    Some((node.client, node.record.whole_pipeline?))
}

/// The pipelines within which other clients may run.
fn yielding_pipelines(nodes: &[Node<'_>]) -> BTreeSet<Pipeline> {
    // A client that gets pushes waits for its own within a pipeline.
    let asks_for_pushes = |request: &Command| {
        request[0].ends_with(b"SUBSCRIBE") || request[0] == b"CLIENT" && request[1] == b"TRACKING"
    };
    let listeners: BTreeSet<usize> = nodes
        .iter()
        .filter(|node| node.record.op.requests.iter().any(asks_for_pushes))
        .map(|node| node.client)
        .collect();
    nodes
        .iter()
        .filter(|node| node.record.op.yields || listeners.contains(&node.client))
        .filter_map(pipeline_of)
        .collect()
}

/// Checks that no other client has written `key` between the first and the last request of a pipeline that uses it. `writers` are the
/// indexes of the nodes that have written it, in order. If `may_divide_reads`, pipelines that only read the key are exempt.
pub(super) fn check(
    nodes: &[Node<'_>],
    key: &str,
    writers: &[usize],
    may_divide_reads: bool,
) -> Verdict {
    // For each pipeline: the writes between the oldest and the newest state of the key that it has seen or produced.
    let mut spans: BTreeMap<Pipeline, Range<usize>> = BTreeMap::new();
    let mut include = |node: &Node<'_>, seen: Range<usize>, may_add: bool| {
        let Some(pipeline) = pipeline_of(node) else {
            return;
        };
        match spans.get_mut(&pipeline) {
            Some(span) => *span = span.start.min(seen.start)..span.end.max(seen.end),
            None => spans.extend(may_add.then_some((pipeline, seen))),
        }
    };
    for (position, writer) in writers.iter().enumerate() {
        include(&nodes[*writer], position..position + 1, true);
    }
    for node in nodes {
        for (_, value) in node.reads.iter().filter(|(read, _)| *read == key) {
            let version = value.len() / TOKEN;
            include(node, version..version, !may_divide_reads);
        }
    }
    let yielding = yielding_pipelines(nodes);
    for (pipeline, span) in spans {
        let is_member = |node: &&Node<'_>| pipeline_of(node) == Some(pipeline);
        let mut between = writers[span].iter().map(|writer| &nodes[*writer]);
        if let Some(intruder) = between.find(|node| !is_member(node))
            && !yielding.contains(&pipeline)
        {
            let members: Vec<_> = nodes.iter().filter(is_member).map(Node::name).collect();
            return Err(format!(
                "{} ran within the pipeline {members:?}",
                intruder.name()
            ));
        }
    }
    Ok(())
}

/// Stands in for a disk that falls behind a running snapshot, whose memory is then full for a while. The simulated writer cannot do that
/// itself, because it runs only after the scans.
#[derive(Default)]
pub(super) struct SlowDisk {
    /// The snapshot whose memory is full.
    full: Option<Arc<Feed>>,
}

impl SlowDisk {
    /// Falls behind or catches up now and then. Returns whether the disk is behind, or has just caught up.
    pub fn act(&mut self, server: &Server, random: &mut Random) -> bool {
        let bytes = Server::SNAPSHOT_MEMORY_LIMIT as usize * server.shards();
        if let Some(feed) = &self.full {
            if one_in(random, 4) {
                feed.keeps(bytes, 0);
                self.full = None;
            }
            return true;
        }
        if let Some((_, feed)) = server.state.persistence.saves.under_way()
            && one_in(random, 2)
        {
            feed.keeps(0, bytes);
            self.full = Some(feed);
        }
        self.full.is_some()
    }
}

/// Pairs of keys in one hash slot. The first is also the hash tag of that slot.
const PAIRS: [[&str; 2]; 4] = [
    [LISTS[0]; 2],
    [LISTS[1]; 2],
    ["s0", "s{s0}"],
    ["s1", "s{s1}"],
];

impl Workload {
    /// A read or a write of one of these keys. With forced workers, each LRANGE and COPY is a long command.
    fn use_key(&mut self, random: &mut Random, keys: [&'static str; 2], writes: bool) -> Op {
        let key = pick(random, &keys);
        let is_list = LISTS.contains(&key);
        if writes {
            let token = self.token();
            let name = if is_list { "RPUSH" } else { "APPEND" };
            let request = vec![name.into(), key.into(), token.clone()];
            Op::new(request, Meaning::Appended(key, token))
        } else if is_list {
            Op::line(&format!("LRANGE {key} 0 -1")).with(Meaning::Read(key))
        } else if one_in(random, 3) {
            let copy = format!("{{{}}}{}", keys[0], self.private_key());
            let lines = [format!("COPY {key} {copy}"), format!("GETDEL {copy}")];
            Op::lines(&[&lines[0], &lines[1]], Meaning::Copied(key))
        } else {
            Op::line(&format!("GET {key}")).with(Meaning::Read(key))
        }
    }

    /// A few requests for one hash slot. A transaction always waits for a snapshot whose memory is full, whatever its keys.
    fn use_one_slot(&mut self, random: &mut Random) -> Vec<Op> {
        let keys = pick(random, &PAIRS);
        let writes_in_three = pick(random, &[0, 1, 1, 2]);
        let mut ops = Vec::new();
        for _ in 0..1 + random.below(4) {
            let writes = random.below(3) < writes_in_three;
            let op = self.use_key(random, keys, writes);
            ops.push(match writes && one_in(random, 2) {
                true => Op::exec(vec![op]),
                false => op,
            });
        }
        ops
    }

    /// Two writes, and between them a short request that stores so much that the second one would wait for eviction.
    fn fill_memory_within_slot(&mut self, random: &mut Random) -> Vec<Op> {
        let keys = pick(random, &PAIRS);
        let large = format!("{{{}}}{}", keys[0], self.private_key());
        vec![
            self.use_key(random, keys, true),
            Op::line(&format!("SETBIT {large} {} 1", 8 * LARGE_BYTES)),
            self.use_key(random, keys, true),
            Op::line(&format!("DEL {large}")),
        ]
    }

    /// Stores many keys that may be evicted, so that a snapshot or eviction takes a while.
    fn add_ballast(&mut self, count: usize, bytes: usize) -> Vec<Op> {
        let script = format!(
            "for i=1,{count} do redis.call('set',KEYS[1]..i,('x'):rep({bytes}),'ex',1000) end"
        );
        let mut op = Op::eval(&script, &format!("1 {{{}}}", self.private_key()));
        op.yields = true;
        vec![op]
    }

    /// Makes most pipelines short, and lets them compete for few keys.
    fn focus_on_isolation(&mut self, random: &mut Random) {
        self.generators.retain(|_| one_in(random, 8));
        self.generators
            .extend([Self::use_one_slot as Generator; 12]);
        self.generators
            .push(|workload, _| workload.add_ballast(200, 1));
        self.depth_max = 2;
        self.has_slow_disk = true;
    }

    fn focus_on_isolation_with_eviction(&mut self, _: &mut Random) {
        self.generators = vec![
            Self::use_one_slot,
            Self::fill_memory_within_slot,
            |workload, _| workload.add_ballast(200, 10_000),
        ];
        self.depth_max = 1;
    }
}

/// The settings that both scenarios share. A busy script would let other clients in.
fn configure(config: &mut Config, seed: u64) {
    config.shards = config.shards.min(4);
    config.busy_reply_threshold_ms = 5000;
    config.in_flight_memory_limit = [0, 0, 4096][seed as usize % 3];
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn long_commands_and_snapshots_let_no_other_client_into_a_pipeline() {
    let simulate = |seed| {
        let adjust = |config: &mut Config| {
            configure(config, seed);
            config.appendonly = true;
        };
        simulate_workload(seed, adjust, Workload::focus_on_isolation)
    };
    // In the first schedule a transaction is queued between two local EXECs. In the others a snapshot catches up just before a core sleeps.
    for seed in [2081, 1826, 2162] {
        simulate(seed).unwrap();
    }
    check_seeds(100, simulate);
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn eviction_lets_no_other_client_into_a_pipeline() {
    check_seeds(30, |seed| {
        let adjust = |config: &mut Config| {
            configure(config, seed);
            config.appendonly = false; // a rewrite would copy the large values many times
            config.maxmemory = 8 << 20;
            config.maxmemory_policy = MaxmemoryPolicy::VolatileLru;
            config.maxmemory_eviction_tenacity = 0;
        };
        simulate_workload(seed, adjust, Workload::focus_on_isolation_with_eviction)
    });
}
