//! What each node reports about its own health, location and timeout.
//!
//! A node judges itself, by the progress of its work, and all others use that verdict. It affects only availability: a wrong or
//! outdated report loses no write.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::NodeId;

/// Whether a node can do its job. If several states apply, the last one counts.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub enum NodeHealth {
    /// It can.
    #[default]
    Ok,
    /// Its disk has completed nothing for several leases. That is no reason for a failover yet.
    DiskSlow,
    /// It cannot reach most primaries, so gossip flags it as failed.
    Isolated,
    /// It refuses writes with MISCONF.
    DiskError,
    /// It is shutting down.
    Stopping,
    /// Its disk has completed nothing for half of the node timeout.
    DiskStalled,
    /// Its own replication stream has stood still for the node timeout, so no write can be committed.
    CommitsStalled,
}

impl NodeHealth {
    /// The name in CLUSTER INFO and in the log.
    pub fn word(self) -> &'static str {
        match self {
            NodeHealth::Ok => "ok",
            NodeHealth::DiskSlow => "disk-slow",
            NodeHealth::Isolated => "isolated",
            NodeHealth::DiskError => "disk-error",
            NodeHealth::Stopping => "stopping",
            NodeHealth::DiskStalled => "disk-stalled",
            NodeHealth::CommitsStalled => "commits-stalled",
        }
    }

    /// Whether a primary in this state hands over to a healthy replica.
    pub(crate) fn gives_way(self) -> bool {
        !matches!(self, NodeHealth::Ok | NodeHealth::DiskSlow)
    }

    /// Whether the node could take up a role as a primary or keeper, if there is no better one.
    pub(crate) fn can_take_role(self) -> bool {
        !matches!(
            self,
            NodeHealth::Stopping | NodeHealth::DiskStalled | NodeHealth::CommitsStalled
        )
    }
}

/// One node's report. A release that sends none counts as the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Report {
    /// See `Identity::run`.
    pub run: u64,
    pub health: NodeHealth,
    /// It is healthy and in sync, and may be promoted.
    pub can_lead: bool,
    /// A hash of `availability-zone`.
    pub zone: Option<u64>,
    /// `cluster-lossless-timeout`.
    pub lease_ms: Option<i64>,
}

/// The last report of each node, including this one.
#[derive(Default)]
pub(crate) struct Reports(BTreeMap<NodeId, Report>);

impl Reports {
    pub fn of(&self, node: NodeId) -> Report {
        self.0.get(&node).copied().unwrap_or_default()
    }

    /// The smallest of `own_ms` and all reported timeouts.
    pub fn shortest_lease_ms(&self, own_ms: i64) -> i64 {
        let reported = self.0.values().filter_map(|report| report.lease_ms);
        reported.fold(own_ms, i64::min)
    }

    /// Returns whether the report differs from the last one.
    pub fn update(&mut self, node: NodeId, report: Report) -> bool {
        self.0.insert(node, report) != Some(report)
    }

    /// Forgets the health of an earlier run, since the node may have restarted as a release that sends no reports.
    pub fn on_run(&mut self, node: NodeId, run: u64) {
        if let Some(report) = self.0.get_mut(&node).filter(|report| report.run != run) {
            (report.health, report.can_lead) = (NodeHealth::Ok, false);
        }
    }

    pub fn remove(&mut self, node: NodeId) {
        self.0.remove(&node);
    }
}
