//! The `Shard` type, and the side effects of a change: watches, propagation, notifications and lazy free.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use crate::mesh::flow::Flow;
use crate::pubsub::{PendingPushes, Topic};
use slotwise_cluster::SlotMap;
use slotwise_foundation::base::budget::Budget;
use slotwise_foundation::base::clock::Moment;
use slotwise_foundation::base::random::Random;
use slotwise_foundation::config::Config;
use slotwise_foundation::resp::Insertion;
use slotwise_foundation::resp::request::Key;
use slotwise_foundation::structures::quicklist;
use slotwise_script::Scripts;
use slotwise_store::effect::Effects;
use slotwise_store::keyspace::blocked::Blocked;
use slotwise_store::keyspace::watch::{WatchToken, Watched};
use slotwise_store::keyspace::{Db, KeyEntry, Keyspace, LAZY_FREE_STRING_BYTES, LazyFree, Value};
use slotwise_store::persistence::Status;
use slotwise_store::persistence::aof::log::Log;
use slotwise_store::persistence::rdb::Restoring;

use super::copy_on_write::CopyOnWrite;
use super::demotion::Demoter;
use super::evict::Evictor;
use super::job::Job;
use super::key_size::MeanKeySize;
use super::lazy_free::{Freeing, Garbage, LargeValues, LazyFreeQueue};
use super::load::{HotKeys, Hottest, LoadMeter, SlotCosts};
use super::migrating::MigrationFence;
use super::moved_series::MovedSeries;
use super::search::{Indexes, LocalIndex};
use super::transfers::Transfers;
use super::upkeep::Upkeep;
use slotwise_foundation::structures::deferred::Removal;

/// Values with more elements are freed lazily, between requests.
pub const LAZY_FREE_ELEMENTS: usize = 64;
/// The same for the nodes of a list, each of which is an allocation for many elements.
const LAZY_FREE_NODES: usize = 16;

/// Elements in one lazy-free batch.
const LAZY_FREE_BATCH: usize = 256;
/// Each iteration of the event loop frees one more batch for this many waiting values, up to `LAZY_FREE_BATCHES_MAX`.
const QUEUED_PER_BATCH: usize = 4;
const LAZY_FREE_BATCHES_MAX: usize = 256;

/// Tracked keys that are evicted at a time when `tracking-table-max-keys` is exceeded.
pub const TRACKING_EVICTION_BATCH: usize = 1024;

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
    Array,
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
    pub const fn bit(self) -> u32 {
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
            Class::Array => 17,
        }
    }
}

/// A shard's counters.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardStats {
    /// Reads that found their key.
    pub hits: u64,
    /// Reads that did not.
    pub misses: u64,
    /// Keys deleted because they had expired.
    pub expired: u64,
    /// Expired hash fields.
    pub expired_fields: u64,
    /// Keys deleted to free memory.
    pub evicted: u64,
    /// Values freed lazily.
    pub lazy_freed: u64,
}

/// One core's share of the data.
pub struct Shard {
    /// Which shard this is.
    pub index: usize,
    /// The databases.
    pub keyspace: Keyspace,
    /// Records writes for the AOF and replicas.
    pub effects: Effects,
    /// The append-only file, if there is one.
    pub log: Option<Box<Log>>,
    /// The connection to the replication stream, if there is one.
    pub flow: Option<Box<Flow>>,
    /// Watched keys.
    pub watched: Watched,
    /// The names of the keys that a MIGRATE is moving. Its target may have outdated copies of them.
    pub claimed: hashbrown::HashSet<Box<[u8]>>,
    /// Orders the requests of repeated MIGRATEs in lossless mode.
    pub migration_fence: MigrationFence,
    /// The linked time series that have left or arrived in the open slots.
    pub(super) moved_series: MovedSeries,
    /// Keys that blocked clients wait for.
    pub blocked: Blocked,
    /// The sequence number of the last split transaction that its AOF depends on, until that is known to be committed
    /// (`mesh/commits.rs`); zero for none.
    pub uncommitted: u64,
    /// Pending pushes: pub/sub messages, keyspace events and invalidations.
    pub pushes: PendingPushes,
    /// Long strings that the running command's reply refers to instead of copying them.
    pub shared_strings: Vec<Insertion>,
    /// What the last handler has returned for a worker thread, until the engine takes it.
    pub job: Option<Box<Job>>,
    /// Runs a removal on a worker thread. It gets the key, whose requests wait, and the memory that the removal frees.
    pub remover: Option<Box<dyn Fn(&Key<'_>, Freeing, Removal) + Send>>,
    /// Unix milliseconds of the running batch or transaction, used for expiry. It only goes back if the system clock is set
    /// back.
    pub now: i64,
    /// The same time on the monotonic clock, for timeouts.
    pub steady_ms: i64,
    /// Random numbers.
    pub random: Random,
    /// The configuration, as of the last change.
    pub config: Arc<Config>,
    /// `Config::reply_budget`, cached because every read needs it.
    pub(super) reply_budget: Budget,
    /// Counters.
    pub stats: ShardStats,
    /// The state of snapshots, shared by all threads that write or load them.
    pub snapshots: Arc<Status>,
    /// The most requested keys of all shards.
    pub hottest: Arc<Hottest>,
    /// The function libraries, which all shards share.
    pub scripts: Arc<Scripts>,
    /// The version of its configuration, role, pause and slot map. A holder with an older one leaves them alone.
    pub settings_version: u64,
    /// Only writes delete expired keys: the server is paused or loading. A write can arrive from a core that has already resumed.
    pub expiry_paused: bool,
    /// A key that eviction or expiry has skipped, because a worker uses its value.
    pub skipped: Option<slotwise_foundation::resp::request::KeyHash>,
    /// The AOF or a replication stream is being replayed. No key counts as expired, because the deletions are replayed too.
    pub replaying: bool,
    /// What is replayed is an AOF of Slotwise, whose records are outcomes. Redis also logs some requests that had no effect.
    pub replays_own_log: bool,
    /// The server is a replica: reads do not find expired keys, but the primary deletes them.
    pub is_replica: bool,
    /// On a writable replica: keys whose TTL a client has set. The primary does not know them, so they expire here.
    pub local_expiries: HashSet<(u32, Box<[u8]>)>,
    /// In cluster mode: this shard's copy of the slot map.
    pub slot_map: Option<Arc<SlotMap>>,
    /// The atomic slot migrations that it takes part in.
    pub transfers: Transfers,
    /// The cost of each slot, if it is measured (cluster-slot-stats-enabled).
    pub slot_costs: Option<Box<SlotCosts>>,
    /// The sampled load of each slot, unless cluster-rebalance is off.
    pub(super) load_meter: Option<Box<LoadMeter>>,
    /// This shard's part of the last HOTKEYS session.
    pub(super) hot_keys: Option<Box<HotKeys>>,
    /// The cost of commands is measured, for their slots or for their keys.
    pub(super) is_charging: bool,
    /// The staging keyspace of a full sync.
    pub staged: Option<Box<Keyspace>>,
    /// The value for the RESTORE that runs next, if it was decoded in advance because of its size.
    pub decoded: Option<Box<Restoring>>,
    /// Set while its core is idle: another core that sets a deadline before this Unix time in milliseconds must wake it.
    pub wake_for_deadline_before: Option<i64>,
    /// Its sleeping core wakes by itself to continue the snapshot scan.
    pub scan_is_paused: bool,
    /// When its own core last did background work on it, in milliseconds on the monotonic clock.
    pub maintained_ms: i64,
    /// Active expiry is on (DEBUG SET-ACTIVE-EXPIRE).
    pub expires_actively: bool,
    /// The lazy-free queue.
    garbage: LazyFreeQueue,
    /// Its search indexes, if there are any.
    pub(super) indexes: Option<Box<Indexes>>,
    /// Counts how often they were all replaced, which invalidates running queries.
    pub index_epoch: u64,
    /// False for a shard that only replays files: it keeps the definitions of indexes, but builds none.
    pub builds_indexes: bool,
    /// Keys with background work.
    pub(super) upkeep: Upkeep,
    /// The state of demotion, if values can be cold.
    pub(super) demoter: Option<Box<Demoter>>,
    /// The state of eviction.
    pub(super) evictor: Evictor,
    /// The estimated size of its keys.
    pub(super) mean_key_size: MeanKeySize,
    /// The running snapshot scan and the running script's undo log, if either exists.
    pub(super) cow: Option<Box<CopyOnWrite>>,
    /// The allocation of `cow`, kept for reuse while neither exists.
    pub(super) spare_cow: Option<Box<CopyOnWrite>>,
    /// Number of consecutive scans that were aborted.
    pub(super) aborted_scans: u8,
}

/// A shard without its keyspace, for side effects while a reference into the keyspace is held. With it, a single lookup can either
/// delete an expired key or use the entry.
pub(super) struct KeyHooks<'a> {
    pub(super) now: i64,
    pub(super) expiry_paused: bool,
    pub(super) replaying: bool,
    pub(super) is_replica: bool,
    pub(super) config: &'a Config,
    pub(super) random: &'a mut Random,
    pub(super) stats: &'a mut ShardStats,
    effects: &'a mut Effects,
    watched: &'a mut Watched,
    blocked: &'a mut Blocked,
    pushes: &'a mut PendingPushes,
    garbage: &'a mut LazyFreeQueue,
    cow: &'a mut Option<Box<CopyOnWrite>>,
}

/// The command that is propagated when the server itself deletes a key.
pub(super) fn delete_command(lazily: bool) -> &'static [u8] {
    if lazily { b"UNLINK" } else { b"DEL" }
}

impl KeyHooks<'_> {
    /// Handles an expired entry that was removed from the keyspace. Its deletion is propagated apart from the running command.
    #[cold]
    pub(super) fn on_expired(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        self.release(db, entry);
        self.stats.expired += 1;
        let command = delete_command(self.config.lazyfree_lazy_expire);
        self.effects.record_aside(db, &[command, key.bytes]);
        self.watched.touch_expired(db, key.bytes);
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
        self.pushes.changed(db, key.bytes, true);
        self.notify(db, key, Class::Expired, "expired");
    }

    /// Handles a read command that has not found its key.
    #[inline]
    pub(super) fn on_missed(&mut self, db: usize, key: &Key<'_>) {
        self.stats.misses += 1;
        self.notify(db, key, Class::Miss, "keymiss");
    }

    /// Invalidates the key for client-side caching, after a change that no command made.
    pub(super) fn invalidate_tracked(&mut self, db: usize, key: &Key<'_>) {
        self.pushes.changed(db, key.bytes, true);
    }

    /// Handles an evicted entry. Its deletion is propagated apart from any command.
    #[cold]
    pub(super) fn on_evicted(&mut self, db: usize, key: &Key<'_>, entry: KeyEntry) {
        self.release(db, entry);
        self.stats.evicted += 1;
        let command = delete_command(self.config.lazyfree_lazy_eviction);
        self.effects.record_aside(db, &[command, key.bytes]);
        self.signal_key(db, key);
        self.pushes.changed(db, key.bytes, true);
        self.notify(db, key, Class::Evicted, "evicted");
    }

    /// Breaks the watches on a changed key and marks it as ready. Clients blocked on it are served after the running command,
    /// transaction or script.
    #[cold]
    pub(super) fn signal_key(&mut self, db: usize, key: &Key<'_>) {
        if !self.watched.is_empty() {
            self.watched.touch(db, key.bytes);
        }
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
    }

    /// Called before an entry changes, so that a snapshot or the undo log can preserve it. For a string, `bytes` may limit the
    /// change to that range and to appending.
    #[inline]
    pub(super) fn before_change(
        &mut self,
        db: usize,
        entry: &mut KeyEntry,
        bytes: Option<Range<usize>>,
    ) {
        if let Some(cow) = self.cow {
            cow.before_change(db, entry, bytes, self.config, self.now);
        }
    }

    /// The same for a change of only the expiry.
    #[inline]
    pub(super) fn before_expiry_change(&mut self, db: usize, entry: &mut KeyEntry) {
        if let Some(cow) = self.cow {
            cow.before_expiry_change(db, entry, self.config, self.now);
        }
    }

    /// Called before a string is overwritten in place. False if a snapshot or the undo log still needs all of it.
    #[inline]
    pub(super) fn before_overwrite(&mut self, db: usize, entry: &mut KeyEntry) -> bool {
        match self.cow {
            Some(cow) => cow.before_overwrite(db, entry, self.config, self.now),
            None => true,
        }
    }

    /// Called before a key is inserted that does not exist.
    #[inline]
    pub(super) fn before_insert(&mut self, db: usize, key: &Key<'_>) {
        if let Some(cow) = self.cow {
            cow.before_insert(db, key.bytes);
        }
    }

    /// Frees an entry that was removed from `db`, unless a snapshot or the undo log still needs it. A large value is freed lazily.
    pub(super) fn release(&mut self, db: usize, mut entry: KeyEntry) {
        if let Some(cow) = self.cow {
            match cow.release(db, entry, self.config, self.now) {
                Some(left) => entry = left,
                None => return,
            }
        }
        self.free_value(&mut entry);
    }

    /// Queues a large value for lazy free, before its entry is overwritten.
    #[inline]
    pub(super) fn free_value(&mut self, entry: &mut KeyEntry) {
        if let Some(job) = LazyFree::of(entry, LAZY_FREE_ELEMENTS) {
            self.garbage.push(Garbage::Value(job));
        }
    }

    /// See `Shard::notify`.
    #[inline]
    pub(super) fn notify(&mut self, db: usize, key: &Key<'_>, class: Class, event: &'static str) {
        if self.pushes.wants(class.bit()) {
            self.pushes.event(db, event, key.bytes);
        }
    }
}

impl Shard {
    /// An empty shard.
    pub fn new(index: usize, shards: usize, config: Arc<Config>, seed: u64) -> Self {
        let keyspace = Keyspace::new(index, shards, config.databases as usize);
        Shard::with_keyspace(keyspace, config, seed)
    }

    /// A shard that owns an existing keyspace.
    pub fn with_keyspace(keyspace: Keyspace, config: Arc<Config>, seed: u64) -> Self {
        let index = keyspace.index();
        let mut shard = Shard {
            index,
            keyspace,
            effects: Effects::default(),
            log: None,
            flow: None,
            watched: Watched::default(),
            claimed: hashbrown::HashSet::new(),
            migration_fence: MigrationFence::default(),
            blocked: Blocked::default(),
            uncommitted: 0,
            pushes: PendingPushes::default(),
            shared_strings: Vec::new(),
            job: None,
            remover: None,
            skipped: None,
            now: 0,
            steady_ms: 0,
            random: Random::new(seed ^ (index as u64) << 32),
            reply_budget: config.reply_budget(),
            garbage: LazyFreeQueue::new(config.maxmemory == 0),
            config,
            stats: ShardStats::default(),
            snapshots: Arc::default(),
            hottest: Arc::default(),
            scripts: Arc::default(),
            expiry_paused: false,
            settings_version: 0,
            replaying: false,
            replays_own_log: false,
            is_replica: false,
            local_expiries: HashSet::new(),
            slot_map: None,
            moved_series: MovedSeries::default(),
            transfers: Transfers::default(),
            slot_costs: None,
            load_meter: None,
            hot_keys: None,
            is_charging: false,
            staged: None,
            decoded: None,
            wake_for_deadline_before: None,
            scan_is_paused: false,
            maintained_ms: 0,
            expires_actively: true,
            upkeep: Upkeep::default(),
            indexes: None,
            index_epoch: 0,
            builds_indexes: true,
            demoter: None,
            evictor: Evictor::default(),
            mean_key_size: MeanKeySize::default(),
            cow: None,
            spare_cow: None,
            aborted_scans: 0,
        };
        shard.pushes.set_events(shard.config.notify_keyspace_events);
        shard.count_costs();
        shard
    }

    /// Propagates the running command as the deletion of this key, because its TTL is in the past.
    pub fn record_expiry(&mut self, db: usize, key: &Key<'_>) {
        let command = delete_command(self.config.lazyfree_lazy_expire);
        self.effects.record(db, &[command, key.bytes]);
    }

    /// Propagates the running command, which is not DEL, as the deletion of this key.
    pub fn record_removal(&mut self, db: usize, key: &Key<'_>) {
        let command = delete_command(self.config.lazyfree_lazy_server_del);
        self.effects.record(db, &[command, key.bytes]);
    }

    /// Applies a new configuration.
    pub fn configure(&mut self, config: &Arc<Config>) {
        if !Arc::ptr_eq(&self.config, config) {
            self.config = config.clone();
            self.reply_budget = config.reply_budget();
            self.garbage.is_unlimited = config.maxmemory == 0;
            self.count_costs();
            self.pushes.set_events(config.notify_keyspace_events);
            self.limit_tracking(TRACKING_EVICTION_BATCH);
        }
    }

    /// Resets the counters (CONFIG RESETSTAT).
    pub fn reset_stats(&mut self) {
        self.stats = ShardStats::default();
        if self.slot_costs.take().is_some() {
            self.count_costs();
        }
    }

    /// Tracks a key that a client has read, for client-side caching. Beyond `tracking-table-max-keys`, other keys are invalidated.
    pub fn remember_read(&mut self, client: u64, key: &[u8]) {
        self.pushes.tracking.remember(client, key);
        self.limit_tracking(2);
    }

    /// Tells tracking clients that any key may have changed. The caller holds all shards, and calls this on each.
    pub fn invalidate_all_keys(&mut self) {
        self.pushes.flushed(self.index == 0);
    }

    /// Evicts at most `most` tracked keys while the server exceeds `tracking-table-max-keys`. Only shards with more than an equal
    /// share evict, so a shard that filled the table first cannot keep the others from tracking anything.
    pub fn limit_tracking(&mut self, most: usize) {
        let limit = self.config.tracking_table_max_keys;
        let share = limit / self.keyspace.shards() as u64;
        self.pushes.tracking.set_share((limit > 0).then_some(share));
        for _ in 0..most {
            if self.pushes.tracking.keys() as u64 <= share {
                break;
            }
            let random = &mut self.random;
            let Some((key, readers)) = self.pushes.tracking.evict(limit, || random.next_u64())
            else {
                break;
            };
            self.pushes.invalidate(&key, readers);
        }
    }

    /// Publishes a message, which is delivered when the running command, transaction or script has ended, and returns the
    /// number of receivers. PUBLISH and SPUBLISH use this wherever they run. It changes no data and is written to no file.
    pub fn publish(&mut self, topic: Topic, channel: &[u8], payload: &[u8]) -> usize {
        self.pushes.publish(topic, channel, payload)
    }

    /// Whether the shard's background work has waited for its own core for more than a millisecond.
    pub fn is_background_work_overdue(&self, steady_ms: i64) -> bool {
        self.has_background_work() && steady_ms > self.maintained_ms + 1
    }

    /// Whether the shard has background work for its own core. Another core checks this when it returns the shard.
    pub fn has_background_work(&self) -> bool {
        self.has_garbage()
            || self.has_urgent_upkeep()
            || self.blocked.has_ready()
            || self.snapshot_scan().is_some() && !self.scan_is_paused
            || self
                .wake_for_deadline_before
                .is_some_and(|limit| self.next_deadline() < limit)
    }

    /// The Unix time in milliseconds before which no key, hash field or blocked client needs a tick of the core.
    pub fn next_deadline(&self) -> i64 {
        // A replica waits for its primary's deletions, and does not maintain the index of deadlines.
        let expiry = match self.is_replica && self.local_expiries.is_empty() {
            true => i64::MAX,
            false => self.keyspace.earliest_deadline(),
        };
        expiry.min(self.blocked.next_retry().unwrap_or(i64::MAX))
    }

    /// The time for what runs next.
    #[inline]
    pub fn time(&self) -> Moment {
        Moment {
            steady_ms: self.steady_ms,
            unix_ms: self.now,
        }
    }

    /// Sets the time for what runs next. An earlier time is ignored: this core's event-loop iteration may have begun before the
    /// previous holder's.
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
        if (self.watched.len() | self.blocked.len() != 0) | self.pushes.is_attentive() {
            let (_, mut hooks) = self.split();
            hooks.signal_key(db, key);
            hooks.pushes.changed(db, key.bytes, false);
            if let Some((class, event)) = event {
                hooks.notify(db, key, class, event);
            }
        }
    }

    /// Marks a key as ready for its blocked clients, after a consumer group was deleted.
    pub fn wake(&mut self, db: usize, key: &Key<'_>) {
        if !self.blocked.is_empty() {
            self.blocked.signal(db, key.bytes);
        }
    }

    /// Like [`Shard::changed`], for a change that WATCH ignores: deliveries and acknowledgments in a consumer group.
    pub fn changed_metadata(
        &mut self,
        db: usize,
        key: &Key<'_>,
        class: Class,
        event: &'static str,
        changes: u64,
    ) {
        self.count_metadata_change(db, key, changes);
        self.notify(db, key, class, event);
    }

    /// The same without a notification.
    pub fn count_metadata_change(&mut self, db: usize, key: &Key<'_>, changes: u64) {
        self.effects.count(changes);
        if changes > 0 {
            self.watched.touch_strict(db, key.bytes);
        }
    }

    /// Sends a notification for an event that is no change by itself (a `new` key, a `del` after a pop).
    #[inline]
    pub fn notify(&mut self, db: usize, key: &Key<'_>, class: Class, event: &'static str) {
        self.split().1.notify(db, key, class, event);
    }

    /// The keyspace and everything else, as separate references.
    #[inline]
    pub(super) fn split(&mut self) -> (&mut Keyspace, KeyHooks<'_>) {
        let hooks = KeyHooks {
            now: self.now,
            expiry_paused: self.expiry_paused,
            replaying: self.replaying,
            is_replica: self.is_replica,
            config: &self.config,
            random: &mut self.random,
            stats: &mut self.stats,
            effects: &mut self.effects,
            watched: &mut self.watched,
            blocked: &mut self.blocked,
            pushes: &mut self.pushes,
            garbage: &mut self.garbage,
            cow: &mut self.cow,
        };
        (&mut self.keyspace, hooks)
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

    /// Frees an entry that was removed from `db`. Snapshots and the undo log treat it as its key's old value, so pass no other
    /// entry. A large value is freed lazily.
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

    /// Whether a key has expired but cannot be deleted: during a pause, or on a replica. Otherwise this call deletes an expired
    /// key.
    fn is_overdue(&mut self, db: usize, bytes: &[u8]) -> bool {
        let key = Key::new(bytes);
        self.peek(db, &key).is_none() && self.keyspace.find(db, &key).is_some()
    }

    /// Frees a value, lazily if it is large.
    pub fn discard(&mut self, value: Box<Value>) {
        if value.elements() <= LAZY_FREE_ELEMENTS {
            drop(value);
        } else {
            self.garbage.push(Garbage::Value(value.into_lazy_free()));
        }
    }

    /// Frees a string from a request or a reply, lazily if it is long.
    pub fn discard_string(&mut self, text: Vec<u8>) {
        if text.len() > LAZY_FREE_STRING_BYTES {
            self.garbage.push(Garbage::Value(LazyFree::String(text)));
        }
    }

    /// Frees nodes that were removed from a list, lazily if they are many.
    pub fn discard_nodes(&mut self, nodes: quicklist::RemovedNodes) {
        if nodes.nodes() > LAZY_FREE_NODES {
            self.garbage.push(Garbage::Value(LazyFree::Nodes(nodes)));
        }
    }

    /// Lets a worker thread free the members that were removed from a sorted set.
    #[cold]
    pub fn discard_members(&self, key: &Key<'_>, removal: Removal) {
        match &self.remover {
            Some(submit) => submit(
                key,
                Freeing::estimated(removal.bytes_before - removal.bytes_after),
                removal,
            ),
            None => (removal.job)(),
        }
    }

    /// Frees a whole database lazily.
    pub fn discard_db(&mut self, db: Db) {
        if db.keys() > 0 {
            self.garbage.push(Garbage::Db(Box::new(db)));
        }
    }

    /// Frees a search index lazily.
    pub(super) fn discard_index(&mut self, index: LocalIndex) {
        self.garbage.push(Garbage::Index(Box::new(index)));
    }

    /// Whether the lazy-free queue has work.
    pub fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// How many values and databases wait to be freed (`lazyfree_pending_objects`).
    pub fn garbage_len(&self) -> usize {
        self.garbage.values()
    }

    /// The memory that the lazy-free queue will release.
    pub fn freeing(&self) -> Freeing {
        self.garbage.freeing()
    }

    /// The part of the lazy-free queue that other cores can free too.
    pub fn large_garbage(&self) -> &Arc<LargeValues> {
        &self.garbage.large
    }

    /// Does one event-loop iteration's share of lazy freeing. The share grows with the queue, to keep up with the clients.
    pub fn free_between_requests(&mut self) {
        let steps = (1 + self.garbage.len() / QUEUED_PER_BATCH).min(LAZY_FREE_BATCHES_MAX);
        let _ = (0..steps).any(|_| self.free_some(LAZY_FREE_BATCH));
    }

    /// Frees queued elements in proportion to those that a command has just built. Otherwise COPY or ZUNIONSTORE could replace
    /// values faster than they are freed.
    #[inline]
    pub fn free_for_built(&mut self, elements: usize) {
        // Freeing as much as a long command has built would stall the core, so two values may wait.
        if elements > LAZY_FREE_ELEMENTS
            && (elements < super::job::LONG_ELEMENTS || self.garbage.len() > 2)
        {
            self.free_some(2 * elements);
        }
    }

    /// Frees up to `budget` queued elements. True if the queue is empty.
    pub fn free_some(&mut self, budget: usize) -> bool {
        self.stats.lazy_freed += self.garbage.free_some(budget) as u64;
        self.garbage.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use slotwise_foundation::resp::request::Caller;
    use slotwise_foundation::structures::entry::NewValue;
    use slotwise_foundation::structures::set::{Set, SetLimits};

    #[test]
    fn long_strings_are_freed_in_steps_whether_they_are_deleted_or_flushed() {
        let mut shard = Shard::new(0, 1, Arc::new(Config::default()), 7);
        let caller = Caller::default();
        for name in ["one", "two"] {
            let text = NewValue::Long(slotwise_foundation::structures::entry::Text::new(
                vec![b'x'; 10 << 20],
            ));
            shard.put(&caller, &Key::new(name.as_bytes()), text, false);
        }
        let short = NewValue::Long(slotwise_foundation::structures::entry::Text::new(vec![
            b'x';
            1000
        ]));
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
            assert!(shard.garbage_len() <= 10 * QUEUED_PER_BATCH);
        }
    }
}
