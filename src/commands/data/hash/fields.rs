//! Fields by name: setting, reading, removing and counting them, and arithmetic on their values.

use slotwise_dispatch::handlers::hash_fields::set_pairs;
use slotwise_foundation::base::long_double::LongDouble;
use slotwise_foundation::base::number::{format_i64, parse_i64};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::hash::Hash;
use slotwise_foundation::structures::listpack::Item;
use slotwise_shard::job::{self, Handled, long};
use slotwise_shard::{Class, FieldAccess, Shard};

use super::limits;
use slotwise_dispatch::handlers::parse;
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Run,
};

pub(super) const HSET: Command = Command {
    name: "HSET",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1) per field, O(N) for N fields",
        summary: "Sets hash fields, creating the hash if needed.",
        arguments: &[Argument::key("key"), Argument::FIELD_VALUES],
        history: &[("4.0.0", "Accepts multiple field-value pairs.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hset),
    ..Command::PLAIN
};

fn hset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let created = set_pairs(shard, args, "hset")?;
    reply.count(created);
    Ok(())
}

pub(super) const HMSET: Command = Command {
    name: "HMSET",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RW.and(Access::UPDATE))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(N) in the number of fields given",
        summary: "Sets several hash fields.",
        arguments: &[Argument::key("key"), Argument::FIELD_VALUES],
        deprecated: Some(("4.0.0", "`HSET` with multiple field-value pairs")),
        ..Docs::PLAIN
    },
    run: Run::Shard(hmset),
    ..Command::PLAIN
};

fn hmset(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    set_pairs(shard, args, "hmset")?;
    reply.ok();
    Ok(())
}

pub(super) const HSETNX: Command = Command {
    name: "HSETNX",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RW.and(Access::INSERT))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Sets a hash field unless it exists.",
        arguments: &[
            Argument::key("key"),
            Argument::string("field"),
            Argument::string("value"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(hsetnx),
    ..Command::PLAIN
};

fn hsetnx(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, limits, now) = (args.key(1), limits(shard), shard.fields_now());
    let mut hash = shard.create_as(&args.caller, &key, Hash::new)?;
    if hash.earliest() <= now {
        shard.expire_fields(
            args.db(),
            &key,
            std::iter::once(args.get(2)),
            FieldAccess::Other,
        );
        hash = shard.create_as(&args.caller.again(), &key, Hash::new)?;
    }
    if !hash.set_if_absent(args.get(2), args.get(3), limits) {
        reply.integer(0);
        return Ok(());
    }
    shard.changed_fields(args.db(), &key, "hset", &[args.get(2)]);
    reply.integer(1);
    Ok(())
}

pub(super) const HGET: Command = Command {
    name: "HGET",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Reads the value of a field.",
        arguments: &[Argument::key("key"), Argument::string("field")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hget),
    ..Command::PLAIN
};

fn hget(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    read_fields(shard, args, |hash, now| {
        match hash.and_then(|hash| hash.get(args.get(2), now)) {
            Some(value) => reply.bulk_item(value),
            None => reply.null(),
        }
    })
}

/// Calls `read` with the hash and the time. Then deletes the fields among the arguments that have expired.
#[inline(always)]
fn read_fields<T>(
    shard: &mut Shard,
    args: &Args<'_>,
    read: impl FnOnce(Option<&Hash>, i64) -> T,
) -> Result<T, ErrorReply> {
    let (key, now) = (args.key(1), shard.fields_now());
    let hash = shard.read_as::<Hash>(&args.caller, &key)?;
    let expiring = hash.filter(|hash| hash.earliest() <= now);
    let result = read(hash, now);
    if let Some(hash) = expiring
        && args
            .iter_from(2)
            .any(|field| time_kept(hash, field).is_some_and(|time| time <= now))
    {
        shard.expire_read_fields(args.db(), &key, args.iter_from(2));
    }
    Ok(result)
}

pub(super) const HMGET: Command = Command {
    name: "HMGET",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(N) in the number of fields requested",
        summary: "Reads the values of several fields.",
        arguments: &[Argument::key("key"), Argument::string("field").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(hmget)),
    ..Command::PLAIN
};

fn hmget(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    if args.len() > 3 {
        reply.set_budget(shard.reply_budget()); // fields can be repeated
    }
    read_fields(shard, args, |hash, now| {
        let mut args = *args;
        args.caller.waits &= hash.is_some_and(|it| it.earliest() > now); // deleting expired fields may delete the key
        job::read_each(hash, &args, reply, move |hash, field, reply| {
            match hash.and_then(|hash| hash.get(field, now)) {
                Some(value) => reply.bulk_item(value),
                None => reply.null(),
            }
            Ok(())
        })
    })?
}

pub(super) const HDEL: Command = Command {
    name: "HDEL",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::FAST).and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RW.and(Access::DELETE))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(N) in the number of fields to remove",
        summary: "Removes fields from a hash.",
        arguments: &[Argument::key("key"), Argument::string("field").multiple()],
        history: &[("2.4.0", "Accepts multiple fields.")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hdel),
    ..Command::PLAIN
};

fn hdel(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, now) = (args.key(1), shard.fields_now());
    let mut names = shard.wants_subkeys().then(Vec::new);
    let mut hash = shard.write_as::<Hash>(&args.caller, &key)?;
    if hash.as_ref().is_some_and(|hash| hash.earliest() <= now) {
        shard.expire_fields(args.db(), &key, args.iter_from(2), FieldAccess::Other);
        hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    }
    let Some(hash) = hash else {
        reply.integer(0);
        return Ok(());
    };
    let mut removed = 0;
    for field in args.iter_from(2).filter(|field| hash.remove(field)) {
        removed += 1;
        if let Some(names) = &mut names {
            names.push(field);
        }
    }
    let empty = hash.is_empty();
    if removed > 0 {
        shard.changed_by(args.db(), &key, Class::Hash, "hdel", removed as u64);
        shard.notify_subkeys(args.db(), &key, "hdel", || names.unwrap_or_default());
    }
    if empty {
        shard.delete_emptied(args.db(), &key);
    }
    reply.count(removed);
    Ok(())
}

pub(super) const HLEN: Command = Command {
    name: "HLEN",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Counts the fields of a hash.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hlen),
    ..Command::PLAIN
};

fn hlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let hash = shard.read_as::<Hash>(&args.caller, &args.key(1))?;
    reply.count(hash.map_or(0, Hash::len));
    Ok(())
}

pub(super) const HEXISTS: Command = Command {
    name: "HEXISTS",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Checks whether a hash has a field.",
        arguments: &[Argument::key("key"), Argument::string("field")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hexists),
    ..Command::PLAIN
};

fn hexists(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    read_fields(shard, args, |hash, now| {
        let found = hash.is_some_and(|hash| hash.contains(args.get(2), now));
        reply.integer(found.into());
    })
}

pub(super) const HSTRLEN: Command = Command {
    name: "HSTRLEN",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO)],
    docs: Docs {
        group: Group::Hash,
        since: "3.2.0",
        complexity: "O(1)",
        summary: "Measures the value of a field in bytes.",
        arguments: &[Argument::key("key"), Argument::string("field")],
        ..Docs::PLAIN
    },
    run: Run::Shard(hstrlen),
    ..Command::PLAIN
};

fn hstrlen(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    read_fields(shard, args, |hash, now| {
        reply.count(hash.map_or(0, |hash| hash.value_len(args.get(2), now)));
    })
}

pub(super) const HINCRBY: Command = Command {
    name: "HINCRBY",
    arity: Arity::Exactly(4),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_SECOND),
    acl: Acl::HASH,
    keys: &[KeySpec::one(
        1,
        Access::RW.and(Access::ACCESS).and(Access::UPDATE),
    )],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Adds an integer to the number in a field, which counts as 0 if absent.",
        arguments: &[
            Argument::key("key"),
            Argument::string("field"),
            Argument::integer("increment"),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(hincrby),
    ..Command::PLAIN
};

fn hincrby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let (key, field, limits) = (args.key(1), args.get(2), limits(shard));
    let (increment, now) = (parse::integer(args, 3)?, shard.fields_now());
    let mut hash = shard.write_as::<Hash>(&args.caller, &key)?;
    if hash.as_ref().is_some_and(|hash| hash.earliest() <= now) {
        shard.expire_fields(args.db(), &key, std::iter::once(field), FieldAccess::Other);
        hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    }
    let time = hash.as_ref().and_then(|hash| time_kept(hash, field));
    let old = match hash.as_ref().and_then(|hash| hash.get(field, now)) {
        None => 0,
        Some(Item::Int(number)) => number,
        Some(Item::Bytes(text)) => parse_i64(text).ok_or(ErrorReply::HASH_NOT_INTEGER)?,
    };
    let new = old.checked_add(increment).ok_or(ErrorReply::OVERFLOW)?;
    let hash = match hash {
        Some(hash) => hash,
        None => shard.create_as(&args.caller.again(), &key, Hash::new)?,
    };
    hash.set_until(field, &format_i64(new), time, limits);
    shard.changed_fields(args.db(), &key, "hincrby", &[field]);
    reply.integer(new);
    Ok(())
}

pub(super) const HINCRBYFLOAT: Command = Command {
    name: "HINCRBYFLOAT",
    docs: Docs {
        since: "2.6.0",
        summary: "Adds a float to the number in a field, which counts as 0 if absent.",
        arguments: &[
            Argument::key("key"),
            Argument::string("field"),
            Argument::double("increment"),
        ],
        ..HINCRBY.docs
    },
    run: Run::Shard(hincrbyfloat),
    ..HINCRBY
};

fn hincrbyfloat(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let (key, field, limits) = (args.key(1), args.get(2), limits(shard));
    let increment = LongDouble::parse(args.get(3)).ok_or(ErrorReply::NOT_FLOAT)?;
    if increment.is_infinite() {
        return Err(ErrorReply::FLOAT_NOT_FINITE);
    }
    let now = shard.fields_now();
    let mut hash = shard.write_as::<Hash>(&args.caller, &key)?;
    if hash.as_ref().is_some_and(|hash| hash.earliest() <= now) {
        shard.expire_fields(args.db(), &key, std::iter::once(field), FieldAccess::Other);
        hash = shard.write_as::<Hash>(&args.caller.again(), &key)?;
    }
    let time = hash.as_ref().and_then(|hash| time_kept(hash, field));
    let old = match hash.and_then(|hash| hash.get(field, now)) {
        None => LongDouble::from_i64(0),
        Some(Item::Int(number)) => LongDouble::from_i64(number),
        Some(Item::Bytes(text)) => LongDouble::parse(text).ok_or(ErrorReply::HASH_NOT_FLOAT)?,
    };
    let new = old
        .checked_add(increment)
        .ok_or(ErrorReply::NAN_OR_INFINITY)?
        .to_text();
    shard
        .create_as(&args.caller.again(), &key, Hash::new)?
        .set_until(field, &new, time, limits);
    shard.changed_fields(args.db(), &key, "hincrbyfloat", &[field]);
    // The sum, not the question: another machine may round otherwise.
    let (hset, keeping) = (
        [b"HSET", key.bytes, field, &new],
        [
            b"HSETEX", key.bytes, b"KEEPTTL", b"FIELDS", b"1", field, &new,
        ],
    );
    let effect = if time.is_some() { &keeping[..] } else { &hset };
    shard.effects.record(args.db(), effect);
    reply.bulk(&new);
    Ok(())
}

/// When a field expires whose value changes and whose time stays.
#[inline]
fn time_kept(hash: &Hash, field: &[u8]) -> Option<i64> {
    if hash.has_times() {
        hash.time(field)?
    } else {
        None
    }
}
