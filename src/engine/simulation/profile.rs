//! Counts the cross-core work per request in the simulator, for core counts that the test machine does not have.

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::World;
use slotwise_foundation::config::Config;

use super::Simulation;
use super::workload::Op;

const CLIENTS_PER_CORE: usize = 2;
const PIPELINES: usize = 3;
const DEPTH: usize = 100;

/// Work per request.
#[derive(Debug)]
struct Profile {
    /// Envelopes in the inboxes, and fragments in the queues of transactions.
    messages: f64,
    wake_ups: f64,
    /// Accesses to memory that all cores use.
    global: f64,
    /// The share of the cores' work that sequences transactions, which one core does at a time.
    serial: f64,
    /// See `Server::merge_work`.
    merge: [f64; 4],
    lends: u64,
}

fn request(name: &str, random: &mut Random) -> Op {
    let mut key = || format!("key{}", random.below(100_000));
    match name {
        "GET" => Op::line(&format!("GET {}", key())),
        "SET" => Op::line(&format!("SET {} v", key())),
        "MSET of 10" => {
            Op::line(&(0..10).fold("MSET".to_owned(), |line, _| format!("{line} {} v", key())))
        }
        "EVAL, one key" => Op::line(&format!(
            "EVAL return(redis.call('incr',KEYS[1])) 1 {}",
            key()
        )),
        _ => Op::exec(vec![
            Op::line(&format!("SET {} v", key())),
            Op::line(&format!("SET {} v", key())),
        ]),
    }
}

fn profile(name: &str, shards: usize) -> Profile {
    let mut config = Config::default();
    config.shards = shards as u32;
    let mut simulation = Simulation::start(1, config, 200, true);
    let mut random = Random::new(1);
    simulation.connect(vec![vec![request(name, &mut random)]], true);
    simulation.settle(false).unwrap();
    let server = &simulation.server;
    let (merged, lends) = (
        server.merge_work(),
        server.state.observatory.sum(|core| core.lends.get()),
    );
    let mut state = server.world.state();
    (state.counts, state.wake_ups) = (Some(Default::default()), 0);
    drop(state);
    for id in 1..=CLIENTS_PER_CORE * shards {
        let pipeline = |_| (0..DEPTH).map(|_| request(name, &mut random)).collect();
        let pipelines = (0..PIPELINES).map(pipeline).collect();
        let client = super::Client::steady(&simulation.server, id, id % shards, pipelines);
        simulation.clients.push(client);
    }
    simulation.settle(false).unwrap();
    let server = &simulation.server;
    let requests = (CLIENTS_PER_CORE * shards * PIPELINES * DEPTH) as f64;
    let mut state = server.world.state();
    let counts = state.counts.take().unwrap_or_default();
    let is_global =
        |address: &usize, cores: u64| server.links.is_global(*address) && cores.count_ones() > 1;
    let accesses = counts.accesses.iter();
    let global = accesses.filter(|(address, it)| is_global(address, it.cores));
    let envelopes = server.state.observatory.sum(|core| core.batches.get());
    let profile = Profile {
        messages: (envelopes + counts.queued) as f64 / requests,
        wake_ups: state.wake_ups as f64 / requests,
        global: global.map(|(_, it)| it.count).sum::<u64>() as f64 / requests,
        serial: counts.serial_ns as f64 / counts.work_ns as f64,
        merge: std::array::from_fn(|at| (server.merge_work()[at] - merged[at]) as f64 / requests),
        lends: server.state.observatory.sum(|core| core.lends.get()) - lends,
    };
    drop(state);
    server.stop();
    World::end();
    profile
}

/// With `--nocapture` it prints the table in docs/internals/experiments.md.
#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn pipelines_share_their_cross_core_work() {
    for name in [
        "GET",
        "SET",
        "MSET of 10",
        "EVAL, one key",
        "EXEC, two keys",
    ] {
        for shards in [2, 8, 64] {
            let it = profile(name, shards);
            let (messages, [inputs, lookups, bytes, copied]) = (it.messages, it.merge);
            println!(
                "| {name} | {shards} | {messages:.2} | {:.3} | {:.2} | {:.2} % | {inputs:.3} | {lookups:.3} | {bytes:.0} | {copied:.0} |",
                it.wake_ups,
                it.global,
                100.0 * it.serial,
            );
            if name.starts_with("MSET") {
                assert!(
                    inputs * (DEPTH as f64) < 2.0,
                    "{shards} shards: a pipeline is merged as a whole"
                );
                assert!(
                    copied < bytes / 10.0,
                    "{shards} shards: {copied} of {bytes} bytes"
                );
            }
            assert_eq!(it.lends, 0, "{name} with {shards} shards");
            assert!(
                messages * (DEPTH as f64) < 4.0 * shards as f64,
                "{name} with {shards} shards"
            );
        }
    }
}
