//! Faults that last until the cluster serves all slots in spite of them. The run fails if it does not do so in time.

use kernel::random::Random;
use kernel::{MS, SECOND, Time, with};

use crate::connection::{Connection, Reply};
use crate::executor::{now, sleep};
use crate::faults::{block_links, exclusively};
use crate::health::Node;
use crate::setup::Mode;
use crate::world::{World, note};

/// A key in each third of the slots.
pub const PROBES: [&str; 3] = ["{b}probe", "{c}probe", "{a}probe"];
/// The time after which a fault has had its effect: longer than any timeout of the servers' failure detection.
const SETTLE: Time = 2 * SECOND;
/// How much longer slots may stay down.
const OUTAGE_MAX: Time = 12 * SECOND;

/// Whether `host` acknowledges a write of `key` promptly.
pub async fn acknowledges(host: usize, key: &str) -> bool {
    let (mut connection, deadline) = (Connection::open(host), now() + 200 * MS);
    let reply = async {
        connection.established(deadline).await?;
        connection.send(&format!("INCR {key}"), deadline).await?;
        connection.receive(1, deadline).await?.pop()
    };
    matches!(reply.await, Some(Reply::Integer(_)))
}

/// Fails the run unless every group acknowledges writes.
pub async fn require_service(world: &World) {
    let deadline = now() + OUTAGE_MAX;
    for key in PROBES {
        for host in world.setup.hosts().cycle() {
            if world.machine(host).is_running() && acknowledges(host, key).await {
                break;
            }
            if now() > deadline {
                world.log_state().await;
                world.fail(&format!(
                    "unavailable during the fault: no node accepts {key}"
                ));
            }
            sleep(0..40 * MS).await;
        }
    }
    note("all slots are served during the fault".to_owned());
}

/// Returns when a lasting fault may end. If the deployment `survives` it, and the other faults of the round destroy nothing, all slots
/// must be served once those have ended.
async fn endure(world: &World, survives: bool) {
    sleep(SETTLE..SETTLE).await;
    if survives && world.faults.borrow()[1..].iter().all(|it| it.is_harmless()) {
        while world.active_faults.get() > 1 {
            sleep(100 * MS..200 * MS).await;
        }
        require_service(world).await;
    }
}

/// Whether the node is a replica, and no other fault can promote it.
async fn stays_replica(world: &World, host: usize) -> bool {
    let is_alone = world.faults.borrow().len() == 1;
    is_alone
        && world
            .call(host, "INFO replication")
            .await
            .is_ok_and(|it| it.field("role") == "slave")
}

/// A machine stays off.
pub async fn host_loss(world: &World, host: usize) {
    let machine = world.machine(host);
    machine.has_lost_data.set(true);
    machine.cut_power();
    endure(world, true).await;
    machine.boot();
    world.start(host);
}

/// The disk completes no fsync, and perhaps no write.
pub async fn stalled_disk(world: &World, host: usize, random: &mut Random) {
    stall(host, true, random.one_in(2));
    endure(world, true).await;
    stall(host, false, false);
}

fn stall(host: usize, syncs: bool, writes: bool) {
    note(format!(
        "node {host} stalls fsyncs: {syncs}, writes: {writes}"
    ));
    with(|kernel| {
        let disk = &mut kernel.hosts[host].disk;
        (disk.stalls_syncs, disk.stalls_writes) = (syncs, writes);
    });
}

/// In the default mode, a primary with a full disk keeps its role and refuses writes, as in Redis.
pub async fn full_disk(world: &World, host: usize) {
    let survives = world.setup.mode == Mode::Lossless || stays_replica(world, host).await;
    with(|kernel| kernel.hosts[host].disk.is_full = true);
    endure(world, survives).await;
    with(|kernel| kernel.hosts[host].disk.is_full = false);
    world.machine(host).unwritten_until.set(now() + SECOND);
}

/// The disk of the Raft leader stalls, and another group loses its primary.
pub async fn stalled_leader(world: &World, cluster: &[Node]) {
    let find = async || {
        let leaders = with_raft_role(world, "leader").await;
        leaders.first().copied().ok_or("no Raft leader".to_owned())
    };
    let leader = world.eventually(find).await;
    let group = world.setup.group_of(leader);
    let primary = cluster
        .iter()
        .find(|it| it.is_primary && !group.contains(&it.host));
    let host = primary.expect("there are several groups").host;
    exclusively(world, [leader, host], async {
        stall(leader, true, false);
        host_loss(world, host).await;
        stall(leader, false, false);
    })
    .await;
}

/// The hosts with this value of `cluster_lossless_role`.
pub async fn with_raft_role(world: &World, role: &str) -> Vec<usize> {
    let mut hosts = Vec::new();
    for host in world.setup.hosts() {
        let info = world.call(host, "CLUSTER INFO").await;
        if info.is_ok_and(|it| it.field("cluster_lossless_role") == role) {
            hosts.push(host);
        }
    }
    hosts
}

/// A node loses its links to some or all of the others.
pub async fn lasting_partition(world: &World, host: usize, random: &mut Random) {
    let others: Vec<_> = world.setup.hosts().filter(|&it| it != host).collect();
    let certain = random.pick(&others);
    let cut = others
        .into_iter()
        .filter(|&it| it == certain || random.one_in(2));
    let links: Vec<_> = cut.flat_map(|it| [(host, it), (it, host)]).collect();
    // In the default mode, one of two primaries is no majority.
    let survives = world.setup.mode == Mode::Lossless
        || world.setup.groups.len() != 2
        || stays_replica(world, host).await;
    block_links(&links, endure(world, survives)).await;
}
