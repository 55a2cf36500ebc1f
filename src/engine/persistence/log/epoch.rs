//! Epochs: points that are consistent across all logs, to which recovery returns after a power loss. Also changes of `appendfsync`.

use std::sync::atomic::Ordering::Relaxed;

use crate::config::AppendFsync;
use crate::effect::EPOCH_MARK;
use crate::persistence::aof::log::LogPosition;
use crate::persistence::aof::manifest::Durability;

use crate::engine::core::{Core, Held};

use super::Behind;

/// How often an epoch ends: one point in all logs, which is then synced.
const EPOCH_MS: i64 = 1000;
/// The same under `appendfsync no`: recovery after a power loss still needs a point that is complete in all logs.
const EPOCH_UNPROMISED_MS: i64 = 30_000;

impl Core {
    /// Regular work for the logs. Unless `appendfsync` is `always`, the first core also ends an epoch each second.
    pub(in crate::engine) fn logs_tick(&mut self) {
        if !self.durable.asks_for_logs.is_empty() {
            self.look_at_logs();
        }
        if self.durable.slow || !self.durable.gates.is_empty() {
            self.gates_tick();
        }
        if !self.durable.epoch.is_empty() {
            self.sync_epoch();
        }
        let status = &self.observatory.snapshots.log;
        if self.index != 0
            || self.durable.always
            || self.gates.loading
            || self.clock.steady_ms() < self.durable.next_epoch
            || !status.on.load(Relaxed)
        {
            return;
        }
        let saves = &self.observatory.snapshots.saves;
        let spared = self.config.no_appendfsync_on_rewrite && saves.under_way().is_some();
        self.durable.next_epoch = self.clock.steady_ms()
            + match self.config.appendfsync {
                AppendFsync::No => EPOCH_UNPROMISED_MS,
                _ => EPOCH_MS,
            };
        if spared {
            return;
        }
        if !self.durable.epoch.is_empty() || self.durable.syncs.iter().any(Option::is_some) {
            // An epoch begins when the one before it is on disk: recovery relies on that.
            status.delayed_syncs.fetch_add(1, Relaxed);
            log::warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for \
                 fsync to complete, this may slow down Redis."
            );
            return;
        }
        if self.durable.epoch_bytes != Some(self.log_bytes()) {
            self.begin_all_shards_task(|core, held| core.end_epoch(held));
        }
    }

    /// Syncs what is still missing of the last epoch, as it gets written.
    #[cold]
    fn sync_epoch(&mut self) {
        let mut epoch = std::mem::take(&mut self.durable.epoch);
        epoch.retain(|position| !position.is_synced());
        for position in &epoch {
            self.start_sync(position.clone());
        }
        if epoch.is_empty() && self.durable.relaxing && self.durable.epoch_is_cut {
            self.durable.relaxing = false;
            self.promise_less();
        }
        self.durable.epoch = epoch;
    }

    /// Notes in the manifest that recovery after a power loss may go back to an epoch. The writes that were acknowledged under
    /// `always` are in an epoch that is on disk.
    #[cold]
    fn promise_less(&self) {
        self.note_promise(Durability::Relaxed, Vec::new());
    }

    /// Notes in the manifest what recovery may rely on, once the logs are synced up to `positions`.
    fn note_promise(&self, promise: Durability, positions: Vec<LogPosition>) {
        let always = promise == Durability::Always;
        let failed = move |error: std::io::Error| {
            let what = if always { "always" } else { "not always" };
            log::warn!("Can't record in the AOF manifest that appendfsync is {what}: {error}");
        };
        let status = self.observatory.snapshots.clone();
        let thread = std::thread::Builder::new().name("sync".to_owned());
        let started = thread.spawn(move || {
            let synced = positions.iter().try_for_each(|position| {
                if !position.wait_until_written() {
                    return Err(std::io::Error::other("the AOF could not be written"));
                }
                position.file.sync_now(position.to)
            });
            let noted = synced.and_then(|()| match &mut *status.log.lock_set() {
                // The setting may have changed again during the sync.
                Some(set) if status.log.always.load(Relaxed) == always => {
                    set.set_durability(promise)
                }
                _ => Ok(()),
            });
            noted.unwrap_or_else(failed);
        });
        if let Err(error) = started {
            failed(error);
        }
    }

    /// Whether the last epoch contains all that is in the logs. The primary's stream may have moved on without writing
    /// anything, or its commands may have been counted as applied only after the epoch.
    pub(in crate::engine) fn logs_are_covered(&self) -> bool {
        let log = &self.observatory.snapshots.log;
        log.on.load(Relaxed)
            && log.complete.load(Relaxed)
            && self.durable.epoch_bytes == Some(self.log_bytes())
    }

    /// Bytes of all logs.
    pub(in crate::engine) fn log_bytes(&self) -> u64 {
        (0..self.shards)
            .map(|core| self.observatory.core(core).log_bytes.get())
            .sum()
    }

    /// Ends the epoch: what the logs of `held` (all shards) contain now is one consistent point, and gets synced.
    fn end_epoch(&mut self, held: &mut Held) {
        self.defer_all(held);
        self.settle_all(held);
        let mut positions = Vec::new();
        let mut old_files = false;
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
            old_files |= log.has_unsynced_dependencies();
        }
        // A new file has its first epoch after the file before it is on disk.
        if !old_files {
            let number = self.observatory.snapshots.log.number();
            for shard in held.iter_mut() {
                if let Some(log) = &mut shard.log {
                    log.seal_next();
                    shard.effects.annotate(EPOCH_MARK, number);
                }
            }
            self.settle_all(held);
            positions.clear();
            for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
                log.unsynced(&mut positions);
            }
        }
        self.durable.epoch_bytes = (!old_files).then(|| self.log_bytes());
        self.durable.epoch_is_cut = !old_files;
        if let Some(progress) = self.feed_progress() {
            self.durable.await_positions(Behind {
                positions: positions.clone(),
                followed: Some(progress),
                ..Behind::default()
            });
        }
        self.durable.epoch = positions;
        self.sync_epoch();
    }

    /// Applies a change of `appendfsync`.
    pub(in crate::engine) fn configure_logs(&mut self) {
        let always = self.config.appendonly && self.config.appendfsync == AppendFsync::Always;
        if always == self.durable.always {
            return;
        }
        self.durable.always = always;
        if self.index == 0 {
            self.durable.relaxing = !always && self.observatory.snapshots.log.on.load(Relaxed);
            self.durable.epoch_is_cut = false;
            self.durable.epoch_bytes = None;
        }
        // Replies that wait for the disk now keep waiting. When none is left, replies are sent at once again.
        self.durable.slow |= !always;
        self.gates.notes_reads = !always;
        if always && self.index == 0 && self.observatory.snapshots.log.on.load(Relaxed) {
            self.begin_all_shards_task(|core, held| core.promise_always(held));
        }
        if self.durable.slow {
            return; // replies wait behind gates already
        }
        self.durable.gating = true;
        for connection in self.connections.iter_mut() {
            connection.output.begin_gate();
        }
    }

    /// Begins `appendfsync always` with all shards held: from now on nothing is answered before it is on disk. The manifest
    /// says so as soon as everything written earlier is on disk too.
    fn promise_always(&mut self, held: &mut Held) {
        for shard in held.iter_mut() {
            if let Some(log) = &mut shard.log {
                log.seal_next(); // recovery ignores what is not sealed, and this covers the earlier writes
            }
            self.write_down(shard);
        }
        self.settle_all(held);
        let positions: Vec<LogPosition> = held
            .iter()
            .filter_map(|shard| Some(shard.log.as_ref()?.position()))
            .collect();
        self.note_promise(Durability::Always, positions);
    }
}
