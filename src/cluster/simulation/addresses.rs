//! All machines restart at new addresses, which the name server learns late.

use super::super::address::{IpText, literal};
use super::super::settings::Settings;
use super::scenarios::{cluster_after, settings, settled};
use super::world::World;
use super::{Seed, seeds};

/// How soon after the name server a cluster has to recover. A primary that was in a minority waits for five seconds of that.
const RECOVERY_MS: i64 = 8000;

fn host(at: usize) -> String {
    format!("node-{at}.example")
}

/// A cluster with the default node timeout, whose machines announce host names.
fn named_cluster(seed: u64, replicas: usize) -> World {
    let mut world = cluster_after(seed, 3, replicas, &settings(15_000), 0);
    for at in 0..world.machines.len() {
        let settings = Settings {
            hostname: host(at),
            replica_validity_factor: Settings::default().replica_validity_factor,
            ..world.machines[at].settings.clone()
        };
        world.machines[at].settings = settings.clone();
        world.act_on(at, |cluster, now_ms| cluster.configure(now_ms, settings));
    }
    update_names(&mut world);
    world.run_ms(30_000);
    world
}

fn update_names(world: &mut World) {
    for (at, machine) in world.machines.iter().enumerate() {
        world.names.insert(host(at), machine.ip);
    }
}

/// Stops all machines, and gives each an address drawn from the old ones and as many new ones, or only from the new ones.
fn stop_and_move(world: &mut World, round: usize, reuses_addresses: bool) {
    let count = world.machines.len();
    let new_ip = |at| literal(format!("10.{round}.9.{at}").as_bytes()).unwrap();
    let mut ips: Vec<IpText> = (0..count).map(new_ip).collect();
    if reuses_addresses {
        ips.extend(world.machines.iter().map(|machine| machine.ip));
    }
    for at in 0..count {
        world.kill(at);
        let drawn = world.random.below(ips.len() as u64) as usize;
        world.machines[at].ip = ips.swap_remove(drawn);
    }
}

/// Whether the cluster is settled, and each node has a working link to the right address of each other one.
fn has_recovered(world: &World) -> bool {
    let is_linked = world.running().all(|(_, cluster)| {
        let mut others = cluster.nodes().iter().filter(|(_, node)| !node.is_myself());
        others.all(|(key, node)| {
            let machine = world.find(node.id).map(|at| &world.machines[at]);
            machine.is_some_and(|machine| machine.ip == node.address.ip)
                && cluster.members().has_answered(key)
        })
    });
    is_linked && world.is_settled()
}

#[test]
fn a_cluster_recovers_soon_after_the_name_server_has_its_new_addresses() {
    for seed in seeds(6) {
        let _seed = Seed(seed);
        let mut world = named_cluster(seed, (seed % 3) as usize);
        for (round, stale_ms) in [0, 3000, 40_000, 0, 40_000].into_iter().enumerate() {
            stop_and_move(&mut world, round + 1, round >= 3);
            (0..world.machines.len()).for_each(|at| world.start(at));
            world.run_ms(stale_ms);
            update_names(&mut world);
            assert!(
                world.run_until(RECOVERY_MS, has_recovered),
                "round {round}: {:?}",
                world.why_not_settled()
            );
            world.run_ms(5000);
            settled(&mut world, 0);
        }
    }
}

#[test]
fn a_primary_that_returns_after_the_others_have_flagged_it_is_soon_served_again() {
    for seed in seeds(4) {
        let _seed = Seed(seed);
        let mut world = named_cluster(seed, (seed % 2) as usize);
        stop_and_move(&mut world, 1, false);
        update_names(&mut world);
        (1..world.machines.len()).for_each(|at| world.start(at));
        let late = world.machines[1]
            .cluster
            .as_ref()
            .unwrap()
            .owner(0)
            .unwrap();
        let is_flagged = |world: &World| {
            let observer = world.machines[1].cluster.as_ref().unwrap();
            observer.nodes()[late].has_failed()
        };
        assert!(world.run_until(60_000, is_flagged));
        world.start(0);
        assert!(
            world.run_until(RECOVERY_MS, has_recovered),
            "{:?}",
            world.why_not_settled()
        );
    }
}
