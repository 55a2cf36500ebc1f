//! The queues of the forward path: fragments for the shards of other cores, fragments from them, and the replies.
//!
//! Each core has one inbox for all others. Received requests leave it at once, so replies never wait behind them. Every queue is
//! bounded by the number of connections, since each has one batch at most.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use smallvec::SmallVec;

use crate::net::Pool;
use slotwise_foundation::base::clock::ticks;
use slotwise_shard::mesh::{Commits, Envelope, Fragment, Inbox, Node, Place};

use crate::context::Context;
use crate::request::forward::BORROW_MAX;

/// The longest time between two exchanges, apart from the input of one connection. An exchange costs a fragment for each other
/// core, so the time grows with their number. A turn that ends earlier exchanges then.
const EXCHANGE_NS_PER_PEER: u64 = 40_000;
const EXCHANGE_NS_MAX: u64 = 600_000;
/// A core that has needed no other for this many turns runs everything on borrowed shards. An exchange then overlaps nothing, and costs
/// an append to each log. So it waits for the longest time, or for this many requests, which can still be borrowed.
const SOLO_TURNS: u64 = 4;
const SOLO_REQUESTS_MAX: usize = BORROW_MAX / 2;
/// The same for replies to clients. Each send wakes a client, so they are better sent together.
const REPLY_NS: u64 = 1_000_000;
/// After this time a turn limits the work that it takes from other cores. Otherwise their clients could refill the queues between
/// any two inputs, and starve the clients of this core.
const LONG_TURN_NS: u64 = 1_000_000;
/// Empty envelopes that are kept for reuse.
const SPARE_MAX: usize = 64;

type Fragments = Vec<Box<Fragment>>;

/// The traffic with one core.
#[derive(Default)]
struct Peer {
    /// The fragments that wait for its shard, and those that return to it.
    requests: VecDeque<Box<Fragment>>,
    replies: Fragments,
    /// Number of fragments of this core's connections that were queued for it and are not back.
    outstanding: u32,
    /// It is in `Exchange::pending`.
    is_pending: bool,
}

/// See the module documentation.
pub(crate) struct Exchange {
    own: usize,
    /// By core. An idle core frees them, because their number grows with the square of the shard count.
    peers: Vec<Option<Box<Peer>>>,
    /// Envelopes that were taken from the inbox and are not handled yet.
    received: VecDeque<Box<Node<Envelope>>>,
    /// The peers with something to send.
    pending: SmallVec<u16, 32>,
    /// Sequential fragments that continue elsewhere, once their writes so far are logged.
    pub passing: Fragments,
    /// Connections whose batch is back and waits for the commit of a transaction.
    uncommitted: BinaryHeap<Reverse<(u64, u64)>>,
    spare_envelopes: Vec<Box<Node<Envelope>>>,
    /// The groups of this core's batches.
    pub pool: Pool,
    /// Clock ticks at the last exchange with the other cores, and at the last sending of replies.
    exchanged: u64,
    replied: u64,
    /// The weight of the requests that have begun since the last exchange.
    pub(super) begun: usize,
    /// The limits of a long turn: the forwarded batches that may still run, and the last split transaction.
    credit: isize,
    horizon: u64,
}

impl Exchange {
    pub fn new(own: usize, cores: usize) -> Self {
        Exchange {
            own,
            peers: (0..cores).map(|_| None).collect(),
            received: VecDeque::new(),
            spare_envelopes: Vec::new(),
            pending: SmallVec::new(),
            passing: Vec::new(),
            uncommitted: BinaryHeap::new(),
            pool: Pool::new(own, cores),
            exchanged: 0,
            replied: 0,
            begun: 0,
            credit: 0,
            horizon: 0,
        }
    }

    /// Notes an exchange with the other cores at this time, in clock ticks.
    pub fn note(&mut self, now: u64) {
        (self.exchanged, self.begun) = (now, 0);
    }

    /// Whether the next exchange within a turn is due.
    #[inline]
    pub fn is_due(&self, cx: &Context) -> bool {
        let last = self.exchanged.max(cx.clock.begun());
        let interval_ns = EXCHANGE_NS_MAX.min(EXCHANGE_NS_PER_PEER * (cx.shards as u64 - 1).max(1));
        let (elapsed, scale) = (ticks().wrapping_sub(last), cx.server.observatory.scale);
        elapsed > scale.ticks(interval_ns)
            && (elapsed > scale.ticks(EXCHANGE_NS_MAX) || !self.is_solo(cx))
    }

    fn is_solo(&self, cx: &Context) -> bool {
        let link = cx.link();
        cx.clock.turn() > cx.contact_turn + SOLO_TURNS
            && self.begun < SOLO_REQUESTS_MAX
            && link.envelopes().is_empty()
            && !(link.has_mail() || link.has_scheduled() || self.has_inbound())
    }

    /// Whether this exchange also sends the finished replies to clients.
    pub fn are_replies_due(&mut self, cx: &Context) -> bool {
        let (now, last) = (ticks(), self.replied.max(cx.clock.begun()));
        let is_due = now.wrapping_sub(last) > cx.server.observatory.scale.ticks(REPLY_NS);
        self.replied = if is_due { now } else { last };
        is_due
    }

    /// Begins a turn. It has the credit of one input, so that it always makes progress.
    pub fn begin_turn(&mut self) {
        (self.horizon, self.credit, self.begun) = (0, 0, 0);
        self.add_credit();
    }

    /// Adds the credit for the input of one connection: two batches for each core.
    pub(super) fn add_credit(&mut self) {
        self.credit += 2 * self.peers.len() as isize;
    }

    /// Whether another forwarded fragment, with this many batches, may run in a turn that has lasted `turn_ns`.
    pub fn take_credit(&mut self, batches: usize, turn_ns: u64) -> bool {
        let may_run = self.credit > 0 || turn_ns < LONG_TURN_NS;
        if self.credit > 0 {
            self.credit -= batches as isize;
        }
        may_run
    }

    /// The last split transaction that may run in this turn. It follows the barrier until the turn is long.
    pub fn horizon(&mut self, barrier: u64, turn_ns: u64) -> u64 {
        if turn_ns < LONG_TURN_NS || self.horizon == 0 {
            self.horizon = barrier;
        }
        self.horizon
    }

    fn pending_peer(&mut self, core: usize) -> &mut Peer {
        let peer = self.peers[core].get_or_insert_default();
        if !std::mem::replace(&mut peer.is_pending, true) {
            self.pending.push(core as u16);
        }
        peer
    }

    /// Queues a fragment of this core's connection for the shard of a core, which may be this one.
    pub(super) fn request(&mut self, core: usize, mut fragment: Box<Fragment>) {
        self.peers[core].get_or_insert_default().outstanding += 1;
        fragment.sent_to = Some(core as u16);
        self.pass_to(core, fragment);
    }

    /// The same for any fragment that is under way already.
    pub(super) fn pass_to(&mut self, core: usize, fragment: Box<Fragment>) {
        match core == self.own {
            true => self.queue(core).push_back(fragment),
            false => self.pending_peer(core).requests.push_back(fragment),
        }
    }

    /// Queues a fragment that has run for the core of its connection.
    pub fn reply(&mut self, fragment: Box<Fragment>) {
        self.pending_peer(fragment.home.into())
            .replies
            .push(fragment);
    }

    /// Whether something waits to be sent.
    pub fn has_outgoing(&self) -> bool {
        !self.pending.is_empty() || !self.passing.is_empty()
    }

    /// Takes the cores for which something waits. `send` or `take_own_replies` must be called for each.
    pub(super) fn take_pending(&mut self) -> SmallVec<u16, 32> {
        for &core in &self.pending {
            self.peers[usize::from(core)]
                .get_or_insert_default()
                .is_pending = false;
        }
        std::mem::take(&mut self.pending)
    }

    /// Puts the cores with unsent requests or replies back into the pending list. A busy script needs this, because it may have started
    /// in the middle of `flush_outgoing`, which had already emptied that list.
    #[cold]
    pub(super) fn mark_unsent(&mut self) {
        let has_unsent = |peer: &Peer| !(peer.requests.is_empty() && peer.replies.is_empty());
        for core in 0..self.peers.len() {
            if self.peers[core].as_deref().is_some_and(has_unsent) {
                self.pending_peer(core);
            }
        }
    }

    /// The fragments that wait here for a shard, the oldest first.
    pub fn queue(&mut self, shard: usize) -> &mut VecDeque<Box<Fragment>> {
        &mut self.peers[shard].get_or_insert_default().requests
    }

    /// Whether the requests for a core have at most `most` key accesses, and it has no other work from this one.
    pub(super) fn has_only_few_for(&self, core: usize, most: usize) -> bool {
        let Some(Peer {
            requests, replies, ..
        }) = self.peers[core].as_deref()
        else {
            return false;
        };
        let is_counted =
            |it: &Fragment| usize::from(it.home) == self.own && it.sent_to == Some(core as u16);
        replies.is_empty()
            && (1..=most).contains(&requests.iter().map(|it| it.weight()).sum())
            && requests.iter().filter(|it| is_counted(it)).count() == self.outstanding(core)
    }

    /// Takes the replies for this core's own connections.
    pub(super) fn take_own_replies(&mut self) -> Fragments {
        std::mem::take(&mut self.peers[self.own].get_or_insert_default().replies)
    }

    /// Sends what waits for another core to its `inbox`. Returns whether anything was sent.
    pub(super) fn send(&mut self, core: usize, inbox: &Inbox<Envelope>) -> bool {
        let peer = self.peers[core].get_or_insert_default();
        if peer.requests.is_empty() && peer.replies.is_empty() {
            return false;
        }
        let mut node = self.spare_envelopes.pop().unwrap_or_default();
        node.value.requests.extend(peer.requests.drain(..));
        node.value.replies.extend(peer.replies.drain(..));
        inbox.push(node);
        true
    }

    /// Empties this core's `inbox`: queues the requests, and returns the replies.
    #[inline]
    pub(super) fn receive(&mut self, inbox: &Inbox<Envelope>) -> Fragments {
        inbox.take_all(&mut self.received);
        let mut all_replies = Vec::new();
        while let Some(mut node) = self.received.pop_front() {
            let Envelope { requests, replies } = &mut node.value;
            requests
                .iter()
                .chain(&*replies)
                .for_each(|it| it.prefetch());
            self.queue(self.own).extend(requests.drain(..));
            all_replies.extend(replies.drain(..));
            if self.spare_envelopes.len() < SPARE_MAX {
                self.spare_envelopes.push(node);
            }
        }
        all_replies
    }

    /// Whether fragments wait for this core's shard.
    pub fn has_inbound(&self) -> bool {
        self.peers[self.own]
            .as_ref()
            .is_some_and(|it| !it.requests.is_empty())
    }

    /// Notes that a fragment of this core's connection is back.
    pub(super) fn count_returned(&mut self, fragment: &mut Fragment) {
        if let Some(core) = fragment.sent_to.take() {
            self.peers[usize::from(core)]
                .get_or_insert_default()
                .outstanding -= 1;
        }
    }

    /// Number of this core's fragments for a core that are queued or running.
    pub fn outstanding(&self, core: usize) -> usize {
        self.peers[core]
            .as_ref()
            .map_or(0, |it| it.outstanding as usize)
    }

    /// Takes the replies that have to wait.
    pub fn take_replies(&mut self, must_wait: impl Fn(&Fragment) -> bool) -> Fragments {
        let mut taken = Vec::new();
        for &core in &self.pending {
            let replies = &mut self.peers[usize::from(core)]
                .get_or_insert_default()
                .replies;
            taken.extend(replies.extract_if(.., |it| must_wait(it)));
        }
        taken
    }

    /// Notes a connection whose replies wait for the commit of a transaction.
    pub(super) fn await_commit(&mut self, commit: u64, place: Place) {
        self.uncommitted.push(Reverse((commit, place.token())));
    }

    /// The oldest transaction for which a connection waits.
    pub fn awaited_commit(&self) -> Option<u64> {
        self.uncommitted.peek().map(|Reverse(first)| first.0)
    }

    /// Takes a connection whose transaction is committed.
    pub(super) fn take_committed(&mut self, commits: &Commits) -> Option<Place> {
        self.awaited_commit().filter(|it| commits.includes(*it))?;
        let Reverse((_, token)) = self.uncommitted.pop()?;
        Some(Place::of_token(token))
    }

    /// Frees most of what is kept for reuse.
    pub fn trim(&mut self) {
        self.pool.trim();
        self.spare_envelopes
            .truncate(self.spare_envelopes.len() / 4);
    }

    /// Frees all that is kept for reuse.
    pub fn release_memory(&mut self) {
        self.pool.release_memory();
        self.spare_envelopes = Vec::new();
        for peer in &mut self.peers {
            peer.take_if(|it| {
                it.outstanding == 0
                    && it.requests.is_empty()
                    && it.replies.is_empty()
                    && !it.is_pending
            });
        }
        self.received.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_do_not_wait_behind_requests() {
        let (mut zero, mut one, inbox) =
            (Exchange::new(0, 2), Exchange::new(1, 2), Inbox::default());
        zero.request(1, Box::default());
        assert!(zero.send(1, &inbox));
        let mut fragment = Box::<Fragment>::default();
        fragment.home = 1;
        zero.reply(fragment);
        assert!(zero.send(1, &inbox));
        assert_eq!(one.receive(&inbox).len(), 1);
        assert!(one.has_inbound() && inbox.is_empty());
    }

    #[test]
    fn a_long_turn_runs_fragments_in_proportion_to_its_inputs() {
        let mut zero = Exchange::new(0, 2);
        let mut runs = |inputs, turn_ns| {
            zero.begin_turn();
            (0..inputs).for_each(|_| zero.add_credit());
            (0..100).filter(|_| zero.take_credit(1, turn_ns)).count()
        };
        assert_eq!(runs(0, LONG_TURN_NS - 1), 100);
        assert_eq!((runs(0, LONG_TURN_NS), runs(5, LONG_TURN_NS)), (4, 24));
        zero.begin_turn();
        assert!(zero.take_credit(10, LONG_TURN_NS));
        zero.add_credit();
        assert!(
            !zero.take_credit(1, LONG_TURN_NS),
            "a large fragment leaves a debt"
        );
    }

    #[test]
    fn a_long_turn_leaves_new_split_transactions_to_the_next_one() {
        let mut zero = Exchange::new(0, 2);
        assert_eq!(zero.horizon(3, 0), 3);
        assert_eq!(zero.horizon(4, LONG_TURN_NS - 1), 4);
        assert_eq!(zero.horizon(9, LONG_TURN_NS), 4);
        zero.begin_turn();
        assert_eq!(zero.horizon(12, LONG_TURN_NS), 12);
    }
}
