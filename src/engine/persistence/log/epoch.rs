//! Schedules epochs on the first core: at regular intervals, for WAITAOF, and for the fsync offset that a replica reports.
//!
//! The core gathers the dirty shards and then reads the dirty set again. If it holds them all, no other log has changed since the previous
//! epoch, so the ends of the logs are a consistent state. Clean shards are neither held nor woken. Only one epoch is in progress at a time.
//!
//! With `appendfsync always`, recovery needs no epochs. The same steps then run only on request, and wait for the journal instead of marking the logs.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::config::AppendFsync;
use slotwise_shard::Shard;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::{CoreMessage, SyncWaiter};
use slotwise_store::persistence::aof::epoch::EpochWriter;
use slotwise_store::persistence::aof::journal::ShardMask;
use slotwise_store::persistence::aof::log::{LogPosition, Need};

use super::{Aof, RETRY_MS, logs_of};
use crate::context::{Context, Held};
use crate::core::Core;
use crate::output::journal_gates::JournalWait;
use crate::persistence::slow_disk::defer_all;
use crate::replication::apply::Following;

/// The interval between epochs with `appendfsync everysec`.
const EVERYSEC_INTERVAL_MS: i64 = 1000;
/// The same with `appendfsync no`: recovery after a power failure still needs a consistent state.
const NO_FSYNC_INTERVAL_MS: i64 = 30_000;
/// After this many attempts during which more shards became dirty, all shards are gathered.
const ATTEMPTS_MAX: u32 = 3;

/// The state of epochs. Used only on the first core.
#[derive(Default)]
pub(super) struct Epochs {
    stage: Stage,
    pub(super) writer: EpochWriter,
    /// When the current interval began, in milliseconds on the steady clock.
    interval_from_ms: i64,
    /// An epoch is to begin as soon as possible.
    is_requested: bool,
    /// After a write error, no epoch begins before this time.
    retry_at_ms: i64,
    /// Failed attempts to gather the dirty shards for the next epoch.
    attempts: u32,
    /// Clients that wait for the next epoch, by core and connection, so that a repeated WAITAOF replaces one that has timed out.
    waiters: BTreeMap<(u16, u32), SyncWaiter>,
    /// All shards are being gathered to retry failed appends.
    is_retrying: bool,
}

#[derive(Default)]
enum Stage {
    #[default]
    Idle,
    Gathering,
    Syncing(Syncing),
}

/// Positions that are being synced, and what follows when they are on disk.
#[derive(Default)]
struct Syncing {
    unsynced: Vec<LogPosition>,
    /// Those whose fsync has not begun, because they were not written yet.
    unstarted: Vec<LogPosition>,
    waiters: Vec<SyncWaiter>,
    /// The primary's stream, and the offset that the epoch includes.
    stream: Option<(Place, u64)>,
    /// The position in the journal that has to be committed.
    journal: u64,
}

impl Epochs {
    fn has_work(&self) -> bool {
        self.is_requested || !self.waiters.is_empty() || matches!(self.stage, Stage::Syncing(_))
    }

    /// Takes what waits for the epoch that has just been cut.
    fn take_covered(&mut self, cx: &Context, stream: Option<(Place, u64)>) -> Syncing {
        (self.is_requested, self.attempts) = (false, 0);
        // While the AOF is being created, earlier writes are only in base files that are not complete.
        let waiters = match cx.server.persistence.log.complete.load(Relaxed) {
            true => take(&mut self.waiters).into_values().collect(),
            false => Vec::new(),
        };
        Syncing {
            waiters,
            stream,
            journal: cx.journal().position_for(ShardMask::MAX),
            ..Syncing::default()
        }
    }
}

impl Core {
    /// Begins or continues an epoch. Called in every turn of the first core.
    #[inline]
    pub(crate) fn poll_epoch(&mut self) {
        if self.cx.config.appendonly && !self.cx.journal().is_open() {
            self.aof.check_interval(&mut self.cx);
        }
        if self.aof.epochs.has_work() {
            self.advance_epoch();
        }
    }

    #[inline(never)]
    fn advance_epoch(&mut self) {
        let (aof, cx) = (&mut self.aof, &mut self.cx);
        if !cx.server.persistence.log.on.load(Relaxed) {
            return aof.cancel_epoch(cx);
        }
        aof.continue_syncing(cx, &mut self.following);
        if !aof.may_begin_epoch(cx) {
            return;
        }
        let stream = self.following.feed_progress();
        note_unlogged(cx);
        let dirty = cx.server.persistence.log.dirty.list(cx.shards);
        if dirty.is_empty() {
            aof.epochs.stage = Stage::Syncing(aof.epochs.take_covered(cx, stream));
            return aof.continue_syncing(cx, &mut self.following);
        }
        let shards = match aof.epochs.attempts < ATTEMPTS_MAX {
            true => dirty,
            false => cx.everyone(),
        };
        aof.epochs.stage = Stage::Gathering;
        let cut = move |core: &mut Core, held: &mut Held| {
            core.aof.epochs.stage = core.aof.cut_epoch(&mut core.cx, held, stream);
            core.cx.poll_again(true);
        };
        self.start_shards_task(shards, Box::new(cut));
    }
}

impl Aof {
    /// Notifies a client in WAITAOF when everything logged so far survives a power failure.
    pub fn add_sync_waiter(&mut self, cx: &mut Context, waiter: SyncWaiter) {
        assert_eq!(cx.index, 0, "the first core schedules epochs");
        if matches!(self.epochs.stage, Stage::Syncing(_)) && !cx.journal().is_open()
            || cx.server.persistence.log.trouble().is_some()
        {
            notify(cx, waiter, false);
        }
        let key = (waiter.core, waiter.place.index);
        self.epochs.waiters.insert(key, waiter);
        cx.poll_again(true);
    }

    /// Updates a replica's fsync offset before the next regular epoch, if there is none or it has nothing to sync.
    pub fn refresh_synced_offset(&mut self, cx: &Context) {
        let log = &cx.server.persistence.log;
        note_unlogged(cx);
        self.epochs.is_requested |= log.complete.load(Relaxed)
            && matches!(self.epochs.stage, Stage::Idle)
            && (cx.journal().is_open() || log.dirty.list(cx.shards).is_empty());
    }

    /// Called with all shards held, before they switch to new files or begin their logs.
    pub fn on_new_files(&mut self, cx: &mut Context) {
        assert_eq!(cx.index, 0, "the first core schedules epochs");
        self.epochs.writer = EpochWriter::default();
        if !cx.server.persistence.log.on.load(Relaxed) {
            self.cancel_epoch(cx);
        }
    }

    /// Retries failed appends on all shards, since their own cores may be idle.
    #[cold]
    pub(super) fn retry_appends(&mut self, cx: &mut Context) {
        if !std::mem::replace(&mut self.epochs.is_retrying, true) {
            cx.begin_all_shards_task(|core, held| {
                core.aof.epochs.is_retrying = false;
                core.aof.flush_all(&mut core.cx, held);
            });
        }
    }

    #[inline]
    fn check_interval(&mut self, cx: &mut Context) {
        let interval_ms = match cx.config.appendfsync {
            AppendFsync::No => NO_FSYNC_INTERVAL_MS,
            _ => EVERYSEC_INTERVAL_MS,
        };
        if cx.clock.steady_ms() >= self.epochs.interval_from_ms + interval_ms {
            self.end_interval(cx);
        }
        cx.cron
            .bring_forward(self.epochs.interval_from_ms + interval_ms);
    }

    #[cold]
    fn end_interval(&mut self, cx: &mut Context) {
        self.epochs.interval_from_ms = cx.clock.steady_ms();
        let status = &cx.server.persistence;
        if cx.config.no_appendfsync_on_rewrite && status.saves.under_way().is_some() {
            return;
        }
        self.epochs.is_requested = true;
        let Stage::Syncing(syncing) = &self.epochs.stage else {
            return;
        };
        status.log.delayed_syncs.fetch_add(1, Relaxed);
        // An fsync that waits for a failed append says nothing about the speed of the disk.
        if !status.log.health.summary().appends_fail() {
            log::warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for \
                 fsync to complete, this may slow down Redis."
            );
        }
        let is_unwritten = |it: &LogPosition| it.file.written_of(it.to) < it.to;
        if syncing.unsynced.iter().any(is_unwritten) {
            self.retry_appends(cx);
        }
    }

    fn may_begin_epoch(&self, cx: &Context) -> bool {
        let (epochs, log) = (&self.epochs, &cx.server.persistence.log);
        matches!(epochs.stage, Stage::Idle)
            && (epochs.is_requested || !epochs.waiters.is_empty() && log.complete.load(Relaxed))
            && cx.clock.steady_ms() >= epochs.retry_at_ms
            && (cx.shards > 1 || cx.shard.is_some())
            && logs_are_usable(cx)
    }

    /// Marks an epoch if `held` includes all dirty shards, and returns the next stage. The request stays pending otherwise.
    fn cut_epoch(
        &mut self,
        cx: &mut Context,
        held: &mut Held,
        stream: Option<(Place, u64)>,
    ) -> Stage {
        defer_all(cx, held);
        self.flush_all(cx, held);
        let is_stuck = |shard: &Shard| shard.log.as_ref().is_some_and(|log| log.is_stuck());
        if !logs_are_usable(cx) || held.iter().any(|shard| is_stuck(shard)) {
            self.epochs.retry_at_ms = cx.clock.steady_ms() + RETRY_MS;
            self.epochs
                .waiters
                .values()
                .for_each(|it| notify(cx, *it, false));
            return Stage::Idle;
        }
        // Commits come first: once a split transaction is committed, all its shards are in the dirty set.
        let is_committed = held.iter_mut().all(|shard| cx.uncommitted(shard) == 0);
        let status = &cx.server.persistence.log;
        let dirty = status.dirty.list(cx.shards);
        let is_dirty = |shard: &Shard| dirty.binary_search(&(shard.index as u16)).is_ok();
        if !is_committed || held.iter().filter(|shard| is_dirty(shard)).count() < dirty.len() {
            self.epochs.attempts += 1;
            return Stage::Idle;
        }
        let mut logs = logs_of(held, is_dirty);
        let mut syncing = Syncing::default();
        if cx.journal().is_open() || self.epochs.writer.mark(status.number(), &mut logs) {
            dirty
                .iter()
                .for_each(|it| status.dirty.remove(usize::from(*it)));
            syncing = self.epochs.take_covered(cx, stream);
        }
        let direct = logs.iter().filter(|log| !log.is_journaled());
        syncing.unsynced = direct
            .flat_map(|log| log.own_pending(Need::Synced))
            .collect();
        syncing.unstarted = syncing.unsynced.clone();
        self.flush_all(cx, held);
        if !syncing.unsynced.is_empty() {
            let waiters = syncing.waiters.iter().chain(self.epochs.waiters.values());
            waiters.for_each(|it| notify(cx, *it, false));
        }
        self.epochs.interval_from_ms = cx.clock.steady_ms();
        self.start_epoch_syncs(cx, &mut syncing);
        Stage::Syncing(syncing)
    }

    fn start_epoch_syncs(&mut self, cx: &mut Context, syncing: &mut Syncing) {
        syncing.unstarted.retain(|position| {
            if !position.is_written() {
                position.wake_when_written(cx.index);
            }
            let is_written = position.is_written();
            if is_written {
                self.start_sync(cx, position.clone());
            }
            !is_written
        });
    }

    /// Starts the fsyncs that the epoch still needs, or completes it.
    fn continue_syncing(&mut self, cx: &mut Context, following: &mut Following) {
        let mut syncing = match take(&mut self.epochs.stage) {
            Stage::Syncing(syncing) if logs_are_usable(cx) => syncing,
            other => {
                self.epochs.stage = other;
                return;
            }
        };
        self.start_epoch_syncs(cx, &mut syncing);
        while syncing.unsynced.pop_if(|it| it.is_synced()).is_some() {}
        if let Some(position) = syncing.unsynced.last() {
            if syncing.unstarted.is_empty() {
                // Its fsync may have failed, or an earlier one of the same file was still running.
                self.start_sync(cx, position.clone());
            }
            self.epochs.stage = Stage::Syncing(syncing);
            return;
        }
        if syncing.journal > cx.journal().watermark() {
            cx.watch_journal(&mut JournalWait::Position(syncing.journal));
            self.epochs.stage = Stage::Syncing(syncing);
            return;
        }
        for waiter in syncing.waiters {
            notify(cx, waiter, true);
        }
        if let Some((stream, offset)) = syncing.stream {
            following.feed_is_synced(cx, stream, offset);
        }
    }

    /// Drops the epoch of logs that have ended. Its clients wait for the next logs, or are released if the AOF is off.
    #[cold]
    fn cancel_epoch(&mut self, cx: &mut Context) {
        let epochs = &mut self.epochs;
        epochs.is_requested = false;
        if let Stage::Syncing(syncing) = &mut epochs.stage {
            for waiter in take(&mut syncing.waiters) {
                let key = (waiter.core, waiter.place.index);
                epochs.waiters.entry(key).or_insert(waiter);
            }
            epochs.stage = Stage::Idle;
        }
        if !cx.config.appendonly {
            for waiter in take(&mut epochs.waiters).into_values() {
                notify(cx, waiter, true);
            }
        }
    }
}

/// Makes the next epoch include the writes on the home shard that are not appended yet.
fn note_unlogged(cx: &Context) {
    let shard = cx.shard.as_ref().or(cx.reserved_shard.as_ref());
    if shard.is_some_and(|shard| shard.log.is_some() && !shard.effects.is_empty()) {
        cx.server.persistence.log.dirty.insert(cx.index);
    }
}

/// Whether epochs can make progress. After a failed fsync the logs may have a gap, until a rewrite replaces them.
fn logs_are_usable(cx: &Context) -> bool {
    let status = &cx.server.persistence;
    status.log.on.load(Relaxed)
        && !status.log.health.summary().needs_rewrite()
        && !status.loading.blocks_data()
        && !status.stopping.load(Relaxed)
}

/// Tells a client whether its writes are on disk. One that blocks until they are gets no negative answer.
fn notify(cx: &mut Context, waiter: SyncWaiter, is_synced: bool) {
    if is_synced || !waiter.blocks {
        cx.send(
            waiter.core.into(),
            CoreMessage::SyncStatus(Box::new(waiter), is_synced),
        );
    }
}
