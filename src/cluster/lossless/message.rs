//! The messages of lossless failover. They travel in MODULE packets with a light header, and only to nodes that announce support.

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};

use super::change::Proposal;
use super::keeper::RaftMessage;
use super::policy::DataPosition;
use super::record::{Identity, Incarnation, Member, Record, Version, encode};
use super::report::Report;
use crate::NodeId;
use crate::packet::{self, ModuleMessage};
use crate::standalone::Profile;

/// The module ID in the packet.
const MODULE: [u8; 8] = *b"slotwise";
/// The version of the encoding, in the packet's type byte.
const PROTOCOL: u8 = 1;
/// The largest payload. The record of 1,000 nodes with every slot migrating takes under 2 MB.
const BYTES_MAX: usize = 8 << 20;

/// A message with its sender.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Envelope {
    pub(crate) sender: NodeId,
    /// The `cluster` number and the version of the sender's record. A receiver with a newer record sends it back.
    pub(crate) record: (u64, Version),
    pub(crate) message: Message,
}

impl Envelope {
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
        let envelope: Self =
            (payload.len() <= BYTES_MAX).then(|| borsh::from_slice(payload).ok())??;
        match &envelope.message {
            Message::Record(record) if !record.is_valid() => None,
            _ => Some(envelope),
        }
    }
}

/// How far a node agrees to lossless mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Consent {
    /// It has `cluster-lossless no`.
    #[default]
    Disabled,
    /// It has `cluster-lossless yes`.
    Enabled,
    /// Also, the mode is not on, and the node is not changing slots or roles. The number is a hash of its nodes and slot owners.
    Stable(u64),
    /// Also, all nodes report that hash. The node defers commands that would change it.
    Ready(u64),
}

/// What a node reports about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Status {
    pub identity: Identity,
    pub disk: u64,
    pub consent: Consent,
}

/// How new a node's data is. Of two copies, the greater one is better.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub(crate) struct DataCopy {
    /// It has all acknowledged writes.
    pub is_in_sync: bool,
    /// This may be an estimate. A snapshot has an offset, but no epoch.
    pub position: DataPosition,
    /// The number of keys, if the position is unknown.
    pub keys: u64,
}

/// A primary asks a replica for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Heartbeat {
    pub epoch: u64,
    /// The primary's lease clock.
    pub sent_ms: i64,
    /// How long the primary has not heard the replica. This exposes one-way partitions.
    pub unanswered_ms: u32,
}

/// The answer to a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Grant {
    pub epoch: u64,
    /// From the heartbeat.
    pub sent_ms: i64,
    /// The replica will not serve as a primary for this long.
    pub lease_ms: u32,
    pub incarnation: Incarnation,
    /// That incarnation applies the primary's stream.
    pub is_linked: bool,
}

/// What decides whether a member of a standalone group becomes its first primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct LocalData {
    /// It has keys or functions.
    pub has_data: bool,
    pub is_loading: bool,
    pub is_replicating: bool,
    /// It has been sent REPLICAOF NO ONE.
    pub is_chosen: bool,
    /// Its replication offset.
    pub offset: u64,
}

/// What a member of a standalone group reports about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) struct Presence {
    pub data: LocalData,
    pub sentinel_port: u16,
    /// The address for clients, where it differs from the listed one.
    pub announced_host: String,
    pub announced_port: u16,
    /// It applies the stream of its primary.
    pub is_linked: bool,
    pub is_in_sync: bool,
    /// The checksum of its `group-members`.
    pub member_list: u64,
    /// Why it cannot serve, unless it is a replica.
    pub outage: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(crate) enum Message {
    Status(Status),
    Record(Arc<Record>),
    Raft(RaftMessage),
    /// To the keepers. A follower relays a retransmission to its leader, which the proposer may be unable to reach.
    Propose {
        proposal: Proposal,
        relay: bool,
    },
    Heartbeat(Heartbeat),
    Grant(Grant),
    /// A replica with this offset misses the primary of this epoch. To the keepers and the other in-sync replicas.
    Suspect {
        epoch: u64,
        offset: u64,
    },
    /// A keeper cannot reach that primary either.
    Confirm {
        epoch: u64,
    },
    /// Asks whether the receiver is the running primary of this epoch.
    Probe {
        epoch: u64,
    },
    ProbeReply {
        epoch: u64,
        is_serving: bool,
    },
    /// Checks that the receiver can be heard.
    Ping,
    Pong,
    /// How much data a member has. One that has only loaded its files sends this to the others, which reply with theirs.
    Position {
        member: Member,
        position: DataPosition,
        is_from_files: bool,
    },
    /// The answer to a status, and sent to all nodes when it changes. Releases that do not know a message ignore it.
    Report(Report),
    /// The primary of this epoch invites the receiver to replace it.
    HandOver {
        epoch: u64,
    },
    /// To the rest of a group, from a node that has no serving primary.
    Copy(DataCopy),
    /// Between the members of a standalone group, ten times a second.
    Presence(Presence),
    /// Asks a replica in such a group to replace the primary of this epoch by a manual failover.
    Replace {
        epoch: u64,
    },
    /// Between the members of a standalone group, ten times a second.
    Profile(Profile),
}
