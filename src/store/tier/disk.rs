//! The scratch file of the disk tier, and its free segments.
//!
//! The file has no name, so it disappears with the process, and nothing in it has to survive a crash.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::hints::Hints;
use super::{lock, submit};
use slotwise_foundation::base::pool::{Fallback, Pool};
use slotwise_foundation::base::sys::FileSystem;
use slotwise_foundation::base::{allocator, sys, test_mode};
use slotwise_foundation::config::Config;

/// The unit in which space is allocated and reused. Larger ones waste less behind their last record, but each shard needs many.
pub(super) const SEGMENT_MB: (u64, u64) = (1, 8);
const SEGMENTS_PER_SHARD: u64 = 48;
/// The alignment of writes.
pub(super) const PAGE: usize = 4096;
const SECTOR: usize = 512;
/// Demotion waits while this much is queued for writing.
const BACKLOG_MAX: usize = 2 << 20;
const SEGMENTS_PER_SHARD_MIN: u64 = 8;
/// This fraction of the file is reserved for compaction, besides two segments for each shard.
const RESERVE_DIVISOR: usize = 32;
/// Compaction begins when only this fraction of the file is free besides the reserve.
const COMPACTION_DIVISOR: usize = 10;
/// A segment is not worth compacting if more than this percentage is in use.
const COMPACTED_PERCENT_MAX: u64 = 80;
/// In a full file, segments up to this far above the mean are compacted.
const FULL_MARGIN_PERCENT: u64 = 15;
const READERS: usize = 64;
const WRITERS: usize = 4;
const THREAD_IDLE: Duration = Duration::from_secs(10);

/// See the module documentation.
pub struct Disk {
    /// The keys that need no read.
    pub hints: Hints,
    /// `tier-read-delay`.
    pub read_delay_us: AtomicU64,
    /// The reads that requests wait for.
    pub awaited_reads: AtomicUsize,
    pub(super) file: File,
    /// The alignment of reads: 1 without O_DIRECT.
    alignment: usize,
    /// Otherwise an overwrite needs new space, whatever was reserved.
    overwrites_in_place: bool,
    pub(super) segment_bytes: usize,
    segments: usize,
    shards: usize,
    space: Mutex<Space>,
    used_segments: AtomicUsize,
    /// The used segments that only reads still refer to.
    pub(super) pinned_segments: AtomicUsize,
    /// The bytes that compaction has undertaken to move.
    pub(super) promised: AtomicI64,
    /// Bytes that are queued for writing.
    pub(super) backlog: AtomicUsize,
    /// The writes that have failed, to be repeated, and the number of those that have not succeeded since.
    pub(super) retries: Mutex<Vec<Box<dyn FnOnce() + Send>>>,
    pub(super) failed_writes: AtomicUsize,
    pub(super) readers: Pool,
    pub(super) writers: Pool,
}

#[derive(Default)]
struct Space {
    /// Segments that were in use before. Those that never were follow the used ones.
    free: Vec<u32>,
    allocations: u32,
}

impl Disk {
    /// Checks that the directives of the tier fit together. Returns a warning if they are unlikely to be meant that way.
    pub fn check(config: &Config, shards: usize) -> Result<Option<String>, String> {
        let Some(directory) = &config.tier_dir else {
            return Ok((config.tier_max_size > 0)
                .then(|| "'tier-max-size' has no effect without 'tier-dir'.".to_owned()));
        };
        if !directory.is_dir() {
            return Err(format!(
                "'{}' is not a directory. Check 'tier-dir'.",
                directory.display()
            ));
        }
        let (size, least_mb) = (config.tier_max_size, SEGMENTS_PER_SHARD_MIN * shards as u64);
        if config.maxmemory == 0 && !config.tier_stress {
            return Err(
                "'tier-dir' needs 'maxmemory', which decides when values move to disk.".to_owned(),
            );
        }
        if size < least_mb << 20 {
            return Err(format!(
                "'tier-dir' needs a 'tier-max-size' of at least {least_mb}mb: {SEGMENTS_PER_SHARD_MIN}mb for each shard."
            ));
        }
        let path = directory.display();
        let file = create_unnamed(directory).map_err(|error| {
            let advice = sys::write_access_advice(&error);
            format!("Can't create a file in '{path}': {error}. {advice}, or change 'tier-dir'.")
        })?;
        Ok((sys::file_system(&file) == FileSystem::Memory).then(|| {
            format!("'{path}' is a file system in memory, so the tier takes all of 'tier-max-size' from RAM. Set 'tier-dir' to a directory on an SSD.")
        }))
    }

    /// Creates the file that `config` asks for, if any. The error is for the operator.
    pub fn configured(config: &Config, shards: usize) -> Result<Option<Arc<Disk>>, String> {
        if let Some(warning) = Disk::check(config, shards)? {
            log::warn!("{warning}");
        }
        let Some(directory) = &config.tier_dir else {
            return Ok(None);
        };
        let size = config.tier_max_size;
        let disk = Disk::create(directory, size, shards, config.maxmemory).and_then(|disk| {
            if !(sys::preallocate(&disk.file, disk.capacity())? && disk.overwrites_in_place) {
                log::warn!("The file system of 'tier-dir' cannot reserve space. Keep 'tier-max-size' free on it, or writes to the tier will fail.");
            }
            Ok(disk)
        });
        let (path, megabytes) = (directory.display(), size >> 20);
        let disk = disk.map_err(|error| {
            format!("Can't create a file of {megabytes} MB in '{path}': {error}. Check 'tier-dir' and 'tier-max-size'.")
        })?;
        let mode = if disk.is_direct() {
            "with direct I/O"
        } else {
            "through the page cache"
        };
        log::info!("Cold values move to a file of {megabytes} MB in '{path}', {mode}");
        Ok(Some(disk))
    }

    /// Creates a file that grows up to `size` bytes.
    pub fn create(
        directory: &Path,
        size: u64,
        shards: usize,
        maxmemory: u64,
    ) -> io::Result<Arc<Disk>> {
        let file = create_unnamed(directory)?;
        let (overwrites_in_place, alignment_min) = match sys::file_system(&file) {
            FileSystem::Btrfs(block) => (sys::disable_copy_on_write(&file), block),
            other => (other != FileSystem::Zfs, SECTOR),
        };
        let alignment = match test_mode::is_on() {
            true => 1,
            false => enable_direct_io(&file, alignment_min)?,
        };
        let segment_bytes = ((size / shards as u64 / SEGMENTS_PER_SHARD) >> 20)
            .clamp(SEGMENT_MB.0, SEGMENT_MB.1)
            << 20;
        Ok(Arc::new(Disk {
            hints: Hints::new(maxmemory),
            read_delay_us: 0.into(),
            awaited_reads: 0.into(),
            file,
            alignment,
            overwrites_in_place,
            segment_bytes: segment_bytes as usize,
            segments: (size / segment_bytes).min(u32::MAX.into()) as usize,
            shards,
            space: Mutex::default(),
            used_segments: 0.into(),
            pinned_segments: 0.into(),
            promised: 0.into(),
            backlog: 0.into(),
            retries: Mutex::default(),
            failed_writes: 0.into(),
            readers: Pool::new("tier-read", READERS, THREAD_IDLE, Fallback::Caller),
            writers: Pool::new("tier-write", WRITERS, THREAD_IDLE, Fallback::Caller),
        }))
    }

    /// Whether it bypasses the page cache.
    pub fn is_direct(&self) -> bool {
        self.alignment > 1
    }

    /// The size of the file.
    pub fn capacity(&self) -> u64 {
        (self.segments * self.segment_bytes) as u64
    }

    /// The part of that which values can fill even if they are deleted at random.
    pub fn usable_bytes(&self) -> u64 {
        (self.segments.saturating_sub(self.reserve()) * self.segment_bytes) as u64 / 100
            * COMPACTED_PERCENT_MAX
    }

    /// The size of the segments that are in use, with the deleted records in them.
    #[inline]
    pub fn used_bytes(&self) -> u64 {
        (self.used_segments.load(Relaxed) * self.segment_bytes) as u64
    }

    /// The memory that is about to be freed by writes.
    pub fn backlog(&self) -> usize {
        if self.is_failing() {
            0
        } else {
            self.backlog.load(Relaxed)
        }
    }

    /// Whether demotion has to wait for the disk.
    pub fn is_behind(&self) -> bool {
        self.backlog() > BACKLOG_MAX
    }

    /// Whether it is full, but gets room when a snapshot has read the values that it refers to.
    pub fn is_pinned(&self) -> bool {
        self.is_full() && self.pinned_segments.load(Relaxed) > 0 && !self.is_failing()
    }

    /// Blocks while the backlog is more than `factor` times its limit, until the server is `stopping`. For loading.
    pub fn await_writes(&self, factor: usize, stopping: &AtomicBool) {
        while self.backlog() > factor * BACKLOG_MAX && !stopping.load(Relaxed) {
            std::thread::sleep(Duration::from_micros(200));
        }
    }

    /// Whether a write has failed and has not succeeded since.
    pub fn is_failing(&self) -> bool {
        self.failed_writes.load(Relaxed) > 0
    }

    /// Repeats the failed writes.
    pub fn retry_writes(&self) {
        let retries = std::mem::take(&mut *lock(&self.retries));
        retries
            .into_iter()
            .for_each(|write| submit(&self.writers, write));
    }

    fn free_segments(&self) -> usize {
        self.segments - self.used_segments.load(Relaxed)
    }

    fn reserve(&self) -> usize {
        2 * self.shards + self.segments / RESERVE_DIVISOR
    }

    /// Whether only the reserve is free.
    pub fn is_full(&self) -> bool {
        self.free_segments() <= self.reserve()
    }

    /// Segments with a lower percentage of live records should be compacted, given the live bytes of all. It is zero while there is room.
    pub fn compaction_threshold(&self, live_bytes: u64) -> u64 {
        if self.free_segments() > self.reserve() + self.segments / COMPACTION_DIVISOR {
            return 0;
        }
        let mean = 100 * live_bytes / self.used_bytes().max(1);
        match self.is_full() {
            true => (mean + FULL_MARGIN_PERCENT).min(COMPACTED_PERCENT_MAX),
            false => mean * COMPACTED_PERCENT_MAX / 100,
        }
    }

    /// Sets room aside to move this many bytes. Half-moved segments free nothing, so they must not use up the reserve.
    pub(super) fn promise(&self, bytes: i64) -> bool {
        let room = self
            .free_segments()
            .min(self.reserve())
            .saturating_sub(self.shards)
            * self.segment_bytes;
        let added = |promised| {
            (promised == 0 || promised + bytes <= room as i64).then_some(promised + bytes)
        };
        self.promised.try_update(Relaxed, Relaxed, added).is_ok()
    }

    /// The index of a free segment, and a number that distinguishes this use of it.
    pub(super) fn allocate(&self, uses_reserve: bool) -> Option<(u32, u32)> {
        let mut space = lock(&self.space);
        if self.free_segments() == 0 || self.is_full() && !uses_reserve {
            return None;
        }
        let first_unused = self.used_segments.fetch_add(1, Relaxed) as u32;
        space.allocations = space.allocations.wrapping_add(1);
        Some((space.free.pop().unwrap_or(first_unused), space.allocations))
    }

    pub(super) fn release(&self, segment: u32) {
        let mut space = lock(&self.space);
        space.free.push(segment);
        self.used_segments.fetch_sub(1, Relaxed);
    }

    /// Runs a job that reads the file on another thread.
    pub fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        submit(&self.readers, || {
            allocator::use_shared_arena();
            job();
        });
    }

    /// Prepares to read at least these bytes.
    pub(super) fn prepare_read(&self, bytes: Range<u64>) -> FileRead {
        let offset = bytes.start - bytes.start % self.alignment as u64;
        let length = ((bytes.end - offset) as usize).next_multiple_of(self.alignment);
        let (buffer, range) = aligned(length, self.alignment);
        FileRead {
            fd: self.file.as_raw_fd(),
            offset,
            buffer,
            range,
        }
    }

    /// Reads them on this thread.
    pub(super) fn read(&self, bytes: Range<u64>) -> io::Result<FileRead> {
        if let delay @ 1.. = self.read_delay_us.load(Relaxed) {
            std::thread::sleep(Duration::from_micros(delay));
        }
        let mut read = self.prepare_read(bytes);
        self.file
            .read_exact_at(&mut read.buffer[read.range.clone()], read.offset)?;
        Ok(read)
    }
}

/// A read of `buffer[range]` from `offset` of the file, with the alignment that O_DIRECT needs.
#[allow(missing_docs)]
pub struct FileRead {
    pub fd: RawFd,
    pub offset: u64,
    pub buffer: Vec<u8>,
    pub range: Range<usize>,
}

/// A buffer, and `length` aligned bytes in it.
pub(super) fn aligned(length: usize, alignment: usize) -> (Vec<u8>, Range<usize>) {
    let buffer = vec![0; length + alignment - 1];
    let start = buffer.as_ptr().addr().wrapping_neg() % alignment;
    (buffer, start..start + length)
}

/// Creates a file and unlinks it. Unlike with O_TMPFILE, `lsof` can still say what it is.
fn create_unnamed(directory: &Path) -> io::Result<File> {
    let path = directory.join(format!("slotwise-tier-{:016x}", sys::entropy()));
    let mut options = OpenOptions::new();
    options.read(true).write(true).mode(0o600);
    let file = options.create_new(true).open(&path)?;
    std::fs::remove_file(&path).map(|()| file)
}

/// Switches to O_DIRECT if the file system supports it, and returns the alignment of reads.
fn enable_direct_io(file: &File, alignment_min: usize) -> io::Result<usize> {
    let (mut buffer, range) = aligned(2 * PAGE, PAGE);
    let pages = &mut buffer[range];
    if sys::set_direct_io(file, true).is_err() {
        return Ok(1);
    }
    if file.write_all_at(pages, 0).is_ok() {
        for size in [SECTOR, PAGE].into_iter().filter(|it| *it >= alignment_min) {
            if file
                .read_exact_at(&mut pages[size..2 * size], size as u64)
                .is_ok()
            {
                return Ok(size);
            }
        }
    }
    sys::set_direct_io(file, false).map(|()| 1)
}
