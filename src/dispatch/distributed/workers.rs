//! The threads that wait for other nodes, and that encode and decode large results, so that no core has to.
//!
//! They start on demand and end when idle. A connection has at most one query, which bounds the queues. Work only ever waits for
//! pools that are declared after its own, on any node, so full pools cannot deadlock.

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use crate::query::{Outcome, Phase, Slice};
use slotwise_foundation::base::pool::{self, Fallback};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::mesh::sync::lock;

const IDLE_MAX: Duration = Duration::from_secs(10);
/// Work that has waited longer for a thread fails.
const QUEUED_MAX: Duration = Duration::from_secs(10);

/// Sends the requests of this node's clients.
pub static REQUESTS: LazyLock<Pool> = LazyLock::new(|| Pool::new("query-requests", 32));
/// Changes the catalog. The single thread orders the changes.
pub static CATALOG: LazyLock<Pool> = LazyLock::new(|| Pool::new("query-catalog", 1));
/// Encodes replies to other nodes.
pub static ENCODING: LazyLock<Pool> = LazyLock::new(|| Pool::new("query-encoding", 4));

pub(super) type Callback = Box<dyn FnOnce() + Send>;

/// Tells a core that a worker has finished.
#[derive(Default)]
pub struct Signal(Mutex<(bool, Option<Callback>)>);

impl Signal {
    /// Calls `wake` when the worker has finished, which may be at once.
    pub fn subscribe(&self, wake: Callback) {
        match &mut *lock(&self.0) {
            (true, _) => wake(),
            (false, waiting) => *waiting = Some(wake),
        }
    }

    fn raise(&self) {
        let (_, wake) = std::mem::replace(&mut *lock(&self.0), (true, None));
        if let Some(wake) = wake {
            wake();
        }
    }
}

/// The future result of a worker.
pub struct Promise<T> {
    signal: Arc<Signal>,
    result: Arc<Mutex<Result<T, ErrorReply>>>,
}

impl<T: Send + 'static> Promise<T> {
    /// Calls `then` with the result, on any thread.
    pub fn on_result(self, then: impl FnOnce(Result<T, ErrorReply>) + Send + 'static) {
        self.signal.subscribe(Box::new(move || {
            then(std::mem::replace(
                &mut *lock(&self.result),
                Err(ErrorReply::NO_QUERY_THREAD),
            ));
        }));
    }

    /// A phase that waits for the result.
    pub fn then(
        self,
        then: impl FnOnce(Result<T, ErrorReply>, &Slice, &mut Reply<'_>) -> Outcome + Send + 'static,
    ) -> Phase {
        Phase::after(self.signal, move |slice, reply| {
            let result =
                std::mem::replace(&mut *lock(&self.result), Err(ErrorReply::NO_QUERY_THREAD));
            then(result, slice, reply)
        })
    }
}

/// Raises a signal when its job has run or is cancelled.
struct RaiseOnDrop(Arc<Signal>);

impl Drop for RaiseOnDrop {
    fn drop(&mut self) {
        self.0.raise();
    }
}

/// A pool whose jobs wait for other nodes. Neither a core nor the reserve thread may do that, so without a thread they fail.
pub struct Pool(pool::Pool);

impl Pool {
    fn new(name: &'static str, threads_max: usize) -> Pool {
        Pool(pool::Pool::new(
            name,
            threads_max,
            IDLE_MAX,
            Fallback::Cancel,
        ))
    }

    /// Whether no job is queued or running.
    pub fn is_idle(&self) -> bool {
        self.0.unfinished() == 0
    }

    /// Queues a job.
    pub fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, ErrorReply> + Send + 'static,
    ) -> Promise<T> {
        let result = Arc::new(Mutex::new(Err(ErrorReply::NO_QUERY_THREAD)));
        let (signal, queued) = (Arc::<Signal>::default(), Instant::now());
        let (shared, end) = (result.clone(), RaiseOnDrop(signal.clone()));
        self.0.submit(move || {
            if queued.elapsed() < QUEUED_MAX {
                *lock(&shared) = work();
            }
            drop(end);
        });
        Promise { signal, result }
    }
}
