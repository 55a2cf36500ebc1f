//! Lets the threads that replay the logs of a generation meet for a command that needs several shards (`effect/loan.rs`).
//!
//! Each lender deposits its shard and waits. The borrower waits for all of them, runs the command, and returns the shards.
//!
//! There is no deadlock, whatever the logs contain. A thread waits only for a log that has not reached the number of its loan, or
//! for a borrower at that number, so every chain of waits descends. A waiting thread does not count for the [`Pace`], because its
//! partners may have to pass its moment to reach their records.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

use slotwise_shard::Shard;

use super::pace::Pace;

/// Why a loan does not take place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Absence {
    /// The log of this shard lacks its record, so it has lost data.
    Missing(usize),
    /// The thread of a partner has stopped with an error.
    Failed,
}

/// The state of all threads.
pub(super) struct Rendezvous<'a> {
    logs: Mutex<Vec<LogState>>,
    wakers: Vec<Condvar>,
    pace: &'a Pace,
}

#[derive(Default)]
struct LogState {
    /// The highest number of a loan that it has read; `u64::MAX` when its thread has ended.
    reached: u64,
    has_failed: bool,
    role: Role,
    /// The shard of a lender, except while the borrower has it.
    deposit: Option<Box<Shard>>,
}

/// What a thread does for the loan with a number.
#[derive(Default, PartialEq, Eq)]
enum Role {
    #[default]
    None,
    /// It waits for these lenders, or has their shards.
    Borrows(u64, Vec<usize>),
    /// It waits for this borrower.
    Lends(u64, usize),
}

impl LogState {
    fn absence(&self, index: usize) -> Absence {
        match self.has_failed {
            true => Absence::Failed,
            false => Absence::Missing(index),
        }
    }
}

/// Whether all `lenders` have arrived; `None` while the borrower has to wait.
fn attendance(
    logs: &[LogState],
    (number, borrower): (u64, usize),
    lenders: &[usize],
) -> Option<Result<(), Absence>> {
    let mut is_complete = true;
    for &index in lenders {
        let log = &logs[index];
        if log.role != Role::Lends(number, borrower) {
            if log.reached >= number {
                return Some(Err(log.absence(index)));
            }
            is_complete = false;
        }
    }
    is_complete.then_some(Ok(()))
}

impl<'a> Rendezvous<'a> {
    pub fn new(logs: usize, pace: &'a Pace) -> Self {
        Rendezvous {
            logs: Mutex::new((0..logs).map(|_| LogState::default()).collect()),
            wakers: (0..logs).map(|_| Condvar::new()).collect(),
            pace,
        }
    }

    /// One for each log, in order.
    pub fn seats(&self) -> impl Iterator<Item = Seat<'_>> {
        (0..self.wakers.len()).map(|index| Seat {
            rendezvous: self,
            index,
            is_finished: false,
        })
    }

    /// Lets a waiting thread continue. It counts for the pace at once, so that no other log runs ahead until it is scheduled.
    fn wake(&self, index: usize) {
        self.pace.resume(index);
        self.wakers[index].notify_one();
    }
}

/// One log's entry in a [`Rendezvous`]. Once it is dropped, nothing waits for that log.
pub(super) struct Seat<'a> {
    rendezvous: &'a Rendezvous<'a>,
    index: usize,
    is_finished: bool,
}

type Logs<'a> = MutexGuard<'a, Vec<LogState>>;

impl<'a> Seat<'a> {
    /// Lends a shard for one command. Returns it, unless the borrower has panicked.
    pub fn lend(
        &self,
        (number, borrower): (u64, usize),
        shard: Box<Shard>,
    ) -> (Option<Box<Shard>>, Result<(), Absence>) {
        let mut logs = self.lock();
        logs[self.index].deposit = Some(shard);
        self.arrive(&mut logs, number, Role::Lends(number, borrower));
        let (mut logs, outcome) = self.wait(logs, |logs| match &logs[borrower] {
            _ if logs[self.index].role == Role::None => Some(Ok(())),
            log if log.reached < number => None,
            log if matches!(log.role, Role::Borrows(it, _) if it == number) => None,
            log => Some(Err(log.absence(borrower))),
        });
        logs[self.index].role = Role::None;
        (logs[self.index].deposit.take(), outcome)
    }

    /// Calls `run` with the shards of the `lenders`, when all have arrived.
    pub fn borrow<T>(
        &self,
        number: u64,
        lenders: &[usize],
        run: impl FnOnce(Vec<&mut Shard>) -> T,
    ) -> Result<T, Absence> {
        let (mut logs, loan) = (self.lock(), (number, self.index));
        self.arrive(&mut logs, number, Role::Borrows(number, lenders.to_vec()));
        let (mut logs, attended) = self.wait(logs, |logs| attendance(logs, loan, lenders));
        let mut outcome = None;
        if attended.is_ok() {
            let take = |index: &usize| logs[*index].deposit.take().expect("it has arrived");
            let mut shards: Vec<_> = lenders.iter().map(take).collect();
            drop(logs);
            outcome = Some(run(shards.iter_mut().map(|it| &mut **it).collect()));
            logs = self.lock();
            for (&index, shard) in lenders.iter().zip(shards) {
                (logs[index].deposit, logs[index].role) = (Some(shard), Role::None);
                self.rendezvous.wake(index);
            }
        }
        self.arrive(&mut logs, number, Role::None);
        attended.map(|()| outcome.expect("the command has run"))
    }

    /// The log has been replayed to its end.
    pub fn finish(mut self) {
        self.is_finished = true;
    }

    fn lock(&self) -> Logs<'a> {
        let logs = self.rendezvous.logs.lock();
        logs.unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes how far the log has come, and wakes the threads whose wait that may end.
    fn arrive(&self, logs: &mut [LogState], number: u64, role: Role) {
        let own = &mut logs[self.index];
        (own.reached, own.role) = (own.reached.max(number), role);
        let own = &logs[self.index];
        for (index, log) in logs.iter().enumerate() {
            let is_due = match &log.role {
                Role::Borrows(number, lenders) if lenders.contains(&self.index) => {
                    attendance(logs, (*number, index), lenders).is_some()
                }
                Role::Lends(number, borrower) if *borrower == self.index => {
                    own.reached >= *number
                        && !matches!(own.role, Role::Borrows(it, _) if it == *number)
                }
                _ => false,
            };
            if is_due {
                self.rendezvous.wake(index);
            }
        }
    }

    /// Waits until `outcome` returns one.
    fn wait<T>(
        &self,
        mut logs: Logs<'a>,
        outcome: impl Fn(&[LogState]) -> Option<T>,
    ) -> (Logs<'a>, T) {
        loop {
            if let Some(outcome) = outcome(&logs) {
                self.rendezvous.pace.resume(self.index);
                return (logs, outcome);
            }
            self.rendezvous.pace.suspend(self.index);
            let woken = self.rendezvous.wakers[self.index].wait(logs);
            logs = woken.unwrap_or_else(PoisonError::into_inner);
        }
    }
}

impl Drop for Seat<'_> {
    fn drop(&mut self) {
        let mut logs = self.lock();
        logs[self.index].has_failed = !self.is_finished;
        self.arrive(&mut logs, u64::MAX, Role::None);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;
    use slotwise_foundation::base::random::Random;
    use slotwise_foundation::config::Config;

    const LOGS: usize = 4;

    /// The number of a loan, its borrower and its lenders.
    type Record = (u64, usize, Vec<usize>);

    fn draw_logs(random: &mut Random) -> Vec<Vec<Record>> {
        let mut logs: Vec<Vec<Record>> = vec![Vec::new(); LOGS];
        for _ in 0..30 {
            let (borrower, mask) = (random.below(LOGS as u64) as usize, random.next_u64());
            let lenders = (0..LOGS).filter(|it| *it != borrower && mask >> it & 1 == 1);
            let lenders: Vec<usize> = lenders.collect();
            let all = || lenders.iter().copied().chain([borrower]);
            let last = all().filter_map(|it| Some(logs[it].last()?.0)).max();
            let record = (last.unwrap_or(0) + 1, borrower, lenders.clone());
            all().for_each(|it| logs[it].push(record.clone()));
        }
        logs
    }

    /// Replays logs whose moments are unrelated. Returns the number of commands that have run.
    fn replay(logs: &[Vec<Record>], seed: u64) -> usize {
        let (pace, runs) = (Pace::new(LOGS), &AtomicUsize::new(0));
        let rendezvous = Rendezvous::new(LOGS, &pace);
        std::thread::scope(|scope| {
            for ((lane, seat), log) in pace.lanes().zip(rendezvous.seats()).zip(logs) {
                scope.spawn(move || {
                    let (runner, index) = (lane.start(), seat.index);
                    let mut random = Random::new(seed * LOGS as u64 + index as u64);
                    let config = Arc::new(Config::default());
                    let mut shard = Box::new(Shard::new(index, LOGS, config, 1));
                    for (at, (number, borrower, lenders)) in log.iter().enumerate() {
                        runner.begin_append(10 * at as u64 + random.below(50));
                        runner.await_turn(random.below(2) << 40);
                        if *borrower != index {
                            shard = seat.lend((*number, *borrower), shard).0.unwrap();
                            assert_eq!(shard.index, index);
                            continue;
                        }
                        let ran = seat.borrow(*number, lenders, |shards| {
                            runner.await_turn(1 << 40);
                            assert!(shards.iter().map(|it| &it.index).eq(lenders));
                        });
                        runs.fetch_add(usize::from(ran.is_ok()), Relaxed);
                    }
                    seat.finish();
                });
            }
        });
        runs.load(Relaxed)
    }

    #[test]
    fn every_loan_takes_place_whatever_the_pace_demands() {
        for seed in 0..50 {
            assert_eq!(replay(&draw_logs(&mut Random::new(seed)), seed), 30);
        }
    }

    #[test]
    fn a_missing_record_costs_only_its_own_loan() {
        for seed in 0..50 {
            let mut random = Random::new(seed);
            let mut logs = draw_logs(&mut random);
            let at = random.below(logs[0].len() as u64) as usize;
            logs[0].remove(at);
            assert_eq!(replay(&logs, seed), 29);
        }
    }

    #[test]
    fn records_in_the_wrong_order_cause_no_deadlock() {
        for seed in 0..50 {
            let mut logs = draw_logs(&mut Random::new(seed));
            logs[seed as usize % LOGS].reverse();
            assert!(replay(&logs, seed) < 30);
        }
    }
}
