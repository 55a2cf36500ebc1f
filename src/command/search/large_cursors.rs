//! Tracks the cursors that hold much memory and are being read, so that a query that lacks memory can wait for them to end.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Smaller cursors do not count toward the memory limit of aggregations.
const BYTES_MIN: usize = 256 << 10;
/// No query waits for a cursor that has been idle for this long. Its reader may be the client that waits.
const IDLE_MS_MAX: i64 = 3_000;
/// Nor for an older one.
const AGE_MS_MAX: i64 = 30_000;

/// For each cursor's number, the time on the steady clock until which queries wait for it.
fn deadlines() -> MutexGuard<'static, BTreeMap<u64, i64>> {
    static DEADLINES: Mutex<BTreeMap<u64, i64>> = Mutex::new(BTreeMap::new());
    DEADLINES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The numbers of the oldest and the newest large cursor that are worth waiting for.
pub(crate) fn active_cursors(now_ms: i64) -> Option<RangeInclusive<u64>> {
    let deadlines = deadlines();
    let mut numbers = deadlines.iter().filter(|it| *it.1 > now_ms).map(|it| *it.0);
    let oldest = numbers.next()?;
    Some(oldest..=numbers.next_back().unwrap_or(oldest))
}

/// Registers a cursor until it is dropped.
pub(super) struct LargeCursor {
    number: u64,
    opened_ms: i64,
}

impl LargeCursor {
    /// `None` if the cursor is small.
    pub fn register(bytes: usize, now_ms: i64) -> Option<LargeCursor> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        let cursor = (bytes >= BYTES_MIN).then(|| LargeCursor {
            number: OPENED.fetch_add(1, Relaxed),
            opened_ms: now_ms,
        })?;
        cursor.note_read(now_ms);
        Some(cursor)
    }

    pub fn note_read(&self, now_ms: i64) {
        let deadline = (now_ms + IDLE_MS_MAX).min(self.opened_ms + AGE_MS_MAX);
        deadlines().insert(self.number, deadline);
    }
}

impl Drop for LargeCursor {
    fn drop(&mut self) {
        deadlines().remove(&self.number);
    }
}
