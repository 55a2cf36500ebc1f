//! The cold keys of a snapshot. The scan passes only references to their values, and the writer's thread reads them.

use std::io;

use super::rdb::{Usage, Writer};
use crate::keyspace::KeyEntry;
use crate::keyspace::cold::{ColdEntry, READ_BATCH_BYTES, decode, unreadable};
use crate::tier::{Record, read_all};

struct ColdKey {
    db: usize,
    name: Box<[u8]>,
    expire_at: Option<i64>,
    usage: Usage,
    record: Record,
}

/// Those of one chunk.
#[derive(Default)]
pub struct ColdKeys {
    keys: Vec<ColdKey>,
    memory: usize,
    value_bytes: usize,
}

impl ColdKeys {
    /// Adds a cold entry.
    pub fn push(&mut self, db: usize, entry: &KeyEntry, usage: Usage) {
        let record = entry.record().expect("the entry is cold");
        self.memory += size_of::<ColdKey>() + entry.key().len() + record.stub.len();
        self.value_bytes += record.length();
        self.keys.push(ColdKey {
            db,
            name: entry.key().into(),
            expire_at: entry.expire_at(),
            usage,
            record,
        });
    }

    /// The bytes that the references take.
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

    /// Reads the values, and writes the records with their databases.
    pub(super) fn write(&self, writer: &mut Writer) -> io::Result<()> {
        let mut selected = None;
        for (key, bytes) in self
            .keys
            .iter()
            .zip(read_all(self.keys.iter().map(|it| &it.record)))
        {
            let value = decode(&key.record.stub, bytes.map_err(unreadable)?);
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
        Ok(())
    }
}
