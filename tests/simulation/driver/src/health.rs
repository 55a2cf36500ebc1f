//! Asks the servers whether they have recovered and converged.

use std::ops::{Range, RangeInclusive};

use crate::connection::Reply;
use crate::console::endpoint;
use crate::group;
use crate::setup::Mode;
use crate::world::{Result, World};

/// A line of CLUSTER NODES.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Node {
    pub host: usize,
    pub id: String,
    pub is_primary: bool,
    /// The ID of its primary, or its own.
    pub group: String,
    is_suspected: bool,
    has_old_address: bool,
    /// Zero for a replica.
    epoch: u64,
    slots: Vec<String>,
}

impl Node {
    /// A member of a standalone group, whose primary has all slots.
    pub fn member(host: usize, is_primary: bool) -> Self {
        Node {
            host,
            id: String::new(),
            is_primary,
            group: String::new(),
            is_suspected: false,
            has_old_address: false,
            epoch: 0,
            slots: Vec::from_iter(is_primary.then(|| "0-16383".to_owned())),
        }
    }

    fn ranges(&self) -> impl Iterator<Item = RangeInclusive<usize>> {
        self.slots.iter().filter_map(|range| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            Some(first.parse().ok()?..=last.parse().ok()?)
        })
    }

    pub fn slots(&self) -> impl Iterator<Item = usize> {
        self.ranges().flatten()
    }

    pub fn owns(&self, slot: usize) -> bool {
        self.ranges().any(|it| it.contains(&slot))
    }
}

/// The cluster as `host` sees it, ordered by host.
pub async fn nodes(world: &World, host: usize) -> Result<Vec<Node>> {
    let parse = |line: &str| {
        let fields: Vec<_> = line.split(' ').collect();
        let is_primary = fields[2].contains("master");
        Node {
            // A node's own address is empty until another has contacted it.
            host: fields[1]
                .split(['.', ':'])
                .nth(3)
                .and_then(|it| it.parse().ok())
                .unwrap_or(host),
            id: fields[0].to_owned(),
            is_primary,
            group: fields[if is_primary { 0 } else { 3 }].to_owned(),
            is_suspected: fields[2].contains("fail") || fields[7] != "connected",
            has_old_address: !world
                .setup
                .hosts()
                .any(|it| fields[1].starts_with(&endpoint(it))),
            epoch: if is_primary {
                fields[6].parse().unwrap()
            } else {
                0
            },
            slots: fields[8..].iter().map(|&it| it.to_owned()).collect(),
        }
    };
    let mut nodes: Vec<_> = world
        .call(host, "CLUSTER NODES")
        .await?
        .text()
        .lines()
        .map(parse)
        .collect();
    nodes.sort();
    Ok(nodes)
}

fn expect(host: usize, info: &Reply, field: &str, wanted: &str) -> Result {
    match info.field(field) {
        found if found == wanted => Ok(()),
        found => Err(format!(
            "node {host} has {field}:{found} {}",
            info.field("cluster_lossless_reason")
        )),
    }
}

/// Succeeds if all nodes agree on a working cluster, which it returns, and each group has one primary and equal data.
pub async fn converged(world: &World) -> Result<Vec<Node>> {
    let nodes = match world.setup.mode {
        Mode::Standalone => Vec::new(),
        _ => agreed_cluster(world).await?,
    };
    replicated_groups(world).await?;
    for group in world.setup.groups.iter().filter(|it| it.len() > 1) {
        let digest = world.call(group.start, "DEBUG DIGEST").await?;
        for host in group.clone().skip(1) {
            if world.call(host, "DEBUG DIGEST").await? != digest {
                return Err(format!(
                    "nodes {} and {host} have different data",
                    group.start
                ));
            }
        }
    }
    Ok(nodes)
}

pub async fn agreed_cluster(world: &World) -> Result<Vec<Node>> {
    if world.setup.is_group {
        return group::agreed(world).await;
    }
    for host in world.setup.hosts() {
        let info = world.call(host, "CLUSTER INFO").await?;
        expect(host, &info, "cluster_state", "ok")?;
        expect(host, &info, "cluster_slots_ok", "16384")?;
        expect(host, &info, "cluster_slot_migration_active_tasks", "0")?;
        if world.setup.mode == Mode::Lossless {
            expect(host, &info, "cluster_lossless_state", "on")?;
            expect(host, &info, "cluster_lossless_in_sync", "1")?;
            let keepers = if world.machines.len() < 5 { "3" } else { "5" };
            expect(host, &info, "cluster_lossless_keepers", keepers)?;
        }
    }
    let first = nodes(world, 1).await?;
    if first.iter().any(|it| it.has_old_address) {
        return Err(format!("node 1 has an outdated address: {first:?}"));
    }
    for host in world.setup.hosts().skip(1) {
        let other = nodes(world, host).await?;
        if other != first {
            return Err(format!(
                "node 1 sees {first:?}, but node {host} sees {other:?}"
            ));
        }
    }
    Ok(first)
}

/// Succeeds if each group has one primary, which all its other nodes replicate.
pub async fn replicated_groups(world: &World) -> Result {
    for group in &world.setup.groups {
        replicated(world, group).await?;
    }
    Ok(())
}

async fn replicated(world: &World, group: &Range<usize>) -> Result {
    let (mut primaries, mut id) = (0, None);
    for host in group.clone() {
        let info = world.call(host, "INFO replication persistence").await?;
        for field in [
            "loading",
            "aof_rewrite_in_progress",
            "aof_rewrite_scheduled",
        ] {
            expect(host, &info, field, "0")?;
        }
        if info.field("role") == "master" {
            primaries += 1;
        } else {
            expect(host, &info, "master_link_status", "up")?;
            expect(host, &info, "replica_diverged", "0")?;
        }
        expect(
            host,
            &info,
            "master_replid",
            id.get_or_insert(info.field("master_replid").to_owned()),
        )?;
    }
    match primaries {
        1 => Ok(()),
        _ => Err(format!("nodes {group:?} have {primaries} primaries")),
    }
}

/// In lossless mode, a node that asks for a takeover, and rightly so: faults have hit the data of all in-sync copies of its group.
pub async fn awaiting_takeover(world: &World) -> Result<Option<usize>> {
    if world.setup.mode != Mode::Lossless {
        return Ok(None);
    }
    for machine in world.machines.iter().filter(|it| it.has_lost_data.get()) {
        let info = world.call(machine.host, "CLUSTER INFO").await?;
        if !info
            .field("cluster_lossless_reason")
            .contains("restarted without all")
        {
            continue;
        }
        // The node's own record may be outdated.
        for host in world.setup.hosts() {
            let field = "cluster_lossless_record_version";
            expect(
                host,
                &world.call(host, "CLUSTER INFO").await?,
                field,
                info.field(field),
            )?;
        }
        let group = world.setup.group_of(machine.host);
        let is_intact_copy = |node: &Node| {
            let mut sets = info
                .text()
                .lines()
                .filter_map(|it| it.split_once("in_sync="));
            group.contains(&node.host)
                && !world.machine(node.host).has_lost_data.get()
                && sets.any(|it| it.1.contains(&node.id))
        };
        if !nodes(world, machine.host).await?.iter().any(is_intact_copy) {
            return Ok(Some(machine.host));
        }
    }
    Ok(None)
}
