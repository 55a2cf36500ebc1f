//! Completes the logs from the journal after a crash. Startup changes the files; tools, and a server on a full disk, read them as if it had.

use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::{Buf, Bytes};

use super::format::{self, Contents, Tail};
use super::uncommitted;
use crate::persistence::aof::dropped;
use crate::persistence::aof::manifest::{FileKind, Manifest};
use crate::persistence::file::{Disk, RealDisk, opened};

/// The journal of a running server changes while it is read, which can look like corruption or truncation.
const READS_MAX: usize = 20;

/// Reads the journal of the incremental files that begin with `first_log`. `None` if there is none.
pub(super) fn read_contents(
    disk: &dyn Disk,
    first_log: &Path,
    shards: usize,
) -> io::Result<Option<Contents>> {
    let (paths, mut reason) = (format::paths(first_log), "");
    for attempt in 1..=READS_MAX {
        let mut contents = [Vec::new(), Vec::new()];
        for (path, content) in paths.iter().zip(&mut contents) {
            match disk.open(path) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
                file => file?.0.read_to_end(content)?,
            };
        }
        match format::read([&contents[0], &contents[1]], shards) {
            Ok(Some(found)) if found.truncated_file.is_some() && attempt < READS_MAX => {}
            Ok(found) => return Ok(found),
            Err(text) => reason = text,
        }
    }
    let [a, b] = paths.each_ref().map(|it| it.display());
    Err(io::Error::other(format!(
        "{reason}. Restore the directory from a backup, or move '{a}' and '{b}' away to start without the last seconds of writes"
    )))
}

/// The change to one log.
#[derive(Clone, Debug)]
struct Patch {
    from: u64,
    bytes: Bytes,
    /// The length of the log afterwards.
    length: u64,
}

/// The changes that a journal makes to the logs.
#[derive(Clone, Debug, Default)]
pub struct Replay {
    patches: BTreeMap<PathBuf, Patch>,
    is_intact: bool,
    /// Why acknowledged writes may be missing, one sentence each.
    pub problems: Vec<String>,
}

fn length_of(path: &Path) -> io::Result<u64> {
    path.metadata().map(|it| it.len())
}

/// Reads a log from an offset. A missing log is reported by its own reader.
fn open_at(path: &Path, offset: u64) -> io::Result<Box<dyn Read>> {
    let mut file = match opened(|| File::open(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Box::new(io::empty())),
        file => file?,
    };
    file.seek(SeekFrom::Start(offset))?;
    Ok(Box::new(file))
}

impl Replay {
    /// Reads the journal, if the manifest says that there is one. It also decides how much counts of what follows its last commit in the logs.
    pub fn read(directory: &Path, manifest: &Manifest) -> io::Result<Self> {
        let mut replay = Replay::default();
        let Some(generation) = manifest.generations.last().filter(|_| manifest.has_journal) else {
            return Ok(replay);
        };
        let mut logs = vec![Vec::new(); generation.shards];
        for file in generation
            .files
            .iter()
            .filter(|it| it.kind == FileKind::Incremental)
        {
            logs[file.shard].push(directory.join(&file.name));
        }
        // A rewrite lists its files before they have a journal.
        while let Some(paths) = logs.iter_mut().map(Vec::pop).collect::<Option<Vec<_>>>() {
            if let Some(found) = read_contents(&RealDisk, &paths[0], paths.len())? {
                match found.truncated_file {
                    None => replay.is_intact = true,
                    Some(index) => replay.problems.push(format!(
                        "The AOF journal '{}' is truncated, so the last writes may be lost",
                        format::paths(&paths[0])[index].display()
                    )),
                }
                let lengths = uncommitted::proven_lengths(&found, |shard, offset| {
                    open_at(&paths[shard], offset)
                })?;
                for ((path, tail), length) in paths.into_iter().zip(found.tails).zip(lengths) {
                    // The logs may have commits that a truncated journal lacks.
                    replay.add(path, tail, replay.is_intact.then_some(length));
                }
                return Ok(replay);
            }
            if paths
                .iter()
                .any(|it| length_of(it).is_ok_and(|length| length > 0))
            {
                break;
            }
        }
        replay.problems.push(format!(
            "The AOF journal in '{}' is missing, so the last writes may be lost",
            directory.display()
        ));
        Ok(replay)
    }

    /// Without a `proven_length`, the log keeps all that follows its tail.
    fn add(&mut self, path: PathBuf, tail: Tail, proven_length: Option<u64>) {
        match length_of(&path) {
            Err(_) => {} // the reader of the log reports that
            Ok(length) if length < tail.from => self.problems.push(format!(
                "'{}' has {length} of the {} bytes that the AOF journal records, so its last writes are lost",
                path.display(),
                tail.end()
            )),
            Ok(length) => {
                let length = tail.end().max(proven_length.unwrap_or(length));
                self.patches.insert(path, Patch { from: tail.from, bytes: tail.bytes.into(), length });
            }
        }
    }

    /// Whether there is a journal with all its commits. No log then has lost sectors: one that is too short for it has only synced data.
    pub fn is_intact(&self) -> bool {
        self.is_intact
    }

    /// Whether it covers all logs, which are then as a process crash leaves them.
    pub fn is_complete(&self) -> bool {
        !self.patches.is_empty() && self.problems.is_empty()
    }

    /// Whether it shortens a file.
    pub fn truncates(&self) -> bool {
        self.patches
            .iter()
            .any(|(path, patch)| length_of(path).is_ok_and(|it| it > patch.length))
    }

    /// The length that it gives to a file; `None` if it does not cover that.
    pub fn length(&self, path: &Path) -> Option<u64> {
        self.patches.get(path).map(|it| it.length)
    }

    /// Reads a file as it is after the replay.
    pub fn open(&self, path: &Path) -> io::Result<Box<dyn Read + Send>> {
        let file = File::open(path)?;
        let Some(patch) = self.patches.get(path) else {
            return Ok(Box::new(file));
        };
        let mut rest = File::open(path)?;
        rest.seek(SeekFrom::Start(patch.from + patch.bytes.len() as u64))?;
        Ok(Box::new(
            file.take(patch.from)
                .chain(patch.bytes.clone().reader())
                .chain(rest)
                .take(patch.length),
        ))
    }

    /// Changes the files and syncs them. It can be repeated.
    pub fn apply(&self) -> io::Result<()> {
        self.patches.iter().try_for_each(|(path, patch)| {
            let file = opened(|| OpenOptions::new().write(true).open(path))?;
            file.write_all_at(&patch.bytes, patch.from)?;
            dropped::truncate(path, patch.length)?;
            file.sync_all()
        })
    }
}
