//! Saves a state file on a thread of its own, and holds back what depends on a save until that is complete.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::sys::is_disk_full;
use slotwise_shard::mesh::sync::lock;

use super::file::LockedFile;

/// The exit status when a state file cannot be written.
const EXIT_UNSAVED: i32 = 1;
/// The interval between attempts on a full disk.
const RETRY: Duration = Duration::from_millis(100);

#[derive(Default)]
struct State {
    /// The latest content that the thread has not taken, and whether it or a content that it replaced must be durable.
    pending: Option<(Vec<u8>, bool)>,
    submitted: u64,
    completed: u64,
    /// The running save has found the disk full.
    is_retrying: bool,
    is_closed: bool,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// Writes one file. Saves are numbered from 1 and complete in order; those submitted during a write are coalesced.
/// On a full disk a save is retried. Any other failure ends the process.
pub(super) struct FileWriter(Arc<Shared>);

impl FileWriter {
    /// Starts the thread, which calls `wake` after each write.
    pub fn start(name: &str, mut file: LockedFile, wake: impl Fn() + Send + 'static) -> Self {
        let shared = Arc::<Shared>::default();
        let writer = FileWriter(shared.clone());
        let run = move || loop {
            let is_idle = |state: &mut State| state.pending.is_none() && !state.is_closed;
            let state = shared.changed.wait_while(lock(&shared.state), is_idle);
            let mut state = state.unwrap_or_else(PoisonError::into_inner);
            let Some((bytes, is_durable)) = state.pending.take() else {
                return;
            };
            let sequence = state.submitted;
            drop(state);
            while let Err(error) = file.save(&bytes, is_durable) {
                if !is_disk_full(&error) {
                    exit_unsaved(&error);
                }
                if !std::mem::replace(&mut lock(&shared.state).is_retrying, true) {
                    log::warn!(
                        "Can't update cluster config file: {error}. Retrying until there is free space."
                    );
                }
                shared.changed.notify_all();
                std::thread::sleep(RETRY);
            }
            let mut state = lock(&shared.state);
            (state.completed, state.is_retrying) = (sequence, false);
            drop(state);
            shared.changed.notify_all();
            wake();
        };
        if let Err(error) = Helper::named(name).spawn(run) {
            exit_unsaved(&error);
        }
        writer
    }

    /// Requests that `bytes` replace the content. Returns the sequence number of the save.
    pub fn submit(&self, bytes: Vec<u8>, is_durable: bool) -> u64 {
        let mut state = lock(&self.0.state);
        let is_durable = is_durable || matches!(state.pending, Some((_, true)));
        state.pending = Some((bytes, is_durable));
        state.submitted += 1;
        self.0.changed.notify_all();
        state.submitted
    }

    /// The sequence number of the last submitted save.
    pub fn submitted(&self) -> u64 {
        lock(&self.0.state).submitted
    }

    /// The sequence number up to which all saves are complete.
    pub fn completed(&self) -> u64 {
        lock(&self.0.state).completed
    }

    /// Blocks until all submitted saves are complete, or returns false if the disk is full. For startup and shutdown only.
    pub fn flush(&self) -> bool {
        let is_busy = |state: &mut State| state.completed < state.submitted && !state.is_retrying;
        let state = self.0.changed.wait_while(lock(&self.0.state), is_busy);
        !state.unwrap_or_else(PoisonError::into_inner).is_retrying
    }
}

impl Drop for FileWriter {
    fn drop(&mut self) {
        lock(&self.0.state).is_closed = true;
        self.0.changed.notify_all();
    }
}

fn exit_unsaved(error: &std::io::Error) -> ! {
    log::error!(
        "Fatal: can't update cluster config file: {error}. Stopping, because votes and slot changes could be lost."
    );
    std::process::exit(EXIT_UNSAVED);
}

/// A FIFO queue of items that each wait for a save.
pub(super) struct SaveQueue<T>(VecDeque<(u64, T)>);

impl<T> SaveQueue<T> {
    pub fn new() -> Self {
        SaveQueue(VecDeque::new())
    }

    pub fn push(&mut self, sequence: u64, item: T) {
        self.0.push_back((sequence, item));
    }

    /// Takes the oldest item if its save is complete.
    pub fn pop(&mut self, completed: u64) -> Option<T> {
        self.0
            .front()
            .filter(|(sequence, _)| *sequence <= completed)?;
        self.0.pop_front().map(|(_, item)| item)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
