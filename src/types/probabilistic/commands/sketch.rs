//! What the commands of the probabilistic types share. As in Redis, none of them has a keyspace event of its own.

use std::ops::RangeInclusive;

pub(super) use slotwise_dispatch::handlers::module_types::{
    DELETES, INSERTS, MERGES, READS, READS_AND_UPDATES, UPDATES, changed, find_option, update,
};
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::number::parse_i64;
use slotwise_foundation::config::MaxmemoryPolicy;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_foundation::structures::entry::NewValue;
use slotwise_shard::Shard;
use slotwise_store::keyspace::ValueType;

/// A Bloom or cuckoo filter.
pub(super) trait Filter: ValueType {
    fn may_contain(&self, item: &[u8]) -> bool;
}

/// As in Redis, a key of another type counts as an empty filter.
#[inline]
pub(super) fn filter_or_none<'a, F: Filter>(
    shard: &'a mut Shard,
    args: &Args<'_>,
) -> Option<&'a F> {
    shard.read_as(&args.caller, &args.key(1)).unwrap_or(None)
}

/// BF.EXISTS and CF.EXISTS.
pub(super) fn exists<F: Filter>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let filter = filter_or_none::<F>(shard, args);
    reply.boolean(filter.is_some_and(|it| it.may_contain(args.get(2))));
    Ok(())
}

/// BF.MEXISTS and CF.MEXISTS.
pub(super) fn mexists<F: Filter>(
    shard: &mut Shard,
    args: &Args<'_>,
    reply: &mut Reply<'_>,
) -> Result<(), ErrorReply> {
    let filter = filter_or_none::<F>(shard, args);
    reply.array(args.len() - 2);
    for item in args.iter_from(2) {
        reply.boolean(filter.is_some_and(|it| it.may_contain(item)));
    }
    Ok(())
}

/// An argument as an integer within `range`.
pub(super) fn integer_in(argument: &[u8], range: RangeInclusive<i64>) -> Option<i64> {
    parse_i64(argument).filter(|number| range.contains(number))
}

/// The value of the command's key, to read. A missing key is the error `missing`.
pub(super) fn existing<'a, T: ValueType>(
    shard: &'a mut Shard,
    args: &Args<'_>,
    missing: ErrorReply,
) -> Result<&'a T, ErrorReply> {
    shard.read_as(&args.caller, &args.key(1))?.ok_or(missing)
}

/// Fails if the command's key exists: with `exists` if it has the type `T`.
pub(super) fn check_absent<T: ValueType>(
    shard: &mut Shard,
    args: &Args<'_>,
    exists: ErrorReply,
) -> Result<(), ErrorReply> {
    match shard.peek(args.db(), &args.key(1)) {
        None => Ok(()),
        Some(entry) if entry.boxed().and_then(T::of).is_some() => Err(exists),
        Some(_) => Err(ErrorReply::WRONG_TYPE),
    }
}

/// Whether a new value fits its budget. Its arrays use no physical memory yet.
pub(super) fn fits_maxmemory(shard: &Shard, value: &impl ValueType) -> bool {
    shard.value_budget().check(value.allocated(1)).is_ok()
}

/// One request's additions to a filter, which may make it grow.
pub(super) struct Additions {
    /// The size to which the filter may grow.
    pub budget: Budget,
    /// The indexes of the arguments for which it could not grow, ascending.
    pub refused: Vec<usize>,
}

impl Additions {
    /// No request names the size of a grown filter, so it may not evict more than half of a cache.
    #[inline]
    pub fn new(shard: &Shard) -> Self {
        let evicts = shard.config.maxmemory_policy != MaxmemoryPolicy::Noeviction;
        Additions {
            budget: Budget::new(shard.value_budget().left() >> u8::from(evicts)),
            refused: Vec::new(),
        }
    }

    /// Reports that an existing filter has changed.
    #[inline]
    pub fn changed(&self, shard: &mut Shard, args: &Args<'_>) {
        changed(shard, args);
        if !self.refused.is_empty() {
            self.record(shard, args);
        }
    }

    /// Propagates the request without the refused items, which a replica would add because it has no budget.
    pub fn record(&self, shard: &mut Shard, args: &Args<'_>) {
        if shard.effects.wanted() {
            let accepted = (0..args.len()).filter(|at| self.refused.binary_search(at).is_err());
            let parts: Vec<&[u8]> = accepted.map(|at| args.get(at)).collect();
            shard.effects.record(args.db(), &parts);
        }
    }
}

/// Stores a new value under the command's key, and reports the change.
pub(super) fn store(shard: &mut Shard, args: &Args<'_>, value: impl ValueType) {
    let value = NewValue::Boxed(Box::new(value.into_value()));
    shard.put(&args.caller, &args.key(1), value, false);
    changed(shard, args);
}

/// Propagates the creation of a filter as the LOADCHUNK command for its header. The header has every parameter, whereas the
/// request may rely on defaults that differ on a replica, or by the time that the AOF is replayed.
pub(super) fn record_creation(shard: &mut Shard, args: &Args<'_>, loadchunk: &[u8], header: &[u8]) {
    shard
        .effects
        .record(args.db(), &[loadchunk, args.get(1), b"1", header]);
}

/// Propagates the request itself, after other effects.
pub(super) fn record_request(shard: &mut Shard, args: &Args<'_>) {
    if shard.effects.wanted() {
        let parts: Vec<&[u8]> = args.iter_from(0).collect();
        shard.effects.record(args.db(), &parts);
    }
}

/// Replies with a map of counters.
pub(super) fn reply_counters(reply: &mut Reply<'_>, counters: &[(&str, u64)]) {
    reply.map(counters.len());
    for (name, counter) in counters {
        reply.simple(name);
        reply.integer(*counter as i64);
    }
}
