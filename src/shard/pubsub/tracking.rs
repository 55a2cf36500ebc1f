//! Client-side caching: which clients must be told that a key has changed (CLIENT TRACKING).
//!
//! Each shard remembers which clients, by number, have read which of its keys, and knows every tracking client and
//! every broadcast prefix of the server. The entries of a client that has gone are ignored when the key changes.
//!
//! `tracking-table-max-keys` limits the sum over all shards, which is kept in one shared counter. A shard updates it in batches
//! and at each tick, and never counts more keys than it has. So no key is evicted below the limit, and the sum exceeds the limit by
//! at most 1/256 until the next tick.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use hashbrown::{HashMap, HashTable};
use smallvec::SmallVec;

use crate::acl::User;
use slotwise_foundation::base::hash::hash;
use slotwise_foundation::base::in_flight::{Buffered, size_class};
use slotwise_foundation::base::maps::is_sparse;
use slotwise_foundation::resp::Reply;

/// Random places to look at for an entry to drop. After that the first entry found is dropped.
const DRAWS_MAX: usize = 64;
/// A shard may leave this fraction of its share of the limit out of the shared counter, and at most `SLACK_MAX` keys.
const SLACK_DIVISOR: u64 = 256;
const SLACK_MAX: u64 = 256;
/// The buckets that one step of a sweep visits.
const SWEEP_BUCKETS: usize = 4096;

/// Where a client is: its core, and the token of its place there.
pub type Whereabouts = (u16, u64);

/// The clients that have read a key.
pub type Readers = SmallVec<Tracker, 2>;

/// A client that tracks keys.
#[derive(Debug)]
pub struct Tracker {
    /// Its number.
    pub client: u64,
    /// Where it is.
    pub at: Whereabouts,
    /// Where the client is that gets the invalidations instead (CLIENT TRACKING REDIRECT).
    pub redirect: Option<Whereabouts>,
    /// It is told of all keys with its prefixes, not of those that it has read.
    pub bcast: bool,
    /// It is not told of its own changes.
    pub noloop: bool,
    /// Its prefixes in broadcast mode.
    pub prefixes: Vec<Box<[u8]>>,
    /// Its user in broadcast mode. This only identifies the user, whose permissions may have changed since.
    pub user: Option<Arc<User>>,
}

impl Tracker {
    /// The name of its user in broadcast mode.
    fn user_name(&self) -> Option<&[u8]> {
        self.user.as_deref().map(User::name)
    }

    /// A copy that addresses one invalidation. Cloning the `Arc` instead would write a reference count that all shards share.
    pub(super) fn without_prefixes(&self) -> Self {
        Tracker {
            prefixes: Vec::new(),
            user: None,
            ..*self
        }
    }
}

/// Clients that track all keys with one prefix.
#[derive(Clone, Debug)]
pub struct PrefixTrackers {
    prefix: Box<[u8]>,
    /// The clients that track this prefix, sorted by the names of their users, so that the keys are filtered once for each user.
    pub trackers: Vec<Arc<Tracker>>,
}

#[derive(Debug)]
struct Entry {
    key: Box<[u8]>,
    clients: SmallVec<u64, 2>,
}

/// Which clients must be told of changes on one shard.
#[derive(Debug, Default)]
pub struct Tracking {
    trackers: HashMap<u64, Arc<Tracker>>,
    /// In the order of their prefixes.
    groups: Vec<Arc<PrefixTrackers>>,
    table: HashTable<Entry>,
    items: usize,
    /// The number of keys that all shards have published.
    total: Arc<AtomicU64>,
    /// This shard's part of `total`.
    published: u64,
    /// How many more keys than that it may have.
    slack: u64,
    /// During a sweep over all keys: the next bucket. The sweep starts again whenever the entries move.
    sweep: Option<usize>,
}

impl Tracking {
    /// An empty table that counts its keys in `total`, together with the other shards.
    pub fn new(total: Arc<AtomicU64>) -> Self {
        Tracking {
            total,
            ..Tracking::default()
        }
    }

    /// A client begins to track keys, tracks them in another way, or ends.
    pub fn set(&mut self, client: u64, tracker: Option<Arc<Tracker>>) {
        if let Some(old) = self.trackers.remove(&client) {
            // The prefixes are sorted. Removing the last group first moves the fewest others.
            for prefix in old.prefixes.iter().rev() {
                self.leave(prefix, &old);
            }
        }
        if let Some(tracker) = tracker {
            for prefix in &tracker.prefixes {
                self.join(prefix, &tracker);
            }
            self.trackers.insert(client, tracker);
        }
        if self.trackers.is_empty() {
            self.clear();
        }
    }

    fn leave(&mut self, prefix: &[u8], tracker: &Arc<Tracker>) {
        let place = self
            .groups
            .binary_search_by(|group| (*group.prefix).cmp(prefix));
        let place = place.expect("a tracker is in the groups of its prefixes");
        // A group is only copied while a pending invalidation refers to it.
        let trackers = &mut Arc::make_mut(&mut self.groups[place]).trackers;
        trackers.retain(|other| !Arc::ptr_eq(other, tracker));
        if trackers.is_empty() {
            self.groups.remove(place);
        }
    }

    fn join(&mut self, prefix: &[u8], tracker: &Arc<Tracker>) {
        let place = self
            .groups
            .binary_search_by(|group| (*group.prefix).cmp(prefix));
        let mut trackers = match place {
            Ok(at) => std::mem::take(&mut Arc::make_mut(&mut self.groups[at]).trackers),
            Err(_) => Vec::new(),
        };
        let position = trackers.partition_point(|other| other.user_name() <= tracker.user_name());
        trackers.insert(position, tracker.clone());
        let group = Arc::new(PrefixTrackers {
            prefix: prefix.into(),
            trackers,
        });
        match place {
            Ok(at) => self.groups[at] = group,
            Err(at) => self.groups.insert(at, group),
        }
    }

    /// Whether any client tracks anything.
    pub fn is_active(&self) -> bool {
        !self.trackers.is_empty()
    }

    /// All tracking clients.
    pub fn trackers(&self) -> impl Iterator<Item = &Arc<Tracker>> {
        self.trackers.values()
    }

    /// A client has read a key.
    pub fn remember(&mut self, client: u64, key: &[u8]) {
        // The client may have ended while its last command was under way.
        if self
            .trackers
            .get(&client)
            .is_none_or(|tracker| tracker.bcast)
        {
            return;
        }
        if self.sweep.is_some() && self.table.len() == self.table.capacity() {
            self.begin_sweep();
        }
        let same = |entry: &Entry| *entry.key == *key;
        let entry = self
            .table
            .entry(hash(key), same, |entry| hash(&entry.key))
            .or_insert_with(|| Entry {
                key: key.into(),
                clients: SmallVec::new(),
            })
            .into_mut();
        if !entry.clients.contains(&client) {
            entry.clients.push(client);
            self.items += 1;
            self.publish_if_due();
        }
    }

    /// Forgets which clients have read a key; returns those that must be told.
    pub fn forget(&mut self, key: &[u8]) -> Readers {
        let Some(readers) = self.remove(key) else {
            return Readers::new();
        };
        self.publish_if_due();
        readers
    }

    /// Begins a sweep over all remembered keys.
    pub fn begin_sweep(&mut self) {
        self.sweep = (!self.table.is_empty()).then_some(0);
    }

    /// Whether a sweep has keys left.
    pub fn is_sweeping(&self) -> bool {
        self.sweep.is_some()
    }

    /// Forgets the selected ones among the next keys of a sweep, and returns each with the clients that must be told.
    pub fn continue_sweep(
        &mut self,
        is_selected: impl Fn(&[u8]) -> bool,
    ) -> Vec<(Box<[u8]>, Readers)> {
        let Some(first) = self.sweep else {
            return Vec::new();
        };
        let end = first + SWEEP_BUCKETS;
        self.sweep = (end < self.table.num_buckets()).then_some(end);
        let entries = (first..end).filter_map(|bucket| self.table.get_bucket(bucket));
        let selected = entries.filter(|entry| is_selected(&entry.key));
        let keys: Vec<_> = selected.map(|entry| entry.key.clone()).collect();
        let with_readers = |key: Box<[u8]>| {
            let readers = self.forget(&key);
            (key, readers)
        };
        keys.into_iter().map(with_readers).collect()
    }

    /// Sets this shard's equal share of the limit, if there is one. It decides how exact the shared counter is.
    pub fn set_share(&mut self, share: Option<u64>) {
        self.slack = share.map_or(SLACK_MAX, |it| SLACK_MAX.min(it / SLACK_DIVISOR));
        self.publish_if_due();
    }

    /// Makes this shard's part of the shared counter exact.
    pub fn publish(&mut self) {
        self.publish_as(self.keys() as u64);
    }

    fn publish_if_due(&mut self) {
        let keys = self.keys() as u64;
        if !(self.published..=self.published + self.slack).contains(&keys) {
            self.publish_as(keys.saturating_sub(self.slack / 2)); // leaves room in both directions
        }
    }

    fn publish_as(&mut self, keys: u64) {
        if keys != self.published {
            self.total
                .fetch_add(keys.wrapping_sub(self.published), Relaxed);
            self.published = keys;
        }
    }

    /// Whether all shards together have published more than `limit` keys. Zero means no limit.
    pub fn exceeds(&self, limit: u64) -> bool {
        limit > 0 && self.total.load(Relaxed) > limit
    }

    /// Evicts a random key if all shards together exceed `limit`; returns it with the clients that must be told.
    pub fn evict(
        &mut self,
        limit: u64,
        chance: impl FnMut() -> u64,
    ) -> Option<(Box<[u8]>, Readers)> {
        let unpublished = self.keys() as u64 - self.published;
        if limit == 0 || self.total.load(Relaxed) + unpublished <= limit {
            return None;
        }
        let key = self.any_key(chance)?;
        if unpublished == 0 {
            // Claims a batch of the excess atomically, so that shards evicting concurrently stop exactly at the limit.
            let most = self.published.min(self.slack + 1);
            let claim = |total: u64| (total > limit).then(|| total - most.min(total - limit));
            let total = self.total.try_update(Relaxed, Relaxed, claim).ok()?;
            self.published -= most.min(total - limit);
        }
        let readers = self.remove(&key).expect("the key was drawn from the table");
        Some((key, readers))
    }

    /// Removes a key's entry. The caller updates `total`.
    fn remove(&mut self, key: &[u8]) -> Option<Readers> {
        let same = |entry: &Entry| *entry.key == *key;
        let entry = self.table.find_entry(hash(key), same).ok()?;
        let (entry, _) = entry.remove();
        self.items -= entry.clients.len();
        if is_sparse(self.table.len(), self.table.capacity()) {
            self.table.shrink_to_fit(|entry| hash(&entry.key));
            self.sweep = self.sweep.and(Some(0));
        }
        let known = entry.clients.iter().filter_map(|id| self.trackers.get(id));
        let readers = known.filter(|tracker| !tracker.bcast);
        Some(readers.map(|it| it.without_prefixes()).collect())
    }

    /// The groups whose prefix a key has, the shortest first.
    pub fn groups_of(&self, key: &[u8]) -> impl Iterator<Item = &Arc<PrefixTrackers>> {
        let mut found: SmallVec<&Arc<PrefixTrackers>, 4> = SmallVec::new();
        let mut candidates = &self.groups[..];
        let mut stem = key;
        // A prefix of the stem that sorts before some other prefix, which is not above the stem, is shared by both. So each round
        // takes the last candidate that is not above the stem, and shortens the stem to what the two have in common.
        loop {
            let end = candidates.partition_point(|group| *group.prefix <= *stem);
            let Some((last, earlier)) = candidates[..end].split_last() else {
                return found.into_iter().rev();
            };
            let pairs = last.prefix.iter().zip(stem);
            let shared = pairs.take_while(|(one, other)| one == other).count();
            if shared == last.prefix.len() {
                found.push(last);
            }
            candidates = earlier;
            stem = &stem[..shared];
        }
    }

    /// A random key that is remembered; `None` when there is none.
    fn any_key(&self, mut chance: impl FnMut() -> u64) -> Option<Box<[u8]>> {
        let places = self.table.num_buckets() as u64;
        let drawn = (0..DRAWS_MAX).find_map(|_| {
            let place = chance() % places.max(1);
            self.table.get_bucket(place as usize)
        });
        let entry = drawn.or_else(|| self.table.iter().next());
        entry.map(|entry| entry.key.clone())
    }

    /// Forgets what has been read.
    pub fn clear(&mut self) {
        self.publish_as(0);
        self.table = HashTable::new();
        self.items = 0;
        self.sweep = None;
    }

    /// How many keys are remembered.
    pub fn keys(&self) -> usize {
        self.table.len()
    }

    /// How many keys are remembered, each as often as there are clients.
    pub fn items(&self) -> usize {
        self.items
    }

    /// How many prefixes are broadcast.
    pub fn prefixes(&self) -> usize {
        self.groups.len()
    }
}

/// How a client is sent an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// By a push message: RESP3.
    Push,
    /// By a message on the channel `__redis__:invalidate`: RESP2, on behalf of another client.
    Message,
}

/// Names of keys that are no longer valid, encoded for clients.
#[derive(Debug)]
pub struct Invalidation {
    keys: Option<Box<[Box<[u8]>]>>,
    encoded: [OnceLock<(Buffered, Box<[u8]>)>; 2],
    memory: Buffered,
}

impl Invalidation {
    /// Of these keys, or of all.
    pub fn new(keys: Option<Vec<Box<[u8]>>>) -> Self {
        /// Its reference counts, and its entry in a queue.
        const OVERHEAD: usize = 96;
        let names = keys
            .iter()
            .flatten()
            .map(|key| size_class(key.len()) + size_of_val(key));
        Invalidation {
            memory: Buffered::new(size_of::<Self>() + OVERHEAD + names.sum::<usize>()),
            keys: keys.map(Vec::into_boxed_slice),
            encoded: Default::default(),
        }
    }

    /// Its bytes.
    pub fn bytes(&self, form: Form) -> &[u8] {
        let (_, bytes) = self.encoded[form as usize].get_or_init(|| {
            let mut out = Vec::new();
            let mut reply = Reply::new(&mut out, form == Form::Push);
            match form {
                Form::Push => {
                    reply.push(2);
                    reply.bulk(b"invalidate");
                }
                Form::Message => {
                    reply.array(3);
                    reply.bulk(b"message");
                    reply.bulk(b"__redis__:invalidate");
                }
            }
            match &self.keys {
                None => reply.null(),
                Some(keys) => {
                    reply.array(keys.len());
                    keys.iter().for_each(|key| reply.bulk(key));
                }
            }
            (Buffered::new(size_class(out.len())), out.into())
        });
        bytes
    }

    /// Bytes of memory it takes, about.
    pub fn size(&self) -> usize {
        self.memory.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tracker(client: u64, prefixes: &[&str]) -> Option<Arc<Tracker>> {
        Some(Arc::new(Tracker {
            client,
            at: (0, client),
            redirect: None,
            bcast: !prefixes.is_empty(),
            noloop: false,
            prefixes: prefixes.iter().map(|one| one.as_bytes().into()).collect(),
            user: None,
        }))
    }

    fn clients(all: &[impl std::borrow::Borrow<Tracker>]) -> Vec<u64> {
        all.iter().map(|it| it.borrow().client).collect()
    }

    #[test]
    fn who_has_read_a_key_is_told_once_unless_gone() {
        let mut tracking = Tracking::default();
        for client in 1..=3 {
            tracking.set(client, tracker(client, &[]));
            tracking.remember(client, b"k");
            tracking.remember(client, b"k");
        }
        tracking.remember(4, b"k");
        assert_eq!((tracking.keys(), tracking.items()), (1, 3));
        tracking.set(2, None);
        assert_eq!(clients(&tracking.forget(b"k")), [1, 3]);
        assert!(tracking.forget(b"k").is_empty());
        tracking.remember(1, b"k");
        tracking.set(1, None);
        tracking.set(3, None);
        assert_eq!((tracking.keys(), tracking.is_active()), (0, false));
    }

    #[test]
    fn prefixes_have_groups() {
        let mut tracking = Tracking::default();
        tracking.set(1, tracker(1, &["a", "b"]));
        tracking.set(2, tracker(2, &["ab", "b"]));
        let of = |tracking: &Tracking, key: &[u8]| -> Vec<Vec<u64>> {
            tracking
                .groups_of(key)
                .map(|group| clients(&group.trackers))
                .collect()
        };
        assert_eq!(of(&tracking, b"abc"), [vec![1], vec![2]]);
        assert_eq!(of(&tracking, b"bc"), [vec![1, 2]]);
        assert!(of(&tracking, b"c").is_empty());
        assert_eq!(tracking.prefixes(), 3);
        tracking.set(1, None);
        assert_eq!(
            (of(&tracking, b"bc"), tracking.prefixes()),
            (vec![vec![2]], 2)
        );
    }

    #[test]
    fn any_remembered_key_may_be_drawn() {
        let mut tracking = Tracking::default();
        tracking.set(1, tracker(1, &[]));
        assert!(tracking.any_key(|| 5).is_none());
        for n in 0..100u8 {
            tracking.remember(1, &[n]);
        }
        let (mut seed, mut drawn) = (1u64, std::collections::HashSet::new());
        for _ in 0..2000 {
            let key = tracking.any_key(|| {
                seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                seed >> 33
            });
            drawn.insert(key.unwrap());
        }
        assert_eq!(drawn.len(), 100);
    }

    #[test]
    fn each_form_has_its_bytes() {
        let some = Invalidation::new(Some(vec![Box::from(&b"k"[..])]));
        assert_eq!(
            some.bytes(Form::Push),
            b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"
        );
        let all = Invalidation::new(None);
        assert_eq!(all.bytes(Form::Push), b">2\r\n$10\r\ninvalidate\r\n_\r\n");
        assert_eq!(
            all.bytes(Form::Message),
            b"*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n$-1\r\n"
        );
    }

    #[test]
    fn an_invalidation_leaves_the_reference_count_of_its_tracker_alone() {
        let (mut tracking, shared) = (Tracking::default(), tracker(1, &[]).unwrap());
        tracking.set(1, Some(shared.clone()));
        tracking.remember(1, b"k");
        let readers = tracking.forget(b"k");
        assert_eq!((readers.len(), Arc::strong_count(&shared)), (1, 2));
    }

    #[test]
    fn shards_keep_the_limit_and_rarely_write_the_shared_counter() {
        const LIMIT: u64 = 40_000;
        let total = Arc::<AtomicU64>::default();
        let mut shards = [(); 2].map(|()| Tracking::new(total.clone()));
        for shard in &mut shards {
            shard.set(1, tracker(1, &[]));
            shard.set_share(Some(LIMIT / 2));
        }
        let sum = |shards: &[Tracking]| shards.iter().map(|it| it.keys() as u64).sum::<u64>();
        let (mut random, mut last, mut writes) =
            (slotwise_foundation::base::random::Random::new(1), 0, 0);
        let mut observe = || {
            let now = total.load(Relaxed);
            writes += u64::from(std::mem::replace(&mut last, now) != now);
        };
        for _ in 0..4 * LIMIT {
            let (at, key) = (random.below(2) as usize, random.below(LIMIT).to_le_bytes());
            match random.below(4) {
                0 => drop(shards[at].forget(&key)),
                _ => shards[at].remember(1, &key),
            }
            observe();
            while shards[at].evict(LIMIT, || random.next_u64()).is_some() {
                assert!(sum(&shards) >= LIMIT);
                observe();
            }
            assert!(sum(&shards) <= LIMIT + LIMIT / SLACK_DIVISOR);
        }
        shards.iter_mut().for_each(Tracking::publish);
        while shards[0]
            .evict(LIMIT - 5000, || random.next_u64())
            .is_some()
        {
            observe();
        }
        assert_eq!(sum(&shards), LIMIT - 5000);
        assert!(writes < LIMIT / 20, "{writes}");
        shards.iter_mut().for_each(Tracking::clear);
        assert_eq!(total.load(Relaxed), 0);
    }
}
