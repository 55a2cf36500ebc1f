//! BF.RESERVE, BF.ADD, BF.MADD and BF.INSERT.

use crate::sketch::{self, Additions, INSERTS, find_option, integer_in};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::base::number::{parse_f64, parse_i64};
use slotwise_foundation::config::Config;
use slotwise_foundation::config::probabilistic::{CAPACITY_MAX, ERROR_RATE_CAP, EXPANSIONS};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::bloom::AddError;
use slotwise_probabilistic::{Bloom, error_texts};
use slotwise_shard::Shard;

pub(super) const RESERVE: Command = Command {
    name: "BF.RESERVE",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::BLOOM.and(Acl::FAST),
    keys: INSERTS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Creates an empty Bloom filter with an error rate and a capacity.",
        arguments: &[
            Argument::key("key"),
            Argument::double("error_rate"),
            Argument::integer("capacity"),
            Argument::integer("expansion").token("EXPANSION").optional(),
            Argument::word("nonscaling", "NONSCALING").optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(reserve),
    ..Command::PLAIN
};

pub(super) const ADD: Command = Command {
    name: "BF.ADD",
    arity: Arity::Exactly(3),
    flags: Flags::WRITE
        .and(Flags::DENYOOM)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::BLOOM,
    keys: INSERTS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(k) for k hash functions",
        summary: "Inserts one item, and creates the Bloom filter if needed.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(add),
    ..Command::PLAIN
};

pub(super) const MADD: Command = Command {
    name: "BF.MADD",
    arity: Arity::AtLeast(3),
    docs: Docs {
        complexity: "O(k) per item for k hash functions",
        summary: "Adds items to a Bloom filter, which is created if needed.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..ADD.docs
    },
    run: Run::Shard(madd),
    ..ADD
};

pub(super) const INSERT: Command = Command {
    name: "BF.INSERT",
    arity: Arity::AtLeast(4),
    flags: Flags::WRITE.and(Flags::DENYOOM).and(Flags::EXPANDS),
    acl: Acl::BLOOM,
    keys: INSERTS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(k) per item for k hash functions",
        summary: "Adds items to a Bloom filter, with parameters for creating it.",
        arguments: &[
            Argument::key("key"),
            Argument::integer("capacity").token("CAPACITY").optional(),
            Argument::double("error").token("ERROR").optional(),
            Argument::integer("expansion").token("EXPANSION").optional(),
            Argument::word("nocreate", "NOCREATE").optional(),
            Argument::word("nonscaling", "NONSCALING").optional(),
            Argument::word("items", "ITEMS"),
            Argument::string("item").multiple(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(insert),
    ..Command::PLAIN
};

/// The parameters of a new filter.
struct Parameters {
    capacity: u64,
    error_rate: f64,
    expansion: u32,
    is_scaling: bool,
}

impl Parameters {
    fn defaults(config: &Config) -> Self {
        Parameters {
            capacity: config.bf_initial_size.into(),
            error_rate: config.bf_error_rate,
            expansion: config.bf_expansion_factor.into(),
            is_scaling: config.bf_expansion_factor > 0,
        }
    }

    /// Stores an empty filter under the command's key.
    fn create(&self, shard: &mut Shard, args: &Args<'_>) -> Result<(), ErrorReply> {
        let is_scaling = self.is_scaling && self.expansion > 0;
        let error_rate = self.error_rate.min(ERROR_RATE_CAP);
        let filter = Bloom::new(self.capacity, error_rate, self.expansion, is_scaling).ok();
        let filter = filter.filter(|it| sketch::fits_maxmemory(shard, it));
        let filter = filter.ok_or(error_texts::FILTER_TOO_LARGE)?;
        let header = filter.header();
        sketch::store(shard, args, filter);
        sketch::record_creation(shard, args, b"BF.LOADCHUNK", &header);
        Ok(())
    }
}

fn is_error_rate(rate: &f64) -> bool {
    *rate > 0.0 && *rate < 1.0
}

fn reserve(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() > 7 {
        return Err(ErrorReply::wrong_arity("bf.reserve"));
    }
    let mut parameters = Parameters::defaults(&shard.config);
    parameters.error_rate = parse_f64(args.get(2)).ok_or(error_texts::BF_RESERVE_RATE)?;
    if !is_error_rate(&parameters.error_rate) {
        return Err(error_texts::BF_RESERVE_RATE_RANGE);
    }
    let capacity = parse_i64(args.get(3)).ok_or(error_texts::BF_RESERVE_CAPACITY)?;
    if !(1..=CAPACITY_MAX).contains(&capacity) {
        return Err(error_texts::bf_range("capacity", &(1..=CAPACITY_MAX)));
    }
    parameters.capacity = capacity as u64;
    // Redis ignores other arguments.
    parameters.is_scaling &= find_option(args, 4, "NONSCALING").is_none();
    if let Some(at) = find_option(args, 4, "EXPANSION") {
        let expansion = args
            .opt(at + 1)
            .ok_or(error_texts::BF_RESERVE_NO_EXPANSION)?;
        let expansion = parse_i64(expansion).ok_or(error_texts::BF_RESERVE_EXPANSION)?;
        if expansion != 0 && !parameters.is_scaling {
            return Err(error_texts::BF_NONSCALING_EXPANSION);
        }
        if !EXPANSIONS.contains(&expansion) {
            return Err(error_texts::bf_range("expansion", &EXPANSIONS));
        }
        parameters.expansion = expansion as u32;
    }
    sketch::check_absent::<Bloom>(shard, args, error_texts::FILTER_EXISTS)?;
    parameters.create(shard, args)?;
    reply.ok();
    Ok(())
}

/// Runs `add`, which returns whether it has changed the filter. A missing filter is first created with `parameters`, if any.
#[inline]
fn add_with(
    shard: &mut Shard,
    args: &Args<'_>,
    parameters: impl FnOnce(&Config) -> Option<Parameters>,
    mut add: impl FnMut(&mut Bloom, &mut Additions) -> Result<bool, ErrorReply>,
) -> Result<(), ErrorReply> {
    let mut additions = Additions::new(shard);
    let mut add = |filter: &mut Bloom| add(filter, &mut additions);
    match sketch::update(shard, args, &mut add)? {
        Some(true) => additions.changed(shard, args),
        Some(false) => {}
        None => {
            let parameters = parameters(&shard.config).ok_or(error_texts::FILTER_NOT_FOUND)?;
            parameters.create(shard, args)?;
            sketch::update(shard, args, add)?;
            additions.record(shard, args);
        }
    }
    Ok(())
}

fn add(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let defaults = |config: &Config| Some(Parameters::defaults(config));
    let is_propagated = shard.replaying || args.caller.primary;
    add_with(shard, args, defaults, |filter, additions| {
        let is_new = match filter.add(args.get(2), additions.budget) {
            // Redis propagates an item that its own filter has refused too.
            Err(AddError::Full) if is_propagated => false,
            result => result?,
        };
        reply.boolean(is_new);
        Ok(is_new)
    })
}

/// Adds the arguments from `first` on, and replies for each. A full filter ends the reply early. True if an item was new.
fn add_items(
    filter: &mut Bloom,
    additions: &mut Additions,
    args: &Args<'_>,
    first: usize,
    reply: &mut Reply<'_>,
) -> bool {
    let (array, mut count, mut has_changed) = (reply.deferred(), 0, false);
    for at in first..args.len() {
        count += 1;
        let result = filter.add(args.get(at), additions.budget);
        if result == Err(AddError::CannotGrow) {
            additions.refused.push(at);
        }
        has_changed |= result == Ok(true);
        match result {
            Ok(is_new) => reply.boolean(is_new),
            Err(error) => reply.error(&error.into()),
        }
        if result == Err(AddError::Full) {
            break;
        }
    }
    reply.array_at(array, count);
    has_changed
}

fn madd(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let defaults = |config: &Config| Some(Parameters::defaults(config));
    add_with(shard, args, defaults, |filter, additions| {
        Ok(add_items(filter, additions, args, 2, reply))
    })
}

fn insert(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let wrong_arity = || ErrorReply::wrong_arity("bf.insert");
    let (mut parameters, mut may_create) = (Parameters::defaults(&shard.config), true);
    let mut rest = args.iter_from(2);
    loop {
        // Redis recognizes an option by the first letters that distinguish it, and its AOFs may rely on that.
        let option = rest.next().ok_or_else(wrong_arity)?;
        let letters = [0, 1, 2].map(|at| option.get(at).map_or(0, u8::to_ascii_uppercase));
        let mut value = || rest.next().ok_or_else(wrong_arity);
        match letters {
            [b'I', ..] => break,
            [b'E', b'R', _] => {
                let rate = parse_f64(value()?).filter(is_error_rate);
                parameters.error_rate = rate.ok_or(error_texts::BF_INSERT_RATE)?;
            }
            [b'E', ..] => {
                let expansion = integer_in(value()?, EXPANSIONS);
                parameters.expansion = expansion.ok_or(error_texts::BF_INSERT_EXPANSION)? as u32;
            }
            [b'C', ..] => {
                let capacity = integer_in(value()?, 1..=CAPACITY_MAX);
                parameters.capacity = capacity.ok_or(error_texts::FILTER_CAPACITY)? as u64;
            }
            [b'N', _, b'C'] => may_create = false,
            [b'N', ..] => parameters.is_scaling = false,
            _ => return Err(error_texts::FILTER_UNKNOWN_OPTION),
        }
    }
    if rest.len() == 0 {
        return Err(wrong_arity());
    }
    let first = args.len() - rest.len();
    let parameters = |_: &Config| may_create.then_some(parameters);
    add_with(shard, args, parameters, |filter, additions| {
        Ok(add_items(filter, additions, args, first, reply))
    })
}
