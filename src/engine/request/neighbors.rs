//! Decides whether a long command may go to a worker thread without letting other clients into its pipeline.
//!
//! The client of a long command waits for the worker, and other clients run meanwhile. If that would separate related requests
//! (`dependent.rs`), the command runs on its shard instead. That stalls the shard, so the decision looks at all keys of the neighboring
//! requests. It is made only after a handler has returned a job, and therefore costs other requests nothing.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;

use slotwise_dispatch::spec::Flags;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::slot::{Slot, shard_of};
use slotwise_foundation::resp::request::{APART_FROM, Args};

use crate::context::Context;
use crate::core::Core;
use crate::net::Connection;
use crate::request::cursor::Requests;
use crate::request::dependent::{is_within_range, may_write_keys};
use crate::request::parse::{Item, resolve_command};

/// The hash slots that some requests use.
#[derive(Default)]
pub(super) struct UsedSlots {
    all: BTreeSet<Slot>,
    written: BTreeSet<Slot>,
    /// A request without keys, such as FLUSHDB, may write any slot.
    writes_any: bool,
}

impl UsedSlots {
    pub fn add(&mut self, command: &'static Registered, args: &Args<'_>) {
        let writes = may_write_keys(command);
        let mut has_keys = false;
        command.for_each_key(args, |key| {
            has_keys = true;
            self.all.insert(key.slot);
            self.written.extend(writes.then_some(key.slot));
        });
        self.writes_any |= writes && !has_keys;
    }

    /// Whether these requests may write a slot that the other ones use.
    pub fn changes(&self, other: &UsedSlots) -> bool {
        self.writes_any && !other.all.is_empty() || !self.written.is_disjoint(&other.all)
    }

    /// Whether both sides may use the same slot.
    pub fn is_related_to(&self, other: &UsedSlots) -> bool {
        !self.all.is_disjoint(&other.all) || self.changes(other) || other.changes(self)
    }
}

/// Where the job of an inline request runs, and what becomes of the related requests behind it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Placement {
    /// On the shard, at once. Other clients go first when the plan has ended.
    Shard,
    /// On a worker. No related request follows.
    Worker,
    /// On a worker. The requests before index `end` are reads that run at once, and whose replies join the batch in which the client waits.
    WorkerWithReads { end: usize },
    /// On a worker. The next requests are planned again and join its batch, so they run just after its result has been stored.
    WorkerWithBatch,
}

/// A request that is being dispatched, among those that were parsed with it.
pub(super) struct Neighbors<'a> {
    /// The input from which the requests were parsed.
    bytes: &'a [u8],
    parsed: &'a Requests,
    /// The index of the request in `parsed`.
    pub index: usize,
    /// The index of the first request that the current plan does not cover.
    planned_end: usize,
    /// Where the last job of the current plan has run, if there was one.
    pub placement: Cell<Option<Placement>>,
}

impl<'a> Neighbors<'a> {
    #[inline(always)]
    pub fn new(bytes: &'a [u8], parsed: &'a Requests, planned_end: usize) -> Self {
        Neighbors {
            bytes,
            parsed,
            index: 0,
            planned_end,
            placement: Cell::new(None),
        }
    }

    /// Whether the request is related to an earlier one, or lies between two related ones. It then must not wait.
    pub fn is_within_range(&self) -> bool {
        is_within_range(&self.parsed.items, self.index)
    }

    /// Whether the request with this index is one of the reads that follow a long read at once.
    #[inline(always)]
    pub fn follows_long_read(&self, index: usize) -> bool {
        matches!(self.placement.get(), Some(Placement::WorkerWithReads { end }) if index < end)
    }

    /// Decides where the job of the request runs, which has begun inline. `args` are those of the request.
    ///
    /// A read has already taken effect. It goes to a worker if the related requests behind it can run at once, for which they must be
    /// reads with one key on the home shard. A write takes effect when its job has ended. It goes to a worker if it begins its range,
    /// and the rest of that can wait in its batch.
    #[cold]
    pub fn place_job(
        &self,
        core: &Core,
        connection: &Connection,
        args: &Args<'_>,
        is_write: bool,
    ) -> Placement {
        let cx = &core.cx;
        let all = Args::new(self.bytes, &self.parsed.spans, args.caller).with_apart(args.apart());
        // A primary has already decided what runs between the commands of its stream.
        let may_divide_at = |index: usize| {
            let before = self.used_slots(cx, &all, 0..index);
            args.caller.primary
                || !before.is_related_to(&self.used_slots(cx, &all, index..self.planned_end))
        };
        let next = self.index + 1;
        let end = (next..self.planned_end).find(|index| may_divide_at(*index));
        let end = end.unwrap_or(self.planned_end);
        let is_home_read = |item: &Item| {
            let reads = |command: &Registered| command.spec.flags.has(Flags::READONLY);
            item.is_simple()
                && item.command.is_some_and(reads)
                && shard_of(item.slot, cx.shards) == cx.index
        };
        let later = &self.parsed.items[next..];
        let related = end - next;
        match () {
            () if is_write && !may_divide_at(self.index) => Placement::Shard,
            () if related == 0 => Placement::Worker,
            // Its own pushes would have to be written between the replies.
            () if connection.gets_pushes() => Placement::Shard,
            () if is_write && core.can_join_sequential(connection, &all, later, related) => {
                Placement::WorkerWithBatch
            }
            () if !is_write && later[..related].iter().all(is_home_read) => {
                Placement::WorkerWithReads { end }
            }
            () => Placement::Shard,
        }
    }

    /// The slots that the well-formed requests with these indexes use.
    fn used_slots(&self, cx: &Context, all: &Args<'_>, indexes: Range<usize>) -> UsedSlots {
        let mut used = UsedSlots::default();
        for item in &self.parsed.items[indexes] {
            let args = &mut item.hashed_args(all);
            // The long arguments of an earlier request have been freed. Such a request has taken several reads to arrive.
            let mut spans = args.parts().1.iter();
            let is_gone = all.apart().is_empty() && spans.any(|span| span.start >= APART_FROM);
            if !is_gone && let Ok(found) = resolve_command(cx, args, item) {
                used.add(found.command, args);
            }
        }
        used
    }
}
