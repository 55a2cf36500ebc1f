//! Checks that a small request ends within a bounded number of steps, whatever other clients fail to read or to send.

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::World;
use slotwise_foundation::config::Config;

use super::client::{Client, Value};
use super::workload::Op;
use super::{Simulation, Verdict, check_seeds, one_in, pick};

/// The preemption points within which a small request ends. They include the work for the large requests before it.
const STEPS_MAX: u64 = 200_000;
const RANGE: &str = "return redis.call('lrange',KEYS[1],0,ARGV[1])";

/// A pipeline that reads `count` values of 8 KB, or one of a single byte if `count` is zero.
fn read(random: &mut Random, count: usize) -> Vec<Op> {
    let keys =
        (0..count.max(2)).map(|it| format!("{}{}", if count == 0 { "x" } else { "k" }, it % 4));
    let gets = || {
        keys.clone()
            .map(|it| Op::line(&format!("GET {it}")))
            .collect()
    };
    match random.below(5) {
        0 => vec![Op::line(&format!("LRANGE list 0 {count}"))],
        1 => vec![Op::eval(RANGE, &format!("1 list {count}"))],
        2 => vec![Op::exec(gets())],
        3 => gets(),
        _ => {
            vec![Op::line(&keys.fold("MGET".to_owned(), |line, key| {
                format!("{line} {key}")
            }))]
        }
    }
}

/// Runs until the last client has its replies. No timer may be needed for that.
fn await_replies(simulation: &mut Simulation) -> Verdict {
    let begun = simulation.server.world.state().steps;
    let index = simulation.clients.len() - 1;
    let idle_ns = simulation.idle_ns;
    while simulation.clients[index].is_waiting() {
        simulation.step(false)?;
        let steps = simulation.server.world.state().steps - begun;
        if let Some(op) = simulation.clients[index].waits_for()
            && (steps > STEPS_MAX || simulation.idle_ns > idle_ns)
        {
            return Err(format!(
                "{op:?} waits for a timer or for others, after {steps} steps"
            ));
        }
    }
    let mut replies = simulation.clients[index]
        .records
        .iter()
        .flat_map(|it| &it.replies);
    match replies.find(|it| matches!(it, Value::Error(_))) {
        Some(error) => Err(format!("a small request got {error:?}")),
        None => Ok(()),
    }
}

fn run(simulation: &mut Simulation, random: &mut Random) -> Verdict {
    let value = "v".repeat(8000);
    let mut fill = vec![Op::line("RPUSH list x"), Op::line("MSET x0 0 x1 1")];
    fill.extend((0..4).map(|it| Op::line(&format!("SET k{it} {value}"))));
    fill.extend((0..40).map(|_| Op::line(&format!("RPUSH list {value}"))));
    simulation.connect(vec![fill], true);
    simulation.settle(false)?;
    let shards = simulation.server.shards() as u64;
    for _ in 0..12 {
        for _ in 0..1 + random.below(6) {
            let (pipeline, sent_bytes) = match one_in(random, 4) {
                true => (
                    vec![Op::line(&format!("SET k0 {}", value.repeat(40)))],
                    100_000,
                ),
                false => (read(random, 40), usize::MAX),
            };
            let (id, core) = (simulation.clients.len(), random.below(shards) as usize);
            let client = Client::stalled(&simulation.server, id, core, &pipeline, sent_bytes);
            simulation.clients.push(client);
        }
        let (id, core) = (simulation.clients.len(), random.below(shards) as usize);
        let pipelines = (0..3).map(|_| read(random, 0)).collect();
        let client = Client::steady(&simulation.server, id, core, pipelines);
        simulation.clients.push(client);
        await_replies(simulation)?;
    }
    match simulation
        .server
        .state
        .observatory
        .sum(|core| core.in_flight_waits.get())
    {
        0 => Err("there was no backpressure".to_owned()),
        _ => Ok(()),
    }
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn small_requests_end_whatever_other_clients_fail_to_read() {
    check_seeds(24, |seed| {
        let (mut random, mut config) = (Random::new(!seed), Config::default());
        config.shards = [1, 2, 16][seed as usize % 3];
        (config.in_flight_memory_limit, config.borrow) = (1 << 20, !one_in(&mut random, 3));
        let mut simulation = Simulation::start(seed, config, pick(&mut random, &[15, 200]), false);
        let outcome = run(&mut simulation, &mut random).map(|()| simulation.server.stop());
        World::end();
        outcome.map_err(|problem| format!("seed {seed}: {problem}"))
    });
}
