//! The fields that lossless failover adds to CLUSTER INFO. No value contains a colon, since clients split the lines there.

use std::fmt::Display;

use super::Lossless;
use crate::NodeId;
use crate::lossless::placement::{Domain, Location};
use crate::state::env::Env;
use crate::state::membership::Membership;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;

impl Lossless {
    fn reachable_locations(
        &self,
        members: &Membership,
        nodes: impl Iterator<Item = NodeId>,
    ) -> Vec<Location> {
        let keys = nodes
            .filter(|node| members.is_reachable(*node))
            .filter_map(|node| members.nodes.find(&node))
            .filter(|key| !self.has_left(members, *key));
        keys.map(|key| self.location(&members.nodes[key])).collect()
    }

    /// Explains why the cluster, or this replica's group, is down, if an unreachable primary has not been replaced.
    pub(in crate::state) fn missing_primary(
        &self,
        members: &Membership,
        env: &Env,
        is_down: bool,
    ) -> Option<ErrorReply> {
        self.record()?;
        let (_, primary) = members.nodes.iter().find(|(key, node)| {
            let matters = is_down || members.me().primary == Some(*key);
            matters && node.is_voter() && !members.is_reachable(node.id)
        })?;
        Some(match env.is_standalone() {
            true => ErrorReply::GROUP_NO_SUCCESSOR,
            false => ErrorReply::lossless_no_successor(primary.id),
        })
    }

    /// Calls `put` with the name and value of each field. A node that has never seen the mode has none.
    pub(crate) fn info(
        &self,
        members: &Membership,
        env: &Env,
        is_down: bool,
        mut put: impl FnMut(&str, &dyn Display),
    ) {
        let mut put =
            |name: &str, value: &dyn Display| put(&format!("cluster_lossless_{name}"), value);
        let Some(record) = self.record() else {
            if self.is_enabled {
                put("state", &"starting");
                put("reason", &self.switch.obstacle);
            } else if self.is_used {
                put("state", &"off");
            }
            return;
        };
        put("state", &"on");
        if let Some(error) = self
            .outage()
            .cloned()
            .or_else(|| self.missing_primary(members, env, is_down))
        {
            let text = String::from_utf8_lossy(error.as_bytes());
            put(
                "reason",
                &text.split_once(' ').map_or(&*text, |(_code, text)| text),
            );
        }
        put("record_version", &record.version.index);
        put("keepers", &record.keepers.len());
        let voters = record.keepers.iter().filter(|voter| self.can_vote(voter));
        let voters = self.reachable_locations(members, voters.map(|voter| voter.node));
        put("keepers_reachable", &voters.len());
        put("health", &self.own_health().word());
        let role = match &self.keeper {
            Some(keeper) if keeper.is_leader() => "leader",
            Some(_) => "keeper",
            None => "none",
        };
        put("role", &role);
        let is_in_sync = match members.me().is_replica() {
            true => self.promotable_group(env).is_some(),
            false => !self.awaits_confirmation(members),
        };
        put("in_sync", &u8::from(is_in_sync));
        put("data_epoch", &self.copy_position().epoch);
        put("data_offset", &self.copy_position().offset);
        if let Some(node) = self.copies.best() {
            put("best_copy", &node);
        }
        let mut groups: Vec<_> = record
            .groups
            .iter()
            .filter(|group| !group.slots.is_empty())
            .collect();
        groups.cold_sort_by_key(|group| group.slots.iter().next());
        put("groups", &groups.len());
        put(
            "single_copy_groups",
            &groups
                .iter()
                .filter(|group| group.replicas.is_empty())
                .count(),
        );
        let survives = |domain: Domain| {
            let mut copies = groups.iter().map(|group| {
                self.reachable_locations(members, group.members().map(|member| member.node))
            });
            2 * domain.survivors(&voters) > record.keepers.len()
                && copies.all(|copies| domain.survivors(&copies) > env.settings.replicas_min)
        };
        put("survives_host_loss", &u8::from(survives(Domain::Host)));
        if members
            .nodes
            .iter()
            .any(|(_, node)| self.reports.of(node.id).zone.is_some())
        {
            put("survives_zone_loss", &u8::from(survives(Domain::Zone)));
        }
        for (at, group) in groups.iter().enumerate() {
            let members: Vec<String> = group
                .members()
                .map(|member| member.node.to_string())
                .collect();
            let (primary, epoch, slots) = (group.primary_node(), group.epoch, group.slots.len());
            let (copies, members) = (members.len(), members.join("+"));
            put(
                &format!("group{at}"),
                &format!(
                    "primary={primary},epoch={epoch},slots={slots},copies={copies},in_sync={members}"
                ),
            );
        }
    }
}
