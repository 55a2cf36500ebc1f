//! Stubs, and reading the bytes that they stand for.
//!
//! A stub is a [`Header`], followed by a zstd frame or by an offset in a segment. Its [`Store`] says which.

use std::io;
use std::ops::Range;
use std::sync::{Arc, Mutex, Weak, mpsc};

use smallvec::SmallVec;
use zstd::zstd_safe::DDict;

use super::compression::decompress;
use super::segment::{CHECKSUM_BYTES, Segment};
use super::{FileRead, Stat, Stats, lock};
use slotwise_foundation::base::clock::{TickScale, ticks};
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::sort::ColdSort;

const HEADER_BYTES: usize = 7;
/// [`read_all`] joins the reads of records up to this far apart, up to the second size.
const GAP_MAX: u64 = 16 << 10;
const JOINED_MAX: u64 = 128 << 10;
/// The threads that help with one call of it.
const HELPERS: usize = 7;

/// Where a cold value is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tier {
    /// In its entry.
    Compressed,
    /// In the file.
    Disk,
}

/// What is known about a cold value without loading it.
#[derive(Clone, Copy)]
pub struct Header {
    /// Its type and encoding.
    pub format: u8,
    /// Its bucket in INFO keysizes.
    pub size_class: u16,
    /// Its uncompressed size.
    pub length: u32,
}

impl Header {
    /// The header of a stub.
    #[inline]
    pub fn of(stub: &[u8]) -> Header {
        let [format, low, high, length @ ..] = *stub
            .first_chunk::<HEADER_BYTES>()
            .expect("a stub has a header");
        Header {
            format,
            size_class: u16::from_le_bytes([low, high]),
            length: u32::from_le_bytes(length),
        }
    }
}

pub(super) enum Medium {
    Compressed(Option<Arc<DDict<'static>>>),
    Disk(Segment),
}

/// What many stubs share: a dictionary or a segment.
pub struct Store {
    medium: Medium,
    pub(super) stats: Arc<Stats>,
}

/// The offsets of a value in its segment.
fn offsets(stub: &[u8]) -> Range<usize> {
    let start = u32::from_le_bytes(*stub.last_chunk().expect("it ends with an offset")) as usize;
    start..start + Header::of(stub).length as usize
}

impl Store {
    pub(super) fn new(medium: Medium, stats: Arc<Stats>) -> Arc<Store> {
        Arc::new(Store { medium, stats })
    }

    #[inline]
    pub(super) fn segment(&self) -> Option<&Segment> {
        match &self.medium {
            Medium::Compressed(_) => None,
            Medium::Disk(segment) => Some(segment),
        }
    }

    /// The tier that it belongs to.
    #[inline]
    pub fn tier(&self) -> Tier {
        self.segment().map_or(Tier::Compressed, |_| Tier::Disk)
    }

    /// Whether its records should move to another segment. See [`Disk::compaction_threshold`](super::Disk::compaction_threshold).
    #[inline]
    pub fn should_compact(&self, threshold: u64) -> bool {
        self.segment()
            .is_some_and(|it| it.should_compact(threshold))
    }

    /// Counts added or removed entries with this stub, and cached copies of its value.
    pub fn account(&self, stub: &[u8], entries: i64, copies: i64) {
        let (tier, length) = (self.tier(), i64::from(Header::of(stub).length));
        self.stats.add(tier, Stat::Copies, copies);
        self.stats.add(tier, Stat::CachedBytes, copies * length);
        if entries != 0 {
            let mut stored = stub.len() as i64;
            if let Some(segment) = self.segment() {
                stored = length + CHECKSUM_BYTES as i64;
                segment.add_live_bytes(entries * stored);
            }
            self.stats.add(tier, Stat::Values, entries);
            self.stats.add(tier, Stat::ValueBytes, entries * length);
            self.stats.add(tier, Stat::StoredBytes, entries * stored);
        }
    }

    /// Counts a load that began at these clock ticks.
    pub fn count_load(&self, begun: u64) {
        let nanos = TickScale::measured().ns(ticks().saturating_sub(begun));
        self.stats.add(self.tier(), Stat::Loads, 1);
        self.stats.add(self.tier(), Stat::LoadNanos, nanos as i64);
    }

    /// Like [`Store::read`], for a command that waits.
    pub fn load_now(&self, stub: &[u8]) -> io::Result<Vec<u8>> {
        let (begun, bytes) = (ticks(), self.read(stub));
        self.count_load(begun);
        self.stats.add(
            Tier::Disk,
            Stat::BlockingLoads,
            self.segment().is_some().into(),
        );
        bytes
    }

    /// The bytes of a stub. It may block.
    pub fn read(&self, stub: &[u8]) -> io::Result<Vec<u8>> {
        static FAILED: Seldom = Seldom::new();
        let (segment, value) = match self.locate(stub) {
            Ok(bytes) => return Ok(bytes),
            Err(location) => location,
        };
        let read = segment.disk.read(segment.extent(&value));
        read.and_then(|read| segment.verified(&value, &read)).inspect_err(|error| {
            segment.abandon_compaction();
            self.stats.add(Tier::Disk, Stat::ReadErrors, 1);
            if let Some(more) = FAILED.due() {
                log::warn!("Can't read a value from the disk tier: {error}. Check the disk of 'tier-dir'.{more}");
            }
        })
    }

    /// The bytes of a stub if they are in memory, or else where they are.
    fn locate(&self, stub: &[u8]) -> Result<Vec<u8>, (&Segment, Range<usize>)> {
        match &self.medium {
            Medium::Compressed(dictionary) => Ok(decompress(
                dictionary.as_deref(),
                &stub[HEADER_BYTES..],
                Header::of(stub).length as usize,
            )),
            Medium::Disk(segment) => segment
                .buffered(&offsets(stub))
                .ok_or((segment, offsets(stub))),
        }
    }
}

/// A cold value apart from its entry. It stays readable whatever happens to the key.
#[derive(Clone)]
#[allow(missing_docs)]
pub struct Record {
    pub store: Arc<Store>,
    pub stub: SmallVec<u8, 16>,
}

impl Record {
    pub(super) fn new(store: Arc<Store>, header: Header, rest: &[u8]) -> Record {
        let mut stub = SmallVec::with_capacity(HEADER_BYTES + rest.len());
        for part in [
            &[header.format][..],
            &header.size_class.to_le_bytes(),
            &header.length.to_le_bytes(),
            rest,
        ] {
            stub.extend_from_slice_copy(part);
        }
        Record { store, stub }
    }

    /// The uncompressed size of its value.
    pub fn length(&self) -> usize {
        Header::of(&self.stub).length as usize
    }

    /// See [`Store::read`].
    pub fn read(&self) -> io::Result<Vec<u8>> {
        self.store.read(&self.stub)
    }

    /// Its bytes if they are in memory, or else the read that the caller has to perform.
    pub fn begin_read(&self) -> Result<Vec<u8>, FileRead> {
        self.store
            .locate(&self.stub)
            .map_err(|(segment, value)| segment.disk.prepare_read(segment.extent(&value)))
    }

    /// Its bytes from a completed read, unless the checksum is wrong.
    pub fn end_read(&self, read: &FileRead) -> Option<Vec<u8>> {
        self.store
            .segment()?
            .verified(&offsets(&self.stub), read)
            .ok()
    }
}

/// A [`Record`] that does not keep its segment in use.
#[allow(missing_docs)]
pub struct WeakRecord {
    store: Weak<Store>,
    pub stub: SmallVec<u8, 16>,
}

impl From<Record> for WeakRecord {
    fn from(Record { store, stub }: Record) -> Self {
        let store = Arc::downgrade(&store);
        WeakRecord { store, stub }
    }
}

impl WeakRecord {
    /// The record, unless its segment has been freed.
    pub fn upgrade(&self) -> Option<Record> {
        let (store, stub) = (self.store.upgrade()?, self.stub.clone());
        Some(Record { store, stub })
    }
}

/// Records that one read covers, with their indexes.
struct Run {
    extent: Range<u64>,
    records: Vec<(usize, Record)>,
}

/// The bytes of many records, read in parallel. It blocks.
///
/// Values are demoted in the order of the hash tables, so the records that a scan finds together tend to be adjacent.
pub fn read_all<'a>(records: impl Iterator<Item = &'a Record>) -> Vec<io::Result<Vec<u8>>> {
    let (mut results, mut on_disk, mut disk) = (Vec::new(), Vec::new(), None);
    for (index, record) in records.enumerate() {
        results.push(
            record
                .store
                .locate(&record.stub)
                .map_err(|(segment, value)| {
                    on_disk.push((segment.extent(&value), index, record));
                    disk = Some(&segment.disk);
                    io::ErrorKind::Interrupted.into()
                }),
        );
    }
    let Some(disk) = disk else {
        return results;
    };
    on_disk.cold_sort_by_key(|it| it.0.start);
    let mut runs: Vec<Run> = Vec::new();
    for (extent, index, record) in on_disk.iter().cloned() {
        match runs.last_mut() {
            Some(run)
                if extent.start <= run.extent.end + GAP_MAX
                    && extent.end <= run.extent.start + JOINED_MAX =>
            {
                run.extent.end = extent.end;
                run.records.push((index, record.clone()));
            }
            _ => runs.push(Run {
                extent,
                records: vec![(index, record.clone())],
            }),
        }
    }
    let helpers = HELPERS.min(runs.len() - 1);
    let (runs, (done, finished), file) =
        (Arc::new(Mutex::new(runs)), mpsc::channel(), disk.clone());
    let work = move || {
        for run in std::iter::from_fn(|| lock(&runs).pop()) {
            let read = file.read(run.extent).ok();
            for (index, record) in run.records {
                // A failure may be due to a neighbor, so the record gets a read of its own.
                let bytes = read.as_ref().and_then(|read| record.end_read(read));
                _ = done.send((index, bytes.map_or_else(|| record.read(), Ok)));
            }
        }
    };
    (0..helpers).for_each(|_| disk.spawn(work.clone()));
    work(); // this thread may belong to the same pool, so it must not depend on the helpers
    for (index, result) in finished.iter().take(on_disk.len()) {
        results[index] = result;
    }
    results
}
