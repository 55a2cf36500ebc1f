//! Runs fsync on a thread pool, so that no core waits for the disk: with epoll, for cores bound to CPUs, and when io_uring cannot run it.
//!
//! The pool grows with the number of concurrent syncs, which a file system can commit together, and shrinks to one thread when they
//! stop.
#![allow(unsafe_code)]

use std::io;
use std::os::fd::RawFd;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use slotwise_foundation::base::pool::{Fallback, Pool};

use super::wake::WakeHandle;

/// Further syncs wait in the queue.
const THREADS_MAX: usize = 64;

/// Shared by all rings. Its threads outlast the pause between two rounds of `appendfsync everysec`.
static POOL: LazyLock<Pool> = LazyLock::new(|| {
    Pool::new(
        "sync",
        THREADS_MAX,
        Duration::from_secs(5),
        Fallback::Caller,
    )
});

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
        POOL.submit(move || {
            let result = sync(fd);
            done.lock().push((token, result));
            done.wake.wake();
        });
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
    POOL.keep_one_thread()
}
