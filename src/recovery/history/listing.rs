//! Lists the commands of all logs in order of time, holding one command per log in memory.

use std::fmt;
use std::ops::ControlFlow;
use std::path::Path;

use crate::Halt;
use slotwise_dispatch::keys::key_places;
use slotwise_dispatch::table::commands;
use slotwise_foundation::base::{glob, words};
use slotwise_foundation::resp::request::Args;

use super::cursor::{Context, Cursor};
use super::segment::{Readable, Segment, file_id, with_segments};
use super::time::format_time;

/// Arguments shown of a command, and bytes of an argument, unless all are requested.
const ARGUMENTS_SHOWN: usize = 8;
const BYTES_SHOWN: usize = 64;

/// Which commands are listed. A command must match all conditions that are set.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    /// Earliest time, in Unix milliseconds.
    pub since_ms: Option<i64>,
    /// Latest time.
    pub until_ms: Option<i64>,
    /// Command names, in any case.
    pub names: Vec<String>,
    /// A glob pattern for one of its keys. Commands that change whole databases always match.
    pub key: Option<Vec<u8>>,
    /// Do not abbreviate the arguments.
    pub full: bool,
}

/// A logged command.
#[derive(Clone, Debug)]
pub struct Entry {
    /// `<generation>.<shard>.<sequence>:<offset>`.
    pub id: String,
    unix_ms: Option<i64>,
    moment: Option<u64>,
    db: i64,
    /// The command, in printable ASCII.
    text: String,
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = self.unix_ms.map_or_else(|| "-".to_owned(), format_time);
        write!(f, "{time} {:<16} db{} {}", self.id, self.db, self.text)
    }
}

/// Shows `visit` the matching commands of the AOF at `path`, including retained files, oldest first. Unless `visit` stops it,
/// returns the defects because of which the list may lack commands.
pub fn list(
    path: &Path,
    filter: &Filter,
    visit: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<Vec<String>, String> {
    with_segments(path, |segments, mut defects| {
        if list_in(segments, filter, visit)?.is_break() {
            return Ok(Vec::new());
        }
        for segment in segments.iter().filter(|segment| filter.covers(segment)) {
            defects.extend(segment.defects()?);
        }
        Ok(defects)
    })
}

pub(super) fn list_in(
    segments: &[Segment],
    filter: &Filter,
    mut visit: impl FnMut(Entry) -> ControlFlow<()>,
) -> Result<ControlFlow<()>, Halt> {
    for segment in segments.iter().filter(|segment| filter.covers(segment)) {
        for generation in segment.generations()? {
            let mut logs = Vec::new();
            for shard in 0..generation.shards() {
                let mut cursor = generation.cursor(shard);
                logs.push((next_match(&generation, shard, &mut cursor, filter)?, cursor));
            }
            loop {
                let heads = logs.iter().enumerate();
                let moments =
                    heads.filter_map(|(shard, log)| Some((log.0.as_ref()?.moment, shard)));
                let Some((_, shard)) = moments.min() else {
                    break;
                };
                let (head, cursor) = &mut logs[shard];
                if head.take().is_some_and(|entry| visit(entry).is_break()) {
                    return Ok(ControlFlow::Break(()));
                }
                *head = next_match(&generation, shard, cursor, filter)?;
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn next_match(
    generation: &Readable<'_>,
    shard: usize,
    cursor: &mut Cursor<'_>,
    filter: &Filter,
) -> Result<Option<Entry>, Halt> {
    let mut found = None;
    while found.is_none() {
        let event = cursor.advance_with(|context, args| {
            if filter.matches(context, args) && !is_repetition(shard, context, args) {
                let file = &generation.logs.incrementals(shard)[context.at.file];
                found = Some(Entry {
                    id: format!("{}:{}", file_id(file), context.at.offset),
                    unix_ms: context.unix_ms(),
                    moment: context.moment,
                    db: context.db,
                    text: text_of(args, filter.full),
                });
            }
        })?;
        if event.is_none() {
            break;
        }
    }
    Ok(found)
}

impl Filter {
    /// Whether a segment is recent enough to have matching commands.
    fn covers(&self, segment: &Segment) -> bool {
        segment
            .end_ms
            .zip(self.since_ms)
            .is_none_or(|(end, since)| end >= since)
    }

    fn matches(&self, context: &Context, args: &Args<'_>) -> bool {
        let time = context.unix_ms();
        let is_named = |name: &String| is_logged_form(args.get(0), name);
        let touches = |pattern: &Vec<u8>| changes_database(args) || has_key(args, pattern);
        self.since_ms
            .is_none_or(|since| time.is_some_and(|time| time >= since))
            && self
                .until_ms
                .is_none_or(|until| time.is_some_and(|time| time <= until))
            && (self.names.is_empty() || self.names.iter().any(is_named))
            && self.key.as_ref().is_none_or(touches)
    }
}

fn changes_database(args: &Args<'_>) -> bool {
    args.is(0, "flushall") || args.is(0, "flushdb") || args.is(0, "swapdb")
}

/// Whether the command `name` is logged as `logged`. Some search commands have an idempotent form, such as `FT._DROPINDEXIFX`.
fn is_logged_form(logged: &[u8], name: &str) -> bool {
    let verb = logged
        .strip_prefix(b"FT._")
        .and_then(|rest| rest.strip_suffix(b"IFX").or(rest.strip_suffix(b"IFNX")));
    logged.eq_ignore_ascii_case(name.as_bytes())
        || verb.is_some_and(|verb| {
            [b"FT.", verb]
                .concat()
                .eq_ignore_ascii_case(name.as_bytes())
        })
}

fn changes_catalog(args: &Args<'_>) -> bool {
    let name = args.get(0).to_ascii_uppercase();
    ["FT._", "FT.ALIAS", "FT.DICT", "FT.SYN"]
        .iter()
        .any(|prefix| name.starts_with(prefix.as_bytes()))
}

/// Every shard logs a command that changes whole databases or search definitions. Only the first shard's copy is listed.
fn is_repetition(shard: usize, context: &Context, args: &Args<'_>) -> bool {
    shard > 0 && context.transaction.is_some() && (changes_database(args) || changes_catalog(args))
}

fn has_key(args: &Args<'_>, pattern: &[u8]) -> bool {
    let Some(command) = commands().find(args.get(0)) else {
        return false;
    };
    let subcommand = args.opt(1).and_then(|name| command.subcommand(name));
    let spec = subcommand.map_or(command.spec, |subcommand| subcommand.spec);
    let places = spec
        .arity
        .accepts(args.len())
        .then(|| key_places(spec, args));
    let places = places.flatten().unwrap_or_default();
    places
        .iter()
        .any(|(place, _)| glob::matches(pattern, args.get(*place as usize), false))
}

/// Quotes arguments as redis-cli does, so that user data cannot control the terminal or forge a line.
fn text_of(args: &Args<'_>, full: bool) -> String {
    let (arguments_max, bytes_max) = match full {
        true => (usize::MAX, usize::MAX),
        false => (ARGUMENTS_SHOWN, BYTES_SHOWN),
    };
    let mut line = args
        .get(0)
        .to_ascii_uppercase()
        .escape_ascii()
        .collect::<Vec<u8>>();
    for argument in args.iter_from(1).take(arguments_max) {
        line.push(b' ');
        words::quote(&mut line, &argument[..argument.len().min(bytes_max)]);
        if argument.len() > bytes_max {
            line.extend(format!("...({} bytes)", argument.len()).bytes());
        }
    }
    if args.len() - 1 > arguments_max {
        line.extend(format!(" ...({} arguments)", args.len() - 1).bytes());
    }
    String::from_utf8_lossy(&line).into_owned()
}
