//! Checks files without a server, and repairs what can be repaired (`slotwise-dump check`).
//!
//! The verdict comes from running the recovery of startup without its writes, so the two cannot disagree. The rest of this file
//! only explains the verdict and plans a repair.
//!
//! It reports what a start would handle by itself (an incomplete unit or transaction). Damage in a log, which stops a start,
//! can be repaired by dropping what was written after it, on all shards together, so that the rest is one consistent moment;
//! only the operator may decide that. Files are copied before they are changed.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::data_file::{self, copy_access};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::dropped;
use slotwise_store::persistence::aof::hold::{Held, hold_for_repair};
use slotwise_store::persistence::aof::journal::Replay;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::file::directory_of;
use slotwise_store::persistence::output_file::OutputFile;

use super::choice::own_manifest;
use super::export::refuse_if_open;
use super::foreign::log_corrupt_tail;
use super::judge::{Ending, Judged, judge, judge_damaged};
use super::own::{Logs, failed, note_truncation, read_journal};
use super::rebuild::lost_manifest;
use super::source::{Found, Latest, Source, aof_listing, databases_used};
use super::{Halt, defects, inspect, shortened};

/// Follows the name of a file in that of the copy which a repair makes.
pub(super) const BEFORE_FIX: &str = ".before-fix-";

/// The result of a check.
#[derive(Debug, Default)]
pub struct Findings {
    /// The problems, one sentence each.
    pub lines: Vec<String>,
    /// Remarks that do not affect the verdict.
    pub notes: Vec<String>,
    /// A start would refuse the files.
    pub stops_start: bool,
    /// The possible repair; `None` if there is nothing to repair, or no way to.
    pub mend: Option<Mend>,
}

impl Findings {
    /// Whether no problem was found.
    pub fn is_clean(&self) -> bool {
        self.lines.is_empty()
    }
}

/// Changes that make files loadable.
#[derive(Debug, Default)]
pub struct Mend {
    /// The path of the manifest, or of an AOF that is a single file.
    path: PathBuf,
    /// Files to truncate, each with its new length.
    cuts: Vec<(PathBuf, u64)>,
    /// The journal, which is moved into the logs before they are copied and truncated.
    journal: Replay,
    /// The new manifest, if it changes: rebuilt, or without the journal and the generations after the damage.
    manifest: Option<Manifest>,
    /// The files of those generations. A server reuses their names.
    dropped: Vec<PathBuf>,
    /// The repair may drop acknowledged writes, not just an incomplete end.
    loses_writes: bool,
    /// The logs lost data in a crash. Until all are truncated, the manifest must keep telling startup about that crash.
    truncates_first: bool,
    /// The manifest was lost.
    is_rebuilt: bool,
}

impl Mend {
    /// Describes the changes, one line each.
    pub fn describe(&self) -> Vec<String> {
        let mut lines: Vec<String> = self
            .cuts
            .iter()
            .map(|(path, keep)| {
                let size = self.length(path);
                format!(
                    "truncate {} from {size} to {keep} bytes ({} dropped)",
                    path.display(),
                    size.saturating_sub(*keep)
                )
            })
            .collect();
        if self.journal.truncates() || !self.journal.problems.is_empty() {
            lines.push(
                "complete the logs from the journal as far as possible, and drop the rest"
                    .to_owned(),
            );
        }
        if !self.dropped.is_empty() {
            lines.push("remove the generations after the corruption from the manifest".to_owned());
        }
        for generation in self
            .manifest
            .iter()
            .filter(|_| self.is_rebuilt)
            .flat_map(|it| &it.generations)
        {
            let (number, files, shards) =
                (generation.number, generation.files.len(), generation.shards);
            lines.push(format!(
                "list generation {number} in a new manifest: {files} files of {shards} shards"
            ));
        }
        lines
    }

    fn length(&self, path: &Path) -> u64 {
        self.journal
            .length(path)
            .unwrap_or_else(|| fs::metadata(path).map_or(0, |it| it.len()))
    }

    fn dropped_bytes(&self) -> u64 {
        let ends = self
            .cuts
            .iter()
            .map(|(path, keep)| self.length(path).saturating_sub(*keep));
        ends.chain(self.dropped.iter().map(|path| self.length(path)))
            .sum()
    }

    /// Makes the changes. Each changed file is copied first, to a name with the present time; returns these names. The caller
    /// must have held the [`lock`] since before the check.
    pub fn apply(self) -> io::Result<Vec<PathBuf>> {
        self.journal.apply()?;
        let stamp = unix_ms();
        let mut copies = Vec::new();
        let mut keep_copy = |path: &Path| -> io::Result<()> {
            let mut name = path.file_name().unwrap_or_default().to_owned();
            name.push(format!("{BEFORE_FIX}{stamp}"));
            let copy = path.with_file_name(name);
            fs::copy(path, &copy)?;
            let file = fs::File::open(&copy)?;
            copy_access(path, &file)?;
            file.sync_all()?;
            copies.push(copy);
            Ok(())
        };
        for path in self.cuts.iter().map(|(path, _)| path).chain(&self.dropped) {
            keep_copy(path)?;
        }
        if self.manifest.is_some() && self.path.exists() {
            keep_copy(&self.path)?;
        }
        self.change_files(|path, length| {
            let file = fs::OpenOptions::new().write(true).open(path)?;
            file.set_len(length.min(file.metadata()?.len()))?;
            file.sync_all()
        })?;
        self.dropped.iter().try_for_each(fs::remove_file)?;
        Ok(copies)
    }

    fn change_files(&self, truncate: fn(&Path, u64) -> io::Result<()>) -> io::Result<()> {
        let mut files = self
            .manifest
            .iter()
            .flat_map(|it| &it.generations)
            .flat_map(|it| &it.files);
        if let Some(model) = files.next().filter(|_| !self.path.exists()) {
            // The server may run as another user.
            copy_access(
                &self.path.with_file_name(&model.name),
                &data_file::create(&self.path)?,
            )?;
        }
        if self.loses_writes {
            copy_access(&self.path, &data_file::create(&repair_marker(&self.path))?)?;
        }
        sys::sync_directory(directory_of(&self.path))?;
        let truncate_all = || {
            self.cuts
                .iter()
                .try_for_each(|(path, length)| truncate(path, *length))
        };
        if self.truncates_first {
            truncate_all()?;
        }
        // Otherwise the manifest comes first: if the repair is interrupted, later generations must not be loaded over truncated logs.
        if let Some(manifest) = &self.manifest {
            for file in manifest
                .generations
                .last()
                .iter()
                .flat_map(|last| &last.files)
            {
                fs::File::open(self.path.with_file_name(&file.name))?.sync_all()?;
            }
            let replace = |mut output: OutputFile| {
                output.write(manifest.to_text().as_bytes())?;
                output.finish()?;
                output.publish()
            };
            let replaced = OutputFile::replacing(&self.path, None).and_then(replace);
            replaced.map_err(io::Error::other)?;
        }
        match self.truncates_first {
            true => Ok(()),
            false => truncate_all(),
        }
    }
}

/// After `halt` has stopped startup, repairs the AOF if that drops less than `aof-load-corrupt-tail-max-size` from all logs together.
/// Returns the manifest to load, or else `halt`.
pub(super) fn drop_corrupt_tail(
    halt: Halt,
    directory: &Path,
    mut manifest: Manifest,
    config: &Config,
    status: &Status,
) -> Result<Manifest, Halt> {
    let (Halt::Malformed { path: corrupt, .. }, limit @ 1..) =
        (&halt, config.aof_load_corrupt_tail_max_size)
    else {
        return Err(halt);
    };
    let path = directory.join(manifest.name());
    // The first attempt may have applied the journal.
    if let Ok(Some(stored)) = own_manifest(&path) {
        (manifest.boot, manifest.has_journal) = (stored.boot, stored.has_journal);
    }
    let Some(repair) = explain(&path, &manifest, false)?.mend else {
        return Err(halt);
    };
    let bytes = repair.dropped_bytes();
    if bytes >= limit {
        log::warn!(
            "A repair would drop {bytes} bytes, but aof-load-corrupt-tail-max-size is {limit}"
        );
        return Err(halt);
    }
    log_corrupt_tail(corrupt, bytes);
    note_truncation(config, status)?;
    let repaired = repair
        .journal
        .apply()
        .and_then(|()| repair.change_files(dropped::truncate));
    repaired.map_err(|error| failed("repair the AOF in", directory, &error))?;
    status.load_done.store(0, Relaxed);
    Ok(repair.manifest.unwrap_or(manifest))
}

/// Finds the data set at a path, and says whether its manifest had to be rebuilt. A file of an AOF stands for the whole AOF, since it
/// can be neither judged nor repaired by itself.
fn find(path: &Path) -> Result<(Found, bool), String> {
    if let Some(aof) = path.is_file().then(|| aof_listing(path)).flatten() {
        return Ok((Found::named(aof), false));
    }
    Found::at(path)
        .map(|found| (found, false))
        .or_else(|problem| {
            let (path, manifest) = lost_manifest(path)?.ok_or(problem)?;
            Ok((Found::named(Source::Own(path, manifest)), true))
        })
}

/// The empty file by which a repair tells the next startup that the AOF with this manifest lacks acknowledged writes.
pub fn repair_marker(manifest: &Path) -> PathBuf {
    let mut path = manifest.as_os_str().to_owned();
    path.push(".repaired");
    path.into()
}

/// Keeps servers away from the AOF at a path until the result is dropped. Fails if one is using it.
pub fn lock(path: &Path) -> Result<Vec<Held>, String> {
    let source = find(path)?.0.source;
    let Source::Own(path, manifest) = &source else {
        // Redis takes no locks.
        let mut files = source.files();
        files.push(source.path().to_owned());
        return refuse_if_open(&files).map(|()| Vec::new());
    };
    // After a change of `dir` the files are in several directories.
    let files = source.files();
    let directories = files
        .iter()
        .chain([path])
        .filter_map(|file| fs::canonicalize(directory_of(file)).ok());
    let hold = |directory: &PathBuf| {
        hold_for_repair(directory, manifest.prefix().unwrap_or_default()).map_err(|error| {
            format!(
                "Can't repair '{}': {error}. Nothing was changed.",
                directory.display()
            )
        })
    };
    directories
        .collect::<BTreeSet<_>>()
        .iter()
        .map(hold)
        .collect()
}

/// Checks the files at a path.
pub fn check(path: &Path) -> Result<Findings, String> {
    check_files(path, is_live(path))
}

/// The same for a caller that holds the [`lock`], which would otherwise look like that of a running server.
pub fn check_locked(path: &Path) -> Result<Findings, String> {
    check_files(path, false)
}

fn check_files(path: &Path, is_live: bool) -> Result<Findings, String> {
    let (found, is_rebuilt) = find(path)?;
    // This precedes the load, during which a running server may stop.
    let of_live_logs = is_live.then(|| defects::of_logs(&found.source));
    let loaded = found.source.load().map(|(data, _)| {
        let databases = databases_used(&data.keyspaces[0]);
        (databases, defects::of_load(&found.source, &data))
    });
    let mut findings = match (&found.source, of_live_logs) {
        (_, Some(defects)) if loaded.is_ok() => Findings {
            lines: defects?,
            ..Findings::default()
        },
        (Source::Own(path, manifest), _) => match explain(path, manifest, loaded.is_ok()) {
            Err(halt) if loaded.is_ok() => return Err(halt.text(true)),
            // If the explanation of a refusal fails, the refusal still stands.
            explained => explained.unwrap_or_default(),
        },
        (Source::Redis(path, files), _) => Findings {
            mend: match &loaded {
                Ok((_, defects)) if defects.is_empty() => None,
                _ => plan_truncation(path, files),
            },
            ..Findings::default()
        },
        (Source::Snapshot(_), _) => Findings::default(),
    };
    if let Ok((databases, defects)) = &loaded {
        findings.lines.extend_from_slice(defects);
        findings.lines.extend(defects::of_names(&found.source));
        findings.notes.extend(databases_note(*databases));
    }
    findings.lines.extend(found.marked_defects());
    if let (true, Source::Own(path, manifest)) = (is_rebuilt, &found.source) {
        findings.lines.insert(
            0,
            format!("{}: the manifest is missing or invalid", path.display()),
        );
        if loaded.is_ok() || findings.mend.is_some() {
            let repair = findings.mend.get_or_insert_default();
            (repair.path, repair.is_rebuilt) = (path.clone(), true);
            repair.manifest.get_or_insert_with(|| manifest.clone());
            findings.notes.push("A rebuilt manifest lists the files that are present. It cannot tell whether others were deleted.".to_owned());
        }
    }
    let refusals = [loaded.err(), found.check_conflicts().err()];
    findings.stops_start = is_rebuilt || refusals.iter().any(Option::is_some);
    let refusals = refusals.iter().flatten();
    findings
        .lines
        .extend(refusals.map(|text| format!("Startup fails with: {text}")));
    check_snapshot_beside(&found, path, &mut findings);
    Ok(findings)
}

/// A note if keys in this many databases need more than the default of `databases`.
pub fn databases_note(used: usize) -> Option<String> {
    (used > Config::default().databases as usize)
        .then(|| format!("The server needs 'databases {used}' or more."))
}

/// The repair of a Redis AOF: as in redis-check-aof, only its last file can be truncated, to its last complete command or transaction.
fn plan_truncation(path: &Path, files: &[PathBuf]) -> Option<Mend> {
    let (last, earlier) = files.split_last()?;
    if defects::is_fragment(path) || !unreadable(earlier).is_empty() {
        return None;
    }
    Some(Mend {
        path: path.to_owned(),
        cuts: vec![(last.clone(), inspect::repaired_length(last)?)],
        ..Mend::default()
    })
}

/// Whether a server is writing the AOF at a path.
pub fn is_live(path: &Path) -> bool {
    find(path).is_ok_and(|(found, _)| found.source.is_live())
}

/// Checks the snapshot that a server with `appendonly yes` skips. Its problems count only if it is below `path`.
fn check_snapshot_beside(found: &Found, path: &Path, findings: &mut Findings) {
    let mut problems = Vec::new();
    match found.rival() {
        Ok(None) => {}
        Ok(Some((snapshot, latest))) => {
            if findings.mend.as_ref().is_some_and(|it| it.loses_writes) {
                findings.notes.push(format!(
                    "The snapshot '{}' may have writes that a repair drops; after a clean shutdown with save points, it has all. To load it instead, \
                     move the AOF directory away. Otherwise the next startup preserves it.",
                    snapshot.path().display()
                ));
            } else if matches!(latest, Latest::Snapshot | Latest::Unknown) {
                findings.notes.push(format!(
                    "'{}' may be newer than the AOF, or restored. A server with 'appendonly yes' does not load it.",
                    snapshot.path().display()
                ));
            }
            if snapshot.path().starts_with(path) {
                problems = unreadable(&snapshot.files());
            }
        }
        Err(text) => problems.push(text),
    }
    let note = |text| format!("The snapshot, which 'appendonly no' needs, is unusable: {text}");
    let is_checked = found
        .snapshot
        .as_ref()
        .is_some_and(|name| name.starts_with(path));
    match is_checked {
        true => findings.lines.extend(problems.into_iter().map(note)),
        false => findings.notes.extend(problems.into_iter().map(note)),
    }
}

/// One line for each file that cannot be read to its end.
fn unreadable(files: &[PathBuf]) -> Vec<String> {
    let problem = |path: &PathBuf| {
        Some(format!(
            "{}: {}",
            path.display(),
            inspect::readable(path).err()?
        ))
    };
    files.iter().filter_map(problem).collect()
}

/// One line for each log that ends within a command or transaction, and is not corrupt before that.
fn truncations(set: &Logs<'_>, judged: &Judged) -> Vec<String> {
    let mut lines = Vec::new();
    for (shard, (end, is_whole)) in judged.ends.iter().enumerate() {
        let is_corrupt = judged.damaged.iter().any(|(other, ..)| *other == shard);
        if !is_whole && !is_corrupt {
            lines.push(defects::truncation(
                &set.incrementals(shard)[end.file],
                end.offset,
            ));
        }
    }
    lines
}

/// Describes what startup drops if it `starts`, or else the corruption and its repair.
pub(super) fn explain(path: &Path, manifest: &Manifest, starts: bool) -> Result<Findings, Halt> {
    let directory = directory_of(path);
    let mut all_cuts = Vec::new();
    let mut findings = Findings::default();
    let status = Status::default();
    let journal = read_journal(directory, manifest)?;
    findings.lines.clone_from(&journal.problems);
    if journal.truncates() {
        let line = "the logs are truncated after the journal's last complete write; what follows was not acknowledged";
        findings.lines.push(line.to_owned());
    }
    let last = manifest.generations.len();
    for (at, generation) in manifest.generations.iter().enumerate() {
        let set = Logs::new(directory, generation, at + 1 == last, &journal);
        let missing = generation
            .files
            .iter()
            .filter(|file| !directory.join(&file.name).is_file());
        for file in missing {
            findings.stops_start = true;
            findings.lines.push(format!(
                "{}: listed in the manifest but missing. Restore it from a backup",
                file.name
            ));
        }
        for shard in 0..generation.shards {
            if let Some(base) = set.base(shard).filter(|base| !starts && base.is_file())
                && let Err(text) = inspect::readable(&base)
            {
                findings.stops_start = true;
                findings.lines.push(format!(
                    "{}: {text}. A base file cannot be repaired: restore it from a backup",
                    base.display()
                ));
            }
        }
        if findings.stops_start {
            return Ok(findings);
        }
        let ending = match set.is_last {
            true => Ending::of(manifest, &journal),
            false => Ending::Synced,
        };
        // A start handles what a power loss leaves by itself; only what it cannot handle is damage.
        let judged = match starts {
            true => judge(&set, ending, &status)?,
            false => judge_damaged(&set, ending, &status)?,
        };
        if starts && !set.is_last {
            findings.lines.extend(truncations(&set, &judged));
            if judged.verdict.steps_dropped > 0 {
                findings.lines.push(format!(
                    "generation {} has incomplete transactions, so one of its logs has lost its end. A server loads what is left",
                    generation.number
                ));
            }
            continue;
        }
        if starts && let Some(problem) = shortened::lost_writes(manifest, &set, &judged) {
            let line = format!("{problem}. Restore the directory from a backup");
            findings.lines.push(line);
        }
        let mut is_broken = !judged.damaged.is_empty()
            || !starts && judged.may_lack_appends
            || !set.is_last && judged.verdict.steps_dropped > 0;
        for (_, path, reason) in &judged.damaged {
            findings
                .lines
                .push(format!("{}: corrupt {reason}", path.display()));
        }
        let truncated = truncations(&set, &judged);
        is_broken |= !set.is_last && !truncated.is_empty();
        findings.lines.extend(truncated);
        if judged.verdict.steps_dropped > 0 {
            findings.lines.push(format!(
                "{} parts of cross-shard transactions are incomplete; no write from that point on was acknowledged",
                judged.verdict.steps_dropped
            ));
        }
        let mut cuts = set.cuts(&judged.verdict.keep);
        if let Some(epoch) = judged.verdict.cut_to_epoch
            && (is_broken || !cuts.is_empty())
        {
            let why = match is_broken {
                true => "to keep the shards consistent, their logs are truncated to",
                false => {
                    "the machine crashed or lost power; the data on disk for all shards ends at"
                }
            };
            findings.lines.push(format!("{why} epoch {epoch}"));
        }
        if judged.may_lack_appends && findings.is_clean() && !cuts.is_empty() {
            findings.lines.push("the machine crashed or lost power, or its disk failed; the writes after the first missing one are dropped".to_owned());
        }
        if findings.is_clean() {
            let line = |(path, offset): &(PathBuf, u64)| {
                format!(
                    "{}: the data after offset {offset} is invalid",
                    path.display()
                )
            };
            findings.lines.extend(cuts.iter().map(line));
        }
        let is_damaged = |path: &Path| judged.damaged.iter().any(|(_, other, _)| other == path);
        if judged.verdict.cut_to_epoch.is_none()
            && is_broken
            && cuts.iter().any(|(path, _)| !is_damaged(path))
        {
            let line =
                "the other logs are truncated to the same point to keep the shards consistent";
            findings.lines.push(line.to_owned());
        }
        if is_broken && !set.is_last {
            findings.lines.push(format!(
                "the generations after {} depend on the corrupt data, so they are dropped too",
                generation.number
            ));
        }
        // Corrupt files come last, so that an interrupted repair still stops startup.
        cuts.cold_sort_by_key(|(path, _)| is_damaged(path));
        all_cuts.extend(cuts);
        let lacks_journal = set.is_last && !journal.problems.is_empty();
        if !all_cuts.is_empty() || is_broken || lacks_journal || set.is_last && journal.truncates()
        {
            let (kept, dropped) =
                manifest
                    .generations
                    .split_at(if is_broken { at + 1 } else { last });
            // Unless the manifest says that the logs are synced, the next start would take the truncations for lost appends.
            let was_crash = !matches!(ending, Ending::Synced);
            let was_loss = was_crash && (judged.may_lack_appends || is_broken);
            let truncates_first = was_loss && !manifest.has_journal;
            let is_changed = !dropped.is_empty() || manifest.has_journal || was_crash;
            let manifest = is_changed.then(|| Manifest {
                has_journal: false,
                generations: kept.to_vec(),
                boot: String::new(), // the repair syncs the files first
                ..manifest.clone()
            });
            let dropped = dropped
                .iter()
                .flat_map(|one| &one.files)
                .map(|file| directory.join(&file.name));
            findings.mend = Some(Mend {
                path: path.to_owned(),
                cuts: all_cuts.clone(),
                journal: journal.clone(),
                loses_writes: is_broken || lacks_journal || was_loss,
                truncates_first,
                is_rebuilt: false,
                manifest,
                dropped: dropped.filter(|file| file.is_file()).collect(),
            });
        }
        if is_broken {
            break;
        }
    }
    Ok(findings)
}
