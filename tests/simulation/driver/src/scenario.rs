//! The course of one seed: rounds of faults under load, each followed by recovery and the checks.

use std::cell::Cell;
use std::collections::BTreeMap;

use kernel::random::Random;
use kernel::{MS, SECOND, with};

use crate::checker::{self, Operation, Outcome, Token};
use crate::executor::{self, Task, join, now, random, sleep};
use crate::faults::{self, Fault};
use crate::health::{self, Node};
use crate::machine::Machine;
use crate::setup::Mode;
use crate::users::Administrator;
use crate::workload::{Client, KINDS, Kind, Role, TAGS};
use crate::world::{Result, World, note};
use crate::{coverage, founding, group, operator, verbs, waits};

const ROUNDS: usize = 2;
const CLIENTS: [Role; 5] = [
    Role::Writer,
    Role::Writer,
    Role::Writer,
    Role::Reader,
    Role::ReplicaReader,
];

pub fn run(world: &World) {
    // With generators of their own, a seed has the same faults after a change to the server.
    let seeds = [(); ROUNDS].map(|()| random(Random::bits));
    executor::run(world, async {
        let mut clients = CLIENTS.map(|role| Client::new(world, role));
        if world.setup.is_group {
            first_start(world, &mut clients).await;
        } else {
            operator::deploy(world).await;
        }
        let mut cluster = world
            .eventually(async || health::converged(world).await)
            .await;
        for seed in seeds {
            let mut random = Random(seed);
            world.round_start.set(executor::now());
            let first = world.history.borrow().len();
            access_all_keys(world, &mut clients[0]).await;
            world.faults.replace(faults::choose(world, &mut random));
            cluster = round(world, &mut clients, &cluster, first, random).await;
            if world.is_slot_partial.get() {
                break;
            }
        }
    });
    world.machines.iter().for_each(Machine::kill);
    if world.is_verbose {
        world.print_log();
    }
    println!("{:016x}", with(|kernel| kernel.trace_hash()));
    match world.setup.forces_waits {
        true => waits::print_coverage(),
        false => coverage::print(world),
    }
}

/// The additional round in which a standalone group forms.
async fn first_start(world: &World, clients: &mut [Client<'_>]) {
    let mut random = Random(random(Random::bits));
    let has_data = founding::prepare(world, &mut random).await;
    let mut tasks = founding::starts(world, &mut random);
    tasks.push(Box::pin(async {
        drop(round(world, clients, &[], 0, random).await)
    }));
    join(tasks).await;
    if has_data {
        founding::check_data(world).await;
    }
}

/// Injects `world.faults`, and checks the operations from `first` on. Takes the state of the cluster before the round, and returns the
/// one after it.
async fn round(
    world: &World,
    clients: &mut [Client<'_>],
    before: &[Node],
    first: Token,
    mut random: Random,
) -> Vec<Node> {
    let faults = world.faults.borrow().clone();
    world.wipes.take();
    world.after_procedure.take();
    let (pending, is_done) = (Cell::new(faults.len()), Cell::new(false));
    let mut takeovers = Vec::new();
    let mut administrator = Administrator::new(world);
    let mut tasks: Vec<Task> = Vec::new();
    for &fault in &faults {
        let (pending, seed) = (&pending, random.bits());
        tasks.push(Box::pin(async move {
            faults::inject(world, before, fault, &mut Random(seed)).await;
            pending.set(pending.get() - 1);
        }));
    }
    tasks.push(Box::pin(async {
        while pending.get() > 0 {
            sleep(300 * MS..600 * MS).await;
            // A procedure cannot end while slots are down.
            if faults.iter().any(|it| it.needs_recovery()) {
                take_over_if_needed(world, &mut takeovers).await.ok();
            }
        }
        if before.is_empty() && world.setup.is_group {
            sleep(SECOND..2 * SECOND).await; // the clients see the group form
        }
        sleep(100 * MS..400 * MS).await;
        is_done.set(true);
    }));
    tasks.extend(
        clients
            .iter_mut()
            .map(|it| Box::pin(it.run(&is_done)) as Task),
    );
    if world.setup.is_group {
        tasks.push(Box::pin(administrator.run(&is_done)));
    }
    join(tasks).await;

    let moves_keys = Cell::new(faults.iter().any(|it| it.moves_keys()));
    // The last SETSLOT of a killed tool can wait for a slow replica, and open its slot after the operator has checked.
    let uses_tool = |it: &Fault| matches!(it, Fault::Reshard | Fault::Rebalance);
    let may_open_late = faults.len() > 1 && faults.iter().any(uses_tool);
    let second_check = now() + 10 * SECOND;
    let recovered = async || {
        take_over_if_needed(world, &mut takeovers).await?;
        // As in Redis, a source that restarts with keys that it had moved opens their slot again.
        let may_reopen =
            world.has_default_mode() && world.machines.iter().any(|it| it.has_lost_data.get());
        let is_late = may_open_late && world.has_default_mode() && now() > second_check;
        if is_late || may_reopen && moves_keys.get() {
            verbs::fix(world).await?;
        }
        health::converged(world).await.inspect_err(|error| {
            // Its snapshot may predate a migration of an earlier round.
            if may_reopen
                && !moves_keys.get()
                && (error.contains("-<-") || error.contains("slots are being migrated"))
            {
                moves_keys.set(true);
                world.migrating.iter().for_each(|it| it.set(true));
            }
        })
    };
    let after = world.eventually(recovered).await;
    access_all_keys(world, &mut clients[0]).await;
    if world.setup.is_group {
        administrator.check_members().await;
    }

    let has_lost_data = world.machines.iter().any(|it| it.has_lost_data.get());
    let is_planned = matches!(
        faults[..],
        [Fault::Failover
            | Fault::AtomicMigration
            | Fault::KeyMigration
            | Fault::Reshard
            | Fault::Rebalance]
    );
    let is_unchanged =
        before == after && !has_lost_data && !faults.contains(&Fault::ForcedFailover);
    let is_lossless = match (world.setup.mode, &faults[..]) {
        (_, [Fault::ModeSwitch, _, ..]) => false,
        (Mode::Lossless, _) => true,
        _ => !world.has_unsafe_fix.take() && (is_planned || is_unchanged),
    };
    // A loss may have hit only some keys of a migrating slot.
    let may_lose = !is_lossless || !takeovers.is_empty();
    world.is_slot_partial.set(may_lose && moves_keys.get());
    note(format!(
        "the round ends, and {} lose writes",
        if may_lose { "may" } else { "must not" }
    ));
    let deletions = world.deletions.check(world, &after, !may_lose).await;
    if let Err(violation) = check(world, first, is_lossless, &takeovers, before).and(deletions) {
        world.fail(&violation);
    }
    world.migrating.iter().for_each(|it| it.set(false));
    world
        .machines
        .iter()
        .for_each(|it| it.has_lost_data.set(false));
    after
}

/// Reads every key, and writes to every slot.
async fn access_all_keys(world: &World, client: &mut Client<'_>) {
    let mut accesses = KINDS.map(|kind| (kind, false)).to_vec();
    accesses.push((Kind::Compound, true));
    for tag in 0..TAGS.len() {
        let access = async || match client.request(tag, &accesses).await {
            outcome @ (Outcome::Unknown | Outcome::Refused(_)) => {
                Err(format!("a write to tag {tag} ends as {outcome:?}"))
            }
            _ => Ok(()),
        };
        world.eventually(access).await;
    }
}

/// The operator's acceptance that a group has lost its data.
struct Takeover {
    host: usize,
    time: kernel::Time,
}

async fn take_over_if_needed(world: &World, takeovers: &mut Vec<Takeover>) -> Result {
    if world.setup.is_group {
        if group::awaits_takeover(world).await? {
            let (host, time) = (world.random_host(), now());
            takeovers.push(Takeover { host, time });
            group::take_over(world, host).await;
        }
    } else if let Some(primary) = health::awaiting_takeover(world).await? {
        let group = world.setup.group_of(primary);
        let host = group.start + random(|it| it.index(group.len()));
        note(format!("no in-sync copy is left on nodes {group:?}"));
        takeovers.push(Takeover {
            host,
            time: executor::now(),
        });
        let reply = world.call(host, "CLUSTER FAILOVER TAKEOVER").await;
        note(format!("node {host} is asked to take over: {reply:?}"));
        if let Err(error) = reply {
            let nodes = health::nodes(world, host).await?;
            if let Some(better) = nodes.iter().find(|it| error.contains(&it.id)) {
                operator::attempt(world, better.host, "CLUSTER FAILOVER TAKEOVER").await;
            }
        }
        sleep(300 * MS..600 * MS).await;
    }
    Ok(())
}

/// Checks the operations from `first` on. Where writes may be lost, each node must still be linearizable between two resets.
fn check(
    world: &World,
    first: Token,
    is_lossless: bool,
    takeovers: &[Takeover],
    before: &[Node],
) -> Result {
    let history = world.history.borrow();
    let mut sets: BTreeMap<_, Vec<&Operation>> = BTreeMap::new();
    for operation in history[first..].iter().filter(|it| it.is_acknowledged()) {
        let Operation {
            key,
            host,
            start,
            end,
            ..
        } = *operation;
        let is_migrating = world.migrating[key.tag].get();
        let owner = before.iter().find(|it| it.owns(TAGS[key.tag].1));
        let is_affected = |it: &Takeover| {
            is_migrating
                || world.setup.is_group
                || owner.is_some_and(|owner| world.setup.group_of(it.host).contains(&owner.host))
        };
        let may_lose = !is_lossless || takeovers.iter().any(|it| it.time < end && is_affected(it));
        // A replica receives and deletes the keys of a migrating slot one by one.
        if !(is_migrating
            && (operation.allows_stale || may_lose && world.is_slot_partial.get())
            && matches!(operation.outcome, Outcome::Torn(_)))
        {
            checker::check_integrity(&history, operation)?;
        }
        let resets_until =
            |time| with(|kernel| kernel.hosts[host].resets.partition_point(|&it| it <= time));
        if operation.allows_stale
            || may_lose && (is_migrating || resets_until(start) != resets_until(end))
        {
            continue;
        }
        let scope = may_lose.then(|| (host, resets_until(end)));
        sets.entry((key, scope)).or_default().push(operation);
    }
    sets.iter().try_for_each(|((_, scope), set)| {
        checker::check_linearizable(&history, set, scope.map(|it| it.0))
    })
}
