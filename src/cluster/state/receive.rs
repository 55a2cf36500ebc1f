//! Received packets (specification, 1.7): first the sender, then the header, then the content.

use super::super::action::{Action, LinkId};
use super::super::flags::NodeFlags;
use super::super::lossless::message::Envelope;
use super::super::packet::{
    self, Body, Extension, Extensions, GossipSection, Header, Kind, Light, Message, MessageFlags,
    Packet,
};
use super::super::rebalance::message::Message as RebalanceMessage;
use super::Cluster;
use super::membership::Purpose;
use super::table::NodeKey;

impl Cluster {
    /// One whole packet, as [`packet::frame`] has cut it from the stream of `link`.
    pub fn packet(&mut self, now_ms: i64, link: LinkId, bytes: &[u8]) {
        self.env.now_ms = now_ms;
        if !self.members.links.contains_key(&link) {
            return; // closed while this was on its way
        }
        let packet = match packet::decode(bytes) {
            Ok(packet) => packet,
            Err(ignored) => {
                self.env.note_stranger(&format!("Received {ignored}"));
                return;
            }
        };
        if let Some(received) = self
            .env
            .counters
            .received
            .get_mut(usize::from(packet.kind()))
        {
            *received += 1;
        }
        match packet {
            Packet::Full { header, body } => self.on_full(link, &header, body),
            Packet::Light(light) => self.on_light(link, light),
        }
        self.send_queued_gossip();
    }

    /// The data on a link are not those of the bus's protocol.
    pub fn bad_frame(&mut self, now_ms: i64, link: LinkId, bad: packet::BadFrame) {
        self.env.now_ms = now_ms;
        if let Some(of) = self.members.links.get(&link) {
            let text = format!("Closing the cluster link with {}: {bad}", of.peer_ip);
            self.env.note_stranger(&text);
            self.members.close_link(&mut self.env, link);
        }
    }

    fn on_light(&mut self, link: LinkId, light: Light<'_>) {
        if let Light::Module(message) = &light
            && let Some(envelope) = Envelope::from_packet(message)
        {
            return self.with_lossless(|it, cx| it.on_envelope(cx, link, envelope));
        }
        let bound = self.members.links.get(&link).and_then(|of| of.node);
        let Some(sender) = bound.filter(|key| !self.members.nodes[*key].is_in_handshake()) else {
            // A light header names no sender, so the link must be one whose node is known.
            self.members.close_link(&mut self.env, link);
            return;
        };
        self.members.nodes[sender].data_received_ms = self.env.now_ms;
        match light {
            Light::Publish(message) => self.deliver(message),
            Light::Module(packet) => {
                if let Some(message) = RebalanceMessage::from_packet(&packet) {
                    self.with_rebalancer(self.env.now_ms, |it, cx, jobs| {
                        it.on_message(cx, jobs, sender, message)
                    });
                }
            }
        }
    }

    fn on_full(&mut self, link: LinkId, header: &Header, body: Body<'_>) {
        let purpose = self.members.links[&link].purpose;
        if let Purpose::Probe(sought) = purpose {
            return self.on_probe_answer(link, sought, header);
        }
        if self.with_lossless(|it, cx| it.refuses_node(cx, link, header))
            || self.members.rejects_stranger(&mut self.env, link, header)
        {
            return;
        }
        if let Body::Gossip {
            kind,
            gossip,
            extensions,
        } = body
        {
            if self.refuses_foreign_node(link, kind, header, gossip, extensions) {
                return;
            }
            if purpose == Purpose::CheckBeforeMeet {
                self.members.set_purpose(link, Purpose::Ordinary);
                return self.send_gossip(link, Kind::Meet);
            }
            self.note_banned_claim(link, header);
        }
        self.admit_recorded_node(link, header);
        let sender = self.members.sender(&mut self.env, link, header);
        self.send_queued_gossip();
        if let Some(sender) = sender {
            self.on_header(sender, header);
        }
        match (body, sender) {
            (
                Body::Gossip {
                    kind,
                    gossip,
                    extensions,
                },
                sender,
            ) => self.on_ping(link, kind, header, sender, gossip, extensions),
            // All other packets count only if the sender is known.
            (_, None) => {}
            // The membership record replaces elections and claims.
            (Body::AuthRequest | Body::AuthAck | Body::Update { .. }, _) if self.is_lossless() => {}
            (Body::Fail(id), Some(sender)) => self.on_fail(sender, id),
            (Body::Publish(message), Some(_)) => self.deliver(message),
            (Body::AuthRequest, Some(sender)) => self.on_auth_request(sender, header),
            (Body::AuthAck, Some(sender)) => self.on_auth_ack(sender, header),
            (
                Body::Update {
                    config_epoch,
                    owner,
                    slots,
                },
                Some(_),
            ) => self.on_update(owner, config_epoch, &slots),
            (Body::MfStart, Some(sender)) => self.on_mf_start(link, sender),
            (Body::Module(_), Some(_)) => {} // there are no modules here
            (Body::Unknown(kind), Some(_)) => {
                self.env.note(
                    log::Level::Debug,
                    format!("Received packet of unknown type {kind}"),
                );
            }
        }
    }

    fn deliver(&mut self, message: Message<'_>) {
        self.env.act(Action::Deliver {
            is_sharded: message.is_sharded,
            channel: message.channel.to_vec(),
            message: message.message.to_vec(),
        });
    }

    /// Handles what every packet of a known node says.
    fn on_header(&mut self, sender: NodeKey, header: &Header) {
        if sender == self.members.myself {
            return;
        }
        self.members.current_epoch = self.members.current_epoch.max(header.current_epoch);
        let (now_ms, has_recorded_epoch) = (
            self.env.now_ms,
            self.lossless.is_recorded_primary(&self.members, sender),
        );
        let node = &mut self.members.nodes[sender];
        let supported = node
            .supports_lossless
            .replace(header.message.has(MessageFlags::LOSSLESS));
        node.data_received_ms = now_ms;
        if std::mem::replace(&mut node.repl_offset, header.offset) != header.offset {
            node.offset_changed_ms = now_ms;
        }
        // A replica sends its primary's epoch, which says nothing of the replica and is no reason to save. Otherwise a
        // large cluster that starts would write as many files as it has replicas.
        if header.primary.is_none()
            && header.config_epoch > node.config_epoch
            && !has_recorded_epoch
        {
            node.config_epoch = header.config_epoch;
            self.env.save_durably();
        }
        // A node that has forgotten this one sends no status, and corrects an outdated record only in reply to one.
        if supported.is_none() {
            self.with_lossless(|it, cx| it.send_status(cx, sender));
        }
        if self.me().is_replica()
            && self.me().primary == Some(sender)
            && header.message.has(MessageFlags::PAUSED)
        {
            self.on_paused_offset(header.offset);
        }
    }

    /// PING, PONG and MEET.
    fn on_ping(
        &mut self,
        link: LinkId,
        kind: Kind,
        header: &Header,
        sender: Option<NodeKey>,
        gossip: GossipSection<'_>,
        extensions: Extensions<'_>,
    ) {
        if let Some(key) = sender.filter(|key| *key != self.members.myself) {
            // Set before the PONG is sent, so that the answer to another node's first ping has this node's names.
            let reads_extensions = header.message.has(MessageFlags::EXTENSIONS);
            let flags = &mut self.members.nodes[key].flags;
            flags.put(NodeFlags::EXTENSIONS, reads_extensions);
            let reads_light = header.flags.has(NodeFlags::LIGHT_PUBLISH);
            flags.put(NodeFlags::LIGHT_PUBLISH, reads_light);
        }
        if kind != Kind::Pong {
            // A probe goes to the address of a host name, which may be meant for clients only.
            if !header.sender.is_none() {
                self.members.learn_own_address(&mut self.env, link, kind);
            }
            if sender.is_none() && kind == Kind::Meet && !self.env.is_standalone() {
                self.on_meet(link, header, gossip);
            }
            // Unknown nodes get an answer too: by it they learn that they are unknown.
            self.send_gossip(link, Kind::Pong);
        }
        let opened = self.members.links.get(&link).filter(|of| !of.is_inbound);
        if let Some(key) = opened.and_then(|of| of.node) {
            let is_in_handshake = self.members.nodes[key].is_in_handshake();
            if is_in_handshake
                && !self
                    .members
                    .on_handshake(&mut self.env, link, key, sender, header)
            {
                return;
            }
            if kind == Kind::Pong {
                self.members
                    .reached(&mut self.env, key, self.lossless.is_on());
            }
            if is_in_handshake {
                self.members.introduce(&mut self.env, key);
            }
        }
        let Some(sender) = sender.filter(|key| *key != self.members.myself) else {
            return;
        };
        let flags = &mut self.members.nodes[sender].flags;
        let no_failover = header.flags.has(NodeFlags::NO_FAILOVER);
        flags.put(NodeFlags::NO_FAILOVER, no_failover);
        if kind == Kind::Ping {
            self.members
                .update_address(&mut self.env, sender, link, header);
            self.probe_outbound_link(sender);
        }
        if header.primary.is_none() || self.lossless.is_recorded_primary(&self.members, sender) {
            // A replica that announces its promotion has not failed. As a primary it would keep the flag for two node timeouts.
            if self.members.nodes[sender].is_replica() {
                self.members.nodes[sender].flags.put(NodeFlags::FAIL, false);
            }
            self.members.set_as_primary(&mut self.env, sender);
        } else {
            self.members.set_as_replica(&mut self.env, sender, header);
        }
        if !self.is_lossless() {
            self.on_claims(sender, header);
            self.on_replica_report(sender, header, extensions);
            self.env.todo.election |= self.election.is_delayed();
            // During a handoff, a new epoch would beat the claim of the target.
            if !self.jobs.is_handing_off() {
                self.members
                    .resolve_collision(&mut self.env, sender, header.config_epoch);
            }
        }
        self.on_gossip(Some(sender), gossip);
        for extension in extensions.iter() {
            if let Extension::Forgotten { id, ttl_s } = extension {
                self.on_forgotten(sender, id, ttl_s);
            }
        }
        self.members
            .on_extensions(&mut self.env, sender, extensions);
    }

    /// An unknown node wants to join. Its gossip cannot add other nodes.
    fn on_meet(&mut self, link: LinkId, header: &Header, gossip: GossipSection<'_>) {
        let Some(of) = self.members.links.get(&link) else {
            return;
        };
        let address = header.address(of.peer_ip, self.env.settings.tls);
        if !address.ip.is_empty() && address.bus_port != 0 {
            self.members
                .start_handshake(&mut self.env, address, NodeFlags::NONE);
        }
        self.on_gossip(None, gossip);
    }
}
