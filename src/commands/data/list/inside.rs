//! What reaches into lists: reading, replacing, inserting, removing and finding elements wherever they are.

use std::ops::ControlFlow;

use slotwise_foundation::config::CompatVersion;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::list::List;
use slotwise_foundation::structures::quicklist::End;
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, Shard};

use super::fill;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};

/// A comparison is much cheaper than the usual work on an element.
const COMPARISONS_PER_ELEMENT: usize = 8;

/// Two indexes as a client gives them (negative ones count from the last) as the first and the last index between them;
/// none when nothing lies there.
fn between(start: i64, stop: i64, len: usize) -> Option<(usize, usize)> {
    let len = len as i64;
    let from_head = |index: i64| if index < 0 { index + len } else { index };
    let (start, stop) = (from_head(start).max(0), from_head(stop).min(len - 1));
    (start <= stop).then_some((start as usize, stop as usize))
}

pub(super) const LLEN: Command = Command {
    name: "LLEN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Counts the elements of a list.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(llen),
    ..Command::PLAIN
};

fn llen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let list = shard.read_as::<List>(&args.caller, &args.key(1))?;
    reply.count(list.map_or(0, List::len));
    Ok(())
}

pub(super) const LRANGE: Command = Command {
    name: "LRANGE",
    arity: Arity::Exactly(4),
    flags: Flags::READONLY,
    reply_size: ReplySize::Ranks,
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(S+N) to read N elements starting at distance S from the nearer end",
        summary: "Reads the elements between two indexes of a list.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("stop"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(lrange)),
    ..Command::PLAIN
};

fn lrange(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (start, stop) = (parse::integer(args, 2)?, parse::integer(args, 3)?);
    let list = shard.read_as::<List>(&args.caller, &args.key(1))?;
    let range = list.and_then(|list| Some((list, between(start, stop, list.len())?)));
    let Some((list, (start, stop))) = range else {
        reply.array(0);
        return Ok(None);
    };
    let count = stop - start + 1;
    reply.array(count);
    job::scan(list, args, reply, move |list, _, reply, limit| {
        if limit.allows(count) {
            list.visit(start, End::Tail, count, |item| {
                reply.bulk_item(item);
                match limit.allows_more(reply) {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            });
        }
        Ok(())
    })
}

pub(super) const LINDEX: Command = Command {
    name: "LINDEX",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY,
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(N) in the distance from the nearer end; O(1) at either end",
        summary: "Reads the element at an index of a list.",
        arguments: &[Argument::key("key"), Argument::integer("index")],
        ..Docs::PLAIN
    },
    run: Run::Shard(lindex),
    ..Command::PLAIN
};

fn lindex(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let Some(list) = shard.read_as::<List>(&args.caller, &args.key(1))? else {
        reply.null();
        return Ok(());
    };
    let index = list.resolve(parse::integer(args, 2)?);
    let found = index.and_then(|index| list.read(index, |item| reply.bulk_item(item)));
    if found.is_none() {
        reply.null();
    }
    Ok(())
}

pub(super) const LSET: Command = Command {
    name: "LSET",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(N) in the length of the list; O(1) at either end",
        summary: "Replaces the element at an index of a list.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("index"),
            Argument::string("element"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(lset),
    ..Command::PLAIN
};

fn lset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, fill) = (args.key(1), fill(shard));
    let list = shard
        .write_as::<List>(&args.caller, &key)?
        .ok_or(ErrorReply::NO_SUCH_KEY)?;
    let index = parse::integer(args, 2)?;
    // An index out of range still meets the attempt, because that may turn a listpack into a quicklist.
    let index = list.resolve(index).unwrap_or(usize::MAX);
    if !list.set(index, args.get(3), fill) {
        return Err(ErrorReply::INDEX_OUT_OF_RANGE);
    }
    shard.changed(args.db(), &key, Class::List, "lset");
    reply.ok();
    Ok(())
}

pub(super) const LREM: Command = Command {
    name: "LREM",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(N+M) to remove M elements from a list of length N",
        summary: "Removes elements equal to a value from a list.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("count"),
            Argument::string("element"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(lrem),
    ..Command::PLAIN
};

fn lrem(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, fill) = (args.key(1), fill(shard));
    let count = parse::integer(args, 2)?;
    if count == i64::MIN
        && !shard.replaying
        && shard
            .config
            .compat_version
            .is_at_least(CompatVersion::Redis8_2)
    {
        return Err(ErrorReply::out_of_range(-i64::MAX, i64::MAX));
    }
    let Some(list) = shard.write_as::<List>(&args.caller, &key)? else {
        reply.integer(0);
        return Ok(());
    };
    let len = list.len();
    list.remove_matching(args.get(3), count, fill);
    let (removed, empty) = (len - list.len(), list.is_empty());
    if removed > 0 {
        shard.changed_by(args.db(), &key, Class::List, "lrem", removed as u64);
    }
    if empty {
        shard.delete_emptied(args.db(), &key);
    }
    reply.count(removed);
    Ok(())
}

pub(super) const LTRIM: Command = Command {
    name: "LTRIM",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE,
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::List,
        since: "1.0.0",
        complexity: "O(N) in the number of elements removed",
        summary: "Keeps the elements between two indexes of a list and removes the others.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("start"),
            Argument::integer("stop"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(ltrim),
    ..Command::PLAIN
};

fn ltrim(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, fill) = (args.key(1), fill(shard));
    let (start, stop) = (parse::integer(args, 2)?, parse::integer(args, 3)?);
    let Some(list) = shard.write_as::<List>(&args.caller, &key)? else {
        reply.ok();
        return Ok(());
    };
    let len = list.len();
    match between(start, stop, len) {
        Some((start, stop)) => {
            let remains = list.trim(start, stop, fill);
            let removed = len - (stop - start + 1);
            shard.discard_nodes(remains);
            shard.changed_by(args.db(), &key, Class::List, "ltrim", removed as u64);
        }
        None => {
            shard.changed_by(args.db(), &key, Class::List, "ltrim", len as u64);
            shard.delete_emptied(args.db(), &key);
        }
    }
    reply.ok();
    Ok(())
}

pub(super) const LINSERT: Command = Command {
    name: "LINSERT",
    arity: Arity::Exactly(5),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RW.and(Access::INSERT))],
    docs: Docs {
        group: Group::List,
        since: "2.2.0",
        complexity: "O(N) in the number of elements before the pivot",
        summary: "Inserts a list element before or after a pivot.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "where",
                &[
                    Argument::word("before", "BEFORE"),
                    Argument::word("after", "AFTER"),
                ],
            ),
            Argument::string("pivot"),
            Argument::string("element"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(linsert),
    ..Command::PLAIN
};

fn linsert(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let side = if args.is(2, "AFTER") {
        End::Tail
    } else if args.is(2, "BEFORE") {
        End::Head
    } else {
        return Err(ErrorReply::SYNTAX);
    };
    let (key, fill) = (args.key(1), fill(shard));
    let Some(list) = shard.write_as::<List>(&args.caller, &key)? else {
        reply.integer(0);
        return Ok(());
    };
    if !list.insert_pivot(args.get(3), side, args.get(4), fill) {
        reply.integer(-1);
        return Ok(());
    }
    let len = list.len();
    shard.changed(args.db(), &key, Class::List, "linsert");
    reply.count(len);
    Ok(())
}

pub(super) const LPOS: Command = Command {
    name: "LPOS",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::LIST,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::List,
        since: "6.0.6",
        complexity: "O(N) in the number of elements scanned, at most MAXLEN",
        summary: "Finds the indexes of elements equal to a value.",
        arguments: &[
            Argument::key("key"),
            Argument::string("element"),
            Argument::integer("rank").token("RANK").optional(),
            Argument::integer("num-matches").token("COUNT").optional(),
            Argument::integer("len").token("MAXLEN").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(lpos)),
    ..Command::PLAIN
};

fn lpos(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (mut rank, mut count, mut compared) = (1, None, 0);
    let mut at = 3;
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(ErrorReply::SYNTAX);
        }
        if args.is(at, "RANK") {
            rank = parse::negatable(args, at + 1)?;
            if rank == 0 {
                return Err(ErrorReply::LPOS_RANK_ZERO);
            }
        } else if args.is(at, "COUNT") {
            count = Some(parse::at_least(
                args,
                at + 1,
                0,
                ErrorReply::COUNT_NEGATIVE,
            )?);
        } else if args.is(at, "MAXLEN") {
            compared = parse::at_least(args, at + 1, 0, ErrorReply::MAXLEN_NEGATIVE)?;
        } else {
            return Err(ErrorReply::SYNTAX);
        }
        at += 2;
    }
    let list = shard.read_as::<List>(&args.caller, &args.key(1))?;
    let Some(list) = list else {
        match count {
            Some(_) => reply.array(0),
            None => reply.null(),
        }
        return Ok(None);
    };
    job::scan(list, args, reply, move |list, args, reply, limit| {
        let from = if rank < 0 { End::Tail } else { End::Head };
        let (mut skipped, compared) = (rank.unsigned_abs() as usize - 1, compared as usize);
        let header = count.map(|_| reply.deferred());
        let mut shown = 0;
        let compared = if compared == 0 {
            list.len()
        } else {
            compared.min(list.len())
        };
        let most = limit
            .elements()
            .saturating_mul(COMPARISONS_PER_ELEMENT)
            .clamp(1, compared);
        list.positions(args.get(2), from, most, |index| {
            if skipped > 0 {
                skipped -= 1;
                return ControlFlow::Continue(());
            }
            reply.count(index);
            shown += 1;
            // COUNT 0 is never reached: it means all.
            match shown == count.unwrap_or(1) as usize {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        if (shown == 0 || shown != count.unwrap_or(1) as usize)
            && !limit.allows(compared / COMPARISONS_PER_ELEMENT)
        {
            return Ok(());
        }
        match header {
            Some(header) => reply.array_at(header, shown),
            None if shown == 0 => reply.null(),
            None => {}
        }
        Ok(())
    })
}
