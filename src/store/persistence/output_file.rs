//! A file that `slotwise-dump` writes.
//!
//! A regular file is written under a temporary name and renamed when it is complete. It has the owner and permissions of the file
//! that it replaces before it holds any data. Symbolic links are followed and streams are written in place: neither is replaced.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::background::Consumer;
use super::compression::{Compression, Encoder};
use super::file::{Output, RealDisk, directory_of};
use super::parts;
use super::streams::{self, follow_links, is_stream};
use slotwise_foundation::base::data_file::{self, Access, copy_access};
use slotwise_foundation::base::sys;

/// The temporary names that this process has used.
static TEMPORARIES: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Removes the unpublished files, for an exit that runs no destructors.
pub fn remove_unpublished() {
    if let Ok(paths) = TEMPORARIES.try_lock() {
        for path in paths.iter() {
            let _ = fs::remove_file(path); // fails if it was published
        }
    }
}

/// An open output. A regular file is removed unless it is published.
pub struct OutputFile {
    file: File,
    encoder: Encoder,
    /// Its final name.
    target: PathBuf,
    /// `None` for a stream.
    temporary: Option<PathBuf>,
}

impl OutputFile {
    /// Opens a stream, or begins the replacement of a regular file.
    pub fn open(path: &Path) -> Result<OutputFile, String> {
        if !is_stream(path) {
            return Self::replacing(path, None);
        }
        Ok(OutputFile {
            file: streams::open_output(path).map_err(|error| cannot_write(path, &error))?,
            target: path.to_owned(),
            temporary: None,
            encoder: Encoder::None,
        })
    }

    /// Begins a regular file with the owner and permissions of the one at `path`, or of `model` if there is none.
    pub fn replacing(path: &Path, model: Option<&Path>) -> Result<OutputFile, String> {
        if is_stream(path) || path.is_dir() {
            return Err(format!(
                "Can't replace '{}': it is not a regular file",
                path.display()
            ));
        }
        let target = follow_links(path).map_err(|error| cannot_write(path, &error))?;
        let model = Some(&*target).filter(|it| it.exists()).or(model);
        let output = Self::create(&target, model.is_some())?;
        if let Some(model) = model
            && !output.copy_access(model)?
        {
            return Err(format!(
                "Can't keep the owner and group of '{}'. Run this as its owner or as root, or remove the file first.",
                model.display()
            ));
        }
        Ok(output)
    }

    /// Begins a regular file, whatever is at `target` now. A private one waits for [`OutputFile::copy_access`].
    pub fn create(target: &Path, is_private: bool) -> Result<OutputFile, String> {
        let name = target.file_name().unwrap_or_default().display();
        let temporary = target.with_file_name(format!("temp-{}-{name}", std::process::id()));
        let _ = fs::remove_file(&temporary); // a killed process with the same ID may have left one
        if let Ok(mut paths) = TEMPORARIES.lock() {
            paths.push(temporary.clone());
        }
        let access = if is_private {
            Access::Private
        } else {
            Access::Default
        };
        let file = data_file::open(
            File::options().write(true).create_new(true),
            &temporary,
            access,
        );
        Ok(OutputFile {
            file: file.map_err(|error| cannot_write(target, &error))?,
            target: target.to_owned(),
            temporary: Some(temporary),
            encoder: Encoder::None,
        })
    }

    /// Compresses everything that is written.
    pub fn compressed(mut self, format: Compression) -> OutputFile {
        self.encoder = Encoder::new(format);
        self
    }

    /// See [`copy_access`].
    pub fn copy_access(&self, model: &Path) -> Result<bool, String> {
        copy_access(model, &self.file).map_err(|error| self.failed(&error))
    }

    /// Where the bytes are until the file is published.
    pub fn path(&self) -> &Path {
        self.temporary.as_ref().unwrap_or(&self.target)
    }

    /// Appends bytes.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        self.append(bytes).map_err(|error| self.failed(&error))
    }

    /// Ends the contents, and waits until they are on disk.
    pub fn finish(&mut self) -> Result<(), String> {
        let ended = std::mem::replace(&mut self.encoder, Encoder::None).finish(&mut self.file);
        ended
            .and_then(|()| self.sync())
            .map_err(|error| self.failed(&error))
    }

    /// Gives a finished file its final name, durably.
    pub fn publish(&self) -> Result<(), String> {
        let Some(temporary) = &self.temporary else {
            return Ok(());
        };
        fs::rename(temporary, &self.target)
            .and_then(|()| sys::sync_directory(directory_of(&self.target)))
            .map_err(|error| self.failed(&error))
    }

    /// The same for a snapshot that also supersedes the per-shard snapshots of its name.
    pub fn publish_snapshot(&self) -> Result<(), String> {
        let Some(temporary) = self.temporary.clone() else {
            return Ok(());
        };
        let mut files = parts::Files::by_way_of(Arc::new(RealDisk), self.target.clone(), temporary);
        files.commit().map_err(|error| self.failed(&error))
    }

    /// The message for an error in writing this file.
    pub fn failed(&self, error: &io::Error) -> String {
        cannot_write(&self.target, error)
    }
}

impl Output for OutputFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.encoder.write(bytes, &mut self.file)
    }

    fn sync(&mut self) -> io::Result<()> {
        match self.file.metadata()?.is_file() {
            true => self.file.sync_all(),
            false => Ok(()),
        }
    }
}

impl Drop for OutputFile {
    fn drop(&mut self) {
        if let Some(temporary) = &self.temporary {
            let _ = fs::remove_file(temporary); // fails if it was published
        }
    }
}

/// The message for an error in writing a file.
pub fn cannot_write(path: &Path, error: &io::Error) -> String {
    format!("Can't write '{}': {error}", path.display())
}
