//! The thread that carries out the journal's queue. While it waits for one fsync, the cores fill the next commit.
//!
//! On a full disk it first frees the journal's own spare space. Then it refuses new writes, and retries until there is room.
//! Other errors end the process, as in Redis.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use smallvec::SmallVec;

use super::files::Sizes;
use super::open::OpenJournal;
use super::sync::sync_all;
use super::{CloseReason, Item, Queue};
use crate::persistence::Status;
use crate::persistence::aof::health::{AppendFailure, Appender, Event};
use crate::persistence::aof::log::Handover;
use crate::persistence::file::{Disk, RealDisk};
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::sys::is_disk_full;

/// How long a commit may be missing from the logs, and how long it may be unsynced there.
const WRITE_BACK_AFTER: Duration = Duration::from_millis(20);
const CHECKPOINT_AFTER: Duration = Duration::from_secs(1);
/// A commit waits for more clients no longer than the last one has taken, and no longer than this.
const GATHER_MAX: Duration = Duration::from_millis(2);
/// The journal's files shrink when they have been oversized at this many checkpoints in a row. Growing again slows down commits.
const OVERSIZED_CHECKPOINTS_MAX: u32 = 5;
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// See the module documentation.
pub struct Committer {
    status: Arc<Status>,
    disk: Arc<dyn Disk>,
    sizes: Sizes,
    /// Items that have left the queue, and are not carried out yet.
    items: VecDeque<(u64, Item)>,
    open: Option<OpenJournal>,
    write_back_at: Option<Instant>,
    checkpoint_at: Option<Instant>,
    oversized_checkpoints: u32,
    has_failed: bool,
    /// The clients of the last commit, and until when the next one waits for more.
    last_clients: usize,
    gather_until: Option<Instant>,
}

impl Committer {
    /// Starts the thread, unless the journal has one.
    pub fn start(status: &Arc<Status>) -> io::Result<()> {
        let has_committer = &status.log.journal.has_committer;
        if !has_committer.swap(true, SeqCst) {
            let committer = Committer::new(status.clone(), Arc::new(RealDisk), Sizes::default());
            let thread = Helper::named("aof-journal").spawn(|| committer.run());
            thread.inspect_err(|_| has_committer.store(false, SeqCst))?;
        }
        Ok(())
    }

    /// The committer of the journal in `status`. A simulation calls its steps itself.
    pub fn new(status: Arc<Status>, disk: Arc<dyn Disk>, sizes: Sizes) -> Self {
        status.log.journal.has_committer.store(true, SeqCst);
        Committer {
            status,
            disk,
            sizes,
            items: VecDeque::new(),
            open: None,
            write_back_at: None,
            checkpoint_at: None,
            oversized_checkpoints: 0,
            has_failed: false,
            last_clients: 0,
            gather_until: None,
        }
    }

    fn run(mut self) {
        let status = self.status.clone();
        loop {
            self.await_work();
            status.log.pending_syncs.fetch_add(1, Relaxed);
            let committed = self.with_spare_space(Self::commit);
            let committed = committed.inspect_err(|error| self.on_error(error));
            // Also after a failed commit: the journal's other file may have room for it.
            let maintained = self.with_spare_space(Self::maintain);
            let maintained = maintained.inspect_err(|error| self.on_error(error));
            status.log.pending_syncs.fetch_sub(1, Relaxed);
            status.log.completed_syncs.fetch_add(1, Relaxed);
            if committed.and(maintained).is_ok() && std::mem::take(&mut self.has_failed) {
                let event = Event::AppendSucceeded(Appender::Journal);
                status.log.health.report(event);
            }
        }
    }

    /// Runs a step. If the disk is full, repeats it after the journal has freed the space that it does not need.
    fn with_spare_space(&mut self, step: fn(&mut Self) -> io::Result<()>) -> io::Result<()> {
        match step(self) {
            Err(error) if is_disk_full(&error) && self.release_space()? => step(self),
            result => result,
        }
    }

    /// Frees the disk space that the journal does not need. Returns whether there was any.
    pub fn release_space(&mut self) -> io::Result<bool> {
        self.open
            .as_mut()
            .map_or(Ok(false), OpenJournal::release_space)
    }

    fn await_work(&self) {
        if self.has_failed {
            return std::thread::sleep(RETRY_AFTER);
        }
        let mut queue = self.status.log.journal.queue();
        // Clients that await their replies form two groups, which alternate. The cores and the disk overlap best if these are equal.
        // Requests that arrive at a steady rate meet this condition without waiting.
        queue.wanted_clients = (self.last_clients + queue.clients) / 2;
        if let Some(until) = self
            .gather_until
            .filter(|_| queue.clients < queue.wanted_clients)
        {
            queue = self.sleep(queue, Some(until));
        }
        queue.wanted_clients = 0;
        if !queue.is_submitted {
            drop(self.sleep(queue, self.write_back_at.or(self.checkpoint_at)));
        }
    }

    fn sleep<'a>(
        &self,
        mut queue: MutexGuard<'a, Queue>,
        until: Option<Instant>,
    ) -> MutexGuard<'a, Queue> {
        let submitted = &self.status.log.journal.submitted;
        queue.is_committer_asleep = true;
        queue = match until.map(|it| it.saturating_duration_since(Instant::now())) {
            Some(limit) => {
                submitted
                    .wait_timeout(queue, limit)
                    .unwrap_or_else(PoisonError::into_inner)
                    .0
            }
            None => submitted
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner),
        };
        queue.is_committer_asleep = false;
        queue
    }

    /// Carries out all that is queued.
    pub fn commit(&mut self) -> io::Result<()> {
        let mut queue = self.status.log.journal.queue();
        queue.is_submitted = false;
        self.last_clients = std::mem::take(&mut queue.clients);
        self.items.append(&mut queue.items);
        let obsolete = self.items.iter().position(|it| it.0 == queue.rewritten);
        drop(queue);
        if let Some(count) = obsolete {
            self.abandon(count);
        }
        loop {
            let count = self
                .items
                .iter()
                .take_while(|it| it.1.has_records())
                .count();
            if count > 0 {
                self.commit_records(count)?;
            } else if let Some((position, mut item)) = self.items.pop_front() {
                let result = match &mut item {
                    Item::Open(logs) => self.open(logs),
                    Item::Close(reason, _) => self.close(reason),
                    _ => unreachable!("the item has no records"),
                };
                self.items.push_front((position, item));
                result?;
            } else {
                return Ok(());
            }
            self.complete(count.max(1));
        }
    }

    fn commit_records(&mut self, count: usize) -> io::Result<()> {
        let (begun, log) = (Instant::now(), &self.status.log);
        log.simulate_slow_write();
        let open = self
            .open
            .as_mut()
            .expect("logs append only to an open journal");
        open.commit(
            self.items.iter().take(count).flat_map(|it| it.1.records()),
            &log.journal.block_bytes,
        )?;
        log.journal.block_bytes.store(open.block_bytes(), Relaxed);
        let spent = begun.elapsed();
        self.gather_until = Some(begun + spent + spent.min(GATHER_MAX));
        log.journal
            .longest_commit_ms
            .fetch_max(spent.as_millis() as u64, Relaxed);
        self.write_back_at.get_or_insert(begun + WRITE_BACK_AFTER);
        self.checkpoint_at.get_or_insert(begun + CHECKPOINT_AFTER);
        Ok(())
    }

    /// Removes the first `count` items, and moves the watermark past them.
    fn complete(&mut self, count: usize) {
        let (journal, watermark) = (&self.status.log.journal, self.items[count - 1].0);
        let mut cores = SmallVec::<usize, 16>::new();
        for (_, item) in self.items.drain(..count) {
            let bytes = item.memory();
            if let Item::Close(_, result) = &item {
                result.get_or_init(|| true);
                cores.push(0);
            }
            drop(item); // before its memory counts toward `maxmemory`
            journal.queued_bytes.fetch_sub(bytes, Relaxed);
        }
        journal.is_blocked.store(false, SeqCst);
        journal.watermark.store(watermark, SeqCst);
        let mut queue = journal.queue();
        queue.unstored = None;
        let due = queue
            .waiters
            .extract_if(.., |(_, position)| *position <= watermark);
        cores.extend(due.map(|(core, _)| core));
        drop(queue);
        self.wake(&cores);
    }

    /// Drops the open journal, and the first `count` items.
    fn abandon(&mut self, count: usize) {
        self.open.take().into_iter().for_each(OpenJournal::abandon);
        if count > 0 {
            self.complete(count);
        }
    }

    fn wake(&self, cores: &[usize]) {
        if let Some(wake) = self.status.saves.wake() {
            cores.iter().for_each(|core| wake(*core));
        }
    }

    /// Begins a journal. Recovery reads only the latest, so everything before it has to be in the logs.
    fn open(&mut self, logs: &mut [Handover]) -> io::Result<()> {
        self.open.iter_mut().try_for_each(OpenJournal::sync_logs)?;
        logs.iter_mut().try_for_each(Handover::write)?;
        let ends: Vec<_> = logs.iter().flat_map(Handover::ends).collect();
        let files: Vec<_> = ends.iter().map(|it| it.0.clone()).collect();
        // Without an errno the error is fatal: there is no copy of what a failed fsync has dropped.
        sync_all(&files).map_err(io::Error::other)?;
        for (file, end) in ends {
            file.on_synced(file.written_of(end));
        }
        let new = OpenJournal::create(self.disk.clone(), self.sizes, logs)?;
        if let Some(set) = &mut *self.status.log.lock_set() {
            set.set_journal(Some(new.first_log()))?;
        }
        self.open
            .replace(new)
            .into_iter()
            .for_each(OpenJournal::remove);
        Ok(())
    }

    fn close(&mut self, reason: &mut CloseReason) -> io::Result<()> {
        self.open.iter_mut().try_for_each(OpenJournal::sync_logs)?;
        let log = &self.status.log;
        match reason {
            CloseReason::PolicyChange => {
                log.lock_set()
                    .iter_mut()
                    .try_for_each(|set| set.set_journal(None))?;
                log.journal.is_open.store(false, SeqCst);
            }
            CloseReason::Shutdown => log.lock_set().iter_mut().try_for_each(|set| set.end())?,
            CloseReason::Disabled(set) => set
                .iter_mut()
                .filter(|it| !it.is_beginning())
                .try_for_each(|it| it.end())?,
        }
        self.open.take().into_iter().for_each(OpenJournal::remove);
        Ok(())
    }

    /// Brings the logs up to date, as far as that is due.
    fn maintain(&mut self) -> io::Result<()> {
        let now = Instant::now();
        let is_due = |at: Option<Instant>| self.has_failed || at.is_some_and(|at| at <= now);
        let (writes_all, syncs) = (is_due(self.write_back_at), is_due(self.checkpoint_at));
        self.update_logs(writes_all, syncs)?;
        self.write_back_at.take_if(|_| writes_all);
        if syncs {
            self.shrink_if_oversized()?;
            let is_settled = self.oversized_checkpoints == 0
                && self.open.as_ref().is_none_or(OpenJournal::is_synced);
            self.checkpoint_at = (!is_settled).then(|| now + CHECKPOINT_AFTER);
        }
        Ok(())
    }

    /// Called at each timed checkpoint: gives back the space that a burst has taken, once the burst is over.
    fn shrink_if_oversized(&mut self) -> io::Result<()> {
        let Some(open) = &mut self.open else {
            self.oversized_checkpoints = 0;
            return Ok(());
        };
        self.oversized_checkpoints = match open.take_is_oversized() {
            true => self.oversized_checkpoints + 1,
            false => 0,
        };
        if self.oversized_checkpoints >= OVERSIZED_CHECKPOINTS_MAX {
            open.release_space()?;
            self.oversized_checkpoints = 0;
        }
        Ok(())
    }

    /// Writes the full blocks to the logs, or all blocks. With `syncs`, it begins a checkpoint unless one is running.
    pub fn update_logs(&mut self, writes_all: bool, syncs: bool) -> io::Result<()> {
        if let Some(open) = &mut self.open {
            open.write_back(if writes_all { 0 } else { self.sizes.block })?;
            if syncs && !open.is_checkpoint_running() {
                open.commit_lengths()?;
                open.begin_checkpoint()?;
            }
        }
        let bytes = self.open.as_ref().map_or(0, OpenJournal::block_bytes);
        self.status.log.journal.block_bytes.store(bytes, Relaxed);
        Ok(())
    }

    #[cold]
    fn on_error(&mut self, error: &io::Error) {
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        // Creating files can fail for more reasons that an operator can remove, such as permissions.
        let creates_files = self.items.front().is_some_and(|it| !it.1.has_records());
        if !(is_disk_full(error) || creates_files && errno != libc::EIO) {
            log::error!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always': {error}. Exiting..."
            );
            std::process::exit(1);
        }
        // Before a journal has begun, the writes that are not durable include some that never entered the queue.
        if self.open.is_some() {
            let refused = self.items.iter().map(|(_, item)| item);
            self.status.log.journal.track_unstored(refused);
        }
        let has_visible_writes = self.items.iter().any(|(_, item)| match item {
            Item::Open(logs) => logs.iter().any(Handover::has_failed),
            _ => false,
        });
        let failure = AppendFailure {
            errno,
            has_visible_writes,
        };
        let health = &self.status.log.health;
        health.report(Event::AppendFailed(Appender::Journal, failure));
        if !std::mem::replace(&mut self.has_failed, true) {
            log::warn!("Error writing to the AOF file: {error}");
            if errno == libc::ENOENT {
                self.status.log.rewrites.want(true); // it creates the directory again
            }
        }
        let mut disabled = None;
        for (at, (_, item)) in self.items.iter_mut().enumerate() {
            match item {
                Item::Close(CloseReason::Disabled(_), _) => disabled = Some(at),
                Item::Close(_, result) => {
                    result.get_or_init(|| false);
                    *item = Item::Records(Vec::new());
                }
                _ => {}
            }
        }
        if let Some(at) = disabled {
            self.has_failed = false;
            health.report(Event::AppendSucceeded(Appender::Journal));
            return self.abandon(at + 1);
        }
        self.status
            .log
            .journal
            .is_blocked
            .store(!self.items.is_empty(), SeqCst);
        self.wake(&[0]);
    }
}
