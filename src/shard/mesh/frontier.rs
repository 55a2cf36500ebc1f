//! A frontier: the highest number up to which all numbered work is complete, when threads complete it in any order.
//!
//! No thread waits for a predecessor. One that is early leaves its work in a slot, and the thread that closes the gap advances the
//! frontier over it. A slot is locked only by the threads of two consecutive numbers and by their watchers, so no lock is shared
//! by all threads.

use std::ops::Range;

use super::sync::{AtomicU64, Mutex, Ordering, Padded, lock};

/// Numbers that are this far apart share a slot.
const SLOTS: usize = if cfg!(loom) { 2 } else { 256 };

/// See the module documentation. Numbers start at 1. `W` is the work that is left to do in their order.
#[derive(Debug)]
pub struct Frontier<W> {
    /// The first number that is not complete.
    next: Padded<AtomicU64>,
    slots: [Padded<Mutex<Slot<W>>>; SLOTS],
}

/// What waits for `next` to reach a number.
#[derive(Debug)]
struct Slot<W> {
    early: Vec<(Range<u64>, W)>,
    watchers: Vec<(u64, usize)>,
}

impl<W> Default for Frontier<W> {
    fn default() -> Self {
        let slot = |_| {
            let (early, watchers) = Default::default();
            Padded(Mutex::new(Slot { early, watchers }))
        };
        Frontier {
            next: Padded(AtomicU64::new(1)),
            slots: std::array::from_fn(slot),
        }
    }
}

impl<W> Frontier<W> {
    /// Whether all numbers up to this one are complete. True for zero.
    #[inline]
    pub fn includes(&self, number: u64) -> bool {
        number == 0 || number < self.next.0.load(Ordering::SeqCst)
    }

    /// The same. If not, the call of `complete` that passes `number` returns `watcher`.
    pub fn includes_or_watch(&self, number: u64, watcher: usize) -> bool {
        let mut slot = lock(self.slot(number + 1));
        let includes = self.includes(number);
        if !includes && !slot.watchers.contains(&(number + 1, watcher)) {
            slot.watchers.push((number + 1, watcher));
        }
        includes
    }

    /// Completes a range of numbers, and returns the watchers to wake. Only the last number of a range may be watched.
    ///
    /// `in_order` gets the first number and the work of each range just before the frontier passes it. That may be none, or
    /// include ranges of other threads. Its calls on all threads are in ascending order and never overlap.
    pub fn complete(
        &self,
        numbers: Range<u64>,
        work: W,
        mut in_order: impl FnMut(u64, W),
    ) -> Vec<usize> {
        assert!(numbers.start > 0 && !numbers.is_empty());
        let mut watchers = Vec::new();
        if !self.includes(numbers.start - 1) {
            let mut slot = lock(self.slot(numbers.start));
            // The predecessor advances the frontier before it locks this slot.
            if !self.includes(numbers.start - 1) {
                slot.early.push((numbers, work));
                return watchers;
            }
        }
        let mut head = Some((numbers, work));
        while let Some((Range { start, end }, work)) = head {
            in_order(start, work);
            let before = self.next.0.swap(end, Ordering::SeqCst);
            assert_eq!(before, start, "each number is completed once");
            let mut slot = lock(self.slot(end));
            let due = slot.watchers.extract_if(.., |(next, _)| *next == end);
            watchers.extend(due.map(|(_, watcher)| watcher));
            let successor = slot.early.iter().position(|(it, _)| it.start == end);
            head = successor.map(|index| slot.early.swap_remove(index));
        }
        watchers
    }

    fn slot(&self, number: u64) -> &Mutex<Slot<W>> {
        &self.slots[number as usize % SLOTS].0
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    #[test]
    fn the_thread_that_closes_a_gap_passes_all_early_ranges_in_order() {
        let (frontier, mut passed) = (Frontier::default(), Vec::new());
        let ranges = 10 * SLOTS as u64;
        assert!(!frontier.includes_or_watch(4, 7));
        for range in (0..ranges).rev() {
            assert!(passed.is_empty() && !frontier.includes(1));
            let numbers = 2 * range + 1..2 * range + 3;
            let watchers = frontier.complete(numbers, range, |_, range| passed.push(range));
            assert_eq!(watchers, if range == 0 { vec![7] } else { vec![] });
        }
        assert!(passed.into_iter().eq(0..ranges));
        assert!(frontier.includes(2 * ranges) && !frontier.includes(2 * ranges + 1));
    }
}
