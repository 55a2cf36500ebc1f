//! Outside lossless mode: keeps the replication offset across a restart from the AOF, so that the offsets of a group always tell
//! which of its copies is the newest (`cluster/state/restart.rs`). A worker thread writes the file (`recovery/checkpoints.rs`).

use std::sync::atomic::Ordering::Relaxed;

use crate::base::pool::Pool;
use crate::cluster::Cluster;
use crate::cluster::lossless::policy::DataPosition;
use crate::control::context::Context;
use crate::control::replication::Replication;
use crate::persistence::loading::StartupData;
use crate::recovery::check::repair_marker;
use crate::recovery::checkpoints;
use crate::recovery::choice::Places;

/// See the module documentation.
#[derive(Default)]
pub(super) struct AofOffset {
    /// The bytes in the shards' current files at the last update.
    appended: u64,
    /// The size of the AOF and the offset at the last checkpoint.
    recorded: (u64, u64),
    has_removed_marker: bool,
}

impl AofOffset {
    /// Called ten times a second.
    pub fn tick(
        &mut self,
        cx: &Context,
        replication: &mut Replication,
        cluster: &Cluster,
        worker: &Pool,
    ) {
        // If this node restarts before it has compared its data, it must compare again.
        if cluster.observed().startup == StartupData::Repaired
            && !cx.may_be_stale
            && !std::mem::replace(&mut self.has_removed_marker, true)
        {
            let marker = repair_marker(&Places::of(&cx.config).manifest());
            worker.submit(move || drop(std::fs::remove_file(marker)));
        }
        let appended = cx.observatory.sum(|core| core.log_bytes.get());
        let before = std::mem::replace(&mut self.appended, appended);
        if !is_tracked(cx, cluster) {
            return;
        }
        // Without a stream, writes would leave the offset equal to that of an absent replica.
        let stream = &mut replication.stream;
        if stream.backlog.is_none() && !stream.is_streaming() && !replication.upstream.is_replica()
        {
            stream.history.offset += appended.checked_sub(before).unwrap_or(appended);
        }
        let current = (cx.observatory.aof_bytes(), stream.history.offset);
        if worker.unfinished() == 0 && std::mem::replace(&mut self.recorded, current) != current {
            record(cx, current.1, worker);
        }
    }

    /// Records the last offset at shutdown. Without a stream, startup derives it from the growth of the AOF.
    pub fn finish(cx: &Context, replication: &Replication, cluster: &Cluster, worker: &Pool) {
        if is_tracked(cx, cluster) && replication.stream.backlog.is_some() {
            record(cx, replication.stream.history.offset, worker);
        }
    }
}

/// Whether the AOF has the data that the replication offset describes.
fn is_tracked(cx: &Context, cluster: &Cluster) -> bool {
    let (log, observed) = (&cx.observatory.snapshots.log, cluster.observed());
    let is_logged = cx.config.appendonly && log.complete.load(Relaxed) && log.trouble().is_none();
    is_logged
        && !(cluster.is_lossless()
            || cx.may_be_stale
            || observed.is_loading
            || observed.has_diverged)
}

fn record(cx: &Context, offset: u64, worker: &Pool) {
    let config = cx.config.clone();
    worker.submit(move || {
        if let Err(error) = checkpoints::record(&config, DataPosition { epoch: 0, offset }) {
            log::debug!("Can't record the position of the AOF: {error}");
        }
    });
}
