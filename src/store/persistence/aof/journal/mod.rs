//! The journal of `appendfsync always`: one fsync makes the appends of all shards durable.
//!
//! Cores queue their appends here, in one order. A thread *commits* the queue to the journal, and writes it to the shards' logs later. So
//! a power failure leaves a prefix of that order, which is what a process crash leaves under the other policies. Each append gets a
//! *position*, and replies wait until the *watermark* has passed it (docs/internals/design/persistence.md).
//!
//! - `committer.rs`: the thread, its schedule, and its handling of disk errors
//! - `files.rs`: the journal's two files, and their disk space
//! - `format.rs`: the names and bytes of the journal's files
//! - `open.rs`: an open journal: commits, write-back to the logs, and checkpoints
//! - `replay.rs`: the ends of the logs according to the journal, for recovery
//! - `sync.rs`: syncs several logs concurrently
//! - `uncommitted.rs`: the appends that have bypassed the journal after its last commit, for recovery
//! - `unstored.rs`: the hash slots that the appends change while the disk refuses them

mod committer;
mod files;
pub mod format;
mod open;
mod replay;
mod sync;
pub mod uncommitted;
mod unstored;

pub use committer::Committer;
pub use files::Sizes;
pub use replay::Replay;
pub use unstored::{Inspector, Unstored};

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use super::log::{Handover, Log};
use super::set::Set;
use format::{Record, Records};
use slotwise_foundation::base::in_flight::allocated;

/// From this size on, commands are moved into the queue instead of being copied under its lock.
pub const MOVED_MIN: usize = 64 * 1024;
/// The initial capacity of a buffer of records.
const BUFFER_BYTES: usize = 4096;
/// How often a thread that waits for the journal checks it.
const POLL: Duration = Duration::from_millis(1);

/// A set of shards, modulo 64.
pub type ShardMask = u64;

/// The set with one shard.
#[inline]
pub fn mask_of(shard: usize) -> ShardMask {
    1 << (shard % ShardMask::BITS as usize)
}

/// Whole commands of one append.
pub enum Commands<'a> {
    /// They are copied.
    Borrowed(&'a [u8]),
    /// They have at least [`MOVED_MIN`] bytes.
    Owned(Vec<u8>),
}

impl Commands<'_> {
    pub(super) fn bytes(&self) -> &[u8] {
        match self {
            Commands::Borrowed(bytes) => bytes,
            Commands::Owned(bytes) => bytes,
        }
    }
}

/// One append to a shard's log.
pub(super) struct Append<'a> {
    pub shard: usize,
    /// Its offset in that log.
    pub offset: u64,
    /// Its [number](super::order), or zero if it has only annotations.
    pub number: u64,
    /// The annotations before the commands, the commands, and the annotations behind them.
    pub before: &'a [u8],
    pub commands: Commands<'a>,
    pub behind: &'a [u8],
    /// The commands include a part of a cross-shard transaction.
    pub is_shared: bool,
}

/// Why the journal is closed.
pub enum CloseReason {
    /// `appendfsync` has changed. All logs end with an epoch.
    PolicyChange,
    /// The server stops.
    Shutdown,
    /// The AOF was turned off. If the disk fails, what is not committed is dropped.
    Disabled(Option<Box<Set>>),
}

/// Whether the journal could be closed; empty until that is known. After a failure it stays open.
pub type CloseResult = Arc<OnceLock<bool>>;

/// Work for the committer.
enum Item {
    /// Encoded records.
    Records(Vec<u8>),
    /// One record: its shard, offset and bytes.
    Large(usize, u64, Vec<u8>),
    /// Later records belong to these files.
    Open(Vec<Handover>),
    Close(CloseReason, CloseResult),
}

impl Item {
    fn memory(&self) -> usize {
        match self {
            Item::Records(bytes) | Item::Large(_, _, bytes) => allocated(bytes),
            _ => 0,
        }
    }

    fn has_records(&self) -> bool {
        matches!(self, Item::Records(_) | Item::Large(..))
    }

    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        let (encoded, large) = match *self {
            Item::Records(ref bytes) => (&bytes[..], None),
            Item::Large(shard, offset, ref bytes) => (
                &[][..],
                Some(Record {
                    shard,
                    offset,
                    number: 0,
                    bytes,
                }),
            ),
            _ => (&[][..], None),
        };
        Records::new(encoded).chain(large)
    }
}

#[derive(Default)]
struct Queue {
    /// Each with the position of its end.
    items: VecDeque<(u64, Item)>,
    /// The last position, and that of the last `Item::Open`.
    end: u64,
    opened: u64,
    /// A rewrite has stored everything before the `Item::Open` at this position.
    rewritten: u64,
    /// The committer is to take the items. Until then the cores complete their rounds.
    is_submitted: bool,
    is_committer_asleep: bool,
    /// The clients that have begun to wait since the last commit began, and how many of them the committer awaits for the next.
    clients: usize,
    wanted_clients: usize,
    /// The cores to wake, each with the position that it awaits.
    waiters: Vec<(usize, u64)>,
    /// What the appends after the watermark change. It is known only after a failed commit.
    unstored: Option<Unstored>,
}

impl Queue {
    fn push(&mut self, item: Item) -> u64 {
        self.end += 1;
        self.items.push_back((self.end, item));
        self.end
    }

    /// Returns the bytes that it has allocated.
    fn push_record(&mut self, record: Record<'_>, pieces: &[&[u8]]) -> usize {
        if !matches!(self.items.back(), Some((_, Item::Records(it))) if it.len() < MOVED_MIN) {
            self.push(Item::Records(Vec::new()));
        }
        let Some((_, Item::Records(buffer))) = self.items.back_mut() else {
            unreachable!("the last item takes records");
        };
        let before = allocated(buffer);
        buffer.reserve(BUFFER_BYTES.saturating_sub(buffer.len()));
        record.write(buffer, pieces);
        allocated(buffer) - before
    }
}

/// What the cores share with the committer.
#[repr(align(128))]
pub struct Journal {
    queue: Mutex<Queue>,
    submitted: Condvar,
    has_committer: AtomicBool,
    /// The shards append through the journal. It changes only while all of them are held.
    is_open: AtomicBool,
    watermark: AtomicU64,
    /// The positions of the last append: of any shard, with a part of a cross-shard transaction, and for each bit of a [`ShardMask`].
    last: AtomicU64,
    last_shared: AtomicU64,
    last_by_shard: [AtomicU64; ShardMask::BITS as usize],
    /// The memory of the appends that are not committed, and of the committer's copies.
    queued_bytes: AtomicUsize,
    block_bytes: AtomicUsize,
    /// The disk has refused the oldest item.
    is_blocked: AtomicBool,
    longest_commit_ms: AtomicU64,
    inspector: OnceLock<Inspector>,
}

impl Default for Journal {
    fn default() -> Self {
        Journal {
            queue: Mutex::default(),
            submitted: Condvar::new(),
            has_committer: false.into(),
            is_open: false.into(),
            watermark: 0.into(),
            last: 0.into(),
            last_shared: 0.into(),
            last_by_shard: std::array::from_fn(|_| 0.into()),
            queued_bytes: 0.into(),
            block_bytes: 0.into(),
            is_blocked: false.into(),
            longest_commit_ms: 0.into(),
            inspector: OnceLock::new(),
        }
    }
}

impl Journal {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        // A panic ends the process, so a poisoned lock is never met.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the shards append through the journal.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.is_open.load(SeqCst)
    }

    /// Takes over the current files of all logs, in the order of their shards. Called again when they have switched files.
    pub fn open<'a>(&self, logs: impl Iterator<Item = &'a mut Log>) {
        let logs: Vec<Handover> = logs.map(Log::enter_journal).collect();
        let has_writes = logs
            .iter()
            .any(|it| it.length > 0 || !it.earlier.is_empty());
        let mut queue = self.queue();
        let position = queue.push(Item::Open(logs));
        queue.opened = position;
        if has_writes {
            self.last.store(position, Release);
            self.last_shared.store(position, Release);
        }
        self.is_open.store(true, SeqCst);
        self.wake_committer(queue);
    }

    /// Asks for the logs to be completed and the journal to be removed. Nothing may be appended until the result is known, which wakes
    /// the first core.
    pub fn close(&self, reason: CloseReason) -> CloseResult {
        let (mut queue, result) = (self.queue(), CloseResult::default());
        if matches!(reason, CloseReason::Disabled(_)) {
            self.is_open.store(false, SeqCst);
        }
        queue.unstored = None;
        queue.push(Item::Close(reason, result.clone()));
        self.wake_committer(queue);
        result
    }

    /// Queues an append.
    pub(super) fn append(&self, append: Append<'_>) {
        let Append {
            shard,
            offset,
            number,
            before,
            commands,
            behind,
            is_shared,
        } = append;
        let mut queue = self.queue();
        if let Some(unstored) = &mut queue.unstored {
            self.inspect(commands.bytes(), unstored);
        }
        let memory = match commands {
            Commands::Borrowed(bytes) => {
                let whole = Record::stating(shard, offset, number);
                queue.push_record(whole, &[before, bytes, behind])
            }
            Commands::Owned(bytes) => {
                let commands_offset = offset + before.len() as u64;
                let head = Record::stating(shard, offset, 0);
                let end = Record::stating(shard, commands_offset + bytes.len() as u64, number);
                let memory = allocated(&bytes) + queue.push_record(head, &[before]);
                queue.push(Item::Large(shard, commands_offset, bytes));
                memory + queue.push_record(end, &[behind])
            }
        };
        self.queued_bytes.fetch_add(memory, Relaxed);
        self.last.store(queue.end, Release);
        self.last_by_shard[shard % self.last_by_shard.len()].store(queue.end, Release);
        if is_shared {
            self.last_shared.store(queue.end, Release);
        }
    }

    /// The position that makes all appends to these shards so far durable. Recovery keeps them only together with the other parts of
    /// their transactions, which must have been appended.
    #[inline]
    pub fn position_for(&self, mut shards: ShardMask) -> u64 {
        let mut position = match shards {
            0 => return 0,
            ShardMask::MAX => return self.last.load(Acquire),
            _ => self.last_shared.load(Acquire),
        };
        while shards != 0 {
            position =
                position.max(self.last_by_shard[shards.trailing_zeros() as usize].load(Acquire));
            shards &= shards - 1;
        }
        position
    }

    /// The position up to which everything survives a power failure.
    #[inline]
    pub fn watermark(&self) -> u64 {
        self.watermark.load(SeqCst)
    }

    /// Starts to commit the queue, for which `clients` more clients wait. A `waiter` is a core, and the position at which to wake it.
    /// It must check the watermark once more after it has announced its sleep.
    pub fn submit(&self, clients: usize, waiter: Option<(usize, u64)>) {
        let mut queue = self.queue();
        queue.clients += clients;
        if let Some(waiter) =
            waiter.filter(|it| it.1 > self.watermark() && !queue.waiters.contains(it))
        {
            queue.waiters.push(waiter);
        }
        self.wake_committer(queue);
    }

    fn wake_committer(&self, mut queue: MutexGuard<'_, Queue>) {
        queue.is_submitted = !queue.items.is_empty();
        if queue.is_submitted
            && queue.clients >= queue.wanted_clients
            && std::mem::take(&mut queue.is_committer_asleep)
        {
            drop(queue);
            self.submitted.notify_one();
        }
    }

    /// Blocks until all that is queued has been carried out.
    pub fn flush(&self) -> io::Result<()> {
        let end = self.queue().end;
        self.submit(0, None);
        self.wait_for(end)
    }

    /// Calls `publish`, which ends a rewrite, once the replaced files are complete or the disk has refused that. In the latter case,
    /// the appends to them are dropped afterwards: the new bases have their data.
    pub fn end_rewrite(&self, publish: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let opened = self.queue().opened;
        let is_refused = self.wait_for(opened).is_err();
        publish()?;
        if is_refused {
            self.queue().rewritten = opened;
        }
        Ok(())
    }

    fn wait_for(&self, position: u64) -> io::Result<()> {
        while self.watermark() < position {
            #[cfg(any(test, debug_assertions))]
            slotwise_foundation::base::sim_scheduler::give_way(1000);
            if self.is_blocked.load(SeqCst) {
                return Err(io::Error::other("the AOF journal cannot be written"));
            }
            std::thread::sleep(POLL);
        }
        Ok(())
    }

    /// Whether the committer has work.
    #[cfg(any(test, debug_assertions))]
    pub fn is_submitted(&self) -> bool {
        self.queue().is_submitted
    }

    /// The memory of the appends that are not committed.
    #[inline]
    pub fn queued_bytes(&self) -> usize {
        self.queued_bytes.load(Relaxed)
    }

    /// The memory of the appends that are not in the logs yet. It does not count toward `maxmemory`.
    pub fn memory(&self) -> usize {
        self.queued_bytes() + self.block_bytes.load(Relaxed)
    }

    /// The duration of the longest commit since the last call.
    pub fn take_longest_commit_ms(&self) -> u64 {
        self.longest_commit_ms.swap(0, Relaxed)
    }
}
