//! Decides when the snapshot of an import is safe enough for the handoff, after which the source deletes its keys.
//!
//! A replica that could be elected must have it, however long that takes: its promotion would otherwise lose all keys of the slots.
//! The disk and the other replicas get a limited time.

use crate::replication::Replication;
use slotwise_cluster::Cluster;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_store::persistence::aof::log::LogPosition;

/// That time.
const WAIT_MS_MAX: i64 = 5000;

/// What an import waits for before it asks for the handoff.
pub(super) struct Securing {
    /// The replication offset after the snapshot.
    offset: u64,
    positions: Vec<LogPosition>,
    since_ms: i64,
    has_pinged: bool,
    has_warned: bool,
}

impl Securing {
    pub fn new(offset: u64, positions: Vec<LogPosition>) -> Self {
        Securing {
            offset,
            positions,
            since_ms: steady_ms(),
            has_pinged: false,
            has_warned: false,
        }
    }

    /// Returns whether the wait is over.
    pub fn advance(&mut self, cluster: &mut Cluster, replication: &Replication) -> bool {
        let (now_ms, replicas) = (steady_ms(), &replication.replicas);
        let is_overdue = now_ms - self.since_ms >= WAIT_MS_MAX;
        let is_stored = self.positions.iter().all(LogPosition::is_synced)
            && replicas.have_replicas_reached(self.offset)
            && !cluster.lacks_group();
        if !is_stored && !is_overdue {
            return false;
        }
        let electable = || cluster.electable_replicas(now_ms);
        let reported = electable().filter(|node| node.repl_offset >= self.offset);
        // The offset of a replica without a link may belong to another history.
        let current = reported
            .count()
            .min(replicas.count_with(self.offset, false));
        // A replica that has diverged does not stand for election.
        let diverged = replicas.iter().filter(|it| it.diverged).count();
        let missing = electable().count().saturating_sub(current + diverged);
        if missing == 0 {
            return true;
        }
        if is_overdue && !std::mem::replace(&mut self.has_warned, true) {
            log::warn!(
                "A slot import waits for replicas that could be elected and lack its keys: {missing}. \
                 Repair or stop them, or set 'cluster-replica-no-failover yes' on them."
            );
        }
        // The jobs repeat this with each tick.
        if !std::mem::replace(&mut self.has_pinged, true) {
            cluster.with_jobs(now_ms, |jobs, cx| jobs.ping_replicas(cx));
        }
        false
    }
}
