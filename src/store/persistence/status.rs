//! The state of snapshots: when the last one was written, whether one is being loaded and how far.
//!
//! One value for the whole server, shared by the threads that write, load or report. All of it is independent numbers; only
//! INFO combines them, and may be a moment behind.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::aof::status::LogStatus;
use super::background::{Feed, Wake};
use super::backup::BackupStatus;
use super::imports::Imports;
use super::loading::{Load, StartupData};
use super::position::PositionTracker;
use super::safety_copy::SafetyCopyStatus;
use super::snapshot::StreamPlace;
use crate::tier::Tiers;
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::config::Config;

/// The source of the function libraries, which a snapshot holds beside the keys.
#[derive(Default)]
pub struct Functions(OnceLock<Box<dyn Fn() -> Vec<Vec<u8>> + Send + Sync>>);

impl Functions {
    /// Sets once, at start, where the libraries' code comes from.
    pub fn set(&self, sources: impl Fn() -> Vec<Vec<u8>> + Send + Sync + 'static) {
        assert!(
            self.0.set(Box::new(sources)).is_ok(),
            "a server starts once"
        );
    }

    /// The libraries' code; empty if no source was set.
    pub fn sources(&self) -> Vec<Vec<u8>> {
        self.0.get().map(|sources| sources()).unwrap_or_default()
    }
}

impl fmt::Debug for Functions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Functions")
    }
}

/// Markers in the replication stream, each with the channel that waits for its offset.
#[derive(Debug, Default)]
pub struct Moments {
    last: AtomicU64,
    asked: Mutex<Vec<(u64, Sender<StreamPlace>)>>,
}

/// Barriers with numbers from here on are such markers; lower ones are the control core's.
const MOMENTS: u64 = 1 << 62;

impl Moments {
    fn asked(&self) -> MutexGuard<'_, Vec<(u64, Sender<StreamPlace>)>> {
        // A panic ends the process, so a poisoned lock is never met.
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a number for a barrier, and the channel that will receive its offset.
    pub fn ask(&self) -> (u64, Receiver<StreamPlace>) {
        let (teller, place) = channel();
        let number = MOMENTS | self.last.fetch_add(1, Relaxed);
        self.asked().push((number, teller));
        (number, place)
    }

    /// A barrier has been reached: reports its offset. False if the barrier is no such marker.
    pub fn tell(&self, number: u64, place: impl FnOnce() -> StreamPlace) -> bool {
        if number < MOMENTS {
            return false;
        }
        let mut asked = self.asked();
        if let Some(at) = asked.iter().position(|(asked, _)| *asked == number) {
            let (_, teller) = asked.swap_remove(at);
            let _ = teller.send(place()); // the asker may have given up
        }
        true
    }
}

/// What a walk through all shards is for. There is one at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// BGSAVE and save points.
    Snapshot,
    /// The append-only files are rewritten.
    Rewrite,
    /// Replicas get a full copy.
    Sync,
    /// A full sync without the replication stream (REPLCONF rdb-only).
    Backup,
    /// A replica keeps its data before a full sync.
    SafetyCopy,
}

/// How long writes wait for a disk that accepts no data, in milliseconds.
const STALLED_MS: i64 = 10_000;

/// Background snapshots: the running one, and how the last one ended.
#[derive(Default)]
pub struct Saves {
    under_way: Mutex<Option<(Purpose, Arc<Feed>)>>,
    /// A snapshot or a full copy for replicas is running.
    saving: AtomicBool,
    /// A snapshot has to begin as soon as possible.
    pub scheduled: AtomicBool,
    /// How many have failed since the last success.
    failures: AtomicU64,
    /// When the last one began, in seconds on the steady clock.
    pub tried_at: AtomicI64,
    /// Seconds that the last one took, plus one: zero means there was none.
    took: AtomicI64,
    /// Bytes that writes have made the last one copy or keep.
    pub copied: AtomicU64,
    /// Number of feeds that make writes wait: a running one, and perhaps one that is being aborted.
    pub full_feeds: Arc<AtomicUsize>,
    /// Memory in the buffers of snapshots. It does not count toward `maxmemory`, since evicting an unsaved key only moves it there.
    pub buffered: Arc<AtomicUsize>,
    /// The writer's progress when it last changed, and when that was, in milliseconds on the steady clock.
    stalled: Mutex<(u64, i64)>,
    wake: OnceLock<Wake>,
    /// Writers' threads that have not ended, including those of aborted snapshots.
    writers: Mutex<usize>,
    writer_ended: Condvar,
}

impl fmt::Debug for Saves {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Saves")
    }
}

impl Saves {
    fn lock(&self) -> MutexGuard<'_, Option<(Purpose, Arc<Feed>)>> {
        // A panic ends the process, so a poisoned lock is never met.
        self.under_way
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets once, at start, how cores are woken.
    pub fn set_wake(&self, wake: Wake) {
        assert!(self.wake.set(wake).is_ok(), "a server starts once");
    }

    /// How cores are woken; `None` in tests without a server.
    pub fn wake(&self) -> Option<Wake> {
        self.wake.get().cloned()
    }

    /// The running walk and its purpose.
    pub fn under_way(&self) -> Option<(Purpose, Arc<Feed>)> {
        self.lock().clone()
    }

    /// Whether a snapshot is running, for the disk or for replicas.
    pub fn is_saving(&self) -> bool {
        self.saving.load(Relaxed)
    }

    /// Notes that a walk begins.
    pub fn begins(&self, purpose: Purpose, feed: Arc<Feed>) {
        *self.lock() = Some((purpose, feed));
        *self.writers() += 1;
        self.saving.store(purpose != Purpose::Rewrite, Relaxed);
    }

    fn writers(&self) -> MutexGuard<'_, usize> {
        self.writers.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A writer's thread ends: it has removed its temporary files.
    pub fn writer_ends(&self, feed: &Arc<Feed>) {
        self.ended(feed);
        *self.writers() -= 1;
        self.writer_ended.notify_all();
    }

    /// Waits for the writers' threads to end, at most for `longest`: they remove their unfinished files.
    pub fn wait_for_writers(&self, longest: Duration) {
        let _ = self
            .writer_ended
            .wait_timeout_while(self.writers(), longest, |left| *left > 0);
    }

    /// Notes that the walk of `feed` has ended, unless another one is running already.
    fn ended(&self, feed: &Arc<Feed>) {
        let mut under_way = self.lock();
        if let Some((purpose, current)) = &*under_way
            && Arc::ptr_eq(current, feed)
        {
            if *purpose == Purpose::Snapshot {
                self.took
                    .store(feed.began().elapsed().as_secs() as i64 + 1, Relaxed);
                self.copied.store(feed.copied(), Relaxed);
            }
            *under_way = None;
            self.saving.store(false, Relaxed);
        }
    }

    /// Aborts the running walk if it is for this purpose; false if there is none.
    pub fn cancel(&self, purpose: Purpose) -> bool {
        match self.under_way() {
            Some((of, feed)) if of == purpose => {
                feed.cancel();
                self.ended(&feed);
                true
            }
            _ => false,
        }
    }

    /// Whether writes that would make a walk keep more have to wait for the disk.
    #[inline]
    pub fn is_memory_full(&self) -> bool {
        self.full_feeds.load(Relaxed) > 0
    }

    /// Aborts the running walk if writes wait for it and the disk has accepted no data for a long time. Returns its purpose. To
    /// be called regularly.
    pub fn give_up_stalled(&self, now_ms: i64) -> Option<Purpose> {
        let (purpose, feed) = self.under_way()?;
        let progress = feed.progress_made();
        let mut stalled = self.stalled.lock().unwrap_or_else(PoisonError::into_inner);
        if !feed.is_memory_full() || stalled.0 != progress || stalled.1 == 0 {
            *stalled = (progress, now_ms);
            return None;
        }
        if now_ms - stalled.1 < STALLED_MS {
            return None;
        }
        drop(stalled);
        self.cancel(purpose).then_some(purpose)
    }

    /// Notes how the last snapshot ended.
    pub fn set_failed(&self, failed: bool) {
        if failed {
            self.failures.fetch_add(1, Relaxed);
        } else {
            self.failures.store(0, Relaxed);
        }
    }

    /// Whether the last snapshot failed.
    #[inline]
    pub fn has_failed(&self) -> bool {
        self.failures() > 0
    }

    /// How many snapshots in a row have failed.
    #[inline]
    pub fn failures(&self) -> u64 {
        self.failures.load(Relaxed)
    }

    /// Seconds that the last one took; -1 before the first.
    pub fn last_seconds(&self) -> i64 {
        self.took.load(Relaxed) - 1
    }
}

/// Why write commands are refused: their changes could not be saved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trouble {
    /// The last snapshot has failed, and `stop-writes-on-bgsave-error` is set.
    Snapshot,
    /// A log could not be written or synced: the errno.
    Log(i32),
    /// The disk was full when the append-only files should have been created: the errno.
    Room(i32),
    /// More data waits for the disk than `aof-buffer-limit` allows.
    Behind,
}

/// The state of snapshots and append-only files; see the head of the file.
#[derive(Debug, Default)]
pub struct Status {
    /// The storage of cold values, which loading fills.
    pub tiers: Arc<Tiers>,
    /// Snapshots in the background.
    pub saves: Saves,
    /// The keys that slot migrations have brought.
    pub imports: Imports,
    /// Function libraries.
    pub functions: Functions,
    /// Markers in the replication stream.
    pub moments: Moments,
    /// In a cluster: how new the data is.
    pub position: Arc<PositionTracker>,
    /// The append-only files.
    pub log: LogStatus,
    /// Unix seconds of the last snapshot that was written (LASTSAVE); the start of the server before the first.
    pub saved_at: AtomicI64,
    /// The same moment in seconds on the steady clock, by which save points count.
    pub saved_steady_s: AtomicI64,
    /// Number of changes of all shards when it was written.
    pub saved_changes: AtomicU64,
    /// Snapshots begun since start.
    pub begun: AtomicU64,
    /// The load in progress.
    pub loading: super::loading::Loading,
    /// What startup has loaded, and how many keys, if it found files.
    startup_data: OnceLock<(StartupData, u64)>,
    /// Startup has loaded an AOF that has every write that the previous run acknowledged.
    pub started_from_complete_aof: AtomicBool,
    /// A replica has synced, or has loaded keys from its files, and has not flushed them for a full sync since.
    pub has_data_set: AtomicBool,
    /// Unix seconds when loading began.
    pub load_started_at: AtomicI64,
    /// Size of the file, in bytes.
    pub load_total: AtomicU64,
    /// Bytes of it that have been read.
    pub load_done: AtomicU64,
    /// Microseconds that a save waits for each key (`rdb-key-save-delay`, for tests).
    pub key_delay_us: Arc<AtomicU64>,
    /// Memory in use when the file was written, according to the file.
    pub load_used_memory: AtomicU64,
    /// Keys loaded the last time.
    pub keys_loaded: AtomicU64,
    /// Keys of that file that had expired.
    pub keys_expired: AtomicU64,
    /// Checksums of files and payloads are not verified (DEBUG SET-SKIP-CHECKSUM-VALIDATION).
    pub skip_checksums: AtomicBool,
    /// Valkey wrote the snapshot that was loaded last. On a replica, that identifies the primary.
    pub is_from_valkey: AtomicBool,
    /// The same for Redis before 8.0, and for Valkey.
    pub is_from_redis_7: AtomicBool,
    /// A replica of Redis 8 has connected to this cluster node.
    pub has_redis_8_replica: AtomicBool,
    /// The server is stopping: loading is aborted.
    pub stopping: AtomicBool,
    /// The offset of the primary's stream that the data correspond to. Set while a core holds all shards to save them.
    followed: Mutex<Option<StreamPlace>>,
    backup: Mutex<BackupStatus>,
    safety_copy: Mutex<SafetyCopyStatus>,
}

impl Status {
    /// Blocks a loading thread while the disk tier is behind, so that no core has to wait for it.
    pub fn await_tier(&self) {
        self.tiers
            .disk
            .get()
            .inspect(|disk| disk.await_writes(1, &self.stopping));
    }

    /// The state of the BACKUP command.
    pub fn backup(&self) -> MutexGuard<'_, BackupStatus> {
        self.backup.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The state of the safety copy.
    pub fn safety_copy(&self) -> MutexGuard<'_, SafetyCopyStatus> {
        let status = self.safety_copy.lock();
        status.unwrap_or_else(PoisonError::into_inner)
    }

    /// Learns from an AUX field which server has written a snapshot. Slotwise's own fields follow `redis-ver`.
    pub fn note_writer(&self, name: &[u8], value: &[u8]) {
        let (is_valkey, is_redis_7) = match name {
            b"redis-ver" => (false, matches!(value, [b'0'..=b'7', b'.', ..])),
            b"valkey-ver" => (true, true),
            b"slotwise-ver" => (false, false),
            b"slotwise-upstream-1" => (value == b"valkey", true),
            _ => return,
        };
        self.is_from_valkey.store(is_valkey, Relaxed);
        self.is_from_redis_7.store(is_redis_7, Relaxed);
    }

    /// The kind of server that the data came from, if its writes mean something else than in Redis 8.
    pub fn upstream(&self) -> Option<&'static str> {
        match self.is_from_valkey.load(Relaxed) {
            true => Some("valkey"),
            false => self.is_from_redis_7.load(Relaxed).then_some("redis-7"),
        }
    }

    /// The state of a server that started at `started_ms`, in Unix milliseconds.
    pub fn new(started_ms: i64) -> Self {
        Status {
            saved_at: AtomicI64::new(started_ms / 1000),
            saved_steady_s: AtomicI64::new(steady_ms() / 1000),
            ..Status::default()
        }
    }

    /// Records what startup has loaded.
    pub fn set_startup_data(&self, data: StartupData, keys: u64) {
        let first = self.startup_data.set((data, keys));
        first.expect("startup loads either a snapshot or the AOF");
        self.has_data_set.store(keys > 0, Relaxed);
    }

    /// The number of keys that startup has loaded.
    pub fn startup_keys(&self) -> u64 {
        self.startup_data.get().map_or(0, |it| it.1)
    }

    /// What startup has loaded.
    pub fn startup_data(&self) -> StartupData {
        match self.loading.current() {
            Some(Load::Startup) => StartupData::Loading,
            _ => (self.startup_data.get()).map_or(StartupData::Nothing, |it| it.0),
        }
    }

    /// Notes that a snapshot was written at `now_ms`, when the shards had counted `changes` changes.
    pub fn saved(&self, now_ms: i64, changes: u64) {
        self.saved_at.store(now_ms / 1000, Relaxed);
        self.saved_steady_s.store(steady_ms() / 1000, Relaxed);
        self.saved_changes.fetch_max(changes, Relaxed);
        self.saves.set_failed(false);
    }

    /// Why write commands are refused, if they are.
    #[inline]
    pub fn trouble(&self, stops_writes: impl FnOnce() -> bool) -> Option<Trouble> {
        if self.saves.has_failed() && stops_writes() {
            return Some(Trouble::Snapshot);
        }
        let behind = || (self.log.behind.load(Relaxed) > 0).then_some(Trouble::Behind);
        let health = self.log.health.summary();
        let of_log = |errno| match health.has_lacked_room_since_startup() {
            true => Trouble::Room(errno),
            false => Trouble::Log(errno),
        };
        health.error().map(of_log).or_else(behind)
    }

    /// Changes since the last snapshot, of `changes` in all.
    pub fn unsaved(&self, changes: u64) -> u64 {
        changes.saturating_sub(self.saved_changes.load(Relaxed))
    }

    /// Applies the configured delay for slow saves.
    pub fn set_key_delay(&self, config: &Config) {
        let us = u64::try_from(config.rdb_key_save_delay_us).unwrap_or(0);
        self.key_delay_us.store(us, Relaxed);
    }

    /// Sets the offset of the primary's stream that the data correspond to, while they are being saved.
    pub fn set_followed(&self, place: Option<StreamPlace>) {
        // A panic ends the process, so a poisoned lock is never met.
        *self.followed.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }

    /// The offset that `set_followed` has set.
    pub fn followed(&self) -> Option<StreamPlace> {
        let followed = self.followed.lock();
        followed.unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Notes that loading begins.
    pub fn load_begins(&self, now_ms: i64, bytes: u64) {
        self.load_started_at.store(now_ms / 1000, Relaxed);
        self.load_total.store(bytes, Relaxed);
        self.load_done.store(0, Relaxed);
        self.load_used_memory.store(0, Relaxed);
    }
}
