//! Runs fsync on a thread pool, so that no core waits for the disk: with epoll, for cores bound to CPUs, and when io_uring cannot run it.
//!
//! The pool grows with the number of concurrent syncs, which a file system can commit together, and shrinks to one thread when they
//! stop. A job wakes the thread that became idle last, so that a trickle of jobs does not keep all threads alive.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use crate::base::affinity::Helper;

use super::wake::WakeHandle;

/// Further syncs wait in the queue.
const THREADS_MAX: usize = 64;

/// Shared by all rings. Its threads outlast the pause between two rounds of `appendfsync everysec`.
static POOL: Pool = Pool::new(Duration::from_secs(5));

type Job = Box<dyn FnOnce() + Send>;

/// What has been synced for one ring.
struct Done {
    /// The caller's marks, each with 0 or a negative errno.
    results: Mutex<Vec<(u64, i32)>>,
    wake: WakeHandle,
}

/// The syncs of one ring.
pub struct Syncs {
    done: Arc<Done>,
    under_way: usize,
}

impl Syncs {
    /// `wake` reaches the ring.
    pub fn new(wake: WakeHandle) -> Self {
        let results = Mutex::default();
        Syncs {
            done: Arc::new(Done { results, wake }),
            under_way: 0,
        }
    }

    /// Begins to sync a file, which stays open until `take` has said that it is over.
    pub fn begin(&mut self, fd: RawFd, token: u64) {
        let done = self.done.clone();
        self.under_way += 1;
        POOL.submit(Box::new(move || {
            let result = sync(fd);
            done.lock().push((token, result));
            done.wake.wake();
        }));
    }

    /// Those that are over.
    #[inline]
    pub fn take(&mut self) -> Vec<(u64, i32)> {
        if self.under_way == 0 {
            return Vec::new();
        }
        let results = std::mem::take(&mut *self.done.lock());
        self.under_way -= results.len();
        results
    }
}

impl Done {
    fn lock(&self) -> MutexGuard<'_, Vec<(u64, i32)>> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns 0 or a negative errno.
fn sync(fd: RawFd) -> i32 {
    loop {
        // SAFETY: takes no pointers; the caller keeps the file open.
        if unsafe { libc::fdatasync(fd) } == 0 {
            return 0;
        }
        match io::Error::last_os_error().raw_os_error() {
            Some(libc::EINTR) => {}
            errno => return -errno.unwrap_or(libc::EIO),
        }
    }
}

/// Starts the first thread of the pool in advance: it is needed most when no thread can be started.
pub fn start_sync_thread() -> io::Result<()> {
    POOL.grow(POOL.lock())
}

struct Pool {
    state: Mutex<State>,
    /// A thread exits after this long without a job, unless it is the last.
    idle_max: Duration,
}

struct State {
    jobs: VecDeque<Job>,
    running: usize,
    /// Threads that were requested and have not run yet. Their start may still fail.
    starting: usize,
    /// Parked threads, the most recently used last.
    idle: Vec<Thread>,
}

impl Pool {
    const fn new(idle_max: Duration) -> Pool {
        let state = Mutex::new(State {
            jobs: VecDeque::new(),
            running: 0,
            starting: 0,
            idle: Vec::new(),
        });
        Pool { state, idle_max }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn submit(&'static self, job: Job) {
        let mut state = self.lock();
        state.jobs.push_back(job);
        if let Some(thread) = state.idle.pop() {
            drop(state);
            thread.unpark();
        } else if state.running + state.starting < THREADS_MAX && self.grow(state).is_err() {
            let mut state = self.lock();
            if state.running + state.starting == 0 {
                // Blocking the core is the only way left to sync.
                let jobs = std::mem::take(&mut state.jobs);
                drop(state);
                jobs.into_iter().for_each(|job| job());
            }
        }
    }

    /// Starts a thread, without making other cores wait for the lock meanwhile.
    fn grow(&'static self, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        state.starting += 1;
        drop(state);
        let started = Helper::named("sync").spawn(|| self.work());
        started.map(drop).inspect_err(|_| self.lock().starting -= 1)
    }

    fn work(&self) {
        let this = thread::current();
        let mut last_job = Instant::now();
        let mut state = self.lock();
        state.starting -= 1;
        state.running += 1;
        loop {
            if let Some(job) = state.jobs.pop_front() {
                drop(state);
                job();
                last_job = Instant::now();
                state = self.lock();
                continue;
            }
            let time_left = self.idle_max.checked_sub(last_job.elapsed());
            if time_left.is_none() && state.running > 1 {
                state.running -= 1;
                return;
            }
            state.idle.push(this.clone());
            drop(state);
            time_left.map_or_else(thread::park, thread::park_timeout);
            state = self.lock();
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
        static POOL: Pool = Pool::new(Duration::from_millis(200));
        static DISK: RwLock<()> = RwLock::new(());
        let (begin, begun) = mpsc::channel();
        let submit = || {
            let begin = begin.clone();
            POOL.submit(Box::new(move || {
                begin.send(()).unwrap();
                drop(DISK.read());
            }));
        };
        let await_jobs = |count| (0..count).for_each(|_| begun.recv_timeout(HANG).unwrap());

        let stall = DISK.write();
        (0..THREADS_MAX + 10).for_each(|_| submit());
        await_jobs(THREADS_MAX);
        assert_eq!(POOL.lock().jobs.len(), 10);
        drop(stall);
        await_jobs(10);

        let deadline = Instant::now() + HANG;
        while POOL.lock().running > 1 {
            assert!(Instant::now() < deadline, "idle threads do not exit");
            submit();
            await_jobs(1);
            // A job that finds every thread busy would rightly start another.
            let is_idle = |state: MutexGuard<'_, State>| state.idle.len() == state.running;
            while !is_idle(POOL.lock()) {
                thread::yield_now();
            }
        }
        thread::sleep(2 * POOL.idle_max);
        assert_eq!(POOL.lock().running, 1, "the last thread stays");
    }
}
