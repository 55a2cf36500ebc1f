//! Whole values: propagating one where its command cannot be (`dispatch/handlers/derived.rs`), and storing those of a file.

use std::collections::BTreeMap;

use super::state::Shard;
use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::entry::{Entry, Payload};
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::stream::Extras;
use slotwise_store::effect::{Audience, Effects};
use slotwise_store::keyspace::{Downcast, KeyLookup};
use slotwise_store::persistence::load::LoadError;
use slotwise_store::persistence::rdb::code::FIELD_TIME_MAX;
use slotwise_store::persistence::rdb::{self, Dialect, Loaded};

/// Fields in one recorded HPEXPIREAT.
const FIELDS_MAX: usize = 1024;

impl Shard {
    /// Runs `record` with the effects restricted to an audience.
    pub fn record_for(&mut self, audience: Audience, record: impl FnOnce(&mut Shard)) {
        let before = self.effects.narrow_audience(audience);
        record(self);
        self.effects.set_audience(before);
    }

    /// Propagates the current value of a key.
    ///
    /// A string is recorded as SET, anything else as RESTORE in the format of Redis 7.0, the newest that all supported
    /// replicas read. What that format cannot hold follows in further commands.
    pub fn record_value(&mut self, db: usize, key: &Key<'_>) {
        self.effects.suppress();
        if !self.effects.reaches_reader() {
            return;
        }
        let Some(entry) = self.keyspace.find(db, key) else {
            return;
        };
        let (payload, at) = (entry.payload(), entry.expire_at().map(format_i64));
        let digits;
        let string = match payload {
            Payload::Bytes(bytes) => Some(bytes),
            Payload::Int(number) => {
                digits = format_i64(number);
                Some(digits.as_bytes())
            }
            Payload::Boxed(_) => None,
        };
        let effects = &mut self.effects;
        match (string, &at) {
            (Some(bytes), None) => effects.record(db, &[b"SET", key.bytes, bytes]),
            (Some(bytes), Some(at)) => {
                effects.record(db, &[b"SET", key.bytes, bytes, b"PXAT", at]);
            }
            (None, _) => {
                let mut restore = |dialect| {
                    let dump = rdb::dump_for(&payload, self.config.rdbcompression, dialect);
                    match &at {
                        None => {
                            effects.record(db, &[b"RESTORE", key.bytes, b"0", &dump, b"REPLACE"])
                        }
                        Some(at) => effects.record(
                            db,
                            &[b"RESTORE", key.bytes, at, &dump, b"REPLACE", b"ABSTTL"],
                        ),
                    }
                };
                restore(Dialect::Untimed);
                let value = entry.boxed();
                // A replica that rejects the newer format keeps the value from the first RESTORE.
                if value.is_some_and(|value| value.extras() != Extras::default()) {
                    restore(Dialect::Redis);
                }
                if let Some(hash) = value.and_then(Hash::of).filter(|hash| hash.has_times()) {
                    record_field_expiry(effects, db, key, hash);
                }
            }
        }
    }

    /// Stores a key of a full sync in the staging keyspace, leaving the live data unchanged.
    pub fn load_staged(&mut self, loaded: Loaded) -> Result<(), LoadError> {
        let clock = self.clock_of_usage(loaded.idle_seconds, loaded.freq);
        let (db, expire_at) = (loaded.db as usize, loaded.expire_at);
        let Some(staged) = &mut self.staged else {
            return Err(LoadError::Stopped); // the full sync was aborted
        };
        let key = Key::new(&loaded.key);
        let entry = loaded
            .content
            .with_new(|value| Entry::new(key.bytes, value, clock, expire_at));
        match staged.entry(db, &key) {
            KeyLookup::Vacant(vacant) => {
                vacant.insert_external(entry);
                self.demote_while_loading();
                Ok(())
            }
            KeyLookup::Found(_) => Err(LoadError::Duplicate(loaded.key, loaded.db)),
        }
    }

    /// Stores a key from a file. An existing key is replaced if `replace` is set, and is an error otherwise.
    pub fn load(&mut self, loaded: Loaded, replace: bool) -> Result<(), LoadError> {
        let clock = self.clock_of_usage(loaded.idle_seconds, loaded.freq);
        let (db, expire_at) = (loaded.db as usize, loaded.expire_at);
        let key = Key::new(&loaded.key);
        let entry = loaded
            .content
            .with_new(|value| Entry::new(key.bytes, value, clock, expire_at));
        match self.keyspace.entry(db, &key) {
            KeyLookup::Vacant(vacant) => {
                vacant.insert_external(entry);
            }
            KeyLookup::Found(mut found) if replace => {
                let old = found.replace(entry);
                self.release(db, old);
            }
            KeyLookup::Found(_) => return Err(LoadError::Duplicate(loaded.key, loaded.db)),
        }
        self.demote_while_loading();
        Ok(())
    }
}

/// Records the expiry times of a hash's fields. Redis and Valkey have no common RDB encoding for them.
fn record_field_expiry(effects: &mut Effects, db: usize, key: &Key<'_>, hash: &Hash) {
    let mut by_time: BTreeMap<i64, Vec<Item<'_>>> = BTreeMap::new();
    for (field, _, time) in hash.fields() {
        if let Some(time) = time {
            by_time
                .entry(time.min(FIELD_TIME_MAX))
                .or_default()
                .push(field);
        }
    }
    for (time, fields) in by_time {
        for fields in fields.chunks(FIELDS_MAX) {
            let (time, count) = (format_i64(time), format_i64(fields.len() as i64));
            let mut buffers: Vec<_> = fields.iter().map(|_| TextBuffer::new()).collect();
            let mut parts: Vec<&[u8]> = vec![b"HPEXPIREAT", key.bytes, &time, b"FIELDS", &count];
            parts.extend(
                fields
                    .iter()
                    .zip(&mut buffers)
                    .map(|(field, buffer)| field.text(buffer)),
            );
            effects.record(db, &parts);
        }
    }
}
