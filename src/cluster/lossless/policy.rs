//! The interface between the cluster state machine, which decides which replicas are in sync, and replication, which holds output
//! until they have acknowledged it.

use borsh::{BorshDeserialize, BorshSerialize};

use crate::NodeId;

/// How far a copy has got in the history of its group. The default means unknown, and precedes all others.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub struct DataPosition {
    /// The last epoch in which the node has produced or applied the stream.
    pub epoch: u64,
    /// Its replication offset in that epoch.
    pub offset: u64,
}

impl DataPosition {
    /// The position of a node that is still loading its files. It follows all others, since the files may have any write.
    pub const LOADING: DataPosition = DataPosition {
        epoch: u64::MAX,
        offset: u64::MAX,
    };
}

/// A replica, as its replication link identifies it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaId {
    /// Its node.
    pub node: NodeId,
    /// A random number that changes when the node restarts without all of its data.
    pub lineage: u64,
}

/// What a replica presents before PSYNC. Any server but that primary in that epoch refuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkToken {
    /// The sender.
    pub replica: ReplicaId,
    /// The node that it expects at the other end.
    pub primary: NodeId,
    /// The epoch in which that node became the primary.
    pub epoch: u64,
}

/// The conditions under which a primary releases output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitRule {
    /// This node.
    pub primary: NodeId,
    /// The epoch in which it became the primary.
    pub epoch: u64,
    /// A write is committed when all of these have acknowledged it, whether or not they are connected. The in-sync set comes first.
    pub waits_for: Vec<ReplicaId>,
    /// The number of replicas that count for `min-replicas-to-write`.
    pub in_sync: usize,
    /// The end of the lease, in milliseconds of `CLOCK_BOOTTIME`: 0 without one, `i64::MAX` if none is needed.
    pub lease_until_ms: i64,
    /// Nothing can be committed in the near future, so connections with held output are closed.
    pub is_stalled: bool,
}

/// What the cluster requires of replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Policy {
    /// Replication is asynchronous.
    #[default]
    Asynchronous,
    /// This node commits nothing, accepts no replica, and connects to no primary.
    Fenced,
    /// This node is the primary of its group.
    Primary(CommitRule),
    /// This node is a replica, or is becoming one.
    Replica(LinkToken),
}

/// The state of a replica's link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
    /// It waits for a full sync, or receives or loads one.
    FullSync,
    /// It applies the stream.
    Online,
    /// It has failed to apply a write.
    Diverged,
}

/// A connected replica that has presented a valid token for the current epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The replica.
    pub id: ReplicaId,
    /// The state of its link.
    pub state: ReplicaState,
    /// The offset that it has acknowledged.
    pub acked: u64,
    /// The offset of the first byte that its connection has not taken, unless it has taken the whole stream.
    pub first_unsent: Option<u64>,
    /// It is in [`CommitRule::waits_for`], and has acknowledged all data that could become visible without waiting for it. After a
    /// promotion, that includes all data that this node had then.
    pub is_caught_up: bool,
}

/// What replication reports to the cluster state machine.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationStatus {
    /// On a primary: the offset of the last write in the stream.
    pub offset: u64,
    /// On a primary: its replicas.
    pub replicas: Vec<ReplicaProgress>,
    /// On a replica whose link is up: the epoch in the token of that link.
    pub linked_epoch: Option<u64>,
}
