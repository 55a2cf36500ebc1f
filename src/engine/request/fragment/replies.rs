//! Keeps the large replies of a running fragment out of its buffer, so that they reach the client without a copy, and limits them.
//!
//! The limits hold for a whole batch. If that spans shards, they add up their parts in the split transaction.

use slotwise_dispatch::spec::{Flags, Merge, Run};
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::in_flight::{allocated, size_class};
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Insertion};
use slotwise_foundation::structures::entry::Payload;
use slotwise_shard::ShardGuard;
use slotwise_shard::mesh::fragment::FragmentRequest;
use slotwise_shard::transaction::Tally;

use crate::core::Core;
use crate::request::reply_limit::Verdict;

use super::Execution;

/// An MGET that cannot copy this much is checked only when its shares are merged.
const COPIED_BYTES_MAX: usize = 64 << 20;

/// The replies of the current section.
#[derive(Default)]
pub(super) struct Replies {
    /// Their offset in the fragment's buffer.
    pub from: usize,
    /// Their bytes outside of that, and the part of those that no key holds.
    inserted: usize,
    owned: usize,
    /// The memory and the length that the other shards know of.
    reported: [usize; 2],
    /// The number of the shares that have been checked in advance.
    checked_shares: u32,
    limit_reached_at: usize,
}

impl Replies {
    fn count(&mut self, inserted: &Insertion) {
        self.inserted += inserted.text.len();
        self.owned += inserted.owned_bytes();
    }
}

impl Execution<'_> {
    /// Counts the replies that the current section has so far, which begin at this offset.
    #[inline(always)]
    pub(super) fn count_replies(&mut self, from: usize) {
        self.replies = Replies {
            from,
            ..Replies::default()
        };
        if let Some(extras) = &self.section.extras {
            extras.inserted.iter().for_each(|it| self.replies.count(it));
        }
    }

    /// The length of the section's replies.
    #[inline(always)]
    pub(super) fn reply_bytes(&self) -> usize {
        self.out.len() - self.replies.from + self.replies.inserted
    }

    /// Takes the strings of the reply that begins at `start`, or moves all of it out of the buffer if it is large.
    #[inline(always)]
    pub(super) fn separate_reply(&mut self, request: &FragmentRequest, start: usize) {
        // A handler leaves all its strings on one shard. Within an EXEC, that can be any of those that are held.
        let has_strings = |shard: &ShardGuard| !shard.shared_strings.is_empty();
        let source = self.held.iter().position(has_strings);
        if source.is_some() || self.reply_bytes() >= Insertion::DETACHED_MIN {
            self.separate_large_reply(request, start, source);
        }
    }

    #[inline(never)]
    fn separate_large_reply(
        &mut self,
        request: &FragmentRequest,
        start: usize,
        source: Option<usize>,
    ) {
        let before = start - self.replies.from + self.replies.inserted;
        let may_detach =
            source.is_none() && !request.is_share() && self.fragment.caller_of(request).borrows;
        let detached = may_detach.then(|| Insertion::detach(&mut self.out, start, before));
        let strings = std::mem::take(&mut self.held[source.unwrap_or(0)].shared_strings);
        for mut inserted in strings.into_iter().chain(detached.flatten()) {
            inserted.adopt();
            self.replies.count(&inserted);
            self.growth.add(inserted.owned_bytes());
            self.section.extras().inserted.push(inserted);
        }
    }

    /// Counts the growth of the replies as in flight.
    #[inline(always)]
    pub(super) fn measure(&mut self) {
        if self.out.capacity() != self.capacity {
            let before = size_class(std::mem::replace(&mut self.capacity, self.out.capacity()));
            self.growth
                .set((self.growth.get() + allocated(&self.out)).saturating_sub(before));
        }
    }

    /// The error for a request whose reply would exceed a limit.
    #[inline(always)]
    pub(super) fn check_limits(
        &mut self,
        core: &Core,
        command: &Registered,
        args: &Args<'_>,
    ) -> Option<ErrorReply> {
        if self.reply_bytes() >= Insertion::DETACHED_MIN
            && !args.caller.primary
            && self.is_batch_too_large(core, command)
        {
            return Some(ErrorReply::REPLIES_OVER_BUDGET);
        }
        let copies_values = matches!(
            command.spec.run,
            Run::Keys {
                merge: Merge::Interleave,
                ..
            }
        ) && command.spec.flags.has(Flags::READONLY);
        let may_be_large = || {
            args.len() * core.cx.shards * Insertion::SHORTEST > COPIED_BYTES_MAX
                || !args.caller.borrows
        };
        (copies_values && may_be_large() && self.is_share_too_large(args))
            .then_some(ErrorReply::OVER_BUDGET)
    }

    #[cold]
    fn is_batch_too_large(&mut self, core: &Core, command: &Registered) -> bool {
        let length = self.reply_bytes();
        let mut bytes = [length - self.replies.inserted + self.replies.owned, length];
        if let Some(split) = self.split {
            let reported = std::mem::replace(&mut self.replies.reported, bytes);
            let new = [0, 1].map(|it| bytes[it].saturating_sub(reported[it]));
            bytes = split.tally(Tally::Batch(self.section.member), new);
        }
        let verdict = core
            .cx
            .check_replies(command, bytes, &mut self.replies.limit_reached_at);
        if verdict == Verdict::Close || bytes[1] > self.section.reply_budget {
            self.section.extras().is_over_budget = true;
        }
        verdict == Verdict::Refuse
    }

    /// Whether the shares of an MGET exceed its budget together. Each shard adds its values before it copies any.
    #[cold]
    fn is_share_too_large(&mut self, args: &Args<'_>) -> bool {
        let (Some(split), shard) = (self.split, &self.held[0]) else {
            return false;
        };
        let entries =
            (1..args.len()).filter_map(|at| shard.keyspace.find(args.db(), &args.key(at)));
        let lengths = entries
            .filter(|it| !it.is_cold())
            .map(|it| match it.payload() {
                Payload::Bytes(bytes) => bytes.len(),
                _ => 0,
            });
        self.replies.checked_shares += 1;
        let request = Tally::Request(self.section.member, self.replies.checked_shares);
        let [_, length] = split.tally(request, [0, lengths.sum()]);
        shard.reply_budget().check(length).is_err()
    }

    /// Drops the replies of a client that will be closed. Its writes still run, because those on other shards may have.
    #[inline(always)]
    pub(super) fn drop_excess_replies(&mut self) {
        if self.reply_bytes() > self.section.reply_budget
            || self.section.has(|it| it.is_over_budget)
        {
            let from = self.replies.from;
            self.section.extras().is_over_budget = true;
            self.truncate_replies(from);
            self.out.shrink_to(2 * from);
            let dropped = self.ends.iter_mut().rev().take_while(|end| **end > from);
            dropped.for_each(|end| *end = from);
        }
    }

    /// Removes the replies from this offset on.
    #[cold]
    pub(super) fn truncate_replies(&mut self, start: usize) {
        self.out.truncate(start);
        if let Some(extras) = &mut self.section.extras {
            extras.inserted.retain(|it| it.at < start);
        }
        let owned = self.replies.owned;
        self.count_replies(self.replies.from);
        self.growth
            .set((self.growth.get() + self.replies.owned).saturating_sub(owned));
    }
}
