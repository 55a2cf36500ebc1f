//! Heartbeats and promotions in this node's group, and the replication policy that results from them.

use super::Lossless;
use super::context::Context;
use crate::lossless::change::Change;
use crate::lossless::message::{Grant, Heartbeat, Message};
use crate::lossless::policy::{CommitRule, LinkToken, Policy, ReplicaState, ReplicationStatus};
use crate::lossless::record::{Group, Phase, Record};
use crate::lossless::report::NodeHealth;
use crate::lossless::suspicion::{Probes, Suspicion};
use crate::lossless::tenure::{Inputs, Tenure};
use crate::state::env::Env;
use crate::state::membership::Membership;
use crate::{Action, NodeId};
use slotwise_foundation::resp::ErrorReply;

/// The leases for which a restarted primary waits before it seeks promotion. A replica that kept running goes first, since its data
/// does not depend on files.
const RESTARTED_PRIMARY_LEASES: i64 = 2;
/// The same for a restarted replica, so that restarting a whole group does not swap its roles.
const RESTARTED_REPLICA_LEASES: i64 = 5;
/// How long a primary that loses its group without becoming a replica keeps closing connections with held output.
const ENDING_MS: i64 = 1000;
/// The interval of ticks and heartbeats while a new primary waits for its first lease.
const STARTING_TICK_MS: i64 = 3;

/// This node's part in its group.
#[derive(Default)]
pub(super) struct Role {
    /// See `Identity::run`.
    pub run: u64,
    tenure: Option<Tenure>,
    /// The rule of a tenure that has ended, and until when it applies.
    ending: Option<(CommitRule, i64)>,
    heartbeat_ms: i64,
    suspicion: Suspicion,
    probes: Probes,
    /// The primaries to which this node has granted a lease, with its end on the driver's clock.
    granted: Vec<(NodeId, i64)>,
    linked_epoch: Option<u64>,
    /// This process has been a primary, or has applied the stream of one.
    has_served: bool,
    /// When this node last was loading.
    loaded_ms: i64,
    /// The last change that was logged, so that repeating it adds no line.
    logged: Vec<Change>,
    /// See `Inputs::eligible`.
    eligible: Option<Vec<NodeId>>,
    policy: Policy,
    outage: Option<ErrorReply>,
    awaits_promotion: bool,
}

impl Role {
    pub fn is_ending(&self) -> bool {
        self.ending.is_some()
    }
}

impl Lossless {
    /// What replication has to do. Changes are reported as [`Action::SetPolicy`].
    pub fn policy(&self) -> &Policy {
        &self.role.policy
    }

    /// The reply for this node's slots while lossless failover keeps it from serving them.
    pub(crate) fn outage(&self) -> Option<&ErrorReply> {
        self.role.outage.as_ref()
    }

    /// Limits the nodes that this primary adds to its in-sync set.
    pub(crate) fn set_eligible_replicas(&mut self, nodes: Option<Vec<NodeId>>) {
        self.role.eligible = nodes;
    }

    /// Whether this node has restarted as a primary, and its view of the slots may be outdated.
    pub fn awaits_confirmation(&self, members: &Membership) -> bool {
        members.me().is_primary() && self.own_group(members).is_some() && self.led_group().is_none()
    }

    /// Whether this node is or may soon be a primary, so that a full sync must not replace its data.
    pub fn is_being_promoted(&self, members: &Membership) -> bool {
        members.me().is_primary() || self.has_proposed_promotion()
    }

    fn has_proposed_promotion(&self) -> bool {
        self.is_pending(|change| matches!(change, Change::Promote { .. } | Change::TakeOver { .. }))
    }

    /// Whether other nodes may already redirect clients to this replica, which has yet to learn or save its promotion.
    pub(crate) fn awaits_promotion(&self) -> bool {
        self.role.awaits_promotion
    }

    /// With a stalled disk, the wait would have no end.
    fn derive_awaits_promotion(&self, members: &Membership) -> bool {
        let latest = self.latest.as_ref().filter(|it| it.phase == Phase::On);
        let is_recorded = latest
            .and_then(|record| record.led_by(self.node))
            .is_some_and(|group| group.primary == self.identity() && !group.is_empty());
        members.me().is_replica()
            && self.own_health().can_take_role()
            && (is_recorded || self.has_proposed_promotion())
    }

    /// At startup: the previous run may have granted a lease just before it ended.
    pub(super) fn assume_granted_lease(&mut self, env: &Env) {
        let until_ms = env.now_ms + self.timing.lease_ms;
        self.role.granted.push((NodeId::NONE, until_ms));
    }

    /// Stops being the primary of a group. Held output is discarded unless `releases`.
    pub(super) fn end_tenure(&mut self, env: &mut Env, releases: bool) {
        let role = &mut self.role;
        if role.tenure.take().is_none() {
            return;
        }
        role.run = env.random.next_u64();
        if let (Policy::Primary(rule), false) = (&role.policy, releases) {
            let rule = CommitRule {
                lease_until_ms: 0,
                is_stalled: true,
                ..rule.clone()
            };
            role.ending = Some((rule, env.now_ms + ENDING_MS));
        }
    }

    /// Begins a tenure if a new record has promoted this node. `previous` is its group in the record before.
    pub(super) fn update_role(&mut self, env: &mut Env, previous: Option<&Group>) {
        let Some(group) = self.led_group() else {
            return;
        };
        let (epoch, is_first) = (group.epoch, group.id == group.epoch);
        if previous
            .is_some_and(|previous| previous.epoch == epoch && previous.replicas != group.replicas)
        {
            let (level, text) = match group.replicas.len() {
                0 => (
                    log::Level::Warn,
                    "No replica is in sync: this node has the only copy of new writes".to_owned(),
                ),
                count => (log::Level::Info, format!("Replicas in sync: {count}")),
            };
            env.note(level, text);
        }
        let (timing, now_ms, role) = (self.timing, self.clock.now_ms, &mut self.role);
        if role
            .tenure
            .as_ref()
            .is_some_and(|tenure| tenure.epoch == epoch)
        {
            return;
        }
        let tenure = role.tenure.insert(Tenure::new(epoch, is_first, now_ms));
        let has_failed =
            |group: &&Group| group.epoch == role.suspicion.epoch && role.suspicion.is_confirmed();
        if let Some(previous) = previous.filter(has_failed) {
            tenure.assume_failed(previous.primary_node(), now_ms, timing);
        }
        (role.has_served, role.heartbeat_ms) = (true, now_ms);
    }

    pub(super) fn tick_role(
        &mut self,
        cx: &mut Context<'_>,
        boot_ms: i64,
        replication: &ReplicationStatus,
    ) {
        let (now_ms, role) = (self.clock.now_ms, &mut self.role);
        role.ending
            .take_if(|(_, until_ms)| *until_ms <= cx.env.now_ms);
        role.linked_epoch = replication.linked_epoch;
        role.has_served |= replication.linked_epoch.is_some();
        if cx.env.observed.is_loading {
            role.loaded_ms = now_ms;
        }
        // A primary that replicates this node has stopped using its lease.
        let follows = |node: NodeId| {
            replication
                .replicas
                .iter()
                .any(|link| link.id.node == node && link.state == ReplicaState::Online)
        };
        let is_primary = role.tenure.is_some();
        role.granted.retain(|(node, until_ms)| {
            *until_ms >= cx.env.now_ms && !(is_primary && follows(*node))
        });
        let Some(record) = self.record().cloned() else {
            return;
        };
        match record.group_of(&self.identity().member) {
            Some(group) if group.primary == self.identity() => {
                self.tick_primary(cx, &record, group, boot_ms, replication)
            }
            Some(group) => self.tick_standby(cx, &record, group),
            None => self.role.suspicion.on_contact(now_ms),
        }
    }

    fn tick_primary(
        &mut self,
        cx: &mut Context<'_>,
        record: &Record,
        group: &Group,
        boot_ms: i64,
        replication: &ReplicationStatus,
    ) {
        // The status describes the policy in force, which lags behind a promotion by one turn.
        if !matches!(self.policy(), Policy::Primary(rule) if rule.epoch == group.epoch) {
            if !self.storage.has_old_proof {
                self.tick_soon(cx.env);
            }
            return;
        }
        let eligible = self.eligible_replicas(replication);
        let hears_most_keepers =
            record.has_majority(|keeper| self.was_heard(keeper.node, self.timing.lease_ms));
        let inputs = Inputs {
            group,
            eligible: eligible.as_deref(),
            replication,
            reports: &self.reports,
            timing: self.timing,
            now_ms: self.clock.now_ms,
            boot_ms,
            replicas_min: cx.env.settings.replicas_min,
            is_sole_primary: self.role.granted.is_empty(),
            is_proposing: self.is_pending(|change| {
                matches!(change, Change::AddReplica(_) | Change::RemoveReplica(_))
            }),
            // The clients of a standalone group look for a successor only when they lose their connection.
            unleased_limit_ms: match cx.env.is_standalone() && !hears_most_keepers {
                true => self.timing.shortest_stall_ms(),
                false => self.timing.stall_ms(),
            },
        };
        let role = &mut self.role;
        let tenure = role.tenure.as_mut().expect("a promotion begins a tenure");
        let mut changes = tenure.tick(&inputs);
        let Inputs { now_ms, timing, .. } = inputs;
        let is_starting = tenure.is_starting(now_ms, timing);
        if is_starting {
            let clock = &mut self.clock;
            clock.due_ms = clock.due_ms.min(cx.env.now_ms + STARTING_TICK_MS);
        }
        if is_starting || now_ms >= role.heartbeat_ms {
            role.heartbeat_ms = now_ms + timing.heartbeat_ms() - timing.tick_ms() / 2;
            for (node, heartbeat) in tenure.heartbeats(now_ms, boot_ms) {
                self.tell(cx, node, Message::Heartbeat(heartbeat));
            }
        }
        // A primary that is at fault itself, or has not completed its promotion, keeps the replicas that could replace it.
        let health = self.own_health();
        if cx.env.observed.is_replicating || health.gives_way() && health != NodeHealth::Stopping {
            changes.retain(|(change, _)| !matches!(change, Change::RemoveReplica(member) if self.is_successor(member.node)));
        }
        // A primary that can send but not receive would remove the replicas that could replace it, and never learn the outcome.
        let is_removal = |(change, _): &(Change, _)| matches!(change, Change::RemoveReplica(_));
        if changes.iter().any(is_removal) && !hears_most_keepers {
            changes.retain(|change| !is_removal(change));
            for keeper in &record.keepers {
                self.tell(cx, keeper.node, Message::Ping);
            }
        }
        let described = changes
            .into_iter()
            .filter_map(|(change, state)| match change {
                Change::AddReplica(member) => Some((
                    change,
                    format!(
                        "Replica {} {state}: adding it to the in-sync set",
                        member.node
                    ),
                )),
                Change::RemoveReplica(member) => Some((
                    change,
                    format!(
                        "Replica {} {state}: removing it from the in-sync set",
                        member.node
                    ),
                )),
                _ => None,
            });
        self.propose_and_log(cx.env, described.collect());
    }

    /// The nodes that may join the in-sync set, unless all may.
    fn eligible_replicas(&self, replication: &ReplicationStatus) -> Option<Vec<NodeId>> {
        let outdated = &self.users.outdated_members;
        if outdated.is_empty() {
            return self.role.eligible.clone();
        }
        let connected = || replication.replicas.iter().map(|link| link.id.node);
        let mut eligible = (self.role.eligible.clone()).unwrap_or_else(|| connected().collect());
        eligible.retain(|node| !outdated.contains(node));
        Some(eligible)
    }

    fn propose_and_log(&mut self, env: &mut Env, changes: Vec<(Change, String)>) {
        if changes.is_empty() {
            return;
        }
        let logged = std::mem::take(&mut self.role.logged);
        for (change, text) in changes {
            if !logged.contains(&change) {
                env.note(log::Level::Info, text);
            }
            self.role.logged.push(change.clone());
            self.propose(change);
        }
    }

    /// On a member that is not the running primary: a replica, or a primary that has restarted with its data.
    fn tick_standby(&mut self, cx: &mut Context<'_>, record: &Record, group: &Group) {
        let (timing, now_ms, epoch) = (self.timing, self.clock.now_ms, group.epoch);
        let (was_primary, offset) = (
            group.primary_node() == self.node,
            cx.env.observed.repl_offset,
        );
        // After a crash, the promotion can then complete while the lease runs out.
        let patience_ms = match cx.members.has_link_from(group.primary_node()) {
            true => timing.suspicion_ms(),
            false => timing.suspicion_ms() / 2,
        };
        let can_serve = self.own_health().can_take_role();
        let role = &mut self.role;
        if role.suspicion.epoch != epoch {
            role.suspicion = Suspicion::new(epoch, now_ms);
        }
        let leases = match (was_primary, role.has_served) {
            (true, _) if !group.replicas.is_empty() => RESTARTED_PRIMARY_LEASES,
            (false, false) => RESTARTED_REPLICA_LEASES,
            _ => 0,
        };
        if group.is_empty()
            || !can_serve
            || self.comparison.awaits_member(now_ms)
            || cx.env.observed.is_loading
            || cx.env.observed.has_diverged
            || now_ms - role.loaded_ms < leases * timing.lease_ms
        {
            return;
        }
        let silence_ms = role.suspicion.silence_ms(now_ms);
        if was_primary {
            return self.seek_promotion(cx.env, "this primary has restarted with all its data");
        }
        if cx.env.settings.replica_no_failover || silence_ms < patience_ms {
            return;
        }
        if role.suspicion.is_due(record, offset, now_ms, timing) {
            self.seek_promotion(cx.env, &format!(
                "the primary has been silent for {silence_ms} ms, and the keepers cannot reach it"
            ));
        }
        let rivals = group
            .replicas
            .iter()
            .map(|member| member.node)
            .filter(|node| !record.is_keeper(*node));
        for node in record.keepers.iter().map(|voter| voter.node).chain(rivals) {
            self.tell(cx, node, Message::Suspect { epoch, offset });
        }
    }

    /// The group in which this node is in sync and could be promoted.
    pub(in crate::state) fn promotable_group(&self, env: &Env) -> Option<&Group> {
        self.record()?
            .group_of(&self.identity().member)
            .filter(|_| !env.observed.is_loading && !env.observed.has_diverged)
            .filter(|_| !self.users.is_catching_up)
    }

    /// Proposes this node as the primary of its group, if it is in sync.
    pub(in crate::state) fn seek_promotion(&mut self, env: &mut Env, reason: &str) {
        if self.comparison.must_wait() {
            return;
        }
        if let Some(epoch) = self.promotable_group(env).map(|group| group.epoch) {
            self.propose_and_log(
                env,
                vec![(
                    Change::Promote { epoch },
                    format!("Requesting promotion: {reason}"),
                )],
            );
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        sender: NodeId,
        heartbeat: Heartbeat,
    ) {
        let epoch = heartbeat.epoch;
        let is_current = |group: Option<&Group>| {
            group.is_some_and(|group| (group.primary_node(), group.epoch) == (sender, epoch))
        };
        if !is_current(self.own_group(cx.members))
            || !is_current(
                self.latest
                    .as_ref()
                    .and_then(|record| record.led_by(sender)),
            )
        {
            return;
        }
        let timing = self.timing;
        // A lease that cannot reach the primary would only delay its replacement. So would one for a heartbeat that has waited
        // out a pause of this node.
        let is_heard = i64::from(heartbeat.unanswered_ms) < timing.suspicion_ms()
            && cx.env.now_ms - self.clock.ticked_ms < timing.suspicion_ms();
        if is_heard {
            self.comparison.on_heartbeat(self.clock.now_ms, timing);
            self.role.suspicion = Suspicion::new(epoch, self.clock.now_ms);
            let until_ms = cx.env.now_ms + timing.lease_ms;
            self.role
                .granted
                .retain(|earlier| earlier.0 != sender || earlier.1 > until_ms);
            self.role.granted.push((sender, until_ms));
        }
        let grant = Grant {
            epoch,
            sent_ms: heartbeat.sent_ms,
            lease_ms: if is_heard { timing.lease_ms as u32 } else { 0 },
            incarnation: self.storage.incarnation,
            is_linked: self.role.linked_epoch == Some(epoch)
                && cx.env.observed.is_linked
                && !cx.env.observed.is_loading,
        };
        self.tell(cx, sender, Message::Grant(grant));
    }

    pub(super) fn on_grant(&mut self, sender: NodeId, grant: Grant) {
        if let Some(tenure) = &mut self.role.tenure {
            tenure.on_grant(sender, grant, self.clock.now_ms);
        }
    }

    pub(super) fn on_suspect(
        &mut self,
        cx: &mut Context<'_>,
        sender: NodeId,
        epoch: u64,
        offset: u64,
    ) {
        if self.role.suspicion.epoch == epoch && sender != self.node {
            self.role.suspicion.on_rival(sender, offset);
        }
        let record = self.latest.as_ref().filter(|_| self.keeper.is_some());
        let Some(group) =
            record.and_then(|record| record.groups.iter().find(|group| group.epoch == epoch))
        else {
            return;
        };
        let (primary, timing) = (group.primary_node(), self.timing);
        let is_connected = cx.members.has_link_from(primary);
        self.tell(cx, primary, Message::Probe { epoch });
        if let Some(peer) = self.peers.get_mut(&primary) {
            peer.has_unanswered_probe = true;
        }
        if self
            .role
            .probes
            .on_request(epoch, is_connected, self.clock.now_ms, timing)
        {
            self.tell(cx, sender, Message::Confirm { epoch });
        }
    }

    pub(super) fn on_confirm(&mut self, sender: NodeId, epoch: u64) {
        if self.role.suspicion.epoch == epoch {
            self.role
                .suspicion
                .on_confirmation(sender, self.clock.now_ms);
        }
    }

    pub(super) fn on_probe(&mut self, cx: &mut Context<'_>, sender: NodeId, epoch: u64) {
        // A node that has not heard of the epoch is about to learn of its promotion.
        let is_serving = self.latest.as_ref().is_some_and(|record| {
            record.last_epoch < epoch
                || record
                    .led_by(self.node)
                    .is_some_and(|group| group.primary == self.identity())
        });
        self.tell(cx, sender, Message::ProbeReply { epoch, is_serving });
    }

    pub(super) fn on_probe_reply(&mut self, epoch: u64, is_serving: bool) {
        self.role
            .probes
            .on_reply(epoch, is_serving, self.clock.now_ms);
    }

    /// The policy for replication, and the reply to clients if this node cannot serve its slots.
    fn derive_policy(&self, members: &Membership) -> (Policy, Option<ErrorReply>) {
        let (role, identity) = (&self.role, self.identity());
        let Some(group) = self.own_group(members) else {
            let policy = match &role.ending {
                Some((rule, _)) if members.me().is_primary() => Policy::Primary(rule.clone()),
                // The primary of its group is not in the node table.
                _ if self
                    .record()
                    .is_some_and(|record| record.group_of(&identity.member).is_some()) =>
                {
                    Policy::Fenced
                }
                _ => Policy::Asynchronous,
            };
            return (policy, self.switch.outage());
        };
        let is_fenced = self.storage.has_old_proof;
        if group.primary_node() != identity.member.node {
            let token = LinkToken {
                replica: identity.member.replica_id(),
                primary: group.primary_node(),
                epoch: group.epoch,
            };
            return (
                if is_fenced {
                    Policy::Fenced
                } else {
                    Policy::Replica(token)
                },
                None,
            );
        }
        match &role.tenure {
            Some(tenure) if group.primary == identity && !is_fenced => {
                (Policy::Primary(tenure.rule(group)), tenure.outage.clone())
            }
            _ if group.is_empty() => (Policy::Fenced, None),
            _ if group.has_member(&identity.member) => {
                (Policy::Fenced, Some(ErrorReply::LOSSLESS_RESTARTED))
            }
            _ => (Policy::Fenced, Some(ErrorReply::LOSSLESS_NO_COPY)),
        }
    }

    pub(super) fn publish_policy(&mut self, cx: &mut Context<'_>) {
        let (policy, outage) = self.derive_policy(cx.members);
        let outage = match cx.env.is_standalone() {
            true => outage.map(ErrorReply::in_group),
            false => outage,
        };
        if policy != self.role.policy {
            self.role.policy = policy.clone();
            cx.env.act(Action::SetPolicy(Box::new(policy)));
        }
        let awaits_promotion = self.derive_awaits_promotion(cx.members);
        cx.env.todo.map |= awaits_promotion != self.role.awaits_promotion;
        self.role.awaits_promotion = awaits_promotion;
        if outage != self.role.outage {
            if let Some(error) = outage.as_ref().filter(|_| self.is_on()) {
                cx.env.note(
                    log::Level::Warn,
                    String::from_utf8_lossy(error.as_bytes()).into_owned(),
                );
            }
            self.role.outage = outage;
            cx.env.todo.map = true;
        }
    }
}
