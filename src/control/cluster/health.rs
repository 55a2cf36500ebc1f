//! Judges this node by the progress of its disk and its commits, and acts on the verdict (docs/internals/design/failover.md, "Health").
//!
//! Only work that something waits for counts, and any completion is progress. A slow disk with a long queue is therefore healthy.

use std::sync::atomic::Ordering::Relaxed;

use super::Bus;
use crate::context::Context;
use crate::core::CRON;
use crate::replication::Replication;
use slotwise_cluster::lossless::report::NodeHealth;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::config::{AppendFsync, Config};
use slotwise_store::tier::{Stat, Tier};

/// A disk is slow after this many times `cluster-lossless-timeout` without progress.
const SLOW_LEASES: i64 = 4;
/// A group's primary gives way after answering BUSY for this many node timeouts: by default 30 s, as under Sentinel.
const BUSY_TIMEOUTS: i64 = 2;
/// A save of nodes.conf counts as stalled after a third of the node timeout, and at least this long.
const SAVE_STALL_MS_MIN: i64 = 1000;

/// Measures how long one kind of work has made no progress. It counts ticks, so a pause of the process adds nothing.
#[derive(Default)]
pub(super) struct Stall {
    completed: Option<u64>,
    pub ms: i64,
}

impl Stall {
    /// Called once per tick, with the number of completed operations if another is pending. Returns the length of the stall.
    pub fn tick(&mut self, completed: Option<u64>) -> i64 {
        let is_stalled = completed.is_some() && completed == self.completed;
        self.completed = completed;
        self.ms = if is_stalled {
            self.ms + CRON.as_millis() as i64
        } else {
            0
        };
        self.ms
    }
}

/// The disk work and the commits of a cluster node.
#[derive(Default)]
pub(super) struct DiskMonitor {
    aof_writes: Stall,
    aof_syncs: Stall,
    raft_file: Stall,
    nodes_conf: Stall,
    tier: TierMonitor,
    stream: Stall,
    script: Stall,
}

impl DiskMonitor {
    /// `raft_save` is the running save of the Raft file, and `held_ms` the stall of nodes.conf.
    fn tick(&mut self, cx: &Context, raft_save: Option<u64>, held_ms: i64) -> NodeHealth {
        let (config, status) = (&cx.config, &cx.server.persistence);
        let log = &status.log;
        let awaits_write = log.queued_memory.load(Relaxed) > 0;
        let awaits_sync =
            config.appendfsync == AppendFsync::Always && log.pending_syncs.load(Relaxed) > 0;
        let stalled_ms = held_ms
            .max(self.raft_file.tick(raft_save))
            .max(
                self.aof_writes
                    .tick(awaits_write.then(|| log.background_writes.load(Relaxed))),
            )
            .max(
                self.aof_syncs
                    .tick(awaits_sync.then(|| log.completed_syncs.load(Relaxed))),
            );
        let lacks_snapshot = status.saves.has_failed()
            && config.stop_writes_on_bgsave_error
            && !config.save.is_empty();
        verdict(
            config,
            stalled_ms,
            log.trouble().is_some() || lacks_snapshot,
        )
    }

    /// Whether writes have been stuck before the replication stream for too long. Delays after it are the fault of a replica.
    fn are_commits_stalled(&mut self, cx: &Context, replication: &Replication) -> bool {
        // In a cluster a script may run for any time, and later commits wait for it. A group gives up on it, as Sentinel does.
        let is_busy = !cx.server.scripts.busy_ones().is_empty();
        let busy_ms = (self.script).tick((is_busy && cx.config.is_group()).then_some(0));
        let awaited = replication.unmerged_stamp(cx).filter(|_| !is_busy);
        let slow_ms = SLOW_LEASES * cx.config.cluster_lossless_timeout_ms;
        let stalled_ms = self.stream.tick(awaited).max(busy_ms / BUSY_TIMEOUTS);
        stalled_ms >= slow_ms.max(cx.config.cluster_node_timeout_ms)
    }
}

/// The work of the disk tier, which may have a device of its own.
#[derive(Default)]
struct TierMonitor {
    reads: Stall,
    writes: Stall,
    read_errors: u64,
    /// A failed read counts until this time: one node timeout.
    failing_until_ms: i64,
}

impl TierMonitor {
    fn tick(&mut self, cx: &Context) -> NodeHealth {
        let tiers = &cx.server.persistence.tiers;
        let Some(disk) = tiers.disk.get() else {
            return NodeHealth::Ok;
        };
        let (count, now_ms) = (|stat| tiers.stats.sum(Tier::Disk, stat), steady_ms());
        let errors = count(Stat::ReadErrors);
        if std::mem::replace(&mut self.read_errors, errors) < errors {
            self.failing_until_ms = now_ms + cx.config.cluster_node_timeout_ms;
        }
        let reads = (disk.awaited_reads.load(Relaxed) > 0).then(|| count(Stat::Loads) + errors);
        let writes = (disk.backlog() > 0).then(|| count(Stat::WrittenBytes));
        let stalled_ms = self.reads.tick(reads).max(self.writes.tick(writes));
        verdict(
            &cx.config,
            stalled_ms,
            disk.is_failing() || now_ms < self.failing_until_ms,
        )
    }
}

fn verdict(config: &Config, stalled_ms: i64, has_failed: bool) -> NodeHealth {
    let slow_ms = SLOW_LEASES * config.cluster_lossless_timeout_ms;
    if stalled_ms >= slow_ms.max(config.cluster_node_timeout_ms / 2) {
        NodeHealth::DiskStalled
    } else if has_failed {
        NodeHealth::DiskError
    } else if stalled_ms >= slow_ms {
        NodeHealth::DiskSlow
    } else {
        NodeHealth::Ok
    }
}

impl Bus {
    /// Called ten times a second, before [`Bus::cron`]. `hangs` says that a shard is unresponsive.
    pub fn check_health(
        &mut self,
        cx: &mut Context,
        replication: &Replication,
        hangs: bool,
        is_stopping: bool,
    ) {
        let is_lossless = self.cluster.is_lossless();
        let held_ms = self.saves.check_stall(cx, self.cluster.nodes().len() > 1);
        let files = self.disk.tick(cx, self.lossless.running_save(), held_ms);
        let disk = files.max(self.disk.tier.tick(cx));
        let are_commits_stalled = self.disk.are_commits_stalled(cx, replication);
        let health = match disk {
            NodeHealth::DiskStalled => disk,
            _ if are_commits_stalled => NodeHealth::CommitsStalled,
            _ if is_stopping => NodeHealth::Stopping,
            _ => disk,
        };
        self.cluster
            .with_lossless(|it, cx| it.observe_health(cx, health));

        let log = &cx.server.persistence.log;
        log.is_stalled
            .store(files == NodeHealth::DiskStalled, Relaxed);
        let cannot_log = log.health.summary().appends_fail();
        // Without a handover, the only way to be replaced is to appear failed. A stall of nodes.conf has that effect by itself.
        let holds_replies = disk == NodeHealth::DiskStalled && held_ms == 0
            || cannot_log && cx.config.appendfsync == AppendFsync::Always;
        self.set_silence(if hangs {
            Some("a shard is unresponsive")
        } else if is_lossless {
            (cx.is_in_final_save && self.cluster.lossless().is_awaited())
                .then_some("the final snapshot is being saved")
        } else {
            let stays_silent =
                self.silence.is_some() && (holds_replies || disk == NodeHealth::DiskStalled);
            (stays_silent || holds_replies && self.cluster.is_replaceable())
                .then_some("the disk accepts no data")
        });
        let saving_ms = self.disk.nodes_conf.tick(self.saves.progress());
        let cannot_save = saving_ms >= SAVE_STALL_MS_MIN.max(cx.config.cluster_node_timeout_ms / 3);
        if self.silence.is_some() || cannot_save {
            self.cluster.observe_stall(steady_ms());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pending_work_without_a_completion_is_a_stall() {
        let mut stall = Stall::default();
        let ticks = [
            None,
            None,
            Some(1),
            Some(2),
            Some(2),
            Some(2),
            Some(3),
            Some(3),
            None,
        ];
        assert_eq!(
            ticks.map(|it| stall.tick(it)),
            [0, 0, 0, 0, 100, 200, 0, 100, 0]
        );
    }
}
