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

impl Workload {
    /// Reads and writes of a list, and of strings in one hash slot. With forced workers, each LRANGE and COPY is a long command.
    fn use_one_slot(&mut self, random: &mut Random) -> Vec<Op> {
        let keys = pick(
            random,
            &[
                [LISTS[0]; 2],
                [LISTS[1]; 2],
                ["s0", "s{s0}"],
                ["s1", "s{s1}"],
            ],
        );
        let writes_of_three = pick(random, &[0, 1, 1, 2]);
        let mut ops = Vec::new();
        for _ in 0..1 + random.below(4) {
            let key = pick(random, &keys);
            let is_list = LISTS.contains(&key);
            ops.push(if random.below(3) < writes_of_three {
                let token = self.token();
                let name = if is_list { "RPUSH" } else { "APPEND" };
                let request = vec![name.into(), key.into(), token.clone()];
                Op::new(request, Meaning::Appended(key, token))
            } else if is_list {
                Op::line(&format!("LRANGE {key} 0 -1")).with(Meaning::Read(key))
            } else if one_in(random, 3) {
                let copy = format!("{{{}}}{}", keys[0], self.private_key());
                Op::lines(
                    &[&format!("COPY {key} {copy}"), &format!("GETDEL {copy}")],
                    Meaning::Copied(key),
                )
            } else {
                Op::line(&format!("GET {key}")).with(Meaning::Read(key))
            });
        }
        ops
    }

    /// The same, with a request in between that is short, but stores so much that later writes would wait for eviction.
    fn fill_memory_within_slot(&mut self, random: &mut Random) -> Vec<Op> {
        let key = format!(
            "{{{}}}{}",
            pick(random, &["s0", "s1", "l0"]),
            self.private_key()
        );
        let mut ops = self.use_one_slot(random);
        ops.push(Op::line(&format!(
            "SETBIT {key} {} 1",
            8 * pick(random, &[500_000, 3_000_000])
        )));
        ops.push(Op::line(&format!("EXPIRE {key} 1000")));
        ops.extend(self.use_one_slot(random));
        ops
    }

    /// Makes most pipelines short, and lets them compete for few keys.
    fn focus_on_isolation(&mut self, random: &mut Random) {
        self.generators.retain(|_| one_in(random, 8));
        self.generators.extend([Self::use_one_slot as Generator; 8]);
        self.depth_max = 2;
        self.has_slow_disk = true;
    }

    fn focus_on_isolation_with_eviction(&mut self, random: &mut Random) {
        self.focus_on_isolation(random);
        self.generators = vec![
            Self::use_one_slot,
            Self::use_one_slot,
            Self::fill_memory_within_slot,
        ];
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
    check_seeds(100, |seed| {
        let adjust = |config: &mut Config| {
            configure(config, seed);
            config.appendonly = true;
        };
        simulate_workload(seed, adjust, Workload::focus_on_isolation)
    });
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn eviction_lets_no_other_client_into_a_pipeline() {
    check_seeds(30, |seed| {
        let adjust = |config: &mut Config| {
            configure(config, seed);
            config.appendonly = false; // a rewrite would copy the large values many times
            config.maxmemory = 12 << 20;
            config.maxmemory_policy = MaxmemoryPolicy::VolatileLru;
            config.maxmemory_eviction_tenacity = 0;
        };
        simulate_workload(seed, adjust, Workload::focus_on_isolation_with_eviction)
    });
}
