//! The simulated append-only files: appends, rewrites, and what recovery finds after a crash.
//!
//! The incremental files are simulated. The manifest and the base files of a rewrite are real files in a temporary directory. The driver
//! runs the thread that writes them, at a random moment after the shards have finished their scans.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::RawFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::sim_scheduler::{self, World};
use slotwise_foundation::base::sim_sockets::File;
use slotwise_foundation::config::{AppendFsync, Config};
use slotwise_foundation::structures::quicklist::End;
use slotwise_store::keyspace::Value;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::census::lacks_written_appends;
use slotwise_store::persistence::aof::journal::format::{self, Tail};
use slotwise_store::persistence::aof::journal::uncommitted;
use slotwise_store::persistence::aof::log::Growing;
use slotwise_store::persistence::aof::reader::{Item, LogReader};
use slotwise_store::persistence::aof::recovery::{self, CutTo, Reading, Survey};
use slotwise_store::persistence::aof::set::Rewrite;
use slotwise_store::persistence::aof::{prefix, rewrite};
use slotwise_store::persistence::power_disk::PowerDisk;
use slotwise_store::persistence::rdb::{Content, Event, Limits, Reader};

use super::Verdict;
use super::history::Command;
use super::workload::{KEY_SET, LISTS, OTHER_DB, STRINGS, TOKEN};

/// The simulated file with this index.
struct LogFile(Arc<World>, usize, PathBuf);

/// The name of a simulated file, from which that of its journal is derived.
fn path_of(index: usize) -> PathBuf {
    format!("/{index}.incr.aof").into()
}

impl Growing for LogFile {
    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        // A crash is likeliest to do harm between the writes to two logs.
        sim_scheduler::give_way(2000);
        self.0.state().sockets.files[self.1]
            .bytes
            .extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn sync(&self) -> io::Result<()> {
        let file = &mut self.0.state().sockets.files[self.1];
        file.synced = file.bytes.len();
        Ok(())
    }

    fn truncate(&self, _: u64) -> io::Result<()> {
        unreachable!("no write fails")
    }

    fn fd(&self) -> Option<RawFd> {
        Some(self.1 as RawFd)
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.2)
    }
}

/// The files of one server. File `n` belongs to shard `n % shards`.
pub(super) struct Disk {
    world: Arc<World>,
    config: Config,
    /// The files of the journal.
    pub journal: PowerDisk,
    /// The contents of the base files, and the first simulated file that follows them.
    base: (Vec<Command>, usize),
    /// The same for the running rewrite, with the paths of its base files.
    next_base: Option<(Vec<PathBuf>, usize)>,
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.config.dir); // it exists only after a rewrite
    }
}

impl Disk {
    pub fn new(world: Arc<World>, mut config: Config) -> Self {
        static DIRECTORIES: AtomicU64 = AtomicU64::new(0);
        let (process, number) = (std::process::id(), DIRECTORIES.fetch_add(1, Relaxed));
        config.dir =
            std::env::temp_dir().join(format!("slotwise-simulation-{process}-{number:08}"));
        let journal = PowerDisk::default();
        journal.ends_at(usize::MAX);
        Disk {
            world,
            config,
            journal,
            base: (Vec::new(), 0),
            next_base: None,
        }
    }

    /// Creates the next incremental file.
    pub fn create(&self) -> Box<dyn Growing> {
        // Reserved here, so that the file does not count as the memory of a core.
        let bytes = Vec::with_capacity(if self.config.maxmemory > 0 {
            16 << 20
        } else {
            0
        });
        let files = &mut self.world.state().sockets.files;
        files.push(File { bytes, synced: 0 });
        Box::new(LogFile(
            self.world.clone(),
            files.len() - 1,
            path_of(files.len() - 1),
        ))
    }

    /// Prepares the files of a rewrite, unless one is running.
    pub fn begin_rewrite(&mut self, status: &Status) -> Option<Rewrite> {
        if self.next_base.is_some() {
            return None;
        }
        std::fs::create_dir_all(&self.config.dir).expect("the temporary directory is writable");
        let shards = self.config.shards as usize;
        let mut rewrite =
            rewrite::prepare(status, &self.config, shards).expect("the files are created");
        status.log.rewrites.begin(steady_ms());
        let first = self.world.state().sockets.files.len();
        self.next_base = Some((rewrite.bases.clone(), first));
        rewrite.logs = (0..shards).map(|_| self.create()).collect();
        Some(rewrite)
    }

    /// Whether a rewrite has begun and not completed.
    pub fn is_rewriting(&self) -> bool {
        self.next_base.is_some()
    }

    /// Completes the rewrite if its scans have finished. Returns whether it has, or may after the next commit.
    pub fn finish_rewrite(&mut self, status: &Status) -> Verdict<bool> {
        if status.log.journal.is_submitted() {
            return Ok(true); // the rewrite would wait for this thread
        }
        let job = self
            .world
            .state()
            .background
            .take_if(|job| (job.is_ready)());
        let Some(job) = job else {
            return Ok(false);
        };
        (job.run)();
        let (paths, first) = self
            .next_base
            .take()
            .ok_or("a snapshot has begun by itself")?;
        if status.log.health.has_last_rewrite_failed() {
            return Err("the rewrite has failed".to_owned());
        }
        self.base = (Vec::new(), first);
        for path in paths {
            let bytes = std::fs::read(&path).map_err(|error| error.to_string())?;
            self.base
                .0
                .append(&mut base_commands(&bytes, &self.config)?);
        }

        Ok(true)
    }

    /// The ends that the latest journal gives to files, by their indexes. `recovery/power_tests.rs` covers torn commits.
    fn tails(&self, files: &[File]) -> Verdict<BTreeMap<usize, Tail>> {
        let ((journals, _), shards) = (self.journal.seen(), self.config.shards as usize);
        for first in (0..files.len()).step_by(shards).rev() {
            if let [Some(a), Some(b)] = format::paths(&path_of(first)).map(|it| journals.get(&it)) {
                let found = format::read([a, b], shards)?.ok_or("the journal is empty")?;
                let synced_from = |shard: usize, offset: u64| {
                    let file: &File = &files[first + shard];
                    Ok(file.bytes[..file.synced]
                        .get(offset as usize..)
                        .unwrap_or_default())
                };
                let lengths = uncommitted::proven_lengths(&found, synced_from);
                let mut tails = found.tails;
                for (shard, length) in lengths
                    .map_err(|error| error.to_string())?
                    .into_iter()
                    .enumerate()
                {
                    let bypassed = tails[shard].end() as usize..length as usize;
                    tails[shard]
                        .bytes
                        .extend(files[first + shard].bytes.get(bypassed).unwrap_or_default());
                }
                return Ok((first..).zip(tails).collect());
            }
        }
        Ok(BTreeMap::new())
    }

    /// The commands that recovery keeps after a crash at this moment.
    pub fn recover(&self, loses_power: bool, random: &mut Random) -> Verdict<Vec<Command>> {
        let (state, shards) = (self.world.state(), self.config.shards as usize);
        let (mut logs, mut surveys) = (Vec::new(), Vec::new());
        let tails = self.tails(&state.sockets.files)?;
        for shard in 0..shards {
            let (mut survey, mut survivors) = (Survey::new(Reading::default()), Vec::new());
            for (index, file) in state
                .sockets
                .files
                .iter()
                .enumerate()
                .skip(self.base.1 + shard)
                .step_by(shards)
            {
                let unsynced = (file.bytes.len() - file.synced) as u64;
                let length = match loses_power {
                    true => file.synced + (random.below(2) * random.below(unsynced + 1)) as usize,
                    false => file.bytes.len(),
                };
                let bytes = match tails.get(&index) {
                    Some(tail) => {
                        [&file.bytes[..length][..tail.from as usize], &tail.bytes].concat()
                    }
                    None => file.bytes[..length].to_vec(),
                };
                let is_whole = survey.read(survivors.len(), &bytes[..]);
                survivors.push(bytes);
                if !is_whole.map_err(|problem| format!("{problem:?}"))? {
                    break;
                }
            }
            logs.push(survivors);
            surveys.push(survey);
        }
        let censuses = surveys.iter().map(|survey| &survey.census);
        if !loses_power && tails.is_empty() && lacks_written_appends(censuses) {
            return Err("a crash of the process looks like a loss on the disk".to_owned());
        }
        let cut = match self.config.appendfsync {
            _ if !loses_power => CutTo::Ends,
            AppendFsync::Always => CutTo::Ends,
            _ => recovery::cut_to_last_epoch(&surveys).ok_or("no epoch is complete")?,
        };
        let is_epoch = matches!(cut, CutTo::Epoch(_));
        if is_epoch && recovery::decide(&surveys, cut.clone()).steps_dropped > 0 {
            return Err("an epoch divides a transaction".to_owned());
        }
        let cut = prefix::extend(&surveys, cut, &|shard, from| {
            Ok(Box::new(std::io::Cursor::new(
                logs[shard][from.file][from.offset as usize..].to_vec(),
            )))
        });
        let verdict = recovery::decide(&surveys, cut.map_err(|error| error.to_string())?);
        let mut recovered = self.base.0.clone();
        for (files, keep) in logs.iter().zip(verdict.keep) {
            for bytes in &files[..keep.file] {
                recovered.append(&mut commands(bytes)?);
            }
            recovered.append(&mut commands(&files[keep.file][..keep.offset as usize])?);
        }
        Ok(recovered)
    }
}

/// The commands in a log or a stream.
pub(super) fn commands(bytes: &[u8]) -> Verdict<Vec<Command>> {
    let (mut reader, mut commands) = (LogReader::new(bytes, 0), Vec::new());
    while let Some(item) = reader
        .next_item()
        .map_err(|problem| format!("{problem:?}"))?
    {
        if let Item::Command(args) = item {
            let mut command: Command = args.iter_from(0).map(<[u8]>::to_vec).collect();
            command[0].make_ascii_uppercase();
            commands.push(command);
        }
    }
    Ok(commands)
}

/// Commands that would create the checked keys of a base file.
fn base_commands(bytes: &[u8], config: &Config) -> Verdict<Vec<Command>> {
    let (mut reader, mut commands) = (Reader::new(Limits::of(config), true), Vec::new());
    reader.feed(bytes);
    reader.end();
    loop {
        let loaded = match reader
            .next_event()
            .map_err(|problem| format!("{problem:?}"))?
        {
            Event::Key(loaded) => loaded,
            Event::End => return Ok(commands),
            _ => continue,
        };
        let is_in = |keys: &[&str]| keys.iter().any(|key| key.as_bytes() == loaded.key);
        let mut add = |name: &str, value: &[u8]| {
            commands.push(vec![name.into(), loaded.key.clone(), value.into()])
        };
        match &loaded.content {
            Content::Bytes(value) if is_in(&KEY_SET) => add("MSET", value),
            Content::Bytes(value) if is_in(&STRINGS) || is_in(&OTHER_DB) => {
                value.chunks(TOKEN).for_each(|it| add("APPEND", it))
            }
            Content::Value(value) if is_in(&LISTS) => {
                let Value::List(list) = &**value else {
                    return Err("a list has changed its type".to_owned());
                };
                let elements = list.texts_from(0, End::Tail);
                elements.iter().for_each(|it| add("RPUSH", it));
            }
            _ => {}
        }
    }
}
