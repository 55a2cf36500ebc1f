//! A section: the consecutive requests of one connection within a fragment, with the limits and results that are its client's alone.

use std::sync::Arc;

use smallvec::SmallVec;

use crate::replication::commit::Dependency;
use slotwise_foundation::base::in_flight::{Buffered, allocated};
use slotwise_foundation::resp::Insertion;
use slotwise_store::keyspace::blocked::Waiter;

use super::locks::Lock;
use super::long_commands::LongCommand;
use super::place::Place;

/// See the module documentation. With many shards there is nearly one per request, so it fits into a cache line.
#[derive(Default)]
pub struct Section {
    /// The index of its first request. It ends where the next section begins.
    pub first: u32,
    /// The index of its batch among those of its group.
    pub member: u16,
    /// The connection, on the fragment's home core.
    pub place: Place,
    /// Replies beyond this many bytes exceed a limit of the client.
    pub reply_budget: usize,
    /// The client tracks keys, and gets the invalidations itself.
    pub is_tracked: bool,
    /// The client has subscriptions, so its replies need a place among its messages.
    pub is_subscribed: bool,
    /// Its batch has no other section, so it can stop before any request and continue later.
    pub is_whole: bool,
    /// Its first request has waited for the allowance already.
    pub is_granted: bool,
    /// Its requests have moved to another fragment, and must not run in this one.
    pub has_moved: bool,
    /// What the replies need in lossless mode.
    pub dependency: Dependency,
    /// Clock ticks spent on its requests.
    pub spent: u64,
    /// The part of that for shares of larger requests, which the home core counts.
    pub share_ticks: u64,
    /// `None` while it would be empty.
    pub extras: Option<Box<Extras>>,
}

const _: () = assert!(size_of::<Section>() <= 64);

/// The results that few sections have.
#[derive(Default)]
pub struct Extras {
    /// Long strings that belong into the replies, with their offsets in the fragment's output.
    pub inserted: Vec<Insertion>,
    /// The memory of those that no key holds any more.
    pub inserted_memory: Buffered,
    /// The replies exceeded the budget and were dropped.
    pub is_over_budget: bool,
    /// The number of `Push::ReplyMark` that it has caused.
    pub marks: i32,
    /// The memory of all messages that its requests have caused, with their copies, unless that is little.
    pub pushed_bytes: usize,
    /// The requests that have been passed to workers.
    pub long: Vec<LongCommand>,
    /// The locks for which the batch waits at its home core.
    pub awaited: Vec<Lock>,
    /// It has not begun, and waits at its home core for this many bytes of the allowance. Zero stands for an unknown size.
    pub wanted_bytes: Option<usize>,
    /// How often its next range of requests has waited for a locked key.
    pub lock_waits: u8,
    /// No memory is reserved for its replies, so it ends early if they are large.
    pub is_unreserved: bool,
    /// It has ended for that reason, and its remaining requests return to the connection's input.
    pub has_ended_early: bool,
    /// The requests from this index on were skipped, so that other sections need not wait with them.
    pub skipped_from: Option<usize>,
    /// The last request has blocked its client, and has no reply yet.
    pub blocked: Option<Arc<Waiter>>,
    /// Cores that have been sent invalidations or messages of these requests, and have to acknowledge them.
    pub ack_cores: SmallVec<u16, 4>,
}

impl Extras {
    /// Counts the strings that only these replies hold as in flight.
    pub fn measure(&mut self) {
        self.inserted.iter_mut().for_each(Insertion::adopt);
        let owned: usize = self.inserted.iter().map(Insertion::owned_bytes).sum();
        self.inserted_memory.set(owned + allocated(&self.inserted));
    }

    /// Follows replies that have moved this many bytes towards the start of the output. Dropped replies have no valid offsets.
    pub(super) fn shift_back(&mut self, bytes: usize) {
        let reserved = self.long.iter_mut().map(|it| &mut it.at);
        for at in reserved.chain(self.inserted.iter_mut().map(|it| &mut it.at)) {
            *at = at.saturating_sub(bytes);
        }
    }
}

impl Section {
    /// Its rare results, to add one.
    #[inline]
    pub fn extras(&mut self) -> &mut Extras {
        self.extras.get_or_insert_default()
    }

    /// Whether it has rare results that satisfy `test`.
    #[inline]
    pub fn has(&self, test: impl FnOnce(&Extras) -> bool) -> bool {
        self.extras.as_deref().is_some_and(test)
    }

    /// Whether its batch has to wait for a worker, a locked key or the allowance.
    #[inline]
    pub fn is_waiting(&self) -> bool {
        self.has(|it| !it.awaited.is_empty() || it.wanted_bytes.is_some())
    }
}
