//! Keeps the logs of a generation in step during replay, so that loading needs about the memory that the server had.
//!
//! A thread's *lead* is what it has allocated for appends that are later than the slowest thread's. It waits while that exceeds its
//! share of the allowance, so a log that only overwrites keys never waits. The slowest thread has no lead, which rules out a deadlock.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use slotwise_foundation::base::allocator::{self, Allocation};
use slotwise_foundation::base::system::resident_bytes;
use slotwise_store::persistence::aof::reader::SpareBuffer;

/// The leads of all threads together may take this fraction of the resident memory, and so may freed pages.
const ALLOWANCE_DIVISOR: u64 = 16;
const ALLOWANCE_MIN: u64 = 2 << 20;
/// A thread publishes its progress after allocating this much, and before each read.
const STEP_BYTES: u64 = 128 << 10;
/// Resident memory is measured after this much input or growth.
const MEASURE_BYTES: u64 = 1 << 20;

/// The progress of all threads.
pub(super) struct Pace {
    threads: Mutex<Vec<Progress>>,
    wakers: Vec<Condvar>,
    /// The highest resident memory after freed pages were returned.
    needed_bytes: AtomicU64,
    unmeasured_bytes: AtomicU64,
    spare_buffer: Arc<SpareBuffer>,
}

#[derive(Clone, Default)]
struct Progress {
    /// All earlier appends of the log are replayed.
    moment: u64,
    /// The thread waits until all have reached this moment.
    awaited: Option<u64>,
    /// The thread waits for a loan (`rendezvous.rs`), so none waits for its moment.
    is_suspended: bool,
}

impl Pace {
    pub fn new(logs: usize) -> Self {
        Pace {
            threads: Mutex::new(vec![Progress::default(); logs]),
            wakers: (0..logs).map(|_| Condvar::new()).collect(),
            needed_bytes: AtomicU64::new(0),
            unmeasured_bytes: AtomicU64::new(0),
            spare_buffer: Arc::default(),
        }
    }

    /// One for each log, in order.
    pub fn lanes(&self) -> impl Iterator<Item = Lane<'_>> {
        (0..self.wakers.len()).map(|index| Lane { pace: self, index })
    }

    /// Lets the other logs pass the moment of this one, until [`Pace::resume`].
    pub fn suspend(&self, index: usize) {
        let mut threads = self.lock();
        threads[index].is_suspended = true;
        self.wake_due(&mut threads);
    }

    pub fn resume(&self, index: usize) {
        self.lock()[index].is_suspended = false;
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Progress>> {
        self.threads.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the threads whose wait is over, and returns the moment of the slowest log.
    fn wake_due(&self, threads: &mut [Progress]) -> u64 {
        let running = threads.iter().filter(|it| !it.is_suspended);
        let slowest = running.fold(u64::MAX, |least, it| least.min(it.moment));
        for (thread, waker) in threads.iter_mut().zip(&self.wakers) {
            if thread.awaited.take_if(|it| *it <= slowest).is_some() {
                waker.notify_one();
            }
        }
        slowest
    }

    fn allowance(&self) -> u64 {
        (self.needed_bytes.load(Relaxed) / ALLOWANCE_DIVISOR).max(ALLOWANCE_MIN)
    }

    /// Returns freed pages to the system before they raise the peak. The allocator would keep them for the thread that had them.
    fn trim(&self, new_bytes: u64) {
        if self.unmeasured_bytes.fetch_add(new_bytes, Relaxed) + new_bytes < MEASURE_BYTES {
            return;
        }
        self.unmeasured_bytes.store(0, Relaxed);
        if resident_bytes() + new_bytes > self.needed_bytes.load(Relaxed) + self.allowance() {
            allocator::purge();
            self.needed_bytes.fetch_max(resident_bytes(), Relaxed);
        }
    }
}

/// One log's entry in a [`Pace`]. Once it is dropped, nothing waits for that log.
pub(super) struct Lane<'a> {
    pace: &'a Pace,
    index: usize,
}

impl<'a> Lane<'a> {
    /// Must be called on the thread that replays the log.
    pub fn start(self) -> Runner<'a> {
        let allocation = Allocation::of_this_thread();
        Runner {
            lane: self,
            balance: Cell::new(allocation.balance()),
            allocation,
            moment: Cell::new(0),
            lead: RefCell::default(),
        }
    }

    /// Records the log's moment, and returns that of the slowest log.
    fn publish(&self, moment: u64) -> (u64, MutexGuard<'a, Vec<Progress>>) {
        let mut threads = self.pace.lock();
        threads[self.index].moment = moment;
        (self.pace.wake_due(&mut threads), threads)
    }

    /// Publishes `moment`, and waits until all logs have reached `awaited`.
    fn wait(&self, moment: u64, awaited: u64) {
        assert!(awaited <= moment, "a thread cannot wait for itself");
        let (slowest, mut threads) = self.publish(moment);
        threads[self.index].awaited = (slowest < awaited).then_some(awaited);
        drop(
            self.pace.wakers[self.index]
                .wait_while(threads, |all| all[self.index].awaited.is_some()),
        );
    }
}

impl Drop for Lane<'_> {
    fn drop(&mut self) {
        drop(self.publish(u64::MAX));
    }
}

/// Paces the thread that replays one log.
pub(super) struct Runner<'a> {
    lane: Lane<'a>,
    allocation: Allocation,
    /// The thread's allocations at the last step.
    balance: Cell<u64>,
    moment: Cell<u64>,
    lead: RefCell<Lead>,
}

#[derive(Default)]
struct Lead {
    /// The moment and growth of each step, oldest first.
    steps: VecDeque<(u64, u64)>,
    bytes: u64,
}

impl Runner<'_> {
    /// Must be called before an append is replayed. It may wait.
    #[inline]
    pub fn begin_append(&self, moment: u64) {
        self.moment.set(moment.max(self.moment.get()));
        if self.growth() >= STEP_BYTES {
            self.step(0);
        }
    }

    /// Waits until all earlier appends are replayed. It precedes a command that may allocate about `bytes` at once.
    pub fn await_turn(&self, bytes: u64) {
        if bytes > self.share() {
            self.lane.wait(self.moment.get(), self.moment.get());
            self.lane.pace.trim(bytes);
        }
    }

    /// The buffer for large commands that all threads share.
    pub fn spare_buffer(&self) -> Arc<SpareBuffer> {
        self.lane.pace.spare_buffer.clone()
    }

    fn share(&self) -> u64 {
        let pace = self.lane.pace;
        (pace.allowance() / pace.wakers.len() as u64).max(2 * STEP_BYTES)
    }

    fn growth(&self) -> u64 {
        (self.allocation.balance().wrapping_sub(self.balance.get()) as i64).max(0) as u64
    }

    fn step(&self, input_bytes: u64) {
        let (moment, growth, share) = (self.moment.get(), self.growth(), self.share());
        self.balance.set(self.allocation.balance());
        let slowest = self.lane.publish(moment).0;
        let Lead { steps, bytes } = &mut *self.lead.borrow_mut();
        steps.extend((growth > 0).then_some((moment, growth)));
        *bytes += growth;
        while let Some(&(_, growth)) = steps.front().filter(|step| step.0 <= slowest) {
            *bytes -= growth;
            steps.pop_front();
        }
        if *bytes > share {
            // Waiting for half of the share saves wakeups.
            let mut awaited = 0;
            while *bytes > share / 2
                && let Some((moment, growth)) = steps.pop_front()
            {
                (awaited, *bytes) = (moment, *bytes - growth);
            }
            self.lane.wait(moment, awaited);
        }
        self.lane.pace.trim(growth.max(input_bytes));
    }
}

/// Input that takes a step before each read, which paces long appends too.
pub(super) struct Paced<'a, R>(pub R, pub Option<&'a Runner<'a>>);

impl<R: Read> Read for Paced<'_, R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if let Some(runner) = self.1 {
            runner.step(into.len() as u64);
        }
        self.0.read(into)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_commands_run_in_the_order_of_their_moments_even_if_a_log_never_starts() {
        let (pace, order) = (Pace::new(4), &Mutex::new(Vec::new()));
        std::thread::scope(|scope| {
            for lane in pace.lanes().filter(|lane| lane.index < 3) {
                scope.spawn(move || {
                    let (first, runner) = (lane.index as u64 + 1, lane.start());
                    for moment in (first..100).step_by(3) {
                        runner.begin_append(moment);
                        runner.await_turn(1 << 40);
                        order.lock().unwrap().push(moment);
                    }
                });
            }
        });
        assert_eq!(*order.lock().unwrap(), Vec::from_iter(1..100));
    }
}
