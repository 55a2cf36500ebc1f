//! What every core knows about this server's part in replication: numbers that the control core writes and others read.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Replid;
use super::report::Report;
use slotwise_cluster::NodeId;
use slotwise_foundation::config::Config;

/// How many superseded histories are remembered. A replica of an older one writes a needless safety copy.
const SUPERSEDED_MAX: usize = 16;

/// See the head of the file.
#[derive(Debug, Default)]
pub struct Status {
    /// `repl-timeout` in seconds, for threads that wait for the other end.
    timeout_s: AtomicU32,
    /// This server's ID in its cluster.
    node_id: Mutex<NodeId>,
    /// Links of the cluster's bus.
    pub cluster_links: AtomicU32,
    /// Bytes that the links of the cluster's bus take: `mem_cluster_links`.
    pub cluster_link_bytes: AtomicU64,
    /// Bytes that slot migrations have queued for their targets.
    pub migration_unsent_bytes: AtomicU64,
    /// Bytes that they have received from their sources and not applied yet.
    pub migration_unapplied_bytes: AtomicU64,
    /// The most such bytes since startup.
    pub migration_unapplied_peak: AtomicU64,
    /// This server is a replica.
    pub is_replica: AtomicBool,
    /// A replica's link is up: it has all data and follows.
    pub link_is_up: AtomicBool,
    /// This replica failed to apply a write of its primary and has not completed a full sync since.
    pub diverged: AtomicBool,
    /// This cluster replica came from another group, so the keys that it had before its sync are those of other slots.
    pub has_other_slots: AtomicBool,
    /// Lossless mode is on for this node, whatever its own `cluster-lossless` says.
    pub is_lossless: AtomicBool,
    /// Replicas that have acknowledged something within `min-replicas-max-lag` seconds.
    pub good_replicas: AtomicU32,
    /// Replicas of any state.
    pub replicas: AtomicU32,
    /// Bytes of the backlog: `mem_replication_backlog`.
    pub backlog_bytes: AtomicU64,
    /// Bytes that only slow replicas still need, which are kept beyond the backlog's size.
    pub beyond_backlog_bytes: AtomicU64,
    /// Bytes beyond the backlog's size, also those that are being freed because their replica has gone.
    pub excess_backlog_bytes: AtomicU64,
    /// Bytes on their way from the shards to the backlog, which `used_memory` leaves out.
    pub unmerged_bytes: AtomicU64,
    /// Bytes of the buffers from which replicas are sent the stream.
    pub replica_buffer_bytes: AtomicU64,
    /// Bytes that the connections of replicas take beside that.
    pub replica_bytes: AtomicU64,
    /// The snapshots that are being sent to a replica which has stopped taking them.
    pub stalled_transfers: AtomicU32,
    /// INFO's `sync_full`.
    pub syncs_full: AtomicU64,
    /// INFO's `sync_partial_ok`.
    pub syncs_partial: AtomicU64,
    /// INFO's `sync_partial_err`.
    pub syncs_partial_refused: AtomicU64,
    /// Bytes received from the primary: `total_net_repl_input_bytes`.
    pub bytes_in: AtomicU64,
    /// Bytes sent to replicas: `total_net_repl_output_bytes`.
    pub bytes_out: AtomicU64,
    /// Until when a stop waits for replicas, in milliseconds on the steady clock; 0 when none does.
    pub stop_waits_until_ms: AtomicI64,
    /// A FAILOVER is under way: requests for the stream are refused.
    pub failing_over: AtomicBool,
    /// See [`Status::superseded`].
    superseded: Mutex<Vec<Replid>>,
    /// The last report, for readers that cannot wait for the control core's answer.
    last_report: Mutex<Option<Arc<Report>>>,
    /// See [`Status::steady_report`].
    steady_report: Mutex<Option<Report>>,
}

impl Status {
    /// This server's ID in its cluster, if it is a cluster node.
    pub fn node_id(&self) -> Option<NodeId> {
        let id = self.node_id.lock().unwrap_or_else(PoisonError::into_inner);
        Some(*id).filter(NodeId::is_valid)
    }

    /// Sets that ID.
    pub fn set_node_id(&self, id: NodeId) {
        *self.node_id.lock().unwrap_or_else(PoisonError::into_inner) = id;
    }

    /// The histories that this server has left without losing data, oldest first.
    pub fn superseded(&self) -> MutexGuard<'_, Vec<Replid>> {
        let superseded = self.superseded.lock();
        superseded.unwrap_or_else(PoisonError::into_inner)
    }

    /// Adds such a history.
    pub fn supersede(&self, id: Replid) {
        let mut superseded = self.superseded();
        superseded.retain(|known| *known != id);
        superseded.push(id);
        if superseded.len() > SUPERSEDED_MAX {
            superseded.remove(0);
        }
    }

    /// Whether lossless mode is on for this node.
    pub fn is_lossless(&self) -> bool {
        self.is_lossless.load(Relaxed)
    }

    /// Whether a primary has too few good replicas to accept writes.
    pub fn lacks(&self, config: &Config) -> bool {
        config.min_replicas_max_lag > 0
            && !self.is_replica.load(Relaxed)
            && self.good_replicas.load(Relaxed) < config.min_replicas_to_write
    }

    /// How long the other end of a connection may be silent, as configured now.
    pub fn timeout(&self) -> Duration {
        Duration::from_secs(self.timeout_s.load(Relaxed).max(1).into())
    }

    /// Takes over `repl-timeout`.
    pub fn set_timeout(&self, seconds: u32) {
        self.timeout_s.store(seconds, Relaxed);
    }

    /// CONFIG RESETSTAT.
    pub fn reset_counts(&self) {
        for count in [
            &self.syncs_full,
            &self.syncs_partial,
            &self.syncs_partial_refused,
            &self.bytes_in,
            &self.bytes_out,
        ] {
            count.store(0, Relaxed);
        }
    }

    /// Memory that is used because of slow replicas. No keys are evicted for it: the deletions would add to what has to
    /// be sent.
    pub fn uncounted_bytes(&self) -> u64 {
        self.excess_backlog_bytes.load(Relaxed) + self.replica_buffer_bytes.load(Relaxed)
    }

    /// The memory of the connected replicas: `mem_clients_slaves`.
    pub fn replica_memory(&self) -> u64 {
        self.beyond_backlog_bytes.load(Relaxed)
            + self.replica_buffer_bytes.load(Relaxed)
            + self.replica_bytes.load(Relaxed)
    }

    /// Lowers the excess over a backlog of `size` bytes. The freed memory must have been published, or it would count as data.
    pub fn update_backlog_excess(&self, size: u64) {
        let bytes = self.backlog_bytes.load(Relaxed) + self.beyond_backlog_bytes.load(Relaxed);
        self.excess_backlog_bytes
            .store(bytes.saturating_sub(size), Relaxed);
    }

    /// The last report; `None` before the control core has begun.
    pub fn last_report(&self) -> Option<Arc<Report>> {
        // A panic ends the process, so a poisoned lock is never met.
        let last = self.last_report.lock();
        last.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// A report that is exact without asking the control core. There is one while that core is between two turns, on a server that
    /// does not replicate: nothing else can change it.
    pub fn steady_report(&self) -> Option<Report> {
        let steady = self.steady_report.lock();
        steady.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Publishes or withdraws that report.
    pub fn set_steady_report(&self, report: Option<Report>) {
        let steady = self.steady_report.lock();
        *steady.unwrap_or_else(PoisonError::into_inner) = report;
    }

    /// Publishes a report of the control core.
    pub fn set_report(&self, report: Report) {
        let last = self.last_report.lock();
        *last.unwrap_or_else(PoisonError::into_inner) = Some(Arc::new(report));
    }
}
