//! Search under the simulated scheduler. Clients must find their own writes, and each core compares its indexes with a rebuild when it
//! stops. In some runs the clock is fast enough for most queries to yield.

use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::World;

use super::client::Value;
use super::workload::Op;
use super::{Simulation, Verdict, check_seeds, draw_config, one_in, pick};

const CREATE: &str = "FT.CREATE main PREFIX 2 d: own: SCHEMA t TEXT g TAG n NUMERIC SORTABLE";
const CREATE_JSON: &str = "FT.CREATE json ON JSON FILTER @n>1 SCHEMA $.n AS n NUMERIC $.v VECTOR HNSW 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
/// It is rolled back if its undeclared key is on another shard.
const SCRIPT: &str = "redis.call('del',KEYS[1]) redis.pcall('hset',ARGV[1],'t','script') return redis.call('ft.search','main','script')";

fn operation(random: &mut Random) -> Op {
    let (key, other, number) = (random.below(12), random.below(12), random.below(5));
    let word = pick(random, &["red", "running", "runs", "blue"]);
    Op::line(&match random.below(21) {
        0..5 => format!("HSET d:{key} t {word} g {word} n {number}"),
        5 => format!("HSET d:{key} n {word} extra {word}"),
        6 | 7 => format!("JSON.SET d:{key} $ {{\"n\":{number},\"v\":[{key},{other}]}}"),
        8 => format!("DEL d:{key} d:{other}"),
        9 => format!("RENAME d:{key} d:{other}"),
        10 => format!("PEXPIRE d:{key} {}", pick(random, &[1, 100_000])),
        11 => format!("HPEXPIRE d:{key} 1 FIELDS 1 t"),
        12 => return Op::eval(SCRIPT, &format!("1 d:{key} d:{other}")),
        13 => return Op::exec(vec![Op::line("SWAPDB 0 1"), Op::line("SWAPDB 0 1")]),
        14 => pick(random, &[CREATE_JSON, CREATE_JSON, "FT.DROPINDEX json DD"]).into(),
        15 => pick(
            random,
            &[
                "FT.ALTER main SCHEMA ADD extra TAG",
                "FT.SYNUPDATE main colors red blue",
            ],
        )
        .into(),
        16 => format!("SETRANGE filler:{key} 150000 x"),
        17 => "FT.INFO main".into(),
        _ => format!("FT.SEARCH main {word} WITHSCORES"),
    })
}

/// Some operations, and then a write with the query that must find it.
fn pipeline(random: &mut Random, client: u64) -> Vec<Op> {
    let mut ops: Vec<Op> = (0..random.below(8)).map(|_| operation(random)).collect();
    let tag = format!("u{}", random.next_u64());
    ops.push(Op::line(&format!("HSET own:{client} g {tag}")));
    ops.push(Op::line(&format!(
        "FT.SEARCH main @g:{{{tag}}} NOCONTENT TIMEOUT 0"
    )));
    ops
}

fn check_own_writes(simulation: &Simulation) -> Verdict {
    for pair in simulation
        .clients
        .iter()
        .flat_map(|client| client.records.windows(2))
    {
        let Some(key) = pair[0].op.requests[0]
            .get(1)
            .filter(|key| key.starts_with(b"own:"))
        else {
            continue;
        };
        match (&pair[0].replies[..], &pair[1].replies[..]) {
            ([Value::Error(_)], _) | (_, []) => {}
            (_, [Value::Error(error)])
                if error.starts_with("BUSY") || error.contains("rebuilt") => {}
            (_, [Value::Array(found)])
                if *found == [Value::Integer(1), Value::Text(key.clone())] => {}
            (_, replies) => return Err(format!("{:?} got {replies:?}", pair[1].op)),
        }
    }
    Ok(())
}

fn run(simulation: &mut Simulation, random: &mut Random) -> Verdict<u64> {
    simulation.connect(vec![vec![Op::line(CREATE), Op::line(CREATE_JSON)]], true);
    simulation.settle(false)?;
    if one_in(random, 2) {
        simulation.server.world.state().clock_read_ns = 300_000;
    }
    for client in 0..4 {
        let pipelines = (0..5).map(|_| pipeline(random, client)).collect();
        simulation.connect(pipelines, client > 0);
    }
    simulation.settle(true)?;
    check_own_writes(simulation)?;
    simulation
        .clients
        .iter_mut()
        .for_each(|client| client.close(&simulation.server));
    simulation.settle(false)?;
    simulation.server.check_released()?;
    Ok(simulation.server.stop())
}

#[test]
#[cfg_attr(miri, ignore = "calls Lua")]
fn clients_find_their_writes_and_indexes_equal_a_rebuild() {
    check_seeds(30, |seed| {
        let mut random = Random::new(!seed);
        let mut simulation = Simulation::start(seed, draw_config(&mut random), 50, true);
        simulation.rewrites_left = 0; // the simulated bases hold only the types of the main workload
        let outcome = run(&mut simulation, &mut random);
        World::end();
        outcome.map_err(|problem| format!("seed {seed}: {problem}"))
    });
}
