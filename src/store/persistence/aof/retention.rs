//! Keeps the files that a rewrite replaces, for point-in-time restore (`aof-retention-seconds`).
//!
//! The files move into a subdirectory, `<appendfilename>.retained.<Unix milliseconds>`, with a manifest of their own. It is an
//! ordinary AOF directory, and the time in its name is when its history ends. It has that name only while it is complete.
//! Startup never reads it, and a failure here never fails a rewrite. Everything here waits for the disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use super::manifest::{self, FileEntry, Manifest};
use super::taken::modified_ns;
use crate::persistence::file::{self, Disk, RealDisk, opened};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;

/// Separates `appendfilename` from the time in a directory's name.
const RETAINED: &str = ".retained.";
/// Begins the name of a directory that is being filled or removed.
const TEMPORARY: &str = "temp-";

/// Keeps [`prune`] from removing a directory that [`retain`] is filling.
static FILLING: Mutex<()> = Mutex::new(());

/// The bounds of retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    age_ms: i64,
    bytes: u64,
}

impl Limits {
    /// The configured limits; `None` if retention is off.
    pub fn of(config: &Config) -> Option<Limits> {
        (config.appendonly && config.aof_retention_s > 0).then(|| Limits {
            age_ms: config.aof_retention_s as i64 * 1000,
            bytes: config.aof_retention_max_size,
        })
    }
}

/// A directory of retained files.
#[derive(Clone, Debug)]
pub struct Retained {
    /// When its history ends, in Unix milliseconds.
    pub end_ms: i64,
    /// Its path.
    pub directory: PathBuf,
}

/// The retained directories of the AOF `prefix`, oldest first.
pub fn list(directory: &Path, prefix: &str) -> io::Result<Vec<Retained>> {
    let mut found = Vec::new();
    for path in RealDisk.list(directory)? {
        if let Some(end_ms) = time_in_name(&path, prefix) {
            found.push(Retained {
                end_ms,
                directory: path,
            });
        }
    }
    found.cold_sort_by_key(|one| one.end_ms);
    Ok(found)
}

fn time_in_name(path: &Path, prefix: &str) -> Option<i64> {
    let name = path.file_name()?.to_str()?;
    let time = name.strip_prefix(prefix)?.strip_prefix(RETAINED)?;
    time.parse().ok().filter(|time| *time >= 0)
}

/// Retains the files of the replaced manifest `old`, except those in `kept`, which stay in use. Their history ends at `end_ms`,
/// or else at their last modification.
pub(super) fn retain(
    disk: &dyn Disk,
    directory: &Path,
    prefix: &str,
    old: &Manifest,
    kept: &[FileEntry],
    end_ms: Option<i64>,
) {
    let mut manifest = Manifest {
        boot: String::new(), // the files are synced below
        taken: Vec::new(),
        has_journal: false,
        ..old.clone()
    };
    let mut paths = Vec::new();
    for generation in &mut manifest.generations {
        generation.files.retain(|file| !kept.contains(file));
        for file in &mut generation.files {
            paths.push(directory.join(&file.name));
            // A file in an earlier `dir` is listed with its full path.
            file.name = file.name.rsplit('/').next().unwrap_or_default().to_owned();
        }
    }
    if paths.is_empty() {
        return;
    }
    let modified_ms = |path: &PathBuf| {
        fs::metadata(path).map_or(0, |metadata| modified_ns(&metadata) / 1_000_000) as i64
    };
    let end_ms = end_ms.unwrap_or_else(|| paths.iter().map(modified_ms).max().unwrap_or(0));
    let name = format!("{prefix}{RETAINED}{end_ms}");
    let temporary = directory.join(format!("{TEMPORARY}{name}"));
    let _filling = FILLING.lock().unwrap_or_else(PoisonError::into_inner);
    let fill = || {
        disk.make_directory(&temporary)?;
        for path in &paths {
            let target = temporary.join(path.file_name().unwrap_or_default());
            match disk.rename(path, &target) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    opened(|| fs::copy(path, &target))?;
                }
                renamed => renamed?,
            }
            opened(|| File::open(&target))?.sync_all()?;
        }
        let path = temporary.join(manifest::name_of(prefix));
        file::replace(disk, &path, false, |output| {
            output.append(manifest.to_text().as_bytes())
        })?;
        disk.rename(&temporary, &directory.join(&name))?;
        disk.sync_directory(directory)
    };
    match fill() {
        Ok(()) => log::info!("Retained the replaced AOF files in '{name}'"),
        Err(error) => {
            log::warn!(
                "Can't retain the replaced AOF files in '{name}': {error}. Their period is not available for point-in-time restore."
            );
            let _ = fs::remove_dir_all(&temporary); // otherwise `prune` removes it
        }
    }
}

/// Moves those of the files `paths` back that an interrupted [`retain`] has moved. One that cannot be moved makes the next attempt fail.
pub(super) fn roll_back(disk: &dyn Disk, directory: &Path, prefix: &str, paths: &[PathBuf]) {
    let temporary_prefix = format!("{TEMPORARY}{prefix}");
    let mut temporaries = disk.list(directory).unwrap_or_default();
    temporaries.retain(|path| time_in_name(path, &temporary_prefix).is_some());
    for path in paths.iter().filter(|it| disk.open(it).is_err()) {
        for temporary in &temporaries {
            let _ = disk.rename(&temporary.join(path.file_name().unwrap_or_default()), path);
        }
    }
}

/// Removes the retained directories that exceed the limits, oldest first, and any that a crash has left incomplete.
pub fn prune(directory: &Path, prefix: &str, limits: Limits, now_ms: i64) -> io::Result<()> {
    let temporary_prefix = format!("{TEMPORARY}{prefix}");
    let mut doomed = {
        let _filling = FILLING.lock().unwrap_or_else(PoisonError::into_inner);
        RealDisk.list(directory)?
    };
    doomed.retain(|path| time_in_name(path, &temporary_prefix).is_some());
    let mut total = 0;
    for one in list(directory, prefix)?.iter().rev() {
        let files = RealDisk.list(&one.directory)?;
        let sizes = files.iter().filter_map(|file| fs::metadata(file).ok());
        total += sizes.map(|metadata| metadata.len()).sum::<u64>();
        let name = format!("{prefix}{RETAINED}{}", one.end_ms);
        if now_ms - one.end_ms > limits.age_ms {
            log::info!("Removing '{name}': it is older than aof-retention-seconds");
        } else if total > limits.bytes {
            log::warn!(
                "Removing '{name}' early: the retained AOF files exceed aof-retention-max-size ({total} > {} bytes)",
                limits.bytes
            );
        } else {
            continue;
        }
        let temporary = directory.join(format!("{TEMPORARY}{name}"));
        RealDisk.rename(&one.directory, &temporary)?;
        doomed.push(temporary);
    }
    doomed
        .iter()
        .try_for_each(|path| opened(|| fs::remove_dir_all(path)))
}
