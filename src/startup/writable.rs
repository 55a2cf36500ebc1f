//! Checks that the server may write its files, before it accepts writes that it could never persist.
//!
//! Only permissions and read-only mounts count. A server on a full disk still starts, serves reads and recovers by itself.

use std::fs::OpenOptions;
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use slotwise_foundation::base::sys::write_access_advice;
use slotwise_foundation::config::Config;

/// Checks the directories that persistence and the bus write to.
///
/// Returns a warning instead of an error for snapshots with `stop-writes-on-bgsave-error no`, which accepts failing saves.
pub(super) fn check_data_directory(config: &Config) -> Result<Option<String>, String> {
    let problem = |directory: &Path, off: &str| {
        let error = may_create_files(directory).err()?;
        Some(format!(
            "The data directory '{}' is not writable: {error}. {}, set 'dir' to another directory, or turn persistence off \
             with {off}.",
            directory.display(),
            write_access_advice(&error)
        ))
    };
    if config.appendonly {
        let existing = Some(config.dir.join(&config.appenddirname)).filter(|path| path.is_dir());
        let directory = existing.as_ref().unwrap_or(&config.dir);
        if let Some(text) = problem(directory, "--appendonly no --save ''") {
            return Err(text);
        }
    }
    if config.has_bus() {
        let file = config.dir.join(&config.cluster_config_file);
        let directory = file.parent().unwrap_or(&config.dir);
        may_create_files(directory).map_err(|error| {
            format!(
                "The directory '{}' is not writable: {error}. A cluster node or a member of a group keeps its identity there. {}, or \
                 set 'dir' to another directory.",
                directory.display(),
                write_access_advice(&error)
            )
        })?;
    }
    if config.save.is_empty() {
        return Ok(None);
    }
    match problem(&config.dir, "--save ''") {
        Some(text) if config.stop_writes_on_bgsave_error => Err(text),
        warning => Ok(warning),
    }
}

/// Checks that the log file can be opened, without creating it.
pub(super) fn check_log_file(path: &Path) -> Result<(), String> {
    let checked = match OpenOptions::new().append(true).open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            let directory = Path::new(".").join(path.parent().unwrap_or(path));
            std::fs::metadata(&directory).and_then(|_| may_create_files(&directory))
        }
        opened => opened.map(drop),
    };
    checked.map_err(|error| log_file_problem(path, &error))
}

/// Why the log file cannot be opened, and what to do about it.
pub(super) fn log_file_problem(path: &Path, error: &io::Error) -> String {
    let problem = format!("Can't open the log file '{}': {error}", path.display());
    match error.kind() {
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
            let advice = write_access_advice(error);
            format!("{problem}. {advice}, or change 'logfile'.")
        }
        _ => problem,
    }
}

/// An unnamed file leaves nothing behind. The kernel checks permissions before it asks whether the file system has such files.
fn may_create_files(directory: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    let opened = options
        .write(true)
        .custom_flags(libc::O_TMPFILE)
        .open(directory);
    match opened {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EACCES | libc::EROFS)) => {
            Err(error)
        }
        _ => Ok(()),
    }
}
