//! The option `--waits`: makes requests wait in every way while a slot migrates, a primary fails over or a node shuts down.
//!
//! A debug build of the server logs each wait. The kinds are read from its source, so `--covering` fails for a new kind until
//! [`requests`] provokes it.

use kernel::random::Random;
use kernel::{MS, SECOND, Time, with};

use crate::availability::PROBES;
use crate::connection::Connection;
use crate::executor::{Task, join, now, random, sleep};
use crate::operator::insist;
use crate::workload::{Client, KINDS, TAGS};
use crate::world::{Result, World};

const STATE_SOURCE: &str = include_str!("../../../../src/engine/net/state.rs");

/// Each event, with the parts of the log line that begins it on its node, and a part of each line that ends it.
const EVENTS: [(&str, &[&str], &[&str]); 3] = [
    (
        "a migration",
        &["Export ", " started"],
        &[" completed", " failed: "],
    ),
    (
        "a failover",
        &["Manual failover requested"],
        &["Reconfiguring myself", "failover timed out"],
    ),
    (
        "a shutdown",
        &["User requested shutdown"],
        &["Shutting down after"],
    ),
];
/// A wait also counts if it begins this shortly before an event, since some kinds cannot begin while writes are paused.
const MARGIN: Time = 30 * MS;
/// How long requests are made to wait before an event, and in all.
const LEAD: Time = 16 * MS;
const DURATION: Time = 250 * MS;

/// The union of this many copies of a set of that size is a long command.
const COPIES: usize = 64;
const MEMBERS: usize = 128;
/// The bytes that stay free below `maxmemory` until two writes exceed it by more than the server tolerates.
const HEADROOM: usize = 4_000_000;

/// A write that runs on a worker. The requests behind it in a pipeline resume when it has ended.
pub fn long_write(prefix: &str) -> String {
    format!(
        "SUNIONSTORE {prefix}union{}\n",
        format!(" {prefix}input").repeat(COPIES)
    )
}

/// Pipelines that cause waits, in the order of their first use. Each comes with the mean pause before it is repeated.
/// An empty line awaits the replies so far.
fn requests(prefix: &str) -> Vec<(String, Time)> {
    let node = "a".repeat(40);
    vec![
        (format!("SADD {prefix}input 0\n"), 30 * MS),
        (format!("SDIFF {prefix}input {prefix}union\n"), 30 * MS),
        (
            format!("SET {prefix}ballast {} PX 200\n", "x".repeat(200)),
            15 * MS,
        ),
        (
            format!("BLMOVE {prefix}queue {prefix}done LEFT LEFT 0.02\n"),
            30 * MS,
        ),
        (format!("RPUSH {prefix}queue x\n"), 150 * MS),
        ("TRIMSLOTS RANGES 1 16000 16000\n".to_owned(), 40 * MS),
        (
            "PUBLISH channel x\nSUBSCRIBE other\nRESET\n".to_owned(),
            40 * MS,
        ),
        // The connection moves to the control core, which refuses the token.
        (
            format!("REPLCONF lossless-token {node}:1:{node}:1\n\nPSYNC ? -1\n"),
            60 * MS,
        ),
        ("CLIENT PAUSE 10 WRITE\n".to_owned(), 150 * MS),
        (
            format!(
                "CONFIG SET in-flight-memory-limit 1kb\n\n{}SMEMBERS {prefix}input\nMULTI\nECHO {node}{node}\n\nDISCARD\nCONFIG SET in-flight-memory-limit 0\n",
                "EVAL_RO return(string.rep(1,2000)) 0\n".repeat(3)
            ),
            60 * MS,
        ),
    ]
}

/// Creates the search indexes `early` and `late`, with a document each. Dropping one needs a purge, because `atomic-drop-max` is 0.
fn create_indexes(prefix: &str) -> String {
    let create = |name| {
        let key = format!("{prefix}{name}");
        format!("FT.CREATE {name} PREFIX 1 {key} SCHEMA n NUMERIC\nHSET {key} n 1\n")
    };
    // INFO makes the numbers of documents known to all cores.
    create("early") + &create("late") + "INFO search\n"
}

/// Runs `event`. With `--waits`, requests for `tag` wait on `host` meanwhile.
pub async fn during(world: &World, host: usize, tag: usize, event: impl Future<Output = ()>) {
    if !world.setup.forces_waits {
        return event.await;
    }
    let prefix = format!("{{{}}}", TAGS[tag].0);
    let members: String = (0..MEMBERS).map(|it| format!(" {it}")).collect();
    send(
        &mut None,
        host,
        &format!("SADD {prefix}input{members}\n{}", long_write(&prefix)),
    )
    .await;
    let has_indexes = !random(|it| it.one_in(8));
    if has_indexes {
        send(&mut None, host, &create_indexes(&prefix)).await;
    }
    let hog = match random(|it| it.one_in(3)) {
        true => None,
        false => limit_memory(world, host).await.ok(),
    };
    let end = now() + DURATION;
    let mut tasks: Vec<Task> = vec![
        Box::pin(async {
            sleep(LEAD..LEAD).await;
            event.await;
        }),
        Box::pin(async {
            let mut client = Client::with_long_writes(world, host);
            while now() < end || now() < end + SECOND && is_migrating(world, host).await {
                let access = |it: &mut Random| (it.pick(&KINDS), true);
                client.request(tag, &[random(access), random(access)]).await;
                sleep(0..5 * MS).await;
            }
        }),
    ];
    if has_indexes {
        tasks.push(Box::pin(async {
            send(&mut None, host, "FT.DROPINDEX early DD\n").await;
            sleep(LEAD..3 * LEAD).await;
            send(&mut None, host, "FT.DROPINDEX late DD\n").await;
        }));
    }
    if let Some(hog) = hog {
        tasks.push(Box::pin(exhaust_memory(world, host, &prefix, hog)));
    }
    for (turn, (commands, pause)) in (2..).zip(requests(&prefix)) {
        if !random(|it| it.one_in(8)) {
            tasks.push(Box::pin(async move {
                let mut connection = None;
                sleep(turn * MS..(turn + 2) * MS).await;
                while now() < end {
                    for pipeline in commands.split("\n\n") {
                        send(&mut connection, host, pipeline).await;
                    }
                    sleep(0..2 * pause).await;
                }
            }));
        }
    }
    join(tasks).await;
    send(&mut None, host, "CONFIG SET in-flight-memory-limit 0\n").await;
}

async fn is_migrating(world: &World, host: usize) -> bool {
    let info = world.call(host, "CLUSTER INFO").await;
    info.is_ok_and(|it| it.field("cluster_slot_migration_active_tasks") != "0")
}

/// Sets `maxmemory` above what is in use. Only keys with a TTL are evicted, and no checked key has one.
/// Returns a key prefix for a slot that the node serves and that does not migrate, since large values would delay the handoff.
async fn limit_memory(world: &World, host: usize) -> Result<&'static str> {
    let mut served = None;
    for tag in PROBES {
        served = served.or(world
            .call(host, &format!("EXISTS {tag}"))
            .await
            .ok()
            .map(|_| tag));
    }
    let tag = served.ok_or("the node is a replica")?;
    let used: usize = world
        .call(host, "INFO memory")
        .await?
        .field("used_memory")
        .parse()
        .unwrap();
    world
        .call(host, &format!("CONFIG SET maxmemory {}", used + HEADROOM))
        .await
        .ok();
    Ok(tag)
}

/// Exceeds that limit, writes while keys are evicted or demoted, and removes the limit.
async fn exhaust_memory(world: &World, host: usize, prefix: &str, hog: &str) {
    let fill = "for\ti=1,150\tdo\tredis.call('SET',KEYS[1]..i,i,'PX',300)end";
    let write = format!("SET {prefix}ballast x PX 200\n");
    let mut connection = None;
    // CLIENT ID ends the batch, within which a write would evict instead of waiting.
    let grow = ["a", "b"]
        .map(|it| format!("SETRANGE {hog}{it} {} x\n", HEADROOM * 9 / 10))
        .concat();
    let exceed = format!("EVAL {fill} 1 {hog}evicted\n{grow}CLIENT ID\n{write}");
    sleep(LEAD / 4..LEAD / 2).await;
    for commands in [&exceed, &write, &write, &format!("DEL {hog}a {hog}b\n")] {
        send(&mut connection, host, commands).await;
    }
    insist(world, host, "CONFIG SET maxmemory 0").await;
}

/// Sends a pipeline and discards its replies. A fault may defeat it.
async fn send(idle: &mut Option<Connection>, host: usize, commands: &str) -> Option<()> {
    let open = idle.take().filter(|it| !it.is_closed());
    let (mut connection, deadline) = (
        open.unwrap_or_else(|| Connection::open(host)),
        now() + DURATION,
    );
    connection.established(deadline).await?;
    connection.send(commands, deadline).await?;
    connection
        .receive(commands.lines().count(), deadline)
        .await?;
    *idle = Some(connection);
    Some(())
}

/// The variants of the server's `Awaited`.
fn kinds() -> impl Iterator<Item = &'static str> {
    let (_, rest) = STATE_SOURCE
        .split_once("pub enum Awaited {")
        .expect("the server has this type");
    let lines = rest.lines().take_while(|it| *it != "}").map(str::trim);
    let variants = lines.filter(|it| it.starts_with(char::is_uppercase));
    variants.filter_map(|it| it.split(['(', ',', ' ']).next())
}

/// Prints how often each kind of wait has coincided with each event.
pub fn print_coverage() {
    let log = with(|kernel| kernel.log.clone());
    for (event, begin, ends) in EVENTS {
        let mut waits = Vec::new();
        for (start, host, _) in log
            .iter()
            .filter(|it| begin.iter().all(|part| it.2.contains(part)))
        {
            let lines = log
                .iter()
                .filter(|it| it.1 == *host && it.0 + MARGIN >= *start);
            let is_over = |time, text: &str| {
                time > *start + DURATION
                    || time > *start && ends.iter().any(|end| text.contains(end))
            };
            let lines = lines.take_while(|it| !is_over(it.0, &it.2));
            waits.extend(lines.filter_map(|it| {
                it.2.split_once("A request waits: ")?
                    .1
                    .split(['(', '\n'])
                    .next()
            }));
        }
        for kind in kinds() {
            println!(
                "{} seeds with a wait during {event}: {kind}",
                u8::from(waits.contains(&kind))
            );
        }
    }
}
