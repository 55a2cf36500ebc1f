//! Which primaries take part, which one coordinates, and what stops all moves.

use crate::rebalance::message::Summary;
use crate::rebalance::planner::Member;
use crate::state::{Context, Node, Nodes, Rebalancer};
use crate::{NodeFlags, NodeId};

/// A drain must leave this many primaries, since fewer cannot agree on a failure.
const PRIMARIES_MIN: usize = 3;

fn is_unreachable(node: &Node) -> bool {
    node.flags
        .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS)
}

impl Rebalancer {
    fn summaries<'a>(&'a self, nodes: &'a Nodes) -> impl Iterator<Item = (&'a Node, &'a Summary)> {
        nodes
            .iter()
            .filter_map(|(_, node)| Some((node, self.summary_of(node.id)?)))
    }

    /// The reachable primaries whose `cluster-rebalance` is not `off`.
    pub(super) fn participants<'a>(
        &'a self,
        nodes: &'a Nodes,
    ) -> impl Iterator<Item = (&'a Node, &'a Summary)> {
        self.summaries(nodes).filter(|(node, summary)| {
            summary.participates && node.is_primary() && !is_unreachable(node)
        })
    }

    /// The current coordinator stays, since it has the history. Otherwise it is the participant with slots and the lowest ID.
    pub(super) fn elect_coordinator(&self, nodes: &Nodes) -> Option<NodeId> {
        let candidates = self.participants(nodes).filter(|(node, _)| node.is_voter());
        candidates
            .map(|(node, summary)| (summary.status.is_none(), node.id))
            .min()
            .map(|it| it.1)
    }

    /// The primaries that give and receive slots, and the reason if one has to be left out.
    pub(super) fn members<'a>(&'a self, cx: &Context<'a>) -> (Vec<Member<'a>>, Option<String>) {
        let owners = self
            .participants(cx.nodes)
            .filter(|(node, _)| node.is_voter());
        let replicas_min = owners
            .map(|(node, _)| node.replicas.len())
            .min()
            .unwrap_or_default();
        let (mut members, mut exclusion) = (Vec::new(), None);
        let mut remaining = cx.nodes.iter().filter(|(_, node)| node.is_voter()).count();
        for (node, summary) in self.participants(cx.nodes) {
            match (node.is_voter(), summary.weight) {
                (false, 0) => continue,
                (false, _) if node.replicas.len() < replicas_min => {
                    exclusion = Some(format!(
                        "Primary {} gets slots when it has as many replicas as the others ({replicas_min}). Add a replica.",
                        node.id
                    ));
                    continue;
                }
                (false, _) => remaining += 1,
                (true, 0) => remaining -= 1,
                (true, _) => {}
            }
            members.push(self.member(cx, node, summary));
        }
        if let Some(id) = members.iter().find(|it| it.weight == 0).map(|it| it.id)
            && (remaining < PRIMARIES_MIN || members.iter().all(|it| it.weight == 0))
        {
            members.retain(|it| it.weight > 0);
            exclusion.get_or_insert(format!(
                "Primary {id} cannot be drained, because three primaries must remain and one of them must take part. \
                 Add a primary, or raise the weight."
            ));
        }
        (members, exclusion)
    }

    fn member<'a>(&self, cx: &Context<'_>, node: &'a Node, summary: &Summary) -> Member<'a> {
        let replicas = node
            .replicas
            .iter()
            .filter_map(|key| self.summary_of(cx.nodes[*key].id));
        let limits = replicas.map(|it| it.resources.limit_bytes);
        Member {
            id: node.id,
            slots: &node.slots,
            weight: summary.weight,
            cores: summary.resources.cores.into(),
            used_bytes: summary.resources.used_bytes,
            limit_bytes: limits.fold(summary.resources.limit_bytes, u64::min),
        }
    }

    /// Why no job may start in the cluster, as far as this node can tell.
    pub(super) fn obstacle(&self, cx: &Context<'_>) -> Option<String> {
        let mut nodes = cx.nodes.iter().map(|(_, node)| node);
        if let Some(node) = nodes.find(|it| is_unreachable(it) && !it.is_in_handshake()) {
            return Some(format!(
                "Node {} is failing. Start it, or remove it with CLUSTER FORGET.",
                node.id
            ));
        }
        if cx.is_down {
            return Some("The cluster is down.".to_owned());
        }
        if cx.is_failing_over || cx.is_turning_lossless {
            return Some(
                "A manual failover or the switch to lossless mode is in progress.".to_owned(),
            );
        }
        let busy = self.summaries(cx.nodes).find_map(|(node, summary)| match summary.open_slots.first() {
            Some(open) => Some(format!(
                "Slot {} is open on node {}. Finish its manual migration, or run redis-cli --cluster fix.",
                open.slot, node.id
            )),
            None => summary.is_syncing.then(|| format!("Node {} is loading, or is not in sync with its primary.", node.id)),
        });
        busy.or_else(|| {
            (self.manual_pause_ms(cx, 1) > 0).then(|| format!("{}.", super::orders::MANUAL))
        })
    }

    /// The time until the last manual migration is this many intervals old.
    pub(super) fn manual_pause_ms(&self, cx: &Context<'_>, intervals: u64) -> i64 {
        let summaries = self.summaries.values();
        let ages = summaries.filter_map(|(summary, at_ms)| {
            Some(
                summary
                    .manual_age_ms?
                    .max(0)
                    .saturating_add(cx.now_ms - at_ms),
            )
        });
        let pause_ms = intervals as i64 * cx.settings.rebalance_interval_ms;
        ages.min().map_or(0, |age_ms| (pause_ms - age_ms).max(0))
    }

    /// A node that reports a running atomic migration.
    pub(super) fn migrating_node(&self, cx: &Context<'_>) -> Option<NodeId> {
        self.summaries(cx.nodes)
            .find(|(_, summary)| !summary.jobs.is_empty())
            .map(|(node, _)| node.id)
    }
}
