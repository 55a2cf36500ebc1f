//! The cold keys of a snapshot. The scan passes only references to their values, and the writer's thread reads them.

use std::io;
use std::sync::Arc;

use super::rdb::{Usage, Writer};
use crate::keyspace::KeyEntry;
use crate::keyspace::cold::{ColdEntry, Format, READ_BATCH_BYTES, format_of, unreadable};
use crate::persistence::rdb::WriteValue;
use crate::tier::{Record, read_all};

struct ColdKey {
    db: usize,
    name: Box<[u8]>,
    expire_at: Option<i64>,
    usage: Usage,
    format: Format,
}

/// Those of one chunk.
#[derive(Default)]
pub struct ColdKeys {
    keys: Vec<ColdKey>,
    /// For each key its record, or what was read for it.
    records: Arc<Vec<Record>>,
    values: Vec<io::Result<Vec<u8>>>,
    memory: usize,
    value_bytes: usize,
}

impl ColdKeys {
    /// Adds a cold entry.
    pub fn push(&mut self, db: usize, entry: &KeyEntry, usage: Usage) {
        let record = entry.record().expect("the entry is cold");
        self.memory += size_of::<(ColdKey, Record)>() + entry.key().len() + record.stub.len();
        self.value_bytes += record.length();
        self.keys.push(ColdKey {
            db,
            name: entry.key().into(),
            expire_at: entry.expire_at(),
            usage,
            format: format_of(&record.stub),
        });
        Arc::make_mut(&mut self.records).push(record);
    }

    /// The bytes that they take.
    pub fn memory(&self) -> usize {
        self.memory
    }

    /// The size of their values.
    pub fn value_bytes(&self) -> usize {
        self.value_bytes
    }

    /// Whether they are enough to be read together.
    pub fn is_full(&self) -> bool {
        self.value_bytes >= READ_BATCH_BYTES
    }

    /// Their records, unless the values are in memory.
    pub(super) fn unread(&self) -> Option<&Arc<Vec<Record>>> {
        Some(&self.records).filter(|it| !it.is_empty())
    }

    /// Replaces the records by what was read for them, which adds [`ColdKeys::value_bytes`] to their memory.
    pub(super) fn set_values(&mut self, values: Vec<io::Result<Vec<u8>>>) {
        (self.records, self.values) = (Arc::default(), values);
        self.memory += self.value_bytes;
    }

    /// Reads the values, and writes the records with their databases. Returns the first error after all unreadable keys are reported.
    pub(super) fn write(mut self, writer: &mut Writer) -> io::Result<()> {
        if let Some(records) = self.unread() {
            self.set_values(read_all(records.iter()));
        }
        let mut selected = None;
        let mut outcome = Ok(());
        for (key, bytes) in self.keys.iter().zip(self.values) {
            let value = match bytes {
                Ok(bytes) => key.format.decode(bytes),
                Err(error) => {
                    outcome = outcome.and(Err(unreadable(&key.name, error)));
                    continue;
                }
            };
            if selected.replace(key.db) != Some(key.db) {
                writer.database(key.db);
            }
            writer.entry(
                &key.name,
                writer.own_type_of(&value.payload()),
                key.expire_at,
                key.usage,
            );
            writer.value(&value.payload(), |_| {});
        }
        outcome
    }
}
