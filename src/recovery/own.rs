//! Reads a set of our own: which parts of its logs are valid, and what they contain.
//!
//! All generations but the last were cut when the next one began. The logs of the last one end where a crash has left them:
//! `judge.rs` decides how much of each is valid, and before the server uses that, the rest is set aside and what is kept is synced.
//!
//! With `appendfsync always`, the journal completes the logs first. They are then as after a process crash, even if the power has failed.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::sys::is_disk_full;
use slotwise_foundation::config::Config;
use slotwise_store::keyspace::Keyspace;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::journal::Replay;
use slotwise_store::persistence::aof::manifest::{FileKind, Generation, Manifest};
use slotwise_store::persistence::aof::offsets::{FileOffsets, position_after};
use slotwise_store::persistence::aof::pending::PendingChanges;
use slotwise_store::persistence::aof::recovery::{CutTo, Position, Survey};
use slotwise_store::persistence::aof::{dropped, prefix};

use super::choice::Places;
use super::executor::Executor;
use super::feed::{Counted, Feed};
use super::foreign::truncated;
use super::judge::{Ending, Judged, judge_if_needed, judge_until};
use super::pace::Pace;
use super::rendezvous::Rendezvous;
use super::watermark::Watermark;
use super::{FunctionChange, Halt, Recovered, damage, empty, in_parallel, markers, shortened};

pub(super) fn recover(
    directory: &Path,
    mut manifest: Manifest,
    config: &Arc<Config>,
    shards: usize,
    status: &Status,
    files: Files,
) -> Result<Recovered, Halt> {
    let mut replay = read_journal(directory, &manifest)?;
    let ending = Ending::of(&manifest, &replay);
    let mut pending = PendingChanges::default();
    if files == Files::Cut && std::mem::take(&mut manifest.has_journal) {
        match apply_journal(&replay, directory, config, status)? {
            true => replay = Replay::default(),
            false => pending.journal = Some(replay.clone()),
        }
    }
    let mut last_judged = match manifest.generations.last() {
        Some(last) => judge_if_needed(&Logs::new(directory, last, true, &replay), ending, status)?,
        None => None,
    };
    let may_lack_appends = last_judged
        .as_ref()
        .is_some_and(|judged| judged.may_lack_appends);
    let lost_writes = manifest.generations.last().and_then(|last| {
        let logs = Logs::new(directory, last, true, &replay);
        shortened::lost_writes(&manifest, &logs, last_judged.as_ref()?)
    });
    if let Some(problem) = &lost_writes {
        warn_or_refuse(problem, config)?;
    }
    if files == Files::Cut && !may_lack_appends {
        // This precedes the replay, which takes time: if the machine goes down meanwhile, nothing is lost that was there at the start.
        // It also precedes the cuts, which would look like lost appends to the next start.
        note_whole(directory, &mut manifest, &mut pending)?;
    }
    let has_lost_appends =
        lost_writes.is_some() || may_lack_appends && matches!(ending, Ending::Crash(_));
    if files == Files::Cut && has_lost_appends {
        status.log.had_lost_appends.store(true, Relaxed);
        if config.has_bus() {
            markers::mark_incomplete(&Places::of(config).manifest());
        }
    }
    let mut keyspaces: Vec<Keyspace> = Vec::new();
    let (mut functions, mut position) = (Vec::new(), Default::default());
    let (mut number_max, mut failed_commands) = (0, 0);
    let last = manifest.generations.len();
    for (at, generation) in manifest.generations.clone().iter().enumerate() {
        keyspaces = if keyspaces.is_empty() {
            empty(config, generation.shards)
        } else {
            Keyspace::redistribute(keyspaces, generation.shards)
        };
        let set = Logs::new(directory, generation, at + 1 == last, &replay);
        let mut limits = set.all();
        let judged = last_judged.take_if(|_| set.is_last);
        let is_surveyed = judged.is_some();
        if let Some(judged) = judged {
            number_max = number_max.max(judged.number_max);
            report(&set, &judged, ending, has_lost_appends, config)?;
            let is_torn = judged.ends.iter().any(|(_, is_whole)| !is_whole);
            status.log.was_torn.fetch_or(is_torn, Relaxed);
            if files == Files::Cut {
                cut_at_startup(set.cuts(&judged.verdict.keep), &mut pending, config, status)?;
                if may_lack_appends && pending.is_empty() {
                    note_whole(directory, &mut manifest, &mut pending)?;
                }
            }
            limits = judged.verdict.keep;
        }
        let read = set.replay(keyspaces, &limits, is_surveyed, config, status)?;
        let offsets: Vec<_> = read.iter().map(|share| share.offsets.clone()).collect();
        position = position_after(position, &offsets);
        keyspaces = Vec::new();
        for share in read {
            if files == Files::Cut {
                cut_at_startup(share.incomplete_end, &mut pending, config, status)?;
            }
            number_max = number_max.max(share.number_max);
            failed_commands += share.failed_commands;
            functions.extend(share.functions);
            keyspaces.push(share.keyspace);
        }
        // Logs that still wait for their journal are synced when it is applied.
        if set.is_last && files == Files::Cut && !replay.is_complete() {
            set.sync()?;
        }
    }
    if keyspaces.is_empty() {
        keyspaces = empty(config, shards);
    }
    manifest.next_number = manifest.next_number.max(number_max + 1);
    Ok(Recovered {
        manifest,
        keyspaces: Keyspace::redistribute(keyspaces, shards),
        functions,
        needs_base: false,
        keys: 0,
        failed_commands,
        truncated: None,
        pending,
        position,
    })
}

/// What the journal adds to the logs; nothing if the manifest has none.
pub(super) fn read_journal(directory: &Path, manifest: &Manifest) -> Result<Replay, Halt> {
    Replay::read(directory, manifest)
        .map_err(|error| failed("read the AOF journal in", directory, &error))
}

/// Completes the logs at startup. False if the disk is full.
fn apply_journal(
    replay: &Replay,
    directory: &Path,
    config: &Config,
    status: &Status,
) -> Result<bool, Halt> {
    for problem in &replay.problems {
        warn_or_refuse(problem, config)?;
    }
    if !replay.is_complete() {
        status.log.was_truncated.store(true, Relaxed);
    } else if replay.truncates() {
        note_truncation(config, status)?;
    }
    match replay.apply() {
        Err(error) if !is_disk_full(&error) => {
            Err(failed("replay the AOF journal in", directory, &error))
        }
        applied => Ok(applied.is_ok()),
    }
}

/// Logs that acknowledged writes are missing, or fails if `aof-load-truncated` does not allow that.
fn warn_or_refuse(problem: &str, config: &Config) -> Result<(), Halt> {
    if !config.aof_load_truncated {
        return Err(Halt::Fatal(format!(
            "{problem}. Restore the directory from a backup, or set 'aof-load-truncated yes' to load what is left."
        )));
    }
    log::warn!("{problem}");
    Ok(())
}

/// Where the logs of a generation are cut for a point-in-time restore.
pub(super) struct Bound {
    /// No log is read beyond its position here.
    pub positions: Vec<Position>,
    /// Appends at this moment and later are ignored too.
    pub before: Option<u64>,
}

/// Loads `generations` into one keyspace, the last of them as if the server had crashed at `bound`. Changes no file. Also returns the
/// number of commands that have failed.
pub(super) fn recover_until(
    directory: &Path,
    generations: &[Generation],
    replay: &Replay,
    bound: &Bound,
    config: &Arc<Config>,
) -> Result<(Keyspace, Vec<FunctionChange>, u64), Halt> {
    let status = super::tool::status();
    let (mut keyspaces, mut functions) = (empty(config, 1), Vec::new());
    let mut failed_commands = 0;
    for (at, generation) in generations.iter().enumerate() {
        let set = Logs::new(directory, generation, at + 1 == generations.len(), replay);
        let limits = match (set.is_last, generation.shards) {
            (false, _) => set.all(),
            (true, 1) => bound.positions.clone(),
            (true, _) => judge_until(&set, bound, &status)?.verdict.keep,
        };
        let shares = Keyspace::redistribute(std::mem::take(&mut keyspaces), generation.shards);
        for share in set.replay(shares, &limits, true, config, &status)? {
            failed_commands += share.failed_commands;
            functions.extend(share.functions);
            keyspaces.push(share.keyspace);
        }
    }
    let keyspace = Keyspace::redistribute(keyspaces, 1).pop();
    Ok((
        keyspace.expect("there is one shard"),
        functions,
        failed_commands,
    ))
}

/// What to do with invalid data in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    /// Cut it off and sync the rest: a server continues in these files.
    Cut,
    /// Change nothing: the files are only inspected.
    Leave,
}

/// Syncs the files, then notes in the manifest that they are complete: a power loss before the next write does not affect them.
/// The server that writes to them notes its boot id first.
fn note_whole(
    directory: &Path,
    manifest: &mut Manifest,
    pending: &mut PendingChanges,
) -> Result<(), Halt> {
    if manifest.boot.is_empty() {
        return Ok(());
    }
    if let Some(generation) = manifest.generations.last() {
        Logs::new(directory, generation, true, &Replay::default()).sync()?; // the earlier files were synced when this one began
    }
    manifest.boot.clear();
    let path = directory.join(manifest.name());
    let text = manifest.to_text();
    let waits_for_journal = pending.journal.is_some();
    pending.manifest = Some((path.clone(), text));
    if !waits_for_journal && let Err(error) = pending.apply() {
        // What the manifest says is still true, and the server has to write it anyway before it continues.
        log::warn!(
            "Can't record in '{}' that the files are complete: {error}",
            path.display()
        );
    }
    Ok(())
}

/// The logs of one generation.
pub(super) struct Logs<'a> {
    pub directory: &'a Path,
    pub generation: &'a Generation,
    /// It is the last generation: its logs may have incomplete ends.
    pub is_last: bool,
    /// The incremental files of each shard.
    incrementals: Vec<Vec<PathBuf>>,
    /// What the journal adds to them.
    pub journal: Replay,
}

/// The result of reading one shard's files.
struct Share {
    keyspace: Keyspace,
    functions: Vec<FunctionChange>,
    number_max: u64,
    failed_commands: u64,
    /// The file that ends within a unit, and where that begins.
    incomplete_end: Option<(PathBuf, u64)>,
    offsets: Vec<FileOffsets>,
}

impl<'a> Logs<'a> {
    pub fn new(
        directory: &'a Path,
        generation: &'a Generation,
        is_last: bool,
        journal: &Replay,
    ) -> Self {
        let is_empty = |path: &PathBuf| {
            path.metadata()
                .is_ok_and(|file| file.is_file() && journal.length(path).unwrap_or(file.len()) == 0)
        };
        let of_shard = |shard| {
            let mut files: Vec<PathBuf> = generation
                .of_shard(shard)
                .filter(|file| file.kind == FileKind::Incremental)
                .map(|file| directory.join(&file.name))
                .collect();
            // A rewrite lists the next file before the shard switches to it, so a crash can tear the file before an empty one.
            while files.len() > 1 && files.last().is_some_and(is_empty) {
                files.pop();
            }
            files
        };
        Logs {
            directory,
            generation,
            is_last,
            incrementals: (0..generation.shards).map(of_shard).collect(),
            journal: journal.clone(),
        }
    }

    /// A shard's incremental files in order, up to the last one that was written to.
    pub fn incrementals(&self, shard: usize) -> &[PathBuf] {
        &self.incrementals[shard]
    }

    /// Opens an incremental file.
    pub fn open(&self, path: &Path) -> std::io::Result<Box<dyn Read + Send>> {
        self.journal.open(path)
    }

    /// The length of an incremental file, without zeros at its end.
    pub fn length(&self, path: &Path) -> std::io::Result<u64> {
        self.journal
            .length(path)
            .map_or_else(|| damage::end_before_zeros(path), Ok)
    }

    pub fn base(&self, shard: usize) -> Option<PathBuf> {
        self.generation
            .of_shard(shard)
            .find(|file| file.kind == FileKind::Base)
            .map(|file| self.directory.join(&file.name))
    }

    /// Whether a log ends with zeros.
    pub fn ends_with_zeros(&self) -> Result<bool, Halt> {
        for shard in 0..self.generation.shards {
            if let Some(path) = self.incrementals(shard).last() {
                let ends = damage::ends_with_zeros(path);
                if ends.map_err(|error| failed("read", path, &error))? {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Positions after everything: nothing is cut.
    pub fn all(&self) -> Vec<Position> {
        let everything = Position {
            file: usize::MAX,
            offset: u64::MAX,
        };
        vec![everything; self.generation.shards]
    }

    /// The files that extend beyond `keep`, each with its new length. A shard's later files come first, so that a crash between
    /// two truncations leaves no gap in its log.
    pub fn cuts(&self, keep: &[Position]) -> Vec<(PathBuf, u64)> {
        let mut cuts = Vec::new();
        for (files, keep) in self.incrementals.iter().zip(keep) {
            for (at, path) in files.iter().enumerate().skip(keep.file).rev() {
                let length = if at == keep.file { keep.offset } else { 0 };
                if !path
                    .metadata()
                    .is_ok_and(|file| self.journal.length(path).unwrap_or(file.len()) <= length)
                {
                    cuts.push((path.clone(), length));
                }
            }
        }
        cuts
    }

    /// See [`prefix::extend`].
    pub fn extend(&self, surveys: &[Survey], cut: CutTo) -> Result<CutTo, Halt> {
        let open = |shard, from: Position| -> std::io::Result<Box<dyn Read>> {
            let path = &self.incrementals(shard)[from.file];
            if self.journal.length(path).is_some() {
                let mut input = self.open(path)?;
                std::io::copy(&mut input.by_ref().take(from.offset), &mut std::io::sink())?;
                return Ok(input);
            }
            let mut file = File::open(path)?;
            file.seek(SeekFrom::Start(from.offset))?;
            Ok(Box::new(file))
        };
        prefix::extend(surveys, cut, &open).map_err(|error| failed("read", self.directory, &error))
    }

    /// Syncs all logs.
    fn sync(&self) -> Result<(), Halt> {
        // Empty files too: a truncation may not be on disk yet.
        let files = self.generation.files.iter();
        for file in files.filter(|file| file.kind == FileKind::Incremental) {
            let path = self.directory.join(&file.name);
            let synced = File::open(&path).and_then(|file| file.sync_all());
            synced.map_err(|error| failed("sync", &path, &error))?;
        }
        let synced = slotwise_foundation::base::sys::sync_directory(self.directory);
        synced.map_err(|error| failed("sync", self.directory, &error))
    }

    fn replay(
        &self,
        keyspaces: Vec<Keyspace>,
        limits: &[Position],
        is_surveyed: bool,
        config: &Arc<Config>,
        status: &Status,
    ) -> Result<Vec<Share>, Halt> {
        let now = unix_ms();
        let pace = Pace::new(keyspaces.len());
        let rendezvous = Rendezvous::new(keyspaces.len(), &pace);
        let entries = pace.lanes().zip(rendezvous.seats());
        let logs = keyspaces.into_iter().zip(entries).collect();
        in_parallel(logs, status, |(keyspace, (lane, seat)): (Keyspace, _)| {
            let runner = lane.start();
            let shard = keyspace.index();
            let mut executor = Executor::new(keyspace, config, now);
            executor.shard().replays_own_log = true;
            let mut feed = Feed::new(executor, config, status);
            (feed.runner, feed.seat) = (Some(&runner), Some(&seat));
            if let Some(path) = self.base(shard) {
                let bytes = std::fs::metadata(&path).map_or(0, |facts| facts.len());
                let end = feed.log(&path, u64::MAX)?;
                if !end.is_whole || bytes == 0 {
                    return Err(Halt::Fatal(format!(
                        "The base file '{}' is truncated at offset {}. It was complete when it was added to the \
                         manifest, so data was lost on disk. Restore it from a backup.",
                        path.display(),
                        end.offset
                    )));
                }
            }
            let limit = limits[shard];
            let (mut number_max, mut incomplete_end) = (0, None);
            let files = self.incrementals(shard);
            for (at, path) in files.iter().enumerate() {
                if at > limit.file {
                    break;
                }
                let bytes = if at == limit.file {
                    limit.offset
                } else {
                    u64::MAX
                };
                let end = match self.journal.length(path) {
                    Some(_) => feed.commands(
                        Counted::new(self.open(path), path, status)?.take(bytes),
                        path,
                        0,
                    )?,
                    None => feed.log(path, bytes)?,
                };
                number_max = number_max.max(end.number_max);
                if end.is_whole {
                    continue;
                }
                let is_last = self.is_last && at + 1 == files.len() && !is_surveyed;
                truncated(path, end.offset, is_last, config)?;
                status.log.was_torn.store(true, Relaxed);
                incomplete_end = Some((path.clone(), end.offset));
            }
            let (failed_commands, offsets) = (feed.executor.errors, feed.offsets);
            let (keyspace, functions) = feed.executor.into_keyspace();
            seat.finish();
            Ok(Share {
                keyspace,
                functions,
                number_max,
                failed_commands,
                incomplete_end,
                offsets,
            })
        })
    }
}

/// Truncates logs. If the disk has no space to save their ends, or for an earlier change, that is left to `pending`.
fn cut_at_startup(
    cuts: impl IntoIterator<Item = (PathBuf, u64)>,
    pending: &mut PendingChanges,
    config: &Config,
    status: &Status,
) -> Result<(), Halt> {
    for (path, length) in cuts {
        note_truncation(config, status)?;
        match pending.is_empty().then(|| dropped::truncate(&path, length)) {
            Some(Ok(())) => {}
            Some(Err(error)) if !is_disk_full(&error) => {
                return Err(failed("truncate", &path, &error));
            }
            _ => pending.cuts.push((path, length)),
        }
    }
    Ok(())
}

/// Must precede the truncation of a log.
pub(super) fn note_truncation(config: &Config, status: &Status) -> Result<(), Halt> {
    status.log.was_truncated.store(true, Relaxed);
    Watermark::remove(config).map_err(Halt::Fatal)
}

pub(super) fn failed(what: &str, path: &Path, error: &std::io::Error) -> Halt {
    Halt::Fatal(format!("Can't {what} '{}': {error}", path.display()))
}

/// Logs what is dropped, or fails if that is not allowed.
fn report(
    set: &Logs<'_>,
    judged: &Judged,
    ending: Ending,
    has_lost_appends: bool,
    config: &Config,
) -> Result<(), Halt> {
    for (shard, (end, is_whole)) in judged.ends.iter().enumerate() {
        if !is_whole && let Some(path) = set.incrementals(shard).get(end.file) {
            truncated(path, end.offset, true, config)?;
        }
    }
    if judged.verdict.steps_dropped > 0 {
        let remark = match has_lost_appends {
            true => "",
            false => " None of it had been acknowledged.",
        };
        log::warn!(
            "Dropped {} parts of incomplete transactions at the end of the logs, and what follows them.{remark}",
            judged.verdict.steps_dropped
        );
    }
    if judged.may_lack_appends && matches!(ending, Ending::Crash(_)) {
        log::warn!(
            "The AOF lacks writes that the previous run had made, although the machine was not restarted. Its volume has failed or was \
             restored, or the files were copied while in use. All shards were restored to the time of the first missing write."
        );
    } else if let Some(epoch) = judged.verdict.cut_to_epoch {
        log::warn!(
            "The machine lost power, and appendfsync was not 'always'. All shards were restored to epoch {epoch}, \
             the last one complete on all of them; later writes are lost."
        );
    } else if judged.may_lack_appends && !set.cuts(&judged.verdict.keep).is_empty() {
        log::warn!(
            "The machine went down before all writes were on disk. All shards were restored to the time of the first missing write."
        );
    }
    Ok(())
}
