//! ZUNION, ZINTER, ZDIFF, their STORE forms and ZINTERCARD: sorted sets, and sets with every score 1, combined.
//!
//! All shards concerned are at hand, so the inputs are read where they lie; only the result is gathered, as names that
//! still point into the inputs.

use std::ops::ControlFlow;

use crate::data::decimal;
use slotwise_dispatch::handlers::derived::Replayable;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run,
};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::request::{Args, Key};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::item_map::ItemMap;
use slotwise_foundation::structures::listpack::{Item, TextBuffer};
use slotwise_foundation::structures::set::Set;
use slotwise_foundation::structures::zset::{Pair, Zset, compare_pairs};
use slotwise_shard::Shards;
use slotwise_shard::job::{self, Handled, Limit, Values, long};
use slotwise_store::keyspace::{KeyEntry, Value};

use super::bounds::{open_members, pack_limits, write_member};
use super::store::store;

const AGGREGATE: Argument = Argument::one_of(
    "aggregate",
    &[
        Argument::word("sum", "SUM"),
        Argument::word("min", "MIN"),
        Argument::word("max", "MAX"),
        Argument::word("count", "COUNT").since("8.8.0"),
    ],
)
.token("AGGREGATE")
.optional();

pub(super) const ZUNION: Command = Command {
    name: "ZUNION",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "6.2.0",
        complexity: "O(N)+O(M*log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.",
        summary: "Computes the union of sorted sets.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::WEIGHTS,
            AGGREGATE,
            Argument::word("withscores", "WITHSCORES").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(zunion)),
    ..Command::PLAIN
};

pub(super) const ZINTER: Command = Command {
    name: "ZINTER",
    docs: Docs {
        complexity: "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.",
        summary: "Computes the intersection of sorted sets.",
        ..ZUNION.docs
    },
    run: Run::plan(long!(zinter)),
    ..ZUNION
};

pub(super) const ZDIFF: Command = Command {
    name: "ZDIFF",
    docs: Docs {
        complexity: "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.",
        summary: "Computes the difference between the first sorted set and the others.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::word("withscores", "WITHSCORES").optional(),
        ],
        ..ZUNION.docs
    },
    run: Run::plan(long!(zdiff)),
    ..ZUNION
};

pub(super) const ZINTERCARD: Command = Command {
    name: "ZINTERCARD",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
    acl: Acl::SORTEDSET,
    keys: &[KeySpec::counted(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::SortedSet,
        since: "7.0.0",
        complexity: "O(N*K) worst case with N being the smallest input sorted set, K being the number of input sorted sets.",
        summary: "Counts the members of the intersection of sorted sets.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::integer("limit").token("LIMIT").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(zintercard)),
    ..Command::PLAIN
};

pub(super) const ZUNIONSTORE: Command = Command {
    name: "ZUNIONSTORE",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::MOVABLE_KEYS)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SORTEDSET,
    keys: &[
        KeySpec::one(1, Access::OW.and(Access::UPDATE)),
        KeySpec::counted(2, Access::RO.and(Access::ACCESS)),
    ],
    docs: Docs {
        group: Group::SortedSet,
        since: "2.0.0",
        complexity: "O(N)+O(M log(M)) with N being the sum of the sizes of the input sorted sets, and M being the number of elements in the resulting sorted set.",
        summary: "Stores the union of sorted sets under a key.",
        arguments: &[
            Argument::key("destination"),
            Argument::integer("numkeys"),
            Argument::key_of("key", 1).multiple(),
            Argument::WEIGHTS,
            AGGREGATE,
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(zunionstore)),
    ..Command::PLAIN
};

pub(super) const ZINTERSTORE: Command = Command {
    name: "ZINTERSTORE",
    docs: Docs {
        complexity: "O(N*K)+O(M*log(M)) worst case with N being the smallest input sorted set, K being the number of input sorted sets and M being the number of elements in the resulting sorted set.",
        summary: "Stores the intersection of sorted sets under a key.",
        ..ZUNIONSTORE.docs
    },
    run: Run::plan(long!(zinterstore)),
    ..ZUNIONSTORE
};

pub(super) const ZDIFFSTORE: Command = Command {
    name: "ZDIFFSTORE",
    docs: Docs {
        since: "6.2.0",
        complexity: "O(L + (N-K)log(N)) worst case where L is the total number of elements in all the sets, N is the size of the first set, and K is the size of the result set.",
        summary: "Stores the difference of sorted sets under a key.",
        arguments: &[
            Argument::key("destination"),
            Argument::integer("numkeys"),
            Argument::key_of("key", 1).multiple(),
        ],
        ..ZUNIONSTORE.docs
    },
    run: Run::plan(long!(zdiffstore)),
    ..ZUNIONSTORE
};

/// What becomes of the inputs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Inter,
    Diff,
}

/// Which command asks: what its options are and where its keys begin follows.
#[derive(Clone, Copy)]
struct Form {
    operation: Operation,
    name: &'static str,
    target: Target,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Target {
    Reply,
    Key,
    Count,
}

fn zunion(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Union,
        Target::Reply,
        "zunion",
        reply,
    )
}

fn zinter(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Inter,
        Target::Reply,
        "zinter",
        reply,
    )
}

fn zdiff(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(shards, args, Operation::Diff, Target::Reply, "zdiff", reply)
}

fn zintercard(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Inter,
        Target::Count,
        "zintercard",
        reply,
    )
}

fn zunionstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Union,
        Target::Key,
        "zunionstore",
        reply,
    )
}

fn zinterstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Inter,
        Target::Key,
        "zinterstore",
        reply,
    )
}

fn zdiffstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    combine(
        shards,
        args,
        Operation::Diff,
        Target::Key,
        "zdiffstore",
        reply,
    )
}

fn combine(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    operation: Operation,
    target: Target,
    name: &'static str,
    reply: &mut Reply<'_>,
) -> Handled {
    let form = Form {
        operation,
        name,
        target,
    };
    let numkeys_at = if target == Target::Key { 2 } else { 1 };
    let keys = combine_keys(args, numkeys_at, form)?;
    // Counts hits, moves clocks, deletes what has expired; and a wrong type comes before wrong options.
    for key in &keys {
        if let Some(entry) = shards.of(key).read(&args.caller, key)
            && Source::of(entry).is_none()
        {
            return Err(ErrorReply::WRONG_TYPE);
        }
    }
    let options = combine_options(args, numkeys_at + 1 + keys.len(), keys.len(), form)?;
    if target != Target::Key {
        reply.lift_budget();
        return job::scan_keys(shards, args, reply, move |values, args, reply, limit| {
            match compute(values, &args.from(2), form, &options, limit) {
                Some((_, count)) if target == Target::Count => reply.count(count),
                Some((result, _)) => {
                    open_members(reply, result.len(), options.with_scores);
                    result
                        .into_iter()
                        .for_each(|it| write_member(reply, it, options.with_scores));
                }
                None => {}
            }
            Ok(())
        });
    }
    let limits = pack_limits(shards.any());
    // Valkey and Redis before 8.8 lack AGGREGATE COUNT, so replicas get its result.
    let is_portable = !matches!(options.aggregate, Aggregate::Count)
        && decimal::all_portable(args, 3 + keys.len());
    let replayable = Replayable::portable_if(is_portable);
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            let (result, _) = compute(values, &args.from(3), form, &options, limit)?;
            Some(Zset::of_ascending(result.iter().copied(), limits))
        },
        move |shards, args, reply, result| {
            store(shards, args, &args.key(1), result, name, replayable, reply);
            Ok(())
        },
    )
}

/// The sorted members of the result, or for ZINTERCARD only their number. `None` if the limit refuses the work.
fn compute<'a>(
    values: &Values<'a, '_>,
    keys: &Args<'_>,
    form: Form,
    options: &Options,
    limit: &mut Limit,
) -> Option<(Vec<Pair<'a>>, usize)> {
    let input = |(at, &weight)| Input {
        source: values
            .entry(&keys.key(at))
            .and_then(Source::of)
            .unwrap_or(Source::Missing),
        weight,
    };
    let mut inputs: Vec<_> = options.weights.iter().enumerate().map(input).collect();
    if form.operation != Operation::Diff {
        sort_inputs(&mut inputs);
    }
    let elements = match form.operation {
        Operation::Union => inputs.iter().map(|it| it.source.len()).sum(),
        Operation::Inter | Operation::Diff => inputs[0].source.len(),
    };
    let (mut members, mut count) = (Vec::new(), 0);
    match form.operation {
        _ if !limit.allows(elements.min(options.limit)) => return None,
        Operation::Diff => members = diff(&inputs),
        Operation::Union => members = union(&inputs, options.aggregate),
        Operation::Inter => inter(&inputs, options.aggregate, |member| {
            count += 1;
            if form.target != Target::Count {
                members.push(member);
            }
            match count < options.limit {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(()),
            }
        }),
    }
    Some((in_order(members), count))
}

/// The keys counted by the argument at `at`.
fn combine_keys<'a>(args: &Args<'a>, at: usize, form: Form) -> Result<Vec<Key<'a>>, ErrorReply> {
    let count = parse::integer(args, at)?;
    if count < 1 {
        return Err(ErrorReply::input_key_needed(form.name));
    }
    match usize::try_from(count) {
        Ok(count) if count < args.len() - at => {
            Ok((at + 1..=at + count).map(|at| args.key(at)).collect())
        }
        _ => Err(ErrorReply::SYNTAX),
    }
}

/// How scores of the same member become one.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// The weights of the inputs that have the member, whatever its scores are there.
    Count,
}

impl Aggregate {
    /// The number that a member's score in one input adds to the result.
    fn weigh(self, weight: f64, score: f64) -> f64 {
        match self {
            Aggregate::Count => weight,
            _ => weight * score,
        }
    }

    fn join(self, one: f64, other: f64) -> f64 {
        match self {
            Aggregate::Sum | Aggregate::Count => number_or_zero(one + other),
            Aggregate::Min if other < one => other,
            Aggregate::Max if other > one => other,
            _ => one,
        }
    }
}

/// Opposite infinities add up to zero, and so does zero times infinity.
fn number_or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// Members to count at most.
    limit: usize,
}

fn combine_options(
    args: &Args<'_>,
    from: usize,
    keys: usize,
    form: Form,
) -> Result<Options, ErrorReply> {
    let mut options = Options {
        weights: vec![1.0; keys],
        aggregate: Aggregate::Sum,
        with_scores: false,
        limit: usize::MAX,
    };
    let counts = form.target == Target::Count;
    let weighs = form.operation != Operation::Diff && !counts;
    let mut at = from;
    while at < args.len() {
        let left = args.len() - at;
        if weighs && left > keys && args.is(at, "WEIGHTS") {
            for (weight, text) in options.weights.iter_mut().zip(args.iter_from(at + 1)) {
                *weight = parse_f64(text).ok_or(ErrorReply::WEIGHT_NOT_FLOAT)?;
            }
            at += 1 + keys;
        } else if weighs && left >= 2 && args.is(at, "AGGREGATE") {
            options.aggregate = match at + 1 {
                word if args.is(word, "SUM") => Aggregate::Sum,
                word if args.is(word, "MIN") => Aggregate::Min,
                word if args.is(word, "MAX") => Aggregate::Max,
                word if args.is(word, "COUNT") => Aggregate::Count,
                _ => return Err(ErrorReply::SYNTAX),
            };
            at += 2;
        } else if form.target == Target::Reply && args.is(at, "WITHSCORES") {
            options.with_scores = true;
            at += 1;
        } else if counts && left >= 2 && args.is(at, "LIMIT") {
            options.limit = match parse::at_least(args, at + 1, 0, ErrorReply::LIMIT_NEGATIVE)? {
                0 => usize::MAX,
                limit => limit as usize,
            };
            at += 2;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
    }
    Ok(options)
}

/// An input where it lies.
#[derive(Clone, Copy)]
enum Source<'a> {
    Missing,
    Zset(&'a Zset),
    Set(&'a Set),
}

struct Input<'a> {
    source: Source<'a>,
    weight: f64,
}

impl<'a> Source<'a> {
    /// The structure of an entry, when it is one that may be combined.
    fn of(entry: &'a KeyEntry) -> Option<Source<'a>> {
        match entry.boxed()? {
            Value::Zset(zset) => Some(Source::Zset(zset)),
            Value::Set(set) => Some(Source::Set(set)),
            _ => None,
        }
    }

    fn len(self) -> usize {
        match self {
            Source::Missing => 0,
            Source::Zset(zset) => zset.len(),
            Source::Set(set) => set.len(),
        }
    }

    /// Shows the members until `visit` breaks off.
    #[inline]
    fn try_each(self, mut visit: impl FnMut(Pair<'a>) -> ControlFlow<()>) {
        let _ = match self {
            Source::Missing => ControlFlow::Continue(()),
            Source::Zset(zset) => zset.iter(0..zset.len()).try_for_each(visit),
            Source::Set(set) => set.iter().try_for_each(|name| visit((name, 1.0))),
        };
    }

    #[inline]
    fn each(self, mut visit: impl FnMut(Pair<'a>)) {
        self.try_each(|member| {
            visit(member);
            ControlFlow::Continue(())
        });
    }

    fn score(self, name: Item<'_>) -> Option<f64> {
        match self {
            Source::Missing => None,
            Source::Zset(zset) => zset.score(name.text(&mut TextBuffer::new())),
            Source::Set(set) => set.contains_item(name).then_some(1.0),
        }
    }
}

/// Smallest first, as Redis sorts them: it saves look-ups, and the order in which floats are added shows.
fn sort_inputs(inputs: &mut [Input<'_>]) {
    inputs.sort_by_key(|input| input.source.len());
}

fn union<'a>(inputs: &[Input<'a>], aggregate: Aggregate) -> Vec<Pair<'a>> {
    let two_largest = inputs.iter().rev().take(2);
    let mut all = ItemMap::with_capacity(two_largest.map(|input| input.source.len()).sum());
    for input in inputs {
        input.source.each(|(name, score)| {
            let score = number_or_zero(aggregate.weigh(input.weight, score));
            if let Some(known) = all.add(name, score) {
                *known = aggregate.join(*known, score);
            }
        });
    }
    all.into_entries()
}

/// Shows the members that are in all inputs, until `visit` breaks off.
fn inter<'a>(
    inputs: &[Input<'a>],
    aggregate: Aggregate,
    mut visit: impl FnMut(Pair<'a>) -> ControlFlow<()>,
) {
    let (first, others) = inputs.split_first().expect("numkeys is 1 or more");
    first.source.try_each(|(name, score)| {
        let mut joined = number_or_zero(aggregate.weigh(first.weight, score));
        for other in others {
            let Some(score) = other.source.score(name) else {
                return ControlFlow::Continue(());
            };
            joined = aggregate.join(joined, aggregate.weigh(other.weight, score));
        }
        visit((name, joined))
    });
}

/// Members of the first input that are in none of the others.
fn diff<'a>(inputs: &[Input<'a>]) -> Vec<Pair<'a>> {
    let (first, others) = inputs.split_first().expect("numkeys is 1 or more");
    let mut members = Vec::new();
    first.source.each(|(name, score)| {
        if others
            .iter()
            .all(|other| other.source.score(name).is_none())
        {
            members.push((name, score));
        }
    });
    members
}

/// Sorts by score and then by name. The stable sort makes use of the runs that sorted inputs leave.
pub fn in_order(mut members: Vec<Pair<'_>>) -> Vec<Pair<'_>> {
    members.sort_by(compare_pairs);
    members
}
