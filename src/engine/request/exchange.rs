//! The queues of the forward path: fragments for the shards of other cores, fragments from them, and the replies.
//!
//! No core ever waits for a ring: what does not fit stays queued. Received requests leave their ring at once, so replies never
//! wait behind them. Every queue is bounded by the number of connections, since each has one batch at most.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use crate::base::clock::ticks;
use crate::mesh::{Commits, Envelope, Fragment, Place, Receiver, Sender};
use crate::net::Pool;

use crate::engine::context::Context;

/// The longest time between two exchanges, apart from the input of one connection.
const EXCHANGE_NS: u64 = 40_000;
/// The same for replies to clients. Each send wakes a client, so they are better sent together.
const REPLY_NS: u64 = 1_000_000;
/// After this time a turn limits the work that it takes from other cores. Otherwise their clients could refill the queues between
/// any two inputs, and starve the clients of this core.
const LONG_TURN_NS: u64 = 1_000_000;
/// Empty lists of fragments that are kept for reuse.
const SPARE_LISTS_MAX: usize = 64;

type Fragments = Vec<Box<Fragment>>;

/// The traffic with one core.
#[derive(Default)]
struct Peer {
    /// `None` for this core itself.
    sender: Option<Sender<Envelope>>,
    receiver: Option<Receiver<Envelope>>,
    requests: Fragments,
    replies: Fragments,
    /// Number of fragments of this core's connections that were queued for it and are not back.
    outstanding: usize,
}

/// See the module documentation.
pub(crate) struct Exchange {
    peers: Vec<Peer>,
    /// The peers with something to send.
    pending: Vec<usize>,
    /// Fragments for this core's shard.
    inbound: VecDeque<Box<Fragment>>,
    /// Sequential fragments that continue elsewhere, once their writes so far are logged.
    pub passing: Fragments,
    /// Connections whose batch is back and waits for the commit of a transaction.
    uncommitted: BinaryHeap<Reverse<(u64, u64)>>,
    spare_lists: Vec<Fragments>,
    /// Empty batches and fragments.
    pub pool: Pool,
    /// Clock ticks at the last exchange with the other cores, and at the last sending of replies.
    exchanged: u64,
    replied: u64,
    /// The limits of a long turn: the forwarded fragments that may still run, and the last split transaction.
    credit: usize,
    horizon: u64,
}

impl Exchange {
    pub fn new(
        senders: Vec<Option<Sender<Envelope>>>,
        receivers: Vec<Option<Receiver<Envelope>>>,
    ) -> Self {
        let peer = |(sender, receiver)| Peer {
            sender,
            receiver,
            ..Peer::default()
        };
        Exchange {
            peers: senders.into_iter().zip(receivers).map(peer).collect(),
            pending: Vec::new(),
            inbound: VecDeque::new(),
            passing: Vec::new(),
            uncommitted: BinaryHeap::new(),
            spare_lists: Vec::new(),
            pool: Pool::default(),
            exchanged: 0,
            replied: 0,
            credit: 0,
            horizon: 0,
        }
    }

    /// Notes an exchange with the other cores at this time, in clock ticks.
    pub fn note(&mut self, now: u64) {
        self.exchanged = now;
    }

    /// Whether the next exchange within a turn is due.
    #[inline]
    pub(super) fn is_due(&self, cx: &Context) -> bool {
        let last = self.exchanged.max(cx.clock.begun());
        ticks().wrapping_sub(last) > cx.observatory.scale.ticks(EXCHANGE_NS)
    }

    /// Whether this exchange also sends the finished replies to clients.
    pub fn are_replies_due(&mut self, cx: &Context) -> bool {
        let (now, last) = (ticks(), self.replied.max(cx.clock.begun()));
        let is_due = now.wrapping_sub(last) > cx.observatory.scale.ticks(REPLY_NS);
        self.replied = if is_due { now } else { last };
        is_due
    }

    /// Begins a turn. It has the credit of one input, so that it always makes progress.
    pub fn begin_turn(&mut self) {
        (self.horizon, self.credit) = (0, 0);
        self.add_credit();
    }

    /// Adds the credit for the input of one connection: two fragments for each core.
    pub(super) fn add_credit(&mut self) {
        self.credit += 2 * self.peers.len();
    }

    /// Whether another forwarded fragment may run in a turn that has lasted `turn_ns`.
    pub(super) fn take_credit(&mut self, turn_ns: u64) -> bool {
        let may_run = self.credit > 0 || turn_ns < LONG_TURN_NS;
        self.credit = self.credit.saturating_sub(1);
        may_run
    }

    /// The last split transaction that may run in this turn. It follows the barrier until the turn is long.
    pub fn horizon(&mut self, barrier: u64, turn_ns: u64) -> u64 {
        if turn_ns < LONG_TURN_NS || self.horizon == 0 {
            self.horizon = barrier;
        }
        self.horizon
    }

    fn peer_to_send(&mut self, core: usize) -> &mut Peer {
        let peer = &mut self.peers[core];
        if peer.requests.is_empty() && peer.replies.is_empty() && !self.pending.contains(&core) {
            self.pending.push(core);
        }
        peer
    }

    /// Queues a fragment of this core's connection for the shard of a core, which may be this one.
    pub(super) fn request(&mut self, core: usize, mut fragment: Box<Fragment>) {
        self.peers[core].outstanding += 1;
        fragment.sent_to = Some(core as u16);
        self.pass_to(core, fragment);
    }

    /// The same for any fragment that is under way already.
    pub(super) fn pass_to(&mut self, core: usize, fragment: Box<Fragment>) {
        match self.peers[core].sender {
            Some(_) => self.peer_to_send(core).requests.push(fragment),
            None => self.inbound.push_back(fragment),
        }
    }

    /// Queues a fragment that has run for the core of its connection.
    pub fn reply(&mut self, fragment: Box<Fragment>) {
        self.peer_to_send(fragment.home.into())
            .replies
            .push(fragment);
    }

    /// Whether something waits to be sent.
    pub fn has_outgoing(&self) -> bool {
        !self.pending.is_empty() || !self.passing.is_empty()
    }

    /// Takes the cores for which something waits. `send` must be called for each.
    pub(super) fn take_pending(&mut self) -> Vec<usize> {
        std::mem::take(&mut self.pending)
    }

    /// The requests that wait to be sent to a core.
    pub(super) fn requests(&self, core: usize) -> &[Box<Fragment>] {
        &self.peers[core].requests
    }

    /// Takes them, to run them here after all.
    pub(super) fn take_requests(&mut self, core: usize) -> Fragments {
        let spare = self.spare_lists.pop().unwrap_or_default();
        std::mem::replace(&mut self.peers[core].requests, spare)
    }

    /// Whether replies wait to be sent to a core.
    pub(super) fn has_replies_for(&self, core: usize) -> bool {
        !self.peers[core].replies.is_empty()
    }

    /// Takes the replies for this core's own connections.
    pub(super) fn take_replies_for(&mut self, core: usize) -> Fragments {
        let spare = self.spare_lists.pop().unwrap_or_default();
        std::mem::replace(&mut self.peers[core].replies, spare)
    }

    /// Sends what waits for another core. Returns whether anything was sent.
    pub(super) fn send(&mut self, core: usize) -> bool {
        let peer = &mut self.peers[core];
        let sender = peer.sender.as_mut().expect("a core has no ring to itself");
        let (mut has_sent, mut is_full) = (false, false);
        let kinds: [(_, fn(Fragments) -> Envelope); 2] = [
            (&mut peer.replies, Envelope::Replies),
            (&mut peer.requests, Envelope::Requests),
        ];
        for (queue, envelope) in kinds.into_iter().filter(|(queue, _)| !queue.is_empty()) {
            match sender.push(envelope(std::mem::take(queue))) {
                Ok(()) => (*queue, has_sent) = (self.spare_lists.pop().unwrap_or_default(), true),
                Err(Envelope::Requests(all) | Envelope::Replies(all)) => {
                    (*queue, is_full) = (all, true)
                }
            }
        }
        if is_full && !self.pending.contains(&core) {
            self.pending.push(core);
        }
        has_sent
    }

    /// Reads the ring from a core: queues its requests, and returns its next replies.
    pub(super) fn receive(&mut self, core: usize) -> Option<Fragments> {
        loop {
            match self.peers[core].receiver.as_mut()?.pop()? {
                Envelope::Replies(fragments) => return Some(fragments),
                Envelope::Requests(mut fragments) => {
                    fragments.iter().for_each(|fragment| fragment.prefetch());
                    self.inbound.extend(fragments.drain(..));
                    self.reuse(fragments);
                }
            }
        }
    }

    /// Whether another core has sent anything that is still in its ring.
    pub fn has_incoming(&mut self) -> bool {
        let mut receivers = self.peers.iter_mut().flat_map(|peer| &mut peer.receiver);
        receivers.any(|receiver| !receiver.is_empty())
    }

    /// Whether fragments wait for this core's shard.
    pub fn has_inbound(&self) -> bool {
        !self.inbound.is_empty()
    }

    /// The fragments that wait for this core's shard, the oldest first.
    pub(super) fn inbound(&mut self) -> &mut VecDeque<Box<Fragment>> {
        &mut self.inbound
    }

    /// Notes that a fragment of this core's connection is back.
    pub(super) fn count_returned(&mut self, fragment: &mut Fragment) {
        if let Some(core) = fragment.sent_to.take() {
            self.peers[usize::from(core)].outstanding -= 1;
        }
    }

    /// Number of this core's fragments for a core that are queued or running.
    pub fn outstanding(&self, core: usize) -> usize {
        self.peers[core].outstanding
    }

    /// Takes the replies that have to wait.
    pub fn take_replies(&mut self, must_wait: impl Fn(&Fragment) -> bool) -> Fragments {
        let mut taken = Vec::new();
        for &core in &self.pending {
            taken.extend(self.peers[core].replies.extract_if(.., |it| must_wait(it)));
        }
        taken
    }

    /// Notes a connection whose replies wait for the commit of a transaction.
    pub(super) fn await_commit(&mut self, sequence: u64, place: Place) {
        self.uncommitted.push(Reverse((sequence, place.token())));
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

    /// Keeps an empty list for reuse.
    pub(super) fn reuse(&mut self, list: Fragments) {
        if self.spare_lists.len() < SPARE_LISTS_MAX {
            self.spare_lists.push(list);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mesh::channel;

    /// Two cores, with rings for this many envelopes.
    fn pair(capacity: usize) -> [Exchange; 2] {
        let ((to_one, from_zero), (to_zero, from_one)) = (channel(capacity), channel(capacity));
        [
            Exchange::new(vec![None, Some(to_one)], vec![None, Some(from_one)]),
            Exchange::new(vec![Some(to_zero), None], vec![Some(from_zero), None]),
        ]
    }

    #[test]
    fn replies_do_not_wait_behind_requests() {
        let [mut zero, mut one] = pair(4);
        zero.request(1, Box::default());
        assert!(zero.send(1));
        let mut fragment = Box::<Fragment>::default();
        fragment.home = 1;
        zero.reply(fragment);
        assert!(zero.send(1));
        assert_eq!(one.receive(0).map(|replies| replies.len()), Some(1));
        assert!(one.has_inbound() && !one.has_incoming());
    }

    #[test]
    fn a_long_turn_runs_fragments_in_proportion_to_its_inputs() {
        let [mut zero, _] = pair(2);
        let mut runs = |inputs, turn_ns| {
            zero.begin_turn();
            (0..inputs).for_each(|_| zero.add_credit());
            (0..100).filter(|_| zero.take_credit(turn_ns)).count()
        };
        assert_eq!(runs(0, LONG_TURN_NS - 1), 100);
        assert_eq!((runs(0, LONG_TURN_NS), runs(5, LONG_TURN_NS)), (4, 24));
    }

    #[test]
    fn a_long_turn_leaves_new_split_transactions_to_the_next_one() {
        let [mut zero, _] = pair(2);
        assert_eq!(zero.horizon(3, 0), 3);
        assert_eq!(zero.horizon(4, LONG_TURN_NS - 1), 4);
        assert_eq!(zero.horizon(9, LONG_TURN_NS), 4);
        zero.begin_turn();
        assert_eq!(zero.horizon(12, LONG_TURN_NS), 12);
    }

    #[test]
    fn requests_stay_queued_while_the_ring_is_full() {
        let [mut zero, mut one] = pair(2);
        for has_room in [true, true, false] {
            zero.request(1, Box::default());
            assert_eq!(zero.take_pending(), [1]);
            assert_eq!(zero.send(1), has_room);
        }
        assert!(one.receive(0).is_none());
        assert_eq!(zero.take_pending(), [1]);
        assert!(zero.send(1) && one.receive(0).is_none());
        assert_eq!((one.inbound().len(), zero.outstanding(1)), (3, 3));
    }
}
