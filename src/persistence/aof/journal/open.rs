//! An open journal, and the logs behind it. Everything here waits for the disk, and can be repeated after an error.
//!
//! Committed records are *written back* to the logs in blocks. A *checkpoint* syncs the logs on a second thread, while commits continue in
//! the journal's other file. A file is recycled only after the checkpoint of its segment.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::JoinHandle;

use super::format::{self, Address, HEADER_BYTES, Record};
use super::replay::read_contents;
use super::sync::sync_all;
use crate::base::accounting::InFlight;
use crate::base::affinity::Helper;
use crate::base::in_flight::allocated;
use crate::base::sys;
use crate::persistence::aof::log::{Handover, LogFile};
use crate::persistence::file::{Disk, RandomAccess, directory_of};

/// Space is preallocated in writes of this size. Longer ones would get large pages in the cache, which each fsync has to scan.
const ZEROS: [u8; 4096] = [0; 4096];
/// The step of a log's incremental writeback. Without that, commits would queue behind a whole segment at each checkpoint.
const WRITEBACK_BYTES: u64 = 128 << 10;

/// The sizes that govern a journal, in bytes.
#[derive(Clone, Copy)]
pub struct Sizes {
    /// A segment ends when it has this length.
    pub segment: usize,
    /// A file grows by this much. Overwriting needs no update of the file system's metadata, which makes an fsync faster.
    pub growth: usize,
    /// A log gets its records when they reach this size.
    pub block: usize,
    /// Records bypass the journal if they have this much per log. Writing them twice would cost more than an fsync of each.
    pub bypass: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Sizes {
            segment: 8 << 20,
            growth: 256 << 10,
            block: 64 << 10,
            bypass: 128 << 10,
        }
    }
}

/// A shard's log.
struct Target {
    file: Arc<LogFile>,
    /// The committed bytes in the file, and those that follow.
    written: u64,
    block: Vec<u8>,
    /// The length up to which it is synced, or is being synced by the checkpoint.
    synced: u64,
}

impl Target {
    fn end(&self) -> u64 {
        self.written + self.block.len() as u64
    }
}

/// The fsyncs that free the previous segment.
enum Checkpoint {
    Done,
    Running(JoinHandle<io::Result<()>>),
    /// No thread could be started for them, or a simulation decides when they run.
    Pending(Vec<Arc<LogFile>>),
    /// The kernel may have dropped the pages that it could not write, so they have to be written again.
    Failed,
}

/// See the module documentation.
pub(super) struct OpenJournal {
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    first_log: PathBuf,
    /// Each with its length.
    files: Vec<(Box<dyn RandomAccess>, u64)>,
    /// The lengths that these have on disk.
    synced_lengths: [u64; 2],
    next: Address,
    logs: Vec<Target>,
    checkpoint: Checkpoint,
    /// Records have bypassed the journal, and no commit states that yet.
    has_new_lengths: bool,
    /// A failure may have left uncommitted bytes at the ends of logs.
    needs_rollback: bool,
}

fn append(log: &LogFile, bytes: &[u8], offset: u64) -> io::Result<()> {
    log.append(bytes, offset)?;
    if offset / WRITEBACK_BYTES < (offset + bytes.len() as u64) / WRITEBACK_BYTES {
        log.file().start_writeback();
    }
    Ok(())
}

fn path_of(file: &LogFile) -> &Path {
    file.file()
        .path()
        .expect("the journal takes over only existing files")
}

impl OpenJournal {
    /// Creates the journal for logs that are synced. It is on disk when this returns.
    pub fn create(disk: Arc<dyn Disk>, sizes: Sizes, logs: &[Handover]) -> io::Result<Self> {
        let (first_log, mut files) = (path_of(&logs[0].file).to_owned(), Vec::new());
        for path in format::paths(&first_log) {
            drop(disk.grow(&path)?); // replaces the file of an earlier journal
            // With a length that the first commit can state, even a file that is emptied counts as truncated.
            let file = disk.overwrite(&path)?;
            file.write_at(&ZEROS, 0)?;
            file.sync()?;
            files.push((file, ZEROS.len() as u64));
        }
        let target = |log: &Handover| Target {
            file: log.file.clone(),
            written: log.length,
            block: Vec::new(),
            synced: log.length,
        };
        let mut journal = OpenJournal {
            disk,
            sizes,
            first_log,
            files,
            synced_lengths: [ZEROS.len() as u64; 2],
            next: Address {
                salt: sys::entropy(),
                segment: 0,
                offset: 0,
            },
            logs: logs.iter().map(target).collect(),
            checkpoint: Checkpoint::Done,
            has_new_lengths: false,
            needs_rollback: false,
        };
        journal.write_commit(&[])?;
        journal
            .disk
            .sync_directory(directory_of(&journal.first_log))?;
        Ok(journal)
    }

    /// The log of shard 0, after which it is named.
    pub fn first_log(&self) -> &Path {
        &self.first_log
    }

    /// Makes records durable. `memory` gets a bound for its copies before these are made, so that they cause no eviction.
    pub fn commit<'a>(
        &mut self,
        records: impl Iterator<Item = Record<'a>>,
        memory: &AtomicUsize,
    ) -> io::Result<()> {
        if self.next.offset >= self.sizes.segment as u64 {
            self.begin_checkpoint()?;
        }
        // A failed attempt may have synced some of them in the logs.
        let mut records: Vec<_> = records
            .filter(|it| it.offset >= self.logs[it.shard].end())
            .collect();
        let bytes: usize = records.iter().map(|it| it.bytes.len()).sum();
        if bytes >= self.sizes.bypass {
            let shards: BTreeSet<usize> = records.iter().map(|it| it.shard).collect();
            if bytes >= (shards.len() * self.sizes.bypass).min(self.sizes.segment) {
                self.bypass(&std::mem::take(&mut records), &shards)?;
            }
        }
        if !records.is_empty() {
            memory.store(self.block_bytes() + 2 * bytes, Relaxed);
        }
        self.write_commit(&records)?;
        for record in records {
            let log = &mut self.logs[record.shard];
            assert_eq!(record.offset, log.end(), "a log has no gap");
            log.block.extend_from_slice(record.bytes);
            log.file.on_synced(log.end());
        }
        Ok(())
    }

    /// Writes records to the logs of their `shards`, and syncs these. Until the next commit states the new lengths, recovery from a
    /// power failure truncates them.
    fn bypass(&mut self, records: &[Record<'_>], shards: &BTreeSet<usize>) -> io::Result<()> {
        self.finish_checkpoint()?;
        self.write_back(0)?;
        let files: Vec<_> = shards
            .iter()
            .map(|it| self.logs[*it].file.clone())
            .collect();
        // In the order of the queue, of which a process crash must leave a prefix.
        let written = records
            .iter()
            .try_for_each(|it| append(&self.logs[it.shard].file, it.bytes, it.offset));
        if let Err(error) = written
            .and_then(|()| sync_all(&files).inspect_err(|_| self.checkpoint = Checkpoint::Failed))
        {
            self.needs_rollback = true;
            return self.write_back(0).and(Err(error));
        }
        for record in records {
            let log = &mut self.logs[record.shard];
            log.written += record.bytes.len() as u64;
            log.synced = log.written;
        }
        self.has_new_lengths = true;
        Ok(())
    }

    fn write_commit(&mut self, records: &[Record<'_>]) -> io::Result<()> {
        let bytes: usize = records
            .iter()
            .map(|it| size_of::<Record<'_>>() + it.bytes.len())
            .sum();
        let mut commit = Vec::with_capacity(HEADER_BYTES + bytes + 2 * format::SECTOR);
        commit.resize(HEADER_BYTES, 0);
        for (file, length) in format::OWN_FILES.into_iter().zip(self.synced_lengths) {
            format::write_record(&mut commit, file, length, &[]);
        }
        if self.next.offset == 0 || self.has_new_lengths {
            for (shard, log) in self.logs.iter().enumerate() {
                format::write_record(&mut commit, shard, log.end(), &[]);
            }
        }
        records
            .iter()
            .for_each(|it| format::write_record(&mut commit, it.shard, it.offset, &[it.bytes]));
        format::finish_commit(&mut commit, self.next);
        let index = self.next.segment as usize % 2;
        let (file, length) = &mut self.files[index];
        let end = self.next.offset + commit.len() as u64;
        file.write_at(&commit, self.next.offset)?;
        if end > *length {
            *length = end;
            // A disk without room for this may still have enough for the next commits.
            while *length < end + self.sizes.growth as u64 && file.write_at(&ZEROS, *length).is_ok()
            {
                *length += ZEROS.len() as u64;
            }
        }
        file.sync()?;
        self.synced_lengths[index] = *length;
        self.next.offset = end;
        if std::mem::take(&mut self.has_new_lengths) {
            self.logs
                .iter()
                .for_each(|log| log.file.on_synced(log.end()));
        }
        Ok(())
    }

    /// Appends the blocks of more than `min_bytes` to their logs.
    pub fn write_back(&mut self, min_bytes: usize) -> io::Result<()> {
        if self.needs_rollback {
            self.logs
                .iter()
                .try_for_each(|log| log.file.truncate(log.written))?;
            self.needs_rollback = false;
        }
        for log in self.logs.iter_mut().filter(|it| it.block.len() > min_bytes) {
            append(&log.file, &log.block, log.written)
                .inspect_err(|_| self.needs_rollback = true)?;
            log.written += std::mem::take(&mut log.block).len() as u64;
        }
        Ok(())
    }

    /// The memory of the blocks.
    pub fn block_bytes(&self) -> usize {
        self.logs.iter().map(|it| allocated(&it.block)).sum()
    }

    /// Whether the logs have all commits on disk.
    pub fn is_synced(&self) -> bool {
        matches!(self.checkpoint, Checkpoint::Done)
            && self.logs.iter().all(|it| it.synced == it.end())
    }

    /// Whether [`Self::finish_checkpoint`] would wait for another thread.
    pub fn is_checkpoint_running(&self) -> bool {
        matches!(&self.checkpoint, Checkpoint::Running(thread) if !thread.is_finished())
    }

    /// Starts to sync the logs, and ends the segment.
    pub fn begin_checkpoint(&mut self) -> io::Result<()> {
        self.finish_checkpoint()?;
        self.write_back(0)?;
        if self.next.offset == 0 {
            return Ok(()); // the other file has the last commit
        }
        (self.next.segment, self.next.offset) = (self.next.segment + 1, 0);
        let mut files = Vec::new();
        for log in self.logs.iter_mut().filter(|it| it.synced < it.written) {
            log.synced = log.written;
            files.push(log.file.clone());
        }
        self.checkpoint = Checkpoint::Pending(files.clone());
        if !(cfg!(test) || files.is_empty())
            && let Ok(thread) = Helper::named("aof-checkpoint").spawn(move || sync_all(&files))
        {
            self.checkpoint = Checkpoint::Running(thread);
        }
        Ok(())
    }

    /// Waits for the last checkpoint.
    pub fn finish_checkpoint(&mut self) -> io::Result<()> {
        match std::mem::replace(&mut self.checkpoint, Checkpoint::Failed) {
            Checkpoint::Done => {}
            Checkpoint::Running(thread) => thread.join().expect("a panic ends the process")?,
            Checkpoint::Pending(files) => sync_all(&files)?,
            Checkpoint::Failed => InFlight::default().measure(|| self.repair_logs())?,
        }
        self.checkpoint = Checkpoint::Done;
        Ok(())
    }

    /// After a failed fsync: copies the unsynced part of each log from the journal again, and syncs it.
    fn repair_logs(&self) -> io::Result<()> {
        let found = read_contents(&*self.disk, &self.first_log, self.logs.len())?;
        for (log, tail) in self
            .logs
            .iter()
            .zip(found.ok_or(io::ErrorKind::NotFound)?.tails)
        {
            let length = log.written.min(tail.end()).saturating_sub(tail.from) as usize;
            self.disk
                .overwrite(path_of(&log.file))?
                .write_at(&tail.bytes[..length], tail.from)?;
        }
        let files: Vec<_> = self.logs.iter().map(|it| it.file.clone()).collect();
        sync_all(&files)
    }

    /// Makes the logs complete and durable, so that they no longer need the journal.
    pub fn sync_logs(&mut self) -> io::Result<()> {
        self.begin_checkpoint()?;
        self.finish_checkpoint()
    }

    /// Deletes the files, which recovery no longer reads.
    pub fn remove(self) {
        for path in format::paths(&self.first_log) {
            let _ = self.disk.remove(&path); // otherwise it is removed together with its logs
        }
    }

    /// Leaves the files for recovery, and releases what waits for the records that are dropped.
    pub fn abandon(self) {
        self.logs.iter().for_each(|it| it.file.on_synced(u64::MAX));
    }
}
