//! Decides which large queries run.
//!
//! The size of a query shows only while it runs, so it joins this queue when it has grown large. The oldest always runs, and so do
//! the next ones as far as all of them together fit into a limit. `engine/request/query.rs` suspends the others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::sync::lock;

type Wake = Box<dyn FnOnce() + Send>;

/// See the module documentation.
#[derive(Default)]
pub struct LargeQueries(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// By ticket number.
    entries: BTreeMap<u64, Entry>,
    last_number: u64,
    limit: usize,
}

#[derive(Default)]
struct Entry {
    /// The most memory that it has held.
    bytes: usize,
    /// Set while it waits.
    wake: Option<Wake>,
}

impl Queue {
    /// The queries that may run, if each waiting one needs at least `expected` bytes.
    fn runnable(&mut self, expected: usize) -> impl Iterator<Item = (&u64, &mut Entry)> {
        let (limit, mut total, mut is_oldest) = (self.limit, 0_usize, true);
        self.entries.iter_mut().take_while(move |(_, entry)| {
            let least = entry.wake.as_ref().map_or(0, |_| expected);
            total = total.saturating_add(entry.bytes.max(least));
            std::mem::take(&mut is_oldest) || total <= limit
        })
    }
}

impl LargeQueries {
    /// Adds a query at the end.
    pub fn join(&self) -> Ticket {
        let mut queue = lock(&self.0);
        queue.last_number += 1;
        let (number, was_first) = (queue.last_number, queue.entries.is_empty());
        queue.entries.insert(number, Entry::default());
        Ticket {
            queue: self.0.clone(),
            number,
            was_first,
        }
    }
}

/// A query's place in the queue. Dropping it resumes the next ones.
pub struct Ticket {
    queue: Arc<Mutex<Queue>>,
    number: u64,
    was_first: bool,
}

impl Ticket {
    /// Reports the query's size. False if it has to wait, until the result of `make_wake` is called.
    pub fn may_run(&self, bytes: usize, limit: usize, make_wake: impl FnOnce() -> Wake) -> bool {
        let mut queue = lock(&self.queue);
        queue.limit = limit;
        let entry = queue.entries.entry(self.number).or_default();
        entry.bytes = entry.bytes.max(bytes);
        let may_run = queue.runnable(0).any(|(number, _)| *number == self.number);
        if !may_run {
            queue.entries.entry(self.number).or_default().wake = Some(make_wake());
        }
        may_run
    }

    /// Whether another query has been in the queue at the same time.
    pub fn was_contended(&self) -> bool {
        !self.was_first || lock(&self.queue).last_number != self.number
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = lock(&self.queue);
        // The queries of a burst tend to be alike. If the next ones are larger, they wait again.
        let expected = queue.entries.remove(&self.number).map_or(0, |it| it.bytes);
        let wakes: Vec<_> = queue
            .runnable(expected)
            .filter_map(|(_, it)| it.wake.take())
            .collect();
        drop(queue);
        wakes.into_iter().for_each(|wake| wake());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_runs_at_any_size_and_resumes_as_many_as_fit() {
        let (queries, (sender, woken)) = (LargeQueries::default(), std::sync::mpsc::channel());
        let mut tickets = Vec::new();
        for (number, bytes) in [500, 40, 1, 1, 1].into_iter().enumerate() {
            let (ticket, sender) = (queries.join(), sender.clone());
            let wake: Wake = Box::new(move || _ = sender.send(number));
            assert_eq!(ticket.may_run(bytes, 100, || wake), number == 0);
            tickets.push(ticket);
        }
        for expected in [&[1][..], &[2, 3], &[4]] {
            tickets.remove(0);
            assert_eq!(woken.try_iter().collect::<Vec<_>>(), expected);
        }
    }
}
