//! Merges the partial results of the shards, and runs the remaining segments. It can pause after any row.

use std::sync::Arc;

use super::plan::Plan;
use super::stage::{Partial, Stage};
use crate::value::Value;
use slotwise_foundation::resp::ErrorReply;

/// The work between the shards' results and the reply.
pub struct Merge {
    partials: Vec<Partial>,
    /// The complete segment whose rows are moving into `stage`.
    previous: Option<Stage>,
    stage: Stage,
    total: usize,
}

/// The final rows, in order.
pub struct Results {
    /// The number of rows or groups without the last limit.
    pub total: usize,
    pub(super) stage: Stage,
}

impl Merge {
    /// The order of `partials` does not matter.
    pub fn new(plan: Arc<Plan>, mut partials: Vec<Partial>) -> Merge {
        let stage = Stage::resume(plan, partials.pop().unwrap_or_default());
        Merge {
            partials,
            previous: None,
            stage,
            total: 0,
        }
    }

    /// Continues with a stage that was given only the documents that a [`Plan::leading_sort`] keeps, out of `total` matches.
    pub fn of_page(stage: &mut Stage, total: usize) -> Merge {
        Merge {
            partials: Vec::new(),
            previous: None,
            stage: stage.take_page(total),
            total: 0,
        }
    }

    /// The estimated size of the rows and groups that it holds.
    pub fn bytes(&self) -> usize {
        let partials: usize = self.partials.iter().map(Partial::bytes).sum();
        partials + self.previous.as_ref().map_or(0, Stage::bytes) + self.stage.bytes()
    }

    /// Does the work of about one row, and returns the results after the last.
    pub fn step(&mut self) -> Result<Option<Results>, ErrorReply> {
        if let Some(partial) = self.partials.last_mut() {
            if self.stage.merge_step(partial)? {
                self.partials.pop();
            }
        } else if let Some(previous) = self.previous.as_mut().filter(|it| it.len() > 0) {
            if let Some(row) = previous.drain_step() {
                self.stage.add(row, None)?;
            }
        } else if self.stage.is_skipping() {
            self.stage.drain_step();
        } else {
            self.stage.find_highest_score();
            self.total = self.stage.total().unwrap_or(self.total);
            let next = Stage::of_segment(self.stage.plan.clone(), self.stage.segment + 1);
            let stage = std::mem::replace(&mut self.stage, next);
            if self.stage.segment == stage.plan.segments.len() {
                return Ok(Some(Results {
                    total: self.total,
                    stage,
                }));
            }
            self.previous = Some(stage);
        }
        Ok(None)
    }
}

impl Results {
    /// The number of rows that have not been taken.
    pub fn remaining(&self) -> usize {
        self.stage.len()
    }

    /// Their estimated size.
    pub fn bytes(&self) -> usize {
        self.stage.bytes()
    }

    /// The pipeline that has produced them.
    pub fn plan(&self) -> &Arc<Plan> {
        &self.stage.plan
    }

    /// Drops the last rows until at most `count` are left.
    pub fn truncate(&mut self, count: usize) {
        self.stage.truncate(count);
    }

    /// The next row, for [`Plan::present`].
    pub fn take_row(&mut self) -> Option<Vec<Value>> {
        self.stage.drain_step().map(|row| row.values)
    }
}
