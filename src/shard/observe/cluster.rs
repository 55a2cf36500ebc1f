//! The health and load of the whole cluster as this node knows them. The dashboard, its banner and the metrics all read this one
//! snapshot, so they agree. The number of metric series does not depend on the number of nodes.

use std::collections::BTreeMap;

use slotwise_cluster::rebalance::message::{Move, OpenSlot, Resources, State, Status, Summary};
use slotwise_cluster::state::Node;
use slotwise_cluster::{Cluster, NodeFlags, NodeId};
use slotwise_foundation::base::slot::Slot;

use super::metric_names::Kind::{Counter, Gauge};
use super::metrics::{Metrics, Value::Count};

/// A node is shown as not responding when a ping has been unanswered for this long.
const SILENT_MS: i64 = 1000;

/// The condition of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// No problem is known.
    Ok,
    /// It is loading, or is a replica without a link to its primary.
    Syncing,
    /// It has not answered for a second, but `cluster-node-timeout` has not passed.
    Silent,
    /// This node cannot reach it.
    Unreachable,
    /// A majority of the primaries cannot.
    Failed,
}

impl Health {
    fn of(cluster: &Cluster, node: &Node, now_ms: i64) -> Self {
        let silent_ms = now_ms - node.ping_sent_ms.max(node.data_received_ms);
        if node.has_failed() {
            Health::Failed
        } else if node.flags.has(NodeFlags::PFAIL | NodeFlags::NO_ADDRESS) {
            Health::Unreachable
        } else if node.ping_sent_ms != 0 && silent_ms > SILENT_MS {
            Health::Silent
        } else if cluster
            .rebalancer()
            .summary_of(node.id)
            .is_some_and(|it| it.is_syncing)
        {
            Health::Syncing
        } else {
            Health::Ok
        }
    }

    /// Whether the node answers.
    pub fn responds(self) -> bool {
        matches!(self, Health::Ok | Health::Syncing)
    }

    /// The name in the dashboard.
    pub fn name(self) -> &'static str {
        match self {
            Health::Ok => "ok",
            Health::Syncing => "syncing",
            Health::Silent => "not responding",
            Health::Unreachable => "unreachable",
            Health::Failed => "failed",
        }
    }
}

/// The summary of a node, unless the node has since become silent.
fn current_summary<'a>(cluster: &'a Cluster, node: &Node, now_ms: i64) -> Option<&'a Summary> {
    let responds = Health::of(cluster, node, now_ms).responds();
    cluster
        .rebalancer()
        .summary_of(node.id)
        .filter(|_| responds)
}

/// The reachable replica with the most data, if this primary has slots and is lost.
fn best_replica(cluster: &Cluster, primary: &Node, now_ms: i64) -> Option<NodeId> {
    // A primary that has returned stays marked as failed for a while.
    let is_silent = primary.ping_sent_ms != 0 && now_ms - primary.data_received_ms > SILENT_MS;
    let is_lost = primary.flags.has(NodeFlags::NO_ADDRESS)
        || is_silent && primary.flags.has(NodeFlags::PFAIL | NodeFlags::FAIL);
    if !primary.is_voter() || !is_lost {
        return None;
    }
    let replicas = primary.replicas.iter().map(|key| &cluster.nodes()[*key]);
    let copies = replicas
        .filter(|it| Health::of(cluster, it, now_ms).responds())
        .map(|it| match it.id == cluster.my_id() {
            true => (cluster.observed().repl_offset, it.id),
            false => (it.repl_offset, it.id),
        });
    copies.max().filter(|it| it.0 > 0).map(|it| it.1)
}

/// One node.
#[derive(Debug)]
pub struct NodeView {
    /// Its ID.
    pub id: NodeId,
    /// Its IP address and client port.
    pub address: String,
    /// Its announced host name, or an empty string.
    pub hostname: String,
    /// Its condition.
    pub health: Health,
    /// Whether it is a replica.
    pub is_replica: bool,
    /// A replica's primary, if that is known.
    pub primary: Option<NodeId>,
    /// Its slot ranges.
    pub slots: Vec<(Slot, Slot)>,
    /// It has slots, but no healthy replica.
    pub lacks_replica: bool,
    /// If it does not serve its slots: the reachable node with most of their data. Only valid outside lossless mode.
    pub best_copy: Option<NodeId>,
    /// Known of reachable Slotwise nodes.
    pub resources: Option<Resources>,
    /// The bytes that a replica has not acknowledged. Known if its primary is a Slotwise node.
    pub lag_bytes: Option<u64>,
}

impl NodeView {
    fn of(cluster: &Cluster, node: &Node, now_ms: i64) -> Self {
        let health = Health::of(cluster, node, now_ms);
        // The replicas of a lost primary have no link, and can still take over.
        let can_take_over = |replica| match Health::of(cluster, replica, now_ms) {
            Health::Syncing => !health.responds(),
            other => other == Health::Ok,
        };
        let primary = node.primary.map(|key| &cluster.nodes()[key]);
        let lag = primary
            .and_then(|primary| current_summary(cluster, primary, now_ms))
            .and_then(|summary| summary.replica_lags.iter().find(|it| it.0 == node.id));
        let mut replicas = node.replicas.iter().map(|key| &cluster.nodes()[*key]);
        let port = node.address.client_port(node.address.port == 0);
        NodeView {
            id: node.id,
            address: format!("{}:{port}", node.address.ip),
            hostname: node.hostname.clone(),
            health,
            is_replica: node.is_replica(),
            primary: primary.map(|it| it.id),
            slots: node.slots.ranges(),
            lacks_replica: node.is_voter() && !replicas.any(can_take_over),
            best_copy: match node.id == cluster.my_id() {
                true => cluster.best_copy_after_restart(),
                false => best_replica(cluster, node, now_ms),
            },
            resources: current_summary(cluster, node, now_ms).map(|it| it.resources),
            lag_bytes: lag.map(|it| it.1),
        }
    }
}

/// The cluster at one moment.
#[derive(Debug)]
pub struct ClusterView {
    /// That moment, on the steady clock.
    pub taken_ms: i64,
    /// This node.
    pub myself: NodeId,
    /// The nodes that have completed their handshake.
    pub nodes: Vec<NodeView>,
    /// The running atomic migrations, with the bytes transferred until now.
    pub jobs: Vec<Move>,
    /// The slots that are being migrated key by key, in ascending order.
    pub open_slots: Vec<OpenSlot>,
    /// The rebalancer's coordinator.
    pub coordinator: Option<NodeId>,
    /// Its state and plan.
    pub rebalance: Status,
}

impl ClusterView {
    /// Takes a snapshot.
    pub fn of(cluster: &Cluster, now_ms: i64) -> Self {
        let (mut nodes, mut jobs, mut open_slots) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
        for (_, node) in cluster
            .nodes()
            .iter()
            .filter(|(_, it)| !it.is_in_handshake())
        {
            nodes.push(NodeView::of(cluster, node, now_ms));
            // Both ends report a migration.
            if let Some(summary) =
                current_summary(cluster, node, now_ms).filter(|_| node.is_primary())
            {
                jobs.extend(summary.jobs.iter().map(|job| (job.id, &job.transfer)));
                open_slots.extend(summary.open_slots.iter().map(|open| (open.slot, *open)));
            }
        }
        let (coordinator, rebalance) = cluster.rebalance_status();
        ClusterView {
            taken_ms: now_ms,
            myself: cluster.my_id(),
            nodes,
            jobs: jobs.into_values().cloned().collect(),
            open_slots: open_slots.into_values().collect(),
            coordinator,
            rebalance,
        }
    }

    /// The number of nodes that pass a test.
    pub fn count(&self, test: impl Fn(&NodeView) -> bool) -> u64 {
        self.nodes.iter().filter(|node| test(node)).count() as u64
    }

    pub(super) fn write_metrics(&self, metrics: &mut Metrics) {
        let with = |health| self.count(|node| node.health == health);
        let lags = self.nodes.iter().filter_map(|node| node.lag_bytes);
        for (name, help, value) in [
            (
                "nodes_failed",
                "Nodes that have failed",
                with(Health::Failed),
            ),
            (
                "nodes_unreachable",
                "Unreachable nodes that are not marked as failed",
                with(Health::Unreachable),
            ),
            (
                "nodes_syncing",
                "Nodes that are loading or have no link to their primary",
                with(Health::Syncing),
            ),
            (
                "replicas",
                "Replicas in any condition",
                self.count(|node| node.is_replica),
            ),
            (
                "groups_without_replica",
                "Primaries with slots and no healthy replica",
                self.count(|node| node.lacks_replica),
            ),
            (
                "replica_lag_max_bytes",
                "The largest lag of a replica",
                lags.max().unwrap_or(0),
            ),
            (
                "atomic_migrations",
                "Running atomic slot migrations",
                self.jobs.len() as u64,
            ),
            (
                "open_slots",
                "Slots that are being migrated key by key",
                self.open_slots.len() as u64,
            ),
        ] {
            metrics.begin(["slotwise_cluster_", name], Gauge.word(), [help, ""]);
            metrics.line("", &[], Count(value));
        }
        self.write_rebalance_metrics(metrics);
    }

    fn write_rebalance_metrics(&self, metrics: &mut Metrics) {
        use State::{Blocked, DryRun, Idle, Measuring, Moving, Off};
        const PREFIX: &str = "slotwise_rebalance_";
        let status = &self.rebalance;
        let help = "1 for the current state of the rebalancer";
        metrics.begin([PREFIX, "state"], Gauge.word(), [help, ""]);
        for state in [Off, Measuring, Idle, Blocked, DryRun, Moving] {
            let is_current = u64::from(state == status.state);
            metrics.line("", &[("state", state.name())], Count(is_current));
        }
        // A copy of another node's counter would seem to increase whenever this node lost and regained it.
        let (moved, failed) = match self.coordinator == Some(self.myself) {
            true => (status.moved_slots, status.failed_jobs),
            false => (0, 0),
        };
        let planned: u64 = status.moves.iter().map(|it| it.slots.len() as u64).sum();
        for (name, kind, help, value) in [
            (
                "planned_slots",
                Gauge,
                "Slots that have yet to move",
                planned,
            ),
            (
                "has_hot_slot",
                Gauge,
                "Whether a slot is too hot for any core",
                status.hot_slot.is_some().into(),
            ),
            (
                "has_large_slot",
                Gauge,
                "Whether a slot exceeds any node's share of the data",
                status.large_slot.is_some().into(),
            ),
            (
                "moved_slots_total",
                Counter,
                "Slots moved with this node as the coordinator",
                moved,
            ),
            (
                "failed_jobs_total",
                Counter,
                "Jobs that failed with this node as the coordinator",
                failed,
            ),
        ] {
            metrics.begin([PREFIX, name], kind.word(), [help, ""]);
            metrics.line("", &[], Count(value));
        }
    }
}
