//! The events of links that the driver reports.

use super::super::action::LinkId;
use super::super::address::{Address, IpText};
use super::super::flags::NodeFlags;
use super::super::packet::Kind;
use super::Cluster;
use super::membership::{Binding, Link, Purpose};
use super::table::NodeKey;
use slotwise_foundation::resp::ErrorReply;

impl Cluster {
    /// A connection was accepted on the bus's port.
    pub fn link_accepted(&mut self, now_ms: i64, peer_ip: IpText, local_ip: IpText) -> LinkId {
        self.env.now_ms = now_ms;
        self.members.add_link(Link {
            node: None,
            purpose: Purpose::Ordinary,
            is_inbound: true,
            created_ms: now_ms,
            is_connected: true,
            has_spoken: false,
            binding: Binding::Unknown,
            peer_ip,
            local_ip,
        })
    }

    /// A link that this node opens has been connected.
    pub fn link_connected(&mut self, now_ms: i64, link: LinkId, local_ip: IpText) {
        self.env.now_ms = now_ms;
        let Some(of) = self.members.links.get_mut(&link) else {
            return;
        };
        (of.is_connected, of.local_ip) = (true, local_ip);
        let Some(key) = of.node else {
            return self.send_anonymous_ping(link); // only a probe belongs to no node
        };
        let node = &self.members.nodes[key];
        // A node that gets MEET adds the sender, so a lossless node first makes sure that it is not of another cluster.
        if node.is_in_handshake() && node.flags.has(NodeFlags::MEET) && self.lossless.is_on() {
            of.purpose = Purpose::CheckBeforeMeet;
            return self.send_anonymous_ping(link);
        }
        let kind = match node.flags.has(NodeFlags::MEET) {
            true => Kind::Meet,
            false => Kind::Ping,
        };
        // An unanswered ping from before the link broke keeps its time, so that a node that accepts links and never
        // answers is detected.
        let waiting_ms = node.ping_sent_ms;
        self.send_gossip(link, kind);
        if waiting_ms != 0 {
            self.members.nodes[key].ping_sent_ms = waiting_ms;
        }
    }

    /// A link has broken, or could not be connected.
    pub fn link_closed(&mut self, now_ms: i64, link: LinkId) {
        self.env.now_ms = now_ms;
        let Some(of) = self.members.forget_link(link) else {
            return;
        };
        if let Some(key) = of.node
            && !of.is_inbound
            && !of.is_connected
            && self.members.nodes[key].ping_sent_ms == 0
        {
            // The attempt has failed. Without a ping that waits the node would never count as unreachable.
            self.members.nodes[key].ping_sent_ms = now_ms;
        }
    }

    /// The login on a link that this node has opened has failed. Returns the address of the node that was called.
    pub fn link_refused(&mut self, link: LinkId) -> Option<Address> {
        let node = &self.members.nodes[self.members.links.get(&link)?.node?];
        if node.is_voter() {
            self.health.refusing.insert(node.id);
        }
        Some(node.address)
    }

    /// A link has more to send than cluster-link-sendbuf-limit lets it keep.
    pub fn link_over_limit(&mut self, now_ms: i64, link: LinkId, queued_bytes: usize) {
        self.env.now_ms = now_ms;
        let Some(of) = self.members.links.get(&link) else {
            return;
        };
        let whose = of
            .node
            .map_or(String::new(), |key| self.members.nodes[key].id.to_string());
        let way = if of.is_inbound { "from" } else { "to" };
        self.env.note(
            log::Level::Warn,
            format!(
                "Closing the cluster link {way} node {whose}: {queued_bytes} queued bytes exceed \
             cluster-link-sendbuf-limit. The link will be reopened"
            ),
        );
        self.env.counters.links_over_limit += 1;
        self.members.close_link(&mut self.env, link);
    }

    /// Breaks links with a node (DEBUG CLUSTERLINK KILL): the one that this node opened, the accepted one, or both.
    pub fn kill_links(
        &mut self,
        now_ms: i64,
        id: &[u8],
        opened: bool,
        accepted: bool,
    ) -> Result<(), ErrorReply> {
        self.env.now_ms = now_ms;
        let key = self.find(id).ok_or_else(|| ErrorReply::unknown_node(id))?;
        let node = &self.members.nodes[key];
        let links = [
            node.outbound.filter(|_| opened),
            node.inbound.filter(|_| accepted),
        ];
        links
            .into_iter()
            .flatten()
            .for_each(|link| self.members.close_link(&mut self.env, link));
        Ok(())
    }

    /// All links.
    pub fn links(&self) -> impl Iterator<Item = (LinkId, &Link)> {
        self.members.links.iter().map(|(id, link)| (*id, link))
    }

    /// Called when `key` pings this node. If its host lost power before it could answer this node's ping, the outbound link is
    /// half open. Only sending reveals that, and no further ping is sent while one is pending.
    pub(super) fn probe_outbound_link(&mut self, key: NodeKey) {
        let sent_ms = self.members.nodes[key].ping_sent_ms;
        if sent_ms != 0 && self.env.now_ms - sent_ms > self.env.settings.timeout_ms() / 2 {
            self.exchange_state(key);
        }
    }
}
