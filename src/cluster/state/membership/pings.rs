//! Periodic pings, and the detection of silent nodes.

use super::Membership;
use crate::packet::Kind;
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::{LinkId, NodeFlags, NodeId};
use slotwise_foundation::base::sort::ColdSort;

/// Every this many ticks a random node is pinged.
const RANDOM_PING_TICKS: u64 = 10;
/// Voters that are told at once of a primary that cannot be reached, besides its replicas.
const COLLECTORS: usize = 3;
/// Nodes that are drawn for the random ping. The one that has been silent the longest gets it.
const RANDOM_PING_DRAWS: usize = 5;

impl Membership {
    /// Maintains links and pings, and returns the nodes that have become unreachable. `urgent` is pinged in every tick.
    pub fn check_nodes(&mut self, env: &mut Env, urgent: Option<NodeKey>) -> Vec<NodeKey> {
        self.ticks += 1;
        self.suspects.clear();
        let due = self.nodes.due(env.now_ms);
        if cfg!(debug_assertions) {
            self.assert_idle(env, &due, urgent);
        }
        for key in &due {
            self.keep_link(env, *key);
        }
        if self.ticks.is_multiple_of(RANDOM_PING_TICKS) {
            self.ping_random_node(env);
        }
        let known = self.suspects.len();
        for key in due {
            let Some(node) = self.nodes.get(key) else {
                continue; // a handshake that took too long
            };
            if !node.flags.has(NodeFlags::MYSELF | NodeFlags::HANDSHAKE) {
                self.check_node(env, key, urgent);
                self.introduce_again(env, key);
                self.skip_if_idle(env, key, urgent);
            }
        }
        self.suspects[known..].to_vec()
    }

    /// Opens a link that is missing, ends a handshake that takes too long.
    fn keep_link(&mut self, env: &mut Env, key: NodeKey) {
        let node = &self.nodes[key];
        if node.is_myself() {
            return;
        }
        let age_ms = env.now_ms - node.created_ms;
        if node.is_in_handshake() && age_ms > env.settings.handshake_ms() {
            self.remove_node(env, key);
            return;
        }
        let (is_suspect, is_linked) = (node.flags.has(NodeFlags::PFAIL), node.outbound.is_some());
        if is_suspect {
            self.suspects.push(key);
        }
        if !is_linked {
            self.open_link(env, key);
        }
    }

    fn ping_random_node(&mut self, env: &mut Env) {
        let mut oldest: Option<(i64, NodeKey)> = None;
        for _ in 0..RANDOM_PING_DRAWS {
            let key = self.nodes.draw(&mut env.random);
            let node = &self.nodes[key];
            let can = node.outbound.is_some()
                && node.ping_sent_ms == 0
                && !node.flags.has(NodeFlags::MYSELF | NodeFlags::HANDSHAKE);
            if can && oldest.is_none_or(|(pong_ms, _)| pong_ms > node.pong_received_ms) {
                oldest = Some((node.pong_received_ms, key));
            }
        }
        if let Some(link) = oldest.and_then(|(_, key)| self.nodes[key].outbound) {
            self.queue_gossip(env, link, Kind::Ping);
        }
    }

    /// Pings a node when that is due, and suspects it when it does not answer.
    fn check_node(&mut self, env: &mut Env, key: NodeKey, urgent: Option<NodeKey>) {
        let (now_ms, timeout_ms) = (env.now_ms, env.settings.timeout_ms());
        let node = &self.nodes[key];
        let ping_ms = now_ms - node.ping_sent_ms;
        let data_ms = now_ms - node.data_received_ms;
        let silent_ms = ping_ms.min(data_ms);
        let is_waiting = node.ping_sent_ms != 0;
        if let Some(link) = node.outbound {
            let of = &self.links[&link];
            let age_max_ms = match of.is_connected {
                true => timeout_ms,
                false => env.settings.handshake_ms(),
            };
            let is_old = now_ms - of.created_ms > age_max_ms;
            // Packets on the inbound link excuse a late pong, but not a connection attempt that hangs.
            if is_waiting && is_old && (!of.is_connected || silent_ms > timeout_ms / 2) {
                // Maybe only the connection has died. The next tick opens another.
                self.close_link(env, link);
            }
        }
        let node = &self.nodes[key];
        if let Some(link) = node.outbound {
            let pong_ms = now_ms - node.pong_received_ms;
            let is_due = !is_waiting && pong_ms > env.settings.ping_after_ms();
            // The replica of a manual failover is to learn the offset soon.
            let is_manual = self.me().is_primary() && urgent == Some(key);
            if is_due || is_manual {
                self.queue_gossip(env, link, Kind::Ping);
                return;
            }
        }
        if is_waiting && silent_ms > timeout_ms {
            self.suspect(env, key);
        }
    }

    /// Skips a node until its next ping is due if it has answered, as nearly all have at any time: ticks of a large
    /// cluster would be spent on these. A node that cannot be reached is checked, and counted, in every tick.
    fn skip_if_idle(&mut self, env: &Env, key: NodeKey, urgent: Option<NodeKey>) {
        if self.is_idle(key, urgent) {
            let after_ms = env.settings.ping_after_ms();
            let due_ms = self.nodes[key].pong_received_ms.saturating_add(after_ms) + 1;
            self.nodes.set_due(key, due_ms);
        }
    }

    fn is_idle(&self, key: NodeKey, urgent: Option<NodeKey>) -> bool {
        let node = &self.nodes[key];
        node.outbound.is_some()
            && node.ping_sent_ms == 0
            && !node.flags.has(NodeFlags::PFAIL)
            && urgent != Some(key)
    }

    /// Asserts that a tick has nothing to do for the nodes that it skips.
    fn assert_idle(&self, env: &Env, due: &[NodeKey], urgent: Option<NodeKey>) {
        let mut due = due.iter().peekable();
        for (key, node) in self.nodes.iter() {
            if due.next_if(|next| **next == key).is_some() {
                continue;
            }
            let pong_ms = env.now_ms - node.pong_received_ms;
            let is_pinged = pong_ms > env.settings.ping_after_ms();
            assert!(
                self.is_idle(key, urgent) && !is_pinged,
                "node {} is due",
                node.id
            );
        }
    }

    /// Marks `key` as unreachable for this node.
    fn suspect(&mut self, env: &mut Env, key: NodeKey) {
        let flags = &mut self.nodes[key].flags;
        if flags.has(NodeFlags::PFAIL | NodeFlags::FAIL) {
            return;
        }
        flags.put(NodeFlags::PFAIL, true);
        self.suspects.push(key);
        let text = format!("Node {} possibly failing", self.nodes[key].name_for_log());
        env.note(log::Level::Debug, text);
        env.check_health_soon();
    }

    /// Tells some nodes at once that this voter cannot reach `key`, so that one of them soon counts a majority: its
    /// replicas, and a few voters, of which every node chooses the same. With random pings alone that takes seconds in
    /// a large cluster, during which slots are not served.
    pub fn tell_collectors(&mut self, env: &Env, key: NodeKey) {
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
            self.queue_gossip(env, link, Kind::Pong);
        }
    }
}
