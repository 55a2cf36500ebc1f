//! Watched keys: which clients' watches a change must break before their EXEC.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use hashbrown::HashMap;

/// A client's watch: shared with every shard that owns one of its watched keys.
#[derive(Debug, Default)]
pub struct WatchToken {
    broken: AtomicBool,
    /// Every change breaks it, even those that WATCH ignores.
    is_strict: bool,
    /// Only a write may delete the expired hash fields of its keys.
    postpones_expiry: bool,
}

impl WatchToken {
    /// A watch for MIGRATE and slot migration, on a key whose value is being transferred.
    pub fn strict() -> Self {
        WatchToken {
            is_strict: true,
            ..Self::default()
        }
    }

    /// If `postpones`, fields that keep expiring do not break the watch: they are deleted after its end.
    pub fn postponing_expiry(mut self, postpones: bool) -> Self {
        self.postpones_expiry = postpones;
        self
    }

    /// Marks the watch as broken, since a watched key has changed. Release pairs with the acquire in `is_broken`; moving the
    /// shard between cores orders the rest.
    pub fn set_broken(&self) {
        self.broken.store(true, Ordering::Release);
    }

    /// Whether a watched key changed.
    pub fn is_broken(&self) -> bool {
        self.broken.load(Ordering::Acquire)
    }
}

/// One client's watch on one key.
#[derive(Debug)]
struct Watch {
    token: Arc<WatchToken>,
    /// The key had already expired when the watch began, but had not been deleted: it counts as missing, so deleting it is no
    /// change.
    was_due: bool,
}

/// A change to a watch that is deferred until the running script ends.
#[derive(Debug)]
enum Change {
    /// It is broken.
    Broken(Arc<WatchToken>),
    /// The key, which had expired when the watch began, was deleted.
    Deleted((u32, Box<[u8]>), Arc<WatchToken>),
}

/// The watched keys of one shard, missing keys included.
#[derive(Debug, Default)]
pub struct Watched {
    by_key: HashMap<(u32, Box<[u8]>), Vec<Watch>>,
    /// The deferred changes, while a script runs that may be rolled back.
    deferred: Option<Vec<Change>>,
}

impl Watched {
    /// Whether no key is watched. Every write checks this.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Begins a watch.
    pub fn add(&mut self, db: usize, key: &[u8], token: &Arc<WatchToken>) {
        self.begin(db, key, token, false);
    }

    /// The same. `was_due` tells that the key has expired but still exists: during a pause, or on a replica. False if the
    /// watch exists already.
    pub fn begin(&mut self, db: usize, key: &[u8], token: &Arc<WatchToken>, was_due: bool) -> bool {
        let watches = self
            .by_key
            .entry((db as u32, key.into()))
            .or_insert_with(|| Vec::with_capacity(1));
        let is_new = !watches.iter().any(|known| Arc::ptr_eq(&known.token, token));
        if is_new {
            let token = token.clone();
            watches.push(Watch { token, was_due });
        }
        is_new
    }

    /// Ends a watch. False if there was none, or if the key had already expired when it began.
    pub fn remove(&mut self, db: usize, key: &[u8], token: &Arc<WatchToken>) -> bool {
        let db_key = (db as u32, Box::from(key));
        let Some(watches) = self.by_key.get_mut(&db_key) else {
            return false;
        };
        let at = watches
            .iter()
            .position(|known| Arc::ptr_eq(&known.token, token));
        let watch = at.map(|at| watches.swap_remove(at));
        if watches.is_empty() {
            self.by_key.remove(&db_key);
            if slotwise_foundation::base::maps::is_sparse(self.by_key.len(), self.by_key.capacity())
            {
                self.by_key.shrink_to_fit();
            }
        }
        watch.is_some_and(|watch| !watch.was_due)
    }

    /// Whether a watch postpones the deletion of this key's expired fields.
    pub fn postpones_expiry(&self, db: usize, key: &[u8]) -> bool {
        !self.is_empty()
            && (self.by_key.get(&(db as u32, Box::from(key))))
                .is_some_and(|all| all.iter().any(|it| it.token.postpones_expiry))
    }

    /// Breaks all watches on a key that has changed.
    pub fn touch(&mut self, db: usize, key: &[u8]) {
        self.touch_those(db, key, |_| true);
    }

    /// The same for a change that WATCH ignores: deliveries and acknowledgments in a consumer group. Only strict watches break.
    pub fn touch_strict(&mut self, db: usize, key: &[u8]) {
        self.touch_those(db, key, |token| token.is_strict);
    }

    fn touch_those(&mut self, db: usize, key: &[u8], is_affected: impl Fn(&WatchToken) -> bool) {
        if self.is_empty() {
            return;
        }
        if let Some(watches) = self.by_key.get(&(db as u32, Box::from(key))) {
            let tokens = watches.iter().map(|watch| &watch.token);
            let tokens = tokens.filter(|token| is_affected(token));
            match &mut self.deferred {
                Some(deferred) => deferred.extend(tokens.cloned().map(Change::Broken)),
                None => tokens.for_each(|token| token.set_broken()),
            }
        }
    }

    /// The key is deleted because it has expired: breaks the watches that began before it did.
    pub fn touch_expired(&mut self, db: usize, key: &[u8]) {
        if self.is_empty() {
            return;
        }
        let db_key = (db as u32, Box::from(key));
        if let Some(watches) = self.by_key.get_mut(&db_key) {
            for watch in watches {
                match (&mut self.deferred, watch.was_due) {
                    (None, true) => watch.was_due = false,
                    (None, false) => watch.token.set_broken(),
                    (Some(deferred), true) => {
                        deferred.push(Change::Deleted(db_key.clone(), watch.token.clone()));
                    }
                    (Some(deferred), false) => {
                        deferred.push(Change::Broken(watch.token.clone()));
                    }
                }
            }
        }
    }

    /// Defers changes to watches until `finish_deferred`, during a script that may be rolled back.
    pub fn defer_changes(&mut self) {
        self.deferred = Some(Vec::new());
    }

    /// Applies the deferred changes if the script `stays`, and discards them otherwise.
    pub fn finish_deferred(&mut self, stays: bool) {
        let deferred = self.deferred.take().unwrap_or_default();
        for change in deferred.into_iter().filter(|_| stays) {
            match change {
                Change::Broken(token) => token.set_broken(),
                Change::Deleted(db_key, token) => {
                    let watches = self.by_key.get_mut(&db_key).into_iter().flatten();
                    let watches = watches.filter(|watch| Arc::ptr_eq(&watch.token, &token));
                    watches.for_each(|watch| watch.was_due = false);
                }
            }
        }
    }

    /// Breaks the watches in `db` on keys for which `changed` returns true.
    pub fn touch_if(&mut self, db: usize, mut changed: impl FnMut(&[u8]) -> bool) {
        for ((of, key), watches) in &self.by_key {
            if *of == db as u32 && changed(key) {
                watches.iter().for_each(|watch| watch.token.set_broken());
            }
        }
    }

    /// Passes the names of the keys watched in `db` to `each`.
    pub fn names(&self, db: usize, mut each: impl FnMut(&[u8])) {
        for (of, key) in self.by_key.keys() {
            if *of == db as u32 {
                each(key);
            }
        }
    }

    /// How many keys are watched.
    #[inline]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_group_acknowledges_breaks_the_watch_of_a_copy_and_no_client_s() {
        let mut watched = Watched::default();
        let (copy, client) = (Arc::new(WatchToken::strict()), Arc::<WatchToken>::default());
        watched.add(0, b"stream", &copy);
        watched.add(0, b"stream", &client);
        watched.touch_strict(0, b"other");
        assert!(!copy.is_broken());
        watched.touch_strict(0, b"stream");
        assert!(copy.is_broken() && !client.is_broken());
        watched.touch(0, b"stream");
        assert!(client.is_broken());
    }
}
