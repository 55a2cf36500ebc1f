//! A state file such as nodes.conf: locked while the server runs, and replaced atomically.
//!
//! A new version is written beside the file and renamed, so that a crash leaves the old one or the new one. The lock is
//! on the file itself: the new one is locked before it replaces the old one, so there is no moment without a lock.
//!
//! A node must be able to vote and to record a failover on a full disk. So a spare file reserves the space for one version. When
//! no new file can be written, the spare is overwritten in place, and the two files swap their names.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;

use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::data_file::{self, Access};
use slotwise_foundation::base::sys::{is_disk_full, sync_directory};

/// The spare has room for twice the content, in multiples of this.
const SPARE_UNIT: usize = 16 * 1024;

/// A file that only this process may write. Its methods block.
#[derive(Debug)]
pub struct LockedFile {
    path: PathBuf,
    /// The locked file, once it exists.
    held: Option<File>,
    /// Takes the file that was replaced, and a thread closes it. Closing the last handle deletes the file, which waits for
    /// the disk: measured, as long as the rest of a save when saves follow each other, as they do while slots are moved.
    replaced: Option<mpsc::Sender<File>>,
}

impl LockedFile {
    /// A file that the first save creates. Until then the lock of nodes.conf protects it. This call does not block.
    pub fn new(path: &Path) -> Self {
        LockedFile {
            path: path.to_owned(),
            held: None,
            replaced: closer().ok(),
        }
    }

    /// Opens the file, creating it if necessary, and locks it. Returns its text as well.
    pub fn open(path: &Path) -> Result<(LockedFile, Vec<u8>), String> {
        let shown = path.display();
        let file = data_file::options()
            .read(true)
            .append(true)
            .create(true)
            .open(path)
            .map_err(|error| format!("Can't open {shown} in order to acquire a lock: {error}"))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!(
                    "Sorry, the cluster configuration file {shown} is already used by a different Redis Cluster node. \
                     Please make sure that different nodes use different cluster configuration files."
                ));
            }
            Err(TryLockError::Error(error)) => {
                return Err(format!("Impossible to lock {shown}: {error}"));
            }
        }
        // Read by its path: the process that held the lock before may have replaced the file.
        let text = std::fs::read(path).map_err(|error| format!("Can't read {shown}: {error}"))?;
        let file = LockedFile {
            held: Some(file),
            ..LockedFile::new(path)
        };
        Ok((file, text))
    }

    /// Replaces the content. A power loss may bring back the previous content unless `is_durable`.
    pub fn save(&mut self, bytes: &[u8], is_durable: bool) -> io::Result<()> {
        // CONFIG SET dir may change the working directory during the save.
        let path = std::path::absolute(&self.path)?;
        match self.save_to_new_file(&path, bytes, is_durable) {
            Err(error) if is_disk_full(&error) => {
                self.save_to_spare(&path, bytes).or(Err(error))?
            }
            saved => saved?,
        }
        let _ = reserve_spare(&path, bytes.len()); // the next save tries again
        Ok(())
    }

    fn save_to_spare(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let (spare, old) = (sibling(path, "spare"), sibling(path, "spare-next"));
        let mut file = OpenOptions::new().write(true).open(&spare)?;
        file.try_lock().map_err(io::Error::from)?;
        let _ = data_file::copy_access(path, &file); // saving matters more, and the spare is not public
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.sync_all()?;
        let _ = std::fs::remove_file(&old); // left by a crash
        let is_kept = std::fs::hard_link(path, &old).is_ok();
        std::fs::rename(&spare, path)?;
        self.held = Some(file);
        // The previous version must not be overwritten while a power loss could bring it back.
        sync_directory(path.parent().unwrap_or(path))?;
        if is_kept {
            std::fs::rename(&old, &spare)?;
        }
        Ok(())
    }

    fn save_to_new_file(&mut self, path: &Path, bytes: &[u8], is_durable: bool) -> io::Result<()> {
        let directory = path.parent().unwrap_or(path);
        let temporary = sibling(path, &format!("tmp-{}", std::process::id()));
        let written = (|| {
            let mut file = data_file::create_with(&temporary, Access::Like(path))?;
            file.try_lock().map_err(io::Error::from)?;
            file.write_all(bytes)?;
            file.sync_all()?; // otherwise a power loss could leave an empty file
            std::fs::rename(&temporary, path)?;
            if is_durable {
                sync_directory(directory)?;
            }
            Ok(file)
        })();
        match written {
            Ok(file) => {
                // Without the thread, the file is closed here.
                if let (Some(old), Some(closer)) = (self.held.replace(file), &self.replaced) {
                    let _ = closer.send(old);
                }
                Ok(())
            }
            Err(error) => {
                let _ = std::fs::remove_file(&temporary);
                Err(error)
            }
        }
    }
}

fn sibling(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{suffix}"));
    name.into()
}

/// Creates or extends the spare of a file with `length` bytes.
fn reserve_spare(path: &Path, length: usize) -> io::Result<()> {
    let mut spare = data_file::options()
        .append(true)
        .create(true)
        .open(sibling(path, "spare"))?;
    let wanted = (2 * length).next_multiple_of(SPARE_UNIT);
    let missing = wanted.saturating_sub(spare.metadata()?.len() as usize);
    spare.write_all(&vec![b'\n'; missing])
}

/// Starts a thread that closes the files sent to it, and ends when the sender is dropped.
fn closer() -> io::Result<mpsc::Sender<File>> {
    let (sender, receiver) = mpsc::channel::<File>();
    Helper::named("file-close").spawn(move || receiver.into_iter().for_each(drop))?;
    Ok(sender)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_one_nodes_and_holds_what_was_saved() {
        let directory = std::env::temp_dir().join(format!("slotwise-nodes-{}", std::process::id()));
        std::fs::create_dir_all(&directory).unwrap();
        let path = directory.join("nodes.conf");
        let (mut file, text) = LockedFile::open(&path).unwrap();
        assert!(text.is_empty());
        for is_durable in [false, true] {
            let text = format!("durable {is_durable}\n");
            file.save(text.as_bytes(), is_durable).unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
            let second = LockedFile::open(&path).unwrap_err();
            assert!(second.contains("already used by a different"), "{second}");
        }
        drop(file);
        let (_, text) = LockedFile::open(&path).unwrap();
        assert_eq!(text, b"durable true\n");
        std::fs::remove_dir_all(directory).unwrap();
    }
}
