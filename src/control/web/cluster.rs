//! The dashboard's cluster view as JSON. It is made from the published snapshot, so a request costs the other threads nothing.

use serde_json::{Value as Json, json};

use slotwise_cluster::rebalance::message::{Move, State};
use slotwise_shard::observe::{ClusterView, NodeView};

use super::details::readable;

/// What a user may see beyond the nodes.
#[derive(Clone, Copy)]
pub(super) struct Permitted {
    pub key_names: bool,
    pub atomic_migrations: bool,
}

/// The reply to `/cluster`.
pub(super) fn render(view: &ClusterView, permitted: Permitted) -> Json {
    let jobs = view.jobs.iter().filter(|_| permitted.atomic_migrations);
    let open_slots = view.open_slots.iter().map(|open| {
        json!({ "slots": [[open.slot, open.slot]], "source": open.source.to_string(), "target": open.target.to_string() })
    });
    json!({
        "myself": view.myself.to_string(),
        "nodes": view.nodes.iter().map(node).collect::<Json>(),
        "jobs": jobs.map(transfer).collect::<Json>(),
        "open_slots": open_slots.collect::<Json>(),
        "rebalance": (view.rebalance.state != State::Off).then(|| rebalance(view, permitted)),
    })
}

fn node(node: &NodeView) -> Json {
    let resources = node.resources.map(|it| {
        json!({
            "cores": it.cores, "cpu": it.cpu_percent, "busiest_core": it.busiest_core_percent,
            "memory": it.used_bytes, "memory_limit": it.limit_bytes, "keys": it.keys,
        })
    });
    json!({
        "id": node.id.to_string(), "address": node.address, "hostname": node.hostname, "health": node.health.name(),
        "role": if node.is_replica { "replica" } else { "primary" }, "primary": node.primary.map(|id| id.to_string()),
        "slots": node.slots, "lacks_replica": node.lacks_replica, "resources": resources, "lag": node.lag_bytes,
    })
}

fn transfer(it: &Move) -> Json {
    json!({ "slots": it.slots.ranges(), "source": it.source.to_string(), "target": it.target.to_string(), "bytes": it.bytes })
}

fn rebalance(view: &ClusterView, permitted: Permitted) -> Json {
    let status = &view.rebalance;
    let forecasts = status.nodes.iter().map(|it| {
        json!({
            "id": it.node.to_string(), "weight": it.weight,
            "memory": [it.before.memory, it.after.memory], "cpu": [it.before.cpu, it.after.cpu],
        })
    });
    let hot_key = status.hot_key.as_deref().filter(|_| permitted.key_names);
    json!({
        "state": status.state.name(), "reason": status.reason, "coordinator": view.coordinator.map(|id| id.to_string()),
        "moves": status.moves.iter().map(transfer).collect::<Json>(), "nodes": forecasts.collect::<Json>(),
        "moved_slots": status.moved_slots, "failed_jobs": status.failed_jobs,
        "hot_slot": status.hot_slot, "hot_key": hot_key.map(readable), "large_slot": status.large_slot,
    })
}
