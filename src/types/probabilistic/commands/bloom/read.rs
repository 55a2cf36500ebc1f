//! BF.EXISTS, BF.MEXISTS, BF.CARD, BF.INFO and BF.DEBUG.

use crate::sketch::{Filter, READS, existing, exists, mexists};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::{Bloom, error_texts};
use slotwise_shard::Shard;

/// The fixed sizes of a filter and of a sub-filter in Redis. BF.INFO reports the same size as Redis; MEMORY USAGE has the real one.
const REPORTED_HEADER_BYTES: usize = 32;
const REPORTED_SUB_FILTER_BYTES: usize = 64;

pub(super) const EXISTS: Command = Command {
    name: "BF.EXISTS",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY
        .and(Flags::FAST)
        .and(Flags::QUICK)
        .and(Flags::PREFETCH_ELEMENTS),
    acl: Acl::BLOOM,
    keys: READS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(k) for k hash functions",
        summary: "Tests whether an item may be in a Bloom filter.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(exists::<Bloom>),
    ..Command::PLAIN
};

pub(super) const MEXISTS: Command = Command {
    name: "BF.MEXISTS",
    arity: Arity::AtLeast(3),
    docs: Docs {
        complexity: "O(k) per item for k hash functions",
        summary: "Tests whether each item may be in a Bloom filter.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..EXISTS.docs
    },
    run: Run::Shard(mexists::<Bloom>),
    ..EXISTS
};

pub(super) const CARD: Command = Command {
    name: "BF.CARD",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::BLOOM,
    keys: READS,
    docs: Docs {
        group: Group::Bloom,
        since: "2.4.4",
        complexity: "O(1)",
        summary: "Returns the number of items that were added to a Bloom filter.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(card),
    ..Command::PLAIN
};

pub(super) const INFO: Command = Command {
    name: "BF.INFO",
    arity: Arity::AtLeast(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::BLOOM,
    keys: READS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the parameters and counters of a Bloom filter.",
        arguments: &[
            Argument::key("key"),
            Argument::one_of(
                "single_value",
                &[
                    Argument::word("capacity", "CAPACITY"),
                    Argument::word("size", "SIZE"),
                    Argument::word("filters", "FILTERS"),
                    Argument::word("items", "ITEMS"),
                    Argument::word("expansion", "EXPANSION"),
                ],
            )
            .optional(),
        ],
        ..Docs::PLAIN
    },
    run: Run::Shard(info),
    ..Command::PLAIN
};

pub(super) const DEBUG: Command = Command {
    name: "BF.DEBUG",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST),
    acl: Acl::BLOOM,
    keys: READS,
    docs: Docs {
        group: Group::Bloom,
        since: "1.0.0",
        complexity: "O(N) for N sub-filters",
        summary: "Describes the sub-filters of a Bloom filter. For debugging.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(debug),
    ..Command::PLAIN
};

impl Filter for Bloom {
    #[inline]
    fn may_contain(&self, item: &[u8]) -> bool {
        self.contains(item)
    }
}

fn card(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let filter = shard.read_as::<Bloom>(&args.caller, &args.key(1))?;
    reply.integer(filter.map_or(0, |it| it.state().items as i64));
    Ok(())
}

fn info(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::wrong_arity("bf.info"));
    }
    let filter: &Bloom = existing(shard, args, error_texts::FILTER_NOT_FOUND)?;
    let state = filter.state();
    let count = state.filters.len();
    let size = REPORTED_HEADER_BYTES + count * REPORTED_SUB_FILTER_BYTES + filter.array_bytes();
    let expansion = state.is_scaling().then_some(state.expansion.into());
    let all = [
        ("CAPACITY", "Capacity", Some(state.capacity())),
        ("SIZE", "Size", Some(size as u64)),
        ("FILTERS", "Number of filters", Some(count as u64)),
        ("ITEMS", "Number of items inserted", Some(state.items)),
        ("EXPANSION", "Expansion rate", expansion),
    ];
    let fields = match args.len() {
        2 => &all[..],
        _ => {
            let field = all.iter().find(|(option, ..)| args.is(2, option));
            std::slice::from_ref(field.ok_or(error_texts::BF_INFO_FIELD)?)
        }
    };
    let has_names = args.len() == 2 || reply.is_resp3();
    match has_names {
        true => reply.map(fields.len()),
        false => reply.array(1),
    }
    for (_, name, value) in fields {
        if has_names {
            reply.simple(name);
        }
        match value {
            Some(value) => reply.integer(*value as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

fn debug(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let state = existing::<Bloom>(shard, args, error_texts::FILTER_NOT_FOUND)?.state();
    reply.array(1 + state.filters.len());
    reply.bulk(format!("size:{}", state.items).as_bytes());
    for filter in &state.filters {
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:{} capacity:{} size:{} ratio:{}",
            filter.bits / 8,
            filter.bits,
            filter.hashes,
            state.hash_bits(),
            filter.capacity,
            filter.items,
            debug_rate(filter.error_rate),
        );
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// A rate between 0 and 1 as C's `%g` prints it.
fn debug_rate(rate: f64) -> String {
    let scientific = format!("{rate:.5e}");
    let rounded: f64 = scientific.parse().unwrap_or(rate);
    match scientific.split_once("e-") {
        Some((digits, exponent)) if rounded < 1e-4 => {
            let digits = digits.trim_end_matches('0').trim_end_matches('.');
            format!("{digits}e-{exponent:0>2}")
        }
        _ => rounded.to_string(),
    }
}
