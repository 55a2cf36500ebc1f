//! The changes to the files that recovery could not make on a full disk. The server makes them before it writes its first manifest.
//!
//! Their order matters. Logs that are truncated while the manifest still says that they are in use would look to the next start as if
//! the disk had lost appends, and it would drop later, acknowledged ones.

use std::io;
use std::path::PathBuf;

use super::dropped;
use super::journal::Replay;
use crate::persistence::file::{self, RealDisk};

/// See the module documentation. The fields are in the order in which they are applied.
#[derive(Debug, Default)]
pub struct PendingChanges {
    /// Completes the logs from their journal.
    pub journal: Option<Replay>,
    /// The path and text of the manifest which records that the logs are complete.
    pub manifest: Option<(PathBuf, String)>,
    /// The logs to truncate, each with its new length.
    pub cuts: Vec<(PathBuf, u64)>,
}

impl PendingChanges {
    /// Whether nothing is left to do.
    pub fn is_empty(&self) -> bool {
        self.journal.is_none() && self.manifest.is_none() && self.cuts.is_empty()
    }

    /// Makes the changes. After an error, the next call continues with the one that has failed.
    pub fn apply(&mut self) -> io::Result<()> {
        if let Some(journal) = &self.journal {
            journal.apply()?;
            self.journal = None;
        }
        if let Some((path, text)) = &self.manifest {
            file::replace(&RealDisk, path, false, |output| {
                output.append(text.as_bytes())
            })?;
            self.manifest = None;
        }
        while let Some((path, length)) = self.cuts.first() {
            dropped::truncate(path, *length)?;
            self.cuts.remove(0);
        }
        Ok(())
    }
}
