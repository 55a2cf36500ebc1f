//! The memory budget of a request. Code that can allocate far more than the size of its request charges that first, so that the
//! request fails before it has changed or evicted anything. `config/budgets.rs` derives the amounts.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static PROCESS_BYTES_MAX: AtomicU64 = AtomicU64::new(u64::MAX);

/// Records the limits on this process's memory, at startup and when one changes. Zero stands for no limit.
pub fn set_process_limits(limits: &[u64]) {
    let lowest = limits.iter().copied().filter(|bytes| *bytes > 0).min();
    PROCESS_BYTES_MAX.store(lowest.unwrap_or(u64::MAX), Relaxed);
}

/// The lowest of these limits.
#[inline]
pub fn process_bytes_max() -> u64 {
    PROCESS_BYTES_MAX.load(Relaxed)
}

/// The bytes that may still be allocated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Budget(usize);

/// An allocation does not fit its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverBudget;

impl Budget {
    /// For work that must not fail, such as a write that a primary has accepted. Adding a buffer's length to it cannot overflow.
    pub const UNLIMITED: Budget = Budget(isize::MAX as usize);

    /// A budget of this many bytes.
    #[inline]
    pub fn new(bytes: usize) -> Budget {
        Budget(bytes).min(Budget::UNLIMITED)
    }

    /// The bytes that are left.
    #[inline]
    pub fn left(self) -> usize {
        self.0
    }

    /// Checks that this many bytes are left.
    #[inline]
    pub fn check(mut self, bytes: usize) -> Result<(), OverBudget> {
        self.charge(bytes)
    }

    /// Spends this many bytes, or nothing if fewer are left.
    #[inline]
    pub fn charge(&mut self, bytes: usize) -> Result<(), OverBudget> {
        self.0 = self.0.checked_sub(bytes).ok_or(OverBudget)?;
        Ok(())
    }

    /// Returns bytes that were charged and have been freed.
    #[inline]
    pub fn release(&mut self, bytes: usize) {
        *self = Budget::new(self.0.saturating_add(bytes));
    }
}

impl Default for Budget {
    fn default() -> Self {
        Budget::UNLIMITED
    }
}
