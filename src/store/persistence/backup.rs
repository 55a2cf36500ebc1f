//! The state and the files of the BACKUP command, which `control/backup` runs.

use std::io;
use std::path::PathBuf;

use super::aof::redis_set::{SEALED_SIZE, manifest_text};
use slotwise_foundation::config::Config;

/// How far a backup is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BackupState {
    /// There is none.
    #[default]
    Idle,
    /// Its snapshot has not begun.
    Pending,
    /// Its base file is being written.
    Snapshotting,
    /// Writes are appended to its incremental file.
    Incrementing,
    /// It is complete and on disk.
    Sealed,
    /// It has failed or was aborted, and has no files.
    Failed,
}

impl BackupState {
    /// Whether it has started and not ended.
    pub fn is_running(self) -> bool {
        matches!(
            self,
            Self::Pending | Self::Snapshotting | Self::Incrementing
        )
    }

    /// Its name in BACKUP STATUS.
    pub fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Pending => "pending",
            Self::Snapshotting => "snapshotting",
            Self::Incrementing => "incrementing",
            Self::Sealed => "sealed",
            Self::Failed => "failed",
        }
    }
}

/// The current or last backup.
#[derive(Clone, Debug, Default)]
pub struct BackupStatus {
    /// How far it is.
    pub state: BackupState,
    /// Why it has failed.
    pub error: String,
    /// The Unix time of its start, or 0.
    pub start_ms: i64,
    /// The Unix time of its end, or 0.
    pub end_ms: i64,
    /// Where it is written.
    pub files: Option<BackupFiles>,
}

impl BackupStatus {
    /// The files that no longer change.
    pub fn complete_files(&self) -> Vec<PathBuf> {
        let count = match self.state {
            BackupState::Incrementing => 1,
            BackupState::Sealed => 3,
            _ => 0,
        };
        self.files
            .iter()
            .flat_map(BackupFiles::paths)
            .take(count)
            .collect()
    }
}

/// The names of a backup's files.
#[derive(Clone, Debug)]
pub struct BackupFiles {
    /// Their directory.
    pub directory: PathBuf,
    prefix: String,
}

impl BackupFiles {
    /// The configured names.
    pub fn of(config: &Config) -> BackupFiles {
        BackupFiles {
            directory: config.dir.join(&config.backupdirname),
            prefix: config.appendfilename.clone(),
        }
    }

    fn names(&self) -> [String; 3] {
        ["1.base.rdb", "1.incr.aof", "manifest"].map(|suffix| format!("{}.{suffix}", self.prefix))
    }

    /// The base file, the incremental file and the manifest.
    pub fn paths(&self) -> [PathBuf; 3] {
        self.names().map(|name| self.directory.join(name))
    }

    /// The content of the manifest. Fails if one of the other files is missing.
    pub fn manifest(&self) -> io::Result<Vec<u8>> {
        let [base, incremental, _] = self.paths().map(std::fs::metadata);
        let comment = format!("{SEALED_SIZE}{}\n", base.and(incremental)?.len());
        let [base, incremental, _] = self.names();
        Ok([comment.into_bytes(), manifest_text(&base, &incremental, 1)].concat())
    }

    /// Deletes those that exist, beginning with the manifest.
    pub fn remove(&self) -> io::Result<()> {
        self.paths()
            .iter()
            .rev()
            .try_for_each(|path| match std::fs::remove_file(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                result => result,
            })
    }
}
