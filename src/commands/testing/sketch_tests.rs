//! Snapshots and the undo log against random commands of the probabilistic types.

use std::time::Duration;

use super::walk_tests::{World, assert_same, state};
use crate::testing::probabilistic_tests::run_random;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::seeds::{Seed, seeds};
use slotwise_shard::{Progress, Shard, rollback};
use slotwise_store::persistence::background::Layout;

fn filled(seed: u64, random: &mut Random) -> World {
    let mut world = World::new(1 + seed as usize % 3, seed, &[]);
    (0..300).for_each(|_| run_random(&mut world.h, random));
    world
}

/// Runs commands as a script does, and either keeps or undoes them.
fn run_script(world: &mut World, random: &mut Random) {
    let before = state(&world.h.shards);
    world.h.shards.iter_mut().for_each(Shard::begin_undo);
    (0..random.below(30)).for_each(|_| run_random(&mut world.h, random));
    if random.below(2) == 0 {
        world.h.shards.iter_mut().for_each(Shard::end_undo);
    } else {
        rollback(&mut world.h.shards.iter_mut().collect::<Vec<_>>());
        assert_same(&state(&world.h.shards), &before);
    }
}

#[test]
fn a_script_is_rolled_back_completely() {
    for seed in seeds(3) {
        let (_shown, random) = (Seed(seed), &mut Random::new(seed));
        let mut world = filled(seed, random);
        (0..15).for_each(|_| run_script(&mut world, random));
    }
}

#[test]
fn a_snapshot_holds_the_values_at_its_start() {
    for seed in seeds(3) {
        let (_shown, random) = (Seed(seed), &mut Random::new(seed));
        let mut world = filled(seed, random);
        let expected = state(&world.h.shards);
        let (_, ended) = world.begin(Layout::Joined);
        while !world.is_scanned() {
            (0..random.below(20)).for_each(|_| run_random(&mut world.h, random));
            if random.below(8) == 0 {
                run_script(&mut world, random);
            }
            for shard in 0..world.h.shards.len() {
                if world.step(shard, 1 + random.below(3)) == Progress::Waiting {
                    std::thread::sleep(Duration::from_micros(200));
                }
            }
        }
        assert!(ended.recv().unwrap());
        assert_same(&world.read(Layout::Joined), &expected);
    }
}
