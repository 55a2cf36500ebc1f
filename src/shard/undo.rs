//! A shard's undo log, which rolls back a script's changes.
//!
//! A script starts with the shards of its declared keys. If a command needs another shard, the script restarts with all shards, and
//! its changes so far must never be visible. So from [`Shard::begin_undo`] on, the log records each key's old state before its
//! first change. [`take_back`] applies the records in reverse order. A second record for a key is harmless, because the first is
//! applied last.
//!
//! **The cost of a record** does not grow with the value. A small value is copied. A replaced or deleted entry is retained. A large
//! value preserves its own old content, as for a snapshot (`Value::begin_walk`); its record finds it by `Value::address`, which
//! RENAME and MOVE do not change. Of a long string, only the bytes about to change are copied. Before each command, the engine
//! checks for the exceptions ([`Shard::is_dear_to_keep`], [`Shard::is_costly_to_undo`]) and restarts the script with all shards
//! instead.
//!
//! **Until the script ends,** breaking watches is deferred, because other cores would see it immediately, and replaced entries that
//! a snapshot has not written stay in the log. A rollback discards the script's effects and restores the statistics, but not the
//! access clocks.
//!
//! Rejected: inverse commands, because each command would need one; a second keyspace for changed keys, because each read would
//! have to search it first.

use std::ops::{DerefMut, Range};

use crate::keyspace::{KeyEntry, Value};
use crate::persistence::rdb::Limits;
use crate::resp::request::Key;
use crate::structures::entry::Payload;

use super::state::{Shard, ShardStats};

/// Values with at most this many elements and bytes are copied.
const COPIED_ELEMENTS: usize = 64;
const COPIED_BYTES: usize = 4096;
/// Of longer strings only the changed bytes are copied.
const LONG_STRING: usize = 16 * 1024;
/// The memory limit of the records. A script that needs more restarts with all shards, where it needs no undo log.
const KEPT_MAX: usize = 8 << 20;
/// The size of a record without its data.
const NOTE_BYTES: usize = 64;
/// How many of the latest records are searched for a key before another is added.
const LOOKED_AT: usize = 16;

/// Database and name of a key.
type Place = (usize, Box<[u8]>);

/// The old state of a key.
enum Note {
    /// The key did not exist.
    Missing(Place),
    /// A copy of its entry, which has been changed since.
    Copy(usize, KeyEntry),
    /// Its entry, which has been replaced or deleted.
    Whole(usize, KeyEntry),
    /// A large value that preserves its own old content: its address, and the key's expiry.
    Big(Place, usize, Option<i64>),
    /// The expiry, if nothing else has changed.
    Expiry(Place, Option<i64>),
    /// Bytes of a long string that start at this offset, and the string's length.
    Bytes(Place, usize, Box<[u8]>, usize),
}

impl Note {
    /// The key, if the record has its whole old state.
    fn whole(&self) -> Option<(usize, &[u8])> {
        match self {
            Note::Missing((db, key)) | Note::Big((db, key), ..) => Some((*db, key)),
            Note::Copy(db, entry) | Note::Whole(db, entry) => Some((*db, entry.key())),
            Note::Expiry(..) | Note::Bytes(..) => None,
        }
    }
}

/// See the module documentation.
#[derive(Default)]
pub(super) struct Undo {
    is_on: bool,
    notes: Vec<Note>,
    /// Large values that preserve their old content for this log: the address, and each key that has held the value.
    big: Vec<(usize, Place)>,
    /// Removed entries with such values.
    gone: Vec<(usize, KeyEntry)>,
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
fn is_big(value: &Value) -> bool {
    !value.is_small(COPIED_ELEMENTS, COPIED_BYTES)
}

impl Undo {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether one of the latest records has the key's whole old state. Missing an older one only causes a harmless duplicate.
    pub(super) fn knows(&self, db: usize, key: &[u8]) -> bool {
        let mut last = self.notes.iter().rev().take(LOOKED_AT);
        last.any(|note| note.whole() == Some((db, key)))
    }

    fn is_own(&self, value: &Value) -> bool {
        value.is_walking() && self.big.iter().any(|(at, _)| *at == address_of(value))
    }

    fn note(&mut self, bytes: usize, note: Note) {
        self.kept += NOTE_BYTES + bytes;
        self.notes.push(note);
    }

    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Option<Range<usize>>,
    ) {
        if self.knows(db, entry.key()) {
            return;
        }
        if let Some(bytes) = bytes
            && let Payload::Bytes(string) = entry.payload()
            && string.len() > LONG_STRING
        {
            let (start, end) = (bytes.start.min(string.len()), bytes.end.min(string.len()));
            let old = Box::from(&string[start..end.max(start)]);
            let place = (db, entry.key().into());
            return self.note(end - start, Note::Bytes(place, start, old, string.len()));
        }
        self.keep(db, entry);
    }

    /// Records the whole state of an entry that stays in the keyspace.
    fn keep(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some(value) = entry.boxed() {
            if self.is_own(value) {
                return; // its value came from another key, which has a record
            }
            if is_big(value) && !value.is_walking() {
                return self.keep_changes(db, entry);
            }
        }
        let bytes = entry.boxed().map_or(0, |value| value.allocated(1));
        let copy = entry.duplicate(|value| Box::new(value.copy()));
        self.note(bytes + copy.allocated_bytes(), Note::Copy(db, copy));
    }

    /// Makes a large value preserve its old content from now on.
    fn keep_changes(&mut self, db: usize, entry: &mut KeyEntry) {
        let (expire_at, place): (_, Place) = (entry.expire_at(), (db, entry.key().into()));
        if let Some(value) = entry.boxed_mut() {
            value.begin_walk();
            let address = address_of(value);
            self.big.push((address, place.clone()));
            self.note(place.1.len(), Note::Big(place, address, expire_at));
        }
    }

    pub(super) fn before_expiry_change(&mut self, db: usize, entry: &KeyEntry) {
        if !self.knows(db, entry.key()) {
            let place = (db, entry.key().into());
            self.note(entry.key().len(), Note::Expiry(place, entry.expire_at()));
        }
    }

    pub(super) fn before_insert(&mut self, db: usize, key: &[u8]) {
        if !self.knows(db, key) {
            self.note(key.len(), Note::Missing((db, key.into())));
        }
    }

    /// Keeps a removed entry, or returns it if the log does not need it.
    pub(super) fn release(&mut self, db: usize, entry: KeyEntry) -> Option<KeyEntry> {
        if entry.boxed().is_some_and(|value| self.is_own(value)) {
            self.gone.push((db, entry));
        } else if self.knows(db, entry.key()) {
            return Some(entry);
        } else {
            // Its memory is not freed, as it would have been without the log.
            let bytes = entry.boxed().map_or(0, |value| value.allocated(1));
            self.note(bytes + entry.allocated_bytes(), Note::Whole(db, entry));
        }
        None
    }

    /// Called for an entry that moves to another key, of this shard if it `stays`. Returns the entry to insert there.
    pub(super) fn taken(&mut self, db: usize, mut entry: KeyEntry, stays: bool) -> KeyEntry {
        if !self.knows(db, entry.key()) {
            self.keep(db, &mut entry);
        }
        let is_own = entry.boxed().is_some_and(|value| self.is_own(value));
        if stays || !is_own {
            return entry;
        }
        // Its preserved content belongs to this shard's log.
        let copy = entry.duplicate(|value| Box::new(value.copy()));
        self.gone.push((db, entry));
        copy
    }

    /// Called after an entry was inserted that comes from another key.
    pub(super) fn placed(&mut self, db: usize, entry: &KeyEntry) {
        if let Some(value) = entry.boxed()
            && self.is_own(value)
        {
            self.big.push((address_of(value), (db, entry.key().into())));
        }
    }
}

impl Shard {
    /// Starts the log. Commands can be rolled back until [`Shard::end_undo`] or [`take_back`].
    pub fn begin_undo(&mut self) {
        let mut keepers = self.keepers.take().or(self.resting_keepers.take());
        let undo = &mut keepers.get_or_insert_default().undo;
        assert!(!undo.is_on, "one script runs on a shard at a time");
        undo.is_on = true;
        undo.stats = self.stats;
        undo.changes = self.effects.changes();
        self.keepers = keepers;
        self.effects.set_savepoint();
        self.watched.hold_back();
    }

    /// Whether the log exceeds its memory limit.
    pub fn keeps_too_much(&self) -> bool {
        let Some(keepers) = &self.keepers else {
            return false;
        };
        let undo = &keepers.undo;
        let of_big = undo.big.iter().filter_map(|(_, (db, key))| {
            let entry = self.keyspace.find(*db, &Key::new(key))?;
            entry.boxed().map(Value::walk_kept_bytes)
        });
        undo.kept > KEPT_MAX || undo.kept + of_big.sum::<usize>() > KEPT_MAX
    }

    /// Whether a record for this key would have to copy a large value, because a snapshot needs that value's walk.
    pub fn is_dear_to_keep(&self, db: usize, key: &[u8]) -> bool {
        let Some(walk) = self.walk() else {
            return false;
        };
        let entry = self.keyspace.find(db, &Key::new(key));
        entry.is_some_and(|entry| {
            let is_own = |value| {
                let keepers = self.keepers.as_ref();
                keepers.is_some_and(|keepers| keepers.undo.is_own(value))
            };
            let value = entry.boxed().filter(|value| is_big(value));
            walk.would_keep(entry) && value.is_some_and(|value| !is_own(value))
        })
    }

    /// Whether the cost of a record for this key grows with its value: a stream with many consumers, or a large value that
    /// `may_move` to another shard.
    pub fn is_costly_to_undo(&self, db: usize, key: &[u8], may_move: bool) -> bool {
        let entry = self.keyspace.find(db, &Key::new(key));
        let value = entry.and_then(KeyEntry::boxed);
        value.is_some_and(|value| match may_move {
            true => is_big(value),
            false => value.is_costly_to_walk(COPIED_ELEMENTS),
        })
    }

    /// Commits the changes since [`Shard::begin_undo`], and ends the log.
    pub fn end_undo(&mut self) {
        let undo = self.take_undo();
        self.watched.let_out(true);
        let Undo {
            notes, big, gone, ..
        } = undo;
        for (address, (db, key)) in big {
            let entry = self.keyspace.find_mut(db, &Key::new(&key));
            if let Some(value) = entry.and_then(KeyEntry::boxed_mut)
                && address_of(value) == address
            {
                let left = value.end_walk(&Limits::of(&self.config));
                left.into_iter().for_each(|left| self.discard(left));
            }
        }
        for (db, mut entry) in gone {
            if let Some(value) = entry.boxed_mut() {
                let left = value.end_walk(&Limits::of(&self.config));
                left.into_iter().for_each(|left| self.discard(left));
            }
            self.release(db, entry);
        }
        for note in notes {
            match note {
                Note::Whole(db, entry) => self.release(db, entry),
                Note::Copy(_, mut copy) => self.split().1.free_value(&mut copy),
                _ => {}
            }
        }
    }

    /// Stops the log and returns it.
    fn take_undo(&mut self) -> Undo {
        let mut keepers = self.keepers.take().expect("a log has been begun");
        let undo = std::mem::take(&mut keepers.undo);
        assert!(undo.is_on, "a log has been begun");
        match keepers.walk {
            Some(_) => self.keepers = Some(keepers),
            None => self.resting_keepers = Some(keepers),
        }
        undo
    }
}

/// Rolls back everything done on these shards since [`Shard::begin_undo`].
pub fn take_back(shards: &mut [impl DerefMut<Target = Shard>]) {
    let mut undone: Vec<Undo> = shards.iter_mut().map(|shard| shard.take_undo()).collect();
    // First remove the current entries. Large values are set aside, because each belongs to a record.
    let is_noted = |entry: &KeyEntry| {
        let address = entry.boxed().map(address_of);
        let mut all = undone.iter().flat_map(|undo| &undo.big);
        address.is_some_and(|address| all.any(|(at, _)| *at == address))
    };
    let mut aside: Vec<KeyEntry> = Vec::new();
    for (shard, undo) in shards.iter_mut().zip(&undone) {
        for (db, key) in undo.notes.iter().filter_map(Note::whole) {
            match shard.keyspace.remove(db, &Key::new(key)) {
                Some(entry) if is_noted(&entry) => aside.push(entry),
                Some(entry) => shard.release(db, entry),
                None => {}
            }
        }
    }
    for undo in &mut undone {
        aside.extend(undo.gone.drain(..).map(|(_, entry)| entry));
    }
    for (shard, undo) in shards.iter_mut().zip(undone) {
        for note in undo.notes.into_iter().rev() {
            shard.put_back(note, &mut aside);
        }
        shard.stats = undo.stats;
        shard.effects.take_back_unit(undo.changes);
        shard.blocked.forget_ready();
        shard.watched.let_out(false);
    }
    assert!(aside.is_empty(), "each large value has a record");
}

impl Shard {
    /// Applies one undo record.
    fn put_back(&mut self, note: Note, aside: &mut Vec<KeyEntry>) {
        if let Some((db, key)) = note.whole()
            && let Some(entry) = self.keyspace.remove(db, &Key::new(key))
        {
            self.release(db, entry); // restored from a later record
        }
        match note {
            Note::Missing(_) => {}
            Note::Copy(db, entry) => {
                let key = Box::<[u8]>::from(entry.key());
                self.keyspace.insert_entry(db, &Key::new(&key), entry);
            }
            Note::Whole(db, entry) => {
                let (key, stamp) = (Box::<[u8]>::from(entry.key()), entry.stamp());
                let entry = self.keyspace.insert_entry(db, &Key::new(&key), entry);
                entry.set_stamp(stamp); // the running snapshot has not written it
            }
            Note::Big((db, key), address, expire_at) => {
                let is_it = |entry: &KeyEntry| entry.boxed().map(address_of) == Some(address);
                let at = aside.iter().position(is_it);
                let mut entry = aside.swap_remove(at.expect("a large value keeps its address"));
                if let Some(value) = entry.boxed_mut() {
                    value.take_back();
                }
                if *entry.key() != *key {
                    entry = entry.renamed(&key);
                }
                entry.set_expire_at(expire_at);
                self.keyspace.insert_entry(db, &Key::new(&key), entry);
            }
            Note::Expiry((db, key), expire_at) => {
                if let Some(mut found) = self.keyspace.found(db, &Key::new(&key)) {
                    found.set_expire_at(expire_at);
                }
            }
            Note::Bytes((db, key), start, old, length) => {
                let entry = self.keyspace.find_mut(db, &Key::new(&key));
                if let Some(string) = entry.and_then(KeyEntry::long_mut) {
                    string.truncate(length);
                    string[start..start + old.len()].copy_from_slice(&old);
                }
            }
        }
    }
}
