//! Keeps floating-point spellings that Valkey rejects out of the replication stream.
//!
//! Like Redis, we accept hexadecimal numbers, and leading whitespace in score ranges. Valkey 9.1 accepts neither.

use slotwise_foundation::base::number::{format_f64_shortest, parse_f64_bound};
use slotwise_foundation::resp::request::Args;
use slotwise_shard::Shard;

/// Whether the arguments from index `from` on are free of such spellings.
pub(super) fn all_portable(args: &Args<'_>, from: usize) -> bool {
    args.iter_from(from).all(is_portable)
}

/// Records the running command with the numbers at `indexes` in decimal notation, if any of them needs it.
#[inline]
pub(super) fn record(
    shard: &mut Shard,
    args: &Args<'_>,
    indexes: impl Iterator<Item = usize> + Clone,
) {
    if !shard.effects.streamed() || indexes.clone().all(|at| is_portable(args.get(at))) {
        return;
    }
    let numbers: Vec<_> = indexes
        .filter_map(|at| Some((at, decimal(args.get(at))?)))
        .collect();
    let mut parts: Vec<&[u8]> = args.iter_from(0).collect();
    for (at, number) in &numbers {
        parts[*at] = number;
    }
    shard.effects.record(args.db(), &parts);
}

/// Whether a number is free of such spellings.
pub(super) fn is_portable(text: &[u8]) -> bool {
    !matches!(
        text.strip_prefix(b"(").unwrap_or(text),
        [..=b' ', ..] | [b'0', b'x' | b'X', ..] | [b'+' | b'-', b'0', b'x' | b'X', ..]
    )
}

fn decimal(text: &[u8]) -> Option<Vec<u8>> {
    let (prefix, number) = text.split_at(usize::from(text.starts_with(b"(")));
    Some([prefix, &format_f64_shortest(parse_f64_bound(number)?)].concat())
}
