//! Loads a shard's cold values: for the running command, ahead of a request, and in batches for background work.

use std::io;
use std::sync::{Arc, OnceLock};

use super::state::Shard;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::entry::Age;
use slotwise_store::keyspace::KeyEntry;
use slotwise_store::keyspace::cold::{ColdEntry, READ_BATCH_BYTES, READ_OVERHEAD, decode};
use slotwise_store::tier::{Disk, Header, Record, Tier, WeakRecord, read_all};

/// The most uses that a cached copy is credited with.
const USES_MAX: u8 = 4;

impl Shard {
    /// Whether values can be cold.
    #[inline]
    pub fn has_tiers(&self) -> bool {
        self.demoter.is_some()
    }

    /// Brings a value into memory for the running command, and returns the bytes that this has loaded.
    #[inline]
    pub fn load_value(&mut self, db: usize, key: &Key<'_>) -> Result<usize, ErrorReply> {
        let (Some(demoter), Some(entry)) = (&mut self.demoter, self.keyspace.find_to_move(db, key))
        else {
            return Ok(0);
        };
        demoter.accesses += 1;
        if entry.age() != Age::Recent {
            entry.set_age(Age::Recent);
        }
        if !entry.is_cold() || super::access::is_due(entry, self.now) && !self.replaying {
            return Ok(0);
        }
        let loaded = entry
            .cold()
            .filter(|_| entry.needs_load())
            .map(|(store, stub)| (store.tier(), Header::of(stub).length as usize));
        entry.loaded()?;
        if let Some(uses) = entry.cached_uses().filter(|it| **it < USES_MAX) {
            *uses += 1;
        }
        let Some((tier, bytes)) = loaded else {
            return Ok(0);
        };
        demoter.add_copy(tier, self.keyspace.hint(db as u32, key.slot, key.hash));
        demoter.loaded_bytes += bytes;
        Ok(bytes)
    }

    /// What has to be read before a request can use this key. If nothing, the other cores get a hint.
    pub fn begin_preload(&mut self, disk: &Disk, db: usize, key: &Key<'_>) -> Option<Record> {
        match self.keyspace.find_to_move(db, key) {
            Some(entry) if entry.needs_read() => return entry.record(),
            Some(entry) => entry.set_age(Age::Awaited),
            None => {}
        }
        disk.hints.insert(db, key.hash, self.random.next_u64());
        None
    }

    /// Caches the bytes of that record, unless the key has changed. False if its value has to be read from another place now.
    pub fn end_preload(
        &mut self,
        db: usize,
        key: &Key<'_>,
        record: &Record,
        bytes: Vec<u8>,
    ) -> bool {
        let (Some(demoter), Some(entry)) = (&mut self.demoter, self.keyspace.find_to_move(db, key))
        else {
            return true;
        };
        if entry.needs_read() && !entry.has_record(record) {
            return false;
        }
        entry.set_age(Age::Awaited);
        if entry.needs_read() {
            entry.cache(decode(&record.stub, bytes));
            demoter.add_copy(
                Tier::Disk,
                self.keyspace.hint(db as u32, key.slot, key.hash),
            );
        }
        true
    }
}

/// Cold values that another thread reads together.
#[derive(Default)]
pub(super) struct ReadBatch {
    /// With the database and name of each.
    pub records: Vec<(usize, Box<[u8]>, WeakRecord)>,
    bytes: usize,
    /// `None` until the read begins.
    results: Option<Arc<OnceLock<Vec<io::Result<Vec<u8>>>>>>,
}

impl ReadBatch {
    pub fn add(&mut self, db: usize, entry: &KeyEntry) {
        assert!(self.results.is_none(), "the read has not begun");
        if let Some(record) = entry.record() {
            self.bytes += record.length() + READ_OVERHEAD;
            self.records.push((db, entry.key().into(), record.into()));
        }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    pub fn is_full(&self) -> bool {
        self.bytes >= READ_BATCH_BYTES
    }

    /// Begins the read. Its thread calls `on_end`.
    pub fn begin(&mut self, disk: &Disk, on_end: impl FnOnce() + Send + 'static) {
        self.records.cold_sort_by(|a, b| a.1.cmp(&b.1));
        let mut records = Vec::new();
        self.records
            .retain(|it| it.2.upgrade().map(|it| records.push(it)).is_some());
        let results = self.results.insert(Arc::default()).clone();
        disk.spawn(move || {
            let bytes = read_all(records.iter());
            drop(records);
            _ = results.set(bytes);
            on_end();
        });
    }

    pub fn is_running(&self) -> bool {
        self.results.as_ref().is_some_and(|it| it.get().is_none())
    }

    /// Blocks while the read runs.
    pub fn wait(&self) {
        self.results.as_ref().map(|it| it.wait());
    }

    /// What was read for an entry. All records must be from one database.
    pub fn result(&self, entry: &KeyEntry) -> Option<&io::Result<Vec<u8>>> {
        let index = self
            .records
            .binary_search_by(|it| (*it.1).cmp(entry.key()))
            .ok()?;
        let record = self.records[index].2.upgrade()?;
        self.results()?
            .get(index)
            .filter(|_| entry.has_record(&record))
    }

    /// The bytes of each record, once the read has ended.
    pub fn results(&self) -> Option<&[io::Result<Vec<u8>>]> {
        self.results.as_ref()?.get().map(Vec::as_slice)
    }
}
