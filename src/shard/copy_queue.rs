//! Chooses which cached copies of cold values to drop. A sweep would have to visit dozens of entries to find each.
//!
//! A new copy is on probation, and moves to the main queue if it is used again in time. So one pass over all keys does not displace
//! the hot ones. The queues hold only hashes, and may be outdated or incomplete: sweeps find the remaining copies.

use std::collections::VecDeque;

use slotwise_store::keyspace::{Hint, KeyEntry, Keyspace};

/// Copies on probation are dropped first while they are more than this fraction of all.
const PROBATION_DIVISOR: usize = 8;
/// One in this many passes probation unused, so that a working set with longer intervals is admitted too.
const ADMITTED_ANYWAY: u64 = 32;
/// Copies that are looked up together.
const BATCH: usize = 16;
/// Outdated elements that are tolerated, besides one for each copy.
const SLACK: usize = 4096;

/// What has happened to a copy that was not used lately.
pub(super) enum Trimmed {
    Dropped,
    Kept,
}

/// The copies of one tier.
#[derive(Default)]
pub(super) struct CopyQueue {
    probation: VecDeque<Hint>,
    main: VecDeque<Hint>,
    unused: u64,
    /// Copies that were added and dropped since the last [`CopyQueue::reset_balance`].
    added: usize,
    dropped: usize,
    /// Elements that were visited since the last drop.
    fruitless: usize,
}

impl CopyQueue {
    /// Adds a new copy, one of `copies`.
    pub fn push(&mut self, key: Hint, copies: usize) {
        for _ in 0..self.len().saturating_sub(2 * copies + SLACK).min(2) {
            self.next_queue().pop_front();
        }
        self.probation.push_back(key);
        (self.added, self.fruitless) = (self.added + 1, 0);
    }

    fn len(&self) -> usize {
        self.probation.len() + self.main.len()
    }

    fn is_probation_next(&self) -> bool {
        self.probation.len() > self.len() / PROBATION_DIVISOR
    }

    fn next_queue(&mut self) -> &mut VecDeque<Hint> {
        if self.is_probation_next() {
            &mut self.probation
        } else {
            &mut self.main
        }
    }

    /// Whether trimming can be expected to drop a copy.
    pub fn has_candidates(&self) -> bool {
        self.fruitless < self.len()
    }

    /// Whether it has dropped fewer than this percentage of the added copies.
    pub fn is_behind(&self, percent: usize) -> bool {
        100 * self.dropped < percent * self.added
    }

    pub fn reset_balance(&mut self) {
        (self.added, self.dropped, self.fruitless) = (0, 0, 0);
    }

    /// Visits the next copies, and offers those that were not used lately to `drop`, with their database.
    pub fn trim(
        &mut self,
        keyspace: &mut Keyspace,
        mut drop: impl FnMut(usize, &mut KeyEntry) -> Trimmed,
    ) {
        let (is_probation, queue) = (self.is_probation_next(), self.next_queue());
        let keys: smallvec::SmallVec<Hint, BATCH> = queue.drain(..BATCH.min(queue.len())).collect();
        Keyspace::prefetch(keys.iter().map(|key| (&*keyspace, *key)));
        for key in keys {
            let Some((db, entry)) = keyspace.find_hinted(key) else {
                continue;
            };
            let Some(uses) = entry.cached_uses() else {
                continue;
            };
            self.unused += u64::from(*uses <= 1);
            if *uses > 1 || is_probation && self.unused.is_multiple_of(ADMITTED_ANYWAY) {
                *uses = uses.saturating_sub(1).max(1);
            } else if let Trimmed::Dropped = drop(db, entry) {
                (self.dropped, self.fruitless) = (self.dropped + 1, 0);
                continue;
            }
            self.fruitless += 1;
            self.main.push_back(key);
        }
    }
}
