//! Sets out of sets: intersections, unions and differences, replied, counted or stored.
//!
//! The sets may lie on several shards. First every key is looked up in turn, as any command does (expiry, clocks, the
//! type); then all sets are read together, since nothing changes any more before the result stands.

use hashbrown::HashSet;

use slotwise_foundation::resp::request::{Args, Key, KeyHash};
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_foundation::structures::item_map::ItemMap;
use slotwise_foundation::structures::listpack::Item;
use slotwise_foundation::structures::set::{Set, SetLimits};
use slotwise_shard::job::{self, Handled, Limit, Values, long};
use slotwise_shard::{Class, Shards};
use slotwise_store::keyspace::Value;

use super::limits;
use super::members::reply_all;
use slotwise_dispatch::handlers::derived::{self, Replayable};
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Behavior, Command, Docs, Flags, Group, KeySpec, Run, Variant,
};

/// The keys of a command.
struct Sources {
    /// The index of the first among the arguments, and the hashes of all.
    from: usize,
    keys: Vec<KeyHash>,
    /// The number of members of the smallest set, of the first, and of all.
    smallest: usize,
    first: usize,
    total: usize,
}

impl Sources {
    /// Looks up the keys from argument `from` to before `to`; the first of another type is an error.
    fn look_up(
        shards: &mut Shards<'_>,
        args: &Args<'_>,
        from: usize,
        to: usize,
    ) -> Result<Self, ErrorReply> {
        let mut keys = Vec::with_capacity(to - from);
        let (mut smallest, mut first, mut total) = (usize::MAX, None, 0);
        for key in (from..to).map(|index| args.key(index)) {
            let found = shards.of(&key).read_as::<Set>(&args.caller, &key)?;
            let len = found.map_or(0, Set::len);
            (smallest, first, total) = (smallest.min(len), first.or(Some(len)), total + len);
            keys.push(key.hashed());
        }
        Ok(Sources {
            keys,
            from,
            smallest,
            first: first.unwrap_or(0),
            total,
        })
    }

    /// The sets in the order of their keys, nothing for those that are missing.
    fn sets<'s>(&self, values: &Values<'s, '_>, args: &Args<'_>) -> Vec<Option<&'s Set>> {
        let keys = args.iter_from(self.from).zip(&self.keys);
        keys.map(|(bytes, &KeyHash { hash, slot, .. })| values.get(&Key { bytes, hash, slot }))
            .collect()
    }

    /// The sets that exist. Among many, a repeated one comes once, so that it does not multiply the work of a union.
    fn present<'s>(&self, values: &Values<'s, '_>, args: &Args<'_>) -> Vec<&'s Set> {
        let mut sets: Vec<&Set> = self.sets(values, args).into_iter().flatten().collect();
        if sets.len() > FEW_SETS {
            let mut seen = HashSet::new();
            sets.retain(|set| seen.insert(std::ptr::from_ref(*set)));
        }
        sets
    }

    /// The first set and those of the others that exist, or nothing if the first is missing.
    fn sets_to_subtract<'s>(
        &self,
        values: &Values<'s, '_>,
        args: &Args<'_>,
    ) -> Option<(&'s Set, Vec<&'s Set>)> {
        let mut sets = self.sets(values, args).into_iter();
        Some((sets.next()??, sets.flatten().collect()))
    }

    /// All sets, the smallest first, or nothing if one is missing: then nothing is in all of them.
    fn sets_to_intersect<'s>(
        &self,
        values: &Values<'s, '_>,
        args: &Args<'_>,
    ) -> Option<Vec<&'s Set>> {
        let mut sets: Vec<&Set> = self.sets(values, args).into_iter().collect::<Option<_>>()?;
        sets.sort_by_key(|set| set.len());
        Some(sets)
    }
}

/// A set that is asked about many elements.
enum Lookup<'s> {
    Direct(&'s Set),
    Mapped(ItemMap<'s, ()>),
}

impl<'s> Lookup<'s> {
    fn of_each(sets: &[&'s Set], lookups: usize) -> Vec<Self> {
        let of_one = |(index, set): (usize, &&'s Set)| match set {
            Set::Listpack(_) if index < MAPPED_MAX && set.len().min(lookups) >= MAPPED_FROM => {
                Lookup::Mapped(members_of(&[set]))
            }
            _ => Lookup::Direct(set),
        };
        sets.iter().enumerate().map(of_one).collect()
    }

    #[inline(always)]
    fn contains(&self, member: Item<'_>) -> bool {
        match self {
            Lookup::Direct(set) => set.contains_item(member),
            Lookup::Mapped(members) => members.get(member).is_some(),
        }
    }
}

/// From this many members and lookups on, mapping a listpack is faster than searching it each time.
const MAPPED_FROM: usize = 16;
/// Sets of one command that are mapped at most. Few members get as far as the later ones.
const MAPPED_MAX: usize = 4;

/// Up to this many sets, searching the others for each member is cheaper than building a table.
const FEW_SETS: usize = 8;

/// What any of the sets has.
fn members_of<'s>(sets: &[&'s Set]) -> ItemMap<'s, ()> {
    let (total, largest) = sets.iter().fold((0, 0), |(total, largest), set| {
        (total + set.len(), set.len().max(largest))
    });
    let mut members = ItemMap::with_capacity(total.min(2 * largest));
    for set in sets {
        for member in set.iter() {
            members.add(member, ());
        }
    }
    members
}

/// The same in ascending order, if all sets are intsets.
fn integers_of(sets: &[&Set]) -> Option<Vec<i64>> {
    let mut integers = Vec::new();
    for set in sets {
        let Set::Intset(intset) = set else {
            return None;
        };
        integers.extend(intset.iter());
    }
    integers.sort(); // the stable sort merges the ascending runs
    integers.dedup();
    Some(integers)
}

/// The members of `first` that all of the others have, or with `shared` false that none of them has, if all sets are intsets.
fn filter_integers(first: &Set, others: &[&Set], shared: bool) -> Option<Vec<i64>> {
    let Set::Intset(first) = first else {
        return None;
    };
    let mut integers = first.iter().collect();
    for set in others {
        let Set::Intset(intset) = set else {
            return None;
        };
        intset.filter(&mut integers, shared);
    }
    Some(integers)
}

/// An intersection or a difference ends when it has found or examined this many members.
#[derive(Clone, Copy)]
struct Bounds {
    found: usize,
    examined: usize,
}

const UNLIMITED: Bounds = Bounds {
    found: usize::MAX,
    examined: usize::MAX,
};

/// Shows up to `limit` members that all of these sets have, the smallest of which is the first. Returns their number.
#[inline]
fn intersection<'s>(sets: &[&'s Set], limit: Bounds, mut show: impl FnMut(Item<'s>)) -> usize {
    let (smallest, others) = sets.split_first().expect("a set at least is intersected");
    let others = Lookup::of_each(others, smallest.len().min(limit.found));
    let mut count = 0;
    'members: for member in smallest.iter().take(limit.examined) {
        for set in &others {
            if !set.contains(member) {
                continue 'members;
            }
        }
        show(member);
        count += 1;
        if count == limit.found {
            break;
        }
    }
    count
}

/// The same as a set.
fn intersection_set(sets: &[&Set], limits: SetLimits) -> Set {
    if let Some(integers) = filter_integers(sets[0], &sets[1..], true) {
        return Set::of_ascending(&integers, limits);
    }
    let mut result = Set::for_intersection(sets[0]);
    intersection(sets, UNLIMITED, |member| {
        result.add_item(member, limits);
    });
    result.into_intset_if_integers(limits)
}

/// The set of what any of the sets has.
fn union(sets: &[&Set], limits: SetLimits) -> Set {
    if let Some(integers) = integers_of(sets) {
        return Set::of_ascending(&integers, limits);
    }
    let mut result = Set::new();
    for set in sets {
        for member in set.iter() {
            result.add_item(member, limits);
        }
    }
    result
}

/// Whether a difference is cheaper by looking up each member of the first set in the others than by passing over all sets once.
/// The first way costs at most the first set's size times the number of sets. Redis halves that figure, since a look-up that hits ends
/// the search; a stored result shows by its encoding which way was taken, so the choice is the same here.
fn is_lookup_cheaper(first: &Set, others: &[&Set]) -> bool {
    let all = first.len() + others.iter().map(|set| set.len()).sum::<usize>();
    first.len() * (others.len() + 1) / 2 <= all
}

/// Shows up to `limit` members of `first` that none of the others has.
fn difference<'s>(
    first: &'s Set,
    others: &mut [&'s Set],
    limit: Bounds,
    show: impl FnMut(Item<'s>),
) {
    if others.iter().any(|set| std::ptr::eq(*set, first)) {
        return;
    }
    // The biggest one is the likeliest to have a member.
    others.sort_by_key(|set| std::cmp::Reverse(set.len()));
    let others = match limit.examined < first.len() || is_lookup_cheaper(first, others) {
        true => Lookup::of_each(others, first.len()),
        false => vec![Lookup::Mapped(members_of(others))],
    };
    let members = first
        .iter()
        .take(limit.examined)
        .filter(|member| !others.iter().any(|set| set.contains(*member)));
    members.take(limit.found).for_each(show);
}

/// The same as a set. Unless lookups are cheaper, the first set is copied and the members of the others are taken out of the copy.
fn difference_set<'s>(first: &'s Set, others: &mut [&'s Set], limits: SetLimits) -> Set {
    let mut result = Set::new();
    if is_lookup_cheaper(first, others) {
        if let Some(integers) = filter_integers(first, others, false) {
            return Set::of_ascending(&integers, limits);
        }
        difference(first, others, UNLIMITED, |member| {
            result.add_item(member, limits);
        });
        return result;
    }
    for member in first.iter() {
        result.add_item(member, limits);
    }
    for member in others.iter().flat_map(|set| set.iter()) {
        result.remove_item(member);
        if result.is_empty() {
            break;
        }
    }
    result
}

/// Runs a STORE command. `elements` estimates the work, and `compute` makes the result unless that is empty.
fn compute_and_store(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    event: &'static str,
    elements: fn(&Sources) -> usize,
    compute: fn(&Sources, &Values<'_, '_>, &Args<'_>, SetLimits) -> Option<Set>,
) -> Handled {
    let (limits, sources) = (
        limits(shards.any()),
        Sources::look_up(shards, args, 2, args.len())?,
    );
    job::write(
        shards,
        args,
        reply,
        move |values, args, limit| {
            limit
                .allows(elements(&sources))
                .then(|| compute(&sources, values, args, limits).unwrap_or_default())
        },
        move |shards, args, reply, result| {
            store(shards, args, result, event, reply);
            Ok(())
        },
    )
}

/// Makes `result` the value of the first argument, or deletes that key when nothing is in it, and replies its size.
fn store(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    result: Set,
    event: &'static str,
    reply: &mut Reply<'_>,
) {
    let (key, db) = (args.key(1), args.db());
    let shard = shards.of(&key);
    let len = result.len();
    reply.count(len);
    if len > 0 {
        let value = NewValue::Boxed(Box::new(Value::Set(result)));
        shard.put(&args.caller, &key, value, false);
        shard.changed(db, &key, Class::Set, event);
    } else if shard.delete(db, &key) {
        shard.changed(db, &key, Class::Generic, "del");
    } else {
        return;
    }
    derived::record_result(shards, args, (db, &key), Replayable::Anywhere);
}

pub(super) const SINTER: Command = Command {
    name: "SINTER",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SET,
    keys: &[KeySpec::range(1, -1, 1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Set,
        since: "1.0.0",
        complexity: "O(N*M) at worst, for M sets of which the smallest has N members",
        summary: "Computes the intersection of sets.",
        arguments: &[Argument::key("key").multiple()],
        tips: &["nondeterministic_output_order"],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(sinter)),
    ..Command::PLAIN
};

fn sinter(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let sources = Sources::look_up(shards, args, 1, args.len())?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        if !work.allows(sources.smallest) {
            return Ok(());
        }
        reply.lift_budget();
        match sources.sets_to_intersect(values, args).as_deref() {
            None => reply.set(0),
            Some([set]) => reply_all(set, reply),
            Some(sets) => {
                let header = reply.deferred();
                let count = intersection(sets, UNLIMITED, |member| reply.bulk_item(member));
                reply.set_at(header, count);
            }
        }
        Ok(())
    })
}

pub(super) const SINTERCARD: Command = Command {
    name: "SINTERCARD",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::MOVABLE_KEYS),
    acl: Acl::SET,
    keys: &[KeySpec::counted(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Set,
        since: "7.0.0",
        complexity: "O(N*M) at worst, for M sets of which the smallest has N members",
        summary: "Counts the members in the intersection of sets, up to a limit.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::integer("limit").token("LIMIT").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(sintercard)),
    ..Command::PLAIN
};

/// The sets and the LIMIT of a command that counts members.
fn count_arguments(
    shards: &mut Shards<'_>,
    args: &Args<'_>,
    accepts_approx: bool,
) -> Result<(Sources, usize), ErrorReply> {
    let keys = parse::at_least(args, 1, 1, ErrorReply::NUMKEYS_NOT_POSITIVE)?;
    if keys > args.len() as u64 - 2 {
        return Err(ErrorReply::NUMKEYS_TOO_MANY);
    }
    let options = 2 + keys as usize;
    let (mut at, mut limit) = (options, 0);
    while at < args.len() {
        if args.is(at, "LIMIT") && at + 1 < args.len() {
            limit = parse::at_least(args, at + 1, 0, ErrorReply::LIMIT_NEGATIVE)? as usize;
            at += 1;
        } else if !(accepts_approx && args.is(at, "APPROX")) {
            return Err(ErrorReply::SYNTAX);
        }
        at += 1;
    }
    let limit = if limit == 0 { usize::MAX } else { limit };
    Ok((Sources::look_up(shards, args, 2, options)?, limit))
}

fn sintercard(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (sources, limit) = count_arguments(shards, args, false)?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        reply.count(match sources.sets_to_intersect(values, args).as_deref() {
            None => 0,
            Some([set]) => set.len().min(limit),
            Some(sets) => count_within(work, sources.smallest, limit, |bounds| {
                intersection(sets, bounds, |_| {})
            }),
        });
        Ok(())
    })
}

/// Runs a count that ends when it has `found` this many of `elements`. The result is void if `work` refuses it.
fn count_within(
    work: &mut Limit,
    elements: usize,
    found: usize,
    count: impl FnOnce(Bounds) -> usize,
) -> usize {
    let examined = work.elements();
    let counted = if elements.min(found) < examined {
        count(Bounds { found, examined })
    } else {
        0
    };
    if counted < found {
        work.allows(elements);
    }
    counted
}

pub(super) const SINTERSTORE: Command = Command {
    name: "SINTERSTORE",
    variant: Some(Variant::keys_since_8_8(&[
        KeySpec::one(1, Access::OW.and(Access::UPDATE)),
        KeySpec::range(2, -1, 1, Access::RO.and(Access::ACCESS)),
    ])),
    keys: &[
        KeySpec::one(1, Access::RW.and(Access::UPDATE)),
        KeySpec::range(2, -1, 1, Access::RO.and(Access::ACCESS)),
    ],
    docs: Docs {
        complexity: "O(N*M) at worst, for M sets of which the smallest has N members",
        summary: "Stores the intersection of sets under a key.",
        ..SUNIONSTORE.docs
    },
    run: Run::plan(long!(sinterstore)),
    ..SUNIONSTORE
};

fn sinterstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    compute_and_store(
        shards,
        args,
        reply,
        "sinterstore",
        |it| it.smallest,
        |sources, values, args, limits| {
            Some(intersection_set(
                &sources.sets_to_intersect(values, args)?,
                limits,
            ))
        },
    )
}

pub(super) const SUNION: Command = Command {
    name: "SUNION",
    docs: Docs {
        complexity: "O(N) in the total number of members",
        summary: "Computes the union of sets.",
        ..SINTER.docs
    },
    run: Run::plan(long!(sunion)),
    ..SINTER
};

fn sunion(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let sources = Sources::look_up(shards, args, 1, args.len())?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        if !work.allows(sources.total) {
            return Ok(());
        }
        reply.lift_budget();
        let sets = sources.present(values, args);
        if let [set] = sets[..] {
            reply_all(set, reply);
        } else if let Some(integers) = integers_of(&sets) {
            reply.set(integers.len());
            integers
                .into_iter()
                .for_each(|integer| reply.bulk_integer(integer));
        } else {
            let members = members_of(&sets).into_entries();
            reply.set(members.len());
            members
                .into_iter()
                .for_each(|(member, ())| reply.bulk_item(member));
        }
        Ok(())
    })
}

pub(super) const SUNIONSTORE: Command = Command {
    name: "SUNIONSTORE",
    behavior: Behavior::LongWrite,
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::SET,
    keys: &[
        KeySpec::one(1, Access::OW.and(Access::UPDATE)),
        KeySpec::range(2, -1, 1, Access::RO.and(Access::ACCESS)),
    ],
    docs: Docs {
        group: Group::Set,
        since: "1.0.0",
        complexity: "O(N) in the total number of members",
        summary: "Stores the union of sets under a key.",
        arguments: &[
            Argument::key("destination"),
            Argument::key_of("key", 1).multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::plan(long!(sunionstore)),
    ..Command::PLAIN
};

fn sunionstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    compute_and_store(
        shards,
        args,
        reply,
        "sunionstore",
        |it| it.total,
        |sources, values, args, limits| Some(union(&sources.present(values, args), limits)),
    )
}

pub(super) const SDIFF: Command = Command {
    name: "SDIFF",
    docs: Docs {
        complexity: "O(N) in the total number of members",
        summary: "Computes the difference between the first set and the others.",
        ..SINTER.docs
    },
    run: Run::plan(long!(sdiff)),
    ..SINTER
};

fn sdiff(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let sources = Sources::look_up(shards, args, 1, args.len())?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        if !work.allows(sources.first) {
            return Ok(());
        }
        reply.lift_budget();
        let (header, mut count) = (reply.deferred(), 0);
        if let Some((first, mut others)) = sources.sets_to_subtract(values, args) {
            difference(first, &mut others, UNLIMITED, |member| {
                reply.bulk_item(member);
                count += 1;
            });
        }
        reply.set_at(header, count);
        Ok(())
    })
}

pub(super) const SDIFFSTORE: Command = Command {
    name: "SDIFFSTORE",
    docs: Docs {
        summary: "Stores the difference between the first set and the others under a key.",
        ..SUNIONSTORE.docs
    },
    run: Run::plan(long!(sdiffstore)),
    ..SUNIONSTORE
};

fn sdiffstore(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    compute_and_store(
        shards,
        args,
        reply,
        "sdiffstore",
        |it| it.first,
        |sources, values, args, limits| {
            let (first, mut others) = sources.sets_to_subtract(values, args)?;
            Some(difference_set(first, &mut others, limits))
        },
    )
}

pub(super) const SUNIONCARD: Command = Command {
    name: "SUNIONCARD",
    docs: Docs {
        since: "8.10.0",
        complexity: "O(N) in the number of members of all sets",
        summary: "Counts the members in the union of sets, up to a limit.",
        arguments: &[
            Argument::integer("numkeys"),
            Argument::key("key").multiple(),
            Argument::word("approx", "APPROX").optional(),
            Argument::integer("limit").token("LIMIT").optional(),
        ],
        ..SINTERCARD.docs
    },
    run: Run::plan(long!(sunioncard)),
    ..SINTERCARD
};

/// The count is exact even with APPROX, which only permits an estimate.
fn sunioncard(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (sources, limit) = count_arguments(shards, args, true)?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        if !work.allows(sources.total.min(limit)) {
            return Ok(());
        }
        let sets = sources.present(values, args);
        let mut seen = ItemMap::with_capacity(0);
        let members = sets
            .iter()
            .enumerate()
            .flat_map(|(at, set)| set.iter().map(move |it| (at, it)));
        let distinct = members.filter(|(at, member)| match sets.len() > FEW_SETS {
            true => seen.add(*member, ()).is_none(),
            false => !sets[..*at].iter().any(|set| set.contains_item(*member)),
        });
        reply.count(distinct.take(limit).count());
        Ok(())
    })
}

pub(super) const SDIFFCARD: Command = Command {
    name: "SDIFFCARD",
    docs: Docs {
        summary: "Counts the members that only the first of several sets has, up to a limit.",
        arguments: SINTERCARD.docs.arguments,
        ..SUNIONCARD.docs
    },
    run: Run::plan(long!(sdiffcard)),
    ..SINTERCARD
};

fn sdiffcard(shards: &mut Shards<'_>, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (sources, limit) = count_arguments(shards, args, false)?;
    job::scan_keys(shards, args, reply, move |values, args, reply, work| {
        reply.count(count_within(work, sources.first, limit, |bounds| {
            let mut count = 0;
            if let Some((first, mut others)) = sources.sets_to_subtract(values, args) {
                difference(first, &mut others, bounds, |_| count += 1);
            }
            count
        }));
        Ok(())
    })
}
