//! Applies the stream of a primary. A pseudo connection on the first core runs it: its requests are parsed, routed by slot and
//! kept in order like those of any client, and each transaction runs atomically over all its shards.
//!
//! Its replies are dropped; an error marks the replica as diverged. When everything up to some offset has been executed and no
//! transaction is open there, the bytes up to that offset are *applied*: they are sent to the control core, which appends them
//! to its own stream, and they are acknowledged. So a replica never reports an offset within a transaction.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::os::fd::IntoRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};

use bytes::Bytes;

use crate::net::Connection;
use slotwise_dispatch::client::Client;
use slotwise_dispatch::spec::{Behavior, Flags};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::resp::request::Args;
use slotwise_io::ring::Completion;
use slotwise_io::tls::Stream;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::control_message::ControlMessage;
use slotwise_shard::replication::link::{FeedMessage, PrimaryLink};
use slotwise_shard::replication::{ChunkQueue, KeyCount, Replid};
use slotwise_store::persistence::Trouble;
use slotwise_store::persistence::aof::log::LogPosition;
use slotwise_store::persistence::snapshot::StreamPlace;

use crate::clients::Clients;
use crate::clients::connections::Connections;
use crate::clients::monitor::show_on_arrival;
use crate::context::{Context, Held};
use crate::core::Core;
use crate::output::journal_gates::JournalWait;
use crate::persistence::log::Aof;
use crate::request::long_input::resume_reading;
use crate::transaction::pending::AllShardsTask;

/// How often it is logged that the stream is applied although the disk accepts no data.
const TROUBLE_LOGGED_EVERY_MS: i64 = 10_000;

/// Without sub-replicas, the control core is woken for this many applied bytes. Its timer, and any question to it, finds the rest.
const REPORT_BYTES: u64 = 256 * 1024;
/// In a cluster, where a manual failover waits for the offset, it is also woken this often.
const REPORT_EVERY_MS: i64 = 5;
/// Short writes share a message of up to this size. Handling one message for each would occupy a CPU in bursts of a millisecond.
const MERGED_BYTES_MAX: usize = 8 * 1024;

/// The stream being applied.
#[derive(Default)]
pub(crate) struct Feed {
    link: Arc<PrimaryLink>,
    place: Place,
    /// The replication ID of the stream's history.
    history: Replid,
    /// The offset before its first byte.
    start: u64,
    /// The connection to the primary, while this core reads it.
    stream: Option<Arc<Stream>>,
    /// Bytes given to the connection so far.
    given: u64,
    /// In lossless mode: the bytes that the position of the data includes.
    counted: u64,
    /// Position of the first byte of the input that is being executed.
    base: u64,
    /// Position of the open MULTI, if any.
    multi_from: Option<u64>,
    /// Bytes applied so far.
    applied: u64,
    /// The bytes of the commands that have begun, until they are reported as applied.
    kept: ChunkQueue,
    /// The stream ends as soon as nothing of it is running or ready to run.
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
    /// Bytes that had been executed when the running commands began.
    checkpoint: u64,
    /// In lossless mode: the last progress that was queued, and the progress that waits for the AOF, oldest first.
    queued: Option<u64>,
    unlogged: VecDeque<Unlogged>,
    /// The applied bytes for which the control core has been woken, and in a cluster, when it is woken for more.
    reported: u64,
    next_report_ms: Option<i64>,
}

/// Progress that is reported when the AOF has its writes.
struct Unlogged {
    executed: u64,
    positions: Vec<LogPosition>,
    /// A split transaction that must be committed too; zero for none.
    commit: u64,
    journal: JournalWait,
}

impl Feed {
    /// Whether no further command of the stream may begin.
    fn holds(&self, connection: &Connection) -> bool {
        self.cutting || !self.tasks.is_empty() && connection.client.multi.is_none()
    }

    /// The offset up to which the stream is applied.
    fn offset(&self) -> u64 {
        self.start + self.applied
    }

    /// Called before more commands begin. Under constant load no turn ends without running ones. Acknowledgements, sub-replicas
    /// and the freeing of `kept` must not wait for that.
    fn set_checkpoint(&mut self, connection: &Connection) {
        if connection.client.multi.is_none() && connection.batch.is_none() {
            self.checkpoint = self.base;
        }
    }

    /// In lossless mode: moves the position that the logs record to `bytes` of the stream. It must include a write before the write
    /// is appended, so input is counted before it runs, and what has not begun is taken back afterwards.
    fn count_until(&mut self, cx: &Context, bytes: u64) {
        if self.link.token.is_some() && bytes != self.counted {
            let growth = bytes as i64 - std::mem::replace(&mut self.counted, bytes) as i64;
            cx.server.persistence.position.feed(growth);
        }
    }

    /// Passes the bytes up to `executed` to the control core.
    fn report_applied(&mut self, cx: &Context, executed: u64) {
        if executed > self.applied {
            // The answer to a GETACK may have published a later offset.
            self.link.applied.fetch_max(self.start + executed, Release);
            cx.links
                .control()
                .mail_or_extend(|last| self.take_applied(executed, last));
        }
        let now_ms = cx.clock.steady_ms();
        if self.applied > self.reported
            && (self.applied - self.reported >= REPORT_BYTES
                || cx.config.has_bus() && Some(now_ms) >= self.next_report_ms
                || cx.server.replication.replicas.load(Relaxed) > 0)
        {
            self.reported = self.applied;
            self.next_report_ms = cx.config.has_bus().then_some(now_ms + REPORT_EVERY_MS);
            cx.links.control().wake_by_event();
        }
    }

    /// Moves the kept bytes up to `applied` into the control core's `last` unread message, or else into a new one.
    fn take_applied(
        &mut self,
        applied: u64,
        last: Option<&mut ControlMessage>,
    ) -> Option<ControlMessage> {
        let count = (applied - std::mem::replace(&mut self.applied, applied)) as usize;
        assert!(count <= self.kept.len(), "applied commands have begun");
        let chunks = self.kept.drain(count);
        if let Some(ControlMessage::Applied(link, bytes)) = last
            && *link == self.link.generation
            && bytes.len() + count <= MERGED_BYTES_MAX
        {
            chunks.for_each(|chunk| bytes.extend_from_slice(&chunk));
            return None;
        }
        let mut bytes = ChunkQueue::default();
        chunks.for_each(|chunk| bytes.push(chunk));
        Some(ControlMessage::Applied(self.link.generation, bytes))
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
pub(crate) struct Following {
    /// The stream that is being applied, on the first core of a replica.
    feed: Option<Box<Feed>>,
    /// A stream has ended here, and the control core has not reported its last offset yet.
    ends: bool,
    /// Tasks that wait for that offset.
    left: Vec<AllShardsTask>,
    /// That offset, while these tasks run.
    ended_at: Option<StreamPlace>,
    /// The commands that run on this core's shard now are the stream's.
    replays: bool,
}

impl Following {
    /// When the control core has to be woken for applied bytes, in milliseconds on the steady clock.
    pub fn report_deadline(&self) -> Option<i64> {
        let feed = self
            .feed
            .as_ref()
            .filter(|it| it.applied > it.reported && !it.broken)?;
        feed.next_report_ms
    }

    /// Whether a stream is applied here.
    pub fn is_on(&self) -> bool {
        self.feed.is_some()
    }

    /// Whether the commands that run on this core's shard now are the stream's.
    pub fn replays(&self) -> bool {
        self.replays
    }

    fn begin_feed(
        &mut self,
        cx: &mut Context,
        connections: &mut Connections,
        mut client: Client,
        mut feed: Feed,
    ) {
        self.run_postponed_tasks(cx, None);
        let place = connections.new_place();
        client.become_primary();
        let mut connection = Box::new(Connection::new(place, -1, client));
        // Marking it as receiving keeps the ring from reading until it has a socket, and as dirty, from ever sending.
        connection.receiving = true;
        connection.dirty = true;
        cx.counters().connected.add(1);
        cx.link().connections.fetch_add(1, Relaxed);
        connections.put(connection);
        feed.place = place;
        if feed.link.token.is_some() {
            cx.server.persistence.position.begin_feed(feed.start);
        }
        self.feed = Some(Box::new(feed));
    }

    /// Called after input has run: only the commands that have begun count for the position of the data.
    fn count_begun(&mut self, cx: &Context, connection: &Connection) {
        if let Some(feed) = &mut self.feed {
            feed.count_until(cx, feed.given - connection.pending_input() as u64);
        }
    }

    /// Keeps the bytes of commands that have begun, for the backlog.
    pub fn keep(&mut self, bytes: Bytes) {
        if let Some(feed) = &mut self.feed {
            feed.kept.push(bytes);
        }
    }

    fn replay_here(&mut self, cx: &mut Context, on: bool) {
        if let Some(shard) = &mut cx.shard {
            shard.replaying = on;
        }
        self.replays = on;
    }

    /// Handles a command of the stream that concerns the connection itself, after everything before it was executed. `end` is
    /// the position after the command in the input being executed. True if nothing else has to run.
    pub fn feed_command(
        &mut self,
        cx: &Context,
        command: &'static Registered,
        args: &Args<'_>,
        end: u64,
    ) -> bool {
        let Some(feed) = &mut self.feed else {
            return false;
        };
        let from = (feed.base + end).saturating_sub(wire_bytes(args));
        match command.behavior {
            Behavior::Multi => feed.multi_from = Some(from),
            Behavior::ConfiguresReplication => {
                let own = feed.link.token.map(|token| token.replica.node);
                if args
                    .opt(2)
                    .and_then(KeyCount::parse)
                    .is_some_and(|count| Some(count.replica) == own)
                {
                    return false;
                }
                if args
                    .opt(1)
                    .is_some_and(|word| word.eq_ignore_ascii_case(b"getack"))
                {
                    let offset = feed.start + from;
                    feed.link.applied.fetch_max(offset, Release);
                    feed.link.acknowledge(offset, &cx.server.replication);
                }
                return true;
            }
            _ => {}
        }
        false
    }

    /// Admits a command of the stream, which no restriction refuses. True if the command was queued.
    #[cold]
    pub fn admit_feed(
        &mut self,
        cx: &mut Context,
        connection: &mut Connection,
        command: &'static Registered,
        args: &Args<'_>,
    ) -> bool {
        let trouble = cx.restrictions.trouble.filter(|&of| of != Trouble::Behind);
        if trouble.is_some() && command.spec.flags.has(Flags::WRITE) {
            self.warn_of_disk_error(cx);
        }
        let Some(multi) = &mut connection.client.multi else {
            show_on_arrival(cx, &connection.client, command, args);
            return false;
        };
        if command.spec.flags.has(Flags::IMMEDIATE) || is_exec(command) {
            return false;
        }
        crate::request::admit::queue(multi, command, args);
        true
    }

    /// The stream writes while the disk accepts no data. The control core may suspend the link.
    #[cold]
    fn warn_of_disk_error(&mut self, cx: &Context) {
        if let Some(feed) = &mut self.feed
            && cx.clock.steady_ms() > feed.trouble_logged_ms + TROUBLE_LOGGED_EVERY_MS
        {
            feed.trouble_logged_ms = cx.clock.steady_ms();
            log::warn!("Replica is applying a command even though it is unable to write to disk.");
        }
    }

    /// At the end of a turn: reports how far the stream has been applied.
    pub fn settle_feed(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Some(feed) = &mut self.feed else {
            return;
        };
        let Some(connection) = clients.connections.get_mut(feed.place.index as usize) else {
            return;
        };
        feed.broken |= !connection.state.is_open();
        let is_idle = !connection.state.is_waiting() && connection.batch.is_none();
        // The primary may be gone, so what it has sent is applied first, also behind a long command.
        let ends = feed.ending && is_idle && (!connection.ready || cx.refuses_most());
        if ends || feed.broken || feed.cut {
            feed.given -= connection.pending_input() as u64;
            connection.input = Vec::new();
            connection.input_at = 0;
        }
        let pending = connection.pending_input() as u64;
        if is_idle && !feed.broken {
            let executed = match feed.multi_from {
                Some(from) if connection.client.multi.is_some() => from,
                _ => {
                    feed.multi_from = None;
                    feed.given - pending
                }
            };
            feed.report_applied(cx, executed);
        } else if !feed.broken {
            feed.report_applied(cx, feed.checkpoint);
        }
        let in_multi = connection.client.multi.is_some();
        if ends || is_idle && feed.broken {
            self.end_feed(cx, clients);
        } else if is_idle && !feed.tasks.is_empty() && !feed.cutting && !in_multi {
            self.cut_between(cx);
        }
    }

    /// In lossless mode: acknowledges what has been applied, as soon as the AOF has it.
    pub fn report_logged(&mut self, cx: &mut Context, aof: &mut Aof, connections: &Connections) {
        let Some(feed) = self.feed.as_mut().filter(|it| it.link.token.is_some()) else {
            return;
        };
        let executed = feed.applied;
        let has_failed = |cx: &Context| cx.server.persistence.log.health.summary().appends_fail();
        if feed.queued != Some(executed)
            && !has_failed(cx)
            && let Some(connection) = connections.get(feed.place.index as usize)
        {
            let commit = connection.unlogged.commit;
            let positions = aof.log_applied(cx, commit);
            if !has_failed(cx) {
                feed.queued = Some(executed);
                feed.unlogged.push_back(Unlogged {
                    executed,
                    positions,
                    commit,
                    journal: if cx.uses_journal() {
                        JournalWait::Commit(commit)
                    } else {
                        JournalWait::Position(0)
                    },
                });
            }
        }
        // Those with a position come first, and only the oldest of them needs a wakeup.
        let new = feed
            .unlogged
            .iter_mut()
            .rev()
            .take_while(|it| matches!(it.journal, JournalWait::Commit(_)));
        new.for_each(|it| cx.watch_journal(&mut it.journal));
        let watermark = cx.journal().watermark();
        let is_logged = |it: &&Unlogged| {
            it.positions.iter().all(LogPosition::is_reached)
                && cx.links.commits.includes(it.commit)
                && it.journal.is_over_at(watermark)
        };
        let count = feed.unlogged.iter().take_while(is_logged).count();
        if let Some(next) = feed
            .unlogged
            .get_mut(count)
            .filter(|it| !it.journal.is_over_at(watermark))
        {
            cx.watch_journal(&mut next.journal);
        }
        let Some(last) = feed.unlogged.drain(..count).next_back() else {
            return;
        };
        feed.link
            .acknowledge_logged(feed.start + last.executed, &cx.server.replication);
    }

    /// The stream rests between two commands, and everything before was reported: runs the tasks that waited for that.
    #[cold]
    fn cut_between(&mut self, cx: &mut Context) {
        let Some(feed) = &mut self.feed else {
            return;
        };
        feed.cutting = true;
        cx.begin_task_despite_loading(|core, held| {
            let tasks = match &mut core.following.feed {
                Some(feed) => {
                    feed.cutting = false;
                    feed.stalled = true;
                    std::mem::take(&mut feed.tasks)
                }
                None => return, // the stream has ended, and the tasks run without it
            };
            for task in tasks {
                task(core, held);
                if held.is_empty() {
                    return; // the final snapshot of a shutdown keeps the shards
                }
            }
            core.cx.cron.set_next(core.cx.clock.steady_ms()); // the stream goes on
        });
    }

    /// Runs a task with all shards held, and between two commands of the stream if there is one.
    ///
    /// The task does not wait for a load, after which its stream position would describe other data. It must check for one.
    pub fn begin_task_between_commands(
        &mut self,
        cx: &mut Context,
        task: impl FnOnce(&mut Core, &mut Held) + 'static,
    ) {
        match &mut self.feed {
            Some(feed) => feed.tasks.push(Box::new(task)),
            None if self.ends => self.left.push(Box::new(task)),
            // A stream may begin while the shards are gathered.
            None => cx.begin_task_despite_loading(move |core, held| match &core.following.feed {
                Some(_) => core
                    .following
                    .begin_task_between_commands(&mut core.cx, task),
                None => task(core, held),
            }),
        }
    }

    /// The stream's offset while it rests between two commands, or has just ended; `None` without a stream.
    pub fn feed_place(&self, connections: &Connections) -> Option<StreamPlace> {
        let Some(feed) = self.feed.as_ref() else {
            return self.ended_at.clone();
        };
        Some(StreamPlace {
            id: feed.history.as_bytes().to_vec(),
            offset: feed.offset(),
            db: self.feed_db(connections),
        })
    }

    /// The stream position to store in a snapshot, with `followed` as the fallback while no stream is applied. Diverged data
    /// correspond to no position, so that a server that loads them needs a full sync.
    pub fn snapshot_position(
        &self,
        cx: &Context,
        connections: &Connections,
        followed: Option<StreamPlace>,
    ) -> Option<StreamPlace> {
        let diverged = cx.server.replication.diverged.load(Relaxed);
        self.feed_place(connections)
            .or(followed)
            .filter(|_| !diverged)
    }

    /// The stream's connection and its applied offset.
    pub fn feed_progress(&self) -> Option<(Place, u64)> {
        let feed = self.feed.as_ref()?;
        Some((feed.place, feed.offset()))
    }

    /// The append-only files are synced up to this offset of a stream. An earlier stream's offset is ignored: after a full sync
    /// it refers to other data.
    pub fn feed_is_synced(&mut self, cx: &Context, stream: Place, offset: u64) {
        if let Some(feed) = &self.feed
            && feed.place == stream
        {
            let whole = cx.server.persistence.log.complete.load(Relaxed);
            feed.link
                .synced
                .store(if whole { offset } else { 0 }, Release);
        }
    }

    /// The database selected in the stream.
    pub fn feed_db(&self, connections: &Connections) -> u32 {
        let feed = self.feed.as_ref();
        let connection = feed.and_then(|feed| connections.get(feed.place.index as usize));
        connection.map_or(0, |connection| connection.client.db)
    }

    /// Ends the stream here, once none of its commands is running.
    fn end_feed(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Some(feed) = self.feed.take() else {
            return;
        };
        cx.server.persistence.position.end_feed();
        let Some(mut connection) = clients.connections.take(feed.place) else {
            return;
        };
        let db = connection.client.db;
        connection.client.multi = None;
        connection.receiving &= feed.stream.is_some();
        connection.output.clear();
        clients.shut_down(cx, &mut connection);
        connection.client.primary = false; // it can now be freed like any other
        clients.put_back(cx, connection);
        if feed.broken {
            feed.link.disconnect();
        }
        report_feed_end(cx, feed.link.generation, db, feed.broken);
        self.left.extend(feed.tasks);
        self.ends = true;
    }

    /// A stream has ended, and `place` is its last offset: runs the tasks that have waited for that.
    fn run_postponed_tasks(&mut self, cx: &mut Context, place: Option<StreamPlace>) {
        self.ends = false;
        for task in std::mem::take(&mut self.left) {
            let place = place.clone();
            cx.begin_task_despite_loading(move |core, held| {
                core.following.ended_at = place;
                task(core, held);
                core.following.ended_at = None;
            });
        }
    }

    /// CLIENT KILL of the primary: closes its link, which is then made again. True if the connection is the primary's.
    pub fn cut_link(&mut self, place: Place) -> bool {
        match &mut self.feed {
            Some(feed) if feed.place == place => {
                feed.cut = true;
                feed.link.disconnect();
                true
            }
            _ => false,
        }
    }

    /// Resumes the stream after it was stopped.
    fn resume_feed(&mut self, cx: &mut Context, clients: &mut Clients) {
        let Some(feed) = &mut self.feed else {
            return;
        };
        feed.stalled = false;
        let place = feed.place;
        if let Some(mut connection) = clients.connections.take(place) {
            clients.make_ready(cx, &mut connection);
            clients.connections.put(connection);
        }
    }

    /// Regular work: resumes the stream after a script that ran too long, or a pause.
    pub(crate) fn feed_tick(&mut self, cx: &mut Context, clients: &mut Clients, aof: &mut Aof) {
        let busy = is_stream_blocked(cx) || cx.pause.is_on();
        if let Some(feed) = &self.feed
            && feed.link.synced.load(Relaxed) < feed.offset()
        {
            aof.refresh_synced_offset(cx);
        }
        if let Some(feed) = &mut self.feed
            && feed.stalled
            && !busy
            && feed.tasks.is_empty()
            && !feed.cutting
        {
            self.resume_feed(cx, clients);
        }
    }
}

impl Core {
    /// Handles a message about the stream.
    pub(crate) fn on_feed(&mut self, message: FeedMessage) {
        match message {
            FeedMessage::Begin {
                link,
                client,
                addresses,
                db,
                history,
                offset,
            } => {
                let (cx, (peer, local)) = (&mut self.cx, addresses);
                let mut client = Client::new(
                    client,
                    peer,
                    local,
                    false,
                    -1,
                    cx.clock.steady_ms(),
                    &cx.users,
                );
                client.db = db;
                let feed = Feed {
                    link,
                    history,
                    start: offset,
                    ..Feed::default()
                };
                self.following
                    .begin_feed(cx, &mut self.clients.connections, client, feed);
            }
            FeedMessage::Ended(place) => self.following.run_postponed_tasks(&mut self.cx, place),
            FeedMessage::Read {
                link,
                stream,
                socket,
                first,
            } => {
                if let Some(feed) = &mut self.following.feed
                    && feed.link.generation == link
                    && !feed.ending
                    && let Some(mut connection) = self.clients.connections.take(feed.place)
                {
                    let fd = socket.into_raw_fd();
                    (connection.fd, connection.client.fd, connection.receiving) = (fd, fd, false);
                    feed.stream = Some(stream);
                    self.give_to_feed(&mut connection, &first, false);
                    resume_reading(&mut self.cx, &mut connection);
                    self.clients.put_back(&mut self.cx, connection);
                }
            }
            FeedMessage::End(link) => {
                if let Some(feed) = &mut self.following.feed
                    && feed.link.generation == link
                {
                    feed.ending = true;
                } else {
                    report_feed_end(&self.cx, link, 0, false);
                }
            }
        }
    }

    /// Handles the completion of a receive from the primary. If it `continues`, the next one has more bytes.
    pub(crate) fn on_stream_received(
        &mut self,
        connection: &mut Connection,
        completion: &mut Completion,
        continues: bool,
    ) {
        let Some(Feed {
            link,
            stream: Some(stream),
            ..
        }) = self.following.feed.as_deref()
        else {
            return;
        };
        let status = &self.cx.server.replication;
        let (bytes, is_open) = match completion.received.as_deref_mut() {
            Some(received) if !received.is_empty() => stream.plaintext(received),
            _ => (
                Cow::default(),
                matches!(
                    -completion.result,
                    libc::ENOBUFS | libc::EINTR | libc::EAGAIN | libc::ECANCELED
                ),
            ),
        };
        if !is_open {
            link.disconnect_if(|it| Arc::ptr_eq(it, stream));
        } else {
            link.last_io_ms.store(self.cx.clock.steady_ms(), Relaxed);
            self.cx.count_as_active(connection);
        }
        status.bytes_in.fetch_add(bytes.len() as u64, Relaxed);
        if completion.result == -libc::ENOBUFS {
            self.cx.grow_buffers();
        }
        if let Some(feed) = self
            .following
            .feed
            .as_mut()
            .filter(|_| !is_open && !completion.more)
        {
            (feed.stream, connection.receiving) = (None, true);
        }
        self.give_to_feed(connection, &bytes, continues);
    }

    /// Executes the next bytes of the stream if that is possible now and no more follow, or else keeps them.
    fn give_to_feed(&mut self, connection: &mut Connection, bytes: &[u8], continues: bool) {
        let is_blocked = is_stream_blocked(&self.cx) || continues && self.cx.shards > 1;
        let Some(feed) = self
            .following
            .feed
            .as_mut()
            .filter(|it| !(it.ending || it.cut || bytes.is_empty()))
        else {
            return;
        };
        feed.link.received.fetch_add(bytes.len() as u64, Relaxed);
        feed.base = feed.given;
        feed.given += bytes.len() as u64;
        let free = !connection.state.is_waiting()
            && !connection.awaited_gates.is_any()
            && !connection.ready
            && connection.pending_input() == 0
            && self.cx.shard.is_some()
            && !self.clients.outbox.is_choked()
            && !is_blocked
            && (!self.cx.pause.is_on() || connection.client.multi.is_some())
            && connection.state.is_open()
            && !feed.holds(connection);
        if free {
            feed.set_checkpoint(connection);
            feed.count_until(&self.cx, feed.given);
            connection.client.active_ms = self.cx.clock.steady_ms();
            self.following.replay_here(&mut self.cx, true);
            self.on_bytes(connection, bytes);
            let used = bytes.len() - connection.pending_input();
            self.following.keep(Bytes::copy_from_slice(&bytes[..used]));
            self.following.count_begun(&self.cx, connection);
            self.following.replay_here(&mut self.cx, false);
            connection.output.clear();
        } else if connection.state.is_open() {
            connection.keep_input(bytes);
            self.clients.after_keeping(&mut self.cx, connection);
        }
    }

    /// Continues with the input that was kept.
    pub(crate) fn run_feed_input(&mut self, connection: &mut Connection) {
        let is_blocked = is_stream_blocked(&self.cx);
        let Some(feed) = &mut self.following.feed else {
            return;
        };
        // A transaction that has begun runs to its end: tasks that wait for a rest in the stream wait for that.
        let paused = self.cx.pause.is_on() && connection.client.multi.is_none();
        if is_blocked || paused || feed.holds(connection) {
            feed.stalled = true; // resumed when the script, the pause or the task has ended, or the disk has caught up
            return;
        }
        feed.base = feed.given - connection.pending_input() as u64;
        feed.set_checkpoint(connection);
        if connection.pending_input() > 0 {
            feed.count_until(&self.cx, feed.given);
            self.following.replay_here(&mut self.cx, true);
            self.run_kept_input(connection);
            self.following.count_begun(&self.cx, connection);
            self.following.replay_here(&mut self.cx, false);
            connection.output.clear();
        }
    }
}

fn report_feed_end(cx: &Context, link: u64, db: u32, broken: bool) {
    cx.links
        .tell_control(ControlMessage::FeedEnded { link, db, broken });
}

/// Whether the stream has to wait for a busy script or for the disk.
fn is_stream_blocked(cx: &Context) -> bool {
    cx.restrictions.busy
        || cx.restrictions.trouble == Some(Trouble::Behind)
        || cx.restrictions.snapshot_memory_full
        || cx.is_journal_behind()
}

/// Marks the shards as replaying the stream: expiry is left to the primary.
pub fn replay_held(held: &mut Held, on: bool) {
    for shard in held {
        shard.replaying = on;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn feed(chunks: &[&[u8]]) -> Feed {
        let mut feed = Feed::default();
        for chunk in chunks {
            feed.kept.push(chunk.to_vec().into());
        }
        feed
    }

    #[test]
    fn what_is_applied_leaves_in_order_whatever_the_pieces() {
        let mut feed = feed(&[b"abc", b"de", b"fghij"]);
        let mut message = feed.take_applied(1, None).unwrap();
        for applied in [2, 3, 6, 6, 9, 10] {
            assert!(feed.take_applied(applied, Some(&mut message)).is_none());
            let ControlMessage::Applied(_, bytes) = &message else {
                unreachable!();
            };
            let all = bytes.slices().collect::<Vec<_>>().concat();
            assert_eq!(all, b"abcdefghij"[..applied as usize], "{applied}");
        }
        assert!(feed.kept.is_empty());
    }

    #[test]
    fn applied_bytes_pass_no_other_message_and_join_no_other_link() {
        let mut feed = feed(&[b"ab"]);
        let mut cut = ControlMessage::CutWithoutStream { number: 1, db: 0 };
        assert!(feed.take_applied(1, Some(&mut cut)).is_some());
        let mut other = ControlMessage::Applied(feed.link.generation + 1, ChunkQueue::default());
        assert!(feed.take_applied(2, Some(&mut other)).is_some());
    }

    #[test]
    fn requests_are_as_long_as_primaries_write_them() {
        let request: slotwise_foundation::resp::request::OwnedArgs =
            [&b"REPLCONF"[..], b"GETACK", b"*"].into_iter().collect();
        assert_eq!(wire_bytes(&request.args(Default::default())), 37);
        let long = vec![b'x'; 1000];
        let request: slotwise_foundation::resp::request::OwnedArgs =
            [&long[..]; 12].into_iter().collect();
        let args = request.args(Default::default());
        assert_eq!(wire_bytes(&args), request.wire_bytes() as u64);
    }
}
