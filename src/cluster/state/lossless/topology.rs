//! Applying a record to the node table: primaries, slot owners, open slots, and this node's role.
//!
//! Which primary another node replicates is still learned from gossip.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Lossless;
use super::context::{Context, Request};
use crate::lossless::change::Change;
use crate::lossless::file::Proof;
use crate::lossless::record::{Group, Phase, Record};
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::state::membership::Membership;
use crate::{Action, NodeFlags, NodeId};
use slotwise_foundation::base::slot::Slot;

impl Lossless {
    /// Acts on a newer record from now on.
    pub(super) fn adopt(&mut self, cx: &mut Context<'_>, record: Arc<Record>) {
        let previous = self.own_group(cx.members).cloned();
        let is_on = record.phase == Phase::On;
        let was_on = self.is_on();
        // Once the mode is off, replication is asynchronous. Only a primary that was not deposed before may release its held output.
        match record
            .led_by(self.node)
            .filter(|group| group.primary == self.identity())
        {
            Some(_) if is_on => {}
            led => self.end_tenure(cx.env, led.is_some()),
        }
        let old = self.adopted.replace(record.clone());
        cx.env.todo.map |= !old
            .iter()
            .flat_map(|it| it.split_slots())
            .eq(record.split_slots());
        let is_new_generation =
            old.is_some_and(|old| old.version.generation != record.version.generation);
        if is_on || was_on && record.phase == Phase::Off {
            self.apply_record(cx, &record, previous.as_ref().map(|group| group.id));
        }
        self.settle_commands(cx.env, &record, is_new_generation);
        self.update_role(cx.env, previous.as_ref());
        if is_on != was_on {
            let state = if is_on { "on" } else { "off" };
            cx.env
                .note(log::Level::Info, format!("Lossless failover is {state}"));
            self.switch.refuses_clients = false;
            cx.request(Request::DropElection);
        }
        if !is_on {
            self.set_proof(cx.env, Proof::None);
        }
        self.is_dirty = true;
        cx.env.check_health_soon();
        self.tick_soon(cx.env);
    }

    /// `previous` is the ID of the group to which this node belonged.
    fn apply_record(&mut self, cx: &mut Context<'_>, record: &Record, previous: Option<u64>) {
        let identity = self.identity();
        let primary = &cx.members.nodes[cx.members.primary_of(cx.members.myself)];
        let own = (record.led_by(self.node).filter(|group| !group.is_empty()))
            .or(record.group_of(&identity.member))
            .or(previous.and_then(|id| record.group(id)))
            .or(record.led_by(primary.id))
            .or(record.groups.first().filter(|_| cx.env.is_standalone()))
            .or_else(|| former_group(cx.members, record));
        cx.members.current_epoch = cx.members.current_epoch.max(record.last_epoch);
        self.has_unknown_nodes = false;
        let mut owners = BTreeMap::new();
        for group in &record.groups {
            let Some(key) = self.resolve(cx.members, group.primary_node()) else {
                continue;
            };
            // The primary of an empty group may have become a replica, and is about to remove the group.
            if !group.is_empty() || group.primary == identity {
                confirm_primary(cx, key, group.epoch);
                owners.insert(key, &group.slots);
            }
        }
        cx.members.set_owners(cx.env, &owners);
        let leader = own.and_then(|group| cx.members.nodes.find(&group.primary_node()));
        if let Some(leader) =
            leader.filter(|key| *key != cx.members.myself && cx.members.me().primary != Some(*key))
        {
            cx.members.set_as_primary(cx.env, leader);
            follow(cx, leader);
        }
        self.set_open_slots(cx, own);
    }

    /// Finds a node that the record names.
    fn resolve(&mut self, members: &Membership, node: NodeId) -> Option<NodeKey> {
        let key = members.nodes.find(&node);
        self.has_unknown_nodes |= key.is_none();
        key
    }

    fn set_open_slots(&mut self, cx: &mut Context<'_>, own: Option<&Group>) {
        let mut resolve = |open: Option<&BTreeMap<Slot, NodeId>>| -> BTreeMap<Slot, NodeKey> {
            open.into_iter()
                .flatten()
                .filter_map(|(slot, peer)| Some((*slot, self.resolve(cx.members, *peer)?)))
                .collect()
        };
        let migrating = resolve(own.map(|group| &group.migrating));
        let importing = resolve(own.map(|group| &group.importing));
        if (&migrating, &importing) != (&cx.members.migrating, &cx.members.importing) {
            importing
                .keys()
                .for_each(|slot| cx.request(Request::ForgetCopies(*slot)));
            (cx.members.migrating, cx.members.importing) = (migrating, importing);
            cx.env.save_by_tick();
        }
    }

    /// Whether the record fixes the role of this node, so that its gossip about it is ignored.
    pub(in crate::state) fn is_recorded_primary(&self, members: &Membership, key: NodeKey) -> bool {
        let group = self
            .record()
            .and_then(|record| record.led_by(members.nodes[key].id));
        group.is_some_and(|group| !group.is_empty())
    }

    /// Whether this replica may move to a primary without replicas: it must not leave its group with too few copies.
    pub(in crate::state) fn is_spare_copy(&self, env: &Env) -> bool {
        let group = self
            .record()
            .and_then(|record| record.group_of(&self.identity().member));
        group.is_none_or(|group| group.replicas.len() > env.settings.replicas_min.max(1))
    }

    /// Creates and removes this node's group, and moves the node when its group has given away all slots.
    pub(super) fn tick_topology(&mut self, cx: &mut Context<'_>) {
        let Some(record) = self.record().cloned() else {
            return;
        };
        if self.has_unknown_nodes {
            self.apply_record(cx, &record, None);
            cx.env.todo.health |= cx.env.todo.map;
        }
        let recorded = record.led_by(self.node);
        let next = if cx.members.me().is_replica() {
            if recorded.is_some_and(Group::is_empty) {
                self.propose(Change::RemoveGroup);
            }
            // The primary has become a replica in another group.
            cx.members
                .me()
                .primary
                .and_then(|key| cx.members.nodes[key].primary)
                .filter(|_| self.own_group(cx.members).is_none())
        } else if let Some(group) = self.led_group() {
            let may_move = cx.env.settings.allow_replica_migration
                && !cx.has_jobs
                && !self.is_pending(|_| true);
            group
                .successor
                .filter(|_| may_move && group.is_empty())
                .and_then(|node| cx.members.nodes.find(&node))
        } else {
            let needs_group =
                (!cx.members.me().replicas.is_empty() || cx.has_jobs) && !cx.env.is_standalone();
            if recorded.map_or(needs_group, Group::is_empty) {
                self.propose(Change::CreateGroup);
            }
            None
        };
        if let Some(next) =
            next.filter(|key| *key != cx.members.myself && cx.members.nodes[*key].is_primary())
        {
            self.leave_group(cx.env);
            follow(cx, next);
        }
    }
}

/// This node's group if nodes.conf is older than the record, and names a primary that has been replaced. Slots may have moved since, so
/// a group led by a known member comes first, and then the one that has most of them.
fn former_group<'a>(members: &Membership, record: &'a Record) -> Option<&'a Group> {
    let former = members.primary_of(members.myself);
    let rank = |group: &Group| {
        let leader = members.nodes.find(&group.primary_node());
        let slots = members.nodes[former].slots.iter();
        let kept = slots.filter(|slot| group.slots.contains(*slot)).count();
        (kept > 0).then(|| {
            (
                leader.is_some_and(|key| members.primary_of(key) == former),
                kept,
            )
        })
    };
    let ranked = record
        .groups
        .iter()
        .filter_map(|group| Some((rank(group)?, group)));
    ranked.max_by_key(|(rank, _)| *rank).map(|(_, group)| group)
}

fn confirm_primary(cx: &mut Context<'_>, key: NodeKey, epoch: u64) {
    if key == cx.members.myself && cx.members.me().is_replica() {
        cx.env.note(
            log::Level::Info,
            format!("Promoted to primary in epoch {epoch}"),
        );
        cx.env.act(Action::StopReplicating);
        cx.request(Request::EndManualFailover);
        cx.env.todo.pong = true;
    }
    cx.members.set_as_primary(cx.env, key);
    if cx.members.nodes[key].config_epoch != epoch {
        let node = &mut cx.members.nodes[key];
        node.config_epoch = epoch;
        node.flags.put(NodeFlags::FAIL, false);
        cx.env.save_by_tick();
    }
}

fn follow(cx: &mut Context<'_>, primary: NodeKey) {
    let name = cx.members.nodes[primary].name_for_log();
    cx.env.note(
        log::Level::Info,
        format!("Configuration change detected. Reconfiguring myself as a replica of {name}"),
    );
    cx.members.become_replica(cx.env, primary);
    cx.request(Request::AnnouncePrimary);
}
