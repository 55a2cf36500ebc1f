//! Decides when retained AOF files are checked against their limits: after a rewrite, after a change of the limits, and
//! periodically. A thread does the work, because removing large files blocks.

use std::io::ErrorKind;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::unix_ms;
use crate::persistence::aof::retention::{self, Limits};

use super::context::Context;
use super::worker::Worker;

/// Time between periodic checks.
const PERIOD_MS: i64 = 10_000;

/// The state of the last check.
pub(super) struct Pruning {
    /// Its limits, the number of rewrites begun before it, and whether one was running.
    seen: Option<(Limits, u64, bool)>,
    next_ms: i64,
    worker: Worker,
}

impl Pruning {
    pub(super) fn new() -> Self {
        Pruning {
            seen: None,
            next_ms: 0,
            worker: Worker::new("retention"),
        }
    }

    /// Starts a check if one is due. Called ten times a second.
    pub(super) fn prune_retained(&mut self, cx: &Context, now_ms: i64) {
        let status = &cx.observatory.snapshots.log;
        // Only a server that writes the AOF holds its lock.
        let Some(limits) = Limits::of(&cx.config).filter(|_| status.on.load(Relaxed)) else {
            return;
        };
        let rewrites = &status.rewrites;
        let state = Some((
            limits,
            rewrites.begun.load(Relaxed),
            rewrites.is_under_way(),
        ));
        let is_running = self.worker.unfinished() > 0;
        if is_running || (self.seen == state && now_ms < self.next_ms) {
            return;
        }
        (self.seen, self.next_ms) = (state, now_ms + PERIOD_MS);
        let directory = cx.config.dir.join(&cx.config.appenddirname);
        let prefix = cx.config.appendfilename.clone();
        let failed = |error: std::io::Error| {
            // After a change of `dir`, the directory is missing until the next rewrite.
            if error.kind() != ErrorKind::NotFound {
                log::warn!("Can't remove old retained AOF files: {error}");
            }
        };
        self.worker.submit(move || {
            retention::prune(&directory, &prefix, limits, unix_ms()).unwrap_or_else(failed);
        });
    }
}
