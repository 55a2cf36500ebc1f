//! Pending entries that change hands: XCLAIM and XAUTOCLAIM.

use smallvec::SmallVec;

use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{Group as StreamGroup, Pending, Stream, StreamId};
use slotwise_shard::Shard;

use super::claims::Claims;
use super::{id, write_entry};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, ArgumentKind, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// How many entries XAUTOCLAIM looks at for each that it may claim.
const ATTEMPTS: usize = 10;

pub(super) const XCLAIM: Command = Command {
    name: "XCLAIM",
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "O(log N) in the number of pending entries of the group.",
        summary: "Transfers pending entries to another consumer.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            Argument::string("consumer"),
            Argument::string("min-idle-time"),
            Argument::string("id").multiple(),
            Argument::integer("ms").token("IDLE").optional(),
            Argument::new("unix-time-milliseconds", ArgumentKind::UnixTime)
                .token("TIME")
                .optional(),
            Argument::integer("count").token("RETRYCOUNT").optional(),
            Argument::word("force", "FORCE").optional(),
            Argument::word("justid", "JUSTID").optional(),
            Argument::string("lastid").token("LASTID").optional(),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(xclaim),
    ..Command::PLAIN
};

/// XCLAIM's options, behind the ids.
struct Options {
    /// Unix milliseconds.
    delivery_time: Option<i64>,
    retry_count: Option<u64>,
    force: bool,
    just_id: bool,
    last_id: StreamId,
}

fn options(args: &Args<'_>, from: usize, now: i64) -> Result<Options, ErrorReply> {
    let mut found = Options {
        delivery_time: None,
        retry_count: None,
        force: false,
        just_id: false,
        last_id: StreamId::MIN,
    };
    let number = |at: usize, name: &str| {
        parse_i64(args.get(at)).ok_or_else(|| ErrorReply::invalid_xclaim_option(name))
    };
    let mut at = from;
    while at < args.len() {
        let more = at + 1 < args.len();
        if args.is(at, "FORCE") {
            found.force = true;
        } else if args.is(at, "JUSTID") {
            found.just_id = true;
        } else if args.is(at, "IDLE") && more {
            at += 1;
            found.delivery_time = Some(now.wrapping_sub(number(at, "IDLE")?));
        } else if args.is(at, "TIME") && more {
            at += 1;
            found.delivery_time = Some(number(at, "TIME")?);
        } else if args.is(at, "RETRYCOUNT") && more {
            at += 1;
            found.retry_count = u64::try_from(number(at, "RETRYCOUNT")?).ok();
        } else if args.is(at, "LASTID") && more {
            at += 1;
            found.last_id = id::strict(args.get(at))?;
        } else {
            return Err(ErrorReply::option_unknown_to("XCLAIM", args.get(at)));
        }
        at += 1;
    }
    // A time in the future or before 1970 is a mistake of the client: the present time counts instead.
    found.delivery_time = found.delivery_time.filter(|time| (0..=now).contains(time));
    Ok(found)
}

fn xclaim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, name, now) = (args.key(1), args.get(2), shard.now);
    let mut budget = shard.reply_budget();
    let mut claims = Claims::new(shard, args.db(), key.bytes, name);
    let stream = shard.write_as::<Stream>(&args.caller, &key)?;
    let missing = || ErrorReply::no_key_or_group(key.bytes, name);
    let stream = stream.ok_or_else(missing)?;
    stream.group(name).ok_or_else(missing)?;
    let min_idle = parse_i64(args.get(4))
        .ok_or_else(|| ErrorReply::invalid_min_idle_time("XCLAIM"))?
        .max(0);
    let ids: SmallVec<StreamId, 8> = args
        .iter_from(5)
        .map_while(|text| id::strict(text).ok())
        .collect();
    let options = options(args, 5 + ids.len(), now)?;
    // Only repeated IDs make the reply larger than the stream.
    if !options.just_id && !ids.is_sorted_by(|a, b| a < b) {
        let mut entries = ids.iter().filter_map(|id| stream.get(*id));
        entries.try_for_each(|entry| budget.charge(super::reply_bytes(&entry)))?;
    }
    let delivery_time = options.delivery_time.unwrap_or(now);
    // Earlier versions recorded an XNACK so: a consumer with the empty name, and no time of delivery.
    let is_record = args.caller.client == 0 && args.get(3).is_empty() && delivery_time == 0;

    let header = reply.deferred();
    let mut written = 0;
    stream.with_group(name, |stream, group| {
        let mut moved = options.last_id > group.last_id;
        if moved {
            group.last_id = options.last_id;
        }
        if is_record {
            for id in ids.into_iter().filter(|id| stream.get(*id).is_some()) {
                group.give_back(id, options.retry_count.unwrap_or(0));
                claims.claimed(group, id);
                claims.changes += 1;
            }
            return;
        }
        let consumer = claims.consumer(group, args.get(3), now);
        group.consumer_mut(consumer).seen_time = now;
        for id in ids {
            let pending = group.pending(id).copied();
            let Some(entry) = stream.get(id) else {
                if pending.is_some() {
                    claims.drop_deleted(group, id);
                    moved = false;
                }
                continue;
            };
            let count = match pending {
                Some(pending) => {
                    if !pending.is_idle(min_idle, now) {
                        continue;
                    }
                    pending.deliveries
                }
                None if options.force => 1,
                None => continue,
            };
            let count = match options.retry_count {
                Some(count) => count,
                None if options.just_id => count,
                None => Pending::one_more(count),
            };
            group.assign(id, consumer, delivery_time, count);
            group.consumer_mut(consumer).active_time = now;
            if options.just_id {
                reply.bulk_id(id);
            } else {
                write_entry(reply, &entry);
            }
            written += 1;
            claims.claimed(group, id);
            claims.changes += 1;
            moved = false;
        }
        if moved {
            claims.group_moved(group);
            claims.changes += 1;
        }
    });
    if is_record {
        let extras = stream.extras();
        shard.keyspace.record_stream_extras(args.db(), extras);
    }
    reply.array_at(header, written);
    claims.finish(shard, &key);
    Ok(())
}

pub(super) const XAUTOCLAIM: Command = Command {
    name: "XAUTOCLAIM",
    arity: Arity::AtLeast(6),
    flags: Flags::WRITE
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::COSTLY_UNDO),
    acl: Acl::STREAM,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Stream,
        since: "6.2.0",
        complexity: "O(1) if COUNT is small.",
        summary: "Scans for idle pending entries and transfers them to another consumer.",
        arguments: &[
            Argument::key("key"),
            Argument::string("group"),
            Argument::string("consumer"),
            Argument::string("min-idle-time"),
            Argument::string("start"),
            Argument::integer("count").token("COUNT").optional(),
            Argument::word("justid", "JUSTID").optional(),
        ],
        history: &[(
            "7.0.0",
            "Also returns the IDs of pending entries that were deleted from the stream.",
        )],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(xautoclaim),
    ..Command::PLAIN
};

fn xautoclaim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, name, now) = (args.key(1), args.get(2), shard.now);
    // The key counts as used even if the arguments are wrong; its type is checked last.
    shard.read(&args.caller, &key);
    let min_idle = parse_i64(args.get(4))
        .ok_or_else(|| ErrorReply::invalid_min_idle_time("XAUTOCLAIM"))?
        .max(0);
    let start = id::start(args.get(5))?;
    let (mut count, mut just_id) = (100, false);
    let mut at = 6;
    while at < args.len() {
        if args.is(at, "COUNT") && at + 1 < args.len() {
            let most = i64::MAX / size_of::<StreamId>().max(ATTEMPTS) as i64;
            count = match parse_i64(args.get(at + 1)) {
                Some(count) if (1..=most).contains(&count) => count as usize,
                _ => return Err(ErrorReply::XAUTOCLAIM_COUNT),
            };
            at += 2;
        } else if args.is(at, "JUSTID") {
            just_id = true;
            at += 1;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    let scan = AutoClaim {
        consumer: args.get(3),
        min_idle,
        start,
        count,
        just_id,
        now,
    };
    let mut claims = Claims::new(shard, args.db(), key.bytes, name);
    shard
        .write_as::<Stream>(&args.caller.again(), &key)?
        .and_then(|it| {
            it.with_group(name, |stream, group| {
                scan.run(stream, group, &mut claims, reply)
            })
        })
        .ok_or_else(|| ErrorReply::no_key_or_group(key.bytes, name))?;
    claims.finish(shard, &key);
    Ok(())
}

/// A parsed XAUTOCLAIM.
struct AutoClaim<'a> {
    consumer: &'a [u8],
    min_idle: i64,
    start: StreamId,
    count: usize,
    just_id: bool,
    now: i64,
}

impl AutoClaim<'_> {
    fn run(
        &self,
        stream: &Stream,
        group: &mut StreamGroup,
        claims: &mut Claims<'_>,
        reply: &mut Reply<'_>,
    ) {
        let mut entries = Vec::new();
        let mut claimed = Reply::new(&mut entries, reply.is_resp3());
        let (mut written, mut deleted) = (0, Vec::new());
        let consumer = claims.consumer(group, self.consumer, self.now);
        group.consumer_mut(consumer).seen_time = self.now;
        let mut from = Some(self.start);
        let mut attempts = self.count * ATTEMPTS;
        let next = loop {
            let Some((id, &pending)) = from.and_then(|from| group.pending_from(from).next()) else {
                break StreamId::MIN;
            };
            if attempts == 0 || written + deleted.len() == self.count {
                break id;
            }
            attempts -= 1;
            from = id.next();
            let Some(entry) = stream.get(id) else {
                claims.drop_deleted(group, id);
                deleted.push(id);
                continue;
            };
            if !pending.is_idle(self.min_idle, self.now) {
                continue;
            }
            let deliveries = match self.just_id {
                true => pending.deliveries,
                false => Pending::one_more(pending.deliveries),
            };
            group.assign(id, consumer, self.now, deliveries);
            group.consumer_mut(consumer).active_time = self.now;
            if self.just_id {
                claimed.bulk_id(id);
            } else {
                write_entry(&mut claimed, &entry);
            }
            written += 1;
            claims.claimed(group, id);
            claims.changes += 1;
        };
        reply.array(3);
        reply.bulk_id(next);
        reply.array(written);
        reply.buffer().extend_from_slice(&entries);
        reply.array(deleted.len());
        for id in deleted {
            reply.bulk_id(id);
        }
    }
}
