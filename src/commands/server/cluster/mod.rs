//! The cluster: CLUSTER, and the commands by which clients are served slots that are not simply this node's.
//!
//! The shards answer what concerns keys. Everything else goes to the control core, which has the state machine
//! (`control/cluster/`): it gets the whole request and returns the reply.
//!
//! - `client.rs`: ASKING, READONLY, READWRITE
//! - `migration.rs`: the commands of atomic slot migration
//! - `scan.rs`: CLUSTERSCAN (Valkey 9.1)
//! - `slot_stats.rs`: CLUSTER SLOT-STATS (Valkey 8.0): keys, time and bytes of each slot that this node's group owns
//! - `table.rs`: CLUSTER's subcommands as COMMAND shows them

mod client;
mod migration;
mod scan;
mod slot_stats;
mod table;

#[cfg(test)]
mod tests;

use slotwise_foundation::base::slot::{self, SLOTS, Slot};
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::{ClusterAsk, ControlAsk, Replicated};
use slotwise_shard::mesh::message::{Ask, CoreAnswer};
use slotwise_shard::{Shard, Shards};

pub use migration::deleted_slots;

use slotwise_dispatch::client::{Context, Step};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::query::Reader;
use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    client::ASKING,
    table::CLUSTER,
    scan::CLUSTERSCAN,
    client::READONLY,
    client::READWRITE,
    migration::TRIMSLOTS,
];

type Outcome = Result<Step, ErrorReply>;

/// Refuses commands that need cluster mode.
fn in_cluster(config: &Config) -> Result<(), ErrorReply> {
    match config.cluster_enabled {
        true => Ok(()),
        false => Err(ErrorReply::CLUSTER_DISABLED),
    }
}

/// Asks the control core.
fn ask(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let is_replicated = || args.is(1, "SETSLOT") || args.is(1, "FAILOVER");
    if args.caller.primary && !(context.core.config.cluster_enabled && is_replicated()) {
        // Only a cluster node has a use for its primary's SETSLOT and FAILOVER.
        reply.ok();
        return Ok(Step::Done);
    }
    in_cluster(context.core.config)?;
    Ok(ask_control(args))
}

fn ask_control(args: &Args<'_>) -> Step {
    Step::Ask {
        ask: Ask::Control(ControlAsk::Cluster(Box::new(ClusterAsk {
            args: args.iter_from(0).map(<[u8]>::to_vec).collect(),
            resp3: args.caller.resp3,
            transport: (&args.caller).into(),
            from_primary: args.caller.primary,
            replication: Replicated::No,
            in_transaction: args.caller.deny_blocking,
            held_keys: 0,
            is_continued: false,
        }))),
        then: answered,
    }
}

/// Subcommands of DEBUG that concern the bus; `None` for others.
pub(super) fn debug(
    context: &mut Context<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let drops = args.is(1, "DROP-CLUSTER-PACKET-FILTER") && args.len() == 3;
    let kills = args.is(1, "CLUSTERLINK") && args.len() == 5 && args.is(2, "KILL");
    let prevents = args.is(1, "SLOTMIGRATION") && args.len() == 4;
    if !drops && !kills && !prevents {
        return None;
    }
    if context.core.config.cluster_enabled {
        return Some(ask(context, args, reply));
    }
    if drops {
        reply.ok(); // there are no packets
        return Some(Ok(Step::Done));
    }
    Some(Err(ErrorReply::DEBUG_NO_CLUSTER))
}

fn answered(
    _: &mut Context<'_>,
    answers: Vec<CoreAnswer>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    match answers.into_iter().next() {
        Some(CoreAnswer::Failed(text)) => return Err(ErrorReply::text(text)),
        Some(CoreAnswer::Reply(bytes)) => reply.buffer().extend_from_slice(&bytes),
        _ => reply.ok(),
    }
    Ok(())
}

fn key_slot(context: &mut Context<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    in_cluster(context.core.config)?;
    reply.integer(slot::key_slot(args.get(2)).into());
    Ok(Step::Done)
}

/// The slot that argument 2 names.
fn slot_in(args: &Args<'_>, error: ErrorReply) -> Result<Slot, ErrorReply> {
    let number = parse::integer(args, 2)?;
    let slot = usize::try_from(number).ok().filter(|slot| *slot < SLOTS);
    slot.map(|slot| slot as Slot).ok_or(error)
}

fn count_keys_in_slot(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    in_cluster(&shard.config)?;
    let slot = slot_in(args, ErrorReply::INVALID_SLOT_TO_COUNT)?;
    reply.count(shard.keys_to_migrate(slot));
    Ok(())
}

fn get_keys_in_slot(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    list_keys_in_slot(shard, args, &Reader::default(), reply)
}

/// GETKEYSINSLOT for a client that may not see all keys. It holds all shards.
fn get_permitted_keys_in_slot(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reader: &Reader,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    // Any shard can refuse an invalid slot.
    let slot = slot_in(args, ErrorReply::INVALID_SLOT_OR_KEYS).unwrap_or(0);
    let owner = shards.iter_mut().find(|shard| shard.has_slot(slot));
    list_keys_in_slot(owner.expect("each slot has a shard"), args, reader, reply)
}

fn list_keys_in_slot(
    shard: &Shard,
    args: &Args<'_>,
    reader: &Reader,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    in_cluster(&shard.config)?;
    let number = parse::integer(args, 2)?;
    let most = parse::integer(args, 3)?;
    let slot = usize::try_from(number).ok().filter(|slot| *slot < SLOTS);
    let most = usize::try_from(most).ok();
    let (Some(slot), Some(most)) = (slot, most) else {
        return Err(ErrorReply::INVALID_SLOT_OR_KEYS);
    };
    let mut keys = shard.keys_of_slot(slot as Slot, most, |key| reader.may_see(key));
    let deleted = shard.pending_deletions(slot as Slot);
    let deleted = deleted.filter(|key| reader.may_see(key));
    keys.extend(deleted.take(most - keys.len()).map(Box::from));
    reply.array(keys.len());
    for key in &keys {
        reply.bulk(key);
    }
    Ok(())
}

/// Picks the reply of the shard that owns the slot in argument 2.
fn reply_of_slot_owner(args: &Args<'_>, parts: &[&[u8]], reply: &mut Reply<'_>) {
    let slot = parse::integer(args, 2).expect("the parts have accepted it");
    reply
        .buffer()
        .extend_from_slice(parts[slot as usize % parts.len()]);
}

/// Subcommands, and what they do.
const HELP: &[(&str, &[&str])] = &[
    (
        "ADDSLOTS <slot> [<slot> ...]",
        &["Assign unassigned slots to this node."],
    ),
    (
        "ADDSLOTSRANGE <first slot> <last slot> [<first slot> <last slot> ...]",
        &["Like the previous subcommand, for slot ranges."],
    ),
    (
        "BUMPEPOCH",
        &["Raise this node's config epoch above all others."],
    ),
    (
        "CANCELSLOTMIGRATIONS",
        &["Cancel the atomic slot exports of this node."],
    ),
    (
        "COUNT-FAILURE-REPORTS <node-id>",
        &["Count the failure reports about a node."],
    ),
    ("COUNTKEYSINSLOT <slot>", &["Count the keys of a slot."]),
    (
        "DELSLOTS <slot> [<slot> ...]",
        &["Mark slots as unassigned in this node's view."],
    ),
    (
        "DELSLOTSRANGE <first slot> <last slot> [<first slot> <last slot> ...]",
        &["Like the previous subcommand, for slot ranges."],
    ),
    (
        "FAILOVER [FORCE|TAKEOVER]",
        &["Start a manual failover that promotes this replica."],
    ),
    (
        "FLUSHSLOT <slot> [ASYNC|SYNC]",
        &["Delete the keys of a slot."],
    ),
    ("FLUSHSLOTS", &["Unassign all slots of this node."]),
    ("FORGET <node-id>", &["Make this node forget another node."]),
    (
        "GETKEYSINSLOT <slot> <count>",
        &["List up to <count> keys of a slot."],
    ),
    (
        "GETSLOTMIGRATIONS",
        &["List running and recent atomic slot migrations."],
    ),
    ("INFO", &["Show the cluster state and statistics."]),
    ("KEYSLOT <key>", &["Compute the slot of a key."]),
    ("LINKS", &["List the cluster bus links."]),
    (
        "MEET <ip> <port> [<bus-port>]",
        &["Start a handshake with another node to join its cluster."],
    ),
    (
        "MIGRATESLOTS SLOTSRANGE <first slot> <last slot> [...] NODE <node-id> [SLOTSRANGE ...]",
        &["Export slots to other nodes atomically."],
    ),
    (
        "MIGRATION (IMPORT <first slot> <last slot> [...]|STATUS (ID <id>|ALL)|CANCEL (ID <id>|ALL))",
        &["Import slots atomically, or show or cancel migrations."],
    ),
    ("MYID", &["Return this node's ID."]),
    (
        "MYSHARDID",
        &["Return the ID of this node's cluster shard (a primary and its replicas)."],
    ),
    ("NODES", &["List all nodes, one per line."]),
    (
        "REBALANCE (STATUS|PLAN|WEIGHT [<weight>])",
        &["Show the rebalancer's state or plan, or get or set this primary's weight. 0 drains it."],
    ),
    ("REPLICAS <node-id>", &["List the replicas of a primary."]),
    ("REPLICATE <node-id>", &["Make this node a replica."]),
    (
        "RESET [HARD|SOFT]",
        &["Reset this node's cluster state. SOFT keeps the node ID and epochs."],
    ),
    ("SAVECONFIG", &["Save the cluster configuration file."]),
    (
        "SET-CONFIG-EPOCH <epoch>",
        &["Set the initial config epoch of a new node."],
    ),
    (
        "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>) [TIMEOUT <milliseconds>]",
        &["Set a slot's owner, or its migrating or importing state."],
    ),
    (
        "SHARDS",
        &["List the cluster shards with their slots and nodes."],
    ),
    (
        "SLOT-STATS (SLOTSRANGE <first slot> <last slot>|ORDERBY <metric> [LIMIT <limit>] [ASC|DESC])",
        &["Show key counts and resource usage per slot."],
    ),
    ("SLOTS", &["List ranges of slots with their nodes."]),
];

fn help(context: &mut Context<'_>, _: &Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    in_cluster(context.core.config)?;
    reply.help("CLUSTER", HELP);
    Ok(Step::Done)
}
