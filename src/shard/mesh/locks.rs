//! The locks of long commands and MIGRATE, and who waits for them (`engine/request/long_command.rs`). Each shard has its own table, which
//! a request only consults if a filter says that its key may be locked.

use std::collections::HashMap;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use slotwise_foundation::base::slot::{SLOTS, Slot, shard_of};
use slotwise_foundation::resp::request::KeyHash;

use super::sync::lock;

type Callback = Box<dyn FnOnce() + Send>;

const SLOT_BITS: u32 = SLOTS.trailing_zeros();
const FILTER_CELLS: usize = 256;

/// The name of a lock: a number, and the hash slot whose shard has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lock(u64);

impl Lock {
    fn new(number: u64, slot: Slot) -> Lock {
        Lock(number << SLOT_BITS | u64::from(slot))
    }

    /// The lock for which writes to a key wait.
    pub fn against_writes(key: KeyHash) -> Lock {
        Lock::new(key.hash, key.slot)
    }

    /// The lock for which reads of a key wait.
    pub fn against_reads(key: KeyHash) -> Lock {
        Lock::new(!key.hash, key.slot)
    }

    /// The lock for which commands that may start a job on a key wait.
    pub fn against_jobs(key: KeyHash) -> Lock {
        Lock::new(key.hash ^ 1, key.slot)
    }

    /// The lock for which all writes with a key in this slot wait.
    pub fn against_slot_writes(slot: Slot) -> Lock {
        Lock::new(u64::MAX, slot)
    }

    /// The lock for which commands wait that may write keys of any slot without declaring them.
    pub fn against_undeclared_writes() -> Lock {
        Lock::new(u64::MAX - 1, 0)
    }
}

/// The locks of all shards.
#[repr(align(128))]
pub struct Locks {
    guards: AtomicUsize,
    last_job: AtomicU64,
    shards: Box<[Table]>,
}

#[repr(align(128))]
struct Table {
    /// The number of holders of the locks that map to each cell.
    filter: [AtomicU32; FILTER_CELLS],
    /// The number of holders of each lock, and its waiters.
    held: Mutex<HashMap<Lock, (usize, Vec<Callback>)>>,
}

/// Holds locks until it is dropped.
pub struct Guard(Arc<Locks>, Vec<Lock>);

impl Locks {
    /// The tables for this many shards.
    pub fn new(shards: usize) -> Locks {
        let table = |_| Table {
            filter: [const { AtomicU32::new(0) }; FILTER_CELLS],
            held: Mutex::default(),
        };
        Locks {
            guards: 0.into(),
            last_job: 0.into(),
            shards: (0..shards).map(table).collect(),
        }
    }

    /// Whether any lock is held.
    #[inline]
    pub fn has_any(&self) -> bool {
        self.guards.load(SeqCst) > 0
    }

    /// A new lock, whose release stands for the end of a job on this slot.
    pub fn for_job(&self, slot: Slot) -> Lock {
        Lock::new(self.last_job.fetch_add(1, SeqCst), slot)
    }

    /// Takes locks. They are shared, so this never waits.
    pub fn acquire(self: &Arc<Self>, names: Vec<Lock>) -> Guard {
        self.guards.fetch_add(1, SeqCst);
        for &name in &names {
            let (table, cell) = self.locate(name);
            cell.fetch_add(1, SeqCst);
            lock(&table.held).entry(name).or_default().0 += 1;
        }
        Guard(self.clone(), names)
    }

    /// The number of waiters for a lock, if it is held.
    pub fn waiters(&self, name: Lock) -> Option<usize> {
        self.with_waiters(name, |it| it.len())
    }

    /// Calls `then` when a lock is released. False if it is not held.
    pub fn wait(&self, name: Lock, then: Callback) -> bool {
        self.with_waiters(name, |it| it.push(then)).is_some()
    }

    fn with_waiters<T>(
        &self,
        name: Lock,
        visit: impl FnOnce(&mut Vec<Callback>) -> T,
    ) -> Option<T> {
        let (table, cell) = self.locate(name);
        (cell.load(SeqCst) > 0)
            .then(|| lock(&table.held).get_mut(&name).map(|it| visit(&mut it.1)))?
    }

    fn locate(&self, Lock(name): Lock) -> (&Table, &AtomicU32) {
        let table = &self.shards[shard_of((name % SLOTS as u64) as Slot, self.shards.len())];
        (
            table,
            &table.filter[(name >> SLOT_BITS) as usize % FILTER_CELLS],
        )
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        let (Guard(locks, names), mut waiters) = (&*self, Vec::new());
        for name in names {
            let (table, cell) = locks.locate(*name);
            let mut held = lock(&table.held);
            let (holders, waiting) = held.get_mut(name).expect("the lock is held");
            *holders -= 1;
            if *holders == 0 {
                waiters.append(waiting);
                held.remove(name);
            }
            cell.fetch_sub(1, SeqCst);
        }
        locks.guards.fetch_sub(1, SeqCst);
        waiters.into_iter().for_each(|then| then());
    }
}
