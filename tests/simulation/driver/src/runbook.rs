//! The procedures of docs/runbook.md that change the members of a cluster. What an interrupted `redis-cli --cluster` has
//! left undone is completed with single commands.

use kernel::host::address;
use kernel::random::Random;
use kernel::{MS, SECOND};

use crate::availability::{PROBES, acknowledges, require_service, with_raft_role};
use crate::connection::{PORT, Reply};
use crate::console::{self, endpoint};
use crate::executor::{now, random, sleep};
use crate::faults::{Fault, exclusively, restart};
use crate::health::{Node, agreed_cluster, nodes};
use crate::operator::{attempt, insist, primary_of};
use crate::world::{World, note};

/// Destroys a node, removes it from the cluster, and adds an empty replica in its place.
pub async fn replace(world: &World, node: &Node) {
    let (machine, group) = (world.machine(node.host), world.setup.group_of(node.host));
    machine.has_lost_data.set(true);
    machine.cut_power();
    machine.delete_files(|_| true);
    // The empty node may answer at the old address before the failover.
    let returns_at_once = random(|it| it.one_in(2));
    if returns_at_once {
        machine.boot();
        world.start(node.host);
    }
    let primary = world
        .eventually(async || primary_of(world, &group).await)
        .await;
    forget(world, node, world.setup.hosts()).await;
    if !returns_at_once {
        if random(|it| it.one_in(2)) {
            machine.change_address();
        }
        machine.boot();
        world.start(node.host);
    }
    add_replica(world, node.host, primary.host).await;
}

/// Removes a running replica with `del-node`, and adds it again.
pub async fn remove(world: &World, node: &Node, random: &mut Random) {
    let peer = world.setup.group_of(node.host).find(|&it| it != node.host);
    let peer = peer.expect("a replica has a primary");
    world.machine(node.host).has_lost_data.set(true);
    let arguments = format!("del-node {} {}", endpoint(peer), node.id);
    // This fault is rare, so its own generator ensures that a fixed range of seeds has complete runs with every build.
    match random.one_in(2) {
        true => console::run(world, &arguments).await.ok(),
        false => console::run_or_interrupt(world, &arguments, 20).await.ok(),
    };
    insist(world, node.host, "CLUSTER RESET HARD").await;
    forget(world, node, world.setup.hosts()).await;
    add_replica(world, node.host, peer).await;
}

/// Resets a running replica, and adds it again under its old ID or a new one.
pub async fn reset(world: &World, node: &Node, random: &mut Random) {
    let host = node.host;
    // A concurrent fault may have promoted it. A primary with keys refuses, but an empty one would drop its slots.
    let info = world.call(host, "INFO replication").await;
    if !info.is_ok_and(|it| it.field("role") == "slave") {
        return note(format!("node {host} is not known to be a replica"));
    }
    let has_restarted = watch_restart(host);
    let how = random.pick(&["SOFT", "HARD"]);
    if let Err(error) = world.call(host, &format!("CLUSTER RESET {how}")).await {
        note(error);
        // A crash may have cost only the reply.
        if world
            .eventually(async || nodes(world, host).await)
            .await
            .len()
            > 1
        {
            return;
        }
    }
    note(format!("node {host} is reset: {how}"));
    world.machine(host).has_lost_data.set(true);
    // A forgotten ID is banned for a minute.
    if how == "HARD" {
        forget(world, node, world.setup.hosts()).await;
    }
    sleep(0..SECOND).await;
    if has_restarted() {
        discard_reloaded_keys(world, host).await;
    }
    let peer = world.setup.group_of(host).find(|&it| it != host);
    add_replica(world, host, peer.expect("a replica has a primary")).await;
}

/// Returns a function that tells whether the node has restarted since this call.
fn watch_restart(host: usize) -> impl Fn() -> bool {
    let process = move || kernel::with(|kernel| kernel.hosts[host].process.id);
    let first = process();
    move || process() != first
}

/// A reset node that restarts loads its old snapshot and adopts the slots of those keys, as in Redis.
async fn discard_reloaded_keys(world: &World, host: usize) {
    if insist(world, host, "DBSIZE").await == Reply::Integer(0) {
        return;
    }
    let require = |replicas| format!("CONFIG SET min-replicas-to-write {replicas}");
    insist(world, host, &require(0)).await;
    insist(world, host, "FLUSHALL").await;
    insist(world, host, &require(world.setup.copies_min() - 1)).await;
    insist(world, host, "CLUSTER RESET SOFT").await;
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
    sleep(2 * SECOND..2 * SECOND).await;
    require_service(world).await;
    for node in lost() {
        forget(world, node, survivors.iter().copied()).await;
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

/// Restarts the nodes of a group one by one, some with a new address.
pub async fn rolling_restart(world: &World, host: usize, random: &mut Random) {
    for host in world.setup.group_of(host) {
        let how = random.pick(&[Fault::Shutdown, Fault::NewAddress]);
        let downtime = random.range(0..SECOND);
        exclusively(world, [host], restart(world, host, how, downtime, random)).await;
        world.eventually(async || agreed_cluster(world).await).await;
    }
}

/// Sends CLUSTER FORGET to the other nodes among `hosts`.
async fn forget(world: &World, node: &Node, hosts: impl Iterator<Item = usize>) {
    let command = format!("CLUSTER FORGET {}", node.id);
    for host in hosts.filter(|&it| it != node.host) {
        let forget = async || match world.call(host, &command).await {
            Err(error) if !error.contains("Unknown node") => Err(error),
            _ => Ok(()),
        };
        world.eventually(forget).await;
    }
}

/// Adds an empty node to the group of `peer`.
async fn add_replica(world: &World, host: usize, peer: usize) {
    let has_restarted = watch_restart(host);
    if random(|it| it.one_in(2))
        && let Ok(id) = world.call(peer, "CLUSTER MYID").await
    {
        insist(world, host, "DBSIZE").await;
        let (new, old, id) = (endpoint(host), endpoint(peer), id.text());
        let arguments = format!("add-node {new} {old} --cluster-slave --cluster-master-id {id}");
        if console::run_or_interrupt(world, &arguments, 50)
            .await
            .is_ok()
        {
            return;
        }
    }
    let add = async || {
        let meet = format!(
            "CLUSTER MEET {} {PORT} {}",
            address(peer),
            world.machine(peer).bus_port.get()
        );
        world.call(host, &meet).await?;
        let view = nodes(world, peer).await?;
        let id = world.call(peer, "CLUSTER MYID").await?;
        let own = view
            .iter()
            .find(|it| it.id == id.text())
            .expect("a node lists itself");
        let reply = world
            .call(host, &format!("CLUSTER REPLICATE {}", own.group))
            .await;
        if has_restarted() && reply.as_ref().is_err_and(|it| it.contains("must be empty")) {
            discard_reloaded_keys(world, host).await;
        }
        reply
    };
    world.eventually(add).await;
}
