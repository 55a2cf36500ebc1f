//! The state that the participants of a transaction share.

use std::collections::BTreeMap;
use std::ops::DerefMut;
use std::sync::{Arc, Mutex, OnceLock};

use crate::UnheldShard;
use crate::mesh::message::Push;
use crate::mesh::sync::{AtomicBool, AtomicU64, AtomicUsize, Ordering, lock};
use crate::mesh::{Commit, Commits, Fragment, Place, Sequenced, SharedTime};
use crate::pubsub::Change;
use slotwise_store::effect::Step;

/// What a participant does when the transaction is at the head of its queue.
pub enum Work {
    /// Lends its shard to the home core.
    Lend,
    /// Lends its shard for a sequential batch, which any core may run unless it `stays_home`.
    Batch {
        /// The batch, until a core takes it to run or to refuse it.
        fragment: Mutex<Option<Box<Fragment>>>,
        /// Only the home core may run it.
        stays_home: bool,
    },
    /// Runs its fragment of a group of batches.
    Split(Split),
    /// Applies changes of subscriptions and tracking.
    Announce(Announcement),
}

/// Changes by the clients of one core, which all shards must know.
#[derive(Default)]
pub struct Announcement {
    /// What the shards apply.
    pub changes: Vec<Change>,
    /// What that core gets when they take effect.
    pub pushes: Vec<Push>,
}

/// What the fragments of a group share.
#[derive(Debug, Default)]
pub struct Split {
    /// Whether a fragment has begun, or none ever will: the first core to say so decides.
    begun: OnceLock<bool>,
    /// The shards of the batches that may write on several. Their logs record the fragments atomically.
    writers: Vec<u16>,
    /// The number of that transaction.
    number: u64,
    commit: Commit,
    /// The number of batches in the group.
    pub batches: usize,
    /// None of them has sections in fewer fragments.
    fewest_parts: usize,
    /// The number of key accesses in the largest fragment.
    weight: usize,
    /// Some fragment may run long.
    is_slow: bool,
    /// Some command or EXEC spans fragments, which must therefore use the same time.
    shares_time: bool,
    /// The memory and the length of large replies, on all shards together.
    tallies: Mutex<BTreeMap<Tally, [usize; 2]>>,
}

/// Replies that have a limit, although several shards write them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tally {
    /// Those of the batch with this index in the group.
    Batch(u16),
    /// That of one of its large requests, which each shard numbers in order.
    Request(u16, u32),
}

impl Split {
    /// Adds to the memory and the length of some replies, and returns the sums.
    pub fn tally(&self, replies: Tally, bytes: [usize; 2]) -> [usize; 2] {
        let mut tallies = lock(&self.tallies);
        let sums = tallies.entry(replies).or_default();
        *sums = [sums[0] + bytes[0], sums[1] + bytes[1]];
        *sums
    }

    /// Called before a fragment runs. False if the home core has given up the transaction.
    pub fn begin(&self) -> bool {
        *self.begun.get_or_init(|| true)
    }

    /// Whether a fragment has begun, so that the home core can no longer give it up.
    pub fn has_begun(&self) -> bool {
        self.begun.get() == Some(&true)
    }

    /// The transaction in the log of this shard, if it has a part in one.
    pub fn step_on(&self, shard: usize) -> Option<Step<'_>> {
        let writes = self.writers.binary_search(&(shard as u16)).is_ok();
        writes.then(|| Step::of(self.number, &self.writers))
    }

    /// Its commit number; zero unless it writes on several shards.
    pub fn commit(&self) -> u64 {
        self.commit.number()
    }

    /// Notes that a shard's fragment is logged, or will never run. Returns the cores to wake.
    pub fn logged_on(&self, shard: usize, commits: &Commits) -> Vec<usize> {
        match self.step_on(shard) {
            Some(_) => commits.logged(&self.commit, self.writers.len()),
            None => Vec::new(),
        }
    }
}

/// What a participant leaves for the home core.
pub enum Outcome {
    /// Its shard.
    Insertion(Box<UnheldShard>),
    /// Its fragment, with the replies.
    Fragment(Box<Fragment>),
}

/// Set in the number of arrivals when the home core has given up the transaction.
const GIVEN_UP: usize = 1 << (usize::BITS - 1);

/// A transaction.
pub struct Transaction {
    /// The core that began it.
    pub home: usize,
    /// A connection there that waits for it.
    pub place: Place,
    /// Shards that take part, ascending.
    pub participants: Vec<u16>,
    /// What each of them does.
    pub work: Work,
    /// How often its work has been taken out of the queues because of a slow script.
    pub postponements: u8,
    time: OnceLock<Arc<SharedTime>>,
    outcomes: Vec<Mutex<Option<Outcome>>>,
    arrived: AtomicUsize,
    taken: AtomicBool,
    sequence: AtomicU64,
    uncommitted: AtomicU64,
}

impl Sequenced for Arc<Transaction> {
    fn participants(&self) -> &[u16] {
        &self.participants
    }

    fn is_split(&self) -> bool {
        Transaction::is_split(self)
    }

    fn fixes_time(&self) -> bool {
        matches!(&self.work, Work::Split(split) if split.shares_time)
    }

    fn on_sequenced(&self, sequence: u64, time: &Arc<SharedTime>, commits: &Commits) {
        if self.fixes_time() || !self.is_split() {
            self.time.get_or_init(|| time.clone());
        }
        if let Work::Split(split) = &self.work
            && !split.writers.is_empty()
        {
            commits.begin(&split.commit);
        }
        self.sequence.store(sequence, Ordering::SeqCst);
    }

    fn is_sequenced(&self) -> bool {
        self.sequence() != u64::MAX
    }
}

impl Transaction {
    /// A transaction of `participants` (ascending, each once).
    pub fn new(home: usize, place: Place, participants: Vec<u16>, work: Work) -> Self {
        assert!(
            participants.is_sorted_by(|a, b| a < b),
            "participants ascend"
        );
        let outcomes = participants.iter().map(|_| Mutex::new(None)).collect();
        Transaction {
            home,
            place,
            participants,
            work,
            postponements: 0,
            time: OnceLock::new(),
            outcomes,
            arrived: AtomicUsize::new(0),
            taken: AtomicBool::new(false),
            sequence: AtomicU64::new(u64::MAX),
            uncommitted: AtomicU64::new(0),
        }
    }

    /// A split transaction with the fragments of this many batches. `number` draws the number of a transaction for the logs.
    pub fn split(
        home: usize,
        batches: usize,
        fewest_parts: usize,
        mut fragments: Vec<(u16, Box<Fragment>)>,
        number: impl FnOnce() -> u64,
    ) -> Self {
        fragments.sort_unstable_by_key(|(shard, _)| *shard);
        let mut split = Split {
            batches,
            fewest_parts,
            ..Split::default()
        };
        let writers = fragments.iter().filter(|(_, fragment)| fragment.is_atomic);
        if writers.clone().count() > 1 {
            split.writers = writers.map(|(shard, _)| *shard).collect();
            split.number = number();
        }
        let weights = fragments.iter().map(|(_, fragment)| fragment.weight());
        split.weight = weights.max().unwrap_or(0);
        split.is_slow = fragments.iter().any(|(_, fragment)| fragment.is_slow);
        split.shares_time = fragments
            .iter()
            .any(|(_, fragment)| fragment.shared_time_requests() > 0);
        let participants = fragments.iter().map(|(shard, _)| *shard).collect();
        let place = fragments[0].1.sections[0].place;
        let mut transaction = Transaction::new(home, place, participants, Work::Split(split));
        for (outcome, (_, fragment)) in transaction.outcomes.iter_mut().zip(fragments) {
            *outcome = Mutex::new(Some(Outcome::Fragment(fragment)));
        }
        transaction
    }

    /// An exclusive transaction that runs a sequential fragment.
    pub fn batch(fragment: Box<Fragment>) -> Self {
        let (home, place, shards) = (
            fragment.home.into(),
            fragment.sections[0].place,
            fragment.shards.to_vec(),
        );
        let (stays_home, fragment) = (fragment.stays_home, Mutex::new(Some(fragment)));
        Transaction::new(
            home,
            place,
            shards,
            Work::Batch {
                fragment,
                stays_home,
            },
        )
    }

    /// Whether it is run by the core that completes it, or by one that holds its shards already.
    pub fn runs_anywhere(&self) -> bool {
        matches!(
            self.work,
            Work::Batch {
                stays_home: false,
                ..
            }
        )
    }

    /// Takes its sequential fragment, unless another core has.
    pub fn take_batch(&self) -> Option<Box<Fragment>> {
        let Work::Batch { fragment, .. } = &self.work else {
            return None;
        };
        self.taken.store(true, Ordering::Release);
        lock(fragment).take()
    }

    /// Whether it is a batch without a request that is known to be slow.
    pub fn is_quick_batch(&self) -> bool {
        matches!(&self.work, Work::Batch { fragment, .. } if lock(fragment).as_ref().is_some_and(|it| !it.is_slow))
    }

    /// Whether its participants each run a part, instead of lending their shards.
    pub fn is_split(&self) -> bool {
        matches!(self.work, Work::Split(_) | Work::Announce(_))
    }

    /// The most key accesses that a participant of a split transaction makes.
    pub fn weight(&self) -> usize {
        match &self.work {
            Work::Split(split) => split.weight,
            Work::Announce(it) => it.changes.len(),
            Work::Lend | Work::Batch { .. } => 0,
        }
    }

    /// Whether that is more than `most`, or a fragment may run long for another reason.
    pub fn is_long(&self, most: usize) -> bool {
        self.weight() > most || matches!(&self.work, Work::Split(split) if split.is_slow)
    }

    /// The time that its shards' clocks must not pass while it is in their queues. `None` until it is sequenced, and for a split
    /// transaction whose requests are each for one shard.
    pub fn time(&self) -> Option<&Arc<SharedTime>> {
        self.time.get()
    }

    /// Its position in the global order; `u64::MAX` until it is sequenced.
    pub fn sequence(&self) -> u64 {
        self.sequence.load(Ordering::SeqCst)
    }

    /// Takes a participant's fragment of a split transaction.
    pub fn take_fragment(&self, shard: usize) -> Box<Fragment> {
        match lock(self.outcome_of(shard)).take() {
            Some(Outcome::Fragment(fragment)) => fragment,
            _ => unreachable!("each participant has one fragment"),
        }
    }

    /// Takes the fragments that have run and are logged. Unless it is complete, none of its fragments may be empty.
    pub fn take_finished(&self) -> impl Iterator<Item = Box<Fragment>> {
        let is_complete = self.is_complete();
        let has_run = move |it: &mut Outcome| {
            is_complete || matches!(it, Outcome::Fragment(it) if it.remaining().is_empty())
        };
        self.outcomes
            .iter()
            .filter_map(move |it| match lock(it).take_if(has_run)? {
                Outcome::Fragment(fragment) => Some(fragment),
                _ => unreachable!("the transaction is split"),
            })
    }

    /// The number of its fragments that have finished, or zero while those cannot end any batch.
    pub fn useful_arrivals(&self) -> usize {
        let Work::Split(split) = &self.work else {
            return 0;
        };
        let arrived = self.arrived.load(Ordering::SeqCst);
        if (split.fewest_parts..GIVEN_UP).contains(&arrived) {
            arrived
        } else {
            0
        }
    }

    /// Locks the entry that holds a participant's fragment.
    pub fn outcome(&self, shard: usize) -> impl DerefMut<Target = Option<Outcome>> {
        lock(self.outcome_of(shard))
    }

    /// A participant leaves its outcome; true when it was the last one.
    pub fn arrive(&self, shard: usize, outcome: Outcome) -> bool {
        if let Outcome::Insertion(shard) = &outcome {
            self.uncommitted
                .fetch_max(shard.uncommitted(), Ordering::SeqCst);
        }
        *lock(self.outcome_of(shard)) = Some(outcome);
        self.arrived.fetch_add(1, Ordering::SeqCst) + 1 == self.participants.len()
    }

    fn outcome_of(&self, shard: usize) -> &Mutex<Option<Outcome>> {
        let index = self.participants.binary_search(&(shard as u16));
        &self.outcomes[index.expect("only participants arrive")]
    }

    /// Whether its sequential fragment has been taken.
    pub fn is_taken(&self) -> bool {
        self.taken.load(Ordering::Acquire)
    }

    /// Gives up the transaction: the home core will not run it, participants skip it from now on, and the caller returns the
    /// shards that were lent. False if all have arrived already, or if one has begun to run its part; then it has to run.
    pub fn give_up(&self) -> bool {
        if let Work::Split(split) = &self.work
            && *split.begun.get_or_init(|| false)
        {
            return false;
        }
        let all = self.participants.len();
        let given_up = |arrived: usize| (arrived != all).then_some(arrived | GIVEN_UP);
        self.arrived
            .try_update(Ordering::SeqCst, Ordering::SeqCst, given_up)
            .is_ok()
    }

    /// Whether the home core has given it up.
    pub fn is_given_up(&self) -> bool {
        self.arrived.load(Ordering::SeqCst) & GIVEN_UP != 0
    }

    /// Whether all participants have arrived.
    pub fn is_complete(&self) -> bool {
        self.arrived.load(Ordering::Acquire) == self.participants.len()
    }

    /// The last split transaction on the lent shards that may not be committed; zero for none.
    pub fn uncommitted(&self) -> u64 {
        self.uncommitted.load(Ordering::SeqCst)
    }

    /// Whether it is complete and its shards are committed. Otherwise a crash could preserve its writes on one shard without
    /// what it has read or written on another.
    pub fn may_run(&self, commits: &Commits) -> bool {
        self.is_complete() && commits.includes(self.uncommitted())
    }

    /// Takes one lent shard, unless another core has.
    pub fn take_shard(&self, shard: usize) -> Option<Box<UnheldShard>> {
        assert!(
            self.is_complete() || self.is_given_up(),
            "it keeps its shards while it waits for others"
        );
        match self.outcome(shard).take_if(|_| !self.is_split())? {
            Outcome::Insertion(shard) => Some(shard),
            Outcome::Fragment(_) => unreachable!("the transaction is exclusive"),
        }
    }

    /// Takes the lent shards, in the order of the participants.
    pub fn take_shards(&self) -> Vec<Box<UnheldShard>> {
        let shards = self.participants.iter();
        shards
            .filter_map(|it| self.take_shard(usize::from(*it)))
            .collect()
    }
}
