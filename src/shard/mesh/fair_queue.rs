//! The order in which waiting writes get their share of the write budget (`write_budget.rs`).
//!
//! This is self-clocked fair queuing among classes of sizes. Within a class, writes keep their order of arrival. The classes that have
//! waiting writes get equal numbers of bytes, so a small write passes any number of large ones, and small ones cannot starve a large one.
//!
//! Fair queuing among connections was rejected, because a client that opens a connection for each write would escape it.

use std::collections::VecDeque;

/// The largest size in each class but the last.
const CLASS_BYTES_MAX: [u64; 4] = [1 << 10, 16 << 10, 256 << 10, 4 << 20];
/// A class that has used less than its share may make up for this many bytes. So an occasional small write never waits for a large one.
const HEAD_START_BYTES: u64 = 16 << 10;

struct Class<T> {
    /// The waiting writes with their sizes.
    waiting: VecDeque<(T, u64)>,
    /// The virtual time at which the first of them finishes, or the last one has finished if none waits.
    finish: u64,
}

/// See the module documentation.
pub(super) struct FairQueue<T> {
    classes: [Class<T>; CLASS_BYTES_MAX.len() + 1],
    /// The virtual time, in bytes: the latest finish of the writes that were served.
    now: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        let class = |_| Class {
            waiting: VecDeque::new(),
            finish: 0,
        };
        FairQueue {
            classes: std::array::from_fn(class),
            now: 0,
        }
    }
}

impl<T> FairQueue<T> {
    pub fn len(&self) -> usize {
        self.classes.iter().map(|class| class.waiting.len()).sum()
    }

    /// Serves a new write without queuing it, if no waiting write precedes it and `reserve` succeeds.
    pub fn pass(&mut self, bytes: u64, reserve: impl FnOnce(u64) -> bool) -> bool {
        let finish = self.finish_of_first(bytes);
        let is_first = self.classes[class_of(bytes)].waiting.is_empty()
            && (self.first_class()).is_none_or(|first| finish <= self.classes[first].finish);
        let is_served = is_first && reserve(bytes);
        if is_served {
            self.classes[class_of(bytes)].finish = finish;
            self.now = self.now.max(finish);
        }
        is_served
    }

    pub fn push(&mut self, write: T, bytes: u64) {
        let finish = self.finish_of_first(bytes);
        let class = &mut self.classes[class_of(bytes)];
        if class.waiting.is_empty() {
            class.finish = finish;
        }
        class.waiting.push_back((write, bytes));
    }

    /// Removes the next write and returns it with its size, if `reserve` succeeds for that size.
    pub fn pop(&mut self, reserve: impl FnOnce(u64) -> bool) -> Option<(T, u64)> {
        let class = &mut self.classes[self.first_class()?];
        let served = class.waiting.pop_front_if(|(_, bytes)| reserve(*bytes))?;
        self.now = self.now.max(class.finish);
        class.finish += class.waiting.front().map_or(0, |(_, bytes)| *bytes);
        Some(served)
    }

    /// Removes the writes that fail the test. A write that moves to the front of its class inherits the turn of its predecessor.
    pub fn retain(&mut self, keeps: impl Fn(&T) -> bool) {
        for class in &mut self.classes {
            class.waiting.retain(|(write, _)| keeps(write));
            if class.waiting.is_empty() {
                class.finish = class.finish.min(self.now);
            }
        }
    }

    /// The virtual time at which a new write would finish, if its class is empty.
    fn finish_of_first(&self, bytes: u64) -> u64 {
        let earliest_start = self.now.saturating_sub(HEAD_START_BYTES);
        self.classes[class_of(bytes)].finish.max(earliest_start) + bytes
    }

    /// The index of the class whose turn it is.
    fn first_class(&self) -> Option<usize> {
        (0..self.classes.len())
            .filter(|index| !self.classes[*index].waiting.is_empty())
            .min_by_key(|index| self.classes[*index].finish)
    }
}

fn class_of(bytes: u64) -> usize {
    CLASS_BYTES_MAX.partition_point(|bytes_max| *bytes_max < bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_write_passes_large_ones_that_wait() {
        let mut queue = FairQueue::default();
        (0..100).for_each(|number| queue.push(number, 1 << 20));
        for number in 0..100 {
            assert!(queue.pass(30, |_| true));
            assert!(!queue.pass(1 << 20, |_| true));
            assert_eq!(queue.pop(|_| false), None);
            assert_eq!(queue.pop(|_| true), Some((number, 1 << 20)));
        }
    }

    #[test]
    fn busy_classes_get_equal_numbers_of_bytes() {
        let sizes = [1 << 10, (1 << 10) + 1, 100_000, 1 << 20, 5 << 20];
        let mut queue = FairQueue::default();
        let mut served = [0; 5];
        (0..5).for_each(|writer| queue.push(writer, sizes[writer]));
        while served[4] < 50 << 20 {
            let (writer, bytes) = queue.pop(|_| true).unwrap();
            served[writer] += bytes;
            queue.push(writer, bytes);
        }
        assert!(
            served
                .iter()
                .all(|bytes| bytes.abs_diff(50 << 20) <= 1 << 20)
        );
    }

    #[test]
    fn small_writes_pass_a_large_one_only_for_as_many_bytes_as_it_has() {
        let mut queue = FairQueue::default();
        queue.push("large", 100_000);
        let passed = (0..1000).filter(|_| queue.pass(1000, |_| true));
        assert_eq!(passed.count(), 100);
        queue.retain(|_| false);
        assert!(queue.len() == 0 && queue.pass(1000, |_| true));
    }
}
