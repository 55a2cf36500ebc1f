//! The choice of a group's first primary, whose data replaces that of the others. It needs a report from every listed member, so
//! empty ones cannot form a group while one with data is away. The chosen member takes all slots, which turns lossless failover on.

use std::cmp::Reverse;

use crate::NodeId;
use crate::lossless::message::LocalData;
use crate::standalone::GroupSettings;
use crate::state::Cluster;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;

/// An obstacle is logged when it has lasted this long. Shorter ones are normal while a group starts.
const LOG_AFTER_MS: i64 = 2000;
/// The first primary waits this many leases at most for its replicas, so that its first writes have several copies.
const JOINING_LEASES: i64 = 8;

/// The progress of the founding.
#[derive(Default)]
pub(super) struct Founding {
    /// Why this member is neither a replica nor a serving primary yet; empty if nothing is known.
    pub obstacle: String,
    log_ms: Option<i64>,
    /// On the member that has taken the slots in this run: until when it waits for its replicas.
    joining_until_ms: Option<i64>,
}

/// A member that could become the first primary.
struct Candidate {
    node: NodeId,
    /// Its listed address.
    name: String,
    data: LocalData,
    /// It applies the stream of a server outside the group.
    is_linked: bool,
}

/// The first primary, or why there can be none yet.
///
/// A server outside the group keeps acknowledging writes after a member has stopped replicating it. So no reason advises a promotion
/// before that server has stopped, and none happens while a member still hears it.
fn choose(members: &[Candidate]) -> Result<NodeId, String> {
    let those = |has: fn(&LocalData) -> bool| -> Vec<&Candidate> {
        members.iter().filter(|member| has(&member.data)).collect()
    };
    let advice = "Send REPLICAOF NO ONE to the member whose data the group is to have. The data of the others is then erased";
    if let [loading, ..] = those(|data| data.is_loading)[..] {
        return Err(format!("{} is loading", loading.name));
    }
    if let Some(linked) = members.iter().find(|member| member.is_linked) {
        return Err(format!(
            "{} replicates another server, which is still running. When all members have master_link_status:up, stop that server \
             and its Sentinels. Only then send REPLICAOF NO ONE to one member",
            linked.name
        ));
    }
    let chosen = those(|data| data.is_chosen);
    let filled = those(|data| data.has_data);
    let best = (chosen.iter()).max_by_key(|member| {
        (
            member.data.has_data,
            member.data.offset,
            Reverse(member.node),
        )
    });
    // Those that replicate have one source, so their offsets can be compared.
    let mut followers = those(|data| data.is_replicating);
    followers.cold_sort_by_key(|member| Reverse(member.data.offset));
    match (best, &filled[..], &followers[..]) {
        (Some(best), ..) if best.data.is_replicating => {
            Err(format!("{} is being promoted", best.name))
        }
        (Some(best), [other, ..], _) if !best.data.has_data => Err(format!(
            "{} is empty, and would erase the data of {}. {advice}",
            best.name, other.name
        )),
        (Some(best), _, [newer, ..]) if newer.data.offset > best.data.offset => Err(format!(
            "{0} has newer data than {1}. Make sure that the server that it replicates has stopped, and then send REPLICAOF NO ONE to {0}",
            newer.name, best.name
        )),
        (Some(only), ..) | (None, [only], []) => Ok(only.node),
        (None, _, [newest, ..]) => Err(format!(
            "{} replicates another server, but is not connected to it. If the members have its data and it has stopped for good, \
             send REPLICAOF NO ONE to that member",
            newest.name
        )),
        (None, [one, other, ..], []) => Err(format!(
            "both {} and {} have data. {advice}",
            one.name, other.name
        )),
        (None, [], []) => Ok((members.iter().map(|member| member.node).min()).unwrap_or_default()),
    }
}

impl Cluster {
    /// Whether the group has, or has had, a primary.
    pub fn is_founded(&self) -> bool {
        self.is_lossless() || self.me().is_replica() || self.owner(0).is_some()
    }

    /// Permits REPLICAOF until the group is founded. With NO ONE, this member is chosen as the first primary, unless it
    /// still reaches the server that it replicates.
    pub fn on_replica_of(
        &mut self,
        is_no_one: bool,
        reaches_source: bool,
    ) -> Result<(), ErrorReply> {
        if self.is_founded() {
            return Err(ErrorReply::GROUP_ROLE);
        }
        if is_no_one && reaches_source {
            return Err(ErrorReply::GROUP_SOURCE_RUNS);
        }
        self.standalone.data.is_chosen = is_no_one;
        Ok(())
    }

    /// All members with their data, or the first that is missing.
    fn candidates(&self, group: &GroupSettings) -> Result<Vec<Candidate>, String> {
        let mut candidates: Vec<Candidate> = Vec::new();
        for member in &group.members {
            let Some(key) = self.node_at(member) else {
                return Err(self.absence(member).unwrap_or_default());
            };
            let id = self.members.nodes[key].id;
            let report = match key == self.members.myself {
                true => Some(self.presence(group)),
                false => self.recent_report(id).cloned(),
            };
            if let Some(other) = candidates.iter().find(|other| other.node == id) {
                let name = self.describe(member);
                return Err(format!("{} and {name} are the same server", other.name));
            }
            let report = report.ok_or_else(|| format!("{member} has not met this member yet"))?;
            candidates.push(Candidate {
                node: id,
                name: member.to_string(),
                data: report.data,
                // A member that has already joined the group is linked to its primary.
                is_linked: report.is_linked && !self.members.nodes[key].is_replica(),
            });
        }
        Ok(candidates)
    }

    /// Takes the next step, and returns what this member waits for.
    fn continue_founding(&mut self, group: &GroupSettings) -> Result<(), String> {
        let now_ms = self.env.now_ms;
        if let Some(led) = self.lossless.led_group() {
            let joining_until_ms = &mut self.standalone.founding.joining_until_ms;
            let is_complete = led.replicas.len() + 1 >= group.members.len();
            joining_until_ms.take_if(|until_ms| is_complete || *until_ms <= now_ms);
            return match joining_until_ms {
                Some(_) => Err("the replicas are joining".to_owned()),
                None => Ok(()),
            };
        }
        if self.me().is_replica() || self.is_lossless() && self.me().is_voter() {
            self.standalone.founding.joining_until_ms = None;
            return Ok(());
        }
        let wait_ms = JOINING_LEASES * self.env.settings.lossless_timeout_ms;
        if self.me().is_voter() {
            self.standalone.founding.joining_until_ms = Some(now_ms + wait_ms);
        }
        let is_listed = |member| self.is_at(self.members.myself, member);
        let mut others = group.members.iter().map(|member| self.node_at(member));
        if others.all(|node| node.is_some()) && !group.members.iter().any(is_listed) {
            return Err("this server is not among its 'group-members'".to_owned());
        }
        let candidates = self.candidates(group)?;
        if self.is_lossless() {
            return Err(
                "its primary is at none of the listed addresses. If it is running, give it the new list. If it is stopped and lost \
                 for good, send SENTINEL FAILOVER <name> TAKEOVER to the Sentinel port of the member with the most data, which can \
                 lose writes"
                    .to_owned(),
            );
        }
        if !self.is_founded() && choose(&candidates)? == self.my_id() {
            let text = "All members are present. This one becomes the first primary.";
            self.env.note(log::Level::Info, text.to_owned());
            self.standalone.founding.joining_until_ms = Some(now_ms + wait_ms);
            self.add_slots(now_ms, &[(0, (SLOTS - 1) as Slot)])
                .expect("no slot has an owner");
            self.env.save_durably();
            self.env.todo.pong = true;
        }
        Err("it is being formed".to_owned())
    }

    pub(super) fn tick_founding(&mut self, group: &GroupSettings) {
        let obstacle = self.continue_founding(group).err().unwrap_or_default();
        let (founding, now_ms) = (&mut self.standalone.founding, self.env.now_ms);
        if founding.obstacle != obstacle {
            founding.log_ms = (!obstacle.is_empty()).then_some(now_ms + LOG_AFTER_MS);
            founding.obstacle = obstacle;
            self.env.todo.map = true;
        }
        if founding.log_ms.take_if(|at_ms| *at_ms <= now_ms).is_some() {
            let text = format!("The group is not ready, because {}.", founding.obstacle);
            self.env.note(log::Level::Warn, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word describes a member: it has `d`ata, is `c`hosen, `r`eplicates, is `l`oading, has a link that is `u`p, or has `n`ewer data.
    fn first_primary(words: [&str; 3]) -> Result<char, String> {
        let members = words.iter().zip(b'a'..).map(|(word, name)| {
            let data = LocalData {
                has_data: word.contains('d'),
                is_chosen: word.contains('c'),
                is_replicating: word.contains('r'),
                is_loading: word.contains('l'),
                offset: word.contains('n').into(),
            };
            Candidate {
                node: NodeId([name; 40]),
                name: char::from(name).to_string(),
                data,
                is_linked: word.contains('u'),
            }
        });
        choose(&members.collect::<Vec<_>>()).map(|node| char::from(node.0[0]))
    }

    #[test]
    fn the_first_primary_is_the_only_or_the_chosen_copy() {
        assert_eq!(first_primary(["", "", ""]), Ok('a'));
        assert_eq!(first_primary(["", "", "d"]), Ok('c'));
        assert_eq!(first_primary(["d", "dc", "d"]), Ok('b'));
        assert_eq!(first_primary(["dr", "dr", "dc"]), Ok('c'));
        assert_eq!(first_primary(["c", "dc", "dc"]), Ok('b'));
        assert_eq!(first_primary(["dc", "drn", "dcn"]), Ok('c'));
    }

    #[test]
    fn data_is_never_replaced_on_a_guess() {
        for (members, obstacle) in [
            (["", "l", "d"], "b is loading"),
            (["d", "", "d"], "both a and c have data"),
            (["d", "r", ""], "b replicates another server"),
            (["c", "", "d"], "a is empty, and would erase the data of c"),
            (["dc", "dr", "drn"], "c has newer data than a"),
            (
                ["dc", "dr", "dru"],
                "c replicates another server, which is still running",
            ),
            (["dcr", "dr", "dr"], "a is being promoted"),
        ] {
            let reason = first_primary(members).expect_err(obstacle);
            assert!(reason.starts_with(obstacle), "{reason}");
        }
    }
}
