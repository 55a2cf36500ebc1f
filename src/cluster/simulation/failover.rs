//! Election delays, and primaries that restart with less data than their replicas.

use super::scenarios::{cluster_after, server, settings_with_validity, settled};
use super::world::World;
use super::{Seed, seeds};
use slotwise_store::persistence::loading::StartupData;

const TIMEOUT_MS: i64 = 6000;

fn cluster(seed: u64, primaries: usize, replicas: usize) -> World {
    let settings = settings_with_validity(TIMEOUT_MS);
    cluster_after(seed, primaries, replicas, &settings, TIMEOUT_MS)
}

fn restart(world: &mut World, at: usize, data: StartupData) {
    world.kill(at);
    world.start_with(at, data);
}

/// The first machine that serves slot 0, if one does within `ms`.
fn next_server(world: &mut World, ms: i64) -> Option<usize> {
    world.run_until(ms, |world| server(world, 0).is_some());
    server(world, 0)
}

fn voters(world: &World) -> impl Iterator<Item = usize> {
    let voters = world.running().filter(|(_, node)| node.me().is_voter());
    voters.map(|(at, _)| at)
}

fn epoch(world: &World) -> u64 {
    let epochs = world.running().map(|(_, node)| node.current_epoch());
    epochs.max().unwrap()
}

#[test]
fn simultaneous_failures_need_one_epoch_each_and_no_delay() {
    for seed in seeds(4) {
        let _seed = Seed(seed);
        let mut world = cluster(seed, 7, 1 + seed as usize % 2);
        let before = epoch(&world);
        (0..3).for_each(|at| world.crash(at));
        assert!(world.run_until(TIMEOUT_MS + 700, |world| voters(world).count() == 7));
        assert_eq!(epoch(&world), before + 3);
    }
}

#[test]
fn a_primary_with_less_data_yields_to_its_best_replica() {
    for seed in seeds(6) {
        let _seed = Seed(seed);
        // With fewer than three primaries, the election needs the vote of the one that yields.
        let primaries = 1 + seed as usize % 3;
        let data = [StartupData::Nothing, StartupData::UpTo(10)][seed as usize % 2];
        let mut world = cluster(seed, primaries, 2);
        world.machines[2 * primaries].offset = 1_000_000;
        restart(&mut world, 0, data);
        assert_eq!(next_server(&mut world, 1000), Some(2 * primaries));
        settled(&mut world, 20_000);
        assert!(world.run_until(3000, |world| world.machines[0].offset >= 1_000_000));
    }
}

#[test]
fn all_primaries_can_yield_at_once() {
    for seed in seeds(4) {
        let _seed = Seed(seed);
        let mut world = cluster(seed, 5, 1);
        (0..5).for_each(|at| restart(&mut world, at, StartupData::Nothing));
        assert!(world.run_until(4000, |world| voters(world).eq(5..10)));
        settled(&mut world, 20_000);
    }
}

#[test]
fn a_primary_with_all_its_data_stays_whether_or_not_its_replica_runs() {
    let mut world = cluster(1, 3, 1);
    for _ in 0..2 {
        let snapshot = StartupData::UpTo(world.machines[0].offset);
        for data in [snapshot, StartupData::Complete] {
            restart(&mut world, 0, data);
            assert_eq!(next_server(&mut world, 2200), Some(0));
        }
        world.kill(3);
    }
}

#[test]
fn the_files_of_a_restarted_replica_win_only_against_a_primary_without_files() {
    for (data, winner) in [(StartupData::UpTo(10), 0), (StartupData::Nothing, 3)] {
        let mut world = cluster(2, 3, 1);
        restart(&mut world, 3, StartupData::Loading);
        restart(&mut world, 0, data);
        world.run_ms(if winner == 0 { 0 } else { 2 * TIMEOUT_MS });
        world.load(3, StartupData::UpTo(1000));
        assert_eq!(next_server(&mut world, 2200), Some(winner));
    }
}

#[test]
fn an_empty_primary_waits_a_bounded_time_for_a_replica_that_is_lost() {
    for has_reported in [false, true] {
        let mut world = cluster(3, 3, 1);
        restart(&mut world, 0, StartupData::Loading);
        world.run_ms(if has_reported { 500 } else { 0 });
        world.kill(3);
        world.load(0, StartupData::Nothing);
        let bound_ms = TIMEOUT_MS * if has_reported { 6 } else { 1 };
        assert_eq!(next_server(&mut world, bound_ms - 500), None);
        assert_eq!(next_server(&mut world, 1000), Some(0));
        settled(&mut world, 4 * TIMEOUT_MS);
    }
}

#[test]
fn an_empty_primary_keeps_yielding_until_a_majority_is_back() {
    let mut world = cluster(4, 3, 1);
    (0..3).for_each(|at| world.kill(at));
    world.start_with(0, StartupData::Nothing);
    world.run_ms(15 * TIMEOUT_MS);
    world.make_whole();
    assert_eq!(next_server(&mut world, 4 * TIMEOUT_MS), Some(3));
}
