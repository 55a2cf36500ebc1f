//! The target of a migration: it empties the slots, applies what the source sends, and takes the slots under a new epoch.

use super::common::{Handled, SECOND_MS, SOURCE_EPOCH_CHANGED, TARGET_HANDS_OFF, unexpected};
use super::takeover::Takeover;
use crate::migration::wire::{ESTABLISHED, SNAPSHOT_FOLLOWS, SYNC_ACCEPTED};
use crate::migration::{
    ChannelId, Dialect, Direction, Event, Job, JobId, Message, Outcome, Stage, Step,
};
use crate::state::context::Request;
use crate::state::{Context, Jobs};
use crate::{NodeId, SlotSet};
use slotwise_foundation::resp::ErrorReply;

/// How long a takeover waits for this node's own handoff. Of two nodes that wait for each other, one gives up after half of it.
const HANDOFF_WAIT_MS: i64 = 800;
/// Valkey 9 keeps writes paused for at least this long after its grant, whatever its configuration.
const VALKEY_PAUSE_MS: i64 = 2 * SECOND_MS;

impl Jobs {
    /// CLUSTER MIGRATION IMPORT. Returns the name of the job.
    pub fn import_slots(
        &mut self,
        cx: &mut Context<'_>,
        slots: SlotSet,
    ) -> Result<JobId, ErrorReply> {
        self.check_can_migrate(cx, Dialect::Redis, 1)?;
        let imports = self
            .active
            .iter()
            .filter(|job| job.direction == Direction::Import);
        let importing: SlotSet = imports.flat_map(|job| job.slots.iter()).collect();
        for (first, last) in slots.ranges() {
            if (first..=last).any(|slot| importing.contains(slot)) {
                return Err(ErrorReply::overlapping_import(first, last));
            }
        }
        let source = cx.source_of(&slots)?;
        // Replicas that are Redis servers follow one job at a time.
        let mut jobs = self.active.iter();
        if let Some(at) = jobs.position(|job| job.dialect == Dialect::Redis) {
            if self.active[at].is_running() {
                return Err(ErrorReply::TARGET_IS_BUSY);
            }
            self.end_job(
                cx,
                at,
                Outcome::Cancelled,
                "Cancelled due to new import requested",
            );
        }
        let id = JobId::random(cx.random);
        let at = self.add_job(cx, id, (Dialect::Redis, Direction::Import), source, slots);
        self.prepare_import(cx, at);
        Ok(id)
    }

    /// A Valkey-dialect source offers slots.
    pub(super) fn accept_import(
        &mut self,
        cx: &mut Context<'_>,
        channel: ChannelId,
        source: NodeId,
        id: JobId,
        slots: SlotSet,
    ) -> Result<(), ErrorReply> {
        self.check_can_migrate(cx, Dialect::Valkey, 1)?;
        let key = cx.nodes.find(&source).ok_or(ErrorReply::UNKNOWN_SOURCE)?;
        if key == cx.myself {
            return Err(ErrorReply::SOURCE_IS_TARGET);
        }
        if cx.owner_for(Dialect::Valkey, &slots)? != key {
            return Err(ErrorReply::OWNERS_DIFFER);
        }
        if slots.iter().any(|slot| self.includes(slot)) {
            return Err(ErrorReply::ALREADY_IMPORTING);
        }
        let at = self.add_job(cx, id, (Dialect::Valkey, Direction::Import), source, slots);
        self.active[at].attempt.main = Some(channel);
        self.prepare_import(cx, at);
        Ok(())
    }

    /// Begins an attempt. The slots are marked in nodes.conf before the first key arrives, so that a restart deletes their keys.
    fn prepare_import(&mut self, cx: &mut Context<'_>, at: usize) {
        let ticket = self.begin_attempt(cx, at);
        cx.save_durably();
        cx.step(Step::Trim(ticket, self.active[at].slots.clone()));
        self.enter(cx, at, Stage::Preparing);
    }

    pub(super) fn on_import_event(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        event: &Event,
    ) -> Handled {
        let (job, ticket) = (&self.active[at], self.ticket_of(at));
        match (job.stage, event) {
            (Stage::Preparing, Event::Trimmed) => {
                let (source, main) = (job.source, job.attempt.main);
                cx.step(Step::Import {
                    ticket,
                    slots: job.slots.clone(),
                    // A deployment may already have given this node a newer version.
                    keeps_functions: job.is_automatic() && cx.me().slot_count > 0,
                });
                self.announce(cx, at);
                if let Some(channel) = main {
                    cx.step(Step::Receive(ticket, channel));
                    self.send_on_main(cx, at, Message::Status(ESTABLISHED.to_owned()));
                    self.enter(cx, at, Stage::Snapshot);
                } else {
                    self.active[at].attempt.main =
                        Some(self.connect(cx, source, Dialect::Redis)?);
                    if cx.is_redis(source) {
                        self.active[at].attempt.awaits_settings = true;
                        self.send_on_main(cx, at, Message::AskSettings);
                    }
                    self.send_on_main(cx, at, Message::Introduce(cx.my_id()));
                    self.enter(cx, at, Stage::Introducing);
                }
            }
            (Stage::Securing, Event::Secured) => self.request_pause(cx, at),
            (Stage::Granted, Event::Sealed) if cx.is_lossless() => cx.step(Step::Commit(ticket)),
            (Stage::Granted, Event::Sealed | Event::Committed) => self.take_over_slots(cx, at)?,
            _ => {}
        }
        Ok(())
    }

    pub(super) fn on_import_message(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        message: Message,
    ) -> Handled {
        let ticket = self.ticket_of(at);
        let job = &mut self.active[at];
        let (id, source) = (job.id, job.source);
        match (job.dialect, job.stage, message) {
            (Dialect::Redis, Stage::Introducing, Message::Settings(settings)) => {
                (job.attempt.source_settings, job.attempt.awaits_settings) =
                    (Some(settings), false);
            }
            // CONFIG may be renamed on the source. This node's own settings apply then.
            (Dialect::Redis, Stage::Introducing, Message::Error(_))
                if job.attempt.awaits_settings =>
            {
                job.attempt.awaits_settings = false;
            }
            (Dialect::Redis, Stage::Introducing, Message::Status(_)) => {
                let request = Message::Sync(id, job.slots.clone());
                self.active[at].attempt.accepts_refusal = !cx.is_redis(source);
                self.send_on_main(cx, at, request);
                self.enter(cx, at, Stage::Proposing);
            }
            (Dialect::Redis, Stage::Proposing, Message::Status(status))
                if status.starts_with(SYNC_ACCEPTED) =>
            {
                let channel = self.connect(cx, source, Dialect::Redis)?;
                self.active[at].attempt.snapshot = Some(channel);
                cx.step(Step::Receive(ticket, channel));
                cx.step(Step::Send(channel, Message::OpenSnapshot(id)));
                self.enter(cx, at, Stage::Opening);
            }
            (Dialect::Redis, Stage::Opening, Message::Status(status))
                if status.starts_with(SNAPSHOT_FOLLOWS) =>
            {
                self.enter(cx, at, Stage::Snapshot);
            }
            (_, Stage::Snapshot, Message::SnapshotEnd) => {
                if let (Some(main), Some(snapshot)) =
                    (job.attempt.main, job.attempt.snapshot.take())
                {
                    job.progress.offset = 0;
                    cx.step(Step::Close(snapshot));
                    cx.step(Step::Receive(ticket, main));
                }
                cx.step(Step::Secure(ticket));
                self.enter(cx, at, Stage::Securing);
            }
            (Dialect::Valkey, Stage::Snapshot, Message::Status(_)) => {
                job.attempt.accepts_refusal = true
            }
            (Dialect::Valkey, Stage::Streaming, Message::Paused) => {
                self.active[at].attempt.source_epoch = self.source_epoch(cx, at);
                self.send_on_main(cx, at, Message::RequestTakeover);
                self.enter(cx, at, Stage::Paused);
            }
            (Dialect::Redis, Stage::Streaming, Message::GrantedAfter(ms)) => {
                job.attempt.granted_after_ms = Some(ms);
            }
            (Dialect::Valkey, Stage::Paused, Message::Granted)
            | (Dialect::Redis, Stage::Streaming, Message::StreamEnd) => {
                self.active[at].attempt.paused_ms = self.earliest_pause_ms(cx, at);
                cx.step(Step::Seal(ticket));
                self.enter(cx, at, Stage::Granted);
            }
            (_, _, message) => return Err(unexpected(&message)),
        }
        Ok(())
    }

    /// Asks this node's replicas for their offsets.
    pub fn ping_replicas(&self, cx: &mut Context<'_>) {
        let myself = cx.myself;
        cx.ping(|node| node.primary == Some(myself));
    }

    /// Tells the source that this node has the snapshot.
    fn request_pause(&mut self, cx: &mut Context<'_>, at: usize) {
        self.active[at].attempt.is_secured = true;
        // This node takes no slots during its own handoff, and a Redis or Valkey source would not start again.
        if self.is_handing_off() && !self.active[at].attempt.accepts_refusal {
            return;
        }
        let source_epoch = self.source_epoch(cx, at);
        let job = &mut self.active[at];
        job.attempt.source_epoch = source_epoch;
        match job.dialect {
            Dialect::Redis => self.acknowledge(cx, at),
            Dialect::Valkey => self.send_on_main(cx, at, Message::RequestPause),
        }
        self.enter(cx, at, Stage::Streaming);
    }

    fn acknowledge(&mut self, cx: &mut Context<'_>, at: usize) {
        let lag_max = self.source_lag_max(at);
        let job = &mut self.active[at];
        let offset = job.attempt.applied.max(job.progress.offset);
        job.attempt.applied = offset;
        job.attempt.acks.add(offset, cx.now_ms, lag_max);
        self.send_on_main(cx, at, Message::Applied(offset));
    }

    /// The lag at which a Redis-dialect source pauses writes.
    fn source_lag_max(&self, at: usize) -> u64 {
        let settings = self.active[at].attempt.source_settings;
        settings.map_or(self.limits.unapplied_max, |it| it.unapplied_max)
    }

    /// On the grant: the earliest time at which the source's pause timeout can have started. The grant may have been delayed for
    /// any time, in the network or on this node, so the result derives from the send time of a message that caused it.
    fn earliest_pause_ms(&mut self, cx: &Context<'_>, at: usize) -> i64 {
        let lag_max = self.source_lag_max(at);
        let job = &mut self.active[at];
        let requested_ms = job.changed_ms; // the stage began with REQUEST-FAILOVER, or with the first ACK
        match (job.dialect, job.attempt.granted_after_ms) {
            (Dialect::Valkey, _) => requested_ms,
            (Dialect::Redis, Some(ms)) => requested_ms.saturating_add(ms.max(0)).min(cx.now_ms),
            (Dialect::Redis, None) => {
                let sent_ms = job.attempt.acks.earliest_ms(job.progress.offset, lag_max);
                sent_ms.unwrap_or(requested_ms)
            }
        }
    }

    /// Whether half of the source's pause may have passed. The other half is for the claim to reach the source.
    fn is_too_late(&self, cx: &Context<'_>, job: &Job) -> bool {
        let attempt = &job.attempt;
        let source_timeout_ms = match job.dialect {
            Dialect::Redis => attempt.source_settings.map(|it| it.pause_timeout_ms),
            Dialect::Valkey => (!attempt.accepts_refusal).then_some(VALKEY_PAUSE_MS),
        };
        self.is_stale(cx, attempt.paused_ms)
            || source_timeout_ms.is_some_and(|ms| cx.now_ms - attempt.paused_ms > ms / 2)
    }

    fn source_epoch(&self, cx: &Context<'_>, at: usize) -> u64 {
        let key = cx.nodes.find(&self.active[at].source);
        key.map_or(0, |key| cx.nodes[key].config_epoch)
    }

    /// Whether so much time has passed that the source may have resumed writes.
    pub(super) fn is_stale(&self, cx: &Context<'_>, since_ms: i64) -> bool {
        cx.now_ms - since_ms > (self.limits.pause_timeout_ms / 2).max(SECOND_MS / 2)
    }

    fn take_over_slots(&mut self, cx: &mut Context<'_>, at: usize) -> Handled {
        self.active[at].attempt.is_sealed = true;
        if self.prevents_takeover {
            return Ok(());
        }
        if cx.is_lossless() {
            return self.complete_handoff(cx, at);
        }
        cx.check_can_hand_off()?;
        // A new epoch would beat the claim of a node to which this one has granted other slots.
        if self.has_granted() {
            let job = &self.active[at];
            let wait_ms = HANDOFF_WAIT_MS / if job.target < job.source { 2 } else { 1 };
            return match cx.now_ms - job.changed_ms < wait_ms {
                true => Ok(()), // the next tick tries again
                false => Err(TARGET_HANDS_OFF.to_owned()),
            };
        }
        let job = &self.active[at];
        if self.is_too_late(cx, job) {
            return Err("The source may have resumed writes before the takeover".to_owned());
        }
        // A Slotwise source that gives up waiting takes a new epoch. For other servers, a new epoch says nothing about this job.
        if job.attempt.accepts_refusal && job.attempt.source_epoch != self.source_epoch(cx, at) {
            return Err(SOURCE_EPOCH_CHANGED.to_owned());
        }
        let (source, takeover) = (job.source, Takeover::of(job, cx.now_ms));
        cx.request(Request::ClaimSlots(Box::new(takeover.slots.clone())));
        self.takeovers.push(takeover);
        self.end_job(cx, at, Outcome::Completed, "");
        cx.ping(|node| node.id == source);
        Ok(())
    }

    pub(super) fn tick_import(&mut self, cx: &mut Context<'_>, at: usize) {
        let job = &self.active[at];
        let waited_ms = cx.now_ms - job.changed_ms;
        match job.stage {
            Stage::Retrying if waited_ms >= SECOND_MS => self.retry_import(cx, at),
            Stage::Securing if job.attempt.is_secured => self.request_pause(cx, at),
            Stage::Securing => {
                // A Redis-dialect source is silent until it gets an ACK, so the wait must not count as a timeout.
                if job.dialect == Dialect::Redis {
                    self.active[at].heard_ms = cx.now_ms;
                }
                self.ping_replicas(cx);
            }
            // After a stall of this process, a STREAM-EOF in the socket may be older than the source's pause timeout.
            Stage::Streaming if self.is_stale(cx, self.ticked_ms.max(job.changed_ms)) => {
                self.fail_job(cx, at, "This node was stalled during the handoff");
            }
            Stage::Streaming if job.dialect == Dialect::Redis => self.acknowledge(cx, at),
            Stage::Granted if job.attempt.is_sealed => {
                let handled = self.take_over_slots(cx, at);
                self.conclude(cx, at, handled);
            }
            _ => {}
        }
    }

    fn retry_import(&mut self, cx: &mut Context<'_>, at: usize) {
        let slots = &self.active[at].slots;
        let checked = self.check_can_migrate(cx, Dialect::Redis, 0);
        match checked.and_then(|()| cx.source_of(slots)) {
            Ok(source) => {
                let job = &mut self.active[at];
                (job.source, job.retries) = (source, job.retries + 1);
                self.prepare_import(cx, at);
            }
            Err(error) => {
                let error = String::from_utf8_lossy(error.as_bytes());
                let reason = format!("Cancelled due to {}", error.trim_start_matches("ERR "));
                self.end_job(cx, at, Outcome::Cancelled, &reason);
            }
        }
    }
}

impl Context<'_> {
    fn source_of(&self, slots: &SlotSet) -> Result<NodeId, ErrorReply> {
        match self.owner_for(Dialect::Redis, slots)? {
            owner if owner == self.myself => Err(ErrorReply::ALREADY_OWNER_OF_SLOTS),
            owner => Ok(self.nodes[owner].id),
        }
    }
}
