//! CF.RESERVE, CF.ADD, CF.ADDNX, CF.INSERT, CF.INSERTNX, CF.DEL and CF.COMPACT.
//!
//! A replayed command has passed the limits of another configuration, so those that depend on a directive do not apply to it.

use std::ops::RangeInclusive;

use crate::sketch::{self, Additions, DELETES, INSERTS, UPDATES, find_option};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::Config;
use slotwise_foundation::config::probabilistic::{CAPACITY_MAX, EXPANSIONS, ITERATIONS};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::cuckoo::InsertError;
use slotwise_probabilistic::{Cuckoo, error_texts};
use slotwise_shard::Shard;

pub(super) const RESERVE: Command = Command {
    name: "CF.RESERVE",
    arity: Arity::AtLeast(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::CUCKOO.and(Acl::FAST),
    keys: INSERTS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Creates an empty cuckoo filter with a capacity.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("capacity"),
            Argument::integer("bucketsize")
                .token("BUCKETSIZE")
                .optional(),
            Argument::integer("maxiterations")
                .token("MAXITERATIONS")
                .optional(),
            Argument::integer("expansion").token("EXPANSION").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(reserve),
    ..Command::PLAIN
};

pub(super) const ADD: Command = Command {
    name: "CF.ADD",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK),
    acl: Acl::CUCKOO,
    keys: INSERTS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(k + i) for k sub-filters and at most i evictions",
        summary: "Inserts one item, and creates the cuckoo filter if needed.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(add::<false>),
    ..Command::PLAIN
};

pub(super) const ADDNX: Command = Command {
    name: "CF.ADDNX",
    docs: Docs {
        summary: "Inserts one item unless the cuckoo filter seems to contain it.",
        ..ADD.docs
    },
    run: Run::Shard(add::<true>),
    ..ADD
};

pub(super) const INSERT: Command = Command {
    name: "CF.INSERT",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::CUCKOO,
    keys: INSERTS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(k + i) per item for k sub-filters and at most i evictions",
        summary: "Adds items to a cuckoo filter, with a capacity for creating it.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("capacity").token("CAPACITY").optional(),
            Argument::word("nocreate", "NOCREATE").optional(),
            Argument::word("items", "ITEMS"),
            Argument::string("item").multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(insert::<false>),
    ..Command::PLAIN
};

pub(super) const INSERTNX: Command = Command {
    name: "CF.INSERTNX",
    docs: Docs {
        summary: "Adds the items that do not seem to be present to a cuckoo filter.",
        ..INSERT.docs
    },
    run: Run::Shard(insert::<true>),
    ..INSERT
};

pub(super) const DEL: Command = Command {
    name: "CF.DEL",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE.and(Flags::FAST),
    acl: Acl::CUCKOO,
    keys: DELETES,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(k) for k sub-filters",
        summary: "Deletes one occurrence of an item from a cuckoo filter.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(del),
    ..Command::PLAIN
};

pub(super) const COMPACT: Command = Command {
    name: "CF.COMPACT",
    arity: Arity::Exactly(2),
    flags: Flags::WRITE,
    acl: Acl::CUCKOO,
    keys: UPDATES,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(N) for N slots",
        summary: "Moves the items of a cuckoo filter to older sub-filters, and frees the emptied ones.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(compact),
    ..Command::PLAIN
};

/// The parameters of a new filter.
struct Parameters {
    capacity: u64,
    bucket_size: u8,
    max_iterations: u16,
    expansion: u16,
}

impl Parameters {
    fn defaults(config: &Config) -> Self {
        Parameters {
            capacity: config.cf_initial_size.into(),
            bucket_size: config.cf_bucket_size,
            max_iterations: config.cf_max_iterations,
            expansion: config.cf_expansion_factor,
        }
    }

    /// Stores an empty filter under the command's key.
    fn create(&self, shard: &mut Shard, args: &Args<'_>) -> Result<(), ErrorReply> {
        let filter = Cuckoo::new(
            self.capacity,
            self.bucket_size,
            self.max_iterations,
            self.expansion,
        );
        let filter = filter.ok().filter(|it| sketch::fits_maxmemory(shard, it));
        let filter = filter.ok_or(error_texts::FILTER_TOO_LARGE)?;
        let header = filter.header();
        sketch::store(shard, args, filter);
        sketch::record_creation(shard, args, b"CF.LOADCHUNK", &header);
        Ok(())
    }
}

/// The value of an option, if it is given. Redis ignores unknown options.
fn reserve_option(
    args: &Args<'_>,
    option: &str,
    range: RangeInclusive<i64>,
) -> Result<Option<u16>, ErrorReply> {
    let Some(at) = find_option(args, 3, option) else {
        return Ok(None);
    };
    match args.opt(at + 1).and_then(parse_i64) {
        Some(value) if range.contains(&value) => Ok(Some(value as u16)),
        Some(_) => Err(error_texts::cf_option_range(option, &range)),
        None => Err(error_texts::cf_option_not_integer(option)),
    }
}

fn reserve(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::wrong_arity("cf.reserve"));
    }
    let capacity = parse_i64(args.get(2)).ok_or(error_texts::FILTER_CAPACITY)?;
    let bucket_sizes = match shard.replaying {
        true => 1..=u8::MAX.into(),
        false => shard.config.cuckoo_bucket_sizes(),
    };
    let max_iterations = reserve_option(args, "MAXITERATIONS", ITERATIONS)?;
    let bucket_size = reserve_option(args, "BUCKETSIZE", bucket_sizes)?;
    let expansion = reserve_option(args, "EXPANSION", EXPANSIONS)?;
    let defaults = Parameters::defaults(&shard.config);
    let parameters = Parameters {
        capacity: capacity as u64,
        bucket_size: bucket_size.map_or(defaults.bucket_size, |it| it as u8),
        max_iterations: max_iterations.unwrap_or(defaults.max_iterations),
        expansion: expansion.unwrap_or(defaults.expansion),
    };
    if !(2 * i64::from(parameters.bucket_size)..=CAPACITY_MAX).contains(&capacity) {
        return Err(error_texts::CF_RESERVE_CAPACITY);
    }
    sketch::check_absent::<Cuckoo>(shard, args, error_texts::FILTER_EXISTS)?;
    parameters.create(shard, args)?;
    reply.ok();
    Ok(())
}

/// Runs `insert`, which returns whether it has changed the filter. A missing filter is first created with `parameters`, if any.
fn insert_with(
    shard: &mut Shard,
    args: &Args<'_>,
    parameters: Option<Parameters>,
    mut insert: impl FnMut(&mut Cuckoo, &mut Additions) -> Result<bool, ErrorReply>,
) -> Result<(), ErrorReply> {
    let limit = Some(shard.config.cf_max_expansions).filter(|_| !shard.replaying);
    let mut additions = Additions::new(shard);
    let mut insert = |filter: &mut Cuckoo| match limit {
        Some(limit) if filter.arrays().len() >= limit => Err(error_texts::CF_MAX_EXPANSIONS),
        _ => insert(filter, &mut additions),
    };
    match sketch::update(shard, args, &mut insert)? {
        Some(true) => additions.changed(shard, args),
        Some(false) => {}
        None => {
            parameters
                .ok_or(error_texts::FILTER_NOT_FOUND)?
                .create(shard, args)?;
            sketch::update(shard, args, insert)?;
            additions.record(shard, args);
        }
    }
    Ok(())
}

/// Inserts an item, with `NX` only if it is absent. True if it was inserted.
fn insert_item<const NX: bool>(
    filter: &mut Cuckoo,
    item: &[u8],
    budget: Budget,
) -> Result<bool, InsertError> {
    if NX && filter.contains(item) {
        return Ok(false);
    }
    filter.insert(item, budget).map(|()| true)
}

fn add<const NX: bool>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let defaults = Parameters::defaults(&shard.config);
    insert_with(shard, args, Some(defaults), |filter, additions| {
        let is_inserted = insert_item::<NX>(filter, args.get(2), additions.budget)?;
        reply.boolean(is_inserted);
        Ok(is_inserted)
    })
}

fn insert<const NX: bool>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let wrong_arity = || ErrorReply::wrong_arity(if NX { "cf.insertnx" } else { "cf.insert" });
    let capacities = match shard.replaying {
        true => 1..=CAPACITY_MAX,
        false => shard.config.cuckoo_capacities(),
    };
    let (mut parameters, mut may_create) = (Parameters::defaults(&shard.config), true);
    let mut rest = args.iter_from(2);
    loop {
        // Redis recognizes an option by its first letter, and its AOFs may rely on that.
        let option = rest.next().ok_or_else(wrong_arity)?;
        match option.first().map(u8::to_ascii_uppercase) {
            Some(b'I') => break,
            Some(b'N') => may_create = false,
            Some(b'C') => {
                let capacity = parse_i64(rest.next().ok_or_else(wrong_arity)?);
                let capacity = capacity.ok_or(error_texts::FILTER_CAPACITY)?;
                if !capacities.contains(&capacity) {
                    return Err(error_texts::CF_INSERT_CAPACITY);
                }
                parameters.capacity = capacity as u64;
            }
            _ => return Err(error_texts::FILTER_UNKNOWN_OPTION),
        }
    }
    if rest.len() == 0 {
        return Err(wrong_arity());
    }
    insert_with(
        shard,
        args,
        may_create.then_some(parameters),
        |filter, additions| {
            let mut has_changed = false;
            reply.array(rest.len());
            for at in args.len() - rest.len()..args.len() {
                let result = insert_item::<NX>(filter, args.get(at), additions.budget);
                if result == Err(InsertError::CannotGrow) {
                    additions.refused.push(at);
                }
                has_changed |= result == Ok(true);
                match reply.is_resp3() && !NX {
                    true => reply.boolean(result.is_ok()),
                    false => reply.integer(result.map_or(-1, i64::from)),
                }
            }
            Ok(has_changed)
        },
    )
}

fn del(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let deleted = sketch::update(shard, args, |it: &mut Cuckoo| Ok(it.delete(args.get(2))));
    let is_deleted = deleted
        .unwrap_or(None)
        .ok_or(error_texts::CF_DEL_NOT_FOUND)?;
    if is_deleted {
        sketch::changed(shard, args);
    }
    reply.boolean(is_deleted);
    Ok(())
}

fn compact(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let filter = shard.write_as::<Cuckoo>(&args.caller, &args.key(1));
    filter
        .unwrap_or(None)
        .ok_or(error_texts::CF_COMPACT_NOT_FOUND)?
        .compact();
    sketch::changed(shard, args);
    reply.ok();
    Ok(())
}
