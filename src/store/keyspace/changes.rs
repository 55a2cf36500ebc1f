//! The names of a database's changed keys, for data that is derived from keys, such as a secondary index.
//!
//! Every change to a single key passes through `FoundKey` or `VacantKey` (`db.rs`), whatever its cause: a command, expiry,
//! eviction, a script's rollback or loading. They record the name here, at the cost of one branch while nothing is tracked.
//! A name is recorded when the key is handed out for writing, so the set may include keys that did not change.
//!
//! Changes to a whole database are not itemized. A flush, a swap, a new keyspace and a change of the shard count end the
//! tracking, and the consumer rebuilds its data. Rejected: reporting from `Shard::changed`, which rollback and loading bypass.

use hashbrown::hash_table::{Entry, HashTable};

use super::db::Keyspace;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::sort::ColdSort;

/// An empty set keeps its memory for at most this many names.
const KEPT_CAPACITY: usize = 1024;

#[derive(Default)]
struct Tracking {
    /// Sorted. None starts with another, so only the last one that is not above a name can match it.
    prefixes: Vec<Box<[u8]>>,
    changed: Vec<Box<[u8]>>,
    /// The position of each name in `changed`.
    positions: HashTable<usize>,
}

/// The changed keys of one database, if they are tracked.
#[derive(Default)]
pub(super) struct Changes(Option<Box<Tracking>>);

impl Changes {
    /// Records a key. `name` is only called during tracking.
    #[inline]
    pub(super) fn record<'a>(&mut self, name: impl FnOnce() -> &'a [u8]) {
        if let Some(tracking) = &mut self.0 {
            tracking.record(name());
        }
    }
}

impl Tracking {
    #[inline(never)]
    fn record(&mut self, name: &[u8]) {
        let Tracking {
            prefixes,
            changed,
            positions,
        } = self;
        let candidates = &prefixes[..prefixes.partition_point(|prefix| **prefix <= *name)];
        if candidates
            .last()
            .is_some_and(|prefix| name.starts_with(prefix))
            && let Entry::Vacant(vacant) = positions.entry(
                hash(name),
                |at| *changed[*at] == *name,
                |at| hash(&changed[*at]),
            )
        {
            vacant.insert(changed.len());
            changed.push(name.into());
        }
    }

    fn pop(&mut self) -> Option<Box<[u8]>> {
        let name = self.changed.pop()?;
        let position = self
            .positions
            .find_entry(hash(&name), |at| *at == self.changed.len());
        position.expect("each name has its position").remove();
        if self.changed.is_empty() && self.changed.capacity() > KEPT_CAPACITY {
            (self.changed, self.positions) = Default::default();
        }
        Some(name)
    }
}

impl Keyspace {
    /// From now on, records changes to the keys of `db` that start with one of `prefixes`. No prefixes end the tracking.
    /// The caller bounds the set by taking from it.
    pub fn track_changes(&mut self, db: usize, prefixes: Vec<Box<[u8]>>) {
        self.track_changes_under(db, b"", prefixes);
    }

    /// The same, but replaces only the tracked prefixes that start with `stem`, as all of `prefixes` must. No shorter prefix of
    /// `stem` may be tracked.
    pub fn track_changes_under(&mut self, db: usize, stem: &[u8], mut prefixes: Vec<Box<[u8]>>) {
        prefixes.cold_sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        let tracking = &mut self.dbs[db].counts.changes.0;
        let tracked = &mut tracking.get_or_insert_default().prefixes;
        let start = tracked.partition_point(|prefix| **prefix < *stem);
        let replaced = tracked[start..].partition_point(|prefix| prefix.starts_with(stem));
        tracked.splice(start..start + replaced, prefixes);
        if tracked.is_empty() {
            *tracking = None;
        }
    }

    /// The number of recorded keys.
    #[inline]
    pub fn changed_keys(&self, db: usize) -> usize {
        self.dbs[db]
            .counts
            .changes
            .0
            .as_ref()
            .map_or(0, |tracking| tracking.changed.len())
    }

    /// Takes the last key that was recorded as created, changed or removed.
    pub fn pop_change(&mut self, db: usize) -> Option<Box<[u8]>> {
        self.dbs[db].counts.changes.0.as_mut()?.pop()
    }

    /// Takes all of them. `None` if `db` is not tracked, or no longer.
    #[cfg(any(test, debug_assertions))]
    pub fn take_changes(&mut self, db: usize) -> Option<Vec<Box<[u8]>>> {
        let tracking = self.dbs[db].counts.changes.0.as_mut()?;
        Some(std::iter::from_fn(|| tracking.pop()).collect())
    }
}
