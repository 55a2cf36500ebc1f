//! What an operator does: creating the deployment, manual failovers and slot migrations.

use std::ops::Range;

use kernel::MS;
use kernel::host::address;

use crate::connection::{PORT, Reply};
use crate::console::{self, endpoint};
use crate::executor::{random, sleep};
use crate::health::{Node, nodes};
use crate::hot_keys;
use crate::setup::Mode;
use crate::workload::TAGS;
use crate::world::{Result, World, note};

const SLOTS: usize = 16384;

pub async fn deploy(world: &World) {
    let is_standalone = world.setup.mode == Mode::Standalone;
    for host in world.setup.hosts() {
        if is_standalone && host > 1 {
            world
                .machine(host)
                .upstream
                .set(Some(1 + random(|it| it.index(host - 1))));
        }
        world.start(host);
    }
    if is_standalone {
        return;
    }
    let groups = &world.setup.groups;
    let uses_tool = groups.len() == 3 && random(|it| it.one_in(4));
    if uses_tool {
        let mut arguments = "create".to_owned();
        for group in groups {
            insist(world, group.start, "DBSIZE").await;
            arguments += &format!(" {}", endpoint(group.start));
        }
        if let Err(error) = console::run(world, &arguments).await {
            world.fail(&error);
        }
    }
    for (index, group) in groups.iter().enumerate().filter(|_| !uses_tool) {
        let [first, end] = [index, index + 1].map(|it| it * SLOTS / groups.len());
        insist(
            world,
            group.start,
            &format!("CLUSTER SET-CONFIG-EPOCH {}", index + 1),
        )
        .await;
        insist(
            world,
            group.start,
            &format!("CLUSTER ADDSLOTSRANGE {first} {}", end - 1),
        )
        .await;
    }
    for host in world.setup.hosts().skip(1) {
        insist(world, host, &format!("CLUSTER MEET {} {PORT}", address(1))).await;
    }
    for group in groups {
        let id = insist(world, group.start, "CLUSTER MYID").await;
        for host in group.clone().skip(1) {
            insist(world, host, &format!("CLUSTER REPLICATE {}", id.text())).await;
        }
    }
}

/// Repeats a command until it succeeds.
pub async fn insist(world: &World, host: usize, command: &str) -> Reply {
    world
        .eventually(async || world.call(host, command).await)
        .await
}

/// Sends a command that a concurrent fault may defeat, and logs the result.
pub async fn attempt(world: &World, host: usize, command: &str) {
    note(match world.call(host, command).await {
        Ok(_) => format!("node {host} accepts {command}"),
        Err(error) => error,
    });
}

pub fn standalone_primary(world: &World) -> usize {
    let primary = world.machines.iter().find(|it| it.upstream.get().is_none());
    primary.expect("one server replicates no other").host
}

/// Makes a standalone server the primary of all others.
pub async fn promote(world: &World, primary: usize) {
    for machine in &world.machines {
        machine
            .upstream
            .set(Some(primary).filter(|&it| it != machine.host));
    }
    world.machine(primary).is_being_promoted.set(true);
    insist(world, primary, "REPLICAOF NO ONE").await;
    world.machine(primary).is_being_promoted.set(false);
    kernel::with(|kernel| kernel.hosts[primary].resets.push(kernel.now));
    for host in world.setup.hosts().filter(|&it| it != primary) {
        insist(
            world,
            host,
            &format!("REPLICAOF {} {PORT}", address(primary)),
        )
        .await;
    }
}

pub async fn set_lossless(world: &World, value: &str) {
    for host in world.setup.hosts() {
        insist(world, host, &format!("CONFIG SET cluster-lossless {value}")).await;
    }
}

/// Moves the slot of a random tag to another group. `cluster` is the state before the round.
pub async fn migrate(world: &World, cluster: &[Node], is_atomic: bool) {
    let tag = random(|it| it.index(TAGS.len()));
    let slot = TAGS[tag].1;
    let (owners, others): (Vec<_>, Vec<_>) = cluster
        .iter()
        .filter(|it| it.is_primary)
        .partition(|it| it.owns(slot));
    let (source, target) = (owners[0], random(|it| it.pick(&others)));
    world.migrating[tag].set(true);
    note(format!(
        "slot {slot} (tag {tag}) moves from node {} to node {}",
        source.host, target.host
    ));
    if !is_atomic {
        world.deletions.create(world, source.host, tag).await;
        hot_keys::create(world, source.host, tag).await;
        let [from, to] = [source, target].map(|it| world.setup.group_of(it.host));
        world
            .eventually(async || {
                move_keys(world, tag, &from, &to)
                    .await
                    .inspect_err(|it| note(it.clone()))
            })
            .await;
        note(format!("all keys of slot {slot} have moved"));
        return;
    }
    let (host, command) = match random(|it| it.one_in(2)) {
        true => (
            target.host,
            format!("CLUSTER MIGRATION IMPORT {slot} {slot}"),
        ),
        false => (
            source.host,
            format!(
                "CLUSTER MIGRATESLOTS SLOTSRANGE {slot} {slot} NODE {}",
                target.id
            ),
        ),
    };
    // The target saves nodes.conf during the handoff, so a slow fsync lets more requests resume within it.
    let latency = kernel::with(|kernel| kernel.scheduler.worker_latency);
    kernel::with(|kernel| kernel.hosts[target.host].disk.sync_latency += latency);
    crate::waits::during(world, source.host, tag, attempt(world, host, &command)).await;
    kernel::with(|kernel| kernel.hosts[target.host].disk.sync_latency -= latency);
}

/// A node of the group that considers itself primary. One that has just been reset has no slots, and does not count.
pub async fn primary_of(world: &World, group: &Range<usize>) -> Result<Node> {
    for host in group.clone() {
        let mut nodes = nodes(world, host).await.unwrap_or_default().into_iter();
        if let Some(node) =
            nodes.find(|it| it.host == host && it.is_primary && it.slots().next().is_some())
        {
            return Ok(node);
        }
    }
    Err(format!("nodes {group:?} have no primary"))
}

/// The steps of `redis-cli --cluster reshard`, in a form that can be repeated after an error.
async fn move_keys(world: &World, tag: usize, from: &Range<usize>, to: &Range<usize>) -> Result {
    let slot = TAGS[tag].1;
    let (source, target) = (primary_of(world, from).await?, primary_of(world, to).await?);
    let set_slot = async |node: &Node, state, other: &Node| {
        world
            .call(
                node.host,
                &format!("CLUSTER SETSLOT {slot} {state} {}", other.id),
            )
            .await
    };
    if !target.owns(slot) {
        set_slot(&target, "IMPORTING", &source).await?;
        set_slot(&source, "MIGRATING", &target).await?;
        loop {
            let keys = world
                .call(source.host, &format!("CLUSTER GETKEYSINSLOT {slot} 4"))
                .await?;
            let keys: Vec<_> = keys.items().iter().map(Reply::text).collect();
            if keys.is_empty() {
                break;
            }
            world.deletions.delete_some(world, source.host, &keys).await;
            let command = format!(
                "MIGRATE {} {PORT}  0 10000 REPLACE KEYS {}",
                address(target.host),
                keys.join(" ")
            );
            let migration = world.call(source.host, &command);
            hot_keys::during(world, source.host, tag, &keys, migration).await?;
            sleep(0..60 * MS).await;
        }
        set_slot(&target, "NODE", &target).await?;
    }
    set_slot(&source, "NODE", &target).await.map(drop)
}
