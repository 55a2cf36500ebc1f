//! What a packet tells of other nodes, and what its sender adds about itself (specification, 3.3 and 1.6).

use super::super::address::{Address, ClientAddress};
use super::super::flags::NodeFlags;
use super::super::members::Access;
use super::super::node_id::NodeId;
use super::super::packet::{Extension, Extensions, GossipEntry, GossipSection, Told};
use super::node::Node;
use super::table::NodeKey;
use super::{Cluster, NODES_MAX};

/// How far ahead of this node's clock a time in gossip may be, milliseconds.
const AHEAD_MS: i64 = 500;

/// Longest time for which another node can have a node forgotten here, seconds.
const FORGOTTEN_S_MAX: u64 = 24 * 60 * 60;

impl Cluster {
    /// Handles gossip. `sender` is `None` in the MEET of an unknown node, whose gossip may refresh known nodes but add none.
    pub(super) fn on_gossip(&mut self, sender: Option<NodeKey>, gossip: GossipSection<'_>) {
        // One invalid name, and the whole gossip is ignored (Valkey 8).
        if gossip.told().any(|told| !told.id().is_valid()) {
            return;
        }
        let is_from_primary = sender.is_some_and(|sender| self.nodes[sender].is_primary());
        let reporter = sender.filter(|_| is_from_primary);
        for told in gossip.told() {
            match self.nodes.find(&told.id()) {
                Some(key) => self.on_known(reporter, key, told),
                None => {
                    if let Some(sender) = sender {
                        self.on_unknown(sender, &told.entry());
                    }
                }
            }
        }
    }

    /// `reporter` is the sender, if its reports of unreachable nodes count.
    fn on_known(&mut self, reporter: Option<NodeKey>, key: NodeKey, told: Told<'_>) {
        if key == self.myself {
            return;
        }
        let flags = told.flags();
        let is_failing = flags.has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if let Some(reporter) = reporter {
            if is_failing {
                self.add_report(key, reporter);
                self.fail_if_agreed(key);
            } else {
                self.remove_report(key, reporter);
            }
        }
        // A failed node must be pinged, since only its own answer clears the flag.
        let node = &self.nodes[key];
        let is_quiet = !is_failing && !node.has_failed() && node.ping_sent_ms == 0;
        if is_quiet && self.report_count(key) == 0 {
            // Pongs to other nodes count as well, so not every node has to be pinged every second.
            let pong_ms = i64::from(told.pong_received_s()) * 1000;
            let newest_ms = self.now_ms.saturating_add(AHEAD_MS);
            let node = self.nodes.aside(key);
            if pong_ms <= newest_ms && pong_ms > node.pong_received_ms {
                node.pong_received_ms = pong_ms;
            }
        }
        let is_lost = self.nodes[key]
            .flags
            .has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if is_lost && !is_failing && !flags.has(NodeFlags::NO_ADDRESS) {
            // The sender can reach it, maybe at another address.
            let entry = told.entry();
            if entry.ping_sent_s == 0 {
                self.on_reached_by_other(key);
            }
            if let Some(address) = self.entry_address(&entry) {
                self.move_to(key, address);
            }
        }
    }

    fn on_unknown(&mut self, sender: NodeKey, entry: &GossipEntry) {
        if entry.flags.has(NodeFlags::NO_ADDRESS)
            || self.is_forgotten(&entry.id)
            || self.nodes.len() >= NODES_MAX
        {
            return;
        }
        let Some(address) = self.entry_address(entry) else {
            return;
        };
        debug_assert!(self.nodes.get(sender).is_some());
        let shard_id = NodeId::random(&mut self.random);
        let flags = entry.flags & NodeFlags::FROM_GOSSIP;
        let mut node = Node::new(entry.id, shard_id, flags, self.now_ms);
        node.address = address;
        if flags.has(NodeFlags::FAIL) {
            node.fail_ms = self.now_ms;
        }
        self.nodes.insert(node);
        self.save_soon();
        self.check_health_soon();
    }

    fn entry_address(&self, entry: &GossipEntry) -> Option<Address> {
        let (first, second) = (entry.port, entry.other_port);
        Some(Address::of_wire(
            entry.ip?,
            first,
            second,
            entry.bus_port,
            self.settings.tls,
        ))
    }

    /// Handles what the sender adds about itself. A name that is missing is one that it does not have.
    pub(super) fn on_extensions(&mut self, sender: NodeKey, extensions: Extensions<'_>) {
        let (mut hostname, mut node_name, mut shard_id) = ("", "", None);
        let mut client = ClientAddress::default();
        let mut access = match self.nodes[sender].access {
            Access::Granted(_) => Access::Unknown(0), // it may have restarted as an older version
            other => other,
        };
        for extension in extensions.iter() {
            match extension {
                Extension::Hostname(name) => hostname = name,
                Extension::NodeName(name) => node_name = name,
                Extension::ShardId(id) => shard_id = Some(id),
                Extension::Forgotten { id, ttl_s } => self.on_forgotten(sender, id, ttl_s),
                Extension::ClientIpv4(ip) => client.ipv4 = ip,
                Extension::ClientIpv6(ip) => client.ipv6 = ip,
                Extension::ClientPort(port) => client.port = port,
                Extension::ClientTlsPort(port) => client.tls_port = port,
                Extension::Secret(secret) => self.nodes[sender].secret = Some(secret),
                Extension::QuerySecret(secret) => access = Access::Granted(secret),
                Extension::Unknown(_) => {}
            }
        }
        self.nodes.aside(sender).access = access;
        let node = &mut self.nodes[sender];
        if node.hostname != hostname || node.node_name != node_name || node.client_address != client
        {
            node.client_address = client;
            node.hostname = hostname.to_owned();
            node.node_name = node_name.to_owned();
            self.save_soon();
            self.todo.map = true;
        }
        let shard_id = shard_id.unwrap_or_else(|| self.nodes[self.primary_of(sender)].shard_id);
        self.set_shard_id(sender, shard_id);
    }

    /// An operator has removed a node on another one. A sender cannot remove itself.
    fn on_forgotten(&mut self, sender: NodeKey, id: NodeId, ttl_s: u64) {
        let Some(key) = self.nodes.find(&id) else {
            return;
        };
        if key == self.myself || key == sender || self.me().primary == Some(key) {
            return;
        }
        let ttl_ms = ttl_s.min(FORGOTTEN_S_MAX) as i64 * 1000;
        self.forget(key, ttl_ms);
    }
}
