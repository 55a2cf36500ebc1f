//! The names of a database's changed keys, for data that is derived from keys, such as a secondary index.
//!
//! Every change to a single key passes through `FoundKey` or `VacantKey` (`db.rs`), whatever its cause: a command, expiry,
//! eviction, a script's rollback or loading. They record the name here, at the cost of one branch while nothing is tracked.
//! A name is recorded when the key is handed out for writing, so the set may include keys that did not change.
//!
//! Changes to a whole database are not itemized. A flush, a swap, a new keyspace and a change of the shard count end the
//! tracking, and the consumer rebuilds its data. Rejected: reporting from `Shard::changed`, which rollback and loading bypass.

use hashbrown::HashSet;

use super::db::Keyspace;

/// Names of keys.
pub type KeyNames = HashSet<Box<[u8]>>;

struct Tracking {
    prefixes: Vec<Box<[u8]>>,
    changed: KeyNames,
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
        if self.prefixes.iter().any(|prefix| name.starts_with(prefix)) {
            self.changed.get_or_insert_with(name, |name| name.into());
        }
    }
}

impl Keyspace {
    /// From now on, records changes to the keys of `db` that start with one of `prefixes`. No prefixes end the tracking.
    /// The caller bounds the set by taking it between requests.
    pub fn track_changes(&mut self, db: usize, prefixes: Vec<Box<[u8]>>) {
        let changed = self.take_changes(db).unwrap_or_default();
        let tracking = (!prefixes.is_empty()).then(|| Box::new(Tracking { prefixes, changed }));
        self.dbs[db].counts.changes = Changes(tracking);
    }

    /// The keys that were created, changed or removed since the last call. `None` if `db` is not tracked, or no longer.
    pub fn take_changes(&mut self, db: usize) -> Option<KeyNames> {
        let tracking = self.dbs[db].counts.changes.0.as_mut()?;
        Some(std::mem::take(&mut tracking.changed))
    }
}
