//! CLUSTER FORGET, from an operator or by gossip.
//!
//! Tools check that a node has no slots before they remove it, but slots can arrive while the command spreads. Only the two ends of a
//! handoff know of it, so three rules keep those slots from being left without an owner:
//!
//! - The ends of a handoff forget each other only when it is over.
//! - A node that has taken slots since the FORGET, or just before it, is kept.
//! - A node that was forgotten earlier is added again if it claims new slots that no other node claims.

use super::commands::FORGET_MS;
use super::{Cluster, NodeKey};
use crate::packet::Header;
use crate::{LinkId, NodeFlags, NodeId};

/// Longest time for which another node can have a node forgotten here, seconds.
const FORGOTTEN_S_MAX: u64 = 24 * 60 * 60;
/// A running node cannot be forgotten for this long after it has taken slots. A tool needs less to send FORGET to all nodes.
const NEW_OWNER_MS: i64 = 5000;

/// A request to forget a node.
#[derive(Clone, Copy)]
pub(super) struct Removal {
    /// When the operator has sent the command, to this node or another one.
    requested_ms: i64,
    /// How long gossip must not add the node again.
    ttl_ms: i64,
}

impl Cluster {
    /// An operator has removed a node on another one. A sender cannot remove itself.
    pub(super) fn on_forgotten(&mut self, sender: NodeKey, id: NodeId, ttl_s: u64) {
        let Some(key) = self.members.nodes.find(&id) else {
            return;
        };
        if key == self.members.myself
            || key == sender
            || self.me().primary == Some(key)
            || self.env.is_standalone()
        {
            return;
        }
        let ttl_ms = ttl_s.min(FORGOTTEN_S_MAX) as i64 * 1000;
        let requested_ms = self.env.now_ms - (FORGET_MS - ttl_ms).max(0);
        // The sender repeats the removal in every ping, so ignoring it is not logged.
        if !self.is_new_owner(key, requested_ms) {
            let removal = Removal {
                requested_ms,
                ttl_ms,
            };
            self.remove_or_defer(key, removal);
        }
    }

    /// Removes a node from all parts, and keeps gossip from adding it again for a while.
    pub(super) fn forget(&mut self, key: NodeKey, ttl_ms: i64) {
        let removal = Removal {
            requested_ms: self.env.now_ms,
            ttl_ms,
        };
        self.remove_or_defer(key, removal);
    }

    /// Whether a node has slots of which the operator may not have known when requesting its removal.
    pub(super) fn is_new_owner(&self, key: NodeKey, requested_ms: i64) -> bool {
        let node = &self.members.nodes[key];
        let is_recent = |took_ms: i64| {
            requested_ms < took_ms
                || requested_ms < took_ms + NEW_OWNER_MS && self.members.has_answered(key)
        };
        node.slot_count > 0
            && node.took_slots_ms.is_some_and(is_recent)
            && !self.env.is_standalone()
    }

    fn remove_or_defer(&mut self, key: NodeKey, removal: Removal) {
        let id = self.members.nodes[key].id;
        // A source that forgot its target now would ignore that node's claim, and resume writes to the slots.
        if self.jobs.awaits_handoff_with(id, self.env.now_ms) {
            self.deferred_forgets.entry(id).or_insert(removal);
        } else if self.is_new_owner(key, removal.requested_ms) {
            let text = format!(
                "Not forgetting node {id}, because it has taken over slots. Move them away, and repeat CLUSTER FORGET."
            );
            self.env.note(log::Level::Warn, text);
        } else {
            self.release(key);
            self.members.ban(&mut self.env, key, removal.ttl_ms);
        }
    }

    /// Removes a node from the parts other than the membership.
    pub(super) fn release(&mut self, key: NodeKey) {
        self.manual_replica_gone(key);
        self.lossless.remove_peer(self.members.nodes[key].id);
    }

    /// Repeats the removals that were deferred, and undoes those that have left slots without an owner. Called in every tick.
    pub(super) fn continue_forgetting(&mut self) {
        for (id, removal) in std::mem::take(&mut self.deferred_forgets) {
            // A source that has handed off its last slots replicates the target.
            if let Some(key) = self.members.nodes.find(&id)
                && self.me().primary != Some(key)
            {
                self.remove_or_defer(key, removal);
            }
        }
        if !self.env.is_standalone() {
            for id in self.banned_owners() {
                self.readmit(id);
            }
        }
    }

    /// Remembers what the packet of a forgotten primary claims. The former owner may give those slots up only later.
    pub(super) fn note_banned_claim(&mut self, link: LinkId, header: &Header) {
        if let Some(ban) = self.members.forgotten.get_mut(&header.sender)
            && let Some(of) = self.members.links.get(&link)
            && header.primary.is_none()
        {
            ban.address = header.address(of.peer_ip, self.env.settings.tls);
            ban.claimed = header.slots.clone();
            ban.config_epoch = header.config_epoch;
        }
    }

    /// The forgotten nodes that have gained a slot which no known node claims.
    fn banned_owners(&self) -> Vec<NodeId> {
        let bans = self.members.forgotten.iter();
        let owners = bans.filter(|(id, ban)| {
            let claimed = match self.lossless.record() {
                Some(record) => record.led_by(**id).map(|group| &group.slots),
                None => Some(&ban.claimed),
            };
            let is_orphaned = |slot| !ban.owned.contains(slot) && self.members.is_free(slot);
            ban.until_ms >= self.env.now_ms
                && self.members.nodes.find(id).is_none()
                && claimed.is_some_and(|slots| slots.iter().any(is_orphaned))
        });
        owners.map(|(id, _)| *id).collect()
    }

    fn readmit(&mut self, id: NodeId) {
        let ban = self.members.forgotten.remove(&id);
        let ban = ban.expect("only a banned node is readmitted");
        let text = format!(
            "Adding the forgotten node {id} again, because it has taken over slots. Move them away, and repeat CLUSTER FORGET."
        );
        self.env.note(log::Level::Warn, text);
        let key = (self.members).add_node(&mut self.env, id, NodeFlags::PRIMARY, ban.address);
        self.members.nodes[key].took_slots_ms = Some(self.env.now_ms);
        // In lossless mode, the next tick applies the record to the node.
        if !self.is_lossless() {
            self.members.nodes[key].config_epoch = ban.config_epoch;
            self.take_claims(key, ban.config_epoch, &ban.claimed);
        }
    }
}
