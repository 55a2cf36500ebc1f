//! CLUSTER REBALANCE. Any node that takes part answers from the coordinator's last status.

use slotwise_cluster::Cluster;
use slotwise_cluster::migration::wire::{is, ranges_text};
use slotwise_cluster::rebalance::message::{State, WEIGHT_MAX};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::control_message::ClusterAsk;

use super::asks::is_word;

/// Whether an operator migrates slots with this request.
pub(super) fn is_manual_migration(ask: &ClusterAsk) -> bool {
    is_word(ask, 1, "SETSLOT")
        || is_word(ask, 1, "MIGRATESLOTS")
        || is_word(ask, 1, "MIGRATION") && is_word(ask, 2, "IMPORT")
}

/// `args` are the words after REBALANCE.
pub(super) fn run(
    cluster: &mut Cluster,
    now_ms: i64,
    args: &[&[u8]],
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    match *args {
        [word] if is(word, "STATUS") => status(cluster, reply),
        [word] if is(word, "PLAN") => plan(cluster, reply)?,
        [word] if is(word, "WEIGHT") => reply.count(cluster.rebalancer().weight().into()),
        [word, weight] if is(word, "WEIGHT") => {
            let weight = parse_i64(weight).and_then(|it| u16::try_from(it).ok());
            let weight = weight
                .filter(|it| *it <= WEIGHT_MAX)
                .ok_or(ErrorReply::INVALID_WEIGHT)?;
            cluster.with_rebalancer(now_ms, |it, cx, jobs| it.set_weight(cx, jobs, weight))?;
            reply.ok();
        }
        _ => return Err(ErrorReply::REBALANCE_SYNTAX),
    }
    Ok(())
}

enum Value<'a> {
    Text(&'a [u8]),
    Number(u64),
    Null,
}

use Value::{Null, Number, Text};

fn write_map(reply: &mut Reply<'_>, fields: &[(&str, Value<'_>)]) {
    reply.map(fields.len());
    for (name, value) in fields {
        reply.bulk(name.as_bytes());
        match *value {
            Text(text) => reply.bulk(text),
            Number(number) => reply.integer(i64::try_from(number).unwrap_or(i64::MAX)),
            Null => reply.null(),
        }
    }
}

fn status(cluster: &Cluster, reply: &mut Reply<'_>) {
    let (coordinator, status) = cluster.rebalance_status();
    let slot = |slot: Option<Slot>| slot.map_or(Null, |it| Number(it.into()));
    let fields = [
        ("state", Text(status.state.name().as_bytes())),
        ("reason", Text(status.reason.as_bytes())),
        (
            "coordinator",
            coordinator.as_ref().map_or(Null, |id| Text(id.as_bytes())),
        ),
        ("weight", Number(cluster.rebalancer().weight().into())),
        (
            "planned-slots",
            Number(status.moves.iter().map(|it| it.slots.len() as u64).sum()),
        ),
        ("moved-slots", Number(status.moved_slots)),
        ("failed-jobs", Number(status.failed_jobs)),
        ("hot-slot", slot(status.hot_slot)),
        ("hot-key", status.hot_key.as_deref().map_or(Null, Text)),
        ("large-slot", slot(status.large_slot)),
    ];
    write_map(reply, &fields);
}

fn plan(cluster: &Cluster, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (_, status) = cluster.rebalance_status();
    if status.state == State::Off {
        return Err(ErrorReply::REBALANCE_OFF);
    }
    reply.map(2);
    reply.bulk(b"moves");
    reply.array(status.moves.len());
    for planned in &status.moves {
        let ranges = ranges_text(&planned.slots, " ");
        let fields = [
            ("source", Text(planned.source.as_bytes())),
            ("target", Text(planned.target.as_bytes())),
            ("slots", Number(planned.slots.len() as u64)),
            ("ranges", Text(ranges.as_bytes())),
            ("bytes", Number(planned.bytes)),
        ];
        write_map(reply, &fields);
    }
    reply.bulk(b"nodes");
    reply.array(status.nodes.len());
    for node in &status.nodes {
        let fields = [
            ("id", Text(node.node.as_bytes())),
            ("weight", Number(node.weight.into())),
            ("memory-before", Number(node.before.memory.into())),
            ("memory-after", Number(node.after.memory.into())),
            ("cpu-before", Number(node.before.cpu.into())),
            ("cpu-after", Number(node.after.cpu.into())),
            ("busiest-core-before", Number(node.before.core.into())),
            ("busiest-core-after", Number(node.after.core.into())),
        ];
        write_map(reply, &fields);
    }
    Ok(())
}
