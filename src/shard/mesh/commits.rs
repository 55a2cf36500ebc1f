//! Tracks which split transactions are in the logs of all their shards.
//!
//! Recovery drops a transaction that lacks a fragment, with everything after it in each log. So a reply that depends on a shard
//! may be sent only when the shard's last split transaction, and every earlier one, is *committed*: all of its fragments are
//! logged. Shards do not wait for that; only replies do.
//!
//! Transactions that write on several shards get consecutive *commit numbers*, in the global order. Each counts its own unlogged
//! fragments, so only the last one touches state that all cores share.

use super::frontier::Frontier;
use super::sync::{AtomicU64, AtomicUsize, Ordering};

/// See the module documentation.
#[derive(Debug, Default)]
pub struct Commits {
    last_number: AtomicU64,
    committed: Frontier<()>,
}

/// The progress of one transaction towards its commit.
#[derive(Debug, Default)]
pub struct Commit {
    number: AtomicU64,
    logged: AtomicUsize,
}

impl Commit {
    /// The commit number; zero until [`Commits::begin`].
    pub fn number(&self) -> u64 {
        self.number.load(Ordering::Acquire)
    }
}

impl Commits {
    /// Numbers a transaction before any of its fragments runs. Calls must be in the global order.
    pub fn begin(&self, commit: &Commit) {
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        commit.number.store(number, Ordering::Release);
    }

    /// Notes that one of a transaction's `fragments` is logged, or will never run. Returns the cores to wake.
    pub fn logged(&self, commit: &Commit, fragments: usize) -> Vec<usize> {
        if commit.logged.fetch_add(1, Ordering::AcqRel) + 1 < fragments {
            return Vec::new();
        }
        let number = commit.number();
        self.committed.complete(number..number + 1, (), |_, ()| {})
    }

    /// Whether all transactions up to this commit number are committed. True for zero.
    #[inline]
    pub fn includes(&self, number: u64) -> bool {
        self.committed.includes(number)
    }

    /// The same. If not, `logged` returns `core` when they are.
    pub fn includes_or_watch(&self, number: u64, core: usize) -> bool {
        self.committed.includes_or_watch(number, core)
    }

    /// Whether all transactions are committed.
    #[cfg(any(test, debug_assertions))]
    pub fn includes_all(&self) -> bool {
        self.includes(self.last_number.load(Ordering::Relaxed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_commits_with_its_last_fragment_but_not_before_earlier_ones() {
        let (commits, [first, second]) = (Commits::default(), <[Commit; 2]>::default());
        commits.begin(&first);
        commits.begin(&second);
        assert!(commits.includes(0) && !commits.includes_or_watch(2, 5));
        for commit in [&second, &first, &second] {
            assert!(commits.logged(commit, 2).is_empty());
            assert!(!commits.includes(1) && !commits.includes(2));
        }
        assert_eq!(commits.logged(&first, 2), [5]);
        assert!(commits.includes(2));
    }
}
