//! Lists the keys that a database had at one instant, in scan order, while keys come and go.
//!
//! The first change to a key that is still to be listed records what was there before.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use crate::keyspace::cold::ColdEntry;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::structures::table::position_of;
use slotwise_foundation::structures::times::NEVER;

use super::db::{KeyEntry, Keyspace};

/// The deadline of a key that did not exist.
const ABSENT: i64 = i64::MIN;

/// A place in scan order: the index of a table, and a cursor of that table.
pub type Place = (usize, u64);

/// What happens to an entry.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    Insert,
    /// Its value changes, and perhaps its type.
    Edit,
    /// It is deleted or replaced.
    Remove,
}

/// A key before its first change.
struct Earlier {
    name: Box<[u8]>,
    deadline: i64,
    is_of_type: bool,
}

struct State {
    /// The first place that has not been listed.
    next: Place,
    /// The only type to list.
    type_name: Option<Box<[u8]>>,
    /// The changed keys at later places.
    earlier: BTreeMap<Place, Vec<Earlier>>,
}

impl State {
    fn is_of_type(&self, entry: &KeyEntry) -> bool {
        self.type_name.as_ref().is_none_or(|wanted| {
            let name = entry.type_name();
            wanted.eq_ignore_ascii_case(name.as_bytes())
        })
    }

    fn has_changed(&self, table: usize, name: &[u8]) -> bool {
        let keys = self.earlier.get(&(table, position_of(hash(name))));
        keys.is_some_and(|keys| keys.iter().any(|key| *key.name == *name))
    }

    fn first_changed_table(&self) -> Option<usize> {
        self.earlier.first_key_value().map(|(place, _)| place.0)
    }

    fn record(&mut self, table: usize, entry: &KeyEntry, change: Change) {
        if change == Change::Edit && self.type_name.is_none() {
            return;
        }
        let place = (table, position_of(hash(entry.key())));
        if place < self.next || self.has_changed(table, entry.key()) {
            return;
        }
        let key = Earlier {
            name: entry.key().into(),
            deadline: match change {
                Change::Insert => ABSENT,
                _ => entry.expire_at().unwrap_or(NEVER),
            },
            is_of_type: self.is_of_type(entry),
        };
        let keys = self.earlier.entry(place).or_default();
        keys.reserve_exact(1);
        keys.push(key);
    }
}

/// The unfinished listings of a database. Whatever moves whole tables must drop them.
#[derive(Default)]
pub(super) struct Listings(Vec<Weak<Mutex<State>>>);

impl Listings {
    /// Called before an entry of a table changes.
    #[inline]
    pub fn record(&mut self, table: usize, entry: &KeyEntry, change: Change) {
        if !self.0.is_empty() {
            self.record_for_all(table, entry, change);
        }
    }

    #[cold]
    fn record_for_all(&mut self, table: usize, entry: &KeyEntry, change: Change) {
        self.0.retain(|state| state.strong_count() > 0);
        for state in self.0.iter().filter_map(Weak::upgrade) {
            lock(&state).record(table, entry, change);
        }
    }
}

/// See the module documentation.
pub struct Listing {
    db: usize,
    /// The instant, in Unix milliseconds.
    time: i64,
    state: Arc<Mutex<State>>,
    /// The number of keys that it has passed, of any type.
    pub visited: u64,
}

impl Listing {
    /// Begins to list the keys from `start` on that have not expired at `time`. With `type_name`, keys of other types are skipped.
    pub fn begin(
        keyspace: &mut Keyspace,
        (db, start): (usize, Place),
        type_name: Option<&[u8]>,
        time: i64,
    ) -> Listing {
        let state = Arc::new(Mutex::new(State {
            next: start,
            type_name: type_name.map(Box::from),
            earlier: BTreeMap::new(),
        }));
        let listings = &mut keyspace.dbs[db].counts.listings.0;
        listings.retain(|state| state.strong_count() > 0);
        listings.push(Arc::downgrade(&state));
        Listing {
            db,
            time,
            state,
            visited: 0,
        }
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

    /// Passes the next names to `visit`, a bucket at a time, until `must_stop` returns true for the number of visited keys. Returns
    /// the place at which it continues, or `None` at the end.
    pub fn advance(
        &mut self,
        keyspace: &Keyspace,
        must_stop: impl Fn(u64) -> bool,
        mut visit: impl FnMut(&[u8]),
    ) -> Option<Place> {
        let (mut state, mut has_advanced) = (lock(&self.state), false);
        loop {
            if state.next.1 == 0 {
                let used = keyspace.next_visible(self.db, state.next.0);
                state.next.0 = used.into_iter().chain(state.first_changed_table()).min()?;
            }
            if has_advanced && must_stop(self.visited) {
                return Some(state.next);
            }
            has_advanced = true;
            let (table, position) = state.next;
            let is_visible = !keyspace.is_hidden(table);
            let has_changes = state.first_changed_table() == Some(table);
            let mut pass = |name: &[u8], deadline: i64, is_of_type: bool| {
                self.visited += u64::from(deadline != ABSENT);
                if is_visible && is_of_type && deadline > self.time {
                    visit(name);
                }
            };
            let mut cursor = 0;
            if is_visible {
                cursor = keyspace.scan(self.db, table, position, |entry| {
                    if !(has_changes && state.has_changed(table, entry.key())) {
                        let deadline = entry.expire_at().unwrap_or(NEVER);
                        pass(entry.key(), deadline, state.is_of_type(entry));
                    }
                });
            }
            let next = (table + usize::from(cursor == 0), cursor);
            state.next = next;
            while let Some(keys) = state.earlier.first_entry().filter(|it| *it.key() < next) {
                for key in keys.remove() {
                    pass(&key.name, key.deadline, key.is_of_type);
                }
            }
        }
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}
