//! Applies the stream of a primary. A pseudo connection on the first core runs it: its requests are parsed, routed by slot and
//! kept in order like those of any client, and each transaction runs as one step over all its shards.
//!
//! Its replies are dropped; an error marks the replica as diverged. When everything up to some offset has been executed and no
//! transaction is open there, the bytes up to that offset are *applied*: they are sent to the control core, which appends them
//! to its own stream, and they are acknowledged. So a replica never reports an offset within a transaction.
//!
//! If the stream comes over parallel flows, several cores have such a connection. The control core gives each of them its
//! pieces (`replication/weave.rs`), keeps their bytes and knows how far the whole stream is applied; the cores only report what
//! they have executed. Pieces that a core has received are executed even if the link breaks, since other cores may have
//! executed what follows them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use crate::command::client::Client;
use crate::command::spec::Flags;
use crate::command::table::Registered;
use crate::command::transactions;
use crate::config::PropagationErrors;
use crate::mesh::Place;
use crate::mesh::control_message::ControlMessage;
use crate::mesh::primary::{FeedMessage, PrimaryLink};
use crate::net::Connection;
use crate::persistence::Trouble;
use crate::persistence::snapshot::StreamPlace;
use crate::replication::{Piece, Replid};
use crate::resp::ErrorReply;
use crate::resp::request::Args;

use crate::engine::core::{Core, Held};
use crate::engine::transaction::pending::AllShardsTask;

/// How often it is logged that the stream is applied although the disk accepts no data.
const TROUBLE_LOGGED_EVERY_MS: i64 = 10_000;

/// The stream being applied.
pub(in crate::engine) struct Feed {
    link: Arc<PrimaryLink>,
    place: Place,
    /// The replication ID of the stream's history.
    history: Replid,
    /// The offset before its first byte.
    start: u64,
    /// Received bytes that have not been given to the connection.
    queue: VecDeque<Vec<u8>>,
    /// Bytes given to the connection so far.
    given: u64,
    /// Position of the first byte of the input that is being executed.
    base: u64,
    /// Position of the open MULTI, if any.
    multi_from: Option<u64>,
    /// Bytes applied so far.
    applied: u64,
    /// The last count reported to the thread that receives the stream.
    taken: u64,
    /// Received bytes that have not been reported as applied yet. `kept_from` says how much of the first chunk has.
    kept: VecDeque<Vec<u8>>,
    kept_from: usize,
    /// The stream ends as soon as nothing of it is being executed.
    ending: bool,
    /// CLIENT KILL has closed the link: received commands that have not begun are dropped, as Redis never reads them.
    cut: bool,
    /// The stream contains data that no primary sends.
    broken: bool,
    /// A script that runs too long, or a pause, has stopped it.
    stalled: bool,
    /// Tasks to run between two commands of the stream, with all shards held. No further command begins before they have run.
    tasks: Vec<AllShardsTask>,
    /// These tasks have been started.
    cutting: bool,
    /// When it was last logged that the disk accepts no data, Unix milliseconds.
    trouble_logged_ms: i64,
    /// Pieces that have not been given to the connection; `None` if this core alone applies the stream.
    pieces: Option<VecDeque<Piece>>,
    /// The control core was asked to let the stream rest.
    rest_wanted: bool,
}

impl Feed {
    /// Whether no further command of the stream may begin.
    fn holds(&self, connection: &Connection) -> bool {
        let waits = !self.tasks.is_empty() && self.pieces.is_none();
        self.cutting || waits && connection.client.multi.is_none()
    }

    /// Whether the stream is ending, but everything that this core has received is still executed.
    fn runs_out(&self) -> bool {
        self.ending && self.pieces.is_some()
    }

    /// Whether CLIENT PAUSE stops the stream here. If several cores apply it, the control core sends no pieces during a pause,
    /// and those sent before are executed, since all cores together must reach one offset.
    fn pauses(&self, connection: &Connection) -> bool {
        self.pieces.is_none() && connection.client.multi.is_none()
    }

    /// The offset up to which the stream is applied.
    fn offset(&self) -> u64 {
        match self.pieces {
            Some(_) => self.link.applied.load(Relaxed),
            None => self.start + self.applied,
        }
    }

    /// Notes how many bytes were executed and how many were consumed. True if either has changed, and has to be reported to the
    /// control core.
    fn note(&mut self, executed: u64, taken: u64) -> bool {
        let is_new = executed > self.applied || taken > self.taken;
        (self.applied, self.taken) = (executed.max(self.applied), taken.max(self.taken));
        is_new
    }

    /// Takes the kept bytes up to `applied`.
    fn take_applied(&mut self, applied: u64) -> Vec<Vec<u8>> {
        let mut count = (applied - self.applied) as usize;
        self.applied = applied;
        let mut taken = Vec::new();
        while count > 0 {
            let Some(first) = self.kept.front_mut() else {
                break;
            };
            let left = first.len() - self.kept_from;
            if count < left {
                taken.push(first[self.kept_from..self.kept_from + count].to_vec());
                self.kept_from += count;
                break;
            }
            count -= left;
            let mut whole = std::mem::take(first);
            whole.drain(..std::mem::take(&mut self.kept_from));
            taken.push(whole);
            self.kept.pop_front();
        }
        taken
    }
}

/// Length of a request as primaries write it.
fn wire_bytes(args: &Args<'_>) -> u64 {
    let digits = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + 1;
    let mut bytes = 3 + digits(args.len());
    for arg in args.iter_from(0) {
        bytes += 5 + digits(arg.len()) + arg.len();
    }
    bytes as u64
}

/// The stream of a primary, as the core that applies it knows it.
#[derive(Default)]
pub(in crate::engine) struct Following {
    /// The stream that is being applied, on the first core of a replica.
    feed: Option<Box<Feed>>,
    /// A stream has ended here, and the control core has not told its last offset yet.
    ends: bool,
    /// Tasks that wait for that offset.
    left: Vec<AllShardsTask>,
    /// That offset, while these tasks run.
    ended_at: Option<StreamPlace>,
    /// The commands that run on this core's shard now are the stream's.
    replays: bool,
}

impl Following {
    /// Whether a stream is applied here.
    pub(in crate::engine) fn is_on(&self) -> bool {
        self.feed.is_some()
    }

    /// Whether the commands that run on this core's shard now are the stream's.
    pub(in crate::engine) fn replays(&self) -> bool {
        self.replays
    }
}

impl Core {
    /// Handles a message about the stream.
    pub(in crate::engine) fn on_feed(&mut self, message: FeedMessage) {
        match message {
            FeedMessage::Begin {
                link,
                client,
                addresses,
                db,
                history,
                offset,
                in_pieces,
            } => {
                self.begin_feed(link, client, addresses, db, (history, offset));
                if let Some(feed) = &mut self.following.feed {
                    feed.pieces = in_pieces.then(VecDeque::new);
                }
            }
            FeedMessage::Pieces(link, pieces) => {
                if let Some(feed) = &mut self.following.feed
                    && feed.link.generation == link
                    && let Some(waiting) = &mut feed.pieces
                {
                    waiting.extend(pieces);
                    self.run_feed();
                }
            }
            FeedMessage::Ended(place) => self.do_what_is_left(place),
            FeedMessage::Rests(link, db) => {
                let place = self
                    .following
                    .feed
                    .as_ref()
                    .map(|feed| feed.place.index as usize);
                if let Some(feed) = &self.following.feed
                    && feed.link.generation == link
                    && !feed.ending
                    && let Some(connection) =
                        place.and_then(|place| self.connections.get_mut(place))
                {
                    connection.client.db = db;
                    self.cut_between();
                }
            }
            FeedMessage::Bytes(link, bytes) => {
                if let Some(feed) = &mut self.following.feed
                    && feed.link.generation == link
                    && !feed.ending
                    && !feed.cut
                {
                    feed.queue.push_back(bytes);
                    self.run_feed();
                }
            }
            FeedMessage::End(link) => {
                if let Some(feed) = &mut self.following.feed
                    && feed.link.generation == link
                {
                    feed.ending = true;
                    if feed.runs_out() {
                        self.go_on_with_feed();
                    }
                } else {
                    self.tell_feed_ended(link, 0, 0, false);
                }
            }
        }
    }

    fn tell_feed_ended(&mut self, link: u64, executed: u64, db: u32, broken: bool) {
        let message = ControlMessage::FeedEnded {
            link,
            core: self.index as u16,
            executed,
            db,
            broken,
        };
        self.links.tell_control(message);
    }

    fn begin_feed(
        &mut self,
        link: Arc<PrimaryLink>,
        id: u64,
        (peer, local): (String, String),
        db: u32,
        (history, offset): (Replid, u64),
    ) {
        self.do_what_is_left(None);
        let place = self.connections.new_place();
        let mut client = Client::new(
            id,
            peer,
            local,
            false,
            -1,
            self.clock.steady_ms(),
            &self.users,
        );
        client.become_primary();
        client.db = db;
        let mut connection = Box::new(Connection::new(place, -1, client));
        // It has no socket. Marking it as receiving and dirty keeps the ring from reading or sending.
        connection.receiving = true;
        connection.dirty = true;
        self.counters().connected.add(1);
        self.link().connections.fetch_add(1, Relaxed);
        self.connections.put(connection);
        link.note_taken(0, 0);
        self.following.feed = Some(Box::new(Feed {
            link,
            place,
            history,
            start: offset,
            queue: VecDeque::new(),
            given: 0,
            base: 0,
            multi_from: None,
            applied: 0,
            taken: 0,
            kept: VecDeque::new(),
            kept_from: 0,
            ending: false,
            cut: false,
            broken: false,
            stalled: false,
            tasks: Vec::new(),
            cutting: false,
            trouble_logged_ms: 0,
            pieces: None,
            rest_wanted: false,
        }));
    }

    /// Gives received data to the connection, which executes it if it can.
    fn run_feed(&mut self) {
        let Some(feed) = &self.following.feed else {
            return;
        };
        let Some(mut connection) = self.take_connection(feed.place) else {
            return; // a caller further up is serving it
        };
        while let Some(feed) = &mut self.following.feed
            && let Some(bytes) = feed.queue.pop_front()
        {
            self.give_to_feed(&mut connection, &bytes);
            if let Some(feed) = &mut self.following.feed {
                feed.kept.push_back(bytes);
            }
        }
        self.run_pieces(&mut connection);
        self.put_back(connection);
    }

    /// Executes the next bytes of the stream if that is possible now, or else keeps them.
    fn give_to_feed(&mut self, connection: &mut Connection, bytes: &[u8]) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        feed.base = feed.given;
        feed.given += bytes.len() as u64;
        let free = !connection.state.is_waiting()
            && !connection.held.is_any()
            && !connection.ready
            && connection.pending_input() == 0
            && self.shard.is_some()
            && !self.pushing.is_choked()
            && !self.gates.busy
            && self.gates.trouble != Some(Trouble::Behind)
            && !self.gates.snapshot_memory_full
            && (!self.pauses.is_on() || !feed.pauses(connection))
            && connection.state.is_open()
            && !feed.holds(connection);
        if free {
            connection.client.active_ms = self.clock.steady_ms();
            self.replay_here(true);
            self.on_bytes(connection, bytes);
            self.replay_here(false);
            connection.output.clear();
        } else if connection.state.is_open() {
            connection.keep_input(bytes);
            if connection.pending_input() >= connection.needs {
                self.make_ready(connection);
            }
        }
    }

    /// Gives the received pieces to the connection. A piece that names a database waits until all pieces before it are
    /// executed.
    fn run_pieces(&mut self, connection: &mut Connection) {
        while let Some(feed) = &mut self.following.feed
            && let Some(pieces) = &mut feed.pieces
            && let Some(first) = pieces.front()
        {
            let is_idle = !connection.has_work()
                && connection.batch.is_none()
                && connection.pending_input() == 0;
            if first.db.is_some() && !is_idle {
                return;
            }
            let Some(piece) = pieces.pop_front() else {
                return;
            };
            connection.client.db = piece.db.unwrap_or(connection.client.db);
            feed.start = piece.at.saturating_sub(feed.given);
            self.give_to_feed(connection, piece.bytes());
        }
    }

    /// Resumes the stream after it was stopped.
    fn go_on_with_feed(&mut self) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        feed.stalled = false;
        let place = feed.place;
        if let Some(mut connection) = self.take_connection(place) {
            self.make_ready(&mut connection);
            self.keep(connection);
        }
        self.run_feed();
    }

    /// Continues with the input that was kept.
    pub(in crate::engine) fn run_feed_input(&mut self, connection: &mut Connection) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        // A transaction that has begun runs to its end: tasks that wait for a rest in the stream wait for that.
        let paused = self.pauses.is_on() && feed.pauses(connection);
        // The disk falls behind, so the stream has to wait too.
        let behind = self.gates.trouble == Some(Trouble::Behind) || self.gates.snapshot_memory_full;
        let busy = self.gates.busy || paused || behind;
        if busy || feed.holds(connection) {
            feed.stalled = true; // resumed when the script, the pause or the task has ended, or the disk has caught up
            return;
        }
        feed.base = feed.given - connection.pending_input() as u64;
        if connection.pending_input() > 0 {
            self.replay_here(true);
            self.run_kept_input(connection);
            self.replay_here(false);
            connection.output.clear();
        }
        self.run_pieces(connection);
    }

    fn replay_here(&mut self, on: bool) {
        if let Some(shard) = &mut self.shard {
            shard.replaying = on;
        }
        self.following.replays = on;
    }

    /// Marks the shards as replaying the stream: expiry is left to the primary.
    pub(in crate::engine) fn replay_held(held: &mut Held, on: bool) {
        for shard in held {
            shard.replaying = on;
        }
    }

    /// Regular work: resumes the stream after a script that ran too long, or a pause.
    pub(in crate::engine) fn feed_tick(&mut self) {
        let in_pieces = self
            .following
            .feed
            .as_ref()
            .is_some_and(|feed| feed.pieces.is_some());
        let behind = self.gates.trouble == Some(Trouble::Behind) || self.gates.snapshot_memory_full;
        let busy = self.gates.busy || self.pauses.is_on() && !in_pieces || behind;
        if self.index == 0
            && (self.durable.is_always() || self.logs_are_covered())
            && let Some(feed) = &self.following.feed
            && feed.link.synced.load(Relaxed) < feed.offset()
        {
            self.begin_all_shards_task(|core, held| core.await_feed_sync(held));
        }
        if let Some(feed) = &mut self.following.feed
            && feed.stalled
            && !busy
            && (feed.tasks.is_empty() || feed.pieces.is_some())
            && !feed.cutting
        {
            self.go_on_with_feed();
        }
    }

    /// Handles a command of the stream that concerns the connection itself, after everything before it was executed. `end` is
    /// the position after the command in the input being executed. True if nothing else has to run.
    pub(in crate::engine) fn feed_command(
        &mut self,
        command: &'static Registered,
        args: &Args<'_>,
        end: u64,
    ) -> bool {
        let Some(feed) = &mut self.following.feed else {
            return false;
        };
        let from = (feed.base + end).saturating_sub(wire_bytes(args));
        match command.spec.name {
            "MULTI" => feed.multi_from = Some(from),
            "REPLCONF" => {
                if args
                    .opt(1)
                    .is_some_and(|word| word.eq_ignore_ascii_case(b"getack"))
                {
                    let offset = feed.start + from;
                    feed.link.acknowledge(offset, &self.observatory.replication);
                }
                return true;
            }
            _ => {}
        }
        false
    }

    /// Admits a command of the stream, which passes all gates. True if the command was queued.
    #[cold]
    pub(in crate::engine) fn gate_feed(
        &mut self,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        let trouble = self.gates.trouble.filter(|&of| of != Trouble::Behind);
        if trouble.is_some() && command.spec.flags.has(Flags::WRITE) {
            self.write_in_trouble();
        }
        let Some(multi) = &mut connection.client.multi else {
            if self.monitoring.is_on() && self.shard.is_some() {
                self.feed_monitors(&connection.client, command, args);
            }
            return false;
        };
        if command.spec.flags.has(Flags::IMMEDIATE) || transactions::is_exec(command) {
            return false;
        }
        crate::engine::request::admit::queue(multi, command, args);
        true
    }

    /// The stream writes while the disk accepts no data.
    #[cold]
    fn write_in_trouble(&mut self) {
        assert!(
            self.config.replica_ignore_disk_write_errors,
            "Replica was unable to write command to disk."
        );
        if let Some(feed) = &mut self.following.feed
            && self.clock.steady_ms() > feed.trouble_logged_ms + TROUBLE_LOGGED_EVERY_MS
        {
            feed.trouble_logged_ms = self.clock.steady_ms();
            log::warn!("Replica is applying a command even though it is unable to write to disk.");
        }
    }

    /// A command of the stream has failed: this replica and its primary may differ from here on. See
    /// `control/replication/divergence.rs` for the consequences.
    #[cold]
    pub(in crate::engine) fn feed_failed(&self, command: &str, error: &ErrorReply) {
        self.observatory.replication.diverged.store(true, Relaxed);
        self.counters().unexpected_errors.add(1);
        // The error text may repeat arguments.
        let text = match self.config.hide_user_data_from_log {
            true => error.code(),
            false => error.as_bytes(),
        };
        log::warn!(
            "== CRITICAL == This replica is sending an error to its master: '{}' after processing the command '{command}'",
            String::from_utf8_lossy(text)
        );
        assert!(
            self.config.propagation_error_behavior == PropagationErrors::Ignore
                || !self.config.replica_read_only,
            "This replica panicked sending an error to its master after processing the command '{command}'"
        );
    }

    /// At the end of a turn: reports how far the stream has been applied.
    pub(in crate::engine) fn settle_feed(&mut self) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        let Some(connection) = self.connections.get_mut(feed.place.index as usize) else {
            return;
        };
        feed.broken |= !connection.state.is_open();
        if feed.ending && feed.pieces.is_none() || feed.broken || feed.cut {
            // Commands that have not begun are dropped; they will be requested again.
            feed.queue.clear();
            feed.pieces.iter_mut().for_each(VecDeque::clear);
            feed.given -= connection.pending_input() as u64;
            connection.input = Vec::new();
            connection.input_at = 0;
        }
        let pending = connection.pending_input() as u64;
        let is_idle = !connection.state.is_waiting() && connection.batch.is_none();
        if is_idle && !feed.broken {
            let executed = match feed.multi_from {
                Some(from) if connection.client.multi.is_some() => from,
                _ => {
                    feed.multi_from = None;
                    feed.given - pending
                }
            };
            if feed.pieces.is_some() {
                self.settle_pieces(executed);
                return;
            }
            if executed > feed.applied {
                let bytes = feed.take_applied(executed);
                feed.link.applied.store(feed.start + executed, Release);
                let message = ControlMessage::Applied(feed.link.generation, bytes);
                self.links.tell_control(message);
            }
        }
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        if feed.pieces.is_some() && !feed.broken {
            return;
        }
        // An unfinished request needs more input to run, so it counts as consumed.
        let Some(connection) = self.connections.get(feed.place.index as usize) else {
            return;
        };
        let in_multi = connection.client.multi.is_some();
        let taken = match connection.has_work() || feed.stalled {
            true => feed.given - pending,
            false => feed.given,
        };
        if taken > feed.taken && !feed.cut {
            feed.taken = taken;
            feed.link.note_taken(0, taken);
        }
        if is_idle && (feed.ending || feed.broken) {
            self.end_feed();
        } else if is_idle
            && !feed.tasks.is_empty()
            && !feed.cutting
            && !in_multi
            && feed.pieces.is_none()
        {
            self.cut_between();
        }
    }

    /// The same if several cores apply the stream, while none of its commands is running here.
    fn settle_pieces(&mut self, executed: u64) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        let place = feed.place.index;
        let Some(connection) = self.connections.get_mut(place as usize) else {
            return;
        };
        let pending = connection.pending_input() as u64;
        let goes_on = connection.has_work() || feed.stalled;
        let taken = if goes_on {
            feed.given - pending
        } else {
            feed.given
        };
        let link = feed.link.generation;
        let has_more = feed
            .pieces
            .as_ref()
            .is_some_and(|pieces| !pieces.is_empty());
        if has_more && !goes_on && !feed.cutting {
            if pending > 0 {
                feed.broken = true; // half a command before a change of the database
            }
            // The next piece has waited for the others to be executed.
            connection.ready = true;
            self.connections.add_ready(place);
        }
        let is_over = feed.runs_out() && !goes_on && !has_more;
        if !feed.tasks.is_empty() && !std::mem::replace(&mut feed.rest_wanted, true) {
            self.links
                .tell_control(ControlMessage::WantsRest(link, true));
        }
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        if feed.note(executed, taken) {
            let db = self.feed_db();
            self.links.tell_control(ControlMessage::PiecesExecuted {
                link,
                core: self.index as u16,
                executed,
                taken,
                db,
            });
        }
        if is_over {
            self.end_feed();
        }
    }

    /// The stream rests between two commands, and everything before was reported: runs the tasks that waited for that.
    #[cold]
    fn cut_between(&mut self) {
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        feed.cutting = true;
        self.begin_all_shards_task(|core, held| {
            let tasks = match &mut core.following.feed {
                Some(feed) => {
                    feed.cutting = false;
                    feed.stalled = true;
                    if std::mem::take(&mut feed.rest_wanted) {
                        let goes_on = ControlMessage::WantsRest(feed.link.generation, false);
                        core.links.tell_control(goes_on);
                    }
                    std::mem::take(&mut feed.tasks)
                }
                None => return, // the stream has ended, and the tasks run without it
            };
            for task in tasks {
                task(core, held);
            }
            core.cron.set_next(core.clock.steady_ms()); // the stream goes on
        });
    }

    /// Runs a task with all shards held, and between two commands of the stream if there is one.
    pub(in crate::engine) fn begin_task_between_commands(
        &mut self,
        task: impl FnOnce(&mut Core, &mut Held) + 'static,
    ) {
        match &mut self.following.feed {
            Some(feed) => feed.tasks.push(Box::new(task)),
            None if self.following.ends => self.following.left.push(Box::new(task)),
            // A stream may begin while the shards are gathered.
            None => self.begin_all_shards_task(move |core, held| match &core.following.feed {
                Some(_) => core.begin_task_between_commands(task),
                None => task(core, held),
            }),
        }
    }

    /// The stream's offset while it rests between two commands, or has just ended; `None` without a stream.
    pub(in crate::engine) fn feed_place(&self) -> Option<StreamPlace> {
        let Some(feed) = self.following.feed.as_ref() else {
            return self.following.ended_at.clone();
        };
        Some(StreamPlace {
            id: feed.history.as_bytes().to_vec(),
            offset: feed.offset(),
            db: self.feed_db(),
        })
    }

    /// The stream position to store in a snapshot, with `followed` as the fallback while no stream is applied. Diverged data
    /// correspond to no position, so that a server that loads them needs a full sync.
    pub(in crate::engine) fn snapshot_position(
        &self,
        followed: Option<StreamPlace>,
    ) -> Option<StreamPlace> {
        let diverged = self.observatory.replication.diverged.load(Relaxed);
        self.feed_place().or(followed).filter(|_| !diverged)
    }

    /// The stream's connection and its applied offset.
    pub(in crate::engine) fn feed_progress(&self) -> Option<(Place, u64)> {
        let feed = self.following.feed.as_ref()?;
        Some((feed.place, feed.offset()))
    }

    /// The append-only files are synced up to this offset of a stream. An earlier stream's offset is ignored: after a full sync
    /// it refers to other data.
    pub(in crate::engine) fn feed_is_synced(&mut self, stream: Place, offset: u64) {
        if let Some(feed) = &self.following.feed
            && feed.place == stream
        {
            let whole = self.observatory.snapshots.log.complete.load(Relaxed);
            feed.link
                .synced
                .store(if whole { offset } else { 0 }, Release);
        }
    }

    /// The database selected in the stream.
    pub(in crate::engine) fn feed_db(&self) -> u32 {
        let place = self
            .following
            .feed
            .as_ref()
            .map(|feed| feed.place.index as usize);
        let connection = place.and_then(|place| self.connections.get(place));
        connection.map_or(0, |connection| connection.client.db)
    }

    /// Ends the stream here, once none of its commands is running.
    fn end_feed(&mut self) {
        let Some(feed) = self.following.feed.take() else {
            return;
        };
        let Some(mut connection) = self.take_connection(feed.place) else {
            return;
        };
        let (db, executed) = (connection.client.db, feed.applied);
        connection.client.multi = None;
        connection.receiving = false;
        connection.output.clear();
        self.shut_down(&mut connection);
        self.put_back(connection);
        if feed.broken {
            feed.link.disconnect();
        }
        self.tell_feed_ended(feed.link.generation, executed, db, feed.broken);
        self.following.left.extend(feed.tasks);
        self.following.ends = true;
    }

    /// A stream has ended, and `place` is its last offset: runs the tasks that have waited for that.
    fn do_what_is_left(&mut self, place: Option<StreamPlace>) {
        self.following.ends = false;
        for task in std::mem::take(&mut self.following.left) {
            let place = place.clone();
            self.begin_all_shards_task(move |core, held| {
                core.following.ended_at = place;
                task(core, held);
                core.following.ended_at = None;
            });
        }
    }

    /// CLIENT KILL of the primary: closes its link, which is then made again. True if the connection is the primary's.
    pub(in crate::engine) fn cut_link(&mut self, place: Place) -> bool {
        match &mut self.following.feed {
            Some(feed) if feed.place == place => {
                if feed.pieces.is_none() {
                    feed.cut = true;
                    feed.link.note_taken(0, u64::MAX); // the dropped commands count as consumed
                }
                feed.link.disconnect();
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(chunks: &[&[u8]]) -> Feed {
        Feed {
            link: Arc::default(),
            place: Place::NOWHERE,
            history: Replid::NONE,
            start: 0,
            queue: VecDeque::new(),
            given: 0,
            base: 0,
            multi_from: None,
            applied: 0,
            taken: 0,
            kept: chunks.iter().map(|chunk| chunk.to_vec()).collect(),
            kept_from: 0,
            ending: false,
            cut: false,
            broken: false,
            stalled: false,
            tasks: Vec::new(),
            cutting: false,
            trouble_logged_ms: 0,
            pieces: None,
            rest_wanted: false,
        }
    }

    #[test]
    fn what_is_applied_leaves_in_order_whatever_the_pieces() {
        let mut feed = feed(&[b"abc", b"de", b"fghij"]);
        let mut all = Vec::new();
        for applied in [1, 2, 3, 6, 6, 9, 10] {
            for bytes in feed.take_applied(applied) {
                all.extend(bytes);
            }
            assert_eq!(all, b"abcdefghij"[..applied as usize], "{applied}");
        }
        assert!(feed.kept.is_empty());
    }

    #[test]
    fn requests_are_as_long_as_primaries_write_them() {
        let request: crate::resp::request::OwnedArgs =
            [&b"REPLCONF"[..], b"GETACK", b"*"].into_iter().collect();
        assert_eq!(wire_bytes(&request.args(Default::default())), 37);
        let long = vec![b'x'; 1000];
        let request: crate::resp::request::OwnedArgs = [&long[..]; 12].into_iter().collect();
        let args = request.args(Default::default());
        assert_eq!(wire_bytes(&args), request.wire_bytes() as u64);
    }
}
