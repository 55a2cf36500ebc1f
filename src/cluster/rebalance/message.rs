//! The messages of the rebalancer and of the dashboard's cluster view. They travel in MODULE packets, and only to Slotwise nodes.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::lossless::record::encode;
use crate::migration::JobId;
use crate::packet::{self, ModuleMessage};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::{SLOTS, Slot};

/// The module ID in the packet.
const MODULE: [u8; 8] = *b"slotload";
/// The version of the encoding, in the packet's type byte.
const PROTOCOL: u8 = 1;
/// The largest payload. The loads of all slots take 300 KB.
const BYTES_MAX: usize = 512 << 10;
/// The largest weight of a group.
pub const WEIGHT_MAX: u16 = 1000;

/// What a node has and uses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Resources {
    /// Its number of shards.
    pub cores: u16,
    /// The mean utilization of their cores.
    pub cpu_percent: u8,
    /// The highest one.
    pub busiest_core_percent: u8,
    /// `used_memory`.
    pub used_bytes: u64,
    /// The smallest of `maxmemory`, the cgroup's limit and the host's memory.
    pub limit_bytes: u64,
    /// The number of keys.
    pub keys: u64,
}

/// An atomic migration that is running.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct RunningJob {
    /// Its ID.
    pub id: JobId,
    /// What it moves. The bytes are those transferred until now.
    pub transfer: Move,
}

/// A slot that is being migrated key by key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct OpenSlot {
    /// Its number.
    pub slot: Slot,
    /// The node that it leaves.
    pub source: NodeId,
    /// The node that imports it.
    pub target: NodeId,
}

/// What a node reports about itself.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Summary {
    /// `cluster-rebalance` is not `off`.
    pub participates: bool,
    /// It is `dry-run`.
    pub is_dry_run: bool,
    /// The weight of its group.
    pub weight: u16,
    /// Its CPU and memory.
    pub resources: Resources,
    /// It is loading, or is a replica without a link to its primary.
    pub is_syncing: bool,
    /// On a primary: the bytes that each online replica has not acknowledged.
    pub replica_lags: Vec<(NodeId, u64)>,
    /// Its atomic migrations.
    pub jobs: Vec<RunningJob>,
    /// The first of its open slots.
    pub open_slots: Vec<OpenSlot>,
    /// How long ago it last took part in a manual migration.
    pub manual_age_ms: Option<i64>,
    /// The last automatic job that it refused or that failed, with the reason.
    pub failure: Option<(JobId, String)>,
    /// Set on the coordinator.
    pub status: Option<Status>,
}

/// What the rebalancer is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum State {
    /// No primary takes part.
    Off,
    /// It needs more measurements.
    #[default]
    Measuring,
    /// No move is needed, or none would help.
    Idle,
    /// It must not or cannot move slots now.
    Blocked,
    /// It has a plan, and only logs it.
    DryRun,
    /// It is executing a plan.
    Moving,
}

impl State {
    /// The name in replies and metrics.
    pub fn name(self) -> &'static str {
        match self {
            State::Off => "off",
            State::Measuring => "measuring",
            State::Idle => "idle",
            State::Blocked => "blocked",
            State::DryRun => "dry-run",
            State::Moving => "moving",
        }
    }
}

/// Slots that go from one primary to another.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Move {
    /// Their owner.
    pub source: NodeId,
    /// The node that receives them.
    pub target: NodeId,
    /// The slots.
    pub slots: SlotSet,
    /// Their estimated size.
    pub bytes: u64,
}

/// A primary's loads, in percent of its fair share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Usage {
    /// The size of its keys.
    pub memory: u16,
    /// The CPU time of its commands.
    pub cpu: u16,
    /// The same on its busiest core.
    pub core: u16,
}

/// A primary's usage before and after a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Forecast {
    /// The primary.
    pub node: NodeId,
    /// Its weight.
    pub weight: u16,
    /// As measured.
    pub before: Usage,
    /// As expected.
    pub after: Usage,
}

/// The coordinator's state. Other nodes answer CLUSTER REBALANCE from their copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Status {
    /// What it is doing.
    pub state: State,
    /// What is running, or why nothing is. It contains no key names.
    pub reason: String,
    /// Set while a run is unfinished, so that a successor continues it; true if the run counts CPU.
    pub run: Option<bool>,
    /// The moves that remain.
    pub moves: Vec<Move>,
    /// The primaries that take part.
    pub nodes: Vec<Forecast>,
    /// A slot that alone exceeds the fair share of any core.
    pub hot_slot: Option<Slot>,
    /// The key that causes most of that load.
    pub hot_key: Option<Vec<u8>>,
    /// A slot that alone exceeds any node's fair share of memory.
    pub large_slot: Option<Slot>,
    /// Slots that this coordinator has moved.
    pub moved_slots: u64,
    /// Its jobs that failed or were refused.
    pub failed_jobs: u64,
}

/// The measured load of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct SlotLoad {
    /// Its number.
    pub slot: Slot,
    /// CPU nanoseconds per second since the last measurement.
    pub cpu_ns: u64,
    /// The estimated size of its keys.
    pub bytes: u64,
    /// A search index needs it on this node.
    pub is_indexed: bool,
}

/// One measurement of a primary, or of a part of its slots.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Loads {
    /// The slots that it owns.
    pub slots: Vec<SlotLoad>,
    /// For the hottest slot of each shard, the key with most of its load, if there is one.
    pub hot_keys: Vec<(Slot, Vec<u8>)>,
    /// The highest utilization of a core since the last measurement.
    pub busiest_core_percent: u8,
}

/// A job that the coordinator wants. The target checks it and passes it on, and the source checks and starts it.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Order {
    pub(crate) id: JobId,
    pub(crate) transfer: Move,
    pub(crate) source_epoch: u64,
    pub(crate) target_epoch: u64,
    /// Set by the target: the most memory that the keys may take.
    pub(crate) budget_bytes: u64,
}

/// A message. Any of them may be lost.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Message {
    /// Asks for a summary.
    Poll,
    /// The answer, also sent unasked after a change.
    Summary(Box<Summary>),
    /// The coordinator asks for loads.
    Measure,
    /// The answer.
    Loads(Loads),
    /// To the target, and from there to the source.
    Order(Order),
}

impl Message {
    /// The whole packet.
    pub fn to_packet(&self) -> Vec<u8> {
        packet::light_module(MODULE, PROTOCOL, &encode(self))
    }

    /// `None` if the packet is not ours, or is malformed.
    pub fn from_packet(packet: &ModuleMessage<'_>) -> Option<Self> {
        let is_ours = (packet.module, packet.kind) == (MODULE, PROTOCOL);
        is_ours.then(|| Self::from_payload(packet.payload))?
    }

    /// `None` if the payload is malformed.
    pub fn from_payload(payload: &[u8]) -> Option<Self> {
        let message = (payload.len() <= BYTES_MAX).then(|| borsh::from_slice(payload).ok())??;
        let is_valid = match &message {
            Message::Summary(summary) => summary.weight <= WEIGHT_MAX,
            Message::Loads(loads) => loads.slots.iter().all(|it| usize::from(it.slot) < SLOTS),
            Message::Order(order) => !order.transfer.slots.is_empty(),
            Message::Poll | Message::Measure => true,
        };
        is_valid.then_some(message)
    }
}
