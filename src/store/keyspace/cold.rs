//! Connects entries (`structures/entry/cold.rs`) with the tiers that store their cold values.
//!
//! Reading a cold value through its entry always works, but caches it, and ends the process if the disk fails. So commands call
//! [`ColdEntry::loaded`] first, and scans use [`Keyspace::for_each_loaded`] or [`ColdEntry::record`].

mod format;

use std::borrow::Cow;
use std::io;

use super::sizes::SizeClass;
use super::{Hint, KeyEntry, Keyspace, Value};
use crate::tier::{Header, Record, Store, Tier, read_all, unreadable::report};
use slotwise_foundation::base::module::Module;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::entry::{ColdStore, Loaded};
use slotwise_foundation::structures::table::{Element, prefetch_all};

pub use format::Format;

/// Scans read this many bytes of cold values at a time.
pub const READ_BATCH_BYTES: usize = 512 << 10;
/// What each value adds to that besides its bytes.
pub const READ_OVERHEAD: usize = 128;
/// Beyond this many bytes of a string, the processor prefetches by itself.
const PREFETCHED_MAX: usize = 1024;

impl ColdStore<Value> for Store {
    fn is_string(stub: &[u8]) -> bool {
        format_of(stub) == Format::String
    }

    fn load(&self, stub: &[u8]) -> Loaded<Value> {
        match self.load_now(stub) {
            Ok(bytes) => decode(stub, bytes),
            Err(error) => panic!(
                "a command that may be half applied cannot read a value from the disk tier: {error}"
            ),
        }
    }

    fn count(&self, stub: &[u8], entries: i64, copies: i64) {
        self.account(stub, entries, copies);
    }
}

/// The format of a stub's value.
#[inline]
pub fn format_of(stub: &[u8]) -> Format {
    Format::numbered(Header::of(stub).format)
}

/// The value of a stub, from the bytes that were read for it.
pub fn decode(stub: &[u8], bytes: Vec<u8>) -> Loaded<Value> {
    format_of(stub).decode(bytes)
}

/// Reads the value of a key on this thread.
fn load(key: &[u8], store: &Store, stub: &[u8]) -> Result<Loaded<Value>, ErrorReply> {
    let bytes = store.load_now(stub).inspect_err(|_| report(key));
    Ok(decode(stub, bytes.map_err(ErrorReply::unreadable_value)?))
}

/// Reports a key that a scan could not read, and explains the error.
pub fn unreadable(key: &[u8], error: io::Error) -> io::Error {
    report(key);
    io::Error::other(format!(
        "a value can't be read from the disk tier ({error})"
    ))
}

/// Methods of a [`KeyEntry`] that may be cold.
pub trait ColdEntry {
    /// The reply of TYPE, without a load.
    fn type_name(&self) -> &'static str;

    /// The module that defines its type in Redis, without a load.
    fn module(&self) -> Option<Module>;

    /// Whether reading its value would wait for the disk.
    fn needs_read(&self) -> bool;

    /// The entry with its value in memory.
    fn loaded(&self) -> Result<&Self, ErrorReply>;

    /// A temporary entry with its value, unless that is in memory. For work that reads more values than may fit there.
    fn loaded_copy(&self) -> Result<Option<KeyEntry>, ErrorReply>;

    /// A reference to its cold value.
    fn record(&self) -> Option<Record>;

    /// Whether this is still its value.
    fn has_record(&self, record: &Record) -> bool;

    /// What a tier stores for a resident or compressed value in this format.
    fn encode(&self, format: Format) -> Option<(Header, Cow<'_, [u8]>)>;
}

impl ColdEntry for KeyEntry {
    fn type_name(&self) -> &'static str {
        match self.stub() {
            Some(stub) => format_of(stub).type_name(),
            None => self.boxed().map_or("string", Value::type_name),
        }
    }

    fn module(&self) -> Option<Module> {
        match self.stub() {
            Some(stub) => (format_of(stub) == Format::Json).then_some(Module::Json),
            None => self.boxed()?.module(),
        }
    }

    #[inline]
    fn needs_read(&self) -> bool {
        self.needs_load()
            && self
                .cold()
                .is_some_and(|(store, _)| store.tier() == Tier::Disk)
    }

    #[inline]
    fn loaded(&self) -> Result<&Self, ErrorReply> {
        if self.needs_load()
            && let Some((store, stub)) = self.cold()
        {
            self.cache(load(self.key(), store, stub)?);
        }
        Ok(self)
    }

    #[inline]
    fn loaded_copy(&self) -> Result<Option<KeyEntry>, ErrorReply> {
        let cold = self.cold().filter(|_| self.needs_load());
        cold.map(|(store, stub)| Ok(self.with_loaded(load(self.key(), store, stub)?)))
            .transpose()
    }

    fn record(&self) -> Option<Record> {
        self.share_cold().map(|(store, stub)| Record {
            store,
            stub: smallvec::SmallVec::from(stub),
        })
    }

    fn has_record(&self, record: &Record) -> bool {
        self.cold().is_some_and(|(store, stub)| {
            std::ptr::eq(store, &*record.store) && *stub == *record.stub
        })
    }

    fn encode(&self, format: Format) -> Option<(Header, Cow<'_, [u8]>)> {
        let bytes = match self.cold() {
            Some((store, stub)) => store.read(stub).ok()?.into(),
            None => format.encode(&self.payload())?,
        };
        let header = Header {
            format: format as u8,
            size_class: SizeClass::of(self).0 as u16,
            length: bytes.len() as u32,
        };
        Some((header, bytes))
    }
}

impl Keyspace {
    /// The entry of a key, to move its value between tiers. That is no change of the key.
    #[inline]
    pub fn find_to_move(&mut self, db: usize, key: &Key<'_>) -> Option<&mut KeyEntry> {
        let table_index = self.table_index(key.slot);
        self.dbs
            .get_mut(db)?
            .tables
            .get_mut(table_index)?
            .find_mut(key.hash, key.bytes)
    }

    /// The same by the key's hash, with its database.
    pub fn find_hinted(&mut self, key: Hint) -> Option<(usize, &mut KeyEntry)> {
        let (db, table_index) = (key.db as usize, self.table_index(key.slot));
        let table = self.dbs[db].tables.get_mut(table_index)?;
        Some((
            db,
            table.find_mut_by(key.hash, |entry| entry.hash() == key.hash)?,
        ))
    }

    /// Prefetches the cached copies of strings, after [`Keyspace::prefetch`]. They are scattered over the whole heap.
    #[inline(never)]
    pub fn prefetch_copies(&self, keys: &[Hint]) {
        for key in keys {
            if let Some(table) = self.table(key.db as usize, key.slot)
                && let Some(entry) = table.find_by(key.hash, |_| true)
                && let Some(Loaded::String(bytes)) = entry.cached_value()
            {
                prefetch_all(&bytes[..bytes.len().min(PREFETCHED_MAX)]);
            }
        }
    }

    /// Visits all entries of a database, with temporary copies in place of the cold ones. It blocks while they are read.
    /// An unreadable value does not end the scan: all such keys are reported, and the first error is returned at the end.
    pub fn for_each_loaded(&self, db: usize, visit: &mut dyn FnMut(&KeyEntry)) -> io::Result<()> {
        let mut entries = self.entries(db).peekable();
        let mut outcome = Ok(());
        while entries.peek().is_some() {
            let (mut cold, mut bytes) = (Vec::new(), 0);
            while bytes < READ_BATCH_BYTES
                && let Some(entry) = entries.next()
            {
                match entry.record().filter(|_| entry.needs_load()) {
                    Some(record) => {
                        bytes += record.length() + READ_OVERHEAD;
                        cold.push((entry, record));
                    }
                    None => visit(entry),
                }
            }
            for ((entry, record), bytes) in cold.iter().zip(read_all(cold.iter().map(|it| &it.1))) {
                match bytes {
                    Ok(bytes) => visit(&entry.with_loaded(decode(&record.stub, bytes))),
                    Err(error) => outcome = outcome.and(Err(unreadable(entry.key(), error))),
                }
            }
        }
        outcome
    }
}
