//! The coordinator: it collects rounds of measurements, and executes plans one job at a time. It keeps nothing on disk.

use std::collections::BTreeSet;

use crate::NodeId;
use crate::migration::Job;
use crate::migration::transfer::NO_MEMORY;
use crate::migration::wire::ranges_text;
use crate::rebalance::history::{COOLDOWN_ROUNDS, History, Review, SMOOTHING_ROUNDS, Verdict};
use crate::rebalance::message::{Loads, Message, Move, Order, State, Status};
use crate::state::{Context, Jobs, Rebalancer};

/// An order counts as lost when neither node has reported its job for this long, plus one poll.
const ORDER_TIMEOUT_MS: i64 = 3000;
/// The same after one of them has reported a failure.
const REPORT_MS: i64 = 300;
/// The pause after a failed job starts at one interval, and doubles at most this many times.
const BACKOFF_DOUBLINGS_MAX: u32 = 5;

/// The pause after failed jobs.
struct Backoff {
    doublings: u32,
    until_ms: i64,
    reason: String,
}

pub(super) struct Coordinator {
    history: History,
    /// When the last round began; `None` if the next is due now.
    round_ms: Option<i64>,
    /// The nodes whose loads it still lacks; `None` between rounds.
    pending: Option<BTreeSet<NodeId>>,
    /// The last decision. Completed jobs are removed from its plan.
    review: Review,
    /// That plan is being executed, and is not replaced by later rounds.
    is_executing: bool,
    /// The running job, and when it was ordered or last reported.
    job: Option<(Order, i64)>,
    backoff: Option<Backoff>,
    state: State,
    reason: String,
    moved_slots: u64,
    failed_jobs: u64,
}

impl Coordinator {
    fn new(run: Option<bool>) -> Self {
        Coordinator {
            history: History::new(run),
            round_ms: None,
            pending: None,
            review: Review::default(),
            is_executing: false,
            job: None,
            backoff: None,
            state: State::Off,
            reason: String::new(),
            moved_slots: 0,
            failed_jobs: 0,
        }
    }

    pub fn on_loads(&mut self, node: NodeId, loads: Loads) {
        if self.pending.as_mut().is_some_and(|it| it.remove(&node)) {
            self.history.record(node, loads);
        }
    }

    pub fn status(&self) -> Status {
        let Review {
            plan,
            hot_slot,
            large_slot,
            ..
        } = &self.review;
        Status {
            state: self.state,
            reason: self.reason.clone(),
            run: self.history.run,
            moves: plan.moves.clone(),
            nodes: plan.nodes.clone(),
            hot_slot: *hot_slot,
            hot_key: hot_slot
                .and_then(|slot| self.history.hot_key(slot))
                .map(<[u8]>::to_vec),
            large_slot: *large_slot,
            moved_slots: self.moved_slots,
            failed_jobs: self.failed_jobs,
        }
    }

    fn drop_plan(&mut self) {
        self.review.plan.moves.clear();
        (self.review.verdict, self.is_executing) = (Verdict::Measuring, false);
    }

    fn complete(&mut self, job: &Move) {
        self.history.begin_cooldown(&job.slots);
        self.moved_slots += job.slots.len() as u64;
        self.backoff = None;
        if !self.is_executing {
            return;
        }
        let moves = &mut self.review.plan.moves;
        job.slots
            .iter()
            .for_each(|slot| _ = moves[0].slots.remove(slot));
        moves[0].bytes = moves[0].bytes.saturating_sub(job.bytes);
        if moves.len() == 1 && moves[0].slots.is_empty() {
            self.history.finish(&self.review);
            self.drop_plan();
        } else if moves[0].slots.is_empty() {
            moves.remove(0);
        }
    }

    /// The state and its reason while no job runs and nothing prevents one.
    fn explain(&self) -> (State, String) {
        let Review {
            verdict,
            hot_slot,
            large_slot,
            ..
        } = self.review;
        let rounds = self.history.rounds;
        match (verdict, hot_slot, large_slot) {
            (Verdict::Measuring, ..) if rounds < SMOOTHING_ROUNDS => {
                (State::Measuring, format!("{rounds} of {SMOOTHING_ROUNDS} initial measurements are complete."))
            }
            (Verdict::Measuring, ..) => (State::Measuring, "Waiting for the next measurement.".to_owned()),
            (Verdict::Confirming(node), ..) => {
                (State::Measuring, format!("The load of primary {node} is far from its share. Slots move if that lasts."))
            }
            (Verdict::Move, ..) if self.is_executing => (State::Moving, "Waiting for the last job to end.".to_owned()),
            (Verdict::Move, ..) => (
                State::DryRun,
                "Slots would move, but a primary has 'cluster-rebalance dry-run'. See CLUSTER REBALANCE PLAN.".to_owned(),
            ),
            (Verdict::Indexed(slot), ..) => (
                State::Blocked,
                format!("A search index needs slot {slot} on its node. Drop the index, or move the slot manually and create it on the target."),
            ),
            (Verdict::OutOfMemory, ..) => (
                State::Blocked,
                "The slots that should move would fill their target beyond 80% of its memory. Add a primary, or raise maxmemory.".to_owned(),
            ),
            (_, Some(slot), _) => (
                State::Idle,
                format!("Slot {slot} is too hot for any core, and cannot be split. Spread its requests over more keys or hash tags."),
            ),
            (_, _, Some(slot)) => (
                State::Idle,
                format!("Slot {slot} is larger than any node's share, and cannot be split. Spread its data over more keys or hash tags."),
            ),
            (Verdict::Tolerated, ..) => (State::Idle, "The load is uneven, but no move would improve it.".to_owned()),
            (Verdict::Balanced, ..) => (State::Idle, "The cluster is balanced.".to_owned()),
        }
    }
}

fn describe(
    Move {
        source,
        target,
        slots,
        bytes,
    }: &Move,
) -> String {
    format!(
        "{} slots (about {bytes} bytes) from {source} to {target}",
        slots.len()
    )
}

impl Rebalancer {
    /// Takes or leaves the role of the coordinator, and performs it.
    pub(super) fn update_coordinator(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        // Before the first summaries, every node would elect itself.
        let is_informed = self
            .enabled_ms
            .is_some_and(|at_ms| cx.now_ms - at_ms > 2 * cx.poll_ms());
        let current = self.coordinator.take();
        if !(is_informed || current.is_some())
            || self.elect_coordinator(cx.nodes) != Some(cx.my_id())
        {
            self.has_changed |= current.is_some();
            return;
        }
        let mut coordinator =
            current.unwrap_or_else(|| Box::new(Coordinator::new(self.inherited_run)));
        let (state, reason) = self.coordinate(cx, jobs, &mut coordinator);
        if state != coordinator.state {
            self.has_changed = true;
            cx.note(
                log::Level::Info,
                format!("Rebalancer is {}: {reason}", state.name()),
            );
        }
        (coordinator.state, coordinator.reason) = (state, reason);
        self.coordinator = Some(coordinator);
    }

    fn coordinate(
        &mut self,
        cx: &mut Context<'_>,
        jobs: &mut Jobs,
        it: &mut Coordinator,
    ) -> (State, String) {
        self.follow_job(cx, it);
        let has_new_round = self.advance_round(cx, jobs, it);
        let is_dry_run = self
            .participants(cx.nodes)
            .any(|(_, summary)| summary.is_dry_run);
        let backoff = it
            .backoff
            .as_ref()
            .filter(|backoff| backoff.until_ms > cx.now_ms);
        let obstacle = self
            .obstacle(cx)
            .or(backoff.map(|backoff| backoff.reason.clone()));
        let pause_ms = self.manual_pause_ms(cx, COOLDOWN_ROUNDS);
        let (members, exclusion) = self.members(cx);
        if it.history.update_members(&members) {
            it.drop_plan();
            (it.round_ms, it.pending) = (None, None);
        } else if obstacle.is_some() || is_dry_run && it.is_executing {
            it.drop_plan();
        } else if has_new_round
            && !it.is_executing
            && it.job.is_none()
            && self.migrating_node(cx).is_none()
        {
            let review =
                it.history
                    .review(&members, cx.settings.rebalance_cpu_threshold, pause_ms == 0);
            self.adopt_review(cx, it, review, is_dry_run);
        }
        if is_dry_run || pause_ms > 0 {
            it.history.run = None;
        }
        let migrating = self.migrating_node(cx);
        if it.is_executing && it.job.is_none() && migrating.is_none() {
            self.order_job(cx, jobs, it);
        }
        let (state, reason) = it.explain();
        match (&it.job, obstacle, exclusion, migrating) {
            (Some((order, _)), ..) => (
                State::Moving,
                format!("Moving {}.", describe(&order.transfer)),
            ),
            (_, Some(obstacle), ..) => (State::Blocked, obstacle),
            _ if !matches!(state, State::Measuring | State::Idle) => (state, reason),
            (.., Some(node)) => (
                State::Moving,
                format!("Waiting for a migration on node {node} to end."),
            ),
            (_, _, Some(exclusion), _) => (State::Blocked, exclusion),
            _ if pause_ms > 0 => (
                State::Blocked,
                format!(
                    "After a manual migration, only drains start for another {} s.",
                    pause_ms / 1000 + 1
                ),
            ),
            _ => (state, reason),
        }
    }

    /// Asks for loads when that is due. Returns whether a round has just been completed.
    fn advance_round(
        &mut self,
        cx: &mut Context<'_>,
        jobs: &mut Jobs,
        it: &mut Coordinator,
    ) -> bool {
        let nodes: BTreeSet<NodeId> = self
            .participants(cx.nodes)
            .map(|(node, _)| node.id)
            .collect();
        let is_complete = it
            .pending
            .take_if(|pending| pending.is_disjoint(&nodes))
            .is_some();
        it.history.rounds += u64::from(is_complete);
        if it
            .round_ms
            .is_none_or(|at_ms| cx.now_ms - at_ms >= cx.settings.rebalance_interval_ms)
        {
            it.round_ms = Some(cx.now_ms);
            for node in it.pending.get_or_insert(nodes).iter() {
                self.send(cx, jobs, *node, Message::Measure);
            }
        }
        is_complete
    }

    fn adopt_review(
        &mut self,
        cx: &mut Context<'_>,
        it: &mut Coordinator,
        review: Review,
        is_dry_run: bool,
    ) {
        // A dry run repeats nearly the same plan in every round.
        if !is_dry_run
            || it.review.verdict != Verdict::Move
            || it.history.rounds.is_multiple_of(COOLDOWN_ROUNDS)
        {
            let verb = if is_dry_run { "would" } else { "will" };
            for planned in &review.plan.moves {
                let text = format!(
                    "Rebalancer {verb} move {}: {}",
                    describe(planned),
                    ranges_text(&planned.slots, " ")
                );
                cx.note(log::Level::Info, text);
            }
        }
        it.is_executing = review.verdict == Verdict::Move && !is_dry_run;
        it.review = review;
    }

    fn order_job(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs, it: &mut Coordinator) {
        let transfer = it.history.first_job(&it.review.plan.moves[0]);
        let epoch = |id| {
            cx.nodes
                .find(&id)
                .map_or(0, |key| cx.nodes[key].config_epoch)
        };
        let order = Order {
            source_epoch: epoch(transfer.source),
            target_epoch: epoch(transfer.target),
            budget_bytes: 0,
            id: Job::automatic_id(cx.random),
            transfer,
        };
        it.job = Some((order.clone(), cx.now_ms));
        self.send(cx, jobs, order.transfer.target, Message::Order(order));
    }

    /// Learns the outcome of the running job from the slot map and the summaries.
    fn follow_job(&mut self, cx: &mut Context<'_>, it: &mut Coordinator) {
        let Some((order, mut seen_ms)) = it.job.take() else {
            return;
        };
        let Move {
            source,
            target,
            slots,
            ..
        } = &order.transfer;
        let owner = cx.nodes.find(target);
        if owner.is_some() && slots.iter().all(|slot| cx.owner(slot) == owner) {
            return it.complete(&order.transfer);
        }
        let mut causes = Vec::new();
        for (summary, at_ms) in [source, target]
            .into_iter()
            .filter_map(|id| self.summaries.get(id))
        {
            if summary.jobs.iter().any(|job| job.id == order.id) {
                seen_ms = seen_ms.max(*at_ms);
            }
            causes.extend(
                summary
                    .failure
                    .iter()
                    .filter(|it| it.0 == order.id)
                    .map(|it| &it.1[..]),
            );
        }
        // The first node to report may only have seen the connection close.
        let patience_ms =
            [ORDER_TIMEOUT_MS + cx.poll_ms(), cx.poll_ms() + REPORT_MS, 0][causes.len()];
        if cx.now_ms - seen_ms < patience_ms {
            it.job = Some((order, seen_ms));
            return;
        }
        if causes.contains(&NO_MEMORY) {
            it.history.begin_cooldown(slots);
        }
        causes.dedup();
        let cause = if causes.is_empty() {
            "The nodes did not answer".to_owned()
        } else {
            causes.join(". ")
        };
        let doublings = it
            .backoff
            .as_ref()
            .map_or(0, |last| BACKOFF_DOUBLINGS_MAX.min(last.doublings + 1));
        let pause_ms = cx.settings.rebalance_interval_ms << doublings;
        let reason = format!(
            "Could not move {}. {}. Pausing for {} s.",
            describe(&order.transfer),
            cause.trim_end_matches('.'),
            (pause_ms + 999) / 1000
        );
        cx.note(log::Level::Warn, format!("Rebalancer: {reason}"));
        it.backoff = Some(Backoff {
            doublings,
            until_ms: cx.now_ms + pause_ms,
            reason,
        });
        it.failed_jobs += u64::from(self.manual_pause_ms(cx, 1) == 0);
        it.drop_plan();
    }
}
