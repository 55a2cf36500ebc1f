//! The membership record: the primary, the in-sync set and the slots of each group, and the nodes that replicate the record.
//!
//! These types are stored and sent in Borsh encoding. Changing a field needs new versions in `file.rs` and `message.rs`.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};

use borsh::{BorshDeserialize, BorshSerialize};

use super::change::Rejection;
use super::policy::ReplicaId;
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::sort::ColdSort;

/// Identifies a node's copy of the data. It changes whenever the node may lose a write that it has acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Incarnation {
    /// A random number, renewed by a restart without all data and by leaving a group.
    pub lineage: u64,
    /// The number of times that a full sync has discarded the data since then.
    pub flushes: u64,
}

/// A copy of a group's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Member {
    pub node: NodeId,
    pub incarnation: Incarnation,
}

impl Member {
    pub fn replica_id(&self) -> ReplicaId {
        ReplicaId {
            node: self.node,
            lineage: self.incarnation.lineage,
        }
    }
}

/// A running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Identity {
    pub member: Member,
    /// A random number, renewed by each restart and demotion. A node leads a group only under the number with which it was promoted.
    pub run: u64,
}

/// A primary and its replicas.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Group {
    /// The epoch in which the group was created.
    pub id: u64,
    /// The epoch of the last promotion. No two groups share one.
    pub epoch: u64,
    pub primary: Identity,
    /// The rest of the in-sync set.
    pub replicas: Vec<Member>,
    pub slots: SlotSet,
    /// Slots that move key by key, with the primary that receives them.
    pub migrating: BTreeMap<Slot, NodeId>,
    /// Slots that arrive key by key, with the primary that sends them.
    pub importing: BTreeMap<Slot, NodeId>,
    /// The primary to which a migration has moved the group's last slot.
    pub successor: Option<NodeId>,
}

impl Group {
    pub fn primary_node(&self) -> NodeId {
        self.primary.member.node
    }

    /// The in-sync set, the primary first.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        std::iter::once(&self.primary.member).chain(&self.replicas)
    }

    pub fn has_member(&self, member: &Member) -> bool {
        self.members().any(|other| other == member)
    }

    /// Whether the group serves no keys.
    pub fn is_empty(&self) -> bool {
        self.slots.is_empty() && self.importing.is_empty()
    }
}

/// An atomic slot migration whose source has stopped serving the slots.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Handoff {
    pub job: NodeId,
    pub source: NodeId,
    pub target: NodeId,
    pub slots: SlotSet,
}

/// A voter of the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Voter {
    /// Its Raft ID. Each admission takes a new one, so a node can discard its Raft state when it is removed.
    pub id: u64,
    pub node: NodeId,
    /// A random number in the node's file. A node that has lost the file, and with it its votes, is not this voter.
    pub disk: u64,
}

/// The last proposal of a node that was applied.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Receipt {
    pub proposal: u64,
    /// The changes that failed, by index.
    pub rejections: BTreeMap<u32, Rejection>,
}

/// Whether the record governs the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Phase {
    /// The keepers run, but have not recorded the groups yet.
    Starting,
    On,
    /// The last version, kept for nodes that were away when the mode was turned off.
    Off,
}

/// Identifies a Raft group. Turning the mode on and a takeover without a majority each begin a new generation.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub struct Generation {
    pub number: u64,
    /// A random number that orders concurrent generations.
    pub nonce: u64,
}

/// Orders records. The default precedes all.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub struct Version {
    pub generation: Generation,
    /// The index of the last Raft entry that was applied.
    pub index: u64,
}

/// The inputs from which a node tells who is in sync. While they stay equal, so does the in-sync set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InSyncBasis {
    pub(crate) record_version: Version,
    /// A node that discards its data leaves the set at once, before the record says so.
    pub(crate) own_copy: Member,
}

/// One committed state of the record. It doubles as Raft's snapshot.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Record {
    /// A random number that all generations share. It keeps the records of two clusters apart if they meet.
    pub cluster: u64,
    pub version: Version,
    /// The term of the last Raft entry that was applied.
    pub term: u64,
    pub phase: Phase,
    pub last_epoch: u64,
    pub keepers: Vec<Voter>,
    /// The `disk` numbers of recently forgotten keepers, which must not be chosen again.
    pub retired: Vec<u64>,
    pub groups: Vec<Group>,
    pub handoffs: Vec<Handoff>,
    pub receipts: BTreeMap<NodeId, Receipt>,
}

impl Record {
    /// The first version of a generation. `keepers` are nodes with their `disk` numbers.
    pub fn new(cluster: u64, generation: Generation, keepers: &[(NodeId, u64)]) -> Self {
        let voters = keepers
            .iter()
            .zip(1..)
            .map(|(&(node, disk), id)| Voter { id, node, disk });
        Record {
            cluster,
            // Later keepers take the index of their admission as their ID.
            version: Version {
                generation,
                index: keepers.len() as u64,
            },
            term: 1,
            phase: Phase::Starting,
            last_epoch: 0,
            keepers: voters.collect(),
            retired: Vec::new(),
            groups: Vec::new(),
            handoffs: Vec::new(),
            receipts: BTreeMap::new(),
        }
    }

    pub fn group(&self, id: u64) -> Option<&Group> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// The group whose primary is `node`.
    pub fn led_by(&self, node: NodeId) -> Option<&Group> {
        self.groups
            .iter()
            .find(|group| group.primary_node() == node)
    }

    /// The group in which `member` is in sync.
    pub fn group_of(&self, member: &Member) -> Option<&Group> {
        self.groups.iter().find(|group| group.has_member(member))
    }

    pub fn owner(&self, slot: Slot) -> Option<&Group> {
        self.groups.iter().find(|group| group.slots.contains(slot))
    }

    pub fn keeper(&self, id: u64) -> Option<&Voter> {
        self.keepers.iter().find(|keeper| keeper.id == id)
    }

    pub fn is_keeper(&self, node: NodeId) -> bool {
        self.keepers.iter().any(|keeper| keeper.node == node)
    }

    /// Whether most keepers satisfy `counts`.
    pub fn has_majority(&self, counts: impl Fn(&Voter) -> bool) -> bool {
        2 * self.keepers.iter().filter(|keeper| counts(keeper)).count() > self.keepers.len()
    }

    /// Whether a node that has `known` must switch to this record.
    pub fn supersedes(&self, known: &Record) -> bool {
        match (self.cluster == known.cluster, known.phase, self.phase) {
            (false, Phase::On, _) => false,
            (false, _, Phase::On) => true,
            _ => self.version > known.version,
        }
    }

    /// Whether the invariants hold on which the node table and the Raft library rely.
    pub fn is_valid(&self) -> bool {
        let mut primaries: Vec<NodeId> = self.groups.iter().map(Group::primary_node).collect();
        primaries.cold_sort();
        let mut owned = [0; SLOTS / 8];
        let mut overlap = 0;
        for group in &self.groups {
            for (owned, bits) in owned.iter_mut().zip(group.slots.to_wire()) {
                overlap |= *owned & bits;
                *owned |= bits;
            }
        }
        let mut open = self
            .groups
            .iter()
            .flat_map(|group| group.migrating.keys().chain(group.importing.keys()));
        let counters = [
            self.version.generation.number,
            self.version.index,
            self.term,
            self.last_epoch,
        ];
        overlap == 0
            && primaries.is_sorted_by(|a, b| a < b)
            && open.all(|slot| usize::from(*slot) < SLOTS)
            && self.keepers.is_sorted_by(|a, b| a.id < b.id)
            && self.keepers.first().is_some_and(|first| first.id > 0)
            && self
                .keepers
                .iter()
                .all(|keeper| keeper.id <= self.version.index)
            && self.term > 0
            && counters.iter().all(|counter| *counter < COUNTER_MAX)
    }
}

/// Indexes, terms and epochs stay below this, so that adding to them cannot overflow.
pub const COUNTER_MAX: u64 = u64::MAX - u32::MAX as u64;

/// The Borsh encoding of a value.
pub fn encode(value: &impl BorshSerialize) -> Vec<u8> {
    borsh::to_vec(value).expect("no collection has 2^32 elements")
}

impl BorshSerialize for NodeId {
    fn serialize<W: Write>(&self, to: &mut W) -> io::Result<()> {
        self.0.serialize(to)
    }
}

impl BorshDeserialize for NodeId {
    fn deserialize_reader<R: Read>(from: &mut R) -> io::Result<Self> {
        let id = NodeId(BorshDeserialize::deserialize_reader(from)?);
        id.is_valid()
            .then_some(id)
            .ok_or(io::ErrorKind::InvalidData.into())
    }
}

impl BorshSerialize for SlotSet {
    fn serialize<W: Write>(&self, to: &mut W) -> io::Result<()> {
        self.ranges().serialize(to)
    }
}

impl BorshDeserialize for SlotSet {
    fn deserialize_reader<R: Read>(from: &mut R) -> io::Result<Self> {
        let (mut bits, mut next) = ([0; SLOTS / 8], 0);
        for (first, last) in Vec::<(Slot, Slot)>::deserialize_reader(from)? {
            let (first, last) = (usize::from(first), usize::from(last));
            if first < next || last < first || last >= SLOTS {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let earlier = bits[first / 8];
            bits[first / 8..=last / 8].fill(0xff);
            bits[last / 8] &= 0xff >> (7 - last % 8);
            bits[first / 8] = bits[first / 8] & (0xff << (first % 8)) | earlier;
            next = last + 1;
        }
        Ok(SlotSet::from_wire(&bits))
    }
}
