//! Measures the time and memory of a query's task on one shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use slotwise_dispatch::query::Slice;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::resp::ErrorReply;
use slotwise_search::aggregate::MemoryLimit;
use slotwise_search::error_texts;

/// Smaller changes of a task's size are not published, so small queries never write the shared counter.
const UNIT_BYTES: usize = 64 << 10;
/// Work that has no partial result fails after the query's timeout, but no sooner than this.
pub(super) const STALL_MIN: Duration = Duration::from_millis(500);

/// See the module documentation. Clones that are made before its first use share one budget.
#[derive(Clone)]
pub(super) struct Meter {
    budget: Budget,
    /// A further limit, for tasks that hold rows of an aggregation before those are reserved.
    pub rows_limit: Option<MemoryLimit>,
    /// The bytes that the tasks of all shards hold, and this task's share.
    total: Arc<AtomicUsize>,
    published: usize,
    stall_max: Duration,
    step_begun: Duration,
}

impl Meter {
    pub fn new(budget: Budget, timeout: Duration) -> Meter {
        Meter {
            budget,
            rows_limit: None,
            total: Arc::default(),
            published: 0,
            stall_max: timeout.max(STALL_MIN),
            step_begun: Duration::ZERO,
        }
    }

    pub fn begin_step(&mut self, slice: &Slice) {
        self.step_begun = slice.elapsed();
    }

    pub fn step_time(&self, slice: &Slice) -> Duration {
        slice.elapsed().saturating_sub(self.step_begun)
    }

    /// Fails if the current step alone has outlasted the timeout.
    pub fn check_time(&self, slice: &Slice) -> Result<(), ErrorReply> {
        if self.step_time(slice) > self.stall_max {
            return Err(error_texts::SEARCH_TIMEOUT);
        }
        Ok(())
    }

    /// Declares the size of all that the task holds. Fails if the tasks together exceed a limit.
    pub fn hold(&mut self, bytes: usize) -> Result<(), ErrorReply> {
        if bytes.abs_diff(self.published) >= UNIT_BYTES {
            let change = bytes.wrapping_sub(std::mem::replace(&mut self.published, bytes));
            let total = self.total.fetch_add(change, Relaxed).wrapping_add(change);
            if let Some(limit) = self.rows_limit.filter(|limit| total > limit.bytes_max) {
                return Err(limit.error());
            }
            self.budget.check(total)?;
        }
        Ok(())
    }
}
