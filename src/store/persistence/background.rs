//! Writes a snapshot while the server keeps running: the shards' walks send chunks, and one thread writes them.
//!
//! Every shard's walk (`shard/snapshot_scan.rs`) fills chunks and puts them into the [`Feed`], a bounded queue. No core ever waits for
//! the queue: when the walks have used their share they pause, and the writer wakes the core when there is room. The rest is for
//! what commands force a walk to send or keep, which has to be accepted at once. When that fills up, the feed's memory is
//! *full* ([`Bound`]): commands that would make a walk keep more have to wait until the disk has caught up; or, if the snapshot
//! is for replicas that are too slow, it is aborted. The walk continues in the meantime, so the queue empties.
//!
//! A chunk holds whole records, or a piece of one big value. Pieces of two values never mix: before a walk sends a big value it
//! claims the output ([`Feed::claim`]), and has it alone until the last piece. Whole records that arrive in between, from any
//! shard, are put aside (`spill.rs`) and follow the value. So where all shards write into one file ([`Layout::Joined`]) nothing
//! of a big value is ever copied, and with one shard almost nothing is.
//!
//! Long strings arrive uncompressed and are compressed here, very long ones piece by piece (`packing.rs`). The checksum is
//! computed while writing. Where the bytes go, and what makes them valid once all are written, is up to a [`Consumer`]:
//! snapshot files (`parts.rs`), the bases of append-only files, a replica's socket.

mod pinned;

use std::collections::VecDeque;
use std::fmt;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::cold_keys::ColdKeys;
use super::file::{Disk, Output, Syncing};
use super::packing::{Packed, Packing};
use super::rdb::{Compressor, Dialect, Newer, Writer};
use super::snapshot::{Header, StreamPlace, header};
use super::spill::Spill;
use slotwise_foundation::base::clock::unix_ms;
use slotwise_foundation::base::{crc64, reserve_thread, sys};
use slotwise_foundation::codec::code::AUX_MIGRATE_INTENT;
use slotwise_search::catalog::Catalog;
use slotwise_search::codec::write_catalog;

/// The walk may fill one part in this many of the queue; the rest is for what writes force it to send or keep.
const WALK_SHARE: usize = 2;
/// The scans queue at most this many bytes, which is enough to keep the writer busy.
const SCAN_AHEAD_MAX: usize = 2 << 20;
/// The unsent chunks of all scans take about this fraction of the limit, and so do the records that wait for a large value.
const BUFFER_DIVISOR: usize = 4;
const CHUNK_BYTES_MIN: usize = 16 << 10;
/// The walks queue at most this many bytes of cold values, because their space in the disk tier cannot be reused meanwhile.
const COLD_AHEAD: usize = 4 << 20;
/// Bytes written between two reads of the clock.
const STEP: usize = 32 * 1024;
/// If a thread yields its processor and has it back within this time, no other thread wanted it.
const YIELD_ALONE_MAX: Duration = Duration::from_micros(20);
/// If other threads want the processor, the writer rests this many times as long as it has worked ...
const REST_LONG: u32 = 8;
/// ... for this long after the beginning. From then on it is more important to finish the save ...
const REST_LONG_FOR: Duration = Duration::from_secs(30);
/// ... and it rests this many times as long.
const REST_SHORT: u32 = 2;
/// Longest rest.
const REST_MAX: Duration = Duration::from_millis(5);
/// A line of progress is logged each time this many bytes are written.
const PROGRESS_EVERY: u64 = 4 << 30;
/// Marks an output that no shard has claimed.
const NOBODY: usize = usize::MAX;

/// What a chunk is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Complete records; the first of them names its database.
    Whole,
    /// The beginning, or a further piece, of a big value.
    Piece,
    /// The last piece of a big value.
    Last,
}

/// Bytes on their way from a walk to the writer.
pub struct Chunk {
    /// The shard that had its keys at the snapshot point.
    pub shard: usize,
    /// What it is.
    pub part: Part,
    /// Encoded.
    pub bytes: Vec<u8>,
    /// For a piece of a long string: the index in `bytes` from which they belong to the string, and the string's length. The
    /// bytes before that index belong to the record, and only the first piece has any.
    pub long: Option<(usize, usize)>,
    /// Strings that the writer encodes, each with its index in `bytes`, in order.
    pub strings: Vec<(usize, Box<[u8]>)>,
    /// Further whole records.
    pub cold: ColdKeys,
    /// Keys that are complete with this chunk.
    pub keys: u64,
}

impl Chunk {
    fn weight(&self) -> usize {
        let strings: usize = self.strings.iter().map(|(_, string)| string.len()).sum();
        self.bytes.len() + strings + self.cold.memory()
    }

    /// The memory that it occupies.
    fn allocated(&self) -> usize {
        let spare = self.bytes.capacity() - self.bytes.len();
        let strings = self.strings.iter().map(|(_, string)| string.len() / 8); // rounding to size classes
        self.weight()
            + spare
            + strings.sum::<usize>()
            + self.strings.capacity() * size_of::<(usize, Box<[u8]>)>()
    }
}

/// Whether all shards write into one output or each into its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Layout {
    /// One output.
    Joined,
    /// One for each shard, each a file of its own.
    Apart,
}

/// Where the bytes go.
pub trait Consumer: Send {
    /// Opens output `number`, below the number of outputs.
    fn open(&mut self, number: usize) -> io::Result<Box<dyn Output>>;
    /// The snapshot's offset in the replication stream, known once an output is open.
    fn place(&self) -> Option<StreamPlace> {
        None
    }
    /// All outputs are complete and on disk: makes them valid.
    fn commit(&mut self) -> io::Result<()>;
    /// Removes all that was written.
    fn abandon(&mut self);
}

/// What is written.
pub struct Plan {
    /// What each output begins with.
    pub header: Header,
    /// The definitions of search, which every output has.
    pub catalog: Arc<Catalog>,
    /// For each shard, the keys with a migration intent.
    pub intents: Vec<Vec<Box<[u8]>>>,
    /// Parts that the data may have and that not every reader knows.
    pub newer: Newer,
    /// How that is written.
    pub dialect: Dialect,
    /// Keys at the cut, for each shard and database: number of the database, keys, keys with an expiry.
    pub sizes: Vec<Vec<(usize, usize, usize)>>,
    /// How the outputs are shared.
    pub layout: Layout,
    /// Compress strings.
    pub compress: bool,
    /// Write a checksum rather than zero.
    pub check_sum: bool,
    /// Tell the disk every few megabytes.
    pub incremental_sync: bool,
    /// Microseconds to wait for each key (`rdb-key-save-delay`).
    pub key_delay_us: Arc<AtomicU64>,
    /// Most bytes in the queue and kept by walks together.
    pub memory_limit: usize,
    /// What happens above that limit.
    pub bound: Bound,
    /// Counts the memory that all feeds hold.
    pub buffered: Arc<AtomicUsize>,
    /// Where files are made.
    pub disk: Arc<dyn Disk>,
    /// Path from which the names of temporary files are made.
    pub spill: PathBuf,
    /// Wakes a shard's core.
    pub wake: Wake,
}

/// What happens when writes have made walks send and keep more than the limit.
#[derive(Clone, Debug)]
pub enum Bound {
    /// Writes that would add to it wait.
    Wait {
        /// Bytes above the limit that are accepted first.
        headroom: usize,
        /// Counts the feeds that make writes wait.
        full_feeds: Arc<AtomicUsize>,
    },
    /// Writes do not wait. Above this many bytes the snapshot is aborted.
    GiveUp(usize),
}

/// Wakes the core of a shard, from any thread.
pub type Wake = Arc<dyn Fn(usize) + Send + Sync>;

/// How the snapshot ended.
#[derive(Debug)]
pub enum Ending {
    /// It is complete and valid.
    Done {
        /// Bytes in all outputs.
        bytes: u64,
        /// When, in Unix milliseconds.
        at: i64,
    },
    /// The disk failed.
    Failed(io::Error),
    /// It was aborted.
    Cancelled,
}

#[derive(Default)]
struct Queue {
    /// The walks have begun, and the core that began them has recorded that everywhere.
    is_open: bool,
    chunks: VecDeque<Chunk>,
    /// Number of walks that have finished.
    ended: usize,
}

/// The queue between the walks and the writer; see the head of the file.
pub struct Feed {
    queue: Mutex<Queue>,
    arrived: Condvar,
    in_flight: AtomicUsize,
    /// The size of the cold values that the queue refers to.
    cold_bytes: AtomicUsize,
    /// A thread runs [`Feed::release_segments`].
    is_releasing: AtomicBool,
    /// Bytes that walks keep because of writes, and will send later.
    kept: AtomicUsize,
    limit: usize,
    /// The memory that this feed holds, and that all feeds hold.
    buffered: (AtomicUsize, Arc<AtomicUsize>),
    /// How walks write hashes with fields that expire.
    pub dialect: Dialect,
    bound: Bound,
    /// Writes that would make walks keep more have to wait.
    memory_full: AtomicBool,
    /// Aborted, since the receivers could not keep pace.
    outrun: AtomicBool,
    /// Increases whenever the writer makes progress.
    progress: AtomicU64,
    /// Aborted or failed: no more chunks are needed.
    over: AtomicBool,
    /// Held while the outputs are made valid: a core that cancels waits for the end of that.
    committing: Mutex<()>,
    /// Shards that wait for room or for an output.
    waiting: Vec<AtomicBool>,
    /// For each output, the shard that has claimed it for a big value.
    claims: Vec<AtomicUsize>,
    wake: Wake,
    keys_total: u64,
    keys_done: AtomicU64,
    /// Bytes that writes have made walks copy or keep.
    copied: AtomicU64,
    began: Instant,
}

impl fmt::Debug for Feed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Feed({} bytes)", self.in_flight.load(Ordering::Relaxed))
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.count_memory(self.buffered.0.load(Ordering::Relaxed), 0);
    }
}

impl Feed {
    fn count_memory(&self, before: usize, now: usize) {
        for counter in [&self.buffered.0, &*self.buffered.1] {
            counter.fetch_add(now.wrapping_sub(before), Ordering::Relaxed);
        }
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // A panic ends the process, so a poisoned lock is never met.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn output_of(&self, shard: usize) -> usize {
        if self.claims.len() == 1 { 0 } else { shard }
    }

    fn scan_ahead(&self) -> usize {
        (self.limit / WALK_SHARE).min(SCAN_AHEAD_MAX)
    }

    /// How many bytes a scan may gather before it sends them.
    pub fn chunk_bytes(&self) -> usize {
        (self.limit / BUFFER_DIVISOR / self.waiting.len()).max(CHUNK_BYTES_MIN)
    }

    /// Whether a walk may send more. If not, its core will be woken when it may.
    pub fn has_room(&self, shard: usize) -> bool {
        // The engine simulator runs the writer only after all scans have ended (see `start`), so a scan that waited would never continue.
        #[cfg(any(test, debug_assertions))]
        if slotwise_foundation::base::sim_scheduler::is_active() {
            return true;
        }
        let full = || {
            self.in_flight.load(Ordering::SeqCst) >= self.scan_ahead()
                || self.cold_bytes.load(Ordering::SeqCst) >= COLD_AHEAD
        };
        if !full() {
            return true;
        }
        self.waiting[shard].store(true, Ordering::SeqCst);
        !full()
    }

    /// Claims the output of `origin` for a big value that `shard` sends. If it is claimed, the core will be woken when it is free.
    pub fn claim(&self, shard: usize, origin: usize) -> bool {
        let claim = &self.claims[self.output_of(origin)];
        let take = || claim.compare_exchange(NOBODY, shard, Ordering::SeqCst, Ordering::SeqCst);
        if take().is_ok() {
            return true;
        }
        self.waiting[shard].store(true, Ordering::SeqCst);
        take().is_ok()
    }

    /// Whether a claim would succeed. If not, the core will be woken when it may.
    pub fn is_claimable(&self, shard: usize, origin: usize) -> bool {
        let claim = &self.claims[self.output_of(origin)];
        if claim.load(Ordering::SeqCst) == NOBODY {
            return true;
        }
        self.waiting[shard].store(true, Ordering::SeqCst);
        claim.load(Ordering::SeqCst) == NOBODY
    }

    /// Sends a chunk, even if there is no room. The last piece of a value frees the output.
    pub fn send(&self, chunk: Chunk) {
        let (shard, part) = (chunk.shard, chunk.part);
        self.in_flight.fetch_add(chunk.weight(), Ordering::SeqCst);
        self.cold_bytes
            .fetch_add(chunk.cold.value_bytes(), Ordering::SeqCst);
        self.count_memory(0, chunk.allocated());
        let mut queue = self.queue();
        queue.chunks.push_back(chunk);
        drop(queue);
        self.arrived.notify_one();
        if part == Part::Last {
            self.claims[self.output_of(shard)].store(NOBODY, Ordering::SeqCst);
            self.wake_waiting();
        }
        self.settle();
    }

    /// Updates how many bytes a walk keeps because of writes: from `before` to `now`.
    pub fn keeps(&self, before: usize, now: usize) {
        self.count_memory(before, now);
        match now.checked_sub(before) {
            Some(more) => self.kept.fetch_add(more, Ordering::SeqCst),
            None => self.kept.fetch_sub(before - now, Ordering::SeqCst),
        };
        self.settle();
    }

    /// Bytes that walks keep because of writes, without those in the queue.
    pub fn kept(&self) -> usize {
        self.kept.load(Ordering::SeqCst)
    }

    /// How much a value of `bytes` bytes counts that was moved out of the keyspace whole. It is no copy, and making writes wait
    /// until all of a very big one is on disk would cost more than it saves: so a few of them may be kept, whatever their size.
    pub fn whole(&self, bytes: usize) -> usize {
        bytes.min(self.limit / 4)
    }

    /// Whether writes that would make walks keep more have to wait.
    pub fn is_memory_full(&self) -> bool {
        self.memory_full.load(Ordering::SeqCst)
    }

    /// Called when the amount has changed: updates whether writes have to wait, or aborts the snapshot if it cannot keep pace.
    fn settle(&self) {
        let all = || self.in_flight.load(Ordering::SeqCst) + self.kept.load(Ordering::SeqCst);
        match &self.bound {
            Bound::GiveUp(most) if all() > *most && !self.outrun.swap(true, Ordering::SeqCst) => {
                self.over.store(true, Ordering::SeqCst);
                drop(self.queue()); // the writer checks before it waits
                self.arrived.notify_one();
                self.wake_waiting();
            }
            Bound::GiveUp(_) => {}
            Bound::Wait {
                headroom,
                full_feeds,
            } => {
                let all = || all().saturating_sub(*headroom);
                if all() >= self.limit
                    && !self.over.load(Ordering::SeqCst)
                    && !self.memory_full.swap(true, Ordering::SeqCst)
                {
                    full_feeds.fetch_add(1, Ordering::SeqCst);
                }
                // Check also right after setting it: the writer may have taken the last chunk in between.
                if all() <= self.limit / 4 * 3 || self.over.load(Ordering::SeqCst) {
                    self.end_memory_full();
                }
            }
        }
    }

    /// Ends the waiting of writes.
    fn end_memory_full(&self) {
        if let Bound::Wait { full_feeds, .. } = &self.bound
            && self.memory_full.swap(false, Ordering::SeqCst)
        {
            full_feeds.fetch_sub(1, Ordering::SeqCst);
            for shard in 0..self.waiting.len() {
                (self.wake)(shard);
            }
        }
    }

    /// Whether it was aborted since the receivers could not keep pace with the writes.
    pub fn was_outrun(&self) -> bool {
        self.outrun.load(Ordering::SeqCst)
    }

    /// Increases as long as the writer makes progress.
    pub fn progress_made(&self) -> u64 {
        self.progress.load(Ordering::Relaxed)
    }

    /// The walks have begun, and the writer may.
    pub fn open(&self) {
        self.queue().is_open = true;
        self.arrived.notify_one();
    }

    /// A shard's walk has finished.
    pub fn end(&self) {
        self.queue().ended += 1;
        self.arrived.notify_one();
    }

    /// A walk that has finished continues, with a value from one that has not.
    pub fn resume(&self) {
        let mut queue = self.queue();
        assert!(
            queue.ended < self.waiting.len(),
            "the snapshot is incomplete"
        );
        queue.ended -= 1;
    }

    /// Aborts the snapshot. When this returns, its outputs are either valid already or will never be, so the next writer of the
    /// same files has the last word. It waits for a running rename, nothing else.
    pub fn cancel(&self) {
        self.over.store(true, Ordering::SeqCst);
        drop(self.commit_lock());
        drop(self.queue());
        self.arrived.notify_one();
        self.wake_waiting();
        self.settle();
    }

    /// Whether it was aborted or has failed: walks end.
    pub fn is_over(&self) -> bool {
        self.over.load(Ordering::Relaxed)
    }

    /// Counts bytes that writes have made a walk copy or keep.
    pub fn on_copied(&self, bytes: usize) {
        self.copied.fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// See [`Feed::on_copied`].
    pub fn copied(&self) -> u64 {
        self.copied.load(Ordering::Relaxed)
    }

    /// Keys written, and keys at the cut.
    pub fn progress(&self) -> (u64, u64) {
        (self.keys_done.load(Ordering::Relaxed), self.keys_total)
    }

    /// When it began.
    pub fn began(&self) -> Instant {
        self.began
    }

    fn commit_lock(&self) -> MutexGuard<'_, ()> {
        self.committing
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn wake_waiting(&self) {
        for (shard, waiting) in self.waiting.iter().enumerate() {
            if waiting.swap(false, Ordering::SeqCst) {
                (self.wake)(shard);
            }
        }
    }

    fn wait_for_opening(&self) {
        let mut queue = self.queue();
        while !queue.is_open {
            queue = self
                .arrived
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
        }
    }

    /// The next chunk; `None` when all walks have finished, or after an abort.
    fn next(&self) -> Option<Chunk> {
        let mut queue = self.queue();
        let chunk = loop {
            if self.over.load(Ordering::SeqCst) {
                return None;
            }
            if let Some(chunk) = queue.chunks.pop_front() {
                break chunk;
            }
            if queue.ended == self.waiting.len() {
                return None;
            }
            queue = self
                .arrived
                .wait(queue)
                .unwrap_or_else(PoisonError::into_inner);
        };
        drop(queue);
        self.count_memory(chunk.allocated(), 0);
        let weight = chunk.weight();
        let before = self.in_flight.fetch_sub(weight, Ordering::SeqCst);
        let cold = chunk.cold.value_bytes();
        let cold_left = self.cold_bytes.fetch_sub(cold, Ordering::SeqCst) - cold;
        // Wake the walks when the queue is half empty: if they were woken for every chunk they would run and pause in turns.
        if before - weight <= self.scan_ahead() / 2 && cold_left <= COLD_AHEAD / 2 {
            self.wake_waiting();
        }
        self.progress.fetch_add(1, Ordering::Relaxed);
        self.settle();
        Some(chunk)
    }
}

/// Starts the writer; `on_end` is called on its thread when it has finished.
pub fn start(
    plan: Plan,
    consumer: Box<dyn Consumer>,
    on_end: impl FnOnce(&Arc<Feed>, Ending) + Send + 'static,
) -> io::Result<Arc<Feed>> {
    let shards = plan.sizes.len();
    let outputs = match plan.layout {
        Layout::Joined => 1,
        Layout::Apart => shards,
    };
    let keys = plan.sizes.iter().flatten().map(|(_, keys, _)| *keys as u64);
    let feed = Arc::new(Feed {
        queue: Mutex::default(),
        arrived: Condvar::new(),
        in_flight: AtomicUsize::new(0),
        cold_bytes: AtomicUsize::new(0),
        is_releasing: AtomicBool::new(false),
        kept: AtomicUsize::new(0),
        limit: plan.memory_limit,
        buffered: (AtomicUsize::new(0), plan.buffered.clone()),
        dialect: plan.dialect,
        bound: plan.bound.clone(),
        memory_full: AtomicBool::new(false),
        outrun: AtomicBool::new(false),
        progress: AtomicU64::new(0),
        over: AtomicBool::new(false),
        committing: Mutex::default(),
        waiting: (0..shards).map(|_| AtomicBool::new(false)).collect(),
        claims: (0..outputs).map(|_| AtomicUsize::new(NOBODY)).collect(),
        wake: plan.wake.clone(),
        keys_total: keys.sum(),
        keys_done: AtomicU64::new(0),
        copied: AtomicU64::new(0),
        began: Instant::now(),
    });
    let fed = feed.clone();
    let write = move || {
        fed.wait_for_opening();
        let ending = Writing::new(&fed, plan, consumer, outputs).run();
        on_end(&fed, ending);
    };
    #[cfg(any(test, debug_assertions))]
    if slotwise_foundation::base::sim_scheduler::is_active() {
        let scanned = feed.clone();
        let job = slotwise_foundation::base::sim_scheduler::Job {
            is_ready: Box::new(move || scanned.queue().ended == shards),
            run: Box::new(|| {
                let allocation = slotwise_foundation::base::allocator::Allocation::of_this_thread();
                let before = allocation.balance();
                write();
                let bytes = allocation.balance().wrapping_sub(before);
                slotwise_foundation::base::sim_scheduler::with(|world, _| {
                    world.background_bytes.fetch_add(bytes, Ordering::Relaxed)
                });
            }),
        };
        slotwise_foundation::base::sim_scheduler::with(|world, _| {
            world.state().background = Some(job)
        });
        return Ok(feed);
    }
    reserve_thread::spawn("snapshot", || {
        sys::be_background();
        write();
    })?;
    Ok(feed)
}

/// An output and the state of writing it.
struct Target {
    output: Box<dyn Output>,
    sum: u64,
    bytes: u64,
    /// A big value is incomplete.
    is_open: bool,
    spill: Spill,
    /// Compresses the long string that arrives in pieces.
    packing: Option<Packing>,
}

/// The state of the writer's thread.
struct Writing<'a> {
    feed: &'a Feed,
    plan: Plan,
    consumer: Box<dyn Consumer>,
    outputs: usize,
    targets: Vec<Target>,
    encoder: Writer,
    compressor: Compressor,
    next_line: u64,
    /// When it began to use the processor.
    working: Instant,
    /// The first error of the disk tier. It fails the save at its end.
    read_error: Option<io::Error>,
}

impl<'a> Writing<'a> {
    fn new(feed: &'a Feed, plan: Plan, consumer: Box<dyn Consumer>, outputs: usize) -> Self {
        Writing {
            encoder: Writer::new(plan.compress)
                .speaking(plan.dialect)
                .for_snapshot(),
            compressor: Compressor::default(),
            feed,
            plan,
            consumer,
            outputs,
            targets: Vec::new(),
            next_line: PROGRESS_EVERY,
            working: Instant::now(),
            read_error: None,
        }
    }

    /// Yields the processor after some time. If other threads want it, the writer also rests: the save takes longer then, and
    /// clients keep their pace. It does not rest while writes, replicas or backups wait for it, or while cold values pile up.
    fn breathe(&mut self) {
        let worked = self.working.elapsed();
        if worked < sys::BACKGROUND_SLICE {
            return;
        }
        let begun = Instant::now();
        std::thread::yield_now();
        let is_wanted = begun.elapsed() >= YIELD_ALONE_MAX;
        if is_wanted
            && matches!(self.plan.bound, Bound::Wait { headroom: 0, .. })
            && !self.feed.is_memory_full()
            && self.feed.cold_bytes.load(Ordering::Relaxed) < 4 * COLD_AHEAD
        {
            let times = match self.feed.began().elapsed() < REST_LONG_FOR {
                true => REST_LONG,
                false => REST_SHORT,
            };
            std::thread::sleep((worked * times).min(REST_MAX));
        }
        self.working = Instant::now();
    }

    fn run(mut self) -> Ending {
        let written = self.write();
        let committing = self.feed.commit_lock();
        let ending = match written {
            _ if self.feed.was_outrun() => Ending::Failed(io::Error::other(
                "concurrent writes exceeded the buffer limit (client-output-buffer-limit) or half of the free memory",
            )),
            _ if self.feed.is_over() => Ending::Cancelled,
            Err(error) => Ending::Failed(error),
            Ok(()) => match self.consumer.commit() {
                Ok(()) => Ending::Done {
                    bytes: self.targets.iter().map(|target| target.bytes).sum(),
                    at: unix_ms(),
                },
                Err(error) => Ending::Failed(error),
            },
        };
        drop(committing);
        if !matches!(ending, Ending::Done { .. }) {
            self.feed.cancel(); // the walks can stop
            self.targets.clear();
            self.consumer.abandon();
            // The chunks still in the queue take memory.
            self.feed.queue().chunks.clear();
        } else {
            self.feed.end_memory_full(); // all of it is written
        }
        ending
    }

    fn write(&mut self) -> io::Result<()> {
        for number in 0..self.outputs {
            let output = self.consumer.open(number)?;
            let name = format!("{}.spill-{number}", self.plan.spill.display());
            self.targets.push(Target {
                output: Box::new(Syncing::new(output, self.plan.incremental_sync)),
                sum: 0,
                bytes: 0,
                is_open: false,
                spill: Spill::new(
                    self.plan.disk.clone(),
                    name.into(),
                    self.plan.memory_limit / BUFFER_DIVISOR / self.outputs,
                ),
                packing: None,
            });
            self.begin(number)?;
        }
        while let Some(chunk) = self.feed.next() {
            self.take(chunk)?;
            self.breathe();
        }
        if self.feed.is_over() {
            return Ok(());
        }
        if let Some(error) = self.read_error.take() {
            return Err(error);
        }
        for number in 0..self.outputs {
            assert!(!self.targets[number].is_open, "walks end between records");
            self.encoder.end();
            let end = std::mem::take(&mut self.encoder.out);
            self.append(number, &end)?;
            let target = &mut self.targets[number];
            let sum = if self.plan.check_sum { target.sum } else { 0 };
            target.output.append(&sum.to_le_bytes())?;
            target.bytes += 8;
            target.output.sync()?;
        }
        Ok(())
    }

    /// Writes the beginning of an output: facts, libraries, and how many keys each database has.
    fn begin(&mut self, number: usize) -> io::Result<()> {
        if number > 0 && self.plan.header.aof_base {
            self.plan.header.functions.clear(); // libraries belong to the server, and the first shard's base has them
        }
        if let Some(place) = self.consumer.place() {
            self.plan.header.stream = Some(place);
        }
        header(&mut self.encoder, &self.plan.header, self.plan.newer);
        write_catalog(&mut self.encoder, &self.plan.catalog);
        let shards = match self.plan.layout {
            Layout::Joined => 0..self.plan.sizes.len(),
            Layout::Apart => number..number + 1,
        };
        for name in self.plan.intents[shards.clone()].iter().flatten() {
            self.encoder.aux(AUX_MIGRATE_INTENT, name);
        }
        let sizes = self.plan.sizes[shards].iter().flatten();
        let mut sums = std::collections::BTreeMap::<usize, (usize, usize)>::new();
        for &(db, keys, expires) in sizes {
            let sum = sums.entry(db).or_default();
            *sum = (sum.0 + keys, sum.1 + expires);
        }
        for (db, (keys, expires)) in sums.into_iter().filter(|(_, (keys, _))| *keys > 0) {
            self.encoder.select(db, keys, expires);
        }
        let bytes = std::mem::take(&mut self.encoder.out);
        self.append(number, &bytes)
    }

    fn take(&mut self, mut chunk: Chunk) -> io::Result<()> {
        self.encode(&mut chunk);
        self.encoder.out = chunk.bytes;
        if let Err(error) = std::mem::take(&mut chunk.cold).write(&mut self.encoder) {
            // A save to disk goes on, so that the log names all unreadable keys. A replica or a backup must not get more data in vain.
            if !matches!(self.plan.bound, Bound::Wait { headroom: 0, .. }) {
                return Err(error);
            }
            self.read_error.get_or_insert(error);
        }
        chunk.bytes = std::mem::take(&mut self.encoder.out);
        self.count(chunk.keys);
        let number = self.feed.output_of(chunk.shard);
        let target = &mut self.targets[number];
        if chunk.part == Part::Whole && target.is_open {
            return target.spill.put(&chunk.bytes);
        }
        target.is_open = chunk.part == Part::Piece;
        match chunk.long {
            None => self.append(number, &chunk.bytes)?,
            Some((from, length)) => self.take_string(number, &chunk, from, length)?,
        }
        if chunk.part == Part::Last && !self.targets[number].spill.is_empty() {
            let mut spill = self.targets[number].spill.take();
            while let Some(bytes) = spill.next()? {
                self.append(number, bytes)?;
                if self.feed.is_over() {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Takes a piece of a long string of `length` bytes; the string begins at `from`.
    fn take_string(
        &mut self,
        number: usize,
        chunk: &Chunk,
        from: usize,
        length: usize,
    ) -> io::Result<()> {
        let (head, piece) = chunk.bytes.split_at(from);
        if from > 0 {
            self.append(number, head)?;
            if self.plan.compress {
                let path = format!("{}.packed-{number}", self.plan.spill.display());
                let packing = Packing::new(self.plan.disk.clone(), path.into());
                self.targets[number].packing = Some(packing);
            } else {
                self.append_count(number, length)?;
            }
        }
        let last = chunk.part == Part::Last;
        let packed = match &mut self.targets[number].packing {
            Some(packing) => packing.take(piece, last, &mut self.compressor)?,
            None => Packed::Piece,
        };
        if last {
            self.targets[number].packing = None;
        }
        match packed {
            Packed::Nothing => Ok(()),
            Packed::Piece => self.append(number, piece),
            Packed::Begin(bytes) => {
                self.append_count(number, length)?;
                self.append(number, &bytes)
            }
            Packed::Whole(bytes, mut packed) => {
                self.encoder.begin_packed(bytes, length);
                let head = std::mem::take(&mut self.encoder.out);
                self.append(number, &head)?;
                while let Some(bytes) = packed.next()? {
                    self.append(number, bytes)?;
                    if self.feed.is_over() {
                        break;
                    }
                }
                Ok(())
            }
        }
    }

    fn append_count(&mut self, number: usize, count: usize) -> io::Result<()> {
        self.encoder.count(count);
        let bytes = std::mem::take(&mut self.encoder.out);
        self.append(number, &bytes)
    }

    /// Counts the keys written. For tests, sleeps `rdb-key-save-delay` microseconds for each.
    fn count(&self, keys: u64) {
        const LOOK_US: u64 = 5000;
        let done = |keys| self.feed.keys_done.fetch_add(keys, Ordering::Relaxed);
        // The setting may change during the save.
        let delay = || self.plan.key_delay_us.load(Ordering::Relaxed);
        let mut left = if delay() == 0 { 0 } else { keys };
        done(keys - left);
        while left > 0 && !self.feed.is_over() {
            let each = delay();
            let few = LOOK_US
                .checked_div(each)
                .map_or(left, |few| few.clamp(1, left));
            let mut us = few.saturating_mul(each);
            while us > 0 && delay() > 0 && !self.feed.is_over() {
                std::thread::sleep(Duration::from_micros(us.min(LOOK_US)));
                // the delay counts as progress, since the disk is not the cause
                self.feed.progress.fetch_add(1, Ordering::Relaxed);
                us = us.saturating_sub(LOOK_US);
            }
            done(few);
            left -= few;
        }
    }

    /// Encodes the strings that the walk has left to the writer.
    fn encode(&mut self, chunk: &mut Chunk) {
        if chunk.strings.is_empty() {
            return;
        }
        let out = &mut self.encoder;
        let mut from = 0;
        for (place, string) in chunk.strings.drain(..) {
            out.out.extend_from_slice(&chunk.bytes[from..place]);
            out.string(&string);
            from = place;
        }
        out.out.extend_from_slice(&chunk.bytes[from..]);
        chunk.bytes = std::mem::take(&mut out.out);
    }

    fn append(&mut self, number: usize, bytes: &[u8]) -> io::Result<()> {
        for part in bytes.chunks(STEP) {
            let target = &mut self.targets[number];
            if self.plan.check_sum {
                target.sum = crc64::update(target.sum, part);
            }
            target.bytes += part.len() as u64;
            target.output.append(part)?;
            self.feed.progress.fetch_add(1, Ordering::Relaxed);
            self.breathe();
        }
        let written: u64 = self.targets.iter().map(|target| target.bytes).sum();
        if written >= self.next_line {
            self.next_line += PROGRESS_EVERY;
            let (done, total) = self.feed.progress();
            log::info!(
                "Saving: {done} of {total} keys, {} MB so far",
                written >> 20
            );
        }
        Ok(())
    }
}
