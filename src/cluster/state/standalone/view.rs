//! Describes the group from the record, the node table and the reports of the members.

use super::without_code;
use crate::base::sort::ColdSort;
use crate::cluster::lossless::policy::Policy;
use crate::cluster::lossless::record::Group;
use crate::cluster::standalone::{GroupSettings, GroupView, HostPort, MemberView};
use crate::cluster::state::{Cluster, NodeKey};
use crate::resp::ErrorReply;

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
        let is_up = node.is_myself()
            || self.recent_report(node.id).is_some() && self.members.has_link_from(node.id);
        let address = HostPort {
            host: Some(report.announced_host)
                .filter(|announced| !announced.is_empty())
                .unwrap_or(host),
            port: Some(report.announced_port)
                .filter(|announced| *announced != 0)
                .unwrap_or(port),
        };
        (!address.host.is_empty()).then(|| MemberView {
            id: Some(node.id),
            address,
            sentinel_port: report.sentinel_port,
            is_myself: node.is_myself(),
            is_primary: recorded.is_some_and(|it| it.primary_node() == node.id),
            is_in_sync: report.is_in_sync
                && recorded.is_some_and(|it| it.members().any(|it| it.node == node.id)),
            is_up,
            silent_ms: (self.standalone.reports.get(&node.id))
                .map_or(0, |it| self.env.now_ms - it.1),
            is_linked: is_up && report.is_linked,
            offset: report.data.offset,
        })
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
        let has_left = group.members.iter().all(|it| self.node_at(it).is_some())
            && !self.is_listed(self.members.myself, group)
            && !members.iter().any(|it| it.is_myself && it.is_in_sync);
        let is_current = recorded.is_none()
            || self.serves_until_ms() > boot_ms
            || members
                .iter()
                .filter(|it| it.is_up && is_listed(it))
                .count()
                >= quorum;
        let primary = members.iter().find(|it| it.is_primary);
        let reason = match (self.group_outage(), primary) {
            (Some(error), _) => Some(without_code(&error)),
            (None, _) if !is_current && has_left => {
                Some("This server is no longer a member. Stop it".to_owned())
            }
            (None, _) if !is_current => Some(
                "This member cannot reach most members of its group. Start them, or check the network".to_owned(),
            ),
            (None, Some(primary)) if primary.is_myself => None,
            (None, Some(primary)) if primary.is_up => (primary.id)
                .and_then(|node| self.recent_report(node)?.outage.as_ref())
                .map(|reason| format!("{} reports: {reason}", primary.address)),
            (None, _) => Some(without_code(&ErrorReply::GROUP_NO_SUCCESSOR)),
        };
        let best_copy = (self.lossless.best_copy())
            .and_then(|node| members.iter().find(|it| it.id == Some(node)));
        Some(GroupView {
            name: group.name.clone(),
            epoch: recorded.map_or(0, |it| it.epoch),
            source: source
                .filter(|_| recorded.is_none())
                .map(|address| MemberView {
                    address,
                    is_primary: true,
                    is_up: self.env.observed.is_linked,
                    ..MemberView::default()
                }),
            quorum,
            is_current,
            reason,
            best_copy: best_copy.map(|it| it.address.clone()),
            down_after_ms: settings.lossless_timeout_ms * 3 / 2,
            failover_timeout_ms: settings.manual_failover_timeout_ms,
            members,
        })
    }
}
