//! Blocked keys: the clients that wait for data in a key, in the order of blocking, and which of these keys have changed.
//!
//! A blocked client is one `Waiter`, registered with every key that it waits for, on any number of shards. Whatever has an outcome
//! for the client (a shard with data, the timeout, CLIENT UNBLOCK, a disconnect) first claims it with one compare-and-swap, before
//! anything is popped. The winner removes the waiter from its keys; until then, a claimed waiter is skipped.
//!
//! Nothing here sends replies. A changed key is marked as ready. After the command, transaction or script that changed it, the
//! engine retries the requests of its waiters (`engine/clients/blocked.rs`).

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use hashbrown::{Equivalent, HashMap, HashSet};
use smallvec::SmallVec;

use slotwise_foundation::resp::request::{Caller, OwnedArgs};

/// Shorter queues are not purged of claimed waiters.
const COMPACT_MIN: usize = 32;

/// Keys become ready, and are served, in one order over all shards. Counted only while clients are blocked.
static READY_ORDER: AtomicU64 = AtomicU64::new(0);

/// What a blocked client waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaits {
    /// BLPOP, BRPOP, BLMPOP, BLMOVE and BRPOPLPUSH.
    List,
    /// BZPOPMIN, BZPOPMAX and BZMPOP.
    Zset,
    /// XREAD and XREADGROUP.
    Stream,
    /// TS.READ.
    Series,
}

impl Awaits {
    fn bit(self) -> u8 {
        1 << self as u8
    }
}

/// What a key with waiters holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holds {
    /// There is no such key.
    Nothing,
    /// A value that can serve clients of this kind.
    Served(Awaits),
    /// A value that serves no blocked client.
    Other,
}

/// What a command passes to `Shards::block` when it has to wait.
#[derive(Clone, Debug)]
pub struct Wait {
    /// The type of value that can serve it.
    pub awaits: Awaits,
    /// Indexes of the arguments that are the keys it waits for.
    pub keys: SmallVec<u32, 4>,
    /// Index of the argument that is the target key of BLMOVE. The target's shard must be held too when the client is
    /// served.
    pub target: Option<u32>,
    /// The timeout, in milliseconds on the monotonic clock; `None` to wait forever.
    pub until: Option<i64>,
    /// Also wake the client when a key is deleted, or replaced by another type: for XREADGROUP, whose group no longer exists
    /// then.
    pub wake_on_delete: bool,
    /// When to retry the request even if no key has changed, in Unix milliseconds: for XREADGROUP with CLAIM, which claims entries
    /// once they have been idle long enough.
    pub retry_at: Option<i64>,
    /// The request that is run when a key is ready, if it differs from the original: XREAD with the IDs that `$` stands for.
    /// The keys have the same argument indexes.
    pub again: Option<OwnedArgs>,
}

/// A blocked client, as seen by the shards of its keys.
#[derive(Debug)]
pub struct Waiter {
    over: AtomicBool,
    /// For each key, if there are several: whether it holds a value of another type than the client waits for. The key's own
    /// shard sets this, since the shard that serves the client may not have that key held.
    mistyped: Box<[AtomicBool]>,
    /// The core that serves its connection.
    pub home: u16,
    /// The connection there, as a `Place` token.
    pub connection: u64,
    /// Index of its command in the command table.
    pub command: u16,
    /// The request that is run when a key is ready.
    pub args: OwnedArgs,
    /// The client that sent it.
    pub caller: Caller,
    /// What the client waits for.
    pub wait: Wait,
}

impl Waiter {
    /// A waiter that has no outcome yet.
    pub fn new(
        home: usize,
        connection: u64,
        command: u16,
        args: OwnedArgs,
        caller: Caller,
        mut wait: Wait,
    ) -> Self {
        {
            // Keep each key once; there may be many.
            let args = args.args(caller);
            let mut known = HashSet::with_capacity(wait.keys.len());
            wait.keys
                .retain(|index| known.insert(args.get(*index as usize)));
        }
        let several = wait.keys.len() > 1;
        let mistyped = wait.keys.iter().filter(|_| several);
        Waiter {
            over: AtomicBool::new(false),
            mistyped: mistyped.map(|_| AtomicBool::new(false)).collect(),
            home: home as u16,
            connection,
            command,
            args,
            caller,
            wait,
        }
    }

    /// Claims the client: called before anything is done for it, and true for one caller only.
    pub fn win(&self) -> bool {
        self.over
            .compare_exchange(false, true, Ordering::AcqRel, Ordering::Acquire)
            .is_ok()
    }

    /// Whether the client has been claimed.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Acquire)
    }

    /// Whether key number `at` of `keys` holds a value of another type, as last reported by its shard.
    pub fn is_mistyped(&self, at: usize) -> bool {
        let noted = self.mistyped.get(at);
        noted.is_some_and(|noted| noted.load(Ordering::Acquire))
    }

    /// Whether any of its keys holds a value of another type.
    pub fn has_mistyped(&self) -> bool {
        (0..self.mistyped.len()).any(|at| self.is_mistyped(at))
    }

    /// Updates the type that one of its keys holds.
    fn note_type(&self, key: &[u8], holds: Holds) {
        let is_other = !matches!(holds, Holds::Nothing) && holds != Holds::Served(self.wait.awaits);
        let mut keys = self.keys();
        if !self.mistyped.is_empty()
            && let Some(at) = keys.position(|known| known == key)
        {
            self.mistyped[at].store(is_other, Ordering::Release);
        }
    }

    /// The keys it waits for, each once, in the order of the request.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        let args = self.args.args(self.caller);
        self.wait
            .keys
            .iter()
            .map(move |&index| args.get(index as usize))
    }
}

/// A key that has changed since its waiters were last served.
#[derive(Clone, Debug)]
pub struct Ready {
    /// Its position in the order of ready keys on all shards.
    pub order: u64,
    /// The database.
    pub db: u32,
    /// The key.
    pub key: Box<[u8]>,
    /// The shard that is missing to serve the first of its waiters, found by trying.
    pub needs: Option<u16>,
}

/// A write to a linked key whose shard was not held. Like a ready key, it reserves this shard until that one has been fetched.
#[derive(Debug)]
pub struct DeferredWrite {
    /// The shard of the key.
    pub needs: u16,
    /// The client whose request has caused it.
    pub caller: Caller,
    /// The write.
    pub command: OwnedArgs,
}

#[derive(Debug, Default)]
struct Queue {
    waiters: VecDeque<Arc<Waiter>>,
    /// The number of unclaimed waiters, as far as this shard knows.
    live: usize,
    /// How many of them must wake when the key is deleted (XREADGROUP).
    wake_on_delete: usize,
    /// The key is among the ready ones.
    ready: bool,
    /// When it becomes ready without a change.
    retry_at: Option<i64>,
    /// The types that its waiters have waited for so far, one bit for each.
    awaits: u8,
    /// Some of them have been told that the key holds a value of another type.
    mistyped: bool,
}

/// Finds a key without owning its name.
#[derive(Hash)]
struct Name<'a>(u32, &'a [u8]);

impl Equivalent<(u32, Box<[u8]>)> for Name<'_> {
    fn equivalent(&self, known: &(u32, Box<[u8]>)) -> bool {
        self.0 == known.0 && *self.1 == *known.1
    }
}

/// The keys of one shard for which clients are blocked. Most of these keys do not exist.
#[derive(Debug, Default)]
pub struct Blocked {
    by_key: HashMap<(u32, Box<[u8]>), Queue>,
    ready: VecDeque<Ready>,
    /// Writes that wait for other shards, oldest first.
    pub deferred: Vec<DeferredWrite>,
    /// Keys that become ready without a change, by the time of that.
    timed: BTreeSet<(i64, u32, Box<[u8]>)>,
    /// The number of keys with a waiter that must wake on deletion.
    wake_on_delete: usize,
}

impl Blocked {
    /// Whether no client waits for a key of this shard.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.by_key.is_empty()
    }

    /// Number of keys with waiters.
    #[inline]
    pub fn len(&self) -> usize {
        self.by_key.len()
    }

    /// The number of keys with a waiter that must wake on deletion.
    pub fn wake_on_delete(&self) -> usize {
        self.wake_on_delete
    }

    /// Whether changed keys have unserved waiters or deferred writes. Checked after every command, transaction and script.
    #[inline]
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty() | !self.deferred.is_empty()
    }

    /// Adds a waiter to the end of a key's queue.
    pub fn add(&mut self, db: u32, key: &[u8], waiter: &Arc<Waiter>) {
        let queue = self.by_key.entry((db, key.into())).or_default();
        if queue.waiters.len() > 2 * queue.live + COMPACT_MIN {
            queue.waiters.retain(|waiter| !waiter.is_over());
        }
        if queue.waiters.is_empty() {
            queue.waiters.reserve_exact(1); // most keys have one waiter
        }
        queue.waiters.push_back(waiter.clone());
        queue.live += 1;
        queue.awaits |= waiter.wait.awaits.bit();
        if waiter.wait.wake_on_delete {
            queue.wake_on_delete += 1;
            self.wake_on_delete += usize::from(queue.wake_on_delete == 1);
        }
        if let Some(at) = waiter.wait.retry_at {
            self.signal_at(db, key, at);
        }
    }

    /// Removes a claimed waiter from a key. The core that claimed it calls this once for each of its keys.
    pub fn remove(&mut self, db: u32, key: &[u8], waiter: &Waiter) {
        assert!(waiter.is_over(), "a waiter is claimed before its removal");
        let Some(queue) = self.by_key.get_mut(&Name(db, key)) else {
            return;
        };
        queue.live -= 1;
        if waiter.wait.wake_on_delete {
            queue.wake_on_delete -= 1;
            self.wake_on_delete -= usize::from(queue.wake_on_delete == 0);
        }
        if queue.live == 0 {
            if let Some(at) = queue.retry_at {
                self.timed.remove(&(at, db, key.into()));
            }
            self.by_key.remove(&Name(db, key));
            if slotwise_foundation::base::maps::is_sparse(self.by_key.len(), self.by_key.capacity())
            {
                self.by_key.shrink_to_fit();
            }
        }
    }

    /// Whether a client is blocked on a key.
    pub fn is_awaited(&self, db: usize, key: &[u8]) -> bool {
        !self.is_empty() && self.by_key.contains_key(&Name(db as u32, key))
    }

    /// Makes a key ready at `at` (Unix milliseconds), unless that happens earlier anyway, or no client waits for it.
    pub fn signal_at(&mut self, db: u32, key: &[u8], at: i64) {
        let Some(queue) = self.by_key.get_mut(&Name(db, key)) else {
            return;
        };
        if queue.retry_at.is_none_or(|known| at < known) {
            if let Some(known) = queue.retry_at.replace(at) {
                self.timed.remove(&(known, db, key.into()));
            }
            self.timed.insert((at, db, key.into()));
        }
    }

    /// The earliest time at which a key becomes ready without a change, in Unix milliseconds.
    pub fn next_retry(&self) -> Option<i64> {
        self.timed.first().map(|(at, ..)| *at)
    }

    /// Makes the keys ready whose time has come.
    pub fn signal_due(&mut self, now: i64) {
        while self.timed.first().is_some_and(|(at, ..)| *at <= now)
            && let Some((_, db, key)) = self.timed.pop_first()
        {
            if let Some(queue) = self.by_key.get_mut(&Name(db, &key)) {
                queue.retry_at = None;
            }
            self.signal(db as usize, &key);
        }
    }

    /// Marks a changed key as ready, if it has waiters.
    #[cold]
    pub fn signal(&mut self, db: usize, key: &[u8]) {
        if let Some(queue) = self.by_key.get_mut(&Name(db as u32, key))
            && !queue.ready
        {
            queue.ready = true;
            self.ready.push_back(Ready {
                order: READY_ORDER.fetch_add(1, Ordering::Relaxed),
                db: db as u32,
                key: key.into(),
                needs: None,
            });
        }
    }

    /// The same for all keys of a database that was emptied or swapped.
    pub fn signal_db(&mut self, db: usize) {
        let keys: Vec<Box<[u8]>> = self
            .by_key
            .keys()
            .filter(|(of, _)| *of == db as u32)
            .map(|(_, key)| key.clone())
            .collect();
        for key in keys {
            self.signal(db, &key);
        }
    }

    /// Clears the ready keys, after a rollback of the changes that made them ready.
    pub fn clear_ready(&mut self) {
        while self.take_ready().is_some() {}
        self.deferred.clear();
    }

    /// The position of the next ready key in the order of all shards.
    pub fn next_ready(&self) -> Option<u64> {
        self.ready.front().map(|ready| ready.order)
    }

    /// Takes the next ready key. If it changes while it is served, it becomes ready again.
    pub fn take_ready(&mut self) -> Option<Ready> {
        let ready = self.ready.pop_front()?;
        if let Some(queue) = self.by_key.get_mut(&Name(ready.db, &ready.key)) {
            queue.ready = false;
        }
        Some(ready)
    }

    /// Returns a key that could not be served with the held shards to the front of the ready queue.
    pub fn put_back(&mut self, ready: Ready) {
        let Some(queue) = self.by_key.get_mut(&Name(ready.db, &ready.key)) else {
            return; // all waiters have gone since
        };
        if std::mem::replace(&mut queue.ready, true) {
            self.ready
                .retain(|other| other.db != ready.db || other.key != ready.key);
        }
        self.ready.push_front(ready);
    }

    /// The other shards that are needed to serve the ready keys.
    pub fn needs(&self) -> impl Iterator<Item = u16> {
        let of_waiters = self.ready.iter().filter_map(|ready| ready.needs);
        of_waiters.chain(self.deferred.iter().map(|write| write.needs))
    }

    /// Begins to serve a key: drops the claimed waiters at the front, and tells the others whether the key has the wrong type.
    pub fn begin(&mut self, ready: &Ready, holds: Holds) {
        let Some(queue) = self.by_key.get_mut(&Name(ready.db, &ready.key)) else {
            return;
        };
        while queue.waiters.front().is_some_and(|first| first.is_over()) {
            queue.waiters.pop_front();
        }
        let is_mistyped = match holds {
            Holds::Nothing => false,
            Holds::Served(awaits) => queue.awaits != awaits.bit(),
            Holds::Other => true,
        };
        if std::mem::replace(&mut queue.mistyped, is_mistyped) || is_mistyped {
            let waiters = queue.waiters.iter();
            waiters.for_each(|waiter| waiter.note_type(&ready.key, holds));
        }
    }

    /// The first unclaimed waiter of a key from queue position `index` on, with its position.
    pub fn waiter(&self, ready: &Ready, mut index: usize) -> Option<(usize, Arc<Waiter>)> {
        let queue = self.by_key.get(&Name(ready.db, &ready.key))?;
        while let Some(waiter) = queue.waiters.get(index) {
            if !waiter.is_over() {
                return Some((index, waiter.clone()));
            }
            index += 1;
        }
        None
    }

    /// Whether the key has a waiter that must wake on deletion.
    pub fn wakes_on_delete(&self, ready: &Ready) -> bool {
        self.by_key
            .get(&Name(ready.db, &ready.key))
            .is_some_and(|queue| queue.wake_on_delete > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waiter(keys: &[&str], wake_on_delete: bool) -> Arc<Waiter> {
        let args: OwnedArgs = std::iter::once(&b"BLPOP"[..])
            .chain(keys.iter().map(|key| key.as_bytes()))
            .collect();
        let wait = Wait {
            awaits: Awaits::List,
            keys: (1..=keys.len() as u32).collect(),
            target: None,
            until: None,
            wake_on_delete,
            retry_at: None,
            again: None,
        };
        Arc::new(Waiter::new(0, 0, 0, args, Caller::default(), wait))
    }

    fn add(blocked: &mut Blocked, waiter: &Arc<Waiter>) {
        for key in waiter.keys() {
            blocked.add(0, key, waiter);
        }
    }

    fn end(blocked: &mut Blocked, waiter: &Arc<Waiter>) {
        assert!(waiter.win());
        for key in waiter.keys() {
            blocked.remove(0, key, waiter);
        }
    }

    #[test]
    fn one_of_many_wins_a_waiter() {
        let waiter = waiter(&["k"], false);
        let winners: usize = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..8)
                .map(|_| scope.spawn(|| usize::from(waiter.win())))
                .collect();
            threads
                .into_iter()
                .map(|thread| thread.join().unwrap())
                .sum()
        });
        assert_eq!(winners, 1);
        assert!(waiter.is_over());
    }

    #[test]
    fn a_key_is_ready_once_however_often_it_changes_and_only_while_somebody_waits() {
        let mut blocked = Blocked::default();
        blocked.signal(0, b"a");
        assert!(!blocked.has_ready());
        let (first, second) = (waiter(&["a", "b", "a"], false), waiter(&["a"], false));
        add(&mut blocked, &first);
        add(&mut blocked, &second);
        assert_eq!(blocked.len(), 2);
        for key in ["b", "a", "b", "c"] {
            blocked.signal(0, key.as_bytes());
        }
        blocked.signal(1, b"a");
        let ready = blocked.take_ready().unwrap();
        assert_eq!(&*ready.key, b"b");
        let ready = blocked.take_ready().unwrap();
        assert_eq!(&*ready.key, b"a");
        assert!(!blocked.has_ready());
        let (index, found) = blocked.waiter(&ready, 0).unwrap();
        assert!(Arc::ptr_eq(&found, &first), "first come, first served");
        end(&mut blocked, &first);
        let (_, found) = blocked.waiter(&ready, index).unwrap();
        assert!(Arc::ptr_eq(&found, &second));
        end(&mut blocked, &second);
        assert!(blocked.waiter(&ready, 0).is_none() && blocked.is_empty());
    }

    #[test]
    fn a_key_that_could_not_be_served_stays_first() {
        let mut blocked = Blocked::default();
        add(&mut blocked, &waiter(&["a", "b"], false));
        blocked.signal(0, b"a");
        blocked.signal(0, b"b");
        let mut ready = blocked.take_ready().unwrap();
        blocked.signal(0, b"a");
        ready.needs = Some(3);
        blocked.put_back(ready);
        assert_eq!(blocked.needs().collect::<Vec<_>>(), [3]);
        assert_eq!(&*blocked.take_ready().unwrap().key, b"a");
        assert_eq!(&*blocked.take_ready().unwrap().key, b"b");
        assert!(!blocked.has_ready());
    }

    #[test]
    fn a_key_becomes_ready_at_the_earliest_time_that_was_asked_for_while_somebody_waits() {
        let mut blocked = Blocked::default();
        blocked.signal_at(0, b"a", 5);
        assert!(blocked.next_retry().is_none());
        let waiter = waiter(&["a", "b"], false);
        add(&mut blocked, &waiter);
        for (key, at) in [("a", 20), ("a", 10), ("a", 30), ("b", 40)] {
            blocked.signal_at(0, key.as_bytes(), at);
        }
        blocked.signal_due(9);
        assert!(!blocked.has_ready());
        blocked.signal_due(35);
        assert_eq!(&*blocked.take_ready().unwrap().key, b"a");
        assert!(!blocked.has_ready() && blocked.next_retry().is_some());
        end(&mut blocked, &waiter);
        assert!(blocked.next_retry().is_none());
    }

    #[test]
    fn those_who_want_to_hear_of_deletions_are_counted() {
        let mut blocked = Blocked::default();
        let waiters = [
            waiter(&["a"], true),
            waiter(&["a", "b"], true),
            waiter(&["c"], false),
        ];
        waiters.iter().for_each(|waiter| add(&mut blocked, waiter));
        assert_eq!((blocked.len(), blocked.wake_on_delete()), (3, 2));
        waiters.iter().for_each(|waiter| end(&mut blocked, waiter));
        assert_eq!((blocked.len(), blocked.wake_on_delete()), (0, 0));
    }

    #[test]
    fn a_queue_does_not_keep_many_that_are_over() {
        let mut blocked = Blocked::default();
        let last = waiter(&["a"], false);
        add(&mut blocked, &last);
        for _ in 0..10_000 {
            let waiter = waiter(&["a"], false);
            add(&mut blocked, &waiter);
            end(&mut blocked, &waiter);
        }
        let queue = &blocked.by_key[&Name(0, b"a")];
        assert!(queue.live == 1 && queue.waiters.len() < 100);
    }
}
