//! Keys that MIGRATE may have copied to another node. This node serves them, even once deleted, until that copy is current.
//!
//! A *claim* lasts while its MIGRATE runs. An *intent* is stored and replicated, so it also covers a MIGRATE that
//! was interrupted. It must end atomically with the deletion of the moved key, or the next MIGRATE would delete the only copy.

use std::collections::BTreeMap;

use slotwise_cluster::SlotSet;
use slotwise_foundation::base::slot::{Slot, key_slot};
use slotwise_foundation::resp::request::Key;

use super::slots::DB;
use super::state::Shard;

/// Fencing tokens, by which a target refuses the late requests of a MIGRATE that has been repeated.
#[derive(Default)]
pub struct MigrationFence {
    /// The token of this shard's requests.
    token: i64,
    /// The highest token received for each slot, unless it is zero.
    received: BTreeMap<Slot, i64>,
}

impl MigrationFence {
    /// The token to send.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// Supersedes all earlier requests. The clock extends that to those of an earlier process.
    pub fn advance(&mut self, now_ms: i64) {
        self.token = self.token.saturating_add(1).max(now_ms * 1000);
    }

    /// Overtakes a token that a target has reported.
    pub fn catch_up(&mut self, reported: i64) {
        if reported > self.token {
            self.token = reported.saturating_add(1);
        }
    }

    /// Accepts a request's token, or returns the higher one that supersedes it.
    pub fn admit(&mut self, slot: Slot, token: i64) -> Result<(), i64> {
        let highest = self.received.get(&slot).copied().unwrap_or(0);
        if token > highest {
            self.received.insert(slot, token);
        }
        if token < highest {
            Err(highest)
        } else {
            Ok(())
        }
    }
}

impl Shard {
    /// Ends the claim of a MIGRATE on a key.
    pub fn release_claim(&mut self, name: &[u8]) {
        assert!(self.claimed.remove(name), "the key is claimed");
        if self.claimed.is_empty() {
            self.claimed.shrink_to_fit();
        }
    }

    /// Whether a key has an intent that is in effect, which requires its slot to be migrating or split.
    pub fn has_intent(&self, name: &[u8]) -> bool {
        self.keyspace.intents.contains(name)
            && (self.slot_map.as_ref())
                .is_some_and(|map| map.is_migrating(key_slot(name)) || map.is_split(key_slot(name)))
    }

    /// See [`SlotMap::is_split`](slotwise_cluster::SlotMap::is_split).
    pub fn is_split(&self, slot: Slot) -> bool {
        self.slot_map.as_ref().is_some_and(|map| map.is_split(slot))
    }

    /// The keys that an interrupted MIGRATE may have left on the target too.
    pub fn interrupted_keys(&self) -> impl Iterator<Item = &[u8]> {
        let names = self.keyspace.intents.iter().map(|name| &**name);
        names.filter(|name| !self.claimed.contains(*name) && self.has_intent(name))
    }

    /// Begins or ends an intent, and propagates the change.
    pub fn set_intent(&mut self, name: &[u8], is_set: bool) {
        let (has_changed, word) = match is_set {
            true => (self.keyspace.intents.insert(name.into()), "BEGIN"),
            false => (self.keyspace.intents.remove(name), "END"),
        };
        if has_changed {
            self.effects
                .record_aside(DB, &[b"MIGRATE-INTENT", name, word.as_bytes()]);
        }
    }

    /// Ends the intents of slots that were assigned to another node before their migration was complete.
    pub fn end_obsolete_intents(&mut self) {
        let Some(map) = self.slot_map.as_ref().filter(|_| !self.is_replica) else {
            return;
        };
        let obsolete = (self.keyspace.intents.iter()).filter(|name| !map.is_here(key_slot(name)));
        for name in obsolete.cloned().collect::<Vec<_>>() {
            self.set_intent(&name, false);
        }
    }

    /// The deleted keys of a slot that the target may still have. While there are any, the slot is not empty.
    pub fn pending_deletions(&self, slot: Slot) -> impl Iterator<Item = &[u8]> {
        let names = self
            .claimed
            .iter()
            .map(|name| &**name)
            .chain(self.interrupted_keys());
        names.filter(move |name| {
            key_slot(name) == slot && self.keyspace.find(DB, &Key::new(name)).is_none()
        })
    }

    /// The slots that have keys here, including deleted ones that a target may still have.
    pub fn slots_with_keys(&self) -> SlotSet {
        let is_empty = self.keyspace.db(DB).keys() == 0;
        let tables = 0..if is_empty { 0 } else { self.keyspace.slots() };
        let own = tables.map(|index| self.keyspace.slot_at(index));
        let pending = self
            .claimed
            .iter()
            .map(|name| &**name)
            .chain(self.interrupted_keys());
        own.filter(|slot| self.keyspace.slot_len(DB, *slot) > 0)
            .chain(pending.map(key_slot))
            .collect()
    }

    /// How many keys MIGRATE must handle before a slot can be given away.
    pub fn keys_to_migrate(&self, slot: Slot) -> usize {
        self.slot_len(slot) + self.pending_deletions(slot).count()
    }
}
