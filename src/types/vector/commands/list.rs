//! VRANGE and VRANDMEMBER.

use std::ops::Bound;

use super::inspect::read;
use slotwise_dispatch::handlers::draw;
use slotwise_dispatch::handlers::module_types::READS;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::listpack::Item;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};
use slotwise_vector::error_texts;

pub(super) const VRANGE: Command = Command {
    name: "VRANGE",
    arity: Arity::AtLeast(4),
    flags: Flags::READONLY,
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.4.0",
        complexity: "O(log N + K) for K results",
        summary: "Returns the names of a vector set within a range, in byte order.",
        arguments: &[
            Argument::key("key"),
            Argument::string("start"),
            Argument::string("end"),
            Argument::integer("count").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(vrange)),
    ..Command::PLAIN
};

pub(super) const VRANDMEMBER: Command = Command {
    name: "VRANDMEMBER",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::NONE,
    keys: READS,
    docs: Docs {
        group: Group::VectorSet,
        since: "8.0.0",
        complexity: "O(K) for K results",
        summary: "Returns random elements of a vector set.",
        arguments: &[Argument::key("key"), Argument::integer("count").optional()],
        ..Docs::PLAIN
    },
    run: Run::Shard(vrandmember),
    ..Command::PLAIN
};

fn bound<'a>(argument: &'a [u8], what: &str) -> Result<Bound<&'a [u8]>, ErrorReply> {
    match argument {
        b"-" | b"+" => Ok(Bound::Unbounded),
        [b'[', _, ..] => Ok(Bound::Included(&argument[1..])),
        [b'(', _, ..] => Ok(Bound::Excluded(&argument[1..])),
        _ => Err(error_texts::vector_argument(what)),
    }
}

fn vrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if args.len() > 5 {
        return Err(ErrorReply::wrong_arity("vrange"));
    }
    let count = args
        .opt(4)
        .map_or(Some(-1), parse_i64)
        .ok_or_else(|| error_texts::vector_argument("COUNT value"))?;
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let start = bound(args.get(2), "start range format")?;
    let end = bound(args.get(3), "end range format")?;
    if args.get(2) == b"+" || args.get(3) == b"-" {
        return Err(error_texts::VECTOR_RANGE_ORDER);
    }
    let Some(set) = read(shard, args)? else {
        reply.array(0);
        return Ok(None);
    };
    let fewer = set
        .range(start, end)
        .try_fold(0, |sum, run| Some(sum + run.len()).filter(|it| *it < count));
    let (start, count) = (start.map(<[u8]>::to_vec), fewer.unwrap_or(count));
    reply.array(count);
    job::read(set, args, reply, count, move |set, _, reply| {
        let runs = set.range(start.as_ref().map(Vec::as_slice), Bound::Unbounded);
        runs.flatten()
            .take(count)
            .for_each(|node| reply.bulk(set.element(*node).name()));
        Ok(())
    })
}

fn vrandmember(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("vrandmember"));
    }
    let count = args
        .opt(2)
        .map(|it| parse_i64(it).ok_or(error_texts::VECTOR_RANDOM_COUNT))
        .transpose()?;
    let random = &mut Random::new(shard.random.next_u64());
    let limits = draw::Limits::of(shard, &args.caller);
    let set = if count == Some(0) {
        None
    } else {
        read(shard, args)?
    };
    match (set, count) {
        (None, None) => reply.null(),
        (None, Some(_)) => reply.array(0),
        (Some(set), None) => reply.bulk(set.random(random).name()),
        (Some(set), Some(count @ ..0)) => {
            let count = count.checked_neg().ok_or(ErrorReply::OUT_OF_RANGE)? as usize;
            reply.array(count);
            draw::repeated(count, limits, reply, |reply| {
                reply.bulk(set.random(random).name())
            })?;
        }
        (Some(set), Some(count)) => {
            let count = set.count().min(count as usize);
            reply.array(count);
            let one = |random: &mut Random| Some(set.random(random).name());
            let all = set.nodes().map(|node| set.element(node).name());
            draw::different(
                set.count(),
                count,
                random,
                |name| Item::Bytes(name),
                one,
                all,
                |name| reply.bulk(name),
            );
        }
    }
    Ok(())
}
