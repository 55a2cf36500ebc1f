//! Appends records to segments of the file.
//!
//! A record is a value and a checksum, and never changes. It is read from its write buffer until that is on disk, so a failed write
//! loses nothing. Stubs, reads and writes share the ownership of a segment, and the last one frees it.

use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64};
use std::sync::{Arc, Mutex};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::disk::{Disk, FileRead, PAGE, SEGMENT_MB, aligned};
use super::record::Medium;
use super::{Header, Record, Stat, Stats, Store, Tier, lock, submit};
use slotwise_foundation::base::seldom::Seldom;

pub(super) const CHECKSUM_BYTES: usize = 8;
/// The longest value in a record.
pub const RECORD_MAX: usize = (SEGMENT_MB.0 << 20) as usize - CHECKSUM_BYTES;
/// The usual size of a write.
const BUFFER_BYTES: usize = 124 << 10;

/// One use of a part of the file.
pub(super) struct Segment {
    pub disk: Arc<Disk>,
    index: u32,
    /// Part of each checksum, so that a record from an earlier use is not accepted.
    serial: u32,
    /// The size of all its records, and of those that entries refer to.
    filled_bytes: AtomicI64,
    live_bytes: AtomicI64,
    /// It is counted in `Disk::pinned_segments`.
    is_pinned: AtomicBool,
    /// The room that was set aside when it was chosen for compaction.
    promised: AtomicI64,
    /// It is not compacted, because it is still being filled or has an unreadable record.
    is_exempt: AtomicBool,
    /// The last one may still grow.
    unwritten: Mutex<Vec<Arc<WriteBuffer>>>,
}

struct WriteBuffer {
    /// Its offset in the segment.
    offset: usize,
    bytes: Vec<u8>,
    aligned: Range<usize>,
}

impl Drop for Segment {
    fn drop(&mut self) {
        self.disk
            .promised
            .fetch_sub(*self.promised.get_mut(), Relaxed);
        self.disk.release(self.index);
        self.disk
            .pinned_segments
            .fetch_sub((*self.is_pinned.get_mut()).into(), Relaxed);
    }
}

impl Segment {
    fn checksum(&self, offset: usize, value: &[u8]) -> [u8; CHECKSUM_BYTES] {
        xxh3_64_with_seed(value, u64::from(self.serial) << 32 | offset as u64).to_le_bytes()
    }

    fn file_offset(&self, offset: usize) -> u64 {
        u64::from(self.index) * self.disk.segment_bytes as u64 + offset as u64
    }

    /// Counts records that entries begin or cease to refer to.
    pub fn add_live_bytes(&self, change: i64) {
        if self.live_bytes.fetch_add(change, Relaxed) + change == 0
            && !self.is_exempt.load(Relaxed)
            && !self.is_pinned.swap(true, Relaxed)
        {
            self.disk.pinned_segments.fetch_add(1, Relaxed);
        }
    }

    /// Where the record of the value at these offsets is in the file.
    pub fn extent(&self, value: &Range<usize>) -> Range<u64> {
        self.file_offset(value.start)..self.file_offset(value.end + CHECKSUM_BYTES)
    }

    /// The value, if it has not been written yet.
    pub fn buffered(&self, value: &Range<usize>) -> Option<Vec<u8>> {
        lock(&self.unwritten).iter().find_map(|buffer| {
            let start = value
                .start
                .checked_sub(buffer.offset)
                .filter(|it| *it < buffer.aligned.len())?;
            Some(buffer.bytes[buffer.aligned.start + start..][..value.len()].to_vec())
        })
    }

    /// The value from a completed read that covers its record.
    pub fn verified(&self, value: &Range<usize>, read: &FileRead) -> io::Result<Vec<u8>> {
        let start = read.range.start + (self.file_offset(value.start) - read.offset) as usize;
        let (bytes, rest) = read.buffer[start..].split_at(value.len());
        match rest.starts_with(&self.checksum(value.start, bytes)) {
            true => Ok(bytes.to_vec()),
            false => Err(io::Error::other("wrong checksum")),
        }
    }

    /// Whether its records should move, which is decided here if fewer than `threshold` percent are live. Unused space does not
    /// count, because moving the records would leave as much.
    #[inline]
    pub fn should_compact(&self, threshold: u64) -> bool {
        let live = self.live_bytes.load(Relaxed);
        if self.promised.load(Relaxed) == 0
            && 100 * live < threshold as i64 * self.filled_bytes.load(Relaxed)
            && !self.is_exempt.load(Relaxed)
            && self.disk.promise(live)
        {
            self.promised.fetch_add(live, Relaxed);
        }
        self.promised.load(Relaxed) > 0
    }

    /// Excludes it from compaction, because an unreadable record would keep it in use anyway.
    pub fn abandon_compaction(&self) {
        self.is_exempt.store(true, Relaxed);
        self.disk
            .promised
            .fetch_sub(self.promised.swap(0, Relaxed), Relaxed);
    }
}

/// One shard's access to the disk tier.
pub struct Appender {
    disk: Arc<Disk>,
    stats: Arc<Stats>,
    store: Option<Arc<Store>>,
    /// The offset of the next record, and the bytes that are left for it in the open write buffer.
    offset: usize,
    room: Option<usize>,
}

impl Appender {
    /// Its values are counted in `stats`.
    pub fn new(disk: Arc<Disk>, stats: Arc<Stats>) -> Self {
        Appender {
            disk,
            stats,
            store: None,
            offset: 0,
            room: None,
        }
    }

    /// The file.
    #[inline]
    pub fn disk(&self) -> &Arc<Disk> {
        &self.disk
    }

    /// Stores a value, unless the file is full or cannot be written.
    pub fn append(&mut self, header: Header, value: &[u8], is_compaction: bool) -> Option<Record> {
        let size = value.len() + CHECKSUM_BYTES;
        if value.len() > RECORD_MAX || self.disk.is_failing() {
            return None;
        }
        if self.room.is_none_or(|room| room < size) {
            self.open_buffer(size, is_compaction)?;
        }
        let (store, offset) = (self.store.clone()?, self.offset);
        let segment = store.segment()?;
        segment.filled_bytes.fetch_add(size as i64, Relaxed);
        let checksum = segment.checksum(offset, value);
        let mut unwritten = lock(&segment.unwritten);
        let buffer = unwritten
            .last_mut()
            .and_then(Arc::get_mut)
            .expect("the last buffer is open");
        let record = &mut buffer.bytes[buffer.aligned.start + offset - buffer.offset..][..size];
        record[..value.len()].copy_from_slice(value);
        record[value.len()..].copy_from_slice(&checksum);
        drop(unwritten);
        (self.offset, self.room) = (offset + size, self.room.map(|room| room - size));
        if is_compaction {
            self.stats
                .add(Tier::Disk, Stat::CompactedBytes, size as i64);
        }
        if size > BUFFER_BYTES {
            self.flush();
        }
        Some(Record::new(store, header, &(offset as u32).to_le_bytes()))
    }

    fn open_buffer(&mut self, size: usize, uses_reserve: bool) -> Option<()> {
        self.flush();
        if self.store.is_none() || self.offset + size > self.disk.segment_bytes {
            let (index, serial) = self.disk.allocate(uses_reserve)?;
            self.close();
            let segment = Segment {
                disk: self.disk.clone(),
                index,
                serial,
                filled_bytes: 0.into(),
                live_bytes: 0.into(),
                is_pinned: false.into(),
                promised: 0.into(),
                is_exempt: true.into(),
                unwritten: Mutex::default(),
            };
            (self.store, self.offset) = (
                Some(Store::new(Medium::Disk(segment), self.stats.clone())),
                0,
            );
        }
        let offset = self.offset;
        let length = size
            .next_multiple_of(PAGE)
            .max(BUFFER_BYTES)
            .min(self.disk.segment_bytes - offset);
        let (bytes, aligned) = aligned(length, PAGE);
        lock(&self.store.as_ref()?.segment()?.unwritten).push(Arc::new(WriteBuffer {
            offset,
            bytes,
            aligned,
        }));
        self.room = Some(length);
        Some(())
    }

    /// Begins to write the open buffer.
    pub fn flush(&mut self) {
        let (Some(_), Some(store)) = (self.room.take(), self.store.clone()) else {
            return;
        };
        self.offset = self.offset.next_multiple_of(PAGE);
        let mut unwritten = lock(&store.segment().expect("it is on disk").unwritten);
        let last = unwritten.last_mut().expect("a buffer is open");
        let open = Arc::get_mut(last).expect("an open buffer is not shared");
        open.aligned.end = open.aligned.start + self.offset - open.offset;
        let buffer = last.clone();
        drop(unwritten);
        self.disk.backlog.fetch_add(buffer.bytes.len(), Relaxed);
        submit(&self.disk.writers, move || write(store, buffer, false));
    }

    fn close(&mut self) {
        self.flush();
        if let Some(segment) = self.store.take().as_deref().and_then(Store::segment) {
            segment.is_exempt.store(false, Relaxed);
        }
    }
}

impl Drop for Appender {
    fn drop(&mut self) {
        self.close();
    }
}

fn write(store: Arc<Store>, buffer: Arc<WriteBuffer>, is_retry: bool) {
    static FAILED: Seldom = Seldom::new();
    let segment = store.segment().expect("it is on disk");
    let (disk, bytes) = (segment.disk.clone(), &buffer.bytes[buffer.aligned.clone()]);
    if let Err(error) = disk
        .file
        .write_all_at(bytes, segment.file_offset(buffer.offset))
    {
        if let Some(more) = FAILED.due() {
            log::warn!(
                "Can't write to the disk tier: {error}. Values stay in memory until that works. Check the disk of 'tier-dir'.{more}"
            );
        }
        store.stats.add(Tier::Disk, Stat::WriteErrors, 1);
        disk.failed_writes
            .fetch_add(usize::from(!is_retry), Relaxed);
        return lock(&disk.retries).push(Box::new(|| write(store, buffer, true)));
    }
    store
        .stats
        .add(Tier::Disk, Stat::WrittenBytes, bytes.len() as i64);
    lock(&segment.unwritten).retain(|it| !Arc::ptr_eq(it, &buffer));
    let size = buffer.bytes.len();
    drop(buffer);
    disk.backlog.fetch_sub(size, Relaxed);
    if is_retry && disk.failed_writes.fetch_sub(1, Relaxed) == 1 {
        log::warn!("Writing to the disk tier works again");
    }
}
