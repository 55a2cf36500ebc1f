//! A connection as its core keeps it.

use std::num::{NonZeroI64, NonZeroU64};
use std::os::fd::RawFd;
use std::sync::Arc;

use crate::net::Hold;
use slotwise_commands::server::connection::ConnectionFacts;
use slotwise_dispatch::client::{Await, Client, ReplyMode};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::in_flight::allocated;
use slotwise_foundation::resp::parser::Parser;
use slotwise_io::tls::Channel;
use slotwise_shard::mesh::Place;
use slotwise_shard::mesh::message::Have;
use slotwise_shard::observe::Timing;
use slotwise_shard::replication::SyncRequest;
use slotwise_shard::replication::commit::Dependency;
use slotwise_store::keyspace::blocked::Waiter;
use slotwise_store::persistence::rdb::Restoring;

use super::batch::Batch;
use super::exposure::Exposure;
use super::long_input::{LongInput, LongStreak};
use super::output::Output;
use super::pacing::Pacing;
use super::state::{Awaited, State};

/// A client's connection. An idle one holds no buffer.
pub struct Connection {
    /// Where it is kept.
    pub place: Place,
    /// The socket.
    pub fd: RawFd,
    /// Its lifecycle, and what it waits for.
    pub state: State,
    /// The state of the client.
    pub client: Client,
    /// The state of parsing an unfinished request.
    pub parser: Parser,
    /// Bytes that have not been executed; those before `input_at` have.
    pub input: Vec<u8>,
    /// See `input`.
    pub input_at: usize,
    /// Long arguments of the first request in it.
    pub long: Option<Box<LongInput>>,
    /// Whether its recent requests had long arguments.
    pub long_streak: LongStreak,
    /// The kept input cannot hold a whole request before it has this many bytes.
    pub needs: usize,
    /// Replies.
    pub output: Output,
    /// Encrypts and decrypts its data, if it uses TLS.
    pub tls: Option<Box<Channel>>,
    /// Commands of the pipeline on other shards.
    pub batch: Option<Box<Batch>>,
    /// The barrier (`Links::barrier`) when its last input arrived or its last wait ended.
    pub barrier: u64,
    /// Its next request waits for the home shard.
    pub needs_shard: bool,
    /// Its request waits for the end of a pause, and is dropped if the client disconnects.
    pub is_paused: bool,
    /// Its next request waits for a pause only because a later one in its range would (`request/dependent.rs`).
    pub waits_for_later_request: bool,
    /// Its last writes that did not go through a batch.
    pub unlogged: Unlogged,
    /// The kinds of gates that hold the connection's replies. It runs no requests until they have opened.
    pub awaited_gates: AwaitedGates,
    /// The last output block that must be on disk before the connection runs commands again. Later messages from other clients
    /// do not extend the wait.
    pub resumes_after_block: u64,
    /// Number of closed disk gates that hold some of its output.
    pub disk_gates: u32,
    /// The last output block behind a disk gate.
    pub disk_gated_to: u64,
    /// In lossless mode: what the output after its last commit gate needs, including replies that are not written yet.
    pub dependency: Dependency,
    /// While a log is slow: whether this turn's replies depend on unwritten data.
    pub unaffected: Option<Box<Unaffected>>,
    /// With `appendfsync always`: what its next output may reveal.
    pub exposure: Exposure,
    /// The position of its last journal gate, if that was known when the gate was added.
    pub journal_position: Option<NonZeroU64>,
    /// The value of the next RESTORE, as far as it is decoded.
    pub restoring: Option<Box<Restoring>>,
    /// Set while it is blocked by a command.
    pub blocked: Option<Box<Blocking>>,
    /// It leaves this core when none of its operations is running.
    pub leaving: Option<Leaving>,
    /// The turn in which it came from another core (`engine/clients/migration.rs`).
    pub arrived: u64,
    /// The reply that it was served before its core has learned that it is blocked.
    pub served: Option<(Arc<Waiter>, Vec<u8>)>,
    /// The shards know it as a client that tracks keys.
    pub tracks: bool,
    /// Messages that arrived while a reply was being computed, which they follow.
    pub late: Vec<u8>,
    /// Its running request has changed its subscriptions or tracking, so the reply waits until all shards know that.
    pub needs_confirmation: bool,
    /// The number of its requests that wait for an announcement (`engine/clients/subscriptions.rs`).
    pub unconfirmed: u32,
    /// The bytes of a subscriber's input that all earlier messages are known to precede.
    pub ordered_input: usize,
    /// Number of cores that have still to tell their clients of this one's changes (`engine/output/push_acks.rs`).
    pub missing_acks: u32,
    /// Number of bytes of kept input that came before other cores were asked for their pending input
    /// (`engine/clients/publish_barrier.rs`).
    pub drained_input: usize,
    /// The number of its next requests whose values have just been read from the disk tier.
    pub preloaded: u8,
    /// It is in the core's list of connections with output to send.
    pub dirty: bool,
    /// It is in the core's list of connections with input to execute.
    pub ready: bool,
    /// A multishot receive is armed.
    pub receiving: bool,
    /// When the output exceeded its soft limit, Unix milliseconds; zero while it does not.
    pub over_soft_since_ms: i64,
    /// The size at which its replies began to endanger the process; zero while they do not.
    pub limit_reached_at: usize,
    /// Bytes read and written, for CLIENT LIST.
    pub bytes_in: u64,
    /// See `bytes_in`.
    pub bytes_out: u64,
    /// Socket reads, for CLIENT LIST.
    reads: Reads,
    /// The latency of its unanswered requests.
    pub timing: Timing,
    /// Commands run.
    pub commands: u64,
    /// When its output was last passed to the ring.
    pub sent: Sent,
    /// Until when its unsent replies may wait for the reply to WAIT, in milliseconds on the steady clock.
    pub corked_until_ms: Option<NonZeroI64>,
    /// It has run commands that may have changed data since `written` was determined.
    pub has_written: bool,
    /// It has begun a command that may change data, and that has not passed the append gate (`output/append_gates.rs`). The number is
    /// that of the first outage of the AOF that can have affected the command.
    pub unanswered_write: Option<u32>,
    /// The position of its last change, as determined by WAIT and WAITAOF.
    pub written: Written,
    /// The memory that its core has counted for it, and the size class.
    pub counted: Counted,
    /// Its memory in flight.
    pub pacing: Pacing,
}

// The next size class of the allocator would cost each connection 256 bytes more.
const _: () = assert!(size_of::<Connection>() <= 1280);

/// Writes that a connection has made directly. They reach the log at the end of their round.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unlogged {
    /// The round of log writes in which they were made.
    pub round: u64,
    /// The last round in which it has written with lent shards.
    pub exclusive_round: u64,
    /// They are lost in a crash unless this split transaction commits; zero for none.
    pub commit: u64,
}

impl Unlogged {
    /// Notes a write.
    #[inline]
    pub fn note(&mut self, round: u64, commit: u64) {
        self.commit = self.commit.max(commit);
        self.round = round;
    }
}

/// The kinds of gates that hold a connection's replies, and that must open before it runs more requests (`engine/output/`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AwaitedGates(u8);

impl AwaitedGates {
    /// The disk does not have the data yet that they depend on.
    pub const DISK: AwaitedGates = AwaitedGates(1);
    /// Invalidations or messages that it has caused have not been passed on to their receivers.
    pub const PUSHES: AwaitedGates = AwaitedGates(2);
    /// The in-sync replicas have not acknowledged that data, or there is no lease.
    pub const REPLICAS: AwaitedGates = AwaitedGates(4);
    /// The journal has not committed that data.
    pub const JOURNAL: AwaitedGates = AwaitedGates(8);
    /// An append of that data has failed.
    pub const APPEND: AwaitedGates = AwaitedGates(16);

    /// Whether the connection waits for any gate.
    #[inline]
    pub fn is_any(self) -> bool {
        self.0 != 0
    }

    /// Whether it waits for this kind of gate.
    pub fn has(self, what: AwaitedGates) -> bool {
        self.0 & what.0 != 0
    }

    /// Adds a kind of gate.
    pub fn add(&mut self, what: AwaitedGates) {
        self.0 |= what.0;
    }

    /// Removes a kind of gate.
    pub fn remove(&mut self, what: AwaitedGates) {
        self.0 &= !what.0;
    }
}

/// Where a connection goes that leaves its core.
pub enum Leaving {
    /// To the control core: it has asked for the replication stream.
    ToControl(Box<SyncRequest>),
    /// To another data core, which serves it from then on.
    ToCore(u16),
}

/// When a connection's output was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// Higher than the stamps of everything forwarded to replicas before (`mesh/flow.rs`).
    pub stamp: u64,
    /// Number of commands that it had run, all of them completely; zero if some had not finished.
    pub commands: u64,
}

/// The position of a connection's last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Written {
    /// An offset of the replication stream after that change; zero if there is no change.
    pub offset: u64,
    /// It is known to be on disk here.
    pub on_disk: bool,
}

impl Default for Written {
    fn default() -> Self {
        Written {
            offset: 0,
            on_disk: true,
        }
    }
}

/// Replies that do not depend on unwritten data: they use no data, or only slots whose changes are all written.
#[derive(Clone, Debug, Default)]
pub struct Unaffected {
    /// Number of commands that the connection had run before.
    pub commands: u64,
    /// Number of commands noted since then.
    pub noted: u64,
    /// The slots that were read.
    pub slots: Vec<u16>,
}

/// What a core has counted for a connection.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counted {
    /// Bytes of memory.
    pub bytes: u64,
    /// Its size class, if it may be closed for its size.
    pub class: Option<u8>,
    /// The last result of [`Output::referenced_bytes`].
    pub referenced: (u64, u64),
}

/// A blocked client, as seen by its home core.
pub struct Blocking {
    /// The command.
    pub command: &'static Registered,
    /// The waiter that the shards know, if it waits for data.
    pub waiter: Option<Arc<Waiter>>,
    /// The timeout, in milliseconds on the steady clock.
    pub until: Option<i64>,

    /// Set if it waits for replicas or disks.
    pub awaiting: Option<Awaiting>,
}

/// A running WAIT or WAITAOF.
pub struct Awaiting {
    /// Its number.
    pub number: u64,
    /// What it waits for.
    pub wanted: Await,
    /// The last report of the control core.
    pub have: Option<Have>,
    /// The sync of the logs has begun, or was not needed.
    pub log_is_known: bool,
    /// The logs are on disk.
    pub is_synced: bool,
    /// It has timed out: the next report of the control core is its reply.
    pub is_over: bool,
}

impl Awaiting {
    /// The reply, if there is nothing left to wait for.
    pub fn outcome(&self) -> Option<Have> {
        let local = self.wanted.on_disk == Some(true);
        let is_enough = self.log_is_known && (self.is_synced || !local);
        self.have.filter(|_| is_enough || self.is_over)
    }
}

/// Counts socket reads and pipelines. A pipeline is the requests that start between two reads.
#[derive(Default)]
struct Reads {
    count: u64,
    /// Pipelines and requests before the latest read.
    earlier_pipelines: u64,
    earlier_requests: u64,
    /// The period for which the client counts as active.
    active_period: u32,
}

impl Reads {
    fn pipelines(&self, requests: u64) -> u64 {
        self.earlier_pipelines + u64::from(requests > self.earlier_requests)
    }
}

impl Connection {
    /// Counts a socket read, before its requests run.
    #[inline]
    pub fn count_read(&mut self, bytes: usize) {
        self.bytes_in += bytes as u64;
        self.reads = Reads {
            count: self.reads.count + 1,
            earlier_pipelines: self.reads.pipelines(self.commands),
            earlier_requests: self.commands,
            ..self.reads
        };
    }

    /// The period for which the client counts in `active_clients`.
    #[inline]
    pub fn active_period(&mut self) -> &mut u32 {
        &mut self.reads.active_period
    }

    /// Whether no request has started since the last read.
    #[inline]
    pub fn is_before_pipeline(&self) -> bool {
        self.commands == self.reads.earlier_requests
    }

    /// A new connection.
    pub fn new(place: Place, fd: RawFd, client: Client) -> Self {
        Connection {
            place,
            fd,
            state: State::default(),
            client,
            parser: Parser::default(),
            input: Vec::new(),
            input_at: 0,
            long: None,
            long_streak: LongStreak::default(),
            needs: 0,
            output: Output::default(),
            tls: None,
            batch: None,
            barrier: 0,
            needs_shard: false,
            is_paused: false,
            waits_for_later_request: false,
            unlogged: Unlogged::default(),
            awaited_gates: AwaitedGates::default(),
            resumes_after_block: 0,
            disk_gates: 0,
            disk_gated_to: 0,
            dependency: Dependency::default(),
            unaffected: None,
            exposure: Exposure::default(),
            journal_position: None,
            blocked: None,
            leaving: None,
            arrived: 0,
            restoring: None,
            served: None,
            tracks: false,
            late: Vec::new(),
            needs_confirmation: false,
            unconfirmed: 0,
            missing_acks: 0,
            ordered_input: 0,
            drained_input: 0,
            preloaded: 0,
            dirty: false,
            ready: false,
            receiving: false,
            over_soft_since_ms: 0,
            limit_reached_at: 0,
            bytes_in: 0,
            reads: Reads::default(),
            bytes_out: 0,
            commands: 0,
            timing: Timing::default(),
            sent: Sent::default(),
            corked_until_ms: None,
            has_written: false,
            unanswered_write: None,
            written: Written::default(),
            counted: Counted::default(),
            pacing: Pacing::default(),
        }
    }

    /// Ends a reply that was written from `start` on: keeps it, unless CLIENT REPLY suppresses it.
    pub fn end_reply(&mut self, start: usize) {
        match self.client.reply_mode {
            ReplyMode::On | ReplyMode::SkipNext => {}
            ReplyMode::Off => self.output.buffer().truncate(start),
            ReplyMode::Skip => {
                self.output.buffer().truncate(start);
                self.client.reply_mode = ReplyMode::On;
            }
        }
        self.output.close_reply();
    }

    /// Whether CLIENT REPLY suppresses the current reply.
    pub fn is_muted(&self) -> bool {
        matches!(self.client.reply_mode, ReplyMode::Off | ReplyMode::Skip)
    }

    /// Whether it has subscriptions or tracks keys.
    #[inline]
    pub fn gets_pushes(&self) -> bool {
        self.client.subscribed | self.tracks
    }

    /// Its waiter, if it is blocked on keys.
    pub fn waiter(&self) -> Option<Arc<Waiter>> {
        self.blocked.as_ref()?.waiter.clone()
    }

    /// Whether another core may have computed a reply that has not arrived. Pushes have to follow that reply.
    pub fn has_reply_in_transit(&self) -> bool {
        let waiter = self.blocked.as_ref().and_then(|it| it.waiter.as_ref());
        self.batch.is_some() || waiter.is_some_and(|waiter| waiter.is_over())
    }

    /// Whether it is blocked and has not been unblocked yet. A client that waits for replicas gets its reply a moment after its
    /// timeout.
    pub fn can_be_unblocked(&self) -> bool {
        self.blocked.as_deref().is_some_and(|blocking| {
            let awaiting = blocking.awaiting.as_ref();
            awaiting.is_none_or(|awaiting| !awaiting.is_over)
        })
    }

    /// Whether it has output that is neither released nor behind a gate.
    #[inline]
    pub fn has_ungated_output(&self) -> bool {
        let gated = if self.disk_gates > 0 {
            self.disk_gated_to
        } else {
            0
        };
        self.output.has_held(Hold::Disk, gated)
    }

    /// Whether its output waits briefly for the reply to WAIT. Pushes never do.
    #[inline]
    pub fn is_corked(&self, now_ms: i64) -> bool {
        self.blocked.is_some()
            && self
                .corked_until_ms
                .is_some_and(|until| now_ms < until.get())
            && !(self.tracks || self.client.subscribed || self.client.is_known)
    }

    /// Whether it has output that must pass a commit gate.
    #[inline]
    pub fn needs_commit_gate(&self) -> bool {
        self.dependency.is_some() && self.output.has_output_after_commit_gate()
    }

    /// Whether a request may have used data for a reply that is not in the output yet.
    pub fn has_unwritten_reply(&self) -> bool {
        self.batch.is_some()
            || self.state.waits_for(Awaited::Task)
            || self.blocked.as_ref().is_some_and(|it| it.waiter.is_some())
    }

    /// Whether replies or messages are on their way that have not reached the journal's gate.
    pub fn has_pending_output(&self) -> bool {
        self.state.is_waiting()
            || self.batch.is_some()
            || self.blocked.is_some()
            || self.unconfirmed > 0
            || !self.late.is_empty()
            || self.output.has_held(Hold::Disk, 0)
    }

    /// Whether it waits for something or for its turn: then its kept input may hold whole requests.
    pub fn has_work(&self) -> bool {
        self.state.is_waiting() || self.ready || self.awaited_gates.is_any()
    }

    /// Whether its next request proceeds although the allowance for memory in flight is used up.
    #[inline]
    pub fn may_exceed_allowance(&self) -> bool {
        self.pacing.grant.is_some() || self.pacing.is_exempt || self.client.primary
    }

    /// Whether the server owes it progress: a request has not finished, or a reply has not been offered to the socket.
    pub fn awaits_server(&self) -> bool {
        self.has_work()
            || self.unconfirmed > 0
            || self.batch.is_some()
            || self.output.has_more() && !self.output.is_sending()
    }

    /// Whether another core could serve it from now on: it waits for nothing, and nothing on this core refers to it.
    pub fn can_move(&self) -> bool {
        let is_idle = self.state.is_open()
            && !(self.has_work() || self.state.is_half_closed())
            && self.pending_input() == 0
            && self.batch.is_none()
            && self.long.is_none()
            && self.restoring.is_none()
            && self.disk_gates == 0;
        let is_unknown = self.leaving.is_none() && self.blocked.is_none() && self.served.is_none();
        is_idle && is_unknown && self.client.can_move()
    }

    /// A stamp above those of all its writes, if these have been answered; `None` if that is unknown. The last `running`
    /// commands that it has begun are ignored.
    pub fn stamp_behind(&self, running: u64) -> Option<u64> {
        let is_answered = self.output.is_done() && self.sent.commands + running == self.commands;
        (is_answered && self.sent.commands > 0).then_some(self.sent.stamp)
    }

    /// Whether its requests are short on average, so that copying its input is cheap.
    pub fn sends_short(&self) -> bool {
        self.bytes_in < self.commands * 1024
    }

    /// The memory of its input and of its postponed messages.
    #[inline]
    pub fn input_memory(&self) -> usize {
        allocated(&self.input)
            + allocated(&self.late)
            + self.parser.held_bytes()
            + self.long.as_ref().map_or(0, |long| long.allocated())
    }

    /// The memory of the commands that MULTI has queued.
    #[inline]
    pub fn queued_memory(&self) -> usize {
        self.client
            .multi
            .as_ref()
            .map_or(0, |it| it.bytes + allocated(&it.queue))
    }

    /// Its memory in bytes.
    pub fn memory(&self) -> usize {
        size_of::<Connection>()
            + self.input.capacity()
            + self.long.as_ref().map_or(0, |long| long.bytes())
            + self.output.memory()
            + self.batch.as_ref().map_or(0, |batch| batch.memory())
            + self.parser.held_bytes()
            + self.client.memory()
            + self.tls.as_ref().map_or(0, |channel| channel.memory())
    }
}

impl Connection {
    /// What CLIENT LIST and CLIENT INFO show about it beyond the client itself.
    pub fn facts(&self, core: usize) -> ConnectionFacts {
        let output = self.output.shown();
        // Redis removes whole arguments from its query buffer; here they stay in place until the request runs.
        let long_bytes = self.long.as_ref().map_or(0, |long| long.argument_bytes());
        let argument_bytes = self.parser.bytes_read().min(self.pending_input()) + long_bytes;
        ConnectionFacts {
            input_bytes: self.unfinished_input() - argument_bytes,
            input_free: self.input.capacity() - self.input.len(),
            argument_bytes,
            output_capacity: self.output.capacity(),
            output_peak: self.output.capacity(),
            output_bytes: output.buffered,
            output_blocks: output.blocks,
            output_queued: output.queued,
            total_bytes: self.memory(),
            sending: self.output.is_sending(),
            blocked: self.blocked.is_some(),
            closing: !self.state.is_open(),
            core,
            bytes_in: self.bytes_in,
            reads: self.reads.count,
            pipelines: self.reads.pipelines(self.commands),
            requests: self.commands,
            bytes_out: self.bytes_out,
            commands: self.commands.saturating_sub(self.blocked.is_some().into()),
        }
    }
}
