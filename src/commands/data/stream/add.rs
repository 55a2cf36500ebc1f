//! XADD, and XSETID, which sets what XADD counts on from.

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{Stream, StreamId};
use slotwise_shard::{Class, Shard};
use slotwise_store::keyspace::Value;

use super::delete::{REFERENCES, References};
use super::id::{self, NewId};
use super::limits;
use super::producers::{ContentId, SENDER};
use super::trim::{self, TRIM};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

pub(super) const XADD: Command = Command {
    name: "XADD",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::WAKES)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec {
        notes: "UPDATE because it may trim existing entries",
        ..KeySpec::one(1, Access::RW.and(Access::UPDATE))
    }],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1) to add an entry, O(N) to trim N entries.",
        summary: "Adds an entry to a stream, which is created if needed.",
        arguments: &[
            Argument::key("key"),
            Argument::word("nomkstream", "NOMKSTREAM")
                .optional()
                .since("6.2.0"),
            REFERENCES,
            SENDER,
            TRIM.optional(),
            Argument::one_of(
                "id-selector",
                &[Argument::word("auto-id", "*"), Argument::string("id")],
            ),
            Argument::FIELD_VALUES,
        ],
        history: &[
            ("6.2.0", "Added `NOMKSTREAM`, `MINID` and `LIMIT`."),
            ("7.0.0", "Accepts IDs of the form `<ms>-*`."),
            ("8.2.0", "Added `KEEPREF`, `DELREF` and `ACKED`."),
            ("8.6.0", "Added `IDMP` and `IDMPAUTO`."),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(xadd),
    ..Command::PLAIN
};

/// The id of the next entry.
fn choose(stream: Option<&Stream>, asked: Option<NewId>, now: i64) -> Result<StreamId, ErrorReply> {
    let last = stream.map_or(StreamId::MIN, |stream| stream.last_id);
    if last == StreamId::MAX {
        return Err(ErrorReply::STREAM_EXHAUSTED);
    }
    let id = match asked {
        Some(NewId::Whole(id)) => id,
        Some(NewId::Milliseconds(ms)) if ms == last.ms => {
            let seq = last.seq.checked_add(1).ok_or(ErrorReply::STREAM_ID_SMALL)?;
            StreamId::new(ms, seq)
        }
        Some(NewId::Milliseconds(ms)) => StreamId::new(ms, 0),
        None if now as u64 > last.ms => StreamId::new(now as u64, 0),
        None => last.next().ok_or(ErrorReply::STREAM_ID_SMALL)?,
    };
    if id <= last {
        return Err(ErrorReply::STREAM_ID_SMALL);
    }
    Ok(id)
}

/// Records the running XADD without options: those that servers before Redis 8.2 do not know are recorded as what they did.
fn record_plainly(shard: &mut Shard, args: &Args<'_>, (place, id): (usize, StreamId)) {
    if shard.effects.wanted() {
        let id = id.text();
        let head = [&b"XADD"[..], args.get(1), id.as_bytes()];
        let parts: Vec<&[u8]> = head.into_iter().chain(args.iter_from(place + 1)).collect();
        shard.effects.record(args.db(), &parts);
    }
}

fn xadd(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let options = trim::options(shard, args, true)?;
    let fields = args.iter_from(options.at + 1);
    if fields.len() < 2 || !fields.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("xadd"));
    }
    if options.id == Some(NewId::Whole(StreamId::MIN)) {
        return Err(ErrorReply::STREAM_ID_ZERO);
    }
    let mut room = ContentId::default();
    let sent = options
        .sender
        .map(|sender| sender.of_entry(fields.clone(), &mut room));
    if let Some(sent) = &sent
        && let Some(known) = sent.find(shard, args, options.at)?
    {
        reply.bulk_id(known);
        return Ok(());
    }
    let (key, limits, now) = (args.key(1), limits(shard), shard.now);
    let too_large = !Stream::can_store(fields.clone().map(<[u8]>::len).sum());
    let refuse_too_large = || {
        if too_large {
            Err(ErrorReply::ELEMENTS_TOO_LARGE)
        } else {
            Ok(())
        }
    };
    let (stream, id) = match shard.write_as::<Stream>(&args.caller, &key)? {
        Some(stream) => {
            let id = choose(Some(stream), options.id, now)?;
            refuse_too_large()?;
            (stream, id)
        }
        None if options.must_exist => {
            reply.null();
            return Ok(());
        }
        None => {
            let id = choose(None, options.id, now)?;
            refuse_too_large()?;
            let stream = shard.create_as(&args.caller.again(), &key, Stream::new)?;
            (stream, id)
        }
    };
    let trim = options.trim.as_ref();
    // The producer's entry is recorded before the trim, which may remove it.
    let references = options.references.or(sent.map(|_| References::Keep));
    stream.append(id, fields, limits);
    let trimmed = trim.map(|trim| trim.run(stream, references));
    shard.changed(args.db(), &key, Class::Stream, "xadd");
    let (mut threshold, mut removal) = (None, None);
    if let Some(trimmed) = trimmed {
        if trimmed.count > 0 {
            shard.notify(args.db(), &key, Class::Stream, "xtrim");
            shard.discard(Box::new(Value::Stream(trimmed.gone.into())));
            removal = trimmed.removal;
        }
        threshold = trimmed.threshold;
    }
    if references.is_some() {
        record_plainly(shard, args, (options.at, id));
        if let Some(sent) = sent {
            sent.remember(shard, args, id)?;
        }
        if let Some((removal, position)) = removal {
            removal.record_trim(shard, args.db(), &key, &position);
        }
    } else if threshold.is_some() || !matches!(options.id, Some(NewId::Whole(_))) {
        let threshold = threshold.as_ref().map(|(place, text)| (*place, &text[..]));
        trim::record_exactly(shard, args, Some((options.at, id)), threshold);
    }
    reply.bulk_id(id);
    Ok(())
}

pub(super) const XSETID: Command = Command {
    name: "XSETID",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1)",
        summary: "Sets a stream's last ID and counters. Used by replication.",
        arguments: &[
            Argument::key("key"),
            Argument::string("last-id"),
            Argument::integer("entries-added")
                .token("ENTRIESADDED")
                .optional()
                .since("7.0.0"),
            Argument::string("max-deleted-id")
                .token("MAXDELETEDID")
                .optional()
                .since("7.0.0"),
        ],
        history: &[("7.0.0", "Added `ENTRIESADDED` and `MAXDELETEDID`.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(xsetid),
    ..Command::PLAIN
};

fn xsetid(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let last_id = id::strict(args.get(2))?;
    let (mut added, mut deleted) = (None, StreamId::MIN);
    let mut at = 3;
    while at < args.len() {
        let more = at + 1 < args.len();
        if args.is(at, "ENTRIESADDED") && more {
            let number = parse_i64(args.get(at + 1)).ok_or(ErrorReply::NOT_INTEGER)?;
            let number = u64::try_from(number).map_err(|_| ErrorReply::ENTRIES_ADDED_NEGATIVE)?;
            added = Some(number);
        } else if args.is(at, "MAXDELETEDID") && more {
            deleted = id::strict(args.get(at + 1))?;
            if last_id < deleted {
                return Err(ErrorReply::SETID_BELOW_GIVEN_DELETED);
            }
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        at += 2;
    }
    let key: Key<'_> = args.key(1);
    let stream = shard
        .write_as::<Stream>(&args.caller, &key)?
        .ok_or(ErrorReply::NO_SUCH_KEY)?;
    if last_id < stream.max_deleted_id {
        return Err(ErrorReply::SETID_BELOW_DELETED);
    }
    if let Some(top) = stream.last_entry_id() {
        if last_id < top {
            return Err(ErrorReply::SETID_BELOW_TOP);
        }
        if added.is_some_and(|added| stream.length() > added) {
            return Err(ErrorReply::SETID_FEWER_THAN_LENGTH);
        }
    }
    stream.last_id = last_id;
    if let Some(added) = added {
        stream.entries_added = added;
    }
    if args.caller.client == 0 && args.iter_from(3).eq(super::delete::NONE_DELETED) {
        stream.max_deleted_id = StreamId::MIN;
    } else if deleted != StreamId::MIN {
        stream.max_deleted_id = deleted;
    }
    shard.changed_metadata(args.db(), &key, Class::Stream, "xsetid", 1);
    reply.ok();
    Ok(())
}
