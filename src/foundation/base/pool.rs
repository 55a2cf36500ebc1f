//! A queue of blocking jobs, with threads that start on demand and end when idle. With one thread, the jobs run in order.
//!
//! A job wakes the thread that became idle last, so that a trickle of jobs does not keep all threads alive. At the thread limit
//! (`ulimit -u`, `pids.max`), a job waits for a thread that the pool already has. Without any, the [`Fallback`] applies.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use super::affinity::Helper;
use super::reserve_thread;

type Job = Box<dyn FnOnce() + Send>;

/// What happens to the jobs of a pool that has no thread and cannot start one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// They run on the reserve thread, or on the caller's if there is none.
    Reserve,
    /// They run on the caller's thread.
    Caller,
    /// They are dropped.
    Cancel,
}

/// A handle to a pool. Its jobs still run after the handle is dropped.
#[derive(Clone)]
pub struct Pool(Arc<Shared>);

struct Shared {
    name: &'static str,
    threads_max: usize,
    idle_max: Duration,
    fallback: Fallback,
    state: Mutex<State>,
    drained: Condvar,
}

#[derive(Default)]
struct State {
    jobs: VecDeque<Job>,
    /// Jobs that are queued or running.
    unfinished: usize,
    running: usize,
    /// Threads that were requested and have not run yet. One whose start failed counts until its fallback has emptied the queue.
    starting: usize,
    /// The running threads that stay however long they are idle.
    permanent: usize,
    /// Parked threads, the most recently used last.
    idle: Vec<Thread>,
}

/// The result of a job, once it has finished.
#[derive(Debug)]
pub struct Pending<T>(Arc<Mutex<Option<T>>>);

impl<T> Pending<T> {
    /// The result, unless the job is unfinished or the result was taken before.
    pub fn take(&self) -> Option<T> {
        lock(&self.0).take()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pool {
    /// A pool of threads called `name`, each of which ends after `idle_max` without a job.
    pub fn new(
        name: &'static str,
        threads_max: usize,
        idle_max: Duration,
        fallback: Fallback,
    ) -> Pool {
        let (state, drained) = Default::default();
        Pool(Arc::new(Shared {
            name,
            threads_max,
            idle_max,
            fallback,
            state,
            drained,
        }))
    }

    /// A pool whose jobs run one after another, even at the thread limit.
    pub fn serial(name: &'static str) -> Pool {
        Pool::new(name, 1, Duration::from_secs(1), Fallback::Reserve)
    }

    /// Starts a thread now, and keeps one from then on.
    pub fn keep_one_thread(&self) -> io::Result<()> {
        let mut state = self.state();
        state.permanent = 1;
        self.grow(state)
    }

    /// Queues a job.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        self.submit_boxed(Box::new(job));
    }

    /// Queues a job that has a result.
    pub fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Pending<T> {
        let slot = Arc::new(Mutex::new(None));
        let pending = Pending(slot.clone());
        self.submit(move || {
            let result = job();
            *lock(&slot) = Some(result);
        });
        pending
    }

    /// The number of jobs that are queued or running.
    pub fn unfinished(&self) -> usize {
        self.state().unfinished
    }

    /// Blocks until all jobs have finished, or for `limit`.
    pub fn wait(&self, limit: Duration) {
        let drained = &self.0.drained;
        drop(drained.wait_timeout_while(self.state(), limit, |state| state.unfinished > 0));
    }

    /// Blocks until all jobs have finished. For shutdown only.
    pub fn flush(&self) {
        let drained = &self.0.drained;
        drop(drained.wait_while(self.state(), |state| state.unfinished > 0));
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }

    fn submit_boxed(&self, job: Job) {
        let mut state = self.state();
        state.jobs.push_back(job);
        state.unfinished += 1;
        if let Some(thread) = state.idle.pop() {
            drop(state);
            thread.unpark();
        } else if state.running + state.starting < self.0.threads_max {
            self.grow(state).ok();
        }
    }

    /// Starts a thread, without making other callers wait for the lock meanwhile. The queued jobs are handled even if that fails.
    fn grow(&self, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        state.starting += 1;
        drop(state);
        let pool = self.clone();
        let started = Helper::named(self.0.name).spawn(move || pool.serve());
        started.map(drop).inspect_err(|_| self.on_failed_start())
    }

    fn on_failed_start(&self) {
        let mut state = self.state();
        if state.running + state.starting > 1 {
            state.starting -= 1;
            return;
        }
        drop(state);
        let pool = self.clone();
        let drain = move || {
            let cancels = pool.0.fallback == Fallback::Cancel;
            pool.drain(pool.state(), cancels).starting -= 1;
        };
        if self.0.fallback != Fallback::Reserve
            || reserve_thread::spawn(self.0.name, drain.clone()).is_err()
        {
            drain();
        }
    }

    /// Runs or cancels jobs until the queue is empty.
    fn drain<'a>(
        &'a self,
        mut state: MutexGuard<'a, State>,
        cancels: bool,
    ) -> MutexGuard<'a, State> {
        while let Some(job) = state.jobs.pop_front() {
            drop(state);
            match cancels {
                true => drop(job),
                false => job(),
            }
            state = self.state();
            state.unfinished -= 1;
            if state.unfinished == 0 {
                self.0.drained.notify_all();
            }
        }
        state
    }

    fn serve(&self) {
        let (this, mut last_job) = (thread::current(), Instant::now());
        let mut state = self.state();
        state.starting -= 1;
        state.running += 1;
        loop {
            if !state.jobs.is_empty() {
                state = self.drain(state, false);
                last_job = Instant::now();
            }
            let time_left = self.0.idle_max.saturating_sub(last_job.elapsed());
            if time_left.is_zero() && state.running > state.permanent {
                state.running -= 1;
                return;
            }
            state.idle.push(this.clone());
            drop(state);
            match time_left.is_zero() {
                true => thread::park(),
                false => thread::park_timeout(time_left),
            }
            state = self.state();
            state.idle.retain(|thread| thread.id() != this.id());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{RwLock, mpsc};

    use super::*;

    #[test]
    fn the_pool_grows_with_concurrent_jobs_and_shrinks_under_a_trickle() {
        const HANG: Duration = Duration::from_secs(120);
        const THREADS_MAX: usize = 64;
        static DISK: RwLock<()> = RwLock::new(());
        let pool = Pool::new(
            "test",
            THREADS_MAX,
            Duration::from_millis(200),
            Fallback::Caller,
        );
        pool.keep_one_thread().unwrap();
        let (begin, begun) = mpsc::channel();
        let submit = || {
            let begin = begin.clone();
            pool.submit(move || {
                begin.send(()).unwrap();
                drop(DISK.read());
            });
        };
        let await_jobs = |count| (0..count).for_each(|_| begun.recv_timeout(HANG).unwrap());

        let stall = DISK.write();
        (0..THREADS_MAX + 10).for_each(|_| submit());
        await_jobs(THREADS_MAX);
        assert_eq!(pool.state().jobs.len(), 10);
        drop(stall);
        await_jobs(10);

        let deadline = Instant::now() + HANG;
        while pool.state().running > 1 {
            assert!(Instant::now() < deadline, "idle threads do not exit");
            submit();
            await_jobs(1);
            // A job that finds every thread busy would rightly start another.
            let is_idle = |state: MutexGuard<'_, State>| state.idle.len() == state.running;
            while !is_idle(pool.state()) {
                thread::yield_now();
            }
        }
        thread::sleep(2 * pool.0.idle_max);
        assert_eq!(pool.state().running, 1, "the last thread stays");
    }

    #[test]
    fn without_a_thread_jobs_run_in_order_or_are_cancelled() {
        for (fallback, expected) in [
            (Fallback::Reserve, 3),
            (Fallback::Caller, 3),
            (Fallback::Cancel, 0),
        ] {
            let pool = Pool::new("test", 1, Duration::ZERO, fallback);
            let (done, order) = mpsc::channel();
            pool.state().starting = 1;
            for (number, done) in std::iter::repeat_n(done, 3).enumerate() {
                pool.submit(move || done.send(number).unwrap());
            }
            pool.on_failed_start();
            assert!(order.iter().eq(0..expected));
            let later = pool.compute(|| 7);
            pool.flush();
            assert_eq!(later.take(), Some(7));
        }
    }
}
