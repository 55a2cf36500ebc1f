//! Members of the cluster: handshakes, addresses, and nodes that were removed (specification, 2.3 to 2.7).

use super::{Binding, Membership};
use crate::address::{Address, IpText};
use crate::packet::{Header, Kind};
use crate::state::env::Env;
use crate::state::node::Introduction;
use crate::state::{HANDSHAKES_MAX, NODES_MAX, Node, NodeKey};
use crate::{Action, LinkId, NodeFlags, NodeId};

/// How often a node is sent MEET again that does not seem to know this one.
const INTRODUCTIONS: u8 = 10;
/// How much later than a handshake may last: the other node's began when the MEET came.
const INTRODUCED_BEHIND_MS: i64 = 1000;

impl Membership {
    /// Begins a handshake with a node of which only the address is known, unless one is under way.
    pub fn start_handshake(&mut self, env: &mut Env, address: Address, flags: NodeFlags) {
        let tls = env.settings.tls;
        let is_same = |other: &Address| {
            other.ip == address.ip
                && other.bus_port == address.bus_port
                && other.client_port(tls) == address.client_port(tls)
        };
        let handshakes = self.nodes.iter().filter(|(_, node)| node.is_in_handshake());
        let mut count = 0;
        for (_, node) in handshakes {
            if is_same(&node.address) {
                return;
            }
            count += 1;
        }
        if count >= HANDSHAKES_MAX || self.nodes.len() >= NODES_MAX {
            let ip = address.ip;
            env.note_stranger(&format!(
                "Skipping the handshake with {ip}: {count} handshakes are already in progress"
            ));
            return;
        }
        let id = NodeId::random(&mut env.random);
        let shard_id = NodeId::random(&mut env.random);
        let mut node = Node::new(id, shard_id, flags | NodeFlags::HANDSHAKE, env.now_ms);
        node.address = address;
        self.nodes.insert(node);
    }

    /// A packet has come on the link that this node opened for a handshake. Returns whether the link is still open.
    pub fn on_handshake(
        &mut self,
        env: &mut Env,
        link: LinkId,
        key: NodeKey,
        sender: Option<NodeKey>,
        header: &Header,
    ) -> bool {
        if let Some(sender) = sender {
            // A known node, perhaps at another address, or one that does not know this node.
            let address = self.nodes[key].address;
            match env.is_standalone() {
                true if sender == self.myself => self.listed_address = Some(address),
                true => self.move_to(env, sender, address),
                false => self.update_address(env, sender, link, header),
            }
            self.remove_node(env, key);
            if sender != self.myself && self.nodes[sender].inbound.is_none() {
                self.introduce(env, sender);
            }
            return false;
        }
        if !header.sender.is_valid() {
            self.remove_node(env, key);
            return false;
        }
        self.nodes.rename(key, header.sender);
        let node = &mut self.nodes[key];
        node.flags
            .put(NodeFlags::HANDSHAKE | NodeFlags::MEET, false);
        node.flags |= header.flags & (NodeFlags::PRIMARY | NodeFlags::REPLICA);
        let text = format!("Handshake with node {} completed.", node.id);
        env.note(log::Level::Debug, text);
        env.save_soon();
        true
    }

    /// Begins to watch whether `key`, which this node has met, knows this node too. Each has a handshake of its own with the
    /// other, and one of the two may end without an answer: on a busy machine, or when a link breaks. In Redis 7.2 the cluster
    /// then stays in two parts, of which one does not know the nodes of the other.
    pub fn introduce(&mut self, env: &mut Env, key: NodeKey) {
        env.save_soon();
        self.nodes[key].introduction = Some(Introduction {
            last_ms: env.now_ms,
            left: INTRODUCTIONS,
        });
        self.ping_at_once(env, key);
    }

    /// `key` has sent a second packet on its link, which it does only if it knows this node. So that it soon learns the same of
    /// this node, it is pinged.
    fn is_known_to(&mut self, env: &mut Env, key: NodeKey) {
        if let Some(link) = self.nodes[key].outbound
            && let Some(link) = self.links.get_mut(&link)
            && link.binding == Binding::Unknown
        {
            link.binding = Binding::Pending;
        }
        if self.nodes[key].introduction.is_some() {
            self.nodes[key].introduction = None;
            env.save_soon();
            self.ping_at_once(env, key);
        }
    }

    /// Pings `key` unless a ping is unanswered.
    pub fn ping_at_once(&mut self, env: &Env, key: NodeKey) {
        let node = &self.nodes[key];
        let link = node.outbound.filter(|link| self.links[link].is_connected);
        if let Some(link) = link.filter(|_| node.ping_sent_ms == 0) {
            self.queue_gossip(env, link, Kind::Ping);
        }
    }

    /// Sends MEET again to a node that answers and has had no link to this one for longer than a handshake takes: it does not
    /// know this node, and nothing else would ever tell it. It is not told for ever, since an operator may have made it forget this
    /// one.
    pub(super) fn introduce_again(&mut self, env: &mut Env, key: NodeKey) {
        let (now_ms, pause_ms) = (
            env.now_ms,
            env.settings.handshake_ms() + INTRODUCED_BEHIND_MS,
        );
        let node = self.nodes.aside(key);
        let Some(introduction) = &mut node.introduction else {
            return;
        };
        if node.inbound.is_some() {
            introduction.last_ms = now_ms;
        }
        if now_ms - introduction.last_ms <= pause_ms || node.ping_sent_ms != 0 {
            return;
        }
        if introduction.left == 0 {
            node.introduction = None;
            env.save_soon();
            return;
        }
        let link = node.outbound.filter(|link| self.links[link].is_connected);
        if let Some(link) = link {
            introduction.last_ms = now_ms;
            introduction.left -= 1;
            let name = node.name_for_log();
            env.note(
                log::Level::Info,
                format!("Node {name} does not seem to know this node: sending MEET again"),
            );
            self.queue_gossip(env, link, Kind::Meet);
        }
    }

    /// If another node answers at the address of a known one, forgets that address and returns true. The known node then fails like
    /// any that is silent.
    pub fn rejects_stranger(&mut self, env: &mut Env, link: LinkId, header: &Header) -> bool {
        let opened = self.links.get(&link).filter(|of| !of.is_inbound);
        let is_other = |key: &NodeKey| {
            let node = &self.nodes[*key];
            !node.is_in_handshake() && node.id != header.sender
        };
        let Some(key) = opened.and_then(|of| of.node).filter(is_other) else {
            return false;
        };
        let node = &mut self.nodes[key];
        node.displaced_ms = env.now_ms;
        node.flags.put(NodeFlags::NO_ADDRESS, true);
        // The search for a node by its host name needs its bus port.
        match node.hostname.is_empty() {
            true => node.address = Address::NONE,
            false => node.address.ip = IpText::EMPTY,
        }
        let text = format!(
            "A different node replied at the address of node {}",
            node.id
        );
        env.note(log::Level::Info, text);
        self.close_link(env, link);
        env.save_soon();
        env.todo.map = true;
        true
    }

    /// Takes over the address from which `key` has sent a PING.
    pub fn update_address(&mut self, env: &mut Env, key: NodeKey, link: LinkId, header: &Header) {
        let Some(of) = self.links.get(&link) else {
            return;
        };
        if self.nodes[key].outbound == Some(link) || key == self.myself || env.is_standalone() {
            return;
        }
        let address = header.address(of.peer_ip, env.settings.tls);
        if address.ip.is_empty() || address == self.nodes[key].address {
            return;
        }
        self.move_to(env, key, address);
        let node = &self.nodes[key];
        let text = format!(
            "Address updated for node {}, now {}:{}",
            node.name_for_log(),
            address.ip,
            address.client_port(env.settings.tls)
        );
        env.note(log::Level::Info, text);
    }

    /// Takes over the address of `key`.
    pub fn move_to(&mut self, env: &mut Env, key: NodeKey, address: Address) {
        if self.nodes[key].address == address {
            return;
        }
        // When all nodes have moved, each suspects all others. The first that meet must not agree that the rest have failed.
        if self.lacks_links_to_most_voters() {
            env.withhold_reports(env.now_ms);
        }
        if let Some(link) = self.nodes[key].outbound {
            self.close_link(env, link);
        }
        let node = &mut self.nodes[key];
        node.address = address;
        node.flags.put(NodeFlags::NO_ADDRESS, false);
        let id = node.id;
        if self.me().is_replica() && self.me().primary == Some(key) {
            env.act(Action::Replicate {
                id,
                address,
                has_its_data: true,
            });
        }
        env.save_soon();
        env.check_health_soon();
    }

    fn lacks_links_to_most_voters(&self) -> bool {
        let mut voters = 0;
        let mut linked = 0;
        for (key, _) in self.nodes.iter().filter(|(_, node)| node.is_voter()) {
            voters += 1;
            linked += usize::from(key == self.myself || self.has_answered(key));
        }
        2 * linked <= voters
    }

    /// Takes over this node's own address: the one at which another node has connected. The stored one may be that of an earlier host.
    pub fn learn_own_address(&mut self, env: &mut Env, link: LinkId, kind: Kind) {
        if env.settings.announce_ip.is_some()
            || kind != Kind::Meet && self.has_learned_address && !self.me().address.ip.is_empty()
        {
            return;
        }
        let ip = self
            .links
            .get(&link)
            .map_or(IpText::EMPTY, |of| of.local_ip);
        self.has_learned_address |= !ip.is_empty();
        if ip.is_empty() || ip == self.me().address.ip {
            return;
        }
        self.me_mut().address.ip = ip;
        env.note(
            log::Level::Info,
            format!("IP address for this node updated to {ip}"),
        );
        env.save_soon();
        env.todo.map = true;
    }

    /// Takes a node out of the table and out of everything that refers to it.
    pub fn remove_node(&mut self, env: &mut Env, key: NodeKey) {
        assert_ne!(key, self.myself, "this node stays");
        self.unbind_all(env, key);
        self.migrating.retain(|_, to| *to != key);
        self.importing.retain(|_, from| *from != key);
        for other in self.nodes.keys() {
            self.nodes[other].reports.retain(|(from, _)| *from != key);
        }
        self.detach(key);
        for replica in std::mem::take(&mut self.nodes[key].replicas) {
            self.nodes[replica].primary = None;
        }
        let (outbound, inbound) = (self.nodes[key].outbound, self.nodes[key].inbound);
        for link in outbound.into_iter().chain(inbound) {
            self.close_link(env, link);
        }
        self.nodes.remove(key);
        env.todo.map = true;
    }

    /// The sender of a packet: the node that the link belongs to, whatever the header says, or else the one that the
    /// header names. An accepted link belongs to the first known node that sends on it.
    pub fn sender(&mut self, env: &mut Env, link: LinkId, header: &Header) -> Option<NodeKey> {
        let of = self.links.get_mut(&link)?;
        let (bound, is_inbound) = (of.node, of.is_inbound);
        let is_first = !std::mem::replace(&mut of.has_spoken, true);
        let key = self.identify(link, header)?;
        if bound == Some(key) && is_inbound {
            self.is_known_to(env, key);
        }
        if bound.is_none() && key != self.myself {
            self.bind_inbound(env, link, key);
            if !is_first {
                self.is_known_to(env, key);
            }
        }
        Some(key)
    }

    /// The known node that has sent a packet: that of the link, or else the one that the header names.
    pub fn identify(&self, link: LinkId, header: &Header) -> Option<NodeKey> {
        // A node in handshake has a temporary name, which the sender could only have guessed.
        let is_known = |key: &NodeKey| !self.nodes[*key].is_in_handshake();
        let bound = self.links.get(&link)?.node.filter(is_known);
        bound.or_else(|| self.nodes.find(&header.sender).filter(is_known))
    }
}
