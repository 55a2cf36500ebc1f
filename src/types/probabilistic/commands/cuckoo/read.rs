//! CF.EXISTS, CF.MEXISTS, CF.COUNT, CF.INFO and CF.DEBUG.

use crate::sketch::{Filter, READS, existing, exists, filter_or_none, mexists, reply_counters};
use slotwise_dispatch::spec::{Acl, Argument, Arity, Command, Docs, Flags, Group, Run};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_probabilistic::{Cuckoo, error_texts};
use slotwise_shard::Shard;

/// The fixed sizes of a filter and of a sub-filter in Redis. CF.INFO reports the same size as Redis; MEMORY USAGE has the real one.
const REPORTED_HEADER_BYTES: usize = 40;
const REPORTED_SUB_FILTER_BYTES: usize = 16;

pub(super) const EXISTS: Command = Command {
    name: "CF.EXISTS",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::CUCKOO,
    keys: READS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(k) for k sub-filters",
        summary: "Tests whether an item may be in a cuckoo filter.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(exists::<Cuckoo>),
    ..Command::PLAIN
};

pub(super) const MEXISTS: Command = Command {
    name: "CF.MEXISTS",
    arity: Arity::AtLeast(3),
    docs: Docs {
        complexity: "O(k) per item for k sub-filters",
        summary: "Tests whether each item may be in a cuckoo filter.",
        arguments: &[Argument::key("key"), Argument::string("item").multiple()],
        ..EXISTS.docs
    },
    run: Run::Shard(mexists::<Cuckoo>),
    ..EXISTS
};

pub(super) const COUNT: Command = Command {
    name: "CF.COUNT",
    arity: Arity::Exactly(3),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::CUCKOO,
    keys: READS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(k) for k sub-filters",
        summary: "Estimates how often an item is in a cuckoo filter.",
        arguments: &[Argument::key("key"), Argument::string("item")],
        ..Docs::PLAIN
    },
    run: Run::Shard(count),
    ..Command::PLAIN
};

pub(super) const INFO: Command = Command {
    name: "CF.INFO",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::CUCKOO,
    keys: READS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the parameters and counters of a cuckoo filter.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(info),
    ..Command::PLAIN
};

pub(super) const DEBUG: Command = Command {
    name: "CF.DEBUG",
    arity: Arity::Exactly(2),
    flags: Flags::READONLY.and(Flags::FAST).and(Flags::QUICK),
    acl: Acl::CUCKOO,
    keys: READS,
    docs: Docs {
        group: Group::Cuckoo,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Describes a cuckoo filter in one line. For debugging.",
        arguments: &[Argument::key("key")],
        ..Docs::PLAIN
    },
    run: Run::Shard(debug),
    ..Command::PLAIN
};

impl Filter for Cuckoo {
    #[inline]
    fn may_contain(&self, item: &[u8]) -> bool {
        self.contains(item)
    }
}

fn count(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    reply.count(filter_or_none::<Cuckoo>(shard, args).map_or(0, |it| it.count(args.get(2))));
    Ok(())
}

fn info(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let filter: &Cuckoo = existing(shard, args, error_texts::FILTER_NOT_FOUND)?;
    let (state, count) = (filter.state(), filter.arrays().len());
    let size = REPORTED_HEADER_BYTES + count * REPORTED_SUB_FILTER_BYTES + filter.array_bytes();
    let counters = [
        ("Size", size as u64),
        ("Number of buckets", state.buckets),
        ("Number of filters", count as u64),
        ("Number of items inserted", state.items),
        ("Number of items deleted", state.deletions),
        ("Bucket size", state.bucket_size.into()),
        ("Expansion rate", state.expansion.into()),
        ("Max iterations", state.max_iterations.into()),
    ];
    reply_counters(reply, &counters);
    Ok(())
}

fn debug(shard: &mut Shard, args: &Args<'_>, reply: &mut Reply<'_>) -> Result<(), ErrorReply> {
    let filter: &Cuckoo = existing(shard, args, error_texts::FILTER_NOT_FOUND)?;
    let state = filter.state();
    let line = format!(
        "bktsize:{} buckets:{} items:{} deletes:{} filters:{} max_iterations:{} expansion:{}",
        state.bucket_size,
        state.buckets,
        state.items,
        state.deletions,
        filter.arrays().len(),
        state.max_iterations,
        state.expansion,
    );
    reply.bulk(line.as_bytes());
    Ok(())
}
