//! Whether the cluster is up, which decides what clients get (specification, 5.6).

use std::collections::BTreeSet;

use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::{Cluster, Node, NodeKey};

/// How long a primary does not serve clients after its start, in milliseconds: it may have been replaced.
pub(super) const WRITABLE_MS: i64 = 2000;
/// Bounds of the time after a partition during which a primary does not serve either.
const REJOIN_MS: (i64, i64) = (500, 5000);
/// Another node's contact with a primary counts for this many node timeouts.
const INDIRECT_TIMEOUTS: i64 = 2;

/// What is known of the cluster as a whole.
#[derive(Debug)]
pub(crate) struct Health {
    /// Clients get CLUSTERDOWN.
    pub(crate) is_down: bool,
    /// How many nodes vote.
    pub(crate) size: usize,
    /// How many of them were overdue at the last tick.
    pub(super) overdue: usize,
    /// When the health was first checked.
    first_ms: Option<i64>,
    /// When this node last reached only a minority.
    pub(super) minority_ms: Option<i64>,
    /// In lossless mode: the primaries that only other nodes reach, and until when that counts.
    indirect: Vec<(NodeId, i64)>,
    /// The voters to which this node could not log in, and that have not answered since.
    pub(super) refusing: BTreeSet<NodeId>,
}

impl Default for Health {
    fn default() -> Self {
        Health {
            is_down: true,
            size: 1,
            overdue: 0,
            first_ms: None,
            minority_ms: None,
            indirect: Vec::new(),
            refusing: BTreeSet::new(),
        }
    }
}

impl Health {
    /// Whether the state can change by time alone.
    pub(super) fn needs_ticks(&self) -> bool {
        self.is_down || !self.indirect.is_empty()
    }

    fn is_missing(&self, node: &Node, flags: NodeFlags) -> bool {
        node.flags.has(flags) && self.indirect.iter().all(|(id, _)| *id != node.id)
    }

    /// Votes that are a majority.
    pub(crate) fn quorum(&self) -> usize {
        self.size / 2 + 1
    }
}

impl Cluster {
    /// Another node gets answers from one that this node cannot reach. A lossless primary then still serves, and leases rule out a
    /// split brain, so the cluster stays up.
    pub(super) fn on_reached_by_other(&mut self, key: NodeKey) {
        let node = &self.members.nodes[key];
        if self.is_lossless() && node.is_voter() && self.members.is_overdue(&self.env, key) {
            let until_ms = self.env.now_ms + INDIRECT_TIMEOUTS * self.env.settings.timeout_ms();
            self.health.indirect.retain(|(id, _)| *id != node.id);
            self.health.indirect.push((node.id, until_ms));
        }
    }

    /// Checks whether the cluster is up.
    pub(super) fn check_health(&mut self) {
        self.env.todo.health = false;
        let now_ms = self.env.now_ms;
        let is_lossless = self.is_lossless();
        self.health
            .indirect
            .retain(|(_, until_ms)| is_lossless && *until_ms > now_ms);
        self.health.refusing.retain(|id| {
            let key = self.members.nodes.find(id);
            key.is_some_and(|key| !self.members.has_answered(key))
        });
        let voters = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| node.is_voter());
        let mut size = 0;
        let mut reachable = 0;
        let mut refusing = 0;
        for (_, node) in voters {
            size += 1;
            if !(self.health).is_missing(node, NodeFlags::PFAIL | NodeFlags::FAIL) {
                reachable += 1;
                refusing += usize::from(self.health.refusing.contains(&node.id));
            }
        }
        // Without a lease, a primary waits after a start or a partition to hear whether it has been replaced.
        let must_wait = self.me().is_primary() && !is_lossless;
        let first_ms = *self.health.first_ms.get_or_insert(now_ms);
        if must_wait && self.health.is_down && now_ms - first_ms < WRITABLE_MS {
            return;
        }
        self.health.size = size;
        let mut is_down = self.env.settings.require_full_coverage && !self.is_covered();
        is_down |= self.may_be_stale();
        // A primary that the majority shuts out is about to be replaced, so the writes that it would take until the node timeout
        // would be lost.
        is_down |= must_wait && self.health.is_down && reachable - refusing < self.health.quorum();
        if reachable < self.health.quorum() {
            is_down = true;
            self.health.minority_ms = Some(now_ms);
        }
        if is_down == self.health.is_down {
            return;
        }
        let rejoin_ms = self
            .env
            .settings
            .timeout_ms()
            .clamp(REJOIN_MS.0, REJOIN_MS.1);
        let since_ms = self.health.minority_ms;
        let too_soon = since_ms.is_some_and(|since_ms| now_ms - since_ms < rejoin_ms);
        if !is_down && must_wait && too_soon {
            return;
        }
        self.health.is_down = is_down;
        self.env.todo.map = true;
        let (level, word) = match is_down {
            true => (log::Level::Warn, "fail"),
            false => (log::Level::Info, "ok"),
        };
        if !self.env.is_standalone() {
            self.env
                .note(level, format!("Cluster state changed: {word}"));
        }
        if let Some(error) = self
            .lossless
            .missing_primary(&self.members, &self.env, self.health.is_down)
            .filter(|_| is_down)
        {
            self.env.note(
                level,
                String::from_utf8_lossy(error.as_bytes()).into_owned(),
            );
        }
    }

    /// Whether every slot has an owner that has not failed.
    fn is_covered(&self) -> bool {
        let mut last = None;
        self.members.slots.iter().all(|owner| {
            let Some(key) = owner else {
                return false;
            };
            // Neighbouring slots mostly have the same owner.
            if last != Some(*key)
                && self
                    .health
                    .is_missing(&self.members.nodes[*key], NodeFlags::FAIL)
            {
                return false;
            }
            last = Some(*key);
            true
        })
    }
}
