//! What a packet tells of other nodes (specification, 3.3).

use super::super::flags::NodeFlags;
use super::super::packet::{GossipSection, Told};
use super::Cluster;
use super::table::NodeKey;

/// How far ahead of this node's clock a time in gossip may be, milliseconds.
const AHEAD_MS: i64 = 500;

impl Cluster {
    /// Handles gossip. `sender` is `None` in the MEET of an unknown node, whose gossip may refresh known nodes but add none.
    pub(super) fn on_gossip(&mut self, sender: Option<NodeKey>, gossip: GossipSection<'_>) {
        // One invalid name, and the whole gossip is ignored (Valkey 8).
        if gossip.told().any(|told| !told.id().is_valid()) {
            return;
        }
        let is_from_primary = sender.is_some_and(|sender| self.members.nodes[sender].is_primary());
        let reporter = sender.filter(|_| is_from_primary);
        for told in gossip.told() {
            match self.members.nodes.find(&told.id()) {
                Some(key) => self.on_known(reporter, key, told),
                None => {
                    if let Some(sender) = sender.filter(|_| !self.env.is_standalone()) {
                        self.members
                            .on_unknown(&mut self.env, sender, &told.entry());
                    }
                }
            }
        }
    }

    /// `reporter` is the sender, if its reports of unreachable nodes count.
    fn on_known(&mut self, reporter: Option<NodeKey>, key: NodeKey, told: Told<'_>) {
        if key == self.members.myself {
            return;
        }
        let flags = told.flags();
        let is_failing = flags.has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if let Some(reporter) = reporter {
            if is_failing {
                self.members.add_report(&mut self.env, key, reporter);
                self.fail_if_agreed(key);
            } else {
                self.members.remove_report(&mut self.env, key, reporter);
                self.reconsider_failure(key);
            }
        }
        // A failed node must be pinged, since only its own answer clears the flag.
        let node = &self.members.nodes[key];
        let is_quiet = !is_failing && !node.has_failed() && node.ping_sent_ms == 0;
        if is_quiet && self.members.report_count(&self.env, key) == 0 {
            // Pongs to other nodes count as well, so not every node has to be pinged every second.
            let pong_ms = i64::from(told.pong_received_s()) * 1000;
            let newest_ms = self.env.now_ms.saturating_add(AHEAD_MS);
            let node = self.members.nodes.aside(key);
            if pong_ms <= newest_ms && pong_ms > node.pong_received_ms {
                node.pong_received_ms = pong_ms;
            }
        }
        let is_lost = self.members.nodes[key]
            .flags
            .has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if is_lost && !is_failing && !flags.has(NodeFlags::NO_ADDRESS) {
            // The sender can reach it, maybe at another address.
            let entry = told.entry();
            if entry.ping_sent_s == 0 {
                self.on_reached_by_other(key);
            }
            if let Some(address) = self.members.entry_address(&self.env, &entry)
                && !self.env.is_standalone()
            {
                self.members.move_to(&mut self.env, key, address);
            }
        }
    }
}
