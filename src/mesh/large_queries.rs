//! Decides which large queries run.
//!
//! The size of a query shows only while it runs, so it joins this queue when it has grown large. The oldest always runs, and so do
//! the next ones as far as all of them together fit into a limit. `engine/request/query.rs` suspends the others.
//!
//! A query that needs the memory of open cursors steps aside until they end, and so do the later ones that would open more cursors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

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
    opens_cursor: bool,
    /// It waits for the large cursors up to this number.
    awaited_cursor: Option<u64>,
}

impl Queue {
    /// The queries that may run, if each waiting one needs at least `expected` bytes.
    fn runnable(&mut self, expected: usize) -> impl Iterator<Item = (&u64, &mut Entry)> {
        let (limit, mut total, mut is_oldest) = (self.limit, 0_usize, true);
        let mut awaits_cursors = false;
        let candidates = self.entries.iter_mut().filter(move |(_, entry)| {
            awaits_cursors |= entry.awaited_cursor.is_some();
            entry.awaited_cursor.is_none() && !(awaits_cursors && entry.opens_cursor)
        });
        candidates.take_while(move |(_, entry)| {
            let least = entry.wake.as_ref().map_or(0, |_| expected);
            total = total.saturating_add(entry.bytes.max(least));
            std::mem::take(&mut is_oldest) || total <= limit
        })
    }
}

fn wake_runnable(mut queue: MutexGuard<'_, Queue>, expected: usize) {
    let wakes: Vec<_> = queue
        .runnable(expected)
        .filter_map(|(_, it)| it.wake.take())
        .collect();
    drop(queue);
    wakes.into_iter().for_each(|wake| wake());
}

impl LargeQueries {
    /// Ends the waits for cursors with lower numbers than the oldest that is still active.
    pub fn end_cursor_waits(&self, oldest_active: impl Fn() -> Option<u64>) {
        let (mut queue, mut has_changed) = (lock(&self.0), false);
        let has_ended = |awaited: &mut u64| oldest_active().is_none_or(|it| it > *awaited);
        for entry in queue.entries.values_mut() {
            has_changed |= entry.awaited_cursor.take_if(has_ended).is_some();
        }
        if has_changed {
            wake_runnable(queue, 0);
        }
    }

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
            lacks_memory: false,
        }
    }
}

/// A query's place in the queue. Dropping it resumes the next ones.
pub struct Ticket {
    queue: Arc<Mutex<Queue>>,
    number: u64,
    was_first: bool,
    /// The query has failed at the memory limit of aggregations, and has not had its turn since.
    pub lacks_memory: bool,
}

impl Ticket {
    /// Reports the query's size. False if it has to wait, until the result of `make_wake` is called.
    pub fn may_run(
        &self,
        bytes: usize,
        limit: usize,
        opens_cursor: bool,
        make_wake: impl FnOnce() -> Wake,
    ) -> bool {
        let mut queue = lock(&self.queue);
        queue.limit = limit;
        let entry = queue.entries.entry(self.number).or_default();
        entry.bytes = entry.bytes.max(bytes);
        entry.opens_cursor = opens_cursor;
        let may_run = queue.runnable(0).any(|(number, _)| *number == self.number);
        if !may_run {
            queue.entries.entry(self.number).or_default().wake = Some(make_wake());
        }
        may_run
    }

    /// Steps aside until [`LargeQueries::end_cursor_waits`] has passed this cursor. `wake` is then called in the query's turn.
    pub fn await_cursors(&self, newest: u64, wake: Wake) {
        let mut queue = lock(&self.queue);
        let entry = queue.entries.entry(self.number).or_default();
        (entry.awaited_cursor, entry.wake) = (Some(newest), Some(wake));
        wake_runnable(queue, 0);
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
        wake_runnable(queue, expected);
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
            assert_eq!(ticket.may_run(bytes, 100, false, || wake), number == 0);
            tickets.push(ticket);
        }
        for expected in [&[1][..], &[2, 3], &[4]] {
            tickets.remove(0);
            assert_eq!(woken.try_iter().collect::<Vec<_>>(), expected);
        }
    }
}
