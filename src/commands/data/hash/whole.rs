//! A hash as a whole: all fields or values, a scan over them, some drawn at random.

use slotwise_foundation::base::random::Random;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::hash::{Hash, is_there};
use slotwise_foundation::structures::listpack::Item;
use slotwise_shard::Shard;
use slotwise_shard::job::{self, Handled, long};

use super::super::scan::{self, ScanOptions, Scanned};
use slotwise_dispatch::handlers::{draw, parse};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, ReplySize, Run,
};

pub(super) const HGETALL: Command = Command {
    name: "HGETALL",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Whole,
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Hash,
        since: "2.0.0",
        complexity: "O(N) in the number of fields of the hash",
        summary: "Reads all fields of a hash with their values.",
        arguments: &[Argument::key("key")],
        tips: &["nondeterministic_output_order"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(hgetall)),
    ..Command::PLAIN
};

fn hgetall(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    reply_all(shard, args, reply, (true, true))
}

/// Replies all fields, all values, or both.
fn reply_all(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
    (names, values): (bool, bool),
) -> Handled {
    let now = shard.fields_now();
    let hash = shard.read_as::<Hash>(&args.caller, &args.key(1))?;
    let open = move |reply: &mut Reply<'_>, len| match names && values {
        true => reply.map(len),
        false => reply.array(len),
    };
    let Some(hash) = hash else {
        open(reply, 0);
        return Ok(None);
    };
    job::scan(hash, args, reply, move |hash, _, reply, limit| {
        if !limit.allows(hash.len()) {
            return Ok(());
        }
        open(reply, hash.living_len(now));
        for (name, value, _) in hash.fields().filter(|it| is_there(it.2, now)) {
            if names {
                reply.bulk_item(name);
            }
            if values {
                reply.bulk_item(value);
            }
            if !limit.allows_more(reply) {
                break;
            }
        }
        Ok(())
    })
}

pub(super) const HKEYS: Command = Command {
    name: "HKEYS",
    reply_size: ReplySize::Unknown,
    docs: Docs {
        summary: "Reads the names of all fields of a hash.",
        ..HGETALL.docs
    },
    run: Run::Shard(long!(hkeys)),
    ..HGETALL
};

fn hkeys(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    reply_all(shard, args, reply, (true, false))
}

pub(super) const HVALS: Command = Command {
    name: "HVALS",
    docs: Docs {
        summary: "Reads the values of all fields of a hash.",
        ..HGETALL.docs
    },
    run: Run::Shard(long!(hvals)),
    ..HGETALL
};

fn hvals(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    reply_all(shard, args, reply, (false, true))
}

pub(super) const HSCAN: Command = Command {
    name: "HSCAN",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Hash,
        since: "2.8.0",
        complexity: "O(1) per call, O(N) for a whole iteration over N elements",
        summary: "Iterates over the fields of a hash with their values.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("cursor"),
            Argument::MATCH,
            Argument::integer("count").token("COUNT").optional(),
            Argument::word("novalues", "NOVALUES").optional(),
        ],
        history: &[("7.4.0", "Added the `NOVALUES` option.")],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(hscan)),
    ..Command::PLAIN
};

fn hscan(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (cursor, now) = (scan::cursor(args, 2)?, shard.fields_now());
    let Some(hash) = shard.read_as::<Hash>(&args.caller, &args.key(1))? else {
        scan::reply_found(reply, 0, 0, b"");
        return Ok(None);
    };
    let options = ScanOptions::parse(args, Scanned::Hash)?;
    job::read(
        hash,
        args,
        reply,
        hash.len().min(options.count as usize),
        move |hash, args, reply| {
            let options = ScanOptions::parse(args, Scanned::Hash)?;
            let (mut elements, mut shown) = (Vec::new(), 0);
            let mut found = Reply::new(&mut elements, reply.is_resp3());
            let cursor = options.walk(cursor, |cursor| {
                let mut seen = 0;
                let next = hash.scan(cursor, |field, value, time| {
                    seen += 1;
                    if is_there(time, now) && options.matches(field) {
                        found.bulk_item(field);
                        shown += 1;
                        if !options.names_only {
                            found.bulk_item(value);
                            shown += 1;
                        }
                    }
                });
                (next, seen)
            });
            scan::reply_found(reply, cursor, shown, &elements);
            Ok(())
        },
    )
}

pub(super) const HRANDFIELD: Command = Command {
    name: "HRANDFIELD",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::PREFETCH_ELEMENTS),
    reply_size: ReplySize::Count,
    acl: Acl::HASH,
    keys: &[KeySpec::one(1, Access::RO.and(Access::ACCESS))],
    docs: Docs {
        group: Group::Hash,
        since: "6.2.0",
        complexity: "O(N) in the number of fields returned",
        summary: "Picks fields of a hash at random.",
        arguments: &[
            Argument::key("key"),
            Argument::block(
                "options",
                &[
                    Argument::integer("count"),
                    Argument::word("withvalues", "WITHVALUES").optional(),
                ],
            )
            .optional(),
        ],
        tips: &["nondeterministic_output"],
        ..Docs::PLAIN
    },
    run: Run::Shard(long!(hrandfield)),
    ..Command::PLAIN
};

fn hrandfield(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Handled {
    let (key, now) = (args.key(1), shard.fields_now());
    let mut random = Random::new(shard.random.next_u64());
    if args.len() == 2 {
        let hash = shard.read_as::<Hash>(&args.caller, &key)?;
        match hash.and_then(|hash| hash.random_living(now, &mut || random.next_u64())) {
            Some((field, _)) => reply.bulk_item(field),
            None => reply.null(),
        }
        return Ok(None);
    }
    let count = parse::negatable(args, 2)?;
    let with_values = match args.len() {
        3 => false,
        4 if args.is(3, "WITHVALUES") => true,
        _ => return Err(ErrorReply::SYNTAX),
    };
    // Twice as many replies must still be countable.
    if with_values && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(ErrorReply::OUT_OF_RANGE);
    }
    let limits = draw::Limits::of(shard, &args.caller);
    let Some(hash) = shard.read_as::<Hash>(&args.caller, &key)? else {
        reply.array(0);
        return Ok(None);
    };
    let wanted = count.unsigned_abs() as usize;
    job::read(
        hash,
        args,
        reply,
        draw::draws(count, hash.len()),
        move |hash, _, reply| {
            // Few out of many are drawn without knowing how many there are.
            let enough = match count < 0 {
                true => 1,
                false => wanted.saturating_mul(draw::SPARSE_PART).max(1),
            };
            let living = hash.living_len_up_to(now, enough);
            if living == 0 {
                reply.array(0);
                return Ok(());
            }
            let shown = if count < 0 {
                wanted
            } else {
                wanted.min(living)
            };
            let nested = with_values && reply.is_resp3();
            reply.array(if with_values && !nested {
                2 * shown
            } else {
                shown
            });
            let show = |reply: &mut Reply<'_>, (field, value): (Item<'_>, Item<'_>)| {
                if nested {
                    reply.array(2);
                }
                reply.bulk_item(field);
                if with_values {
                    reply.bulk_item(value);
                }
            };
            if count < 0 {
                return draw::repeated(wanted, limits, reply, |reply| {
                    let drawn = hash.random_living(now, &mut || random.next_u64());
                    show(
                        reply,
                        drawn.expect("fields that are there have been counted"),
                    );
                });
            } else {
                draw::different(
                    living,
                    shown,
                    &mut random,
                    |(field, _)| *field,
                    |random| hash.random_living(now, &mut || random.next_u64()),
                    hash.living(now),
                    |drawn| show(reply, drawn),
                );
            }
            Ok(())
        },
    )
}
