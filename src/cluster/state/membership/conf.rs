//! The node table in nodes.conf, and the settings that this node announces.

use super::Membership;
use crate::address::{Address, IpText};
use crate::nodes_conf::{NodeLine, Open};
use crate::state::env::Env;
use crate::state::{Node, NodeKey};
use crate::{NodeFlags, NodeId};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::base::sort::ColdSort;

impl Membership {
    /// The node of this name. One that only other nodes' lines mention has nothing but its name.
    fn known_or_new(&mut self, env: &mut Env, id: NodeId) -> NodeKey {
        self.nodes.find(&id).unwrap_or_else(|| {
            let shard_id = NodeId::random(&mut env.random);
            self.nodes
                .insert(Node::new(id, shard_id, NodeFlags::NONE, env.now_ms))
        })
    }

    pub fn relate(&mut self, env: &mut Env, line: &NodeLine) {
        let key = self.known_or_new(env, line.id);
        if let Some(primary) = line.primary.filter(|id| *id != line.id) {
            let primary = self.known_or_new(env, primary);
            self.attach(key, primary);
            // Redis refuses files in which the two differ; a crash between two of its saves can leave such.
            self.nodes[key].shard_id = self.nodes[primary].shard_id;
            if self.nodes[key].is_replica() {
                self.nodes[key].config_epoch = 0;
            }
        }
        for slot in line.slots.iter() {
            self.bind(env, slot, key);
        }
        for (slot, open) in &line.open {
            match open {
                Open::MigratingTo(id) => {
                    let to = self.known_or_new(env, *id);
                    self.migrating.insert(*slot, to);
                }
                Open::ImportingFrom(id) => {
                    let from = self.known_or_new(env, *id);
                    self.importing.insert(*slot, from);
                }
            }
        }
    }

    /// A node as a line of the file or of CLUSTER NODES has it.
    pub fn line(&self, key: NodeKey) -> NodeLine {
        let node = &self.nodes[key];
        let primary = node.primary.map(|key| &self.nodes[key]);
        let owner = primary.filter(|_| node.is_replica()).unwrap_or(node);
        let id = |key: &NodeKey| self.nodes[*key].id;
        let mut open: Vec<(Slot, Open)> = Vec::new();
        if node.is_myself() {
            let migrating = self.migrating.iter();
            open.extend(migrating.map(|(slot, to)| (*slot, Open::MigratingTo(id(to)))));
            let importing = self.importing.iter();
            let importing = importing.filter(|(slot, _)| !self.migrating.contains_key(slot));
            open.extend(importing.map(|(slot, from)| (*slot, Open::ImportingFrom(id(from)))));
            open.cold_sort_by_key(|(slot, _)| *slot);
        }
        NodeLine {
            id: node.id,
            address: node.address,
            client_address: node.client_address,
            hostname: node.hostname.clone(),
            node_name: node.node_name.clone(),
            shard_id: Some(node.shard_id),
            flags: node.flags,
            primary: primary.map(|node| node.id),
            ping_sent_ms: node.ping_sent_ms.max(0),
            pong_received_ms: node.pong_received_ms.max(0),
            config_epoch: owner.config_epoch,
            is_connected: node.outbound.is_some() || node.is_myself(),
            slots: node.slots.clone(),
            open,
        }
    }

    /// Updates this node's entry from the settings.
    pub fn apply_settings(&mut self, env: &mut Env, announced_before: Option<IpText>) {
        self.nodes.set_all_due();
        let settings = &env.settings;
        let (no_failover, announced) = (settings.replica_no_failover, settings.announce_ip);
        let (hostname, node_name) = (settings.hostname.clone(), settings.node_name.clone());
        let ports = (settings.port, settings.tls_port, settings.bus_port);
        let client_address = settings.client_address;
        let mut is_changed = self.me().client_address != client_address;
        // Other nodes redirect clients to the old address until they hear of the new one.
        env.todo.pong |= is_changed;
        let me = self.me_mut();
        me.client_address = client_address;
        is_changed |= me.flags.put(NodeFlags::NO_FAILOVER, no_failover);
        is_changed |= me.hostname != hostname || me.node_name != node_name;
        (me.hostname, me.node_name) = (hostname, node_name);
        let ip = match announced {
            Some(ip) => ip,
            // No longer announced: it is learned again.
            None if announced_before.is_some() => IpText::EMPTY,
            None => me.address.ip,
        };
        let address = Address {
            ip,
            port: ports.0,
            tls_port: ports.1,
            bus_port: ports.2,
        };
        is_changed |= me.address != address;
        me.address = address;
        if is_changed {
            env.save_soon();
        }
        env.check_health_soon();
    }
}
