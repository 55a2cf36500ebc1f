//! Automatic rebalancing in the simulated cluster, with the migrations, faults and verifying client of `migration.rs`.

use super::migration::{FAULTS, Fault, NODE_TIMEOUT_MS, Run};
use super::scenarios::{cluster_after, settings};
use super::world::World;
use super::{Seed, seeds};
use crate::rebalance::message::{Loads, Resources, SlotLoad, State};
use crate::{Cluster, Settings};
use slotwise_foundation::config::RebalanceMode;

const RESOURCES: Resources = Resources {
    cores: 4,
    cpu_percent: 80,
    busiest_core_percent: 80,
    used_bytes: 0,
    limit_bytes: 1 << 40,
    keys: 0,
};

fn rebalancing(node_timeout_ms: i64, rebalance_interval_ms: i64) -> Settings {
    Settings {
        rebalance: RebalanceMode::On,
        rebalance_interval_ms,
        ..settings(node_timeout_ms)
    }
}

/// Answers the requests for measurements with an even but noisy load.
fn measure(world: &mut World) {
    let now_ms = world.now_ms();
    for at in 0..world.machines.len() {
        let machine = &mut world.machines[at];
        let Some(cluster) = &mut machine.cluster else {
            continue;
        };
        cluster.with_rebalancer(now_ms, |it, _, _| {
            it.observe_resources(RESOURCES, Vec::new())
        });
        if std::mem::take(&mut machine.measures) {
            let drift = 83 + world.random.below(35);
            let load = |slot| SlotLoad {
                slot,
                is_indexed: false,
                cpu_ns: drift * (50 + world.random.below(101)),
                bytes: 100_000,
            };
            let slots = cluster.me().slots.iter().map(load).collect();
            let loads = Loads {
                slots,
                hot_keys: Vec::new(),
                busiest_core_percent: 80,
            };
            world.act_on(at, |cluster, now_ms| {
                cluster.with_rebalancer(now_ms, |it, cx, jobs| it.slots_measured(cx, jobs, loads))
            });
        }
    }
}

fn run_until(run: &mut Run, what: &str, is_done: impl Fn(&Run) -> bool) {
    let end_ms = run.world.now_ms() + 120_000;
    while !is_done(run) {
        let status = || {
            run.world
                .running()
                .next()
                .unwrap()
                .1
                .rebalance_status()
                .1
                .reason
        };
        assert!(run.world.now_ms() < end_ms, "no {what}: {}", status());
        for _ in 0..5 {
            measure(&mut run.world);
            run.advance();
        }
    }
}

fn find(run: &Run, is_meant: impl Fn(&Cluster) -> bool) -> Vec<usize> {
    run.world
        .running()
        .filter(|(_, it)| is_meant(it))
        .map(|(at, _)| at)
        .collect()
}

/// The nodes of the running job and the coordinator.
fn involved(run: &Run) -> Vec<usize> {
    let mut nodes = find(run, |it| !it.jobs().active().is_empty());
    if !nodes.is_empty() {
        nodes.extend(find(run, |it| it.rebalance_status().0 == Some(it.my_id())));
    }
    nodes
}

/// Gives the first primary a weight, disturbs the resulting moves, and checks that all shares follow the weights in the end.
fn reweigh(world: World, weight: u16, fault: Fault) {
    let mut run = Run::of(world);
    let primaries = find(&run, |it| it.me().is_voter()).len();
    measure(&mut run.world);
    run.world.act_on(0, |it, now_ms| {
        it.with_rebalancer(now_ms, |it, cx, jobs| it.set_weight(cx, jobs, weight))
            .unwrap()
    });
    let earliest_ms = run.world.now_ms() + 100;
    run_until(&mut run, "job", |run| {
        run.world.now_ms() > earliest_ms && !involved(run).is_empty()
    });
    let victims = involved(&run);
    (0..run.world.random.below(40)).for_each(|_| run.advance());
    let victim = victims[run.world.random.below(victims.len() as u64) as usize];
    run.cause(fault, victim);

    let is_idle = |(_, it): (usize, &Cluster)| it.rebalance_status().1.state == State::Idle;
    run_until(&mut run, "balance", |run| {
        run.world.running().all(is_idle) && run.is_quiet()
    });
    let per_weight = 16384.0 / (primaries - 1 + usize::from(weight)) as f64;
    for (at, node) in run.world.running().filter(|(_, it)| it.me().is_voter()) {
        let share =
            node.me().slot_count as f64 / (per_weight * f64::from(node.rebalancer().weight()));
        assert!(
            (0.8..1.2).contains(&share),
            "machine {at} has {share} of its share"
        );
    }
    run.finish();
}

#[test]
fn shares_follow_the_weights_despite_a_fault() {
    for seed in seeds(2 * FAULTS.len() as u64) {
        let _seed = Seed(seed);
        let world = cluster_after(seed, 4, 1, &rebalancing(NODE_TIMEOUT_MS, 500), 0);
        reweigh(
            world,
            [0, 3][seed as usize % 2],
            FAULTS[seed as usize % FAULTS.len()],
        );
    }
}

#[test]
fn a_primary_is_drained_among_a_hundred_nodes_despite_a_crash() {
    reweigh(
        cluster_after(1, 25, 3, &rebalancing(15_000, 3000), 0),
        0,
        Fault::Restart,
    );
}

#[test]
fn a_balanced_cluster_makes_no_move_in_four_noisy_hours() {
    let mut world = cluster_after(1, 3, 0, &rebalancing(15_000, 60_000), 0);
    for _ in 0..4 * 3600 {
        measure(&mut world);
        world.run_ms(1000);
    }
    for (_, node) in world.running() {
        let status = node.rebalance_status().1;
        assert_eq!(
            (status.state, status.failed_jobs, node.jobs().iter().count()),
            (State::Idle, 0, 0)
        );
    }
}
