//! Snapshots of all shards: in the background, from one snapshot point, or synchronously (SAVE).
//!
//! [`start_snapshot_scans`] serves everything that needs a point-in-time copy while the server keeps running:
//! snapshot files, AOF bases and full syncs, each with its own [`Consumer`].

mod at_shutdown;

pub use at_shutdown::{FinalSave, save_finally};

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::mpsc::{Receiver, Sender};
use std::time::Duration;

use super::access::usage;
use super::shards::Shards;
use super::state::Shard;
use slotwise_foundation::base::budget::process_bytes_max;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::system::resident_bytes;
use slotwise_foundation::config::{Config, RdbVersion};
use slotwise_store::persistence::aof::{redis_set, taken};
use slotwise_store::persistence::background::{
    self, Bound, Consumer, Ending, Feed, Layout, Plan, Wake,
};
use slotwise_store::persistence::file::{Disk, Output, RealDisk};
use slotwise_store::persistence::parts::Files;
use slotwise_store::persistence::rdb::{Dialect, Newer};
use slotwise_store::persistence::safety_copy::SafetyCopyWriter;
use slotwise_store::persistence::snapshot::{self, About, Header, StreamPlace, Unreadable};
use slotwise_store::persistence::status::Purpose;
use slotwise_store::tier::unreadable;

/// The purpose and the format of a background snapshot.
pub struct SnapshotOptions {
    /// Its purpose.
    pub purpose: Purpose,
    /// One output, or one for each shard.
    pub layout: Layout,
    /// Where files are created.
    pub disk: Arc<dyn Disk>,
    /// The path from which temporary names are made.
    pub spill: std::path::PathBuf,
    /// The encoding of hashes with field TTLs.
    pub dialect: Dialect,
}

/// Sets the snapshot point and starts a scan on every shard. All shards must be held. `consumer` gets the data set as it is now.
/// `on_end` runs on the writer's thread, before other threads can see that the snapshot has ended.
///
/// # Errors
/// The OS error if no thread can be started. Nothing has begun in that case.
///
/// # Panics
/// If a snapshot is running. Callers check `Saves::under_way` first, while they hold all shards.
pub fn start_snapshot_scans(
    shards: &mut Shards<'_>,
    options: SnapshotOptions,
    consumer: Box<dyn Consumer>,
    on_end: impl FnOnce(&Ending) + Send + 'static,
) -> io::Result<Arc<Feed>> {
    assert_eq!(
        shards.held(),
        shards.total(),
        "a snapshot point needs all shards"
    );
    let any = shards.any();
    let (config, now, status) = (any.config.clone(), any.now, any.snapshots.clone());
    assert!(
        status.saves.under_way().is_none(),
        "one snapshot runs at a time"
    );
    for shard in shards.iter_mut() {
        shard.keyspace.refresh_format_flags(FORMAT_CHECK_KEYS);
    }
    let mut sizes = vec![Vec::new(); shards.total()];
    let mut intents = vec![Vec::new(); shards.total()];
    for shard in shards.iter() {
        intents[shard.index].extend(shard.keyspace.intents.iter().cloned());
        let of = |db: usize| shard.keyspace.db(db);
        sizes[shard.index] = (0..shard.keyspace.databases())
            .map(|db| (db, of(db).keys(), of(db).expires()))
            .filter(|(_, keys, _)| *keys > 0)
            .collect();
    }
    let consumer: Box<dyn Consumer> = match options.purpose {
        Purpose::Snapshot => Box::new(WithOffset {
            inner: consumer,
            asked: mark(shards),
            place: None,
        }),
        _ => consumer,
    };
    let nobody: Wake = Arc::new(|_| ());
    status.set_key_delay(&config);
    let memory_limit = config.snapshot_budget(shards.total());
    // What is kept for a slow receiver counts like its output buffer. The replication stream grows meanwhile, so it gets half of what is free.
    let spare = (process_bytes_max().saturating_sub(resident_bytes()) / 2) as usize;
    let output_limit = match config.client_output_buffer_limit[1].hard_bytes {
        0 => spare,
        bytes => spare.min(bytes as usize),
    };
    let wait_beyond = |headroom| Bound::Wait {
        headroom,
        full_feeds: status.saves.full_feeds.clone(),
    };
    let plan = Plan {
        catalog: shards.any().keyspace.catalog.clone(),
        intents,
        header: header(
            now,
            &config,
            &status,
            options.purpose == Purpose::Rewrite,
            shards.any().is_replica,
        ),
        newer: shards
            .iter()
            .map(|shard| snapshot::newer_in(&shard.keyspace))
            .fold(Newer::default(), Newer::and),
        dialect: options.dialect,
        sizes,
        layout: options.layout,
        compress: config.rdbcompression,
        check_sum: config.rdbchecksum,
        incremental_sync: config.rdb_save_incremental_fsync,
        memory_limit,
        buffered: status.saves.buffered.clone(),
        bound: match options.purpose {
            Purpose::Snapshot | Purpose::Rewrite | Purpose::SafetyCopy => wait_beyond(0),
            Purpose::Backup => wait_beyond(output_limit),
            Purpose::Sync => Bound::GiveUp(memory_limit.saturating_add(output_limit)),
        },
        key_delay_us: status.key_delay_us.clone(),
        disk: options.disk,
        spill: options.spill,
        wake: status.saves.wake().unwrap_or(nobody),
    };
    let ended = status.clone();
    let is_safety_copy = options.purpose == Purpose::SafetyCopy;
    let feed = background::start(plan, consumer, move |feed, ending| {
        if matches!(ending, Ending::Done { .. }) && !is_safety_copy {
            // For any other purpose: a disk-based full sync replaces the snapshot too.
            taken::record_snapshot(&config, &ended.log);
        }
        on_end(&ending);
        ended.saves.writer_ends(feed);
        if let Some(wake) = ended.saves.wake() {
            wake(0); // core 0 starts any work that waits for the end
        }
    })?;
    status.saves.begins(options.purpose, feed.clone());
    for shard in shards.iter_mut() {
        shard.begin_snapshot_scan(feed.clone());
    }
    feed.open();
    Ok(feed)
}

/// How long a save waits for its replication offset. That is normally immediate, but no offset comes if the stream is being lost.
const OFFSET_TIMEOUT: Duration = Duration::from_secs(2);

/// Puts a barrier into the replication stream, and returns the channel that will receive its offset. All shards must be held.
/// `None` without a stream, and within a transaction, which must stay atomic in the stream.
fn mark(shards: &mut Shards<'_>) -> Option<Receiver<StreamPlace>> {
    let is_markable = |shard: &Shard| shard.flow.is_some() && !shard.effects.has_part();
    if !shards.iter().all(is_markable) {
        return None;
    }
    let (status, total) = (shards.any().snapshots.clone(), shards.total());
    let (number, place) = status.moments.ask();
    for shard in shards.iter_mut() {
        let Shard { flow, effects, .. } = shard;
        if let Some(flow) = flow {
            flow.barrier(effects, number);
        }
    }
    if let Some(wake) = status.saves.wake() {
        wake(total); // the control core, which merges the flows
    }
    Some(place)
}

/// Adds the replication offset to the files, so that a server started from them can sync partially.
struct WithOffset {
    inner: Box<dyn Consumer>,
    asked: Option<Receiver<StreamPlace>>,
    place: Option<StreamPlace>,
}

impl Consumer for WithOffset {
    fn open(&mut self, number: usize) -> io::Result<Box<dyn Output>> {
        if let Some(asked) = self.asked.take() {
            self.place = asked.recv_timeout(OFFSET_TIMEOUT).ok();
        }
        self.inner.open(number)
    }

    fn place(&self) -> Option<StreamPlace> {
        self.place.clone()
    }

    fn commit(&mut self) -> io::Result<()> {
        self.inner.commit()
    }

    fn abandon(&mut self) {
        self.inner.abandon();
    }
}

fn header(
    now: i64,
    config: &Config,
    status: &slotwise_store::persistence::Status,
    aof_base: bool,
    is_replica: bool,
) -> Header {
    Header {
        now,
        used_memory: tikv_jemalloc_ctl::stats::allocated::read().unwrap_or(0) as u64,
        aof_base,
        aof_enabled: (!aof_base).then_some(config.appendonly),
        functions: status.functions.sources(),
        stream: status.followed(),
        position: status.position.known(),
        upstream: status.upstream().filter(|_| is_replica),
    }
}

/// How snapshots encode hashes with field TTLs (`rdb-version`). Replicas and the AOF always get the TTLs.
fn of_snapshots(config: &Config) -> Dialect {
    match config.rdb_version {
        RdbVersion::Redis7_0 => Dialect::Untimed,
        RdbVersion::Auto => Dialect::Redis,
    }
}

/// Keys that are checked for features of newer RDB versions. Without any, the file gets a version that older servers read.
const FORMAT_CHECK_KEYS: usize = 10_000;

/// Begins a background snapshot (BGSAVE, save points). False if that failed; the reason is in the log.
pub fn begin_snapshot(shards: &mut Shards<'_>) -> bool {
    let any = shards.any();
    let (config, now, status) = (any.config.clone(), any.now, any.snapshots.clone());
    let saves = &status.saves;
    status.begun.fetch_add(1, Relaxed);
    saves.scheduled.store(false, Relaxed);
    saves.tried_at.store(any.steady_ms / 1000, Relaxed);
    let path = config.dir.join(&config.dbfilename);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let (layout, files) = match config.snapshot_files {
        slotwise_foundation::config::SnapshotFiles::One => {
            (Layout::Joined, Files::one(disk.clone(), path.clone()))
        }
        slotwise_foundation::config::SnapshotFiles::PerShard => {
            let files = Files::set(disk.clone(), path.clone(), now, shards.total());
            (Layout::Apart, files)
        }
    };
    let options = SnapshotOptions {
        purpose: Purpose::Snapshot,
        layout,
        disk,
        spill: files.spill(),
        dialect: of_snapshots(&config),
    };
    let changes = shards.iter().map(|shard| shard.effects.changes()).sum();
    let imports = status.imports.count();
    let (report, saved_by) = (status.clone(), config.clone());
    let begun = start_snapshot_scans(
        shards,
        options,
        Box::new(files),
        move |ending| match ending {
            Ending::Done { bytes, at } => {
                unreadable::forget_reports();
                report.saved(*at, changes);
                report.imports.set_saved(imports);
                log::info!("DB saved on disk");
                update_redis_aof(&saved_by, &report);
                log::info!("Background saving terminated with success, {bytes} bytes");
            }
            Ending::Failed(error) => {
                log::warn!(
                    "Write error saving DB on disk '{}': {error}",
                    path.display()
                );
                log::warn!("Background saving error");
                report.saves.set_failed(true);
            }
            Ending::Cancelled => log::warn!("Background saving was aborted"),
        },
    );
    match begun {
        Ok(_) => {
            log::info!("Background saving started by a background thread");
            true
        }
        Err(error) => {
            log::warn!("Can't save in background: {error}");
            saves.set_failed(true);
            false
        }
    }
}

/// Begins to write a replica's safety copy in the background. `done` receives the outcome.
pub fn begin_safety_copy(shards: &mut Shards<'_>, done: Sender<io::Result<()>>) {
    let writer = SafetyCopyWriter::new(&shards.any().config);
    let options = SnapshotOptions {
        purpose: Purpose::SafetyCopy,
        layout: Layout::Joined,
        disk: Arc::new(RealDisk),
        spill: writer.temporary.clone(),
        dialect: Dialect::Redis,
    };
    let ended = done.clone();
    let on_end = move |ending: &Ending| {
        let outcome = match ending {
            Ending::Done { .. } => Ok(()),
            Ending::Failed(error) => Err(io::Error::other(error.to_string())),
            Ending::Cancelled => Err(io::Error::other("the snapshot was aborted")),
        };
        let _ = ended.send(outcome); // the link may have ended
    };
    if let Err(error) = start_snapshot_scans(shards, options, Box::new(writer), on_end) {
        let _ = done.send(Err(error));
    }
}

/// If this server took over an AOF of Redis, updates it so that a Redis started in this directory loads the new snapshot.
fn update_redis_aof(config: &Config, status: &slotwise_store::persistence::Status) {
    if config.snapshot_files != slotwise_foundation::config::SnapshotFiles::One {
        return;
    }
    let set = status.log.lock_set();
    let taken = set.as_ref().map(|set| set.manifest().taken.clone());
    drop(set);
    if let Some(taken) = taken
        && let Err(error) = redis_set::keep_up(config, &taken)
    {
        log::warn!("Can't update Redis's append-only files: {error}");
    }
}

/// Writes all shards into the configured file or files, while all clients wait. False if the disk failed; the reason is in the
/// log.
pub fn save_now(shards: &mut Shards<'_>) -> bool {
    save_adjusted(shards, Unreadable::Fail, |_| {}).is_some()
}

/// The same with a header that `adjust` has changed. Returns the number of saved keys.
fn save_adjusted(
    shards: &mut Shards<'_>,
    on_unreadable: Unreadable,
    adjust: impl FnOnce(&mut Header),
) -> Option<u64> {
    let any = shards.any();
    let (config, now, status) = (any.config.clone(), any.now, any.snapshots.clone());
    for shard in shards.iter_mut() {
        shard.keyspace.refresh_format_flags(FORMAT_CHECK_KEYS);
    }
    let place = mark(shards).and_then(|asked| asked.recv_timeout(OFFSET_TIMEOUT).ok());
    let mut about = About {
        header: Header {
            stream: place.or_else(|| status.followed()),
            ..header(now, &config, &status, false, shards.any().is_replica)
        },
        dialect: of_snapshots(&config),
        compress: config.rdbcompression,
        check_sum: config.rdbchecksum,
        incremental_sync: config.rdb_save_incremental_fsync,
        key_delay_us: u64::try_from(config.rdb_key_save_delay_us).unwrap_or(0),
        usage: &|entry| usage(entry, &config, now),
    };
    adjust(&mut about.header);
    let path = config.dir.join(&config.dbfilename);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let mut keyspaces: Vec<_> = shards.iter().map(|shard| &shard.keyspace).collect();
    let written = match config.snapshot_files {
        slotwise_foundation::config::SnapshotFiles::One => {
            let mut files = Files::alone(disk, path.clone());
            snapshot::save_with(&mut files, &[&keyspaces[..]], &about, on_unreadable)
        }
        slotwise_foundation::config::SnapshotFiles::PerShard => {
            keyspaces.cold_sort_by_key(|keyspace| keyspace.slot_at(0));
            let mut files = Files::set(disk, path.clone(), now, keyspaces.len());
            let each: Vec<_> = keyspaces.chunks(1).collect();
            snapshot::save_with(&mut files, &each, &about, on_unreadable)
        }
    };
    match written {
        Ok(keys) => {
            unreadable::forget_reports();
            let changes = shards.iter().map(|shard| shard.effects.changes()).sum();
            status.saved(now, changes);
            status.imports.set_saved(status.imports.count());
            log::info!("DB saved on disk");
            taken::record_snapshot(&config, &status.log);
            update_redis_aof(&config, &status);
            Some(keys)
        }
        Err(error) => {
            log::warn!("Can't write the snapshot '{}': {error}", path.display());
            None
        }
    }
}
