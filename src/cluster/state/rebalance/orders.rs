//! The source and the target of an automatic job. Each checks an order against its own state, so an outdated or a second coordinator
//! does no harm.

use crate::migration::transfer::NO_MEMORY;
use crate::migration::{Dialect, Direction, Job, JobId};
use crate::rebalance::message::{Message, Order};
use crate::rebalance::planner::headroom;
use crate::state::{Context, Jobs, Rebalancer};
use slotwise_foundation::config::RebalanceMode;

/// Sizes are estimates, so a job ends before its target exceeds this part of the limit.
const FILL_ABORT: f64 = 0.9;
pub(super) const MANUAL: &str = "A manual migration has priority";
const NOT_ON: &str = "cluster-rebalance is not on";

impl Rebalancer {
    pub(super) fn on_order(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs, order: Order) {
        let is_source = order.transfer.source == cx.my_id();
        match self.check_order(cx, jobs, &order, is_source) {
            Err(reason) => self.note_job_end(order.id, Some(reason)),
            Ok(()) if is_source => jobs.begin_export(
                cx,
                order.id,
                order.transfer.target,
                order.transfer.slots,
                Some(order.budget_bytes),
            ),
            Ok(()) => self.send(
                cx,
                jobs,
                order.transfer.source,
                Message::Order(Order {
                    budget_bytes: self.import_budget(),
                    ..order
                }),
            ),
        }
    }

    fn import_budget(&self) -> u64 {
        let resources = self.resources;
        ((FILL_ABORT * resources.limit_bytes as f64) as u64).saturating_sub(resources.used_bytes)
    }

    fn check_order(
        &self,
        cx: &Context<'_>,
        jobs: &Jobs,
        order: &Order,
        is_source: bool,
    ) -> Result<(), String> {
        let (me, transfer, resources) = (cx.me(), &order.transfer, self.resources);
        let is_current = match is_source {
            true => {
                me.config_epoch == order.source_epoch
                    && transfer.target != me.id
                    && cx.nodes.find(&transfer.target).is_some()
                    && transfer.slots.iter().all(|slot| me.slots.contains(slot))
                    && (self.weight() == 0 || transfer.slots.len() < me.slot_count)
            }
            false => {
                (me.id, me.config_epoch) == (transfer.target, order.target_epoch)
                    && self.weight() > 0
            }
        };
        let reason = if cx.settings.rebalance != RebalanceMode::On {
            NOT_ON
        } else if !is_current {
            "The plan is outdated"
        } else if !jobs.active().is_empty()
            || jobs.check_can_migrate(cx, Dialect::Valkey, 1).is_err()
        {
            "The node is busy"
        } else if !is_source
            && transfer.bytes as f64 > headroom(resources.used_bytes, resources.limit_bytes)
        {
            NO_MEMORY
        } else {
            return self.obstacle(cx).map_or(Ok(()), Err);
        };
        Err(reason.to_owned())
    }

    /// Called when any atomic migration begins here.
    pub(in crate::state) fn note_job_start(&mut self, now_ms: i64, is_automatic: bool) {
        self.has_changed = true;
        if !is_automatic {
            self.manual_ms = Some(now_ms);
        }
    }

    /// Called when one ends, with the reason if it is automatic and its slots have not moved.
    pub(in crate::state) fn note_job_end(&mut self, id: JobId, failure: Option<String>) {
        self.has_changed = true;
        if let Some(reason) = failure {
            self.failure = Some((id, reason));
        }
    }

    /// Called before an operator's command that migrates slots, which an automatic job must not make fail.
    pub fn yield_to_operator(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        let last_ms = self.manual_ms.replace(cx.now_ms);
        jobs.cancel_for(cx, MANUAL, Job::is_automatic);
        if cx.takes_part() && last_ms.is_none_or(|at_ms| cx.now_ms - at_ms > cx.poll_ms()) {
            self.broadcast_summary(cx, jobs);
        }
    }

    /// Cancels automatic jobs that must not continue.
    pub(super) fn supervise_jobs(&mut self, cx: &mut Context<'_>, jobs: &mut Jobs) {
        let has_open_slots =
            cx.me().is_primary() && !(cx.migrating.is_empty() && cx.importing.is_empty());
        if has_open_slots || jobs.active().iter().any(|job| !job.is_automatic()) {
            self.yield_to_operator(cx, jobs);
        } else if cx.settings.rebalance != RebalanceMode::On {
            jobs.cancel_for(cx, NOT_ON, Job::is_automatic);
        } else if self.import_budget() == 0 {
            jobs.cancel_for(cx, NO_MEMORY, |job: &Job| {
                job.direction == Direction::Import
            });
        }
    }
}
