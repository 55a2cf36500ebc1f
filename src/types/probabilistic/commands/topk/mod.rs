//! Top-K commands: `TOPK.*`.

use super::sketch::{self, INSERTS, READS, READS_AND_UPDATES, integer_in};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::parse_f64;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::top_k::Name;
use slotwise_probabilistic::{TopK, error_texts};
use slotwise_shard::Shard;

const DEFAULT_WIDTH: u32 = 8;
const DEFAULT_DEPTH: u32 = 7;
const DEFAULT_DECAY: f64 = 0.9;
const INCREMENT_MAX: i64 = 100_000;

/// The declarations of the `TOPK.*` commands.
pub const COMMANDS: &[Command] = &[RESERVE, ADD, INCRBY, QUERY, COUNT, LIST, INFO];

const RESERVE: Command = Command {
    name: "TOPK.RESERVE",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::TOPK.and(Acl::FAST),
    keys: INSERTS,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k)",
        summary: "Creates a Top-K sketch that tracks the k most frequent items.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("topk"),
            Argument::block(
                "params",
                &[
                    Argument::integer("width"),
                    Argument::integer("depth"),
                    Argument::double("decay"),
                ],
            )
            .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(reserve),
    ..Command::PLAIN
};

const ADD: Command = Command {
    name: "TOPK.ADD",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::TOPK,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k + d) per item for depth d",
        summary: "Counts items in a Top-K sketch, and returns the items that they expel.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(add),
    ..Command::PLAIN
};

const INCRBY: Command = Command {
    name: "TOPK.INCRBY",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM),
    acl: Acl::TOPK,
    keys: READS_AND_UPDATES,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k + d) per item for depth d",
        summary: "Increments the counts of items in a Top-K sketch, and returns the items that they expel.",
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
    name: "TOPK.QUERY",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TOPK,
    keys: READS,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k) per item",
        summary: "Tests whether each item is among the top k.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(query),
    ..Command::PLAIN
};

const COUNT: Command = Command {
    name: "TOPK.COUNT",
    arity: Arity::AtLeast(3),
    flags: Flags::READONLY,
    acl: Acl::TOPK,
    keys: READS,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k + d) per item for depth d",
        summary: "Estimates the counts of items in a Top-K sketch.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..Docs::PLAIN
    },
    run: Run::Shard(count),
    ..Command::PLAIN
};

const LIST: Command = Command {
    name: "TOPK.LIST",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY,
    acl: Acl::TOPK,
    keys: READS,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(k log k)",
        summary: "Returns the top k items, most frequent first.",
        arguments: &[
            Argument::key("key"),
            Argument::word("withcount", "WITHCOUNT").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(list),
    ..Command::PLAIN
};

const INFO: Command = Command {
    name: "TOPK.INFO",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::QUICK),
    acl: Acl::TOPK.and(Acl::FAST),
    keys: READS,
    docs: Docs {
        group: Group::TopK,
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Returns the parameters of a Top-K sketch.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(info),
    ..Command::PLAIN
};

fn reserve(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() != 3 && args.len() != 6 {
        return Err(ErrorReply::wrong_arity("topk.reserve"));
    }
    if shard.peek(args.db(), &args.key(1)).is_some() {
        return Err(error_texts::TOPK_KEY_EXISTS);
    }
    let positive = |at| integer_in(args.get(at), 1..=u32::MAX.into()).map(|it| it as u32);
    let k = positive(2).ok_or(error_texts::TOPK_K)?;
    let value = if args.len() == 3 {
        TopK::new(k, DEFAULT_WIDTH, DEFAULT_DEPTH, DEFAULT_DECAY)
    } else {
        let width = positive(3).ok_or(error_texts::TOPK_WIDTH)?;
        let depth = positive(4).ok_or(error_texts::TOPK_DEPTH)?;
        let decay = parse_f64(args.get(5)).filter(|it| *it > 0.0 && *it <= 1.0);
        TopK::new(k, width, depth, decay.ok_or(error_texts::TOPK_DECAY)?)
    };
    let value = value.ok().filter(|it| sketch::fits_maxmemory(shard, it));
    sketch::store(shard, args, value.ok_or(error_texts::TOPK_TOO_LARGE)?);
    reply.ok();
    Ok(())
}

fn reply_expelled(reply: &mut Reply<'_>, expelled: Option<Name>) {
    match expelled {
        Some(name) => reply.bulk(&name),
        None => reply.null(),
    }
}

fn add(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let updated = sketch::update(shard, args, |value: &mut TopK| {
        reply.array(args.len() - 2);
        for item in args.iter_from(2) {
            reply_expelled(reply, value.add(item, 1));
        }
        Ok(())
    })?;
    updated.ok_or(error_texts::TOPK_NO_KEY)?;
    sketch::changed(shard, args);
    Ok(())
}

/// As in Redis, the items before an invalid increment are counted, and the error ends the reply.
fn incrby(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if !args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("topk.incrby"));
    }
    let pairs = (2..args.len()).step_by(2).map_while(|item| {
        let amount = integer_in(args.get(item + 1), 0..=INCREMENT_MAX)?;
        Some((args.get(item), amount as u32))
    });
    let valid = pairs.clone().count();
    let has_error = valid < args.len() / 2 - 1;
    let updated = sketch::update(shard, args, |value: &mut TopK| {
        reply.array(valid + usize::from(has_error));
        pairs.for_each(|(item, amount)| reply_expelled(reply, value.add(item, amount)));
        if has_error {
            reply.error(&error_texts::TOPK_INCREMENT);
        }
        Ok(())
    })?;
    updated.ok_or(error_texts::TOPK_NO_KEY)?;
    if valid > 0 {
        sketch::changed(shard, args);
    }
    Ok(())
}

fn query(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let value: &TopK = sketch::existing(shard, args, error_texts::TOPK_NO_KEY)?;
    reply.array(args.len() - 2);
    for item in args.iter_from(2) {
        reply.boolean(value.contains(item));
    }
    Ok(())
}

fn count(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let value: &TopK = sketch::existing(shard, args, error_texts::TOPK_NO_KEY)?;
    reply.array(args.len() - 2);
    for item in args.iter_from(2) {
        reply.integer(value.estimate(item).into());
    }
    Ok(())
}

fn list(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("topk.list"));
    }
    // Redis accepts any prefix of the option.
    let with_counts = match args.opt(2).map(<[u8]>::to_ascii_uppercase) {
        Some(option) if !b"WITHCOUNT".starts_with(&option) => {
            return Err(error_texts::TOPK_LIST_OPTION);
        }
        option => option.is_some(),
    };
    let items = sketch::existing::<TopK>(shard, args, error_texts::TOPK_NO_KEY)?.list();
    reply.array(items.len() * (1 + usize::from(with_counts)));
    for (name, count) in items {
        reply.bulk(name);
        if with_counts {
            reply.integer(count.into());
        }
    }
    Ok(())
}

fn info(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let state = sketch::existing::<TopK>(shard, args, error_texts::TOPK_NO_KEY)?.state();
    let k = state.heap.len() as u32;
    reply.map(4);
    for (name, number) in [("k", k), ("width", state.width), ("depth", state.depth)] {
        reply.simple(name);
        reply.integer(number.into());
    }
    reply.simple("decay");
    reply.double(state.decay);
    Ok(())
}
