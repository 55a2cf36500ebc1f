//! What differs in a standalone group: its settings, how clients and the operator find its primary, and how members are replaced.

use kernel::host::address;
use kernel::random::Random;
use kernel::{MS, SECOND, Time};

use crate::availability::require_service;
use crate::connection::{Connection, PORT, Reply};
use crate::executor::{now, random, sleep};
use crate::faults::Fault;
use crate::health::Node;
use crate::operator::insist;
use crate::world::{Result, World, note};

const NAME: &str = "jobs";
const SENTINEL_PORT: u16 = PORT + 20_000;

/// The events that the seeds must reach, as in `coverage.rs`.
pub const EVENTS: &[(&str, &str)] = &[
    ("rounds that must not lose writes", "must not lose writes"),
    ("rounds that may lose writes", "may lose writes"),
    ("checks of availability", "served during the fault"),
    ("first starts with data", "has data before the group"),
    ("members that return empty", "has lost all its files"),
    ("accepted SENTINEL FAILOVERs", "accepts SENTINEL FAILOVER"),
    ("acknowledged changes of users", "has changed the user"),
    (
        "changes of users without an outcome",
        "may have changed the user",
    ),
    (
        "checks of users after a failover",
        "has taken over with the user",
    ),
    ("lossless promotions", "Promoted to primary"),
    ("full syncs", "Full resync from master"),
    ("partial syncs", "Successful partial resynchronization"),
];

/// The value of `group-members`, with the current addresses.
fn member_list(world: &World) -> String {
    let members = world
        .machines
        .iter()
        .map(|it| format!("{}:{PORT}@{}", address(it.host), it.bus_port.get()));
    Vec::from_iter(members).join(",")
}

pub fn arguments(world: &World) -> String {
    format!(
        " --group-name {NAME} --group-members {}",
        member_list(world)
    )
}

/// Gives all members the current addresses.
pub async fn update_lists(world: &World) {
    for host in world.setup.hosts() {
        insist(
            world,
            host,
            &format!("CONFIG SET group-members {}", member_list(world)),
        )
        .await;
    }
}

/// The host with this IP address, which may be followed by a port.
fn host_at(address: &str) -> Option<usize> {
    address.split(['.', ':']).nth(3)?.parse().ok()
}

/// Sends a subcommand of SENTINEL. `rest` follows the group's name.
async fn ask_sentinel(host: usize, verb: &str, rest: &str, timeout: Time) -> Result<Reply> {
    let command = format!("SENTINEL {verb} {NAME}{rest}");
    let mut connection = Connection::open_port(host, SENTINEL_PORT);
    match connection.call(&command, now() + timeout).await {
        None => Err(format!("node {host} does not answer {command}")),
        Some(Reply::Error(error)) => Err(format!("node {host} answers {command} with {error}")),
        Some(reply) => Ok(reply),
    }
}

/// The IP address that a member's Sentinel port names.
async fn primary_address(host: usize) -> Result<String> {
    let reply = ask_sentinel(host, "GET-MASTER-ADDR-BY-NAME", "", 200 * MS).await?;
    let ip = reply.items().first().map(|it| it.text().to_owned());
    ip.ok_or(format!("node {host} names no primary"))
}

/// Connects as Sentinel clients do: it asks one member for the primary, and checks the role of that server once.
pub async fn discover(world: &World) -> Option<(usize, Connection)> {
    let host = host_at(&primary_address(world.random_host()).await.ok()?)?;
    let mut connection = Connection::open(host);
    let role = connection.call("ROLE", now() + 200 * MS).await?;
    (role.items().first()?.text() == "master").then_some((host, connection))
}

/// Makes a pipeline use what a cluster lacks. The replies to its first item are not checked. Each tag has its own database.
pub fn widen(commands: &mut [String], tag: usize, is_writer: bool) {
    if is_writer && random(|it| it.one_in(2)) {
        commands[0] += &random(unrecorded_write);
    }
    commands[0] += &format!("SELECT {tag}\n");
    for script in commands[1..].iter_mut().filter(|it| it.starts_with("EVAL")) {
        if random(|it| it.one_in(2)) {
            // Only the first of its three keys is declared.
            let edits = [
                (" 3 ", " 1 "),
                ("ARGV[1]", "ARGV[3]"),
                ("KEYS[2]", "ARGV[1]"),
                ("KEYS[3]", "ARGV[2]"),
            ];
            for (from, to) in edits {
                *script = script.replace(from, to);
            }
        }
    }
}

/// A write across slots or databases that only the comparison of digests checks.
fn unrecorded_write(random: &mut Random) -> String {
    let (a, b, db) = (random.index(4), random.index(4), 3 + random.index(2));
    let write = match random.index(12) {
        0 | 1 => format!("MSET s{a} {b} s{b} {a} s {db}"),
        2 => format!("RENAME s{a} s{b}"),
        3 => format!("COPY s{a} s{b} DB {} REPLACE", 7 - db),
        4 => format!("MOVE s{a} {}", 7 - db),
        5 | 6 => format!("RPUSH l{a} {b}\nLMOVE l{a} l{b} LEFT RIGHT"),
        7 => format!("SADD z{a} {b}\nSUNIONSTORE z{b} z{a} z{db}"),
        8 => format!("SORT l{a} BY s* GET s* STORE sorted{b}"),
        9 => format!("MULTI\nINCR s{a}\nSELECT {}\nDEL s{a} s{b}\nEXEC", 7 - db),
        10 => "SWAPDB 3 4".to_owned(),
        _ => "FLUSHDB".to_owned(),
    };
    format!("SELECT {db}\n{write}\n")
}

/// Succeeds if all members are in sync, and agree on their primary on both ports.
pub async fn agreed(world: &World) -> Result<Vec<Node>> {
    let (count, mut first) = (world.machines.len().to_string(), None);
    for host in world.setup.hosts() {
        let info = world.call(host, "INFO group").await?;
        let view = first.get_or_insert_with(|| info.clone());
        for (field, wanted) in [
            ("group_state", "ok"),
            ("group_in_sync", "1"),
            ("group_members", &count),
            ("group_members_in_sync", &count),
            ("group_epoch", view.field("group_epoch")),
            ("group_primary", view.field("group_primary")),
        ] {
            if info.field(field) != wanted {
                let (found, reason) = (info.field(field), info.field("group_reason"));
                return Err(format!("node {host} has {field}:{found} {reason}"));
            }
        }
        let named = primary_address(host).await?;
        let is_current = host_at(&named).is_some_and(|it| address(it).to_string() == named);
        if !is_current || format!("{named}:{PORT}") != info.field("group_primary") {
            return Err(format!("the Sentinel port of node {host} names {named}"));
        }
    }
    let primary = first.and_then(|it| host_at(it.field("group_primary")));
    Ok(world
        .setup
        .hosts()
        .map(|it| Node::member(it, Some(it) == primary))
        .collect())
}

/// The hosts that INFO group lists as in sync.
pub fn in_sync(info: &Reply) -> Vec<usize> {
    let members = info.text().lines().filter(|it| it.contains("in_sync=1"));
    let mut hosts: Vec<_> = members
        .filter_map(|it| host_at(it.split(['=', ',']).nth(1)?))
        .collect();
    hosts.sort();
    hosts
}

/// Whether a member asks for a takeover, and rightly so: faults have hit the data of all in-sync copies.
pub async fn awaits_takeover(world: &World) -> Result<bool> {
    if !world.machines.iter().any(|it| it.has_lost_data.get()) {
        return Ok(false);
    }
    let mut is_asked = false;
    for host in world.setup.hosts() {
        let info = world.call(host, "INFO group").await?;
        if in_sync(&info)
            .iter()
            .any(|it| !world.machine(*it).has_lost_data.get())
        {
            return Ok(false);
        }
        let reason = info.field("group_reason");
        is_asked |=
            reason.contains("restarted without all") || reason.contains("its primary is at none");
        // An empty member that has followed an outdated record reports only that there is no primary.
        is_asked |= reason.contains("no other has replaced it")
            && world.machines.iter().all(|it| it.has_lost_data.get());
    }
    Ok(is_asked)
}

/// Accepts the loss of writes. If `host` names a better copy, that one takes over.
pub async fn take_over(world: &World, mut host: usize) {
    note("no in-sync copy is left".to_owned());
    for _ in 0..2 {
        let reply = ask_sentinel(host, "FAILOVER", " TAKEOVER", 20 * SECOND).await;
        note(format!("node {host} is asked to take over: {reply:?}"));
        let info = world.call(host, "INFO group").await;
        match info
            .ok()
            .and_then(|it| host_at(it.field("group_best_copy")))
        {
            Some(better) if reply.is_err() => host = better,
            _ => break,
        }
    }
    sleep(300 * MS..600 * MS).await;
}

pub async fn fail_over(world: &World, random: &mut Random) {
    let host = world.setup.random_host(random);
    note(
        match ask_sentinel(host, "FAILOVER", "", 20 * SECOND).await {
            Ok(_) => format!("node {host} accepts SENTINEL FAILOVER"),
            Err(error) => error,
        },
    );
}

/// Whether a disk loss takes the member's identity too. Most members keep theirs in a round, so that the group recovers by itself.
pub fn may_wipe(world: &World, random: &mut Random) -> bool {
    world.setup.is_group
        && world.wipes.get() < world.machines.len() / 2
        && !world.faults.borrow().contains(&Fault::Replacement)
        && random.one_in(2)
}

/// Deletes all files of a stopped member.
pub fn wipe(world: &World, host: usize) {
    note(format!("node {host} has lost all its files"));
    world.wipes.update(|it| it + 1);
    world.machine(host).has_lost_data.set(true);
    world.machine(host).delete_files(|_| true);
}

/// A machine is lost, and an empty one takes its place, perhaps at another address.
pub async fn replace(world: &World, host: usize, random: &mut Random) {
    let machine = world.machine(host);
    machine.cut_power();
    wipe(world, host);
    sleep(0..random.pick(&[100 * MS, 2 * SECOND])).await;
    if random.one_in(3) {
        machine.change_address();
    }
    machine.boot();
    world.start(host);
    update_lists(world).await;
}

/// All but one member are lost for good. The operator takes over, and empty members replace them.
pub async fn lose_majority(world: &World, random: &mut Random) {
    let survivor = world.setup.random_host(random);
    note(format!("only node {survivor} keeps running"));
    let lost = || world.setup.hosts().filter(|&it| it != survivor);
    lost().for_each(|host| world.machine(host).kill());
    sleep(2 * SECOND..3 * SECOND).await;
    let reply = ask_sentinel(survivor, "FAILOVER", " TAKEOVER", 20 * SECOND).await;
    note(format!("node {survivor} is asked to take over: {reply:?}"));
    require_service(world).await;
    for host in lost() {
        wipe(world, host);
        world.start(host);
        sleep(0..500 * MS).await;
    }
}
