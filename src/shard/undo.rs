//! The undo log of a shard: undoes what a script has changed.
//!
//! A script starts with the shards of the keys that it declares. If one of its commands needs another shard, the script starts
//! again with all shards, and its changes so far must never be seen. So from [`Shard::begin_undo`] on, the log notes the old
//! state of each key before its first change. [`take_back`] reads the notes from the last to the first and restores what they
//! say. A second note about a key does no harm, because the first one is applied last.
//!
//! **The cost of a note** does not grow with the value. A small value is copied. A replaced or deleted entry is kept. A big value
//! keeps its own changes, as it does for a snapshot (`Value::begin_walk`); its note finds it by `Value::address`, which
//! RENAME and MOVE keep. Of a long string only the bytes are copied that a command is about to change. The engine
//! checks for the exceptions before a command ([`Shard::is_dear_to_keep`], [`Shard::is_costly_to_undo`]) and starts the script
//! again with all shards instead.
//!
//! **Until the script ends** watches are not broken, because other cores would see that at once, and replaced entries that a
//! snapshot has not written stay in the log. When the script is undone, its effects for logs and replicas are cut off and the
//! statistics are reset to those of its start. Access clocks are not restored.
//!
//! Rejected: inverse commands, because each command would need one; a second keyspace for changed keys, because each read would
//! have to search it first.

use std::ops::{DerefMut, Range};

use crate::keyspace::{KeyEntry, Value};
use crate::persistence::rdb::Limits;
use crate::resp::request::Key;
use crate::structures::entry::Payload;

use super::own::{Shard, ShardStats};

/// Values with at most this many elements and bytes are copied.
const COPIED_ELEMENTS: usize = 64;
const COPIED_BYTES: usize = 4096;
/// Of longer strings only the changed bytes are copied.
const LONG_STRING: usize = 16 * 1024;
/// Bytes that the notes may take. A script that needs more starts again with all shards, where nothing has to be noted.
const KEPT_MAX: usize = 8 << 20;
/// Size of a note without the data that it keeps.
const NOTE_BYTES: usize = 64;
/// Before a note is added, this many of the last notes are searched for its key.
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
    /// A big value that keeps its own changes: its address, and the key's expiry.
    Big(Place, usize, Option<i64>),
    /// The expiry, if nothing else has changed.
    Expiry(Place, Option<i64>),
    /// Bytes of a long string that start at this offset, and the string's length.
    Bytes(Place, usize, Box<[u8]>, usize),
}

impl Note {
    /// The key, if the note has its whole old state.
    fn whole(&self) -> Option<(usize, &[u8])> {
        match self {
            Note::Missing((db, key)) | Note::Big((db, key), ..) => Some((*db, key)),
            Note::Copy(db, entry) | Note::Whole(db, entry) => Some((*db, entry.key())),
            Note::Expiry(..) | Note::Bytes(..) => None,
        }
    }
}

/// See the head of the file.
#[derive(Default)]
pub(super) struct Undo {
    is_on: bool,
    notes: Vec<Note>,
    /// Big values that keep their changes for this log: its address, and each key that has held it.
    big: Vec<(usize, Place)>,
    /// Removed entries with such values.
    gone: Vec<(usize, KeyEntry)>,
    /// Size of the notes in bytes.
    kept: usize,
    /// The statistics at the start, and the number of changes.
    stats: ShardStats,
    changes: u64,
}

/// What identifies a big value. Zero for a packed one, which no note refers to.
fn address_of(value: &Value) -> usize {
    value.address().unwrap_or(0)
}

/// Whether a value keeps its own changes instead of being copied.
fn is_big(value: &Value) -> bool {
    !value.is_small(COPIED_ELEMENTS, COPIED_BYTES)
}

impl Undo {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Whether one of the last notes has the whole old state of this key. If only an older one has it, a second note does no harm.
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

    /// Notes the whole state of an entry, which stays in the keyspace.
    fn keep(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some(value) = entry.boxed() {
            if self.is_own(value) {
                return; // its value came from another key, which has a note
            }
            if is_big(value) && !value.is_walking() {
                return self.keep_changes(db, entry);
            }
        }
        let bytes = entry.boxed().map_or(0, |value| value.allocated(1));
        let copy = entry.duplicate(|value| Box::new(value.copy()));
        self.note(bytes + copy.allocated_bytes(), Note::Copy(db, copy));
    }

    /// Makes a big value keep its changes from now on.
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
        // Its kept changes belong to this shard's log.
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
    /// Starts the log: from now on the effects of commands can be undone, until [`Shard::end_undo`] or [`take_back`].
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

    /// Whether the log takes more memory than it may.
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

    /// Whether a note about this key would have to copy a big value, because a snapshot walks it, or would when it changes.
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

    /// Whether the cost of a note about this key grows with its value: for a stream with many consumers, and for a big value
    /// that `may_move` to another shard.
    pub fn is_costly_to_undo(&self, db: usize, key: &[u8], may_move: bool) -> bool {
        let entry = self.keyspace.find(db, &Key::new(key));
        let value = entry.and_then(KeyEntry::boxed);
        value.is_some_and(|value| match may_move {
            true => is_big(value),
            false => value.is_costly_to_walk(COPIED_ELEMENTS),
        })
    }

    /// Ends the log and keeps the changes since [`Shard::begin_undo`].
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

/// Undoes everything done on these shards since [`Shard::begin_undo`].
pub fn take_back(shards: &mut [impl DerefMut<Target = Shard>]) {
    let mut undone: Vec<Undo> = shards.iter_mut().map(|shard| shard.take_undo()).collect();
    // First the present entries are removed. Big values are set aside: each belongs to one of the notes.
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
    assert!(aside.is_empty(), "each big value has its note");
}

impl Shard {
    /// Restores the state of a key that a note has.
    fn put_back(&mut self, note: Note, aside: &mut Vec<KeyEntry>) {
        if let Some((db, key)) = note.whole()
            && let Some(entry) = self.keyspace.remove(db, &Key::new(key))
        {
            self.release(db, entry); // restored from a later note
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
                let mut entry = aside.swap_remove(at.expect("a big value is where its box is"));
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
