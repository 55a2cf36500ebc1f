//! Keeps a server from destroying a snapshot that it never loaded, such as a restored backup.
//!
//! The process remembers the snapshot files that it has loaded or written. Any other file that a save would replace first gets
//! a second name, `<name>.not-loaded-<Unix milliseconds>`. The server also holds a shared lock on its snapshot directory, which
//! tells `slotwise-dump` that the directory is in use. Everything here waits for the disk.

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::aof::taken::modified_ns;
use super::file::{Disk, RealDisk, directory_of, opened};
use super::parts;
use slotwise_foundation::base::clock::unix_ms;

/// Separates the original name of a preserved file from the time.
pub const PRESERVED: &str = ".not-loaded-";
/// The same for the last snapshot before one that lacks unreadable values.
const BEFORE_READ_ERROR: &str = ".before-read-error-";
/// Preserved snapshots per `dbfilename`; older ones are removed. Two servers that save to one file would otherwise fill the
/// disk.
const PRESERVED_MAX: usize = 3;
/// Files remembered. A forgotten one is preserved needlessly.
const KNOWN_MAX: usize = 4096;

/// Inode, size and modification time: a rename keeps them, and a restore changes at least one.
type Identity = (u64, u64, u64);

#[derive(Default)]
struct Guard {
    known: VecDeque<Identity>,
    directory_lock: Option<File>,
}

/// `None` unless this process is a server.
static GUARD: Mutex<Option<Guard>> = Mutex::new(None);

fn guard() -> MutexGuard<'static, Option<Guard>> {
    GUARD.lock().unwrap_or_else(PoisonError::into_inner)
}

fn identity(path: &Path) -> Option<Identity> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    Some((metadata.ino(), metadata.len(), modified_ns(&metadata)))
}

/// Marks `directory` as this server's, and turns the protection on.
pub fn enter(directory: &Path) {
    // Without the lock the server still works; only the tool cannot detect it.
    let lock = opened(|| File::open(directory.join("."))).ok();
    let lock = lock.filter(|file| file.try_lock_shared().is_ok());
    guard().get_or_insert_default().directory_lock = lock;
}

/// Allows saves to replace these files.
pub fn accept(files: &[PathBuf]) {
    let identities: Vec<Identity> = files.iter().filter_map(|file| identity(file)).collect();
    if let Some(Guard { known, .. }) = &mut *guard() {
        known.extend(identities);
        known.drain(..known.len().saturating_sub(KNOWN_MAX));
    }
}

/// Whether a file exists that this server has neither loaded nor written.
pub fn is_unknown(file: &Path) -> bool {
    identity(file).is_some_and(|identity| {
        let guard = guard();
        guard
            .as_ref()
            .is_some_and(|guard| !guard.known.contains(&identity))
    })
}

/// Must be called before the complete files `new` replace the snapshot whose configured name is `path`.
pub(super) fn before_replacing(path: &Path, new: &[PathBuf]) {
    if guard().is_none() {
        return;
    }
    enter(directory_of(path)); // `dir` may have changed
    accept(new);
    let mut files = parts::all(path);
    files.retain(|file| is_unknown(file));
    preserve(path, &files);
}

/// Gives `files`, which belong to the configured name `path`, names that no save replaces. A failure is only logged: saving the
/// data being served comes first.
pub fn preserve(path: &Path, files: &[PathBuf]) {
    preserve_as(path, files, PRESERVED, "was never loaded by this server");
}

/// Preserves the present snapshot before it is replaced by one without the values that the disk tier cannot read.
pub fn preserve_before_read_error(path: &Path) {
    let reason = "may have values that the disk tier can't read";
    preserve_as(path, &parts::all(path), BEFORE_READ_ERROR, reason);
}

/// The files that [`preserve_before_read_error`] has left, one of each snapshot.
pub fn kept_before_read_error(path: &Path) -> Vec<PathBuf> {
    let snapshots = preserved(path, BEFORE_READ_ERROR).into_values();
    snapshots
        .filter_map(|files| files.into_iter().min())
        .collect()
}

fn preserve_as(path: &Path, files: &[PathBuf], infix: &str, reason: &str) {
    if files.is_empty() {
        return;
    }
    accept(files);
    let earlier = preserved(path, infix);
    // A startup that keeps failing must not push out other copies.
    let linked: Vec<_> = earlier
        .values()
        .flatten()
        .map(|copy| identity(copy))
        .collect();
    if files.iter().all(|file| linked.contains(&identity(file))) {
        return;
    }
    for file in earlier.values().rev().skip(PRESERVED_MAX - 1).flatten() {
        let name = file.display();
        match RealDisk.remove(file) {
            Ok(()) => log::warn!(
                "Removed '{name}': only the last {PRESERVED_MAX} such snapshots are preserved"
            ),
            Err(error) => log::warn!("Can't remove '{name}': {error}"),
        }
    }
    let unused = earlier
        .keys()
        .next_back()
        .map_or(0, |last| last.saturating_add(1));
    let suffix = format!("{infix}{}", unix_ms().max(unused));
    for file in files {
        let name = file.display();
        match link_or_copy(file, &suffix) {
            Ok(()) => log::warn!(
                "'{name}' {reason}, and saving replaces it. It is preserved as '{name}{suffix}'; delete \
                 that file if you do not need it."
            ),
            Err(error) => log::warn!(
                "'{name}' {reason}, and saving replaces it. It could not be preserved: {error}"
            ),
        }
    }
}

fn link_or_copy(file: &Path, suffix: &str) -> io::Result<()> {
    let mut copy = file.as_os_str().to_owned();
    copy.push(suffix);
    match fs::hard_link(file, &copy) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            let copied = fs::copy(file, &copy).and_then(|_| File::open(&copy)?.sync_all());
            copied.inspect_err(|_| drop(fs::remove_file(&copy)))?;
        }
        linked => linked?,
    }
    RealDisk.sync_directory(directory_of(file))
}

/// The files of a configured name that were preserved with this infix, by time.
fn preserved(path: &Path, infix: &str) -> BTreeMap<i64, Vec<PathBuf>> {
    let time_of = |file: &Path| {
        let (name, time) = file.file_name()?.to_str()?.rsplit_once(infix)?;
        let belongs = parts::configured_name(Path::new(name)).file_name() == path.file_name();
        time.parse::<i64>().ok().filter(|_| belongs)
    };
    let mut by_time: BTreeMap<i64, Vec<PathBuf>> = BTreeMap::new();
    for file in RealDisk.list(directory_of(path)).unwrap_or_default() {
        if let Some(time) = time_of(&file) {
            by_time.entry(time).or_default().push(file);
        }
    }
    by_time
}
