//! The two links to each node: this node sends on the one that it opened, and answers on the other.

use super::Membership;
use crate::address::IpText;
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::{Action, LinkId, NodeFlags, NodeId};

/// Whether the receiver has associated an outbound link with this node. A PONG does not prove it: unknown nodes get one too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Binding {
    /// The receiver may not know this node.
    Unknown,
    /// It knows this node, so the next packet with a full header binds the link.
    Pending,
    /// Such a packet has been sent.
    Bound,
}

/// What the next packet on a link is expected for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// The link carries all kinds of packets.
    Ordinary,
    /// It only asks whether this node is at the address (`search.rs`).
    Probe(NodeId),
    /// MEET follows unless the answer comes from another cluster (`foreign.rs`).
    CheckBeforeMeet,
}

/// A connection of the bus.
#[derive(Clone, Debug)]
pub struct Link {
    /// The node at the other end. For an accepted link it is unknown until the first packet names the sender. A probe has none.
    pub node: Option<NodeKey>,
    /// What it is used for.
    pub purpose: Purpose,
    /// Accepted, not opened.
    pub is_inbound: bool,
    /// Since when, Unix milliseconds.
    pub created_ms: i64,
    /// Whether the connection has been made.
    pub is_connected: bool,
    /// Whether a packet has come on it.
    pub has_spoken: bool,
    /// A light header names no sender, so the receiver closes the link unless it is bound.
    pub binding: Binding,
    /// The other side's address as the socket has it.
    pub peer_ip: IpText,
    /// This side's address as the socket has it.
    pub local_ip: IpText,
}

impl Membership {
    pub fn add_link(&mut self, link: Link) -> LinkId {
        self.next_link += 1;
        let id = LinkId(self.next_link);
        self.links.insert(id, link);
        id
    }

    /// Opens the link to a node that has none. One without an address is treated as one that does not answer.
    pub(super) fn open_link(&mut self, env: &mut Env, key: NodeKey) {
        let now_ms = env.now_ms;
        let node = &mut self.nodes[key];
        let (ip, port) = (node.address.ip, node.address.bus_port);
        if ip.is_empty() || port == 0 || node.flags.has(NodeFlags::NO_ADDRESS) {
            if node.ping_sent_ms == 0 {
                node.ping_sent_ms = now_ms;
            }
            return;
        }
        let link = self.connect(env, Some(key), Purpose::Ordinary, ip, port);
        self.nodes[key].outbound = Some(link);
    }

    /// Opens a link to a bus port.
    pub fn connect(
        &mut self,
        env: &mut Env,
        node: Option<NodeKey>,
        purpose: Purpose,
        ip: IpText,
        port: u16,
    ) -> LinkId {
        let link = self.add_link(Link {
            node,
            purpose,
            is_inbound: false,
            created_ms: env.now_ms,
            is_connected: false,
            has_spoken: false,
            binding: Binding::Unknown,
            peer_ip: ip,
            local_ip: IpText::EMPTY,
        });
        env.act(Action::OpenLink { link, ip, port });
        link
    }

    pub fn set_purpose(&mut self, link: LinkId, purpose: Purpose) {
        if let Some(of) = self.links.get_mut(&link) {
            of.purpose = purpose;
        }
    }

    /// Closes a link and forgets it.
    pub fn close_link(&mut self, env: &mut Env, link: LinkId) {
        if self.forget_link(link).is_some() {
            env.act(Action::CloseLink(link));
        }
    }

    /// Takes a link out of all places that refer to it.
    pub fn forget_link(&mut self, link: LinkId) -> Option<Link> {
        let of = self.links.remove(&link)?;
        if let Some(key) = of.node {
            let node = &mut self.nodes[key];
            for side in [&mut node.outbound, &mut node.inbound] {
                if *side == Some(link) {
                    *side = None;
                }
            }
        }
        Some(of)
    }

    /// An accepted link turns out to be `key`'s; one that it had before is closed.
    pub(super) fn bind_inbound(&mut self, env: &mut Env, link: LinkId, key: NodeKey) {
        if let Some(old) = self.nodes[key].inbound {
            self.close_link(env, old);
        }
        self.nodes[key].inbound = Some(link);
        if let Some(of) = self.links.get_mut(&link) {
            assert!(of.is_inbound && of.node.is_none());
            of.node = Some(key);
        }
    }

    /// Whether a node has answered on the link that this node has open to it.
    pub fn has_answered(&self, key: NodeKey) -> bool {
        (self.nodes[key].outbound).is_some_and(|link| self.links[&link].has_spoken)
    }

    pub fn has_link_from(&self, node: NodeId) -> bool {
        self.nodes
            .find(&node)
            .is_some_and(|key| key == self.myself || self.nodes[key].inbound.is_some())
    }
}
