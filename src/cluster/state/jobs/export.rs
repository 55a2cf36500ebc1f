//! The source of a migration: it copies the slots, throttles their writers, pauses them, and grants them to the target.

use super::common::{Handled, SECOND_MS, UPDATE_WAIT_MS, unexpected};
use crate::migration::wire::{ESTABLISHED, SNAPSHOT_FOLLOWS, SYNC_ACCEPTED};
use crate::migration::{
    BACKLOG_HIGH, ChannelId, Dialect, Direction, Event, ForeignTarget, JobId, Message, Outcome,
    Stage, Step,
};
use crate::state::context::Request;
use crate::state::{Context, Jobs, Node};
use crate::{NodeId, SlotSet};
use slotwise_foundation::resp::ErrorReply;

/// Throttled writers continue when the backlog has fallen to this size.
const BACKLOG_LOW: u64 = BACKLOG_HIGH / 2;
/// A backlog of this size fails the job. It takes writes that the throttle cannot see coming, such as a script's undeclared keys,
/// and exceeds the largest single request.
const BACKLOG_MAX: u64 = 1 << 30;
/// How long the target may try to catch up before writers are throttled for it.
const CATCH_UP_MS: i64 = SECOND_MS;
/// How long a job waits after a conflict with another one, plus a random time of up to twice as much.
const RETRY_MS: i64 = 200;

impl Jobs {
    /// CLUSTER MIGRATESLOTS, with the slots and the node name of each job. Starts all jobs or none.
    pub fn migrate_slots(
        &mut self,
        cx: &mut Context<'_>,
        orders: Vec<(SlotSet, &[u8])>,
    ) -> Result<(), ErrorReply> {
        self.check_can_migrate(cx, Dialect::Valkey, orders.len())?;
        let (mut all, mut jobs) = (SlotSet::default(), Vec::new());
        for (slots, name) in orders {
            if cx.owner_for(Dialect::Valkey, &slots)? != cx.myself {
                return Err(ErrorReply::SLOTS_NOT_SERVED_HERE);
            }
            if let Some(slot) = slots.iter().find(|slot| self.includes(*slot)) {
                return Err(ErrorReply::already_migrating(slot));
            }
            if slots.iter().any(|slot| !all.insert(slot)) {
                return Err(ErrorReply::MIGRATIONS_OVERLAP);
            }
            let target = NodeId::parse(name).and_then(|id| cx.nodes.find(&id));
            let target = target.ok_or_else(|| ErrorReply::bad_node_name(name))?;
            if target == cx.myself {
                return Err(ErrorReply::TARGET_IS_MYSELF);
            }
            jobs.push((slots, cx.nodes[target].id));
        }
        for (slots, target) in jobs {
            let id = JobId::random(cx.random);
            self.begin_export(cx, id, target, slots, None);
        }
        Ok(())
    }

    /// Starts a job in the Valkey dialect.
    pub(in crate::state) fn begin_export(
        &mut self,
        cx: &mut Context<'_>,
        id: JobId,
        target: NodeId,
        slots: SlotSet,
        budget_bytes: Option<u64>,
    ) {
        let at = self.add_job(cx, id, (Dialect::Valkey, Direction::Export), target, slots);
        self.active[at].attempt.budget_bytes = budget_bytes;
        self.propose_export(cx, at);
    }

    fn propose_export(&mut self, cx: &mut Context<'_>, at: usize) {
        let job = &self.active[at];
        let (id, target, slots) = (job.id, job.target, job.slots.clone());
        self.begin_attempt(cx, at);
        self.active[at].attempt.main = self.connect(cx, target, Dialect::Valkey).ok();
        self.send_on_main(cx, at, Message::Establish(cx.my_id(), id, slots));
        self.enter(cx, at, Stage::Proposing);
    }

    /// A Redis-dialect target asks for slots.
    pub(super) fn accept_export(
        &mut self,
        cx: &mut Context<'_>,
        channel: ChannelId,
        id: JobId,
        slots: SlotSet,
    ) -> Result<(), ErrorReply> {
        self.check_can_migrate(cx, Dialect::Redis, 1)?;
        if cx.owner_for(Dialect::Redis, &slots)? != cx.myself {
            return Err(ErrorReply::NOT_OWNER_OF_SLOTS);
        }
        let target = self.callers.get(&channel).and_then(|caller| caller.node);
        let target = target.ok_or(ErrorReply::NOT_A_MIGRATION_LINK)?;
        let key = cx.nodes.find(&target).filter(|key| *key != cx.myself);
        if !key.is_some_and(|key| cx.nodes[key].is_primary()) {
            return Err(ErrorReply::destination_is_no_primary(target.as_bytes()));
        }
        let mut jobs = self.active.iter();
        if jobs.any(|job| job.id == id) || slots.iter().any(|slot| self.includes(slot)) {
            return Err(ErrorReply::SOURCE_IS_BUSY);
        }
        let at = self.add_job(cx, id, (Dialect::Redis, Direction::Export), target, slots);
        self.begin_attempt(cx, at);
        self.active[at].attempt.main = Some(channel);
        self.send_on_main(cx, at, Message::Status(SYNC_ACCEPTED.to_owned()));
        self.enter(cx, at, Stage::Opening);
        Ok(())
    }

    /// That target opens its second channel.
    pub(super) fn accept_snapshot_channel(
        &mut self,
        cx: &mut Context<'_>,
        channel: ChannelId,
        id: JobId,
    ) -> Result<(), ErrorReply> {
        let at = self.active.iter().position(|job| {
            (job.id, job.direction, job.stage) == (id, Direction::Export, Stage::Opening)
        });
        let at = at.ok_or(ErrorReply::NO_MIGRATION_TASK)?;
        self.active[at].attempt.snapshot = Some(channel);
        cx.step(Step::Send(
            channel,
            Message::Status(SNAPSHOT_FOLLOWS.to_owned()),
        ));
        self.begin_snapshot(cx, at, channel, false);
        Ok(())
    }

    fn begin_snapshot(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        channel: ChannelId,
        to_valkey: bool,
    ) {
        let job = &self.active[at];
        let target = cx.nodes.find(&job.target).map(|key| &cx.nodes[key]);
        let foreign = target.filter(|_| to_valkey || cx.is_redis(job.target));
        let foreign = foreign.map(|node| ForeignTarget {
            is_valkey: to_valkey,
            ip: node.address.ip,
            port: node.address.client_port(self.limits.tls),
            secret: node.secret,
        });
        cx.step(Step::Export {
            ticket: self.ticket_of(at),
            slots: job.slots.clone(),
            channel,
            foreign,
            with_functions: job.dialect == Dialect::Redis,
            budget_bytes: job.attempt.budget_bytes,
            definitions_to: job.is_automatic().then_some(job.target),
        });
        self.announce(cx, at);
        self.enter(cx, at, Stage::Snapshot);
    }

    pub(super) fn on_export_message(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        message: Message,
    ) -> Handled {
        let job = &mut self.active[at];
        match (job.dialect, job.stage, message) {
            (Dialect::Valkey, Stage::Proposing, Message::Status(status)) => {
                let channel = job.attempt.main.expect("the reply came on it");
                let to_valkey = status != ESTABLISHED;
                let greeting = if to_valkey {
                    Message::Alive
                } else {
                    Message::Status(status)
                };
                self.send_on_main(cx, at, greeting);
                self.begin_snapshot(cx, at, channel, to_valkey);
            }
            (Dialect::Valkey, Stage::Streaming, Message::RequestPause) => {
                job.attempt.ready_ms.get_or_insert(cx.now_ms);
                self.pace_export(cx, at)?;
            }
            (Dialect::Redis, Stage::Streaming, Message::Applied(offset)) => {
                job.attempt.applied = offset;
                job.attempt.ready_ms.get_or_insert(cx.now_ms);
                self.pace_export(cx, at)?;
            }
            (Dialect::Redis, Stage::Pausing | Stage::Granted, Message::Applied(_)) => {}
            (Dialect::Valkey, Stage::Paused, Message::RequestTakeover) => {
                self.grant(cx, at, Message::Granted)?;
            }
            (_, _, message) => return Err(unexpected(&message)),
        }
        Ok(())
    }

    pub(super) fn on_export_event(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        event: &Event,
    ) -> Handled {
        let job = &self.active[at];
        match (job.stage, event) {
            (Stage::Snapshot, Event::Copied) => {
                if let (Some(main), Some(snapshot)) = (job.attempt.main, job.attempt.snapshot) {
                    cx.step(Step::Redirect(self.ticket_of(at), main));
                    cx.step(Step::Send(snapshot, Message::SnapshotEnd));
                } else {
                    self.send_on_main(cx, at, Message::SnapshotEnd);
                }
                self.enter(cx, at, Stage::Streaming);
            }
            // A promoted replica must know of the job, in order to delete the keys.
            (Stage::Pausing, Event::Sealed) if cx.is_lossless() => {
                cx.step(Step::Commit(self.ticket_of(at)))
            }
            (Stage::Pausing, Event::Sealed | Event::Committed) if job.dialect == Dialect::Redis => {
                self.grant(cx, at, Message::StreamEnd)?;
            }
            (Stage::Pausing, Event::Sealed | Event::Committed) => {
                self.send_on_main(cx, at, Message::Paused);
                self.enter(cx, at, Stage::Paused);
            }
            _ => {}
        }
        Ok(())
    }

    /// Throttles or releases the writers, and begins the handoff once the target is close enough.
    pub(super) fn pace_export(&mut self, cx: &mut Context<'_>, at: usize) -> Handled {
        let may_pause = !self.prevents_pause && !self.awaits_foreign_grant();
        let (now_ms, limits) = (cx.now_ms, self.limits);
        let job = &mut self.active[at];
        if !matches!(job.stage, Stage::Snapshot | Stage::Streaming) {
            return Ok(());
        }
        let (progress, attempt) = (job.progress, &mut job.attempt);
        if progress.backlog > BACKLOG_MAX {
            return Err("Writes to the slots have overflowed the migration buffer".to_owned());
        }
        let is_close = match job.dialect {
            Dialect::Redis => {
                progress.offset.saturating_sub(attempt.applied) <= limits.unapplied_max
            }
            Dialect::Valkey => progress.backlog <= limits.unsent_max,
        };
        let ready_ms = attempt.ready_ms.filter(|_| may_pause);
        if ready_ms.is_some() && is_close {
            attempt.paused_ms = now_ms;
            attempt.held_ms.get_or_insert(now_ms);
            cx.todo.map = true;
            cx.step(Step::Seal(self.ticket_of(at)));
            self.enter(cx, at, Stage::Pausing);
            return Ok(());
        }
        let was_held = attempt.held_ms.is_some();
        let is_held = progress.needs_quiet
            || progress.backlog > if was_held { BACKLOG_LOW } else { BACKLOG_HIGH }
            || ready_ms.is_some_and(|ready_ms| now_ms - ready_ms >= CATCH_UP_MS);
        if is_held != was_held {
            attempt.held_ms = is_held.then_some(now_ms);
            cx.todo.map = true;
        }
        Ok(())
    }

    fn grant(&mut self, cx: &mut Context<'_>, at: usize, message: Message) -> Handled {
        cx.check_can_hand_off()?;
        let job = &self.active[at];
        if let Some(ready_ms) = job.attempt.ready_ms
            && job.dialect == Dialect::Redis
            && !cx.is_redis(job.target)
        {
            self.send_on_main(cx, at, Message::GrantedAfter(cx.now_ms - ready_ms));
        }
        self.send_on_main(cx, at, message);
        self.enter(cx, at, Stage::Granted);
        if cx.is_lossless() {
            self.open_handoff(cx, at);
        }
        Ok(())
    }

    pub(super) fn tick_export(&mut self, cx: &mut Context<'_>, at: usize, reminds: bool) {
        let (now_ms, limits) = (cx.now_ms, self.limits);
        let job = &self.active[at];
        let is_over = |since_ms: Option<i64>, ms| since_ms.is_some_and(|since| now_ms - since > ms);
        if job.stage == Stage::Retrying {
            if now_ms - job.changed_ms > RETRY_MS + cx.random.below(2 * RETRY_MS as u64) as i64 {
                self.active[at].retries += 1;
                self.propose_export(cx, at);
            }
        } else if job.stage == Stage::Granted && !job.attempt.is_recorded {
            self.await_takeover(cx, at, reminds);
        } else if is_over(job.attempt.held_ms, limits.pause_timeout_ms) {
            self.fail_job(
                cx,
                at,
                "Write pause timeout: the target is too slow or unreachable",
            );
        } else if !job.is_handing_off() && is_over(job.attempt.ready_ms, limits.drain_timeout_ms) {
            self.fail_job(cx, at, "Sync buffer drain timeout");
        }
    }

    /// The target may have taken the slots without this node hearing of it. Other nodes would answer this node's outdated claim
    /// with an UPDATE. So writes resume only after a majority has answered pings from the end of the pause, and under an epoch
    /// that beats a claim still on its way. Other packets prove nothing, since they may have been sent before the takeover.
    fn await_takeover(&mut self, cx: &mut Context<'_>, at: usize, reminds: bool) {
        let (granted_ms, timeout_ms) = (self.active[at].changed_ms, self.limits.pause_timeout_ms);
        let ending_ms = granted_ms.saturating_add((timeout_ms - UPDATE_WAIT_MS).max(0));
        if reminds || cx.now_ms > ending_ms {
            cx.ping(Node::is_voter);
        }
        if !cx.has_majority(|node| node.answered_ping_ms > ending_ms) {
            return;
        }
        let confirmed_ms = *self.active[at]
            .attempt
            .confirmed_ms
            .get_or_insert(cx.now_ms);
        if cx.now_ms - granted_ms <= timeout_ms || cx.now_ms - confirmed_ms < UPDATE_WAIT_MS {
            return;
        }
        // Skips the epoch that the target would take.
        cx.request(Request::NewEpoch { above: 0, skips: 1 });
        self.end_job(
            cx,
            at,
            Outcome::Failed,
            "Write pause timeout: the target has not taken the slots",
        );
    }
}
