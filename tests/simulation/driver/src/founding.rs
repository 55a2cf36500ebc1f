//! The first start of a standalone group: its members start in any order and under faults, and one of them may have data.

use kernel::random::Random;
use kernel::{MS, SECOND};

use crate::connection::Reply;
use crate::executor::{Task, sleep};
use crate::faults::Fault::{self, *};
use crate::operator::insist;
use crate::world::{World, note};

/// Only a group without data may have the last one.
const FAULTS: &[Fault] = &[
    Crash,
    Crash,
    PowerLoss,
    Shutdown,
    Pause,
    Partition,
    OneWayPartition,
    BrokenConnections,
    SlowDisk,
    DiskLoss,
];
/// Keys in this database exist before the group. Clients do not use it.
const DATABASE: usize = 7;

/// Chooses the faults, and perhaps lets a member collect data as an ordinary server. Returns whether it has.
pub async fn prepare(world: &World, random: &mut Random) -> bool {
    let has_data = !random.one_in(3);
    let faults = &FAULTS[..FAULTS.len() - usize::from(has_data)];
    let count = random.pick(&[0, 1, 2, 2, 3]);
    world
        .faults
        .replace((0..count).map(|_| random.pick(faults)).collect());
    if has_data {
        let machine = world.machine(world.setup.random_host(random));
        note(format!("node {} has data before the group", machine.host));
        let arguments = world
            .setup
            .arguments
            .replace(" --min-replicas-to-write 1", "");
        machine.start(&format!("{arguments} --shards 1"));
        let write = on_database("redis.call('MSET','old',1,'older',2)");
        insist(world, machine.host, &write).await;
        machine.is_stopping.set(true);
        let stop = async || {
            let reply = world.call(machine.host, "SHUTDOWN SAVE").await;
            (!machine.is_running())
                .then_some(())
                .ok_or(format!("SHUTDOWN ends as {reply:?}"))
        };
        world.eventually(stop).await;
    }
    has_data
}

fn on_database(call: &str) -> String {
    format!("EVAL redis.call('SELECT',{DATABASE})return({call}) 0")
}

/// A task for each member that starts it. Until then, no fault can stop it.
pub fn starts<'a>(world: &'a World, random: &mut Random) -> Vec<Task<'a>> {
    let spread = random.pick(&[10 * MS, 300 * MS, SECOND]);
    let start = |host| {
        let (machine, delay) = (world.machine(host), random.range(0..spread));
        machine.is_busy.set(true);
        Box::pin(async move {
            sleep(delay..delay).await;
            world.start(host);
            machine.is_busy.set(false);
        }) as Task
    };
    world.setup.hosts().map(start).collect()
}

/// Fails the run unless every member has the data from before the group.
pub async fn check_data(world: &World) {
    for host in world.setup.hosts() {
        let count = insist(
            world,
            host,
            &on_database("redis.call('EXISTS','old','older')"),
        )
        .await;
        if count != Reply::Integer(2) {
            world.fail(&format!(
                "node {host} lacks the data from before the group: {count:?}"
            ));
        }
    }
}
