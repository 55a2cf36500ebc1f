//! Agreement of a majority that a node has failed (specification, 3.3 to 3.5).

use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::packet::{self, Kind};
use super::Cluster;
use super::table::NodeKey;

impl Cluster {
    /// This node is off the bus, or its disk is stalled, so it cannot vote. The silence of others may have the same cause, and is
    /// therefore not reported. They stay suspected, which keeps this node from serving in a minority.
    pub fn observe_stall(&mut self, now_ms: i64) {
        self.env.withhold_reports(now_ms);
    }

    /// Saves nodes.conf when another voter falls silent. An idle node would not notice otherwise that its own disk is stalled too.
    pub(super) fn probe_disk(&mut self) {
        if !self.me().is_voter() || self.is_lossless() {
            return;
        }
        let voters = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| node.is_voter());
        let overdue = voters
            .filter(|(key, _)| self.members.is_overdue(&self.env, *key))
            .count();
        if std::mem::replace(&mut self.health.overdue, overdue) < overdue {
            self.env.save_soon();
        }
    }

    /// Whether this node is a primary whose failure the others could answer with an election.
    pub fn is_replaceable(&self) -> bool {
        self.me().is_voter()
            && self.health.size > self.health.quorum()
            && self
                .members
                .candidates(self.members.myself)
                .next()
                .is_some()
    }

    /// Whether this node has a sign that another one has failed: it is flagged, its link has closed, or it has not answered a probe.
    /// Lossless failover replaces a primary long before the node timeout flags it.
    pub fn is_unreachable(&self, id: NodeId) -> bool {
        let is_flagged = |key| {
            self.members.nodes[key]
                .flags
                .has(NodeFlags::PFAIL | NodeFlags::FAIL)
        };
        self.members.nodes.find(&id).is_some_and(is_flagged)
            || !self.members.has_link_from(id)
            || self.lossless.has_unanswered_probe(id)
    }

    /// If this node and a majority cannot reach `about`, marks it as failed and tells all nodes.
    pub(super) fn fail_if_agreed(&mut self, about: NodeKey) {
        let node = &self.members.nodes[about];
        if !node.flags.has(NodeFlags::PFAIL) || node.has_failed() || self.env.withholds_reports() {
            return;
        }
        if !self.is_failure_agreed(about) {
            return;
        }
        let name = self.members.nodes[about].name_for_log();
        self.env.note(
            log::Level::Info,
            format!("Marking node {name} as failing (quorum reached)."),
        );
        self.members.mark_failed(&mut self.env, about);
        self.announce_failure(about);
    }

    /// Declares this replica's primary failed if a stranger has taken its address, and no node has reported a new one for two node
    /// timeouts. Redis and earlier releases never suspect such a node, so with their votes no majority would agree.
    pub(super) fn fail_displaced_primary(&mut self) {
        let Some(key) = self.me().primary.filter(|_| !self.is_lossless()) else {
            return;
        };
        let node = &self.members.nodes[key];
        // A replica in a minority would not have heard of a new address.
        let since_ms = node.displaced_ms.max(self.health.minority_ms.unwrap_or(0));
        if node.flags.has(NodeFlags::NO_ADDRESS)
            && node.flags.has(NodeFlags::PFAIL)
            && self.env.now_ms - since_ms > 2 * self.env.settings.timeout_ms()
        {
            let text = format!(
                "Marking node {} as failing (another node has its address).",
                node.name_for_log()
            );
            self.env.note(log::Level::Info, text);
            self.members.mark_failed(&mut self.env, key);
            self.announce_failure(key);
        }
    }

    fn is_failure_agreed(&mut self, about: NodeKey) -> bool {
        self.members.report_count(&self.env, about) + usize::from(self.me().is_primary())
            >= self.health.quorum()
    }

    /// Another primary can reach `about`. A failure that has lost its majority becomes a suspicion again. Otherwise one broken
    /// link would keep this node from serving, since only an answer of `about` clears the flag.
    pub(super) fn reconsider_failure(&mut self, about: NodeKey) {
        let node = &self.members.nodes[about];
        if node.has_failed()
            && node.is_voter()
            && !self.is_lossless()
            && !self.is_failure_agreed(about)
        {
            self.members.downgrade_failure(&mut self.env, about);
        }
    }

    fn announce_failure(&mut self, about: NodeKey) {
        let packet = packet::fail(&self.header(), self.members.nodes[about].id);
        self.members.broadcast(&mut self.env, Kind::Fail, packet);
        self.election.is_announced |= self.me().primary == Some(about);
    }

    /// FAIL: another node has found a majority that cannot reach `id`, or a restarted primary yields (`restart.rs`).
    pub(super) fn on_fail(&mut self, sender: NodeKey, id: NodeId) {
        let Some(about) = self.members.nodes.find(&id) else {
            return;
        };
        let is_my_primary = self.me().primary == Some(about);
        if is_my_primary && sender == about {
            (self.election.is_invited, self.election.is_announced) = (true, true);
        }
        let node = &self.members.nodes[about];
        if node.has_failed() || node.is_myself() {
            return;
        }
        let text = format!(
            "FAIL message received from {} about {}",
            self.members.nodes[sender].name_for_log(),
            node.name_for_log()
        );
        self.env.note(log::Level::Info, text);
        self.members.mark_failed(&mut self.env, about);
        // A request for votes could overtake the sender's FAIL, but not one on the same link. Without evidence of its
        // own, this node might spread an outdated FAIL.
        if is_my_primary && self.members.is_overdue(&self.env, about) {
            self.announce_failure(about);
        }
    }
}
