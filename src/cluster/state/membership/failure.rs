//! Failure reports, and the flags PFAIL and FAIL.

use super::Membership;
use crate::state::NodeKey;
use crate::state::env::Env;
use crate::{NodeFlags, NodeId};

/// Reports count for this many node time-outs, and the failure of a node with slots stands for as many.
const TIMEOUTS: i64 = 2;

impl Membership {
    /// `from` says that it cannot reach `about`.
    pub fn add_report(&mut self, env: &mut Env, about: NodeKey, from: NodeKey) {
        let now_ms = env.now_ms;
        let reports = &mut self.nodes.aside(about).reports;
        match reports.iter_mut().find(|(key, _)| *key == from) {
            Some((_, at_ms)) => *at_ms = now_ms,
            None => {
                reports.push((from, now_ms));
                let (about, from) = (&self.nodes[about], &self.nodes[from]);
                let text = format!(
                    "Node {} reported node {} as not reachable.",
                    from.name_for_log(),
                    about.name_for_log()
                );
                env.note(log::Level::Debug, text);
            }
        }
    }

    /// `from` says that it can reach `about`.
    pub fn remove_report(&mut self, env: &mut Env, about: NodeKey, from: NodeKey) {
        let reports = &mut self.nodes.aside(about).reports;
        let before = reports.len();
        reports.retain(|(key, _)| *key != from);
        if reports.len() < before {
            let (about, from) = (&self.nodes[about], &self.nodes[from]);
            let text = format!(
                "Node {} reported node {} is back online.",
                from.name_for_log(),
                about.name_for_log()
            );
            env.note(log::Level::Debug, text);
        }
    }

    /// How many other nodes report that they cannot reach `about`. Old reports are dropped.
    pub fn report_count(&mut self, env: &Env, about: NodeKey) -> usize {
        let (now_ms, valid_ms) = (env.now_ms, env.settings.timeout_ms() * TIMEOUTS);
        let reports = &mut self.nodes.aside(about).reports;
        reports.retain(|(_, at_ms)| now_ms - at_ms <= valid_ms);
        reports.len()
    }

    /// Whether `key` has left a ping unanswered, and been silent, for half of the node timeout.
    pub fn is_overdue(&self, env: &Env, key: NodeKey) -> bool {
        let node = &self.nodes[key];
        let silent_ms = env.now_ms - node.ping_sent_ms.max(node.data_received_ms);
        node.ping_sent_ms != 0 && silent_ms > env.settings.timeout_ms() / 2
    }

    pub fn mark_failed(&mut self, env: &mut Env, key: NodeKey) {
        let now_ms = env.now_ms;
        let node = &mut self.nodes[key];
        node.flags.put(NodeFlags::PFAIL, false);
        node.flags.put(NodeFlags::FAIL, true);
        node.fail_ms = now_ms;
        env.save_soon();
        env.check_health_soon();
        // This node may stand for election. The sooner that begins, the sooner the slots are served again.
        if self.me().primary == Some(key) {
            env.todo.election = true;
        }
    }

    /// Replaces FAIL with PFAIL, once the replicas of `key` have had time for an election.
    pub fn downgrade_failure(&mut self, env: &mut Env, key: NodeKey) {
        if env.now_ms - self.nodes[key].fail_ms <= env.settings.timeout_ms() * TIMEOUTS
            || !self.is_overdue(env, key)
        {
            return;
        }
        let node = &mut self.nodes[key];
        node.flags.put(NodeFlags::FAIL, false);
        node.flags.put(NodeFlags::PFAIL, true);
        let text = format!(
            "Clear FAIL state for node {}: other nodes can reach it.",
            node.name_for_log()
        );
        env.note(log::Level::Info, text);
        env.save_soon();
        env.check_health_soon();
    }

    /// `key` has answered on the link that this node opened to it.
    pub fn reached(&mut self, env: &mut Env, key: NodeKey, is_lossless: bool) {
        let (now_ms, undo_ms) = (env.now_ms, env.settings.timeout_ms() * TIMEOUTS);
        let node = &mut self.nodes[key];
        node.answered_ping_ms = node.answered_ping_ms.max(node.ping_sent_ms);
        (node.pong_received_ms, node.ping_sent_ms) = (now_ms, 0);
        if node.flags.put(NodeFlags::PFAIL, false) {
            env.save_soon();
            env.check_health_soon();
            return;
        }
        if !node.has_failed() {
            return;
        }
        let what = if node.is_replica() {
            "replica is reachable again"
        } else if node.slot_count == 0 {
            "master without slots is reachable again"
        } else if is_lossless || node.replicas.is_empty() {
            "master is reachable again" // no election depends on the flag
        } else if now_ms - node.fail_ms > undo_ms {
            "is reachable again and nobody is serving its slots after some time"
        } else {
            return; // its replicas may be about to take its slots
        };
        node.flags.put(NodeFlags::FAIL, false);
        let text = format!("Clear FAIL state for node {}: {what}.", node.name_for_log());
        env.note(log::Level::Info, text);
        env.save_soon();
        env.check_health_soon();
    }

    /// Whether this node is in a minority as a primary, or would be. A replica concludes that sooner, so that it is not invited when
    /// the other primaries have failed for its whole group.
    pub fn is_isolated(&self, env: &Env) -> bool {
        let (own, is_replica) = (self.primary_of(self.myself), self.me().is_replica());
        let (mut voters, mut lost) = (0, 0);
        for (key, node) in self.nodes.iter().filter(|(_, node)| node.is_voter()) {
            let is_lost = !self.is_reachable(node.id) || is_replica && self.is_overdue(env, key);
            voters += 1;
            lost += usize::from(key != own && is_lost);
        }
        lost > 0 && 2 * lost >= voters
    }

    pub fn is_reachable(&self, node: NodeId) -> bool {
        let unreachable = NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS;
        self.nodes
            .find(&node)
            .is_some_and(|key| !self.nodes[key].flags.has(unreachable))
    }
}
