//! The handoff of an atomic migration in a lossless cluster, where the membership record decides it instead of timeouts.
//!
//! The source stops serving the slots and opens a handoff in the record. The target completes it once its in-sync replicas have the
//! keys. The source can cancel it until then, and a promotion on either side does so too. From its proposal on, neither side resumes
//! service or deletes keys before the record shows the outcome.

use super::common::Handled;
use crate::lossless::change::Change;
use crate::lossless::record::Handoff;
use crate::migration::{Direction, Job, Outcome, Stage};
use crate::state::{Context, Jobs};

impl Jobs {
    /// On the source, with its grant.
    pub(super) fn open_handoff(&mut self, cx: &mut Context<'_>, at: usize) {
        let job = &mut self.active[at];
        job.attempt.is_recorded = true;
        let handoff = Handoff {
            job: job.id,
            source: job.source,
            target: job.target,
            slots: job.slots.clone(),
        };
        cx.propose(Change::OpenHandoff(handoff));
    }

    /// On the target, when its group has all keys.
    pub(super) fn complete_handoff(&mut self, cx: &mut Context<'_>, at: usize) -> Handled {
        let job = &self.active[at];
        if job.attempt.is_recorded {
            return Ok(());
        }
        if cx.is_handoff_open(job) {
            cx.propose(Change::CompleteHandoff(job.id));
            self.active[at].attempt.is_recorded = true;
        } else if cx.now_ms - job.changed_ms > self.limits.pause_timeout_ms {
            return Err("The source has not recorded the handoff".to_owned());
        }
        Ok(())
    }

    /// Returns true if the job cannot fail yet, because the record decides its outcome. The handoff is cancelled if it is still open.
    pub(super) fn defers_failure(&mut self, cx: &mut Context<'_>, at: usize, reason: &str) -> bool {
        let job = &mut self.active[at];
        if !job.attempt.is_recorded {
            return false;
        }
        if job.attempt.failure.is_none() {
            job.attempt.failure = Some(reason.to_owned());
            let id = job.id;
            cx.propose(Change::CancelHandoff(id));
        }
        true
    }

    /// Continues a job after a change of the record. Returns false if the record has no part in it.
    pub(super) fn follow_record(&mut self, cx: &mut Context<'_>, at: usize) -> bool {
        let job = &self.active[at];
        if !job.attempt.is_recorded {
            if job.stage == Stage::Granted
                && job.attempt.is_sealed
                && !self.prevents_takeover
                && cx.is_handoff_open(job)
            {
                let handled = self.complete_handoff(cx, at);
                self.conclude(cx, at, handled);
                return true;
            }
            return false;
        }
        let is_undecided = cx.proposed_handoffs.contains(&job.id);
        if (is_undecided || cx.is_handoff_open(job)) && cx.leads_group {
            return true;
        }
        let group = cx.primary_of(cx.myself);
        let is_here = cx.sole_owner(&job.slots).is_ok_and(|owner| owner == group);
        let is_import = job.direction == Direction::Import;
        let attempt = &mut self.active[at].attempt;
        attempt.is_recorded = false;
        let reason = attempt
            .failure
            .take()
            .unwrap_or("The handoff was cancelled by a failover or a timeout".to_owned());
        if is_here && !is_import && !cx.is_lossless() {
            return false; // the mode was turned off, so the target may take the slots by gossip
        }
        if is_here == is_import {
            self.end_job(cx, at, Outcome::Completed, "");
        } else if is_import && cx.me().is_primary() {
            self.fail_job(cx, at, &reason);
        } else {
            self.end_job(cx, at, Outcome::Failed, &reason);
        }
        true
    }
}

impl Context<'_> {
    fn is_handoff_open(&self, job: &Job) -> bool {
        self.record
            .as_ref()
            .is_some_and(|record| record.handoffs.iter().any(|open| open.job == job.id))
    }
}
