//! Lossless mode: what the in-sync replicas have acknowledged, as the control core publishes it to the data cores.
//!
//! Positions are stamps (`mesh/sequencer.rs`). A *term* is a period in which the shards track their writes (odd numbers) or do not
//! (even numbers). Output carries its term, so nothing from before a demotion is released after a later promotion.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64};

/// What some output needs before it is sent: nothing, the lease, or also the commit of the writes before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Dependency {
    /// The earliest term in which it has used data; zero if it needs nothing.
    term: u32,
    on_writes: bool,
}

impl Dependency {
    /// For output that has used data in `term`.
    #[inline]
    pub fn new(term: u32, on_writes: bool) -> Self {
        Dependency { term, on_writes }
    }

    /// Whether the output needs anything.
    #[inline]
    pub fn is_some(self) -> bool {
        self.term != 0
    }

    /// Adds the needs of other output.
    #[inline]
    pub fn merge(&mut self, other: Dependency) {
        if other.is_some() {
            self.on_writes |= other.on_writes;
            if self.term == 0 || other.term < self.term {
                self.term = other.term;
            }
        }
    }

    /// The condition for the output. `stamp` was read from the counter after its writes had been forwarded.
    pub fn at(self, stamp: u64) -> Condition {
        Condition {
            term: self.term,
            stamp: self.on_writes.then_some(stamp),
        }
    }
}

/// A dependency whose writes have a place in the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Condition {
    term: u32,
    stamp: Option<u64>,
}

/// What happens to output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// It may be sent.
    Release,
    /// It waits.
    Hold,
    /// It is never sent.
    Discard,
}

/// What one data core reports.
#[derive(Debug)]
#[repr(align(128))]
struct CoreState {
    /// The term that its shard has adopted.
    term: AtomicU32,
    /// The stamp for which it sleeps; `u64::MAX` for none.
    awaited: AtomicU64,
}

/// See the module documentation. Only the control core writes the public fields.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CommitState {
    /// The current term.
    pub term: AtomicU32,
    /// Output of earlier terms is discarded.
    pub first_term: AtomicU32,
    /// Conditions with a lower stamp are committed.
    pub bound: AtomicU64,
    /// The end of the lease, in milliseconds of `CLOCK_BOOTTIME`.
    pub lease_until_ms: AtomicI64,
    /// Output that would have to wait is discarded.
    pub discards: AtomicBool,
    /// This node is not its group's primary. As on a replica, PUBLISH and reads without keys depend on nothing.
    pub is_fenced: AtomicBool,
    cores: Box<[CoreState]>,
}

impl CommitState {
    /// The state outside lossless mode.
    pub fn new(cores: usize) -> Self {
        let core = |_| CoreState {
            term: 0.into(),
            awaited: u64::MAX.into(),
        };
        CommitState {
            cores: (0..cores).map(core).collect(),
            ..CommitState::default()
        }
    }

    /// The current term, if the shards track their writes in it.
    #[inline]
    pub fn tracked_term(&self) -> Option<u32> {
        Some(self.term.load(SeqCst)).filter(|term| term % 2 == 1)
    }

    /// Reports that a shard tracks its writes in `term`, and that its earlier writes have stamps.
    pub fn adopt(&self, shard: usize, term: u32) {
        self.cores[shard].term.store(term, SeqCst);
    }

    /// Whether all shards have done so for the current term.
    pub fn is_adopted(&self) -> bool {
        let term = self.tracked_term();
        self.cores
            .iter()
            .all(|core| Some(core.term.load(SeqCst)) == term)
    }

    /// Decides about output. `now_ms` was read after its commands had run.
    pub fn verdict(&self, condition: Condition, now_ms: i64) -> Verdict {
        let discards = self.discards.load(SeqCst);
        let is_met = condition
            .stamp
            .is_none_or(|stamp| stamp < self.bound.load(SeqCst))
            && now_ms < self.lease_until_ms.load(SeqCst);
        // Read last, because it changes before the bound and the lease of a new term are published.
        match condition.term < self.first_term.load(SeqCst) {
            false if is_met => Verdict::Release,
            false if !discards => Verdict::Hold,
            _ => Verdict::Discard,
        }
    }

    /// Asks for a wakeup when the verdict may have changed. The caller then checks it once more.
    pub fn watch(&self, core: usize, condition: Condition) {
        self.cores[core]
            .awaited
            .store(condition.stamp.unwrap_or(0), SeqCst);
    }

    /// Takes the cores that wait for a stamp below `bound`.
    pub fn take_watchers(&self, bound: u64) -> impl Iterator<Item = usize> {
        (0..self.cores.len()).filter(move |&core| {
            let awaited = &self.cores[core].awaited;
            awaited.load(SeqCst) < bound && awaited.swap(u64::MAX, SeqCst) != u64::MAX
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_needs_its_commit_the_lease_and_its_own_term() {
        let state = CommitState::new(1);
        state.bound.store(8, SeqCst);
        state.lease_until_ms.store(100, SeqCst);
        let (read, write) = (Dependency::new(1, false), Dependency::new(3, true));
        assert_eq!(state.verdict(write.at(7), 99), Verdict::Release);
        assert_eq!(state.verdict(write.at(8), 99), Verdict::Hold);
        assert_eq!(state.verdict(read.at(8), 99), Verdict::Release);
        assert_eq!(state.verdict(read.at(0), 100), Verdict::Hold);
        let mut both = write;
        both.merge(read);
        assert_eq!(state.verdict(both.at(8), 99), Verdict::Hold);
        state.first_term.store(2, SeqCst);
        assert_eq!(state.verdict(both.at(7), 99), Verdict::Discard);
        state.discards.store(true, SeqCst);
        assert_eq!(state.verdict(write.at(7), 99), Verdict::Release);
        assert_eq!(state.verdict(write.at(8), 99), Verdict::Discard);
    }
}
