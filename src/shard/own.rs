//! The shard itself, and what happens around a change: watches, effects, freeing.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use crate::base::clock::Moment;
use crate::base::random::Random;
use crate::cluster::SlotMap;
use crate::config::Config;
use crate::effect::Effects;
use crate::keyspace::blocked::Blocked;
use crate::keyspace::watch::{WatchToken, Watched};
use crate::keyspace::{Db, KeyEntry, Keyspace, Remains, TEXT_AT_ONCE_MAX, Value};
use crate::mesh::flow::Flow;
use crate::persistence::Status;
use crate::persistence::aof::log::Log;
use crate::persistence::rdb::Restoring;
use crate::pubsub::{News, Topic};
use crate::resp::Lent;
use crate::resp::request::Key;
use crate::script::Scripts;
use crate::structures::quicklist;

use super::evict::Evictor;
use super::hot_keys::HotKeys;
use super::hottest::Hottest;
use super::keepers::Keepers;
use super::slot_costs::SlotCosts;
use super::steps::Steps;
use super::transfers::Transfers;
use super::weight::Weight;

/// Values with at most this many elements are freed at once; larger ones in steps between requests.
pub const FREE_AT_ONCE_MAX: usize = 64;
/// The same for the nodes of a list, each of which is an allocation for many elements.
const NODES_AT_ONCE_MAX: usize = 16;

/// Elements in one lazy-free batch.
const FREE_STEP: usize = 256;
/// Each iteration of the event loop frees one more batch for this many waiting values, up to `FREE_STEPS_MAX`.
const WAITING_PER_FREE_STEP: usize = 4;
const FREE_STEPS_MAX: usize = 256;

/// Most remembered keys of tracking clients that are dropped at a time when there are too many.
pub const FORGET_STEP: usize = 1024;

/// Event classes of keyspace notifications (`notify-keyspace-events`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the classes are Redis's
pub enum Class {
    Generic,
    String,
    List,
    Set,
    Hash,
    Zset,
    Stream,
    Module,
    Expired,
    Evicted,
    New,
    Miss,
    Overwritten,
    TypeChanged,
}

impl Class {
    /// Its bit in `notify-keyspace-events`.
    #[inline]
    const fn bit(self) -> u32 {
        1 << match self {
            Class::Generic => 2,
            Class::String => 3,
            Class::List => 4,
            Class::Set => 5,
            Class::Hash => 6,
            Class::Zset => 7,
            Class::Expired => 8,
            Class::Evicted => 9,
            Class::Stream => 10,
            Class::Miss => 11,
            Class::Module => 13,
            Class::New => 14,
            Class::Overwritten => 15,
            Class::TypeChanged => 16,
        }
    }
}

/// What a shard counts about itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardStats {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys deleted because they had expired.
    pub expired: u64,
    /// Fields of hashes removed because they had expired.
    pub expired_fields: u64,
    /// Keys deleted to free memory.
    pub evicted: u64,
    /// Values freed in steps.
    pub lazy_freed: u64,
}

/// One core's share of the data.
pub struct Shard {
    /// Which shard this is.
    pub index: usize,
    /// The databases.
    pub keyspace: Keyspace,
    /// Records what was done, for logs and replicas.
    pub effects: Effects,
    /// The append-only file, if there is one.
    pub log: Option<Box<Log>>,
    /// The connection to the replication stream, if there is one.
    pub flow: Option<Box<Flow>>,
    /// Watched keys.
    pub watched: Watched,
    /// Keys that blocked clients wait for.
    pub blocked: Blocked,
    /// The sequence number of the last split transaction that its log depends on, until that is known to be committed
    /// (`mesh/commits.rs`); zero for none.
    pub uncommitted: u64,
    /// Messages and events for clients.
    pub news: News,
    /// Long strings that belong into the reply of the running command. The reply refers to them instead of copying them.
    pub lent: Vec<Lent>,
    /// The rest of that reply, if it was too long to be written at once.
    pub unfinished: Option<Box<dyn Steps>>,
    /// The new value of the string that the next command changes, if it was prepared in steps.
    pub made: Option<Vec<u8>>,
    /// Unix milliseconds of the running batch or transaction, used for expiry. It only goes back if the system's clock is set
    /// back.
    pub now: i64,
    /// The same time on the steady clock, which never goes back: for time-outs.
    pub steady_ms: i64,
    /// Random numbers.
    pub random: Random,
    /// The configuration, as of the last change.
    pub config: Arc<Config>,
    /// Counters.
    pub stats: ShardStats,
    /// The state of snapshots, shared by all threads that write or load them.
    pub snapshots: Arc<Status>,
    /// The keys that clients ask for most, on all shards.
    pub hottest: Arc<Hottest>,
    /// The function libraries, which all shards share.
    pub scripts: Arc<Scripts>,
    /// Reads leave access clocks unchanged and expired keys stay (a paused server, an import).
    pub expiry_paused: bool,
    /// A log or a primary's stream is replayed: no key counts as expired, since the log or stream contains the deletions.
    pub replaying: bool,
    /// The server is a replica: reads do not find expired keys, but the primary deletes them.
    pub follows: bool,
    /// On a replica that accepts writes from clients: keys that got their expiry from these. The primary does not know them, so
    /// they are deleted here when they expire.
    pub own_expiries: HashSet<(u32, Box<[u8]>)>,
    /// In cluster mode: which node owns which slot, as this shard was last told.
    pub slot_map: Option<Arc<SlotMap>>,
    /// The atomic slot migrations that it takes part in.
    pub transfers: Transfers,
    /// The cost of each slot, if it is measured (cluster-slot-stats-enabled).
    pub slot_costs: Option<Box<SlotCosts>>,
    /// This shard's part of the last session of HOTKEYS.
    pub(super) hot_keys: Option<Box<HotKeys>>,
    /// The cost of commands is measured, for their slots or for their keys.
    pub(super) is_charging: bool,
    /// A full copy that is being received.
    pub incoming: Option<Box<Keyspace>>,
    /// The value for the RESTORE that runs next, if it was decoded in advance because of its size.
    pub decoded: Option<Box<Restoring>>,
    /// The core sleeps for longer because no key here has an expiry: a core that sets one must wake it.
    pub core_rests: bool,
    /// When its own core last did background work on it, in milliseconds on the steady clock.
    pub maintained_ms: i64,
    /// Keys also expire in the background (DEBUG SET-ACTIVE-EXPIRE), not only when a command finds them.
    pub expires_actively: bool,
    /// Values to be freed in steps.
    garbage: Vec<Garbage>,
    /// The state of eviction.
    pub(super) evictor: Evictor,
    /// The estimated size of its keys.
    pub(super) weight: Weight,
    /// The walk of the running snapshot and the undo log of the running script, if there is one of them.
    pub(super) keepers: Option<Box<Keepers>>,
    /// The box of `keepers` while there is neither, to be used again.
    pub(super) resting_keepers: Option<Box<Keepers>>,
    /// Number of consecutive walks that were aborted.
    pub(super) unfinished_walks: u8,
}

enum Garbage {
    Value(Remains),
    Db(Box<Db>),
}

/// A shard without its keyspace, for what happens around a key while a reference into the keyspace is held. With it, a look-up
/// can delete an expired key at once, or use what it has found, with a single search.
pub(super) struct Beside<'a> {
    pub(super) now: i64,
    pub(super) expiry_paused: bool,
    pub(super) replaying: bool,
    pub(super) follows: bool,
    pub(super) config: &'a Config,
    pub(super) random: &'a mut Random,
    pub(super) stats: &'a mut ShardStats,
    effects: &'a mut Effects,
    watched: &'a mut Watched,
    blocked: &'a mut Blocked,
    news: &'a mut News,
    garbage: &'a mut Vec<Garbage>,
    keepers: &'a mut Option<Box<Keepers>>,
}

/// The command that logs and replicas get when the server itself deletes a key.
pub(super) fn gone(lazily: bool) -> &'static [u8] {
    if lazily { b"UNLINK" } else { b"DEL" }
}

impl Beside<'_> {
    /// Handles an expired entry that was taken out of the keyspace, which is no effect of the running command.
    #[cold]
    pub(super) fn on_expired(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        self.release(db, entry);
        self.stats.expired += 1;
        let word = gone(self.config.lazyfree_lazy_expire);
        self.effects.record_aside(db, &[word, key.bytes]);
        self.watched.touch_expired(db, key.bytes);
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
        self.news.changed(key.bytes, true);
        self.notify(db, key, Class::Expired, "expired");
    }

    /// Handles a read command that has not found its key.
    #[inline]
    pub(super) fn on_missed(&mut self, db: usize, key: &Key<'_>) {
        self.stats.misses += 1;
        self.notify(db, key, Class::Miss, "keymiss");
    }

    /// Tells clients that cache this key that something other than a command has changed it.
    pub(super) fn news_changed(&mut self, key: &Key<'_>) {
        self.news.changed(key.bytes, true);
    }

    /// Handles an entry that was evicted, which is no effect of any command.
    #[cold]
    pub(super) fn on_evicted(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        self.release(db, entry);
        self.stats.evicted += 1;
        let word = gone(self.config.lazyfree_lazy_eviction);
        self.effects.record_aside(db, &[word, key.bytes]);
        self.heed(db, key);
        self.news.changed(key.bytes, true);
        self.notify(db, key, Class::Evicted, "evicted");
    }

    /// Handles a changed key: breaks the watches on it, and marks it as ready, so that clients blocked on it are served when
    /// the running unit ends.
    #[cold]
    pub(super) fn heed(&mut self, db: usize, key: &Key<'_>) {
        if !self.watched.is_empty() {
            self.watched.touch(db, key.bytes);
        }
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
    }

    /// Called before an entry changes, a string perhaps only in `bytes` or at its end: a walk may have to write it first, and an
    /// undo log to note it.
    #[inline]
    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Option<Range<usize>>,
    ) {
        if let Some(keepers) = self.keepers {
            keepers.before_change(db, entry, bytes, self.config, self.now);
        }
    }

    /// The same for a change of only the expiry.
    #[inline]
    pub(super) fn before_expiry_change(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some(keepers) = self.keepers {
            keepers.before_expiry_change(db, entry, self.config, self.now);
        }
    }

    /// Called before a string is overwritten. False if it must not be, because a walk or an undo log still needs all of it.
    #[inline]
    pub(super) fn before_overwrite(&mut self, db: usize, entry: &mut KeyEntry) -> bool {
        match self.keepers {
            Some(keepers) => keepers.before_overwrite(db, entry, self.config, self.now),
            None => true,
        }
    }

    /// Called before a key is inserted that does not exist.
    #[inline]
    pub(super) fn before_insert(&mut self, db: usize, key: &Key<'_>) {
        if let Some(keepers) = self.keepers {
            keepers.before_insert(db, key.bytes);
        }
    }

    /// Frees an entry that was taken out of `db`, unless a walk or an undo log still needs it. A big value is freed in steps.
    pub(super) fn release(&mut self, db: usize, mut entry: KeyEntry) {
        if let Some(keepers) = self.keepers {
            match keepers.release(db, entry, self.config, self.now) {
                Some(left) => entry = left,
                None => return,
            }
        }
        self.free_value(&mut entry);
    }

    /// Frees the value of an entry that is about to be replaced, if it is big: in steps.
    #[inline]
    pub(super) fn free_value(&mut self, entry: &mut KeyEntry) {
        if let Some(remains) = Remains::of(entry, FREE_AT_ONCE_MAX) {
            self.garbage.push(Garbage::Value(remains));
        }
    }

    /// See `Shard::notify`.
    #[inline]
    pub(super) fn notify(&mut self, db: usize, key: &Key<'_>, class: Class, event: &'static str) {
        if self.news.wants(class.bit()) {
            self.news.event(db, event, key.bytes);
        }
    }
}

impl Shard {
    /// An empty shard.
    pub fn new(index: usize, shards: usize, config: Arc<Config>, seed: u64) -> Self {
        let mut shard = Shard {
            index,
            keyspace: Keyspace::new(index, shards, config.databases as usize),
            effects: Effects::default(),
            log: None,
            flow: None,
            watched: Watched::default(),
            blocked: Blocked::default(),
            uncommitted: 0,
            news: News::default(),
            lent: Vec::new(),
            unfinished: None,
            made: None,
            now: 0,
            steady_ms: 0,
            random: Random::new(seed ^ (index as u64) << 32),
            config,
            stats: ShardStats::default(),
            snapshots: Arc::default(),
            hottest: Arc::default(),
            scripts: Arc::default(),
            expiry_paused: false,
            replaying: false,
            follows: false,
            own_expiries: HashSet::new(),
            slot_map: None,
            transfers: Transfers::default(),
            slot_costs: None,
            hot_keys: None,
            is_charging: false,
            incoming: None,
            decoded: None,
            core_rests: false,
            maintained_ms: 0,
            expires_actively: true,
            garbage: Vec::new(),
            evictor: Evictor::default(),
            weight: Weight::default(),
            keepers: None,
            resting_keepers: None,
            unfinished_walks: 0,
        };
        shard.news.set_events(shard.config.notify_keyspace_events);
        shard.count_costs();
        shard
    }

    /// Records the effect of the running command as the deletion of this key, because it has expired.
    pub fn record_end(&mut self, db: usize, key: &Key<'_>) {
        let word = gone(self.config.lazyfree_lazy_expire);
        self.effects.record(db, &[word, key.bytes]);
    }

    /// Records the effect of the running command, which is not DEL, as the deletion of this key.
    pub fn record_removal(&mut self, db: usize, key: &Key<'_>) {
        let word = gone(self.config.lazyfree_lazy_server_del);
        self.effects.record(db, &[word, key.bytes]);
    }

    /// Applies a new configuration.
    pub fn configure(&mut self, config: &Arc<Config>) {
        if !Arc::ptr_eq(&self.config, config) {
            self.config = config.clone();
            self.count_costs();
            self.news.set_events(config.notify_keyspace_events);
            self.limit_tracking(FORGET_STEP);
        }
    }

    /// Starts or stops measuring the cost of slots, as configured.
    pub(super) fn count_costs(&mut self) {
        if !(self.config.cluster_enabled && self.config.cluster_slot_stats_enabled) {
            self.slot_costs = None;
        } else if self.slot_costs.is_none() {
            self.slot_costs = Some(Box::new(SlotCosts::new(self.keyspace.shards())));
        }
        self.update_charging();
    }

    /// Resets the counters (CONFIG RESETSTAT).
    pub fn reset_stats(&mut self) {
        self.stats = ShardStats::default();
        if self.slot_costs.take().is_some() {
            self.count_costs();
        }
    }

    /// Remembers that a tracking client has read this key, so that it is told when the key changes. If more keys are remembered
    /// than `tracking-table-max-keys` allows, others are dropped, as if they had changed.
    pub fn remember_read(&mut self, client: u64, key: &[u8]) {
        self.news.tracking.remember(client, key);
        self.limit_tracking(2);
    }

    /// Evicts at most `most` tracked keys while the server exceeds `tracking-table-max-keys`. Only shards with more than an equal
    /// share evict, so a shard that filled the table first cannot keep the others from tracking anything.
    pub fn limit_tracking(&mut self, most: usize) {
        let limit = self.config.tracking_table_max_keys;
        let share = limit / self.keyspace.shards() as u64;
        for _ in 0..most {
            if self.news.tracking.keys() as u64 <= share {
                break;
            }
            let random = &mut self.random;
            let Some((key, readers)) = self.news.tracking.evict(limit, || random.next_u64()) else {
                break;
            };
            self.news.invalidate(&key, readers);
        }
    }

    /// Publishes a message, which is delivered when the running command, transaction or script has ended, and returns the
    /// number of receivers. PUBLISH and SPUBLISH use this wherever they run. It changes no data and is written to no file.
    pub fn publish(&mut self, topic: Topic, channel: &[u8], payload: &[u8]) -> usize {
        self.news.publish(topic, channel, payload)
    }

    /// Whether its own core has background work on it, and has not had it for more than a millisecond.
    pub fn is_overdue_at_home(&self, steady_ms: i64) -> bool {
        self.wants_its_core() && steady_ms > self.maintained_ms + 1
    }

    /// Whether the shard's own core has work to do on it. Another core checks this when it returns the shard.
    pub fn wants_its_core(&self) -> bool {
        self.has_garbage()
            || self.blocked.has_ready()
            || self.walk().is_some()
            || (self.core_rests && self.keyspace.has_volatile())
    }

    /// The time for what runs next.
    #[inline]
    pub fn time(&self) -> Moment {
        Moment {
            steady_ms: self.steady_ms,
            unix_ms: self.now,
        }
    }

    /// Sets the time for what runs next. An earlier time changes nothing: the turn of a core may have begun before that of the
    /// last holder, but time must not go back.
    #[inline]
    pub fn set_clock(&mut self, now: Moment) {
        if now.steady_ms >= self.steady_ms {
            (self.now, self.steady_ms) = (now.unix_ms, now.steady_ms);
        }
    }

    /// The same for callers that only know Unix time.
    pub fn set_now(&mut self, now: i64) {
        self.set_clock(Moment::at(now));
    }

    /// Handles a key that a command has changed: breaks watches, makes the key ready for clients blocked on it, counts the
    /// change. `event` is the name of the keyspace notification.
    #[inline]
    pub fn changed(&mut self, db: usize, key: &Key<'_>, class: Class, event: &'static str) {
        self.changed_by(db, key, class, event, 1);
    }

    /// The same for several changes at once, as `rdb_changes_since_last_save` counts them.
    #[inline]
    pub fn changed_by(
        &mut self,
        db: usize,
        key: &Key<'_>,
        class: Class,
        event: &'static str,
        changes: u64,
    ) {
        self.report_change(db, key, Some((class, event)), changes);
    }

    /// Like [`Shard::changed`], for a command that has no keyspace notification.
    #[inline]
    pub fn changed_without_event(&mut self, db: usize, key: &Key<'_>) {
        self.report_change(db, key, None, 1);
    }

    #[inline]
    fn report_change(
        &mut self,
        db: usize,
        key: &Key<'_>,
        event: Option<(Class, &'static str)>,
        changes: u64,
    ) {
        self.effects.count(changes);
        // One branch for everything that may depend on the change.
        if (self.watched.len() | self.blocked.len() != 0) | self.news.is_attentive() {
            let (_, mut beside) = self.split();
            beside.heed(db, key);
            beside.news.changed(key.bytes, false);
            if let Some((class, event)) = event {
                beside.notify(db, key, class, event);
            }
        }
    }

    /// Makes a key ready for the clients blocked on it, although only a part of it was removed: a group of a stream.
    pub fn wake(&mut self, db: usize, key: &Key<'_>) {
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
    }

    /// Handles a change that does not break watches: what a stream's groups have read and acknowledged.
    pub fn changed_aside(
        &mut self,
        db: usize,
        key: &Key<'_>,
        class: Class,
        event: &'static str,
        changes: u64,
    ) {
        self.count_aside(db, key, changes);
        self.notify(db, key, class, event);
    }

    /// The same for one without a notification.
    pub fn count_aside(&mut self, db: usize, key: &Key<'_>, changes: u64) {
        self.effects.count(changes);
        if changes > 0 {
            self.watched.touch_copies(db, key.bytes);
        }
    }

    /// Sends a notification for an event that is no change by itself (a `new` key, a `del` after a pop).
    #[inline]
    pub fn notify(&mut self, db: usize, key: &Key<'_>, class: Class, event: &'static str) {
        self.split().1.notify(db, key, class, event);
    }

    /// The keyspace and everything else, as separate references.
    #[inline]
    pub(super) fn split(&mut self) -> (&mut Keyspace, Beside<'_>) {
        let beside = Beside {
            now: self.now,
            expiry_paused: self.expiry_paused,
            replaying: self.replaying,
            follows: self.follows,
            config: &self.config,
            random: &mut self.random,
            stats: &mut self.stats,
            effects: &mut self.effects,
            watched: &mut self.watched,
            blocked: &mut self.blocked,
            news: &mut self.news,
            garbage: &mut self.garbage,
            keepers: &mut self.keepers,
        };
        (&mut self.keyspace, beside)
    }

    /// Breaks the watches on the existing keys of a database that is about to change as a whole.
    pub fn touch_watched_keys_of(&mut self, db: usize) {
        if !self.watched.is_empty() {
            let keyspace = &self.keyspace;
            self.watched
                .touch_if(db, |key| keyspace.find(db, &Key::new(key)).is_some());
        }
    }

    /// Deletes expired keys of `other` whose names are watched in `db`.
    pub fn expire_watched_keys_of(&mut self, db: usize, other: usize) {
        let mut names: Vec<Box<[u8]>> = Vec::new();
        self.watched.names(db, |key| names.push(key.into()));
        for name in names {
            self.peek(other, &Key::new(&name));
        }
    }

    /// Frees an entry that was taken out of `db`, and no other: snapshots and the undo log take it for the old value of its key.
    /// A big value is freed incrementally.
    pub fn release(&mut self, db: usize, entry: KeyEntry) {
        self.split().1.release(db, entry);
    }

    /// Begins a client's watch on a key of this shard. If the key has expired, it counts as missing from now on. False if
    /// the client watches it already.
    pub fn begin_watch(&mut self, token: &Arc<WatchToken>, db: usize, bytes: &[u8]) -> bool {
        let was_due = self.is_overdue(db, bytes);
        self.watched.begin(db, bytes, token, was_due)
    }

    /// Ends a client's watch on keys of this shard; true if it is broken. A watched key that has expired since breaks it, even
    /// if the key cannot be deleted yet.
    pub fn end_watch(&mut self, token: &Arc<WatchToken>, keys: &[(u32, Box<[u8]>)]) -> bool {
        for (db, bytes) in keys {
            let is_due = self.is_overdue(*db as usize, bytes);
            if self.watched.remove(*db as usize, bytes, token) && is_due {
                token.set_broken();
            }
        }
        token.is_broken()
    }

    /// Whether a key has expired but must stay: during a pause, and on a replica until its primary deletes it. Otherwise an
    /// expired key is deleted by this call.
    fn is_overdue(&mut self, db: usize, bytes: &[u8]) -> bool {
        let key = Key::new(bytes);
        self.peek(db, &key).is_none() && self.keyspace.find(db, &key).is_some()
    }

    /// Frees a value: a small one at once, others in steps.
    pub fn discard(&mut self, value: Box<Value>) {
        if value.elements() <= FREE_AT_ONCE_MAX {
            drop(value);
        } else {
            self.garbage.push(Garbage::Value(value.into_remains()));
        }
    }

    /// Frees a text that belongs to no key, from a request or a reply: a short one at once, others in steps.
    pub fn discard_text(&mut self, text: Vec<u8>) {
        if text.len() > TEXT_AT_ONCE_MAX {
            self.garbage.push(Garbage::Value(Remains::Text(text)));
        }
    }

    /// Frees a part of a list: a small one at once, others in steps.
    pub fn discard_nodes(&mut self, nodes: quicklist::Remains) {
        if nodes.nodes() > NODES_AT_ONCE_MAX {
            self.garbage.push(Garbage::Value(Remains::Nodes(nodes)));
        }
    }

    /// Frees a whole database, in steps.
    pub fn discard_db(&mut self, db: Db) {
        if db.keys() > 0 {
            self.garbage.push(Garbage::Db(Box::new(db)));
        }
    }

    /// Whether something waits to be freed.
    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// How many values and databases wait to be freed (`lazyfree_pending_objects`).
    pub fn garbage_len(&self) -> usize {
        self.garbage
            .iter()
            .map(|garbage| match garbage {
                Garbage::Value(_) => 1,
                Garbage::Db(db) => db.keys(),
            })
            .sum()
    }

    /// Frees one event-loop iteration's share of what waits. The share grows with the backlog, to keep up with the clients.
    pub fn free_between_requests(&mut self) {
        let steps = (1 + self.garbage.len() / WAITING_PER_FREE_STEP).min(FREE_STEPS_MAX);
        let _ = (0..steps).any(|_| self.free_some(FREE_STEP));
    }

    /// Frees as much of what waits as a command has just built at once. Otherwise COPY or ZUNIONSTORE could replace values faster
    /// than they are freed.
    #[inline]
    pub fn free_for_built(&mut self, elements: usize) {
        if elements > FREE_AT_ONCE_MAX {
            self.free_some(2 * elements);
        }
    }

    /// Frees up to `budget` elements of what waits. True if nothing is left.
    pub fn free_some(&mut self, budget: usize) -> bool {
        let Some(garbage) = self.garbage.last_mut() else {
            return true;
        };
        let mut big = Vec::new();
        let (done, freed) = match garbage {
            Garbage::Value(value) => {
                let done = value.drain_some(budget);
                (done, usize::from(done))
            }
            Garbage::Db(db) => {
                let before = db.keys();
                let done = db.drain_some(budget, FREE_AT_ONCE_MAX, |remains| big.push(remains));
                // Big values are counted later, when they have been freed.
                (done, (before - db.keys()).saturating_sub(big.len()))
            }
        };
        self.stats.lazy_freed += freed as u64;
        if done {
            self.garbage.pop();
        }
        self.garbage.extend(big.into_iter().map(Garbage::Value));
        self.garbage.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resp::request::Caller;
    use crate::structures::entry::NewValue;
    use crate::structures::set::{Set, SetLimits};

    #[test]
    fn long_strings_are_freed_in_steps_whether_they_are_deleted_or_flushed() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 7);
        let caller = Caller::default();
        for name in ["one", "two"] {
            let text = NewValue::Long(Arc::new(vec![b'x'; 10 << 20]));
            shard.put(&caller, &Key::new(name.as_bytes()), text, false);
        }
        let short = NewValue::Long(Arc::new(vec![b'x'; 1000]));
        shard.put(&caller, &Key::new(b"short"), short, false);
        assert!(shard.delete(0, &Key::new(b"short")) && !shard.has_garbage());
        assert!(shard.delete(0, &Key::new(b"one")));
        assert_eq!(shard.garbage_len(), 1);
        let steps = |shard: &mut Shard| (1..).find(|_| shard.free_some(256));
        assert_eq!(steps(&mut shard), Some(10), "a megabyte each");
        let db = shard.keyspace.take_db(0);
        shard.discard_db(db);
        assert!(steps(&mut shard) > Some(10));
        assert_eq!((shard.garbage_len(), shard.stats.lazy_freed), (0, 2));
    }

    #[test]
    fn a_flushed_database_hands_its_big_values_to_be_freed_in_steps() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 7);
        let caller = Caller::default();
        let names: Vec<String> = (0..100).map(|n| format!("key:{n}")).collect();
        for name in &names {
            shard.put(
                &caller,
                &Key::new(name.as_bytes()),
                NewValue::Bytes(b"v"),
                false,
            );
        }
        let mut big = Set::new();
        for n in 0..10_000 {
            big.add(format!("member:{n}").as_bytes(), SetLimits::default());
        }
        let value = NewValue::Boxed(Box::new(Value::Set(big)));
        shard.put(&caller, &Key::new(b"big"), value, false);
        let db = shard.keyspace.take_db(0);
        shard.discard_db(db);
        assert_eq!(shard.garbage_len(), 101);
        let mut steps = 0;
        while !shard.free_some(100) {
            steps += 1;
        }
        assert!((100..2000).contains(&steps), "{steps} steps");
        assert_eq!((shard.garbage_len(), shard.stats.lazy_freed), (0, 101));
    }

    fn set_of(members: usize) -> Value {
        let mut set = Set::new();
        for n in 0..members {
            set.add(format!("member:{n}").as_bytes(), SetLimits::default());
        }
        Value::Set(set)
    }

    #[test]
    fn replacing_a_big_value_by_another_leaves_no_backlog() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 7);
        let (caller, key) = (Caller::default(), Key::new(b"key"));
        for _ in 0..5 {
            shard.put(
                &caller,
                &key,
                NewValue::Boxed(Box::new(set_of(1000))),
                false,
            );
        }
        assert_eq!((shard.garbage_len(), shard.stats.lazy_freed), (0, 4));
        shard.put(&caller, &key, NewValue::Boxed(Box::new(set_of(100))), false);
        assert_eq!(shard.garbage_len(), 1, "a small value frees only its share");
    }

    #[test]
    fn freeing_keeps_up_with_many_deletions_in_each_iteration() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 7);
        for _ in 0..50 {
            (0..10).for_each(|_| shard.discard(Box::new(set_of(130))));
            shard.free_between_requests();
            assert!(shard.garbage_len() <= 10 * WAITING_PER_FREE_STEP);
        }
    }
}
