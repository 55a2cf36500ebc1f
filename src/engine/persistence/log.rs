//! Writes changes to the append-only files before replies leave, and holds replies back until the disk has what they depend on,
//! where that is promised.
//!
//! The core that holds a shard appends the recorded commands to the shard's log before it returns the shard, sends the turn's
//! replies or answers other cores: one write a turn. A transaction over several shards writes all its parts before any of the
//! shards is returned.
//!
//! Under `appendfsync always` a turn's replies depend on *log positions* that must be on disk first. The replies are put behind
//! a gate, which opens when all its positions are reached. A core runs one sync of a file at a time, and whatever is written
//! during a sync shares the next one. A connection behind a gate executes nothing more until the gate opens, which bounds the
//! output that is held back.

use std::ops::DerefMut;
use std::os::fd::RawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use smallvec::SmallVec;

use crate::base::clock::ticks;
use crate::base::sys;
use crate::config::AppendFsync;
use crate::effect::{EPOCH_MARK, Step};
use crate::keyspace::blocked::Blocked;
use crate::mesh::Place;
use crate::mesh::message::CoreMessage;
use crate::mesh::part::Part;
use crate::net::Held as Waits;
use crate::persistence::aof::log::{LogFile, LogPosition, Need, Watch};
use crate::persistence::aof::manifest::Durability;
use crate::ring::Completion;
use crate::shard::Shard;
use crate::transaction::{Outcome, Transaction, Work};

use crate::engine::core::{Core, Held};
use crate::engine::persistence::gates::{Gate, Gates, Opened};
use crate::engine::persistence::inline_sync::InlineSync;
use crate::engine::persistence::slow_disk::{are_unaffected, take_unaffected};

/// How often an epoch ends: one point in all logs, which is then synced.
const EPOCH_MS: i64 = 1000;
/// The same under `appendfsync no`: recovery after a power loss still needs a point that is complete in all logs.
const EPOCH_UNPROMISED_MS: i64 = 30_000;
/// Milliseconds before a failed write is tried again.
const RETRY_MS: i64 = 100;

/// This core's view of the logs, and the replies that wait for them.
#[derive(Default)]
pub(in crate::engine) struct Durable {
    /// Clients that wait for this server's disk (WAITAOF) and have not been told yet how far it is.
    asks_for_logs: Vec<Place>,
    /// `appendfsync always`: nothing is answered before it is on disk.
    pub(super) always: bool,
    /// Replies wait behind gates: under `always`, and while some log is slow.
    pub(super) gating: bool,
    /// Gating began in this turn, and some connections' output is not gated yet.
    pub(super) ungated: bool,
    /// A reply of this core depends on data that a thread still has to write, or did a moment ago.
    pub(super) slow: bool,
    /// Log positions of the last epoch that are not on disk yet.
    epoch: Vec<LogPosition>,
    /// Log positions that this turn's replies depend on, except those in this core's own log.
    positions: Vec<LogPosition>,
    /// The same in this core's own log, as of the last time that the core had its shard.
    own: Vec<LogPosition>,
    /// Outcomes of transaction parts that have run, to be handed in at the end of the turn.
    arrivals: Vec<(Arc<Transaction>, Outcome)>,
    /// Answers for clients of other cores, to be sent at the end of the turn.
    mails: Vec<(usize, CoreMessage)>,
    pub(super) gates: Gates<Behind>,
    /// Replies to other cores' requests that gates have released in this turn.
    released: Vec<(usize, Vec<Box<Part>>)>,
    /// Syncs under way, by their number.
    syncs: Vec<Option<Sync>>,
    /// When the next epoch is due, Unix milliseconds.
    next_epoch: i64,
    /// Bytes of all logs at the last epoch; `None` if the logs have changed to other files since.
    pub(super) epoch_bytes: Option<u64>,
    /// Detects slow appends, and whether the disk is the cause.
    watch: Watch,
    /// Whether this core may sync by itself.
    inline_sync: InlineSync,
    /// The last epoch is marked in all logs.
    epoch_is_cut: bool,
    /// `appendfsync` is no longer `always`, and the manifest has to say so once the next epoch is on disk.
    relaxing: bool,
}

impl Durable {
    /// Whether nothing is answered before it is on disk.
    pub(in crate::engine) fn is_always(&self) -> bool {
        self.always
    }

    /// Whether replies wait behind gates.
    #[inline]
    pub(in crate::engine) fn is_gating(&self) -> bool {
        self.gating
    }

    /// Whether some connections' output is not gated yet.
    pub(in crate::engine) fn is_ungated(&self) -> bool {
        self.ungated
    }

    /// Notes a client that waits for this server's disk.
    pub(in crate::engine) fn ask_for_logs(&mut self, place: Place) {
        self.asks_for_logs.push(place);
    }

    /// Adds a gate that holds no connection's output.
    fn await_positions(&mut self, rest: Behind) {
        let outputs = Vec::new();
        self.gates.push(Gate { outputs, rest });
    }

    /// Takes the clients that have not been told yet how far the disk is.
    pub(in crate::engine) fn take_askers(&mut self) -> Vec<Place> {
        std::mem::take(&mut self.asks_for_logs)
    }
}

/// What a gate holds beside the output of connections, released when the log positions are reached.
#[derive(Default)]
pub(super) struct Behind {
    pub positions: Vec<LogPosition>,
    /// Replies to the requests of other cores.
    replies: Vec<(usize, Vec<Box<Part>>)>,
    arrivals: Vec<(Arc<Transaction>, Outcome)>,
    mails: Vec<(usize, CoreMessage)>,
    /// Clients that wait for the disk only (WAITAOF).
    waiting: Vec<Place>,
    /// When the gate opens, the primary's stream on this connection is on disk up to this offset.
    followed: Option<(Place, u64)>,
}

/// A sync that is running.
struct Sync {
    file: Arc<LogFile>,
    /// Bytes of the file that are on disk when it ends.
    to: u64,
    /// Clock ticks when it began.
    began: u64,
}

impl Durable {
    /// `self`, if nothing waits for a log position that is not reached.
    pub(in crate::engine) fn idle(&mut self) -> Option<&mut Self> {
        self.own.retain(|position| !position.is_reached());
        let is_idle = self.gates.is_empty() && self.own.is_empty() && self.positions.is_empty();
        is_idle.then_some(self)
    }
}

impl Core {
    // Units and steps.

    /// Makes the next commands, or one command over several shards, one unit in the log. False if a unit has begun already.
    pub(in crate::engine) fn begin_unit_on(shards: &mut [impl DerefMut<Target = Shard>]) -> bool {
        let mut begun = false;
        for shard in shards {
            begun |= shard.effects.begin_unit();
        }
        begun
    }

    /// Ends the unit. If several shards have recorded a part of it, each part says so.
    pub(in crate::engine) fn end_unit_on(&self, shards: &mut [impl DerefMut<Target = Shard>]) {
        type Parts = SmallVec<[u16; 16]>;
        let (mut logged, mut streamed) = (Parts::new(), Parts::new());
        for shard in shards.iter() {
            if shard.effects.has_part() {
                logged.push(shard.index as u16);
            }
            if shard.effects.has_streamed_part() {
                streamed.push(shard.index as u16);
            }
        }
        let number = (streamed.len() > 1).then(|| self.observatory.snapshots.log.number());
        for shard in shards {
            shard.effects.end_unit(number.map(|number| Step {
                number,
                logged: &logged,
                streamed: &streamed,
            }));
        }
    }

    // Writing.

    /// Writes what the core's own shard has recorded, at the end of the turn and before any reply of it is sent.
    #[inline]
    pub(in crate::engine) fn settle_own(&mut self) {
        if let Some(mut shard) = self.shard.take() {
            self.settle(&mut shard);
            self.shard = Some(shard);
        } else if let Some(mut shard) = self.blocked.take_held_shard() {
            self.settle(&mut shard);
            self.blocked.put_held_shard(shard);
        }
    }

    /// Writes what was recorded on a shard that this core holds.
    #[inline]
    pub(in crate::engine) fn settle(&mut self, shard: &mut Shard) {
        if shard.effects.wanted() {
            self.write_down(shard);
            self.depend_on(shard);
        }
    }

    /// The same for the shards of a transaction, before any of them is returned.
    pub(in crate::engine) fn settle_all(&mut self, held: &mut Held) {
        if held.iter().all(|shard| !shard.effects.wanted()) {
            return;
        }
        let mut in_step: SmallVec<[usize; 16]> = SmallVec::new();
        for (at, shard) in held.iter_mut().enumerate() {
            if shard.effects.has_step() {
                in_step.push(at);
            }
            self.write_down(shard);
        }
        let always = self.durable.always;
        let is_slow = |at: &usize| held[*at].log.as_ref().is_some_and(|log| log.is_slow());
        if in_step.len() > 1 && (always || in_step.iter().any(is_slow)) {
            let mut positions: Vec<LogPosition> = Vec::new();
            for at in &in_step {
                if let Some(log) = &mut held[*at].log {
                    log.add_dependencies(always, &mut positions);
                }
            }
            for at in in_step {
                match &mut held[at].log {
                    Some(log) if always => log.depend_on_synced(&positions),
                    Some(log) => log.depend_on_written(&positions),
                    None => {}
                }
            }
        }
        for shard in held {
            self.depend_on(shard);
        }
    }

    /// Forwards what was recorded to the replicas.
    pub(in crate::engine) fn hand_on(&mut self, shard: &mut Shard) {
        if let Some(flow) = &mut shard.flow {
            // Commands on another core's shard may depend on what this core has done on its own, so that goes first.
            let mut has_handed = self.shard.as_mut().is_some_and(|own| match &mut own.flow {
                Some(flow) => flow.hand_on(&mut own.effects),
                None => false,
            });
            has_handed |= flow.hand_on(&mut shard.effects);
            if has_handed {
                self.links.control().wake_by_event();
            }
        }
    }

    /// Forwards what was recorded to the replicas, and appends it to the shard's log.
    fn write_down(&mut self, shard: &mut Shard) {
        self.hand_on(shard);
        let Some(log) = &mut shard.log else {
            shard.effects.clear();
            return;
        };
        if self.durable.always {
            log.seal_next();
        }
        let is_slow = log.is_slow();
        if is_slow && !self.write_deferred(shard) {
            return;
        }
        let Some(log) = &mut shard.log else {
            return;
        };
        if !log.may_try(self.clock.steady_ms()) {
            return;
        }
        if shard.effects.is_empty() && !log.has_left() && !log.has_to_seal() {
            return;
        }
        let second = shard
            .config
            .aof_timestamp_enabled
            .then_some(shard.now / 1000);
        let begun = ticks();
        self.durable.watch.begin(self.clock.steady_ms());
        let delay_us = self.observatory.snapshots.log.write_delay_us.load(Relaxed);
        if delay_us > 0 {
            std::thread::sleep(Duration::from_micros(delay_us));
        }
        let bytes = shard.effects.recorded();
        let length = bytes.len();
        let written = log.append(bytes, second);
        let is_well = written.is_ok();
        match written {
            Ok(()) => {
                shard.effects.clear();
                if log.is_stuck() {
                    log.retry_at(0);
                    self.observatory.snapshots.log.write_error.store(0, Relaxed);
                    log::warn!("AOF write error looks solved, Redis can write again.");
                }
            }
            Err(error) => self.append_failed(shard, &error),
        }
        let counters = self.observatory.core(shard.index);
        counters.log_buffer.set(shard.effects.len() as u64);
        if let Some(log) = &shard.log {
            counters.log_bytes.set(log.total_bytes());
        }
        let ns = self.observatory.scale.ns(ticks().wrapping_sub(begun));
        self.counters().log_ns.add(ns);
        let threshold = self.config.latency_monitor_threshold_ms;
        if threshold > 0 {
            self.observatory.latency.record(
                "aof-write",
                self.clock.unix_ms(),
                ns / 1_000_000,
                threshold,
            );
        }
        if self
            .durable
            .watch
            .is_slow(self.clock.steady_ms(), ns, length)
            && is_well
        {
            self.defer_log(shard, Some(ns));
        }
    }

    /// Notes that a shard's log could not be written: the write is repeated a little later.
    #[cold]
    pub(in crate::engine) fn append_failed(&mut self, shard: &mut Shard, error: &std::io::Error) {
        if let Some(log) = &mut shard.log {
            let (stuck, has_file) = (log.is_stuck(), log.has_file());
            log.retry_at(self.clock.steady_ms() + RETRY_MS);
            self.write_failed(error, stuck, has_file);
        }
    }

    fn write_failed(&mut self, error: &std::io::Error, again: bool, has_file: bool) {
        if !has_file {
            return; // the start has logged it, and no acknowledged write would have to be in the file
        }
        if !again {
            log::warn!("Error writing to the AOF file: {error}");
        }
        if self.durable.always {
            log::error!(
                "Can't recover from AOF write error when the AOF fsync policy is 'always'. Exiting..."
            );
            std::process::exit(1);
        }
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        let status = &self.observatory.snapshots.log;
        status.write_error.store(errno, Relaxed);
    }

    /// Makes this turn's replies depend on what is in the shard's log.
    #[inline]
    fn depend_on(&mut self, shard: &mut Shard) {
        if let Some(log) = &shard.log
            && (self.durable.always | log.is_slow())
        {
            self.depend_on_log(shard);
        }
    }

    #[inline(never)]
    fn depend_on_log(&mut self, shard: &mut Shard) {
        let Some(log) = &mut shard.log else {
            return;
        };
        let positions = match shard.index == self.index {
            true => {
                self.durable.own.clear();
                &mut self.durable.own
            }
            false => &mut self.durable.positions,
        };
        let before = positions.len();
        if self.durable.always {
            log.unsynced(positions);
        } else {
            log.unwritten(positions);
        }
        if log.is_slow() && positions.len() > before {
            self.begin_holding();
        }
    }

    // Answers that wait.

    /// Hands in the outcome of a transaction's part, as soon as clients may see it.
    pub(in crate::engine) fn hand_in(&mut self, transaction: Arc<Transaction>, outcome: Outcome) {
        if self.durable.gating && matches!(outcome, Outcome::Reply(..)) {
            self.durable.arrivals.push((transaction, outcome));
        } else {
            self.arrive(&transaction, outcome);
        }
    }

    fn arrive(&mut self, transaction: &Transaction, outcome: Outcome) {
        if let (Work::Keys(requests), Outcome::Reply(..)) = (&transaction.work, &outcome) {
            self.part_has_run(requests.parts());
        }
        if transaction.arrive(self.index, outcome) && transaction.home != self.index {
            let home = self.links.core(transaction.home);
            home.mail(CoreMessage::Complete);
            self.wake(transaction.home);
        }
    }

    /// Sends an answer to a client of another core at the end of the turn, when the data it depends on is written.
    pub(in crate::engine) fn mail_later(&mut self, to: usize, message: CoreMessage) {
        self.durable.mails.push((to, message));
    }

    /// Sends such answers now, unless they have to wait for the disk: a blocked client must read its element before the
    /// messages that tell of the change.
    pub(in crate::engine) fn send_settled_mails(&mut self) {
        if !self.durable.gating && !self.durable.mails.is_empty() {
            self.settle_own();
            if !self.durable.gating {
                self.send_mails();
            }
        }
    }

    /// Whether anything waits to be sent or put behind a gate.
    #[inline]
    pub(in crate::engine) fn has_held_back(&self) -> bool {
        self.durable.gating || !self.durable.mails.is_empty() || !self.durable.released.is_empty()
    }

    /// At the end of a turn: sends its replies, or puts them behind a gate until the data they depend on is written.
    pub(in crate::engine) fn hold_back(&mut self) {
        if !self.durable.gating {
            self.send_mails();
            self.release();
            return;
        }
        if self.durable.ungated {
            self.gate_connections();
        }
        let gates = &self.durable.gates;
        if !gates.is_empty()
            && (self.durable.slow || gates.rests().any(|rest| rest.positions.is_empty()))
        {
            self.open_gates();
        }
        let Durable { positions, own, .. } = &mut self.durable;
        own.retain(|position| !position.is_reached());
        positions.extend(own.iter().cloned());
        let mut positions = std::mem::take(&mut self.durable.positions);
        positions.retain(|position| !position.is_reached());
        if self.shards == 1 && self.durable.inline_sync.is_on() && self.durable.gates.is_empty() {
            self.sync_here(&mut positions);
        }
        let notes_reads = self.gates.notes_reads;
        let shard = self.shard.as_deref().or(self.blocked.held_shard());
        self.connections.for_each_dirty(|connection| {
            let blocks = connection.output.close();
            let is_unaffected = notes_reads && take_unaffected(connection, shard);
            // Output of a connection that has a closed gate waits for that gate, even if this turn's does not depend on the
            // disk.
            if (positions.is_empty() || is_unaffected) && connection.gates == 0 {
                connection.output.clear_to(blocks);
            }
        });
        if positions.is_empty() {
            self.send_mails();
            for (transaction, outcome) in std::mem::take(&mut self.durable.arrivals) {
                self.arrive(&transaction, outcome);
            }
            self.release();
            self.start_syncs();
            if self.durable.slow {
                self.await_writes();
            }
            return;
        }
        let mut outputs = Vec::with_capacity(self.connections.dirty());
        self.connections.for_each_dirty(|connection| {
            if !connection.output.has_uncleared() {
                return;
            }
            let blocks = connection.output.close();
            if connection.gates > 0 && blocks == connection.gated_to {
                return; // all of its output is behind a gate
            }
            if !connection.held.has(Waits::DISK) {
                connection.held.add(Waits::DISK);
                connection.held_to = blocks;
            }
            connection.gates += 1;
            connection.gated_to = blocks;
            outputs.push((connection.place, blocks));
        });
        let is_unaffected =
            |parts: &mut Vec<Box<Part>>| notes_reads && are_unaffected(parts, shard, self.table);
        let rest = Behind {
            positions,
            replies: self.exchange.take_replies(|parts| !is_unaffected(parts)),
            arrivals: std::mem::take(&mut self.durable.arrivals),
            mails: std::mem::take(&mut self.durable.mails),
            waiting: Vec::new(),
            followed: None,
        };
        let holds = !outputs.is_empty()
            || !rest.replies.is_empty()
            || !rest.arrivals.is_empty()
            || !rest.mails.is_empty();
        if holds {
            self.durable.gates.push(Gate { outputs, rest });
        }
        self.start_syncs();
        if self.durable.slow {
            self.await_writes();
        }
        self.release();
    }

    /// Syncs the log on this core, since the disk is quick.
    fn sync_here(&mut self, positions: &mut Vec<LogPosition>) {
        let [position] = &positions[..] else {
            return; // a file that was replaced is not synced either, perhaps with much data
        };
        if position.need != Need::Synced || position.file.written_of(position.to) < position.to {
            return;
        }
        let began = ticks();
        if let Err(error) = position.file.sync_now(position.to) {
            self.sync_failed(error.raw_os_error().unwrap_or(libc::EIO));
        }
        let ns = self.observatory.scale.ns(ticks().wrapping_sub(began));
        self.durable.inline_sync.note(ns);
        positions.retain(|position| !position.is_reached());
    }

    /// Sends the replies to other cores that gates have released.
    fn release(&mut self) {
        for (to, parts) in self.durable.released.drain(..) {
            self.exchange.reply(to, parts);
        }
    }

    fn send_mails(&mut self) {
        if !self.durable.mails.is_empty() {
            for (to, message) in std::mem::take(&mut self.durable.mails) {
                self.links.core(to).mail(message);
                self.wake(to);
            }
        }
    }

    /// Opens the gates whose log positions are reached and sends what they held. A gate that holds output of the connection
    /// whose script is running waits until the script has ended.
    pub(in crate::engine) fn open_gates(&mut self) {
        let connections = &self.connections;
        let runs_script = self.scripting.runs();
        let is_in_hand = |one: &(Place, u64)| connections.get(one.0.index as usize).is_none();
        let Opened { outputs, rests } = self.durable.gates.open(|gate| {
            gate.rest
                .positions
                .retain(|position| !position.is_reached());
            gate.rest.positions.is_empty() && !(runs_script && gate.outputs.iter().any(is_in_hand))
        });
        for (place, may_leave) in outputs {
            self.pass_gate(place, may_leave);
        }
        for rest in rests {
            self.durable.released.extend(rest.replies);
            for (transaction, outcome) in rest.arrivals {
                self.arrive(&transaction, outcome);
            }
            for (to, message) in rest.mails {
                self.links.core(to).mail(message);
                self.wake(to);
            }
            if let Some((stream, offset)) = rest.followed {
                self.feed_is_synced(stream, offset);
            }
            for place in rest.waiting {
                self.log_is_synced(place);
            }
        }
    }

    /// A gate that held output of this connection has opened. Its output up to block `may_leave` is sent now.
    fn pass_gate(&mut self, place: Place, may_leave: Option<u64>) {
        let Some(mut connection) = self.take_connection(place) else {
            return;
        };
        connection.gates -= 1;
        if let Some(blocks) = may_leave {
            connection.output.clear_to(blocks);
            if blocks >= connection.held_to {
                connection.held.remove(Waits::DISK);
            }
            self.resume(&mut connection);
        }
        self.put_back(connection);
    }

    /// Makes a client wait until all that the logs of `held` (all shards) contain is on disk.
    pub(in crate::engine) fn await_sync(&mut self, place: Place, held: &mut Held) {
        self.settle_all(held);
        let mut positions = Vec::new();
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
        }
        let waiting = vec![place];
        self.durable.await_positions(Behind {
            positions,
            waiting,
            ..Behind::default()
        });
        self.open_gates();
        self.start_syncs();
    }

    /// Reports the applied part of the primary's stream as synced when the logs of `held` (all shards) are on disk.
    pub(in crate::engine) fn await_feed_sync(&mut self, held: &mut Held) {
        let Some(progress) = self.feed_progress() else {
            return;
        };
        self.settle_all(held);
        let mut positions = Vec::new();
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
        }
        self.durable.await_positions(Behind {
            positions,
            followed: Some(progress),
            ..Behind::default()
        });
        self.open_gates();
        self.start_syncs();
    }

    // Syncing.

    /// Starts the syncs that gates wait for, one for each file.
    pub(in crate::engine) fn start_syncs(&mut self) {
        if self.durable.gates.is_empty() {
            return;
        }
        let mut wanted: Vec<LogPosition> = Vec::new();
        let positions = self.durable.gates.rests().flat_map(|rest| &rest.positions);
        for position in positions.filter(|position| position.need == Need::Synced) {
            let same = |other: &&mut LogPosition| Arc::ptr_eq(&other.file, &position.file);
            match wanted.iter_mut().find(same) {
                Some(other) => other.to = other.to.max(position.to),
                None => wanted.push(position.clone()),
            }
        }
        for position in wanted {
            self.start_sync(position);
        }
    }

    /// Starts to sync what is written of a file, unless a sync of it is running.
    fn start_sync(&mut self, mut position: LogPosition) {
        position.to = position.file.written_of(position.to);
        let syncs = &mut self.durable.syncs;
        let same = |sync: &Sync| Arc::ptr_eq(&sync.file, &position.file);
        if position.is_synced() {
            return;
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
        let began = ticks();
        syncs[number] = Some(Sync { file, to, began });
        let status = &self.observatory.snapshots.log;
        status.pending_syncs.fetch_add(1, Relaxed);
        self.ring.sync(fd, number as u64);
    }

    /// A sync has ended.
    pub(in crate::engine) fn on_synced(&mut self, completion: &Completion) {
        let syncs = &mut self.durable.syncs;
        let Some(sync) = syncs
            .get_mut(completion.token as usize)
            .and_then(Option::take)
        else {
            return;
        };
        let status = &self.observatory.snapshots.log;
        status.pending_syncs.fetch_sub(1, Relaxed);
        match -completion.result {
            error if error > 0 => self.sync_failed(error),
            _ => sync.file.on_synced(sync.to),
        }
        if self.durable.always {
            let ns = self.observatory.scale.ns(ticks().wrapping_sub(sync.began));
            self.durable.inline_sync.note(ns);
        }
        self.open_gates();
        if !self.durable.always {
            self.start_syncs(); // under `always` the end of the turn does it, together with what the turn adds
        }
    }

    #[cold]
    fn sync_failed(&mut self, errno: i32) {
        let error = std::io::Error::from_raw_os_error(errno);
        if self.durable.always {
            log::error!(
                "Can't persist AOF for fsync error when the AOF fsync policy is 'always': {error}. Exiting..."
            );
            std::process::exit(1);
        }
        log::warn!("Fail to fsync the AOF file: {error}");
        let status = &self.observatory.snapshots.log;
        status.sync_error.store(errno, Relaxed);
    }

    /// Regular work for the logs. Unless `appendfsync` is `always`, the first core also ends an epoch each second.
    pub(in crate::engine) fn logs_tick(&mut self) {
        if !self.durable.asks_for_logs.is_empty() {
            self.look_at_logs();
        }
        if self.durable.slow || !self.durable.gates.is_empty() {
            self.gates_tick();
        }
        if !self.durable.epoch.is_empty() {
            self.sync_epoch();
        }
        let status = &self.observatory.snapshots.log;
        if self.index != 0
            || self.durable.always
            || self.gates.loading
            || self.clock.steady_ms() < self.durable.next_epoch
            || !status.on.load(Relaxed)
        {
            return;
        }
        let saves = &self.observatory.snapshots.saves;
        let spared = self.config.no_appendfsync_on_rewrite && saves.under_way().is_some();
        self.durable.next_epoch = self.clock.steady_ms()
            + match self.config.appendfsync {
                AppendFsync::No => EPOCH_UNPROMISED_MS,
                _ => EPOCH_MS,
            };
        if spared {
            return;
        }
        if !self.durable.epoch.is_empty() || self.durable.syncs.iter().any(Option::is_some) {
            // An epoch begins when the one before it is on disk: recovery relies on that.
            status.delayed_syncs.fetch_add(1, Relaxed);
            log::warn!(
                "Asynchronous AOF fsync is taking too long (disk is busy?). Writing the AOF buffer without waiting for \
                 fsync to complete, this may slow down Redis."
            );
            return;
        }
        if self.durable.epoch_bytes != Some(self.log_bytes()) {
            self.begin_all_shards_task(|core, held| core.end_epoch(held));
        }
    }

    /// Syncs what is still missing of the last epoch, as it gets written.
    #[cold]
    fn sync_epoch(&mut self) {
        let mut epoch = std::mem::take(&mut self.durable.epoch);
        epoch.retain(|position| !position.is_synced());
        for position in &epoch {
            self.start_sync(position.clone());
        }
        if epoch.is_empty() && self.durable.relaxing && self.durable.epoch_is_cut {
            self.durable.relaxing = false;
            self.promise_less();
        }
        self.durable.epoch = epoch;
    }

    /// Notes in the manifest that recovery after a power loss may go back to an epoch. The writes that were acknowledged under
    /// `always` are in an epoch that is on disk.
    #[cold]
    fn promise_less(&self) {
        self.note_promise(Durability::Relaxed, Vec::new());
    }

    /// Notes in the manifest what recovery may rely on, once the logs are synced up to `positions`.
    fn note_promise(&self, promise: Durability, positions: Vec<LogPosition>) {
        let always = promise == Durability::Always;
        let failed = move |error: std::io::Error| {
            let what = if always { "always" } else { "not always" };
            log::warn!("Can't note in the manifest that appendfsync is {what}: {error}");
        };
        let status = self.observatory.snapshots.clone();
        let thread = std::thread::Builder::new().name("sync".to_owned());
        let started = thread.spawn(move || {
            let synced = positions.iter().try_for_each(|position| {
                if !position.wait_until_written() {
                    return Err(std::io::Error::other("they could not be written"));
                }
                position.file.sync_now(position.to)
            });
            let noted = synced.and_then(|()| match &mut *status.log.lock_set() {
                // The setting may have changed again during the sync.
                Some(set) if status.log.always.load(Relaxed) == always => {
                    set.set_durability(promise)
                }
                _ => Ok(()),
            });
            noted.unwrap_or_else(failed);
        });
        if let Err(error) = started {
            failed(error);
        }
    }

    /// Whether the last epoch contains all that is in the logs. The primary's stream may have moved on without writing
    /// anything, or its commands may have been counted as applied only after the epoch.
    pub(in crate::engine) fn logs_are_covered(&self) -> bool {
        let log = &self.observatory.snapshots.log;
        log.on.load(Relaxed)
            && log.complete.load(Relaxed)
            && self.durable.epoch_bytes == Some(self.log_bytes())
    }

    /// Bytes of all logs.
    pub(in crate::engine) fn log_bytes(&self) -> u64 {
        (0..self.shards)
            .map(|core| self.observatory.core(core).log_bytes.get())
            .sum()
    }

    /// Ends the epoch: what the logs of `held` (all shards) contain now is one consistent point, and gets synced.
    fn end_epoch(&mut self, held: &mut Held) {
        self.defer_all(held);
        self.settle_all(held);
        let mut positions = Vec::new();
        let mut old_files = false;
        for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
            log.unsynced(&mut positions);
            old_files |= log.has_unsynced_dependencies();
        }
        // A new file has its first epoch after the file before it is on disk.
        if !old_files {
            let number = self.observatory.snapshots.log.number();
            for shard in held.iter_mut() {
                if let Some(log) = &mut shard.log {
                    log.seal_next();
                    shard.effects.annotate(EPOCH_MARK, number);
                }
            }
            self.settle_all(held);
            positions.clear();
            for log in held.iter_mut().filter_map(|shard| shard.log.as_mut()) {
                log.unsynced(&mut positions);
            }
        }
        self.durable.epoch_bytes = (!old_files).then(|| self.log_bytes());
        self.durable.epoch_is_cut = !old_files;
        if let Some(progress) = self.feed_progress() {
            self.durable.await_positions(Behind {
                positions: positions.clone(),
                followed: Some(progress),
                ..Behind::default()
            });
        }
        self.durable.epoch = positions;
        self.sync_epoch();
    }

    /// Applies a change of `appendfsync`.
    pub(in crate::engine) fn configure_logs(&mut self) {
        let always = self.config.appendonly && self.config.appendfsync == AppendFsync::Always;
        if always == self.durable.always {
            return;
        }
        self.durable.always = always;
        if self.index == 0 {
            self.durable.relaxing = !always && self.observatory.snapshots.log.on.load(Relaxed);
            self.durable.epoch_is_cut = false;
            self.durable.epoch_bytes = None;
        }
        // Replies that wait for the disk now keep waiting. When none is left, replies are sent at once again.
        self.durable.slow |= !always;
        self.gates.notes_reads = !always;
        if always && self.index == 0 && self.observatory.snapshots.log.on.load(Relaxed) {
            self.begin_all_shards_task(|core, held| core.promise_always(held));
        }
        if self.durable.slow {
            return; // replies wait behind gates already
        }
        self.durable.gating = true;
        for connection in self.connections.iter_mut() {
            connection.output.begin_gate();
        }
    }

    /// Begins `appendfsync always` with all shards held: from now on nothing is answered before it is on disk. The manifest
    /// says so as soon as everything written earlier is on disk too.
    fn promise_always(&mut self, held: &mut Held) {
        for shard in held.iter_mut() {
            if let Some(log) = &mut shard.log {
                log.seal_next(); // recovery ignores what is not sealed, and this covers the earlier writes
            }
            self.write_down(shard);
        }
        self.settle_all(held);
        let positions: Vec<LogPosition> = held
            .iter()
            .filter_map(|shard| Some(shard.log.as_ref()?.position()))
            .collect();
        self.note_promise(Durability::Always, positions);
    }

    /// Writes and syncs all that a shard has recorded, and waits for it.
    fn sync_log(&mut self, shard: &mut Shard) {
        self.write_down(shard);
        self.depend_on(shard);
        if let Some(log) = &shard.log
            && log.is_deferred()
        {
            log.drain();
            self.write_down(shard); // appends what the thread could not write
        }
        if let Some(log) = &shard.log {
            let position = log.position();
            if let Err(error) = position.file.sync_now(position.to) {
                log::warn!("Fail to fsync the AOF file: {error}");
                let errno = error.raw_os_error().unwrap_or(libc::EIO);
                let status = &self.observatory.snapshots.log;
                status.sync_error.store(errno, Relaxed);
            }
        }
    }

    /// Discards a transaction that has run only in part when the server stops: a script that was over its time limit. Its
    /// changes are neither logged nor sent to replicas, blocked clients do not get what it has pushed, and the connection that
    /// asked for it is closed without a reply. The cores that own these shards may have ended already, so the logs are synced
    /// here.
    #[cold]
    pub(in crate::engine) fn forsake_step(&mut self, held: &mut Held, asker: RawFd) {
        sys::shutdown_socket(asker);
        self.settle_all(held);
        for shard in held.iter_mut() {
            shard.effects.forsake_unit();
            shard.blocked = Blocked::default();
            shard.news.take();
            self.sync_log(shard);
        }
    }

    /// Syncs everything before the server ends and the last replies are sent.
    pub(in crate::engine) fn sync_at_end(&mut self) {
        self.read_clock();
        let mut shards = self.end_reload();
        if self.shard.is_none() {
            self.shard = self.link().berth.take();
        }
        shards.extend(self.shard.take());
        for shard in &mut shards {
            self.sync_log(shard);
        }
        for shard in shards {
            match shard.index == self.index {
                true => self.shard = Some(shard),
                false => std::mem::forget(shard), // the process ends, so the time to free it would be wasted
            }
        }
        for position in self.durable.gates.rests().flat_map(|rest| &rest.positions) {
            position.wait_until_written();
            if let Err(error) = position.file.sync_now(position.to) {
                log::warn!("Fail to fsync the AOF file: {error}");
            }
        }
        self.open_gates();
    }
}
