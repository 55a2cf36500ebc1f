//! The health of the AOF: one state machine that decides whether writes are refused, when a rewrite is tried again, and whether a
//! shutdown loses writes.
//!
//! The cores and the threads that use the disk only report [events](Event). The state has two independent parts:
//!
//! - The appenders whose last write has failed. Each keeps its data and retries, so this part ends as soon as the disk has room.
//! - The condition of the files, which an append cannot repair:
//!
//! ```text
//!   NotCreated  ----- files created ------+
//!   WithoutBase ----- rewrite succeeded --+--> Intact <-- rewrite succeeded --+
//!                                                |                            |
//!                                           fsync failed                      |
//!                                                v                            |
//!                                           Unreliable -- files switched --> BeingReplaced
//!                                                ^                            |
//!                                                +-- rewrite or fsync failed -+
//! ```

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// After this many failures in a row, the delay of automatic rewrites grows (Redis: AOF_REWRITE_LIMITE_THRESHOLD).
const FAILURES_BEFORE_BACKOFF: u64 = 3;
/// The delay before that, and the first delay after it, which then doubles with each failure.
const SHORT_DELAY_MS: i64 = 5_000;
const FIRST_BACKOFF_MS: i64 = 60_000;
/// The longest delay while the server works normally.
const DELAY_MAX_MS: i64 = 3_600_000;
/// The longest delay while appends fail. A rewrite may help then, but each attempt adds files to the manifest.
const DELAY_MAX_WHILE_APPENDS_FAIL_MS: i64 = 60_000;
/// The delay while only a rewrite can make the files complete, so that writes are refused or not durable.
const DELAY_WHILE_INCOMPLETE_MS: i64 = 2_000;

/// Something that writes to the AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Appender {
    /// The log of this shard.
    Log(usize),
    /// The journal, which writes the logs of all shards while it is open.
    Journal,
}

/// What can happen to the AOF.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// An appender could not write, and keeps its data for a retry.
    AppendFailed(Appender, AppendFailure),
    /// An appender has written all that it had kept.
    AppendSucceeded(Appender),
    /// An fsync has failed with this errno. The kernel may have dropped the data that it could not write.
    SyncFailed(i32),
    /// Startup had no room for the files that continue the loaded AOF.
    StartedWithoutFiles,
    /// Startup had no room for the base files of the data that it has loaded from elsewhere.
    StartedWithoutBase,
    /// The files for which startup had no room exist.
    FilesCreated,
    /// All logs have switched to the files of a rewrite.
    FilesSwitched,
    /// The bases of a rewrite have replaced everything before that switch.
    RewriteSucceeded,
    /// A rewrite has failed at this time on the steady clock, in milliseconds.
    RewriteFailed(i64),
    /// A rewrite was cancelled. As in Redis, that is not a failure.
    RewriteAborted,
    /// The logs have ended.
    TurnedOff,
    /// The server stops with changes that no snapshot has, and the first files of the AOF could not be written.
    StoppedWithoutFiles,
}

/// Why an appender could not write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AppendFailure {
    /// The error of the system call.
    pub errno: i32,
    /// A shutdown would lose changes that readers may have seen.
    pub has_visible_writes: bool,
}

/// The condition of the files. See the module documentation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Files {
    #[default]
    Intact,
    /// The logs have ended, so late reports about them are ignored.
    Off,
    NotCreated,
    WithoutBase,
    /// An fsync has failed with this errno, so the files may have a hole.
    Unreliable(i32),
    /// The same, but all doubtful files precede the switch of the running rewrite.
    BeingReplaced(i32),
}

#[derive(Clone, Debug, Default)]
struct State {
    files: Files,
    failing: BTreeMap<Appender, AppendFailure>,
    /// The rewrites that have failed since the last one that did not, and when the latest of them has ended.
    rewrite_failures: u64,
    rewrite_failed_at_ms: i64,
    has_last_rewrite_failed: bool,
    /// Those of the failures that lengthen the delay. They stop counting when someone else has made room on a full disk.
    backoff_failures: u64,
    is_writing_bases: bool,
    /// The appends have begun to fail during the latest rewrite. Its own files may have filled the disk, so their end proves no new room.
    may_rewrite_have_filled_disk: bool,
    has_stopped_without_files: bool,
}

impl State {
    fn apply(&mut self, event: Event) {
        self.files = self.files.after(event);
        let had_failing_appends = !self.failing.is_empty();
        match event {
            Event::AppendFailed(appender, failure) if self.files != Files::Off => {
                if !had_failing_appends {
                    self.may_rewrite_have_filled_disk = self.is_writing_bases;
                }
                self.failing.insert(appender, failure);
            }
            Event::AppendSucceeded(Appender::Journal) | Event::TurnedOff => self.failing.clear(),
            Event::AppendSucceeded(log) => {
                self.failing.remove(&log);
            }
            Event::FilesSwitched => {
                self.is_writing_bases = true;
                self.may_rewrite_have_filled_disk = false;
            }
            Event::RewriteFailed(now_ms) => {
                // An attempt that fails before the switch has written next to nothing.
                self.may_rewrite_have_filled_disk &= self.is_writing_bases;
                self.is_writing_bases = false;
                self.rewrite_failures += 1;
                self.backoff_failures += 1;
                self.rewrite_failed_at_ms = now_ms;
                self.has_last_rewrite_failed = true;
            }
            Event::RewriteSucceeded | Event::RewriteAborted => {
                self.is_writing_bases = false;
                self.rewrite_failures = 0;
                self.backoff_failures = 0;
                self.has_last_rewrite_failed &= event == Event::RewriteAborted;
            }
            Event::StoppedWithoutFiles => self.has_stopped_without_files = true,
            _ => {}
        }
        // With a long delay, the logs would fill the new room before the next rewrite could use it.
        if had_failing_appends && self.failing.is_empty() && !self.may_rewrite_have_filled_disk {
            self.backoff_failures = 0;
        }
    }

    fn summary(&self) -> Summary {
        let of_files = match self.files {
            Files::Intact | Files::Off => Summary::default(),
            Files::NotCreated => Summary::new(libc::ENOSPC, APPENDS_FAIL | SINCE_STARTUP),
            Files::WithoutBase => Summary::new(libc::ENOSPC, NEEDS_REWRITE | SINCE_STARTUP),
            Files::Unreliable(errno) | Files::BeingReplaced(errno) => {
                Summary::new(errno, NEEDS_REWRITE)
            }
        };
        match self.failing.values().next() {
            Some(failure) => Summary::new(failure.errno, of_files.flags() | APPENDS_FAIL),
            None => of_files,
        }
    }

    fn rewrite_delay_ms(&self, is_complete: bool) -> i64 {
        let backoff_ms = match self.backoff_failures.checked_sub(FAILURES_BEFORE_BACKOFF) {
            None => SHORT_DELAY_MS,
            Some(doublings) => FIRST_BACKOFF_MS << doublings.min(16),
        };
        let summary = self.summary();
        let longest_ms = if summary.needs_rewrite() || !is_complete {
            DELAY_WHILE_INCOMPLETE_MS
        } else if summary.appends_fail() {
            DELAY_MAX_WHILE_APPENDS_FAIL_MS
        } else {
            DELAY_MAX_MS
        };
        backoff_ms.min(longest_ms)
    }

    fn loss(&self) -> Option<Loss> {
        let mut failures = self.failing.values();
        if let Some(failure) = failures.find(|failure| failure.has_visible_writes) {
            return Some(Loss::Unwritten(failure.errno));
        }
        match self.files {
            Files::Unreliable(errno) | Files::BeingReplaced(errno) => Some(Loss::Unsynced(errno)),
            _ => self.has_stopped_without_files.then_some(Loss::NoFiles),
        }
    }
}

impl Files {
    fn after(self, event: Event) -> Files {
        match (self, event) {
            (_, Event::TurnedOff) => Files::Off,
            (Files::Off, Event::FilesSwitched) => Files::Intact,
            (Files::Off, _) => Files::Off,
            (_, Event::StartedWithoutFiles) => Files::NotCreated,
            (_, Event::StartedWithoutBase) => Files::WithoutBase,
            (_, Event::SyncFailed(errno)) => Files::Unreliable(errno),
            (Files::NotCreated, Event::FilesCreated | Event::FilesSwitched) => Files::Intact,
            (Files::Unreliable(errno), Event::FilesSwitched) => Files::BeingReplaced(errno),
            (Files::BeingReplaced(_) | Files::WithoutBase, Event::RewriteSucceeded) => {
                Files::Intact
            }
            (Files::BeingReplaced(errno), Event::RewriteFailed(_) | Event::RewriteAborted) => {
                Files::Unreliable(errno)
            }
            (unchanged, _) => unchanged,
        }
    }
}

/// Why writes would be missing after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// They could not be appended, because of this errno. Their clients have got no reply.
    Unwritten(i32),
    /// Their fsync has failed with this errno.
    Unsynced(i32),
    /// The first files of the AOF could not be written.
    NoFiles,
}

const ERRNO_BITS: u32 = 0xffff;
const APPENDS_FAIL: u32 = 1 << 16;
const NEEDS_REWRITE: u32 = 1 << 17;
const SINCE_STARTUP: u32 = 1 << 18;

/// What the state means for requests. It fits in one atomic word, because every core reads it in every iteration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Summary(u32);

impl Summary {
    fn new(errno: i32, flags: u32) -> Self {
        Summary(errno as u32 & ERRNO_BITS | flags)
    }

    fn flags(self) -> u32 {
        self.0 & !ERRNO_BITS
    }

    /// The errno for which write commands are refused, if they are.
    #[inline]
    pub fn error(self) -> Option<i32> {
        (self.0 != 0).then_some((self.0 & ERRNO_BITS) as i32)
    }

    /// Whether changes pile up in memory, because the logs do not accept them.
    #[inline]
    pub fn appends_fail(self) -> bool {
        self.0 & APPENDS_FAIL != 0
    }

    /// Whether the files cannot be trusted until a rewrite replaces them.
    #[inline]
    pub fn needs_rewrite(self) -> bool {
        self.0 & NEEDS_REWRITE != 0
    }

    /// Whether the disk has been full since startup. No write has been acknowledged then.
    #[inline]
    pub fn has_lacked_room_since_startup(self) -> bool {
        self.0 & SINCE_STARTUP != 0
    }
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Health {
    state: Mutex<State>,
    summary: AtomicU32,
    outages: AtomicU32,
    /// The last outage that ended because the logs were turned off; zero for none.
    abandoned_outage: AtomicU32,
}

impl Health {
    fn state(&self) -> MutexGuard<'_, State> {
        // A panic ends the process, so a poisoned lock is never met.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the state, and logs when the last failing appender has recovered.
    #[cold]
    pub fn report(&self, event: Event) {
        let mut state = self.state();
        let had_failures = !state.failing.is_empty();
        state.apply(event);
        if state.summary().appends_fail() && !self.summary().appends_fail() {
            self.outages.fetch_add(1, SeqCst);
        }
        if event == Event::TurnedOff && had_failures {
            self.abandoned_outage.store(self.outages(), SeqCst);
        }
        self.summary.store(state.summary().0, SeqCst);
        let has_recovered = had_failures && state.failing.is_empty();
        drop(state);
        if has_recovered && matches!(event, Event::AppendSucceeded(_)) {
            log::warn!("AOF write error looks solved, Redis can write again.");
        }
    }

    /// What the state means for requests.
    #[inline]
    pub fn summary(&self) -> Summary {
        Summary(self.summary.load(SeqCst))
    }

    /// How often appends have begun to fail. While they fail, this is the number of the current outage.
    pub fn outages(&self) -> u32 {
        self.outages.load(SeqCst)
    }

    /// Whether the logs were turned off during this outage or a later one, which has dropped the writes that they had kept.
    pub fn has_dropped_writes_since(&self, outage: u32) -> bool {
        self.abandoned_outage.load(SeqCst) >= outage
    }

    /// Whether an automatic rewrite may begin. `is_complete` says that the files contain the whole data set.
    pub fn may_rewrite(&self, now_ms: i64, is_complete: bool) -> bool {
        let state = self.state();
        state.backoff_failures == 0
            || now_ms - state.rewrite_failed_at_ms >= state.rewrite_delay_ms(is_complete)
    }

    /// Whether the last rewrite that was not cancelled has failed.
    pub fn has_last_rewrite_failed(&self) -> bool {
        self.state().has_last_rewrite_failed
    }

    /// The number of rewrites that have failed in a row.
    pub fn rewrite_failures(&self) -> u64 {
        self.state().rewrite_failures
    }

    /// Why writes would be missing if the server ended now.
    pub fn loss(&self) -> Option<Loss> {
        self.state().loss()
    }
}

#[cfg(test)]
mod tests;
