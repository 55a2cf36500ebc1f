//! Describes the group from the record, the node table and the reports of the members.

use super::without_code;
use crate::lossless::policy::Policy;
use crate::lossless::record::Group;
use crate::standalone::{ClientPorts, GroupSettings, GroupView, HostPort, MemberView, differences};
use crate::state::{Cluster, NodeKey};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;

impl Cluster {
    /// Until when, on the clock of leases, this member is certain to be the serving primary; 0 if it is not.
    pub fn serves_until_ms(&self) -> i64 {
        match self.lossless.policy() {
            Policy::Primary(rule) if self.me().is_primary() && self.group_outage().is_none() => {
                rule.lease_until_ms
            }
            _ => 0,
        }
    }

    /// `None` for a node that has neither a listed nor a stored address.
    fn member_view(
        &self,
        key: NodeKey,
        group: &GroupSettings,
        recorded: Option<&Group>,
    ) -> Option<MemberView> {
        let node = &self.members.nodes[key];
        let report = match node.is_myself() {
            true => self.presence(group),
            false => {
                (self.standalone.reports.get(&node.id).map(|it| it.0.clone())).unwrap_or_default()
            }
        };
        let (host, port) = match group.members.iter().find(|it| self.is_at(key, it)) {
            Some(listed) => (listed.host.clone(), listed.port),
            None => {
                let port = node.address.client_port(self.env.settings.tls);
                (node.address.ip.to_string(), port)
            }
        };
        let tls = self.env.settings.tls;
        let uses_tls = (self.profile_of(node.id)).map_or(tls, |profile| profile.uses_tls);
        let mut ports = self.ports_of(key, group);
        // An announced port is for the transport that the member uses itself. It is outdated if it is still the plaintext port.
        let announced_port = report.announced_port;
        if ![0, ports.of(uses_tls), ports.plain].contains(&announced_port) {
            ports = ClientPorts::default().with(uses_tls, announced_port);
        }
        let is_up = node.is_myself()
            || self.recent_report(node.id).is_some() && self.members.has_link_from(node.id);
        let address = HostPort {
            host: Some(report.announced_host)
                .filter(|announced| !announced.is_empty())
                .unwrap_or(host),
            port: Some(ports.of(tls))
                .filter(|port| *port != 0)
                .unwrap_or(port),
        };
        (!address.host.is_empty()).then(|| MemberView {
            id: Some(node.id),
            address,
            ports,
            requires_tls: uses_tls,
            sentinel_port: report.sentinel_port,
            is_myself: node.is_myself(),
            is_primary: recorded.is_some_and(|it| it.primary_node() == node.id),
            is_in_sync: report.is_in_sync
                && recorded.is_some_and(|it| it.members().any(|it| it.node == node.id)),
            is_up,
            silent_ms: (self.standalone.reports.get(&node.id))
                .map_or(0, |it| self.env.now_ms - it.1),
            is_linked: is_up && report.is_linked,
            has_outage: report.outage.is_some(),
            offset: report.data.offset,
        })
    }

    /// Why the group cannot serve, as far as this member knows.
    ///
    /// The errors for clients can advise a TAKEOVER, which loses writes if a primary still serves elsewhere. So they are repeated here
    /// only if this member hears most others, none refuses it, and none has a link to a primary.
    fn reason_for_outage(
        &self,
        group: &GroupSettings,
        members: &[MemberView],
        is_current: bool,
    ) -> Option<String> {
        let own_outage = self.group_outage().as_ref().map(without_code);
        let Some(primary) = members.iter().find(|member| member.is_primary) else {
            return own_outage.or_else(|| Some(without_code(&ErrorReply::GROUP_NO_SUCCESSOR)));
        };
        if own_outage.is_none() && is_current && primary.is_up {
            let report = primary.id.and_then(|node| self.recent_report(node));
            let outage = report.and_then(|report| report.outage.as_ref());
            return outage.map(|outage| format!("{} reports: {outage}", primary.address));
        }
        if let Some(refusal) = group
            .members
            .iter()
            .find_map(|member| self.refusal_by(member))
        {
            return Some(refusal);
        }
        let absences = group
            .members
            .iter()
            .filter_map(|member| self.absence(member));
        let absences: String = absences.map(|absence| format!("; {absence}")).collect();
        if !is_current {
            return Some(format!(
                "This member cannot reach most members of its group{absences}. Start them, or check the network. They may have a \
                 primary that serves. If they are lost for good, see 'Standalone group' in the runbook"
            ));
        }
        let linked = (members.iter()).find(|member| member.is_linked && !member.is_myself);
        match linked.filter(|_| !primary.is_up) {
            Some(linked) => Some(format!(
                "This member cannot reach the primary, but {} can{absences}. Check the network",
                linked.address
            )),
            None => own_outage.or_else(|| Some(without_code(&ErrorReply::GROUP_NO_SUCCESSOR))),
        }
    }

    /// The group as this member sees it. `source` is the server that it replicates, and `boot_ms` the clock of leases.
    pub fn group_view(&self, source: Option<HostPort>, boot_ms: i64) -> Option<GroupView> {
        let (group, settings) = (self.group()?, &self.env.settings);
        let recorded = (self.lossless.record()).and_then(|record| record.groups.first());
        let mut members: Vec<MemberView> = (self.known_nodes())
            .filter_map(|key| self.member_view(key, group, recorded))
            .collect();
        let is_unknown = |listed: &&_| !self.known_nodes().any(|key| self.is_at(key, listed));
        let unknown = group.members.iter().filter(is_unknown).map(|listed| {
            let (host, port) = (listed.host.clone(), listed.port);
            MemberView {
                address: HostPort { host, port },
                ..MemberView::default()
            }
        });
        members.extend(unknown.take(group.members.len().saturating_sub(members.len())));
        members.cold_sort_by_key(|it| (it.address.host.clone(), it.address.port));
        let quorum = group.members.len() / 2 + 1;
        let is_listed = |member: &MemberView| {
            let key = member.id.and_then(|node| self.members.nodes.find(&node));
            key.is_some_and(|key| self.is_listed(key, group))
        };
        let is_unlisted = group
            .members
            .iter()
            .all(|member| self.node_at(member).is_some())
            && !self.is_listed(self.members.myself, group)
            && !members.iter().any(|it| it.is_myself && it.is_in_sync);
        let is_current = recorded.is_none()
            || self.serves_until_ms() > boot_ms
            || members
                .iter()
                .filter(|it| it.is_up && is_listed(it))
                .count()
                >= quorum;
        let has_left = is_unlisted && !is_current;
        let reason = match has_left {
            true => Some("This server is no longer a member. Stop it".to_owned()),
            false => self.reason_for_outage(group, &members, is_current),
        };
        let best_copy = (self.lossless.best_copy())
            .and_then(|node| members.iter().find(|it| it.id == Some(node)));
        let profiles: Vec<_> = (members.iter().filter(|member| member.is_up))
            .filter_map(|member| Some((&member.address, self.profile_of(member.id?)?)))
            .collect();
        Some(GroupView {
            name: group.name.clone(),
            epoch: recorded.map_or(0, |it| it.epoch),
            source: source
                .filter(|_| recorded.is_none())
                .map(|address| MemberView {
                    ports: ClientPorts::default().with(settings.tls, address.port),
                    address,
                    is_primary: true,
                    is_up: self.env.observed.is_linked,
                    ..MemberView::default()
                }),
            quorum,
            is_current,
            has_left,
            reason,
            best_copy: best_copy.map(|it| it.address.clone()),
            differences: differences(&profiles),
            down_after_ms: settings.lossless_timeout_ms * 3 / 2,
            failover_timeout_ms: settings.manual_failover_timeout_ms,
            members,
        })
    }
}
