//! Work done ten times a second: links, pings, unreachable nodes, and the duties of a replica (specification, 3.1).

use super::super::action::{Action, LinkId};
use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::packet::Kind;
use super::Cluster;
use super::table::NodeKey;
use crate::base::sort::ColdSort;

/// Every this many ticks a random node is pinged.
const RANDOM_PING_TICKS: u64 = 10;
/// Voters that are told at once of a primary that cannot be reached, besides its replicas.
const COLLECTORS: usize = 3;
/// Nodes that are drawn for the random ping. The one that has been silent the longest gets it.
const RANDOM_PING_DRAWS: usize = 5;

impl Cluster {
    /// Called ten times a second.
    pub fn tick(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        self.ticks += 1;
        if self.owes_save {
            self.save_durably();
        }
        self.suspects.clear();
        let due = self.nodes.due(now_ms);
        if cfg!(debug_assertions) {
            self.assert_idle(&due);
        }
        for key in &due {
            self.keep_link(*key);
        }
        if self.ticks.is_multiple_of(RANDOM_PING_TICKS) {
            self.ping_random_node();
        }
        for key in due {
            let Some(node) = self.nodes.get(key) else {
                continue; // a handshake that took too long
            };
            let unknown = NodeFlags::MYSELF | NodeFlags::NO_ADDRESS | NodeFlags::HANDSHAKE;
            if !node.flags.has(unknown) {
                self.check_node(key);
                self.introduce_again(key);
                self.skip_if_idle(key);
            }
        }
        self.check_manual_timeout();
        self.with_jobs(self.now_ms, |jobs, cx| jobs.tick(cx));
        self.with_rebalancer(self.now_ms, |it, cx, jobs| it.tick(cx, jobs));
        self.tick_members();
        self.poll_replicas();
        if self.me().is_replica() {
            self.replicate_if_idle();
            self.manual_step();
            self.election_step();
            self.migrate_if_needed();
        }
        if self.health.needs_ticks() {
            self.todo.health = true;
        }
    }

    /// Opens a link that is missing, ends a handshake that takes too long.
    fn keep_link(&mut self, key: NodeKey) {
        let node = &self.nodes[key];
        if node.flags.has(NodeFlags::MYSELF | NodeFlags::NO_ADDRESS) {
            return;
        }
        let age_ms = self.now_ms - node.created_ms;
        if node.is_in_handshake() && age_ms > self.settings.handshake_ms() {
            self.remove_node(key);
            return;
        }
        let (is_suspect, is_linked) = (node.flags.has(NodeFlags::PFAIL), node.outbound.is_some());
        if is_suspect {
            self.suspects.push(key);
        }
        if !is_linked {
            self.open_link(key);
        }
    }

    fn ping_random_node(&mut self) {
        let mut oldest: Option<(i64, NodeKey)> = None;
        for _ in 0..RANDOM_PING_DRAWS {
            let key = self.nodes.draw(&mut self.random);
            let node = &self.nodes[key];
            let can = node.outbound.is_some()
                && node.ping_sent_ms == 0
                && !node.flags.has(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
            if can && oldest.is_none_or(|(pong_ms, _)| pong_ms > node.pong_received_ms) {
                oldest = Some((node.pong_received_ms, key));
            }
        }
        if let Some(link) = oldest.and_then(|(_, key)| self.nodes[key].outbound) {
            self.send_gossip(link, Kind::Ping);
        }
    }

    /// Pings a node when that is due, and suspects it when it does not answer.
    fn check_node(&mut self, key: NodeKey) {
        let (now_ms, timeout_ms) = (self.now_ms, self.settings.timeout_ms());
        let node = &self.nodes[key];
        let ping_ms = now_ms - node.ping_sent_ms;
        let data_ms = now_ms - node.data_received_ms;
        let silent_ms = ping_ms.min(data_ms);
        let is_waiting = node.ping_sent_ms != 0;
        if let Some(link) = node.outbound {
            let of = &self.links[&link];
            let age_max_ms = match of.is_connected {
                true => timeout_ms,
                false => self.settings.handshake_ms(),
            };
            let is_old = now_ms - of.created_ms > age_max_ms;
            // Packets on the inbound link excuse a late pong, but not a connection attempt that hangs.
            if is_waiting && is_old && (!of.is_connected || silent_ms > timeout_ms / 2) {
                // Maybe only the connection has died. The next tick opens another.
                self.close_link(link);
            }
        }
        let node = &self.nodes[key];
        if let Some(link) = node.outbound {
            let pong_ms = now_ms - node.pong_received_ms;
            let is_due = !is_waiting && pong_ms > self.settings.ping_after_ms();
            // The replica of a manual failover is to learn the offset soon.
            let is_manual = self.me().is_primary() && self.manual.is_for(key);
            if is_due || is_manual {
                self.send_gossip(link, Kind::Ping);
                return;
            }
        }
        if is_waiting && silent_ms > timeout_ms {
            self.suspect(key);
        }
    }

    /// Skips a node until its next ping is due if it has answered, as nearly all have at any time: ticks of a large
    /// cluster would be spent on these. A node that cannot be reached is checked, and counted, in every tick.
    fn skip_if_idle(&mut self, key: NodeKey) {
        if self.is_idle(key) {
            let after_ms = self.settings.ping_after_ms();
            let due_ms = self.nodes[key].pong_received_ms.saturating_add(after_ms) + 1;
            self.nodes.set_due(key, due_ms);
        }
    }

    fn is_idle(&self, key: NodeKey) -> bool {
        let node = &self.nodes[key];
        node.outbound.is_some()
            && node.ping_sent_ms == 0
            && !node.flags.has(NodeFlags::PFAIL)
            && !self.manual.is_for(key)
    }

    /// Asserts that a tick has nothing to do for the nodes that it skips.
    fn assert_idle(&self, due: &[NodeKey]) {
        let mut due = due.iter().peekable();
        for (key, node) in self.nodes.iter() {
            if due.next_if(|next| **next == key).is_some() {
                continue;
            }
            let pong_ms = self.now_ms - node.pong_received_ms;
            let is_pinged = pong_ms > self.settings.ping_after_ms();
            assert!(self.is_idle(key) && !is_pinged, "node {} is due", node.id);
        }
    }

    /// Marks `key` as unreachable for this node.
    fn suspect(&mut self, key: NodeKey) {
        let flags = &mut self.nodes[key].flags;
        if flags.has(NodeFlags::PFAIL | NodeFlags::FAIL) {
            return;
        }
        flags.put(NodeFlags::PFAIL, true);
        self.suspects.push(key);
        let text = format!("Node {} possibly failing", self.nodes[key].name_for_log());
        self.note(log::Level::Debug, text);
        self.check_health_soon();
        // Enough others may have reported it already. Redis waits for the next report.
        self.fail_if_agreed(key);
        if self.nodes[key].is_voter() && self.me().is_voter() {
            self.tell_collectors(key);
        }
    }

    /// Tells some nodes at once that this voter cannot reach `key`, so that one of them soon counts a majority: its
    /// replicas, and a few voters, of which every node chooses the same. With random pings alone that takes seconds in
    /// a large cluster, during which slots are not served.
    fn tell_collectors(&mut self, key: NodeKey) {
        let mut voters: Vec<(NodeId, NodeKey)> = self
            .nodes
            .iter()
            .filter(|(other, node)| *other != key && node.is_voter() && !node.is_myself())
            .filter(|(_, node)| !node.flags.has(NodeFlags::PFAIL | NodeFlags::FAIL))
            .map(|(other, node)| (node.id, other))
            .collect();
        voters.cold_sort();
        let mut told = self.nodes[key].replicas.clone();
        told.extend(voters.iter().take(COLLECTORS).map(|(_, other)| *other));
        let links: Vec<LinkId> = told
            .iter()
            .filter_map(|other| self.nodes[*other].outbound)
            .collect();
        for link in links {
            self.send_gossip(link, Kind::Pong);
        }
    }

    /// A replica whose replication is off begins it as soon as its primary's address is known.
    fn replicate_if_idle(&mut self) {
        let Some(key) = self.me().primary.filter(|_| !self.observed.is_replicating) else {
            return;
        };
        let node = &self.nodes[key];
        if !node.flags.has(NodeFlags::NO_ADDRESS) && !node.address.ip.is_empty() {
            let (id, address) = (node.id, node.address);
            self.act(Action::Replicate {
                id,
                address,
                has_its_data: false,
            });
        }
    }
}
