//! Slot owners and open slots.

use std::collections::BTreeMap;

use super::Membership;
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::{NodeFlags, SlotSet};
use slotwise_foundation::base::slot::Slot;

impl Membership {
    /// Gives a slot that nobody owns to `key`.
    pub fn bind(&mut self, env: &mut Env, slot: Slot, key: NodeKey) {
        let owner = &mut self.slots[usize::from(slot)];
        assert!(owner.is_none(), "the slot has no owner");
        *owner = Some(key);
        let node = &mut self.nodes[key];
        assert!(node.slots.insert(slot));
        node.slot_count += 1;
        let is_first = node.slot_count == 1;
        env.todo.map = true;
        // If the cluster has replicas, they may move to a new primary with slots.
        if is_first && self.nodes.iter().any(|(_, node)| !node.replicas.is_empty()) {
            self.nodes[key].flags.put(NodeFlags::MIGRATE_TO, true);
        }
    }

    /// Takes a slot from its owner; returns whether it had one.
    pub fn unbind(&mut self, env: &mut Env, slot: Slot) -> bool {
        let Some(key) = self.slots[usize::from(slot)].take() else {
            return false;
        };
        let node = &mut self.nodes[key];
        assert!(node.slots.remove(slot));
        node.slot_count -= 1;
        self.unclaimed.remove(slot);
        env.todo.map = true;
        true
    }

    /// Takes all slots from `key`.
    pub fn unbind_all(&mut self, env: &mut Env, key: NodeKey) {
        let slots: Vec<Slot> = self.nodes[key].slots.iter().collect();
        for slot in slots {
            self.unbind(env, slot);
        }
    }

    /// Whether any node may take the slot: it has no owner, or one that does not claim it any more.
    pub fn is_free(&self, slot: Slot) -> bool {
        self.owner(slot).is_none() || self.unclaimed.contains(slot)
    }

    /// Ends the move of one slot.
    pub fn close_slot(&mut self, slot: Slot) {
        self.migrating.remove(&slot);
        self.importing.remove(&slot);
    }

    /// Ends all moves of slots.
    pub fn close_slots(&mut self, env: &mut Env) {
        self.migrating.clear();
        self.importing.clear();
        env.todo.map = true;
    }

    /// The node's slots that it is known to claim.
    pub fn claimed_slots(&self, key: NodeKey) -> SlotSet {
        let slots = self.nodes[key].slots.iter();
        slots
            .filter(|slot| !self.unclaimed.contains(*slot))
            .collect()
    }

    /// After a failover in another replica group, its new primary is the other end of the open slots.
    pub fn redirect_open_slots(&mut self, env: &mut Env, primary: NodeKey, config_epoch: u64) {
        let mut has_changed = false;
        for peer in self
            .migrating
            .values_mut()
            .chain(self.importing.values_mut())
        {
            let old = &self.nodes[*peer];
            if old.shard_id == self.nodes[primary].shard_id && old.config_epoch < config_epoch {
                (*peer, has_changed) = (primary, true);
            }
        }
        if has_changed {
            env.todo.map = true;
            env.save_soon();
        }
    }

    /// Whether SETSLOT NODE depends on the slot's keys here: this node owns the slot, or is moving it away.
    pub fn may_hold_keys(&self, slot: Slot) -> bool {
        self.owner(slot) == Some(self.myself) || self.migrating.contains_key(&slot)
    }

    /// Whether clients can write new keys of the slot here: this node owns it, and is not moving it away.
    pub fn may_gain_keys(&self, slot: Slot) -> bool {
        self.owner(slot) == Some(self.myself) && !self.migrating.contains_key(&slot)
    }

    pub fn assign_on_replica(&mut self, env: &mut Env, slot: Slot, key: NodeKey) {
        let primary = self.primary_of(self.myself);
        self.migrating.remove(&slot);
        if key == primary {
            self.importing.remove(&slot);
        }
        // The loss of the last slot is left to the new owner's claim, on which this replica follows that node.
        if self.owner(slot) != Some(primary) || self.nodes[primary].slot_count > 1 {
            self.unbind(env, slot);
            self.bind(env, slot, key);
        }
    }

    pub fn take_slot(&mut self, env: &mut Env, slot: Slot) {
        self.unbind(env, slot);
        self.bind(env, slot, self.myself);
    }

    /// Keys of lost slots are not deleted here. An atomic migration deletes its own, and `redis-cli --cluster fix` moves the others.
    pub fn set_owners(&mut self, env: &mut Env, owners: &BTreeMap<NodeKey, &SlotSet>) {
        self.unclaimed.clear();
        let none = SlotSet::default();
        let mut vacated = SlotSet::default();
        for key in self.nodes.keys() {
            let wanted = owners.get(&key).copied().unwrap_or(&none);
            if self.nodes[key].slots == *wanted {
                continue;
            }
            let had = self.nodes[key].slots.clone();
            for slot in had.iter().filter(|slot| !wanted.contains(*slot)) {
                self.unbind(env, slot);
                vacated.insert(slot);
            }
            for slot in wanted.iter().filter(|slot| !had.contains(*slot)) {
                if self.unbind(env, slot) || vacated.contains(slot) {
                    self.nodes[key].took_slots_ms = Some(env.now_ms);
                }
                self.bind(env, slot, key);
            }
            env.save_by_tick();
        }
    }

    /// The slot's owner.
    pub fn owner(&self, slot: Slot) -> Option<NodeKey> {
        self.slots[usize::from(slot)]
    }
}
