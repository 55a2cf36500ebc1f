//! A disk in memory for the unit tests of this crate and of higher ones.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::aof::log::Growing;
use super::file::{Disk, Output, RandomAccess};
use slotwise_foundation::base::data_file::Access;

/// A disk in memory, on which the operation number `fails_at` fails.
#[derive(Clone, Default)]
pub struct FaultyDisk {
    /// The content of each file.
    pub files: Arc<Mutex<BTreeMap<PathBuf, Vec<u8>>>>,
    /// The number of operations so far.
    pub operations: Arc<Mutex<usize>>,
    /// The number of the operation that fails, counted from zero.
    pub fails_at: Option<usize>,
}

impl FaultyDisk {
    fn operation(&self) -> io::Result<()> {
        let mut operations = self.operations.lock().expect("no test has panicked");
        *operations += 1;
        if Some(*operations - 1) == self.fails_at {
            return Err(io::Error::from_raw_os_error(28));
        }
        Ok(())
    }
}

struct FaultyFile(FaultyDisk, PathBuf);

impl Output for FaultyFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.operation()?;
        let mut files = self.0.files.lock().expect("no test has panicked");
        files
            .get_mut(&self.1)
            .expect("the file exists")
            .extend_from_slice(bytes);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.0.operation()
    }
}

impl Growing for FaultyFile {
    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        self.0.operation()?;
        let mut files = self.0.files.lock().expect("no test has panicked");
        files
            .get_mut(&self.1)
            .expect("the file exists")
            .extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn sync(&self) -> io::Result<()> {
        self.0.operation()
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.operation()?;
        let mut files = self.0.files.lock().expect("no test has panicked");
        files
            .get_mut(&self.1)
            .expect("the file exists")
            .truncate(length as usize);
        Ok(())
    }

    fn fd(&self) -> Option<std::os::fd::RawFd> {
        None
    }
}

impl Disk for FaultyDisk {
    fn create(&self, path: &Path) -> io::Result<Box<dyn Output>> {
        self.operation()?;
        self.files
            .lock()
            .expect("no test has panicked")
            .insert(path.into(), Vec::new());
        Ok(Box::new(FaultyFile(self.clone(), path.into())))
    }

    fn grow(&self, path: &Path, _: Access<'_>) -> io::Result<Box<dyn Growing>> {
        self.operation()?;
        self.files
            .lock()
            .expect("no test has panicked")
            .insert(path.into(), Vec::new());
        Ok(Box::new(FaultyFile(self.clone(), path.into())))
    }

    fn overwrite(&self, _: &Path) -> io::Result<Box<dyn RandomAccess>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn make_directory(&self, _: &Path) -> io::Result<()> {
        self.operation()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.operation()?;
        let mut files = self.files.lock().expect("no test has panicked");
        let content = files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        files.insert(to.into(), content);
        Ok(())
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.files
            .lock()
            .expect("no test has panicked")
            .remove(path);
        Ok(())
    }

    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        self.operation()
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let files = self.files.lock().expect("no test has panicked");
        let here = files.keys().filter(|path| path.parent() == Some(directory));
        Ok(here.cloned().collect())
    }

    fn open(&self, path: &Path) -> io::Result<(Box<dyn Read + Send>, u64)> {
        self.operation()?;
        let content = self.files.lock().expect("no test has panicked")[path].clone();
        let size = content.len() as u64;
        Ok((Box::new(io::Cursor::new(content)), size))
    }
}
