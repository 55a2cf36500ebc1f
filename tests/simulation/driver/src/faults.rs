//! The faults and operator actions of a round. Each one heals itself before it returns.

use kernel::random::Random;
use kernel::{MS, SECOND, Time, with};

use crate::executor::{Task, join, now, sleep, until};
use crate::health::{Node, agreed_cluster, replicated_groups};
use crate::operator::{attempt, migrate, promote, set_lossless, standalone_primary};
use crate::setup::{Mode, Setup};
use crate::workload::TAGS;
use crate::world::{Result, World, note};
use crate::{availability, data_files, group, runbook, verbs, waits, write_burst};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    Crash,
    PowerLoss,
    /// A crash after which only the cluster's files remain, or in a standalone group perhaps none.
    DiskLoss,
    /// The machine is lost with all its files, and a new node takes its address.
    Replacement,
    /// All nodes of a group stop at once.
    GroupOutage,
    Shutdown,
    /// A shutdown after which the node has another IP address.
    NewAddress,
    Pause,
    /// A pause during which `CLOCK_MONOTONIC` stops.
    Suspend,
    Partition,
    OneWayPartition,
    BrokenConnections,
    SlowDisk,
    ClockJump,
    Snapshot,
    Failover,
    ForcedFailover,
    AtomicMigration,
    KeyMigration,
    /// The lossless mode is turned off and on again.
    ModeSwitch,
    /// One node has other timeouts than the rest.
    MixedTimeouts,
    /// See `write_burst.rs`.
    WriteBurst,
    // See `verbs.rs`.
    Reshard,
    Rebalance,
    Import,
    Administration,
    // See `runbook.rs`.
    Removal,
    Reset,
    MajorityLoss,
    RollingRestart,
    // See `data_files.rs`.
    Repair,
    Restore,
    // See `availability.rs`.
    HostLoss,
    StalledDisk,
    StalledLeader,
    FullDisk,
    LastingPartition,
}

use Fault::*;

/// Each fault with its relative frequency.
pub const FAULTS: &[(Fault, usize)] = &[
    (GroupOutage, 2),
    (ModeSwitch, 2),
    (Replacement, 3),
    (Crash, 5),
    (PowerLoss, 3),
    (DiskLoss, 2),
    (Shutdown, 2),
    (Pause, 2),
    (Suspend, 1),
    (Partition, 4),
    (OneWayPartition, 3),
    (BrokenConnections, 2),
    (SlowDisk, 3),
    (ClockJump, 1),
    (Snapshot, 2),
    (Failover, 3),
    (ForcedFailover, 2),
    (AtomicMigration, 4),
    (KeyMigration, 2),
    (MixedTimeouts, 1),
    (NewAddress, 2),
    (Reshard, 4),
    (Rebalance, 3),
    (Import, 1),
    (Administration, 2),
    (Removal, 2),
    (Reset, 2),
    (MajorityLoss, 2),
    (RollingRestart, 1),
    (Repair, 2),
    (Restore, 2),
    (HostLoss, 2),
    (StalledDisk, 2),
    (StalledLeader, 12),
    (FullDisk, 2),
    (LastingPartition, 2),
    (WriteBurst, 2),
];

impl Fault {
    pub fn named(name: &str) -> Option<Fault> {
        FAULTS
            .iter()
            .map(|it| it.0)
            .find(|it| format!("{it:?}") == name)
    }

    /// Whether a deployment can have this fault, and is meant to survive it.
    pub fn suits(self, setup: &Setup) -> bool {
        let is_lossless = setup.mode == Mode::Lossless;
        let has_spare = setup.groups[0].len() > setup.copies_min();
        match self {
            ForcedFailover | ModeSwitch | Import | Administration | Reset | Removal
            | StalledLeader
                if setup.is_group =>
            {
                false
            }
            AtomicMigration | KeyMigration | Reshard | Rebalance => setup.groups.len() > 1,
            Failover | MixedTimeouts | RollingRestart | NewAddress | Import | Administration
            | Reset | Removal => setup.mode != Mode::Standalone,
            ModeSwitch => is_lossless,
            // With forced waits, the server may be out of memory.
            WriteBurst => is_lossless && !setup.forces_waits,
            MajorityLoss => is_lossless && setup.copies_min() == 1,
            Repair | Restore => is_lossless && setup.appendfsync.is_some(),
            // In the default mode, an election needs most primaries.
            Replacement => is_lossless || setup.groups.len() > 2,
            HostLoss | StalledDisk => has_spare && (is_lossless || setup.groups.len() > 2),
            FullDisk | LastingPartition => has_spare,
            StalledLeader => is_lossless && setup.copies_min() == 1 && setup.hosts().len() >= 5,
            _ => true,
        }
    }

    /// Whether it ends by itself, and leaves every process, member and slot in place.
    pub fn is_harmless(self) -> bool {
        self.keeps_roles()
            || matches!(
                self,
                Partition
                    | OneWayPartition
                    | Pause
                    | Suspend
                    | Failover
                    | SlowDisk
                    | BrokenConnections
            )
    }

    /// Whether it cannot even cause a failover.
    fn keeps_roles(self) -> bool {
        matches!(self, ClockJump | Snapshot | MixedTimeouts | Administration)
    }

    /// Whether it uses up the deployment's redundancy. It then begins before the other faults of its round.
    fn comes_first(self) -> bool {
        matches!(
            self,
            Replacement
                | MajorityLoss
                | HostLoss
                | StalledDisk
                | StalledLeader
                | FullDisk
                | LastingPartition
        )
    }

    /// Whether it is a procedure of the runbook. One begins only when the cluster has recovered from the last.
    fn is_procedure(self) -> bool {
        matches!(
            self,
            Replacement | Reset | Removal | RollingRestart | Repair | Restore | NewAddress
        )
    }

    /// Whether it moves slots key by key.
    pub fn moves_keys(self) -> bool {
        matches!(self, KeyMigration | Reshard | Rebalance)
    }

    fn moves_data(self) -> bool {
        self.moves_keys() || matches!(self, AtomicMigration | Import)
    }

    /// Whether it can wait for a working cluster.
    pub fn needs_recovery(self) -> bool {
        self.is_procedure() || self.moves_keys() || self == Import
    }

    /// Whether it can be added to a round that has `earlier`.
    fn combines_with(self, earlier: Fault, mode: Mode) -> bool {
        match (earlier, self) {
            _ if self.comes_first() || self == ModeSwitch => false,
            _ if earlier.moves_data() && self.moves_data() => false,
            (WriteBurst, WriteBurst) => false,
            // A takeover during a partition is documented to split the cluster.
            (MajorityLoss, _) => self.keeps_roles(),
            // The group may have only one other copy.
            (Replacement, _) => {
                self.is_harmless()
                    || self.is_procedure()
                    || self.moves_data() && self != KeyMigration
            }
            // A node that some have already forgotten must not be promoted.
            (Removal, other) | (other, Removal)
                if !other.keeps_roles() && !other.is_procedure() && !other.moves_data() =>
            {
                false
            }
            (ModeSwitch, _) => !self.needs_recovery(),
            // In the default mode, a failover forgets open slots.
            (KeyMigration, _) | (_, KeyMigration) => mode != Mode::Cluster,
            (ForcedFailover, ForcedFailover) => mode != Mode::Standalone,
            _ => true,
        }
    }
}

/// Chooses the faults of a round.
pub fn choose(world: &World, random: &mut Random) -> Vec<Fault> {
    let mut faults = Vec::from_iter(world.forced_fault);
    let forces_waits = world.setup.forces_waits;
    if forces_waits && faults.is_empty() {
        let mut events = vec![AtomicMigration, Failover, Shutdown];
        events.retain(|it| it.suits(&world.setup));
        faults.push(random.pick(&events));
    }
    let counts: &[usize] = if forces_waits {
        &[1, 1, 2, 3]
    } else {
        &[1, 2, 2, 3, 3, 4]
    };
    for _ in faults.len()..random.pick(counts) {
        let fits = |fault: Fault| {
            // The operator's procedures do not expect OOM errors.
            fault.suits(&world.setup)
                && !(forces_waits && fault.needs_recovery())
                && faults
                    .iter()
                    .all(|&it| fault.combines_with(it, world.setup.mode))
        };
        let weighted: Vec<_> = FAULTS
            .iter()
            .filter(|it| fits(it.0))
            .flat_map(|&(fault, weight)| vec![fault; weight])
            .collect();
        if !weighted.is_empty() {
            faults.push(random.pick(&weighted));
        }
    }
    faults
}

/// Injects a fault, within a burst of requests. `cluster` is the state before the round.
pub async fn inject(world: &World, cluster: &[Node], fault: Fault, random: &mut Random) {
    let limit = random.pick(&[30 * MS, 600 * MS, 1500 * MS]);
    let delay = if fault.comes_first() {
        0
    } else {
        250 * MS * Time::from(world.faults.borrow()[0].comes_first()) + random.range(0..limit)
    };
    sleep(delay..delay).await;
    if !fault.is_procedure() {
        return strike(world, cluster, fault, random).await;
    }
    while world.is_operator_busy.replace(true) {
        sleep(0..300 * MS).await;
    }
    let previous = world.after_procedure.take();
    strike(world, previous.as_deref().unwrap_or(cluster), fault, random).await;
    let recovered = async || {
        replicated_groups(world).await?;
        agreed_cluster(world).await
    };
    world
        .after_procedure
        .set(Some(world.eventually(recovered).await));
    world.is_operator_busy.set(false);
}

/// Runs `action` while no other fault stops or pauses these hosts.
pub async fn exclusively(
    world: &World,
    hosts: impl IntoIterator<Item = usize>,
    action: impl Future<Output = ()>,
) {
    let flags: Vec<_> = hosts
        .into_iter()
        .map(|it| &world.machine(it).is_busy)
        .collect();
    while flags.iter().any(|it| it.get()) {
        sleep(0..300 * MS).await;
    }
    flags.iter().for_each(|it| it.set(true));
    action.await;
    flags.iter().for_each(|it| it.set(false));
}

async fn strike(world: &World, cluster: &[Node], fault: Fault, random: &mut Random) {
    let host = victim(world, cluster, fault, random);
    let stopped = match fault {
        GroupOutage => world.setup.group_of(host),
        Replacement | Crash | PowerLoss | DiskLoss | Shutdown | NewAddress | Pause | Suspend
        | HostLoss | StalledDisk | FullDisk => host..host + 1,
        _ => host..host,
    };
    exclusively(
        world,
        stopped,
        strike_host(world, cluster, fault, host, random),
    )
    .await;
}

async fn strike_host(
    world: &World,
    cluster: &[Node],
    fault: Fault,
    host: usize,
    random: &mut Random,
) {
    world.active_faults.update(|it| it + 1);
    let has_only_readers =
        matches!(fault, Partition | OneWayPartition | Pause | Suspend) && random.one_in(2);
    world.machine(host).has_only_readers.set(has_only_readers);
    burst(world);
    sleep(0..8 * MS).await;
    if matches!(
        fault,
        Replacement | Crash | PowerLoss | DiskLoss | Pause | Suspend
    ) {
        pause_at_work(host).await;
    }
    note(format!("fault {fault:?} begins on node {host}"));
    let duration = random.pick(&[100 * MS, 800 * MS, 1500 * MS, 2200 * MS]);
    let duration = random.range(duration / 2..duration);
    let primary = cluster
        .iter()
        .find(|it| it.is_primary && world.setup.group_of(host).contains(&it.host));
    let tag = primary
        .and_then(|node| TAGS.iter().position(|it| node.owns(it.1)))
        .unwrap_or(0);
    match fault {
        Shutdown => {
            waits::during(
                world,
                host,
                tag,
                restart(world, host, fault, duration, random),
            )
            .await
        }
        Crash | PowerLoss | DiskLoss | NewAddress => {
            restart(world, host, fault, duration, random).await
        }
        GroupOutage => group_outage(world, host, duration, random).await,
        ModeSwitch => {
            set_lossless(world, "no").await;
            sleep(duration..duration).await;
            set_lossless(world, "yes").await;
        }
        Replacement if world.setup.is_group => group::replace(world, host, random).await,
        MajorityLoss if world.setup.is_group => group::lose_majority(world, random).await,
        Failover if world.setup.is_group => group::fail_over(world, random).await,
        Replacement => runbook::replace(world, &cluster[host - 1]).await,
        Reset => runbook::reset(world, &cluster[host - 1], random).await,
        Removal => runbook::remove(world, &cluster[host - 1], random).await,
        Reshard | Rebalance => verbs::move_slots(world, cluster, fault == Rebalance, random).await,
        Import => verbs::import(world).await,
        Administration => verbs::administer(world, host, random).await,
        MajorityLoss => runbook::lose_majority(world, cluster, random).await,
        RollingRestart => runbook::rolling_restart(world, host, random).await,
        Repair => data_files::repair(world, host, random).await,
        Restore => data_files::restore(world, host, random).await,
        HostLoss => availability::host_loss(world, host).await,
        StalledDisk => availability::stalled_disk(world, host, random).await,
        StalledLeader => availability::stalled_leader(world, cluster).await,
        FullDisk => availability::full_disk(world, host).await,
        LastingPartition => availability::lasting_partition(world, host, random).await,
        MixedTimeouts => {
            let (lease, node) = (random.pick(&[200, 800]), random.pick(&[500, 1500]));
            let command =
                format!("CONFIG SET cluster-lossless-timeout {lease} cluster-node-timeout {node}");
            attempt(world, host, &command).await
        }
        Pause | Suspend => {
            sleep(duration..duration).await;
            burst(world);
            sleep(0..4 * MS).await;
            with(|kernel| {
                kernel.hosts[host].clock.suspended += if fault == Suspend { duration } else { 0 };
                kernel.resume_process(host);
            });
        }
        Partition | OneWayPartition => partition(world, host, fault, duration, random).await,
        BrokenConnections => {
            for _ in 0..3 {
                with(|kernel| kernel.break_connections(host));
                sleep(0..duration / 3).await;
            }
        }
        SlowDisk => slow_disk(host, duration, random).await,
        ClockJump => with(|kernel| {
            kernel.hosts[host].clock.wall_offset +=
                kernel.random.pick(&[-2, 2, 3600]) * SECOND as i64
        }),
        Snapshot => {
            // A server without the AOF would not start again after a rewrite, because it would skip that newer data.
            let rewrites = random.pick(&[false, true]) && world.setup.appendfsync.is_some();
            attempt(
                world,
                host,
                if rewrites { "BGREWRITEAOF" } else { "BGSAVE" },
            )
            .await
        }
        Failover => {
            let primary = primary.map_or(host, |it| it.host);
            waits::during(
                world,
                primary,
                tag,
                attempt(world, host, "CLUSTER FAILOVER"),
            )
            .await
        }
        ForcedFailover => match world.setup.mode {
            Mode::Standalone => promote(world, host).await,
            Mode::Cluster if random.one_in(2) => {
                attempt(world, host, "CLUSTER FAILOVER TAKEOVER").await
            }
            _ => attempt(world, host, "CLUSTER FAILOVER FORCE").await,
        },
        WriteBurst => write_burst::strike(world, host, tag, random).await,
        AtomicMigration | KeyMigration => migrate(world, cluster, fault == AtomicMigration).await,
    }
    note(format!("fault {fault:?} ends on node {host}"));
    world.machine(host).has_only_readers.set(false);
    world.active_faults.update(|it| it - 1);
}

fn burst(world: &World) {
    world.burst_end.set(now() + 15 * MS);
}

/// Prefers the first group, so that faults combine, and its primary.
fn victim(world: &World, cluster: &[Node], fault: Fault, random: &mut Random) -> usize {
    let primary = cluster
        .iter()
        .find(|it| it.is_primary)
        .map_or_else(|| standalone_primary(world), |it| it.host);
    let replicas: Vec<_> = world
        .setup
        .group_of(primary)
        .filter(|&it| it != primary)
        .collect();
    let (replica, any) = (random.pick(&replicas), world.setup.random_host(random));
    match fault {
        Failover | ForcedFailover | Reset | Removal => replica,
        Replacement => random.pick(&[primary, replica]),
        WriteBurst => (cluster.iter())
            .find(|node| node.is_primary && node.owns(TAGS[0].1))
            .map_or(primary, |node| node.host),
        _ if fault.comes_first() || fault.is_procedure() => {
            random.pick(&[primary, primary, replica])
        }
        _ => random.pick(&[primary, primary, replica, any]),
    }
}

/// Pauses a process at one of its next system calls. At a random time it would nearly always be idle.
async fn pause_at_work(host: usize) {
    with(|kernel| kernel.hosts[host].process.pause_after = Some(kernel.random.range(0..40)));
    until(now() + 200 * MS, || {
        with(|kernel| kernel.hosts[host].process.is_paused.then_some(()))
    })
    .await;
    with(|kernel| {
        let process = &mut kernel.hosts[host].process;
        (process.pause_after, process.is_paused) = (None, true);
    });
}

/// After a full sync, the AOF is incomplete until it has been rewritten.
pub fn has_synced_lately(world: &World, host: usize) -> bool {
    with(|kernel| {
        let mut resets = kernel.hosts[host].resets.iter();
        resets.any(|it| *it > world.round_start.get() || it + SECOND > kernel.now)
    })
}

pub async fn restart(
    world: &World,
    host: usize,
    fault: Fault,
    downtime: Time,
    random: &mut Random,
) {
    let machine = world.machine(host);
    let has_synced_lately = || has_synced_lately(world, host);
    // The writes that find a disk full get no reply, but readers see them. Lossless mode has them on a replica.
    let has_unwritten = world.setup.mode != Mode::Lossless
        && with(|kernel| kernel.now) < machine.unwritten_until.get();
    let keeps_data = match (fault, world.setup.appendfsync) {
        (Crash, Some("everysec" | "no")) if has_unwritten => false,
        (Shutdown | NewAddress, _) | (Crash, Some(_)) | (PowerLoss, Some("always")) => {
            !has_synced_lately()
        }
        _ => false,
    };
    machine
        .has_lost_data
        .set(machine.has_lost_data.get() || !keeps_data);
    match fault {
        Shutdown | NewAddress => {
            machine.is_stopping.set(true);
            let by_signal = random.one_in(2);
            let command = match world.setup.forces_waits && random.one_in(2) {
                true => "SHUTDOWN SAVE FAILOVER",
                false => "SHUTDOWN SAVE",
            };
            let stop = async || {
                let reply = match by_signal {
                    true => terminate(world, host).await,
                    false => world.call(host, command).await.map(drop),
                };
                if machine.is_running() {
                    Err(format!("node {host} does not stop: {reply:?}"))
                } else {
                    Ok(())
                }
            };
            world.eventually(stop).await;
            if has_synced_lately() {
                machine.has_lost_data.set(true);
            } else if machine.has_unsynced_aof() {
                world.fail(&format!(
                    "node {host} has shut down without syncing its AOF"
                ));
            }
        }
        PowerLoss => machine.cut_power(),
        _ => machine.kill(),
    }
    sleep(downtime..downtime).await;
    match fault {
        PowerLoss => machine.boot(),
        NewAddress => machine.change_address(),
        DiskLoss if group::may_wipe(world, random) => group::wipe(world, host),
        DiskLoss => machine.delete_files(|path| !path.contains("nodes.conf")),
        _ => {}
    }
    world.start(host);
    // A cold cache makes a small data set load as long as a large one.
    let latency = random.pick(&[0, 50 * MS, SECOND, SECOND]);
    with(|kernel| kernel.hosts[host].disk.next_read_latency = latency);
    if fault == NewAddress && world.setup.is_group {
        group::update_lists(world).await;
    }
}

/// Sends SIGTERM, and gives the process time to save and exit.
async fn terminate(world: &World, host: usize) -> Result {
    world
        .call(host, "CONFIG SET shutdown-on-sigterm save")
        .await?;
    with(|kernel| kernel.hosts[host].process.signal = Some(libc::SIGTERM));
    let has_ended = || (!world.machine(host).is_running()).then_some(());
    until(now() + 20 * SECOND, has_ended)
        .await
        .ok_or("SIGTERM has no effect".to_owned())
}

/// One node may also lose its disk, so that the group depends on the files of the others.
async fn group_outage(world: &World, victim: usize, duration: Time, random: &mut Random) {
    let common = random.pick(&[Crash, PowerLoss, Shutdown]);
    let task = |host| {
        let fault = if host == victim && random.one_in(2) {
            DiskLoss
        } else {
            common
        };
        note(format!("{fault:?} on node {host}"));
        let (downtime, seed) = (random.range(20 * MS..duration), random.bits());
        Box::pin(async move { restart(world, host, fault, downtime, &mut Random(seed)).await })
            as Task
    };
    join(world.setup.group_of(victim).map(task).collect()).await;
}

/// Cuts the links between two sets of servers, or only some of those links.
async fn partition(world: &World, host: usize, fault: Fault, duration: Time, random: &mut Random) {
    let companion = world.setup.random_host(random);
    let side = [host, random.pick(&[host, host, companion])];
    let (is_partial, is_outbound) = (random.one_in(3), random.one_in(2));
    let (inside, outside): (Vec<_>, Vec<_>) = world.setup.hosts().partition(|it| side.contains(it));
    let mut links = Vec::new();
    for &a in &inside {
        for &b in outside.iter().filter(|_| !is_partial || random.one_in(2)) {
            links.extend((fault == Partition || is_outbound).then_some((a, b)));
            links.extend((fault == Partition || !is_outbound).then_some((b, a)));
        }
    }
    block_links(&links, sleep(duration..duration)).await;
}

/// Drops the packets on these links until `meanwhile` has ended.
pub async fn block_links(links: &[(usize, usize)], meanwhile: impl Future<Output = ()>) {
    note(format!("blocked links: {links:?}"));
    with(|kernel| kernel.network.blocked.extend(links));
    meanwhile.await;
    with(|kernel| {
        for link in links {
            kernel
                .network
                .blocked
                .extract_if(.., |it| it == link)
                .next();
        }
        kernel.retransmit();
    });
}

async fn slow_disk(host: usize, duration: Time, random: &mut Random) {
    let latency = random.pick(&[30 * MS, 150 * MS, 500 * MS]);
    with(|kernel| {
        kernel.hosts[host].disk.write_latency += latency;
        kernel.hosts[host].disk.sync_latency += latency;
    });
    sleep(duration..duration).await;
    with(|kernel| {
        kernel.hosts[host].disk.write_latency -= latency;
        kernel.hosts[host].disk.sync_latency -= latency;
    });
}
