//! Finds out which nodes take part in distributed queries. Those that do announce a secret in their pings to Slotwise nodes.

use super::Membership;
use crate::NodeFlags;
use crate::members::{Access, Member};
use crate::migration::Secret;
use crate::packet::Kind;
use crate::state::env::Env;

/// A node that answers this many pings without a secret is an older version. The first ones may precede its own handshake.
const PINGS_MAX: u8 = 15;

impl Membership {
    pub(super) fn query_secret(&self) -> Option<Secret> {
        match self.me().access {
            Access::Granted(secret) => Some(secret),
            _ => None,
        }
    }

    pub fn query_members(&self) -> impl Iterator<Item = Member> {
        let nodes = self
            .nodes
            .iter()
            .take_while(|_| self.query_secret().is_some());
        nodes
            .filter(|(_, node)| !node.is_in_handshake())
            .map(|(_, node)| Member {
                id: node.id,
                address: node.address,
                is_primary: node.is_primary(),
                has_slots: node.slot_count > 0,
                is_failing: node
                    .flags
                    .has(NodeFlags::PFAIL | NodeFlags::FAIL | NodeFlags::NO_ADDRESS),
                access: match node.access {
                    _ if node.supports_lossless == Some(false) => Access::Unsupported,
                    Access::Unknown(PINGS_MAX) => Access::Unsupported,
                    Access::Unknown(_) => Access::Unknown(0),
                    access => access,
                },
            })
    }

    /// Asks for missing secrets without waiting for the regular pings.
    pub fn request_secrets(&mut self, env: &Env) {
        if self.query_secret().is_none() {
            return;
        }
        for key in self.nodes.keys() {
            let node = &self.nodes[key];
            // A node sends its secret only to nodes that it knows, and so has a link to.
            if let Access::Unknown(pings @ ..PINGS_MAX) = node.access
                && node.supports_lossless != Some(false)
                && node.ping_sent_ms == 0
                && node.inbound.is_some()
                && !node.is_in_handshake()
                && let Some(link) = node.outbound.filter(|link| self.links[link].is_connected)
            {
                self.nodes.aside(key).access = Access::Unknown(pings + 1);
                self.queue_gossip(env, link, Kind::Ping);
            }
        }
    }
}
