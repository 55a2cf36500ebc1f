//! Writes a whole data set as one snapshot file, while nothing changes.

use std::io;
use std::time::Duration;

use super::background::Consumer;
use super::file::{Output, Syncing};
use super::position::{AUX_POSITION, Position};
use super::rdb::{Dialect, Newer, Usage, Writer};
use crate::keyspace::{KeyEntry, Keyspace};
use crate::persistence::rdb::WriteValue;
use slotwise_foundation::base::accounting::count_at_once;
use slotwise_foundation::base::crc64;
use slotwise_foundation::base::number::{format_i64, format_u64};
use slotwise_foundation::codec::code::AUX_MIGRATE_INTENT;
use slotwise_search::codec::write_catalog;

/// Bytes gathered before they go to the file.
const CHUNK: usize = 256 * 1024;

/// The facts in a snapshot, and how it is written.
pub struct About<'a> {
    /// What the file begins with.
    pub header: Header,
    /// How hashes are written in which fields expire.
    pub dialect: Dialect,
    /// Compress strings.
    pub compress: bool,
    /// Write a checksum rather than zero.
    pub check_sum: bool,
    /// Tell the disk every few megabytes.
    pub incremental_sync: bool,
    /// Microseconds to sleep after each key, for tests with a slow save (`rdb-key-save-delay`).
    pub key_delay_us: u64,
    /// Returns what is known about a key's use (LRU, LFU).
    pub usage: &'a dyn Fn(&KeyEntry) -> Usage,
}

/// Passes written bytes on to the file.
struct Sink<'a> {
    output: &'a mut dyn Output,
    sum: u64,
    check_sum: bool,
    /// The first error; nothing is written after it.
    failed: Option<io::Error>,
}

impl Sink<'_> {
    fn spill(&mut self, bytes: &mut Vec<u8>, at_least: usize) {
        if bytes.len() < at_least.max(1) {
            return;
        }
        if self.failed.is_none() {
            if self.check_sum {
                self.sum = crc64::update(self.sum, bytes);
            }
            self.failed = self.output.append(bytes).err();
        }
        bytes.clear();
    }
}

/// What a save does about a value that the disk tier cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unreadable {
    /// The save fails, after it has reported all such keys.
    Fail,
    /// The key is left out.
    Skip,
}

/// Writes the shards of one server into files, each of which gets some of the keyspaces. Returns the number of keys. After an
/// error nothing has changed.
pub fn save(
    files: &mut dyn Consumer,
    keyspaces: &[&[&Keyspace]],
    about: &About<'_>,
) -> io::Result<u64> {
    save_with(files, keyspaces, about, Unreadable::Fail)
}

/// Like [`save`], with a choice about unreadable values.
pub fn save_with(
    files: &mut dyn Consumer,
    keyspaces: &[&[&Keyspace]],
    about: &About<'_>,
    unreadable: Unreadable,
) -> io::Result<u64> {
    let written = count_at_once(|| {
        let mut keys = 0;
        for (number, keyspaces) in keyspaces.iter().enumerate() {
            let mut output = Syncing::new(files.open(number)?, about.incremental_sync);
            keys += write_with(&mut output, keyspaces, about, unreadable)?;
            output.sync()?;
        }
        files.commit()?;
        Ok(keys)
    });
    if written.is_err() {
        files.abandon();
    }
    written
}

/// Writes some keyspaces to an output, and returns the number of keys.
pub fn write(
    output: &mut dyn Output,
    keyspaces: &[&Keyspace],
    about: &About<'_>,
) -> io::Result<u64> {
    write_with(output, keyspaces, about, Unreadable::Fail)
}

fn write_with(
    output: &mut dyn Output,
    keyspaces: &[&Keyspace],
    about: &About<'_>,
    unreadable: Unreadable,
) -> io::Result<u64> {
    let mut writer = Writer::new(about.compress)
        .speaking(about.dialect)
        .for_snapshot();
    let mut sink = Sink {
        output,
        sum: 0,
        check_sum: about.check_sum,
        failed: None,
    };
    let newer = keyspaces
        .iter()
        .map(|one| newer_in(one))
        .fold(Newer::default(), Newer::and);
    header(&mut writer, &about.header, newer);
    if let Some(first) = keyspaces.first() {
        write_catalog(&mut writer, &first.catalog);
    }
    for name in keyspaces.iter().flat_map(|one| &one.intents) {
        writer.aux(AUX_MIGRATE_INTENT, name);
    }
    let databases = keyspaces.first().map_or(0, |keyspace| keyspace.databases());
    let mut keys = 0;
    let mut has_read_all = Ok(());
    for db in 0..databases {
        let of = |count: fn(&crate::keyspace::Db) -> usize| -> usize {
            keyspaces.iter().map(|one| count(one.db(db))).sum()
        };
        let total = of(crate::keyspace::Db::keys);
        if total == 0 {
            continue;
        }
        writer.select(db, total, of(crate::keyspace::Db::expires));
        for keyspace in keyspaces {
            let read = keyspace.for_each_loaded(db, &mut |entry| {
                let payload = entry.payload();
                writer.entry(
                    entry.key(),
                    writer.own_type_of(&payload),
                    entry.expire_at(),
                    (about.usage)(entry),
                );
                writer.value(&payload, |out| sink.spill(out, CHUNK));
                keys += 1;
                if about.key_delay_us > 0 {
                    std::thread::sleep(Duration::from_micros(about.key_delay_us));
                }
            });
            has_read_all = has_read_all.and(read);
            if let Some(error) = sink.failed.take() {
                return Err(error);
            }
        }
    }
    if unreadable == Unreadable::Fail {
        has_read_all?;
    }
    writer.end();
    sink.spill(&mut writer.out, 0);
    if let Some(error) = sink.failed {
        return Err(error);
    }
    let sum = if about.check_sum { sink.sum } else { 0 };
    sink.output.append(&sum.to_le_bytes())?;
    Ok(keys)
}

/// The facts in a file before its keys.
#[derive(Clone, Debug, Default)]
pub struct Header {
    /// Unix milliseconds of the cut.
    pub now: i64,
    /// Memory in use, in bytes.
    pub used_memory: u64,
    /// It is the base of an append-only file.
    pub aof_base: bool,
    /// Whether an AOF continues after this snapshot; `None` unless the file may become its snapshot.
    pub aof_enabled: Option<bool>,
    /// Sources of function libraries.
    pub functions: Vec<Vec<u8>>,
    /// Its offset in the replication stream, if there is one.
    pub stream: Option<StreamPlace>,
    /// In a cluster: how new its data is.
    pub position: Option<Position>,
    /// The kind of server that writes that stream: see `Status::upstream`.
    pub upstream: Option<&'static str>,
}

/// An offset in a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamPlace {
    /// The replication ID: forty hexadecimal digits.
    pub id: Vec<u8>,
    /// The offset in bytes.
    pub offset: u64,
    /// The database selected at that offset.
    pub db: u32,
}

/// Parts that a keyspace may have and that the oldest version of the format does not hold.
pub fn newer_in(keyspace: &Keyspace) -> Newer {
    Newer {
        field_times: keyspace.has_field_times(),
        streams: keyspace.stream_extras(),
        arrays: keyspace.has_arrays(),
    }
}

/// Writes the beginning of a file. Its version depends on what the data may contain, and on how the writer writes that.
pub fn header(writer: &mut Writer, about: &Header, newer: Newer) {
    writer.magic(newer);
    writer.aux(b"redis-ver", b"7.2.4");
    // Redis ignores names it does not know. This one tells our own files from copied ones.
    writer.aux(b"slotwise-ver", env!("CARGO_PKG_VERSION").as_bytes());
    if let Some(enabled) = about.aof_enabled {
        writer.aux(b"slotwise-aof", if enabled { b"1" } else { b"0" });
    }
    if let Some(upstream) = about.upstream {
        writer.aux(b"slotwise-upstream-1", upstream.as_bytes());
    }
    writer.aux(b"redis-bits", b"64");
    writer.aux(b"ctime", &format_i64(about.now / 1000));
    writer.aux(b"used-mem", &format_u64(about.used_memory));
    if let Some(place) = &about.stream {
        writer.aux(b"repl-stream-db", &format_u64(place.db.into()));
        writer.aux(b"repl-id", &place.id);
        writer.aux(b"repl-offset", &format_u64(place.offset));
    }
    if let Some(position) = about.position {
        writer.aux(AUX_POSITION, &position.to_text());
    }
    writer.aux(b"aof-base", if about.aof_base { b"1" } else { b"0" });
    for source in &about.functions {
        writer.function(source);
    }
}
