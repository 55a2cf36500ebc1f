//! Files: the only place that creates, replaces and removes them.
//!
//! A file becomes valid by fsync, rename, and fsync of its directory; until then it has a temporary name, and the file that it
//! replaces is untouched. All disk operations go through [`Disk`], so that tests can make any of them fail.

use std::fs;
use std::io::{self, Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::aof::hold::{self, Held};
use super::aof::log::{AppendFile, Growing};
use slotwise_foundation::base::data_file::{self, Access};
use slotwise_foundation::base::sys;

/// A growing file is synced each time this many bytes are written (`rdb-save-incremental-fsync`), so that the last fsync is
/// short.
pub const SYNC_EVERY: u64 = 4 << 20;

/// A file that is being written.
pub trait Output: Send {
    /// Appends bytes.
    fn append(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// Waits until all of it is on disk.
    fn sync(&mut self) -> io::Result<()>;
}

/// A file that is overwritten in place.
pub trait RandomAccess: Send {
    /// Writes all bytes at an offset.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;
    /// Waits until all writes are on disk.
    fn sync(&self) -> io::Result<()>;
    /// Shortens the file.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// The free space of its file system, if that is known.
    fn free_bytes(&self) -> Option<u64>;
}

impl RandomAccess for fs::File {
    fn truncate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn free_bytes(&self) -> Option<u64> {
        slotwise_foundation::base::sys::free_bytes(self)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }
}

/// The disk operations that this room needs.
pub trait Disk: Send + Sync {
    /// Creates a file with the default permissions, or empties an existing one.
    fn create(&self, path: &Path) -> io::Result<Box<dyn Output>>;
    /// The same with other permissions.
    fn create_with(&self, path: &Path, access: Access<'_>) -> io::Result<Box<dyn Output>> {
        let _ = access; // a simulated disk has no permissions
        self.create(path)
    }
    /// Creates a file to append to. An existing file of that name is not valid, and is replaced.
    fn grow(&self, path: &Path, access: Access<'_>) -> io::Result<Box<dyn Growing>>;
    /// Opens an existing file to overwrite parts of it.
    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn RandomAccess>>;
    /// Creates a directory unless it exists. It is on disk when this returns, even if another process has created it.
    fn make_directory(&self, path: &Path) -> io::Result<()>;
    /// Renames a file, replacing an existing one.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Waits until the names in a directory are on disk.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Keeps other servers from holding the append-only files `prefix` in this directory, as long as the returned value exists.
    /// An error if another server does.
    fn hold(&self, directory: &Path, prefix: &str) -> io::Result<Option<Held>> {
        let _ = (directory, prefix);
        Ok(None)
    }
    /// The files in a directory; none for a disk that cannot list them.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let _ = directory;
        Ok(Vec::new())
    }
    /// Opens a file to read, and returns its size in bytes too.
    fn open(&self, path: &Path) -> io::Result<(Box<dyn Read + Send>, u64)>;
}

/// Descriptors reserved for files: clients may use up all others, and their writes must be saved all the same.
static SPARES: Mutex<Vec<fs::File>> = Mutex::new(Vec::new());

fn spares() -> MutexGuard<'static, Vec<fs::File>> {
    // A statement never leaves the list half changed.
    SPARES.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Keeps `count` descriptors in reserve, as far as the system has any left. To be called regularly.
pub fn keep_spares(count: usize) {
    let mut spares = spares();
    spares.truncate(count);
    while spares.len() < count
        && let Ok(spare) = fs::File::open("/dev/null")
    {
        spares.push(spare);
    }
}

/// Opens a file. If there is no descriptor left, frees a reserved one for it.
pub fn opened<T>(open: impl Fn() -> io::Result<T>) -> io::Result<T> {
    loop {
        match open() {
            Err(error)
                if matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
                    && spares().pop().is_some() => {}
            opened => return opened,
        }
    }
}

/// The real disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

impl Output for fs::File {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.write_all(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }
}

impl Disk for RealDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Output>> {
        Ok(Box::new(opened(|| data_file::create(path))?))
    }

    fn create_with(&self, path: &Path, access: Access<'_>) -> io::Result<Box<dyn Output>> {
        Ok(Box::new(opened(|| data_file::create_with(path, access))?))
    }

    fn grow(&self, path: &Path, access: Access<'_>) -> io::Result<Box<dyn Growing>> {
        let open = || opened(|| data_file::create_for_appending(path, access));
        let file = match open() {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::remove_file(path)?;
                open()?
            }
            opened => opened?,
        };
        Ok(Box::new(AppendFile(file, path.to_owned())))
    }

    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn RandomAccess>> {
        Ok(Box::new(opened(|| {
            fs::OpenOptions::new().write(true).open(path)
        })?))
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        match data_file::create_directory(path) {
            // It may have been created by a process that was killed before it could sync it.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            made => made?,
        }
        self.sync_directory(directory_of(path))
    }

    fn hold(&self, directory: &Path, prefix: &str) -> io::Result<Option<Held>> {
        hold::hold(directory, prefix).map(Some)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        opened(|| sys::sync_directory(directory))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        opened(|| fs::read_dir(directory))?
            .map(|entry| entry.map(|entry| entry.path()))
            .collect()
    }

    fn open(&self, path: &Path) -> io::Result<(Box<dyn Read + Send>, u64)> {
        let file = opened(|| fs::File::open(path))?;
        let size = file.metadata()?.len();
        Ok((Box::new(file), size))
    }
}

/// Counts the bytes written, and syncs from time to time.
pub(super) struct Syncing {
    inner: Box<dyn Output>,
    unsynced: u64,
    every: u64,
}

impl Syncing {
    /// Wraps an output; with `incremental` it is synced every [`SYNC_EVERY`] bytes.
    pub fn new(inner: Box<dyn Output>, incremental: bool) -> Self {
        Syncing {
            inner,
            unsynced: 0,
            every: if incremental { SYNC_EVERY } else { u64::MAX },
        }
    }
}

/// The directory that a path lies in.
pub fn directory_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

impl Output for Syncing {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.inner.append(bytes)?;
        self.unsynced += bytes.len() as u64;
        if self.unsynced >= self.every {
            self.unsynced = 0;
            self.inner.sync()?;
        }
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.inner.sync()
    }
}

/// The name of a snapshot file until it is complete. It is Redis's, and tools and users recognize it.
pub(super) fn temporary_in(directory: &Path) -> PathBuf {
    directory.join(format!("temp-{}.rdb", std::process::id()))
}

/// Whether these files include the first part of a save that was not completed.
pub(super) fn has_unfinished(files: &[PathBuf]) -> bool {
    files.iter().any(|file| {
        let name = name_of(file);
        name.starts_with("temp-bg-") && name.ends_with(".0.rdb")
    })
}

/// The same for the parts of save number `number`, which may run beside others.
pub(super) fn temporary_part(number: u64, part: usize) -> String {
    format!("{}{number}.{part}.rdb", parts_prefix())
}

fn parts_prefix() -> String {
    format!("temp-bg-{}.", std::process::id())
}

/// Removes the files that this process has not completed in a directory, since it ends.
pub fn remove_temporaries(directory: &Path) {
    let (whole, parts) = (temporary_in(directory), parts_prefix());
    for path in RealDisk.list(directory).unwrap_or_default() {
        if path == whole || name_of(&path).starts_with(&parts) {
            // If it cannot be removed it stays, as after any sudden end.
            let _ = RealDisk.remove(&path);
        }
    }
}

/// Writes a file that replaces `path` when it is complete, and has its permissions. After an error the old file is unchanged, and the new one is
/// removed. `incremental` syncs it every [`SYNC_EVERY`] bytes.
pub fn replace(
    disk: &dyn Disk,
    path: &Path,
    incremental: bool,
    write: impl FnOnce(&mut dyn Output) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = temporary_in(directory_of(path));
    replace_by(disk, &temporary, path, incremental, write)
}

/// The same, with `temporary` as the file's name until it is complete.
pub(super) fn replace_by(
    disk: &dyn Disk,
    temporary: &Path,
    path: &Path,
    incremental: bool,
    write: impl FnOnce(&mut dyn Output) -> io::Result<()>,
) -> io::Result<()> {
    let directory = directory_of(path);
    let result = (|| {
        let file = disk.create_with(temporary, Access::Like(path))?;
        let mut output = Syncing::new(file, incremental);
        write(&mut output)?;
        output.sync()?;
        disk.rename(temporary, path).map_err(|error| {
            log::warn!(
                "Error moving temp DB file {} on the final destination {} (in server root dir {}): {error}",
                name_of(temporary),
                name_of(path),
                directory.display()
            );
            error
        })?;
        disk.sync_directory(directory)
    })();
    if result.is_err() {
        let _ = disk.remove(temporary);
    }
    result
}

fn name_of(path: &Path) -> String {
    path.file_name()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::faulty_disk::FaultyDisk;

    #[test]
    fn a_directory_that_knows_no_sync_is_as_good_as_synced() {
        let directory = Path::new("/proc"); // answers EINVAL, as 9p and others do
        assert!(fs::File::open(directory).unwrap().sync_all().is_err());
        RealDisk.sync_directory(directory).unwrap();
        RealDisk
            .sync_directory(Path::new("/proc/none"))
            .unwrap_err();
    }

    #[test]
    fn whatever_fails_the_old_file_stays_or_the_new_one_is_whole() {
        let path = Path::new("/data/dump.rdb");
        for fails_at in 0..8 {
            let disk = FaultyDisk {
                fails_at: Some(fails_at),
                ..FaultyDisk::default()
            };
            disk.files
                .lock()
                .unwrap()
                .insert(path.into(), b"old".to_vec());
            let result = replace(&disk, path, true, |output| {
                output.append(b"ne")?;
                output.append(b"w")
            });
            let files = disk.files.lock().unwrap();
            assert_eq!(files.len(), 1, "nothing else remains");
            // Create, append, append, sync, rename, sync of the directory.
            let expected: &[u8] = if fails_at < 5 { b"old" } else { b"new" };
            assert_eq!(files[path], expected);
            assert_eq!(result.is_ok(), fails_at >= 6, "{fails_at}");
        }
    }
}
