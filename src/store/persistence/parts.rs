//! The files of a snapshot: one for all shards, or one for each.
//!
//! ```text
//!   dump.rdb                                                            snapshot-files one
//!   dump.1700000000000.0-of-2.rdb  dump.1700000000000.1-of-2.rdb        snapshot-files per-shard
//! ```
//!
//! The number of a set is the time of its cut in Unix milliseconds. The files of a set get their names when all of them are on
//! disk, the first one last. Of the complete sets the newest is valid. A set whose first file still has a temporary name never
//! was. Once a set is valid, the files of earlier saves in either form are removed.
//!
//! When the form changes, files of both kinds exist for a moment, so during that time the single file is named as a set of one
//! file. Whenever the machine stops, there is one complete snapshot, and it is clear which one.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::background::Consumer;
use super::file::{
    Disk, Output, RealDisk, directory_of, has_unfinished, temporary_in, temporary_part,
};
use super::guard;
use super::rdb::{Event, Limits, Reader};
use super::snapshot_input::SnapshotInput;
use slotwise_foundation::base::data_file::Access;
use slotwise_foundation::base::number::{parse_i64, parse_u64};
use slotwise_foundation::base::slot::SLOTS;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::config::Config;

/// The beginning of a snapshot of this many bytes contains the facts about it.
const HEAD_BYTES: u64 = 512;

/// Numbers for temporary names: an aborted save may still be removing its files when the next one begins.
static NEXT: AtomicU64 = AtomicU64::new(0);

/// The files that a background save writes.
pub struct Files {
    disk: Arc<dyn Disk>,
    /// The configured name.
    path: PathBuf,
    temporary: Vec<PathBuf>,
    named: Vec<PathBuf>,
    opened: usize,
    /// A file of the previous snapshot, if there is one, whose permissions the new files get. It is looked up when the first is opened.
    superseded: Option<Option<PathBuf>>,
}

impl Files {
    /// One file at `path`, written while no other save is running.
    pub fn alone(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let temporary = temporary_in(directory_of(&path));
        Self::by_way_of(disk, path, temporary)
    }

    /// One file at `path`, which is named `temporary` until it is complete.
    pub fn by_way_of(disk: Arc<dyn Disk>, path: PathBuf, temporary: PathBuf) -> Self {
        Files {
            temporary: vec![temporary],
            ..Self::one(disk, path)
        }
    }

    /// One file at `path`.
    pub fn one(disk: Arc<dyn Disk>, path: PathBuf) -> Self {
        let named = vec![path.clone()];
        Self::new(disk, path, named)
    }

    /// A set of `shards` files beside `path`, cut at `now`.
    pub fn set(disk: Arc<dyn Disk>, path: PathBuf, now: i64, shards: usize) -> Self {
        let named = (0..shards)
            .map(|shard| path.with_file_name(name_of(&path, now, shard, shards)))
            .collect();
        Self::new(disk, path, named)
    }

    fn new(disk: Arc<dyn Disk>, path: PathBuf, named: Vec<PathBuf>) -> Self {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let directory = directory_of(&path).to_owned();
        let temporary = (0..named.len())
            .map(|part| directory.join(temporary_part(number, part)))
            .collect();
        Files {
            disk,
            path,
            temporary,
            named,
            opened: 0,
            superseded: None,
        }
    }

    /// The path from which names for temporary data are made.
    pub fn spill(&self) -> PathBuf {
        self.temporary[0].clone()
    }

    fn directory(&self) -> &Path {
        directory_of(&self.path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.disk.rename(from, to).map_err(|error| {
            log::warn!(
                "Error moving temp DB file {} on the final destination {}: {error}",
                from.display(),
                to.display()
            );
            error
        })
    }

    /// Waits until the names are on disk.
    pub fn sync(&self) -> io::Result<()> {
        self.disk.sync_directory(self.directory())
    }

    /// Renames the single file. [`Files::sync`] makes that durable: if the machine stops in between, either the old snapshot or
    /// the new one is there. Returns false, and does nothing, if there are sets too: replacing them takes a commit.
    pub fn replace(&self) -> io::Result<bool> {
        let listed = self.disk.list(self.directory())?;
        if listed
            .iter()
            .any(|file| part_of(&self.path, file).is_some())
        {
            return Ok(false);
        }
        guard::before_replacing(&self.path, &self.temporary);
        self.rename(&self.temporary[0], &self.named[0])?;
        Ok(true)
    }

    /// Removes what earlier saves have left in the directory.
    fn remove_older(&self, earlier: &[PathBuf]) -> io::Result<()> {
        let older = earlier.iter().filter(|path| !self.named.contains(path));
        for path in older {
            self.disk.remove(path)?;
        }
        Ok(())
    }

    /// The single file replaces an earlier one, or sets.
    fn commit_one(&self, earlier: &[PathBuf]) -> io::Result<()> {
        let (temporary, named) = (&self.temporary[0], &self.named[0]);
        let numbers = earlier.iter().filter_map(|file| part_of(&self.path, file));
        let last = match numbers.max() {
            Some((last, ..)) if !earlier.contains(named) => last,
            _ => {
                self.rename(temporary, named)?;
                self.sync()?;
                // Parts of a set that was never valid.
                if let Err(error) = self.remove_older(earlier) {
                    log::warn!("Can't remove an older snapshot: {error}");
                }
                return Ok(());
            }
        };
        let passing = self
            .path
            .with_file_name(name_of(&self.path, last + 1, 0, 1));
        self.rename(temporary, &passing)?;
        self.sync()?;
        self.remove_older(earlier)?;
        self.sync()?;
        self.rename(&passing, named)?;
        self.sync()
    }

    /// The set replaces a single file, or earlier sets.
    fn commit_set(&self, number: i64, earlier: &[PathBuf]) -> io::Result<()> {
        for (temporary, named) in self.temporary.iter().zip(&self.named).skip(1) {
            self.rename(temporary, named)?;
        }
        let mut earlier = earlier.to_vec();
        if let Some(one) = earlier.iter_mut().find(|file| **file == self.path) {
            let sets = self
                .path
                .with_file_name(name_of(&self.path, number - 1, 0, 1));
            self.rename(one, &sets)?;
            *one = sets;
        }
        self.sync()?;
        self.rename(&self.temporary[0], &self.named[0])?;
        self.sync()?;
        if let Err(error) = self.remove_older(&earlier) {
            log::warn!("Can't remove an older snapshot: {error}");
        }
        Ok(())
    }
}

impl Consumer for Files {
    fn open(&mut self, number: usize) -> io::Result<Box<dyn Output>> {
        let superseded = self.superseded.get_or_insert_with(|| all(&self.path).pop());
        let access = Access::like(superseded.as_deref());
        let output = self.disk.create_with(&self.temporary[number], access)?;
        self.opened = self.opened.max(number + 1);
        Ok(output)
    }

    fn commit(&mut self) -> io::Result<()> {
        // First sync what a killed process may have renamed. The temporary name of a set's first file shows that the set is not
        // valid yet.
        self.sync()?;
        guard::before_replacing(&self.path, &self.temporary);
        let mut earlier = self.disk.list(self.directory())?;
        earlier.retain(|file| {
            file.file_name() == self.path.file_name() || part_of(&self.path, file).is_some()
        });
        match part_of(&self.path, &self.named[0]) {
            Some((number, ..)) => self.commit_set(number, &earlier),
            None => self.commit_one(&earlier),
        }
    }

    fn abandon(&mut self) {
        // Files that cannot be removed stay, and are not valid.
        if part_of(&self.path, &self.named[0]).is_some() {
            let _ = self.disk.rename(&self.named[0], &self.temporary[0]);
            for named in &self.named[1..] {
                let _ = self.disk.remove(named);
            }
            let _ = self.sync(); // the first file's temporary name shows that the others are not valid
        }
        for path in &self.temporary[..self.opened] {
            let _ = self.disk.remove(path);
        }
    }
}

/// The parts of a file name before and after its dot.
fn halves(path: &Path) -> (String, String) {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    match name.rsplit_once('.') {
        Some((stem, extension)) => (stem.to_owned(), format!(".{extension}")),
        None => (name.into_owned(), String::new()),
    }
}

fn name_of(path: &Path, number: i64, part: usize, parts: usize) -> String {
    let (stem, extension) = halves(path);
    format!("{stem}.{number}.{part}-of-{parts}{extension}")
}

/// The set's number, the part and the number of parts, if `file` belongs to a set beside `path`.
fn part_of(path: &Path, file: &Path) -> Option<(i64, usize, usize)> {
    let (stem, extension) = halves(path);
    let name = file.file_name()?.to_str()?;
    let middle = name
        .strip_prefix(&stem)?
        .strip_prefix('.')?
        .strip_suffix(&extension)?;
    let (number, part) = middle.split_once('.')?;
    let (part, parts) = part.split_once("-of-")?;
    let found = (
        number.parse().ok()?,
        part.parse().ok()?,
        parts.parse().ok()?,
    );
    (found.1 < found.2).then_some(found)
}

/// The configured name under which a server looks for `file`: its own, or that of its set.
pub fn configured_name(file: &Path) -> PathBuf {
    let (stem, extension) = halves(file);
    let mut words = stem.rsplitn(3, '.'); // part and number of parts, the set's number, the name
    let (part, number, name) = (words.next(), words.next(), words.next());
    let whole = name.map(|name| file.with_file_name(format!("{name}{extension}")));
    match (part, number, whole) {
        (Some(_), Some(_), Some(whole)) if part_of(&whole, file).is_some() => whole,
        _ => file.to_owned(),
    }
}

/// The names of all parts of the snapshot that `file` belongs to.
pub fn set_of(file: &Path) -> Vec<PathBuf> {
    let path = configured_name(file);
    match part_of(&path, file) {
        Some((number, _, parts)) if parts <= SLOTS => (0..parts)
            .map(|part| path.with_file_name(name_of(&path, number, part, parts)))
            .collect(),
        _ => vec![file.to_owned()],
    }
}

/// The snapshot files that a save under the configured name `path` replaces, except the leftovers of an interrupted save.
pub fn all(path: &Path) -> Vec<PathBuf> {
    let listed = RealDisk.list(directory_of(path)).unwrap_or_default();
    let is_unfinished = has_unfinished(&listed);
    let counts = |file: &&PathBuf| match part_of(path, file) {
        Some((number, _, parts)) => {
            !is_unfinished || listed.contains(&file.with_file_name(name_of(path, number, 0, parts)))
        }
        None => file.file_name() == path.file_name(),
    };
    let names = listed
        .iter()
        .filter(counts)
        .filter_map(|file| file.file_name());
    let mut files: Vec<PathBuf> = names.map(|name| path.with_file_name(name)).collect();
    files.retain(|file| file.is_file());
    files.cold_sort();
    files
}

/// Why it is unclear which snapshot to load.
#[derive(Debug)]
pub enum Unclear {
    /// There are both a single file and a set.
    Both(PathBuf, PathBuf),
    /// No set is complete; names a missing file.
    Incomplete(PathBuf),
    /// The directory cannot be read.
    Io(PathBuf, io::Error),
}

impl fmt::Display for Unclear {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Unclear::Both(one, other) => write!(
                f,
                "Found both a single-file snapshot '{}' and a multi-file snapshot including '{}': move away the one \
                 that should not be loaded",
                one.display(),
                other.display()
            ),
            Unclear::Incomplete(missing) => write!(
                f,
                "The snapshot is incomplete: '{}' is missing. Restore it, or move the snapshot's other files away",
                missing.display()
            ),
            Unclear::Io(directory, error) => {
                write!(
                    f,
                    "Can't read the directory '{}': {error}",
                    directory.display()
                )
            }
        }
    }
}

/// What a snapshot says about its origin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Origin {
    /// Slotwise wrote it, and not Redis.
    pub is_ours: bool,
    /// The RDB version.
    pub version: u16,
    /// The Unix second in which its writing began.
    pub second: Option<i64>,
    /// Whether `appendonly` was on. Only servers that record their snapshots in the AOF manifest write this.
    pub aof_enabled: Option<bool>,
    /// Its offset in the replication stream.
    pub stream_offset: Option<u64>,
    /// The database that is selected there.
    pub stream_db: Option<u64>,
}

impl Origin {
    /// The origin of a file; empty if the file is no snapshot.
    pub fn of(disk: &dyn Disk, path: &Path) -> Origin {
        let mut head = Vec::new();
        let mut origin = Origin::default();
        let read = disk
            .open(path)
            .and_then(|(file, _)| SnapshotInput::open(file))
            .and_then(|snapshot| snapshot.take(HEAD_BYTES).read_to_end(&mut head));
        if read.is_err() {
            return origin;
        }
        let mut reader = Reader::new(Limits::of(&Config::default()), false);
        reader.feed(&head);
        while let Ok(Event::Aux(name, value)) = reader.next_event() {
            origin.is_ours |= name == b"slotwise-ver";
            if name == b"ctime" {
                origin.second = parse_i64(&value);
            } else if name == b"slotwise-aof" {
                origin.aof_enabled = Some(value == b"1");
            } else if name == b"repl-offset" {
                origin.stream_offset = parse_u64(&value);
            } else if name == b"repl-stream-db" {
                origin.stream_db = parse_u64(&value);
            }
        }
        origin.version = reader.version();
        origin
    }
}

/// The snapshot to load for a configured name: a single file, the files of a set, or none. There may be both if an earlier
/// version received a copy from its primary after it had saved by itself: then the newer one is loaded.
pub fn find(disk: &dyn Disk, path: &Path) -> Result<Vec<PathBuf>, Unclear> {
    let directory = directory_of(path);
    let listed = disk
        .list(directory)
        .map_err(|error| Unclear::Io(directory.to_owned(), error))?;
    let mut sets: BTreeMap<(i64, usize), Vec<usize>> = BTreeMap::new();
    let mut one = None;
    for file in &listed {
        if file.file_name() == path.file_name() {
            one = Some(path.to_owned());
        } else if let Some((number, part, parts)) = part_of(path, file) {
            sets.entry((number, parts)).or_default().push(part);
        }
    }
    let is_unfinished = has_unfinished(&listed);
    sets.retain(|_, found| found.contains(&0) || !is_unfinished);
    let files_of = |(number, parts): (i64, usize)| -> Vec<PathBuf> {
        (0..parts)
            .map(|part| path.with_file_name(name_of(path, number, part, parts)))
            .collect()
    };
    let complete = sets
        .iter()
        .rev()
        .find(|((_, parts), found)| found.len() == *parts);
    match (one, complete) {
        (None, Some((set, _))) => Ok(files_of(*set)),
        (Some(one), None) => Ok(vec![one]),
        (Some(one), Some((set, _))) => match Origin::of(disk, &one) {
            Origin {
                is_ours: true,
                second: Some(second),
                ..
            } => match second >= set.0 / 1000 {
                true => Ok(vec![one]),
                false => Ok(files_of(*set)),
            },
            _ => Err(Unclear::Both(one, files_of(*set).remove(0))),
        },
        (None, None) => match sets.iter().next_back() {
            None => Ok(Vec::new()),
            Some((set, found)) => {
                let missing = (0..set.1).find(|part| !found.contains(part)).unwrap_or(0);
                Err(Unclear::Incomplete(files_of(*set).remove(missing)))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::faulty_disk::FaultyDisk;

    fn disk_with(names: &[&str]) -> FaultyDisk {
        let disk = FaultyDisk::default();
        for name in names {
            let path = Path::new("/data").join(name);
            disk.files.lock().unwrap().insert(path, Vec::new());
        }
        disk
    }

    fn found(names: &[&str]) -> Result<Vec<String>, String> {
        let found = find(&disk_with(names), Path::new("/data/dump.rdb"));
        let name = |path: &PathBuf| path.file_name().unwrap().to_str().unwrap().to_owned();
        found
            .map(|files| files.iter().map(name).collect())
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_newest_complete_set_is_loaded() {
        assert_eq!(found(&[]), Ok(vec![]));
        assert_eq!(
            found(&["dump.rdb", "other.rdb"]),
            Ok(vec!["dump.rdb".into()])
        );
        let files = [
            "dump.10.0-of-1.rdb",
            "dump.20.0-of-2.rdb",
            "dump.20.1-of-2.rdb",
            "dump.30.1-of-2.rdb",
        ];
        assert_eq!(found(&files), Ok(vec![files[1].into(), files[2].into()]));
        assert_eq!(found(&files[..1]), Ok(vec![files[0].into()]));
    }

    #[test]
    fn of_two_snapshots_that_we_wrote_the_newer_one_is_loaded() {
        for (second, loaded) in [(29, "dump.30000.0-of-1.rdb"), (31, "dump.rdb")] {
            let disk = disk_with(&["dump.rdb", "dump.30000.0-of-1.rdb"]);
            let mut content = b"REDIS0010".to_vec();
            for (name, value) in [("slotwise-ver", "0.1.0"), ("ctime", &second.to_string())] {
                content.push(0xfa);
                for word in [name, value] {
                    content.push(word.len() as u8);
                    content.extend_from_slice(word.as_bytes());
                }
            }
            let path = PathBuf::from("/data/dump.rdb");
            disk.files.lock().unwrap().insert(path.clone(), content);
            let found = find(&disk, &path).unwrap();
            assert_eq!(found, [Path::new("/data").join(loaded)]);
        }
    }

    #[test]
    fn a_part_tells_the_name_of_the_whole() {
        for (file, name) in [
            ("/d/dump.rdb", "/d/dump.rdb"),
            ("/d/dump.20.1-of-2.rdb", "/d/dump.rdb"),
            ("/d/a.b.20.0-of-1.rdb", "/d/a.b.rdb"),
            ("/d/dump.20.5-of-2.rdb", "/d/dump.20.5-of-2.rdb"),
        ] {
            assert_eq!(configured_name(Path::new(file)), Path::new(name));
        }
    }

    #[test]
    fn what_is_unclear_is_said() {
        let error = found(&["dump.30.1-of-2.rdb"]).unwrap_err();
        assert!(error.contains("dump.30.0-of-2.rdb"), "{error}");
        // An unfinished save explains why a set has no first file.
        let files = ["temp-bg-7.0.0.rdb", "dump.30.1-of-2.rdb"];
        assert_eq!(found(&files), Ok(vec![]));
        let error = found(&["dump.30.0-of-1.rdb", "dump.rdb"]).unwrap_err();
        assert!(error.contains("dump.30.0-of-1.rdb"), "{error}");
    }

    #[test]
    fn one_file_takes_its_place_without_the_disk_unless_there_are_sets() {
        for (there, replaces) in [("dump.rdb", true), ("dump.10.0-of-1.rdb", false)] {
            let disk = disk_with(&[there]);
            let (path, temporary) = ("/data/dump.rdb".into(), "/data/temp-1.2.rdb".into());
            let mut files = Files::by_way_of(Arc::new(disk.clone()), path, temporary);
            drop(files.open(0).unwrap());
            assert_eq!(files.replace().unwrap(), replaces);
            if !replaces {
                files.commit().unwrap();
            }
            files.abandon(); // files that have their names stay
            let left = disk.files.lock().unwrap();
            let left: Vec<&str> = left.keys().map(|path| path.to_str().unwrap()).collect();
            assert_eq!(left, ["/data/dump.rdb"]);
        }
    }

    #[test]
    fn a_set_that_counts_replaces_what_was_there_and_one_that_fails_nothing() {
        for fails_at in [None, Some(0), Some(2), Some(3), Some(4)] {
            let mut disk = disk_with(&["dump.rdb", "dump.10.0-of-1.rdb", "mine.txt"]);
            disk.fails_at = fails_at;
            let mut files = Files::set(Arc::new(disk.clone()), "/data/dump.rdb".into(), 20, 2);
            let done = (0..2)
                .try_for_each(|part| files.open(part).map(drop))
                .and_then(|()| files.commit());
            if done.is_err() {
                files.abandon();
            }
            let left = disk.files.lock().unwrap();
            let left: Vec<&str> = left.keys().map(|path| path.to_str().unwrap()).collect();
            match fails_at {
                None => assert_eq!(
                    left,
                    [
                        "/data/dump.20.0-of-2.rdb",
                        "/data/dump.20.1-of-2.rdb",
                        "/data/mine.txt"
                    ]
                ),
                _ => {
                    assert!(left.contains(&"/data/dump.rdb") && left.contains(&"/data/mine.txt"));
                    assert!(!left.iter().any(|name| name.contains("temp")), "{left:?}");
                }
            }
        }
    }
}
