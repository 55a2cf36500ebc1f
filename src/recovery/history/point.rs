//! Finds where each log is cut for a time or a command, and writes the data set at that point as a snapshot.
//!
//! The logs are cut where a crash at that moment would have left them. Recovery then drops the transactions that are incomplete
//! there, as at startup, so the result is consistent across shards for the same reason (docs/internals/design/persistence.md).

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::export::{Written, write_loaded};
use crate::judge::{Ending, judge};
use crate::own::{Bound, read_journal, recover_until};
use crate::{Halt, Partial, defects, functions, in_parallel};
use slotwise_script::Scripts;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::annotation::TransactionMark;
use slotwise_store::persistence::aof::recovery::Position;
use slotwise_store::persistence::output_file::OutputFile;

use super::cursor::{Context, Event};
use super::listing::{Filter, list_in};
use super::range::{format_ranges, ranges_of};
use super::segment::{FirstWrite, Readable, Segment, file_id, with_segments};
use super::time::format_time;

/// A point in the history of an AOF.
#[derive(Clone, Debug)]
pub enum Point {
    /// After the writes of this Unix millisecond.
    Time(i64),
    /// Just before a command and its transaction: an ID from the listing, or a name that occurs once.
    Before(String),
}

/// A point, located in the files.
struct Located<'a> {
    segment: &'a Segment,
    /// Index of the last generation to load.
    generation: usize,
    bound: Bound,
}

/// Writes the data set of the AOF at `path`, as it was at `point`, into the snapshot `out`.
pub fn write_snapshot(
    path: &Path,
    point: &Point,
    out: &mut OutputFile,
    partial: Partial,
) -> Result<Written, String> {
    let config = crate::tool::config();
    let (source, mut keyspace, changes) = with_segments(path, |segments, unreadable| {
        // Each segment loads without the others, so these matter only if the point is not found.
        for defect in unreadable {
            log::warn!("Warning: {defect}");
        }
        let located = match point {
            Point::Time(time) => locate_time(segments, *time)?,
            Point::Before(id) if id.contains(':') => locate_command(segments, id)?,
            Point::Before(name) => locate_command(segments, &only_id_of(segments, name)?)?,
        };
        let directory = &located.segment.directory;
        let generations = &located.segment.manifest.generations[..=located.generation];
        let journal = read_journal(directory, &located.segment.manifest)?;
        let (keyspace, changes, failed_commands) =
            recover_until(directory, generations, &journal, &located.bound, &config)?;
        let mut defects = defects_before(&located)?;
        defects.extend(defects::failed_commands(failed_commands));
        partial.accept(&defects).map_err(Halt::Fatal)?;
        Ok((directory.clone(), keyspace, changes))
    })?;
    let scripts = Arc::new(Scripts::default());
    functions::apply(&changes, &scripts)?;
    write_loaded(&mut keyspace, &scripts, &source, out)
}

/// One defect for each log that has lost its end before the point, while other logs go on.
fn defects_before(located: &Located<'_>) -> Result<Vec<String>, Halt> {
    let mut defects = Vec::new();
    let generations = located.segment.generations()?;
    for (at, generation) in generations[..=located.generation].iter().enumerate() {
        if !generation.is_closed {
            continue;
        }
        let judged = match judge(&generation.logs, Ending::Synced, &Status::default()) {
            Ok(judged) => judged,
            // The logs have been loaded up to the point, so the corruption comes after it.
            Err(Halt::Malformed { .. }) => continue,
            Err(halt) => return Err(halt),
        };
        let needed = match at == located.generation {
            true => located.bound.positions.clone(),
            false => generation.logs.all(),
        };
        for (shard, (end, is_whole)) in judged.ends.iter().enumerate() {
            let path = &generation.logs.incrementals(shard)[end.file];
            if !is_whole && needed[shard] >= *end {
                defects.push(defects::truncation(path, end.offset));
            } else if judged.verdict.keep[shard] < needed[shard].min(*end) {
                defects.push(format!(
                    "{}: another log has lost its part of a transaction in this one",
                    path.display()
                ));
            }
        }
    }
    Ok(defects)
}

fn for_each_log<R: Send>(
    generation: &Readable<'_>,
    work: impl Fn(usize) -> Result<R, Halt> + Sync,
) -> Result<Vec<R>, Halt> {
    in_parallel((0..generation.shards()).collect(), &Status::default(), work)
}

// By time.

fn locate_time(segments: &[Segment], time: i64) -> Result<Located<'_>, Halt> {
    for segment in segments.iter().rev() {
        if segment.end_ms.is_some_and(|end| time > end) {
            continue;
        }
        let generations = segment.generations()?;
        let Some(start) = segment.start_ms(&generations)?.filter(|it| *it <= time) else {
            continue;
        };
        let (mut generation, mut has_later) = (0, false);
        for (at, one) in generations.iter().enumerate() {
            match one.first_write()? {
                FirstWrite::At(first) if first <= time => (generation, has_later) = (at, false),
                FirstWrite::At(_) => has_later = true,
                FirstWrite::Unknown | FirstWrite::Never => {}
            }
        }
        let (bound, last_ms) = bound_at(&generations[generation], time)?;
        has_later |= bound.before.is_some();
        // Files that no server is writing may be an old copy, which says nothing about later times.
        if segment.end_ms.is_some() || has_later || time <= last_ms.unwrap_or(start) {
            return Ok(Located {
                segment,
                generation,
                bound,
            });
        }
    }
    Err(Halt::Fatal(out_of_range(segments, time)?))
}

/// Cuts the logs at the first append after `time` in any of them. Also returns the time of the last append before that.
pub(super) fn bound_at(generation: &Readable<'_>, time: i64) -> Result<(Bound, Option<i64>), Halt> {
    let logs = for_each_log(generation, |shard| {
        let (mut cursor, mut last_ms) = (generation.cursor(shard), None);
        while let Some(event) = cursor.advance()? {
            let context = &cursor.context;
            if event != Event::Append {
                continue;
            }
            if context.unix_ms() > Some(time) {
                let found = (context.at, context.moment, last_ms);
                return cursor.verify().map(|()| found);
            }
            last_ms = context.unix_ms();
        }
        Ok((cursor.context.complete, None, last_ms))
    })?;
    // If the clock was set back, the logs can pass `time` at different moments. The first one applies to all.
    let bound = Bound {
        positions: logs.iter().map(|log| log.0).collect(),
        before: logs.iter().filter_map(|log| log.1).min(),
    };
    Ok((bound, logs.iter().filter_map(|log| log.2).max()))
}

/// The error for a time that no segment covers.
fn out_of_range(segments: &[Segment], time: i64) -> Result<String, Halt> {
    let ranges = ranges_of(segments)?;
    let Some(last) = ranges.last() else {
        return Ok("The AOF has no writes with a time: it is new, or an earlier version wrote it. Use --before, or omit --time to restore the latest state.".to_owned());
    };
    let advice = match time > last.1 {
        true => "Omit --time to restore the latest state.",
        false => {
            "aof-retention-seconds and aof-retention-max-size control how much history is kept past a rewrite."
        }
    };
    Ok(format!(
        "{} is outside the retained range: {}. {advice}",
        format_time(time),
        format_ranges(&ranges)
    ))
}

// By command.

fn only_id_of(segments: &[Segment], name: &str) -> Result<String, Halt> {
    let filter = Filter {
        names: vec![name.to_owned()],
        ..Filter::default()
    };
    let mut found = Vec::new();
    let _ = list_in(segments, &filter, |entry| {
        found.push(entry);
        match found.len() {
            1 => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        }
    })?;
    match &found[..] {
        [only] => Ok(only.id.clone()),
        [] => Err(Halt::Fatal(format!(
            "The AOF has no command '{name}'. A rewrite discards earlier commands unless aof-retention-seconds is set. \
             'slotwise-dump log' lists what is there."
        ))),
        _ => Err(Halt::Fatal(format!(
            "The AOF has several commands '{name}'. List them with 'slotwise-dump log --command {name}', and give --before the ID of one."
        ))),
    }
}

fn locate_command<'a>(segments: &'a [Segment], id: &str) -> Result<Located<'a>, Halt> {
    let unknown = || {
        Halt::Fatal(format!(
            "The AOF has no command with the ID '{id}'. 'slotwise-dump log' lists the IDs."
        ))
    };
    let (wanted, offset) = id.split_once(':').ok_or_else(unknown)?;
    let offset = offset.parse().map_err(|_| unknown())?;
    for segment in segments.iter().rev() {
        for (generation, readable) in segment.generations()?.iter().enumerate() {
            for shard in 0..readable.shards() {
                let mut files = readable.logs.incrementals(shard).iter();
                if let Some(file) = files.position(|path| file_id(path) == wanted) {
                    let bound = bound_before(readable, shard, Position { file, offset })?;
                    return Ok(Located {
                        segment,
                        generation,
                        bound: bound.ok_or_else(unknown)?,
                    });
                }
            }
        }
    }
    Err(unknown())
}

/// The chosen command's unit, or another part of its transaction.
#[derive(Clone)]
struct Unit {
    start: Position,
    moment: Option<u64>,
    transaction: Option<TransactionMark>,
    /// It is a MULTI block.
    is_block: bool,
    /// The transactions in its log between the previous epoch and this unit.
    preceding: Vec<TransactionMark>,
}

/// Cuts the logs before the command at `at` in the log of `shard`; `None` if no command begins there.
///
/// Logs with a part of its transaction are cut before that part. The others are cut at the moment when the last part was written,
/// since nothing could depend on the command earlier. They extend further if that completes a transaction that precedes it.
fn bound_before(
    generation: &Readable<'_>,
    shard: usize,
    at: Position,
) -> Result<Option<Bound>, Halt> {
    let is_chosen = |event, context: &Context| event == Event::Command && context.at == at;
    let Some(chosen) = find_unit(generation, shard, is_chosen)? else {
        return Ok(None);
    };
    if chosen.is_block {
        log::warn!(
            "Note: the command was logged in one transaction with others (MULTI, a script or a pipeline). None of them is restored."
        );
    }
    let units = find_parts(generation, shard, &chosen)?;
    let moment = units.iter().flatten().filter_map(|unit| unit.moment).max();
    // For each preceding transaction, how many of its parts are in the other logs.
    let mut needed: HashMap<u64, u64> = HashMap::new();
    for mark in units.iter().flatten().flat_map(|unit| &unit.preceding) {
        let parts = needed.entry(mark.number).or_insert(mark.parts);
        *parts = parts.saturating_sub(1);
    }
    needed.retain(|_, parts| *parts > 0);
    let cuts = for_each_log(generation, |other| {
        match (&units[other], moment) {
        (Some(unit), _) => Ok(LogCut { position: unit.start, ..LogCut::default() }),
        (None, Some(moment)) => cut_at(generation, other, moment, &needed),
        (None, None) => Err(Halt::Fatal(
            "An earlier version wrote these logs without the order of writes across shards, so they cannot be cut at this command.".to_owned(),
        )),
    }
    })?;
    let positions = cuts.iter().map(|cut| cut.position).collect();
    let found: u64 = cuts.iter().map(|cut| cut.parts).sum();
    if found < needed.into_values().fold(0, u64::saturating_add)
        && let Some(error) = cuts.into_iter().find_map(|cut| cut.later_error)
    {
        return Err(error);
    }
    Ok(Some(Bound {
        positions,
        before: None,
    }))
}

/// Finds the part of the `chosen` unit's transaction in each log. A corrupt log is an error only if a part is missing.
fn find_parts(
    generation: &Readable<'_>,
    shard: usize,
    chosen: &Unit,
) -> Result<Vec<Option<Unit>>, Halt> {
    let is_part = |_, context: &Context| context.transaction == chosen.transaction;
    let searches = for_each_log(generation, |other| {
        Ok(match chosen.transaction {
            _ if other == shard => Ok(Some(chosen.clone())),
            Some(_) => find_unit(generation, other, is_part),
            None => Ok(None),
        })
    })?;
    let found = searches.iter().flatten().flatten().count() as u64;
    match chosen.transaction.is_some_and(|mark| found < mark.parts) {
        true => searches.into_iter().collect(),
        false => Ok(searches.into_iter().map(|it| it.ok().flatten()).collect()),
    }
}

fn find_unit(
    generation: &Readable<'_>,
    shard: usize,
    is_wanted: impl Fn(Event, &Context) -> bool,
) -> Result<Option<Unit>, Halt> {
    let mut cursor = generation.cursor(shard);
    let mut preceding = Vec::new();
    while let Some(event) = cursor.advance()? {
        let context = &cursor.context;
        if is_wanted(event, context) {
            let unit = Unit {
                start: context.unit,
                moment: context.moment,
                transaction: context.transaction,
                is_block: context.in_multi,
                preceding,
            };
            return cursor.verify().map(|()| Some(unit));
        }
        preceding.extend(context.completed_transaction());
        if event == Event::Epoch {
            preceding.clear();
        }
    }
    Ok(None)
}

/// Where one log is cut.
#[derive(Default)]
struct LogCut {
    position: Position,
    /// How many parts of the needed transactions precede the cut.
    parts: u64,
    /// Corruption after the cut, which ended the search for more parts.
    later_error: Option<Halt>,
}

/// Cuts a log where it was at `moment`, or after its last part of the `needed` transactions if that is later.
fn cut_at(
    generation: &Readable<'_>,
    shard: usize,
    moment: u64,
    needed: &HashMap<u64, u64>,
) -> Result<LogCut, Halt> {
    let (mut cursor, mut cut) = (generation.cursor(shard), LogCut::default());
    // The cut is verified by the first seal that follows it.
    let (mut is_past, mut is_verified) = (false, false);
    while !is_verified || cut.parts < needed.len() as u64 {
        match cursor.advance() {
            Ok(Some(event)) => is_verified |= event == Event::Seal,
            Ok(None) => break,
            Err(error) if is_verified => {
                cut.later_error = Some(error);
                break;
            }
            Err(error) => return Err(error),
        }
        let context = &cursor.context;
        is_past |= context.moment >= Some(moment);
        let completed = context.completed_transaction();
        let is_needed = completed.is_some_and(|mark| needed.contains_key(&mark.number));
        cut.parts += u64::from(is_needed);
        if is_needed || !is_past {
            (cut.position, is_verified) = (context.complete, false);
        }
    }
    Ok(cut)
}
