//! The changes of the record, and their conditions. Every keeper applies them in log order, so the result depends on nothing else.

use std::collections::BTreeMap;

use borsh::{BorshDeserialize, BorshSerialize};

use super::record::{Group, Handoff, Identity, Member, Phase, Receipt, Record, Voter};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::ErrorReply;

/// The number of forgotten keepers that the record lists.
const RETIRED_MAX: usize = 16;

/// The content of a Raft entry.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Command {
    Propose(Proposal),
    AddKeeper { node: NodeId, disk: u64 },
    RemoveKeeper(u64),
}

/// Changes of one node. Each proposal names its predecessor, so a retransmitted or delayed one is applied at most once, and never
/// after a later one.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct Proposal {
    pub by: Identity,
    pub id: u64,
    pub previous: Option<u64>,
    pub changes: Vec<Change>,
}

/// A change. Unless it names a group, it concerns the one that its proposer leads.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Change {
    /// Records the primaries and their slots, under epochs above `last_epoch`.
    TurnOn {
        last_epoch: u64,
        primaries: Vec<(Identity, SlotSet)>,
    },
    TurnOff,
    /// Gives the proposer a group without slots.
    CreateGroup,
    /// Removes the proposer's group if it is empty.
    RemoveGroup,
    /// Makes the proposer the primary of the group with this epoch, if it is in sync.
    Promote {
        epoch: u64,
    },
    /// Makes the proposer the primary of this group, even if it is not in sync.
    TakeOver {
        group: u64,
    },
    AddReplica(Member),
    RemoveReplica(Member),
    /// CLUSTER ADDSLOTS. The slots in `released` may have an owner.
    AddSlots {
        slots: SlotSet,
        released: SlotSet,
    },
    /// CLUSTER DELSLOTS. Slots of other groups are skipped.
    DeleteSlots(SlotSet),
    SetSlot(Slot, SlotChange),
    OpenHandoff(Handoff),
    CompleteHandoff(NodeId),
    CancelHandoff(NodeId),
    Forget(NodeId),
}

/// CLUSTER SETSLOT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum SlotChange {
    Migrating(NodeId),
    Importing(NodeId),
    Stable,
    /// `has_keys` says whether the proposer has keys in the slot.
    Owner {
        to: Identity,
        has_keys: bool,
    },
    /// Ends a migration whose target may have keys. The slot is split until that has sent SETSLOT STABLE without any.
    Split,
    /// Gives a split slot to the proposer. It stays split, since the old owner may have keys.
    TakeSplit,
}

/// Why a change was not applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Rejection {
    /// The state that the proposer relied on has changed.
    Outdated,
    Busy(Slot),
    NotOwner(Slot),
    AlreadyOwner(Slot),
    HasKeys(Slot),
    InHandoff(Slot),
}

impl From<Rejection> for ErrorReply {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Outdated => ErrorReply::LOSSLESS_OUTDATED,
            Rejection::Busy(slot) => ErrorReply::slot_is_busy(slot),
            Rejection::NotOwner(slot) => ErrorReply::not_the_owner(slot),
            Rejection::AlreadyOwner(slot) => ErrorReply::already_the_owner(slot),
            Rejection::HasKeys(slot) => ErrorReply::slot_has_keys(slot),
            Rejection::InHandoff(slot) => ErrorReply::slot_is_in_migration(slot),
        }
    }
}

pub type Outcome = Result<(), Rejection>;

fn require(condition: bool) -> Outcome {
    condition.then_some(()).ok_or(Rejection::Outdated)
}

impl Record {
    /// The ID of the last proposal of `node` that was applied.
    pub fn last_proposal(&self, node: NodeId) -> Option<u64> {
        self.receipts.get(&node).map(|receipt| receipt.proposal)
    }

    /// The split slots, each with a primary that must return keys to its owner. Such a group both imports and migrates the slot.
    pub fn split_slots(&self) -> impl Iterator<Item = (Slot, NodeId)> {
        self.groups.iter().flat_map(|group| {
            let slots = group
                .migrating
                .keys()
                .filter(|it| group.importing.contains_key(it));
            slots.map(|slot| (*slot, group.primary_node()))
        })
    }

    /// Applies the entry at `version.index`. Returns false if it has no effect.
    pub fn execute(&mut self, command: &Command) -> bool {
        match *command {
            Command::Propose(ref proposal) => {
                let node = proposal.by.member.node;
                if self.last_proposal(node) != proposal.previous {
                    return false;
                }
                let changes = (0..).zip(&proposal.changes);
                let rejections = changes
                    .filter_map(|(at, change)| Some((at, self.apply(&proposal.by, change).err()?)));
                let receipt = Receipt {
                    proposal: proposal.id,
                    rejections: rejections.collect(),
                };
                self.receipts.insert(node, receipt);
            }
            Command::AddKeeper { node, disk }
                if self.keepers.iter().all(|keeper| keeper.disk != disk) =>
            {
                self.keepers.push(Voter {
                    id: self.version.index,
                    node,
                    disk,
                });
            }
            Command::RemoveKeeper(id) if self.keepers.len() > 1 && self.keeper(id).is_some() => {
                self.keepers.retain(|keeper| keeper.id != id);
            }
            _ => return false,
        }
        debug_assert!(self.is_valid(), "{command:?} has broken {self:?}");
        true
    }

    /// Applies one change that `by` has proposed.
    pub fn apply(&mut self, by: &Identity, change: &Change) -> Outcome {
        require(match change {
            Change::TurnOn { .. } => self.phase == Phase::Starting,
            Change::TurnOff => self.phase != Phase::Off,
            _ => self.phase == Phase::On,
        })?;
        let node = by.member.node;
        match change {
            Change::TurnOn {
                last_epoch,
                primaries,
            } => {
                let mut next = Record {
                    phase: Phase::On,
                    last_epoch: *last_epoch,
                    ..self.clone()
                };
                require(next.is_valid())?;
                for (primary, slots) in primaries {
                    let at = next.ensure_group(primary)?;
                    next.groups[at].slots = slots.clone();
                }
                require(next.is_valid())?;
                *self = next;
            }
            Change::TurnOff => {
                self.phase = Phase::Off;
                self.handoffs.clear();
                // Slots have moved without new epochs. Gossip decides again now, so each owner needs one above all outdated claims.
                for at in 0..self.groups.len() {
                    self.groups[at].epoch = self.next_epoch();
                }
            }
            Change::CreateGroup => drop(self.ensure_group(by)?),
            Change::RemoveGroup => self.remove_empty_group(node),
            Change::Promote { epoch } => {
                let at =
                    self.position(|group| group.epoch == *epoch && group.has_member(&by.member))?;
                self.promote(self.groups[at].id, by)?;
            }
            Change::TakeOver { group } => self.promote(*group, by)?,
            Change::AddReplica(member) => {
                require(member.node != node && self.group_of(member).is_none())?;
                let at = self.position(|group| group.primary == *by)?;
                self.groups[at]
                    .replicas
                    .retain(|other| other.node != member.node);
                self.groups[at].replicas.push(*member);
            }
            Change::RemoveReplica(member) => {
                let at = self.position(|group| group.primary == *by)?;
                self.groups[at].replicas.retain(|other| other != member);
            }
            Change::AddSlots { slots, released } => {
                for slot in slots.iter() {
                    self.check_no_handoff(slot)?;
                    if self.owner(slot).is_some() && !released.contains(slot) {
                        return Err(Rejection::Busy(slot));
                    }
                }
                let at = self.position(|group| group.primary == *by)?;
                slots.iter().for_each(|slot| self.assign(slot, at));
            }
            Change::DeleteSlots(slots) => {
                slots
                    .iter()
                    .try_for_each(|slot| self.check_no_handoff(slot))?;
                let at = self.position(|group| group.primary_node() == node)?;
                for slot in slots.iter() {
                    self.groups[at].slots.remove(slot);
                    self.groups[at].importing.remove(&slot);
                }
            }
            Change::SetSlot(slot, change) => self.set_slot(by, *slot, *change)?,
            Change::OpenHandoff(handoff) => {
                let source = &self.groups[self.position(|group| group.primary == *by)?];
                require(handoff.source == node && self.led_by(handoff.target).is_some())?;
                require(handoff.slots.iter().all(|slot| source.slots.contains(slot)))?;
                handoff
                    .slots
                    .iter()
                    .try_for_each(|slot| self.check_no_handoff(slot))?;
                self.handoffs.push(handoff.clone());
            }
            Change::CompleteHandoff(job) => {
                let target = self.position(|group| group.primary == *by)?;
                let at = self
                    .handoffs
                    .iter()
                    .position(|open| open.job == *job && open.target == node);
                let handoff = self.handoffs.remove(at.ok_or(Rejection::Outdated)?);
                handoff
                    .slots
                    .iter()
                    .for_each(|slot| self.assign(slot, target));
                self.note_successor(handoff.source, node);
            }
            Change::CancelHandoff(job) => self.handoffs.retain(|open| open.job != *job),
            Change::Forget(other) => self.forget(*other),
        }
        Ok(())
    }

    fn position(&self, matches: impl Fn(&Group) -> bool) -> Result<usize, Rejection> {
        self.groups
            .iter()
            .position(matches)
            .ok_or(Rejection::Outdated)
    }

    fn next_epoch(&mut self) -> u64 {
        self.last_epoch += 1;
        self.last_epoch
    }

    /// The index of the group that `primary` leads. A node that is in no group gets a new one.
    fn ensure_group(&mut self, primary: &Identity) -> Result<usize, Rejection> {
        if let Ok(at) = self.position(|group| group.primary == *primary) {
            return Ok(at);
        }
        self.remove_empty_group(primary.member.node);
        require(
            self.led_by(primary.member.node).is_none() && self.group_of(&primary.member).is_none(),
        )?;
        let epoch = self.next_epoch();
        self.groups.push(Group {
            id: epoch,
            epoch,
            primary: *primary,
            replicas: Vec::new(),
            slots: SlotSet::default(),
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            successor: None,
        });
        Ok(self.groups.len() - 1)
    }

    fn remove_empty_group(&mut self, primary: NodeId) {
        if let Ok(at) = self.position(|group| group.primary_node() == primary && group.is_empty()) {
            self.groups.remove(at);
            self.cancel_handoffs_of(primary);
        }
    }

    fn cancel_handoffs_of(&mut self, primary: NodeId) {
        self.handoffs
            .retain(|open| open.source != primary && open.target != primary);
    }

    fn promote(&mut self, id: u64, by: &Identity) -> Outcome {
        let new = by.member.node;
        if let Some(other) = self.led_by(new).filter(|other| other.id != id) {
            require(other.is_empty())?;
            self.remove_empty_group(new);
        }
        let at = self.position(|group| group.id == id)?;
        self.groups[at].epoch = self.next_epoch();
        let group = &mut self.groups[at];
        // After a takeover by a node that is not in sync, its data is the only valid copy.
        let keeps_members = group.has_member(&by.member);
        let old = std::mem::replace(&mut group.primary, *by).member;
        group.replicas.push(old);
        group
            .replicas
            .retain(|member| keeps_members && member.node != new);
        self.cancel_handoffs_of(old.node);
        for group in &mut self.groups {
            let peers = group
                .migrating
                .values_mut()
                .chain(group.importing.values_mut());
            for peer in peers
                .chain(&mut group.successor)
                .filter(|peer| **peer == old.node)
            {
                *peer = new;
            }
        }
        Ok(())
    }

    fn check_no_handoff(&self, slot: Slot) -> Outcome {
        match self.handoffs.iter().any(|open| open.slots.contains(slot)) {
            true => Err(Rejection::InHandoff(slot)),
            false => Ok(()),
        }
    }

    /// Moves a slot to the group at index `to`.
    fn assign(&mut self, slot: Slot, to: usize) {
        for group in &mut self.groups {
            group.slots.remove(slot);
            group.migrating.remove(&slot);
        }
        let group = &mut self.groups[to];
        group.slots.insert(slot);
        group.importing.remove(&slot);
        group.successor = None;
    }

    fn note_successor(&mut self, source: NodeId, target: NodeId) {
        if let Ok(at) = self.position(|group| group.primary_node() == source && group.is_empty()) {
            self.groups[at].successor = Some(target);
        }
    }

    fn set_slot(&mut self, by: &Identity, slot: Slot, change: SlotChange) -> Outcome {
        require(usize::from(slot) < SLOTS)?;
        self.check_no_handoff(slot)?;
        let node = by.member.node;
        let owner = self.owner(slot).map(Group::primary_node);
        let is_owner = owner == Some(node);
        match change {
            SlotChange::Migrating(_) if !is_owner => return Err(Rejection::NotOwner(slot)),
            SlotChange::Importing(_) if is_owner => return Err(Rejection::AlreadyOwner(slot)),
            SlotChange::Migrating(to) => {
                let at = self.position(|group| group.primary == *by)?;
                self.groups[at].migrating.insert(slot, to);
            }
            SlotChange::Importing(from) => {
                let at = self.position(|group| group.primary == *by)?;
                self.groups[at].importing.insert(slot, from);
                self.groups[at].successor = None;
            }
            SlotChange::Split | SlotChange::TakeSplit => {
                let proposer = self.position(|group| group.primary == *by)?;
                let old = self.position(|group| group.slots.contains(slot))?;
                let new = if change == SlotChange::Split {
                    old
                } else {
                    proposer
                };
                self.assign(slot, new);
                let owner = self.groups[new].primary_node();
                for (at, group) in self.groups.iter_mut().enumerate() {
                    if at != new && (at == old || group.importing.contains_key(&slot)) {
                        group.migrating.insert(slot, owner);
                        group.importing.insert(slot, owner);
                    }
                }
            }
            SlotChange::Stable => {
                if let Ok(at) = self.position(|group| group.primary_node() == node) {
                    self.groups[at].migrating.remove(&slot);
                    self.groups[at].importing.remove(&slot);
                }
            }
            SlotChange::Owner { to, has_keys } => {
                let target = to.member.node;
                // Tools tell every primary of a move. Only the two that take part in it decide.
                if owner.is_some() && !is_owner && target != node
                    || is_owner && target == node && has_keys
                {
                    return Ok(());
                }
                if is_owner && has_keys {
                    return Err(Rejection::HasKeys(slot));
                }
                // A restarted owner may lack keys that its replicas have.
                if is_owner || target == node {
                    self.position(|group| group.primary == *by)?;
                }
                let is_drained = is_owner
                    || self
                        .owner(slot)
                        .is_some_and(|group| group.migrating.contains_key(&slot));
                let at = self.position(|group| group.primary_node() == target);
                // If a group imports the slot, a target without a group may be its deposed primary.
                require(
                    at.is_ok()
                        || self
                            .groups
                            .iter()
                            .all(|group| !group.importing.contains_key(&slot)),
                )?;
                let at = at.or_else(|_| self.ensure_group(&to))?;
                self.assign(slot, at);
                if let Some(source) = owner.filter(|_| is_drained) {
                    self.note_successor(source, target);
                }
            }
        }
        Ok(())
    }

    /// A group with slots stays, so that its primary finds them again if it returns before ADDSLOTS has reassigned them.
    fn forget(&mut self, node: NodeId) {
        self.remove_empty_group(node);
        self.cancel_handoffs_of(node);
        self.receipts.remove(&node);
        for group in &mut self.groups {
            group.replicas.retain(|member| member.node != node);
            group.migrating.retain(|_, peer| *peer != node);
            group.importing.retain(|_, peer| *peer != node);
        }
        for keeper in self.keepers.iter().filter(|keeper| keeper.node == node) {
            if !self.retired.contains(&keeper.disk) {
                self.retired.insert(0, keeper.disk);
            }
        }
        self.retired.truncate(RETIRED_MAX);
    }
}
