//! The two files of a journal, and the disk space that they take.
//!
//! Commits alternate between the files, one *segment* in each. A file grows ahead of the commits, because overwriting needs no update of
//! the file system's metadata, which makes an fsync faster. It is truncated again when its space is not needed, or is needed elsewhere.

use std::io;
use std::path::Path;

use super::format::{self, Address, SECTOR};
use crate::persistence::file::{Disk, RandomAccess};
use slotwise_foundation::base::data_file::Access;
use slotwise_foundation::base::sys;

/// Space is preallocated in writes of this size. Longer ones would get large pages in the cache, which each fsync has to scan.
const ZEROS: [u8; 4096] = [0; 4096];
/// The smallest length of a file. Since each commit states the lengths, recovery notices even a file that was emptied.
const LENGTH_MIN: u64 = ZEROS.len() as u64;
/// A segment takes at most this fraction of the free space, so that a small volume keeps room for the logs and their rewrite.
const FREE_SPACE_DIVISOR: u64 = 32;
/// The files are oversized if one is this many times as long as recent segments.
const OVERSIZE_FACTOR: u64 = 4;

/// The sizes that govern a journal, in bytes.
#[derive(Clone, Copy)]
pub struct Sizes {
    /// A segment ends when it has this length, or earlier on a volume with little free space.
    pub segment: usize,
    /// A file grows by this much.
    pub growth: usize,
    /// A log gets its records when they reach this size.
    pub block: usize,
    /// Records bypass the journal if they have this much per log. Writing them twice would cost more than an fsync of each.
    pub bypass: usize,
}

impl Default for Sizes {
    fn default() -> Self {
        Sizes {
            segment: 8 << 20,
            growth: 256 << 10,
            block: 64 << 10,
            bypass: 128 << 10,
        }
    }
}

struct JournalFile {
    file: Box<dyn RandomAccess>,
    length: u64,
    /// The length that it has on disk.
    synced_length: u64,
}

/// See the module documentation.
pub(super) struct JournalFiles {
    files: Vec<JournalFile>,
    sizes: Sizes,
    /// The place of the next commit.
    next: Address,
    /// The length at which the current segment is full.
    segment_bytes: u64,
    /// The longest segment since the last call of [`Self::take_is_oversized`].
    recent_bytes: u64,
}

impl JournalFiles {
    /// Creates the files for the logs of which `first_log` is that of shard 0.
    pub fn create(disk: &dyn Disk, first_log: &Path, sizes: Sizes) -> io::Result<Self> {
        let mut files = Vec::new();
        for path in format::paths(first_log) {
            drop(disk.grow(&path, Access::Like(first_log))?); // replaces the file of an earlier journal
            let file = disk.overwrite(&path)?;
            file.write_at(&ZEROS, 0)?;
            file.sync()?;
            files.push(JournalFile {
                file,
                length: LENGTH_MIN,
                synced_length: LENGTH_MIN,
            });
        }
        let mut journal = JournalFiles {
            files,
            sizes,
            next: Address {
                salt: sys::entropy(),
                segment: 0,
                offset: 0,
            },
            segment_bytes: 0,
            recent_bytes: 0,
        };
        journal.limit_segment();
        Ok(journal)
    }

    fn current(&self) -> usize {
        self.next.segment as usize % 2
    }

    fn limit_segment(&mut self) {
        let free_bytes = self.files[0].file.free_bytes().unwrap_or(u64::MAX);
        let share = (free_bytes / FREE_SPACE_DIVISOR).max(self.sizes.growth as u64);
        self.segment_bytes = share.min(self.sizes.segment as u64);
    }

    /// The length at which the current segment is full.
    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// The bytes of the commits in the current segment.
    pub fn used_bytes(&self) -> u64 {
        self.next.offset
    }

    /// Continues at the start of the other file, whose segment must not be needed any more.
    pub fn begin_segment(&mut self) {
        self.next.segment += 1;
        self.next.offset = 0;
        self.limit_segment();
    }

    /// The lengths that the files have on disk, for a commit to state.
    pub fn synced_lengths(&self) -> [u64; 2] {
        [0, 1].map(|index| self.files[index].synced_length)
    }

    /// Writes a commit, which consists of room for its header and of its records, and syncs it.
    pub fn write(&mut self, mut commit: Vec<u8>) -> io::Result<()> {
        format::finish_commit(&mut commit, self.next);
        let end = self.next.offset + commit.len() as u64;
        let index = self.current();
        let JournalFile { file, length, .. } = &mut self.files[index];
        // One sector stays in reserve for the commit that releases space on a full disk.
        let needed = end + SECTOR as u64;
        if needed > *length {
            commit.resize(commit.len() + SECTOR, 0);
        }
        if let Err(error) = file.write_at(&commit, self.next.offset) {
            let _ = file.truncate(*length); // a part of the commit must not keep the last free space
            return Err(error);
        }
        if needed > *length {
            *length = needed;
            // A disk without room for this may still have enough for the next commits.
            while *length < end + self.sizes.growth as u64 && file.write_at(&ZEROS, *length).is_ok()
            {
                *length += ZEROS.len() as u64;
            }
        }
        self.sync_commit(end)
    }

    fn sync_commit(&mut self, end: u64) -> io::Result<()> {
        let index = self.current();
        let current = &mut self.files[index];
        current.file.sync()?;
        current.synced_length = current.length;
        self.next.offset = end;
        self.recent_bytes = self.recent_bytes.max(end);
        Ok(())
    }

    /// Whether the files are much longer than the segments since the last call have needed.
    pub fn take_is_oversized(&mut self) -> bool {
        let needed = std::mem::take(&mut self.recent_bytes).max(self.sizes.growth as u64);
        let mut lengths = self.files.iter().map(|file| file.length);
        lengths.any(|length| length > OVERSIZE_FACTOR * needed.max(LENGTH_MIN))
    }

    /// Whether [`Self::shrink`] would free more than the next commits would allocate again.
    pub fn has_spare_space(&self) -> bool {
        let total: u64 = self.files.iter().map(|file| file.length).sum();
        total > self.next.offset + self.sizes.growth as u64 + 3 * LENGTH_MIN
    }

    /// Lowers the lengths that the next commit states to what the current segment needs. Recovery would otherwise report the truncation.
    pub fn prepare_to_shrink(&mut self) {
        let current = self.current();
        for (index, file) in self.files.iter_mut().enumerate() {
            let used = if index == current {
                self.next.offset
            } else {
                0
            };
            file.synced_length = file.synced_length.min(used.max(LENGTH_MIN));
        }
    }

    /// Writes that commit, and truncates both files. The previous segment must not be needed any more.
    pub fn shrink(&mut self, mut commit: Vec<u8>) -> io::Result<()> {
        format::finish_commit(&mut commit, self.next);
        let end = self.next.offset + commit.len() as u64;
        let current = self.current();
        self.files[current]
            .file
            .write_at(&commit, self.next.offset)?;
        self.files[current].length = self.files[current].length.max(end);
        self.sync_commit(end)?;
        for (index, file) in self.files.iter_mut().enumerate() {
            let used = if index == current {
                end + SECTOR as u64
            } else {
                0
            };
            let length = file.length.min(used.max(LENGTH_MIN));
            file.synced_length = file.synced_length.min(length);
            file.file.truncate(length)?;
            file.length = length;
        }
        Ok(())
    }
}
