//! Detects that a log has been emptied, cut between two commands, or replaced, after its server had stopped cleanly.
//!
//! Such a log looks complete by itself. But the numbers of the appends in all logs then have a gap, which the survey of their ends has
//! counted already. Startup and repairs leave gaps too when they truncate a log, so a generation that they have truncated is exempt.
//!
//! Rejected: returning all shards to the first missing write, as after a crash. The gap can be hours old, and the later writes in the
//! other logs are synced and acknowledged.

use std::collections::BTreeSet;
use std::path::PathBuf;

use slotwise_store::persistence::aof::dropped;
use slotwise_store::persistence::aof::manifest::Manifest;
use slotwise_store::persistence::file::{Disk, RealDisk, directory_of};

use super::check::{BEFORE_FIX, repair_marker};
use super::judge::Judged;
use super::own::Logs;
use super::source::name_of;

/// Describes the problem if the logs of the last generation lack writes, although `manifest` says that they are complete.
pub(super) fn lost_writes(manifest: &Manifest, logs: &Logs<'_>, judged: &Judged) -> Option<String> {
    let is_loss = manifest.boot.is_empty()
        && judged.has_gap
        && !repair_marker(&logs.directory.join(manifest.name())).exists()
        && !has_saved_end(logs);
    is_loss.then(|| {
        format!(
            "The logs in '{}' lack writes, so one of them has been shortened or replaced",
            logs.directory.display()
        )
    })
}

/// Whether startup or a repair has truncated one of the logs. Both save what they remove.
fn has_saved_end(logs: &Logs<'_>) -> bool {
    let files = logs.generation.files.iter();
    let paths: Vec<_> = files.map(|file| logs.directory.join(&file.name)).collect();
    // After a change of `dir` the files are in several directories.
    let directories: BTreeSet<_> = paths.iter().map(|path| directory_of(path)).collect();
    let names: Vec<String> = paths.iter().map(|path| name_of(path)).collect();
    let saves_end = |file: &PathBuf| match name_of(file).split_once(BEFORE_FIX) {
        Some((original, _)) => names.iter().any(|name| name == original),
        None => dropped::has_end_of(file, &names),
    };
    directories.into_iter().any(|directory| {
        let beside = RealDisk.list(directory).unwrap_or_default();
        beside.iter().any(saves_end)
    })
}
