//! The procedures of docs/failover.md that change the members of a cluster, with the commands that `redis-cli --cluster` sends.

use kernel::host::address;
use kernel::random::Random;
use kernel::{MS, SECOND};

use crate::availability::{PROBES, acknowledges, require_service, with_raft_role};
use crate::connection::PORT;
use crate::executor::{now, sleep};
use crate::faults::{Fault, restart};
use crate::health::{Node, agreed_cluster, nodes};
use crate::operator::{attempt, insist, primary_of};
use crate::world::{World, note};

/// Destroys a node, removes it from the cluster, and adds an empty replica in its place.
pub async fn replace(world: &World, node: &Node) {
    let (machine, group) = (world.machine(node.host), world.setup.group_of(node.host));
    machine.cut_power();
    machine.delete_files(|_| true);
    let primary = world
        .eventually(async || primary_of(world, &group).await)
        .await;
    forget(world, node).await;
    machine.boot();
    world.start(node.host);
    add_replica(world, node.host, primary.host).await;
}

/// Resets a running replica, and adds it again under its old ID or a new one.
pub async fn reset(world: &World, node: &Node, random: &mut Random) {
    let host = node.host;
    // A concurrent fault may have promoted it, and a primary with keys refuses.
    let how = random.pick(&["SOFT", "HARD"]);
    if let Err(error) = world.call(host, &format!("CLUSTER RESET {how}")).await {
        return note(error);
    }
    note(format!("node {host} is reset: {how}"));
    world.machine(host).has_lost_data.set(true);
    // A forgotten ID is banned for a minute.
    if how == "HARD" {
        forget(world, node).await;
    }
    sleep(0..SECOND).await;
    let peer = world.setup.group_of(host).find(|&it| it != host);
    add_replica(world, host, peer.expect("a replica has a primary")).await;
}

/// All but one node of each group crash. The operator takes over and forgets them, and then they return.
pub async fn lose_majority(world: &World, cluster: &[Node], random: &mut Random) {
    let non_keepers = with_raft_role(world, "none").await;
    let mut survivors = Vec::new();
    for group in &world.setup.groups {
        let any = group.start + random.index(group.len());
        survivors.push(
            group
                .clone()
                .find(|it| non_keepers.contains(it))
                .unwrap_or(any),
        );
    }
    note(format!("only nodes {survivors:?} keep running"));
    let lost = || cluster.iter().filter(|it| !survivors.contains(&it.host));
    lost().for_each(|node| world.machine(node.host).kill());
    sleep(2 * SECOND..3 * SECOND).await;
    for &host in &survivors {
        attempt(world, host, "CLUSTER FAILOVER TAKEOVER").await;
    }
    require_service(world).await;
    for node in lost() {
        forget(world, node).await;
    }
    lost().for_each(|node| world.start(node.host));
    let end = now() + 4 * SECOND;
    while now() < end {
        for (node, key) in lost().flat_map(|node| PROBES.map(|key| (node, key))) {
            if acknowledges(node.host, key).await {
                world.fail(&format!(
                    "split brain: forgotten node {} accepts {key}",
                    node.host
                ));
            }
        }
        sleep(200 * MS..600 * MS).await;
    }
    for node in lost() {
        insist(world, node.host, "CLUSTER RESET HARD").await;
    }
    for (group, &survivor) in world.setup.groups.iter().zip(&survivors) {
        for host in group.clone().filter(|&it| it != survivor) {
            add_replica(world, host, survivor).await;
        }
    }
}

/// Restarts the nodes of a group one by one, some with a new bus port.
pub async fn rolling_restart(world: &World, host: usize, random: &mut Random) {
    for host in world.setup.group_of(host) {
        let port = &world.machine(host).bus_port;
        port.set(port.get() + random.pick(&[0, 1]));
        restart(
            world,
            host,
            Fault::Shutdown,
            random.range(0..SECOND),
            random,
        )
        .await;
        world.eventually(async || agreed_cluster(world).await).await;
    }
}

/// Sends CLUSTER FORGET to all other running nodes.
async fn forget(world: &World, node: &Node) {
    let command = format!("CLUSTER FORGET {}", node.id);
    for machine in world
        .machines
        .iter()
        .filter(|it| it.host != node.host && it.is_running())
    {
        let forget = async || match world.call(machine.host, &command).await {
            Err(error) if !error.contains("Unknown node") => Err(error),
            _ => Ok(()),
        };
        world.eventually(forget).await;
    }
}

/// Adds an empty node to the group of `peer`.
async fn add_replica(world: &World, host: usize, peer: usize) {
    let meet = format!(
        "CLUSTER MEET {} {PORT} {}",
        address(peer),
        world.machine(peer).bus_port.get()
    );
    let add = async || {
        world.call(host, &meet).await?;
        let view = nodes(world, peer).await?;
        let id = world.call(peer, "CLUSTER MYID").await?;
        let own = view
            .iter()
            .find(|it| it.id == id.text())
            .expect("a node lists itself");
        world
            .call(host, &format!("CLUSTER REPLICATE {}", own.group))
            .await
    };
    world.eventually(add).await;
}
