//! Commands that wait at empty sorted sets: BZPOPMIN, BZPOPMAX, BZMPOP. See `list/blocking.rs`.

use crate::data::wait::{TAKES, TIMEOUT_HISTORY, take_or_wait};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::zset::Zset;
use slotwise_shard::Shards;
use slotwise_store::keyspace::blocked::Awaits;

use super::pop::{End, take, zmpop_arguments, zmpop_from};

pub(super) const BZPOPMIN: Command = Command {
    name: "BZPOPMIN",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE
        .and(Flags::BLOCKING)
        .and(Flags::FAST)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::range(1, -2, 1, TAKES)],
    docs: Docs {
        group: Group::SortedSet,
        since: "5.0.0",
        complexity: "O(log(N)) with N being the number of elements in the sorted set.",
        summary: "Pops the lowest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        arguments: &[Argument::key("key").multiple(), Argument::double("timeout")],
        history: TIMEOUT_HISTORY,
        ..Docs::PLAIN
    },
    run: Run::plan(bzpopmin),
    ..Command::PLAIN
};

pub(super) const BZPOPMAX: Command = Command {
    name: "BZPOPMAX",
    docs: Docs {
        summary: "Pops the highest-scoring member of the first non-empty sorted set, blocking while all are empty.",
        ..BZPOPMIN.docs
    },
    run: Run::plan(bzpopmax),
    ..BZPOPMIN
};

fn bzpopmin(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    pop(shards, args, End::Min, reply)
}

fn bzpopmax(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    pop(shards, args, End::Max, reply)
}

fn pop(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    end: End,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let last = args.len() - 1;
    let until = parse::timeout_seconds(args, last, shards.any().steady_ms)?;
    let wait = (Awaits::Zset, until);
    take_or_wait::<Zset>(shards, args, 1..last, wait, reply, |shard, key, reply| {
        reply.array(3);
        reply.bulk(key.bytes);
        // To look for a set and to pop from it count as two uses, as in Redis.
        let zset = shard
            .write_as::<Zset>(&args.caller, key)?
            .ok_or(ErrorReply::NO_SUCH_KEY)?;
        take(zset, end, 1, false, reply).finish(shard, args, key, end.event());
        let parts = [end.command(), key.bytes];
        shard.effects.record(args.db(), &parts);
        Ok(())
    })
}

pub(super) const BZMPOP: Command = Command {
    name: "BZMPOP",
    arity: Arity::AtLeast(5),
    flags: Flags::WRITE.and(Flags::BLOCKING).and(Flags::MOVABLE_KEYS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(2, TAKES)],
    docs: Docs {
        group: Group::SortedSet,
        since: "7.0.0",
        complexity: "O(K) + O(M*log(N)) where K is the number of provided keys, N being the number of elements in the sorted set, and M being the number of elements popped.",
        summary: "Pops the lowest- or highest-scoring members of the first non-empty sorted set, blocking while all are empty.",
        arguments: &[
            Argument::double("timeout"),
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::one_of(
                "where",
                &[Argument::word("min", "MIN"), Argument::word("max", "MAX")],
            ),
            Argument::integer("count").token("COUNT").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(bzmpop),
    ..Command::PLAIN
};

fn bzmpop(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (keys, end, count) = zmpop_arguments(args, 2)?;
    let until = parse::timeout_seconds(args, 1, shards.any().steady_ms)?;
    let wait = (Awaits::Zset, until);
    take_or_wait::<Zset>(shards, args, keys, wait, reply, |shard, key, reply| {
        zmpop_from(shard, args, &args.caller, key, end, count, reply)
    })
}

#[cfg(test)]
mod tests {
    use slotwise_dispatch::harness::Harness;

    #[test]
    fn what_is_there_is_taken_at_once_and_recorded_as_the_twin() {
        for shards in [1, 4] {
            let mut h = Harness::new(shards);
            h.line("ZADD z 1 a 2 b 3 c 4 d 5 e");
            h.effects();
            h.dialogue(
                "BZPOPMIN y z 0 => *3 $1 z $1 a $1 1
                 BZPOPMAX y z 0.1 => *3 $1 z $1 e $1 5
                 BZMPOP 0 2 y z MAX COUNT 2 => *2 $1 z *2 *2 $1 d $1 4 *2 $1 c $1 3
                 BZMPOP 0 1 z MIN => *2 $1 z *1 *2 $1 b $1 2
                 EXISTS z => :0",
            );
            let effects = ["ZPOPMIN z", "ZPOPMAX z", "ZPOPMAX z 2", "ZPOPMIN z 1"];
            assert_eq!(h.effects(), effects);
            h.line("ZADD z 1.5 a");
            h.caller.resp3 = true;
            h.dialogue("BZPOPMIN z 0 => *3 $1 z $1 a ,1.5");
        }
    }

    #[test]
    fn nothing_there_means_null_and_arguments_are_judged_in_the_order_of_redis() {
        let mut h = Harness::new(4);
        h.line("SET s x");
        h.dialogue(
            "BZPOPMIN a b 0 => *-1
             BZPOPMAX a 1 => *-1
             BZMPOP 1 2 a b MIN => *-1
             BZPOPMIN s x => -ERR timeout is not a float or out of range
             BZPOPMIN s 0 => -WRONGTYPE Operation against a key holding the wrong kind of value
             BZMPOP x 0 a MIN => -ERR numkeys should be greater than 0
             BZMPOP x 1 a LOW => -ERR syntax error
             BZMPOP x 1 a MIN => -ERR timeout is not a float or out of range
             BZMPOP -1 1 a MIN => -ERR timeout is negative",
        );
    }
}
