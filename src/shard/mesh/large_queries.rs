//! Decides which large queries run, and counts the memory of their cursors.
//!
//! The size of a query shows only while it runs, so it joins this queue when it has grown large. The oldest always runs, and so do
//! the next ones as far as all of them together fit into a limit. `engine/request/query.rs` suspends the others.
//!
//! A cursor is in flight while it is being read, and otherwise counts like the output of a stalled client. It adds nothing to the load,
//! which would slow its reader: the memory limit of aggregations bounds it instead.
//! A query that needs the memory of open cursors steps aside until they end, and so do the later ones that would open more cursors.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::sync::lock;
use slotwise_foundation::base::accounting::InFlight;

/// A cursor has stalled after this time without a read. No query waits for it then: its reader may be the client that waits.
const CURSOR_STALL_MS: i64 = 3_000;
/// Nor does a query wait for a cursor of this age, or for one that is too small to count toward the memory limit of aggregations.
const CURSOR_AGE_MS_MAX: i64 = 30_000;
const CURSOR_BYTES_MIN: usize = 256 << 10;

type Wake = Box<dyn FnOnce() + Send>;

/// See the module documentation.
#[derive(Default)]
pub struct LargeQueries(Arc<Mutex<Queue>>);

#[derive(Default)]
struct Queue {
    /// By ticket number.
    entries: BTreeMap<u64, Entry>,
    cursors: BTreeMap<u64, Cursor>,
    last_number: u64,
    limit: usize,
    /// The memory of stalled cursors at the last check.
    stalled_bytes: u64,
}

#[derive(Default)]
struct Cursor {
    bytes: usize,
    /// Has those bytes, unless it has stalled.
    in_flight: Option<InFlight>,
    read_ms: i64,
    /// Until when queries wait for it, unless it stalls.
    awaited_until_ms: Option<i64>,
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
    /// The numbers of the cursors that are worth waiting for.
    fn active_cursors(&self) -> impl DoubleEndedIterator<Item = u64> {
        let cursors = self.cursors.iter();
        cursors
            .filter(|(_, it)| it.in_flight.is_some() && it.awaited_until_ms.is_some())
            .map(|(number, _)| *number)
    }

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

/// Resumes the queries whose awaited cursors have all ended or stalled.
fn end_cursor_waits(mut queue: MutexGuard<'_, Queue>) {
    let (oldest, mut has_changed) = (queue.active_cursors().next(), false);
    let has_ended = |awaited: &mut u64| oldest.is_none_or(|it| it > *awaited);
    for entry in queue.entries.values_mut() {
        has_changed |= entry.awaited_cursor.take_if(has_ended).is_some();
    }
    if has_changed {
        wake_runnable(queue, 0);
    }
}

impl LargeQueries {
    /// Finds the cursors that have stalled. Returns the change of their memory since the last call, modulo 2^64.
    pub fn check_cursors(&self, now_ms: i64) -> u64 {
        let (mut queue, mut stalled) = (lock(&self.0), 0_u64);
        for cursor in queue.cursors.values_mut() {
            cursor.awaited_until_ms.take_if(|it| *it <= now_ms);
            if now_ms >= cursor.read_ms + CURSOR_STALL_MS {
                cursor.in_flight = None;
                stalled += cursor.bytes as u64;
            }
        }
        let before = std::mem::replace(&mut queue.stalled_bytes, stalled);
        end_cursor_waits(queue);
        stalled.wrapping_sub(before)
    }

    /// Adds a query at the end.
    pub fn join(&self) -> Ticket {
        let mut queue = lock(&self.0);
        let ticket = self.next_ticket(&mut queue);
        queue.entries.insert(ticket.number, Entry::default());
        ticket
    }

    /// Adds a cursor of about this size.
    pub fn open_cursor(&self, bytes: usize, now_ms: i64) -> Ticket {
        let mut queue = lock(&self.0);
        let ticket = self.next_ticket(&mut queue);
        queue
            .cursors
            .entry(ticket.number)
            .or_default()
            .awaited_until_ms = (bytes >= CURSOR_BYTES_MIN).then_some(now_ms + CURSOR_AGE_MS_MAX);
        ticket
    }

    fn next_ticket(&self, queue: &mut Queue) -> Ticket {
        queue.last_number += 1;
        Ticket {
            queue: self.0.clone(),
            number: queue.last_number,
            was_first: queue.entries.is_empty() && queue.active_cursors().next().is_none(),
            lacks_memory: false,
        }
    }
}

/// The place of a query or cursor. Dropping it resumes the next queries.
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

    /// Steps aside for the cursors that are being read, until the result of `make_wake` is called. False if there are none.
    pub fn await_cursors(&self, make_wake: impl FnOnce() -> Wake) -> bool {
        let mut queue = lock(&self.queue);
        let Some(newest) = queue.active_cursors().next_back() else {
            return false;
        };
        let entry = queue.entries.entry(self.number).or_default();
        (entry.awaited_cursor, entry.wake) = (Some(newest), Some(make_wake()));
        wake_runnable(queue, 0);
        true
    }

    /// Notes that a query has used this cursor, and has changed its memory.
    pub fn note_read(&self, change: isize, bytes_max: usize, now_ms: i64) {
        let mut queue = lock(&self.queue);
        let cursor = queue.cursors.entry(self.number).or_default();
        let counted = cursor.in_flight.as_ref().map_or(0, |_| cursor.bytes);
        cursor.bytes = cursor.bytes.saturating_add_signed(change).min(bytes_max);
        cursor
            .in_flight
            .get_or_insert_default()
            .adopt(cursor.bytes.wrapping_sub(counted) as u64);
        cursor.read_ms = now_ms;
    }

    /// Whether another query or an active cursor has been there at the same time.
    pub fn was_contended(&self) -> bool {
        let queue = lock(&self.queue);
        !self.was_first
            || queue.last_number != self.number
            || queue.active_cursors().next().is_some()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = lock(&self.queue);
        if queue.cursors.remove(&self.number).is_some() {
            return end_cursor_waits(queue);
        }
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
