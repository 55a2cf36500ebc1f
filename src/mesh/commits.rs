//! Tracks which split transactions are in the logs of all their shards.
//!
//! Recovery drops a transaction that lacks a fragment, with everything after it in each log. So a reply that depends on a shard
//! may be sent only when the shard's last split transaction, and every earlier one, is *committed*: all of its fragments are
//! logged. Shards do not wait for that; only replies do.

use std::collections::VecDeque;
use std::sync::Mutex;

use super::sync::{AtomicU64, Ordering, lock};

/// See the module documentation.
#[derive(Debug)]
pub struct Commits {
    state: Mutex<State>,
    /// The sequence number of the oldest uncommitted transaction; `u64::MAX` if there is none.
    oldest: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    /// Sequence numbers, ascending, each with its number of unlogged fragments.
    open: VecDeque<(u64, usize)>,
    /// Cores to wake when the oldest transaction commits.
    watchers: Vec<usize>,
}

impl Default for Commits {
    fn default() -> Self {
        Commits {
            state: Mutex::default(),
            oldest: AtomicU64::new(u64::MAX),
        }
    }
}

impl Commits {
    /// Registers a transaction before any of its fragments runs. Sequence numbers must ascend.
    pub fn begin(&self, sequence: u64, fragments: usize) {
        let mut state = lock(&self.state);
        state.open.push_back((sequence, fragments));
        self.oldest.fetch_min(sequence, Ordering::SeqCst);
    }

    /// Notes that one fragment is logged, or will never run. Returns the cores to wake.
    pub fn logged(&self, sequence: u64) -> Vec<usize> {
        let mut state = lock(&self.state);
        let at = state.open.binary_search_by_key(&sequence, |open| open.0);
        let at = at.expect("a transaction is open until all its fragments are logged");
        state.open[at].1 -= 1;
        if state.open[0].1 > 0 {
            return Vec::new();
        }
        while state.open.front().is_some_and(|open| open.1 == 0) {
            state.open.pop_front();
        }
        let oldest = state.open.front().map_or(u64::MAX, |open| open.0);
        self.oldest.store(oldest, Ordering::SeqCst);
        std::mem::take(&mut state.watchers)
    }

    /// Whether all transactions up to this sequence number are committed. True for zero.
    #[inline]
    pub fn includes(&self, sequence: u64) -> bool {
        sequence == 0 || sequence < self.oldest.load(Ordering::SeqCst)
    }

    /// The same. If not, `logged` returns `core` when the next transaction commits.
    pub fn includes_or_watch(&self, sequence: u64, core: usize) -> bool {
        let mut state = lock(&self.state);
        let includes = self.includes(sequence);
        if !includes && !state.watchers.contains(&core) {
            state.watchers.push(core);
        }
        includes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_commits_with_its_last_fragment_but_not_before_earlier_ones() {
        let commits = Commits::default();
        commits.begin(3, 2);
        commits.begin(7, 2);
        assert!(commits.includes(2) && !commits.includes_or_watch(7, 5));
        for sequence in [7, 3, 7] {
            assert!(commits.logged(sequence).is_empty());
            assert!(!commits.includes(3) && !commits.includes(7));
        }
        assert_eq!(commits.logged(3), [5]);
        assert!(commits.includes(7));
    }
}
