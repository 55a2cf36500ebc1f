//! Describes files without a server (`slotwise-dump info`).
//!
//! It changes nothing in the directories it reads.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use slotwise_foundation::codec::code::AUX_MIGRATE_INTENT;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::annotation::{EpochMarker, TransactionMark};
use slotwise_store::persistence::aof::manifest::{Durability, FileKind, Manifest};
use slotwise_store::persistence::aof::reader::{Item, LogProblem, LogReader};
use slotwise_store::persistence::compression::is_compressed;
use slotwise_store::persistence::file::directory_of;
use slotwise_store::persistence::parts;
use slotwise_store::persistence::rdb::{Event, Limits, Reader};
use slotwise_store::persistence::snapshot_input::SnapshotInput;
use slotwise_store::persistence::streams::{MARK_BYTES, is_mark, is_stream, open_input};

use super::feed::{MAGIC_BYTES, is_snapshot};
use super::source::{Found, Source, aof_listing, cannot_read, has_extension};
use super::{defects, history};

pub use super::source::snapshot_names;

/// What there is at a path.
#[derive(Debug, Default)]
pub struct Description {
    /// The files and their contents.
    pub text: String,
    /// What is missing or corrupt, one sentence each.
    pub problems: Vec<String>,
}

/// Why a file cannot be read to its end.
struct Problem {
    text: String,
    /// If the problem is in a log: where its last complete command or transaction ends.
    complete_end: Option<u64>,
    /// The log only lacks the rest of a command or transaction.
    is_truncation: bool,
}

impl Problem {
    fn outside_log(text: String) -> Problem {
        Problem {
            text,
            complete_end: None,
            is_truncation: false,
        }
    }
}

/// Describes what there is at a path.
pub fn info(path: &Path) -> Result<Description, String> {
    let mut description = Description::default();
    if is_stream(path) {
        let (lines, problem) = look(path).map_err(|error| cannot_read(path, &error))?;
        if let Some(problem) = problem {
            return Err(format!("'{}': {}", path.display(), problem.text));
        }
        description.text = lines.join("\n") + "\n";
        return Ok(description);
    }
    if path.is_file() && !has_extension(path, "manifest") {
        description.add_file(path, "");
        // Only the logs that a manifest lists begin empty.
        let may_be_empty = has_extension(path, "aof") && aof_listing(path).is_some();
        if !may_be_empty && size_of(path) == 0 {
            description.problems.push(defects::emptiness(path));
        }
        return Ok(description);
    }
    let found = Found::at(path)?;
    match &found.source {
        Source::Own(path, manifest) => {
            description.add_own_aof(directory_of(path), manifest, found.source.is_live());
            let (range, problems) = history::describe_range(path)
                .unwrap_or_else(|error| ("unknown".to_owned(), vec![error]));
            description.problems.extend(problems);
            description.add_line(format_args!("Recoverable range: {range}"));
        }
        Source::Redis(path, files) => {
            description.add_line(format_args!("Redis append-only files: {}", path.display()));
            description.add_files(files);
        }
        Source::Snapshot(files) => {
            description.add_line(format_args!("{} snapshots", files.len()));
            description.add_files(files);
        }
    }
    if let Some(name) = found
        .snapshot
        .as_ref()
        .filter(|name| name.starts_with(path))
    {
        description.add_line("Snapshot beside the append-only files:");
        description.add_files(&parts::all(name));
        description.problems.extend(found.rival().err());
    }
    if description.problems.is_empty() {
        description.problems = defects::of_logs(&found.source).unwrap_or_else(|error| vec![error]);
    }
    description
        .problems
        .extend(defects::of_names(&found.source));
    description.problems.extend(found.marked_defects());
    Ok(description)
}

impl Description {
    fn add_line(&mut self, line: impl Display) {
        let _ = writeln!(self.text, "{line}"); // writing to a string cannot fail
    }

    fn add_files(&mut self, files: &[PathBuf]) {
        for file in files {
            self.add_file(file, "  ");
        }
    }

    /// Describes a file that must be complete, unless a server is appending to it.
    fn add_file(&mut self, path: &Path, indent: &str) {
        let is_unfinished_write = |problem: &Problem| {
            let end = problem.complete_end.filter(|_| problem.is_truncation);
            end.is_some_and(|end| defects::is_being_appended(path, end))
        };
        let problem = self.add_contents(path, indent);
        self.add_problem(
            path,
            problem.filter(|problem| !is_unfinished_write(problem)),
        );
    }

    fn add_problem(&mut self, path: &Path, problem: Option<Problem>) {
        let line = |problem: Problem| format!("{}: {}", path.display(), problem.text);
        self.problems.extend(problem.map(line));
    }

    /// Describes the readable part of a file.
    fn add_contents(&mut self, path: &Path, indent: &str) -> Option<Problem> {
        self.add_line(format_args!(
            "{indent}{} ({} bytes)",
            path.display(),
            size_of(path)
        ));
        let (lines, problem) = match look(path) {
            Ok(seen) => seen,
            Err(error) => return Some(Problem::outside_log(error.to_string())),
        };
        for line in lines {
            self.add_line(format_args!("{indent}  {line}"));
        }
        problem
    }

    fn add_own_aof(&mut self, directory: &Path, manifest: &Manifest, is_live: bool) {
        let durability = match manifest.durability {
            _ if manifest.has_journal => {
                "acknowledged writes are on disk, the latest of them in the journal"
            }
            Durability::Always => "acknowledged writes are on disk",
            Durability::Relaxed => "acknowledged writes are on disk within two seconds",
        };
        self.add_line(format_args!(
            "Append-only files of Slotwise: {}",
            directory.display()
        ));
        self.add_line(format_args!("  boot id {}; {durability}", manifest.boot));
        for taken in &manifest.taken {
            self.add_line(format_args!(
                "  supersedes {} ({} bytes)",
                taken.name, taken.bytes
            ));
        }
        for generation in &manifest.generations {
            self.add_line(format_args!(
                "  generation {}, written with {} shards",
                generation.number, generation.shards
            ));
            for file in &generation.files {
                let kind = match file.kind {
                    FileKind::Base => "base",
                    FileKind::Incremental => "log",
                };
                self.add_line(format_args!("    shard {}, {kind}:", file.shard));
                let path = directory.join(&file.name);
                let problem = self.add_contents(&path, "      ");
                // A running server may complete a log, and the journal may repair it. `defects::of_logs` knows about both.
                let is_undecided = |problem: &Problem| {
                    let awaits_journal =
                        manifest.has_journal && !is_live && problem.complete_end.is_some();
                    file.kind == FileKind::Incremental && (problem.is_truncation || awaits_journal)
                };
                self.add_problem(&path, problem.filter(|problem| !is_undecided(problem)));
            }
        }
    }
}

fn size_of(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// Checks that a snapshot or a log can be read to its end; the error has the offset.
pub fn readable(path: &Path) -> Result<(), String> {
    let (_, problem) = look(path).map_err(|error| cannot_read(path, &error))?;
    problem.map_or(Ok(()), |problem| Err(problem.text))
}

/// The length to which a log must be truncated to become readable. `None` if it is readable, or if that does not help.
pub(super) fn repaired_length(path: &Path) -> Option<u64> {
    let problem = look(path).ok()?.1.filter(|_| !is_compressed(path))?;
    // A file that is corrupt from its first command on may be no log at all.
    problem
        .complete_end
        .filter(|end| *end > 0 || problem.is_truncation)
}

/// Whether a complete command or transaction begins at this offset of a log.
pub(super) fn has_unit_at(path: &Path, offset: u64) -> bool {
    let open = || -> io::Result<File> {
        let mut file = File::open(path)?;
        file.seek(SeekFrom::Start(offset))?;
        Ok(file)
    };
    open().is_ok_and(|file| {
        look_at_log(file, offset, &mut Vec::new())
            .is_none_or(|problem| problem.complete_end > Some(offset))
    })
}

/// The content of a file, and the error that keeps it from being read to its end, if any.
fn look(path: &Path) -> io::Result<(Vec<String>, Option<Problem>)> {
    let mut file = SnapshotInput::open(open_input(path)?)?;
    let mut first = Vec::new();
    (&mut file).take(MAGIC_BYTES).read_to_end(&mut first)?;
    let mut lines = Vec::new();
    if !is_snapshot(&first) && !is_stream(path) {
        let problem = look_at_log(first.chain(file), 0, &mut lines);
        return Ok((lines, problem));
    }
    let (end, rest) = match look_at_snapshot(first.chain(&mut file), &mut lines)? {
        Ok(ended) => ended,
        Err(problem) => return Ok((lines, Some(Problem::outside_log(problem)))),
    };
    let end = file.finish(end)?;
    let (mut rest, mut next) = (rest.chain(file), Vec::new());
    (&mut rest)
        .take(MARK_BYTES as u64 + 1)
        .read_to_end(&mut next)?;
    let has_log = !next.is_empty() && !is_mark(&next);
    let problem = has_log
        .then(|| look_at_log(next.chain(rest), end, &mut lines))
        .flatten();
    Ok((lines, problem))
}

/// The content of a snapshot, and where it ends and what was read beyond that, or what is wrong with it.
fn look_at_snapshot(
    mut input: impl Read,
    lines: &mut Vec<String>,
) -> io::Result<Result<(u64, Vec<u8>), String>> {
    let mut reader = Reader::new(Limits::of(&Config::default()), true);
    let mut chunk = vec![0; 1 << 20];
    let mut keys: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    let mut functions = 0;
    let mut facts = Vec::new();
    let outcome = loop {
        match reader.next_event() {
            Ok(Event::More) => match input.read(&mut chunk)? {
                0 => reader.end(),
                got => reader.feed(&chunk[..got]),
            },
            Ok(Event::Aux(name, _)) if name == AUX_MIGRATE_INTENT => {}
            Ok(Event::Aux(name, value)) => {
                let (name, value) = (
                    String::from_utf8_lossy(&name),
                    String::from_utf8_lossy(&value),
                );
                facts.push(format!("{name} {value}"));
            }
            Ok(Event::Function(_)) => functions += 1,
            Ok(Event::Key(loaded)) => {
                let (count, volatile) = keys.entry(loaded.db).or_default();
                *count += 1;
                *volatile += u64::from(loaded.expire_at.is_some());
            }
            Ok(Event::Catalog(catalog)) => facts.push(match catalog.indexes.len() {
                0 if !catalog.stamps.is_empty() => {
                    format!("{} versions of search definitions", catalog.stamps.len())
                }
                0 => format!("{} spelling dictionaries", catalog.dictionaries.len()),
                indexes => format!("{indexes} search indexes"),
            }),
            Ok(Event::ModuleAux(skipped)) => {
                facts.push(format!("data of module {}", skipped.id.name()))
            }
            Ok(Event::Sizes(..)) => {}
            Ok(Event::End) => break Ok(()),
            Err(problem) => break Err(problem),
        }
    };
    lines.push(format!(
        "snapshot, version {}: {}",
        reader.version(),
        facts.join(", ")
    ));
    for (db, (count, volatile)) in keys {
        lines.push(format!("db {db}: {count} keys, {volatile} with an expiry"));
    }
    if functions > 0 {
        lines.push(format!("{functions} function libraries"));
    }
    Ok(match outcome {
        Ok(()) => Ok((reader.offset(), reader.rest().to_vec())),
        Err(problem) => Err(format!("it cannot be read on: {problem}")),
    })
}

fn look_at_log(input: impl Read, offset: u64, lines: &mut Vec<String>) -> Option<Problem> {
    let mut reader = LogReader::new(input, offset);
    let (mut commands, mut steps, mut epochs) = (0u64, 0u64, 0u64);
    let mut first_second = None;
    let mut last_second = None;
    let mut complete_end = offset;
    let mut is_in_transaction = false;
    let problem = loop {
        match reader.next_item() {
            Ok(Some(Item::Command(args))) => {
                commands += 1;
                is_in_transaction = args.is(0, "multi") || is_in_transaction && !args.is(0, "exec");
            }
            Ok(Some(Item::Annotation(text))) => {
                steps += u64::from(TransactionMark::parse(text).is_some());
                epochs += u64::from(EpochMarker::parse(text).is_some());
                if let Some(second) = text.strip_prefix(slotwise_store::effect::TIME_MARK) {
                    let second = String::from_utf8_lossy(second).into_owned();
                    first_second.get_or_insert(second.clone());
                    last_second = Some(second);
                }
            }
            Ok(None) => {
                break is_in_transaction.then_some(LogProblem::Truncated {
                    offset: complete_end,
                });
            }
            Err(problem) => break Some(problem),
        }
        if !is_in_transaction {
            complete_end = reader.offset();
        }
    };
    lines.push(format!(
        "log: {commands} commands, parts of {steps} cross-shard transactions, {epochs} epochs"
    ));
    if let (Some(first), Some(last)) = (first_second, last_second) {
        lines.push(format!("written from Unix time {first} to {last}"));
    }
    problem.map(|problem| Problem {
        text: problem.to_string(),
        complete_end: (!matches!(problem, LogProblem::Disk(_))).then_some(complete_end),
        is_truncation: matches!(problem, LogProblem::Truncated { .. }),
    })
}
