//! The state of the append-only files: whether they are written, how far, and what has failed.
//!
//! One value for the whole server, like the one for snapshots.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::epoch::DirtyShards;
use super::health::{Event, Health};
use super::incomplete::IncompleteMarker;
use super::journal::Journal;
use super::order::AppendOrder;
use super::rewrite::Rewrites;
use super::set::Set;

/// The state of the append-only files.
#[derive(Default)]
pub struct LogStatus {
    /// Shards write logs.
    pub on: AtomicBool,
    /// The files contain the whole data set. After they were switched on at run time, that takes until all bases are written.
    pub complete: AtomicBool,
    /// Startup has dropped the incomplete end of a log.
    pub was_truncated: AtomicBool,
    /// Startup has found a log that ends within a command or a transaction.
    pub was_torn: AtomicBool,
    /// Startup has found that the disk has lost appends which the previous run had written.
    pub had_lost_appends: AtomicBool,
    /// Tells the next start that an append has failed.
    pub incomplete_marker: IncompleteMarker,
    /// Replies wait for the disk, as configured now.
    pub always: AtomicBool,
    /// The shards that the next epoch has to include.
    pub dirty: DirtyShards,
    /// Numbers the appends.
    pub order: Arc<AppendOrder>,
    /// The generations that restarts have added since the last rewrite.
    pub added_generations: AtomicUsize,
    /// The journal of `appendfsync always`.
    pub journal: Journal,
    /// The files; `None` if there are none.
    set: Mutex<Option<Set>>,
    /// The next number for a transaction over several shards, or for an epoch.
    next_number: AtomicU64,
    /// What has failed, and what follows from that.
    pub health: Health,
    /// In a cluster: the health check has found the disk stalled.
    pub is_stalled: AtomicBool,
    /// The state of rewriting.
    pub rewrites: Rewrites,
    /// Syncs that were still running when the next one was due (`aof_delayed_fsync`).
    pub delayed_syncs: AtomicU64,
    /// Running syncs (`aof_pending_bio_fsync`).
    pub pending_syncs: AtomicI64,
    /// Syncs that have ended.
    pub completed_syncs: AtomicU64,
    /// Writes that the threads of slow logs have completed.
    pub background_writes: AtomicU64,
    /// Size of all files after the last rewrite, or of the base at start (`aof_base_size`).
    pub base_bytes: AtomicU64,
    /// Size of all files except those that the shards append to.
    pub earlier_bytes: AtomicU64,
    /// The earliest Unix millisecond from which every later state can be restored; zero if unknown.
    pub recoverable_since_ms: AtomicI64,
    /// Microseconds to sleep before each write, to simulate a slow disk (DEBUG AOF-FLUSH-SLEEP).
    pub write_delay_us: AtomicU64,
    /// Number of logs with more unwritten data than `aof-buffer-limit` allows.
    pub behind: AtomicUsize,
    /// Memory of the data that waits for slow disks, in bytes. It does not count toward `maxmemory`.
    pub queued_memory: AtomicUsize,
}

impl LogStatus {
    /// The files, locked to change the set.
    pub fn lock_set(&self) -> MutexGuard<'_, Option<Set>> {
        // A panic ends the process, so a poisoned lock is never met.
        self.set.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the first number that earlier runs have not used.
    pub fn numbers_from(&self, number: u64) {
        // Never backwards: replication identifies transactions in flight by their numbers.
        self.next_number.fetch_max(number, Relaxed);
    }

    /// A new number, greater than all before.
    pub fn number(&self) -> u64 {
        self.next_number.fetch_add(1, Relaxed)
    }

    /// The memory of appends that are not in the files yet. It does not count toward `maxmemory`.
    pub fn buffered_memory(&self) -> usize {
        self.queued_memory.load(Relaxed) + self.journal.memory()
    }

    /// On a thread that writes: sleeps for `write_delay_us`, or until that is set to zero.
    pub(super) fn simulate_slow_write(&self) {
        let mut left_us = self.write_delay_us.load(Relaxed);
        while left_us > 0 && self.write_delay_us.load(Relaxed) > 0 {
            let step_us = left_us.min(500_000);
            std::thread::sleep(std::time::Duration::from_micros(step_us));
            left_us -= step_us;
        }
    }

    /// Why write commands are refused, if they are: an errno.
    #[inline]
    pub fn trouble(&self) -> Option<i32> {
        self.health.summary().error()
    }

    /// Ends the running rewrite. Its results must be published first, since clients act on this.
    pub fn end_rewrite(&self, now_ms: i64, has_succeeded: bool) {
        self.health.report(match has_succeeded {
            true => Event::RewriteSucceeded,
            false => Event::RewriteFailed(now_ms),
        });
        self.rewrites.end(now_ms);
    }

    /// Notes that the running rewrite was cancelled.
    pub fn abort_rewrite(&self) {
        self.health.report(Event::RewriteAborted);
        self.rewrites.leave_running_state();
    }
}

impl std::fmt::Debug for LogStatus {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LogStatus")
    }
}
