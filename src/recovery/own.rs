//! Reads a set of our own: which parts of its logs are valid, and what they contain.
//!
//! All generations but the last were cut when the next one began. The logs of the last one end where a crash has left them:
//! their ends are surveyed together, `persistence/aof/recovery.rs` decides how much of each is valid, and before the server
//! uses that, the rest is set aside and what is kept is synced. A single log needs no survey if the machine stayed up: it may be
//! cut anywhere, and replaying finds its end. Zeros at the end are left by an append before a power loss, whatever the manifest
//! says about the machine: they are ignored.
//!
//! With `appendfsync always`, the journal completes the logs first. They are then as after a process crash, even if the power has failed.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use crate::base::clock::unix_ms;
use crate::base::sys::is_disk_full;
use crate::config::Config;
use crate::keyspace::Keyspace;
use crate::persistence::Status;
use crate::persistence::aof::journal::Replay;
use crate::persistence::aof::manifest::{Durability, FileKind, Generation, Manifest};
use crate::persistence::aof::offsets::{FileOffsets, position_after};
use crate::persistence::aof::reader::LogProblem;
use crate::persistence::aof::recovery::{
    CutTo, Position, Reading, Survey, Verdict, cut_to_last_epoch, decide,
};
use crate::persistence::aof::set::boot_id;
use crate::persistence::aof::{dropped, prefix};
use crate::persistence::file::{self, RealDisk};
use crate::resp::request::Args;

use super::examiner::Examiner;
use super::executor::Executor;
use super::feed::{Counted, Feed};
use super::foreign::truncated;
use super::pace::Pace;
use super::rendezvous::Rendezvous;
use super::watermark::Watermark;
use super::{FunctionChange, Halt, Recovered, damage, empty, in_parallel};

/// Epochs that may have been only partly on disk when power was lost. Each begins when the one before it is on disk.
const EPOCHS_UNSURE: usize = 2;

pub(super) fn recover(
    directory: &Path,
    mut manifest: Manifest,
    config: &Arc<Config>,
    shards: usize,
    status: &Status,
    files: Files,
) -> Result<Recovered, Halt> {
    let mut replay = read_journal(directory, &manifest)?;
    let power_lost = has_lost_power(&manifest) && !replay.is_intact();
    let mut pending_replay = None;
    if files == Files::Cut && std::mem::take(&mut manifest.has_journal) {
        match apply_journal(&replay, directory, config, status)? {
            true => replay = Replay::default(),
            false => pending_replay = Some(replay.clone()),
        }
    }
    if files == Files::Cut && pending_replay.is_none() && !power_lost {
        // Do this before reading, which takes time: if the machine goes down during the recovery, nothing is lost that was
        // there at the start.
        note_whole(directory, &mut manifest)?;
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
        let is_surveyed = set.is_last
            && (generation.shards > 1
                || power_lost
                || replay.is_complete()
                || set.ends_with_zeros()?);
        if is_surveyed {
            let lost = power_lost.then_some(manifest.durability);
            let judged = judge(&set, lost, status)?;
            number_max = number_max.max(judged.number_max);
            report(&set, &judged, power_lost, config)?;
            let is_torn = judged.ends.iter().any(|(_, is_whole)| !is_whole);
            status.log.was_torn.fetch_or(is_torn, Relaxed);
            if files == Files::Cut {
                cut_at_startup(
                    set.cuts(&judged.verdict.keep),
                    &mut pending_replay,
                    config,
                    status,
                )?;
                if power_lost && pending_replay.is_none() {
                    note_whole(directory, &mut manifest)?;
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
                cut_at_startup(share.incomplete_end, &mut pending_replay, config, status)?;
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
        pending_replay,
        position,
    })
}

/// What the journal adds to the logs; nothing if the manifest has none.
pub(super) fn read_journal(directory: &Path, manifest: &Manifest) -> Result<Replay, Halt> {
    Replay::read(
        directory,
        manifest,
        manifest.has_journal && has_lost_power(manifest),
    )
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
        if !config.aof_load_truncated {
            return Err(Halt::Fatal(format!(
                "{problem}. Restore the directory from a backup, or set 'aof-load-truncated yes' to load what is left."
            )));
        }
        log::warn!("{problem}");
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

/// Where the logs of a generation are cut for a point-in-time restore.
pub(super) struct Bound {
    /// No log is read beyond its position here.
    pub positions: Vec<Position>,
    /// Appends at this moment and later are ignored too.
    pub before: Option<u64>,
}

/// Loads `generations` into one keyspace, the last of them as if the server had crashed at `bound`. Changes no file.
pub(super) fn recover_until(
    directory: &Path,
    generations: &[Generation],
    replay: &Replay,
    bound: &Bound,
    config: &Arc<Config>,
) -> Result<(Keyspace, Vec<FunctionChange>), Halt> {
    let status = super::tool::status();
    let (mut keyspaces, mut functions) = (empty(config, 1), Vec::new());
    for (at, generation) in generations.iter().enumerate() {
        let set = Logs::new(directory, generation, at + 1 == generations.len(), replay);
        let limits = match (set.is_last, generation.shards) {
            (false, _) => set.all(),
            (true, 1) => bound.positions.clone(),
            (true, _) => {
                let manner = Manner {
                    tolerance: Tolerance::End,
                    before: bound.before,
                    limits: Some(&bound.positions),
                };
                let surveyed = survey_all(&set, manner, &status)?;
                judge_surveyed(surveyed, |_| Ok(CutTo::Ends))?.verdict.keep
            }
        };
        let shares = Keyspace::redistribute(std::mem::take(&mut keyspaces), generation.shards);
        for share in set.replay(shares, &limits, true, config, &status)? {
            functions.extend(share.functions);
            keyspaces.push(share.keyspace);
        }
    }
    let keyspace = Keyspace::redistribute(keyspaces, 1).pop();
    Ok((keyspace.expect("there is one shard"), functions))
}

/// What to do with invalid data in files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Files {
    /// Cut it off and sync the rest: a server continues in these files.
    Cut,
    /// Change nothing: the files are only inspected.
    Leave,
}

/// Whether the machine went down since the files were written.
pub(super) fn has_lost_power(manifest: &Manifest) -> bool {
    let boot = boot_id();
    if boot.is_empty() {
        log::warn!(
            "Cannot read the boot id, so a power loss cannot be detected. The files are loaded as they are."
        );
        return false;
    }
    !manifest.boot.is_empty() && manifest.boot != boot
}

/// Syncs the files, then notes in the manifest that they are complete: a power loss before the next write does not affect them.
/// The server that writes to them notes its boot id first.
fn note_whole(directory: &Path, manifest: &mut Manifest) -> Result<(), Halt> {
    if manifest.boot.is_empty() {
        return Ok(());
    }
    if let Some(generation) = manifest.generations.last() {
        Logs::new(directory, generation, true, &Replay::default()).sync()?; // the earlier files were synced when this one began
    }
    manifest.boot.clear();
    let path = directory.join(manifest.name());
    let text = manifest.to_text();
    let written = file::replace(&RealDisk, &path, false, |output| {
        output.append(text.as_bytes())
    });
    if let Err(error) = written {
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
    journal: Replay,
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

/// How much of the logs is valid, and what was found.
pub(super) struct Judged {
    pub verdict: Verdict,
    pub number_max: u64,
    /// Where each log's last complete unit ends, and whether the log ends there.
    pub ends: Vec<(Position, bool)>,
    /// Damaged logs: the shard, the file and the reason. Only if damage is tolerated.
    pub damaged: Vec<(usize, PathBuf, String)>,
}

/// Problems in a log that are no errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tolerance {
    /// An incomplete end.
    End,
    /// Missing data that was not synced.
    Torn,
    /// Corruption anywhere, including commands that cannot be replayed.
    Anything,
}

/// How logs are surveyed.
#[derive(Clone, Copy)]
struct Manner<'a> {
    tolerance: Tolerance,
    /// Ignore what was written at this moment and later.
    before: Option<u64>,
    /// Ignore what follows these positions, one for each log.
    limits: Option<&'a [Position]>,
}

/// The result of surveying one log.
struct Surveyed {
    survey: Survey,
    ends_whole: bool,
    damage: Option<(PathBuf, String)>,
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
    fn ends_with_zeros(&self) -> Result<bool, Halt> {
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
    fn extend(&self, surveys: &[Survey], cut: CutTo) -> Result<CutTo, Halt> {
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
        let synced = crate::base::sys::sync_directory(self.directory);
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

/// Truncates logs. If the disk has no space to save their ends, that is left to `pending`.
fn cut_at_startup(
    cuts: impl IntoIterator<Item = (PathBuf, u64)>,
    pending: &mut Option<Replay>,
    config: &Config,
    status: &Status,
) -> Result<(), Halt> {
    for (path, length) in cuts {
        note_truncation(config, status)?;
        match pending.is_none().then(|| dropped::truncate(&path, length)) {
            Some(Ok(())) => {}
            Some(Err(error)) if !is_disk_full(&error) => {
                return Err(failed("truncate", &path, &error));
            }
            _ => pending.get_or_insert_default().truncate(path, length),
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
fn report(set: &Logs<'_>, judged: &Judged, power_lost: bool, config: &Config) -> Result<(), Halt> {
    for (shard, (end, is_whole)) in judged.ends.iter().enumerate() {
        if !is_whole && let Some(path) = set.incrementals(shard).get(end.file) {
            truncated(path, end.offset, true, config)?;
        }
    }
    if judged.verdict.steps_dropped > 0 {
        log::warn!(
            "Dropped {} parts of incomplete transactions at the end of the logs, and what follows them. None of it had been acknowledged.",
            judged.verdict.steps_dropped
        );
    }
    if let Some(epoch) = judged.verdict.cut_to_epoch {
        log::warn!(
            "The machine lost power, and appendfsync was not 'always'. All shards were restored to epoch {epoch}, \
             the last one complete on all of them; later writes are lost."
        );
    } else if power_lost && !set.cuts(&judged.verdict.keep).is_empty() {
        log::warn!(
            "The machine went down before all writes were on disk. All shards were restored to the time of the first missing write."
        );
    }
    Ok(())
}

/// Surveys the logs and decides. `lost` is set after a power loss: what acknowledgements promised.
pub(super) fn judge(
    set: &Logs<'_>,
    lost: Option<Durability>,
    status: &Status,
) -> Result<Judged, Halt> {
    let lost = lost.filter(|_| !set.journal.is_intact());
    let manner = Manner {
        tolerance: match lost {
            Some(_) => Tolerance::Torn,
            None => Tolerance::End,
        },
        before: None,
        limits: None,
    };
    let surveyed = survey_all(set, manner, status)?;
    let cut = |surveys: &[Survey]| match lost {
        Some(Durability::Relaxed) => cut_after_loss(set, surveys),
        Some(Durability::Always) => Ok(CutTo::Seals),
        None => Ok(CutTo::Ends),
    };
    judge_surveyed(surveyed, cut)
}

/// The same for logs that may be damaged anywhere: all are cut before the first append that may depend on a damaged one.
///
/// Logs without numbered appends are cut to the moment before the first damaged append, or to the last
/// complete epoch if that is later or the moment is unknown. Without either, each keeps all that can be read: shards may then
/// differ in their last writes, and nothing else is lost.
pub(super) fn judge_damaged(set: &Logs<'_>, status: &Status) -> Result<Judged, Halt> {
    let mut manner = Manner {
        tolerance: Tolerance::Anything,
        before: None,
        limits: None,
    };
    let surveyed = survey_all(set, manner, status)?;
    let damaged = surveyed.iter().filter(|one| one.damage.is_some());
    // `None` sorts first: a damaged log without a moment.
    let first = damaged.map(|one| one.survey.moment()).min();
    let Some(moment) = first.filter(|_| surveyed.len() > 1) else {
        return judge_surveyed(surveyed, |_| Ok(CutTo::Ends));
    };
    if surveyed.iter().any(|one| one.survey.is_numbered) {
        let judged = judge_surveyed(surveyed, |surveys| {
            set.extend(surveys, cut_to_last_epoch(surveys).unwrap_or(CutTo::Start))
        })?;
        // A survey remembers only the transactions near its end.
        let limited = Manner {
            limits: Some(&judged.verdict.keep),
            ..manner
        };
        let kept = judge_surveyed(survey_all(set, limited, status)?, |_| Ok(CutTo::Ends))?;
        return Ok(Judged {
            damaged: judged.damaged,
            ..kept
        });
    }
    // The last readable moment of a rarely written log can be long before the damage. A later epoch proves that it was idle.
    let judged = judge_surveyed(surveyed, |surveys| {
        let is_later = |cut: &CutTo| matches!(cut, CutTo::Epoch(epoch) if epoch.moment >= moment);
        Ok(cut_to_last_epoch(surveys)
            .filter(is_later)
            .unwrap_or(CutTo::Ends))
    })?;
    if moment.is_none() || judged.verdict.cut_to_epoch.is_some() {
        return Ok(judged);
    }
    manner.before = moment;
    Ok(Judged {
        damaged: judged.damaged,
        ..judge_surveyed(survey_all(set, manner, status)?, |_| Ok(CutTo::Ends))?
    })
}

fn survey_all(set: &Logs<'_>, manner: Manner<'_>, status: &Status) -> Result<Vec<Surveyed>, Halt> {
    let shards: Vec<usize> = (0..set.generation.shards).collect();
    in_parallel(shards, status, |shard| {
        let files = set.incrementals(shard);
        // Startup fails on a missing file when it syncs, even beyond the valid part of the log.
        for path in files {
            Counted::open(path, status)?;
        }
        let limit = manner.limits.map(|limits| limits[shard]);
        if manner.tolerance != Tolerance::Anything {
            return survey(set, files, limit, manner, status, &mut |_| Ok(()));
        }
        let mut examiner = Examiner::new(shard, set.generation.shards);
        survey(set, files, limit, manner, status, &mut |args| {
            examiner.examine(args)
        })
    })
}

fn judge_surveyed(
    surveyed: Vec<Surveyed>,
    cut: impl FnOnce(&[Survey]) -> Result<CutTo, Halt>,
) -> Result<Judged, Halt> {
    let damaged = surveyed
        .iter()
        .enumerate()
        .filter_map(|(shard, one)| {
            let (path, reason) = one.damage.clone()?;
            Some((shard, path, reason))
        })
        .collect();
    let ends = surveyed
        .iter()
        .map(|one| (one.survey.end(), one.ends_whole))
        .collect();
    let surveys: Vec<Survey> = surveyed.into_iter().map(|one| one.survey).collect();
    let cut = cut(&surveys)?;
    Ok(Judged {
        damaged,
        number_max: surveys
            .iter()
            .map(|survey| survey.number_max)
            .max()
            .unwrap_or(0),
        verdict: decide(&surveys, cut),
        ends,
    })
}

fn survey(
    set: &Logs<'_>,
    files: &[PathBuf],
    limit: Option<Position>,
    manner: Manner<'_>,
    status: &Status,
    examine: &mut dyn FnMut(&Args<'_>) -> Result<(), String>,
) -> Result<Surveyed, Halt> {
    let tolerance = manner.tolerance;
    let mut survey = Survey::new(Reading {
        strict: tolerance == Tolerance::Torn,
        all_epochs: tolerance == Tolerance::Anything,
        before: manner.before,
    });
    let mut damage = None;
    for (at, path) in files.iter().enumerate() {
        let is_last = at + 1 == files.len();
        let length = match is_last {
            true => set
                .length(path)
                .map_err(|error| failed("read", path, &error))?,
            false => u64::MAX,
        };
        let length = match limit {
            Some(limit) if at > limit.file => break,
            Some(limit) if at == limit.file => length.min(limit.offset),
            _ => length,
        };
        let file = Counted::new(set.open(path), path, status)?
            .uncounted()
            .take(length);
        let ends_whole = match survey.read_examined(at, file, examine) {
            Ok(is_whole) => is_whole,
            Err(LogProblem::Malformed { offset, reason }) => {
                let is_fine = match tolerance {
                    Tolerance::End => false,
                    Tolerance::Torn => is_torn(&survey, path, offset)?,
                    Tolerance::Anything => {
                        damage = Some((path.clone(), format!("at offset {offset}: {reason}")));
                        true
                    }
                };
                if !is_fine {
                    return Err(Halt::Malformed {
                        path: path.clone(),
                        offset,
                        reason,
                    });
                }
                false
            }
            Err(LogProblem::Truncated { .. }) => false,
            Err(LogProblem::Disk(_)) if status.stopping.load(Relaxed) => return Err(Halt::Stopped),
            Err(LogProblem::Disk(error)) => return Err(failed("read", path, &error)),
        };
        if survey.has_stopped() {
            break;
        }
        if ends_whole {
            continue;
        }
        // After a power loss unsynced data may be missing at the end of any file, and the log ends there. Otherwise only the
        // last file can be incomplete.
        if !is_last && tolerance == Tolerance::End {
            return Err(Halt::Fatal(format!(
                "Fatal error: the truncated file is not the last file: {} is truncated at offset {}",
                path.display(),
                survey.end().offset
            )));
        }
        if !is_last && tolerance == Tolerance::Anything && damage.is_none() {
            let reason = format!(
                "at offset {}: it is truncated, and is not the last file",
                survey.end().offset
            );
            damage = Some((path.clone(), reason));
        }
        return Ok(Surveyed {
            survey,
            ends_whole,
            damage,
        });
    }
    Ok(Surveyed {
        survey,
        ends_whole: true,
        damage,
    })
}

/// Whether unreadable data is the result of a power loss: there is a hole, and not more epochs follow than may have been partly
/// on disk.
fn is_torn(survey: &Survey, path: &Path, offset: u64) -> Result<bool, Halt> {
    let look = || -> std::io::Result<bool> {
        // An append is a whole unit, so the missing part of a sector begins where a unit does.
        if !damage::is_zero_at(path, offset)? && !damage::has_hole(path, offset, u64::MAX)? {
            return Ok(false);
        }
        // An epoch that is known already can only be text within a value.
        let known = survey.last_epoch().unwrap_or(0);
        let new = damage::epochs_after(path, offset)?;
        Ok(new.iter().filter(|number| **number > known).count() <= EPOCHS_UNSURE)
    };
    look().map_err(|error| failed("read", path, &error))
}

/// Where to cut after a power loss: at the last complete epoch, or as far after it as is provably consistent.
fn cut_after_loss(set: &Logs<'_>, surveys: &[Survey]) -> Result<CutTo, Halt> {
    let Some(cut) = cut_to_last_epoch(surveys) else {
        return Err(Halt::Fatal(format!(
            "None of the recent epochs in '{}' is complete: one of the logs is corrupt or was replaced. Restore the \
             directory from a backup, or inspect it with 'slotwise-dump check'.",
            set.directory.display()
        )));
    };
    if let [survey] = surveys {
        // A single log may be kept to its end if nothing is missing after the last epoch. That holds only within the epoch's
        // file, since the next file may exist although the end of this one is lost. A value full of zeros looks like missing
        // data; then the numbers of the appends decide.
        let proven = match &cut {
            CutTo::Epoch(epoch) => epoch.ends[0],
            _ => Position::default(),
        };
        let has_gap = proven.file < survey.end().file;
        let hole = hole_between(set, 0, proven, survey.end());
        if !has_gap && !hole.map_err(|error| failed("read", set.directory, &error))? {
            return Ok(CutTo::Ends);
        }
    }
    set.extend(surveys, cut)
}

/// Whether a shard's log has a hole between two positions.
fn hole_between(
    set: &Logs<'_>,
    shard: usize,
    from: Position,
    to: Position,
) -> std::io::Result<bool> {
    for (at, path) in set.incrementals(shard).iter().enumerate() {
        if at < from.file || at > to.file {
            continue;
        }
        let first = if at == from.file { from.offset } else { 0 };
        let last = if at == to.file { to.offset } else { u64::MAX };
        if damage::has_hole(path, first, last)? {
            return Ok(true);
        }
    }
    Ok(false)
}
