//! Copy-on-write hooks: preserves the old state of entries for the snapshot scan and for a script's undo log.
//!
//! Every change of an entry is announced here first. Both consumers are behind one pointer, which is nearly always null, so a write
//! pays one branch for the two. The scan goes first: it handles each entry once, and the undo log then copies entries that are
//! already stamped.

use std::ops::Range;

use slotwise_foundation::config::Config;
use slotwise_store::keyspace::KeyEntry;

use super::snapshot_scan::SnapshotScan;
use super::undo::Undo;

/// See the module documentation.
#[derive(Default)]
pub(super) struct CopyOnWrite {
    pub(super) scan: Option<Box<SnapshotScan>>,
    pub(super) undo: Undo,
}

impl CopyOnWrite {
    /// Called before an entry changes. For a string, `bytes` may limit the change to that range and to appending.
    #[cold]
    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Option<Range<usize>>,
        config: &Config,
        now: i64,
    ) {
        match (&mut self.scan, &bytes) {
            (None, _) => {}
            (Some(scan), None) => scan.before_change(db, entry, config, now),
            (Some(scan), Some(bytes)) => {
                scan.before_bytes_change(db, entry, bytes.clone(), config, now);
            }
        }
        if self.undo.is_on() {
            self.undo.before_change(db, entry, bytes);
        }
    }

    /// Called before only the expiry of an entry changes.
    #[cold]
    pub(super) fn before_expiry_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) {
        if let Some(scan) = &mut self.scan {
            scan.before_expiry_change(db, entry, config, now);
        }
        if self.undo.is_on() {
            self.undo.before_expiry_change(db, entry);
        }
    }

    /// Called before a string is overwritten in place. False if it must be replaced instead, because all of it must be preserved.
    #[cold]
    pub(super) fn before_overwrite(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        config: &Config,
        now: i64,
    ) -> bool {
        if self.undo.is_on() && !self.undo.has_record(db, entry.key()) {
            return false;
        }
        if let Some(scan) = &mut self.scan {
            if scan.wants_whole(entry) {
                return false;
            }
            scan.before_change(db, entry, config, now);
        }
        true
    }

    /// Retains a removed entry, or returns it if neither the scan nor the undo log needs it.
    #[cold]
    pub(super) fn release(
        &mut self,
        db: usize,
        mut entry: KeyEntry,
        config: &Config,
        now: i64,
    ) -> Option<KeyEntry> {
        if self.undo.is_on() {
            entry = self.undo.release(db, entry)?;
        }
        match &mut self.scan {
            Some(scan) => scan.release(db, entry, config, now),
            None => Some(entry),
        }
    }

    /// Called before a key is inserted that does not exist.
    #[cold]
    pub(super) fn before_insert(&mut self, db: usize, key: &[u8]) {
        if self.undo.is_on() {
            self.undo.before_insert(db, key);
        }
    }
}
