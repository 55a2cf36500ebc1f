//! What the source and the target of a migration share: the job list, the dispatch of events, timeouts, and the cleanup.

use std::collections::{BTreeMap, VecDeque};

use super::replica::Tracked;
use super::takeover::Takeover;
use crate::migration::wire::{REFUSED, ranges_text};
use crate::migration::{
    ChannelId, Dialect, Direction, Event, Job, JobId, Limits, Message, Outcome, Progress, Stage,
    Step, Task, Ticket,
};
use crate::state::context::Request;
use crate::state::{Context, Node, NodeKey};
use crate::{Action, NodeFlags, NodeId, SlotSet};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::resp::ErrorReply;

/// Most jobs that run at a time. Each has up to four threads.
pub const JOBS_MAX: usize = 64;
/// Most accepted channels that belong to no job yet.
const CALLERS_MAX: usize = 64;
/// The interval of keepalives, retries and reminders to replicas.
pub(super) const SECOND_MS: i64 = 1000;
/// How long after its PONG a node's UPDATE may arrive. It is sent on another link.
pub(super) const UPDATE_WAIT_MS: i64 = 300;

/// The two refusals that a concurrent migration can cause.
pub(super) const TARGET_HANDS_OFF: &str =
    "The target is handing off other slots at the same moment";
pub(super) const SOURCE_EPOCH_CHANGED: &str = "The source has taken a new epoch during the handoff";
/// How often a Valkey-dialect source starts again after one of them.
const CONFLICT_RETRIES_MAX: u64 = 10;

/// Counters since the start of the server.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// Jobs that have moved their slots.
    pub completed: u64,
    /// Attempts that failed or were cancelled.
    pub failed: u64,
    /// Bytes of data that finished attempts have sent.
    pub sent_bytes: u64,
    /// Bytes of data that they have received.
    pub received_bytes: u64,
}

/// An accepted channel that has not named a job yet.
pub(super) struct Caller {
    since_ms: i64,
    pub node: Option<NodeId>,
}

/// Slots whose keys are being deleted.
pub(super) struct Trim {
    ticket: Ticket,
    /// What the replicas are told afterwards.
    pub notice: Option<Task>,
}

/// A node's migrations.
#[derive(Default)]
pub struct Jobs {
    pub(super) limits: Limits,
    pub(super) active: Vec<Job>,
    /// Finished jobs, the newest first.
    pub(super) history: VecDeque<Job>,
    pub(super) callers: BTreeMap<ChannelId, Caller>,
    pub(super) trims: Vec<Trim>,
    /// On a primary: slots in which any key is only a copy, unless this node owns the slot. Saved in nodes.conf, because an old
    /// snapshot can bring such keys back long after they were deleted.
    pub(crate) copies: SlotSet,
    /// Imports whose source still claims the slots.
    pub(super) takeovers: Vec<Takeover>,
    /// On a primary that has been replaced but still has slots: when it next offers them to its successor.
    pub(in crate::state) rejoin_ms: Option<i64>,
    /// On a replica: its primary's jobs.
    pub(super) tracked: Vec<Tracked>,
    /// On a replica: slots that have recently left the group, and when the last one did.
    pub(super) leftovers: SlotSet,
    pub(super) leftovers_ms: i64,
    /// DEBUG SLOTMIGRATION PREVENT-PAUSE: exports do not begin their handoff.
    pub(super) prevents_pause: bool,
    /// DEBUG SLOTMIGRATION PREVENT-FAILOVER: imports do not take their slots.
    pub(super) prevents_takeover: bool,
    totals: Totals,
    last_number: u64,
    pub(super) ticked_ms: i64,
    reminded_ms: i64,
}

impl Jobs {
    /// Running jobs and then finished ones, the newest first.
    pub fn iter(&self) -> impl Iterator<Item = &Job> {
        self.active.iter().rev().chain(&self.history)
    }

    /// The jobs that have not ended.
    pub fn active(&self) -> &[Job] {
        &self.active
    }

    /// The job whose current attempt this is.
    pub fn of_ticket(&self, ticket: Ticket) -> Option<&Job> {
        self.position(ticket).map(|at| &self.active[at])
    }

    /// The number of trims that are running.
    pub fn trims(&self) -> usize {
        self.trims.len()
    }

    /// The counters, including the bytes of running attempts.
    pub fn totals(&self) -> Totals {
        let mut totals = self.totals;
        let running = self.active.iter().filter(|job| job.is_running());
        running.for_each(|job| totals.add_bytes(job));
        totals
    }

    /// Whether a job that has not ended includes this slot.
    pub fn includes(&self, slot: Slot) -> bool {
        self.active.iter().any(|job| job.slots.contains(slot))
    }

    /// Whether this node has paused slots for a handoff.
    pub(crate) fn is_handing_off(&self) -> bool {
        self.active.iter().any(Job::is_handing_off)
    }

    /// Whether a Redis or Valkey source has been asked for its handoff. It cannot be told to start again, so no handoff of this
    /// node may get in its way.
    pub(super) fn awaits_foreign_grant(&self) -> bool {
        self.active.iter().any(|job| {
            job.direction == Direction::Import
                && !job.attempt.accepts_refusal
                && matches!(job.stage, Stage::Streaming | Stage::Paused | Stage::Granted)
        })
    }

    /// Whether another node may be taking slots that this node has granted to it.
    pub(crate) fn has_granted(&self) -> bool {
        let mut jobs = self.active.iter();
        jobs.any(|job| job.is_handing_off() && job.stage == Stage::Granted)
    }

    /// The same for one slot.
    pub(crate) fn is_granted(&self, slot: Slot) -> bool {
        let mut jobs = self.active.iter().filter(|job| job.slots.contains(slot));
        jobs.any(|job| job.is_handing_off() && job.stage == Stage::Granted)
    }

    /// Whether slots have been granted to or by `peer`, and the outcome is neither known nor overdue.
    pub(in crate::state) fn awaits_handoff_with(&self, peer: NodeId, now_ms: i64) -> bool {
        self.active.iter().any(|job| {
            let is_in_time = now_ms - job.changed_ms <= self.limits.pause_timeout_ms;
            job.stage == Stage::Granted
                && (job.source == peer || job.target == peer)
                && (job.attempt.is_recorded || is_in_time)
        })
    }

    /// The slots whose writers wait.
    pub(crate) fn held(&self) -> SlotSet {
        let holding = self
            .active
            .iter()
            .filter(|job| job.attempt.held_ms.is_some());
        let taken = self.takeovers.iter().filter(|it| it.holds_writes);
        holding
            .flat_map(|job| job.slots.iter())
            .chain(taken.flat_map(|it| it.slots.iter()))
            .collect()
    }

    fn position(&self, ticket: Ticket) -> Option<usize> {
        let mut jobs = self.active.iter();
        jobs.position(|job| job.attempt.ticket == Some(ticket))
    }

    fn position_of_channel(&self, channel: ChannelId) -> Option<usize> {
        let mut jobs = self.active.iter();
        jobs.position(|job| [job.attempt.main, job.attempt.snapshot].contains(&Some(channel)))
    }

    pub(super) fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Drops the oldest finished jobs beyond each dialect's limit.
    fn prune(&mut self) {
        let (mut redis, mut valkey) = (
            self.limits.redis_history_max,
            self.limits.valkey_history_max,
        );
        self.history.retain(|job| {
            let left = match job.dialect {
                Dialect::Redis => &mut redis,
                Dialect::Valkey => &mut valkey,
            };
            left.checked_sub(1).map(|less| *left = less).is_some()
        });
    }
}

impl Totals {
    fn add_bytes(&mut self, job: &Job) {
        match job.direction {
            Direction::Export => self.sent_bytes += job.progress.bytes,
            Direction::Import => self.received_bytes += job.progress.bytes,
        }
    }
}

/// Why slots have no common owner.
pub(super) enum NoOwner {
    Unassigned(Slot),
    Several,
}

/// The result of a handler: an error fails the attempt.
pub(super) type Handled = Result<(), String>;

pub(super) fn task_of(job: &Job, outcome: Option<Outcome>) -> Task {
    Task {
        id: job.id,
        source: job.source,
        target: job.target,
        direction: job.direction,
        outcome,
        slots: job.slots.clone(),
    }
}

impl Jobs {
    /// Applies the migration directives.
    pub fn configure(&mut self, limits: Limits) {
        self.limits = limits;
        self.prune();
    }

    /// DEBUG SLOTMIGRATION: for tests, stops exports before the pause, or else imports before the takeover.
    pub fn prevent_handoff(&mut self, at_pause: bool, is_on: bool) {
        match at_pause {
            true => self.prevents_pause = is_on,
            false => self.prevents_takeover = is_on,
        }
    }

    /// Cancels the jobs that `is_meant` selects, and returns their number. A source that has granted its slots continues.
    pub fn cancel(&mut self, cx: &mut Context<'_>, is_meant: impl Fn(&Job) -> bool) -> usize {
        self.cancel_for(cx, "Cancelled due to user request", is_meant)
    }

    pub(in crate::state) fn cancel_for(
        &mut self,
        cx: &mut Context<'_>,
        reason: &str,
        is_meant: impl Fn(&Job) -> bool,
    ) -> usize {
        let before = self.active.len();
        for at in (0..before).rev() {
            let job = &self.active[at];
            if is_meant(job)
                && !job.attempt.is_recorded
                && !(job.is_handing_off() && job.stage == Stage::Granted)
            {
                self.end_job(cx, at, Outcome::Cancelled, reason);
            }
        }
        before - self.active.len()
    }

    /// Registers a connection that another node has opened for a migration. `None` if there are too many.
    pub fn channel_accepted(&mut self, cx: &Context<'_>) -> Option<ChannelId> {
        if self.callers.len() >= CALLERS_MAX {
            return None;
        }
        let channel = ChannelId(self.number());
        let caller = Caller {
            since_ms: cx.now_ms,
            node: None,
        };
        self.callers.insert(channel, caller);
        Some(channel)
    }

    /// A channel has broken, or could not be opened.
    pub fn channel_closed(&mut self, cx: &mut Context<'_>, channel: ChannelId, reason: &str) {
        self.begin_event(cx);
        self.callers.remove(&channel);
        let Some(at) = self.position_of_channel(channel) else {
            return;
        };
        let job = &self.active[at];
        // A target closes the snapshot channel when it has read it, and the main channel when it has taken the slots.
        let is_expected = job.direction == Direction::Export
            && (job.stage == Stage::Granted && !job.attempt.is_recorded
                || job.attempt.snapshot == Some(channel) && job.stage != Stage::Snapshot);
        if !is_expected {
            self.fail_job(cx, at, reason);
        }
    }

    /// A message has arrived on a channel.
    pub fn channel_message(&mut self, cx: &mut Context<'_>, channel: ChannelId, message: Message) {
        self.begin_event(cx);
        if self.callers.contains_key(&channel) {
            if let Err(error) = self.on_caller_message(cx, channel, message) {
                self.callers.remove(&channel);
                cx.step(Step::Send(channel, Message::refusal(&error)));
                cx.step(Step::Close(channel));
            }
            return;
        }
        let Some(at) = self.position_of_channel(channel) else {
            return;
        };
        self.active[at].heard_ms = cx.now_ms;
        let handled = match (self.active[at].direction, message) {
            (_, Message::Alive | Message::Hint) => Ok(()),
            // The target has ended its attempt, so it will never take the slots.
            (Direction::Export, Message::Error(text)) if text.starts_with(REFUSED) => {
                let reason = format!("The target has given up:{}", &text[REFUSED.len()..]);
                let job = &self.active[at];
                if (text.ends_with(TARGET_HANDS_OFF) || text.ends_with(SOURCE_EPOCH_CHANGED))
                    && job.dialect == Dialect::Valkey
                    && job.retries < CONFLICT_RETRIES_MAX
                    && !(job.is_automatic() || job.attempt.is_recorded)
                {
                    self.end_attempt(cx, at, Outcome::Failed, &reason);
                    return self.enter(cx, at, Stage::Retrying);
                }
                return self.end_job(cx, at, Outcome::Failed, &reason);
            }
            (Direction::Export, message) => self.on_export_message(cx, at, message),
            (Direction::Import, message) => self.on_import_message(cx, at, message),
        };
        self.conclude(cx, at, handled);
    }

    fn on_caller_message(
        &mut self,
        cx: &mut Context<'_>,
        channel: ChannelId,
        message: Message,
    ) -> Result<(), ErrorReply> {
        match message {
            Message::Introduce(node) => {
                cx.nodes
                    .find(&node)
                    .ok_or_else(|| ErrorReply::node_not_in_cluster(node.as_bytes()))?;
                self.callers
                    .entry(channel)
                    .and_modify(|caller| caller.node = Some(node));
                cx.step(Step::Send(channel, Message::Status("OK".to_owned())));
                return Ok(());
            }
            Message::Hint => return Ok(()),
            Message::Sync(id, slots) => self.accept_export(cx, channel, id, slots)?,
            Message::OpenSnapshot(id) => self.accept_snapshot_channel(cx, channel, id)?,
            Message::Establish(source, id, slots) => {
                self.accept_import(cx, channel, source, id, slots)?
            }
            _ => return Err(ErrorReply::NOT_A_MIGRATION_LINK),
        }
        self.callers.remove(&channel);
        Ok(())
    }

    /// The driver reports on a transfer or a trim.
    pub fn transfer_event(&mut self, cx: &mut Context<'_>, ticket: Ticket, event: Event) {
        self.begin_event(cx);
        if let Some(at) = self.trims.iter().position(|trim| trim.ticket == ticket) {
            if let Some(task) = self.trims.remove(at).notice {
                cx.notify_replicas(task);
            }
            return;
        }
        let Some(at) = self.position(ticket) else {
            return;
        };
        let handled = match (self.active[at].direction, event) {
            (_, Event::Failed(reason)) => Err(reason),
            (Direction::Export, event) => self.on_export_event(cx, at, &event),
            (Direction::Import, event) => self.on_import_event(cx, at, &event),
        };
        self.conclude(cx, at, handled);
    }

    /// The driver reports the counters of a transfer.
    pub fn transfer_progress(&mut self, cx: &mut Context<'_>, ticket: Ticket, progress: Progress) {
        self.begin_event(cx);
        let Some(at) = self.position(ticket) else {
            return;
        };
        let job = &mut self.active[at];
        if std::mem::replace(&mut job.progress, progress).bytes != progress.bytes {
            job.heard_ms = cx.now_ms;
        }
        if job.direction == Direction::Export {
            let handled = self.pace_export(cx, at);
            self.conclude(cx, at, handled);
        }
    }

    /// A packet earlier in this turn may have changed the owners, which must be known before a job advances.
    fn begin_event(&mut self, cx: &mut Context<'_>) {
        if cx.todo.map {
            self.check_owners(cx);
        }
    }

    pub(super) fn conclude(&mut self, cx: &mut Context<'_>, at: usize, handled: Handled) {
        if let Err(reason) = handled {
            self.fail_job(cx, at, &reason);
        }
    }

    /// Called ten times a second: timeouts, keepalives and retries.
    pub(in crate::state) fn tick(&mut self, cx: &mut Context<'_>) {
        self.begin_event(cx);
        let (now_ms, timeout_ms) = (cx.now_ms, self.limits.silence_timeout_ms);
        let callers = self.callers.iter();
        let late = callers.filter(|(_, caller)| now_ms - caller.since_ms > timeout_ms);
        for channel in late.map(|(channel, _)| *channel).collect::<Vec<_>>() {
            self.callers.remove(&channel);
            cx.step(Step::Close(channel));
        }
        self.tick_takeovers(cx); // before the jobs, whose new claims the node table does not show yet
        let reminds = now_ms - self.reminded_ms >= SECOND_MS;
        if reminds {
            self.reminded_ms = now_ms;
        }
        for at in (0..self.active.len()).rev() {
            let job = &self.active[at];
            let is_granted = job.stage == Stage::Granted;
            if job.is_running() && !is_granted && now_ms - job.heard_ms > timeout_ms {
                self.fail_job(cx, at, "Timed out after too long with no interaction");
                continue;
            }
            if reminds && !is_granted {
                self.remind(cx, at);
            }
            match self.active[at].direction {
                Direction::Export => self.tick_export(cx, at, reminds),
                Direction::Import => self.tick_import(cx, at),
            }
        }
        self.rejoin_group(cx);
        self.expire_tracked(cx);
        self.ticked_ms = now_ms;
    }

    /// Sends a keepalive if the peer accepts one, and describes the job again for replicas that have connected since it began.
    fn remind(&mut self, cx: &mut Context<'_>, at: usize) {
        let job = &self.active[at];
        let is_established = !matches!(job.stage, Stage::Preparing | Stage::Proposing);
        let task = job.attempt.is_announced.then(|| task_of(job, None));
        let delays_slotwise_source = job.stage == Stage::Securing && job.attempt.accepts_refusal;
        if job.dialect == Dialect::Valkey && is_established || delays_slotwise_source {
            self.send_on_main(cx, at, Message::Alive);
        }
        // The replication offset must stand still during a manual failover.
        if let Some(task) = task.filter(|_| !cx.is_failing_over) {
            cx.step(Step::Notify(Message::Task(Box::new(task))));
        }
    }

    /// Called when the owners or this node's role may have changed: ends the jobs that this decides.
    pub(in crate::state) fn check_owners(&mut self, cx: &mut Context<'_>) {
        for at in (0..self.active.len()).rev() {
            if self.follow_record(cx, at) {
                continue;
            }
            let job = &self.active[at];
            let owner = cx.sole_owner(&job.slots).ok();
            let owner = owner.map(|key| cx.nodes[key].id);
            let knows = |id| cx.nodes.find(id).is_some();
            let is_granted = job.is_handing_off() && job.stage == Stage::Granted;
            if is_granted && owner == Some(job.target) {
                self.end_job(cx, at, Outcome::Completed, "");
            } else if cx.me().is_replica() {
                self.end_job(cx, at, Outcome::Failed, "This node has become a replica");
            } else if !(is_granted || knows(&job.source) && knows(&job.target)) {
                self.end_job(
                    cx,
                    at,
                    Outcome::Failed,
                    "The other node was removed from the cluster",
                );
            } else if job.is_running() && owner != Some(job.source) {
                self.fail_job(cx, at, "Slots are no longer owned by source node");
            }
        }
        self.follow_role(cx);
        let is_settled = |slot: &Slot| cx.me().slots.contains(*slot) && !self.includes(*slot);
        self.copies = self
            .copies
            .iter()
            .filter(|slot| !is_settled(slot))
            .collect();
    }

    /// Fails the current attempt. A Redis-dialect import starts again; a source that has granted its slots must wait for the
    /// outcome.
    pub(super) fn fail_job(&mut self, cx: &mut Context<'_>, at: usize, reason: &str) {
        if self.defers_failure(cx, at, reason) {
            return;
        }
        let job = &self.active[at];
        let still_owns = || cx.sole_owner(&job.slots).is_ok_and(|key| key == cx.myself);
        match (job.direction, job.dialect) {
            (Direction::Export, _) if job.stage == Stage::Granted && still_owns() => {}
            (Direction::Import, Dialect::Redis) => {
                self.end_attempt(cx, at, Outcome::Failed, reason);
                self.enter(cx, at, Stage::Retrying);
            }
            _ => self.end_job(cx, at, Outcome::Failed, reason),
        }
    }

    pub(super) fn end_job(
        &mut self,
        cx: &mut Context<'_>,
        at: usize,
        outcome: Outcome,
        reason: &str,
    ) {
        if self.defers_failure(cx, at, reason) {
            return;
        }
        match self.active[at].is_running() {
            true => self.end_attempt(cx, at, outcome, reason),
            false => self.active[at].error = reason.to_owned(),
        }
        self.enter(cx, at, Stage::Ended(outcome));
        let job = self.active.remove(at);
        let is_reported = job.is_automatic() && outcome != Outcome::Completed;
        cx.request(Request::JobEnded(
            job.id,
            is_reported.then(|| reason.to_owned()),
        ));
        cx.todo.map = true;
        self.history.push_front(job);
        self.prune();
    }

    /// Releases everything that the current attempt holds, and deletes the keys of the slots that this node does not own.
    fn end_attempt(&mut self, cx: &mut Context<'_>, at: usize, outcome: Outcome, reason: &str) {
        let job = &mut self.active[at];
        let attempt = std::mem::take(&mut job.attempt);
        if outcome == Outcome::Completed && job.direction == Direction::Export {
            job.pause_ms = cx.now_ms - attempt.paused_ms;
        }
        (job.error, job.progress.backlog) = (reason.to_owned(), 0);
        self.totals.add_bytes(job);
        let task = task_of(job, Some(outcome));
        if outcome == Outcome::Completed {
            self.totals.completed += 1;
            self.log_job(cx, at, log::Level::Info, "completed");
        } else {
            self.totals.failed += 1;
            self.log_job(cx, at, log::Level::Warn, &format!("failed: {reason}"));
        }
        if let Some(ticket) = attempt.ticket {
            cx.step(Step::Stop(ticket));
        }
        // A source that has granted the slots would otherwise hold their writers until its timeout.
        if let Some(main) = attempt.main.filter(|_| attempt.accepts_refusal)
            && outcome != Outcome::Completed
        {
            cx.step(Step::Send(
                main,
                Message::Error(format!("{REFUSED} {reason}")),
            ));
        }
        for channel in [attempt.main, attempt.snapshot].into_iter().flatten() {
            cx.step(Step::Close(channel));
        }
        cx.todo.map = true;
        // The slots of a completed import are this node's, even if the node table does not show that yet.
        let slots = match (task.direction, outcome) {
            (Direction::Import, Outcome::Completed) => SlotSet::default(),
            (Direction::Import, _) => task.slots.clone(),
            (Direction::Export, _) => {
                // After CLUSTER DELSLOTS no node has taken the slot, so its keys exist only here.
                let mut slots = task.slots.clone();
                for slot in task.slots.iter().filter(|slot| cx.owner(*slot).is_none()) {
                    slots.remove(slot);
                    self.copies.remove(slot);
                }
                if slots != task.slots {
                    cx.save_durably();
                }
                slots
            }
        };
        self.trim_unowned(cx, &slots, attempt.is_announced.then_some(task));
    }

    /// Deletes the keys of those slots that this node does not own, and then tells the replicas.
    pub(super) fn trim_unowned(
        &mut self,
        cx: &mut Context<'_>,
        slots: &SlotSet,
        notice: Option<Task>,
    ) {
        let unowned: SlotSet = slots
            .iter()
            .filter(|slot| !cx.me().slots.contains(*slot))
            .collect();
        if unowned.is_empty() {
            return notice.into_iter().for_each(|task| cx.notify_replicas(task));
        }
        let ticket = Ticket(self.number());
        self.trims.push(Trim { ticket, notice });
        cx.step(Step::Trim(ticket, unowned));
    }

    /// At startup: deletes the copies that an interrupted migration has left, and returns the other slots with keys.
    pub(in crate::state) fn trim_copies(
        &mut self,
        cx: &mut Context<'_>,
        with_keys: &SlotSet,
    ) -> SlotSet {
        let hidden = self.hidden_slots(cx.me());
        let is_left = |slot: &Slot| hidden.contains(*slot) && !self.includes(*slot);
        let left: SlotSet = with_keys.iter().filter(is_left).collect();
        if !left.is_empty() {
            let slots = ranges_text(&left, " ");
            let text = format!("Deleting the keys that a slot migration has left in slots {slots}");
            cx.note(log::Level::Info, text);
            self.trim_unowned(cx, &left, None);
        }
        with_keys
            .iter()
            .filter(|slot| !hidden.contains(*slot))
            .collect()
    }

    /// The slots whose keys clients must not see, and that neither expire nor are evicted.
    pub(in crate::state) fn hidden_slots(&self, primary: &Node) -> SlotSet {
        let copies = self.migrated_slots();
        copies
            .iter()
            .filter(|slot| !primary.slots.contains(*slot))
            .collect()
    }

    // Helpers of both sides.

    /// Checks what any new job requires of this node, with the errors of the dialect.
    pub(in crate::state) fn check_can_migrate(
        &self,
        cx: &Context<'_>,
        dialect: Dialect,
        jobs: usize,
    ) -> Result<(), ErrorReply> {
        let is_open = !cx.importing.is_empty() || !cx.migrating.is_empty();
        Err(match dialect {
            Dialect::Redis if cx.me().is_replica() => ErrorReply::MIGRATION_ON_REPLICA,
            Dialect::Valkey if cx.me().is_replica() => ErrorReply::MIGRATESLOTS_ON_REPLICA,
            Dialect::Redis if is_open => ErrorReply::SLOTS_NOT_STABLE,
            Dialect::Valkey if !cx.importing.is_empty() => ErrorReply::MANUALLY_IMPORTED,
            Dialect::Valkey if is_open => ErrorReply::MANUALLY_MIGRATED,
            _ if cx.has_split_slots() => ErrorReply::SLOT_IS_SPLIT,
            _ if cx.observed.is_loading => ErrorReply::LOADING,
            _ if cx.awaits_confirmation || cx.may_be_stale => ErrorReply::LOSSLESS_OUTDATED,
            _ if self.active.len() + jobs > JOBS_MAX => ErrorReply::TOO_MANY_MIGRATIONS,
            _ => return Ok(()),
        })
    }

    /// Adds a job with another node, and returns its index.
    pub(super) fn add_job(
        &mut self,
        cx: &mut Context<'_>,
        id: JobId,
        (dialect, direction): (Dialect, Direction),
        peer: NodeId,
        slots: SlotSet,
    ) -> usize {
        let (source, target) = match direction {
            Direction::Export => (cx.my_id(), peer),
            Direction::Import => (peer, cx.my_id()),
        };
        // A Redis-dialect target retries under the same name.
        let history = &mut self.history;
        let earlier = history.iter().position(|job| job.id == id);
        let earlier = earlier.and_then(|at| history.remove(at));
        self.active.push(Job {
            id,
            dialect,
            direction,
            slots,
            source,
            target,
            stage: Stage::Preparing,
            error: String::new(),
            retries: earlier.as_ref().map_or(0, |job| job.retries + 1),
            progress: Progress::default(),
            created_ms: earlier.map_or(cx.now_ms, |job| job.created_ms),
            started_ms: cx.now_ms,
            changed_ms: cx.now_ms,
            heard_ms: cx.now_ms,
            pause_ms: 0,
            attempt: Default::default(),
        });
        let at = self.active.len() - 1;
        cx.request(Request::JobStarted {
            is_automatic: self.active[at].is_automatic(),
        });
        at
    }

    /// Begins an attempt, and marks the keys of its slots as copies.
    pub(super) fn begin_attempt(&mut self, cx: &mut Context<'_>, at: usize) -> Ticket {
        let ticket = Ticket(self.number());
        let job = &mut self.active[at];
        job.attempt.ticket = Some(ticket);
        (job.started_ms, job.heard_ms) = (cx.now_ms, cx.now_ms);
        job.progress = Progress::default();
        for slot in job.slots.iter() {
            self.copies.insert(slot);
        }
        cx.todo.map = true;
        self.log_job(cx, at, log::Level::Info, "started");
        ticket
    }

    /// Tells the replicas that an attempt has begun.
    pub(super) fn announce(&mut self, cx: &mut Context<'_>, at: usize) {
        self.active[at].attempt.is_announced = true;
        cx.notify_replicas(task_of(&self.active[at], None));
    }

    pub(super) fn connect(
        &mut self,
        cx: &mut Context<'_>,
        peer: NodeId,
        dialect: Dialect,
    ) -> Result<ChannelId, String> {
        let key = cx.nodes.find(&peer).ok_or("The other node is not known")?;
        let (channel, node) = (ChannelId(self.number()), &cx.nodes[key]);
        cx.step(Step::Connect {
            channel,
            ip: node.address.ip,
            port: node.address.client_port(self.limits.tls),
            secret: node.secret.filter(|_| dialect == Dialect::Redis),
        });
        Ok(channel)
    }

    pub(super) fn send_on_main(&mut self, cx: &mut Context<'_>, at: usize, message: Message) {
        if let Some(channel) = self.active[at].attempt.main {
            cx.step(Step::Send(channel, message));
        }
    }

    pub(super) fn ticket_of(&self, at: usize) -> Ticket {
        let ticket = self.active[at].attempt.ticket;
        ticket.expect("a running job has a ticket")
    }

    pub(super) fn enter(&mut self, cx: &Context<'_>, at: usize, stage: Stage) {
        let job = &mut self.active[at];
        (job.stage, job.changed_ms) = (stage, cx.now_ms);
    }

    fn log_job(&self, cx: &mut Context<'_>, at: usize, level: log::Level, what: &str) {
        let job = &self.active[at];
        let (id, slots) = (job.id, ranges_text(&job.slots, " "));
        let text = match job.direction {
            Direction::Export => format!("Export {id} of slots {slots} to {} {what}", job.target),
            Direction::Import => format!("Import {id} of slots {slots} from {} {what}", job.source),
        };
        cx.note(level, text);
    }
}

impl Context<'_> {
    /// A forgotten node does not count.
    fn has_split_slots(&self) -> bool {
        let mut split = self.record.iter().flat_map(|record| record.split_slots());
        split.any(|(_, node)| self.nodes.find(&node).is_some())
    }

    /// Fails if the slots must not change hands now, because another node may be taking this node's place.
    pub(super) fn check_can_hand_off(&self) -> Handled {
        if self.is_failing_over {
            return Err("A manual failover is in progress".to_owned());
        }
        match self.has_majority(|node| !node.flags.has(NodeFlags::PFAIL | NodeFlags::FAIL)) {
            true => Ok(()),
            false => Err("This node cannot reach a majority of the primaries".to_owned()),
        }
    }

    /// Whether most voters are this node or satisfy `counts`.
    pub(super) fn has_majority(&self, counts: impl Fn(&Node) -> bool) -> bool {
        let voters = self.nodes.iter().filter(|(_, node)| node.is_voter());
        let votes = voters.map(|(key, node)| {
            if key == self.myself || counts(node) {
                1
            } else {
                -1
            }
        });
        votes.sum::<i64>() > 0
    }

    /// Pings the selected nodes, unless a ping is unanswered.
    pub(super) fn ping(&mut self, selects: impl Fn(&Node) -> bool) {
        let nodes = self
            .nodes
            .iter()
            .filter(|(_, node)| selects(node) && node.ping_sent_ms == 0);
        for link in nodes
            .filter_map(|(_, node)| node.outbound)
            .collect::<Vec<_>>()
        {
            self.request(Request::Ping(link));
        }
    }

    pub(super) fn sole_owner(&self, slots: &SlotSet) -> Result<NodeKey, NoOwner> {
        let mut found = None;
        for slot in slots.iter() {
            let owner = self.owner(slot).ok_or(NoOwner::Unassigned(slot))?;
            if *found.get_or_insert(owner) != owner {
                return Err(NoOwner::Several);
            }
        }
        found.ok_or(NoOwner::Several)
    }

    /// The same as a check of a request.
    pub(super) fn owner_for(
        &self,
        dialect: Dialect,
        slots: &SlotSet,
    ) -> Result<NodeKey, ErrorReply> {
        self.sole_owner(slots).map_err(|why| match (dialect, why) {
            (Dialect::Redis, NoOwner::Unassigned(slot)) => ErrorReply::slot_has_no_owner(slot),
            (Dialect::Redis, NoOwner::Several) => ErrorReply::DIFFERENT_SOURCES,
            (Dialect::Valkey, NoOwner::Unassigned(slot)) => ErrorReply::slot_has_no_node(slot),
            (Dialect::Valkey, NoOwner::Several) => ErrorReply::SLOTS_SPAN_SHARDS,
        })
    }

    /// Sends a notice in both dialects, since any kind of server may be a replica.
    fn notify_replicas(&mut self, task: Task) {
        if task.direction == Direction::Import {
            self.step(Step::Notify(match task.outcome {
                None => Message::Establish(task.source, task.id, task.slots.clone()),
                Some(outcome) => Message::Finish(task.id, outcome),
            }));
        }
        self.step(Step::Notify(Message::Task(Box::new(task))));
    }

    /// Whether a node is Redis 8. No other server announces an internal secret.
    pub(super) fn is_redis(&self, node: NodeId) -> bool {
        let key = self.nodes.find(&node);
        key.is_some_and(|key| self.nodes[key].secret.is_some())
    }

    pub(super) fn step(&mut self, step: Step) {
        self.act(Action::Migration(Box::new(step)));
    }
}

/// The reason to fail for a message that the current stage does not expect.
pub(super) fn unexpected(message: &Message) -> String {
    match message {
        Message::Error(text) if text.starts_with("NOAUTH") || text.contains("unauthenticated") => {
            format!("The other node needs a password, so set masterauth. It replied: {text}")
        }
        Message::Error(text) => format!("The other node replied: {text}"),
        _ => "Unexpected state machine transition".to_owned(),
    }
}
