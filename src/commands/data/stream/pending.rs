//! The pending entries of a group: acknowledging them, giving them back, and listing them.

use smallvec::SmallVec;

use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{
    Consumer, Group as StreamGroup, Pending, Stream, StreamId,
};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::claims::Claims;
use super::delete::IDS;
use super::id;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

pub(super) const XACK: Command = Command {
    name: "XACK",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(1) for each message ID processed.",
        summary: "Acknowledges pending entries of a consumer group.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            Argument::string("id").multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(xack),
    ..Command::PLAIN
};

fn xack(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let key = args.key(1);
    let stream = shard.write_as::<Stream>(&args.caller, &key)?;
    let Some(group) = stream.and_then(|stream| stream.group_mut(args.get(2))) else {
        reply.integer(0);
        return Ok(());
    };
    let ids: SmallVec<StreamId, 8> = args
        .iter_from(3)
        .map(id::strict)
        .collect::<Result<_, _>>()?;
    let acknowledged = ids.into_iter().filter(|id| group.acknowledge(*id)).count();
    // As in Redis, this neither breaks a watch nor sends a notification.
    shard.count_metadata_change(args.db(), &key, acknowledged as u64);
    reply.count(acknowledged);
    Ok(())
}

pub(super) const XNACK: Command = Command {
    name: "XNACK",
    arity: Arity::AtLeast(7),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "8.8.0",
        complexity: "O(1) for each entry.",
        summary: "NACKs pending entries, releasing them for other consumers to claim.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            Argument::one_of(
                "mode",
                &[
                    Argument::word("silent", "SILENT"),
                    Argument::word("fail", "FAIL"),
                    Argument::word("fatal", "FATAL"),
                ],
            ),
            IDS,
            Argument::integer("count").token("RETRYCOUNT").optional(),
            Argument::word("force", "FORCE").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(xnack),
    ..Command::PLAIN
};

/// How giving an entry back changes its number of deliveries.
#[derive(Clone, Copy)]
enum Mode {
    /// The last one does not count.
    Silent,
    /// They count.
    Fail,
    /// It was delivered too often: the count is set so high that consumers give it up.
    Fatal,
}

/// XNACK's options.
struct GiveBack {
    mode: Mode,
    ids: SmallVec<StreamId, 8>,
    retry_count: Option<u64>,
    force: bool,
}

impl GiveBack {
    fn options(args: &Args<'_>) -> Result<GiveBack, ErrorReply> {
        let modes = [
            ("SILENT", Mode::Silent),
            ("FAIL", Mode::Fail),
            ("FATAL", Mode::Fatal),
        ];
        let mode = modes.iter().find(|(word, _)| args.is(3, word));
        let mut found = GiveBack {
            mode: mode.ok_or(ErrorReply::XNACK_MODE)?.1,
            ids: SmallVec::new(),
            retry_count: None,
            force: false,
        };
        // Errors in options come before those in ids.
        let (mut at, mut first_id, mut ids) = (4, 0, 0);
        while at < args.len() {
            let more = args.len() - 1 - at;
            if args.is(at, "IDS") && more > 0 {
                let number = parse_i64(args.get(at + 1)).filter(|number| *number > 0);
                let number = number.ok_or(ErrorReply::XNACK_NUMBER)?;
                if number as u64 > more as u64 - 1 {
                    return Err(ErrorReply::XNACK_IDS);
                }
                (first_id, ids) = (at + 2, number as usize);
                at = first_id + ids;
            } else if args.is(at, "RETRYCOUNT") && more > 0 {
                let count = u64::try_from(parse::integer(args, at + 1)?);
                found.retry_count = Some(count.map_err(|_| ErrorReply::XNACK_RETRYCOUNT)?);
                at += 2;
            } else if args.is(at, "FORCE") {
                found.force = true;
                at += 1;
            } else {
                return Err(ErrorReply::option_unknown_to("XNACK", args.get(at)));
            }
        }
        if ids == 0 {
            return Err(ErrorReply::XNACK_IDS_MISSING);
        }
        let ids = args.iter_from(first_id).take(ids);
        found.ids = ids.map(id::strict).collect::<Result<_, _>>()?;
        Ok(found)
    }

    /// The number of deliveries of an entry from now on.
    fn deliveries(&self, before: u64) -> u64 {
        match (self.retry_count, self.mode) {
            (Some(count), _) => count,
            (None, Mode::Silent) => before.saturating_sub(1),
            (None, Mode::Fail) => before,
            (None, Mode::Fatal) => i64::MAX as u64,
        }
    }
}

fn xnack(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, name) = (args.key(1), args.get(2));
    let mut claims = Claims::new(shard, args.db(), key.bytes, name);
    let stream = shard.write_as::<Stream>(&args.caller, &key)?;
    let missing = || ErrorReply::no_key_or_group(key.bytes, name);
    let stream = stream.ok_or_else(missing)?;
    stream.group(name).ok_or_else(missing)?;
    let options = GiveBack::options(args)?;
    let given_back = stream.with_group(name, |stream, group| {
        let mut given_back = 0;
        for id in &options.ids {
            let before = match group.pending(*id) {
                Some(pending) => pending.deliveries,
                None if options.force && stream.get(*id).is_some() => 0,
                None => continue,
            };
            group.give_back(*id, options.deliveries(before));
            claims.claimed(group, *id);
            given_back += 1;
        }
        given_back
    });
    let extras = stream.extras();
    claims.changes += given_back.unwrap_or(0);
    shard.keyspace.record_stream_extras(args.db(), extras);
    claims.finish(shard, &key);
    shard.wake(args.db(), &key); // for clients that wait to claim (XREADGROUP CLAIM)
    reply.integer(given_back.unwrap_or(0) as i64);
    Ok(())
}

pub(super) const XPENDING: Command = Command {
    name: "XPENDING",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(N) in the number of entries returned, or scanned with IDLE. The summary form is O(N) in the number of consumers.",
        summary: "Shows a group's pending (delivered but unacknowledged) entries.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            Argument::block(
                "filters",
                &[
                    Argument::integer("min-idle-time")
                        .token("IDLE")
                        .optional()
                        .since("6.2.0"),
                    Argument::string("start"),
                    Argument::string("end"),
                    Argument::integer("count"),
                    Argument::string("consumer").optional(),
                ],
            )
            .optional(),
        ],
        history: &[("6.2.0", "Added `IDLE` and exclusive ranges.")],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(xpending)),
    ..Command::PLAIN
};

/// Which pending entries XPENDING lists.
struct Filter {
    min_idle: i64,
    start: StreamId,
    end: StreamId,
    count: usize,
    consumer: Option<Box<[u8]>>,
}

fn filter(args: &Args<'_>) -> Result<Option<Filter>, ErrorReply> {
    if args.len() == 3 {
        return Ok(None);
    }
    if !(6..=9).contains(&args.len()) {
        return Err(ErrorReply::SYNTAX);
    }
    let (mut at, mut min_idle) = (3, 0);
    if args.is(3, "IDLE") {
        min_idle = parse::integer(args, 4)?;
        if args.len() < 8 {
            return Err(ErrorReply::SYNTAX);
        }
        at = 5;
    }
    let count = parse::integer(args, at + 2)?.max(0) as usize;
    Ok(Some(Filter {
        min_idle,
        start: id::start(args.get(at))?,
        end: id::end(args.get(at + 1))?,
        count,
        consumer: args.opt(at + 3).map(Box::from),
    }))
}

fn xpending(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let filter = filter(args)?;
    let missing = |args: &Args<'_>| ErrorReply::no_key_or_group(args.get(1), args.get(2));
    let (now, stream) = (
        shard.now,
        shard.read_as::<Stream>(&args.caller, &args.key(1))?,
    );
    job::scan(
        stream.ok_or_else(|| missing(args))?,
        args,
        reply,
        move |stream, args, reply, limit| {
            let group = stream.group(args.get(2)).ok_or_else(|| missing(args))?;
            match &filter {
                None => write_summary(reply, group),
                Some(filter) if limit.allows(filter.count.min(group.pending_len())) => {
                    let examined = write_list(reply, group, filter, now, limit.elements());
                    limit.allows(examined);
                }
                Some(_) => {}
            }
            Ok(())
        },
    )
}

fn write_summary(reply: &mut Reply<'_>, group: &StreamGroup) {
    reply.array(4);
    reply.count(group.pending_len());
    let first = group.pending_from(StreamId::MIN).next();
    let (Some((first, _)), Some(last)) = (first, group.last_pending()) else {
        reply.null();
        reply.null();
        reply.null_array();
        return;
    };
    reply.bulk_id(first);
    reply.bulk_id(last);
    let waiting = |consumer: &&Consumer| consumer.pending_len() > 0;
    let consumers = group.consumers().filter(waiting);
    reply.array(consumers.clone().count());
    for consumer in consumers {
        reply.array(2);
        reply.bulk(consumer.name());
        reply.bulk(format_i64(consumer.pending_len() as i64).as_bytes());
    }
}

/// Examines up to `limit` entries, and returns their number.
fn write_list(
    reply: &mut Reply<'_>,
    group: &StreamGroup,
    filter: &Filter,
    now: i64,
    limit: usize,
) -> usize {
    let mut examined = 0;
    let listed = |(id, pending): &(StreamId, &Pending)| {
        examined += 1;
        *id <= filter.end && pending.is_idle(filter.min_idle, now)
    };
    let (header, mut written) = (reply.deferred(), 0);
    let mut write = |(id, pending): (StreamId, &Pending)| {
        written += 1;
        reply.array(4);
        reply.bulk_id(id);
        match pending.owner() {
            Some(owner) => {
                reply.bulk(group.consumer(owner).name());
                reply.integer(now.wrapping_sub(pending.delivery_time()).max(0));
            }
            None => {
                reply.bulk(b"");
                reply.integer(-1);
            }
        }
        reply.integer(pending.deliveries as i64);
    };
    match &filter.consumer {
        None => group
            .pending_from(filter.start)
            .take_while(|(id, _)| *id <= filter.end)
            .take(limit)
            .filter(listed)
            .take(filter.count)
            .for_each(&mut write),
        Some(name) => {
            if let Some(place) = group.find_consumer(name) {
                group
                    .consumer(place)
                    .pending_from(filter.start)
                    .take_while(|id| *id <= filter.end)
                    .filter_map(|id| group.pending(id).map(|pending| (id, pending)))
                    .take(limit)
                    .filter(listed)
                    .take(filter.count)
                    .for_each(&mut write);
            }
        }
    }
    reply.array_at(header, written);
    examined
}
