//! Writes changes to the append-only files before replies leave, and holds replies back until the disk has what they depend on,
//! where that is promised.
//!
//! The core that holds a shard appends the recorded commands to the shard's log before it returns the shard, sends the turn's
//! replies or answers other cores: one write a turn. A transaction over several shards writes all its parts before any of the
//! shards is returned.
//!
//! Under a slow disk a turn's replies depend on *log positions* that must be written first. The replies are put behind a gate, which
//! opens when all its positions are reached (`output/disk_gates.rs`). `log/epoch.rs` schedules the regular syncs.
//!
//! With `appendfsync always` the journal takes the appends instead, and `output/journal_gates.rs` holds the replies. `log/policy.rs` switches
//! between the two. While an append fails, `output/append_gates.rs` holds the replies to writes.

mod epoch;
mod policy;
mod position;

use std::ops::DerefMut;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::sys;
use slotwise_io::ring::Completion;
use slotwise_shard::mesh::fragment::Fragment;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::transaction::{Outcome, Transaction};
use slotwise_shard::{Shard, ShardGuard};
use slotwise_store::effect::Step;
use slotwise_store::keyspace::blocked::Blocked;
use slotwise_store::persistence::aof::health::{AppendFailure, Appender, Event};
use slotwise_store::persistence::aof::journal::{Commands, MOVED_MIN};
use slotwise_store::persistence::aof::log::{
    Log, LogFile, LogPosition, Need, Watch, link_transaction, pending_positions,
};

use crate::clients::Clients;
use crate::cluster::transfer;
use crate::context::{Context, Held};
use crate::output::disk_gates::{Arrival, DiskWait};
use crate::output::gate_list::GateList;
use crate::persistence::reload::end_reload;
use crate::persistence::slow_disk::defer_log;

/// Milliseconds before a failed write is tried again.
const RETRY_MS: i64 = 100;

/// The results of split transactions on one shard.
pub(crate) type Outcomes = Vec<(Arc<Transaction>, Outcome)>;

/// This core's view of the logs, and the replies that wait for them.
#[derive(Default)]
pub(crate) struct Aof {
    /// A reply of this core depends on data that a thread still has to write, or did a moment ago.
    pub(crate) slow: bool,
    /// Log positions that this turn's replies depend on, except those in this core's own log.
    pub(crate) positions: Vec<LogPosition>,
    /// The same in this core's own log, as of the last time that the core had its shard.
    pub(crate) own: Vec<LogPosition>,
    /// On a replica: the positions of earlier turns that may not be reached yet.
    pub(crate) applied: Vec<LogPosition>,

    /// Outcomes of fragments that have run on the home shard, until its next append.
    pub(crate) unlogged: Outcomes,
    /// Outcomes of transaction parts that have run, to be handed in at the end of the turn.
    pub(crate) arrivals: Vec<Arrival>,
    /// Answers for clients of other cores, to be sent at the end of the turn.
    pub(crate) mails: Vec<(usize, CoreMessage)>,
    pub(crate) gates: GateList<DiskWait>,
    /// Replies to other cores' requests that gates have released in this turn.
    pub(crate) released: Vec<Box<Fragment>>,
    /// Syncs under way, by their number.
    syncs: Vec<Option<Sync>>,
    epochs: epoch::Epochs,
    policy: policy::PolicyChange,
    position: position::Seen,
    /// Detects slow appends, and whether the disk is the cause.
    watch: Watch,
}

impl Aof {
    /// Regular work for the logs.
    pub fn logs_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        if self.slow || !self.gates.is_empty() {
            self.disk_gates_tick(cx, clients);
        }
        clients.append_gates_tick(cx);
        if cx.index == 0 && cx.config.has_bus() && cx.config.appendonly {
            self.position_tick(cx);
        }
        let status = &cx.server.persistence.log;
        if cx.index == 0 && cx.journal().is_open() {
            let (ms, threshold) = (
                cx.journal().take_longest_commit_ms(),
                cx.config.latency_monitor_threshold_ms,
            );
            cx.server
                .observatory
                .latency
                .record("aof-write", cx.clock.unix_ms(), ms, threshold);
        } else if cx.index == 0 && status.health.summary().appends_fail() {
            self.retry_appends(cx);
        }
    }

    /// Writes what the core's own shard has recorded, at the end of the turn and before any reply of it is sent.
    #[inline]
    pub fn flush_home(&mut self, cx: &mut Context) {
        cx.with_home(|cx, shard| self.flush(cx, shard));
    }

    /// Writes what was recorded on a shard that this core holds.
    #[inline]
    pub fn flush(&mut self, cx: &mut Context, shard: &mut Shard) {
        if shard.effects.needs_flush() {
            self.append(cx, shard);
            self.depend_on(cx, shard);
        }
        if self.has_unlogged() && shard.index == cx.index {
            self.submit_logged(cx);
        }
    }

    /// The same for the shards of a transaction, before any of them is returned.
    pub fn flush_all(&mut self, cx: &mut Context, held: &mut [ShardGuard]) {
        if let [shard] = held {
            return self.flush(cx, shard);
        }
        if held.iter().any(|shard| shard.effects.needs_flush()) {
            self.append_all(cx, held);
        }
        if self.has_unlogged() && held.iter().any(|shard| shard.index == cx.index) {
            self.submit_logged(cx);
        }
    }

    fn append_all(&mut self, cx: &mut Context, held: &mut [ShardGuard]) {
        // Earlier writes of the same connection can only be on this core's own shard.
        if let Some(own) = held.iter_mut().find(|shard| shard.index == cx.index) {
            replicate(cx, own);
        }
        let mut has_part: SmallVec<bool, 64> = SmallVec::new();
        let mut is_slow = false;
        for shard in held.iter_mut() {
            has_part.push(shard.effects.has_step());
            self.append(cx, shard);
            cx.uncommitted(shard);
            is_slow |= shard.log.as_ref().is_some_and(|log| log.is_slow());
        }
        if is_slow {
            self.depend_on_all(cx, held, &has_part);
        }
    }

    /// Links the logs that have a part of a transaction, and makes this turn's replies depend on all logs of `held`.
    #[inline(never)]
    fn depend_on_all(&mut self, cx: &mut Context, held: &mut [ShardGuard], has_part: &[bool]) {
        let mut has_part = has_part.iter();
        let mut participants = logs_of(held, |_| has_part.next() == Some(&true));
        if participants.len() > 1 {
            link_transaction(&mut participants);
        }
        let mut others = logs_of(held, |shard| shard.index != cx.index);
        others.retain(|log| log.is_slow());
        let mut positions = pending_positions(&mut others);
        if !positions.is_empty() {
            self.begin_gating(cx);
        }
        self.positions.append(&mut positions);
        if let Some(own) = held.iter_mut().find(|shard| shard.index == cx.index) {
            self.depend_on(cx, own);
        }
    }

    /// Forwards what was recorded to the replicas, and appends it to the shard's log.
    pub fn append(&mut self, cx: &mut Context, shard: &mut Shard) {
        if !shard.transfers.is_empty() {
            transfer::forward(shard);
        }
        replicate(cx, shard);
        if cx.config.has_bus() {
            position::count_streamed(cx, shard);
        }
        let Some(log) = &mut shard.log else {
            shard.effects.clear();
            return;
        };
        if !shard.effects.is_empty() {
            cx.server.persistence.log.dirty.insert(shard.index);
        }
        if log.is_journaled() {
            return append_to_journal(cx, shard);
        }
        let is_slow = log.is_slow();
        if is_slow && !self.write_deferred(cx, shard) {
            return;
        }
        let Some(log) = &mut shard.log else {
            return;
        };
        if !log.may_try(cx.clock.steady_ms()) {
            return;
        }
        if shard.effects.is_empty() && !log.has_unwritten() {
            return;
        }
        if !log.has_file() {
            // Startup has found the disk full. Only the shard's own changes, such as expirations, wait for the file.
            return log.retry_at(cx.clock.steady_ms() + RETRY_MS);
        }
        let second = shard
            .config
            .aof_timestamp_enabled
            .then_some(shard.now / 1000);
        let begun = ticks();
        self.watch.begin(cx.clock.steady_ms());
        let delay_us = cx.server.persistence.log.write_delay_us.load(Relaxed);
        if delay_us > 0 {
            std::thread::sleep(Duration::from_micros(delay_us));
        }
        let bytes = shard.effects.recorded();
        let length = bytes.len();
        let written = log.append(bytes, second);
        let is_well = written.is_ok();
        shard.effects.clear();
        let counters = cx.server.observatory.core(shard.index);
        counters.log_buffer.set(log.unwritten_bytes());
        counters.log_bytes.set(log.file_bytes());
        let status = &cx.server.persistence.log;
        match written {
            Ok(()) if log.is_stuck() => {
                log.retry_at(0);
                let event = Event::AppendSucceeded(Appender::Log(shard.index));
                status.health.report(event);
            }
            Ok(()) => {}
            Err(error) => {
                self.append_failed(cx, shard, &error);
                status.incomplete_marker.create();
            }
        }
        let spent = ticks().saturating_sub(begun);
        let ns = cx.server.observatory.scale.ns(spent);
        cx.clock.logging += spent;
        cx.counters().log_ns.add(ns);
        let threshold = cx.config.latency_monitor_threshold_ms;
        if threshold > 0 {
            cx.server.observatory.latency.record(
                "aof-write",
                cx.clock.unix_ms(),
                ns / 1_000_000,
                threshold,
            );
        }
        if self.watch.is_slow(cx.clock.steady_ms(), ns, length) && is_well {
            defer_log(cx, shard, Some(ns));
        }
    }

    /// Notes that a shard's log could not be written. The write is retried a little later.
    #[cold]
    pub fn append_failed(&mut self, cx: &Context, shard: &mut Shard, error: &std::io::Error) {
        let Some(log) = &mut shard.log else {
            return;
        };
        let is_repeated = log.is_stuck();
        log.retry_at(cx.clock.steady_ms() + RETRY_MS);
        if !is_repeated {
            log::warn!("Error writing to the AOF file: {error}");
        }
        let failure = AppendFailure {
            errno: error.raw_os_error().unwrap_or(libc::EIO),
            has_visible_writes: log.has_unwritten_commands() || !shard.effects.is_empty(),
        };
        let event = Event::AppendFailed(Appender::Log(shard.index), failure);
        cx.server.persistence.log.health.report(event);
    }

    /// Makes this turn's replies depend on what is in the shard's log.
    #[inline]
    fn depend_on(&mut self, cx: &mut Context, shard: &mut Shard) {
        cx.uncommitted(shard);
        if let Some(log) = &shard.log
            && log.is_slow()
        {
            self.depend_on_log(cx, shard);
        }
    }

    #[inline(never)]
    fn depend_on_log(&mut self, cx: &mut Context, shard: &mut Shard) {
        let Some(log) = &mut shard.log else {
            return;
        };
        let positions = match shard.index == cx.index {
            true => {
                self.own.clear();
                &mut self.own
            }
            false => &mut self.positions,
        };
        let before = positions.len();
        log.add_pending(positions);
        if log.is_slow() && positions.len() > before {
            self.begin_gating(cx);
        }
    }

    /// Starts to sync what is written of a file, unless a sync of it is running.
    pub fn start_sync(&mut self, cx: &mut Context, mut position: LogPosition) {
        let wanted = position.to;
        position.to = position.file.written_of(wanted);
        let syncs = &mut self.syncs;
        let same = |sync: &Sync| Arc::ptr_eq(&sync.file, &position.file);
        if position.is_synced() {
            // No completion will continue the epoch.
            return cx.poll_again(position.to == wanted);
        }
        if syncs.iter().flatten().any(same) {
            return;
        }
        let Some(fd) = position.file.fd() else {
            return;
        };
        let number = match syncs.iter().position(Option::is_none) {
            Some(number) => number,
            None => {
                syncs.push(None);
                syncs.len() - 1
            }
        };
        let LogPosition { file, to, .. } = position;
        syncs[number] = Some(Sync { file, to });
        let status = &cx.server.persistence.log;
        status.pending_syncs.fetch_add(1, Relaxed);
        cx.ring.sync(fd, number as u64);
    }

    /// A sync has ended.
    pub fn on_synced(&mut self, cx: &Context, completion: &Completion) {
        let syncs = &mut self.syncs;
        let Some(sync) = syncs
            .get_mut(completion.token as usize)
            .and_then(Option::take)
        else {
            return;
        };
        let status = &cx.server.persistence.log;
        status.pending_syncs.fetch_sub(1, Relaxed);
        status.completed_syncs.fetch_add(1, Relaxed);
        let errno = -completion.result;
        if errno > 0 {
            sync_failed(cx, &std::io::Error::from_raw_os_error(errno));
        } else {
            sync.file.on_synced(sync.to);
        }
    }

    /// Writes and syncs all that a shard has recorded, and waits for it.
    pub(crate) fn sync_log(&mut self, cx: &mut Context, shard: &mut Shard) {
        self.queue_final_position(cx, shard);
        self.append(cx, shard);
        self.depend_on(cx, shard);
        if let Some(log) = &shard.log
            && log.is_deferred()
        {
            log.drain();
            self.append(cx, shard); // takes back what the thread could not write
        }
        // The disk may have got room since the last attempt.
        if let Some(log) = shard.log.as_mut().filter(|log| log.is_stuck()) {
            log.retry_now();
            self.append(cx, shard);
        }
        // The journal is flushed when the core ends.
        for position in shard
            .log
            .iter()
            .filter(|log| !log.is_journaled())
            .flat_map(|log| log.own_pending(Need::Synced))
        {
            if let Err(error) = position.file.sync_now(position.to) {
                sync_failed(cx, &error);
            }
        }
    }

    /// Discards a transaction that has run only in part when the server stops: a script that was over its time limit. Its
    /// changes are neither logged nor sent to replicas, blocked clients do not get what it has pushed, and the connection that
    /// asked for it is closed without a reply. The cores that own these shards may have ended already, so the logs are synced
    /// here.
    #[cold]
    pub fn abandon_transaction(&mut self, cx: &mut Context, held: &mut [ShardGuard], asker: RawFd) {
        sys::shutdown_socket(asker);
        self.flush_all(cx, held);
        for shard in held.iter_mut() {
            shard.effects.forsake_unit();
            shard.blocked = Blocked::default();
            drop(shard.pushes.take());
            self.sync_log(cx, shard);
        }
    }

    /// Syncs the logs of `shards` and of those that this core holds, before the server ends and the last replies are sent.
    pub(crate) fn sync_at_end(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        mut shards: Held,
    ) {
        cx.clock.read();
        shards.extend(end_reload(&mut clients.suspended));
        shards.extend(cx.take_home());
        for shard in &mut shards {
            self.sync_log(cx, shard);
        }
        for shard in shards {
            match shard.index == cx.index {
                true => cx.shard = Some(shard),
                false => std::mem::forget(shard), // the process ends, so the time to free it would be wasted
            }
        }
        for position in self.gates.payloads().flat_map(|payload| &payload.positions) {
            position.wait_until_written();
            if let Err(error) = position.file.sync_now(position.to) {
                sync_failed(cx, &error);
            }
        }
        self.open_gates(cx, clients);
        clients.append_gates_tick(cx);
    }
}

/// Reports a failed fsync of a log.
#[cold]
fn sync_failed(cx: &Context, error: &std::io::Error) {
    log::warn!("Fail to fsync the AOF file: {error}");
    let errno = error.raw_os_error().unwrap_or(libc::EIO);
    let health = &cx.server.persistence.log.health;
    health.report(Event::SyncFailed(errno));
}

/// A sync that is running.
struct Sync {
    file: Arc<LogFile>,
    /// Bytes of the file that are on disk when it ends.
    to: u64,
}

/// Ends the unit. If several shards have recorded a part of it, each part says so.
///
/// The unit may have computed its writes from any of the shards. One whose log can still lose data gets an empty part, so that recovery
/// keeps the writes only together with that data. It needs none if the unit follows a transaction that is tied to the same data.
pub fn end_unit_on(cx: &Context, shards: &mut [impl DerefMut<Target = Shard>]) {
    type Parts = SmallVec<u16, 16>;
    let (mut logged, mut streamed) = (Parts::new(), Parts::new());
    let is_shared = shards.len() > 1 && shards.iter().any(|shard| shard.effects.has_part());
    let followed = shards
        .iter()
        .filter_map(|shard| shard.effects.followed_transaction())
        .max();
    for shard in shards.iter_mut() {
        if is_shared && may_lose_data(shard, followed) {
            shard.effects.ensure_part();
        }
        logged.extend(shard.effects.has_part().then_some(shard.index as u16));
        streamed.extend(
            shard
                .effects
                .has_streamed_part()
                .then_some(shard.index as u16),
        );
    }
    let number = (streamed.len() > 1).then(|| cx.server.persistence.log.number());
    for shard in shards {
        let has_part = shard.effects.has_part();
        shard.effects.end_unit(number.map(|number| Step {
            number,
            logged: &logged,
            streamed: &streamed,
        }));
        if let Some(number) = number.filter(|_| is_shared) {
            shard.effects.tie_to(number, has_part);
        }
    }
}

/// Whether a crash can take something from this shard's log while the transaction `followed` survives.
fn may_lose_data(shard: &mut Shard, followed: Option<u64>) -> bool {
    let Some(log) = &mut shard.log else {
        return false;
    };
    !(shard.effects.is_empty() || followed.is_some_and(|it| shard.effects.is_tied_to(it)))
        || log.has_unwritten()
        || log.is_slow() && log.is_pending()
}

/// Forwards what was recorded to the replicas.
pub fn replicate(cx: &mut Context, shard: &mut Shard) {
    if let Some(flow) = &mut shard.flow {
        // Commands on another core's shard may depend on what this core has done on its own, so that goes first.
        let mut has_handed = cx
            .shard
            .as_deref_mut()
            .is_some_and(|own| match &mut own.flow {
                Some(flow) => flow.hand_on(&mut own.effects),
                None => false,
            });
        has_handed |= flow.hand_on(&mut shard.effects);
        if has_handed {
            cx.links.set_stream_due();
        }
    }
    if shard.effects.write_stamps.is_some() {
        cx.stamp_writes(shard);
    }
}

/// Queues what a shard has recorded in the journal.
fn append_to_journal(cx: &mut Context, shard: &mut Shard) {
    let Some(log) = shard
        .log
        .as_mut()
        .filter(|log| !shard.effects.is_empty() || log.has_unwritten())
    else {
        return;
    };
    let second = shard
        .config
        .aof_timestamp_enabled
        .then_some(shard.now / 1000);
    let is_shared = shard.effects.has_step();
    let commands = match shard.effects.recorded().len() < MOVED_MIN {
        true => Commands::Borrowed(shard.effects.recorded()),
        false => Commands::Owned(shard.effects.take_recorded()),
    };
    log.append_to_journal((cx.journal(), shard.index), commands, second, is_shared);
    shard.effects.clear();
    cx.server
        .observatory
        .core(shard.index)
        .log_bytes
        .set(log.file_bytes());
    cx.journal_gates.has_appended = true;
}

/// The logs of the selected shards. `is_selected` is called once for each shard, in order.
fn logs_of(held: &mut [ShardGuard], mut is_selected: impl FnMut(&Shard) -> bool) -> Vec<&mut Log> {
    let selected = held.iter_mut().filter(|shard| is_selected(shard));
    selected
        .filter_map(|shard| shard.log.as_deref_mut())
        .collect()
}
