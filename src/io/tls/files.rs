//! The files that certificates and keys come from, and whether they have changed since.

use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::sys;

/// A longer file is rejected. A bundle of all public CAs has about 250 KB.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// A file's inode, size and ctime. Unlike mtime, ctime also changes with its mode or owner, which can make it readable.
type Stamp = (u64, u64, i64, i64);

/// Files that have been read, and how they were.
#[derive(Debug, Default)]
pub(super) struct Files(Vec<(PathBuf, Option<Stamp>)>);

fn stamp(path: &Path) -> Option<Stamp> {
    let facts = std::fs::metadata(path).ok()?;
    Some((facts.ino(), facts.size(), facts.ctime(), facts.ctime_nsec()))
}

impl Files {
    /// Reads a file and remembers it.
    ///
    /// # Errors
    /// In the system's words.
    pub fn read(&mut self, path: &Path) -> Result<Vec<u8>, String> {
        self.0.push((path.to_owned(), stamp(path))); // before it is read: a change meanwhile is seen the next time
        let mut text = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text))
            .map_err(|error| words(&error))?;
        match text.len() as u64 > FILE_BYTES_MAX {
            true => Err(format!("larger than {} MB", FILE_BYTES_MAX >> 20)),
            false => Ok(text),
        }
    }

    /// The files of a directory that OpenSSL would find there: `openssl rehash` names them by a hash of what they hold.
    ///
    /// # Errors
    /// In the system's words.
    pub fn hashed(&mut self, directory: &Path) -> Result<Vec<PathBuf>, String> {
        self.0.push((directory.to_owned(), stamp(directory)));
        let entries = std::fs::read_dir(directory).map_err(|error| words(&error))?;
        let is_hashed = |path: &PathBuf| {
            let name = path.file_name().and_then(|name| name.to_str());
            name.and_then(|name| name.split_once('.'))
                .is_some_and(|(hash, number)| {
                    hash.len() == 8
                        && hash.bytes().all(|digit| digit.is_ascii_hexdigit())
                        && !number.is_empty()
                        && number.bytes().all(|digit| digit.is_ascii_digit())
                })
        };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.retain(is_hashed);
        paths.cold_sort();
        Ok(paths)
    }

    /// Whether one of them is not as it was.
    pub fn have_changed(&self) -> bool {
        self.0.iter().any(|(path, before)| stamp(path) != *before)
    }

    /// As they are now.
    pub fn look_again(&self) -> Files {
        let again = |(path, _): &(PathBuf, _)| (path.clone(), stamp(path));
        Files(self.0.iter().map(again).collect())
    }
}

fn words(error: &io::Error) -> String {
    match error.raw_os_error() {
        Some(errno) => sys::error_text(errno),
        None => error.to_string(),
    }
}
