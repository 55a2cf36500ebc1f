//! The open cursors of one index. Any core may read them, since a client's next request may use another connection.

use std::any::Any;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::error_texts;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::resp::ErrorReply;

/// A cursor that is set aside is kept for at least this long.
const ASIDE_MS_MIN: u64 = 60_000;

/// The rest of a query's result.
pub struct Cursor {
    /// Belongs to the command that has opened it.
    pub state: Box<dyn Any + Send>,
    max_idle_ms: u64,
    expires_ms: i64,
    is_set_aside: bool,
}

/// See the module documentation. Times are milliseconds on the steady clock.
#[derive(Default)]
pub struct Cursors {
    idle: Mutex<BTreeMap<u64, Cursor>>,
    limit: AtomicUsize,
}

impl Cursors {
    fn idle(&self) -> MutexGuard<'_, BTreeMap<u64, Cursor>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies `search-index-cursor-limit`.
    pub fn set_limit(&self, limit: usize) {
        if self.limit.load(Relaxed) != limit {
            self.limit.store(limit, Relaxed);
        }
    }

    /// Opens a cursor. Its ID is hard to guess, is not zero, and is exact as a number of Lua or JavaScript.
    pub fn insert(
        &self,
        state: Box<dyn Any + Send>,
        max_idle_ms: u64,
        now_ms: i64,
    ) -> Result<u64, ErrorReply> {
        static OPENED: AtomicU64 = AtomicU64::new(0);
        self.expire(now_ms);
        let limit = self.limit.load(Relaxed);
        if self.count() >= limit {
            return Err(error_texts::search_limit(format_args!(
                "INDEX_CURSOR_LIMIT of {limit} has been reached for an index"
            )));
        }
        let id = (hash(&OPENED.fetch_add(1, Relaxed).to_le_bytes()) >> 18) + 1;
        self.put_back(
            id,
            Cursor {
                state,
                max_idle_ms,
                expires_ms: 0,
                is_set_aside: false,
            },
            now_ms,
        );
        Ok(id)
    }

    /// Takes a cursor that has not expired, to read or delete it.
    pub fn take(&self, id: u64, now_ms: i64) -> Option<Cursor> {
        let cursor = self.idle().remove(&id);
        cursor.filter(|cursor| cursor.expires_ms > now_ms)
    }

    /// Frees a cursor, if it exists.
    pub fn close(&self, id: u64) {
        let cursor = self.idle().remove(&id);
        drop(cursor); // other cores do not wait while the rows are freed
    }

    /// Keeps a cursor that has more rows.
    pub fn put_back(&self, id: u64, mut cursor: Cursor, now_ms: i64) {
        cursor.expires_ms = now_ms.saturating_add_unsigned(cursor.max_idle_ms);
        cursor.is_set_aside = false;
        self.idle().insert(id, cursor);
    }

    /// Keeps a cursor for a request that will take it again unless it fails. A client that gets an error does not delete its
    /// cursor, so this one does not count toward the limit.
    pub fn set_aside(&self, id: u64, mut cursor: Cursor, now_ms: i64) {
        cursor.expires_ms = now_ms.saturating_add_unsigned(cursor.max_idle_ms.max(ASIDE_MS_MIN));
        cursor.is_set_aside = true;
        self.idle().insert(id, cursor);
    }

    /// Frees the cursors that have been idle for too long, and returns their number.
    pub fn expire(&self, now_ms: i64) -> usize {
        let mut idle = self.idle();
        let ids: Vec<u64> = idle
            .iter()
            .filter(|(_, it)| it.expires_ms <= now_ms)
            .map(|(id, _)| *id)
            .collect();
        let expired: Vec<_> = ids.iter().map(|id| idle.remove(id)).collect();
        drop((idle, expired)); // other cores do not wait while the rows are freed
        ids.len()
    }

    /// The number of idle cursors.
    pub fn count(&self) -> usize {
        let idle = self.idle();
        idle.values().filter(|cursor| !cursor.is_set_aside).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_that_is_set_aside_expires_after_a_minute_or_its_longer_idle_time() {
        for (max_idle_ms, expires_ms) in [(10, 60_000), (90_000, 90_000)] {
            let cursors = Cursors::default();
            cursors.set_limit(1);
            let id = cursors.insert(Box::new(()), max_idle_ms, 0).unwrap();
            let cursor = cursors.take(id, 0).unwrap();
            cursors.set_aside(id, cursor, 0);
            assert_eq!(cursors.count(), 0);
            assert_eq!(cursors.expire(expires_ms - 1), 0);
            assert_eq!(cursors.expire(expires_ms), 1);
        }
    }
}
