//! The owners of slots as this node knows them: binding, unbinding, slots that are being moved, and the map for the shards.

use std::sync::Arc;

use super::super::flags::NodeFlags;
use super::super::slot_map::{MapFacts, MapNode, OpenSlot, SlotMap};
use super::super::slots::SlotSet;
use super::Cluster;
use super::node::Node;
use super::table::NodeKey;
use crate::base::slot::{SLOTS, Slot};
use crate::base::sort::ColdSort;

impl Cluster {
    /// Gives a slot that nobody owns to `key`.
    pub(super) fn bind(&mut self, slot: Slot, key: NodeKey) {
        let owner = &mut self.slots[usize::from(slot)];
        assert!(owner.is_none(), "the slot has no owner");
        *owner = Some(key);
        let node = &mut self.nodes[key];
        assert!(node.slots.insert(slot));
        node.slot_count += 1;
        let is_first = node.slot_count == 1;
        self.todo.map = true;
        // If the cluster has replicas, they may move to a new primary with slots.
        if is_first && self.nodes.iter().any(|(_, node)| !node.replicas.is_empty()) {
            self.nodes[key].flags.put(NodeFlags::MIGRATE_TO, true);
        }
    }

    /// Takes a slot from its owner; returns whether it had one.
    pub(super) fn unbind(&mut self, slot: Slot) -> bool {
        let Some(key) = self.slots[usize::from(slot)].take() else {
            return false;
        };
        let node = &mut self.nodes[key];
        assert!(node.slots.remove(slot));
        node.slot_count -= 1;
        self.unclaimed.remove(slot);
        self.todo.map = true;
        true
    }

    /// Takes all slots from `key`.
    pub(super) fn unbind_all(&mut self, key: NodeKey) {
        let slots: Vec<Slot> = self.nodes[key].slots.iter().collect();
        for slot in slots {
            self.unbind(slot);
        }
    }

    /// Whether any node may take the slot: it has no owner, or one that does not claim it any more.
    pub(super) fn is_free(&self, slot: Slot) -> bool {
        self.owner(slot).is_none() || self.unclaimed.contains(slot)
    }

    /// Ends the move of one slot.
    pub(super) fn close_slot(&mut self, slot: Slot) {
        self.migrating.remove(&slot);
        self.importing.remove(&slot);
    }

    /// Ends all moves of slots.
    pub(super) fn close_slots(&mut self) {
        self.migrating.clear();
        self.importing.clear();
        self.todo.map = true;
    }

    /// The node's slots that it is known to claim.
    pub(super) fn claimed_slots(&self, key: NodeKey) -> SlotSet {
        let slots = self.nodes[key].slots.iter();
        slots
            .filter(|slot| !self.unclaimed.contains(*slot))
            .collect()
    }

    /// The map for the shards. They get a new one by [`Action::PublishMap`](super::super::Action::PublishMap).
    pub fn slot_map(&self) -> SlotMap {
        let mut keys: Vec<NodeKey> = Vec::new();
        let place = |key: NodeKey, keys: &mut Vec<NodeKey>| -> u16 {
            let at = keys.iter().position(|known| *known == key);
            at.unwrap_or_else(|| {
                keys.push(key);
                keys.len() - 1
            }) as u16
        };
        let myself = place(self.myself, &mut keys);
        let primary = self.me().primary.map(|key| place(key, &mut keys));
        let mut open: Vec<OpenSlot> = Vec::new();
        let mut under_way: Vec<Slot> = self.migrating.keys().copied().collect();
        under_way.extend(self.importing.keys());
        under_way.cold_sort();
        under_way.dedup();
        // A replica only remembers its primary's open slots for its promotion.
        under_way.retain(|_| !self.me().is_replica());
        for slot in under_way {
            open.push(OpenSlot {
                slot,
                migrating_to: self.migrating.get(&slot).map(|key| place(*key, &mut keys)),
                importing_from: self.importing.get(&slot).map(|key| place(*key, &mut keys)),
            });
        }
        // Neighbouring slots mostly have the same owner, so its place is remembered.
        let mut owners: Vec<Option<u16>> = Vec::with_capacity(SLOTS);
        let mut last: Option<(NodeKey, u16)> = None;
        for owner in self.slots.iter() {
            owners.push(owner.map(|key| match last {
                Some((known, at)) if known == key => at,
                _ => {
                    let at = place(key, &mut keys);
                    last = Some((key, at));
                    at
                }
            }));
        }
        let node = |node: &Node| MapNode {
            id: node.id,
            address: node.address,
            client_address: node.client_address,
            hostname: node.hostname.as_str().into(),
        };
        let handoffs = self
            .jobs
            .active()
            .iter()
            .filter(|job| job.is_handing_off() && self.is_lossless());
        let frozen: SlotSet = handoffs
            .flat_map(|job| job.slots.iter())
            .chain(self.departing_slots())
            .collect();
        let facts = MapFacts {
            nodes: keys.iter().map(|key| node(&self.nodes[*key])).collect(),
            members: self.query_members().collect(),
            myself,
            primary,
            is_replica: self.me().is_replica(),
            open,
            held: self.jobs.held().iter().chain(frozen.iter()).collect(),
            frozen,
            has_jobs: !self.jobs.active().is_empty(),
            outage: self.outage().cloned(),
            down_reason: self.missing_primary(),
            is_handing_off: self.jobs.is_handing_off(),
            hidden: self
                .jobs
                .hidden_slots(&self.nodes[self.primary_of(self.myself)]),
            is_down: self.health.is_down,
            reads_when_down: self.settings.reads_when_down && !self.may_be_stale(),
            pubsubshard_when_down: self.settings.pubsubshard_when_down,
            endpoint: self.settings.endpoint,
        };
        SlotMap::new(facts, |slot| owners[usize::from(slot)])
    }

    /// The map, for a driver that starts.
    pub fn shared_slot_map(&self) -> Arc<SlotMap> {
        Arc::new(self.slot_map())
    }
}
