//! Claims: which slots a node says are its own, and who is right (specification, 4.3 and 4.4).
//!
//! A slot goes to the node that claims it under the higher epoch. A node that loses its last slot that way becomes a
//! replica of the new owner: so a primary that returns after a failover finds its place.

use super::super::action::Action;
use super::super::node_id::NodeId;
use super::super::packet::{self, Header, Kind};
use super::super::slots::SlotSet;
use super::Cluster;
use super::table::NodeKey;
use crate::base::slot::{SLOTS, Slot};

/// The longest that one transaction defers claims.
const DEFERRAL_MS_MAX: i64 = 5000;

impl Cluster {
    /// Begins or ends a transaction like DELSLOTS, ADDSLOTS, BUMPEPOCH, within which the old owner must not regain the slots. Claims
    /// are repeated in every ping, so none is lost.
    pub fn defer_claims(&mut self, now_ms: i64, begins: bool) {
        self.claims_deferred_until_ms = if begins { now_ms + DEFERRAL_MS_MAX } else { 0 };
    }

    fn defers_claims(&self) -> bool {
        self.now_ms < self.claims_deferred_until_ms
    }

    /// Handles the slots that the sender's header claims: binds those that it may have, and corrects wrong claims.
    pub(super) fn on_claims(&mut self, sender: NodeKey, header: &Header) {
        let is_primary = self.nodes[sender].is_primary();
        self.with_jobs(self.now_ms, |jobs, cx| {
            jobs.confirm_takeovers(cx, sender, &header.slots)
        });
        let owner = match is_primary {
            true => Some(sender),
            false => self.nodes[sender].primary,
        };
        let differs = owner.is_some_and(|owner| self.nodes[owner].slots != header.slots);
        if !differs || self.defers_claims() {
            return;
        }
        if is_primary {
            self.take_claims(sender, header.config_epoch, &header.slots);
        }
        self.correct(sender, header);
    }

    /// If the sender, or its primary, claims slots under an old epoch, tells it the owner of the first of them.
    fn correct(&mut self, sender: NodeKey, header: &Header) {
        let newer = header.slots.iter().find_map(|slot| {
            let owner = self.owner(slot)?;
            let is_newer = owner != sender
                && !self.unclaimed.contains(slot)
                && self.nodes[owner].config_epoch > header.config_epoch;
            is_newer.then_some(owner)
        });
        let Some(owner) = newer else {
            return;
        };
        let text = format!(
            "Node {} has old slots configuration, sending an UPDATE message about {}",
            self.nodes[sender].id, self.nodes[owner].id
        );
        self.note(log::Level::Debug, text);
        let slots = self.claimed_slots(owner);
        let of = &self.nodes[owner];
        let packet = packet::update(&self.header(), of.config_epoch, of.id, &slots);
        self.send_to(sender, Kind::Update, packet);
    }

    /// UPDATE: what this node knows of `id` is out of date.
    pub(super) fn on_update(&mut self, id: NodeId, config_epoch: u64, slots: &SlotSet) {
        let Some(key) = self.nodes.find(&id) else {
            return;
        };
        // This node knows its own slots best.
        if key == self.myself
            || self.nodes[key].config_epoch >= config_epoch
            || self.defers_claims()
        {
            return;
        }
        self.set_as_primary(key);
        self.nodes[key].config_epoch = config_epoch;
        self.save_durably();
        self.take_claims(key, config_epoch, slots);
    }

    /// Binds to `claimer` the slots that it claims and may have.
    fn take_claims(&mut self, claimer: NodeKey, config_epoch: u64, claimed: &SlotSet) {
        if claimer == self.myself {
            return;
        }
        self.with_jobs(self.now_ms, |jobs, cx| {
            jobs.defend_takeovers(cx, claimer, config_epoch, claimed)
        });
        self.redirect_open_slots(claimer, config_epoch);
        let my_owner = self.primary_of(self.myself);
        let (mut taken, mut lost) = (SlotSet::default(), SlotSet::default());
        let mut claimed_count = 0;
        for slot in 0..SLOTS as Slot {
            let owner = self.owner(slot);
            if !claimed.contains(slot) {
                if owner == Some(claimer) {
                    // The slot stays bound, so that clients are still sent to a node that knows the new owner.
                    self.unclaimed.insert(slot);
                }
                continue;
            }
            claimed_count += 1;
            if owner == Some(claimer) {
                self.unclaimed.remove(slot);
                continue;
            }
            // Only its source can claim a slot that is being moved here.
            let source = self.importing.get(&slot);
            if source.is_some_and(|source| *source != claimer) && !self.me().is_replica() {
                continue;
            }
            let is_older = owner.is_some_and(|key| self.nodes[key].config_epoch < config_epoch);
            if !self.is_free(slot) && !is_older {
                continue;
            }
            if owner == Some(self.myself) {
                taken.insert(slot);
            }
            // On a replica, a move is over when the slot leaves its replica group. The primary may never send that.
            let group = |key: NodeKey| self.nodes[key].shard_id;
            if self.me().is_replica() && owner.map(group) != Some(group(claimer)) {
                self.close_slot(slot);
            }
            if owner == Some(my_owner) {
                lost.insert(slot);
            }
            self.unbind(slot);
            self.bind(slot, claimer);
            self.save_by_tick();
            self.check_health_soon();
        }
        self.settle(claimer, my_owner, taken, lost.len(), claimed_count);
        if !lost.is_empty() {
            self.with_jobs(self.now_ms, |jobs, cx| {
                jobs.note_lost_slots(cx, claimer, &lost)
            });
        }
    }

    /// After a failover in another replica group, its new primary is the other end of the open slots.
    fn redirect_open_slots(&mut self, primary: NodeKey, config_epoch: u64) {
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
            self.todo.map = true;
            self.save_soon();
        }
    }

    /// Another node of this replica group that owns slots. They may differ from those that it took over in a failover.
    fn successor(&self) -> Option<NodeKey> {
        let mut owners = self.nodes.iter().filter(|(_, node)| node.slot_count > 0);
        let found =
            owners.find(|(key, node)| *key != self.myself && node.shard_id == self.me().shard_id);
        found.map(|(key, _)| key)
    }

    /// Decides what this node does after `claimer` has taken slots: become a replica, or drop the keys.
    fn settle(
        &mut self,
        claimer: NodeKey,
        my_owner: NodeKey,
        taken: SlotSet,
        taken_from_us: usize,
        claimed_count: usize,
    ) {
        let may_follow = self.settings.allow_replica_migration || claimed_count == taken_from_us;
        let grand = self.me().primary.and_then(|key| self.nodes[key].primary);
        let heir = if taken_from_us == 0 || self.nodes[my_owner].slot_count > 0 {
            None
        } else {
            self.successor().or(may_follow.then_some(claimer))
        };
        if let Some(heir) = heir {
            let name = self.nodes[heir].name_for_log();
            self.note(
                log::Level::Info,
                format!(
                    "Configuration change detected. Reconfiguring myself as a replica of {name}"
                ),
            );
            self.replicate_from(heir);
            self.save_durably();
        } else if let Some(grand) = grand.filter(|key| *key != self.myself) {
            let name = self.nodes[grand].name_for_log();
            self.note(
                log::Level::Info,
                format!(
                    "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {name}"
                ),
            );
            self.replicate_from(grand);
            self.save_durably();
        } else if !taken.is_empty() {
            self.act(Action::DropKeys(taken));
        }
    }
}
