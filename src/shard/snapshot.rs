//! A shard's interface to its snapshot scan: starting and advancing it, and changes that affect whole databases or move keys.

use std::sync::Arc;

use super::snapshot_scan::{Progress, Walk};
use super::state::Shard;
use crate::keyspace::KeyEntry;
use crate::persistence::background::Feed;
use crate::resp::request::Key;

impl Shard {
    /// Begins a scan, with the current state as the snapshot point. A running scan is aborted.
    pub fn begin_walk(&mut self, feed: Arc<Feed>) {
        self.end_walk(false);
        let walk = Walk::begin(
            feed,
            self.index,
            &mut self.keyspace,
            &mut self.unfinished_walks,
            &self.config,
        );
        self.keepers.get_or_insert_default().walk = Some(Box::new(walk));
    }

    /// The running scan.
    #[inline]
    pub fn walk(&self) -> Option<&Walk> {
        self.keepers.as_ref()?.walk.as_deref()
    }

    fn walk_mut(&mut self) -> Option<&mut Walk> {
        self.keepers.as_mut()?.walk.as_deref_mut()
    }

    /// Accounts for what a command has made the scan retain. True if writes that would retain more must wait (backpressure).
    pub fn count_kept(&mut self) -> bool {
        let Some(walk) = self
            .keepers
            .as_mut()
            .and_then(|keepers| keepers.walk.as_mut())
        else {
            return false;
        };
        walk.count_kept(&self.keyspace);
        walk.feed().is_memory_full()
    }

    /// Whether changing this key may make the scan retain memory.
    pub fn would_keep(&self, db: usize, key: &Key<'_>) -> bool {
        self.walk().is_some_and(|walk| {
            let entry = self.keyspace.find(db, key);
            entry.is_some_and(|entry| walk.would_keep(entry))
        })
    }

    /// Continues the scan while `more` returns true. For the core that owns the shard.
    pub fn step_walk(&mut self, more: &mut dyn FnMut() -> bool) -> Progress {
        let Some(walk) = self
            .keepers
            .as_mut()
            .and_then(|keepers| keepers.walk.as_mut())
        else {
            return Progress::Over;
        };
        let progress = walk.step(&mut self.keyspace, &self.config, self.now, more);
        let (is_over, trash) = (walk.feed().is_over(), walk.take_trash());
        for value in trash {
            self.discard(value);
        }
        if progress == Progress::Over {
            self.end_walk(!is_over);
        }
        progress
    }

    /// Aborts the running scan, since its data is about to be dropped.
    pub fn give_up_walk(&mut self) {
        self.end_walk(false);
    }

    fn end_walk(&mut self, finished: bool) {
        let Some(mut keepers) = self.keepers.take() else {
            return;
        };
        let walk = keepers.walk.take();
        match keepers.undo.is_on() {
            true => self.keepers = Some(keepers),
            false => self.resting_keepers = Some(keepers),
        }
        let Some(walk) = walk else {
            return;
        };
        self.unfinished_walks = if finished {
            0
        } else {
            self.unfinished_walks + 1
        };
        let (values, dbs) = walk.end(&mut self.keyspace, &self.config);
        for value in values {
            self.discard(value);
        }
        for db in dbs {
            self.discard_db(db);
        }
    }

    /// Empties a database and returns the number of its keys, which are freed incrementally.
    pub fn flush_db(&mut self, db: usize) -> usize {
        let keys = self.keyspace.db(db).keys();
        self.transfers.on_flush(|_| true);
        if let Some(walk) = self
            .keepers
            .as_mut()
            .and_then(|keepers| keepers.walk.as_mut())
        {
            walk.before_flush(&mut self.keyspace, db);
            let content = self.keyspace.take_db(db);
            if let Some(content) = walk.flushed(db, content) {
                self.discard_db(content);
            }
        } else {
            let content = self.keyspace.take_db(db);
            self.discard_db(content);
        }
        keys
    }

    /// Swaps two databases.
    pub fn swap_dbs(&mut self, a: usize, b: usize) {
        self.keyspace.swap(a, b);
        if let Some(walk) = self.walk_mut() {
            walk.swapped(a, b);
        }
    }

    /// Removes a key that a write command has found, to reinsert it under another name. `stays` means on this shard.
    pub fn take_out(&mut self, db: usize, key: &Key<'_>, stays: bool) -> Option<KeyEntry> {
        let mut entry = self.keyspace.remove(db, key)?;
        if let Some(keepers) = &mut self.keepers {
            if keepers.undo.is_on() {
                entry = keepers.undo.taken(db, entry, stays);
            }
            match (&mut keepers.walk, stays) {
                (None, _) => {}
                (Some(walk), true) => walk.taken(db, &entry),
                (Some(walk), false) => walk.leaves(db, &mut entry, &self.config, self.now),
            }
        }
        Some(entry)
    }

    /// Inserts an entry under a key that does not exist.
    pub fn put_entry(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        if let Some(keepers) = &mut self.keepers {
            keepers.before_insert(db, key.bytes);
        }
        let entry = self.keyspace.insert_entry(db, key, entry);
        if let Some(keepers) = &mut self.keepers {
            if keepers.undo.is_on() {
                keepers.undo.placed(db, entry);
            }
            if let Some(walk) = &mut keepers.walk {
                walk.moved(db, entry);
            }
        }
    }
}
