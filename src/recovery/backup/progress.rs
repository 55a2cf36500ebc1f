//! The progress bar of a backup, on standard error. It counts keys, because a diskless full sync does not announce its size.

use std::io::{Write, stderr};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Width of the bar in characters.
const WIDTH: usize = 24;
/// Least time between two updates.
const INTERVAL: Duration = Duration::from_millis(100);

/// The progress of all transfers of a backup.
pub struct Progress {
    is_shown: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    expected_keys: u64,
    keys: u64,
    bytes: u64,
    drawn: Option<Instant>,
    /// Length of the longest line so far, which a shorter one must overwrite.
    columns: usize,
}

impl Progress {
    /// A bar that is drawn only if `is_shown`.
    pub fn new(is_shown: bool) -> Self {
        Progress {
            is_shown,
            state: Mutex::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A transfer of about this many keys has been requested.
    pub(super) fn expect_keys(&self, keys: u64) {
        let mut state = self.state();
        state.expected_keys = state.expected_keys.saturating_add(keys);
        self.draw(&mut state);
    }

    /// More keys and bytes have arrived.
    pub(super) fn advance(&self, keys: u64, bytes: u64) {
        let mut state = self.state();
        state.keys += keys;
        state.bytes += bytes;
        if state.drawn.is_none_or(|drawn| drawn.elapsed() >= INTERVAL) {
            self.draw(&mut state);
        }
    }

    /// Ends the line.
    pub fn finish(&self, is_complete: bool) {
        let mut state = self.state();
        if state.drawn.is_none() {
            return;
        }
        if is_complete {
            state.expected_keys = state.keys;
            self.draw(&mut state);
        }
        let _ = writeln!(stderr()); // a backup does not fail for its progress bar
    }

    fn draw(&self, state: &mut State) {
        if !self.is_shown {
            return;
        }
        let line = if state.bytes == 0 {
            "Waiting for the server to start the snapshot (repl-diskless-sync-delay)".to_owned()
        } else {
            let share = (state.keys as f64 / state.expected_keys as f64).min(1.0); // 1 for no keys
            format!(
                "[{:<WIDTH$}] {:3.0}%  {} keys  {:.1} MB",
                "#".repeat((share * WIDTH as f64) as usize),
                (share * 100.0).floor(),
                state.keys,
                state.bytes as f64 / 1e6
            )
        };
        state.columns = state.columns.max(line.len());
        state.drawn = Some(Instant::now());
        let padded = format!("\r{line:<0$}", state.columns);
        let _ = stderr().write_all(padded.as_bytes());
    }
}
