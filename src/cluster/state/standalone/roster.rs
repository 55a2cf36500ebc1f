//! Which node answers at which listed address. Nodes are met, moved and forgotten to match `group-members`.

use std::net::IpAddr;

use crate::address::{Address, IpText};
use crate::lossless::change::Change;
use crate::lossless::record::Voter;
use crate::packet::Header;
use crate::standalone::{Greeting, GroupSettings};
use crate::state::{Cluster, NodeKey};
use crate::{LinkId, NodeFlags, NodeId};
use slotwise_foundation::config::MemberAddress;

/// How long a known member has to answer at its address, before the other addresses of its name are tried.
const SEARCH_PERIOD_MS: i64 = 1000;
/// A refusal explains an outage for this long. A member that keeps refusing renews it with each attempt to connect.
const REFUSAL_VALID_MS: i64 = 3000;

/// A server's refusal of the last link that this member has opened to it.
pub(super) struct Refusal {
    reason: String,
    at_ms: i64,
}

impl Cluster {
    /// Takes over the addresses of a listed host.
    pub fn host_resolved(&mut self, host: String, ips: Vec<IpText>) {
        self.standalone.resolved.insert(host, ips);
    }

    fn ips_of(&self, member: &MemberAddress) -> &[IpText] {
        let ips = self.standalone.resolved.get(&member.host);
        ips.map_or(&[], Vec::as_slice)
    }

    /// The address of a listed member at one of its IP addresses. The listed port is its TLS port if the group uses TLS.
    fn address_of(&self, member: &MemberAddress, ip: IpText) -> Address {
        Address::of_wire(ip, member.port, 0, member.bus_port, self.env.settings.tls)
    }

    /// Whether this node's address belongs to a listed member.
    pub(super) fn is_at(&self, key: NodeKey, member: &MemberAddress) -> bool {
        let address = match key == self.members.myself {
            true => self.members.listed_address,
            false => Some(self.members.nodes[key].address),
        };
        address.is_some_and(|address| {
            address.bus_port == member.bus_port && self.ips_of(member).contains(&address.ip)
        })
    }

    /// Whether a node is at one of the listed addresses. Until all are resolved and this node has found its own, any may be.
    pub(super) fn is_listed(&self, key: NodeKey, group: &GroupSettings) -> bool {
        key == self.members.myself && self.members.listed_address.is_none()
            || (group.members.iter()).any(|it| self.is_at(key, it) || self.ips_of(it).is_empty())
    }

    /// Logs when the lists of the members begin to differ.
    pub(super) fn compare_lists(&mut self, own: u64) {
        let mut reports = self.standalone.reports.keys();
        let other = reports.find(|node| {
            self.recent_report(**node)
                .is_some_and(|it| it.member_list != own)
        });
        let other = other.copied();
        let was_logged = std::mem::replace(&mut self.standalone.has_other_lists, other.is_some());
        if let Some(node) = other.filter(|_| !was_logged) {
            let text = format!(
                "Node {node} has other 'group-members'. Give all running members the same list."
            );
            self.env.note(log::Level::Warn, text);
        }
    }

    /// The nodes whose IDs are known.
    pub(super) fn known_nodes(&self) -> impl Iterator<Item = NodeKey> {
        let nodes = self.members.nodes.iter();
        nodes.filter_map(|(key, node)| (!node.is_in_handshake()).then_some(key))
    }

    /// The node that answers at a listed address, which may be this one.
    pub(super) fn node_at(&self, member: &MemberAddress) -> Option<NodeKey> {
        self.known_nodes().find(|key| {
            self.is_at(*key, member)
                && (*key == self.members.myself || self.members.has_answered(*key))
        })
    }

    /// Whether to look for a member that does not answer at all of its addresses now.
    ///
    /// A node that is known at one address first gets time to answer there. An answer at another address of the same name moves
    /// the node and replaces its link, so it would never keep a link if all addresses were tried in each tick.
    fn is_search_due(&mut self, member: &MemberAddress) -> bool {
        if !self.known_nodes().any(|key| self.is_at(key, member)) {
            return true;
        }
        let now_ms = self.env.now_ms;
        let searches = &mut self.standalone.next_search_ms;
        let next_search_ms = (searches.entry(member.clone())).or_insert(now_ms + SEARCH_PERIOD_MS);
        let is_due = now_ms >= *next_search_ms;
        if is_due {
            *next_search_ms = now_ms + SEARCH_PERIOD_MS;
        }
        is_due
    }

    /// Begins handshakes with the listed addresses at which no node answers or is expected. This node finds its own that way.
    pub(super) fn meet_missing_members(&mut self, group: &GroupSettings) {
        let is_listed = |host: &String| group.members.iter().any(|it| it.host == *host);
        self.standalone.resolved.retain(|host, _| is_listed(host));
        let missing: Vec<&MemberAddress> = (group.members.iter())
            .filter(|member| self.node_at(member).is_none())
            .collect();
        (self.standalone.next_search_ms).retain(|member, _| missing.contains(&member));
        let mut addresses = Vec::new();
        for member in missing {
            if !self.is_search_due(member) {
                continue;
            }
            let ips = self.ips_of(member).iter();
            addresses.extend(ips.map(|ip| self.address_of(member, *ip)));
        }
        for address in addresses {
            let is_expected = self.members.nodes.iter().any(|(_, node)| {
                let there = (node.address.ip, node.address.bus_port);
                !node.is_myself() && there == (address.ip, address.bus_port)
            });
            if !is_expected {
                self.members
                    .start_handshake(&mut self.env, address, NodeFlags::NONE);
            }
        }
    }

    /// Adds the sender of a packet if the record names it. A new member meets only listed ones, but needs the votes and perhaps the
    /// data of those that are leaving.
    pub(in crate::state) fn admit_recorded_node(&mut self, link: LinkId, header: &Header) {
        let node = header.sender;
        if !self.env.is_standalone() || self.members.nodes.find(&node).is_some() {
            return;
        }
        let is_recorded = self.lossless.record().is_some_and(|record| {
            let mut members = record.groups.iter().flat_map(|group| group.members());
            record.is_keeper(node) || members.any(|member| member.node == node)
        });
        let inbound = self.members.links.get(&link).filter(|it| it.is_inbound);
        if let Some(link) = inbound.filter(|_| is_recorded) {
            let address = header.address(link.peer_ip, self.env.settings.tls);
            let role = header.flags & (NodeFlags::PRIMARY | NodeFlags::REPLICA);
            self.members.add_node(&mut self.env, node, role, address);
        }
    }

    /// On a member that is leaving: pings the listed ones that do not know it, so that they admit it once they have the record.
    pub(super) fn ping_new_members(&mut self, group: &GroupSettings) {
        if self.is_listed(self.members.myself, group) {
            return;
        }
        for member in &group.members {
            if let Some(key) = self.node_at(member)
                && self.members.nodes[key].inbound.is_none()
            {
                self.members.ping_at_once(&self.env, key);
            }
        }
    }

    /// Whether this member replaces a lost one that is still a keeper. Until that changes, the group may not survive another loss.
    pub(super) fn awaits_vote(&self, group: &GroupSettings) -> bool {
        let mut keepers = self
            .lossless
            .record()
            .into_iter()
            .flat_map(|it| &it.keepers);
        keepers.any(|keeper| self.members.nodes.find(&keeper.node).is_none())
            && group.members.iter().all(|it| self.node_at(it).is_some())
    }

    /// A listed member for an operator. A host name is followed by the addresses to which it has resolved.
    pub(super) fn describe(&self, member: &MemberAddress) -> String {
        let ips: Vec<String> = self.ips_of(member).iter().map(IpText::to_string).collect();
        match ips.is_empty() || member.host.parse::<IpAddr>().is_ok() {
            true => member.to_string(),
            false => format!("{member} (resolved to {})", ips.join(" and ")),
        }
    }

    /// Why a listed member refuses this one, if it has done so recently.
    pub(super) fn refusal_by(&self, member: &MemberAddress) -> Option<String> {
        let refusals = &self.standalone.refusals;
        let is_recent = |refusal: &&Refusal| self.env.now_ms - refusal.at_ms <= REFUSAL_VALID_MS;
        let refusal = self.ips_of(member).iter().find_map(|ip| {
            let refusal = refusals.get(&(ip.to_string(), member.bus_port));
            refusal.filter(is_recent)
        })?;
        let name = self.describe(member);
        Some(format!("{name} refuses this member: {}", refusal.reason))
    }

    /// Why a listed member is missing, if it does not answer.
    pub(super) fn absence(&self, member: &MemberAddress) -> Option<String> {
        if self.node_at(member).is_some() {
            return None;
        }
        Some(match self.refusal_by(member) {
            Some(refusal) => refusal,
            None if self.ips_of(member).is_empty() => {
                format!("the host name of {member} does not resolve")
            }
            None => format!(
                "{} does not answer on its bus port, {}",
                self.describe(member),
                member.bus_port
            ),
        })
    }

    /// Once all listed members answer, any other node has been replaced or removed from the list. The primary takes it out of the
    /// record, and then each member out of its node table. A primary that is no longer listed hands over.
    pub(super) fn forget_former_members(&mut self, group: &GroupSettings) {
        self.lossless.set_eligible_replicas(None);
        let listed = group.members.iter().map(|member| self.node_at(member));
        let Some(listed) = listed.collect::<Option<Vec<NodeKey>>>() else {
            return self.lossless.set_former_members(Vec::new());
        };
        if self.lossless.led_group().is_some() && !listed.contains(&self.members.myself) {
            // It is tried again until a listed replica is in sync.
            let _ = self.replace_primary(self.env.now_ms);
            return;
        }
        let listed: Vec<NodeId> = (listed.into_iter().chain([self.members.myself]))
            .map(|key| self.members.nodes[key].id)
            .collect();
        let mut recorded = Vec::new();
        if let Some(record) = self.lossless.record().cloned() {
            let members = record.groups.iter().flat_map(|group| group.members());
            recorded.extend(members.map(|member| member.node));
            let (retired, active): (Vec<&Voter>, Vec<&Voter>) =
                (record.keepers.iter()).partition(|keeper| record.retired.contains(&keeper.disk));
            recorded.extend(active.iter().map(|keeper| keeper.node));
            if let Some(led) = self.lossless.led_group() {
                // Running members that leave keep their copies and votes until the listed ones can replace them.
                let is_settled = listed.iter().all(|node| {
                    led.members().any(|it| it.node == *node) && !self.lossless.is_retired(*node)
                });
                // They keep replicating, and would otherwise join again.
                (self.lossless).set_eligible_replicas(is_settled.then(|| listed.clone()));
                for node in recorded.iter().filter(|node| !listed.contains(node)) {
                    if is_settled || self.recent_report(*node).is_none() {
                        self.lossless.propose(Change::Forget(*node));
                    }
                }
            }
            recorded.extend(retired.iter().map(|keeper| keeper.node));
        }
        let former = recorded.iter().filter(|node| !listed.contains(node));
        self.lossless.set_former_members(former.copied().collect());
        for key in self.known_nodes().collect::<Vec<_>>() {
            let id = self.members.nodes[key].id;
            if !listed.contains(&id) && !recorded.contains(&id) && self.me().primary != Some(key) {
                let text = format!("Forgetting node {id}, which is no longer a member");
                self.env.note(log::Level::Info, text);
                self.standalone.reports.remove(&id);
                self.forget(key, 0);
            }
        }
    }

    /// Checks the name and the list in a greeting. Lists may differ between known members, so that they can be changed one at a time.
    pub fn check_greeting(&self, greeting: &Greeting) -> Result<(), String> {
        let group = self.group().expect("only members are greeted");
        let (name, list) = (&group.name, group.member_list());
        let shown = |text: &[u8]| text.escape_ascii().to_string();
        if greeting.name != name.as_bytes() {
            let theirs = shown(&greeting.name);
            return Err(format!("'group-name' differs: '{name}' and '{theirs}'"));
        }
        let is_known = self.is_lossless() && self.members.nodes.find(&greeting.node).is_some();
        if is_known || greeting.member_list == list.as_bytes() {
            return Ok(());
        }
        let theirs = shown(&greeting.member_list);
        Err(format!("'group-members' differs: '{list}' and '{theirs}'"))
    }

    /// The other side has answered the greeting on a link that this member has opened.
    pub fn link_greeted(&mut self, link: LinkId, verdict: Result<(), String>) {
        let node = self.members.links.get(&link).and_then(|link| link.node);
        let Some(address) = node.map(|key| self.members.nodes[key].address) else {
            return;
        };
        let (ip, port) = (address.ip.to_string(), address.bus_port);
        let refusals = &mut self.standalone.refusals;
        match verdict {
            Ok(()) => drop(refusals.remove(&(ip, port))),
            Err(reason) => {
                let text = format!("The server at {ip}:{port} refuses this member: {reason}");
                let refusal = Refusal {
                    reason: reason.clone(),
                    at_ms: self.env.now_ms,
                };
                let earlier = refusals.insert((ip, port), refusal);
                if earlier.is_none_or(|earlier| earlier.reason != reason) {
                    self.env.note(log::Level::Warn, text);
                }
            }
        }
    }
}
