//! Finds the requests of a pipeline that no other client may run between, such as LRANGE and the LTRIM behind it.
//!
//! Two requests are *related* if they use the same hash slot, and *dependent* if one of them may also write it. A *range* is the
//! shortest run of requests that separates no such pair. Only the first request of a range may wait, and it waits for all that the
//! range needs.
//!
//! A wait for a locked key, eviction, a snapshot, replication or a pause respects ranges of related requests. A wait for memory in flight
//! respects only dependent ones, because the replies of many large reads must not have to fit into memory together.

use std::ops::Range;

use slotwise_dispatch::spec::{Flags, Run};
use slotwise_dispatch::table::{Registered, is_exec};
use slotwise_foundation::base::slot::Slot;

use crate::request::parse::Item;

/// What a request does to keys, as far as that is known without looking at its arguments.
#[derive(Clone, Copy)]
pub(super) struct Access {
    pub command: Option<&'static Registered>,
    /// The slot of its only key. Only the first key of a request has been hashed, so one with several keys counts for all slots.
    pub slot: Option<Slot>,
}

/// Tells whether two requests belong to one range. It is [`are_related`] or [`are_dependent`].
pub(super) type Relation = fn(Access, Access) -> bool;

impl Access {
    #[inline]
    fn of(item: &Item) -> Access {
        Access {
            command: item.command,
            slot: item.is_simple().then_some(item.slot),
        }
    }

    /// Tests the command and all its subcommands, because the parser has not chosen among those.
    fn any_command(self, test: impl Fn(&Registered) -> bool) -> bool {
        self.command.is_some_and(|command| {
            test(command) || command.subcommands.iter().any(|inner| test(inner))
        })
    }

    fn uses_keys(self) -> bool {
        self.any_command(|command| !command.spec.keys.is_empty() || is_exec(command))
    }

    #[inline]
    fn may_share_slot(self, other: Access) -> bool {
        self.slot == other.slot || self.slot.is_none() || other.slot.is_none()
    }
}

/// Whether a command may change keys.
pub(super) fn may_write_keys(command: &Registered) -> bool {
    match command.spec.run {
        Run::Script { .. } => !command.spec.flags.has(Flags::READONLY),
        _ => command.spec.flags.has(Flags::WRITE),
    }
}

/// Whether two requests may use the same hash slot.
#[inline]
pub(super) fn are_related(one: Access, other: Access) -> bool {
    one.may_share_slot(other) && (one.uses_keys() && other.uses_keys() || are_dependent(one, other))
}

/// Whether one request may write a hash slot that the other uses.
#[inline]
pub(super) fn are_dependent(one: Access, other: Access) -> bool {
    one.may_share_slot(other)
        && (one.any_command(may_write_keys) && other.uses_keys()
            || other.any_command(may_write_keys) && one.uses_keys())
}

/// The end of the range that begins with the requests `known`. It is `limit` at most.
#[inline]
pub(super) fn end_of_range(
    known: Range<usize>,
    limit: usize,
    relation: Relation,
    access: impl Fn(usize) -> Access,
) -> usize {
    let mut next = known.start;
    let mut end = known.end;
    while next < end {
        let current = access(next);
        let last = (end..limit).rfind(|later| relation(current, access(*later)));
        end = last.map_or(end, |last| last + 1);
        next += 1;
    }
    end
}

/// Divides requests that were parsed together into ranges.
#[inline]
pub(super) fn ranges(items: &[Item], relation: Relation) -> impl Iterator<Item = Range<usize>> {
    let mut end = 0;
    std::iter::from_fn(move || {
        let start = end;
        items.get(start)?;
        let access = |index: usize| Access::of(&items[index]);
        end = end_of_range(start..start + 1, items.len(), relation, access);
        Some(start..end)
    })
}

/// The range that begins at `index`, unless that request belongs to an earlier one. `searched` saves work between ascending calls.
#[cold]
pub(super) fn range_at<'a>(
    items: &'a [Item],
    index: usize,
    relation: Relation,
    searched: &mut usize,
) -> Option<&'a [Item]> {
    let index = index.checked_sub(*searched)?;
    let items = &items[*searched..];
    let range = ranges(items, relation).find(|range| range.contains(&index))?;
    *searched += range.end;
    (range.start == index).then(|| &items[range])
}

/// Whether the request at `index` belongs to a range of related requests that has begun before it.
#[cold]
pub(super) fn is_within_range(items: &[Item], index: usize) -> bool {
    range_at(items, index, are_related, &mut 0).is_none()
}
