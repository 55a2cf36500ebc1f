//! The slot map for the shards.

use std::sync::Arc;

use super::super::slot_map::{MapFacts, MapNode, OpenSlot, SlotMap};
use super::super::slots::SlotSet;
use super::Cluster;
use super::node::Node;
use super::table::NodeKey;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::sort::ColdSort;

impl Cluster {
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
        let myself = place(self.members.myself, &mut keys);
        let primary = self
            .me()
            .primary
            .filter(|_| !self.env.is_exiting)
            .map(|key| place(key, &mut keys));
        let mut open: Vec<OpenSlot> = Vec::new();
        let mut under_way: Vec<Slot> = self.members.migrating.keys().copied().collect();
        under_way.extend(self.members.importing.keys());
        under_way.cold_sort();
        under_way.dedup();
        // A replica only remembers its primary's open slots for its promotion.
        under_way.retain(|_| !self.me().is_replica());
        for slot in under_way {
            open.push(OpenSlot {
                slot,
                migrating_to: self
                    .members
                    .migrating
                    .get(&slot)
                    .map(|key| place(*key, &mut keys)),
                importing_from: self
                    .members
                    .importing
                    .get(&slot)
                    .map(|key| place(*key, &mut keys)),
            });
        }
        let mut owners = vec![None; SLOTS];
        for (key, node) in self.members.nodes.iter().filter(|it| it.1.slot_count > 0) {
            let at = place(key, &mut keys);
            for (first, last) in node.slots.ranges() {
                owners[usize::from(first)..=usize::from(last)].fill(Some(at));
            }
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
            .chain(self.lossless.departing_slots(&self.members))
            .collect();
        let facts = MapFacts {
            nodes: keys
                .iter()
                .map(|key| node(&self.members.nodes[*key]))
                .collect(),
            members: self.members.query_members().collect(),
            myself,
            primary,
            is_replica: self.me().is_replica(),
            open,
            split: self.lossless.split_slots(&self.members),
            held: self.jobs.held().iter().chain(frozen.iter()).collect(),
            frozen,
            has_jobs: !self.jobs.active().is_empty(),
            outage: match self.group() {
                Some(_) => self.group_outage(),
                None => self.lossless.outage().cloned(),
            },
            down_reason: self.lossless.missing_primary(
                &self.members,
                &self.env,
                self.health.is_down,
            ),
            is_handing_off: self.jobs.is_handing_off(),
            is_exiting: self.env.is_exiting,
            awaits_promotion: self.lossless.awaits_promotion(),
            lacks_users: self.lacks_users(),
            hidden: self
                .jobs
                .hidden_slots(&self.members.nodes[self.members.primary_of(self.members.myself)]),
            is_down: self.health.is_down,
            reads_when_down: self.env.settings.reads_when_down && !self.may_be_stale(),
            pubsubshard_when_down: self.env.settings.pubsubshard_when_down,
            endpoint: self.env.settings.endpoint,
        };
        SlotMap::new(facts, |slot| owners[usize::from(slot)])
    }

    /// The map, for a driver that starts.
    pub fn shared_slot_map(&self) -> Arc<SlotMap> {
        Arc::new(self.slot_map())
    }
}
