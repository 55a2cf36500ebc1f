//! Puts the messages of many producers into one order, for one consumer.
//!
//! A message draws a *stamp* from one counter and goes into the lane `stamp % LANES`. The consumer looks up each stamp in turn, so
//! it neither polls producers nor sorts. A producer may be preempted between the two steps. The consumer then skips its stamp and
//! retries it first in each later pass. A pass ends at the counter's value from its beginning, so a message never overtakes one that
//! was in its lane before it drew its stamp.
//!
//! Several producers can also build one message together, as a *group*. Each adds its part, and the last one sends the result.
//! Until then the group holds back whatever its members send after their parts, including later groups. So every producer's order
//! is kept, and none waits. Producers must join the groups that they share in the same order.
//!
//! No lock is common to all producers. Locks nest in one way only: a group's, then a lane's.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};

use super::sync::{AtomicU64, AtomicUsize, Mutex, Ordering, Padded, lock};

/// Enough that concurrent producers and the consumer rarely meet.
const LANES: u64 = if cfg!(loom) { 2 } else { 64 };
/// The capacity that an empty lane keeps.
const LANE_CAPACITY: usize = 8;

/// The source of stamps. All cores read it in each iteration, so it has a cache line of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Counter(AtomicU64);

impl Counter {
    /// The stamp that is drawn next. Every message that was sent before this call has a lower one.
    #[inline]
    pub fn next(&self) -> u64 {
        self.0.load(Ordering::SeqCst)
    }

    /// Draws a stamp without a message. [`Consumer::received_below`] does not pass it until [`Consumer::release`].
    pub fn reserve(&self) -> u64 {
        self.0.fetch_add(1, Ordering::SeqCst)
    }
}

/// The shared counter. It outlives sequencers, but only one of them may send at a time.
pub type Stamps = Arc<Counter>;

/// The content of a group while its parts arrive.
pub trait Assembly: Default {
    /// What the consumer receives.
    type Message;

    /// Called when all parts have been added.
    fn finish(self) -> Self::Message;

    /// By how many bytes the result of `finish` is longer than its parts.
    fn growth(_message: &Self::Message) -> i64 {
        0
    }
}

type Stripes<T> = Box<[Padded<Mutex<T>>]>;

struct Shared<A: Assembly> {
    stamps: Stamps,
    /// Each is sorted by stamp.
    lanes: Stripes<VecDeque<(u64, A::Message)>>,
    /// The groups that have not been sent, striped by ID.
    groups: Stripes<BTreeMap<u64, Arc<Group<A>>>>,
}

struct Group<A: Assembly> {
    id: u64,
    /// Members that have not added their part, or whose previous group has not been sent.
    pending: AtomicUsize,
    state: Mutex<GroupState<A>>,
}

struct GroupState<A: Assembly> {
    assembly: A,
    /// What members have sent after their parts.
    held: Vec<A::Message>,
    /// The groups that members have joined next, each with the number of those members.
    successors: Vec<(Weak<Group<A>>, usize)>,
    /// Once the group has been sent: a stamp above those of its message and the held ones.
    sent_below: Option<u64>,
}

/// A sending end.
pub struct Producer<A: Assembly> {
    shared: Arc<Shared<A>>,
    /// The last group that it has joined, until that is known to be sent.
    last: Option<Arc<Group<A>>>,
    /// The [growth](Assembly::growth) of the groups that it has sent, until the owner resets it.
    pub growth: i64,
}

/// The receiving end.
pub struct Consumer<A: Assembly> {
    shared: Arc<Shared<A>>,
    /// The first stamp that has not been looked up.
    next: u64,
    /// Lower stamps whose messages had not arrived, ascending. There is at most one per thread, besides reserved ones.
    missing: Vec<u64>,
    /// Number of lookups in the lanes.
    #[cfg(any(test, debug_assertions))]
    pub lookups: usize,
}

/// Everything that the producers had passed on at one moment, including what groups held back.
pub struct Position<A: Assembly> {
    shared: Weak<Shared<A>>,
    below: u64,
    groups: Vec<Arc<Group<A>>>,
}

/// Creates the ends of a sequencer.
pub fn sequencer<A: Assembly>(producers: usize, stamps: Stamps) -> (Vec<Producer<A>>, Consumer<A>) {
    let shared = Arc::new(Shared {
        stamps,
        lanes: (0..LANES).map(|_| Padded::default()).collect(),
        groups: (0..producers).map(|_| Padded::default()).collect(),
    });
    let producer = |_| Producer {
        shared: shared.clone(),
        last: None,
        growth: 0,
    };
    let producers = (0..producers).map(producer).collect();
    let consumer = Consumer {
        next: shared.stamps.next(),
        shared,
        missing: Vec::new(),
        #[cfg(any(test, debug_assertions))]
        lookups: 0,
    };
    (producers, consumer)
}

impl<A: Assembly> Shared<A> {
    fn lane(&self, stamp: u64) -> &Mutex<VecDeque<(u64, A::Message)>> {
        &self.lanes[(stamp % LANES) as usize].0
    }

    fn stripe(&self, id: u64) -> &Mutex<BTreeMap<u64, Arc<Group<A>>>> {
        &self.groups[id as usize % self.groups.len()].0
    }

    /// Returns the message's stamp.
    fn send(&self, message: A::Message) -> u64 {
        let stamp = self.stamps.0.fetch_add(1, Ordering::SeqCst);
        let mut lane = lock(self.lane(stamp));
        let previous = lane.iter().rposition(|entry| entry.0 < stamp);
        lane.insert(previous.map_or(0, |at| at + 1), (stamp, message));
        stamp
    }

    /// Sends a group without pending members, and then everything that waited only for it. Returns the growth of these groups.
    fn send_group(&self, first: Arc<Group<A>>) -> i64 {
        let (mut first, mut ready, mut growth) = (Some(first), VecDeque::new(), 0);
        while let Some(group) = first.take().or_else(|| ready.pop_front()) {
            // The lock keeps the members' next messages behind these.
            let mut state = lock(&group.state);
            let message = std::mem::take(&mut state.assembly).finish();
            growth += A::growth(&message);
            let mut stamp = self.send(message);
            for message in std::mem::take(&mut state.held) {
                stamp = self.send(message);
            }
            state.sent_below = Some(stamp + 1);
            let successors = std::mem::take(&mut state.successors);
            drop(state);
            lock(self.stripe(group.id)).remove(&group.id);
            for (successor, members) in successors {
                let successor = successor
                    .upgrade()
                    .expect("an unsent group is in the table");
                if successor.release(members) {
                    ready.push_back(successor);
                }
            }
        }
        growth
    }
}

impl<A: Assembly> Group<A> {
    fn new(id: u64, members: usize) -> Arc<Self> {
        Arc::new(Group {
            id,
            pending: AtomicUsize::new(members),
            state: Mutex::new(GroupState {
                assembly: A::default(),
                held: Vec::new(),
                successors: Vec::new(),
                sent_below: None,
            }),
        })
    }

    /// Counts members as no longer pending. True if they were the last, and the caller must send the group.
    fn release(&self, members: usize) -> bool {
        let pending = self.pending.fetch_sub(members, Ordering::AcqRel);
        assert!(pending >= members, "a group has more parts than members");
        pending == members
    }

    /// Keeps one member of `next` pending until this group is sent. False if it has been.
    fn add_successor(&self, next: &Arc<Self>) -> bool {
        let mut state = lock(&self.state);
        if state.sent_below.is_some() {
            return false;
        }
        match state
            .successors
            .iter_mut()
            .find(|it| it.0.as_ptr() == Arc::as_ptr(next))
        {
            Some((_, members)) => *members += 1,
            None => state.successors.push((Arc::downgrade(next), 1)),
        }
        true
    }
}

impl<A: Assembly> Producer<A> {
    /// Sends a message, or leaves it to an unsent group. True if the consumer has something new.
    pub fn send(&mut self, message: A::Message) -> bool {
        if let Some(group) = &self.last {
            let mut state = lock(&group.state);
            if state.sent_below.is_none() {
                state.held.push(message);
                return false;
            }
        }
        self.last = None;
        self.shared.send(message);
        true
    }

    /// Whether an unsent group holds back what it has sent.
    pub fn is_held(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|group| lock(&group.state).sent_below.is_none())
    }

    /// Adds this producer's part to a group of `members` producers. True if the consumer has something new.
    pub fn join(&mut self, id: u64, members: usize, add: impl FnOnce(&mut A)) -> bool {
        let mut stripe = lock(self.shared.stripe(id));
        let group = Arc::clone(stripe.entry(id).or_insert_with(|| Group::new(id, members)));
        drop(stripe);
        add(&mut lock(&group.state).assembly);
        let is_held = self
            .last
            .take()
            .is_some_and(|last| last.add_successor(&group));
        let is_ready = !is_held && group.release(1);
        match is_ready {
            true => self.growth += self.shared.send_group(group),
            false => self.last = Some(group),
        }
        is_ready
    }
}

impl<A: Assembly> Consumer<A> {
    /// Passes messages to `take` in order, and subtracts the cost that it returns from `budget`. False if the budget ended before
    /// all messages that were sent before the call had been taken.
    pub fn receive(
        &mut self,
        budget: &mut usize,
        mut take: impl FnMut(A::Message) -> usize,
    ) -> bool {
        // Read first: whatever must precede a message with a lower stamp is in its lane by now.
        let below = self.shared.stamps.next();
        let mut retries = std::mem::take(&mut self.missing).into_iter();
        while let Some(stamp) = retries.next().or((self.next < below).then_some(self.next)) {
            if *budget == 0 {
                self.missing.extend((stamp < self.next).then_some(stamp));
                self.missing.extend(retries);
                return false;
            }
            self.next = self.next.max(stamp + 1);
            match self.remove(stamp) {
                Some(message) => *budget = budget.saturating_sub(take(message)),
                None => self.missing.push(stamp),
            }
        }
        true
    }

    fn remove(&mut self, stamp: u64) -> Option<A::Message> {
        #[cfg(any(test, debug_assertions))]
        {
            self.lookups += 1;
        }
        let mut lane = lock(self.shared.lane(stamp));
        let at = find(&lane, stamp)?;
        let (_, message) = lane.remove(at)?;
        if lane.is_empty() {
            lane.shrink_to(LANE_CAPACITY);
        }
        Some(message)
    }

    /// Stops waiting for a reserved stamp. A message with a higher one must have been received.
    pub fn release(&mut self, reserved: u64) {
        self.missing.retain(|stamp| *stamp != reserved);
    }

    /// Whether `receive` would make progress.
    pub fn has_work(&self) -> bool {
        let has_arrived = |&stamp: &u64| find(&lock(self.shared.lane(stamp)), stamp).is_some();
        self.next < self.shared.stamps.next() || self.missing.iter().any(has_arrived)
    }

    /// The stamp below which all messages have been received.
    pub fn received_below(&self) -> u64 {
        self.missing.first().copied().unwrap_or(self.next)
    }

    /// The present position. Linear in the producers and the unsent groups.
    pub fn position(&self) -> Position<A> {
        let mut groups = Vec::new();
        for stripe in &self.shared.groups {
            groups.extend(lock(&stripe.0).values().cloned());
        }
        Position {
            shared: Arc::downgrade(&self.shared),
            // Read last, so that it covers the groups that have just left the table.
            below: self.shared.stamps.next(),
            groups,
        }
    }

    /// Whether everything up to a position has been received. True for a position of an earlier sequencer.
    pub fn has_passed(&self, position: &Position<A>) -> bool {
        let is_received = |below: u64| below <= self.received_below();
        let mut groups = position.groups.iter();
        position.shared.as_ptr() != Arc::as_ptr(&self.shared)
            || is_received(position.below)
                && groups.all(|group| lock(&group.state).sent_below.is_some_and(is_received))
    }
}

/// The index of a stamp in its lane. Only skipped stamps can precede it.
fn find<T>(lane: &VecDeque<(u64, T)>, stamp: u64) -> Option<usize> {
    let at = lane.iter().position(|entry| entry.0 >= stamp)?;
    (lane[at].0 == stamp).then_some(at)
}
