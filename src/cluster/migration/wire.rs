//! The messages of atomic slot migration, all of them subcommands of CLUSTER SYNCSLOTS. Keys travel between them as ordinary
//! write commands.
//!
//! ```text
//! Redis 8.4                                        Valkey 9.0
//! source                          target           source                              target
//!   <-- CONF NODE-ID id -------------|               |-- ESTABLISH SOURCE id NAME job ---->
//!   |-- +OK ------------------------->               |     SLOTSRANGE first last ...      |
//!   <-- SYNC job first last ... -----|               <-- +OK -----------------------------|
//!   |-- +RDBCHANNELSYNCSLOTS -------->               |-- ACK (both ways, every second) --->
//!   <== RDBCHANNEL job ==============|  second       |-- keys, SNAPSHOT-EOF -------------->
//!   |== +SLOTSSNAPSHOT ==============>  channel      <-- REQUEST-PAUSE -------------------|
//!   |== keys, SNAPSHOT-EOF ==========>               |-- writes, PAUSED ------------------>
//!   <-- ACK state offset ------------|               <-- REQUEST-FAILOVER ----------------|
//!   |-- writes, STREAM-EOF ---------->               |-- FAILOVER-GRANTED ---------------->
//! ```
//!
//! The target must know when the source's pause timeout ends. In the Redis dialect it first asks a Redis source for its settings
//! with CONFIG GET, and a Slotwise source sends `CONF GRANTED-AFTER` before STREAM-EOF.
//!
//! A primary tells its replicas with `CONF ASM-TASK` (Redis), or ESTABLISH and FINISH (Valkey). Each ignores the other's.

use super::job::{Direction, JobId, Outcome};
use crate::{NodeId, SlotSet};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::resp::ErrorReply;
use slotwise_foundation::resp::request::encode_command;

/// The reply to SYNC.
pub const SYNC_ACCEPTED: &str = "RDBCHANNELSYNCSLOTS";
/// The reply to RDBCHANNEL.
pub const SNAPSHOT_FOLLOWS: &str = "SLOTSSNAPSHOT";
/// Our reply to ESTABLISH. Valkey accepts any status, and a Slotwise source learns that it may send all value formats.
/// It echoes the status, so that the target knows it too.
pub const ESTABLISHED: &str = "OK slotwise";
/// The error code with which a target tells a Slotwise source that it will not take the slots.
pub const REFUSED: &str = "REFUSED";
/// The names of the [`SourceSettings`].
const SETTINGS: [&str; 2] = [
    "cluster-slot-migration-write-pause-timeout",
    "cluster-slot-migration-handoff-max-lag-bytes",
];

/// The directives that decide when a Redis source pauses writes, and for how long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SourceSettings {
    /// `cluster-slot-migration-write-pause-timeout`.
    pub pause_timeout_ms: i64,
    /// `cluster-slot-migration-handoff-max-lag-bytes`.
    pub unapplied_max: u64,
}

impl SourceSettings {
    /// Parses the reply to [`Message::AskSettings`].
    pub fn parse(pairs: &[&[u8]]) -> Option<Self> {
        let [timeout, lag] = SETTINGS.map(|name| parse_i64(option(pairs, name)?));
        Some(SourceSettings {
            pause_timeout_ms: timeout?,
            unapplied_max: lag?.try_into().ok()?,
        })
    }
}

/// A job, as a primary describes it to its replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    /// Its name.
    pub id: JobId,
    /// The node that the slots leave.
    pub source: NodeId,
    /// The node that receives them.
    pub target: NodeId,
    /// The primary's side.
    pub direction: Direction,
    /// `None` while it runs.
    pub outcome: Option<Outcome>,
    /// The slots that move.
    pub slots: SlotSet,
}

/// One message; see the head of the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Message {
    /// A status reply.
    Status(String),
    /// An error reply.
    Error(String),
    /// CONF NODE-ID: the target's ID.
    Introduce(NodeId),
    /// SYNC.
    Sync(JobId, SlotSet),
    /// RDBCHANNEL.
    OpenSnapshot(JobId),
    /// ACK with the bytes of the stream that have been applied.
    Applied(u64),
    /// CONFIG GET of the [`SourceSettings`].
    AskSettings,
    /// Its reply.
    Settings(SourceSettings),
    /// CONF GRANTED-AFTER: the milliseconds from the arrival of the first ACK to the grant.
    GrantedAfter(i64),
    /// STREAM-EOF.
    StreamEnd,
    /// CONF ASM-TASK.
    Task(Box<Task>),
    /// ESTABLISH, with the source's ID.
    Establish(NodeId, JobId, SlotSet),
    /// ACK without arguments.
    Alive,
    /// REQUEST-PAUSE.
    RequestPause,
    /// PAUSED.
    Paused,
    /// REQUEST-FAILOVER.
    RequestTakeover,
    /// FAILOVER-GRANTED.
    Granted,
    /// FINISH.
    Finish(JobId, Outcome),
    /// SNAPSHOT-EOF.
    SnapshotEnd,
    /// Size hints and capabilities, which need no action.
    Hint,
}

/// The subcommands without arguments.
const PLAIN: [(&str, Message); 7] = [
    ("SNAPSHOT-EOF", Message::SnapshotEnd),
    ("STREAM-EOF", Message::StreamEnd),
    ("ACK", Message::Alive),
    ("REQUEST-PAUSE", Message::RequestPause),
    ("PAUSED", Message::Paused),
    ("REQUEST-FAILOVER", Message::RequestTakeover),
    ("FAILOVER-GRANTED", Message::Granted),
];

/// Whether an argument is this keyword. valkey-cli 9.1 sends SLOTSRANGE with its terminating NUL.
pub fn is(arg: &[u8], word: &str) -> bool {
    let arg = arg.strip_suffix(b"\0").unwrap_or(arg);
    arg.eq_ignore_ascii_case(word.as_bytes())
}

impl Message {
    /// The error reply for a refusal.
    pub fn refusal(error: &ErrorReply) -> Message {
        Message::Error(String::from_utf8_lossy(error.as_bytes()).into_owned())
    }

    /// Parses the arguments after `CLUSTER SYNCSLOTS`.
    pub fn parse(args: &[&[u8]]) -> Result<Message, ErrorReply> {
        let id = |text: &[u8]| NodeId::parse(text).ok_or(ErrorReply::SYNTAX);
        let (name, rest) = args.split_first().ok_or(ErrorReply::SYNTAX)?;
        let plain = PLAIN.iter().find(|(word, _)| is(name, word));
        if let (Some((_, plain)), []) = (plain, rest) {
            return Ok(plain.clone());
        }
        Ok(match rest {
            [job, bounds @ ..] if is(name, "SYNC") => Message::Sync(id(job)?, ranges(bounds)?),
            [job] if is(name, "RDBCHANNEL") => Message::OpenSnapshot(id(job)?),
            [_state, offset] if is(name, "ACK") => {
                let offset = parse_i64(offset).and_then(|offset| u64::try_from(offset).ok());
                Message::Applied(offset.ok_or(ErrorReply::NOT_INTEGER)?)
            }
            [word, ms] if is(name, "CONF") && is(word, "GRANTED-AFTER") => {
                Message::GrantedAfter(parse_i64(ms).ok_or(ErrorReply::NOT_INTEGER)?)
            }
            [_, _, ..] if is(name, "CONF") => {
                match (option(rest, "NODE-ID"), option(rest, "ASM-TASK")) {
                    (Some(node), _) => Message::Introduce(id(node)?),
                    (_, Some(task)) => {
                        Message::Task(Box::new(Task::parse(task).ok_or(ErrorReply::SYNTAX)?))
                    }
                    _ => Message::Hint,
                }
            }
            _ if is(name, "ESTABLISH") => parse_establish(rest)?,
            _ if is(name, "FINISH") => {
                let outcome = match option(rest, "STATE") {
                    Some(state) if is(state, "success") => Outcome::Completed,
                    _ => Outcome::Failed,
                };
                Message::Finish(id(option(rest, "NAME").unwrap_or_default())?, outcome)
            }
            _ if is(name, "CAPA") => Message::Hint,
            _ => return Err(ErrorReply::SYNTAX),
        })
    }

    /// The message as RESP.
    pub fn encode(&self) -> Vec<u8> {
        let bounds = |slots: &SlotSet| {
            let ranges = slots.ranges().into_iter();
            let bounds = ranges.map(|(first, last)| format!("{first} {last}"));
            bounds.collect::<Vec<_>>().join(" ")
        };
        let line = |text: &str| text.replace(['\r', '\n'], " ");
        let mut last = None;
        let words = match self {
            Message::Status(text) => return format!("+{}\r\n", line(text)).into_bytes(),
            Message::Error(text) => return format!("-{}\r\n", line(text)).into_bytes(),
            Message::AskSettings => return array(["CONFIG", "GET"].into_iter().chain(SETTINGS)),
            Message::Settings(settings) => {
                let timeout = settings.pause_timeout_ms.to_string();
                let lag = settings.unapplied_max.to_string();
                return array([SETTINGS[0], &timeout, SETTINGS[1], &lag]);
            }
            Message::GrantedAfter(ms) => format!("CONF GRANTED-AFTER {ms}"),
            Message::Introduce(node) => format!("CONF NODE-ID {node}"),
            Message::Sync(job, slots) => format!("SYNC {job} {}", bounds(slots)),
            Message::OpenSnapshot(job) => format!("RDBCHANNEL {job}"),
            Message::Applied(offset) => format!("ACK wait-stream-eof {offset}"),
            Message::Task(task) => {
                last = Some(task.text());
                "CONF ASM-TASK".to_owned()
            }
            Message::Establish(source, job, slots) => {
                let bounds = bounds(slots);
                format!("ESTABLISH SOURCE {source} NAME {job} SLOTSRANGE {bounds}")
            }
            Message::Finish(job, Outcome::Completed) => format!("FINISH STATE success NAME {job}"),
            Message::Finish(job, _) => format!("FINISH STATE failed NAME {job}"),
            Message::Hint => "CAPA none".to_owned(),
            plain => {
                let found = PLAIN.iter().find(|(_, message)| message == plain);
                found.expect("the others have no arguments").0.to_owned()
            }
        };
        let words = ["CLUSTER", "SYNCSLOTS"].into_iter().chain(words.split(' '));
        array(words.chain(last.as_deref()))
    }
}

/// A RESP array of bulk strings.
fn array<'a>(words: impl IntoIterator<Item = &'a str>) -> Vec<u8> {
    let parts: Vec<&[u8]> = words.into_iter().map(str::as_bytes).collect();
    encode_command(&parts)
}

/// The value of an option among pairs of names and values.
fn option<'a>(args: &[&'a [u8]], name: &str) -> Option<&'a [u8]> {
    let mut pairs = args.as_chunks::<2>().0.iter();
    pairs.find(|[word, _]| is(word, name)).map(|pair| pair[1])
}

fn parse_establish(mut args: &[&[u8]]) -> Result<Message, ErrorReply> {
    let (mut source, mut job, mut slots) = (None, None, None);
    while let [word, rest @ ..] = args {
        args = match rest {
            [id, rest @ ..] if is(word, "SOURCE") => {
                source = NodeId::parse(id);
                rest
            }
            [id, rest @ ..] if is(word, "NAME") => {
                job = NodeId::parse(id);
                rest
            }
            _ if is(word, "SLOTSRANGE") => {
                let (found, rest) = leading_ranges(rest)?;
                slots = Some(found);
                rest
            }
            _ => return Err(ErrorReply::SYNTAX),
        };
    }
    match (source, job, slots) {
        (Some(source), Some(job), Some(slots)) => Ok(Message::Establish(source, job, slots)),
        _ => Err(ErrorReply::SYNTAX),
    }
}

fn slot(text: &[u8]) -> Result<Slot, ErrorReply> {
    let slot = parse_i64(text).and_then(|number| Slot::try_from(number).ok());
    slot.filter(|slot| usize::from(*slot) < SLOTS)
        .ok_or(ErrorReply::INVALID_SLOT)
}

/// Parses pairs of first and last slot, with Redis's errors.
pub fn ranges(bounds: &[&[u8]]) -> Result<SlotSet, ErrorReply> {
    let (pairs @ [_, ..], []) = bounds.as_chunks::<2>() else {
        return Err(ErrorReply::wrong_arity("cluster|migration"));
    };
    let mut slots = SlotSet::default();
    for [first, last] in pairs {
        let (first, last) = (slot(first)?, slot(last)?);
        if first > last {
            return Err(ErrorReply::slot_range(first, last));
        }
        if let Some(slot) = (first..=last).find(|slot| !slots.insert(*slot)) {
            return Err(ErrorReply::slot_is_repeated(slot));
        }
    }
    Ok(slots)
}

/// Parses the numbers after SLOTSRANGE, with Valkey's errors, and returns the arguments after them.
pub fn leading_ranges<'a, 'b>(
    args: &'a [&'b [u8]],
) -> Result<(SlotSet, &'a [&'b [u8]]), ErrorReply> {
    let (mut slots, mut seen, mut rest) = (SlotSet::default(), Vec::new(), args);
    while let [first, more @ ..] = rest
        && parse_i64(first).is_some()
    {
        let first = slot(first)?;
        let (last, more) = more.split_first().ok_or(ErrorReply::NO_END_SLOT)?;
        let last = slot(last)?;
        if first > last {
            return Err(ErrorReply::reversed_range(first, last));
        }
        if (first..=last).any(|slot| !slots.insert(slot)) {
            let earlier = seen
                .into_iter()
                .find(|(from, to)| first <= *to && *from <= last);
            let earlier = earlier.expect("a repeated slot is in an earlier range");
            return Err(ErrorReply::overlapping_ranges((first, last), earlier));
        }
        seen.push((first, last));
        rest = more;
    }
    match seen.is_empty() {
        true => Err(ErrorReply::NO_SLOT_RANGES),
        false => Ok((slots, rest)),
    }
}

/// Formats slots as `0-99 200-200`, with the given separator.
pub fn ranges_text(slots: &SlotSet, separator: &str) -> String {
    let ranges = slots.ranges().into_iter();
    let ranges = ranges.map(|(first, last)| format!("{first}-{last}"));
    ranges.collect::<Vec<_>>().join(separator)
}

/// The inverse of [`ranges_text`].
pub fn parse_ranges_text(text: &str, separator: char) -> Option<SlotSet> {
    let bounds = text.split([separator, '-']).map(str::as_bytes);
    ranges(&bounds.collect::<Vec<_>>()).ok()
}

impl Task {
    /// Parses `id:source:target:operation:state:ranges`. Further fields are ignored.
    pub fn parse(text: &[u8]) -> Option<Task> {
        let mut fields = std::str::from_utf8(text).ok()?.split(':');
        let mut id = || NodeId::parse(fields.next()?.as_bytes());
        let (id, source, target) = (id()?, id()?, id()?);
        let direction = match fields.next()? {
            "import" => Direction::Import,
            "migrate" => Direction::Export,
            _ => return None,
        };
        let outcome = match fields.next()? {
            "completed" => Some(Outcome::Completed),
            "failed" | "canceled" => Some(Outcome::Failed),
            _ => None,
        };
        Some(Task {
            id,
            source,
            target,
            direction,
            outcome,
            slots: parse_ranges_text(fields.next()?, ' ')?,
        })
    }

    fn text(&self) -> String {
        let operation = match self.direction {
            Direction::Import => "import",
            Direction::Export => "migrate",
        };
        let state = match self.outcome {
            None => "connecting",
            Some(Outcome::Completed) => "completed",
            Some(_) => "failed",
        };
        let (id, source, target) = (self.id, self.source, self.target);
        let slots = ranges_text(&self.slots, " ");
        format!("{id}:{source}:{target}:{operation}:{state}:{slots}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The arguments of an encoded message after `CLUSTER SYNCSLOTS`.
    fn arguments(bytes: &[u8]) -> Vec<&[u8]> {
        let lines = bytes
            .split(|byte| *byte == b'\n')
            .map(<[u8]>::trim_ascii_end);
        lines.skip(6).step_by(2).collect()
    }

    #[test]
    fn every_command_is_parsed_as_it_was_encoded() {
        let (node, job) = (NodeId([b'a'; 40]), NodeId([b'b'; 40]));
        let slots: SlotSet = [0, 1, 2, 77, 16383].into_iter().collect();
        let task = Task {
            id: job,
            source: node,
            target: node,
            direction: Direction::Export,
            outcome: Some(Outcome::Completed),
            slots: slots.clone(),
        };
        let mut messages = vec![
            Message::Introduce(node),
            Message::Sync(job, slots.clone()),
            Message::OpenSnapshot(job),
            Message::Applied(12),
            Message::GrantedAfter(34),
            Message::Task(Box::new(task)),
            Message::Establish(node, job, slots),
            Message::Finish(job, Outcome::Completed),
            Message::Finish(job, Outcome::Failed),
            Message::Hint,
        ];
        messages.extend(PLAIN.map(|(_, message)| message));
        for message in messages {
            let parsed = Message::parse(&arguments(&message.encode()));
            assert_eq!(parsed.ok(), Some(message));
        }
    }

    #[test]
    fn invalid_ranges_are_refused() {
        for text in ["1", "2 1", "0 16384", "-1 3", "0 5 5 6", "x y"] {
            let args: Vec<&[u8]> = text.split(' ').map(str::as_bytes).collect();
            assert!(ranges(&args).is_err(), "{text}");
            assert!(leading_ranges(&args).is_err(), "{text}");
        }
    }
}
