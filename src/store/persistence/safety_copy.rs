//! The *safety copy*: a snapshot that a replica writes before a full sync from a primary that has lost data.
//!
//! It is one RDB file beside the server's own snapshot. The server never loads or deletes it. Everything here waits for the disk.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;
use std::sync::Arc;

use super::background::Consumer;
use super::file::{Disk, Output, RealDisk, directory_of, opened};
use super::parts::{self, Files, Origin};
use super::rdb::Outline;
use slotwise_foundation::base::data_file::{self, Access};
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;

/// Follows `dbfilename` in the name of the file.
const SUFFIX: &str = ".before-sync";
/// Bytes read at a time.
const CHUNK: usize = 256 * 1024;

/// An existing safety copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SafetyCopy {
    /// Its file.
    pub path: PathBuf,
    /// When it was written, in Unix seconds.
    pub written_s: i64,
}

/// What INFO and the dashboard report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SafetyCopyStatus {
    /// The copy, until the operator deletes it.
    pub copy: Option<SafetyCopy>,
    /// A replica with persistence needed a copy and wrote none.
    pub has_failed: bool,
}

impl SafetyCopy {
    /// Where a server with this configuration keeps its copy.
    pub fn path(config: &Config) -> PathBuf {
        let mut path = config.dir.join(&config.dbfilename).into_os_string();
        path.push(SUFFIX);
        path.into()
    }

    /// The copy at `path`, if there is one.
    pub fn find(path: PathBuf) -> Option<Self> {
        let written_s = Origin::of(&RealDisk, &path).second.unwrap_or(0);
        path.is_file().then_some(SafetyCopy { path, written_s })
    }

    /// Counts its keys, as far as the file is valid. `on_progress` is called between two reads.
    pub fn count_keys(&self, on_progress: &dyn Fn()) -> io::Result<u64> {
        let (mut file, _) = RealDisk.open(&self.path)?;
        let mut outline = Outline::new(false);
        let mut chunk = vec![0; CHUNK];
        loop {
            let count = file.read(&mut chunk)?;
            if count == 0 || outline.feed(&chunk[..count]).is_err() {
                return Ok(outline.keys());
            }
            on_progress();
        }
    }
}

/// Writes a safety copy, which replaces the previous one when it is complete.
pub struct SafetyCopyWriter {
    path: PathBuf,
    /// The server's own snapshot, whose permissions the copy gets.
    snapshot: PathBuf,
    /// The name of the file until it is complete.
    pub temporary: PathBuf,
}

impl SafetyCopyWriter {
    /// Chooses the names. No file is created yet.
    pub fn new(config: &Config) -> Self {
        let path = SafetyCopy::path(config);
        SafetyCopyWriter {
            temporary: Files::one(Arc::new(RealDisk), path.clone()).spill(),
            snapshot: config.dir.join(&config.dbfilename),
            path,
        }
    }
}

impl Consumer for SafetyCopyWriter {
    fn open(&mut self, _: usize) -> io::Result<Box<dyn Output>> {
        let model = parts::all(&self.snapshot).pop();
        let access = Access::like(model.as_deref());
        let file = opened(|| data_file::create_with(&self.temporary, access))?;
        Ok(Box::new(BoundedFile { file, size: 0 }))
    }

    fn commit(&mut self) -> io::Result<()> {
        RealDisk.rename(&self.temporary, &self.path)?;
        RealDisk.sync_directory(directory_of(&self.path))
    }

    fn abandon(&mut self) {
        let _ = RealDisk.remove(&self.temporary); // it may not have been created
    }
}

/// A file that leaves at least its own size free on the disk, so that the server can still save as much data as it has now.
struct BoundedFile {
    file: File,
    size: u64,
}

impl Output for BoundedFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let added = bytes.len() as u64;
        self.size += added;
        if sys::free_bytes(&self.file).is_some_and(|free| free < self.size + added) {
            return Err(io::Error::other(
                "it would take more than half of the free disk space",
            ));
        }
        self.file.append(bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        Output::sync(&mut self.file)
    }
}
