//! Surveys the ends of a generation's logs, and judges how much of each is valid. It changes no file.
//!
//! Unless the server has stopped cleanly, the disk may have lost unsynced data, even if the machine stayed up. The numbers of the appends
//! tell (`persistence/aof/census.rs`). `persistence/aof/recovery.rs` has the rules for the cut, and `own.rs` acts on the result.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::resp::request::Args;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::census::lacks_written_appends;
use slotwise_store::persistence::aof::journal::Replay;
use slotwise_store::persistence::aof::manifest::{Durability, Manifest};
use slotwise_store::persistence::aof::reader::LogProblem;
use slotwise_store::persistence::aof::recovery::{
    CutTo, Position, Reading, Survey, Verdict, cut_to_last_epoch, decide,
};
use slotwise_store::persistence::aof::set::boot_id;

use super::examiner::Examiner;
use super::feed::Counted;
use super::own::{Bound, Logs, failed};
use super::{Halt, damage, in_parallel};

/// Epochs that may have been only partly on disk when power was lost. Each begins when the one before it is on disk.
const EPOCHS_UNSURE: usize = 2;

/// How the run that wrote the last generation has ended, as far as its manifest says. The durability is what its replies promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    /// The logs are synced, or a journal completes them.
    Synced,
    /// The server has not stopped cleanly, or is still running. The machine has stayed up, but its disk may have failed.
    Crash(Durability),
    /// The machine has been restarted too, or its container runtime has invented another boot ID.
    Reboot(Durability),
}

impl Ending {
    pub fn of(manifest: &Manifest, journal: &Replay) -> Self {
        let boot = boot_id();
        if boot.is_empty() {
            log::warn!(
                "Cannot read the boot id, so a power loss cannot be detected. The files are loaded as they are."
            );
        }
        if manifest.boot.is_empty() || journal.is_intact() {
            Ending::Synced
        } else if manifest.boot == boot || boot.is_empty() {
            Ending::Crash(manifest.durability)
        } else {
            Ending::Reboot(manifest.durability)
        }
    }
}

/// How much of the logs is valid, and what was found.
pub(super) struct Judged {
    pub verdict: Verdict,
    pub number_max: u64,
    /// The disk may have lost written appends, so the logs are kept only as far as they are provably consistent.
    pub may_lack_appends: bool,
    /// More numbered appends are missing than were in flight.
    pub has_gap: bool,
    /// Where each log's last complete unit ends, and whether the log ends there.
    pub ends: Vec<(Position, bool)>,
    /// Damaged logs: the shard, the file and the reason. Only if damage is tolerated.
    pub damaged: Vec<(usize, PathBuf, String)>,
}

/// Problems in a log that are no errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tolerance {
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
    /// The log ends before data that was written later, which no crash of the process causes.
    has_hole: bool,
    damage: Option<(PathBuf, String)>,
}

/// Judges the last generation, unless replaying it is enough: a single log that is synced may be cut anywhere.
pub(super) fn judge_if_needed(
    set: &Logs<'_>,
    ending: Ending,
    status: &Status,
) -> Result<Option<Judged>, Halt> {
    let is_needed = set.generation.shards > 1
        || ending != Ending::Synced
        || set.journal.is_complete()
        || set.ends_with_zeros()?;
    is_needed.then(|| judge(set, ending, status)).transpose()
}

/// Surveys the logs and decides.
pub(super) fn judge(set: &Logs<'_>, ending: Ending, status: &Status) -> Result<Judged, Halt> {
    let manner = Manner {
        tolerance: match ending {
            Ending::Synced => Tolerance::End,
            Ending::Crash(_) | Ending::Reboot(_) => Tolerance::Torn,
        },
        before: None,
        limits: None,
    };
    let surveyed = survey_all(set, manner, status)?;
    let durability = match ending {
        Ending::Synced => return judge_surveyed(surveyed, |_| Ok(CutTo::Ends)),
        Ending::Crash(_) if !shows_loss(&surveyed) => {
            return judge_surveyed(surveyed, |surveys| cut_after_crash(set, surveys));
        }
        // After a reboot, appends that were in flight but not listed count as lost too.
        Ending::Crash(durability) | Ending::Reboot(durability) => durability,
    };
    let judged = judge_surveyed(surveyed, |surveys| match durability {
        Durability::Relaxed => cut_after_loss(set, surveys),
        Durability::Always => Ok(CutTo::Seals),
    })?;
    Ok(Judged {
        may_lack_appends: true,
        ..judged
    })
}

/// Decides as if the server had crashed at `bound`.
pub(super) fn judge_until(set: &Logs<'_>, bound: &Bound, status: &Status) -> Result<Judged, Halt> {
    let manner = Manner {
        tolerance: Tolerance::End,
        before: bound.before,
        limits: Some(&bound.positions),
    };
    judge_surveyed(survey_all(set, manner, status)?, |_| Ok(CutTo::Ends))
}

/// Whether the logs lack something that a crash of the process would have left in them.
fn shows_loss(surveyed: &[Surveyed]) -> bool {
    surveyed.iter().any(|log| log.has_hole)
        || lacks_written_appends(surveyed.iter().map(|log| &log.survey.census))
}

/// Where to cut if no written append is missing: at the ends, but before a torn append that may have lost a sector.
fn cut_after_crash(set: &Logs<'_>, surveys: &[Survey]) -> Result<CutTo, Halt> {
    let mut ends = Vec::new();
    for (shard, survey) in surveys.iter().enumerate() {
        let intact_end = survey.census.intact_end().min(survey.end());
        let is_doubtful = survey.census.is_numbered()
            && hole_between(set, shard, intact_end, survey.end())
                .map_err(|error| failed("read", set.directory, &error))?;
        ends.push(if is_doubtful {
            intact_end
        } else {
            survey.end()
        });
    }
    Ok(CutTo::Positions(ends))
}

/// The same for logs that may be damaged anywhere: all are cut before the first append that may depend on a damaged one.
///
/// Logs without numbered appends are cut to the moment before the first damaged append, or to the last
/// complete epoch if that is later or the moment is unknown. Without either, each keeps all that can be read: shards may then
/// differ in their last writes, and nothing else is lost.
pub(super) fn judge_damaged(
    set: &Logs<'_>,
    ending: Ending,
    status: &Status,
) -> Result<Judged, Halt> {
    let mut manner = Manner {
        tolerance: Tolerance::Anything,
        before: None,
        limits: None,
    };
    let surveyed = survey_all(set, manner, status)?;
    let damaged = surveyed.iter().filter(|one| one.damage.is_some());
    // `None` sorts first: a damaged log without a moment.
    let first = damaged.map(|one| one.survey.moment()).min();
    // Startup also refuses logs of which one has lost synced appends.
    let may_lack_appends = ending != Ending::Synced && shows_loss(&surveyed);
    if first.is_none() && !may_lack_appends || surveyed.len() == 1 {
        return judge_surveyed(surveyed, |_| Ok(CutTo::Ends));
    }
    let moment = first.flatten();
    if surveyed.iter().any(|one| one.survey.census.is_numbered()) {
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
            may_lack_appends,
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
        may_lack_appends: false,
        has_gap: lacks_written_appends(surveys.iter().map(|survey| &survey.census)),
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
        examines: tolerance == Tolerance::Anything,
        strict: tolerance == Tolerance::Torn,
        all_epochs: tolerance == Tolerance::Anything,
        before: manner.before,
    });
    let mut damage = None;
    let mut has_hole = false;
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
                has_hole = true;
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
            has_hole: has_hole || !is_last,
            damage,
        });
    }
    Ok(Surveyed {
        survey,
        ends_whole: true,
        has_hole,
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
