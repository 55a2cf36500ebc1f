//! Runs fsync on a small thread pool, so that no core waits for the disk: with epoll, and when io_uring cannot run it.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};

use super::wake::WakeHandle;

/// Threads at most. Syncs of one file system mostly wait for each other anyway.
const THREADS: usize = 4;

/// One file to sync, and who is told.
struct Job {
    fd: RawFd,
    token: u64,
    done: Arc<Done>,
}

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
        let job = Job { fd, token, done };
        let mut pool = pool();
        let is_saturated = pool.jobs.len() >= pool.idle && pool.threads < THREADS;
        if is_saturated && pool.grow().is_err() && pool.threads == 0 {
            drop(pool);
            return job.run(); // blocking the core is the only way left to sync
        }
        pool.jobs.push_back(job);
        drop(pool);
        QUEUED.notify_one();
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

impl Job {
    fn run(self) {
        let result = loop {
            // SAFETY: takes no pointers; the caller keeps the file open.
            if unsafe { libc::fdatasync(self.fd) } == 0 {
                break 0;
            }
            match io::Error::last_os_error().raw_os_error() {
                Some(libc::EINTR) => {}
                errno => break -errno.unwrap_or(libc::EIO),
            }
        };
        self.done.lock().push((self.token, result));
        self.done.wake.wake();
    }
}

/// The threads, which all rings share, and their queue.
struct Pool {
    jobs: VecDeque<Job>,
    threads: usize,
    /// Threads that are not running a job.
    idle: usize,
}

static QUEUED: Condvar = Condvar::new();

fn pool() -> MutexGuard<'static, Pool> {
    static POOL: Mutex<Pool> = Mutex::new(Pool {
        jobs: VecDeque::new(),
        threads: 0,
        idle: 0,
    });
    POOL.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Pool {
    fn grow(&mut self) -> io::Result<()> {
        let thread = std::thread::Builder::new().name("sync".to_owned());
        thread.spawn(work)?;
        self.threads += 1;
        self.idle += 1;
        Ok(())
    }
}

/// Starts the first thread of the pool in advance: it is needed most when no thread can be started.
pub fn start_sync_thread() -> io::Result<()> {
    pool().grow()
}

fn work() {
    let mut locked = pool();
    loop {
        let Some(job) = locked.jobs.pop_front() else {
            locked = QUEUED.wait(locked).unwrap_or_else(PoisonError::into_inner);
            continue;
        };
        locked.idle -= 1;
        drop(locked);
        job.run();
        locked = pool();
        locked.idle += 1;
    }
}
