//! Writers that keep changing keys while MIGRATE moves them, with pipelines that span the source's shards.

use std::cell::Cell;

use kernel::{MS, Time, US, with};

use crate::checker::Outcome;
use crate::executor::{Task, join, sleep};
use crate::workload::{Client, Kind, TAGS};
use crate::world::{World, note};

const WRITERS: usize = 8;
/// The network is this fast meanwhile, so that pipelines arrive while MIGRATE is acquiring its shard.
const LATENCY: Time = 30 * US;
/// Each writer stops after this many pipelines, so that a MIGRATE which a fault delays adds little to the history.
const PIPELINES_MAX: usize = 12;
/// Unchecked counters in the migrating slot. They make most MIGRATEs hot, not just the one with the checked counter.
const EXTRA_COUNTERS: usize = 8;

/// Creates the unchecked counters of a tag, unless a fault prevents it.
pub async fn create(world: &World, host: usize, tag: usize) {
    let pair = |n| format!(" {{{}}}hot{n} 0", TAGS[tag].0);
    let pairs: String = (0..EXTRA_COUNTERS).map(pair).collect();
    world.call(host, &format!("MSET{pairs}")).await.ok();
}

/// Keys of three consecutive slots that start in the same group as the tag: 100 to 102, or 11400 to 11402.
fn neighbors(tag: usize) -> [&'static str; 3] {
    match TAGS[tag].1 < 100 {
        true => ["h4687", "h13342", "h1718"],
        false => ["h7787", "h10242", "h2618"],
    }
}

/// Runs `migration`, which moves these keys of a tag away from `host`. The counters among them are incremented meanwhile.
pub async fn during<T>(
    world: &World,
    host: usize,
    tag: usize,
    keys: &[&str],
    migration: impl Future<Output = T>,
) -> T {
    let checked = format!("{{{}}}Counter", TAGS[tag].0);
    let is_extra = |key: &&str| key.contains("}hot");
    let extra: Vec<_> = keys.iter().copied().filter(is_extra).collect();
    if extra.is_empty() && !keys.contains(&checked.as_str()) {
        return migration.await;
    }
    let written = neighbors(tag).into_iter().chain(extra);
    let prelude: String = written.map(|key| format!("INCR {key}\n")).collect();
    let (is_done, acknowledged, mut outcome) = (Cell::new(false), Cell::new(0), None);
    let usual = with(|kernel| std::mem::replace(&mut kernel.network.latency, LATENCY));
    let write = async || {
        let mut client = Client::with_prelude(world, host, &prelude);
        for _ in (0..PIPELINES_MAX).take_while(|_| !is_done.get()) {
            match client.request(tag, &[(Kind::Counter, true)]).await {
                Outcome::Unknown => break,
                Outcome::Refused(_) => sleep(0..MS).await,
                _ => acknowledged.update(|it| it + 1),
            }
        }
    };
    let mut tasks: Vec<Task> = (0..WRITERS).map(|_| Box::pin(write()) as Task).collect();
    tasks.push(Box::pin(async {
        sleep(LATENCY..10 * LATENCY).await;
        let before = acknowledged.get();
        outcome = Some(migration.await);
        if acknowledged.get() >= before + WRITERS {
            note("a key was hot during its MIGRATE".into());
        }
        is_done.set(true);
    }));
    join(tasks).await;
    with(|kernel| kernel.network.latency = usual);
    outcome.expect("all tasks have ended")
}
