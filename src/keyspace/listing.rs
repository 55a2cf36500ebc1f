//! Lists the keys that a database had at one instant, a table at a time, while keys come and go.
//!
//! The first creation or deletion of a key in a table that is still to be listed records what was there before.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::structures::times::NEVER;

use super::db::{KeyEntry, Keyspace};

/// The deadline of a key that did not exist.
const ABSENT: i64 = i64::MIN;

#[derive(Default)]
struct State {
    /// The first table that has not been listed.
    next: usize,
    /// For each later table: the names that have come or gone, each with its deadline before that.
    earlier: BTreeMap<usize, BTreeMap<Box<[u8]>, i64>>,
}

/// The unfinished listings of a database. Whatever moves whole tables must drop them.
#[derive(Default)]
pub(super) struct Listings(Vec<Weak<Mutex<State>>>);

impl Listings {
    /// Called when an entry is deleted from a table, or else `is_new` there.
    #[inline]
    pub fn record(&mut self, table: usize, entry: &KeyEntry, is_new: bool) {
        if !self.0.is_empty() {
            self.record_for_all(table, entry, is_new);
        }
    }

    #[cold]
    fn record_for_all(&mut self, table: usize, entry: &KeyEntry, is_new: bool) {
        let deadline = if is_new {
            ABSENT
        } else {
            entry.expire_at().unwrap_or(NEVER)
        };
        self.0.retain(|state| state.strong_count() > 0);
        for state in self.0.iter().filter_map(Weak::upgrade) {
            let mut state = lock(&state);
            if table >= state.next {
                state
                    .earlier
                    .entry(table)
                    .or_default()
                    .entry(entry.key().into())
                    .or_insert(deadline);
            }
        }
    }
}

/// See the module documentation.
pub struct Listing {
    db: usize,
    /// The instant, in Unix milliseconds.
    time: i64,
    state: Arc<Mutex<State>>,
}

impl Listing {
    /// Begins to list the keys that have not expired at `time`.
    pub fn begin(keyspace: &mut Keyspace, db: usize, time: i64) -> Listing {
        let (state, listings) = (Arc::default(), &mut keyspace.dbs[db].counts.listings.0);
        listings.retain(|state| state.strong_count() > 0);
        listings.push(Arc::downgrade(&state));
        Listing { db, time, state }
    }

    /// False if the database has been flushed or swapped since, or slots have moved.
    pub fn is_valid(&self, keyspace: &Keyspace) -> bool {
        keyspace.dbs[self.db]
            .counts
            .listings
            .0
            .iter()
            .any(|it| it.as_ptr() == Arc::as_ptr(&self.state))
    }

    /// Passes the next names to `visit`, until it has to stop. True if none are left.
    pub fn advance(
        &self,
        keyspace: &Keyspace,
        must_stop: impl Fn() -> bool,
        mut visit: impl FnMut(&[u8]),
    ) -> bool {
        let mut state = lock(&self.state);
        loop {
            let (used, changed) = (
                keyspace.next_visible(self.db, state.next),
                state.earlier.keys().next().copied(),
            );
            let Some(table) = used.into_iter().chain(changed).min() else {
                return true;
            };
            let earlier = state.earlier.remove(&table).unwrap_or_default();
            state.next = table + 1;
            if keyspace.is_hidden(table) {
                continue;
            }
            let mut cursor = None;
            while cursor != Some(0) {
                cursor = Some(keyspace.scan(self.db, table, cursor.unwrap_or(0), |entry| {
                    if entry.expire_at().is_none_or(|at| at > self.time)
                        && !earlier.contains_key(entry.key())
                    {
                        visit(entry.key());
                    }
                }));
            }
            earlier
                .iter()
                .filter(|(_, at)| **at > self.time)
                .for_each(|(name, _)| visit(name));
            if must_stop() {
                return false;
            }
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
