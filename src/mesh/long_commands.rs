//! The commands that worker threads run, the keys that they lock, and who waits for them (`engine/request/long_command.rs`).

use std::any::Any;
use std::collections::HashMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, Weak};

use crate::base::accounting::InFlight;
use crate::base::in_flight::Reserved;
use crate::base::slot::Slot;
use crate::keyspace::pattern_watch::PatternWatch;
use crate::keyspace::pins::Pin;
use crate::resp::ErrorReply;
use crate::resp::request::{Key, OwnedArgs};
use crate::structures::entry::Text;

use super::sync::lock;

type Callback = Box<dyn FnOnce() + Send>;

/// The lock of all commands that read keys by pattern. With one lock each, overlapping commands could starve a writer.
pub const PATTERNS_LOCK: u64 = u64::MAX;

/// In a cluster, the lock that is held while a worker reads keys of a hash slot.
pub fn slot_lock(slot: Slot) -> u64 {
    PATTERNS_LOCK - 1 - u64::from(slot)
}

/// The locks of a server. Each is named by the hash of a key, which stops its writers, by the complement of that hash, which stops its
/// readers, or by a number that stands for the end of a command.
#[derive(Default)]
#[repr(align(128))]
pub struct KeyLocks {
    has_any: AtomicBool,
    /// The number of holders of each, and its waiters.
    held: Mutex<HashMap<u64, (usize, Vec<Callback>)>>,
    /// The number of guards that stop readers.
    exclusive: AtomicUsize,
    /// The keys whose writers wait for [`PATTERNS_LOCK`].
    patterns: Mutex<Vec<Weak<PatternWatch>>>,
    last_number: AtomicU64,
}

/// Holds locks until it is dropped.
pub struct Guard {
    locks: Arc<KeyLocks>,
    names: Vec<u64>,
    is_exclusive: bool,
}

impl KeyLocks {
    /// Whether any lock is held.
    #[inline]
    pub fn has_any(&self) -> bool {
        self.has_any.load(SeqCst)
    }

    /// A new name for a lock.
    pub fn next_number(&self) -> u64 {
        self.last_number.fetch_add(1, SeqCst)
    }

    /// Takes locks. They are shared, so this never waits.
    pub fn acquire(self: &Arc<Self>, names: Vec<u64>) -> Guard {
        let mut held = lock(&self.held);
        names
            .iter()
            .for_each(|name| held.entry(*name).or_default().0 += 1);
        self.has_any.store(!held.is_empty(), SeqCst);
        Guard {
            locks: self.clone(),
            names,
            is_exclusive: false,
        }
    }

    /// Locks a key against writers and readers.
    pub fn acquire_exclusive(self: &Arc<Self>, hash: u64) -> Guard {
        let mut guard = self.acquire(vec![hash, !hash]);
        guard.is_exclusive = true;
        self.exclusive.fetch_add(1, SeqCst);
        guard
    }

    /// Extends [`PATTERNS_LOCK`] to the keys of a watch, until that is dropped.
    pub fn add_patterns(&self, watch: &Arc<PatternWatch>) {
        watch.add_to(&mut lock(&self.patterns));
    }

    /// Whether [`PATTERNS_LOCK`] is held for one of these keys.
    pub fn is_locked_by_pattern(&self, keys: &[Key<'_>]) -> bool {
        let matches = |watch: Arc<PatternWatch>| keys.iter().any(|key| watch.matches(key.bytes));
        let is_covered = lock(&self.patterns)
            .iter()
            .filter_map(Weak::upgrade)
            .any(matches);
        is_covered && self.waiters(PATTERNS_LOCK).is_some()
    }

    /// Whether some key is locked against readers.
    #[inline]
    pub fn has_exclusive(&self) -> bool {
        self.exclusive.load(SeqCst) > 0
    }

    /// The number of waiters for a lock, if it is held.
    pub fn waiters(&self, name: u64) -> Option<usize> {
        lock(&self.held).get(&name).map(|it| it.1.len())
    }

    /// Calls `then` when a lock is released. False if it is not held.
    pub fn wait(&self, name: u64, then: Callback) -> bool {
        lock(&self.held)
            .get_mut(&name)
            .map(|it| it.1.push(then))
            .is_some()
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let (mut held, mut waiters) = (lock(&self.locks.held), Vec::new());
        for name in &self.names {
            let (holders, waiting) = held.get_mut(name).expect("it is held");
            *holders -= 1;
            if *holders == 0 {
                waiters.append(waiting);
                held.remove(name);
            }
        }
        self.locks
            .exclusive
            .fetch_sub(self.is_exclusive.into(), SeqCst);
        self.locks.has_any.store(!held.is_empty(), SeqCst);
        drop(held);
        waiters.into_iter().for_each(|then| then());
    }
}

/// A command of a fragment that has been passed to a worker.
pub struct LongCommand {
    /// The lock that the worker holds until it has set the outcome.
    pub number: u64,
    /// Index in the command table.
    pub command: u16,
    /// Its arguments.
    pub args: Arc<OwnedArgs>,
    /// The worker's result, and the clock ticks that it took.
    pub outcome: Arc<Mutex<Option<(Outcome, u64)>>>,
    /// The memory of its work and its result.
    pub memory: Arc<InFlight>,
    /// Its share of the allowance.
    pub reserved: Reserved,
    /// The clock ticks that it took before that.
    pub spent_before: u64,
    /// For a read: where its reply belongs in the fragment's output.
    pub at: usize,
    /// For a write, which has not run yet: what keeps its keys unchanged, and their versions.
    pub inputs: Option<(Arc<(Pin, Guard)>, Vec<Version>)>,
}

/// What a worker has produced.
pub enum Outcome {
    /// The pieces of a reply.
    Reply(Vec<Vec<u8>>),
    /// An error.
    Failed(ErrorReply),
    /// What a write stores.
    Prepared(Box<dyn Any + Send>),
}

/// Identifies the value of a key while it is pinned.
#[derive(PartialEq, Eq)]
pub enum Version {
    /// There is none.
    Missing,
    /// A large value at this address.
    Pinned(usize),
    /// A long string, which a write would replace.
    Shared(Text),
    /// A small value, serialized.
    Copied(Vec<u8>),
}
