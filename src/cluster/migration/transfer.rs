//! What the cores, the control core and the channel threads share during an atomic slot migration.
//!
//! The source's shards append to an [`Outbox`], which a thread writes to the socket. On the target a thread sends [`Batch`]es of
//! commands to the cores. Both directions are bounded: the copy waits for room in the outbox, writers are throttled by the
//! state machine, and the reader waits until its batches have been applied.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};

use crate::migration::{BACKLOG_HIGH, ChannelId, Event, Message, Progress, Ticket};
use crate::{NodeId, SlotSet};
use slotwise_store::keyspace::Peer;
use slotwise_store::persistence::aof::log::LogPosition;
use slotwise_store::persistence::rdb::Restoring;

/// Unsent bytes of copied keys above which the copy waits.
const COPY_AHEAD: u64 = 1 << 20;

/// A report to the control core.
#[derive(Debug)]
pub enum Report {
    /// For the state machine.
    Event(Ticket, Event),
    /// A message has arrived on a channel.
    Message(ChannelId, Message),
    /// A channel has ended, for this reason.
    Closed(ChannelId, String),
    /// The counters of a transfer have changed.
    Progress,
}

/// Reaches the other threads from a pure module.
pub trait Signals: Send + Sync {
    /// Sends a report to the control core.
    fn report(&self, report: Report);
    /// Makes every data core look at its transfers.
    fn wake_cores(&self);
}

/// Work for a data core.
pub enum Order {
    /// Begin to export or import.
    Begin(Arc<Transfer>),
    /// Apply imported commands.
    Apply(Batch),
    /// Delete the keys of these slots.
    Trim(Arc<SlotSet>, Option<Arc<Countdown>>),
    /// A transfer has room again, or is ending.
    Wake,
}

/// Imported commands for one shard.
pub struct Batch {
    /// Their import.
    pub transfer: Arc<Transfer>,
    /// The commands, as RESP.
    pub bytes: Vec<u8>,
    /// The value of a single large RESTORE, decoded by the reader.
    pub decoded: Option<Box<Restoring>>,
}

/// Locks a mutex. A panic aborts the process, so a poisoned lock is never met.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner) // a panic ends the process
}

/// Reports an event when every shard has arrived.
pub struct Countdown {
    left: AtomicUsize,
    ticket: Ticket,
    event: Event,
    signals: Arc<dyn Signals>,
}

impl Countdown {
    /// Waits for `shards` arrivals.
    pub fn new(shards: usize, ticket: Ticket, event: Event, signals: &Arc<dyn Signals>) -> Self {
        Countdown {
            left: AtomicUsize::new(shards),
            ticket,
            event,
            signals: signals.clone(),
        }
    }

    /// Waits for one more arrival. Only a shard that has not arrived may call this.
    pub fn extend(&self) {
        self.left.fetch_add(1, SeqCst);
    }

    /// One shard has finished.
    pub fn arrive(&self) {
        if self.left.fetch_sub(1, SeqCst) == 1 {
            self.signals
                .report(Report::Event(self.ticket, self.event.clone()));
        }
    }
}

/// What queued bytes are, which decides the limit that they count for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cargo {
    /// Copied keys.
    Keys,
    /// Forwarded writes.
    Writes,
    /// A protocol message.
    Message,
}

#[derive(Default)]
struct Queue {
    chunks: VecDeque<(Cargo, Vec<u8>)>,
    is_closed: bool,
}

/// The unsent bytes of a channel.
#[derive(Default)]
pub struct Outbox {
    queue: Mutex<Queue>,
    filled: Condvar,
    /// Queued or being sent, by [`Cargo`].
    unsent: [AtomicU64; 3],
    /// Bytes of keys and writes that were ever queued.
    total: AtomicU64,
    /// The control core wants a report after every send.
    is_watched: AtomicBool,
    /// The control core has been alerted to the backlog since it last read the counters.
    is_alerted: AtomicBool,
    /// Keys are copied one small batch at a time, with pauses, so that other requests hardly wait.
    pub is_paced: AtomicBool,
}

impl Outbox {
    /// Appends chunks, with nothing between them.
    pub fn push(&self, cargo: Cargo, chunks: impl IntoIterator<Item = Vec<u8>>) {
        let mut queue = lock(&self.queue);
        if queue.is_closed {
            return;
        }
        for chunk in chunks {
            self.unsent[cargo as usize].fetch_add(chunk.len() as u64, SeqCst);
            if cargo != Cargo::Message {
                self.total.fetch_add(chunk.len() as u64, Relaxed);
            }
            queue.chunks.push_back((cargo, chunk));
        }
        drop(queue);
        self.filled.notify_one();
    }

    /// Waits for chunks and takes about `bytes_max` of them. Returns none when the outbox is closed and empty.
    pub fn take(&self, bytes_max: usize) -> Vec<(Cargo, Vec<u8>)> {
        let waits = |queue: &mut Queue| queue.chunks.is_empty() && !queue.is_closed;
        let queue = self.filled.wait_while(lock(&self.queue), waits);
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Some((_, next)) = queue.chunks.front()
            && (bytes == 0 || bytes + next.len() <= bytes_max)
        {
            bytes += next.len();
            taken.extend(queue.chunks.pop_front());
        }
        taken
    }

    /// Notes that taken bytes have been sent, and wakes the waiters.
    pub fn sent(&self, chunks: impl Iterator<Item = (Cargo, usize)>, signals: &dyn Signals) {
        let mut has_made_room = false;
        for (cargo, bytes) in chunks {
            let before = self.unsent[cargo as usize].fetch_sub(bytes as u64, SeqCst);
            has_made_room |= cargo == Cargo::Keys
                && before >= self.copy_ahead()
                && before - (bytes as u64) < self.copy_ahead();
        }
        if has_made_room {
            signals.wake_cores();
        }
        if self.is_watched.load(SeqCst) {
            signals.report(Report::Progress);
        }
    }

    /// Accepts nothing more. Returns true if only messages are left, which are still sent; otherwise everything is dropped.
    pub fn close(&self) -> bool {
        let mut queue = lock(&self.queue);
        let is_idle = self.unsent(Cargo::Keys) + self.unsent(Cargo::Writes) == 0;
        queue.is_closed = true;
        if !is_idle {
            queue.chunks.clear();
        }
        self.filled.notify_one();
        is_idle
    }

    /// Whether the copy goes slowly now. It must not while writers wait for it.
    pub fn is_slowed(&self) -> bool {
        self.is_paced.load(Relaxed) && !self.is_watched.load(Relaxed)
    }

    fn copy_ahead(&self) -> u64 {
        if self.is_paced.load(Relaxed) {
            1
        } else {
            COPY_AHEAD
        }
    }

    fn unsent(&self, cargo: Cargo) -> u64 {
        self.unsent[cargo as usize].load(SeqCst)
    }
}

/// Why an automatic job does not fit.
pub const NO_MEMORY: &str = "The target is short of memory";

/// The direction of a transfer.
pub enum Way {
    /// To another node.
    Export {
        /// Where its data goes now.
        outbox: Mutex<Arc<Outbox>>,
        /// What the target can store. The copy waits until that is known.
        peer: Arc<OnceLock<Peer>>,
        /// The memory that further keys may take on the target, if that is limited.
        budget_bytes: Option<AtomicU64>,
        /// The target, if it needs this node's functions and search definitions.
        definitions_to: Option<NodeId>,
    },
    /// From another node.
    Import {
        /// The source's function libraries do not replace those of the same name.
        keeps_functions: bool,
    },
}

/// The data side of one attempt of a migration.
pub struct Transfer {
    /// The slots that move.
    pub slots: SlotSet,
    /// Its direction.
    pub way: Way,
    /// Shards that have queued all their keys.
    pub copied: Countdown,
    /// Shards that have left it after [`Transfer::seal`].
    pub sealed: Countdown,
    /// Bytes of the names of changed keys that have to be sent again.
    pub changed_bytes: AtomicU64,
    /// Shards that need the writers to wait.
    pub quiet_wanted: AtomicUsize,
    ticket: Ticket,
    signals: Arc<dyn Signals>,
    is_sealing: AtomicBool,
    is_stopped: AtomicBool,
    /// Export: bytes queued for earlier channels. Import: bytes received in total.
    bytes: AtomicU64,
    /// Import: that count when the current channel began.
    channel_from: AtomicU64,
    unapplied: Mutex<usize>,
    unapplied_peak: AtomicU64,
    applied: Condvar,
    /// By shard: where its log ends after the last batch.
    logged: Mutex<Vec<Option<LogPosition>>>,
}

impl Transfer {
    /// A transfer in which all `shards` take part.
    pub fn new(
        ticket: Ticket,
        slots: SlotSet,
        way: Way,
        shards: usize,
        signals: &Arc<dyn Signals>,
    ) -> Self {
        Transfer {
            slots,
            way,
            copied: Countdown::new(shards, ticket, Event::Copied, signals),
            sealed: Countdown::new(shards, ticket, Event::Sealed, signals),
            changed_bytes: AtomicU64::new(0),
            quiet_wanted: AtomicUsize::new(0),
            ticket,
            signals: signals.clone(),
            is_sealing: AtomicBool::new(false),
            is_stopped: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            channel_from: AtomicU64::new(0),
            unapplied: Mutex::new(0),
            unapplied_peak: AtomicU64::new(0),
            applied: Condvar::new(),
            logged: Mutex::new(vec![None; shards]),
        }
    }

    /// Asks the shards to finish their part and leave.
    pub fn seal(&self) {
        self.is_sealing.store(true, SeqCst);
        self.signals.wake_cores();
    }

    /// Whether [`Transfer::seal`] was called.
    pub fn is_sealing(&self) -> bool {
        self.is_sealing.load(SeqCst)
    }

    /// Abandons the transfer. No imported command begins after this.
    pub fn stop(&self) {
        self.is_stopped.store(true, SeqCst);
        drop(lock(&self.unapplied)); // a reader that has seen the old value is waiting by now
        self.applied.notify_all();
        self.signals.wake_cores();
    }

    /// Whether it has failed or was abandoned.
    pub fn is_stopped(&self) -> bool {
        self.is_stopped.load(SeqCst)
    }

    /// See [`Outbox::is_slowed`].
    pub fn is_slowed(&self) -> bool {
        self.outbox().is_some_and(|outbox| outbox.is_slowed())
    }

    /// Charges a key to the export's budget, and fails the transfer before the target would have to evict for it.
    pub fn reserve(&self, key_bytes: impl FnOnce() -> usize) {
        /// While it arrives, a value is also in the target's input buffer and in its logs.
        const COPIES: u64 = 3;
        if let Way::Export {
            budget_bytes: Some(budget),
            ..
        } = &self.way
        {
            let bytes = key_bytes() as u64;
            if budget
                .try_update(Relaxed, Relaxed, |left| {
                    (COPIES * bytes <= left).then(|| left - bytes)
                })
                .is_err()
            {
                self.fail(NO_MEMORY);
            }
        }
    }

    /// Stops the transfer and reports why.
    pub fn fail(&self, reason: impl Into<String>) {
        if !self.is_stopped() {
            self.signals
                .report(Report::Event(self.ticket, Event::Failed(reason.into())));
            self.stop();
        }
    }

    /// The counters.
    pub fn progress(&self) -> Progress {
        let mut progress = Progress {
            bytes: self.bytes.load(Relaxed),
            needs_quiet: self.quiet_wanted.load(Relaxed) > 0,
            ..Progress::default()
        };
        if let Some(outbox) = self.outbox() {
            let writes = outbox.unsent(Cargo::Writes);
            progress.offset = outbox.total.load(Relaxed);
            progress.bytes += progress
                .offset
                .saturating_sub(writes + outbox.unsent(Cargo::Keys));
            progress.backlog = writes + self.changed_bytes.load(Relaxed);
        } else {
            let skipped = self.channel_from.load(Relaxed) + *lock(&self.unapplied) as u64;
            progress.offset = progress.bytes.saturating_sub(skipped);
        }
        progress
    }

    // The source.

    fn outbox(&self) -> Option<MutexGuard<'_, Arc<Outbox>>> {
        match &self.way {
            Way::Export { outbox, .. } => Some(lock(outbox)),
            Way::Import { .. } => None,
        }
    }

    /// The target, if it needs this node's functions and search definitions.
    pub fn definitions_to(&self) -> Option<NodeId> {
        match self.way {
            Way::Export { definitions_to, .. } => definitions_to,
            Way::Import { .. } => None,
        }
    }

    /// Queues data for the target.
    pub fn send(&self, cargo: Cargo, chunks: impl IntoIterator<Item = Vec<u8>>) {
        if let Some(outbox) = self.outbox() {
            outbox.push(cargo, chunks);
        }
    }

    /// Alerts the control core if writers have to be throttled.
    pub fn check_pressure(&self) {
        let Some(outbox) = self.outbox() else {
            return;
        };
        let backlog = outbox.unsent(Cargo::Writes) + self.changed_bytes.load(Relaxed);
        let is_pressing = backlog > BACKLOG_HIGH || self.quiet_wanted.load(Relaxed) > 0;
        if is_pressing && !outbox.is_alerted.swap(true, SeqCst) {
            self.signals.report(Report::Progress);
        }
    }

    /// Sets whether the control core gets a report after every send, and rearms the alert.
    pub fn watch(&self, is_watched: bool) {
        if let Some(outbox) = self.outbox() {
            outbox.is_watched.store(is_watched, SeqCst);
            outbox.is_alerted.store(false, SeqCst);
        }
    }

    /// The bytes of keys and writes that wait to be sent.
    pub fn unsent_bytes(&self) -> u64 {
        self.outbox()
            .map_or(0, |it| it.unsent(Cargo::Keys) + it.unsent(Cargo::Writes))
    }

    /// Whether more keys may be queued. If not, the cores are woken when they may.
    pub fn has_room(&self) -> bool {
        self.outbox()
            .is_some_and(|outbox| outbox.unsent(Cargo::Keys) < outbox.copy_ahead())
    }

    /// Sends all further data to another channel.
    pub fn redirect(&self, to: Arc<Outbox>) {
        if let Some(mut outbox) = self.outbox() {
            self.bytes.fetch_add(outbox.total.load(Relaxed), Relaxed);
            *outbox = to;
        }
    }

    // The target.

    /// Restarts the offset, since the data comes from another channel now.
    pub fn begin_channel(&self) {
        self.channel_from.store(self.bytes.load(Relaxed), Relaxed);
    }

    /// Counts bytes of commands that have arrived, of which `queued` go to the cores.
    pub fn received(&self, bytes: usize, queued: usize) {
        let mut unapplied = lock(&self.unapplied);
        *unapplied += queued;
        self.unapplied_peak.fetch_max(*unapplied as u64, Relaxed);
        drop(unapplied);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    /// The bytes that have arrived and are not applied yet, and their peak.
    pub fn unapplied_bytes(&self) -> (u64, u64) {
        let bytes = *lock(&self.unapplied) as u64;
        (bytes, self.unapplied_peak.load(Relaxed))
    }

    /// A shard has applied a batch, and its log ends at `position`.
    pub fn note_applied(&self, bytes: usize, shard: usize, position: Option<LogPosition>) {
        lock(&self.logged)[shard] = position;
        *lock(&self.unapplied) -= bytes;
        self.applied.notify_all();
    }

    /// Waits until at most `bytes` are unapplied. False if the transfer has stopped.
    pub fn await_applied(&self, bytes: usize) -> bool {
        let waits = |unapplied: &mut usize| *unapplied > bytes && !self.is_stopped();
        drop(self.applied.wait_while(lock(&self.unapplied), waits));
        !self.is_stopped()
    }

    /// The ends of the logs after the commands applied so far.
    pub fn log_positions(&self) -> Vec<LogPosition> {
        lock(&self.logged).iter().flatten().cloned().collect()
    }
}
