//! Count-min sketch commands: `CMS.*`.

use super::sketch::{self, INSERTS, MERGES, READS, READS_AND_UPDATES, find_option, integer_in};
use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::{CountMin, error_texts};
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::{Downcast, KeyEntry};

/// The declarations of the `CMS.*` commands.
pub const COMMANDS: &[Command] = &[INITBYDIM, INITBYPROB, INCRBY, QUERY, MERGE, INFO];

const INITBYDIM: Command = Command {
    name: "CMS.INITBYDIM",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::CMS.and(Acl::FAST),
    keys: INSERTS,
    docs: Docs {
        group: Group::Cms,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Creates a count-min sketch with a width and a depth.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("width"),
            Argument::integer("depth"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(initbydim),
    ..Command::PLAIN
};

const INITBYPROB: Command = Command {
    name: "CMS.INITBYPROB",
    docs: Docs {
        summary: "Creates a count-min sketch with an error bound and the probability of exceeding it.",
        arguments: &[
            Argument::key("key"),
            Argument::double("error"),
            Argument::double("probability"),
        ],
        ..INITBYDIM.docs
    },
    run: Run::Shard(initbyprob),
    ..INITBYDIM
};

const INCRBY: Command = Command {
    name: "CMS.INCRBY",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    acl: Acl::CMS,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::Cms,
        since: "2.0.0",
        complexity: "O(d) per item for depth d",
        summary: "Increments the counts of items in a count-min sketch.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "items",
                &[Argument::string("item"), Argument::integer("increment")],
            )
            .multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(incrby),
    ..Command::PLAIN
};

const QUERY: Command = Command {
    name: "CMS.QUERY",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::CMS,
    keys: READS,
    docs: Docs {
        group: Group::Cms,
        since: "2.0.0",
        complexity: "O(d) per item for depth d",
        summary: "Estimates the counts of items in a count-min sketch.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(query),
    ..Command::PLAIN
};

const MERGE: Command = Command {
    name: "CMS.MERGE",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::MOVABLE_KEYS),
    acl: Acl::CMS,
    keys: MERGES,
    docs: Docs {
        group: Group::Cms,
        since: "2.0.0",
        complexity: "O(N) per source for N counters",
        summary: "Replaces a count-min sketch by the weighted sum of sketches.",
        arguments: &[
            Argument::key("destination"),
            Argument::integer("numkeys"),
            Argument::key_of("source", 1).multiple(),
            Argument::WEIGHTS,
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(merge)),
    ..Command::PLAIN
};

const INFO: Command = Command {
    name: "CMS.INFO",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::CMS.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::Cms,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Returns the width, the depth and the total count of a count-min sketch.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(info),
    ..Command::PLAIN
};

/// Creates a sketch with the width and depth that `dimensions` returns.
fn create(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    dimensions: impl FnOnce() -> Result<(u64, u64), ErrorReply>,
) -> Result<(), ErrorReply> {
    if shard.peek(args.db(), &args.key(1)).is_some() {
        return Err(error_texts::CMS_KEY_EXISTS);
    }
    let (width, depth) = dimensions()?;
    if !(1..=i64::MAX as u64).contains(&width.saturating_mul(depth)) {
        return Err(error_texts::CMS_DIMENSIONS);
    }
    let value = CountMin::new(width, depth).ok();
    let value = value.filter(|it| sketch::fits_maxmemory(shard, it));
    sketch::store(shard, args, value.ok_or(error_texts::CMS_TOO_LARGE)?);
    reply.ok();
    Ok(())
}

fn initbydim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    create(shard, args, reply, || {
        let positive = |at| integer_in(args.get(at), 1..=i64::MAX).map(|it| it as u64);
        let width = positive(2).ok_or(error_texts::CMS_WIDTH)?;
        Ok((width, positive(3).ok_or(error_texts::CMS_DEPTH)?))
    })
}

fn initbyprob(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    create(shard, args, reply, || {
        let fraction = |at| parse_f64(args.get(at)).filter(|it| *it > 0.0 && *it < 1.0);
        let error = fraction(2).ok_or(error_texts::CMS_ERROR)?;
        let probability = fraction(3).ok_or(error_texts::CMS_PROBABILITY)?;
        // Redis computes the depth in single precision, which matters near powers of two.
        let depth = (probability as f32).log10() / 0.5_f32.log10();
        Ok(((2.0 / error).ceil() as u64, depth.ceil() as u64))
    })
}

fn incrby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("cms.incrby"));
    }
    let items = (2..args.len()).step_by(2);
    let amount = |item: usize| {
        let amount = parse_i64(args.get(item + 1)).ok_or(error_texts::CMS_INCREMENT)?;
        u64::try_from(amount).map_err(|_| error_texts::CMS_INCREMENT_NEGATIVE)
    };
    let updated = sketch::update(shard, args, |value: &mut CountMin| {
        items.clone().try_for_each(|item| amount(item).map(drop))?;
        reply.array(items.len());
        for item in items {
            match value.increment(args.get(item), amount(item)?) {
                u32::MAX => reply.error(&error_texts::CMS_INCREMENT_OVERFLOW),
                estimate => reply.integer(estimate.into()),
            }
        }
        Ok(())
    })?;
    updated.ok_or(error_texts::CMS_NO_KEY)?;
    sketch::changed(shard, args);
    Ok(())
}

fn query(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let value: &CountMin = sketch::existing(shard, args, error_texts::CMS_NO_KEY)?;
    reply.array(args.len() - 2);
    for item in args.iter_from(2) {
        reply.integer(value.estimate(item).into());
    }
    Ok(())
}

/// Adding this many counters takes about as long as the work on one element of a collection.
const COUNTERS_PER_ELEMENT: usize = 32;

/// The number of sources, and whether weights follow them.
fn merge_sources(args: &Args<'_>) -> Result<(usize, bool), ErrorReply> {
    let count = parse_i64(args.get(2)).ok_or(error_texts::CMS_NUMKEYS)?;
    let count = usize::try_from(count).ok().filter(|it| *it > 0);
    let count = count.ok_or(error_texts::CMS_NUMKEYS_POSITIVE)?;
    match find_option(args, 3, "WEIGHTS") {
        None if args.len() - 3 == count => Ok((count, false)),
        None => Err(error_texts::CMS_KEY_COUNT),
        Some(at) if at - 3 == count && args.len() - at - 1 == count => Ok((count, true)),
        Some(_) => Err(error_texts::CMS_WEIGHT_COUNT),
    }
}

fn merge(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    // With an invalid key count the request is not routed by its keys, so that error comes first.
    let (count, has_weights) = merge_sources(args)?;
    let key = args.key(1);
    let destination = shards.of(&key).write(&args.caller, &key);
    let destination = destination
        .ok_or(error_texts::CMS_NO_KEY)?
        .boxed()
        .and_then(CountMin::of);
    let dimensions = destination.ok_or(ErrorReply::WRONG_TYPE)?.dimensions();
    let mut weights = Vec::with_capacity(count);
    for at in 3..3 + count {
        weights.push(match has_weights {
            true => parse_i64(args.get(at + count + 1)).ok_or(error_texts::CMS_WEIGHT)?,
            false => 1,
        });
        let key = args.key(at);
        let source = shards.of(&key).read_as::<CountMin>(&args.caller, &key)?;
        if source.ok_or(error_texts::CMS_NO_KEY)?.dimensions() != dimensions {
            return Err(error_texts::CMS_UNEQUAL);
        }
    }
    let counters = count * dimensions.0 as usize * dimensions.1 as usize;
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            let source = |at| values.get(&args.key(at)).expect("the source has been read");
            let sources: Vec<_> = (3..3 + count)
                .map(source)
                .zip(weights.iter().copied())
                .collect();
            limit
                .allows(counters / COUNTERS_PER_ELEMENT)
                .then(|| CountMin::weighted_sum(&sources))
        },
        move |shards, args, reply, sum| {
            let key = args.key(1);
            let sum = sum.map_err(|_| error_texts::CMS_MERGE_OVERFLOW)?;

            let shard = shards.of(&key);
            let destination = shard.edit(args.db(), &key).and_then(KeyEntry::boxed_mut);
            let destination = destination.and_then(CountMin::of_mut);
            destination.expect("it has just been found").assign(sum);
            sketch::changed(shard, args);
            derived::record_result(shards, args, (args.db(), &key), Replayable::Anywhere);
            reply.ok();
            Ok(())
        },
    )
}

fn info(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let state = sketch::existing::<CountMin>(shard, args, error_texts::CMS_NO_KEY)?.state();
    let (width, depth) = (state.width.into(), state.depth.into());
    sketch::reply_counters(
        reply,
        &[("width", width), ("depth", depth), ("count", state.total)],
    );
    Ok(())
}
