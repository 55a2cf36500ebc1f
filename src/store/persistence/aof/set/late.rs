//! Files for a start on a full disk: they are created as soon as there is room.
//!
//! Until then each append fails as on any full disk, so writes are refused, and changes that shards make themselves (expired
//! keys) wait to be written. No acknowledged write is lost, and reads need no file.

use std::io::{self, IoSlice};
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use super::Set;
use crate::persistence::aof::log::Growing;
use crate::persistence::aof::manifest::Durability;

/// A file that is created later.
#[derive(Clone, Default)]
pub(super) struct Late(Arc<OnceLock<Box<dyn Growing>>>);

impl Growing for Late {
    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.get() {
            Some(file) => file.append(bytes),
            None => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
        }
    }

    fn append_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.0.get() {
            Some(file) => file.append_pieces(pieces),
            None => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.0.get().map_or(Ok(()), |file| file.sync())
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.get().map_or(Ok(()), |file| file.truncate(length))
    }

    fn fd(&self) -> Option<RawFd> {
        self.0.get()?.fd()
    }

    fn path(&self) -> Option<&Path> {
        self.0.get()?.path()
    }

    fn is_there(&self) -> bool {
        self.0.get().is_some()
    }
}

impl Set {
    /// For a start on a full disk: returns files that are created as soon as there is room ([`Set::catch_up`]).
    pub fn begin_late(&mut self, shards: usize) -> Vec<Box<dyn Growing>> {
        self.manifest.durability = Durability::Relaxed; // until a journal is opened for the files
        self.late = (0..shards).map(|_| Late::default()).collect();
        let files = self.late.iter().cloned();
        files
            .map(|file| Box::new(file) as Box<dyn Growing>)
            .collect()
    }

    /// Whether some files still have to be created.
    pub fn is_late(&self) -> bool {
        !self.late.is_empty()
    }

    /// Creates the files that the start could not create.
    pub fn catch_up(&mut self) -> io::Result<()> {
        if self.is_late() {
            let files = self.begin(self.late.len())?;
            for (late, file) in self.late.drain(..).zip(files) {
                assert!(late.0.set(file).is_ok(), "a file is made once");
            }
        }
        Ok(())
    }
}
