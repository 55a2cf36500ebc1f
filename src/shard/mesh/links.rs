//! Every core as seen by the others: its parking slot, its inbox, whether it sleeps and how to wake it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, OnceLock};

use smallvec::SmallVec;

use crate::replication::commit::CommitState;
use crate::replication::relay::Relay;
use slotwise_io::ring::WakeHandle;

use super::allowance::Allowance;
use super::commits::Commits;
use super::control_message::ControlMessage;
use super::flow::Stamps;
use super::fragment::Envelope;
use super::frontier::Frontier;
use super::inbox::Inbox;
use super::locks::Locks;
use super::message::{CoreMessage, LateWatch};
use super::parking::ParkingSlot;
use super::probes::Probes;
use super::push_queue::PushQueue;
use super::sleep::Sleep;
use super::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering, Padded, lock};
use super::time::SharedTime;
use super::waiters::CrossShardWaiters;

/// What the queues of the shards hold.
pub trait Sequenced: Clone {
    /// The shards in whose queues it stands.
    fn participants(&self) -> &[u16];

    /// Whether each participant runs its part without waiting for the others.
    fn is_split(&self) -> bool;

    /// Whether it is split, and its fragments must use the same time.
    fn fixes_time(&self) -> bool;

    /// Called once, in the global order, when it and all earlier transactions are in their queues. It gets its sequence number
    /// and the time that it shares with its neighbors in that order.
    fn on_sequenced(&self, sequence: u64, time: &Arc<SharedTime>, commits: &Commits);

    /// Whether `on_sequenced` was called. Until then an earlier transaction can still enter a queue ahead of it.
    fn is_sequenced(&self) -> bool;
}

/// One core as seen by the others. `S` is what its parking slot holds, `T` what is scheduled on it, `M` what it gets as mail.
#[repr(align(128))]
pub struct CoreLink<S, T, M = CoreMessage> {
    /// The place of its shard while no core works on it.
    pub parking: ParkingSlot<S>,
    /// Whether it sleeps.
    pub sleep: Sleep,
    wake: OnceLock<WakeHandle>,
    /// The fragments that other cores have sent.
    envelopes: Padded<Inbox<Envelope>>,
    /// Rare messages of any kind, under a lock. The flag avoids locking when there are none.
    inbox: Mutex<VecDeque<M>>,
    has_mail: AtomicBool,
    /// Transactions on this core's shard, in the one order that all cores share.
    scheduled: Mutex<VecDeque<(u64, T)>>,
    /// The sequence number of the first one; `u64::MAX` if there is none.
    first_sequence: AtomicU64,
    /// That of the first split transaction that has left the queue, until its pushes are posted; otherwise `u64::MAX`.
    first_running: AtomicU64,
    /// Its shard is held by a script that has run for milliseconds.
    pub has_slow_script: AtomicBool,
    /// Keys that the holder of its shard has to register.
    pub late_watches: Mutex<Vec<LateWatch>>,
    /// Bytes of pushes that are on their way to it.
    pub push_backlog: AtomicUsize,
    /// Number of its connections, for the thread that assigns new ones.
    pub connections: AtomicUsize,
    /// Number of its clients that are on their way to other cores.
    pub departures: AtomicUsize,
}

impl<S, T, M> CoreLink<S, T, M> {
    fn new() -> Self {
        CoreLink {
            parking: ParkingSlot::default(),
            sleep: Sleep::default(),
            wake: OnceLock::new(),
            envelopes: Padded::default(),
            inbox: Mutex::new(VecDeque::new()),
            has_mail: AtomicBool::new(false),
            scheduled: Mutex::new(VecDeque::new()),
            first_sequence: AtomicU64::new(u64::MAX),
            first_running: AtomicU64::new(u64::MAX),
            has_slow_script: AtomicBool::new(false),
            late_watches: Mutex::new(Vec::new()),
            push_backlog: AtomicUsize::new(0),
            connections: AtomicUsize::new(0),
            departures: AtomicUsize::new(0),
        }
    }

    /// Sets once, at start, how this core is woken.
    pub fn set_wake(&self, handle: WakeHandle) {
        assert!(self.wake.set(handle).is_ok(), "a core starts once");
    }

    /// How to wake it, once it has started.
    pub fn wake_handle(&self) -> Option<&WakeHandle> {
        self.wake.get()
    }

    /// Wakes this core from a thread without a ring of its own, if it sleeps.
    pub fn wake_by_event(&self) {
        if self.sleep.must_be_woken()
            && let Some(handle) = self.wake.get()
        {
            handle.wake();
        }
    }

    /// The queue of fragments for this core.
    #[inline]
    pub fn envelopes(&self) -> &Inbox<Envelope> {
        &self.envelopes.0
    }

    /// Sends a message. The caller wakes the core.
    pub fn mail(&self, message: M) {
        lock(&self.inbox).push_back(message);
        self.has_mail.store(true, Ordering::SeqCst);
    }

    /// Like [`Self::mail`], but `compose` may extend the last unread message instead of returning a new one.
    pub fn mail_or_extend(&self, compose: impl FnOnce(Option<&mut M>) -> Option<M>) {
        let mut inbox = lock(&self.inbox);
        if let Some(message) = compose(inbox.back_mut()) {
            inbox.push_back(message);
            self.has_mail.store(true, Ordering::SeqCst);
        }
    }

    /// Whether there are messages.
    #[inline]
    pub fn has_mail(&self) -> bool {
        self.has_mail.load(Ordering::Acquire)
    }

    /// Takes the messages.
    pub fn take_mail(&self) -> VecDeque<M> {
        self.has_mail.store(false, Ordering::SeqCst);
        std::mem::take(&mut *lock(&self.inbox))
    }

    /// Takes the messages that satisfy `test`.
    pub fn extract_mail(&self, test: impl Fn(&M) -> bool) -> VecDeque<M> {
        let mut inbox = lock(&self.inbox);
        let (taken, kept) = inbox.drain(..).partition(test);
        *inbox = kept;
        self.has_mail.store(!inbox.is_empty(), Ordering::SeqCst);
        taken
    }

    /// Takes the first message if it satisfies `test`.
    pub fn take_mail_if(&self, test: impl FnOnce(&mut M) -> bool) -> Option<M> {
        let mut inbox = self.has_mail().then(|| lock(&self.inbox))?;
        let first = inbox
            .front_mut()
            .is_some_and(test)
            .then(|| inbox.pop_front())
            .flatten();
        self.has_mail.store(!inbox.is_empty(), Ordering::SeqCst);
        first
    }

    /// Whether transactions wait for this core's shard.
    #[inline]
    pub fn has_scheduled(&self) -> bool {
        self.first_sequence.load(Ordering::SeqCst) != u64::MAX
    }

    /// Whether all transactions up to `barrier` have left the queue.
    #[inline]
    pub fn has_passed(&self, barrier: u64) -> bool {
        self.first_sequence.load(Ordering::SeqCst) > barrier
    }

    /// The sequence number of the first transaction in the queue; `u64::MAX` if there is none.
    pub fn first_sequence(&self) -> u64 {
        self.first_sequence.load(Ordering::SeqCst)
    }

    /// The next transaction for this core's shard, if it is sequenced. It stays the first until `unschedule`.
    pub fn first_scheduled(&self) -> Option<T>
    where
        T: Sequenced,
    {
        let queue = self.has_scheduled().then(|| lock(&self.scheduled))?;
        let (_, first) = queue.front()?;
        first.is_sequenced().then(|| first.clone())
    }

    /// Inserts a transaction by its sequence number, which is nearly always at the end.
    fn enqueue(&self, sequence: u64, transaction: T) {
        let mut queue = lock(&self.scheduled);
        let earlier = queue.iter().rposition(|(other, _)| *other < sequence);
        queue.insert(earlier.map_or(0, |it| it + 1), (sequence, transaction));
        if earlier.is_none() {
            self.first_sequence.store(sequence, Ordering::SeqCst);
        }
    }

    /// The first result of `find` for the transactions in the queue.
    pub fn find_scheduled<R>(&self, find: impl FnMut(&T) -> Option<R>) -> Option<R> {
        let queue = lock(&self.scheduled);
        queue
            .iter()
            .map(|(_, transaction)| transaction)
            .find_map(find)
    }

    /// Removes the first transaction, which is split. It is unfinished until [`Self::end_splits`].
    pub fn begin_split(&self) {
        self.first_running
            .fetch_min(self.first_sequence(), Ordering::SeqCst);
        self.unschedule();
    }

    /// Notes that the pushes of all split transactions that have begun are posted.
    pub fn end_splits(&self) {
        self.first_running.store(u64::MAX, Ordering::SeqCst);
    }

    /// Whether its shard can produce no more pushes that precede the end of this transaction.
    pub fn has_finished(&self, sequence: u64) -> bool {
        self.has_passed(sequence) && self.first_running.load(Ordering::SeqCst) > sequence
    }

    /// Removes the first transaction, which has run.
    pub fn unschedule(&self) {
        let mut queue = lock(&self.scheduled);
        let ended = queue.pop_front().map(|(sequence, _)| sequence);
        let first = queue.front().map_or(u64::MAX, |(sequence, _)| *sequence);
        assert!(
            ended < Some(first),
            "a shard runs transactions in the global order"
        );
        self.first_sequence.store(first, Ordering::SeqCst);
    }
}

/// All cores and their links.
pub struct Links<S, T> {
    /// The shards' cores.
    cores: Vec<CoreLink<S, T>>,
    /// The control core. It has no shard, so nothing is in its parking slot or scheduled on it.
    control: CoreLink<S, T, ControlMessage>,
    /// The last sequence number that was drawn.
    last_sequence: Padded<AtomicU64>,
    /// Up to which sequence number the transactions are in all their queues.
    enqueued: Frontier<Vec<T>>,
    /// The time of the next transactions. Only the core that advances `enqueued` locks it.
    next_time: Padded<Mutex<Arc<SharedTime>>>,
    /// See [`Links::barrier`].
    barrier: Padded<AtomicU64>,
    /// Which split transactions are committed.
    pub commits: Commits,
    /// What the in-sync replicas have acknowledged, in lossless mode.
    pub lossless: CommitState,
    /// There are writes or WAITs for the replicas that no core has passed on.
    is_stream_due: Padded<AtomicBool>,
    /// The state for sending the replication stream, while the control core sleeps.
    pub relay: Mutex<Option<Box<dyn Relay>>>,
    /// Blocked clients whose keys are on several shards.
    pub waiters: CrossShardWaiters,
    /// The keys of long commands.
    pub locks: Arc<Locks>,
    /// The allowance for memory in flight.
    pub allowance: Allowance,
    /// Which cores may have unread input.
    pub probes: Probes,
    /// The messages that wait for their turn.
    pub pushes: PushQueue,
    /// The number of unanswered questions to all cores, from a client (CLIENT LIST) or from the control core (new users, a new role).
    /// Clients change cores only under this lock while it is zero. A client in transit is therefore in its new core's inbox ahead of
    /// any question, and each question finds every client once.
    pub open_questions: Mutex<usize>,
    /// The stamps for all effects that are forwarded for replicas, in any stream.
    pub stamps: Stamps,
    /// How many shards' cores have stopped, and pass no shard on any more.
    stopped_cores: AtomicUsize,
}

impl<S, T: Sequenced> Links<S, T> {
    /// Links of `shards` shards and the control core.
    pub fn new(shards: usize) -> Self {
        Links {
            cores: (0..shards).map(|_| CoreLink::new()).collect(),
            control: CoreLink::new(),
            last_sequence: Padded::default(),
            enqueued: Frontier::default(),
            next_time: Padded::default(),
            barrier: Padded::default(),
            commits: Commits::default(),
            lossless: CommitState::new(shards),
            is_stream_due: Padded::default(),
            relay: Mutex::new(None),
            waiters: CrossShardWaiters::default(),
            locks: Arc::new(Locks::new(shards)),
            allowance: Allowance::default(),
            probes: Probes::new(shards),
            pushes: PushQueue::default(),
            open_questions: Mutex::new(0),
            stamps: Stamps::default(),
            stopped_cores: AtomicUsize::new(0),
        }
    }

    /// How many shards there are.
    pub fn shards(&self) -> usize {
        self.cores.len()
    }

    /// A shard's core.
    #[inline]
    pub fn core(&self, index: usize) -> &CoreLink<S, T> {
        &self.cores[index]
    }

    /// The control core.
    pub fn control(&self) -> &CoreLink<S, T, ControlMessage> {
        &self.control
    }

    /// Sends a message to the control core, and wakes it.
    pub fn tell_control(&self, message: ControlMessage) {
        self.control.mail(message);
        self.control.wake_by_event();
    }

    /// Leaves writes or a WAIT to the next core that sends replies, so that those of an iteration reach the replicas together.
    #[inline]
    pub fn set_stream_due(&self) {
        self.is_stream_due.0.store(true, Ordering::SeqCst);
    }

    /// Whether the caller is that core.
    #[inline]
    pub fn take_stream_due(&self) -> bool {
        let is_due = &self.is_stream_due.0;
        is_due.load(Ordering::SeqCst) && is_due.swap(false, Ordering::SeqCst)
    }

    /// The shards' cores.
    pub fn shard_cores(&self) -> &[CoreLink<S, T>] {
        &self.cores
    }

    /// Counts a shard's core as stopped. The last one gets the shards that were returned after their owners had stopped.
    pub fn stop_core(&self) -> Vec<Box<S>> {
        if self.stopped_cores.fetch_add(1, Ordering::SeqCst) + 1 < self.shards() {
            return Vec::new();
        }
        let parked = self.cores.iter().filter_map(|core| core.parking.take());
        parked.collect()
    }

    /// The sequence number of the last split transaction that is in all its queues. A split transaction may run from then on, and
    /// counts as having happened: a request that arrives later runs on a shard only when that has passed this barrier.
    #[inline]
    pub fn barrier(&self) -> u64 {
        self.barrier.0.load(Ordering::SeqCst)
    }

    /// Whether this address is of state that belongs to no single core.
    #[cfg(any(test, debug_assertions))]
    pub fn is_global(&self, address: usize) -> bool {
        let start = std::ptr::from_ref(self).addr();
        (start..start + size_of::<Self>()).contains(&address)
            || address == std::sync::Arc::as_ptr(&self.stamps).addr()
    }

    /// Puts transactions into the queues of their participants. Cores do that in parallel: the queues are sorted by sequence
    /// number, so any two agree on the order. If another core has yet to enqueue earlier transactions, it sequences these too.
    ///
    /// Returns the participants of all transactions that this call has sequenced; the caller wakes them.
    pub fn schedule(&self, new: Vec<T>) -> Vec<u16> {
        let count = new.len() as u64;
        let first = self.last_sequence.0.fetch_add(count, Ordering::SeqCst) + 1;
        for (sequence, transaction) in (first..).zip(&new) {
            for &core in transaction.participants() {
                self.core(core.into())
                    .enqueue(sequence, transaction.clone());
            }
        }
        let mut sequenced = SmallVec::<Vec<T>, 2>::new();
        self.enqueued
            .complete(first..first + count, new, |first, batch| {
                self.sequence(first, &batch);
                sequenced.push(batch);
            });
        #[cfg(any(test, debug_assertions))]
        slotwise_foundation::base::sim_scheduler::count_serial(0);
        let participants = sequenced.iter().flatten().flat_map(T::participants);
        let mut participants: Vec<u16> = participants.copied().collect();
        participants.sort();
        participants.dedup();
        participants
    }

    /// Lets consecutive transactions run. This is the only serial work, and it does not depend on their number of shards.
    fn sequence(&self, first: u64, batch: &[T]) {
        #[cfg(any(test, debug_assertions))]
        slotwise_foundation::base::sim_scheduler::count_serial(
            batch.iter().flat_map(T::participants).count(),
        );
        let mut time = lock(&self.next_time.0);
        let (last_fixing, mut to_fix) = (batch.iter().rposition(T::fixes_time), None);
        for (index, transaction) in batch.iter().enumerate() {
            transaction.on_sequenced(first + index as u64, &time, &self.commits);
            // Later transactions are beyond the barrier. New requests pass them, and must not get an earlier time from them.
            if last_fixing == Some(index) {
                to_fix = Some(std::mem::take(&mut *time));
            }
        }
        if let Some(index) = batch.iter().rposition(T::is_split) {
            self.barrier.0.store(first + index as u64, Ordering::SeqCst);
        }
        // After the barrier: a request that arrives later than this time must run after these transactions.
        if let Some(time) = to_fix {
            time.fix();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::base::random::Random;

    impl Sequenced for (u64, [u16; 2]) {
        fn participants(&self) -> &[u16] {
            &self.1
        }

        fn is_split(&self) -> bool {
            self.0.is_multiple_of(2)
        }

        fn fixes_time(&self) -> bool {
            false
        }

        fn on_sequenced(&self, _: u64, _: &Arc<SharedTime>, _: &Commits) {}

        fn is_sequenced(&self) -> bool {
            true
        }
    }

    #[test]
    fn a_shard_passes_the_barrier_when_nothing_up_to_the_last_split_transaction_is_queued() {
        let links: Links<(), (u64, [u16; 2])> = Links::new(3);
        links.schedule(vec![(1, [0, 1]), (2, [1, 2]), (3, [0, 1])]);
        let passed = || [0, 1, 2].map(|core| links.core(core).has_passed(links.barrier()));
        assert_eq!(passed(), [false; 3]);
        (0..3).for_each(|core| links.core(core).unschedule());
        assert_eq!(passed(), [true, false, true]);
    }

    #[test]
    fn transactions_of_many_threads_are_all_scheduled_and_all_queues_agree_on_their_order() {
        const SHARDS: u64 = 4;
        const THREADS: u64 = 4;
        let each = if cfg!(miri) { 20 } else { 5_000 };
        let links: Arc<Links<(), (u64, [u16; 2])>> = Arc::new(Links::new(SHARDS as usize));
        let threads = (0..THREADS).map(|thread| {
            let links = links.clone();
            std::thread::spawn(move || {
                let mut random = Random::new(thread);
                for number in 0..each {
                    let first = random.below(SHARDS - 1);
                    let second = first + 1 + random.below(SHARDS - 1 - first);
                    let new = (thread * each + number, [first as u16, second as u16]);
                    links.schedule(vec![new]);
                }
            })
        });
        for thread in threads.collect::<Vec<_>>() {
            thread.join().unwrap();
        }
        assert!(links.enqueued.includes(THREADS * each));
        let queue = |shard| {
            let next = || {
                let link = links.core(shard);
                let first = link.first_scheduled()?;
                link.unschedule();
                Some(first)
            };
            std::iter::from_fn(next).collect::<Vec<_>>()
        };
        let queues: Vec<Vec<_>> = (0..SHARDS as usize).map(queue).collect();
        let scheduled: usize = queues.iter().map(Vec::len).sum();
        assert_eq!(scheduled as u64, 2 * THREADS * each);
        for one in 0..queues.len() {
            for other in one + 1..queues.len() {
                let shared = |queue: &Vec<(u64, [u16; 2])>| {
                    let both = [one as u16, other as u16];
                    let mut shared = queue.clone();
                    shared.retain(|(_, participants)| *participants == both);
                    shared
                };
                assert_eq!(shared(&queues[one]), shared(&queues[other]));
            }
        }
    }
}
