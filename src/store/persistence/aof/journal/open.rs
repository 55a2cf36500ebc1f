//! An open journal, and the logs behind it. Everything here waits for the disk, and can be repeated after an error.
//!
//! Committed records are *written back* to the logs in blocks. A *checkpoint* syncs the logs on a second thread, while commits continue in
//! the journal's other file. A file is recycled only after the checkpoint of its segment.
//!
//! Large records *bypass* the journal, and are synced in their logs. That needs no commit while recovery can find them by the numbers of
//! their appends (`uncommitted.rs`).

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::JoinHandle;

use super::files::{JournalFiles, Sizes};
use super::format::{self, HEADER_BYTES, Record};
use super::replay::read_contents;
use super::sync::sync_all;
use crate::persistence::aof::log::{Handover, LogFile};
use crate::persistence::file::{Disk, directory_of};
use slotwise_foundation::base::accounting::InFlight;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::in_flight::allocated;
use slotwise_foundation::base::test_mode;

/// The step of a log's incremental writeback. Without that, commits would queue behind a whole segment at each checkpoint.
const WRITEBACK_BYTES: u64 = 128 << 10;

/// A shard's log.
struct Target {
    file: Arc<LogFile>,
    /// The committed bytes in the file, and those that follow.
    written: u64,
    block: Vec<u8>,
    /// The length up to which it is synced, or is being synced by the checkpoint.
    synced: u64,
    /// The number of its last committed append.
    number: u64,
}

impl Target {
    fn end(&self) -> u64 {
        self.written + self.block.len() as u64
    }
}

/// The numbers of the committed appends. Cores may queue appends in another order than they have numbered them.
#[derive(Clone, Copy)]
struct Numbers {
    highest: u64,
    /// How many there are, counting from one. Those before the journal's time count too.
    count: u64,
}

impl Numbers {
    fn with(mut self, records: &[Record<'_>]) -> Self {
        for record in records.iter().filter(|record| record.number > 0) {
            self.highest = self.highest.max(record.number);
            self.count += 1;
        }
        self
    }

    /// Whether there is an append with each number up to the highest.
    fn are_gapless(self) -> bool {
        self.count == self.highest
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
    files: JournalFiles,
    logs: Vec<Target>,
    checkpoint: Checkpoint,
    /// Records have bypassed the journal, and no commit states that yet.
    has_new_lengths: bool,
    numbers: Numbers,
    /// The last commit tells recovery to look for later appends in the logs, and none of these leaves a gap in the numbers.
    is_gapless_on_disk: bool,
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
        let first_log = path_of(&logs[0].file).to_owned();
        let files = JournalFiles::create(&*disk, &first_log, sizes)?;
        let highest = logs.iter().map(|log| log.number).max().unwrap_or(0);
        let target = |log: &Handover| Target {
            file: log.file.clone(),
            written: log.length,
            block: Vec::new(),
            synced: log.length,
            number: log.number,
        };
        let mut journal = OpenJournal {
            disk,
            sizes,
            first_log,
            files,
            logs: logs.iter().map(target).collect(),
            checkpoint: Checkpoint::Done,
            has_new_lengths: false,
            numbers: Numbers {
                highest,
                count: highest,
            },
            is_gapless_on_disk: false,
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
        if self.files.used_bytes() >= self.files.segment_bytes() {
            self.begin_checkpoint()?;
        }
        // A failed attempt may have synced some of them in the logs.
        let mut records: Vec<_> = records
            .filter(|it| it.offset >= self.logs[it.shard].end())
            .collect();
        let bytes: usize = records.iter().map(|it| it.bytes.len()).sum();
        if bytes >= self.sizes.bypass {
            let shards: BTreeSet<usize> = records.iter().map(|it| it.shard).collect();
            let segment_bytes = self.files.segment_bytes() as usize;
            if bytes >= (shards.len() * self.sizes.bypass).min(segment_bytes) {
                self.bypass(&std::mem::take(&mut records), &shards)?;
                if self.is_gapless_on_disk {
                    self.publish_lengths();
                    return Ok(());
                }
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
            log.number = log.number.max(record.number);
            log.file.on_synced(log.end());
        }
        Ok(())
    }

    /// Writes records to the logs of their `shards`, and syncs these. If their numbers leave a gap, recovery truncates them
    /// until the next commit states the new lengths.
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
            log.number = log.number.max(record.number);
        }
        self.numbers = self.numbers.with(records);
        self.is_gapless_on_disk &= self.numbers.are_gapless();
        self.has_new_lengths = true;
        Ok(())
    }

    /// Lets all that waits for bypassed records continue.
    fn publish_lengths(&self) {
        for log in &self.logs {
            log.file.on_synced(log.end());
        }
    }

    /// A commit with these records, with room for its header.
    fn encode_commit(&self, records: &[Record<'_>]) -> Vec<u8> {
        let bytes: usize = records
            .iter()
            .map(|it| size_of::<Record<'_>>() + it.bytes.len())
            .sum();
        let mut commit = Vec::with_capacity(HEADER_BYTES + bytes + 3 * format::SECTOR);
        commit.resize(HEADER_BYTES, 0);
        for (file, length) in format::OWN_FILES
            .into_iter()
            .zip(self.files.synced_lengths())
        {
            Record::stating(file, length, 0).write(&mut commit, &[]);
        }
        let numbers = self.numbers.with(records);
        if numbers.are_gapless() {
            Record::stating(format::GAPLESS, 0, numbers.highest).write(&mut commit, &[]);
        }
        if self.files.used_bytes() == 0 || self.has_new_lengths {
            for (shard, log) in self.logs.iter().enumerate() {
                Record::stating(shard, log.end(), log.number).write(&mut commit, &[]);
            }
        }
        for record in records {
            record.write(&mut commit, &[]);
        }
        commit
    }

    fn write_commit(&mut self, records: &[Record<'_>]) -> io::Result<()> {
        self.write_commit_with(records, JournalFiles::write)
    }

    fn write_commit_with(
        &mut self,
        records: &[Record<'_>],
        write: fn(&mut JournalFiles, Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let commit = self.encode_commit(records);
        self.is_gapless_on_disk = false; // after a failure, the commit may be on disk or not
        write(&mut self.files, commit)?;
        self.numbers = self.numbers.with(records);
        self.is_gapless_on_disk = self.numbers.are_gapless();
        if std::mem::take(&mut self.has_new_lengths) {
            self.publish_lengths();
        }
        Ok(())
    }

    /// Commits the lengths of the logs, if records have bypassed the journal since the last commit. Recovery then reads less of
    /// them twice, and notices if they are shortened.
    pub fn commit_lengths(&mut self) -> io::Result<()> {
        match self.has_new_lengths {
            true => self.write_commit(&[]),
            false => Ok(()),
        }
    }

    /// Whether the files are much longer than the commits since the last call have needed.
    pub fn take_is_oversized(&mut self) -> bool {
        self.files.take_is_oversized()
    }

    /// Truncates the files to the current segment. Returns false if that would free little.
    pub fn release_space(&mut self) -> io::Result<bool> {
        if !self.files.has_spare_space() {
            return Ok(false);
        }
        self.finish_checkpoint()?;
        self.files.prepare_to_shrink();
        self.write_commit_with(&[], JournalFiles::shrink)?;
        Ok(true)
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
            && !self.has_new_lengths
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
        if self.files.used_bytes() == 0 {
            return Ok(()); // the other file has the last commit
        }
        self.files.begin_segment();
        let mut files = Vec::new();
        for log in self.logs.iter_mut().filter(|it| it.synced < it.written) {
            log.synced = log.written;
            files.push(log.file.clone());
        }
        self.checkpoint = Checkpoint::Pending(files.clone());
        if !(test_mode::is_on() || files.is_empty())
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
            match self.disk.overwrite(path_of(&log.file)) {
                // It belonged to a failed attempt to create the AOF, and no manifest will list it.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                file => file?.write_at(&tail.bytes[..length], tail.from)?,
            }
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
