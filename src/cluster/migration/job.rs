//! One migration as the source or the target knows it.

use super::acks::Acks;
use super::step::{ChannelId, Progress, Ticket};
use super::wire::SourceSettings;
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::random::Random;

/// Names a job on both nodes. It has the form of a node ID.
pub type JobId = NodeId;

/// The IDs of the rebalancer's jobs start with these digits.
const AUTOMATIC_PREFIX: &[u8] = b"ba1a9ce0";

/// The protocol of a job, which the command that starts it selects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// CLUSTER MIGRATION IMPORT: the target connects twice, for the snapshot and for the stream.
    Redis,
    /// CLUSTER MIGRATESLOTS: the source connects once.
    Valkey,
}

/// This node's side of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// It is the source.
    Export,
    /// It is the target.
    Import,
}

/// How a job has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The target owns the slots.
    Completed,
    /// The slots have not moved.
    Failed,
    /// The same, on request.
    Cancelled,
}

/// The stages of a job, in order. Each side skips those that are not its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The target deletes keys that are left in the slots.
    Preparing,
    /// A Redis-dialect target has sent its node ID.
    Introducing,
    /// The node that connects has proposed the job.
    Proposing,
    /// The Redis dialect's snapshot channel is being opened.
    Opening,
    /// The keys are copied.
    Snapshot,
    /// The target waits for its disk and its replicas.
    Securing,
    /// Only writes are transferred, until the target is close enough.
    Streaming,
    /// The source has paused the slots, and waits for writes that were running.
    Pausing,
    /// Valkey dialect: the source has announced the pause, and the target asks for the slots.
    Paused,
    /// The target may take the slots. The source cannot withdraw that.
    Granted,
    /// An attempt has failed, and the node that connects will start another.
    Retrying,
    /// The job is only kept for the status commands.
    Ended(Outcome),
}

/// The directives that concern migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// `cluster-slot-migration-handoff-max-lag-bytes`.
    pub unapplied_max: u64,
    /// `slot-migration-max-failover-repl-bytes`.
    pub unsent_max: u64,
    /// `cluster-slot-migration-write-pause-timeout`.
    pub pause_timeout_ms: i64,
    /// `cluster-slot-migration-sync-buffer-drain-timeout`.
    pub drain_timeout_ms: i64,
    /// `repl-timeout`.
    pub silence_timeout_ms: i64,
    /// `cluster-slot-migration-max-archived-tasks`.
    pub redis_history_max: usize,
    /// `cluster-slot-migration-log-max-len`.
    pub valkey_history_max: usize,
    /// `tls-replication`.
    pub tls: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            unapplied_max: 1 << 20,
            unsent_max: 0,
            pause_timeout_ms: 10_000,
            drain_timeout_ms: 60_000,
            silence_timeout_ms: 60_000,
            redis_history_max: 32,
            valkey_history_max: 1000,
            tls: false,
        }
    }
}

/// A running or finished migration. Times are in milliseconds.
#[derive(Clone, Debug)]
pub struct Job {
    /// Its name.
    pub id: JobId,
    /// Its protocol.
    pub dialect: Dialect,
    /// This node's side.
    pub direction: Direction,
    /// The slots that move.
    pub slots: SlotSet,
    /// Their owner.
    pub source: NodeId,
    /// The node that receives them.
    pub target: NodeId,
    /// How far it has come.
    pub stage: Stage,
    /// Why the last attempt failed.
    pub error: String,
    /// Attempts after the first.
    pub retries: u64,
    /// The counters of the current attempt.
    pub progress: Progress,
    /// When the job was created.
    pub created_ms: i64,
    /// When the current attempt began.
    pub started_ms: i64,
    /// When the current stage began.
    pub changed_ms: i64,
    /// When the peer last showed that it is alive.
    pub heard_ms: i64,
    /// How long the handoff paused writes.
    pub pause_ms: i64,
    pub(crate) attempt: Attempt,
}

/// The state that a retry resets.
#[derive(Clone, Debug, Default)]
pub(crate) struct Attempt {
    pub ticket: Option<Ticket>,
    /// In an automatic export: the most memory that its keys may take on the target.
    pub budget_bytes: Option<u64>,
    /// The channel of the handshake and the stream.
    pub main: Option<ChannelId>,
    /// The Redis dialect's snapshot channel.
    pub snapshot: Option<ChannelId>,
    /// The replicas have been told of it.
    pub is_announced: bool,
    /// Since when writers of the slots wait.
    pub held_ms: Option<i64>,
    /// On the source: when the handoff pause began. On the target: a time no later than the start of the source's pause timeout.
    pub paused_ms: i64,
    /// The ACKs that may have begun the pause.
    pub acks: Acks,
    /// From [`Message::GrantedAfter`](super::Message::GrantedAfter).
    pub granted_after_ms: Option<i64>,
    /// A Redis source has been asked for its settings, and has not answered yet.
    pub awaits_settings: bool,
    /// Its answer.
    pub source_settings: Option<SourceSettings>,
    /// Since when the target has the snapshot and waits for the handoff.
    pub ready_ms: Option<i64>,
    /// Since when a majority has answered the pings of a source whose pause is ending.
    pub confirmed_ms: Option<i64>,
    /// The target has applied everything.
    pub is_sealed: bool,
    /// The target is ready to ask for the handoff.
    pub is_secured: bool,
    /// This node has proposed its part of the handoff to the membership record, which now decides the outcome.
    pub is_recorded: bool,
    /// Why it has asked the record to cancel the handoff.
    pub failure: Option<String>,
    /// The offset that the target has acknowledged.
    pub applied: u64,
    /// The source is Slotwise, and can be told that the target gives up.
    pub accepts_refusal: bool,
    /// The source's config epoch when the target became ready.
    pub source_epoch: u64,
}

impl Job {
    /// A new ID for a job of the rebalancer.
    pub fn automatic_id(random: &mut Random) -> JobId {
        let mut id = JobId::random(random);
        id.0[..AUTOMATIC_PREFIX.len()].copy_from_slice(AUTOMATIC_PREFIX);
        id
    }

    /// Whether the rebalancer has started it.
    pub fn is_automatic(&self) -> bool {
        self.id.as_bytes().starts_with(AUTOMATIC_PREFIX)
    }

    /// Whether it has not ended.
    pub fn is_active(&self) -> bool {
        !matches!(self.stage, Stage::Ended(_))
    }

    /// Whether an attempt is running.
    pub fn is_running(&self) -> bool {
        self.is_active() && self.stage != Stage::Retrying
    }

    /// Whether the source has paused the slots for the handoff.
    pub fn is_handing_off(&self) -> bool {
        self.direction == Direction::Export
            && matches!(self.stage, Stage::Pausing | Stage::Paused | Stage::Granted)
    }

    /// Whether the job depends on every change of its [`Progress`], and not just on a look at each tick.
    pub fn watches_progress(&self) -> bool {
        self.attempt.held_ms.is_some() || self.attempt.ready_ms.is_some()
    }
}
