//! The header of packets, and published messages.

use bytes::Bytes;

use super::super::action::LinkId;
use super::super::address::IpText;
use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::packet::{self, Header, Kind, MessageFlags};
use super::Cluster;
use super::membership::Binding;
use super::table::NodeKey;

impl Cluster {
    /// The header of every packet, as of now.
    pub(super) fn header(&self) -> Header {
        let me = self.me();
        let primary = me.primary.map(|key| &self.members.nodes[key]);
        let owner = primary.filter(|_| me.is_replica()).unwrap_or(me);
        let (port, other_port) = me.address.wire_ports(self.env.settings.tls);
        let mut message = MessageFlags(self.members.restart_flags(&self.env));
        if me.is_primary() && self.manual.is_running() {
            message.0 |= MessageFlags::PAUSED;
        }
        message.0 |= MessageFlags::LOSSLESS;
        if self.env.is_standalone() {
            message.0 |= MessageFlags::SHARES_USERS;
        }
        let mut flags = me.flags & NodeFlags::ON_THE_WIRE;
        if self.env.is_exiting {
            flags |= NodeFlags::NO_FAILOVER;
        }
        Header {
            sender: me.id,
            current_epoch: self.members.current_epoch,
            config_epoch: owner.config_epoch,
            offset: self.env.observed.repl_offset,
            slots: owner.slots.clone(),
            primary: primary.map_or(NodeId::NONE, |primary| primary.id),
            ip: self.env.settings.announce_ip.unwrap_or(IpText::EMPTY),
            port,
            other_port,
            bus_port: me.address.bus_port,
            // Valkey 8 leaves out 2 KB of header in each published message for nodes that set this flag.
            flags: flags | NodeFlags::LIGHT_PUBLISH,
            is_down: self.health.is_down,
            message,
        }
    }

    /// Tells all nodes the state of this node.
    pub(super) fn broadcast_pong(&mut self) {
        let links: Vec<LinkId> = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_myself() && !node.is_in_handshake())
            .filter_map(|(_, node)| node.outbound)
            .collect();
        for link in links {
            self.send_gossip(link, Kind::Pong);
        }
    }

    /// Tells a node the state of this one, and asks for its state unless a ping is pending.
    pub(super) fn exchange_state(&mut self, key: NodeKey) {
        let node = &self.members.nodes[key];
        let kind = match node.ping_sent_ms {
            0 => Kind::Ping,
            _ => Kind::Pong,
        };
        if let Some(link) = node
            .outbound
            .filter(|link| self.members.links[link].is_connected)
        {
            self.send_gossip(link, kind);
        }
    }

    /// Sends PING, PONG or MEET with some gossip (3.2).
    pub(super) fn send_gossip(&mut self, link: LinkId, kind: Kind) {
        let header = self.header();
        let number = self.lossless.record().map(|record| record.cluster);
        if let Some(key) = self
            .members
            .gossip(&mut self.env, link, kind, &header, number)
        {
            self.with_lossless(|it, cx| it.send_status(cx, key));
        }
    }

    /// Sends the packets that membership has queued.
    pub(super) fn send_queued_gossip(&mut self) {
        for (link, kind) in self.members.take_queued_gossip() {
            self.send_gossip(link, kind);
        }
    }

    /// Sends a message that a client here has published to all nodes, or to those of this node's replica group. Returns
    /// false if it does not fit into a packet; then it stays here.
    pub fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) -> bool {
        if !packet::publish_fits(channel, message) {
            self.env.note(
                log::Level::Warn,
                format!("A message of {} bytes was not published to other nodes: it exceeds the cluster bus packet limit", message.len()),
            );
            return false;
        }
        let my_group = self.me().shard_id;
        let receivers: Vec<(LinkId, bool)> = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| !node.is_myself() && !node.is_in_handshake())
            .filter(|(_, node)| !is_sharded || node.shard_id == my_group)
            .filter_map(|(_, node)| {
                let link = node.outbound?;
                let binding = &mut self.members.links.get_mut(&link)?.binding;
                let is_bound = *binding == Binding::Bound;
                if *binding == Binding::Pending {
                    *binding = Binding::Bound; // by this message
                }
                Some((link, is_bound && node.flags.has(NodeFlags::LIGHT_PUBLISH)))
            })
            .collect();
        let kind = match is_sharded {
            true => Kind::PublishShard,
            false => Kind::Publish,
        };
        // Each form is made when the first receiver needs it.
        let (mut full, mut light): (Option<Bytes>, Option<Bytes>) = (None, None);
        for (link, reads_light) in receivers {
            let packet = if reads_light {
                light.get_or_insert_with(|| {
                    packet::light_publish(is_sharded, channel, message).into()
                })
            } else {
                full.get_or_insert_with(|| {
                    packet::publish(&self.header(), is_sharded, channel, message).into()
                })
            };
            let packet = packet.clone();
            self.members.send(&mut self.env, link, kind, packet);
        }
        true
    }
}
