//! Commands that ask about members: scores, ranks, counts.

use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::zset::Zset;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::bounds::{lex_bounds, score_bounds};

pub(super) const ZCARD: Command = Command {
    name: "ZCARD",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::SortedSet,
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Counts the members of a sorted set.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(zcard),
    ..Command::PLAIN
};

pub(super) const ZSCORE: Command = Command {
    name: "ZSCORE",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Reads the score of a member.",
        arguments: &[Argument::key("key"), Argument::string("member")],
        ..Docs::PLAIN
    },
    run: Run::Shard(zscore),
    ..Command::PLAIN
};

pub(super) const ZMSCORE: Command = Command {
    name: "ZMSCORE",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::PREFETCH_SECOND),
    docs: Docs {
        since: "6.2.0",
        complexity: "O(N) where N is the number of members being requested.",
        summary: "Reads the scores of several members.",
        arguments: &[Argument::key("key"), Argument::string("member").multiple()],
        ..ZSCORE.docs
    },
    run: Run::Shard(long!(zmscore)),
    ..ZSCORE
};

pub(super) const ZRANK: Command = Command {
    name: "ZRANK",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::PREFETCH_SECOND),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "2.0.0",
        complexity: "O(log(N))",
        summary: "Reads a member's rank, counted from the lowest score.",
        arguments: &[
            Argument::key("key"),
            Argument::string("member"),
            Argument::word("withscore", "WITHSCORE").optional(),
        ],
        history: &[("7.2.0", "Added the option `WITHSCORE`.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(zrank),
    ..Command::PLAIN
};

pub(super) const ZREVRANK: Command = Command {
    name: "ZREVRANK",
    docs: Docs {
        summary: "Reads a member's rank, counted from the highest score.",
        ..ZRANK.docs
    },
    run: Run::Shard(zrevrank),
    ..ZRANK
};

pub(super) const ZCOUNT: Command = Command {
    name: "ZCOUNT",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "2.0.0",
        complexity: "O(log(N)) with N being the number of elements in the sorted set.",
        summary: "Counts the members with scores in a range.",
        arguments: &[
            Argument::key("key"),
            Argument::double("min"),
            Argument::double("max"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(zcount),
    ..Command::PLAIN
};

pub(super) const ZLEXCOUNT: Command = Command {
    name: "ZLEXCOUNT",
    docs: Docs {
        since: "2.8.9",
        summary: "Counts the members in a lexicographic range. All scores must be equal.",
        arguments: &[
            Argument::key("key"),
            Argument::string("min"),
            Argument::string("max"),
        ],
        ..ZCOUNT.docs
    },
    run: Run::Shard(zlexcount),
    ..ZCOUNT
};

fn zcard(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    reply.count(zset.map_or(0, Zset::len));
    Ok(())
}

fn zscore(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    write_score(reply, zset.and_then(|zset| zset.score(args.get(2))));
    Ok(())
}

fn zmscore(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    job::read_each(zset, args, reply, |zset, name, reply| {
        write_score(reply, zset.and_then(|zset| zset.score(name)));
        Ok(())
    })
}

fn write_score(reply: &mut Reply<'_>, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

fn zrank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    rank(shard, args, "zrank", false, reply)
}

fn zrevrank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    rank(shard, args, "zrevrank", true, reply)
}

fn rank(
    shard: &mut Shard,
    args: &Args<'_>,
    name: &str,
    reverse: bool,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len() > 4 {
        return Err(ErrorReply::wrong_arity(name));
    }
    let with_score = args.len() == 4;
    if with_score && !args.is(3, "WITHSCORE") {
        return Err(ErrorReply::SYNTAX);
    }
    let found = shard
        .read_as::<Zset>(&args.caller, &args.key(1))?
        .and_then(|zset| Some((zset.rank(args.get(2))?, zset.len())));
    match found {
        Some(((rank, score), len)) => {
            let rank = if reverse { len - 1 - rank } else { rank };
            if with_score {
                reply.array(2);
            }
            reply.count(rank);
            if with_score {
                reply.double(score);
            }
        }
        None if with_score => reply.null_array(),
        None => reply.null(),
    }
    Ok(())
}

fn zcount(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (min, max) = score_bounds(args.get(2), args.get(3))?;
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    reply.count(zset.map_or(0, |zset| zset.ranks_by_score(min, max).len()));
    Ok(())
}

fn zlexcount(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (min, max) = lex_bounds(args.get(2), args.get(3))?;
    let zset = shard.read_as::<Zset>(&args.caller, &args.key(1))?;
    reply.count(zset.map_or(0, |zset| zset.ranks_by_lex(min, max).len()));
    Ok(())
}
