//! A lossless node refuses the nodes of other clusters, whose slots and data the membership record would otherwise override.
//!
//! A lossless node states the `cluster` number of its record in every ping, which decides the question. A node that states none is
//! new, runs an earlier release, or is not in lossless mode. It is judged when it wants to join, by what its ping shows of its cluster.

use super::Cluster;
use super::membership::Purpose;
use crate::packet::{Extension, Extensions, GossipSection, Header, Kind};
use crate::{LinkId, NodeId};

impl Cluster {
    /// If a PING, PONG or MEET would make or keep a node of another cluster a member, closes its link and returns true.
    pub(super) fn refuses_foreign_node(
        &mut self,
        link: LinkId,
        kind: Kind,
        header: &Header,
        gossip: GossipSection<'_>,
        extensions: Extensions<'_>,
    ) -> bool {
        let Some(own_number) = self.lossless.record().map(|record| record.cluster) else {
            return false;
        };
        let of = &self.members.links[&link];
        let ip = of.peer_ip;
        let handshake = (of.node).filter(|key| self.members.nodes[*key].is_in_handshake());
        let known = self.members.identify(link, header);
        // The members of a group meet without MEET.
        let wants_to_join = kind == Kind::Meet
            || of.purpose == Purpose::CheckBeforeMeet
            || handshake.is_some() && self.env.is_standalone();
        let number = extensions.iter().find_map(|extension| match extension {
            Extension::ClusterNumber(number) => Some(number),
            _ => None,
        });
        let is_refused = match number {
            // The PING of an unknown node joins nothing, and the answer tells that node that it has a wrong address.
            Some(number) => {
                number != own_number && (wants_to_join || handshake.is_some() || known.is_some())
            }
            None => wants_to_join && self.shows_other_cluster(header, gossip),
        };
        if !is_refused {
            return false;
        }
        let advice = match self.env.is_standalone() {
            true => "group. Check the addresses of 'group-members', or empty its directory",
            false => "cluster. To add it, empty it with FLUSHALL and CLUSTER RESET HARD first",
        };
        let port = header.port;
        self.env.note_stranger(&format!(
            "Refusing the node at {ip}:{port}: it belongs to another {advice}."
        ));
        self.members.close_link(&mut self.env, link);
        if let Some(key) = handshake {
            self.members.remove_node(&mut self.env, key);
        }
        // A node with a role here has left for another cluster. It is replaced like any that has failed.
        if let Some(key) = known
            && key != self.members.myself
            && self.me().primary != Some(key)
            && !self.is_recorded(self.members.nodes[key].id)
        {
            self.release(key);
            self.members.shut_out(&mut self.env, key);
        }
        true
    }

    /// Whether the sender is part of a cluster that has slots, and names no node of this one.
    fn shows_other_cluster(&self, header: &Header, gossip: GossipSection<'_>) -> bool {
        // A primary without slots is up only if other nodes have them. A group has no such primary, except for a new member.
        let has_peers_with_slots =
            !header.is_down && !gossip.is_empty() && !self.env.is_standalone();
        let mut named = [header.sender, header.primary]
            .into_iter()
            .chain(gossip.told().map(|told| told.id()));
        (!header.slots.is_empty() || has_peers_with_slots)
            && !named.any(|id| self.members.nodes.find(&id).is_some() || self.is_recorded(id))
    }

    /// Whether the record names a node as a keeper or in an in-sync set.
    fn is_recorded(&self, node: NodeId) -> bool {
        self.lossless.record().is_some_and(|record| {
            let mut members = record.groups.iter().flat_map(|group| group.members());
            record.is_keeper(node) || members.any(|member| member.node == node)
        })
    }
}
