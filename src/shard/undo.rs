//! A shard's undo log, which rolls back a script's changes.
//!
//! A script starts with the shards of its declared keys. If a command needs another shard, the script restarts with all shards, and
//! its changes so far must never be visible. So from [`Shard::begin_undo`] on, the log records each key's old state before its
//! first change. [`rollback`] applies the records in reverse order. A second record for a key is harmless, because the first is
//! applied last.
//!
//! **The cost of a record** does not grow with the value. A small value is copied. A replaced or deleted entry is retained. A large
//! value preserves its own old content, as for a snapshot (`Value::begin_walk`); its record finds it by `Value::address`, which
//! RENAME and MOVE do not change. Of a long string, only the bytes about to change are copied. Before each command, the engine
//! checks for the exceptions ([`Shard::undo_needs_copy`], [`Shard::is_costly_to_undo`]) and restarts the script with all shards
//! instead.
//!
//! **Until the script ends,** breaking watches is deferred, because other cores would see it immediately, and replaced entries that
//! a snapshot has not written stay in the log. A rollback discards the script's effects and restores the statistics, but not the
//! access clocks.
//!
//! Rejected: inverse commands, because each command would need one; a second keyspace for changed keys, because each read would
//! have to search it first.

use std::ops::{DerefMut, Range};

use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::entry::Payload;
use slotwise_store::keyspace::{KeyEntry, Value};
use slotwise_store::persistence::rdb::Limits;

use super::state::{Shard, ShardStats};

/// Values with at most this many elements and bytes are copied.
const COPIED_ELEMENTS: usize = 64;
const COPIED_BYTES: usize = 4096;
/// Of longer strings only the changed bytes are copied.
const LONG_STRING: usize = 16 * 1024;
/// The memory limit of the records. A script that needs more restarts with all shards, where it needs no undo log.
const BYTES_MAX: usize = 8 << 20;
/// The size of a record without its data.
const RECORD_BYTES: usize = 64;
/// How many of the latest records are searched for a key before another is added.
const SEARCH_WINDOW: usize = 16;

/// Database and name of a key.
type DbKey = (usize, Box<[u8]>);

/// The old state of a key.
enum Record {
    /// The key did not exist.
    Missing(DbKey),
    /// A copy of its entry, which has been changed since.
    Copy(usize, KeyEntry),
    /// Its entry, which has been replaced or deleted.
    Whole(usize, KeyEntry),
    /// A large value that preserves its own old content: its address, and the key's expiry.
    Large(DbKey, usize, Option<i64>),
    /// The expiry, if nothing else has changed.
    Expiry(DbKey, Option<i64>),
    /// Bytes of a long string that start at this offset, and the string's length.
    Bytes(DbKey, usize, Box<[u8]>, usize),
}

impl Record {
    /// The key, if the record has its whole old state.
    fn whole(&self) -> Option<(usize, &[u8])> {
        match self {
            Record::Missing((db, key)) | Record::Large((db, key), ..) => Some((*db, key)),
            Record::Copy(db, entry) | Record::Whole(db, entry) => Some((*db, entry.key())),
            Record::Expiry(..) | Record::Bytes(..) => None,
        }
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Undo {
    is_on: bool,
    records: Vec<Record>,
    /// Large values that preserve their old content for this log: the address, and each key that has held the value.
    large: Vec<(usize, DbKey)>,
    /// Removed entries with such values.
    removed: Vec<(usize, KeyEntry)>,
    /// The size of the records in bytes.
    kept: usize,
    /// The statistics at the start, and the number of changes.
    stats: ShardStats,
    changes: u64,
}

/// The identity of a large value. Zero for a packed one, which no record refers to.
fn address_of(value: &Value) -> usize {
    value.address().unwrap_or(0)
}

/// Whether a value preserves its own old content instead of being copied.
fn is_large(value: &Value) -> bool {
    !value.is_small(COPIED_ELEMENTS, COPIED_BYTES)
}

impl Undo {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether one of the latest records has the key's whole old state. Missing an older one only causes a harmless duplicate.
    pub(super) fn has_record(&self, db: usize, key: &[u8]) -> bool {
        let mut last = self.records.iter().rev().take(SEARCH_WINDOW);
        last.any(|record| record.whole() == Some((db, key)))
    }

    fn is_own(&self, value: &Value) -> bool {
        value.is_walking() && self.large.iter().any(|(at, _)| *at == address_of(value))
    }

    fn record(&mut self, bytes: usize, record: Record) {
        self.kept += RECORD_BYTES + bytes;
        self.records.push(record);
    }

    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Option<Range<usize>>,
    ) {
        if self.has_record(db, entry.key()) {
            return;
        }
        if let Some(bytes) = bytes
            && !entry.is_cold()
            && let Payload::Bytes(string) = entry.payload()
            && string.len() > LONG_STRING
        {
            let (start, end) = (bytes.start.min(string.len()), bytes.end.min(string.len()));
            let old = Box::from(&string[start..end.max(start)]);
            let db_key = (db, entry.key().into());
            return self.record(end - start, Record::Bytes(db_key, start, old, string.len()));
        }
        self.keep(db, entry);
    }

    /// Records the whole state of an entry that stays in the keyspace.
    fn keep(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some(value) = entry.boxed_in_memory() {
            if self.is_own(value) {
                return; // its value came from another key, which has a record
            }
            if is_large(value) && !value.is_walking() {
                return self.keep_changes(db, entry);
            }
        }
        let bytes = entry
            .boxed_in_memory()
            .map_or(0, |value| value.allocated(1));
        let copy = entry.duplicate(|value| Box::new(value.copy()));
        self.record(bytes + copy.allocated_bytes(), Record::Copy(db, copy));
    }

    /// Makes a large value preserve its old content from now on.
    fn keep_changes(&mut self, db: usize, entry: &mut KeyEntry) {
        let (expire_at, db_key): (_, DbKey) = (entry.expire_at(), (db, entry.key().into()));
        if let Some(value) = entry.boxed_mut() {
            value.begin_walk();
            let address = address_of(value);
            self.large.push((address, db_key.clone()));
            self.record(db_key.1.len(), Record::Large(db_key, address, expire_at));
        }
    }

    pub(super) fn before_expiry_change(&mut self, db: usize, entry: &KeyEntry) {
        if !self.has_record(db, entry.key()) {
            let db_key = (db, entry.key().into());
            self.record(entry.key().len(), Record::Expiry(db_key, entry.expire_at()));
        }
    }

    pub(super) fn before_insert(&mut self, db: usize, key: &[u8]) {
        if !self.has_record(db, key) {
            self.record(key.len(), Record::Missing((db, key.into())));
        }
    }

    /// Keeps a removed entry, or returns it if the log does not need it.
    pub(super) fn release(&mut self, db: usize, entry: KeyEntry) -> Option<KeyEntry> {
        if entry
            .boxed_in_memory()
            .is_some_and(|value| self.is_own(value))
        {
            self.removed.push((db, entry));
        } else if self.has_record(db, entry.key()) {
            return Some(entry);
        } else {
            // Its memory is not freed, as it would have been without the log.
            let bytes = entry
                .boxed_in_memory()
                .map_or(0, |value| value.allocated(1));
            self.record(bytes + entry.allocated_bytes(), Record::Whole(db, entry));
        }
        None
    }

    /// Called for an entry that moves to another key, of this shard if it `stays`. Returns the entry to insert there.
    pub(super) fn taken(&mut self, db: usize, mut entry: KeyEntry, stays: bool) -> KeyEntry {
        if !self.has_record(db, entry.key()) {
            self.keep(db, &mut entry);
        }
        let is_own = entry
            .boxed_in_memory()
            .is_some_and(|value| self.is_own(value));
        if stays || !is_own {
            return entry;
        }
        // Its preserved content belongs to this shard's log.
        let copy = entry.duplicate(|value| Box::new(value.copy()));
        self.removed.push((db, entry));
        copy
    }

    /// Called after an entry was inserted that comes from another key.
    pub(super) fn placed(&mut self, db: usize, entry: &KeyEntry) {
        if let Some(value) = entry.boxed_in_memory()
            && self.is_own(value)
        {
            self.large
                .push((address_of(value), (db, entry.key().into())));
        }
    }
}

impl Shard {
    /// Starts the log. Commands can be rolled back until [`Shard::end_undo`] or [`rollback`].
    pub fn begin_undo(&mut self) {
        let mut cow = self.cow.take().or(self.spare_cow.take());
        let undo = &mut cow.get_or_insert_default().undo;
        assert!(!undo.is_on, "one script runs on a shard at a time");
        undo.is_on = true;
        undo.stats = self.stats;
        undo.changes = self.effects.changes();
        self.cow = cow;
        self.effects.set_savepoint();
        self.watched.defer_changes();
    }

    /// Whether the log exceeds its memory limit.
    pub fn is_undo_log_full(&self) -> bool {
        let Some(cow) = &self.cow else {
            return false;
        };
        let undo = &cow.undo;
        let of_large = undo.large.iter().filter_map(|(_, (db, key))| {
            let entry = self.keyspace.find(*db, &Key::new(key))?;
            entry.boxed_in_memory().map(Value::walk_kept_bytes)
        });
        undo.kept > BYTES_MAX || undo.kept + of_large.sum::<usize>() > BYTES_MAX
    }

    /// Whether a record for this key would have to copy a large value, because a snapshot needs that value's walk.
    pub fn undo_needs_copy(&self, db: usize, key: &[u8]) -> bool {
        let Some(scan) = self.snapshot_scan() else {
            return false;
        };
        let entry = self.keyspace.find(db, &Key::new(key));
        entry.is_some_and(|entry| {
            let is_own = |value| {
                let cow = self.cow.as_ref();
                cow.is_some_and(|cow| cow.undo.is_own(value))
            };
            let value = entry.boxed_in_memory().filter(|value| is_large(value));
            scan.would_retain(entry) && value.is_some_and(|value| !is_own(value))
        })
    }

    /// Whether the cost of a record for this key grows with its value: a stream with many consumers, or a large value that
    /// `may_move` to another shard.
    pub fn is_costly_to_undo(&self, db: usize, key: &[u8], may_move: bool) -> bool {
        let entry = self.keyspace.find(db, &Key::new(key));
        let value = entry.and_then(KeyEntry::boxed_in_memory);
        value.is_some_and(|value| match may_move {
            true => is_large(value),
            false => value.is_costly_to_walk(COPIED_ELEMENTS),
        })
    }

    /// Commits the changes since [`Shard::begin_undo`], and ends the log.
    pub fn end_undo(&mut self) {
        let undo = self.take_undo();
        self.watched.finish_deferred(true);
        let Undo {
            records,
            large,
            removed,
            ..
        } = undo;
        for (address, (db, key)) in large {
            let entry = self.keyspace.find_mut(db, &Key::new(&key));
            if let Some(value) = entry.and_then(KeyEntry::boxed_mut)
                && address_of(value) == address
            {
                let left = value.end_walk(&Limits::of(&self.config));
                left.into_iter().for_each(|left| self.discard(left));
            }
        }
        for (db, mut entry) in removed {
            if let Some(value) = entry.boxed_mut() {
                let left = value.end_walk(&Limits::of(&self.config));
                left.into_iter().for_each(|left| self.discard(left));
            }
            self.release(db, entry);
        }
        for record in records {
            match record {
                Record::Whole(db, entry) => self.release(db, entry),
                Record::Copy(_, mut copy) => self.split().1.free_value(&mut copy),
                _ => {}
            }
        }
    }

    /// Stops the log and returns it.
    fn take_undo(&mut self) -> Undo {
        let mut cow = self.cow.take().expect("a log has been begun");
        let undo = std::mem::take(&mut cow.undo);
        assert!(undo.is_on, "a log has been begun");
        match cow.scan {
            Some(_) => self.cow = Some(cow),
            None => self.spare_cow = Some(cow),
        }
        undo
    }
}

/// Rolls back everything done on these shards since [`Shard::begin_undo`].
pub fn rollback(shards: &mut [impl DerefMut<Target = Shard>]) {
    let mut undone: Vec<Undo> = shards.iter_mut().map(|shard| shard.take_undo()).collect();
    // First remove the current entries. Large values are set aside, because each belongs to a record.
    let is_recorded = |entry: &KeyEntry| {
        let address = entry.boxed_in_memory().map(address_of);
        let mut all = undone.iter().flat_map(|undo| &undo.large);
        address.is_some_and(|address| all.any(|(at, _)| *at == address))
    };
    let mut aside: Vec<KeyEntry> = Vec::new();
    for (shard, undo) in shards.iter_mut().zip(&undone) {
        for (db, key) in undo.records.iter().filter_map(Record::whole) {
            match shard.keyspace.remove(db, &Key::new(key)) {
                Some(entry) if is_recorded(&entry) => aside.push(entry),
                Some(entry) => shard.release(db, entry),
                None => {}
            }
        }
    }
    for undo in &mut undone {
        aside.extend(undo.removed.drain(..).map(|(_, entry)| entry));
    }
    for (shard, undo) in shards.iter_mut().zip(undone) {
        for record in undo.records.into_iter().rev() {
            shard.restore(record, &mut aside);
        }
        shard.stats = undo.stats;
        shard.effects.rollback_unit(undo.changes);
        shard.blocked.clear_ready();
        shard.watched.finish_deferred(false);
    }
    assert!(aside.is_empty(), "each large value has a record");
}

impl Shard {
    /// Applies one undo record.
    fn restore(&mut self, record: Record, aside: &mut Vec<KeyEntry>) {
        if let Some((db, key)) = record.whole()
            && let Some(entry) = self.keyspace.remove(db, &Key::new(key))
        {
            self.release(db, entry); // restored from a later record
        }
        match record {
            Record::Missing(_) => {}
            Record::Copy(db, entry) => {
                let key = Box::<[u8]>::from(entry.key());
                self.keyspace.insert_entry(db, &Key::new(&key), entry);
            }
            Record::Whole(db, entry) => {
                let (key, stamp) = (Box::<[u8]>::from(entry.key()), entry.stamp());
                let entry = self.keyspace.insert_entry(db, &Key::new(&key), entry);
                entry.set_stamp(stamp); // the running snapshot has not written it
            }
            Record::Large((db, key), address, expire_at) => {
                let is_it =
                    |entry: &KeyEntry| entry.boxed_in_memory().map(address_of) == Some(address);
                let at = aside.iter().position(is_it);
                let mut entry = aside.swap_remove(at.expect("a large value keeps its address"));
                if let Some(value) = entry.boxed_mut() {
                    value.rollback();
                }
                if *entry.key() != *key {
                    entry = entry.renamed(&key);
                }
                entry.set_expire_at(expire_at);
                self.keyspace.insert_entry(db, &Key::new(&key), entry);
            }
            Record::Expiry((db, key), expire_at) => {
                if let Some(mut found) = self.keyspace.found(db, &Key::new(&key)) {
                    found.set_expire_at(expire_at);
                }
            }
            Record::Bytes((db, key), start, old, length) => {
                let entry = self.keyspace.find_mut(db, &Key::new(&key));
                if let Some(string) = entry.and_then(KeyEntry::long_mut) {
                    string.truncate(length);
                    string[start..start + old.len()].copy_from_slice(&old);
                }
            }
        }
    }
}
