//! Primaries and their replicas, and replica groups (specification, 4.2 and 5.4).

use super::Membership;
use crate::packet::{Header, MessageFlags};
use crate::state::env::Env;
use crate::state::{Node, NodeKey};
use crate::{Action, NodeFlags, NodeId};
use slotwise_foundation::resp::ErrorReply;
use slotwise_store::persistence::loading::StartupData;

impl Membership {
    /// Makes `replica` one of `primary`'s.
    pub(super) fn attach(&mut self, replica: NodeKey, primary: NodeKey) {
        assert_ne!(replica, primary, "nobody is its own replica");
        self.detach(replica);
        self.nodes[replica].primary = Some(primary);
        let of = &mut self.nodes[primary];
        of.replicas.push(replica);
        // Replicas may move to a primary that has had some, when these are gone.
        of.flags.put(NodeFlags::MIGRATE_TO, true);
    }

    /// Takes `replica` from its primary.
    pub(super) fn detach(&mut self, replica: NodeKey) {
        if let Some(primary) = self.nodes[replica].primary.take() {
            let of = &mut self.nodes[primary];
            of.replicas.retain(|key| *key != replica);
            if of.replicas.is_empty() {
                of.flags.put(NodeFlags::MIGRATE_TO, false);
            }
        }
    }

    /// Makes `key` a primary.
    pub fn set_as_primary(&mut self, env: &mut Env, key: NodeKey) {
        if self.nodes[key].is_primary() {
            return;
        }
        let had_primary = self.nodes[key].primary.is_some();
        if self.nodes[key].primary == Some(self.myself) {
            self.nodes[key].promoted_ms = Some(env.now_ms);
        }
        self.detach(key);
        let node = &mut self.nodes[key];
        node.flags.put(NodeFlags::REPLICA, false);
        node.flags.put(NodeFlags::PRIMARY, true);
        if had_primary && !node.is_myself() {
            node.flags.put(NodeFlags::MIGRATE_TO, true);
        }
        env.save_soon();
        env.check_health_soon();
    }

    /// Makes this node, which owns no slot, a replica of `primary`.
    pub fn become_replica(&mut self, env: &mut Env, primary: NodeKey) {
        assert_ne!(primary, self.myself, "nobody is its own replica");
        assert_eq!(self.me().slot_count, 0, "a replica owns no slots");
        let has_its_data =
            self.me().is_replica() && self.me().shard_id == self.nodes[primary].shard_id;
        if self.me().is_primary() {
            let me = self.me_mut();
            me.flags
                .put(NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO, false);
            me.flags.put(NodeFlags::REPLICA, true);
        }
        self.close_slots(env);
        self.attach(self.myself, primary);
        let shard_id = self.nodes[primary].shard_id;
        self.set_shard_id(env, self.myself, shard_id);
        let of = &self.nodes[primary];
        let (id, address) = (of.id, of.address);
        env.act(Action::Replicate {
            id,
            address,
            has_its_data,
        });
        env.save_soon();
        env.check_health_soon();
    }

    /// Sets the replica group of `key`, and also of this node if it is a replica of `key`.
    pub(super) fn set_shard_id(&mut self, env: &mut Env, key: NodeKey, shard_id: NodeId) {
        if self.nodes[key].shard_id != shard_id {
            self.nodes[key].shard_id = shard_id;
            env.save_soon();
        }
        if self.me().primary == Some(key) && self.me().shard_id != shard_id {
            self.me_mut().shard_id = shard_id;
            env.save_durably();
        }
    }

    /// The primary of a replica, or the node itself.
    pub fn primary_of(&self, key: NodeKey) -> NodeKey {
        self.nodes[key].primary.unwrap_or(key)
    }

    /// How many of `key`'s replicas work.
    pub fn working_replicas(&self, key: NodeKey) -> usize {
        let replicas = self.nodes[key].replicas.iter();
        replicas
            .filter(|replica| !self.nodes[**replica].has_failed())
            .count()
    }

    /// Another node of this replica group that owns slots. They may differ from those that it took over in a failover.
    pub fn successor(&self) -> Option<NodeKey> {
        let mut owners = self.nodes.iter().filter(|(_, node)| node.slot_count > 0);
        let found =
            owners.find(|(key, node)| *key != self.myself && node.shard_id == self.me().shard_id);
        found.map(|(key, _)| key)
    }

    pub fn only_primary(&self, key: NodeKey) -> Result<NodeKey, ErrorReply> {
        match self.nodes[key].is_replica() {
            true => Err(ErrorReply::SETSLOT_TARGET_REPLICA),
            false => Ok(key),
        }
    }

    /// A replica whose replication is off begins it as soon as its primary's address is known.
    pub fn replicate_if_idle(&mut self, env: &mut Env) {
        let Some(key) = self.me().primary.filter(|_| !env.observed.is_replicating) else {
            return;
        };
        let node = &self.nodes[key];
        if !node.flags.has(NodeFlags::NO_ADDRESS) && !node.address.ip.is_empty() {
            let (id, address) = (node.id, node.address);
            env.act(Action::Replicate {
                id,
                address,
                has_its_data: false,
            });
        }
    }

    /// The replicas of `primary` that may stand for election, except this node.
    pub fn candidates(&self, primary: NodeKey) -> impl Iterator<Item = &Node> {
        let excluded = NodeFlags::MYSELF | NodeFlags::NO_FAILOVER | NodeFlags::FAIL;
        let replicas = self.nodes[primary].replicas.iter();
        replicas
            .map(|key| &self.nodes[*key])
            .filter(move |node| !node.flags.has(excluded))
    }

    pub fn is_orphan(&self, key: NodeKey) -> bool {
        let node = &self.nodes[key];
        node.is_primary()
            && !node.has_failed()
            && node.flags.has(NodeFlags::MIGRATE_TO)
            && self.working_replicas(key) == 0
    }

    /// Records whose replica the sender is.
    pub fn set_as_replica(&mut self, env: &mut Env, sender: NodeKey, header: &Header) {
        if !self.nodes[sender].is_replica() {
            self.unbind_all(env, sender);
            let flags = &mut self.nodes[sender].flags;
            flags.put(NodeFlags::PRIMARY | NodeFlags::MIGRATE_TO, false);
            flags.put(NodeFlags::REPLICA, true);
            env.save_soon();
            env.check_health_soon();
        }
        let primary = self.nodes.find(&header.primary);
        let Some(primary) = primary.filter(|key| *key != sender) else {
            return;
        };
        if self.nodes[sender].primary != Some(primary) {
            self.attach(sender, primary);
            let shard_id = self.nodes[primary].shard_id;
            self.set_shard_id(env, sender, shard_id);
            env.save_soon();
            env.todo.map = true;
        }
    }

    /// The message flags by which a replica describes its data to a restarted primary.
    pub fn restart_flags(&self, env: &Env) -> u8 {
        let observed = &env.observed;
        if !self.me().is_replica() {
            0
        } else if observed.startup == StartupData::Loading {
            MessageFlags::LOADING
        } else if observed.has_data && observed.primary_seen_ms.is_none() {
            MessageFlags::FROM_FILES
        } else {
            0
        }
    }
}
