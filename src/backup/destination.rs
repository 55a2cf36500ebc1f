//! The data directory that a restore writes to.
//!
//! It is locked against servers for the whole restore. Data files that are already there stop the restore, or are moved aside on
//! request; they are never deleted. They must all go, since a server would load an old AOF instead of the restored snapshot.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::{Path, PathBuf};

use crate::base::clock::unix_ms;
use crate::base::sys::sync_directory;
use crate::persistence::aof::hold::Held;
use crate::persistence::file::{Disk, RealDisk};
use crate::persistence::parts;
use crate::recovery::export::{Names, lock, refuse_if_open};

use super::staged::Staged;

/// Begins the name of the directory to which earlier data files are moved.
const ASIDE: &str = "before-restore-";

/// A locked directory.
pub(super) struct Destination {
    pub directory: PathBuf,
    /// The data files and AOF directories in it.
    existing: Vec<PathBuf>,
    was_created: bool,
    _locks: Vec<Option<Held>>,
}

impl Destination {
    /// Creates and locks `directory`, for files with these `names`. The backup file `source` may be in it, and stays there.
    pub fn claim(
        directory: &Path,
        names: &[&str],
        source: &Path,
        force: bool,
    ) -> Result<Destination, String> {
        let failed = |error| format!("Can't write in '{}': {error}", directory.display());
        let was_created = !directory.exists();
        fs::create_dir_all(directory).map_err(failed)?;
        let mut locks = vec![lock(directory)?];
        let source = fs::canonicalize(source)
            .ok()
            .filter(|it| has_extension(it, "rdb"));
        let mut existing = RealDisk.list(directory).map_err(failed)?;
        existing.retain(|path| {
            let is_source = source.is_some() && fs::canonicalize(path).ok() == source;
            let configured = parts::configured_name(path);
            names.iter().any(|name| configured.ends_with(name)) || (is_data(path) && !is_source)
        });
        existing.sort();
        for path in existing.iter().filter(|path| path.is_dir()) {
            locks.push(lock(path)?);
            refuse_if_open(&RealDisk.list(path).map_err(failed)?)?;
        }
        if let Some(path) = existing.first().filter(|_| !force) {
            return Err(format!(
                "'{}' already contains data ('{}'). Restore into a new directory, or use --force to move the data files aside.",
                directory.display(),
                path.file_name().unwrap_or_default().display()
            ));
        }
        Ok(Destination {
            directory: directory.to_owned(),
            existing,
            was_created,
            _locks: locks,
        })
    }

    /// Moves the earlier data files aside and publishes `files`. Returns where the earlier files are, if there were any.
    pub fn commit(&self, files: &[Staged]) -> Result<Option<PathBuf>, String> {
        let aside = self.directory.join(format!("{ASIDE}{}", unix_ms()));
        if !self.existing.is_empty() {
            self.move_aside(&aside).map_err(|error| {
                format!(
                    "Can't move the data files to '{}': {error}. Move back any that are there before you start the server.",
                    aside.display()
                )
            })?;
        }
        for file in files {
            // After a restore as root, the server's user must be able to read the file. Other users may not change owners.
            if let Ok(owner) = fs::metadata(&self.directory) {
                let _ = chown(&file.path, Some(owner.uid()), Some(owner.gid()));
            }
            file.publish()?;
        }
        Ok((!self.existing.is_empty()).then_some(aside))
    }

    fn move_aside(&self, aside: &Path) -> io::Result<()> {
        fs::create_dir(aside)?;
        for path in &self.existing {
            fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
        }
        sync_directory(aside)?;
        sync_directory(&self.directory)
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if self.was_created {
            let _ = fs::remove_dir(&self.directory); // only succeeds after a failure has left it empty
        }
    }
}

/// Whether a server with some configuration could load this file or directory.
fn is_data(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    if name.starts_with("temp-") || name.starts_with(ASIDE) {
        return false;
    }
    if !path.is_dir() {
        return ["rdb", "aof", "manifest"]
            .iter()
            .any(|it| has_extension(path, it));
    }
    let files = RealDisk.list(path).unwrap_or_default();
    name == Names::default().log_directory || files.iter().any(|it| has_extension(it, "manifest"))
}

pub(super) fn has_extension(path: &Path, extension: &str) -> bool {
    path.extension().is_some_and(|found| found == extension)
}
