//! What shards know of the cluster: who owns which slot, as one immutable value behind an `Arc`.
//!
//! Most requests need one look into an array of 2048 bytes, [`SlotMap::serves`]: the bit is set when the slot is this
//! node's, its keys are not being moved, and the cluster is up. All other requests go to `route.rs`, which reads the
//! rest of the map. The control core replaces the map as a whole, so no core sees half of a change.

use super::address::{Address, ClientAddress, Transport};
use super::members::{Access, Member};
use super::node_id::NodeId;
use super::slots::SlotSet;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::ErrorReply;

/// The entry of a slot without an owner.
const NOBODY: u16 = u16::MAX;

/// What clients are told about a node (cluster-preferred-endpoint-type).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Endpoint {
    /// Its address.
    #[default]
    Ip,
    /// Its announced host name, `?` if it has none.
    Hostname,
    /// Nothing: clients keep using the address that they have.
    Unknown,
}

/// A node that clients may be sent to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapNode {
    /// Its name.
    pub id: NodeId,
    /// Where it is.
    pub address: Address,
    /// Where clients reach it, if elsewhere.
    pub client_address: ClientAddress,
    /// Its announced host name; empty if there is none.
    pub hostname: Box<str>,
}

impl MapNode {
    /// The host and port that a client is told.
    pub fn endpoint(&self, kind: Endpoint, transport: Transport) -> (String, u16) {
        let address = self.client_address.resolve(&self.address, transport);
        let host = match kind {
            Endpoint::Ip => address.ip.as_str(),
            Endpoint::Hostname if self.hostname.is_empty() => "?",
            Endpoint::Hostname => &self.hostname,
            Endpoint::Unknown => "",
        };
        (host.to_owned(), address.client_port(transport.tls))
    }
}

/// A slot that is being moved from or to this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenSlot {
    /// Its number.
    pub slot: Slot,
    /// Place among the nodes of the one that it goes to.
    pub migrating_to: Option<u16>,
    /// Place among the nodes of the one that it comes from.
    pub importing_from: Option<u16>,
}

/// What the map is made from, apart from the owners.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct MapFacts {
    /// Owners, targets and sources of slots, this node and its primary, in any order.
    pub nodes: Vec<MapNode>,
    /// This node's place among them.
    pub myself: u16,
    /// All nodes of the cluster.
    pub members: Vec<Member>,
    /// The place of this node's primary if it is a replica and knows it.
    pub primary: Option<u16>,
    /// Whether this node is a replica.
    pub is_replica: bool,
    /// Slots that are being moved, ascending.
    pub open: Vec<OpenSlot>,
    /// Split slots, each with a node that has keys of it but is not its owner. No node serves them.
    pub split: Vec<(Slot, NodeId)>,
    /// An atomic migration is running.
    pub has_jobs: bool,
    /// Slots whose writers wait for an atomic migration.
    pub held: SlotSet,
    /// Some of these are being handed off, so that no write may reach them by any way.
    pub is_handing_off: bool,
    /// This replica is about to exit, and redirects all requests for keys.
    pub is_exiting: bool,
    /// This replica may be about to replace its primary, which would then redirect clients back to it.
    pub awaits_promotion: bool,
    /// This member of a standalone group has restarted, and its users may be out of date.
    pub lacks_users: bool,
    /// The held slots whose readers wait too, because the membership record may already have another owner.
    pub frozen: SlotSet,
    /// The reply for this node's slots, while lossless failover keeps it from serving them.
    pub outage: Option<ErrorReply>,
    /// Slots whose keys are only copies, which an atomic migration imports or has to delete.
    pub hidden: SlotSet,
    /// The cluster is down.
    pub is_down: bool,
    /// A reply that says why, in place of the standard one.
    pub down_reason: Option<ErrorReply>,
    /// cluster-allow-reads-when-down.
    pub reads_when_down: bool,
    /// cluster-allow-pubsubshard-when-down.
    pub pubsubshard_when_down: bool,
    /// cluster-preferred-endpoint-type.
    pub endpoint: Endpoint,
}

/// Who owns which slot.
#[derive(Clone, PartialEq, Eq)]
pub struct SlotMap {
    /// Slots that are served here without further checks, a bit for each. They lie in the map itself, whose address a
    /// core has: a request follows no second pointer.
    serves: [u8; SLOTS / 8],
    /// The owner's place among the nodes, or [`NOBODY`].
    owners: Box<[u16; SLOTS]>,
    holds_writes: bool,
    has_all_slots: bool,
    own_slots: SlotSet,
    /// See [`SlotMap::has_channels`].
    channels: SlotSet,
    /// The digest of each node's slots, by its place.
    digests: Vec<i64>,
    hidden_digest: i64,
    has_frozen_slots: bool,
    is_complete: bool,
    facts: MapFacts,
}

/// Equal sets of slots have equal digests, and the empty set has zero.
fn range_digest(first: usize, end: usize) -> i64 {
    let hash = |bound: usize| xxhash_rust::xxh3::xxh3_64(&(bound as u32).to_le_bytes());
    (hash(first) ^ hash(end)) as i64
}

/// The number of equal owners at the start of a slice.
fn run_length(owners: &[u16]) -> usize {
    let block = [owners[0]; 32];
    let blocks = owners.as_chunks::<32>().0.iter();
    let length = blocks.take_while(|it| **it == block).count() * block.len();
    length
        + owners[length..]
            .iter()
            .take_while(|it| **it == owners[0])
            .count()
}

impl SlotMap {
    /// This map with the cluster down.
    pub fn to_down(&self) -> Self {
        let facts = MapFacts {
            is_down: true,
            ..self.facts.clone()
        };
        SlotMap::new(facts, |slot| self.owner_at(slot))
    }

    /// This map with all requests for this node's slots waiting.
    pub fn to_frozen(&self) -> Self {
        let with_own = |slots: &SlotSet| slots.iter().chain(self.own_slots.iter()).collect();
        let facts = MapFacts {
            held: with_own(&self.facts.held),
            frozen: with_own(&self.facts.frozen),
            ..self.facts.clone()
        };
        SlotMap::new(facts, |slot| self.owner_at(slot))
    }

    /// A map in which `owner` gives each slot's owner as a place in `facts.nodes`.
    pub fn new(facts: MapFacts, owner: impl Fn(Slot) -> Option<u16>) -> Self {
        let nodes = facts.nodes.len();
        assert!(nodes < usize::from(NOBODY) && usize::from(facts.myself) < nodes);
        assert!(facts.open.is_sorted_by_key(|open| open.slot));
        let mut owners = Box::new([NOBODY; SLOTS]);
        for (slot, at) in owners.iter_mut().enumerate() {
            *at = owner(slot as Slot).unwrap_or(NOBODY);
        }
        let primary = facts.primary.unwrap_or(facts.myself);
        let (mut own_slots, mut channels) = (SlotSet::default(), SlotSet::default());
        let (mut digests, mut first) = (vec![0; nodes], 0);
        let (mut is_complete, mut has_all_slots) = (true, true);
        while let Some(&at) = owners.get(first) {
            let end = first + run_length(&owners[first..]);
            if at != NOBODY {
                digests[usize::from(at)] ^= range_digest(first, end);
            }
            if at == facts.myself {
                own_slots.insert_range(first as Slot, end as Slot - 1);
            }
            if at == facts.myself || at == primary {
                channels.insert_range(first as Slot, end as Slot - 1);
            }
            is_complete &= at != NOBODY;
            has_all_slots &= at == primary;
            first = end;
        }
        for open in facts.open.iter().filter(|it| it.importing_from.is_some()) {
            channels.insert(open.slot);
        }
        let mut serves = own_slots.clone();
        if facts.is_down || facts.outage.is_some() {
            serves.clear();
        }
        for slot in facts
            .open
            .iter()
            .map(|open| open.slot)
            .chain(facts.split.iter().map(|(slot, _)| *slot))
            .chain(facts.held.iter())
        {
            serves.remove(slot);
        }
        let hidden = facts.hidden.ranges().into_iter();
        SlotMap {
            own_slots,
            channels,
            digests,
            hidden_digest: hidden.fold(0, |all, (first, last)| {
                all ^ range_digest(first.into(), usize::from(last) + 1)
            }),
            has_frozen_slots: !facts.frozen.is_empty(),
            is_complete,
            serves: *serves.to_wire(),
            has_all_slots,
            owners,
            holds_writes: !facts.held.is_empty(),
            facts,
        }
    }

    /// Whether a request for this slot is served here without further checks.
    #[inline]
    pub fn serves(&self, slot: Slot) -> bool {
        self.serves[usize::from(slot) / 8] & (1 << (slot % 8)) != 0
    }

    /// Whether writers of some slots wait for an atomic migration.
    #[inline]
    pub fn holds_writes(&self) -> bool {
        self.holds_writes
    }

    /// Whether the slot is this node's, or is being moved here.
    pub fn is_here(&self, slot: Slot) -> bool {
        let comes = self
            .open(slot)
            .is_some_and(|open| open.importing_from.is_some());
        comes || self.owner_at(slot) == Some(self.facts.myself)
    }

    /// Whether a slot [is here](Self::is_here) that was not in an older map.
    pub fn gains_slots_over(&self, old: &SlotMap) -> bool {
        let owned = (self.own_slots != old.own_slots).then(|| self.own_slots.iter());
        let open = self.facts.open.iter().map(|open| open.slot);
        open.chain(owned.into_iter().flatten())
            .any(|slot| self.is_here(slot) && !old.is_here(slot))
    }

    /// Whether the slot is this node's, and is being moved away key by key.
    pub fn is_migrating(&self, slot: Slot) -> bool {
        self.owner_at(slot) == Some(self.facts.myself)
            && self
                .open(slot)
                .is_some_and(|open| open.migrating_to.is_some())
    }

    /// Whether an abandoned migration has left keys of the slot on several nodes.
    pub fn is_split(&self, slot: Slot) -> bool {
        self.facts.split.iter().any(|it| it.0 == slot)
    }

    /// Whether `node` may send keys of the slot: from its owner, or to its owner if the slot is split.
    pub fn is_source(&self, slot: Slot, node: NodeId) -> bool {
        match self.is_split(slot) {
            true => self.own_slots.contains(slot) && self.facts.split.contains(&(slot, node)),
            false => self.owner(slot).is_some_and(|owner| owner.id == node),
        }
    }

    /// The reply for a slot that this node would serve, if lossless failover prevents that.
    pub(super) fn outage(&self, slot: Slot) -> Option<&ErrorReply> {
        self.facts.outage.as_ref().filter(|_| self.is_here(slot))
    }

    /// The slot's owner.
    pub fn owner(&self, slot: Slot) -> Option<&MapNode> {
        self.node(self.owner_at(slot)?)
    }

    /// The place of the slot's owner.
    pub(super) fn owner_at(&self, slot: Slot) -> Option<u16> {
        Some(self.owners[usize::from(slot)]).filter(|at| *at != NOBODY)
    }

    /// The node at a place.
    pub(super) fn node(&self, at: u16) -> Option<&MapNode> {
        self.facts.nodes.get(usize::from(at))
    }

    /// The slot, if it is being moved.
    pub fn open(&self, slot: Slot) -> Option<&OpenSlot> {
        let at = self
            .facts
            .open
            .binary_search_by_key(&slot, |open| open.slot);
        at.ok().map(|at| &self.facts.open[at])
    }

    /// Everything but the owners.
    pub fn facts(&self) -> &MapFacts {
        &self.facts
    }

    /// Whether this node or its primary owns the slot.
    pub fn is_of_my_group(&self, slot: Slot) -> bool {
        let owner = self.owner_at(slot);
        owner == Some(self.facts.myself) || owner.is_some() && owner == self.facts.primary
    }

    /// Whether a request for the slot waits for this node's promotion instead of being redirected.
    pub fn delays_redirection(&self, slot: Slot) -> bool {
        self.facts.awaits_promotion && !self.facts.is_down && self.is_of_my_group(slot)
    }

    /// Whether this node or its primary owns every slot.
    pub fn has_all_slots(&self) -> bool {
        self.has_all_slots
    }

    /// This node.
    pub fn me(&self) -> &MapNode {
        &self.facts.nodes[usize::from(self.facts.myself)]
    }

    /// This node's ID.
    pub fn my_id(&self) -> NodeId {
        self.me().id
    }

    /// The slots that a node owns.
    pub fn slots_of(&self, node: NodeId) -> SlotSet {
        let is_owner = |slot: &Slot| self.owner(*slot).is_some_and(|it| it.id == node);
        (0..SLOTS as Slot).filter(is_owner).collect()
    }

    /// The slots that this node owns.
    pub fn own_slots(&self) -> &SlotSet {
        &self.own_slots
    }

    /// Their digest; zero if there are none.
    pub fn own_digest(&self) -> i64 {
        self.digests[usize::from(self.facts.myself)]
    }

    /// The digest of the hidden slots.
    pub fn hidden_digest(&self) -> i64 {
        self.hidden_digest
    }

    /// Each node that owns slots, with their digest.
    pub fn owner_digests(&self) -> impl Iterator<Item = (NodeId, i64)> {
        let ids = self.facts.nodes.iter().map(|node| node.id);
        ids.zip(self.digests.iter().copied())
            .filter(|(_, digest)| *digest != 0)
    }

    /// The owner of the lowest assigned slot.
    pub fn first_owner(&self) -> Option<NodeId> {
        (0..SLOTS as Slot)
            .find_map(|slot| self.owner(slot))
            .map(|node| node.id)
    }

    /// Whether readers of some slots wait for an atomic migration.
    pub fn has_frozen_slots(&self) -> bool {
        self.has_frozen_slots
    }

    /// Whether this node takes part in a migration of either kind.
    pub fn is_moving(&self) -> bool {
        !self.facts.open.is_empty() || self.holds_writes || self.facts.has_jobs
    }

    /// Fails unless every slot has an owner, and the state of the cluster allows reads.
    pub fn require_readable(&self) -> Result<(), ErrorReply> {
        if self.facts.is_down && !self.facts.reads_when_down {
            return Err(self
                .facts
                .down_reason
                .clone()
                .unwrap_or(ErrorReply::CLUSTER_DOWN));
        }
        if !self.facts.split.is_empty() {
            return Err(ErrorReply::SLOT_IS_SPLIT);
        }
        self.is_complete
            .then_some(())
            .ok_or(ErrorReply::SLOT_NOT_SERVED)
    }

    /// Whether a node that runs or has slots cannot take part in distributed queries.
    pub fn is_mixed(&self) -> bool {
        self.facts
            .members
            .iter()
            .any(|it| it.access == Access::Unsupported && (it.has_slots || !it.is_failing))
    }

    /// Whether such a node keeps the others from sharing definitions and queries. It does if it has slots, and for Slotwise 0.3 always.
    pub fn prevents_sharing(&self) -> bool {
        self.is_mixed()
            && self.facts.members.iter().any(|it| {
                it.access == Access::Unsupported && it.has_slots
                    || it.predates(super::members::REVISION_3)
            })
    }

    /// Whether several primaries share index definitions and queries.
    pub fn shares_catalog(&self) -> bool {
        let members = self.facts.members.iter();
        let primaries = members.filter(|it| it.is_primary && it.access != Access::Unsupported);
        primaries.count() > 1 && !self.prevents_sharing()
    }

    /// Whether clients may stay subscribed to the slot's sharded channels. ASKING admits them while the slot is imported.
    pub fn has_channels(&self, slot: Slot) -> bool {
        self.channels.contains(slot)
    }

    /// Whether this map lacks the channels of a slot that `old` has.
    pub fn drops_channels_of(&self, old: &SlotMap) -> bool {
        !old.channels.is_subset(&self.channels)
    }
}

impl std::fmt::Debug for SlotMap {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        to.debug_struct("SlotMap")
            .field("serves", &SlotSet::from_wire(&self.serves))
            .field("facts", &self.facts)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(digit: u8) -> MapNode {
        MapNode {
            id: NodeId([digit; 40]),
            address: Address::NONE,
            client_address: ClientAddress::default(),
            hostname: "".into(),
        }
    }

    #[test]
    fn one_bit_says_that_nothing_else_needs_to_be_asked() {
        let facts = MapFacts {
            nodes: vec![node(b'a'), node(b'b')],
            open: vec![OpenSlot {
                slot: 7,
                migrating_to: Some(1),
                importing_from: None,
            }],
            ..MapFacts::default()
        };
        let owner = |slot| match slot {
            0..100 => Some(0),
            100..200 => Some(1),
            _ => None,
        };
        let map = SlotMap::new(facts.clone(), owner);
        assert!(map.serves(0) && map.serves(99));
        assert!(!map.serves(7) && !map.serves(100) && !map.serves(200));
        assert_eq!(map.owner(150).map(|node| node.id), Some(NodeId([b'b'; 40])));
        assert!(map.owner(200).is_none() && map.open(7).is_some() && map.open(8).is_none());
        assert!(map.is_of_my_group(7) && !map.is_of_my_group(150) && !map.is_of_my_group(200));
        let down = SlotMap::new(
            MapFacts {
                is_down: true,
                ..facts
            },
            owner,
        );
        assert!((0..SLOTS as Slot).all(|slot| !down.serves(slot)));
    }
}
