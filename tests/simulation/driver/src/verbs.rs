//! The uses of `redis-cli --cluster` that leave the members unchanged. `runbook.rs` has the others.

use std::cell::Cell;

use kernel::MS;
use kernel::random::Random;

use crate::console::{self, endpoint};
use crate::executor::{join, sleep};
use crate::health::{Node, agreed_cluster, replicated_groups};
use crate::operator::insist;
use crate::workload::TAGS;
use crate::world::{Result, World};

/// Moves the lowest slots of a group with `reshard` or `rebalance`, and repairs an interruption with `fix`.
pub async fn move_slots(world: &World, cluster: &[Node], by_weight: bool, random: &mut Random) {
    let (slot, count) = (TAGS[random.index(2)].1, 1 + random.index(2));
    let primaries = cluster.iter().filter(|it| it.is_primary);
    let (owners, others): (Vec<_>, Vec<_>) = primaries.partition(|it| it.owns(slot));
    let source = owners[0];
    for slot in source.slots().take(count) {
        if let Some(tag) = TAGS.iter().position(|it| it.1 == slot) {
            world.migrating[tag].set(true);
            world.deletions.create(world, source.host, tag).await;
        }
    }
    let entry = endpoint(world.setup.random_host(random));
    let targets: Vec<_> = (0..count).map(|_| random.pick(&others)).collect();
    let arguments = if by_weight {
        // A primary that is promoted meanwhile has the default weight, and gives away nearly all its slots.
        if world.faults.borrow().len() > 1 {
            world.migrating.iter().for_each(|it| it.set(true));
        }
        // The weights are the numbers of slots that the nodes shall have.
        let mut weights = format!("{}={}", source.id, source.slots().count() - count);
        for node in &others {
            let gain = targets.iter().filter(|it| *it == node).count();
            weights += &format!(" {}={}", node.id, node.slots().count() + gain);
        }
        format!("rebalance {entry} --cluster-weight {weights} --cluster-threshold 0.001")
    } else {
        let (from, to) = (&source.id, &targets[0].id);
        format!(
            "reshard {entry} --cluster-from {from} --cluster-to {to} --cluster-slots {count} --cluster-yes"
        )
    };
    let timeout = random.pick(&[2, 300, 10_000, 10_000]);
    let arguments = format!("{arguments} --cluster-pipeline 4 --cluster-timeout {timeout}");
    let is_done = Cell::new(false);
    let operator = async {
        console::run_or_interrupt(world, &arguments, 40 * count as u64)
            .await
            .ok();
        sleep(0..300 * MS).await;
        world.eventually(async || fix(world).await).await;
        is_done.set(true);
    };
    let deleter = async {
        for _ in (0..6).take_while(|_| !is_done.get()) {
            sleep(0..random.pick(&[10 * MS, 100 * MS])).await;
            world.deletions.delete_any(world, source.host).await;
        }
    };
    join(vec![Box::pin(operator), Box::pin(deleter)]).await;
}

/// Succeeds if no slot is open. Otherwise runs `fix`, once every group has its primary.
pub async fn fix(world: &World) -> Result {
    replicated_groups(world).await?;
    let Err(disagreement) = agreed_cluster(world).await else {
        return Ok(());
    };
    let mut arguments = format!(
        "fix {} --cluster-pipeline 4 --cluster-timeout 10000",
        endpoint(world.random_host())
    );
    if world.has_default_mode() {
        world.has_unsafe_fix.set(true);
        arguments += " --cluster-replace";
    }
    console::run_or_interrupt(world, &arguments, 80).await?;
    Err(disagreement)
}

/// Moves the keys of a standalone server into the cluster.
pub async fn import(world: &World) {
    let source = console::reserve(world);
    source.start(&format!("{} --shards 1", crate::setup::ARGUMENTS));
    insist(world, source.host, "DBSIZE").await;
    for tag in 0..TAGS.len() {
        world.deletions.create(world, source.host, tag).await;
    }
    let import = async || {
        let (to, from) = (endpoint(world.random_host()), endpoint(source.host));
        let arguments =
            format!("import {to} --cluster-from {from} --cluster-replace --cluster-timeout 10000");
        let outcome = console::run_or_interrupt(world, &arguments, 80).await;
        if outcome.is_err() {
            world.eventually(async || agreed_cluster(world).await).await;
        }
        outcome
    };
    world.eventually(import).await;
    source.kill();
    source.is_busy.set(false);
}

/// Runs the verbs that only read, or change settings. Without another fault, they must succeed.
pub async fn administer(world: &World, host: usize, random: &mut Random) {
    let entry = endpoint(host);
    let setting = random.pick(&[
        "repl-backlog-size 32kb",
        "repl-diskless-sync no",
        "repl-diskless-load swapdb",
    ]);
    let mut commands = vec![
        format!("check {entry}"),
        format!("info {entry}"),
        format!("call {entry} CONFIG SET {setting}"),
        format!("set-timeout {entry} {}", random.pick(&[500, 1500])),
        format!("backup {entry} ."),
    ];
    for _ in 0..3 {
        let command = commands.swap_remove(random.index(commands.len()));
        if world.faults.borrow().len() > 1 {
            if console::run_or_interrupt(world, &command, 60)
                .await
                .is_err()
            {
                return;
            }
        } else if let Err(error) = console::run(world, &command).await {
            world.fail(&error);
        }
    }
}
