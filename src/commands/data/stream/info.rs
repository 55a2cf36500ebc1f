//! XINFO: what a stream, its groups and its consumers look like.

use slotwise_dispatch::client::{Context, Step};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::stream::{
    Consumer, Group as StreamGroup, Memory, Producers, READ_UNKNOWN, Stream, StreamId,
};
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::{producers, write_entry};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

/// Entries of each kind that FULL shows without COUNT.
const FULL_DEFAULT: usize = 10;

pub(super) const XINFO: Command = Command {
    name: "XINFO",
    arity: Arity::AtLeast(2),
    flags: Flags::NONE,
    acl: Acl::NONE,
    keys: &[],
    docs: Docs {
        group: Group::Stream,
        since: "5.0.0",
        complexity: "Depends on subcommand.",
        summary: "Groups the subcommands that inspect streams and consumer groups.",
        arguments: &[],
        ..Docs::PLAIN
    },
    run: Run::CONTAINER,
    subcommands: &[
        Command {
            name: "CONSUMERS",
            arity: Arity::Exactly(4),
            flags: Flags::READONLY.and(Flags::QUICK),
            acl: Acl::STREAM,
            keys: &[KeySpec::one(2, Access::RO.and(Access::ACCESS))],
            docs: Docs {
                group: Group::Stream,
                since: "5.0.0",
                complexity: "O(1)",
                summary: "Lists the consumers of a group.",
                arguments: &[Argument::key("key"), Argument::string("group")],
                history: &[("7.2.0", "Added `inactive`.")],
                tips: &["nondeterministic_output"],
                ..Docs::PLAIN
            },
            run: Run::Shard(xinfo_consumers),
            ..Command::PLAIN
        },
        Command {
            name: "GROUPS",
            arity: Arity::Exactly(3),
            flags: Flags::READONLY.and(Flags::QUICK),
            acl: Acl::STREAM,
            keys: &[KeySpec::one(2, Access::RO.and(Access::ACCESS))],
            docs: Docs {
                group: Group::Stream,
                since: "5.0.0",
                complexity: "O(1)",
                summary: "Lists the groups of a stream.",
                arguments: &[Argument::key("key")],
                history: &[("7.0.0", "Added `entries-read` and `lag`.")],
                ..Docs::PLAIN
            },
            run: Run::Shard(xinfo_groups),
            ..Command::PLAIN
        },
        Command::help(Group::Stream, "5.0.0", Acl::STREAM, Run::Client(xinfo_help)),
        Command {
            name: "STREAM",
            arity: Arity::AtLeast(3),
            flags: Flags::READONLY,
            acl: Acl::STREAM,
            keys: &[KeySpec::one(2, Access::RO.and(Access::ACCESS))],
            docs: Docs {
                group: Group::Stream,
                since: "5.0.0",
                complexity: "O(1)",
                summary: "Describes a stream, optionally in full.",
                arguments: &[
                    Argument::key("key"),
                    Argument::block(
                        "full-block",
                        &[
                            Argument::word("full", "FULL"),
                            Argument::integer("count").token("COUNT").optional(),
                        ],
                    )
                    .optional(),
                ],
                history: &[
                    ("6.0.0", "Added `FULL`."),
                    (
                        "7.0.0",
                        "Added `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, `entries-read` and `lag`.",
                    ),
                    ("7.2.0", "Added `active-time`; `seen-time` counts attempts."),
                ],
                ..Docs::PLAIN
            },
            run: Run::Shard(long!(xinfo_stream)),
            ..Command::PLAIN
        },
    ],
    ..Command::PLAIN
};

fn existing<'s>(shard: &'s mut Shard, args: &Args<'_>) -> Result<&'s Stream, ErrorReply> {
    shard
        .read_as::<Stream>(&args.caller, &args.key(2))?
        .ok_or(ErrorReply::NO_SUCH_KEY)
}

fn xinfo_consumers(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (name, now) = (args.get(3), shard.now);
    let group = existing(shard, args)?
        .group(name)
        .ok_or_else(|| ErrorReply::no_group_at_key(name, args.get(2)))?;
    reply.array(group.consumers_len());
    for consumer in group.consumers() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(consumer.name());
        reply.bulk(b"pending");
        reply.count(consumer.pending_len());
        reply.bulk(b"idle");
        reply.integer(now.wrapping_sub(consumer.seen_time).max(0));
        reply.bulk(b"inactive");
        reply.integer(match consumer.active_time {
            -1 => -1,
            active => now.wrapping_sub(active),
        });
    }
    Ok(())
}

/// Writes what GROUPS and FULL both show of a group's progress.
fn write_progress(reply: &mut Reply<'_>, stream: &Stream, group: &StreamGroup) {
    reply.bulk(b"last-delivered-id");
    reply.bulk_id(group.last_id);
    reply.bulk(b"entries-read");
    match group.entries_read {
        READ_UNKNOWN => reply.null(),
        read => reply.integer(read),
    }
    reply.bulk(b"lag");
    match stream.lag(group) {
        Some(lag) => reply.integer(lag),
        None => reply.null(),
    }
}

fn xinfo_groups(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let stream = existing(shard, args)?;
    let groups = stream.groups();
    reply.array(groups.len());
    for group in groups {
        reply.map(6);
        reply.bulk(b"name");
        reply.bulk(group.name());
        reply.bulk(b"consumers");
        reply.count(group.consumers_len());
        reply.bulk(b"pending");
        reply.count(group.pending_len());
        write_progress(reply, stream, group);
    }
    Ok(())
}

/// FULL's count, if FULL is asked for; no bound is `usize::MAX`.
fn full(args: &Args<'_>) -> Result<Option<usize>, ErrorReply> {
    let misused = || ErrorReply::subcommand_syntax(args.get(1), "XINFO");
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "FULL") => Ok(Some(FULL_DEFAULT)),
        6 if args.is(3, "FULL") && args.is(4, "COUNT") => {
            let count = parse_i64(args.get(5)).ok_or(ErrorReply::NOT_INTEGER)?;
            Ok(Some(match count {
                0 => usize::MAX,
                1.. => count as usize,
                _ => FULL_DEFAULT,
            }))
        }
        _ => Err(misused()),
    }
}

fn xinfo_stream(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (now, memory) = (shard.now, producers::memory(shard));
    let is_redis_8 = shard
        .config
        .compat_version
        .is_at_least(CompatVersion::Redis8_2);
    let stream = existing(shard, args)?;
    let full = full(args)?;
    let elements = full.map_or(0, |count| {
        count.min(stream.length() as usize)
            + stream
                .groups()
                .map(|it| it.pending_len().min(count))
                .sum::<usize>()
    });
    job::read(stream, args, reply, elements, move |stream, _, reply| {
        // Clients written for Redis 7 may reject unknown fields, so they get the newer ones only for streams that use the feature.
        let shows_producers = is_redis_8 || stream.producers().is_some();
        let fields = if full.is_some() { 9 } else { 10 };
        reply.map(fields + if shows_producers { 6 } else { 0 });
        reply.bulk(b"length");
        reply.integer(stream.length() as i64);
        reply.bulk(b"radix-tree-keys");
        reply.count(stream.nodes_len());
        // There is no radix tree: these are the rows of the index, and what holds them together.
        reply.bulk(b"radix-tree-nodes");
        reply.count(stream.node_rows() + 1);
        reply.bulk(b"last-generated-id");
        reply.bulk_id(stream.last_id);
        reply.bulk(b"max-deleted-entry-id");
        reply.bulk_id(stream.max_deleted_id);
        reply.bulk(b"entries-added");
        reply.integer(stream.entries_added as i64);
        reply.bulk(b"recorded-first-entry-id");
        reply.bulk_id(stream.first_id());
        if shows_producers {
            write_producers(reply, stream, memory, now);
        }
        match full {
            Some(count) => write_full(reply, stream, count, is_redis_8),
            None => {
                reply.bulk(b"groups");
                reply.count(stream.groups().len());
                let (lowest, highest) = (StreamId::MIN, StreamId::MAX);
                let ends = [
                    ("first-entry", stream.range(lowest, highest).next()),
                    ("last-entry", stream.range_back(lowest, highest).next()),
                ];
                for (name, entry) in ends {
                    reply.bulk(name.as_bytes());
                    match entry {
                        Some(entry) => write_entry(reply, &entry),
                        None => reply.null(),
                    }
                }
            }
        }
        Ok(())
    })
}

/// Writes what producers have added that may repeat themselves. A stream without any has the `memory` of the first one.
fn write_producers(reply: &mut Reply<'_>, stream: &Stream, memory: Memory, now: i64) {
    let known = stream.producers();
    let memory = known.map_or(memory, Producers::memory);
    let (producers, ids) = known.map_or((0, 0), |all| all.count(now));
    let (added, duplicates) = known.map_or((0, 0), |all| (all.added, all.duplicates));
    for (name, number) in [
        ("idmp-duration", memory.seconds.into()),
        ("idmp-maxsize", memory.ids_max.into()),
        ("pids-tracked", producers as u64),
        ("iids-tracked", ids as u64),
        ("iids-added", added),
        ("iids-duplicates", duplicates),
    ] {
        reply.bulk(name.as_bytes());
        reply.integer(number as i64);
    }
}

fn write_full(reply: &mut Reply<'_>, stream: &Stream, count: usize, is_redis_8: bool) {
    reply.bulk(b"entries");
    let entries = stream.range(StreamId::MIN, StreamId::MAX).take(count);
    reply.array(count.min(stream.length() as usize));
    entries.for_each(|entry| write_entry(reply, &entry));
    reply.bulk(b"groups");
    reply.array(stream.groups().len());
    for group in stream.groups() {
        let shows_nacked = is_redis_8 || group.given_back_len() > 0;
        reply.map(7 + usize::from(shows_nacked));
        reply.bulk(b"name");
        reply.bulk(group.name());
        write_progress(reply, stream, group);
        reply.bulk(b"pel-count");
        reply.count(group.pending_len());
        if shows_nacked {
            reply.bulk(b"nacked-count");
            reply.count(group.given_back_len());
        }
        reply.bulk(b"pending");
        reply.array(group.pending_len().min(count));
        for (id, pending) in group.pending_from(StreamId::MIN).take(count) {
            reply.array(4);
            reply.bulk_id(id);
            let owner = pending.owner();
            reply.bulk(owner.map_or(b"", |owner| group.consumer(owner).name()));
            reply.integer(pending.delivery_time());
            reply.integer(pending.deliveries as i64);
        }
        reply.bulk(b"consumers");
        reply.array(group.consumers_len());
        for consumer in group.consumers() {
            write_consumer(reply, group, consumer, count);
        }
    }
}

fn write_consumer(reply: &mut Reply<'_>, group: &StreamGroup, consumer: &Consumer, count: usize) {
    reply.map(5);
    reply.bulk(b"name");
    reply.bulk(consumer.name());
    reply.bulk(b"seen-time");
    reply.integer(consumer.seen_time);
    reply.bulk(b"active-time");
    reply.integer(consumer.active_time);
    reply.bulk(b"pel-count");
    reply.count(consumer.pending_len());
    reply.bulk(b"pending");
    reply.array(consumer.pending_len().min(count));
    for id in consumer.pending_from(StreamId::MIN).take(count) {
        let pending = group.pending(id).expect("what a consumer owns is pending");
        reply.array(3);
        reply.bulk_id(id);
        reply.integer(pending.delivery_time());
        reply.integer(pending.deliveries as i64);
    }
}

fn xinfo_help(
    _: &mut Context<'_>,
    _: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<Step, ErrorReply> {
    reply.help(
        "XINFO",
        &[
            (
                "CONSUMERS <key> <groupname>",
                &["List the consumers of a group."],
            ),
            ("GROUPS <key>", &["List the groups of a stream."]),
            (
                "STREAM <key> [FULL [COUNT <count>]",
                &["Describe a stream. FULL includes its entries, groups and pending entries."],
            ),
        ],
    );
    Ok(Step::Done)
}
