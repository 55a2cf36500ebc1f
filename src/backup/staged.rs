//! A file under a temporary name, and the verification of a snapshot while it is written, in constant memory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crate::base::sys::sync_directory;
use crate::persistence::file::directory_of;
use crate::persistence::rdb::{Outline, Problem};

/// A file that is removed unless it is published.
pub(super) struct Staged {
    /// Its temporary name.
    pub path: PathBuf,
    /// Its final name.
    pub target: PathBuf,
}

impl Staged {
    /// Chooses the temporary name; creates nothing.
    pub fn new(target: &Path) -> Staged {
        let name = target.file_name().unwrap_or_default().display();
        Staged {
            path: target.with_file_name(format!("temp-{}-{name}", std::process::id())),
            target: target.to_owned(),
        }
    }

    /// Creates the file with these contents, on disk.
    pub fn write(&self, bytes: &[u8]) -> Result<(), String> {
        let write = |mut file: File| file.write_all(bytes).and_then(|()| file.sync_all());
        let written = File::create(&self.path).and_then(write);
        written.map_err(|error| self.failed(&error))
    }

    /// Gives the file its final name, durably.
    pub fn publish(&self) -> Result<(), String> {
        fs::rename(&self.path, &self.target)
            .and_then(|()| sync_directory(directory_of(&self.target)))
            .map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("Can't write '{}': {error}", self.target.display())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path); // it was published, or never created
    }
}

/// What a verified snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Number of keys.
    pub keys: u64,
    /// Size of the file.
    pub bytes: u64,
    /// The highest database number, plus one.
    pub databases: u64,
    /// Its CRC-64.
    pub checksum: u64,
    /// The source had no checksum (`rdbchecksum no`), so only its structure was verified.
    pub was_unchecked: bool,
}

/// Writes a snapshot, and verifies its structure and checksum.
pub(super) struct Verifier<'a> {
    staged: &'a Staged,
    /// Where the bytes come from, for errors.
    source: String,
    file: File,
    outline: Outline,
    bytes: u64,
}

impl<'a> Verifier<'a> {
    pub fn new(staged: &'a Staged, source: String) -> Result<Self, String> {
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(true);
        let file = options.open(&staged.path);
        Ok(Verifier {
            file: file.map_err(|error| staged.failed(&error))?,
            staged,
            source,
            outline: Outline::new(true),
            bytes: 0,
        })
    }

    pub fn keys(&self) -> u64 {
        self.outline.keys()
    }

    pub fn append(&mut self, bytes: &[u8]) -> Result<(), String> {
        let fed = self.outline.feed(bytes);
        fed.map_err(|problem| self.corrupt(&problem))?;
        self.bytes += bytes.len() as u64;
        let written = self.file.write_all(bytes);
        written.map_err(|error| self.staged.failed(&error))
    }

    /// Fails if the snapshot is incomplete. Adds a checksum if it has none, and syncs the file.
    pub fn finish(self) -> Result<Summary, String> {
        let ended = self.outline.end();
        ended.map_err(|problem| self.corrupt(&problem))?;
        let complete = || {
            let mut stored = [0; 8];
            if let Some(checksum) = self.outline.checksum() {
                self.file.read_exact_at(&mut stored, self.bytes - 8)?;
                self.file
                    .write_all_at(&checksum.to_le_bytes(), self.bytes - 8)?;
            }
            self.file.sync_all().map(|()| stored == [0; 8])
        };
        Ok(Summary {
            was_unchecked: complete().map_err(|error| self.staged.failed(&error))?,
            keys: self.outline.keys(),
            bytes: self.bytes,
            databases: self.outline.databases(),
            checksum: self.outline.checksum().unwrap_or(0),
        })
    }

    fn corrupt(&self, problem: &Problem) -> String {
        format!("{} is not a valid snapshot: {problem}", self.source)
    }
}
