//! ZSCAN and ZRANDMEMBER: members in no order that counts.

use crate::data::scan::{self, ScanOptions, Scanned};
use slotwise_dispatch::handlers::{draw, parse};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};
use slotwise_foundation::base::number::format_f64;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::zset::Zset;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::bounds::{open_members, write_member};

pub(super) const ZSCAN: Command = Command {
    name: "ZSCAN",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "2.8.0",
        complexity: "O(1) for every call. O(N) for a complete iteration, including enough command calls for the cursor to return back to 0. N is the number of elements inside the collection..",
        summary: "Iterates incrementally over a sorted set, using a cursor.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("cursor"),
            Argument::MATCH,
            Argument::integer("count").token("COUNT").optional(),
            Argument::word("noscores", "NOSCORES").optional(),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zscan)),
    ..Command::PLAIN
};

pub(super) const ZRANDMEMBER: Command = Command {
    name: "ZRANDMEMBER",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Count,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "6.2.0",
        complexity: "O(N) where N is the number of elements returned",
        summary: "Picks members of a sorted set at random.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "options",
                &[
                    Argument::integer("count"),
                    Argument::word("withscores", "WITHSCORES").optional(),
                ],
            )
            .optional(),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zrandmember)),
    ..Command::PLAIN
};

fn zscan(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let cursor = scan::cursor(args, 2)?;
    let Some(zset) = shard.read_as::<Zset>(&args.caller, &args.key(1))? else {
        // Before the options are looked at, as in Redis.
        scan::reply_found(reply, 0, 0, b"");
        return Ok(None);
    };
    let options = ScanOptions::parse(args, Scanned::SortedSet)?;
    job::read(
        zset,
        args,
        reply,
        zset.len().min(options.count as usize),
        move |zset, args, reply| {
            let options = ScanOptions::parse(args, Scanned::SortedSet)?;
            let (mut members, mut shown) = (Vec::new(), 0);
            let mut found = Reply::new(&mut members, reply.is_resp3());
            let cursor = options.walk(cursor, |cursor| {
                let mut seen = 0;
                let next = zset.scan(cursor, |name, score| {
                    seen += 1;
                    if options.matches(name) {
                        found.bulk_item(name);
                        shown += 1;
                        if !options.names_only {
                            // Text in RESP3 as well. Redis 7.2 shows 17 digits here when the set is a skiplist; a score looks the
                            // same everywhere in Slotwise.
                            found.bulk(&format_f64(score));
                            shown += 1;
                        }
                    }
                });
                (next, seen)
            });
            scan::reply_found(reply, cursor, shown, &members);
            Ok(())
        },
    )
}

fn zrandmember(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let mut random = Random::new(shard.random.next_u64());
    if args.len() == 2 {
        let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
        match zset.and_then(|zset| zset.get(random.below(zset.len() as u64) as usize)) {
            Some((name, _)) => reply.bulk_item(name),
            None => reply.null(),
        }
        return Ok(None);
    }
    let count = parse::negatable(args, 2)?;
    if args.len() > 4 || (args.len() == 4 && !args.is(3, "WITHSCORES")) {
        return Err(ErrorReply::SYNTAX);
    }
    let with_scores = args.len() == 4;
    if with_scores && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(ErrorReply::OUT_OF_RANGE);
    }
    let limits = draw::Limits::of(shard, &args.caller);
    let Some(zset) = shard.read_as::<Zset>(&args.caller, &args.key(1))? else {
        reply.array(0);
        return Ok(None);
    };
    job::read(
        zset,
        args,
        reply,
        draw::draws(count, zset.len()),
        move |zset, _, reply| {
            if count < 0 {
                let draws = count.unsigned_abs() as usize;
                open_members(reply, draws, with_scores);
                return draw::repeated(draws, limits, reply, |reply| {
                    let rank = random.below(zset.len() as u64) as usize;
                    if let Some(member) = zset.get(rank) {
                        write_member(reply, member, with_scores);
                    }
                });
            } else {
                let wanted = usize::try_from(count).unwrap_or(usize::MAX).min(zset.len());
                open_members(reply, wanted, with_scores);
                draw::different(
                    zset.len(),
                    wanted,
                    &mut random,
                    |(name, _)| *name,
                    |random| zset.get(random.below(zset.len() as u64) as usize),
                    zset.iter(0..zset.len()),
                    |member| write_member(reply, member, with_scores),
                );
            }
            Ok(())
        },
    )
}
