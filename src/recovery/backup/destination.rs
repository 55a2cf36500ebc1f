//! The data directory that a restore writes to.
//!
//! It is locked against servers for the whole restore. Data files that are already there stop the restore, or are moved aside on
//! request; they are never deleted. The server's AOF must go too, since it would be loaded instead of the restored snapshot. The
//! files of other servers stay. Without the server's configuration, an AOF that could be another's stops the restore.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::{Path, PathBuf};

use crate::export::{Names, lock, refuse_if_open};
use crate::inspect::snapshot_names;
use crate::source::has_extension;
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::sys::sync_directory;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::hold::Held;
use slotwise_store::persistence::aof::manifest::{self, Manifest};
use slotwise_store::persistence::file::{Disk, RealDisk, directory_of};
use slotwise_store::persistence::output_file::OutputFile;
use slotwise_store::persistence::parts;

/// Begins the name of the directory to which earlier data files are moved.
const ASIDE: &str = "before-restore-";

/// A locked directory.
pub(super) struct Destination {
    directory: PathBuf,
    /// The files and directories to move aside.
    existing: Vec<PathBuf>,
    /// Exists while the directory may have neither the old nor the new files.
    marker: PathBuf,
    was_created: bool,
    _locks: Vec<Option<Held>>,
}

impl Destination {
    /// Creates and locks `directory`, for the files `targets`, of which the snapshot is the first. The `source` may be in it.
    pub fn claim(
        directory: &Path,
        targets: &[&Path],
        config: Option<&Config>,
        source: &Path,
        force: bool,
    ) -> Result<Destination, String> {
        let failed = |error| format!("Can't write in '{}': {error}", directory.display());
        let was_created = !directory.exists();
        data_file::create_directories(directory).map_err(failed)?;
        let mut locks = vec![lock(directory)?];
        let mut existing = Vec::new();
        for target in targets {
            check_target(target)?;
            existing.extend(parts::all(target));
        }
        if config.is_none() {
            refuse_unattributed_aof(directory, targets[0], source)?;
        }
        let defaults = Config::default();
        let config = config.unwrap_or(&defaults);
        for path in [&config.appendfilename, &config.appenddirname].map(|name| directory.join(name))
        {
            if path.is_file() {
                existing.push(path);
            } else if path.is_dir() {
                let is_elsewhere = fs::canonicalize(&path).ok() != fs::canonicalize(directory).ok();
                locks.extend(is_elsewhere.then(|| lock(&path)).transpose()?);
                let entries = RealDisk.list(&path).map_err(failed)?;
                refuse_if_open(&entries)?;
                existing.extend(aof_to_move(
                    directory,
                    path,
                    entries,
                    &config.appendfilename,
                ));
            }
        }
        existing.cold_sort();
        existing.dedup();
        if let Some(path) = existing.first().filter(|_| !force) {
            return Err(format!(
                "'{}' already contains data ('{}'). Restore into a new directory, or use --force to move the data files aside.",
                directory.display(),
                path.strip_prefix(directory).unwrap_or(path).display()
            ));
        }
        Ok(Destination {
            directory: directory.to_owned(),
            existing,
            marker: marker_of(targets[0]),
            was_created,
            _locks: locks,
        })
    }

    /// Begins one of the targets, with the owner and permissions of the file that it supersedes, or else of another data file.
    pub fn create(&self, target: &Path) -> Result<OutputFile, String> {
        let others = self.existing.iter().flat_map(|path| match path.is_dir() {
            true => RealDisk.list(path).unwrap_or_default(),
            false => vec![path.clone()],
        });
        let others = others.filter(|path| path.is_file() && !has_extension(path, "lock"));
        let superseded = parts::all(target).pop();
        let model = superseded.iter().cloned().chain(others).next();
        let output = OutputFile::create(target, model.is_some())?;
        let has_owner = model
            .as_ref()
            .map_or(Ok(true), |it| output.copy_access(it))?;
        let metadata = |path| fs::metadata(path).map_err(|error| output.failed(&error));
        let (file, directory) = (metadata(output.path())?, metadata(&self.directory)?);
        // The server must be able to read the file, and it usually runs as the directory's owner.
        if file.uid() == 0 || (superseded.is_none() && directory.uid() != 0) {
            let group = model.is_none().then_some(directory.gid());
            // Only root may change owners. Another user may still give the file to the directory's group, which can read it.
            let _ = lchown(output.path(), Some(directory.uid()), group)
                .or_else(|_| lchown(output.path(), None, group));
        }
        let file = metadata(output.path())?;
        if !has_owner && file.uid() != directory.uid() && file.mode() & 0o044 == 0 {
            return Err(format!(
                "The server could not read '{}': its data files are private to another user. Run this as the server's user or as root.",
                target.display()
            ));
        }
        Ok(output)
    }

    /// Moves the earlier data files aside and publishes `files`. Returns the old and the new path of each.
    pub fn commit(&self, files: &[OutputFile]) -> Result<Vec<(PathBuf, PathBuf)>, String> {
        let name = format!("{ASIDE}{}", unix_ms());
        // Each file stays below its own directory, which may be on another file system.
        let parents: BTreeSet<&Path> = self.existing.iter().map(|it| directory_of(it)).collect();
        let asides: Vec<PathBuf> = parents.iter().map(|parent| parent.join(&name)).collect();
        let sync = |result: io::Result<()>| {
            result
                .and_then(|()| sync_directory(&self.directory))
                .map_err(|error| format!("Can't update '{}': {error}", self.marker.display()))
        };
        if !self.marker.exists() {
            sync(
                data_file::options()
                    .write(true)
                    .create_new(true)
                    .open(&self.marker)
                    .map(drop),
            )?;
        }
        for aside in &asides {
            self.move_aside(aside).map_err(|error| {
                format!(
                    "Can't move the data files to '{}': {error}. Move back any that are in a directory '{name}' before you start the server.",
                    aside.display()
                )
            })?;
        }
        files.iter().try_for_each(OutputFile::publish)?;
        sync(fs::remove_file(&self.marker))?;
        let new_path = |path: &Path| {
            directory_of(path)
                .join(&name)
                .join(path.file_name().unwrap_or_default())
        };
        Ok(self
            .existing
            .iter()
            .map(|path| (path.clone(), new_path(path)))
            .collect())
    }

    fn move_aside(&self, aside: &Path) -> io::Result<()> {
        let parent = directory_of(aside);
        data_file::create_directory(aside)?;
        for path in self.existing.iter().filter(|it| directory_of(it) == parent) {
            fs::rename(path, aside.join(path.file_name().unwrap_or_default()))?;
        }
        sync_directory(aside)?;
        sync_directory(parent)
    }
}

impl Drop for Destination {
    fn drop(&mut self) {
        if self.was_created {
            let _ = fs::remove_dir(&self.directory); // only succeeds after a failure has left it empty
        }
    }
}

fn marker_of(snapshot: &Path) -> PathBuf {
    let mut path = snapshot.as_os_str().to_owned();
    path.push(".restoring");
    path.into()
}

/// Fails if a restore has stopped while it replaced this server's files.
pub fn refuse_interrupted_restore(config: &Config) -> Result<(), String> {
    let marker = marker_of(&config.dir.join(&config.dbfilename));
    match marker.exists() {
        true => Err(format!(
            "A restore was interrupted, and data files may be missing. Repeat it, or move the files back from '{ASIDE}*' and delete '{}'.",
            marker.display()
        )),
        false => Ok(()),
    }
}

/// Fails if there is something at `target` that a restore must not move aside.
fn check_target(target: &Path) -> Result<(), String> {
    let shown = target.display();
    if fs::symlink_metadata(target).is_ok_and(|metadata| !metadata.is_file()) {
        return Err(format!(
            "'{shown}' is a symbolic link, a directory or a special file, which a restore does not replace. Move it away first."
        ));
    }
    // A cluster node locks its configuration file, which need not be in its directory.
    match File::open(target).map(|file| file.try_lock_shared()) {
        Ok(Err(TryLockError::WouldBlock)) => Err(format!(
            "Can't replace '{shown}': a running server is using it; stop the server first."
        )),
        _ => Ok(()),
    }
}

/// The AOF directory `logs` as a whole, or some of its `entries` if it has to stay: it is a symbolic link or a mount point, or
/// other servers share it.
fn aof_to_move(
    directory: &Path,
    logs: PathBuf,
    mut entries: Vec<PathBuf>,
    own: &String,
) -> Vec<PathBuf> {
    let device = |path: &Path| fs::metadata(path).ok().map(|metadata| metadata.dev());
    let prefixes: Vec<String> = entries.iter().filter_map(|it| prefix_of(it)).collect();
    let is_shared = prefixes.iter().any(|prefix| prefix != own);
    let is_subdirectory = logs.file_name().is_some() && logs != directory && !logs.is_symlink();
    if is_subdirectory && !is_shared && device(&logs) == device(directory) {
        return vec![logs];
    }
    entries.retain(|path| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_of = |prefix: &&String| name.starts_with(&format!("{prefix}."));
        // The longest prefix wins: `a.aof.b.1.incr.aof` belongs to `a.aof.b`, not to `a.aof`.
        let longest = prefixes
            .iter()
            .chain([own])
            .filter(is_of)
            .max_by_key(|it| it.len());
        prefix_of(path).as_ref().or(longest) == Some(own)
    });
    entries
}

/// The `appendfilename` of the AOF, if `path` is a manifest.
fn prefix_of(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    if name == manifest::NAME {
        // Earlier versions used this name with any prefix.
        let text = fs::read_to_string(path).unwrap_or_default();
        let prefix = Manifest::parse(&text)
            .ok()
            .and_then(|it| it.prefix().map(str::to_owned));
        return Some(prefix.unwrap_or(Names::default().log));
    }
    let own = name
        .strip_suffix(manifest::NAME)
        .and_then(|it| it.strip_suffix('.'));
    own.or(name.strip_suffix(".manifest")).map(str::to_owned)
}

/// Fails if `directory` has an AOF that may or may not belong to the server that loads `snapshot`.
fn refuse_unattributed_aof(directory: &Path, snapshot: &Path, source: &Path) -> Result<(), String> {
    let (defaults, source) = (Names::default(), fs::canonicalize(source).ok());
    let is_candidate = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_copy = fs::canonicalize(path).ok() == source && name != defaults.log_directory;
        !name.starts_with("temp-") && !name.starts_with(ASIDE) && !is_copy
    };
    let list = |directory: &Path| {
        RealDisk
            .list(directory)
            .into_iter()
            .flatten()
            .filter(is_candidate)
    };
    let mut snapshots = snapshot_names(directory);
    snapshots.retain(is_candidate);
    let owns_default = snapshot.ends_with(&defaults.snapshot) || snapshots == [snapshot];
    for path in list(directory) {
        let prefixes: Vec<String> = list(&path).filter_map(|file| prefix_of(&file)).collect();
        let is_default = match prefixes.is_empty() {
            false => {
                path.ends_with(&defaults.log_directory)
                    && prefixes.iter().all(|it| *it == defaults.log)
            }
            true if has_extension(&path, "aof") => path.ends_with(&defaults.log),
            true => continue,
        };
        if !(is_default && owns_default) {
            return Err(format!(
                "'{}' may hold the AOF of another server. Give this server's configuration with --config FILE, or its file \
                 names after '--': -- --dbfilename NAME --appenddirname NAME --appendfilename NAME. Nothing was changed.",
                path.display()
            ));
        }
    }
    Ok(())
}
