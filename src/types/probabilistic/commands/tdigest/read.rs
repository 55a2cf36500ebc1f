//! The commands that read a t-digest.

use crate::sketch::{READS, existing, reply_counters};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::t_digest::capacity_for;
use slotwise_probabilistic::{Distribution, TDigest, error_texts};
use slotwise_shard::Shard;

/// The sizes of a digest and of a node in Redis. TDIGEST.INFO reports the same size as Redis; MEMORY USAGE has the real one.
const REPORTED_HEADER_BYTES: u64 = 80;
const REPORTED_NODE_BYTES: u64 = 16;
/// The rank of any value in an empty digest.
const RANK_IF_EMPTY: i64 = -2;

pub(super) const MIN: Command = Command {
    name: "TDIGEST.MIN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(1)",
        summary: "Returns the smallest observation of a t-digest.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(min),
    ..Command::PLAIN
};

pub(super) const MAX: Command = Command {
    name: "TDIGEST.MAX",
    docs: Docs {
        summary: "Returns the largest observation of a t-digest.",
        ..MIN.docs
    },
    run: Run::Shard(max),
    ..MIN
};

pub(super) const QUANTILE: Command = Command {
    name: "TDIGEST.QUANTILE",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c) for compression c, and O(log c) per argument",
        summary: "Estimates the values at quantiles of a t-digest.",
        arguments: &[
            Argument::key("key"),
            Argument::double("quantile").multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(quantile),
    ..Command::PLAIN
};

pub(super) const CDF: Command = Command {
    name: "TDIGEST.CDF",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c) for compression c, and O(log c) per argument",
        summary: "Estimates the fraction of the observations below each value.",
        arguments: &[Argument::key("key"), Argument::double("value").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(cdf),
    ..Command::PLAIN
};

pub(super) const RANK: Command = Command {
    name: "TDIGEST.RANK",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c) for compression c, and O(log c) per argument",
        summary: "Estimates the number of observations below each value.",
        arguments: &[Argument::key("key"), Argument::double("value").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(rank),
    ..Command::PLAIN
};

pub(super) const REVRANK: Command = Command {
    name: "TDIGEST.REVRANK",
    docs: Docs {
        summary: "Estimates the number of observations above each value.",
        ..RANK.docs
    },
    run: Run::Shard(revrank),
    ..RANK
};

pub(super) const BYRANK: Command = Command {
    name: "TDIGEST.BYRANK",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c) for compression c, and O(log c) per argument",
        summary: "Estimates the observations with these ranks, counted from the smallest.",
        arguments: &[Argument::key("key"), Argument::integer("rank").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(byrank),
    ..Command::PLAIN
};

pub(super) const BYREVRANK: Command = Command {
    name: "TDIGEST.BYREVRANK",
    docs: Docs {
        summary: "Estimates the observations with these ranks, counted from the largest.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("reverse_rank").multiple(),
        ],
        ..BYRANK.docs
    },
    run: Run::Shard(byrevrank),
    ..BYRANK
};

pub(super) const TRIMMED_MEAN: Command = Command {
    name: "TDIGEST.TRIMMED_MEAN",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    acl: Acl::TDIGEST,
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(c) for compression c",
        summary: "Estimates the mean of the observations between two quantiles.",
        arguments: &[
            Argument::key("key"),
            Argument::double("low_cut_quantile"),
            Argument::double("high_cut_quantile"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(trimmed_mean),
    ..Command::PLAIN
};

pub(super) const INFO: Command = Command {
    name: "TDIGEST.INFO",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::TDIGEST.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TDigest,
        since: "2.4.0",
        complexity: "O(1)",
        summary: "Returns the parameters and counters of a t-digest.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(info),
    ..Command::PLAIN
};

fn digest<'a>(shard: &'a mut Shard, args: &Args<'_>) -> Result<&'a TDigest, ErrorReply> {
    existing(shard, args, error_texts::TDIGEST_NO_KEY)
}

/// The smallest and the largest observation, or NaN.
fn extremes(shard: &mut Shard, args: &Args<'_>) -> Result<(f64, f64), ErrorReply> {
    let state = digest(shard, args)?.state();
    Ok(match state.weight() {
        0 => (f64::NAN, f64::NAN),
        _ => state.extremes(),
    })
}

fn min(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.double(extremes(shard, args)?.0);
    Ok(())
}

fn max(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.double(extremes(shard, args)?.1);
    Ok(())
}

/// Parses all arguments after the key, and then replies with an `answer` for each. An empty digest has no distribution.
fn answer_each<T>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    parse: impl Fn(&[u8]) -> Result<T, ErrorReply>,
    answer: impl Fn(Option<&Distribution<'_>>, T, &mut Reply<'_>),
) -> Result<(), ErrorReply> {
    let digest = digest(shard, args)?;
    let queries: Vec<T> = args.iter_from(2).map(parse).collect::<Result<_, _>>()?;
    let distribution = digest.distribution();
    reply.array(queries.len());
    for query in queries {
        answer(distribution.as_ref(), query, reply);
    }
    Ok(())
}

fn quantile(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let parse = |text: &[u8]| match parse_f64(text).ok_or(error_texts::TDIGEST_QUANTILE)? {
        fraction @ 0.0..=1.0 => Ok(fraction),
        _ => Err(error_texts::TDIGEST_QUANTILE_RANGE),
    };
    answer_each(
        shard,
        args,
        reply,
        parse,
        |distribution, fraction, reply| {
            reply.double(distribution.map_or(f64::NAN, |it| it.quantile(fraction)));
        },
    )
}

fn cdf(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let parse = |text: &[u8]| parse_f64(text).ok_or(error_texts::TDIGEST_CDF);
    answer_each(shard, args, reply, parse, |distribution, value, reply| {
        reply.double(distribution.map_or(f64::NAN, |it| it.cdf(value)));
    })
}

fn parse_value(text: &[u8]) -> Result<f64, ErrorReply> {
    parse_f64(text).ok_or(error_texts::TDIGEST_VALUE)
}

fn rank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    answer_each(
        shard,
        args,
        reply,
        parse_value,
        |distribution, value, reply| {
            reply.integer(distribution.map_or(RANK_IF_EMPTY, |it| it.rank(value)));
        },
    )
}

fn revrank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    answer_each(
        shard,
        args,
        reply,
        parse_value,
        |distribution, value, reply| {
            reply.integer(distribution.map_or(RANK_IF_EMPTY, |it| it.reverse_rank(value)));
        },
    )
}

fn parse_rank(text: &[u8]) -> Result<u64, ErrorReply> {
    let rank = parse_i64(text).ok_or(error_texts::TDIGEST_RANK)?;
    u64::try_from(rank).map_err(|_| error_texts::TDIGEST_RANK_NEGATIVE)
}

fn byrank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    answer_each(
        shard,
        args,
        reply,
        parse_rank,
        |distribution, rank, reply| {
            reply.double(distribution.map_or(f64::NAN, |it| it.by_rank(rank)));
        },
    )
}

fn byrevrank(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    answer_each(
        shard,
        args,
        reply,
        parse_rank,
        |distribution, rank, reply| {
            reply.double(distribution.map_or(f64::NAN, |it| it.by_reverse_rank(rank)));
        },
    )
}

fn trimmed_mean(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let digest = digest(shard, args)?;
    let low = parse_f64(args.get(2)).ok_or(error_texts::TDIGEST_LOW_CUT)?;
    let high = parse_f64(args.get(3)).ok_or(error_texts::TDIGEST_HIGH_CUT)?;
    if !(0.0..=1.0).contains(&low) || !(0.0..=1.0).contains(&high) {
        return Err(error_texts::TDIGEST_CUT_RANGE);
    }
    if low >= high {
        return Err(error_texts::TDIGEST_CUT_ORDER);
    }
    let distribution = digest.distribution();
    reply.double(distribution.map_or(f64::NAN, |it| it.trimmed_mean(low, high)));
    Ok(())
}

fn info(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let state = digest(shard, args)?.state();
    let (counters, capacity) = (state.counters(), capacity_for(state.compression()) as u64);
    let fields = [
        ("Compression", state.compression().into()),
        ("Capacity", capacity),
        ("Merged nodes", counters.merged_nodes as u64),
        ("Unmerged nodes", counters.unmerged_nodes as u64),
        ("Merged weight", counters.merged_weight),
        ("Unmerged weight", counters.unmerged_weight),
        ("Observations", state.weight()),
        ("Total compressions", counters.compressions),
        (
            "Memory usage",
            REPORTED_HEADER_BYTES + capacity * REPORTED_NODE_BYTES,
        ),
    ];
    reply_counters(reply, &fields);
    Ok(())
}
