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
use slotwise_foundation::base::slot::{SLOTS, Slot};

/// The longest that one transaction defers claims.
const DEFERRAL_MS_MAX: i64 = 5000;

impl Cluster {
    /// Begins or ends a transaction like DELSLOTS, ADDSLOTS, BUMPEPOCH, within which the old owner must not regain the slots. Claims
    /// are repeated in every ping, so none is lost.
    pub fn defer_claims(&mut self, now_ms: i64, begins: bool) {
        self.claims_deferred_until_ms = if begins { now_ms + DEFERRAL_MS_MAX } else { 0 };
    }

    fn defers_claims(&self) -> bool {
        self.env.now_ms < self.claims_deferred_until_ms
    }

    /// Handles the slots that the sender's header claims: binds those that it may have, and corrects wrong claims.
    pub(super) fn on_claims(&mut self, sender: NodeKey, header: &Header) {
        let is_primary = self.members.nodes[sender].is_primary();
        self.with_jobs(self.env.now_ms, |jobs, cx| {
            jobs.confirm_takeovers(cx, sender, &header.slots)
        });
        let owner = match is_primary {
            true => Some(sender),
            false => self.members.nodes[sender].primary,
        };
        let differs = owner.is_some_and(|owner| self.members.nodes[owner].slots != header.slots);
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
                && !self.members.unclaimed.contains(slot)
                && self.members.nodes[owner].config_epoch > header.config_epoch;
            is_newer.then_some(owner)
        });
        let Some(owner) = newer else {
            return;
        };
        let text = format!(
            "Node {} has old slots configuration, sending an UPDATE message about {}",
            self.members.nodes[sender].id, self.members.nodes[owner].id
        );
        self.env.note(log::Level::Debug, text);
        let slots = self.members.claimed_slots(owner);
        let of = &self.members.nodes[owner];
        let packet = packet::update(&self.header(), of.config_epoch, of.id, &slots);
        self.members
            .send_to(&mut self.env, sender, Kind::Update, packet);
    }

    /// UPDATE: what this node knows of `id` is out of date.
    pub(super) fn on_update(&mut self, id: NodeId, config_epoch: u64, slots: &SlotSet) {
        let Some(key) = self.members.nodes.find(&id) else {
            return;
        };
        // This node knows its own slots best.
        if key == self.members.myself
            || self.members.nodes[key].config_epoch >= config_epoch
            || self.defers_claims()
        {
            return;
        }
        self.members.set_as_primary(&mut self.env, key);
        self.members.nodes[key].config_epoch = config_epoch;
        self.env.save_durably();
        self.take_claims(key, config_epoch, slots);
    }

    /// Binds to `claimer` the slots that it claims and may have.
    pub(super) fn take_claims(&mut self, claimer: NodeKey, config_epoch: u64, claimed: &SlotSet) {
        if claimer == self.members.myself {
            return;
        }
        self.with_jobs(self.env.now_ms, |jobs, cx| {
            jobs.defend_takeovers(cx, claimer, config_epoch, claimed)
        });
        self.members
            .redirect_open_slots(&mut self.env, claimer, config_epoch);
        let my_owner = self.members.primary_of(self.members.myself);
        let (mut taken, mut lost) = (SlotSet::default(), SlotSet::default());
        let mut claimed_count = 0;
        for slot in 0..SLOTS as Slot {
            let owner = self.owner(slot);
            if !claimed.contains(slot) {
                if owner == Some(claimer) {
                    // The slot stays bound, so that clients are still sent to a node that knows the new owner.
                    self.members.unclaimed.insert(slot);
                }
                continue;
            }
            claimed_count += 1;
            if owner == Some(claimer) {
                self.members.unclaimed.remove(slot);
                continue;
            }
            // Only its source can claim a slot that is being moved here.
            let source = self.members.importing.get(&slot);
            if source.is_some_and(|source| *source != claimer) && !self.me().is_replica() {
                continue;
            }
            let is_older =
                owner.is_some_and(|key| self.members.nodes[key].config_epoch < config_epoch);
            if !self.members.is_free(slot) && !is_older {
                continue;
            }
            if owner == Some(self.members.myself) {
                taken.insert(slot);
            }
            // On a replica, a move is over when the slot leaves its replica group. The primary may never send that.
            let group = |key: NodeKey| self.members.nodes[key].shard_id;
            if self.me().is_replica() && owner.map(group) != Some(group(claimer)) {
                self.members.close_slot(slot);
            }
            if owner == Some(my_owner) {
                lost.insert(slot);
            }
            if self.members.unbind(&mut self.env, slot) {
                self.members.nodes[claimer].took_slots_ms = Some(self.env.now_ms);
            }
            self.members.bind(&mut self.env, slot, claimer);
            self.env.save_by_tick();
            self.env.check_health_soon();
        }
        self.settle(claimer, my_owner, taken, lost.len(), claimed_count);
        if !lost.is_empty() {
            self.with_jobs(self.env.now_ms, |jobs, cx| {
                jobs.note_lost_slots(cx, claimer, &lost)
            });
        }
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
        let may_follow =
            self.env.settings.allow_replica_migration || claimed_count == taken_from_us;
        let grand = self
            .me()
            .primary
            .and_then(|key| self.members.nodes[key].primary);
        let heir = if taken_from_us == 0 || self.members.nodes[my_owner].slot_count > 0 {
            None
        } else {
            self.members.successor().or(may_follow.then_some(claimer))
        };
        if let Some(heir) = heir {
            let name = self.members.nodes[heir].name_for_log();
            self.env.note(
                log::Level::Info,
                format!(
                    "Configuration change detected. Reconfiguring myself as a replica of {name}"
                ),
            );
            self.replicate_from(heir);
            self.env.save_durably();
        } else if let Some(grand) = grand.filter(|key| *key != self.members.myself) {
            let name = self.members.nodes[grand].name_for_log();
            self.env.note(
                log::Level::Info,
                format!(
                    "I'm a sub-replica! Reconfiguring myself as a replica of grandmaster {name}"
                ),
            );
            self.replicate_from(grand);
            self.env.save_durably();
        } else if !taken.is_empty() {
            self.env.act(Action::DropKeys(taken));
        }
    }

    /// Makes this node, which owns no slot, a replica of `primary`.
    pub(super) fn replicate_from(&mut self, primary: NodeKey) {
        self.members.become_replica(&mut self.env, primary);
        self.on_new_primary();
    }

    /// Ends this node's failover, and tells all nodes of its new primary. Gossip delays pings between any two nodes, so that
    /// primary might otherwise not hear of its replica for longer than the timeout.
    pub(super) fn on_new_primary(&mut self) {
        self.end_manual_failover();
        self.drop_election();
        self.broadcast_pong();
    }
}
