//! Runs the control core's blocking work, such as file I/O and name resolution, on other threads.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use crate::base::reserve_thread;
use crate::mesh::sync::lock;

/// How long a thread waits for another job before it ends.
const LINGER: Duration = Duration::from_secs(1);

#[derive(Default)]
struct State {
    jobs: VecDeque<Box<dyn FnOnce() + Send>>,
    /// Jobs that are queued or running.
    unfinished: usize,
    has_thread: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    submitted: Condvar,
    drained: Condvar,
}

/// A queue of jobs that run one after another. It has a thread only while it is in use, and no descriptor.
pub(super) struct Worker {
    name: &'static str,
    shared: Arc<Shared>,
}

/// The result of a job, once it has finished.
#[derive(Debug)]
pub(super) struct Pending<T>(Arc<Mutex<Option<T>>>);

impl<T> Pending<T> {
    pub fn take(&self) -> Option<T> {
        lock(&self.0).take()
    }
}

impl Worker {
    /// `name` is the name of its thread.
    pub fn new(name: &'static str) -> Self {
        Worker {
            name,
            shared: Arc::default(),
        }
    }

    /// Queues a job.
    pub fn submit(&self, job: impl FnOnce() + Send + 'static) {
        let mut state = lock(&self.shared.state);
        state.jobs.push_back(Box::new(job));
        state.unfinished += 1;
        let has_thread = std::mem::replace(&mut state.has_thread, true);
        drop(state);
        if has_thread {
            return self.shared.submitted.notify_one();
        }
        let (name, shared) = (self.name, self.shared.clone());
        if reserve_thread::spawn(name, move || shared.serve(name)).is_err() {
            // The server started at its thread limit, and has warned about that.
            self.shared.serve(name);
        }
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
        lock(&self.shared.state).unfinished
    }

    /// Blocks until all jobs have finished, or for `limit`.
    pub fn wait(&self, limit: Duration) {
        let Shared { state, drained, .. } = &*self.shared;
        drop(drained.wait_timeout_while(lock(state), limit, |state| state.unfinished > 0));
    }

    /// Blocks until all jobs have finished. For shutdown only.
    pub fn flush(&self) {
        let Shared { state, drained, .. } = &*self.shared;
        drop(drained.wait_while(lock(state), |state| state.unfinished > 0));
    }
}

impl Shared {
    fn serve(&self, name: &str) {
        // At the thread limit this is a borrowed thread, which has other work.
        let linger = match std::thread::current().name() == Some(name) {
            true => LINGER,
            false => Duration::ZERO,
        };
        loop {
            let waited = self
                .submitted
                .wait_timeout_while(lock(&self.state), linger, |state| state.jobs.is_empty());
            let (mut state, _) = waited.unwrap_or_else(PoisonError::into_inner);
            let Some(job) = state.jobs.pop_front() else {
                state.has_thread = false;
                return;
            };
            drop(state);
            job();
            lock(&self.state).unfinished -= 1;
            self.drained.notify_all();
        }
    }
}
