//! Applying a record to the node table: primaries, slot owners, open slots, and this node's role.
//!
//! Which primary another node replicates is still learned from gossip.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::base::slot::Slot;
use crate::cluster::lossless::change::Change;
use crate::cluster::lossless::file::Proof;
use crate::cluster::lossless::record::{Group, Phase, Record};
use crate::cluster::state::{Cluster, NodeKey};
use crate::cluster::{Action, NodeFlags, NodeId, SlotSet};

impl Cluster {
    /// Acts on a newer record from now on.
    pub(super) fn adopt(&mut self, record: Arc<Record>) {
        let previous = self.own_group().cloned();
        let is_on = record.phase == Phase::On;
        let was_on = self.is_lossless();
        // Once the mode is off, replication is asynchronous. Only a primary that was not deposed before may release its held output.
        match record
            .led_by(self.my_id())
            .filter(|group| group.primary == self.identity())
        {
            Some(_) if is_on => {}
            led => self.end_tenure(led.is_some()),
        }
        let old = self.lossless.adopted.replace(record.clone());
        let is_new_generation =
            old.is_some_and(|old| old.version.generation != record.version.generation);
        if is_on || was_on && record.phase == Phase::Off {
            self.apply_record(&record, previous.as_ref().map(|group| group.id));
        }
        self.settle_commands(&record, is_new_generation);
        self.update_role(previous.as_ref());
        if is_on != was_on {
            let state = if is_on { "on" } else { "off" };
            self.note(log::Level::Info, format!("Lossless failover is {state}"));
            self.lossless.switch.refuses_clients = false;
            self.drop_election();
        }
        if !is_on {
            self.set_proof(Proof::None);
        }
        self.lossless.is_dirty = true;
        self.check_health_soon();
        self.tick_soon();
    }

    /// `previous` is the ID of the group to which this node belonged.
    fn apply_record(&mut self, record: &Record, previous: Option<u64>) {
        let identity = self.identity();
        let primary = &self.nodes[self.primary_of(self.myself)];
        let own = (record
            .led_by(self.my_id())
            .filter(|group| !group.is_empty()))
        .or(record.group_of(&identity.member))
        .or(previous.and_then(|id| record.group(id)))
        .or(record.led_by(primary.id))
        // nodes.conf can be older than the record.
        .or_else(|| record.owner(primary.slots.iter().next()?));
        self.current_epoch = self.current_epoch.max(record.last_epoch);
        self.lossless.has_unknown_nodes = false;
        let mut owners = BTreeMap::new();
        for group in &record.groups {
            let Some(key) = self.resolve(group.primary_node()) else {
                continue;
            };
            // The primary of an empty group may have become a replica, and is about to remove the group.
            if !group.is_empty() || group.primary == identity {
                self.confirm_primary(key, group.epoch);
                owners.insert(key, &group.slots);
            }
        }
        self.set_owners(&owners);
        let leader = own.and_then(|group| self.nodes.find(&group.primary_node()));
        if let Some(leader) =
            leader.filter(|key| *key != self.myself && self.me().primary != Some(*key))
        {
            self.set_as_primary(leader);
            self.follow(leader);
        }
        self.set_open_slots(own);
    }

    /// Finds a node that the record names.
    fn resolve(&mut self, node: NodeId) -> Option<NodeKey> {
        let key = self.nodes.find(&node);
        self.lossless.has_unknown_nodes |= key.is_none();
        key
    }

    fn confirm_primary(&mut self, key: NodeKey, epoch: u64) {
        if key == self.myself && self.me().is_replica() {
            self.note(
                log::Level::Info,
                format!("Promoted to primary in epoch {epoch}"),
            );
            self.act(Action::StopReplicating);
            self.end_manual_failover();
            self.todo.pong = true;
        }
        self.set_as_primary(key);
        if self.nodes[key].config_epoch != epoch {
            let node = &mut self.nodes[key];
            node.config_epoch = epoch;
            node.flags.put(NodeFlags::FAIL, false);
            self.save_by_tick();
        }
    }

    /// Keys of lost slots are not deleted here. An atomic migration deletes its own, and `redis-cli --cluster fix` moves the others.
    fn set_owners(&mut self, owners: &BTreeMap<NodeKey, &SlotSet>) {
        self.unclaimed.clear();
        let none = SlotSet::default();
        for key in self.nodes.keys() {
            let wanted = owners.get(&key).copied().unwrap_or(&none);
            if self.nodes[key].slots == *wanted {
                continue;
            }
            let had = self.nodes[key].slots.clone();
            for slot in had.iter().filter(|slot| !wanted.contains(*slot)) {
                self.unbind(slot);
            }
            for slot in wanted.iter().filter(|slot| !had.contains(*slot)) {
                self.unbind(slot);
                self.bind(slot, key);
            }
            self.save_by_tick();
        }
    }

    fn set_open_slots(&mut self, own: Option<&Group>) {
        let mut resolve = |open: Option<&BTreeMap<Slot, NodeId>>| -> BTreeMap<Slot, NodeKey> {
            open.into_iter()
                .flatten()
                .filter_map(|(slot, peer)| Some((*slot, self.resolve(*peer)?)))
                .collect()
        };
        let migrating = resolve(own.map(|group| &group.migrating));
        let importing = resolve(own.map(|group| &group.importing));
        if (&migrating, &importing) != (&self.migrating, &self.importing) {
            importing.keys().for_each(|slot| {
                self.with_jobs(self.now_ms, |jobs, cx| jobs.forget_copies_in(cx, *slot))
            });
            (self.migrating, self.importing) = (migrating, importing);
            self.save_by_tick();
        }
    }

    fn follow(&mut self, primary: NodeKey) {
        let name = self.nodes[primary].name_for_log();
        self.note(
            log::Level::Info,
            format!("Configuration change detected. Reconfiguring myself as a replica of {name}"),
        );
        self.replicate_from(primary);
    }

    /// Whether the record fixes the role of this node, so that its gossip about it is ignored.
    pub(in crate::cluster::state) fn is_recorded_primary(&self, key: NodeKey) -> bool {
        let group = self
            .record()
            .and_then(|record| record.led_by(self.nodes[key].id));
        group.is_some_and(|group| !group.is_empty())
    }

    /// Whether this replica may move to a primary without replicas: it must not leave its group with too few copies.
    pub(in crate::cluster::state) fn is_spare_copy(&self) -> bool {
        let group = self
            .record()
            .and_then(|record| record.group_of(&self.identity().member));
        group.is_none_or(|group| group.replicas.len() > self.settings.replicas_min.max(1))
    }

    /// Creates and removes this node's group, and moves the node when its group has given away all slots.
    pub(super) fn tick_topology(&mut self) {
        let Some(record) = self.record().cloned() else {
            return;
        };
        if self.lossless.has_unknown_nodes {
            self.apply_record(&record, None);
            self.todo.health |= self.todo.map;
        }
        let recorded = record.led_by(self.my_id());
        let next = if self.me().is_replica() {
            if recorded.is_some_and(Group::is_empty) {
                self.propose(Change::RemoveGroup);
            }
            // The primary has become a replica in another group.
            self.me()
                .primary
                .and_then(|key| self.nodes[key].primary)
                .filter(|_| self.own_group().is_none())
        } else if let Some(group) = self.led_group() {
            let may_move = self.settings.allow_replica_migration
                && self.jobs.active().is_empty()
                && !self.is_pending(|_| true);
            group
                .successor
                .filter(|_| may_move && group.is_empty())
                .and_then(|node| self.nodes.find(&node))
        } else {
            let needs_group = !self.me().replicas.is_empty() || !self.jobs.active().is_empty();
            if recorded.map_or(needs_group, Group::is_empty) {
                self.propose(Change::CreateGroup);
            }
            None
        };
        if let Some(next) = next.filter(|key| *key != self.myself && self.nodes[*key].is_primary())
        {
            self.leave_group();
            self.follow(next);
        }
    }
}
