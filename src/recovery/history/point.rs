//! Finds where each log is cut for a time or a command, and writes the data set at that point as a snapshot.
//!
//! The logs are cut where a crash at that moment would have left them. Recovery then drops the transactions that are incomplete
//! there, as at startup, so the result is consistent across shards for the same reason (docs/design/persistence.md).

use std::collections::HashSet;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use crate::config::Config;
use crate::persistence::Status;
use crate::persistence::aof::recovery::Position;
use crate::persistence::output_file::OutputFile;
use crate::recovery::export::{Written, write_loaded};
use crate::recovery::own::{Bound, recover_until};
use crate::recovery::source::DATABASES;
use crate::recovery::{Halt, functions, in_parallel};
use crate::script::Scripts;

use super::cursor::{Context, Event};
use super::listing::{Filter, list_in};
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
pub fn write_snapshot(path: &Path, point: &Point, out: &mut OutputFile) -> Result<Written, String> {
    let mut config = Config::default();
    config.databases = DATABASES;
    let config = Arc::new(config);
    let (source, (mut keyspace, changes)) = with_segments(path, |segments| {
        let located = match point {
            Point::Time(time) => locate_time(segments, *time)?,
            Point::Before(id) if id.contains(':') => locate_command(segments, id)?,
            Point::Before(name) => locate_command(segments, &only_id_of(segments, name)?)?,
        };
        let directory = &located.segment.directory;
        let generations = &located.segment.manifest.generations[..=located.generation];
        let loaded = recover_until(directory, generations, &located.bound, &config)?;
        Ok((directory.clone(), loaded))
    })?;
    let scripts = Arc::new(Scripts::default());
    functions::apply(&changes, &scripts)?;
    write_loaded(&mut keyspace, &scripts, &source, out)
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
fn bound_at(generation: &Readable<'_>, time: i64) -> Result<(Bound, Option<i64>), Halt> {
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
    let mut ranges: Vec<(i64, i64)> = Vec::new();
    for segment in segments {
        let generations = segment.generations()?;
        let Some(start) = segment.start_ms(&generations)? else {
            continue;
        };
        let mut end = segment.end_ms;
        for generation in generations.iter().rev() {
            if end.is_none() {
                end = bound_at(generation, i64::MAX)?.1;
            }
        }
        let end = end.unwrap_or(start);
        match ranges.last_mut() {
            _ if end < start => {}
            Some(last) if (last.0..=last.1).contains(&start) => last.1 = last.1.max(end),
            _ => ranges.push((start, end)),
        }
    }
    let Some(last) = ranges.last() else {
        return Ok("The AOF has no writes with a time: it is new, or an earlier version wrote it. Use --before, or omit --time to restore the latest state.".to_owned());
    };
    let advice = match time > last.1 {
        true => "Omit --time to restore the latest state.",
        false => {
            "aof-retention-seconds and aof-retention-max-size control how much history is kept past a rewrite."
        }
    };
    let text =
        |(start, end): &(i64, i64)| format!("{} to {}", format_time(*start), format_time(*end));
    let ranges: Vec<String> = ranges.iter().map(text).collect();
    Ok(format!(
        "{} is outside the retained range: {}. {advice}",
        format_time(time),
        ranges.join(", and ")
    ))
}

// By command.

fn only_id_of(segments: &[Segment], name: &str) -> Result<String, Halt> {
    let filter = Filter {
        names: vec![name.to_owned()],
        ..Filter::default()
    };
    let mut found = Vec::new();
    list_in(segments, &filter, |entry| {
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
    transaction: Option<(u64, Vec<u16>)>,
    /// It is a MULTI block.
    is_block: bool,
    /// For each shard, the last transaction before this unit that has a part there.
    preceding: Vec<Option<u64>>,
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
    let units = for_each_log(generation, |other| match &chosen.transaction {
        _ if other == shard => Ok(Some(chosen.clone())),
        Some((number, shards)) if shards.contains(&(other as u16)) => {
            find_unit(generation, other, |_, context| {
                context
                    .transaction
                    .as_ref()
                    .is_some_and(|it| it.0 == *number)
            })
        }
        _ => Ok(None),
    })?;
    let moment = units.iter().flatten().filter_map(|unit| unit.moment).max();
    let positions = for_each_log(generation, |other| {
        match (&units[other], moment) {
        (Some(unit), _) => Ok(unit.start),
        (None, Some(moment)) => {
            let needed = units.iter().flatten().filter_map(|it| it.preceding[other]);
            position_at(generation, other, moment, needed.collect())
        }
        (None, None) => Err(Halt::Fatal(
            "An earlier version wrote these logs without the order of writes across shards, so they cannot be cut at this command.".to_owned(),
        )),
    }
    })?;
    Ok(Some(Bound {
        positions,
        before: None,
    }))
}

fn find_unit(
    generation: &Readable<'_>,
    shard: usize,
    is_wanted: impl Fn(Event, &Context) -> bool,
) -> Result<Option<Unit>, Halt> {
    let mut cursor = generation.cursor(shard);
    let mut preceding = vec![None; generation.shards()];
    while let Some(event) = cursor.advance()? {
        let context = &cursor.context;
        if is_wanted(event, context) {
            let unit = Unit {
                start: context.unit,
                moment: context.moment,
                transaction: context.transaction.clone(),
                is_block: context.in_multi,
                preceding,
            };
            return cursor.verify().map(|()| Some(unit));
        }
        if let Some((number, shards)) = context.completed_transaction() {
            for other in shards {
                if let Some(last) = preceding.get_mut(usize::from(*other)) {
                    *last = Some(*number);
                }
            }
        }
    }
    Ok(None)
}

/// Where a log was at `moment`, or the end of the last of the `needed` transactions if that is later.
fn position_at(
    generation: &Readable<'_>,
    shard: usize,
    moment: u64,
    mut needed: HashSet<u64>,
) -> Result<Position, Halt> {
    let (mut cursor, mut position) = (generation.cursor(shard), Position::default());
    let mut is_past = false;
    while !(is_past && needed.is_empty()) && cursor.advance()?.is_some() {
        let context = &cursor.context;
        is_past |= context.moment >= Some(moment);
        let completed = context.completed_transaction();
        if completed.is_some_and(|(number, _)| needed.remove(number)) || !is_past {
            position = context.complete;
        }
    }
    cursor.verify().map(|()| position)
}
