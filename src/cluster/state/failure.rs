//! Unreachable nodes: reports of other nodes, agreement of a majority, and recovery (specification, 3.3 to 3.5).

use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::packet::{self, Kind};
use super::Cluster;
use super::table::NodeKey;

/// Reports count for this many node time-outs, and the failure of a node with slots stands for as many.
const TIMEOUTS: i64 = 2;

impl Cluster {
    /// Whether this node is a primary whose failure the others could answer with an election.
    pub fn is_replaceable(&self) -> bool {
        self.me().is_voter()
            && self.health.size > self.health.quorum()
            && self.candidates(self.myself).next().is_some()
    }

    /// `from` says that it cannot reach `about`.
    pub(super) fn add_report(&mut self, about: NodeKey, from: NodeKey) {
        let now_ms = self.now_ms;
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
                self.note(log::Level::Debug, text);
            }
        }
    }

    /// `from` says that it can reach `about`.
    pub(super) fn remove_report(&mut self, about: NodeKey, from: NodeKey) {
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
            self.note(log::Level::Debug, text);
        }
    }

    /// How many other nodes report that they cannot reach `about`. Old reports are dropped.
    pub(super) fn report_count(&mut self, about: NodeKey) -> usize {
        let (now_ms, valid_ms) = (self.now_ms, self.settings.timeout_ms() * TIMEOUTS);
        let reports = &mut self.nodes.aside(about).reports;
        reports.retain(|(_, at_ms)| now_ms - at_ms <= valid_ms);
        reports.len()
    }

    /// If this node and a majority cannot reach `about`, marks it as failed and tells all nodes.
    pub(super) fn fail_if_agreed(&mut self, about: NodeKey) {
        let node = &self.nodes[about];
        if !node.flags.has(NodeFlags::PFAIL) || node.has_failed() {
            return;
        }
        let agreed = self.report_count(about) + usize::from(self.me().is_primary());
        if agreed < self.health.quorum() {
            return;
        }
        let name = self.nodes[about].name_for_log();
        self.note(
            log::Level::Info,
            format!("Marking node {name} as failing (quorum reached)."),
        );
        self.mark_failed(about);
        self.announce_failure(about);
    }

    fn announce_failure(&mut self, about: NodeKey) {
        let packet = packet::fail(&self.header(), self.nodes[about].id);
        self.broadcast(Kind::Fail, packet);
        self.election.is_announced |= self.me().primary == Some(about);
    }

    /// Whether `key` has left a ping unanswered, and been silent, for half of the node timeout.
    pub(super) fn is_overdue(&self, key: NodeKey) -> bool {
        let node = &self.nodes[key];
        let silent_ms = self.now_ms - node.ping_sent_ms.max(node.data_received_ms);
        node.ping_sent_ms != 0 && silent_ms > self.settings.timeout_ms() / 2
    }

    /// FAIL: another node has found a majority that cannot reach `id`, or a restarted primary yields (`restart.rs`).
    pub(super) fn on_fail(&mut self, sender: NodeKey, id: NodeId) {
        let Some(about) = self.nodes.find(&id) else {
            return;
        };
        let is_my_primary = self.me().primary == Some(about);
        if is_my_primary && sender == about {
            (self.election.is_invited, self.election.is_announced) = (true, true);
        }
        let node = &self.nodes[about];
        if node.has_failed() || node.is_myself() {
            return;
        }
        let text = format!(
            "FAIL message received from {} about {}",
            self.nodes[sender].name_for_log(),
            node.name_for_log()
        );
        self.note(log::Level::Info, text);
        self.mark_failed(about);
        // A request for votes could overtake the sender's FAIL, but not one on the same link. Without evidence of its
        // own, this node might spread an outdated FAIL.
        if is_my_primary && self.is_overdue(about) {
            self.announce_failure(about);
        }
    }

    fn mark_failed(&mut self, key: NodeKey) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[key];
        node.flags.put(NodeFlags::PFAIL, false);
        node.flags.put(NodeFlags::FAIL, true);
        node.fail_ms = now_ms;
        self.save_soon();
        self.check_health_soon();
        // This node may stand for election. The sooner that begins, the sooner the slots are served again.
        if self.me().primary == Some(key) {
            self.todo.election = true;
        }
    }

    /// `key` has answered on the link that this node opened to it.
    pub(super) fn reached(&mut self, key: NodeKey) {
        let (now_ms, undo_ms) = (self.now_ms, self.settings.timeout_ms() * TIMEOUTS);
        let is_lossless = self.is_lossless();
        let node = &mut self.nodes[key];
        node.answered_ping_ms = node.answered_ping_ms.max(node.ping_sent_ms);
        (node.pong_received_ms, node.ping_sent_ms) = (now_ms, 0);
        if node.flags.put(NodeFlags::PFAIL, false) {
            self.save_soon();
            self.check_health_soon();
            return;
        }
        if !node.has_failed() {
            return;
        }
        let what = if node.is_replica() {
            "replica is reachable again"
        } else if node.slot_count == 0 {
            "master without slots is reachable again"
        } else if is_lossless {
            "master is reachable again" // no election depends on the flag
        } else if now_ms - node.fail_ms > undo_ms {
            "is reachable again and nobody is serving its slots after some time"
        } else {
            return; // its replicas may be about to take its slots
        };
        node.flags.put(NodeFlags::FAIL, false);
        let text = format!("Clear FAIL state for node {}: {what}.", node.name_for_log());
        self.note(log::Level::Info, text);
        self.save_soon();
        self.check_health_soon();
    }
}
