//! Scenarios in which clients always have pipelines in flight, so that the cores are never idle. Background work must still advance,
//! `maxmemory` must hold, and every client must be served.
//!
//! All cores share one simulated clock, as if they ran on one CPU. With `--nocapture` the tests print what they have measured.

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::World;
use slotwise_foundation::base::slot::{key_slot, shard_of};
use slotwise_foundation::config::{Config, MaxmemoryPolicy};

use super::client::{Client, Value};
use super::workload::Op;
use super::{Simulation, Verdict, check_seeds, one_in, pick};

const MS: u64 = 1_000_000;
const MIB: u64 = 1 << 20;

/// The clients that saturate the server. A *round* is one completed pipeline for each of them, on average.
const LOAD_CLIENTS: usize = 8;

/// Background work may take this many times as long as on an idle server. Snapshots have the smallest share of the time, 1/17.
const SLOWDOWN_MAX: u64 = 40;
/// It may also wait for this many rounds, in which it starts and ends, and for two ticks.
const BACKGROUND_ROUNDS: u64 = 8;
const TICKS_NS: u64 = 200 * MS;

/// A pipeline is answered within this many rounds, or within this time.
const WAIT_ROUNDS_MAX: u64 = 16;
const WAIT_NS_MAX: u64 = 20 * MS;

/// What the load clients send.
#[derive(Clone, Copy, Debug)]
enum Load {
    TwoKeyScripts,
    Moves,
    /// Scripts of 1 ms with one key.
    SlowScripts,
    /// Reads and overwrites of `CACHED_KEYS` keys, whose requests and replies are larger than the data.
    Burst,
    /// The remaining loads create keys of `VALUE_BYTES`.
    NewKeys,
    NewKeysInExec,
    NewKeysInTaggedScripts,
    NewKeysInUndeclaredScripts,
}

const VALUE_BYTES: u64 = 4000;
const CACHED_KEYS: u64 = 16;
/// Keys that one transaction or script of a load creates.
const KEYS_AT_ONCE: u64 = 8;

impl Load {
    fn pipeline(self, random: &mut Random) -> Vec<Op> {
        let depth = if matches!(self, Load::SlowScripts) {
            20
        } else {
            100
        };
        (0..depth).map(|_| self.op(random)).collect()
    }

    fn op(self, random: &mut Random) -> Op {
        let (one, other, new) = (random.below(16), random.below(16), random.next_u64());
        let create = |index| Op::line(&format!("SETRANGE {new}.{index} {VALUE_BYTES} x"));
        let create_all = |key| {
            format!(
                "for i=1,{KEYS_AT_ONCE} do redis.call('setrange',{key}..i,{VALUE_BYTES},'x') end"
            )
        };
        match self {
            Load::TwoKeyScripts => Op::eval(
                "redis.call('incr',KEYS[1]) return redis.call('incr',KEYS[2])",
                &format!("2 n{one} n{other}"),
            ),
            Load::Moves => Op::line(&format!("LMOVE l{one} l{other} LEFT RIGHT")),
            Load::SlowScripts => Op::eval(
                "for i=1,10000 do end return redis.call('incr',KEYS[1])",
                &format!("1 n{one}"),
            ),
            Load::Burst => match new % 3 {
                0 => Op::line(&format!("SET c{one} {}", "v".repeat(VALUE_BYTES as usize))),
                1 => Op::line(&format!("MGET c{one} c{other} c0 c1 c2 c3")),
                _ => Op::exec(
                    (0..CACHED_KEYS)
                        .map(|it| Op::line(&format!("GET c{it}")))
                        .collect(),
                ),
            },
            Load::NewKeys => create(0),
            Load::NewKeysInExec => Op::exec((0..KEYS_AT_ONCE).map(create).collect()),
            Load::NewKeysInTaggedScripts => {
                Op::eval(&create_all("KEYS[1]"), &format!("1 {{{new}}}"))
            }
            Load::NewKeysInUndeclaredScripts => {
                Op::eval(&create_all("ARGV[1]"), &format!("0 {new}."))
            }
        }
    }
}

/// When something has begun.
#[derive(Clone, Copy, Default)]
struct Start {
    ns: u64,
    pipelines: u64,
}

/// A simulation whose first `LOAD_CLIENTS` clients can saturate the server.
struct Scenario {
    simulation: Simulation,
    load: Option<Load>,
    /// Number of pipelines that the load clients have completed.
    pipelines: u64,
    /// When each load client has sent its current pipeline.
    sent: [Start; LOAD_CLIENTS],
}

impl Scenario {
    fn now(&self) -> Start {
        Start {
            ns: self.simulation.server.world.state().now_ns,
            pipelines: self.pipelines,
        }
    }

    /// The nanoseconds and the rounds since `start`.
    fn since(&self, start: Start) -> (u64, u64) {
        (
            self.now().ns - start.ns,
            (self.pipelines - start.pipelines) / LOAD_CLIENTS as u64,
        )
    }

    fn shards(&self) -> usize {
        self.simulation.server.shards()
    }

    /// Connects a client to a core, and returns its index.
    fn connect(&mut self, core: usize, pipelines: Vec<Vec<Op>>) -> usize {
        let id = self.simulation.clients.len();
        let client = Client::steady(&self.simulation.server, id, core % self.shards(), pipelines);
        self.simulation.clients.push(client);
        id
    }

    /// Runs requests on the idle server.
    fn prepare(&mut self, pipeline: Vec<Op>) -> Verdict {
        let client = self.connect(0, vec![pipeline]);
        self.simulation.settle(false)?;
        self.take_replies(client).map(drop)
    }

    /// Discards the replies of a client that has all of them, and returns whether there were any. Only OOM is an acceptable error.
    fn take_replies(&mut self, client: usize) -> Verdict<bool> {
        let records = self.simulation.clients[client].take_answered();
        for record in &records {
            let is_failure =
                |reply: &&Value| matches!(reply, Value::Error(error) if !error.contains("OOM"));
            if let Some(error) = record.replies.iter().find(is_failure) {
                return Err(format!("{:?} got {error:?}", record.op));
            }
        }
        Ok(!records.is_empty())
    }

    /// Starts the load, and runs until it has completed one round.
    fn saturate(&mut self, load: Load) -> Verdict {
        self.load = Some(load);
        while self.pipelines < LOAD_CLIENTS as u64 {
            self.step()?;
        }
        Ok(())
    }

    fn step(&mut self) -> Verdict {
        for client in 0..LOAD_CLIENTS {
            if let Some(load) = self
                .load
                .filter(|_| !self.simulation.clients[client].is_waiting())
            {
                self.pipelines += u64::from(self.take_replies(client)?);
                self.sent[client] = self.now();
                let pipeline = load.pipeline(&mut self.simulation.random);
                self.simulation.clients[client].send(pipeline);
            }
        }
        if self.simulation.step(false)? {
            let mut state = self.simulation.server.world.state();
            state.now_ns = state
                .idle_until()
                .filter(|_| self.load.is_none())
                .unwrap_or(state.now_ns);
            drop(state);
            slotwise_foundation::base::sim_scheduler::give_way(0);
        }
        Ok(())
    }

    /// Creates the lists of `Load::Moves`.
    fn fill_lists(&mut self) -> Verdict {
        let fill = |list| Op::line(&format!("RPUSH l{list}{}", " x".repeat(100)));
        self.prepare((0..16).map(fill).collect())
    }
}

/// Runs `body` on a server with a seeded configuration, which `configure` completes.
fn run(
    seed: u64,
    name: String,
    configure: impl FnOnce(&mut Config, &mut Random),
    body: impl FnOnce(&mut Scenario) -> Verdict<String>,
) -> Verdict {
    let (mut random, mut config) = (Random::new(!seed), Config::default());
    config.shards = pick(&mut random, &[2, 2, 3, 4]);
    config.borrow = !one_in(&mut random, 4);
    config.busy_reply_threshold_ms = 1_000_000;
    configure(&mut config, &mut random);
    let setup = format!(
        "seed {seed} ({name}, {} shards, borrow {})",
        config.shards, config.borrow
    );
    let mut scenario = Scenario {
        simulation: Simulation::start(seed, config, pick(&mut random, &[50, 200]), false),
        load: None,
        pipelines: 0,
        sent: Default::default(),
    };
    (0..LOAD_CLIENTS).for_each(|core| _ = scenario.connect(core, Vec::new()));
    let outcome = body(&mut scenario);
    // Also after a failed check, so that the threads end and free the data.
    scenario.load = None;
    let Scenario { simulation, .. } = &mut scenario;
    simulation
        .clients
        .iter_mut()
        .for_each(|it| it.close(&simulation.server));
    let settled = simulation.settle(false).map(|()| simulation.server.stop());
    World::end();
    let measured = outcome.and_then(|it| settled.and(Ok(it)));
    println!(
        "{setup}: {}",
        measured.map_err(|problem| format!("{setup}: {problem}"))?
    );
    Ok(())
}

/// Work that no request drives.
#[derive(Clone, Copy, Debug)]
enum Job {
    Expiry,
    Rewrite,
    LongReplies,
}

/// Keys that expire, or that a rewrite scans.
const JOB_KEYS: u64 = 8000;
/// The TTL of the former, which outlasts their creation and the start of the load.
const JOB_TTL_MS: u64 = 100_000;

/// One key for each shard.
fn key_per_shard(shards: usize) -> impl Iterator<Item = String> {
    (0..shards).map(move |shard| {
        let mut keys = (0..).map(|number| format!("hash{number}"));
        let key = keys.find(|key| shard_of(key_slot(key.as_bytes()), shards) == shard);
        key.expect("every shard has slots")
    })
}

impl Job {
    fn prepare(self, scenario: &mut Scenario) -> Verdict {
        let create =
            |options| format!("for i=1,{JOB_KEYS} do redis.call('set','key'..i,i{options}) end");
        let fill = "local v=('v'):rep(60) for i=1,5000 do redis.call('hset',KEYS[1],i,v) end";
        let pipeline = match self {
            Job::Expiry => vec![Op::eval(&create(format!(",'px',{JOB_TTL_MS}")), "0")],
            Job::Rewrite => vec![Op::eval(&create(String::new()), "0")],
            Job::LongReplies => key_per_shard(scenario.shards())
                .map(|key| Op::eval(fill, &format!("1 {key}")))
                .collect(),
        };
        scenario.prepare(pipeline)
    }

    /// Starts the job and runs until it is complete or `is_overdue`. Returns its nanoseconds and rounds.
    fn run(
        self,
        scenario: &mut Scenario,
        is_overdue: impl Fn(u64, u64) -> bool,
    ) -> Verdict<(u64, u64)> {
        let expired = |it: &Scenario| {
            it.simulation
                .server
                .state
                .observatory
                .sum(|core| core.expired.get())
        };
        let (expired_before, first_reader) = (expired(scenario), scenario.simulation.clients.len());
        match self {
            Job::Expiry => scenario.simulation.server.world.state().now_ns += (JOB_TTL_MS + 1) * MS,
            Job::Rewrite => scenario.simulation.server.begin_rewrite(),
            Job::LongReplies => {
                for key in key_per_shard(scenario.shards()) {
                    let core = scenario.simulation.random.below(64) as usize;
                    scenario.connect(core, vec![vec![Op::line(&format!("HGETALL {key}"))]]);
                }
            }
        }
        let start = scenario.now();
        loop {
            scenario.step()?;
            let is_complete = match self {
                Job::Expiry => expired(scenario) == expired_before + JOB_KEYS,
                Job::Rewrite => !scenario.simulation.server.disk.is_rewriting(),
                Job::LongReplies => !scenario.simulation.clients[first_reader..]
                    .iter()
                    .any(Client::is_waiting),
            };
            let (ns, rounds) = scenario.since(start);
            if is_complete {
                return Ok((ns, rounds));
            }
            if is_overdue(ns, rounds) {
                return Err(format!(
                    "incomplete after {} ms and {rounds} rounds",
                    ns / MS
                ));
            }
        }
    }
}

const BUSY_LOADS: [Load; 3] = [Load::TwoKeyScripts, Load::Moves, Load::SlowScripts];

/// Runs a job on the idle server, and again under load.
fn check_progress(job: Job, seed: u64) -> Verdict {
    let load = BUSY_LOADS[seed as usize % BUSY_LOADS.len()];
    let configure = |config: &mut Config, random: &mut Random| {
        config.appendonly = matches!(job, Job::Rewrite);
        if matches!(load, Load::SlowScripts) {
            config.shards = pick(random, &[1, config.shards]);
        }
    };
    run(
        seed,
        format!("{job:?} beside {load:?}"),
        configure,
        |scenario| {
            // On a slow CPU, little data makes a long job.
            scenario.simulation.server.world.state().clock_read_ns = 5000;
            scenario.fill_lists()?;
            job.prepare(scenario)?;
            let (idle_ns, _) = job.run(scenario, |ns, _| ns > 10_000 * MS)?;
            job.prepare(scenario)?;
            let start = scenario.now();
            scenario.saturate(load)?;
            let limit_ns =
                SLOWDOWN_MAX * idle_ns + TICKS_NS + BACKGROUND_ROUNDS * scenario.since(start).0;
            let idle = format!(
                "{} µs when idle, limit {} ms",
                idle_ns / 1000,
                limit_ns / MS
            );
            match job.run(scenario, |ns, _| ns > limit_ns) {
                Ok((ns, rounds)) => Ok(format!("{} ms and {rounds} rounds; {idle}", ns / MS)),
                Err(problem) => Err(format!("{problem}; {idle}")),
            }
        },
    )
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn expiry_advances_under_saturation() {
    check_seeds(6, |seed| check_progress(Job::Expiry, seed));
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn a_rewrite_advances_under_saturation() {
    check_seeds(6, |seed| check_progress(Job::Rewrite, seed));
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn long_replies_advance_under_saturation() {
    check_seeds(6, |seed| check_progress(Job::LongReplies, seed));
}

/// Writes three times as much as the server may use, and checks its memory at every step.
fn check_memory(seed: u64) -> Verdict {
    let (load, keys_per_op) = [
        (Load::NewKeysInUndeclaredScripts, KEYS_AT_ONCE),
        (Load::NewKeys, 1),
        (Load::NewKeysInUndeclaredScripts, KEYS_AT_ONCE),
        (Load::NewKeysInTaggedScripts, KEYS_AT_ONCE),
        (Load::NewKeysInExec, KEYS_AT_ONCE),
    ][seed as usize % 5];
    let maxmemory = |shards: u64| (4 + shards) * MIB;
    let configure = |config: &mut Config, random: &mut Random| {
        config.shards = pick(random, &[2, 4, 8, 16]);
        config.maxmemory = maxmemory(config.shards.into());
        config.maxmemory_policy = pick(
            random,
            &[MaxmemoryPolicy::AllkeysLru, MaxmemoryPolicy::AllkeysRandom],
        );
    };
    run(seed, format!("{load:?}"), configure, |scenario| {
        let shards = scenario.shards() as u64;
        // The last threshold in docs/internals/design/memory.md, "Eviction", and what each core may allocate between two checks.
        let bound = maxmemory(shards) * 9 / 8 + shards * (2 * MIB + MIB / 4);
        let mut peak = 0;
        scenario.load = Some(load);
        while scenario.pipelines * 100 * keys_per_op * VALUE_BYTES < 3 * bound / 2 {
            scenario.step()?;
            peak = peak.max(
                scenario
                    .simulation
                    .server
                    .state
                    .observatory
                    .settled_memory(),
            );
        }
        let evicted = scenario
            .simulation
            .server
            .state
            .observatory
            .sum(|core| core.evicted.get());
        let measured = format!(
            "peak {} KiB, maxmemory {} KiB, bound {} KiB, {evicted} keys evicted",
            peak >> 10,
            maxmemory(shards) >> 10,
            bound >> 10
        );
        // Refusing the writes would hold the bound too.
        match peak <= bound && evicted * VALUE_BYTES >= bound / 2 {
            true => Ok(measured),
            false => Err(measured),
        }
    })
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn maxmemory_holds_under_saturation() {
    check_seeds(10, check_memory);
}

/// The memory in flight takes the server beyond `maxmemory`, which must evict nothing.
fn check_burst(seed: u64) -> Verdict {
    const MAXMEMORY: u64 = 2 * MIB;
    let configure = |config: &mut Config, random: &mut Random| {
        config.shards = pick(random, &[1, 2, 4]);
        (config.maxmemory, config.maxmemory_policy) = (MAXMEMORY, MaxmemoryPolicy::AllkeysLru);
    };
    run(seed, "a burst".to_owned(), configure, |scenario| {
        let (state, mut peak) = (scenario.simulation.server.state.clone(), 0);
        scenario.load = Some(Load::Burst);
        while scenario.pipelines < LOAD_CLIENTS as u64 {
            scenario.step()?;
            peak = peak.max(state.observatory.used_memory());
        }
        let evicted = state.observatory.sum(|core| core.evicted.get());
        let measured = format!("peak {} KiB, {evicted} keys evicted", peak >> 10);
        match peak > MAXMEMORY && evicted == 0 {
            true => Ok(measured),
            false => Err(measured),
        }
    })
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn only_stored_memory_evicts_keys() {
    check_seeds(4, check_burst);
}

/// One pipeline for each kind of request.
fn light_pipelines() -> Vec<Vec<Op>> {
    let batched = [
        "GET n0",
        "SET a 1",
        "MGET n0 n1 n2 n3",
        "MSET a 1 b 1 c 1",
        "PING",
        "TIME",
        "SELECT 0",
        "PUBLISH news message",
        "DBSIZE",
    ];
    let exec = Op::exec(vec![Op::line("SET a 1"), Op::line("SET b 1")]);
    let mut pipelines = Vec::from(batched.map(|line| vec![Op::line(line); 100]));
    pipelines.extend([
        vec![exec.clone()],
        vec![Op::line("WATCH n0"), exec],
        vec![Op::eval("return redis.call('incr',KEYS[1])", "1 n0")],
        vec![Op::eval(
            "return redis.call('mget','n0','n1','n2','n3')",
            "0",
        )],
        vec![Op::line("FCALL undeclared 1 log x n1")],
        vec![Op::line("LMOVE l0 l1 LEFT RIGHT")],
        vec![Op::line("RPUSH queue x"), Op::line("BLPOP absent queue 0")],
        vec![Op::line("SUBSCRIBE other")],
        vec![Op::line("CLIENT LIST ID 1")],
    ]);
    pipelines
}

/// Connects a light client of each kind to the saturated server. These and the load clients must get their replies in time.
fn check_waiting(seed: u64) -> Verdict {
    let load = BUSY_LOADS[seed as usize % BUSY_LOADS.len()];
    run(
        seed,
        format!("{load:?}"),
        |_, _| (),
        |scenario| {
            scenario.fill_lists()?;
            scenario.prepare(Op::load_libraries())?;
            for core in 0..scenario.shards() {
                scenario.connect(
                    core,
                    vec![vec![Op::line("HELLO 3"), Op::line("SUBSCRIBE news")]],
                );
            }
            scenario.simulation.settle(false)?;
            scenario.saturate(load)?;
            let (start, mut waiting) = (scenario.now(), Vec::new());
            for pipeline in light_pipelines() {
                let core = scenario.simulation.random.below(64) as usize;
                waiting.push(scenario.connect(core, vec![pipeline]));
            }
            let light = waiting.clone();
            while !waiting.is_empty() {
                scenario.step()?;
                let clients = &scenario.simulation.clients;
                waiting.retain(|client| clients[*client].is_waiting());
                let starts = waiting.iter().map(|client| (*client, start));
                let starts = starts.chain(scenario.sent.into_iter().enumerate());
                let overdue = starts.filter(|(_, start)| {
                    let (ns, rounds) = scenario.since(*start);
                    ns > WAIT_NS_MAX && rounds > WAIT_ROUNDS_MAX
                });
                let overdue: Vec<_> = overdue
                    .filter_map(|(client, _)| clients[client].waits_for())
                    .collect();
                if !overdue.is_empty() {
                    return Err(format!(
                        "no reply after {WAIT_ROUNDS_MAX} rounds to {overdue:?}"
                    ));
                }
            }
            light
                .into_iter()
                .try_for_each(|client| scenario.take_replies(client).map(drop))?;
            let (ns, rounds) = scenario.since(start);
            Ok(format!(
                "all replies after {} ms and {rounds} rounds",
                ns / MS
            ))
        },
    )
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn every_client_is_served_under_saturation() {
    check_seeds(9, check_waiting);
}
