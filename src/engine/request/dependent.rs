//! Finds the requests of a pipeline that backpressure must not separate, such as LRANGE and the LTRIM behind it.
//!
//! Two requests are *dependent* if one may write a hash slot that the other uses. No other client may run between them.

use std::ops::Range;

use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};

use crate::request::parse::Item;

/// Divides requests that were parsed together into the shortest ranges that separate no dependent ones.
pub(super) fn dependent_ranges(items: &[Item]) -> impl Iterator<Item = Range<usize>> {
    let mut next = 0;
    std::iter::from_fn(move || {
        let (start, mut end) = (next, next + 1);
        while next < end {
            let item = items.get(next)?;
            let last = items[end..].iter().rposition(|it| are_dependent(item, it));
            end += last.map_or(0, |it| it + 1);
            next += 1;
        }
        Some(start..end)
    })
}

/// The range that begins at `index`, unless that request depends on an earlier one. `searched` saves work between ascending calls.
#[cold]
pub(super) fn range_at<'a>(
    items: &'a [Item],
    index: usize,
    searched: &mut usize,
) -> Option<&'a [Item]> {
    let (items, index) = (&items[*searched..], index.checked_sub(*searched)?);
    let range = dependent_ranges(items).find(|it| it.contains(&index))?;
    *searched += range.end;
    (range.start == index).then(|| &items[range])
}

/// Only the first key of a request has been hashed, so one with several keys counts for all slots.
#[inline]
fn are_dependent(one: &Item, other: &Item) -> bool {
    (one.slot == other.slot || !(one.is_simple() && other.is_simple()))
        && (may_write(one) && uses_keys(other) || may_write(other) && uses_keys(one))
}

fn may_write(item: &Item) -> bool {
    any_command(item, |it| match it.spec.run {
        Run::Script { .. } => !it.spec.flags.has(Flags::READONLY),
        _ => it.spec.flags.has(Flags::WRITE),
    })
}

fn uses_keys(item: &Item) -> bool {
    any_command(item, |it| !it.spec.keys.is_empty() || is_exec(it))
}

/// Tests the command of a request and all its subcommands, because the parser has not chosen among those.
fn any_command(item: &Item, test: impl Fn(&Registered) -> bool) -> bool {
    item.command
        .is_some_and(|it| test(it) || it.subcommands.iter().any(|it| test(it)))
}
