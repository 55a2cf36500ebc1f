//! What Sentinels do when something is lost.

use slotwise_foundation::base::seeds::{Seed, seeds};

use super::world::World;

/// Long enough for all Sentinels to find each other and the replicas.
const FORMING_MS: i64 = 25_000;

/// Sentinels that know each other, and the replicas.
fn formed(seed: u64, watchers: usize, primaries: usize, quorum: usize) -> World {
    let mut world = World::new(seed, watchers, primaries, quorum);
    let is_known = |world: &World| {
        world.watchers.iter().all(|it| {
            let sentinel = it.sentinel.as_ref().expect("nothing goes wrong yet");
            let mut all = sentinel.primaries.values();
            all.all(|primary| primary.peers.len() == watchers - 1 && primary.replicas.len() == 2)
        })
    };
    assert!(
        world.run_until(FORMING_MS, is_known),
        "all know each other in time"
    );
    world.run_ms(2000);
    world
}

/// Asserts that everything settles within `ms`.
fn settles(world: &mut World, ms: i64) {
    let settled = world.run_until(ms, |world| world.why_not_settled().is_none());
    assert!(settled, "after {ms} ms: {:?}", world.why_not_settled());
}

#[test]
fn the_replica_with_the_most_data_takes_over_and_the_old_primary_follows_it() {
    for seed in seeds(5) {
        let _seed = Seed(seed);
        let mut world = formed(seed, 3, 1, 2);
        assert_eq!(world.told(0, "p0"), Some(0));
        world.servers[1].side = 1; // this replica falls behind
        world.run_ms(500);
        world.servers[1].side = 0;
        world.servers[1].offset = 1;
        world.crash_server(0);
        let replaced = world.run_until(10_000, |world| {
            (0..3).all(|at| world.told(at, "p0") == Some(2))
        });
        assert!(replaced, "{:?}", world.why_not_settled());
        assert_eq!(world.checks.elections, 1);
        world.start_server(0);
        settles(&mut world, 30_000);
        assert_eq!(world.servers[0].follows, Some(2));
    }
}

#[test]
fn a_manual_failover_completes_whenever_the_primary_is_lost() {
    for seed in seeds(40) {
        let _seed = Seed(seed);
        let mut world = formed(seed, 1, 1, 2); // the quorum rules out an automatic failover
        world.watcher_answers(0, &["sentinel", "failover", "p0"].map(Vec::from));
        let delay_ms = world.random.below(500) as i64;
        world.run_ms(delay_ms);
        match seed % 2 {
            0 => world.crash_server(0),
            _ => world.servers[0].side = 1,
        }
        assert!(world.run_until(3000, |world| world.told(0, "p0") != Some(0)));
        let promoted = world.told(0, "p0");
        world.run_ms(5000);
        world.servers[0].side = 0;
        world.start_server(0);
        settles(&mut world, 60_000);
        assert_eq!(world.told(0, "p0"), promoted);
    }
}

#[test]
fn a_primary_with_the_longest_time_limit_there_is_is_replaced() {
    let mut world = formed(1, 3, 1, 2);
    for watcher in &mut world.watchers {
        let sentinel = watcher.sentinel.as_mut().expect("nothing has gone wrong");
        for primary in sentinel.primaries.values_mut() {
            primary.failover_timeout_ms = i64::MAX;
        }
    }
    world.crash_server(0);
    let replaced = world.run_until(10_000, |world| {
        (0..3).all(|at| world.told(at, "p0").is_some_and(|server| server != 0))
    });
    assert!(replaced, "{:?}", world.why_not_settled());
}

#[test]
fn a_minority_replaces_nobody_whatever_the_quorum() {
    for seed in seeds(3) {
        let _seed = Seed(seed);
        let mut world = formed(seed, 5, 1, 2);
        // Two Sentinels and the replicas on one side: enough to agree that the primary is down, too few to elect.
        for at in [0, 1] {
            world.watchers[at].side = 1;
        }
        for at in [1, 2] {
            world.servers[at].side = 1;
        }
        world.run_ms(60_000);
        assert_eq!(world.checks.elections, 0);
        assert!(
            (0..5).all(|at| world.told(at, "p0") == Some(0)),
            "{:?}",
            world.why_not_settled()
        );
        // The other Sentinels see their primary, so there is nothing to replace. When the split ends nothing has changed.
        for at in 0..5 {
            world.watchers[at].side = 0;
        }
        for at in 0..3 {
            world.servers[at].side = 0;
        }
        world.run_ms(5000);
        assert_eq!(world.checks.elections, 0);
    }
}

#[test]
fn fewer_than_the_quorum_replace_nobody() {
    let mut world = formed(1, 5, 1, 4);
    world.crash_watcher(3);
    world.crash_watcher(4);
    world.crash_server(0);
    world.run_ms(60_000);
    assert_eq!(world.checks.elections, 0);
    world.start_watcher(3);
    let replaced = world.run_until(60_000, |world| world.told(0, "p0") != Some(0));
    assert!(replaced, "four are enough");
}

#[test]
fn split_votes_cost_a_moment_and_not_the_time_of_a_failover() {
    for seed in seeds(20) {
        let _seed = Seed(seed);
        let mut world = formed(seed, 5, 1, 3);
        world.crash_server(0);
        let replaced = world.run_until(3000, |world| world.told(0, "p0") != Some(0));
        assert!(replaced, "{:?}", world.why_not_settled());
    }
}

#[test]
fn a_sentinel_whose_clock_jumps_begins_nothing_for_half_a_minute() {
    let mut world = formed(1, 3, 1, 2);
    for at in 0..3 {
        world.watchers[at].clock_ms += 3_600_000;
    }
    world.run_ms(1000);
    world.crash_server(0);
    world.run_ms(27_000);
    assert_eq!(world.checks.elections, 0);
    let replaced = world.run_until(20_000, |world| world.told(0, "p0") != Some(0));
    assert!(replaced, "then it goes on");
}

#[test]
fn whatever_goes_wrong_there_is_one_primary_once_all_is_whole_again() {
    for seed in seeds(6) {
        let _seed = Seed(seed);
        let watchers = 3 + (seed % 5) as usize;
        let primaries = 1 + (seed % 3) as usize;
        let quorum = 2 + seed as usize % (watchers - 1);
        let mut world = formed(seed, watchers, primaries, quorum);
        world.crash_one_in = 20;
        for _ in 0..40 {
            cause_fault(&mut world);
            let pause_ms = 50 + world.random.below(4000) as i64;
            world.run_ms(pause_ms);
        }
        world.crash_one_in = 0;
        for at in 0..world.servers.len() {
            world.servers[at].side = 0;
            world.start_server(at);
        }
        for at in 0..watchers {
            world.watchers[at].side = 0;
            if world.watchers[at].sentinel.is_none() {
                world.start_watcher(at);
            }
        }
        settles(&mut world, 180_000);
    }
}

/// One random fault, or the end of one.
fn cause_fault(world: &mut World) {
    let watcher = world.random.below(world.watchers.len() as u64) as usize;
    let server = world.random.below(world.servers.len() as u64) as usize;
    match world.random.below(10) {
        0 => {
            for at in 0..world.watchers.len() {
                world.watchers[at].side = u8::from(world.random.below(3) == 0);
            }
            for at in 0..world.servers.len() {
                world.servers[at].side = u8::from(world.random.below(3) == 0);
            }
        }
        1 | 2 => {
            for at in 0..world.watchers.len() {
                world.watchers[at].side = 0;
            }
            for at in 0..world.servers.len() {
                world.servers[at].side = 0;
            }
        }
        3 => world.crash_watcher(watcher),
        4 | 5 => {
            for at in 0..world.watchers.len() {
                if world.watchers[at].sentinel.is_none() {
                    world.start_watcher(at);
                }
            }
        }
        6 => world.crash_server(server),
        7 | 8 => {
            for at in 0..world.servers.len() {
                world.start_server(at);
            }
        }
        _ => {
            let jump_ms = world.random.below(20_000) as i64 - 10_000;
            world.watchers[watcher].clock_ms += jump_ms;
        }
    }
}
