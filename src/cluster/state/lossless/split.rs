//! Slot commands that interrupt a key-by-key migration, as `redis-cli --cluster fix` does before it moves the remaining keys.
//!
//! The slot is then *split*: the record names the groups that may have keys of it, and no node serves it until they have moved those to
//! the owner.

use super::Lossless;
use crate::NodeId;
use crate::lossless::change::SlotChange;
use crate::state::SetSlot;
use crate::state::membership::Membership;
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::ErrorReply;

impl Lossless {
    /// The split slots, each with a node that must return keys. Those of a forgotten node are given up.
    pub(in crate::state) fn split_slots(&self, members: &Membership) -> Vec<(Slot, NodeId)> {
        let all = self.record().into_iter().flat_map(|it| it.split_slots());
        all.filter(|(_, node)| members.nodes.find(node).is_some())
            .collect()
    }

    /// Whether a slot is split, or open at both ends.
    pub(super) fn is_in_transit(&self, members: &Membership, slot: Slot) -> bool {
        let groups = self.record().map_or(&[][..], |record| &record.groups);
        let mut targets = groups.iter().filter(|it| it.importing.contains_key(&slot));
        members.owner(slot).is_some()
            && targets.any(|it| members.nodes.find(&it.primary_node()).is_some())
            && groups.iter().any(|it| it.migrating.contains_key(&slot))
    }

    /// Fails if a node runs a release without split slots, which sends no reports either.
    pub(super) fn check_can_split(&self, members: &Membership) -> Result<(), ErrorReply> {
        let is_older = |node| {
            let status = self.status_of(node).filter(|_| node != self.node);
            status.is_some_and(|it| it.identity.run != self.reports.of(node).run)
        };
        match members.nodes.iter().any(|(_, node)| is_older(node.id)) {
            true => Err(ErrorReply::SPLIT_UNSUPPORTED),
            false => Ok(()),
        }
    }

    /// The change for SETSLOT STABLE on a node that has `keys` in the slot.
    pub(super) fn closing_change(
        &self,
        members: &Membership,
        slot: Slot,
        keys: usize,
    ) -> Result<SlotChange, ErrorReply> {
        if !self.is_in_transit(members, slot) {
            return Ok(SlotChange::Stable);
        }
        let is_target = members.importing.contains_key(&slot);
        // A restarted primary may lack keys that its replicas have.
        if is_target && self.led_group().is_none() {
            return Err(ErrorReply::LOSSLESS_OUTDATED);
        }
        match if is_target {
            keys > 0
        } else {
            members.migrating.contains_key(&slot)
        } {
            true => self.check_can_split(members).map(|()| SlotChange::Split),
            false => Ok(SlotChange::Stable),
        }
    }

    /// The reply to a SETSLOT of a split slot, unless it is STABLE. Naming the owner again is allowed, and changes nothing.
    pub(super) fn reply_if_split(
        &self,
        members: &Membership,
        slot: Slot,
        action: SetSlot<'_>,
        names_owner: bool,
    ) -> Option<Result<(), ErrorReply>> {
        self.split_slots(members).iter().find(|it| it.0 == slot)?;
        match action {
            SetSlot::Stable { .. } => None,
            SetSlot::Node { .. } | SetSlot::Importing(_) if names_owner => Some(Ok(())),
            _ => Some(Err(ErrorReply::SLOT_IS_SPLIT)),
        }
    }
}
