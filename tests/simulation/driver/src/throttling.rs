//! `--throttle`: many writers meet a slow link, and the primary must keep the promises of `docs/reference/replication.md#throttling`.
//!
//! A standalone replica takes a slow full sync and catches up, its limit is lowered, and then it freezes. A member of a group freezes or
//! loses its files, and must rejoin its in-sync set. The writers never stop meanwhile.

use std::cell::{Cell, RefCell};

use kernel::host::address;
use kernel::network::SlowLink;
use kernel::{MS, SECOND, Time, with};

use crate::connection::{Connection, PORT, Reply};
use crate::executor::{self, Task, join, now, random, sleep};
use crate::machine::Machine;
use crate::operator::insist;
use crate::setup::{ARGUMENTS, Mode, Setup};
use crate::world::{World, note, seconds};
use crate::{group, health};

const KB: u64 = 1 << 10;
const MB: u64 = 1 << 20;
/// Together, their writes exceed every limit.
const LARGE_WRITERS: usize = 64;
const LARGE_BYTES: u64 = 40 * KB;
/// The longest wait of a small write for an asynchronous replica that works. A round of the large writers takes far longer.
const SMALL_WAIT_MAX: Time = SECOND;
/// The snapshot takes 4 s to load, which is longer than a streaming replica may be silent.
const SNAPSHOT_KEYS: usize = 100;
const KEY_LOAD_DELAY_US: usize = 40_000;

/// A form of the output buffer limit, with the unsent bytes that it allows.
struct Limit {
    name: &'static str,
    arguments: &'static str,
    in_full_sync: u64,
}

/// Each allows a streaming replica this much.
const ALLOWANCE: u64 = 512 * KB;
const LIMITS: [Limit; 6] = [
    limit("a hard limit", "1mb 0 0", MB),
    limit("a soft limit", "0 1mb 60", MB),
    limit("a soft limit of 0 s", "8mb 1mb 0", MB),
    limit("a soft limit above the hard one", "1mb 8mb 60", MB),
    limit("both limits", "1536kb 1mb 60", 1536 * KB),
    limit(
        "a limit below the backlog",
        "64kb 0 0 --repl-backlog-size 1mb",
        MB,
    ),
];

const fn limit(name: &'static str, arguments: &'static str, in_full_sync: u64) -> Limit {
    Limit {
        name,
        arguments,
        in_full_sync,
    }
}

/// The events that the seeds must reach, as in `coverage.rs`.
const EVENTS: [&str; 4] = [
    "diskless full syncs under load",
    "disk-based full syncs under load",
    "members that rejoin after a freeze",
    "members that rejoin after a full sync",
];

/// Seven consecutive seeds have each form of the limit, and a group. The next seven have the other kind of sync.
const CYCLE: u64 = LIMITS.len() as u64 + 1;

fn is_group(seed: u64) -> bool {
    seed % CYCLE == CYCLE - 1
}

fn limit_of(seed: u64) -> &'static Limit {
    let index = if is_group(seed) {
        seed / CYCLE
    } else {
        seed % CYCLE
    };
    &LIMITS[index as usize % LIMITS.len()]
}

/// Replaces the topology and the configuration that the seed has chosen.
fn configure(setup: &mut Setup, seed: u64) {
    let hosts = 1..if setup.is_group { 4 } else { 3 };
    setup.groups = vec![hosts];
    if !setup.is_group {
        setup.mode = Mode::Standalone;
    }
    setup.appendfsync = None;
    setup.arguments = format!(
        "{ARGUMENTS} --repl-throttling-enabled yes --repl-timeout 60 --cluster-node-timeout 1000 --repl-backlog-size 16kb \
         --repl-diskless-sync {} --key-load-delay {KEY_LOAD_DELAY_US} --client-output-buffer-limit replica {}",
        if is_diskless(seed) { "yes" } else { "no" },
        limit_of(seed).arguments,
    );
}

fn is_diskless(seed: u64) -> bool {
    (seed + seed / (2 * CYCLE)).is_multiple_of(2)
}

pub fn run(seed: u64, is_verbose: bool) {
    let (mut setup, random) = Setup::choose(seed, false, is_group(seed));
    configure(&mut setup, seed);
    let world = &World::with_setup(setup, random, is_verbose, None);
    let reached = RefCell::new(Vec::new());
    executor::run(world, async {
        let event = match world.setup.is_group {
            true => rejoin(world, (seed / CYCLE).is_multiple_of(2)).await,
            false => replicate(world, seed).await,
        };
        reached.borrow_mut().extend([event, limit_of(seed).name]);
    });
    world.machines.iter().for_each(Machine::kill);
    if world.is_verbose {
        world.print_log();
    }
    println!("{:016x}", with(|kernel| kernel.trace_hash()));
    for event in EVENTS.into_iter().chain(LIMITS.map(|limit| limit.name)) {
        println!("{} {event}", u8::from(reached.borrow().contains(&event)));
    }
    println!("{} virtual seconds", now() / SECOND);
}

/// The clients of the primary.
struct Load<'a> {
    world: &'a World,
    primary: usize,
    /// The number of acknowledged requests of each large writer.
    completed: [Cell<usize>; LARGE_WRITERS],
    /// The longest wait of a small write.
    small_wait: Cell<Time>,
    is_done: Cell<bool>,
}

impl<'a> Load<'a> {
    fn new(world: &'a World, primary: usize) -> Self {
        Load {
            world,
            primary,
            completed: std::array::from_fn(|_| Cell::new(0)),
            small_wait: Cell::new(0),
            is_done: Cell::new(false),
        }
    }

    /// Runs the writers until `course` has ended.
    async fn during(&self, course: impl Future<Output = ()>) {
        let large = (0..LARGE_WRITERS).map(|writer| Box::pin(self.write_large(writer)) as Task);
        let mut tasks: Vec<Task> = large.collect();
        tasks.push(Box::pin(self.write_small()));
        tasks.push(Box::pin(async {
            course.await;
            self.is_done.set(true);
        }));
        join(tasks).await;
    }

    async fn write_large(&self, writer: usize) {
        let part = "x".repeat(LARGE_BYTES as usize / 4);
        let parts: String = (0..4)
            .map(|index| format!("SET key{writer}:{index} {part}\n"))
            .collect();
        let requests = match writer % 4 {
            0 => format!("SET key{writer} {}", part.repeat(4)),
            1 => parts,
            2 => format!("MULTI\n{parts}EXEC"),
            _ => format!("EVAL redis.call('SET',KEYS[1],('x'):rep({LARGE_BYTES})) 1 key{writer}"),
        };
        let mut connection = Connection::open(self.primary);
        while !self.is_done.get() {
            self.request(&mut connection, &requests).await;
            self.completed[writer].update(|count| count + 1);
            sleep(100 * MS..400 * MS).await;
        }
    }

    async fn write_small(&self) {
        let mut connection = Connection::open(self.primary);
        let mut count = 0;
        while !self.is_done.get() {
            let begun = now();
            let replies = self.request(&mut connection, "INCR counter").await;
            count += 1;
            if replies != [Reply::Integer(count)] {
                (self.world).fail(&format!("INCR number {count} returns {replies:?}"));
            }
            self.small_wait.update(|longest| longest.max(now() - begun));
            sleep(20 * MS..100 * MS).await;
        }
    }

    async fn request(&self, connection: &mut Connection, requests: &str) -> Vec<Reply> {
        let deadline = now() + 60 * SECOND;
        connection.established(deadline).await;
        connection.send(requests, deadline).await;
        match connection.receive(requests.lines().count(), deadline).await {
            Some(replies) if !replies.iter().any(|reply| matches!(reply, Reply::Error(_))) => {
                replies
            }
            outcome => self.world.fail(&format!("a write ends as {outcome:?}")),
        }
    }

    async fn info(&self, field: &str) -> String {
        let info = insist(self.world, self.primary, "INFO replication stats").await;
        info.field(field).to_owned()
    }

    async fn unsent_bytes(&self) -> u64 {
        let list = insist(self.world, self.primary, "CLIENT LIST TYPE replica").await;
        let mut fields = list.text().split(' ');
        let bytes = fields.find_map(|field| field.strip_prefix("omem=")?.parse().ok());
        bytes.unwrap_or_else(|| {
            self.world
                .fail("the primary has dropped a replica that works")
        })
    }

    /// Waits until `is_over` accepts the unsent bytes. Meanwhile these must stay within `bytes_max`, and small writes must not starve.
    async fn watch(&self, phase: &str, bytes_max: u64, mut is_over: impl AsyncFnMut(u64) -> bool) {
        note(format!("{phase} begins"));
        let deadline = now() + 40 * SECOND;
        loop {
            let unsent = self.unsent_bytes().await;
            if unsent > bytes_max {
                (self.world).fail(&format!(
                    "{unsent} bytes are unsent during {phase}, instead of at most {bytes_max}"
                ));
            }
            if self.small_wait.get() > SMALL_WAIT_MAX {
                let wait = seconds(self.small_wait.get());
                (self.world).fail(&format!(
                    "a small write has waited for {wait} s during {phase}"
                ));
            }
            if is_over(unsent).await {
                return;
            }
            if now() > deadline {
                self.world.fail(&format!("{phase} does not end"));
            }
            sleep(30 * MS..90 * MS).await;
        }
    }
}

fn slow_down(from: usize, to: usize) {
    let bytes_per_second = random(|random| random.pick(&[400 * KB, 600 * KB]));
    note(format!(
        "node {from} can send {bytes_per_second} bytes per second to node {to}"
    ));
    let link = SlowLink {
        from,
        to,
        bytes_per_second,
    };
    with(|kernel| kernel.network.slow_link = Some(link));
}

fn freeze(host: usize) {
    note(format!("node {host} freezes"));
    with(|kernel| kernel.hosts[host].process.is_paused = true);
}

/// The course of a standalone primary and its replica.
async fn replicate(world: &World, seed: u64) -> &'static str {
    let primary = 1;
    let replica = 2;
    let shards = random(|random| random.pick(&[1, 1, 2, 4, 16]));
    note(format!("node {primary} starts with {shards} shards"));
    (world.machine(primary)).start(&format!("{} --shards {shards}", world.setup.arguments));
    world.start(replica);
    insist(world, primary, &format!("DEBUG POPULATE {SNAPSHOT_KEYS}")).await;
    slow_down(primary, replica);
    insist(
        world,
        replica,
        &format!("REPLICAOF {} {PORT}", address(primary)),
    )
    .await;
    let load = Load::new(world, primary);
    require(world, "the snapshot has been sent", async || {
        load.info("slave0").await.contains("state=online")
    })
    .await;

    // Each shard reports its writes in units of 16 KB, and the first runs of the script are estimated.
    let slack = shards * 16 * KB + 2 * LARGE_BYTES;
    let sync_max = limit_of(seed).in_full_sync + slack;
    load.during(async {
        let has_loaded = async |_| {
            let info = insist(world, replica, "INFO replication").await;
            info.field("master_link_status") == "up"
        };
        load.watch("the full sync", sync_max, has_loaded).await;
        // A long enough time with few unsent bytes shows that the allowance has shrunk, and not only that the writers pause.
        let stays_within = |bytes_max: u64| {
            let mut since = now();
            async move |unsent| {
                if unsent > bytes_max {
                    since = now();
                }
                now() > since + 2 * SECOND
            }
        };
        load.watch("catching up", sync_max, stays_within(ALLOWANCE + slack))
            .await;
        let before = load.completed.clone();
        let have_all_written =
            async |_| (before.iter().zip(&load.completed)).all(|(before, now)| now > before);
        load.watch(
            "a round of all writers",
            ALLOWANCE + slack,
            have_all_written,
        )
        .await;
        if load.info("repl_throttled_by").await != format!("{}:{PORT}", address(replica)) {
            world.fail("INFO does not name the replica for which writers wait");
        }

        insist(world, primary, "CONFIG SET repl-backlog-size 16kb").await;
        insist(
            world,
            primary,
            "CONFIG SET client-output-buffer-limit replica\t384kb\t0\t0",
        )
        .await;
        load.watch(
            "the way to a lower limit",
            ALLOWANCE + slack,
            stays_within(192 * KB + slack),
        )
        .await;
        if load.info("sync_full").await != "1" {
            world.fail("a replica that works has needed another full sync");
        }

        insist(world, replica, "CONFIG SET key-load-delay 0").await; // its next full sync is not checked
        freeze(replica);
        let frozen = now();
        require(world, "the frozen replica is dropped", async || {
            load.info("connected_slaves").await == "0"
        })
        .await;
        if now() > frozen + 6 * SECOND {
            world.fail(&format!(
                "writers have waited {} s for a frozen replica",
                seconds(now() - frozen)
            ));
        }
    })
    .await;
    with(|kernel| kernel.resume_process(replica));
    converge(world).await;
    EVENTS[usize::from(!is_diskless(seed))]
}

/// The course of a group, one of whose members has a slow link.
async fn rejoin(world: &World, freezes: bool) -> &'static str {
    world.setup.hosts().for_each(|host| world.start(host));
    let nodes = world
        .eventually(async || health::converged(world).await)
        .await;
    let host_where = |is_primary| nodes.iter().find(|node| node.is_primary == is_primary);
    let [primary, member] =
        [true, false].map(|role| host_where(role).expect("a group has both roles").host);
    slow_down(primary, member);
    let load = Load::new(world, primary);
    let in_sync = async || {
        let info = insist(world, primary, "INFO group").await;
        info.field("group_members_in_sync").to_owned()
    };
    load.during(async {
        sleep(SECOND..2 * SECOND).await;
        if in_sync().await != "3" {
            world.fail("a slow link has cost a member its place in the in-sync set");
        }
        match freezes {
            true => freeze(member),
            false => world.machine(member).kill(),
        }
        require(world, "the member leaves the in-sync set", async || {
            in_sync().await == "2"
        })
        .await;
        if freezes {
            with(|kernel| kernel.resume_process(member));
        } else {
            group::wipe(world, member);
            world.start(member);
        }
        let written = || load.completed.iter().map(Cell::get).sum::<usize>();
        let written_before = written();
        require(world, "the member rejoins the in-sync set", async || {
            in_sync().await == "3"
        })
        .await;
        if written() == written_before {
            world.fail("the writers have stopped until the member has rejoined");
        }
        with(|kernel| kernel.network.slow_link = None);
    })
    .await;
    converge(world).await;
    EVENTS[2 + usize::from(!freezes)]
}

/// Fails the run unless the event happens in time.
async fn require(world: &World, event: &str, has_happened: impl AsyncFn() -> bool) {
    let deadline = now() + 60 * SECOND;
    while !has_happened().await {
        if now() > deadline {
            world.log_state().await;
            world.fail(&format!("it does not happen that {event}"));
        }
        sleep(30 * MS..90 * MS).await;
    }
    note(event.to_owned());
}

/// Requires that all nodes have the same data in the end.
async fn converge(world: &World) {
    with(|kernel| kernel.network.slow_link = None);
    world
        .eventually(async || health::converged(world).await)
        .await;
}
