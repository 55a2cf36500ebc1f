//! Keeps the links to the other members in step with their client ports and with the TLS settings.
//!
//! Members with different TLS settings cannot open bus links to each other. So a link from before a change stays open until the other
//! member has made the same change, and is replaced only then.

use crate::address::Address;
use crate::standalone::GroupSettings;
use crate::state::{Cluster, NodeKey};
use crate::{Action, LinkId};

/// The progress of a change of the TLS settings.
#[derive(Default)]
pub(super) struct Transport {
    /// The setting at the last tick.
    tls: Option<bool>,
    /// The links that this member had opened when the setting changed.
    outdated_links: Vec<LinkId>,
}

impl Cluster {
    /// Called ten times a second.
    pub(super) fn tick_transport(&mut self, group: &GroupSettings) {
        let tls = self.env.settings.tls;
        let has_switched = self.standalone.transport.tls.replace(tls) == Some(!tls);
        let others: Vec<NodeKey> = (self.known_nodes())
            .filter(|key| *key != self.members.myself)
            .collect();
        if has_switched {
            let links = (others.iter()).filter_map(|key| self.members.nodes[*key].outbound);
            self.standalone.transport.outdated_links = links.collect();
        }
        for key in others {
            let has_new_port = self.adopt_client_port(key, group);
            let node = &self.members.nodes[key];
            if (has_new_port || has_switched)
                && self.me().is_replica()
                && self.me().primary == Some(key)
                && node.address.client_port(tls) != 0
            {
                self.env.act(Action::Replicate {
                    id: node.id,
                    address: node.address,
                    has_its_data: true,
                });
            }
            self.replace_outdated_link(key);
        }
    }

    /// Updates a member's client port, and returns whether it has changed. A port from nodes.conf can be out of date, and no handshake
    /// corrects it while the member still answers on the same bus port.
    fn adopt_client_port(&mut self, key: NodeKey, group: &GroupSettings) -> bool {
        let tls = self.env.settings.tls;
        let known = self.members.nodes[key].address;
        let port = self.ports_of(key, group).of(tls);
        if port == 0 || port == known.client_port(tls) {
            return false;
        }
        self.members.nodes[key].address = Address::of_wire(known.ip, port, 0, known.bus_port, tls);
        self.env.save_soon();
        true
    }

    /// Closes a link from before the change, so that a new one is opened. The link that the other member has opened carries the
    /// heartbeats meanwhile.
    fn replace_outdated_link(&mut self, key: NodeKey) {
        let node = &self.members.nodes[key];
        let profile = self.profile_of(node.id);
        let has_followed = profile.is_none_or(|profile| profile.uses_tls == self.env.settings.tls);
        if let Some(link) = node.outbound
            && self.standalone.transport.outdated_links.contains(&link)
            && has_followed
            && node.inbound.is_some()
        {
            self.members.close_link(&mut self.env, link);
        }
    }
}
