//! Decides when retained AOF files are checked against their limits: after a rewrite, after a change of the limits, and
//! periodically. Each check also updates the recoverable range for INFO. A thread does the work, because it waits for the disk.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::pool::Pool;
use slotwise_recovery::history::recoverable_since;
use slotwise_store::persistence::aof::retention::{self, Limits};

use super::context::Context;

/// Time between periodic checks.
const PERIOD_MS: i64 = 10_000;
/// Time between checks while the AOF grows and its range is unknown, as before the first write.
const RETRY_MS: i64 = 1000;

/// The state of the last check.
pub(super) struct Pruning {
    /// Its limits, the number of rewrites begun before it, and whether one was running.
    seen: Option<(Option<Limits>, u64, bool)>,
    checked_ms: i64,
    aof_bytes: u64,
    /// The number of retained directories that it left.
    retained: Arc<AtomicUsize>,
    worker: Pool,
}

impl Pruning {
    pub(super) fn new() -> Self {
        Pruning {
            seen: None,
            checked_ms: 0,
            aof_bytes: 0,
            retained: Arc::default(),
            worker: Pool::serial("retention"),
        }
    }

    /// Starts a check if one is due. Called ten times a second.
    pub(super) fn prune_retained(&mut self, cx: &Context, now_ms: i64) {
        let log = &cx.server.persistence.log;
        // Only a server that writes the AOF holds its lock.
        if !log.on.load(Relaxed) {
            self.seen = None;
            return log.recoverable_since_ms.store(0, Relaxed);
        }
        let (limits, rewrites) = (Limits::of(&cx.config), &log.rewrites);
        let state = Some((
            limits,
            rewrites.begun.load(Relaxed),
            rewrites.is_under_way(),
        ));
        let aof_bytes = cx
            .server
            .aof_bytes()
            .saturating_sub(log.journal.memory() as u64);
        let elapsed_ms = now_ms - self.checked_ms;
        let may_be_known =
            log.recoverable_since_ms.load(Relaxed) == 0 && aof_bytes != self.aof_bytes;
        let has_changed = self.seen != state || (may_be_known && elapsed_ms >= RETRY_MS);
        let is_periodic = limits.is_some() || self.retained.load(Relaxed) > 0;
        let is_due = has_changed || (is_periodic && elapsed_ms >= PERIOD_MS);
        if !is_due || self.worker.unfinished() > 0 {
            return;
        }
        (self.seen, self.checked_ms, self.aof_bytes) = (state, now_ms, aof_bytes);
        let directory = cx.config.dir.join(&cx.config.appenddirname);
        let prefix = cx.config.appendfilename.clone();
        let (status, retained) = (cx.server.persistence.clone(), self.retained.clone());
        self.worker.submit(move || {
            let count = prune(&directory, &prefix, limits);
            if retained.swap(count, Relaxed) != count || has_changed {
                let since_ms = match status.log.complete.load(Relaxed) {
                    true => recoverable_since(&directory, &prefix).unwrap_or(0),
                    false => 0,
                };
                status.log.recoverable_since_ms.store(since_ms, Relaxed);
            }
        });
    }
}

/// Applies the limits, if there are any. Returns the number of retained directories that are left.
fn prune(directory: &Path, prefix: &str, limits: Option<Limits>) -> usize {
    // After a change of `dir`, the directory is missing until the next rewrite.
    if let Some(limits) = limits
        && let Err(error) = retention::prune(directory, prefix, limits, unix_ms())
        && error.kind() != ErrorKind::NotFound
    {
        log::warn!("Can't remove old retained AOF files: {error}");
    }
    retention::list(directory, prefix).map_or(0, |retained| retained.len())
}
