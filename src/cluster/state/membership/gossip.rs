//! The gossip and extensions in pings.

use bytes::Bytes;

use super::Membership;
use crate::address::{Address, ClientAddress};
use crate::members::Access;
use crate::packet::{self, Extension, Extensions, GossipEntry, Header, Kind};
use crate::state::env::Env;
use crate::state::{NODES_MAX, Node, NodeKey};
use crate::{Action, LinkId, NodeFlags, NodeId};

/// Most entries that a ping has, whatever the number of nodes: the count has 16 bits.
const ENTRIES_MAX: usize = u16::MAX as usize;

impl Membership {
    pub fn on_unknown(&mut self, env: &mut Env, sender: NodeKey, entry: &GossipEntry) {
        if entry.flags.has(NodeFlags::NO_ADDRESS)
            || self.is_forgotten(env, &entry.id)
            || self.nodes.len() >= NODES_MAX
        {
            return;
        }
        let Some(address) = self.entry_address(env, entry) else {
            return;
        };
        debug_assert!(self.nodes.get(sender).is_some());
        self.add_node(env, entry.id, entry.flags & NodeFlags::FROM_GOSSIP, address);
    }

    /// Adds a node whose ID is known, without a handshake.
    pub fn add_node(
        &mut self,
        env: &mut Env,
        id: NodeId,
        flags: NodeFlags,
        address: Address,
    ) -> NodeKey {
        let shard_id = NodeId::random(&mut env.random);
        let mut node = Node::new(id, shard_id, flags, env.now_ms);
        node.address = address;
        if flags.has(NodeFlags::FAIL) {
            node.fail_ms = env.now_ms;
        }
        env.save_soon();
        env.check_health_soon();
        self.nodes.insert(node)
    }

    pub fn entry_address(&self, env: &Env, entry: &GossipEntry) -> Option<Address> {
        let (first, second) = (entry.port, entry.other_port);
        Some(Address::of_wire(
            entry.ip?,
            first,
            second,
            entry.bus_port,
            env.settings.tls,
        ))
    }

    /// Handles what the sender adds about itself. A name that is missing is one that it does not have.
    pub fn on_extensions(&mut self, env: &mut Env, sender: NodeKey, extensions: Extensions<'_>) {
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

                Extension::ClientIpv4(ip) => client.ipv4 = ip,
                Extension::ClientIpv6(ip) => client.ipv6 = ip,
                Extension::ClientPort(port) => client.port = port,
                Extension::ClientTlsPort(port) => client.tls_port = port,
                Extension::Secret(secret) => self.nodes[sender].secret = Some(secret),
                Extension::QuerySecret(secret) => access = Access::Granted(secret),
                Extension::Forgotten { .. }
                | Extension::HistoryDate(_)
                | Extension::ClusterNumber(_)
                | Extension::Unknown(_) => {}
            }
        }
        self.nodes.aside(sender).access = access;
        let node = &mut self.nodes[sender];
        // A restarted node sends its names only once it knows that the receiver reads them. Slotwise then adds its shard ID.
        let withholds_names = shard_id.is_none() && node.supports_lossless == Some(true);
        let has_changed = node.hostname != hostname
            || node.node_name != node_name
            || node.client_address != client;
        if has_changed && !withholds_names {
            node.client_address = client;
            node.hostname = hostname.to_owned();
            node.node_name = node_name.to_owned();
            env.save_soon();
            env.todo.map = true;
        }
        let shard_id = shard_id.unwrap_or_else(|| self.nodes[self.primary_of(sender)].shard_id);
        self.set_shard_id(env, sender, shard_id);
    }

    pub fn send(&mut self, env: &mut Env, link: LinkId, kind: Kind, packet: Bytes) {
        debug_assert!(self.links.contains_key(&link), "the link is there");
        env.counters.sent[usize::from(kind.number())] += 1;
        env.act(Action::Send { link, packet });
    }

    /// Sends to a node on the link that this node opened, if there is one.
    pub fn send_to(&mut self, env: &mut Env, key: NodeKey, kind: Kind, packet: Vec<u8>) {
        if let Some(link) = self.nodes[key].outbound {
            self.send(env, link, kind, packet.into());
        }
    }

    /// Sends to all nodes whose names are known and to which there is a link.
    pub fn broadcast(&mut self, env: &mut Env, kind: Kind, packet: Vec<u8>) {
        let packet: Bytes = packet.into();
        let links: Vec<LinkId> = self
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_myself() && !node.is_in_handshake())
            .filter_map(|(_, node)| node.outbound)
            .collect();
        for link in links {
            self.send(env, link, kind, packet.clone());
        }
    }

    /// Queues a packet for an outbound link. The caller sends it, because its header describes the other parts too.
    pub(super) fn queue_gossip(&mut self, env: &Env, link: LinkId, kind: Kind) {
        if let Some(key) = self.links[&link].node.filter(|_| kind == Kind::Ping) {
            self.nodes[key].ping_sent_ms = env.now_ms;
        }
        self.queued.push((link, kind));
    }

    pub fn take_queued_gossip(&mut self) -> Vec<(LinkId, Kind)> {
        std::mem::take(&mut self.queued)
    }

    /// Sends a packet with gossip, and returns its receiver if that is known. `cluster_number` is set in lossless mode.
    pub fn gossip(
        &mut self,
        env: &mut Env,
        link: LinkId,
        kind: Kind,
        header: &Header,
        cluster_number: Option<u64>,
    ) -> Option<NodeKey> {
        let of = self.links.get(&link)?;
        let receiver = of.node;
        if kind == Kind::Ping
            && !of.is_inbound
            && let Some(key) = receiver
        {
            self.nodes[key].ping_sent_ms = env.now_ms;
        }
        let entries = self.gossip_for(env, receiver);
        let flags = receiver.map_or(NodeFlags::NONE, |key| self.nodes[key].flags);
        let mut extensions = match flags.has(NodeFlags::EXTENSIONS) {
            true => self.extensions(env, flags),
            false => Vec::new(),
        };
        if receiver.is_some_and(|key| self.nodes[key].supports_lossless == Some(true))
            && !extensions.is_empty()
        {
            extensions.extend(self.query_secret().map(Extension::QuerySecret));
            let date = env
                .observed
                .history_date
                .filter(|_| receiver == self.me().primary);
            extensions.extend(date.map(Extension::HistoryDate));
        }
        extensions.extend(cluster_number.map(Extension::ClusterNumber));
        let bytes = packet::gossip(kind, header, &entries, &extensions);
        self.send(env, link, kind, bytes.into());
        receiver
    }

    /// Gossip about some random nodes, and about all that cannot be reached.
    fn gossip_for(&mut self, env: &mut Env, receiver: Option<NodeKey>) -> Vec<GossipEntry> {
        self.gossip_round += 1;
        let round = self.gossip_round;
        let mut hoped = self.nodes.len().saturating_sub(2);
        let wanted = (self.nodes.len() / 10).max(3).min(hoped);
        let mut entries = Vec::with_capacity(wanted + self.suspects.len());
        for _ in 0..wanted * 3 {
            if entries.len() >= wanted || hoped == 0 {
                break;
            }
            let key = self.nodes.draw(&mut env.random);
            let node = &self.nodes[key];
            if node.is_myself() || node.flags.has(NodeFlags::PFAIL) || receiver == Some(key) {
                continue;
            }
            let unknown = node.is_in_handshake()
                || node.flags.has(NodeFlags::NO_ADDRESS) && !node.has_failed();
            if unknown || node.outbound.is_none() && node.slot_count == 0 {
                hoped -= 1;
                continue;
            }
            if node.gossiped_in == round {
                continue;
            }
            entries.push(self.entry(env, node));
            self.nodes.aside(key).gossiped_in = round;
            hoped -= 1;
        }
        if env.withholds_reports() {
            return entries;
        }
        let room = ENTRIES_MAX - entries.len();
        let suspects = self.suspects.iter().filter_map(|key| self.nodes.get(*key));
        let unreachable =
            suspects.filter(|node| node.flags.has(NodeFlags::PFAIL) && !node.is_in_handshake());
        let unreachable: Vec<GossipEntry> = unreachable
            .take(room)
            .map(|node| self.entry(env, node))
            .collect();
        entries.extend(unreachable);
        entries
    }

    fn entry(&self, env: &Env, node: &Node) -> GossipEntry {
        let (port, other_port) = node.address.wire_ports(env.settings.tls);
        let seconds = |ms: i64| u32::try_from(ms / 1000).unwrap_or(0);
        GossipEntry {
            id: node.id,
            ping_sent_s: seconds(node.ping_sent_ms),
            pong_received_s: seconds(node.pong_received_ms),
            ip: Some(node.address.ip),
            port,
            bus_port: node.address.bus_port,
            flags: node.flags & NodeFlags::ON_THE_WIRE,
            other_port,
        }
    }

    fn extensions(&self, env: &Env, receiver: NodeFlags) -> Vec<Extension<'_>> {
        let me = self.me();
        let mut extensions = Vec::new();
        if !me.hostname.is_empty() {
            extensions.push(Extension::Hostname(&me.hostname));
        }
        if !me.node_name.is_empty() {
            extensions.push(Extension::NodeName(&me.node_name));
        }
        // Redis 8 would adopt the IPv4 address as its internal secret, which has the same extension type. Only Valkey 8 and
        // later and Slotwise set this flag.
        if receiver.has(NodeFlags::LIGHT_PUBLISH) {
            let to = me.client_address;
            let announced = [
                (!to.ipv4.is_empty()).then_some(Extension::ClientIpv4(to.ipv4)),
                (!to.ipv6.is_empty()).then_some(Extension::ClientIpv6(to.ipv6)),
                (to.port != 0).then_some(Extension::ClientPort(to.port)),
                (to.tls_port != 0).then_some(Extension::ClientTlsPort(to.tls_port)),
            ];
            extensions.extend(announced.into_iter().flatten());
        }
        for (id, ban) in self.forgotten.iter().take(ENTRIES_MAX - 10) {
            // In whole seconds: an entry with less than one left is not sent.
            let ttl_s = (ban.until_ms - env.now_ms) / 1000;
            if ttl_s > 0 {
                extensions.push(Extension::Forgotten {
                    id: *id,
                    ttl_s: ttl_s as u64,
                });
            }
        }
        extensions.push(Extension::ShardId(me.shard_id));
        extensions
    }
}
