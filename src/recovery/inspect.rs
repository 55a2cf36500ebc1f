//! Describes files without a server (`slotwise-dump info`).
//!
//! It changes nothing in the directories it reads.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::fs;
use std::io::{self, Read};
use std::path::Path;

use slotwise_foundation::codec::code::AUX_MIGRATE_INTENT;
use slotwise_foundation::config::Config;
use slotwise_store::persistence::aof::annotation::{EpochMarker, TransactionMark};
use slotwise_store::persistence::aof::manifest::{Durability, FileKind, Manifest};
use slotwise_store::persistence::aof::reader::{Item, LogReader};
use slotwise_store::persistence::file::directory_of;
use slotwise_store::persistence::parts;
use slotwise_store::persistence::rdb::{Event, Limits, Reader};
use slotwise_store::persistence::snapshot_input::SnapshotInput;
use slotwise_store::persistence::streams::{MARK_BYTES, is_mark, is_stream, open_input};

use super::feed::{MAGIC_BYTES, is_snapshot};
use super::history;
use super::source::{Found, Source, cannot_read};

pub use super::source::snapshot_names;

/// Describes what there is at a path.
pub fn info(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    if is_stream(path) {
        let (lines, problem) = look(path).map_err(|error| cannot_read(path, &error))?;
        return match problem {
            Some(problem) => Err(format!("'{}': {problem}", path.display())),
            None => Ok(lines.join("\n") + "\n"),
        };
    }
    if path.is_file()
        && path
            .extension()
            .is_none_or(|extension| extension != "manifest")
    {
        file_info(&mut text, path, "");
        return Ok(text);
    }
    let found = Found::at(path)?;
    // Writing to a string cannot fail.
    match &found.source {
        Source::Own(path, manifest) => {
            own_info(&mut text, directory_of(path), manifest);
            let range =
                history::describe_range(path).unwrap_or_else(|error| format!("unknown. {error}"));
            let _ = writeln!(text, "Recoverable range: {range}");
        }
        Source::Redis(path, files) => {
            let _ = writeln!(text, "Redis append-only files: {}", path.display());
            files
                .iter()
                .for_each(|file| file_info(&mut text, file, "  "));
        }
        Source::Snapshot(files) => {
            let _ = writeln!(text, "{} snapshots", files.len());
            files
                .iter()
                .for_each(|file| file_info(&mut text, file, "  "));
        }
    }
    if let Some(name) = found.snapshot.filter(|name| name.starts_with(path)) {
        let _ = writeln!(text, "Snapshot beside the append-only files:");
        parts::all(&name)
            .iter()
            .for_each(|file| file_info(&mut text, file, "  "));
    }
    Ok(text)
}

fn own_info(text: &mut String, directory: &Path, manifest: &Manifest) {
    let durability = match manifest.durability {
        _ if manifest.has_journal => {
            "acknowledged writes are on disk, the latest of them in the journal"
        }
        Durability::Always => "acknowledged writes are on disk",
        Durability::Relaxed => "acknowledged writes are on disk within two seconds",
    };
    let _ = writeln!(
        text,
        "Append-only files of Slotwise: {}",
        directory.display()
    );
    let _ = writeln!(text, "  boot id {}; {durability}", manifest.boot);
    for taken in &manifest.taken {
        let (name, bytes) = (&taken.name, taken.bytes);
        let _ = writeln!(text, "  supersedes {name} ({bytes} bytes)");
    }
    for generation in &manifest.generations {
        let _ = writeln!(
            text,
            "  generation {}, written with {} shards",
            generation.number, generation.shards
        );
        for file in &generation.files {
            let kind = match file.kind {
                FileKind::Base => "base",
                FileKind::Incremental => "log",
            };
            let _ = writeln!(text, "    shard {}, {kind}:", file.shard);
            file_info(text, &directory.join(&file.name), "      ");
        }
    }
}

/// Describes the content of one file, including errors in it.
fn file_info(text: &mut String, path: &Path, indent: &str) {
    let size = fs::metadata(path).map_or(0, |facts| facts.len());
    let _ = writeln!(text, "{indent}{} ({size} bytes)", path.display());
    let told = look(path).map_err(|error| cannot_read(path, &error));
    match told {
        Ok((lines, problem)) => {
            for line in lines.into_iter().chain(problem) {
                let _ = writeln!(text, "{indent}  {line}");
            }
        }
        Err(error) => {
            let _ = writeln!(text, "{indent}  {error}");
        }
    }
}

/// Checks that a snapshot or a log can be read to its end; the error has the offset.
pub fn readable(path: &Path) -> Result<(), String> {
    let (_, problem) = look(path).map_err(|error| cannot_read(path, &error))?;
    problem.map_or(Ok(()), Err)
}

/// The content of a file, and the error that keeps it from being read to its end, if any.
fn look(path: &Path) -> io::Result<(Vec<String>, Option<String>)> {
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
        Err(problem) => return Ok((lines, Some(problem))),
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

fn look_at_log(input: impl Read, offset: u64, lines: &mut Vec<String>) -> Option<String> {
    let mut reader = LogReader::new(input, offset);
    let (mut commands, mut steps, mut epochs) = (0u64, 0u64, 0u64);
    let mut first_second = None;
    let mut last_second = None;
    let problem = loop {
        match reader.next_item() {
            Ok(Some(Item::Command(_))) => commands += 1,
            Ok(Some(Item::Annotation(text))) => {
                steps += u64::from(TransactionMark::parse(text).is_some());
                epochs += u64::from(EpochMarker::parse(text).is_some());
                if let Some(second) = text.strip_prefix(slotwise_store::effect::TIME_MARK) {
                    let second = String::from_utf8_lossy(second).into_owned();
                    first_second.get_or_insert(second.clone());
                    last_second = Some(second);
                }
            }
            Ok(None) => break None,
            Err(problem) => break Some(problem),
        }
    };
    lines.push(format!(
        "log: {commands} commands, parts of {steps} cross-shard transactions, {epochs} epochs"
    ));
    if let (Some(first), Some(last)) = (first_second, last_second) {
        lines.push(format!("written from Unix time {first} to {last}"));
    }
    problem.map(|problem| problem.to_string())
}
