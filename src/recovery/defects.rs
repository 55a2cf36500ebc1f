//! Finds out whether a data set that can be loaded is complete.
//!
//! A server starts with what is readable, and logs what it drops. For `slotwise-dump`, each such loss is a *defect* of its input and
//! makes it fail, unless the operator has asked for a partial result. The unfinished write of a running server is no defect.

use std::fs::{self, File};
use std::path::Path;
use std::time::Duration;

use slotwise_foundation::base::sys::is_open_elsewhere;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::manifest::{FileName, Manifest};
use slotwise_store::persistence::file::directory_of;
use slotwise_store::persistence::parts;
use slotwise_store::persistence::streams::is_stream;

use super::choice::own_manifest;
use super::judge::{Ending, judge};
use super::own::{Logs, read_journal};
use super::source::{Source, has_extension, name_of};
use super::{Halt, Recovered, check, inspect};

/// How long a running Redis gets to finish a write that has been read in part.
const WRITE_TIME: Duration = Duration::from_millis(500);

/// What to do with input that has defects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partial {
    /// Fail.
    Refuse,
    /// Warn, and use what is readable.
    Allow,
}

impl Partial {
    /// Fails if there are defects, unless they are allowed.
    pub(super) fn accept(self, defects: &[String]) -> Result<(), String> {
        if self == Partial::Refuse && !defects.is_empty() {
            return Err(format!(
                "{}\nThe result could lack data, so nothing was written. To accept that, run slotwise-dump with --allow-partial.",
                defects.join("\n")
            ));
        }
        for defect in defects {
            log::warn!("Warning: {defect}");
        }
        Ok(())
    }
}

/// The defects that show in the names and sizes of the files.
pub(super) fn of_names(source: &Source) -> Vec<String> {
    let mut defects = Vec::new();
    let path = source.path();
    if let Source::Snapshot(_) = source {
        let missing = parts::set_of(path).into_iter();
        for part in missing.filter(|part| part != path && !part.is_file()) {
            defects.push(format!(
                "{}: this part of the snapshot is missing",
                part.display()
            ));
        }
    }
    if is_fragment(path) {
        defects.push(format!(
            "{}: only one of the files of an AOF. Give the path of its manifest or directory",
            path.display()
        ));
    }
    for file in source.files() {
        // The logs that a manifest lists begin empty, but a file by itself is empty after a failed copy.
        let must_have_data = !is_stream(&file) && (file == path || has_extension(&file, "rdb"));
        if must_have_data
            && fs::metadata(&file).is_ok_and(|metadata| metadata.is_file() && metadata.len() == 0)
        {
            defects.push(emptiness(&file));
        }
    }
    defects
}

pub(super) fn emptiness(path: &Path) -> String {
    format!("{}: the file is empty", path.display())
}

/// Whether a file is named like one that holds only a part of an AOF's data: the writes since a rewrite, or the keys of one shard.
pub(super) fn is_fragment(path: &Path) -> bool {
    name_of(path).ends_with(".incr.aof") || FileName::of(path).is_some()
}

/// The defects that have shown while `source` was loaded as `data`.
pub(super) fn of_load(source: &Source, data: &Recovered) -> Vec<String> {
    let mut defects = Vec::new();
    match (&data.truncated, source) {
        (Some((path, offset)), Source::Snapshot(_)) => defects.push(format!(
            "{}: unexpected data after the end of the snapshot at offset {offset}",
            path.display()
        )),
        (Some((path, offset)), _) if !is_being_appended(path, *offset) => {
            defects.push(truncation(path, *offset));
        }
        _ => {}
    }
    defects.extend(failed_commands(data.failed_commands));
    defects
}

/// The defect of a log whose complete part ends at `offset`.
pub(super) fn truncation(path: &Path, offset: u64) -> String {
    format!(
        "{}: truncated in a command or transaction; the complete part ends at offset {offset}",
        path.display()
    )
}

pub(super) fn failed_commands(count: u64) -> Option<String> {
    (count > 0)
        .then(|| format!("{count} commands fail on replay; the server's log names them at startup"))
}

/// Whether the incomplete command at `offset` was a write in progress. Redis takes no lock, so only the rest of the write proves that.
pub(super) fn is_being_appended(path: &Path, offset: u64) -> bool {
    if File::open(path).is_ok_and(|file| is_open_elsewhere(&file)) {
        std::thread::sleep(WRITE_TIME);
    }
    inspect::has_unit_at(path, offset)
}

/// What recovery drops from the logs of a Slotwise AOF, or finds missing in them. Other data sets have no such defects.
pub(super) fn of_logs(source: &Source) -> Result<Vec<String>, String> {
    let Source::Own(path, manifest) = source else {
        return Ok(Vec::new());
    };
    if !source.is_live() {
        let findings = check::explain(path, manifest, true);
        return Ok(findings.map_err(|halt| halt.text(true))?.lines);
    }
    let defects = of_live_logs(directory_of(path), manifest).map_err(|halt| halt.text(true));
    // A rewrite may have deleted files meanwhile.
    let latest = own_manifest(path).ok().flatten();
    match latest.is_some_and(|latest| latest.generations != manifest.generations) {
        true => Ok(Vec::new()),
        false => defects,
    }
}

/// The logs of a running server are read at different times, so one of them can seem to lack a write. That write is there when they
/// are read again, unless it is lost.
fn of_live_logs(directory: &Path, manifest: &Manifest) -> Result<Vec<String>, Halt> {
    let journal = read_journal(directory, manifest)?;
    let Some(last) = manifest.generations.last().filter(|_| !journal.is_intact()) else {
        return Ok(journal.problems);
    };
    let logs = Logs::new(directory, last, true, &journal);
    let ending = Ending::of(manifest, &journal);
    let first = judge(&logs, ending, &Status::default())?;
    if !first.may_lack_appends {
        return Ok(Vec::new());
    }
    let second = judge(&logs, ending, &Status::default())?;
    if !second.may_lack_appends || second.verdict.keep != first.verdict.keep {
        return Ok(Vec::new());
    }
    Ok(vec![format!(
        "{}: the logs lack writes that the running server has made. Send it BGREWRITEAOF",
        directory.display()
    )])
}
