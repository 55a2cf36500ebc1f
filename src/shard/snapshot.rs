//! A shard's interface to its snapshot scan: starting and advancing it, and changes that affect whole databases or move keys.

use std::sync::Arc;

use super::search;
use super::snapshot_scan::{Progress, SnapshotScan, Unwritten};
use super::state::Shard;
use slotwise_foundation::resp::request::Key;
use slotwise_store::keyspace::KeyEntry;
use slotwise_store::persistence::background::Feed;

impl Shard {
    /// Begins a scan, with the current state as the snapshot point. A running scan is aborted.
    pub fn begin_snapshot_scan(&mut self, feed: Arc<Feed>) {
        self.end_snapshot_scan(false);
        let scan = SnapshotScan::begin(
            feed,
            self.index,
            &mut self.keyspace,
            &mut self.aborted_scans,
            &self.config,
        );
        self.cow.get_or_insert_default().scan = Some(Box::new(scan));
    }

    /// The running scan.
    #[inline]
    pub fn snapshot_scan(&self) -> Option<&SnapshotScan> {
        self.cow.as_ref()?.scan.as_deref()
    }

    pub(super) fn snapshot_scan_mut(&mut self) -> Option<&mut SnapshotScan> {
        self.cow.as_mut()?.scan.as_deref_mut()
    }

    /// Accounts for what a command has made the scan retain. True if writes that would retain more must wait (backpressure).
    pub fn count_retained(&mut self) -> bool {
        let Some(scan) = self.cow.as_mut().and_then(|cow| cow.scan.as_mut()) else {
            return false;
        };
        scan.count_retained(&self.keyspace);
        scan.feed().is_memory_full()
    }

    /// Whether changing this key may make the scan retain memory.
    pub fn would_retain(&self, db: usize, key: &Key<'_>) -> bool {
        self.snapshot_scan().is_some_and(|scan| {
            let entry = self.keyspace.find(db, key);
            entry.is_some_and(|entry| scan.would_retain(entry))
        })
    }

    /// Continues the scan while `more` returns true. For the core that owns the shard.
    pub fn advance_snapshot_scan(&mut self, more: &mut dyn FnMut() -> bool) -> Progress {
        let Some(scan) = self.cow.as_mut().and_then(|cow| cow.scan.as_mut()) else {
            return Progress::Over;
        };
        let progress = scan.step(&mut self.keyspace, &self.config, self.now, more);
        let (is_over, trash) = (scan.feed().is_over(), scan.take_trash());
        for value in trash {
            self.discard(value);
        }
        if progress == Progress::Over {
            self.end_snapshot_scan(!is_over);
        }
        progress
    }

    /// Aborts the running scan, since its data is about to be dropped.
    pub fn abort_snapshot_scan(&mut self) {
        self.end_snapshot_scan(false);
    }

    fn end_snapshot_scan(&mut self, finished: bool) {
        let Some(mut cow) = self.cow.take() else {
            return;
        };
        let scan = cow.scan.take();
        match cow.undo.is_on() {
            true => self.cow = Some(cow),
            false => self.spare_cow = Some(cow),
        }
        let Some(scan) = scan else {
            return;
        };
        self.aborted_scans = if finished { 0 } else { self.aborted_scans + 1 };
        let (values, dbs) = scan.end(&mut self.keyspace, &self.config);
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
        if let Some(scan) = self.cow.as_mut().and_then(|cow| cow.scan.as_mut()) {
            scan.before_flush(&mut self.keyspace, db);
            let content = self.keyspace.take_db(db);
            if let Some(content) = scan.flushed(db, content) {
                self.discard_db(content);
            }
        } else {
            let content = self.keyspace.take_db(db);
            self.discard_db(content);
        }
        if db == search::DB && !self.catalog().is_empty() {
            self.keyspace.catalog = Arc::default();
            self.rebuild_indexes();
        }
        keys
    }

    /// Swaps two databases.
    pub fn swap_dbs(&mut self, a: usize, b: usize) {
        self.keyspace.swap(a, b);
        if a == search::DB || b == search::DB {
            self.rebuild_indexes();
        }
        if let Some(scan) = self.snapshot_scan_mut() {
            scan.swapped(a, b);
        }
    }

    /// Removes a key that a write command has found, to reinsert it under another name. `stays` means on this shard. Otherwise the
    /// other shard may have to [take over](Shard::take_over) what the snapshot has not written yet.
    pub fn remove_to_move(
        &mut self,
        db: usize,
        key: &Key<'_>,
        stays: bool,
    ) -> Option<(KeyEntry, Option<Unwritten>)> {
        let (mut entry, mut unwritten) = (self.keyspace.remove(db, key)?, None);
        if let Some(cow) = &mut self.cow {
            if cow.undo.is_on() {
                entry = cow.undo.taken(db, entry, stays);
            }
            match &mut cow.scan {
                None => {}
                Some(scan) if stays => scan.taken(db, &entry),
                // A rollback could not hand it back.
                Some(scan) if cow.undo.is_on() => {
                    scan.leaves(db, &mut entry, &self.config, self.now)
                }
                Some(scan) => unwritten = scan.hand_over(db, &mut entry, &self.config, self.now),
            }
        }
        Some((entry, unwritten))
    }

    /// Lets this shard's scan finish a value that has just come from another shard to `key`.
    pub fn take_over(&mut self, db: usize, key: &Key<'_>, value: Unwritten) {
        let cow = self.cow.get_or_insert_default();
        assert!(
            !cow.undo.is_on(),
            "all shards of a script have an undo log, or none"
        );
        let resume = || Box::new(SnapshotScan::resume(&value, &self.keyspace, &self.config));
        let scan = cow.scan.get_or_insert_with(resume);
        let entry = self.keyspace.find_to_move(db, key);
        scan.take_over(db, entry.expect("it has been inserted"), value);
    }

    /// Inserts an entry under a key that does not exist.
    pub fn put_entry(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        if let Some(cow) = &mut self.cow {
            cow.before_insert(db, key.bytes);
        }
        let entry = self.keyspace.insert_entry(db, key, entry);
        if let Some(cow) = &mut self.cow {
            if cow.undo.is_on() {
                cow.undo.placed(db, entry);
            }
            if let Some(scan) = &mut cow.scan {
                scan.moved(db, entry);
            }
        }
    }
}
