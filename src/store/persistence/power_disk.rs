//! A disk in memory that knows what a power loss would leave: a file's content as of its last sync, and names as of the last
//! sync of their directory.
//!
//! Unsynced changes may be there or not, in any order: sectors of content, creations, renames (each completely or not at all)
//! and removals. At an operation that is chosen in advance the power goes, or the process is killed; nothing works from then
//! on.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use crate::persistence::aof::log::Growing;
use crate::persistence::file::{Disk, Output, RandomAccess};
use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::base::data_file::Access;
use slotwise_foundation::base::random::Random;

const SECTOR: usize = 512;

/// The files on a disk.
pub type Files = BTreeMap<PathBuf, Vec<u8>>;

/// What the disk contains of a file after a power loss, if its first `synced` bytes were synced.
pub fn torn(content: &[u8], synced: usize, random: &mut Random) -> Vec<u8> {
    let length = synced + random.below((content.len() - synced) as u64 + 1) as usize;
    let mut left = content[..length].to_vec();
    for start in (0..length).step_by(SECTOR) {
        let end = (start + SECTOR).min(length);
        if end > synced && random.below(3) == 0 {
            left[start.max(synced)..end].fill(0);
        }
    }
    left
}

#[derive(Default)]
struct Inode {
    content: Vec<u8>,
    /// Its content at the last sync.
    synced: Vec<u8>,
    /// It is overwritten in place.
    is_overwritten: bool,
}

impl Inode {
    fn left(&self, random: &mut Random) -> Vec<u8> {
        if self.is_overwritten {
            let mut left = self.synced.clone();
            left.resize(
                left.len()
                    .max(random.below(2) as usize * self.content.len()),
                0,
            );
            if self.content.len() < left.len() && random.below(2) == 0 {
                left.truncate(self.content.len());
            }
            let odds = 1 + random.below(6);
            for (old, new) in left.chunks_mut(SECTOR).zip(self.content.chunks(SECTOR)) {
                // A sector is old, new, or torn in its middle.
                let length = if random.below(odds) > 0 {
                    SECTOR as u64
                } else {
                    random.below(2) * random.below(SECTOR as u64)
                };
                let length = old.len().min(new.len()).min(length as usize);
                old[..length].copy_from_slice(&new[..length]);
            }
            left
        } else if self.content.starts_with(&self.synced) {
            torn(&self.content, self.synced.len(), random)
        } else if random.below(2) == 0 {
            self.synced.clone()
        } else {
            torn(&self.content, 0, random)
        }
    }
}

/// A change of names.
#[derive(Clone)]
enum Change {
    Link(PathBuf, usize),
    Unlink(PathBuf),
    Move(PathBuf, PathBuf, usize),
    Directory(PathBuf),
}

type Names = BTreeMap<PathBuf, usize>;

impl Change {
    /// The directory that it changes.
    fn directory(&self) -> Option<&Path> {
        match self {
            Change::Link(path, _) | Change::Unlink(path) | Change::Directory(path) => path.parent(),
            Change::Move(_, to, _) => to.parent(),
        }
    }

    fn make(self, names: &mut Names, directories: &mut Vec<PathBuf>) {
        match self {
            Change::Link(path, inode) => {
                names.insert(path, inode);
            }
            Change::Unlink(path) => {
                names.remove(&path);
            }
            Change::Move(from, to, inode) => {
                if names.get(&from) == Some(&inode) {
                    names.remove(&from);
                }
                names.insert(to, inode);
            }
            Change::Directory(path) => directories.push(path),
        }
    }
}

#[derive(Default)]
struct State {
    inodes: Vec<Inode>,
    /// What processes see.
    names: Names,
    directories: Vec<PathBuf>,
    /// What is on the disk.
    durable: Names,
    durable_directories: Vec<PathBuf>,
    /// The changes between the two, oldest first.
    pending: Vec<Change>,
    operations: usize,
    ends_at: usize,
    /// It reports directories as synced without syncing them.
    lies: bool,
    /// Decides which writes and syncs find the disk full.
    full: Option<Random>,
    /// Every write finds the disk full, but what was written can be synced.
    has_no_room: bool,
    /// What its operations have allocated, modulo 2^64.
    memory: u64,
}

impl State {
    fn change(&mut self, change: Change) {
        self.pending.push(change.clone());
        change.make(&mut self.names, &mut self.directories);
    }

    fn check_space(&mut self) -> io::Result<()> {
        match self.full.as_mut().is_some_and(|it| it.below(4) == 0) {
            true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => Ok(()),
        }
    }

    /// The same for a write that needs new blocks.
    fn check_room(&mut self) -> io::Result<()> {
        match self.has_no_room {
            true => Err(io::Error::from_raw_os_error(libc::ENOSPC)),
            false => self.check_space(),
        }
    }

    fn new_inode(&mut self) -> usize {
        self.inodes.push(Inode::default());
        self.inodes.len() - 1
    }

    fn inode(&self, path: &Path) -> io::Result<usize> {
        Ok(*self.names.get(path).ok_or(io::ErrorKind::NotFound)?)
    }
}

/// The disk; see the head of the file.
#[derive(Clone, Default)]
pub struct PowerDisk(Arc<Mutex<State>>);

fn gone() -> io::Error {
    io::Error::other("the power has gone")
}

impl PowerDisk {
    /// A disk with these files, all synced.
    pub fn holding(files: &Files, directories: &[PathBuf]) -> Self {
        let disk = PowerDisk::default();
        let mut state = disk.0.lock().unwrap();
        for (path, content) in files {
            let inode = state.new_inode();
            state.inodes[inode] = Inode {
                content: content.clone(),
                synced: content.clone(),
                is_overwritten: false,
            };
            state.names.insert(path.clone(), inode);
        }
        state.durable = state.names.clone();
        state.directories = directories.to_vec();
        state.durable_directories = directories.to_vec();
        drop(state);
        disk
    }

    /// From now on it reports directories as synced without syncing them.
    pub fn lies(&self) {
        self.0.lock().unwrap().lies = true;
    }

    /// With a seed, some writes and syncs find the disk full.
    pub fn set_full(&self, seed: Option<u64>) {
        self.0.lock().unwrap().full = seed.map(Random::new);
    }

    /// While this is set, no file can grow.
    pub fn set_no_room(&self, has_no_room: bool) {
        self.0.lock().unwrap().has_no_room = has_no_room;
    }

    /// Makes it fail after this many operations.
    pub fn ends_at(&self, operations: usize) {
        let mut state = self.0.lock().unwrap();
        state.ends_at = state.operations.saturating_add(operations);
    }

    /// The memory of its files, modulo 2^64.
    pub fn memory(&self) -> u64 {
        self.0.lock().unwrap().memory
    }

    /// Whether it has failed.
    pub fn has_ended(&self) -> bool {
        let state = self.0.lock().unwrap();
        state.operations >= state.ends_at
    }

    /// Runs an operation. Of the last one the caller does not learn the result, and an operation that waits for the disk has
    /// not waited long enough.
    fn operation<T>(
        &self,
        waits: bool,
        work: impl FnOnce(&mut State) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.0.lock().unwrap();
        if state.operations >= state.ends_at {
            return Err(gone());
        }
        state.operations += 1;
        let is_last = state.operations >= state.ends_at;
        if is_last && waits {
            return Err(gone());
        }
        let (before, done) = (Allocation::of_this_thread().balance(), work(&mut state));
        state.memory = state
            .memory
            .wrapping_add(Allocation::of_this_thread().balance().wrapping_sub(before));
        if is_last { Err(gone()) } else { done }
    }

    /// What processes see.
    pub fn seen(&self) -> (Files, Vec<PathBuf>) {
        let state = self.0.lock().unwrap();
        let content = |(path, inode): (&PathBuf, &usize)| {
            (path.clone(), state.inodes[*inode].content.clone())
        };
        let files = state.names.iter().map(content).collect();
        (files, state.directories.clone())
    }

    /// What is left after a power loss.
    pub fn left(&self, random: &mut Random) -> (Files, Vec<PathBuf>) {
        let state = self.0.lock().unwrap();
        let (mut names, mut directories) =
            (state.durable.clone(), state.durable_directories.clone());
        let mut pending = state.pending.clone();
        // Most of the time all changes, or none, or a random selection in any order.
        let share = [0, 1, 1, 2][random.below(4) as usize];
        pending.retain(|_| random.below(2) < share);
        if random.below(2) == 0 {
            for at in (1..pending.len()).rev() {
                pending.swap(at, random.below(at as u64 + 1) as usize);
            }
        }
        for change in pending {
            change.make(&mut names, &mut directories);
        }
        let is_there = |path: &PathBuf| {
            let directory = path.parent().expect("files lie in directories");
            directories.iter().any(|one| one == directory)
        };
        names.retain(|path, _| is_there(path));
        let files = names
            .into_iter()
            .map(|(path, inode)| (path, state.inodes[inode].left(random)))
            .collect();
        (files, directories)
    }

    /// A file was changed and synced without this disk.
    pub fn was_changed(&self, path: &Path, content: &[u8]) {
        let mut state = self.0.lock().unwrap();
        let inode = state.names[path];
        state.inodes[inode].content = content.to_vec();
        state.inodes[inode].synced = state.inodes[inode].content.clone();
    }
}

struct PowerFile(PowerDisk, usize, PathBuf);

impl PowerFile {
    fn append(&self, bytes: &[u8]) -> io::Result<()> {
        self.0.operation(false, |state| {
            let space = state.check_room();
            let length = if space.is_ok() {
                bytes.len()
            } else {
                bytes.len() / 2
            };
            state.inodes[self.1]
                .content
                .extend_from_slice(&bytes[..length]);
            space
        })
    }

    fn sync(&self) -> io::Result<()> {
        self.0.operation(true, |state| {
            let space = state.check_space();
            let inode = &mut state.inodes[self.1];
            if space.is_ok() {
                inode.synced.clone_from(&inode.content);
            } else {
                // The kernel drops the pages that it could not write.
                inode
                    .content
                    .iter_mut()
                    .skip(inode.synced.len())
                    .for_each(|it| *it = 0);
            }
            space
        })
    }
}

impl Output for PowerFile {
    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        PowerFile::append(self, bytes)
    }

    fn sync(&mut self) -> io::Result<()> {
        PowerFile::sync(self)
    }
}

impl Growing for PowerFile {
    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        PowerFile::append(self, bytes)?;
        Ok(bytes.len())
    }

    fn sync(&self) -> io::Result<()> {
        PowerFile::sync(self)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.operation(false, |state| {
            state.inodes[self.1].content.truncate(length as usize);
            Ok(())
        })
    }

    fn fd(&self) -> Option<RawFd> {
        None
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.2)
    }
}

impl RandomAccess for PowerFile {
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.operation(false, |state| {
            match offset as usize + bytes.len() > state.inodes[self.1].content.len() {
                true => state.check_room()?,
                false => state.check_space()?,
            }
            let (inode, end) = (&mut state.inodes[self.1], offset as usize + bytes.len());
            inode.is_overwritten |= self.2.extension().is_some_and(|it| it == "journal");
            inode.content.resize(inode.content.len().max(end), 0);
            inode.content[offset as usize..end].copy_from_slice(bytes);
            Ok(())
        })
    }

    fn sync(&self) -> io::Result<()> {
        PowerFile::sync(self)
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        Growing::truncate(self, length)
    }

    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

impl Disk for PowerDisk {
    fn overwrite(&self, path: &Path) -> io::Result<Box<dyn RandomAccess>> {
        let inode = self.operation(false, |state| state.inode(path))?;
        Ok(Box::new(PowerFile(self.clone(), inode, path.into())))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn Output>> {
        let inode = self.operation(false, |state| match state.inode(path) {
            Ok(inode) => {
                state.inodes[inode].content.clear();
                Ok(inode)
            }
            Err(_) => {
                let inode = state.new_inode();
                state.change(Change::Link(path.into(), inode));
                Ok(inode)
            }
        })?;
        Ok(Box::new(PowerFile(self.clone(), inode, path.into())))
    }

    fn grow(&self, path: &Path, _: Access<'_>) -> io::Result<Box<dyn Growing>> {
        let inode = self.operation(false, |state| {
            if state.inode(path).is_ok() {
                state.change(Change::Unlink(path.into()));
            }
            let inode = state.new_inode();
            state.change(Change::Link(path.into(), inode));
            Ok(inode)
        })?;
        Ok(Box::new(PowerFile(self.clone(), inode, path.into())))
    }

    fn make_directory(&self, path: &Path) -> io::Result<()> {
        self.operation(false, |state| {
            if !state.directories.iter().any(|one| one == path) {
                state.change(Change::Directory(path.into()));
            }
            Ok(())
        })?;
        self.sync_directory(path.parent().expect("it lies in one"))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.operation(false, |state| {
            let inode = state.inode(from)?;
            state.change(Change::Move(from.into(), to.into(), inode));
            Ok(())
        })
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.operation(false, |state| {
            state.inode(path)?;
            state.change(Change::Unlink(path.into()));
            Ok(())
        })
    }

    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        self.operation(true, |state| {
            if state.lies {
                return Ok(());
            }
            let pending = std::mem::take(&mut state.pending);
            for change in pending {
                if change.directory() == Some(directory) {
                    change.make(&mut state.durable, &mut state.durable_directories);
                } else {
                    state.pending.push(change);
                }
            }
            Ok(())
        })
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        let state = self.0.lock().unwrap();
        let here = |path: &&PathBuf| path.parent() == Some(directory);
        Ok(state.names.keys().filter(here).cloned().collect())
    }

    fn open(&self, path: &Path) -> io::Result<(Box<dyn Read + Send>, u64)> {
        let state = self.0.lock().unwrap();
        let content = state.inodes[state.inode(path)?].content.clone();
        let size = content.len() as u64;
        Ok((Box::new(io::Cursor::new(content)), size))
    }
}
