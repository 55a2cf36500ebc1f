//! Commands that read a range of members in order, and ZRANGESTORE, which keeps what it reads.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use crate::data::decimal;
use slotwise_dispatch::handlers::derived::Replayable;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::ordered::{LexBound, ScoreBound};
use slotwise_foundation::structures::zset::Zset;
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Shard, Shards};

use super::bounds::{
    lex_bounds, open_members, pack_limits, rank_bounds, score_bounds, write_member,
};
use super::store::store;

/// The option of Valkey 9.2 with which a missing key gives null instead of an empty array.
const XX: Argument = Argument::word("xx", "XX").optional();

pub(super) const ZRANGE: Command = Command {
    name: "ZRANGE",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::BoundsOrRanks,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "1.2.0",
        complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.",
        summary: "Reads the members in a rank, score or lexicographic range.",
        arguments: &[
            Argument::key("key"),
            Argument::string("start"),
            Argument::string("stop"),
            Argument::one_of(
                "sortby",
                &[
                    Argument::word("byscore", "BYSCORE"),
                    Argument::word("bylex", "BYLEX"),
                ],
            )
            .optional()
            .since("6.2.0"),
            Argument::word("rev", "REV").optional().since("6.2.0"),
            Argument::block(
                "limit",
                &[Argument::integer("offset"), Argument::integer("count")],
            )
            .token("LIMIT")
            .optional()
            .since("6.2.0"),
            Argument::word("withscores", "WITHSCORES").optional(),
            XX,
        ],
        history: &[(
            "6.2.0",
            "Added the options `REV`, `BYSCORE`, `BYLEX` and `LIMIT`.",
        )],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zrange)),
    ..Command::PLAIN
};

pub(super) const ZREVRANGE: Command = Command {
    name: "ZREVRANGE",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Ranks,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "1.2.0",
        complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements returned.",
        summary: "Reads the members of a range of ranks counted from the highest score.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("stop"),
            Argument::word("withscores", "WITHSCORES").optional(),
            XX,
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zrevrange)),
    ..Command::PLAIN
};

pub(super) const ZRANGEBYSCORE: Command = Command {
    name: "ZRANGEBYSCORE",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Bounds,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "1.0.5",
        complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
        summary: "Reads the members in a score range, in ascending order.",
        arguments: &[
            Argument::key("key"),
            Argument::double("min"),
            Argument::double("max"),
            Argument::word("withscores", "WITHSCORES")
                .optional()
                .since("2.0.0"),
            Argument::LIMIT,
            XX,
        ],
        history: &[("2.0.0", "Added the option `WITHSCORES`.")],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYSCORE` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zrangebyscore)),
    ..Command::PLAIN
};

pub(super) const ZREVRANGEBYSCORE: Command = Command {
    name: "ZREVRANGEBYSCORE",
    docs: Docs {
        since: "2.2.0",
        summary: "Reads the members in a score range, in descending order.",
        arguments: &[
            Argument::key("key"),
            Argument::double("max"),
            Argument::double("min"),
            Argument::word("withscores", "WITHSCORES").optional(),
            Argument::LIMIT,
            XX,
        ],
        history: &[("2.1.6", "Accepts exclusive bounds.")],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYSCORE` arguments")),
        ..ZRANGEBYSCORE.docs
    },
    run: Run::Shard(long!(zrevrangebyscore)),
    ..ZRANGEBYSCORE
};

pub(super) const ZRANGEBYLEX: Command = Command {
    name: "ZRANGEBYLEX",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Bounds,
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "2.8.9",
        complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements being returned. If M is constant (e.g. always asking for the first 10 elements with LIMIT), you can consider it O(log(N)).",
        summary: "Reads the members in a lexicographic range, in ascending order.",
        arguments: &[
            Argument::key("key"),
            Argument::string("min"),
            Argument::string("max"),
            Argument::LIMIT,
            XX,
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `BYLEX` argument")),
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(zrangebylex)),
    ..Command::PLAIN
};

pub(super) const ZREVRANGEBYLEX: Command = Command {
    name: "ZREVRANGEBYLEX",
    docs: Docs {
        summary: "Reads the members in a lexicographic range, in descending order.",
        arguments: &[
            Argument::key("key"),
            Argument::string("max"),
            Argument::string("min"),
            Argument::LIMIT,
            XX,
        ],
        deprecated: Some(("6.2.0", "`ZRANGE` with the `REV` and `BYLEX` arguments")),
        ..ZRANGEBYLEX.docs
    },
    run: Run::Shard(long!(zrevrangebylex)),
    ..ZRANGEBYLEX
};

pub(super) const ZRANGESTORE: Command = Command {
    name: "ZRANGESTORE",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::one(1, Access::OW.and(Access::UPDATE)),
        KeySpec::one(2, Access::RO.and(Access::ACCESS)),
    ],
    docs: Docs {
        group: Group::SortedSet,
        since: "6.2.0",
        complexity: "O(log(N)+M) with N being the number of elements in the sorted set and M the number of elements stored into the destination key.",
        summary: "Stores the members in a rank, score or lexicographic range under another key.",
        arguments: &[
            Argument::key("dst"),
            Argument::key_of("src", 1),
            Argument::string("min"),
            Argument::string("max"),
            Argument::one_of(
                "sortby",
                &[
                    Argument::word("byscore", "BYSCORE"),
                    Argument::word("bylex", "BYLEX"),
                ],
            )
            .optional(),
            Argument::word("rev", "REV").optional(),
            Argument::LIMIT,
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(zrangestore)),
    ..Command::PLAIN
};

/// What the bounds of a range are.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Lex,
}

/// What a command of this file leaves open to its options.
struct Form {
    /// Where the bounds are among the arguments.
    bounds_at: usize,
    by: Option<By>,
    reverse: Option<bool>,
    /// The members are sent to the client instead of being stored, so WITHSCORES and XX are allowed.
    replies_with_members: bool,
}

/// A range that was asked for.
struct Query<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    offset: i64,
    /// Negative for no limit.
    limit: i64,
    with_scores: bool,
    /// XX: a missing key gives null.
    key_must_exist: bool,
}

#[derive(Clone, Copy)]
enum Bounds<'a> {
    Rank(i64, i64),
    Score(ScoreBound, ScoreBound),
    Lex(LexBound<'a>, LexBound<'a>),
}

impl<'a> Query<'a> {
    /// Reads options and bounds; the order of checks is Redis's.
    fn of(args: &Args<'a>, form: Form) -> Result<Query<'a>, ErrorReply> {
        let (mut by, mut reverse) = (form.by, form.reverse);
        let (mut offset, mut limit) = (0, -1);
        let mut with_scores = false;
        let mut key_must_exist = false;
        let mut at = form.bounds_at + 2;
        while at < args.len() {
            if form.replies_with_members && args.is(at, "WITHSCORES") {
                with_scores = true;
            } else if args.is(at, "LIMIT") && at + 2 < args.len() {
                offset = parse::integer(args, at + 1)?;
                limit = parse::integer(args, at + 2)?;
                at += 2;
            } else if reverse.is_none() && args.is(at, "REV") {
                reverse = Some(true);
            } else if by.is_none() && args.is(at, "BYLEX") {
                by = Some(By::Lex);
            } else if by.is_none() && args.is(at, "BYSCORE") {
                by = Some(By::Score);
            } else if form.replies_with_members && args.is(at, "XX") {
                key_must_exist = true;
            } else {
                return Err(ErrorReply::SYNTAX);
            }
            at += 1;
        }
        let (by, reverse) = (by.unwrap_or(By::Rank), reverse.unwrap_or(false));
        // A limit of -1 is no limit and passes everywhere, as in Redis.
        if limit != -1 && by == By::Rank {
            return Err(ErrorReply::LIMIT_NEEDS_BY);
        }
        if with_scores && by == By::Lex {
            return Err(ErrorReply::WITHSCORES_BYLEX);
        }
        let (min_at, max_at) = (form.bounds_at, form.bounds_at + 1);
        let (low, high) = if reverse {
            (args.get(max_at), args.get(min_at))
        } else {
            (args.get(min_at), args.get(max_at))
        };
        let bounds = match by {
            By::Rank => Bounds::Rank(parse::integer(args, min_at)?, parse::integer(args, max_at)?),
            By::Score => {
                let (min, max) = score_bounds(low, high)?;
                Bounds::Score(min, max)
            }
            By::Lex => {
                let (min, max) = lex_bounds(low, high)?;
                Bounds::Lex(min, max)
            }
        };
        Ok(Query {
            bounds,
            reverse,
            offset,
            limit,
            with_scores,
            key_must_exist,
        })
    }

    /// The ranks if a negative offset counts from the end of the range, as Valkey does for a skiplist.
    fn ranks_from_end(&self, zset: &Zset) -> Range<usize> {
        let whole = Query {
            offset: 0,
            limit: -1,
            ..*self
        };
        let offset = self.offset + whole.ranks(zset).len() as i64;
        Query { offset, ..*self }.ranks(zset)
    }

    /// The ranks asked for, counted from the lowest score in either direction.
    fn ranks(&self, zset: &Zset) -> Range<usize> {
        let ranks = match self.bounds {
            Bounds::Rank(start, stop) => {
                let ranks = rank_bounds(start, stop, zset.len());
                return if self.reverse {
                    zset.len() - ranks.end..zset.len() - ranks.start
                } else {
                    ranks
                };
            }
            Bounds::Score(min, max) => zset.ranks_by_score(min, max),
            Bounds::Lex(min, max) => zset.ranks_by_lex(min, max),
        };
        // A negative offset skips everything.
        let skipped = usize::try_from(self.offset)
            .unwrap_or(usize::MAX)
            .min(ranks.len());
        let kept = usize::try_from(self.limit)
            .unwrap_or(usize::MAX)
            .min(ranks.len() - skipped);
        if self.reverse {
            let end = ranks.end - skipped;
            end - kept..end
        } else {
            let start = ranks.start + skipped;
            start..start + kept
        }
    }
}

fn zrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, None, None, reply)
}

fn zrevrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, Some(By::Rank), Some(true), reply)
}

fn zrangebyscore(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, Some(By::Score), Some(false), reply)
}

fn zrevrangebyscore(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, Some(By::Score), Some(true), reply)
}

fn zrangebylex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, Some(By::Lex), Some(false), reply)
}

fn zrevrangebylex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    range(shard, args, Some(By::Lex), Some(true), reply)
}

fn range(
    shard: &mut Shard,
    args: &Args<'_>,
    by: Option<By>,
    reverse: Option<bool>,
    reply: &mut Reply<'_>,
) -> Handled {
    let form = Form {
        bounds_at: 2,
        by,
        reverse,
        replies_with_members: true,
    };
    let query = Query::of(args, form)?;
    let Some(zset) = shard.read_as::<Zset>(&args.caller, &args.key(1))? else {
        match query.key_must_exist {
            true => reply.null_array(),
            false => reply.array(0),
        }
        return Ok(None);
    };
    let (
        ranks,
        Query {
            reverse,
            with_scores,
            ..
        },
    ) = (query.ranks(zset), query);
    open_members(reply, ranks.len(), with_scores);
    job::scan(zset, args, reply, move |zset, _, reply, limit| {
        if limit.allows(ranks.len()) {
            let write = |member| {
                write_member(reply, member, with_scores);
                limit.allows_more(reply)
            };
            let mut members = zset.iter(ranks.clone());
            match reverse {
                true => members.rev().all(write),
                false => members.all(write),
            };
        }
        Ok(())
    })
}

fn zrangestore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let form = Form {
        bounds_at: 3,
        by: None,
        reverse: None,
        replies_with_members: false,
    };
    let query = Query::of(args, form)?;
    let (destination, source) = (args.key(1), args.key(2));
    // A request that stores nothing is only propagated if it deletes the destination.
    let is_replayed = query.offset < 0 && shards.any().replaying;
    let has_stored = is_replayed
        && shards
            .of(&destination)
            .peek(args.db(), &destination)
            .is_none();
    let follows_valkey = is_replayed && shards.any().snapshots.is_from_valkey.load(Relaxed);
    let shard = shards.of(&source);
    let limits = pack_limits(shard);
    let found = shard.read_as::<Zset>(&args.caller, &source)?;
    // With unequal scores, a range of names depends on how the set is laid out in memory.
    let is_unspecified = matches!(query.bounds, Bounds::Lex(..))
        && found.is_some_and(|zset| {
            let score = |rank| zset.get(rank).map(|(_, score)| score);
            score(0) != score(zset.len().saturating_sub(1))
        });
    let ranks = match found {
        Some(zset) if has_stored || follows_valkey && zset.encoding_name() == "skiplist" => {
            query.ranks_from_end(zset)
        }
        Some(zset) => query.ranks(zset),
        None => 0..0,
    };
    let replayable = match query.offset {
        ..0 => Replayable::Never, // Valkey selects other members than Redis, and replay may follow either
        _ if is_unspecified => Replayable::Never,
        _ => Replayable::portable_if(decimal::all_portable(args, 3)),
    };
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            let copy = |zset: &Zset| Zset::of_ascending(zset.iter(ranks.clone()), limits);
            limit
                .allows(ranks.len())
                .then(|| values.get(&args.key(2)).map_or_else(Zset::new, copy))
        },
        move |shards, args, reply, result| {
            store(
                shards,
                args,
                &args.key(1),
                result,
                "zrangestore",
                replayable,
                reply,
            );
            Ok(())
        },
    )
}
