//! Names the cluster nodes or group members that are at fault, so that the status banner can show one incident instead of each of its symptoms.

use slotwise_cluster::standalone::GroupView;
use slotwise_shard::observe::{ClusterView, Health, LosslessInfo, NodeView};

/// The most nodes that one sentence names.
const NAMES_MAX: usize = 5;
/// The characters of a node ID that stand for a node whose address is hidden.
const SHORT_ID: usize = 8;

/// The nodes that are not healthy.
pub(super) struct Incident {
    /// One sentence for each condition. It has node IDs, which [`name_nodes`] replaces.
    pub summary: String,
    /// The remedy for the worst condition.
    pub remedy: &'static str,
    /// Whether a node does not answer, and not merely behind.
    pub has_missing_nodes: bool,
}

impl Incident {
    /// `None` if all nodes are healthy.
    pub fn find(view: &ClusterView, lossless: &LosslessInfo<'_>) -> Option<Incident> {
        // Lossless mode drops a silent node from its in-sync set long before `cluster-node-timeout` marks it as unreachable.
        let groups = lossless.groups();
        let is_out_of_sync = |node: &NodeView| {
            node.primary.is_some_and(|primary| {
                let (primary, id) = (primary.to_string(), node.id.to_string());
                let mut groups = groups.iter();
                groups.any(|group| group.primary == primary && !group.in_sync.contains(&id))
            })
        };
        let has_lost_primary = |node: &NodeView| {
            let mut nodes = view.nodes.iter();
            nodes.any(|it| Some(it.id) == node.primary && !it.health.responds())
        };
        let is_at_fault = |node: &NodeView| match node.health {
            Health::Ok => is_out_of_sync(node),
            Health::Syncing => !has_lost_primary(node),
            _ => true,
        };
        let conditions = [
            (
                Health::Failed,
                ["has failed", "have failed"],
                "Restart each failed node. If one is lost for good, add a replacement and remove it with CLUSTER FORGET.",
            ),
            (
                Health::Unreachable,
                ["is unreachable", "are unreachable"],
                "Check that each node is running, and check the network, including the cluster bus port.",
            ),
            (
                Health::Silent,
                ["is not responding", "are not responding"],
                "Check that each node is running, and check the network, including the cluster bus port.",
            ),
            (
                Health::Ok,
                ["is not in sync", "are not in sync"],
                "Check that each node is running, and read its log. It rejoins the in-sync set when it has caught up.",
            ),
            (
                Health::Syncing,
                [
                    "is loading or has no link to its primary",
                    "are loading or have no link to their primary",
                ],
                "If this lasts, check each node's log and masterauth.",
            ),
        ];
        let (mut sentences, mut first_remedy) = (Vec::new(), None);
        for (health, [one, many], remedy) in conditions {
            let ids: Vec<String> = (view.nodes.iter())
                .filter(|it| it.health == health && is_at_fault(it))
                .map(|it| it.id.to_string())
                .collect();
            sentences.push(match ids.len() {
                0 => continue,
                1 => format!("Node {} {one}.", ids[0]),
                _ => format!("Nodes {} {many}.", list(&ids)),
            });
            first_remedy.get_or_insert(remedy);
        }
        Some(Incident {
            summary: sentences.join(" "),
            remedy: first_remedy?,
            has_missing_nodes: view.nodes.iter().any(|it| !it.health.responds()),
        })
    }

    /// The same for a standalone group. Members are named by their addresses, which INFO shows too.
    pub fn in_group(view: &GroupView) -> Option<Incident> {
        let conditions = [
            (
                false,
                ["is down", "are down"],
                "Start each member that is down, and check the network, including the bus port. Only if a member's files are lost for \
                 good, start an empty server with the same settings under its name.",
            ),
            (
                true,
                ["is not in sync", "are not in sync"],
                "A member can take over again when it has caught up. If this lasts, check its INFO replication and its log.",
            ),
        ];
        let (mut sentences, mut first_remedy) = (Vec::new(), None);
        for (is_up, [one, many], remedy) in conditions {
            let addresses: Vec<String> = (view.members.iter())
                .filter(|it| it.is_up == is_up && !(it.is_up && it.is_in_sync))
                .map(|it| it.address.to_string())
                .collect();
            sentences.push(match addresses.len() {
                0 => continue,
                1 => format!("Member {} {one}.", addresses[0]),
                _ => format!("Members {} {many}.", list(&addresses)),
            });
            first_remedy.get_or_insert(remedy);
        }
        Some(Incident {
            summary: sentences.join(" "),
            remedy: first_remedy?,
            has_missing_nodes: view.members.iter().any(|it| !it.is_up),
        })
    }
}

/// The first few names, and the number of the others.
pub(super) fn list(names: &[String]) -> String {
    match names.len().saturating_sub(NAMES_MAX) {
        0 => names.join(", "),
        more => format!("{} and {more} more", names[..NAMES_MAX].join(", ")),
    }
}

/// Replaces the node IDs in `text` by addresses, or shortens them for a user who may not run CLUSTER NODES.
pub(super) fn name_nodes(text: &str, view: &ClusterView, shows_addresses: bool) -> String {
    let mut text = text.to_owned();
    for node in &view.nodes {
        let id = node.id.to_string();
        if text.contains(&id) {
            let has_address = shows_addresses && !matches!(node.address.rfind(':'), Some(0));
            let name = if has_address {
                node.address.as_str()
            } else {
                &id[..SHORT_ID]
            };
            text = text.replace(&id, name);
        }
    }
    text
}
