//! Which replicas could replace this primary, and whether they have its data. An import waits for them, because the source deletes its
//! keys after the handoff.
//!
//! The evidence is the offset in a replica's packets. Its replication link cannot always be matched with its node, as behind NAT.

use super::{Cluster, Node};
use crate::NodeFlags;

impl Cluster {
    /// This node's replicas that could win an election. In lossless mode the in-sync set takes their place, so there are none.
    ///
    /// An offset advances with each ping in the stream. A replica whose offset has stood still for longer than
    /// `cluster-replica-validity-factor` allows does not stand for election.
    pub fn electable_replicas(&self, now_ms: i64) -> impl Iterator<Item = &Node> {
        let settings = &self.env.settings;
        let age_max_ms = settings
            .data_age_max_ms()
            .map(|ms| ms.saturating_add(settings.timeout_ms()));
        let candidates = self.members.candidates(self.members.myself);
        candidates.filter(move |node| {
            !self.is_lossless()
                && !node.flags.has(NodeFlags::NO_ADDRESS)
                && age_max_ms.is_none_or(|max_ms| now_ms - node.offset_changed_ms <= max_ms)
        })
    }
}
