//! The source and the target of an automatic job. Each checks an order against its own state, so an outdated or a second coordinator
//! does no harm.

use crate::cluster::migration::transfer::NO_MEMORY;
use crate::cluster::migration::{Dialect, Direction, Job, JobId};
use crate::cluster::rebalance::message::{Message, Order};
use crate::cluster::rebalance::planner::headroom;
use crate::cluster::state::Cluster;
use crate::config::RebalanceMode;

/// Sizes are estimates, so a job ends before its target exceeds this part of the limit.
const FILL_ABORT: f64 = 0.9;
pub(super) const MANUAL: &str = "A manual migration has priority";
const NOT_ON: &str = "cluster-rebalance is not on";

impl Cluster {
    pub(super) fn on_order(&mut self, order: Order) {
        let is_source = order.transfer.source == self.my_id();
        match self.check_order(&order, is_source) {
            Err(reason) => self.note_job_end(order.id, Some(reason)),
            Ok(()) if is_source => self.begin_export(
                order.id,
                order.transfer.target,
                order.transfer.slots,
                Some(order.budget_bytes),
            ),
            Ok(()) => self.send_rebalance(
                order.transfer.source,
                Message::Order(Order {
                    budget_bytes: self.import_budget(),
                    ..order
                }),
            ),
        }
    }

    fn import_budget(&self) -> u64 {
        let resources = self.rebalance.resources;
        ((FILL_ABORT * resources.limit_bytes as f64) as u64).saturating_sub(resources.used_bytes)
    }

    fn check_order(&self, order: &Order, is_source: bool) -> Result<(), String> {
        let (me, transfer, resources) = (self.me(), &order.transfer, self.rebalance.resources);
        let is_current = match is_source {
            true => {
                me.config_epoch == order.source_epoch
                    && transfer.target != me.id
                    && self.nodes.find(&transfer.target).is_some()
                    && transfer.slots.iter().all(|slot| me.slots.contains(slot))
                    && (self.weight() == 0 || transfer.slots.len() < me.slot_count)
            }
            false => {
                (me.id, me.config_epoch) == (transfer.target, order.target_epoch)
                    && self.weight() > 0
            }
        };
        let reason = if self.settings.rebalance != RebalanceMode::On {
            NOT_ON
        } else if !is_current {
            "The plan is outdated"
        } else if !self.jobs.active().is_empty()
            || self.check_can_migrate(Dialect::Valkey, 1).is_err()
        {
            "The node is busy"
        } else if !is_source
            && transfer.bytes as f64 > headroom(resources.used_bytes, resources.limit_bytes)
        {
            NO_MEMORY
        } else {
            return self.obstacle().map_or(Ok(()), Err);
        };
        Err(reason.to_owned())
    }

    /// Called when any atomic migration begins here.
    pub(in crate::cluster::state) fn note_job_start(&mut self, is_automatic: bool) {
        self.rebalance.has_changed = true;
        if !is_automatic {
            self.rebalance.manual_ms = Some(self.now_ms);
        }
    }

    /// Called when one ends, with the reason if it is automatic and its slots have not moved.
    pub(in crate::cluster::state) fn note_job_end(&mut self, id: JobId, failure: Option<String>) {
        self.rebalance.has_changed = true;
        if let Some(reason) = failure {
            self.rebalance.failure = Some((id, reason));
        }
    }

    /// Called before an operator's command that migrates slots, which an automatic job must not make fail.
    pub fn yield_to_operator(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let last_ms = self.rebalance.manual_ms.replace(now_ms);
        self.cancel_automatic_jobs(MANUAL);
        if self.takes_part() && last_ms.is_none_or(|at_ms| now_ms - at_ms > self.poll_ms()) {
            self.broadcast_summary();
        }
    }

    pub(super) fn cancel_automatic_jobs(&mut self, reason: &str) {
        self.cancel_jobs_for(reason, Job::is_automatic);
    }

    /// Cancels automatic jobs that must not continue.
    pub(super) fn supervise_jobs(&mut self) {
        let jobs = self.jobs.active();
        let has_open_slots =
            self.me().is_primary() && !(self.migrating.is_empty() && self.importing.is_empty());
        if has_open_slots || jobs.iter().any(|job| !job.is_automatic()) {
            self.yield_to_operator(self.now_ms);
        } else if self.settings.rebalance != RebalanceMode::On {
            self.cancel_automatic_jobs(NOT_ON);
        } else if self.import_budget() == 0 {
            self.cancel_jobs_for(NO_MEMORY, |job: &Job| job.direction == Direction::Import);
        }
    }
}
