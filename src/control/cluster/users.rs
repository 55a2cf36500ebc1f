//! The links on which the members of a standalone group exchange their users.
//!
//! Definitions contain password hashes, and any user with `+psync` can log in to the bus and claim to be a member. So they are sent on the
//! link that this member has opened to the other's listed address. That link cannot exist while the other member lacks the password that
//! this one logs in with. Only then a link from the other side is used, and only if it has logged in as this member's own `masteruser`.

use slotwise_cluster::packet::{self, Light, MessageFlags, Packet};
use slotwise_cluster::users::{Message, Standing};
use slotwise_cluster::{LinkId, NodeId};
use slotwise_foundation::base::clock::boot_ms;

use super::Bus;
use crate::context::Context;

/// A link with more unsent bytes gets no further message, so that retransmissions do not pile up.
const QUEUED_BYTES_MAX: usize = 64 << 10;

/// What has arrived for the exchange of users.
pub(crate) enum Arrival {
    /// A member has said whether its release shares users.
    Support(NodeId, bool),
    /// A message, and whether its link is known to lead to the sender.
    Message(Box<Message>, bool),
}

/// The bus's part of the exchange.
#[derive(Default)]
pub(super) struct Driver {
    arrivals: Vec<Arrival>,
    /// Whether the Sentinel port may begin to serve.
    pub admits_clients: bool,
}

/// What is known about the other end of a link.
#[derive(Default)]
pub(super) struct LinkPeer {
    /// The node in its packets, if that shares users.
    node: Option<NodeId>,
    /// It has logged in as the user that this member logs in as.
    pub has_member_login: bool,
}

impl Bus {
    /// Looks at a packet that a member of a group has received. Returns true if it was for the exchange of users alone.
    pub(super) fn take_users_packet(&mut self, link: LinkId, packet: &[u8]) -> bool {
        match packet::decode(packet) {
            Ok(Packet::Full { header, .. }) => {
                let node = header.sender;
                let shares_users = header.message.has(MessageFlags::SHARES_USERS);
                if let Some(wire) = self.wires.get_mut(&link) {
                    wire.peer.node = shares_users.then_some(node);
                }
                if shares_users || self.trusted_link(node).is_none() {
                    (self.users.arrivals).push(Arrival::Support(node, shares_users));
                }
                false
            }
            Ok(Packet::Light(Light::Module(packet))) => {
                let Some(message) = Message::from_packet(&packet) else {
                    return false;
                };
                if self.cluster.nodes().find(&message.sender).is_some() {
                    let is_trusted = self.trusted_link(message.sender) == Some(link);
                    (self.users.arrivals).push(Arrival::Message(Box::new(message), is_trusted));
                }
                true
            }
            _ => false,
        }
    }

    /// The link on which a member may be sent definitions.
    fn trusted_link(&self, node: NodeId) -> Option<LinkId> {
        let nodes = self.cluster.nodes();
        let known = &nodes[nodes.find(&node)?];
        let peer_of = |link: &LinkId| {
            let peer = self.wires.get(link).map(|wire| &wire.peer);
            peer.filter(|peer| peer.node == Some(node))
        };
        let opened = known.outbound.filter(|link| peer_of(link).is_some());
        opened.or_else(|| {
            (known.inbound).filter(|link| peer_of(link).is_some_and(|peer| peer.has_member_login))
        })
    }

    /// Takes what has arrived since the last call.
    pub fn take_user_arrivals(&mut self) -> Vec<Arrival> {
        std::mem::take(&mut self.users.arrivals)
    }

    /// Sends the message that `compose` returns, if there is a link for it.
    pub fn send_users(
        &mut self,
        cx: &mut Context,
        node: NodeId,
        compose: impl FnOnce() -> Option<Message>,
    ) {
        if let Some(link) = self.trusted_link(node).filter(|_| self.silence.is_none())
            && self.usage(link).queued_bytes <= QUEUED_BYTES_MAX
            && let Some(message) = compose()
        {
            self.send_on_wire(cx, link, message.to_packet().into());
        }
    }

    /// What the exchange of users needs to know about the group.
    pub fn standing(&self) -> Standing {
        self.cluster.standing(boot_ms())
    }

    /// Tells the state machine whether this member is catching up, and which others lack changes.
    pub fn observe_users(&mut self, is_catching_up: bool, outdated_members: Vec<NodeId>) {
        self.cluster.observe_users(is_catching_up, outdated_members);
    }

    /// This member's node ID.
    pub fn own_node(&self) -> NodeId {
        self.cluster.my_id()
    }

    /// Lets the Sentinel port serve.
    pub fn admit_clients(&mut self, cx: &Context) {
        self.users.admits_clients = true;
        self.publish_group(cx);
    }
}
