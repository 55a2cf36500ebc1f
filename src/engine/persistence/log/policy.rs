//! Applies changes of `appendfsync`, and records in the manifest which policy recovery may rely on.

use std::sync::atomic::Ordering::Relaxed;

use crate::base::reserve_thread;
use crate::config::AppendFsync;
use crate::net::Hold;
use crate::persistence::aof::log::LogPosition;
use crate::persistence::aof::manifest::Durability;

use crate::engine::clients::connections::Connections;
use crate::engine::context::{Context, Held};
use crate::engine::persistence::log::{Aof, unsynced};

impl Aof {
    /// Applies a change of `appendfsync`.
    pub fn configure_logs(&mut self, cx: &mut Context, connections: &mut Connections) {
        let always = cx.config.appendonly && cx.config.appendfsync == AppendFsync::Always;
        if always == self.always {
            return;
        }
        self.always = always;
        if cx.index == 0 {
            self.epochs.set_always(cx, always);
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
            connection.output.hold_new(Hold::Disk);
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
        let positions = unsynced(held);
        record_durability(cx, Durability::Always, positions);
    }
}

/// Notes in the manifest what recovery may rely on, once the logs are synced up to `positions`.
pub(super) fn record_durability(cx: &Context, promise: Durability, positions: Vec<LogPosition>) {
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
