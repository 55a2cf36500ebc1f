//! One server at a time writes a set of append-only files.
//!
//! The lock is on the set, not on the directory: servers whose files have different names share a directory. Each server locks
//! a file `<appendfilename>.lock` beside its files. Earlier versions locked the directory and had one manifest for all names,
//! so this version also takes a shared lock on the directory: it and an earlier version keep each other out, whichever starts
//! first.

use std::fs::{File, TryLockError};
use std::io::{self, Read, Write};
use std::path::Path;

use crate::persistence::file::opened;
use slotwise_foundation::base::data_file;

/// Bytes read of a lock file: the number of a process.
const NUMBER_MAX: u64 = 20;

/// The lock on a set, held as long as this value exists.
#[derive(Debug)]
pub struct Held {
    _directory: File,
    /// `None` if the file system has no locks.
    _set: Option<File>,
}

fn busy(text: String) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, text)
}

/// Locks the set whose files begin with `prefix`. The error is `ResourceBusy` if another server holds it, and names that
/// server.
pub fn hold(directory: &Path, prefix: &str) -> io::Result<Held> {
    Ok(Held {
        _directory: share_directory(directory)?,
        _set: hold_set(directory, prefix)?,
    })
}

fn share_directory(directory: &Path) -> io::Result<File> {
    let shared = opened(|| File::open(directory))?;
    if let Err(TryLockError::WouldBlock) = shared.try_lock_shared() {
        return Err(busy(
            "the directory is locked exclusively by slotwise-dump or by a server of an earlier version"
                .to_owned(),
        ));
    }
    Ok(shared)
}

fn hold_set(directory: &Path, prefix: &str) -> io::Result<Option<File>> {
    let path = directory.join(format!("{prefix}.lock"));
    let mut options = data_file::options();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = match opened(|| options.open(&path)) {
        Ok(file) => file,
        Err(error) => {
            // The disk is full or read-only. The next write fails with a better message.
            log::debug!("Can't open '{}': {error}", path.display());
            return Ok(None);
        }
    };
    match file.try_lock() {
        Ok(()) => {
            // The process number is information only; the lock works without it.
            let _ = file
                .set_len(0)
                .and_then(|()| write!(file, "{}", std::process::id()));
            Ok(Some(file))
        }
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = file.take(NUMBER_MAX).read_to_string(&mut holder);
            let holder = match holder.is_empty() {
                true => String::new(),
                false => format!(" (process {holder})"),
            };
            Err(busy(format!(
                "another server{holder} is writing the files '{prefix}.*' there"
            )))
        }
        Err(TryLockError::Error(_)) => Ok(None), // a file system without locks
    }
}

/// Locks a set for `slotwise-dump`. Creates no lock file, since the server's user might be unable to open it.
pub fn hold_for_repair(directory: &Path, prefix: &str) -> io::Result<Held> {
    // Earlier versions have no lock file, and it may have been deleted. Every server locks the directory.
    let whole = hold_directory(directory);
    let Ok(file) = File::open(directory.join(format!("{prefix}.lock"))) else {
        return whole;
    };
    let is_locked = matches!(file.try_lock(), Err(TryLockError::WouldBlock));
    let held = match whole {
        Ok(held) => held,
        Err(_) => Held {
            _directory: share_directory(directory)?,
            _set: None,
        }, // with the servers of other sets
    };
    match is_locked {
        true => Err(in_use()),
        false => Ok(Held {
            _set: Some(file),
            ..held
        }),
    }
}

/// Locks a whole directory. The error is `ResourceBusy` if a server keeps its snapshot or its AOF there.
pub fn hold_directory(directory: &Path) -> io::Result<Held> {
    let file = File::open(directory)?;
    match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(in_use()),
        _ => Ok(Held {
            _directory: file,
            _set: None,
        }),
    }
}

fn in_use() -> io::Error {
    busy("a running server is using it; stop the server first".to_owned())
}

/// Whether a server holds the set whose files begin with `prefix`.
pub fn is_held(directory: &Path, prefix: &str) -> bool {
    let file = File::open(directory.join(format!("{prefix}.lock")));
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_set_has_one_writer_a_directory_several_and_an_earlier_version_shares_with_nobody() {
        let directory = std::env::temp_dir().join(format!("slotwise-hold-{}", std::process::id()));
        fs::create_dir_all(&directory).unwrap();
        let first = hold(&directory, "a").unwrap();
        let other = hold(&directory, "b").unwrap();
        let refused = hold(&directory, "a").unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ResourceBusy);
        assert!(
            refused
                .to_string()
                .contains(&format!("(process {})", std::process::id()))
        );
        assert!(is_held(&directory, "a") && !is_held(&directory, "c"));
        let earlier = File::open(&directory).unwrap();
        assert!(matches!(earlier.try_lock(), Err(TryLockError::WouldBlock)));
        drop((first, other));
        assert!(!is_held(&directory, "a"));
        earlier.try_lock().unwrap();
        assert!(
            hold(&directory, "a")
                .unwrap_err()
                .to_string()
                .contains("earlier version")
        );
        drop(earlier);
        hold(&directory, "a").unwrap();
        fs::remove_dir_all(&directory).unwrap();
    }
}
