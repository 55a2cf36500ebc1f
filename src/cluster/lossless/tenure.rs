//! A primary's lease and in-sync set, from its promotion to its demotion.
//!
//! The invariant is that the primary waits for every replica that the record lists or may come to list. So it starts waiting before
//! it proposes an addition, and stops only after a removal is committed.

use std::collections::BTreeMap;

use super::change::Change;
use super::message::{Grant, Heartbeat};
use super::policy::{CommitRule, ReplicaProgress, ReplicaState, ReplicationStatus};
use super::record::{Group, Member};
use super::report::{NodeHealth, Reports};
use super::timing::Timing;
use crate::NodeId;
use slotwise_foundation::resp::ErrorReply;

/// The primary shortens each lease by this fraction (5 %), for clocks that run at different rates.
const DRIFT_DIVISOR: i64 = 20;
/// The lag at which a replica may join grows by this fraction of the time that it has been online. Without that, a replica that is
/// slower than a saturated primary would never be in sync.
const PATIENCE_DIVISOR: i64 = 5;

/// The inputs of a tick.
pub struct Inputs<'a> {
    pub group: &'a Group,
    pub replication: &'a ReplicationStatus,
    pub reports: &'a Reports,
    pub timing: Timing,
    /// The clock of timeouts, which stands still while this node is not scheduled.
    pub now_ms: i64,
    /// The clock of leases.
    pub boot_ms: i64,
    /// `min-replicas-to-write`.
    pub replicas_min: usize,
    /// No lease that this node has granted to an earlier primary is in use.
    pub is_sole_primary: bool,
    /// A change of the in-sync set is waiting for its outcome.
    pub is_proposing: bool,
    /// How long the primary holds output without a lease, before it refuses its clients.
    pub unleased_limit_ms: i64,
    /// The nodes that may join the in-sync set, unless all may.
    pub eligible: Option<&'a [NodeId]>,
}

impl Inputs<'_> {
    fn health(&self, member: &Member) -> NodeHealth {
        self.reports.of(member.node).health
    }

    /// How long the primary waits for a replica that applies nothing. A busy one gets more time than one whose disk is at fault.
    fn progress_limit_ms(&self, member: &Member) -> i64 {
        match (self.health(&self.group.primary.member), self.health(member)) {
            (NodeHealth::Ok, NodeHealth::DiskSlow | NodeHealth::DiskStalled) => {
                self.timing.removal_ms()
            }
            _ => self.timing.stall_ms(),
        }
    }
}

/// A replica that is in sync or connected.
struct Replica {
    grant: Option<Grant>,
    lease_until_ms: i64,
    heard_ms: i64,
    link: Option<ReplicaProgress>,
    /// The last times at which its link was and was not online.
    online_ms: i64,
    offline_ms: i64,
    /// When it last acknowledged more, or had everything.
    progress_ms: i64,
    /// When its connection last took more of a stream that was waiting for it. A large write is acknowledged only at its end.
    receiving_ms: i64,
    /// An offset of the primary with its time, and how long the replica took to reach the previous one.
    mark: Option<(u64, i64)>,
    lag_ms: Option<i64>,
    /// The primary waits for it, in order to add it.
    joining: Option<Member>,
}

impl Replica {
    fn new(now_ms: i64) -> Self {
        Replica {
            grant: None,
            lease_until_ms: 0,
            heard_ms: now_ms,
            link: None,
            online_ms: now_ms,
            offline_ms: now_ms,
            progress_ms: now_ms,
            receiving_ms: now_ms,
            mark: None,
            lag_ms: None,
            joining: None,
        }
    }

    fn observe(&mut self, link: Option<ReplicaProgress>, offset: u64, now_ms: i64) {
        let before = std::mem::replace(&mut self.link, link);
        let Some(link) = link.filter(|link| link.state == ReplicaState::Online) else {
            (self.offline_ms, self.mark, self.lag_ms) = (now_ms, None, None);
            return;
        };
        self.online_ms = now_ms;
        if link.acked >= offset || before.is_some_and(|before| link.acked > before.acked) {
            self.progress_ms = now_ms;
        }
        let was_unsent = before.and_then(|before| before.first_unsent);
        if was_unsent.is_some() && link.first_unsent > was_unsent {
            self.receiving_ms = now_ms;
        }
        let (marked, marked_ms) = *self.mark.get_or_insert((offset, now_ms));
        self.lag_ms = (link.acked >= marked).then_some(now_ms - marked_ms);
        if self.lag_ms.is_some() {
            self.mark = Some((offset, now_ms));
        }
    }

    /// Why the primary cannot wait for `member`, which is this replica.
    fn fault(&self, member: &Member, inputs: &Inputs<'_>) -> Option<&'static str> {
        let (now_ms, timing) = (inputs.now_ms, inputs.timing);
        // A replica whose disk is slow keeps receiving, although it cannot acknowledge anything.
        let progress_ms = match inputs.health(member) {
            NodeHealth::Ok => self.progress_ms.max(self.receiving_ms),
            _ => self.progress_ms,
        };
        Some(match self.link.map(|link| link.state) {
            _ if self
                .grant
                .is_some_and(|grant| grant.incarnation != member.incarnation) =>
            {
                "has lost its data"
            }
            _ if now_ms - self.heard_ms >= timing.removal_ms() => "does not answer",
            Some(ReplicaState::FullSync) => "needs a full sync",
            Some(ReplicaState::Diverged) => "has failed to apply a write",
            _ if now_ms - self.online_ms >= timing.removal_ms() => "is disconnected",
            _ if now_ms - progress_ms >= inputs.progress_limit_ms(member) => "makes no progress",
            _ => return None,
        })
    }

    /// This replica as a member, if it is close enough to start waiting for it.
    fn candidate(&self, inputs: &Inputs<'_>) -> Option<Member> {
        let (link, grant, timing) = (self.link?, self.grant?, inputs.timing);
        let member = Member {
            node: link.id.node,
            incarnation: grant.incarnation,
        };
        let patience_ms =
            ((inputs.now_ms - self.offline_ms) / PATIENCE_DIVISOR).min(timing.stall_ms() / 2);
        let qualifies = self.lag_ms? <= timing.heartbeat_ms().max(patience_ms)
            && inputs.health(&member) != NodeHealth::Stopping
            && inputs.eligible.is_none_or(|it| it.contains(&member.node))
            && grant.is_linked
            && member.replica_id() == link.id
            && self.lease_until_ms > inputs.boot_ms
            && self.fault(&member, inputs).is_none();
        qualifies.then_some(member)
    }

    fn is_caught_up(&self, member: &Member) -> bool {
        self.link
            .is_some_and(|link| link.id == member.replica_id() && link.is_caught_up)
    }
}

/// The state of a primary in one epoch.
pub struct Tenure {
    pub epoch: u64,
    replicas: BTreeMap<NodeId, Replica>,
    /// Earlier primaries have stopped, and the in-sync replicas have all data that this node had at its promotion.
    is_established: bool,
    /// When the tenure began, until it has had its first lease.
    starting_ms: Option<i64>,
    /// When the primary last had a lease.
    leased_ms: i64,
    /// The reply to clients while no output can be released in the near future.
    pub outage: Option<ErrorReply>,
}

impl Tenure {
    /// `is_first` says that the group has never had another primary.
    pub fn new(epoch: u64, is_first: bool, now_ms: i64) -> Self {
        Tenure {
            epoch,
            replicas: BTreeMap::new(),
            is_established: is_first,
            starting_ms: Some(now_ms),
            leased_ms: now_ms,
            outage: None,
        }
    }

    /// Makes the next tick remove the previous primary, whose failure has caused the promotion.
    pub fn assume_failed(&mut self, node: NodeId, now_ms: i64, timing: Timing) {
        self.replicas
            .insert(node, Replica::new(now_ms - timing.removal_ms()));
    }

    /// Whether the promotion is recent, and clients wait for the first lease.
    pub fn is_starting(&self, now_ms: i64, timing: Timing) -> bool {
        self.starting_ms
            .is_some_and(|since_ms| now_ms - since_ms < timing.lease_ms)
    }

    /// A heartbeat for each replica.
    pub fn heartbeats(&self, now_ms: i64, boot_ms: i64) -> Vec<(NodeId, Heartbeat)> {
        let heartbeat = |replica: &Replica| Heartbeat {
            epoch: self.epoch,
            sent_ms: boot_ms,
            unanswered_ms: u32::try_from(now_ms - replica.heard_ms).unwrap_or(u32::MAX),
        };
        self.replicas
            .iter()
            .map(|(node, replica)| (*node, heartbeat(replica)))
            .collect()
    }

    pub fn on_grant(&mut self, node: NodeId, grant: Grant, now_ms: i64) {
        let Some(replica) = self
            .replicas
            .get_mut(&node)
            .filter(|_| grant.epoch == self.epoch)
        else {
            return;
        };
        match replica.grant {
            Some(last) if last.sent_ms > grant.sent_ms => return,
            Some(last) if last.incarnation != grant.incarnation => replica.lease_until_ms = 0,
            _ => {}
        }
        let lease_ms = i64::from(grant.lease_ms);
        let until_ms = grant
            .sent_ms
            .saturating_add(lease_ms - lease_ms / DRIFT_DIVISOR);
        replica.lease_until_ms = replica.lease_until_ms.max(until_ms);
        (replica.grant, replica.heard_ms) = (Some(grant), now_ms);
    }

    /// Returns the changes of the in-sync set that are due, each with the state of the replica for the log.
    pub fn tick(&mut self, inputs: &Inputs<'_>) -> Vec<(Change, &'static str)> {
        let (group, now_ms) = (inputs.group, inputs.now_ms);
        self.observe(inputs);
        let is_caught_up = |member: &Member| self.replicas[&member.node].is_caught_up(member);
        self.is_established |= inputs.is_sole_primary && group.replicas.iter().all(is_caught_up);

        let fault = |member: &Member| self.replicas[&member.node].fault(member, inputs);
        let removal = |member: &Member| Some((Change::RemoveReplica(*member), fault(member)?));
        let mut changes: Vec<_> = group.replicas.iter().filter_map(removal).collect();
        let removable = group.replicas.len().saturating_sub(inputs.replicas_min);
        if changes.is_empty() && self.rule(group).lease_until_ms > inputs.boot_ms {
            (self.leased_ms, self.starting_ms) = (now_ms, None);
        }
        self.outage = match changes.len() > removable {
            true => Some(ErrorReply::LOSSLESS_NO_REPLICAS),
            false => (now_ms - self.leased_ms >= inputs.unleased_limit_ms)
                .then_some(ErrorReply::LOSSLESS_NO_LEASE),
        };
        // An earlier primary that is stopping ends its lease only by following this one, so it stays until it has.
        if self.is_established && inputs.health(&group.primary.member) != NodeHealth::Stopping {
            let is_leaving = |member: &&Member| {
                inputs.health(member) == NodeHealth::Stopping && fault(member).is_none()
            };
            let leaving = group.replicas.iter().filter(is_leaving);
            changes.extend(leaving.map(|member| (Change::RemoveReplica(*member), "is stopping")));
        }
        changes.truncate(removable);
        if inputs.is_proposing {
            return Vec::new();
        }

        for replica in self.replicas.values_mut() {
            match replica.joining {
                Some(member)
                    if group.has_member(&member) || replica.fault(&member, inputs).is_some() =>
                {
                    replica.joining = None
                }
                Some(member) if replica.is_caught_up(&member) => {
                    changes.push((Change::AddReplica(member), "has caught up"))
                }
                // A new member knows nothing of the leases of earlier primaries, and could be promoted before they end.
                None if inputs.is_sole_primary => {
                    replica.joining = replica
                        .candidate(inputs)
                        .filter(|member| !group.has_member(member))
                }
                _ => {}
            }
        }
        changes
    }

    fn observe(&mut self, inputs: &Inputs<'_>) {
        let (members, links) = (&inputs.group.replicas, &inputs.replication.replicas);
        for node in members
            .iter()
            .map(|member| member.node)
            .chain(links.iter().map(|link| link.id.node))
        {
            self.replicas
                .entry(node)
                .or_insert_with(|| Replica::new(inputs.now_ms));
        }
        self.replicas.retain(|node, replica| {
            // The link of a crashed host can outlive its restart.
            let lineage = replica.grant.map(|grant| grant.incarnation.lineage);
            let own = links.iter().filter(|link| link.id.node == *node);
            let link = own.max_by_key(|link| (Some(link.id.lineage) == lineage, link.acked));
            replica.observe(link.copied(), inputs.replication.offset, inputs.now_ms);
            link.is_some()
                || replica.joining.is_some()
                || members.iter().any(|member| member.node == *node)
        });
    }

    /// The conditions under which output is released.
    pub fn rule(&self, group: &Group) -> CommitRule {
        let joining = self
            .replicas
            .values()
            .filter_map(|replica| replica.joining.as_ref());
        let mut rule = CommitRule {
            primary: group.primary_node(),
            epoch: self.epoch,
            waits_for: Vec::new(),
            in_sync: group.replicas.len(),
            lease_until_ms: if self.is_established { i64::MAX } else { 0 },
            is_stalled: self.outage.is_some(),
        };
        for member in group.replicas.iter().chain(joining) {
            let has_granted = |replica: &&Replica| {
                replica
                    .grant
                    .is_some_and(|grant| grant.incarnation == member.incarnation)
            };
            let replica = self.replicas.get(&member.node).filter(has_granted);
            rule.lease_until_ms = rule
                .lease_until_ms
                .min(replica.map_or(0, |replica| replica.lease_until_ms));
            if !rule.waits_for.contains(&member.replica_id()) {
                rule.waits_for.push(member.replica_id());
            }
        }
        rule
    }
}
