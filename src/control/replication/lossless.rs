//! Lossless mode: turns the cluster's policy and the replicas' acknowledgements into the state that the data cores read
//! (`replication/commit.rs`).

use std::sync::atomic::Ordering::SeqCst;

use crate::context::Context;
use crate::replication::Replication;
use crate::replication::replicas::replica::{Replica, Replicas};
use crate::replication::replicas::stream::ReplicationStream;
use slotwise_cluster::lossless::policy::{
    CommitRule, DataPosition, LinkToken, Policy, ReplicaId, ReplicaProgress, ReplicaState,
    ReplicationStatus,
};
use slotwise_foundation::base::clock::{boot_ms, uptime_us};
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::replication::commit_latency::{CommitLatency, CommitStats};
use slotwise_shard::replication::report::LinkState;
use slotwise_shard::transaction::SharedLinks;

/// How long a deposed primary that needed no lease still answers reads that were running.
const UNLEASED_GRACE_MS: i64 = 1000;

/// Which link to a primary the cluster allows.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum LinkPolicy {
    #[default]
    Plain,
    Token(LinkToken),
    Forbidden,
}

/// The control core's own state for lossless mode.
#[derive(Default)]
pub(super) struct Lossless {
    policy: Policy,
    /// For replicas that commits wait for: a stamp that covers all data that may have become visible without them.
    catch_up_stamps: Vec<(ReplicaId, u64)>,
    latency: CommitLatency,
    /// This process has been the primary of its group.
    has_led: bool,
}

impl Lossless {
    pub(super) fn rule(&self) -> Option<&CommitRule> {
        match &self.policy {
            Policy::Primary(rule) => Some(rule),
            _ => None,
        }
    }

    fn accepts(&self, token: LinkToken) -> bool {
        self.rule()
            .is_some_and(|rule| (rule.primary, rule.epoch) == (token.primary, token.epoch))
    }

    /// Commits what the replicas have acknowledged.
    pub fn commit_acknowledged(
        &mut self,
        links: &SharedLinks,
        stream: &ReplicationStream,
        replicas: &Replicas,
    ) {
        let Policy::Primary(rule) = &self.policy else {
            return;
        };
        if !rule.waits_for.is_empty() {
            self.latency
                .on_merged(stream.offset_of_changes(), uptime_us());
        }
        if let Some(offset) = committed_offset(replicas, rule) {
            self.latency.on_committed(offset, uptime_us());
            if let Some(stamp) = stream.milestones.stamp_at(offset) {
                links.lossless.bound.fetch_max(stamp + 1, SeqCst);
            }
        }
    }

    /// Whether commits wait for this replica, and it is new to the in-sync set or has taken a full sync.
    pub fn is_joining(&self, replica: &Replica) -> bool {
        let (Some(rule), Some(token)) = (self.rule(), replica.facts.token) else {
            return false;
        };
        let index = rule.waits_for.iter().position(|id| *id == token.replica);
        counts(replica)
            && index.is_some_and(|index| index >= rule.in_sync || !replica.has_continued)
    }

    /// Whether this node has been forbidden to act as a primary since its startup.
    pub fn was_never_confirmed(&self) -> bool {
        self.is_fenced() && !self.has_led
    }

    /// Whether the cluster forbids this node to act as a primary.
    pub fn is_fenced(&self) -> bool {
        matches!(self.policy, Policy::Fenced | Policy::Replica(_))
    }
}

impl Replication {
    /// Applies the cluster's policy. `Primary` must be set before the cores get a slot map by which they serve.
    pub fn set_policy(&mut self, cx: &mut Context, policy: Policy) {
        let old = std::mem::replace(&mut self.lossless.policy, policy);
        self.lossless.has_led |= self.lossless.rule().is_some();
        let Lossless {
            policy,
            catch_up_stamps,
            ..
        } = &mut self.lossless;
        match (&old, &*policy) {
            (Policy::Primary(old), Policy::Primary(new)) if old.epoch == new.epoch => {
                catch_up_stamps.retain(|(id, _)| new.waits_for.contains(id))
            }
            _ => catch_up_stamps.clear(),
        }
        self.upstream.link_policy = match policy {
            Policy::Asynchronous => LinkPolicy::Plain,
            Policy::Replica(token) => LinkPolicy::Token(*token),
            Policy::Fenced | Policy::Primary(_) => LinkPolicy::Forbidden,
        };
        if old == self.lossless.policy {
            return;
        }
        let is_outdated = |it: &&Replica| {
            it.facts
                .token
                .is_some_and(|token| !self.lossless.accepts(token))
        };
        let outdated: Vec<u32> = self
            .replicas
            .iter()
            .filter(is_outdated)
            .map(|it| it.place)
            .collect();
        // Turning the mode off waits for the end of the iteration, because the caller may still request a demotion.
        if self.lossless.policy != Policy::Asynchronous {
            for place in outdated {
                self.replicas.close_replica(cx, &mut self.stream, place);
            }
            self.publish_commits(cx);
        }
        // A replica can leave the set and join it again without reconnecting.
        let waits_for = self.lossless.rule().map_or(&[][..], |rule| &rule.waits_for);
        self.replicas
            .set_key_count_offset(|id| !waits_for.contains(&id), None);
        self.replicas.in_sync = self.lossless.rule().map(|rule| rule.in_sync as u32);
        self.replicas.publish_replicas(cx, &self.stream);
    }

    /// What the cluster state machine needs to know about replication.
    pub fn lossless_status(&self) -> ReplicationStatus {
        let mut replicas: Vec<ReplicaProgress> = Vec::new();
        // A replica that has reconnected may still have an older connection.
        for replica in self.replicas.in_order().into_iter().rev() {
            let token = replica
                .facts
                .token
                .filter(|token| self.lossless.accepts(*token));
            let Some(LinkToken { replica: id, .. }) = token else {
                continue;
            };
            if replicas.iter().any(|newer| newer.id.node == id.node) {
                continue;
            }
            let state = match () {
                () if replica.diverged => ReplicaState::Diverged,
                () if replica.is_online() && (replica.has_acked || replica.has_continued) => {
                    ReplicaState::Online
                }
                () => ReplicaState::FullSync,
            };
            let reached = self.stream.milestones.stamp_at(replica.acked);
            let mut targets = self.lossless.catch_up_stamps.iter();
            let is_verified = !self.lossless.is_joining(replica)
                || replica
                    .key_count_offset
                    .is_some_and(|offset| replica.acked >= offset);
            let is_caught_up = counts(replica)
                && is_verified
                && targets.any(|&(of, stamp)| of == id && reached >= Some(stamp));
            replicas.push(ReplicaProgress {
                id,
                state,
                acked: replica.acked,
                first_unsent: Some(replica.next).filter(|next| *next <= self.stream.history.offset),
                is_caught_up,
            });
        }
        ReplicationStatus {
            offset: self.stream.offset_of_changes(),
            replicas,
            linked_epoch: self.linked_epoch(),
        }
    }

    fn linked_epoch(&self) -> Option<u64> {
        let link = self
            .upstream
            .link
            .as_ref()
            .filter(|link| self.upstream.is_linked() && !link.is_stopped());
        Some(link?.token?.epoch)
    }

    /// Whether the server that this node replicates is certainly running, or is about to send the first full sync.
    pub fn reaches_primary(&self, cx: &Context) -> bool {
        let upstream = &self.upstream;
        upstream.is_linked()
            || match upstream.link.as_ref().map(|link| link.state()) {
                Some(LinkState::Sync) => true,
                Some(LinkState::Handshake) => !upstream.has_primary_data(cx),
                _ => false,
            }
    }

    /// The position of this node's data, while it produces or applies the stream of its group.
    pub fn data_position(&self) -> Option<DataPosition> {
        let led = self.lossless.rule().map(|rule| rule.epoch);
        Some(DataPosition {
            epoch: led.or(self.linked_epoch())?,
            offset: self.stream.history.offset,
        })
    }

    /// Whether all replicas that commits wait for have acknowledged this offset. Always true outside lossless mode.
    pub fn is_committed(&self, offset: u64) -> bool {
        match self.lossless.rule() {
            Some(rule) => committed_offset(&self.replicas, rule) >= Some(offset),
            None => !self.lossless.is_fenced(),
        }
    }

    /// The first stamp that the stream lacks, if commits wait for replicas and the shards have drawn that stamp.
    pub fn unmerged_stamp(&self, cx: &Context) -> Option<u64> {
        let rule = self.lossless.rule()?;
        let stamp = self.stream.milestones.stamp_at(u64::MAX)?;
        (!rule.waits_for.is_empty() && stamp < cx.links.stamps.next()).then_some(stamp)
    }

    /// The time from the merge of a batch of writes to its commit.
    pub fn commit_stats(&self) -> CommitStats {
        self.lossless.latency.stats()
    }

    /// Whether the policy allows a PSYNC with this token. A promotion must be complete, so that the history is this node's own.
    pub(super) fn may_serve(&self, token: Option<LinkToken>) -> bool {
        match token {
            Some(token) => self.lossless.accepts(token) && self.is_settled_primary(),
            None => self.lossless.policy != Policy::Fenced,
        }
    }

    pub(super) fn is_settled_primary(&self) -> bool {
        !self.upstream.is_replica() && !self.upstream.is_changing_role()
    }

    /// Updates the published state, and wakes the cores whose output it concerns. Called at the end of each iteration.
    pub(super) fn publish_commits(&mut self, cx: &Context) {
        let state = &cx.links.lossless;
        let will_be_replica = self.upstream.will_be_replica();
        if state.tracked_term().is_none() {
            if self.lossless.rule().is_none() && (will_be_replica || !self.lossless.is_fenced()) {
                return;
            }
            if state.is_fenced.load(SeqCst) {
                state.first_term.store(state.term.load(SeqCst), SeqCst);
            }
            state.discards.store(false, SeqCst);
            state.is_fenced.store(self.lossless.is_fenced(), SeqCst);
            state.bound.store(0, SeqCst);
            state.lease_until_ms.store(0, SeqCst);
            next_term(cx);
        }
        let is_off = self.lossless.policy == Policy::Asynchronous
            && !will_be_replica
            && !self.upstream.is_changing_role();
        if self.lossless.rule().is_some() {
            self.advance_commits(cx);
        } else if is_off && !state.is_fenced.load(SeqCst) {
            state.bound.store(u64::MAX, SeqCst);
            state.lease_until_ms.store(i64::MAX, SeqCst);
            self.lossless.latency.forget_pending();
            next_term(cx);
        } else {
            self.lossless.latency.forget_pending();
            fence(
                cx,
                is_off || will_be_replica && !self.upstream.is_changing_role(),
            );
        }
        wake_committed(&cx.links);
    }

    fn advance_commits(&mut self, cx: &Context) {
        match self
            .lossless
            .rule()
            .is_some_and(|rule| rule.waits_for.is_empty())
        {
            true => cx.links.lossless.bound.store(u64::MAX, SeqCst),
            false => limit_bound(cx),
        }
        self.lossless
            .commit_acknowledged(&cx.links, &self.stream, &self.replicas);
        let (state, Policy::Primary(rule)) = (&cx.links.lossless, &self.lossless.policy) else {
            return;
        };
        state.is_fenced.store(false, SeqCst);
        state.lease_until_ms.store(rule.lease_until_ms, SeqCst);
        state.discards.store(rule.is_stalled, SeqCst);
        for id in &rule.waits_for {
            let is_new = self.lossless.catch_up_stamps.iter().all(|(of, _)| of != id);
            // From here on all output waits for the replica, and what did not wait has a stamp.
            if is_new && state.is_adopted() && self.is_settled_primary() {
                self.lossless
                    .catch_up_stamps
                    .push((*id, cx.links.stamps.next()));
            }
        }
    }
}

/// Whether a replica's acknowledged offset describes its data.
fn counts(replica: &Replica) -> bool {
    replica.is_online() && replica.has_acked && !replica.diverged
}

/// Makes the shards start or stop tracking their writes.
fn next_term(cx: &Context) {
    cx.links.lossless.term.fetch_add(1, SeqCst);
    for core in 0..cx.links.shards() {
        cx.tell_core(core, CoreMessage::TermChanged);
    }
}

/// Stops committing later writes in advance, as a primary without replicas does.
fn limit_bound(cx: &Context) {
    cx.links
        .lossless
        .bound
        .fetch_min(cx.links.stamps.next() + 1, SeqCst);
}

/// Commits nothing more, and lets the lease run out. The term ends when the node's new role `is_settled`.
fn fence(cx: &Context, is_settled: bool) {
    let (state, now_ms) = (&cx.links.lossless, boot_ms());
    state.is_fenced.store(true, SeqCst);
    limit_bound(cx);
    if state.lease_until_ms.load(SeqCst) == i64::MAX {
        state
            .lease_until_ms
            .store(now_ms + UNLEASED_GRACE_MS, SeqCst);
    }
    if is_settled || state.lease_until_ms.load(SeqCst) <= now_ms {
        state.discards.store(true, SeqCst);
    }
    if is_settled {
        next_term(cx);
    }
}

/// The lowest offset of the replicas that commits wait for; `None` while one of them is missing.
fn committed_offset(replicas: &Replicas, rule: &CommitRule) -> Option<u64> {
    let (primary, epoch) = (rule.primary, rule.epoch);
    rule.waits_for
        .iter()
        .try_fold(u64::MAX, |lowest, &replica| {
            let token = Some(LinkToken {
                replica,
                primary,
                epoch,
            });
            let links = replicas
                .iter()
                .filter(|it| it.facts.token == token && counts(it));
            Some(links.map(|it| it.acked).max()?.min(lowest))
        })
}

/// Wakes the cores whose output no longer has to wait.
pub(super) fn wake_committed(links: &SharedLinks) {
    let state = &links.lossless;
    let bound = match () {
        () if state.discards.load(SeqCst) => u64::MAX,
        () if state.lease_until_ms.load(SeqCst) <= boot_ms() => 0,
        () => state.bound.load(SeqCst),
    };
    for core in state.take_watchers(bound).map(|it| links.core(it)) {
        core.mail(CoreMessage::Complete);
        core.wake_by_event();
    }
}
