//! The search for a silent node at the addresses of its announced host name.
//!
//! A name server can return an address that another server has taken over. So each address is *probed* first, on a link of its own, with
//! a PING that names no sender. Every server answers that and learns nothing from it. Only the ID in the answer is looked at.

use std::collections::BTreeSet;

use super::membership::Purpose;
use super::{Cluster, Node, NodeKey};
use crate::address::IpText;
use crate::packet::{self, Header, Kind, MessageFlags};
use crate::{LinkId, NodeFlags, NodeId, SlotSet};

/// A node that owes an answer for this long is searched for. That is far below the node timeout, since a needless search is harmless.
const SILENT_MS: i64 = 500;
/// How long a probe may take, including TLS and the login. TCP retries ever more rarely, so a new probe then succeeds sooner.
const PROBE_MS: i64 = 5000;
/// The most addresses of one name that are probed.
const ADDRESSES_MAX: usize = 8;

impl Cluster {
    /// The host names that the driver should look up, and pass to [`Cluster::probe_host`].
    pub fn silent_hosts(&self, now_ms: i64) -> BTreeSet<String> {
        let nodes = self.members.nodes.iter();
        nodes
            .filter(|(key, _)| self.is_sought(*key, now_ms))
            .map(|(_, node)| node.hostname.clone())
            .collect()
    }

    /// Whether a node has a host name and does not answer at its address.
    fn is_sought(&self, key: NodeKey, now_ms: i64) -> bool {
        let node = &self.members.nodes[key];
        let is_long_ago = |at_ms: i64| now_ms - at_ms > SILENT_MS;
        let is_pong_late = node.ping_sent_ms != 0 && is_long_ago(node.ping_sent_ms);
        !node.hostname.is_empty()
            && !node.is_myself()
            && is_long_ago(node.data_received_ms.max(node.created_ms))
            && (is_pong_late || !self.members.has_answered(key))
    }

    /// Probes the addresses of a host for each silent node that announces it.
    pub fn probe_host(&mut self, now_ms: i64, host: &str, ips: &[IpText]) {
        self.env.now_ms = now_ms;
        for key in self.members.nodes.keys() {
            let node = &self.members.nodes[key];
            if node.hostname != host || !self.is_sought(key, now_ms) {
                continue;
            }
            let purpose = Purpose::Probe(node.id);
            let known_ip = node.address.ip; // the node's ordinary link tries this one
            let port = self.bus_port_of(node);
            for ip in ips.iter().take(ADDRESSES_MAX) {
                let mut links = self.members.links.values();
                let is_probed = links.any(|link| link.purpose == purpose && link.peer_ip == *ip);
                if *ip != known_ip && !is_probed {
                    (self.members).connect(&mut self.env, None, purpose, *ip, port);
                }
            }
        }
    }

    /// Redis and earlier releases drop the ports of a node that has lost its address. It most likely has the same as this node.
    fn bus_port_of(&self, node: &Node) -> u16 {
        match node.address.bus_port {
            0 => self.me().address.bus_port,
            port => port,
        }
    }

    /// Asks the server at the other end of a link who it is, and tells it nothing about this cluster.
    pub(super) fn send_anonymous_ping(&mut self, link: LinkId) {
        let header = Header {
            sender: NodeId::NONE,
            current_epoch: 0,
            config_epoch: 0,
            offset: 0,
            slots: SlotSet::default(),
            primary: NodeId::NONE,
            flags: NodeFlags::MYSELF | NodeFlags::PRIMARY,
            is_down: true,
            message: MessageFlags(MessageFlags::LOSSLESS),
            ..self.header()
        };
        let ping = packet::gossip(Kind::Ping, &header, &[], &[]);
        (self.members).send(&mut self.env, link, Kind::Ping, ping.into());
    }

    /// Handles the answer to a probe for the node `sought`, and closes its link.
    pub(super) fn on_probe_answer(&mut self, link: LinkId, sought: NodeId, header: &Header) {
        let ip = self.members.links[&link].peer_ip;
        self.members.close_link(&mut self.env, link);
        let key = self.members.nodes.find(&sought);
        let Some(key) = key.filter(|key| self.is_sought(*key, self.env.now_ms)) else {
            return;
        };
        let node = &self.members.nodes[key];
        let name = node.name_for_log();
        let host = &node.hostname;
        if header.sender != sought {
            if let Some(more) = self.outdated_names.due_at(self.env.now_ms) {
                let text = format!(
                    "The host name {host} of node {name} resolves to {ip}, where a different node answers. Ignoring that address{more}"
                );
                self.env.note(log::Level::Info, text);
            }
            return;
        }
        // An announced address takes precedence, as in every PING of that node. The name may be meant for clients only.
        let address = header.address(ip, self.env.settings.tls);
        if address == node.address {
            return;
        }
        let text = format!(
            "Found node {name} by its host name {host}, now at {}:{}",
            address.ip,
            address.client_port(self.env.settings.tls)
        );
        self.env.note(log::Level::Info, text);
        self.members.move_to(&mut self.env, key, address);
        self.members.nodes[key].data_received_ms = self.env.now_ms;
    }

    /// Closes the probes that have had no answer in time.
    pub(super) fn expire_probes(&mut self) {
        let expired: Vec<LinkId> = (self.members.links.iter())
            .filter(|(_, link)| matches!(link.purpose, Purpose::Probe(_)))
            .filter(|(_, link)| self.env.now_ms - link.created_ms > PROBE_MS)
            .map(|(id, _)| *id)
            .collect();
        for link in expired {
            self.members.close_link(&mut self.env, link);
        }
    }
}
