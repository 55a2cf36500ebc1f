//! A replica has *diverged* if it failed to apply a write of its primary, or if DEBUG RELOAD has replaced its data.
//!
//! The core that sees the failure sets `Status::diverged`. The replica keeps applying the stream and serving reads, but it
//! acknowledges no offset, reports priority 0, does not stand for election, and serves no full sync. A successful full sync
//! clears the flag, and so does a manual promotion. A marker file next to the snapshot preserves it across restarts.
//!
//! The replica asks for a full sync whenever it reconnects. It drops the link to a Slotwise primary for that, with exponential
//! backoff. With other primaries the usual cause is a command or type that this server lacks, which a full sync cannot repair.

use std::io;
use std::path::PathBuf;
use std::sync::atomic::Ordering::Relaxed;

use crate::context::Context;
use crate::replication::Replication;
use slotwise_store::persistence::file::{Disk, RealDisk};

/// The delay before a diverged replica drops its link. A lossless replica skips the first one, since its group lacks a copy.
const RESYNC_DELAY_MS: i64 = 5000;
/// The delay doubles up to this limit, and starts over after this long without divergence.
const RESYNC_DELAY_MS_MAX: i64 = 600_000;

/// The backoff of the full syncs that repair divergence.
#[derive(Default)]
pub(super) struct Resync {
    due_ms: Option<i64>,
    last_ms: i64,
    delay_ms: i64,
}

impl Resync {
    /// Called while a full sync is needed. Returns whether to start it now.
    fn poll(&mut self, now_ms: i64, first_delay_ms: i64) -> bool {
        let due_ms = *self.due_ms.get_or_insert_with(|| {
            self.delay_ms = match now_ms - self.last_ms > RESYNC_DELAY_MS_MAX {
                true => first_delay_ms,
                false => (2 * self.delay_ms).clamp(RESYNC_DELAY_MS, RESYNC_DELAY_MS_MAX),
            };
            now_ms + self.delay_ms
        });
        if now_ms >= due_ms {
            (self.due_ms, self.last_ms) = (None, now_ms);
        }
        self.due_ms.is_none()
    }
}

/// The state of the marker file.
pub(super) enum Marker {
    Absent,
    At(PathBuf),
}

impl Marker {
    /// At startup: restores the flag from the file. The first `track_divergence` then acts on it.
    pub(super) fn restore(cx: &Context) -> Self {
        if marker_path(cx).exists() {
            cx.server.replication.diverged.store(true, Relaxed);
        }
        Marker::Absent
    }
}

impl Context {
    /// Whether this replica failed to apply a write and has not completed a full sync since.
    pub fn has_diverged(&self) -> bool {
        self.server.replication.diverged.load(Relaxed)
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
            cx.server.replication.diverged.store(false, Relaxed);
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

    /// Drops the link of a diverged replica to a Slotwise primary when that is due. Called ten times a second.
    pub(super) fn repair_divergence(&mut self, cx: &Context, now_ms: i64) {
        let is_needed = cx.has_diverged() && self.upstream.is_linked();
        let link = self.upstream.link.as_ref().filter(|_| is_needed);
        let Some(link) = link.filter(|it| it.token.is_some() || it.is_slotwise.load(Relaxed))
        else {
            self.resync.due_ms = None;
            return;
        };
        if self
            .resync
            .poll(now_ms, link.token.map_or(RESYNC_DELAY_MS, |_| 0))
        {
            log::warn!(
                "Requesting a full sync, because this replica has diverged from its primary"
            );
            link.disconnect();
        }
    }

    fn on_diverged(&mut self, cx: &Context) {
        if self.upstream.is_replica() {
            log::warn!(
                "This replica has diverged from its primary. It does not count for WAIT and will not be promoted automatically \
                 until a full sync succeeds. Remove the cause, then run CLIENT KILL TYPE master here to start one at once."
            );
        }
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
        // A full sync or backup in progress may lack the write. Online replicas receive it in the primary's stream.
        let syncing = self.replicas.iter().filter(|replica| !replica.is_online());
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recurring_divergence_causes_ever_fewer_full_syncs() {
        let mut resync = Resync::default();
        let seconds = (1000..3000).filter(|second| resync.poll(second * 1000, 0));
        let expected = [1000, 1006, 1017, 1038, 1079, 1160, 1321, 1642, 2243, 2844];
        assert_eq!(seconds.collect::<Vec<i64>>(), expected);
    }
}
