//! Sending and dispatching the messages of lossless failover. Any of them may be lost, and each tells the version of its sender's record.

use bytes::Bytes;

use super::Lossless;
use super::context::{Context, Request};
use crate::lossless::message::{Consent, Envelope, Message, Status};
use crate::lossless::record::Version;
use crate::packet::Kind;
use crate::state::NodeKey;
use crate::{Action, LinkId, NodeFlags, NodeId};

/// Another node.
#[derive(Default)]
pub(super) struct Peer {
    pub status: Option<Status>,
    /// When its last message arrived.
    pub heard_ms: i64,
    /// This keeper has probed it as a suspected primary, and no message has arrived from it since.
    pub has_unanswered_probe: bool,
    /// The version of this node's record when the two last compared theirs, and the time.
    compared: (Version, i64),
}

impl Lossless {
    fn record_position(&self) -> (u64, Version) {
        self.latest
            .as_ref()
            .map(|record| (record.cluster, record.version))
            .unwrap_or_default()
    }

    fn packet_of(&self, message: Message) -> Bytes {
        Envelope {
            sender: self.node,
            record: self.record_position(),
            message,
        }
        .to_packet()
        .into()
    }

    pub(in crate::state) fn tell(&mut self, cx: &mut Context<'_>, node: NodeId, message: Message) {
        if node == self.node {
            self.loopback.push_back(message);
            self.is_dirty = true;
        } else if let Some(key) = cx.members.nodes.find(&node) {
            send_packet(cx, key, self.packet_of(message));
        }
    }

    /// Sends a message to all other nodes that are reachable.
    pub(super) fn tell_all(&mut self, cx: &mut Context<'_>, message: Message) {
        let packet = self.packet_of(message);
        for key in cx.members.nodes.keys() {
            if !cx.members.nodes[key]
                .flags
                .has(NodeFlags::MYSELF | NodeFlags::PFAIL | NodeFlags::FAIL)
            {
                send_packet(cx, key, packet.clone());
            }
        }
    }

    /// Sends a message to all other nodes, even to those that are suspected.
    pub(in crate::state) fn tell_each(&mut self, cx: &mut Context<'_>, message: Message) {
        let packet = self.packet_of(message);
        for key in cx.members.nodes.keys() {
            send_packet(cx, key, packet.clone());
        }
    }

    /// Sends this node's status along with a ping or pong.
    pub(in crate::state) fn send_status(&mut self, cx: &mut Context<'_>, key: NodeKey) {
        if self.is_used {
            send_packet(cx, key, self.packet_of(Message::Status(self.status())));
        }
    }

    /// The last status of a node, which may be this one.
    pub(super) fn status_of(&self, node: NodeId) -> Option<Status> {
        match node == self.node {
            true => Some(self.status()),
            false => self.peers.get(&node)?.status,
        }
    }

    /// Whether `node` is this node, or has sent a message in the last `ms` milliseconds.
    pub(super) fn was_heard(&self, node: NodeId, ms: i64) -> bool {
        let peer = self.peers.get(&node);
        node == self.node || peer.is_some_and(|peer| self.clock.now_ms - peer.heard_ms <= ms)
    }

    /// Whether this node has probed `node` as a keeper, and has not heard from it since.
    pub(in crate::state) fn has_unanswered_probe(&self, node: NodeId) -> bool {
        self.peers
            .get(&node)
            .is_some_and(|peer| peer.has_unanswered_probe)
    }

    /// Handles a message from the bus.
    pub(in crate::state) fn on_envelope(
        &mut self,
        cx: &mut Context<'_>,
        link: LinkId,
        Envelope {
            sender,
            record: theirs,
            message,
        }: Envelope,
    ) {
        let Some(key) = cx
            .members
            .nodes
            .find(&sender)
            .filter(|key| *key != cx.members.myself)
        else {
            return self.correct_forgotten_node(cx, link, theirs);
        };
        cx.members.nodes.aside(key).supports_lossless = Some(true);
        self.begin_using(cx.env);
        self.is_dirty = true;
        let peer = self.peers.entry(sender).or_default();
        peer.heard_ms = self.clock.now_ms;
        peer.has_unanswered_probe = false;
        let is_same_generation = theirs.1.generation == self.record_position().1.generation;
        if matches!(message, Message::Status(it) if it.consent == Consent::Disabled)
            && theirs == self.record_position()
        {
            self.on_disabled_peer(cx);
        }
        let agrees = match message {
            Message::Record(record) => return self.learn(cx, record),
            Message::Raft(message) => is_same_generation && self.on_raft_message(cx.env, message),
            message
                if is_same_generation
                    || matches!(
                        message,
                        Message::Status(_)
                            | Message::Report(_)
                            | Message::Presence(_)
                            | Message::Profile(_)
                    ) =>
            {
                self.dispatch(cx, sender, message);
                false
            }
            _ => false,
        };
        // Raft itself updates keepers that agree on who the keepers are.
        if !agrees {
            self.compare_records(cx, sender, theirs);
        }
    }

    /// Sends the record to an unknown node with an older one of this cluster. Forgotten nodes that return would otherwise keep
    /// their slots, and form a second cluster if most of their keepers are among them.
    fn correct_forgotten_node(
        &mut self,
        cx: &mut Context<'_>,
        link: LinkId,
        theirs: (u64, Version),
    ) {
        let latest = self.latest.clone();
        let Some(record) = latest.filter(|it| it.cluster == theirs.0 && it.version > theirs.1)
        else {
            return;
        };
        let corrected = &mut self.corrected;
        corrected.retain(|(link, version)| {
            *version == record.version && cx.members.links.contains_key(link)
        });
        if !corrected.contains(&(link, record.version)) {
            corrected.push((link, record.version));
            let packet = self.packet_of(Message::Record(record));
            cx.env.counters.sent[usize::from(Kind::Module.number())] += 1;
            cx.env.act(Action::SendNow { link, packet });
        }
    }

    /// Sends the record to a node that lacks it, or prompts a node with a newer one to do so.
    fn compare_records(&mut self, cx: &mut Context<'_>, node: NodeId, theirs: (u64, Version)) {
        let (ours, interval_ms) = (self.record_position(), self.timing.heartbeat_ms());
        let compared = &mut self.peers.entry(node).or_default().compared;
        if ours == theirs || compared.0 == ours.1 && cx.env.now_ms - compared.1 < interval_ms {
            return;
        }
        *compared = (ours.1, cx.env.now_ms);
        let newer = self
            .latest
            .clone()
            .filter(|_| ours.0 != theirs.0 || ours.1 > theirs.1);
        self.tell(
            cx,
            node,
            newer.map_or(Message::Status(self.status()), Message::Record),
        );
    }

    /// Handles a message of a node in the same generation, which may be this node.
    pub(super) fn dispatch(&mut self, cx: &mut Context<'_>, sender: NodeId, message: Message) {
        match message {
            Message::Status(status) if status.identity.member.node == sender => {
                let old = self.peers.entry(sender).or_default().status.replace(status);
                if old != Some(status) {
                    self.tick_soon(cx.env);
                }
                self.reports.on_run(sender, status.identity.run);
                // Not sent with pongs: an older release closes a link on which it gets an unknown message during the handshake.
                self.tell(cx, sender, Message::Report(self.report(cx.env)));
            }
            Message::Report(report) => self.on_report(cx, sender, report),
            Message::HandOver { epoch } => self.on_hand_over(cx.env, sender, epoch),
            Message::Status(_) | Message::Record(_) | Message::Raft(_) | Message::Pong => {}
            Message::Position {
                member,
                position,
                is_from_files,
            } => self.on_position(cx, member, position, is_from_files),
            Message::Copy(copy) => self.copies.on_report(sender, copy, self.clock.now_ms),
            Message::Presence(presence) => cx.request(Request::NotePresence(sender, presence)),
            Message::Profile(profile) => cx.request(Request::NoteProfile(sender, profile)),
            Message::Replace { epoch } => cx.request(Request::ReplacePrimary(epoch)),
            Message::Ping => self.tell(cx, sender, Message::Pong),
            Message::Propose { proposal, relay } => self.on_proposal(cx, proposal, relay),
            Message::Heartbeat(heartbeat) => self.on_heartbeat(cx, sender, heartbeat),
            Message::Grant(grant) => self.on_grant(sender, grant),
            Message::Suspect { epoch, offset } => self.on_suspect(cx, sender, epoch, offset),
            Message::Confirm { epoch } => self.on_confirm(sender, epoch),
            Message::Probe { epoch } => self.on_probe(cx, sender, epoch),
            Message::ProbeReply { epoch, is_serving } => self.on_probe_reply(epoch, is_serving),
        }
    }
}

/// Prefers the link that the other node has opened, since published messages can queue up on the other one.
fn send_packet(cx: &mut Context<'_>, key: NodeKey, packet: Bytes) {
    let node = &cx.members.nodes[key];
    let link = node.inbound.or(node
        .outbound
        .filter(|link| cx.members.links[link].is_connected));
    if let Some(link) = link.filter(|_| node.supports_lossless == Some(true)) {
        cx.env.counters.sent[usize::from(Kind::Module.number())] += 1;
        cx.env.act(Action::SendNow { link, packet });
    }
}
