//! A replica has *diverged* if it failed to apply a write of its primary, or if DEBUG RELOAD has replaced its data.
//!
//! The core that sees the failure sets `Status::diverged`. The replica keeps applying the stream and serving reads, but it
//! acknowledges no offset, reports priority 0, does not stand for election, and serves no full sync. A successful full sync
//! clears the flag, and so does a manual promotion. A marker file next to the snapshot preserves it across restarts.
//!
//! The link is not dropped to force a full sync: the usual cause, a command or type that this server lacks, would recur and
//! make the primary produce snapshots in a loop. The replica asks for one whenever it reconnects.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use crate::control::context::Context;
use crate::control::replication::Replication;
use crate::persistence::file::{Disk, RealDisk};

/// The state of the marker file.
pub(super) enum Marker {
    Absent,
    At(PathBuf),
}

impl Marker {
    /// At startup: restores the flag from the file. The first `track_divergence` then acts on it.
    pub(super) fn restore(cx: &Context) -> Self {
        if marker_path(cx).exists() {
            cx.observatory.replication.diverged.store(true, Relaxed);
        }
        Marker::Absent
    }
}

impl Context {
    /// Whether this replica failed to apply a write and has not completed a full sync since.
    pub fn has_diverged(&self) -> bool {
        self.observatory.replication.diverged.load(Relaxed)
    }
}

impl Replication {
    /// Acts on changes of the flag. Runs in every event-loop iteration, and before a report or a PSYNC is answered.
    pub(super) fn track_divergence(&mut self, cx: &mut Context) {
        if cx.has_diverged() && !matches!(self.marker, Marker::At(_)) {
            self.on_diverged(cx);
        }
        if cx.has_diverged() && !self.upstream.is_replica() {
            // The other replicas have the writes that are missing here, so they must not continue with a partial resync.
            log::warn!(
                "The data of this primary differs from its replication stream. Its replicas will need a full sync."
            );
            self.discard_history(cx);
            cx.observatory.replication.diverged.store(false, Relaxed);
        }
        if !cx.has_diverged()
            && let Marker::At(path) = &self.marker
        {
            let path = path.clone();
            cx.files.submit(move || {
                if let Err(error) = RealDisk.remove(&path)
                    && error.kind() != io::ErrorKind::NotFound
                {
                    log::warn!(
                        "Can't remove {}: {error}. Delete it manually.",
                        path.display()
                    );
                }
            });
            self.marker = Marker::Absent;
        }
    }

    fn on_diverged(&mut self, cx: &Context) {
        log::warn!(
            "This replica failed to apply a write of its primary. It does not count for WAIT and will not be promoted \
             automatically until a full sync succeeds. Remove the cause, then run CLIENT KILL TYPE master here to start one."
        );
        let path = marker_path(cx);
        self.marker = Marker::At(path.clone());
        let directory = cx.config.dir.clone();
        cx.files.submit(move || { let created = RealDisk
            .create(&path)
            .and_then(|_| RealDisk.sync_directory(&directory));
        if let Err(error) = created {
            log::warn!(
                "Can't create {}: {error}. After a restart, do not promote this replica before it has synced.",
                path.display()
            );
        }
        });
        // A full sync in progress may lack the write. Online replicas receive it in the primary's stream.
        let syncing = self
            .replicas
            .iter()
            .filter(|replica| !replica.is_online() && !replica.facts.copy_only);
        let syncing: Vec<u32> = syncing.map(|replica| replica.place).collect();
        for place in syncing {
            self.replicas.close_replica(cx, &mut self.stream, place);
        }
    }
}

fn marker_path(cx: &Context) -> PathBuf {
    let mut path = cx.config.dir.join(&cx.config.dbfilename).into_os_string();
    path.push(".diverged");
    path.into()
}
