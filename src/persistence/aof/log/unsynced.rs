//! Recovers from an fsync that found the disk full under `appendfsync always`, as on NFS or a thin-provisioned volume.
//!
//! The kernel may drop the pages that it could not write, and then report success for the next fsync. So the file keeps a copy of its
//! unsynced appends. After a failure nothing counts as synced until a thread has written them again and synced them.

use std::collections::VecDeque;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::Duration;

use super::LogFile;
use crate::base::affinity::Helper;
use crate::base::sys::is_disk_full;
use crate::persistence::Status;
use crate::persistence::file::opened;

/// The most bytes to keep for one file. With more unsynced data, a failed fsync ends the process.
const KEPT_BYTES_MAX: u64 = 64 << 20;
const RETRY: Duration = Duration::from_millis(100);

/// The appends that a failed fsync could lose.
#[derive(Default)]
pub(super) struct Unsynced {
    /// Consecutive appends, each with its offset.
    appends: VecDeque<(u64, Arc<Vec<u8>>)>,
    /// The synced length at the start of each running fsync. Only one of several concurrent fsyncs reports an error.
    running: Vec<u64>,
    /// The fsyncs that have failed since the last repair.
    failures: u64,
}

impl Unsynced {
    fn start(&self) -> Option<u64> {
        self.appends.front().map(|(at, _)| *at)
    }

    fn end(&self) -> Option<u64> {
        self.appends
            .back()
            .map(|(at, bytes)| at + bytes.len() as u64)
    }

    /// Adds an append that is about to be written at `at`.
    pub fn push(&mut self, at: u64, pieces: &[&[u8]], end: u64) {
        let is_over_limit = self.failures == 0 && end - self.start().unwrap_or(at) > KEPT_BYTES_MAX;
        if is_over_limit || self.end() != Some(at) {
            self.appends.clear();
        }
        if !is_over_limit {
            self.appends.push_back((at, Arc::new(pieces.concat())));
        }
    }

    /// Removes the append at `at`, which has failed.
    pub fn cancel(&mut self, at: u64) {
        self.appends.retain(|append| append.0 < at);
    }

    fn trim(&mut self, synced: u64) {
        let needed = self.running.iter().copied().fold(synced, u64::min);
        let count = self
            .appends
            .partition_point(|(at, bytes)| at + bytes.len() as u64 <= needed);
        self.appends.drain(..count);
    }
}

impl LogFile {
    pub(super) fn unsynced(&self) -> MutexGuard<'_, Unsynced> {
        self.unsynced.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// An fsync of the first `to` bytes has succeeded. That proves nothing while the file awaits its repair.
    pub fn on_synced(&self, to: u64) {
        let mut unsynced = self.unsynced();
        if unsynced.failures == 0 {
            unsynced.trim(self.synced.fetch_max(to, SeqCst).max(to));
        }
    }

    /// Registers an fsync, and returns the length that is synced already. `None` while the file awaits its repair.
    pub fn begin_sync(&self) -> Option<u64> {
        let (mut unsynced, from) = (self.unsynced(), self.synced.load(SeqCst));
        (unsynced.failures == 0).then(|| {
            unsynced.running.push(from);
            from
        })
    }

    /// Ends the fsync for which [`LogFile::begin_sync`] has returned `from`.
    pub fn end_sync(&self, from: u64) {
        let running = &mut self.unsynced().running;
        let at = running.iter().position(|it| *it == from);
        running.swap_remove(at.expect("the fsync was registered"));
    }

    /// Under `always`: handles the failure of that fsync, before it is ended. Refuses writes until the file is repaired, or ends the
    /// process if that is impossible.
    #[cold]
    pub fn repair_or_exit(self: &Arc<Self>, from: u64, errno: i32, status: &Arc<Status>) {
        let (error, mut unsynced) = (io::Error::from_raw_os_error(errno), self.unsynced());
        let has_copy = unsynced.start().is_some_and(|start| start <= from)
            && unsynced.end() >= Some(self.written.load(SeqCst));
        if !is_disk_full(&error) || !has_copy {
            exit(&error);
        }
        unsynced.failures += 1;
        if unsynced.failures > 1 {
            return;
        }
        drop(unsynced);
        log::warn!("Fail to fsync the AOF file: {error}. Retrying until there is free space.");
        let (file, status) = (self.clone(), status.clone());
        let run = move || {
            loop {
                status
                    .log
                    .write_error
                    .store(if status.log.on.load(SeqCst) { errno } else { 0 }, SeqCst);
                std::thread::sleep(RETRY);
                match file.repair() {
                    Ok(true) => break,
                    Err(error) if !is_disk_full(&error) => exit(&error),
                    _ => {}
                }
            }
            status.log.write_error.store(0, SeqCst);
            log::warn!("The AOF file is synced again.");
        };
        if Helper::named("aof-repair").spawn(run).is_err() {
            exit(&error);
        }
    }

    /// Writes the unsynced appends again and syncs them. False if that has to be repeated, because the file was used meanwhile.
    fn repair(&self) -> io::Result<bool> {
        let (unsynced, written) = (self.unsynced(), self.written.load(SeqCst));
        let (appends, failures) = (unsynced.appends.clone(), unsynced.failures);
        drop(unsynced);
        // On a descriptor with O_APPEND, pwrite ignores the offset.
        let path = format!(
            "/proc/self/fd/{}",
            self.fd().ok_or(io::ErrorKind::Unsupported)?
        );
        let file = opened(|| OpenOptions::new().write(true).open(&path))?;
        for (at, bytes) in appends.iter().filter(|append| append.0 < written) {
            file.write_all_at(bytes, *at)?;
        }
        self.file().sync()?;
        let mut unsynced = self.unsynced();
        let is_repaired = unsynced.end() == Some(written) && unsynced.failures == failures;
        if is_repaired {
            unsynced.failures = 0;
            drop(unsynced);
            self.on_synced(written);
        }
        Ok(is_repaired)
    }

    /// Starts or stops copying appends. A file that awaits its repair continues.
    #[inline]
    pub(super) fn keep_unsynced(&self, keeps: bool) {
        if self.keeps_unsynced.load(SeqCst) != keeps {
            let unsynced = self.unsynced();
            self.keeps_unsynced
                .store(keeps || unsynced.failures > 0, SeqCst);
        }
    }
}

fn exit(error: &io::Error) -> ! {
    log::error!(
        "Can't persist AOF for fsync error when the AOF fsync policy is 'always': {error}. Exiting..."
    );
    std::process::exit(1);
}
