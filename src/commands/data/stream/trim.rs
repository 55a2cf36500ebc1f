//! XTRIM, and the options by which XADD trims as well.

use smallvec::SmallVec;

use slotwise_foundation::base::number::format_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{Stream, StreamId, TrimTo};
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::Value;

use super::delete::{Position, REFERENCES, References, Removal};
use super::id::{self, NewId};
use super::producers::Sender;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// Most nodes that an approximate trim without LIMIT removes, and the limits in entries if nodes are unbounded or huge.
const TRIM_NODES_MAX: u64 = 100;
const TRIM_DEFAULT: u64 = 10_000;
const TRIM_MAX: u64 = 1_000_000;

/// How to shorten a stream, as the options say it.
pub(super) struct Trim {
    to: TrimTo,
    /// `~`: whole nodes only.
    whole_nodes: bool,
    /// Entries to remove at most; 0 for any number.
    limit: u64,
    /// Where the threshold stands among the arguments.
    place: usize,
}

/// The entries that a trim has removed.
pub(super) struct Trimmed {
    pub count: u64,
    /// Entries that are too many to be freed at once, as a stream of their own.
    pub gone: Stream,
    /// The effect to record instead of the options, if references of groups had to be kept or dropped.
    pub removal: Option<(Removal, Position)>,
    /// The threshold that does the same without `~`, and its place among the arguments.
    pub threshold: Option<(usize, SmallVec<u8, 48>)>,
}

/// An ID after which a trim can remove no entry: with ACKED, the last one that all groups have read.
fn last_candidate(stream: &mut Stream, references: Option<References>) -> StreamId {
    match references {
        Some(References::Await) => stream.last_id_read_by_all(),
        _ => StreamId::MAX,
    }
}

/// The options that XADD and XTRIM share, and XADD's own.
pub(super) struct Options<'a> {
    pub trim: Option<Trim>,
    /// KEEPREF, DELREF or ACKED.
    pub references: Option<References>,
    pub must_exist: bool,
    /// XADD: the producer, if it may send the entry again.
    pub sender: Option<Sender<'a>>,
    /// XADD: the id, `None` for `*`.
    pub id: Option<NewId>,
    /// The first argument behind the options: XADD's id.
    pub at: usize,
}

pub(super) fn options<'a>(
    shard: &Shard,
    args: &Args<'a>,
    is_xadd: bool,
) -> Result<Options<'a>, ErrorReply> {
    let mut found = Options {
        trim: None,
        references: None,
        must_exist: false,
        sender: None,
        id: None,
        at: 2,
    };
    let mut limit = None;
    while found.at < args.len() {
        let at = found.at;
        let more = args.len() - 1 - at;
        if is_xadd && args.get(at) == b"*" {
            break;
        }
        let is_length = args.is(at, "MAXLEN");
        if (is_length || args.is(at, "MINID")) && more > 0 {
            if found.trim.is_some() {
                return Err(ErrorReply::MAXLEN_AND_MINID);
            }
            let operator = args.get(at + 1);
            let has_operator = more >= 2 && matches!(operator, b"~" | b"=");
            let place = at + 1 + usize::from(has_operator);
            let to = if is_length {
                match parse::integer(args, place)? {
                    length @ 0.. => TrimTo::Length(length as u64),
                    _ => return Err(ErrorReply::TRIM_MAXLEN_NEGATIVE),
                }
            } else {
                TrimTo::Id(id::strict(args.get(place))?)
            };
            found.trim = Some(Trim {
                to,
                whole_nodes: has_operator && operator == b"~",
                limit: 0,
                place,
            });
            found.at = place + 1;
        } else if args.is(at, "LIMIT") && more > 0 {
            match parse::integer(args, at + 1)? {
                number @ 0.. => limit = Some(number as u64),
                _ => return Err(ErrorReply::TRIM_LIMIT_NEGATIVE),
            }
            found.at += 2;
        } else if is_xadd && args.is(at, "NOMKSTREAM") {
            found.must_exist = true;
            found.at += 1;
        } else if let (None, Some(references)) = (found.references, References::of(args, at)) {
            found.references = Some(references);
            found.at += 1;
        } else if let (true, Some((sender, words))) = (is_xadd, Sender::option(args, at)?) {
            if found.sender.replace(sender).is_some() {
                return Err(ErrorReply::IDMP_TWICE);
            }
            found.at += words;
        } else if is_xadd {
            found.id = Some(id::new_id(args.get(at))?);
            break;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    // Commands of a primary or a log were computed there, and are carried out as they are.
    let obeys = args.caller.client == 0;
    if found.sender.is_some() && found.id.is_some() && !obeys {
        return Err(ErrorReply::IDMP_WITH_ID);
    }
    let Some(trim) = &mut found.trim else {
        return match limit {
            Some(1..) => Err(ErrorReply::TRIM_LIMIT_ALONE),
            _ if !is_xadd => Err(ErrorReply::TRIM_STRATEGY_MISSING),
            _ => Ok(found),
        };
    };
    trim.limit = match limit {
        _ if obeys => 0,
        Some(limit) if trim.whole_nodes => limit,
        Some(_) => return Err(ErrorReply::TRIM_LIMIT_EXACT),
        None if !trim.whole_nodes => 0,
        None => match shard
            .config
            .stream_node_max_entries
            .saturating_mul(TRIM_NODES_MAX)
        {
            0 => TRIM_DEFAULT,
            limit => limit.min(TRIM_MAX),
        },
    };
    Ok(found)
}

impl Trim {
    /// Trims. `references` is the word that says what groups keep, if there is one.
    pub fn run(&self, stream: &mut Stream, references: Option<References>) -> Trimmed {
        let (to, whole_nodes, limit) = (self.to, self.whole_nodes, self.limit);
        let mut gone = Stream::new();
        let mut removal = references.map(Removal::new);
        let count = match &mut removal {
            Some(removal) if removal.minds_groups() => {
                let takes = |stream: &mut Stream, id| removal.takes(stream, id);
                let last = last_candidate(stream, references);
                stream.trim_some(to, limit, last, takes)
            }
            _ => stream.trim(to, whole_nodes, limit, &mut gone),
        };
        let is_recorded_anew = whole_nodes && removal.is_none();
        let position = Position {
            length: stream.length(),
            last_id: stream.last_id,
            max_deleted_id: stream.max_deleted_id,
        };
        Trimmed {
            count,
            gone,
            removal: removal.map(|removal| (removal, position)),
            threshold: is_recorded_anew.then(|| (self.place, self.outcome(stream))),
        }
    }

    /// The threshold that does the same without `~`.
    fn outcome(&self, stream: &Stream) -> SmallVec<u8, 48> {
        match self.to {
            TrimTo::Length(_) => format_i64(stream.length() as i64).as_bytes().into(),
            TrimTo::Id(_) => {
                let first = stream.first_place().unwrap_or(StreamId::MAX);
                first.text().as_bytes().into()
            }
        }
    }
}

/// Records the running XADD or XTRIM with an exact threshold, and with the whole `id` where it has been chosen here.
pub(super) fn record_exactly(
    shard: &mut Shard,
    args: &Args<'_>,
    id: Option<(usize, StreamId)>,
    threshold: Option<(usize, &[u8])>,
) {
    if !shard.effects.wanted() {
        return;
    }
    let text = id.map(|(_, id)| id.text());
    let mut parts: Vec<&[u8]> = args.iter_from(0).collect();
    if let (Some((place, _)), Some(text)) = (id, &text) {
        parts[place] = text.as_bytes();
    }
    if let Some((place, threshold)) = threshold {
        parts[place - 1] = b"=";
        parts[place] = threshold;
        // LIMIT is worked into the threshold, and nothing takes it beside an exact one.
        let end = id.map_or(parts.len(), |(place, _)| place);
        let limit = (2..end)
            .filter(|at| *at != place && *at != place - 1)
            .find(|at| parts[*at].eq_ignore_ascii_case(b"LIMIT"));
        if let Some(at) = limit {
            parts.drain(at..at + 2);
        }
    }
    shard.effects.record(args.db(), &parts);
}

/// The options that trim, as COMMAND DOCS shows them.
pub(super) const TRIM: Argument = Argument::block(
    "trim",
    &[
        Argument::one_of(
            "strategy",
            &[
                Argument::word("maxlen", "MAXLEN"),
                Argument::word("minid", "MINID").since("6.2.0"),
            ],
        ),
        Argument::one_of(
            "operator",
            &[
                Argument::word("equal", "="),
                Argument::word("approximately", "~"),
            ],
        )
        .optional(),
        Argument::string("threshold"),
        Argument::integer("count")
            .token("LIMIT")
            .optional()
            .since("6.2.0"),
    ],
);

pub(super) const XTRIM: Command = Command {
    name: "XTRIM",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(N) in the number of entries removed; whole nodes are removed at once.",
        summary: "Trims the oldest entries of a stream.",
        arguments: &[Argument::key("key"), TRIM, REFERENCES],
        history: &[
            ("6.2.0", "Added `MINID` and `LIMIT`."),
            ("8.2.0", "Added `KEEPREF`, `DELREF` and `ACKED`."),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(xtrim),
    ..Command::PLAIN
};

fn xtrim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let options = options(shard, args, false)?;
    let trim = options.trim.ok_or(ErrorReply::TRIM_STRATEGY_MISSING)?;
    let key = args.key(1);
    let Some(stream) = shard.write_as::<Stream>(&args.caller, &key)? else {
        reply.integer(0);
        return Ok(());
    };
    let trimmed = trim.run(stream, options.references);
    let count = trimmed.count;
    if count > 0 {
        shard.changed_by(args.db(), &key, Class::Stream, "xtrim", count);
        shard.discard(Box::new(Value::Stream(trimmed.gone.into())));
        if let Some((place, threshold)) = &trimmed.threshold {
            record_exactly(shard, args, None, Some((*place, threshold)));
        }
        if let Some((removal, position)) = &trimmed.removal {
            removal.record_trim(shard, args.db(), &key, position);
        }
    }
    reply.integer(count as i64);
    Ok(())
}
