//! Remembers whether a script or function uses only the shards of the keys that it declares, and whether it runs long.
//!
//! After one has used another shard, a number of its runs start with all shards. Then one starts with those of its keys again,
//! because the keys that a script uses may depend on its arguments. The number grows with each failure, so that a script that
//! always uses other shards loses hardly any time.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

/// Number of runs with all shards after the first failure, its factor for each further one, and its maximum.
const FIRST: u32 = 32;
const GROWTH: u32 = 8;
const MOST: u32 = 1 << 20;

/// See the head of the file. All cores share it; a run that is counted only once for two cores does no harm.
#[derive(Debug, Default)]
pub struct Reach {
    /// Number of runs that start with all shards from now on.
    left: AtomicU32,
    /// That number after the last failure.
    last: AtomicU32,
    /// Whether the last run was a long one.
    is_long: AtomicBool,
    /// It provably accesses only its declared keys (`analysis.rs`).
    is_confined: AtomicBool,
    /// Its library keeps state in Lua variables, which a rollback could not restore. So it always starts with all shards.
    is_stateful: AtomicBool,
}

impl Reach {
    /// Counts a run; whether it starts with all shards.
    pub fn takes_all(&self) -> bool {
        let left = self.left.load(Relaxed);
        if left > 0 {
            self.left.store(left - 1, Relaxed);
        }
        left > 0
    }

    /// Whether the next run starts with all shards.
    pub fn is_wide(&self) -> bool {
        self.left.load(Relaxed) > 0 || self.is_stateful.load(Relaxed)
    }

    /// Whether it provably accesses only its declared keys.
    pub fn is_confined(&self) -> bool {
        self.is_confined.load(Relaxed)
    }

    /// Notes that it provably accesses only its declared keys.
    pub(super) fn set_confined(&self) {
        self.is_confined.store(true, Relaxed);
    }

    /// Notes that it must never run twice for one request.
    pub(super) fn set_stateful(&self) {
        self.is_stateful.store(true, Relaxed);
    }

    /// Whether the last run was a long one.
    pub fn is_long(&self) -> bool {
        self.is_long.load(Relaxed)
    }

    /// Notes whether a run was a long one.
    pub fn set_long(&self, is_long: bool) {
        self.is_long.store(is_long, Relaxed);
    }

    /// Notes that a run has used another shard.
    pub fn leaves(&self) {
        let last = self.last.load(Relaxed);
        let next = last.saturating_mul(GROWTH).clamp(FIRST, MOST);
        self.last.store(next, Relaxed);
        self.left.store(next, Relaxed);
    }
}

/// Two functions are equal whatever is remembered of their runs.
impl PartialEq for Reach {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Reach {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_that_always_leaves_its_shards_tries_less_and_less_often() {
        let reach = Reach::default();
        let mut attempts = 0;
        for _ in 0..10_000_000 {
            if !reach.takes_all() {
                attempts += 1;
                reach.leaves();
            }
        }
        assert!((5..20).contains(&attempts), "{attempts}");
        assert!(reach.is_wide());
    }
}
