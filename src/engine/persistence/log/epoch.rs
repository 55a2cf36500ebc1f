//! Epochs: points that are consistent across all logs, to which recovery returns after a power loss. Also changes of `appendfsync`.

use std::sync::atomic::Ordering::Relaxed;

use crate::base::reserve_thread;
use crate::config::AppendFsync;
use crate::effect::EPOCH_MARK;
use crate::mesh::Place;
use crate::persistence::aof::log::LogPosition;
use crate::persistence::aof::manifest::Durability;

use super::{Behind, unsynced};
use crate::engine::clients::Clients;
use crate::engine::clients::connections::Connections;
use crate::engine::context::{Context, Held};
use crate::engine::persistence::log::Aof;
use crate::engine::persistence::slow_disk::defer_all;
use crate::engine::replication::apply::Following;

/// How often an epoch ends: one point in all logs, which is then synced.
const EPOCH_MS: i64 = 1000;
/// The same under `appendfsync no`: recovery after a power loss still needs a point that is complete in all logs.
const EPOCH_UNPROMISED_MS: i64 = 30_000;

impl Aof {
    /// Regular work for the logs. Unless `appendfsync` is `always`, the first core also ends an epoch each second.
    pub fn logs_tick(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        following: &mut Following,
    ) {
        if !self.asks_for_logs.is_empty() {
            self.sync_for_waiters(cx);
        }
        if self.slow || !self.gates.is_empty() {
            self.gates_tick(cx, clients, following);
        }
        if !self.epoch.is_empty() {
            self.sync_epoch(cx);
        }
        let status = &cx.observatory.snapshots.log;
        if cx.index != 0
            || self.always
            || cx.gates.loading
            || cx.clock.steady_ms() < self.next_epoch
            || !status.on.load(Relaxed)
        {
            return;
        }
        let saves = &cx.observatory.snapshots.saves;
        let spared = cx.config.no_appendfsync_on_rewrite && saves.under_way().is_some();
        self.next_epoch = cx.clock.steady_ms()
            + match cx.config.appendfsync {
                AppendFsync::No => EPOCH_UNPROMISED_MS,
                _ => EPOCH_MS,
            };
        if spared {
            return;
        }
        if !self.epoch.is_empty() || self.syncs.iter().any(Option::is_some) {
            // An epoch begins when the one before it is on disk: recovery relies on that.
            status.delayed_syncs.fetch_add(1, Relaxed);
            log::warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for \
                 fsync to complete, this may slow down Redis."
            );
            return;
        }
        if self.epoch_bytes != Some(cx.log_bytes()) {
            cx.begin_all_shards_task(|core, held| {
                let progress = core.following.feed_progress();
                core.aof.end_epoch(&mut core.cx, held, progress);
            });
        }
    }

    /// Syncs what is still missing of the last epoch, as it gets written.
    #[cold]
    fn sync_epoch(&mut self, cx: &mut Context) {
        let mut epoch = std::mem::take(&mut self.epoch);
        epoch.retain(|position| !position.is_synced());
        for position in &epoch {
            self.start_sync(cx, position.clone());
        }
        if epoch.is_empty() && self.relaxing && self.epoch_is_cut {
            self.relaxing = false;
            // The writes that were acknowledged under `always` are in an epoch that is on disk.
            record_durability(cx, Durability::Relaxed, Vec::new());
        }
        self.epoch = epoch;
    }

    /// Whether the last epoch contains all that is in the logs. The primary's stream may have moved on without writing
    /// anything, or its commands may have been counted as applied only after the epoch.
    pub fn logs_are_covered(&self, cx: &Context) -> bool {
        let log = &cx.observatory.snapshots.log;
        log.on.load(Relaxed)
            && log.complete.load(Relaxed)
            && self.epoch_bytes == Some(cx.log_bytes())
    }

    /// Ends the epoch: what the logs of `held` (all shards) contain now is one consistent point, and gets synced.
    fn end_epoch(&mut self, cx: &mut Context, held: &mut Held, progress: Option<(Place, u64)>) {
        defer_all(cx, held);
        self.flush_all(cx, held);
        let mut positions = unsynced(held);
        let mut logs = held.iter_mut().filter_map(|shard| shard.log.as_mut());
        let old_files = logs.any(|log| log.has_unsynced_dependencies());
        // A new file has its first epoch after the file before it is on disk.
        if !old_files {
            let number = cx.observatory.snapshots.log.number();
            for shard in held.iter_mut() {
                if let Some(log) = &mut shard.log {
                    log.seal_next();
                    shard.effects.annotate(EPOCH_MARK, number);
                }
            }
            self.flush_all(cx, held);
            positions = unsynced(held);
        }
        self.epoch_bytes = (!old_files).then(|| cx.log_bytes());
        self.epoch_is_cut = !old_files;
        if let Some(progress) = progress {
            self.await_positions(Behind {
                positions: positions.clone(),
                followed: Some(progress),
                ..Behind::default()
            });
        }
        self.epoch = positions;
        self.sync_epoch(cx);
    }

    /// Applies a change of `appendfsync`.
    pub fn configure_logs(&mut self, cx: &mut Context, connections: &mut Connections) {
        let always = cx.config.appendonly && cx.config.appendfsync == AppendFsync::Always;
        if always == self.always {
            return;
        }
        self.always = always;
        if cx.index == 0 {
            self.relaxing = !always && cx.observatory.snapshots.log.on.load(Relaxed);
            self.epoch_is_cut = false;
            self.epoch_bytes = None;
        }
        // Replies that wait for the disk now keep waiting. When none is left, replies are sent at once again.
        self.slow |= !always;
        cx.gates.notes_reads = !always;
        if always && cx.index == 0 && cx.observatory.snapshots.log.on.load(Relaxed) {
            cx.begin_all_shards_task(|core, held| core.aof.begin_always(&mut core.cx, held));
        }
        if self.slow {
            return; // replies wait behind gates already
        }
        cx.round.begin_gating();
        cx.round.all_gated();
        for connection in connections.iter_mut() {
            connection.output.begin_gate();
        }
    }

    /// Begins `appendfsync always` with all shards held: from now on nothing is answered before it is on disk. The manifest
    /// says so as soon as everything written earlier is on disk too.
    fn begin_always(&mut self, cx: &mut Context, held: &mut Held) {
        for shard in held.iter_mut() {
            if let Some(log) = &mut shard.log {
                log.seal_next(); // recovery ignores what is not sealed, and this covers the earlier writes
            }
            self.append(cx, shard);
        }
        self.flush_all(cx, held);
        let positions: Vec<LogPosition> = held
            .iter()
            .filter_map(|shard| Some(shard.log.as_ref()?.position()))
            .collect();
        record_durability(cx, Durability::Always, positions);
    }
}

/// Notes in the manifest what recovery may rely on, once the logs are synced up to `positions`.
fn record_durability(cx: &Context, promise: Durability, positions: Vec<LogPosition>) {
    let always = promise == Durability::Always;
    let failed = move |error: std::io::Error| {
        let what = if always { "always" } else { "not always" };
        log::warn!("Can't record in the AOF manifest that appendfsync is {what}: {error}");
    };
    let status = cx.observatory.snapshots.clone();
    let started = reserve_thread::spawn("sync", move || {
        let synced = positions.iter().try_for_each(|position| {
            if !position.wait_until_written() {
                return Err(std::io::Error::other("the AOF could not be written"));
            }
            position.file.sync_now(position.to)
        });
        let noted = synced.and_then(|()| match &mut *status.log.lock_set() {
            // The setting may have changed again during the sync.
            Some(set) if status.log.always.load(Relaxed) == always => set.set_durability(promise),
            _ => Ok(()),
        });
        noted.unwrap_or_else(failed);
    });
    if let Err(error) = started {
        failed(error);
    }
}
