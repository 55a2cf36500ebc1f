//! One shard's log as it is written: the file, how far it is written and how far it is synced.
//!
//! A log belongs to its shard and travels with it; the core that holds the shard appends. How far the file is synced is shared,
//! because any core may have synced it. Epochs, and replies under a slow disk, wait for *positions* in the files.
//! `log/dependencies.rs` tracks the positions in other logs that a transaction adds to these.
//!
//! *Seals* are lines with a checksum of all bytes since the last seal (or the beginning of the file), so that a sector that was
//! lost with the power is not taken for data. Under `always` each append ends with a seal, otherwise each epoch does, and also
//! any append after enough unsealed bytes or time, so that damage costs no more than that.
//!
//! Each append has a [number](super::order). If there are several logs, it also has its *moment* (`MOMENT_MARK`), by which they are
//! replayed in step. [`CLOCK_MARK`] converts moments to
//! Unix time for point-in-time restore. A single log needs moments only for that, so it has at most one per millisecond.
//!
//! On a slow disk a thread writes ([`super::writer`]), and replies wait until their position is *written*.
//! What the disk refuses is kept for a retry (`log/unwritten.rs`). With `appendfsync always`, appends go through the journal (`log/journaled.rs`).

mod dependencies;
mod journaled;
mod offsets;
mod unwritten;

pub use dependencies::{last_of_each_file, link_transaction, pending_positions};
pub(super) use journaled::Handover;
pub use unwritten::EarlierFiles;

use std::collections::VecDeque;
use std::fs;
use std::io::{self, IoSlice, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use smallvec::SmallVec;

use super::offsets::{OffsetWriter, Recorded};
use super::order::{AppendOrder, Numbering, SEALED_BYTES_MIN, Ticket};
use super::seal::Unsealed;
use super::writer::{Deferred, Writer, length_of};
use crate::effect::{MOMENT_MARK, TIME_MARK};
use slotwise_foundation::base::background_drop;
use slotwise_foundation::base::clock::{origin_unix_us, uptime_us};
use slotwise_foundation::base::number::{format_i64, format_u64};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::base::sys::{start_writeback, voluntary_waits};

/// Begins the annotation with the Unix microseconds of moment zero. It precedes the first moment of a file, and the first one
/// after the system's clock was set.
pub const CLOCK_MARK: &[u8] = b"#CLOCK:";

/// A larger file is closed on a thread of its own.
const CLOSED_HERE_MAX: u64 = 1 << 20;

/// An append that takes this long means that the disk is slow.
const SLOW_NS: u64 = 5_000_000;
/// Additional time allowed for each byte: memory is copied at 500 MB a second.
const SLOW_NS_PER_BYTE: u64 = 2;
/// How long the disk must have been quick before the core writes the log itself again: at first and at most, in milliseconds.
const CALM_MIN_MS: i64 = 250;
const CALM_MAX_MS: i64 = 60_000;
/// If the disk becomes slow again within this many times that period, the next period is twice as long.
const RELAPSE: i64 = 8;
/// How often a waiting thread checks whether a log was written.
const LOOK: Duration = Duration::from_millis(1);

/// Unsealed bytes after which the next append ends with a seal; a seal takes 24 bytes.
const SEAL_BYTES: u64 = 16 * 1024;
/// The same in microseconds.
const SEAL_US: u64 = 100_000;

#[cfg(any(test, debug_assertions))]
thread_local! {
    /// Replaces the steady clock, so that a seed decides the bytes of a log: the microseconds, and how far each reading advances them.
    pub static STEPPED_CLOCK: std::cell::Cell<Option<(u64, u64)>> = const { std::cell::Cell::new(None) };
}

/// Microseconds on a steady clock since startup.
fn steady_us() -> u64 {
    #[cfg(any(test, debug_assertions))]
    if let Some((us, step)) = STEPPED_CLOCK.get() {
        STEPPED_CLOCK.set(Some((us + step, step)));
        return us;
    }
    #[cfg(any(test, debug_assertions))]
    if let Some(ns) = slotwise_foundation::base::sim_scheduler::now_ns() {
        return ns / 1000;
    }
    uptime_us()
}

/// A moment as it is written in a file.
#[derive(Clone, Copy)]
struct Stamp {
    origin_unix_us: i64,
    moment_us: u64,
}

impl Stamp {
    fn unix_ms(self) -> i64 {
        (self.origin_unix_us + self.moment_us as i64) / 1000
    }
}

/// Whether an append of `bytes` bytes that took `ns` nanoseconds was slow.
#[inline]
pub fn is_slow(ns: u64, bytes: usize) -> bool {
    ns > SLOW_NS && ns > SLOW_NS + SLOW_NS_PER_BYTE * bytes as u64
}

/// An append that takes this long counts as a slow disk, whatever the cause.
const SLOW_AT_ONCE_NS: u64 = 100_000_000;
/// After an append that was slow for either cause, the cause is determined for this long, in milliseconds.
const WARY_MS: i64 = 3000;

/// Distinguishes a slow disk from a busy processor: both make an append take long, but only in the first case has the thread
/// waited voluntarily.
///
/// Asking the system for that each time would cost as much as a small append. So the first slow append is ignored, and only
/// those that follow within some time are checked.
#[derive(Clone, Copy, Debug, Default)]
pub struct Watch {
    wary_until_ms: i64,
    waits: Option<i64>,
}

impl Watch {
    /// Begins an append.
    #[inline]
    pub fn begin(&mut self, now_ms: i64) {
        self.waits = (now_ms < self.wary_until_ms).then(voluntary_waits);
    }

    /// Whether the disk is slow, after an append of `bytes` bytes that took `ns` nanoseconds.
    #[inline]
    pub fn is_slow(&mut self, now_ms: i64, ns: u64, bytes: usize) -> bool {
        is_slow(ns, bytes) && self.was_the_disk(now_ms, ns)
    }

    #[cold]
    fn was_the_disk(&mut self, now_ms: i64, ns: u64) -> bool {
        #[cfg(any(test, debug_assertions))]
        if slotwise_foundation::base::sim_scheduler::is_active() {
            return false; // the writer thread of a slow disk is not simulated
        }
        self.wary_until_ms = now_ms + WARY_MS;
        ns > SLOW_AT_ONCE_NS || self.waits.is_some_and(|waits| waits != voluntary_waits())
    }
}

/// What a log needs of its file. Appending and syncing may happen on different threads.
pub trait Growing: Send + Sync {
    /// Writes at the end, and returns how many bytes were written.
    fn append(&self, bytes: &[u8]) -> io::Result<usize>;
    /// The same for several non-empty pieces, in one write if the file can do that.
    fn append_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        pieces.first().map_or(Ok(0), |piece| self.append(piece))
    }
    /// Returns when everything written before the call is on disk.
    fn sync(&self) -> io::Result<()>;
    /// Lets the disk begin with what a later `sync` waits for.
    fn start_writeback(&self) {}
    /// Truncates the file.
    fn truncate(&self, length: u64) -> io::Result<()>;
    /// The descriptor, if there is one: then a ring may sync the file.
    fn fd(&self) -> Option<RawFd>;
    /// Where the file was created. The journal needs that.
    fn path(&self) -> Option<&Path> {
        None
    }
    /// Whether the file exists: not yet if the disk was full at the start.
    fn is_there(&self) -> bool {
        true
    }
}

/// A file that was opened for appending, and its path.
pub struct AppendFile(pub fs::File, pub PathBuf);

impl Growing for AppendFile {
    fn append(&self, bytes: &[u8]) -> io::Result<usize> {
        (&self.0).write(bytes)
    }

    fn append_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        (&self.0).write_vectored(pieces)
    }

    fn sync(&self) -> io::Result<()> {
        self.0.sync_data()
    }

    fn start_writeback(&self) {
        start_writeback(self.0.as_raw_fd());
    }

    fn truncate(&self, length: u64) -> io::Result<()> {
        self.0.set_len(length)
    }

    fn fd(&self) -> Option<RawFd> {
        Some(self.0.as_raw_fd())
    }

    fn path(&self) -> Option<&Path> {
        Some(&self.1)
    }
}

/// A log's file, shared with the threads that wait for it.
pub struct LogFile {
    /// Always there until the value is dropped.
    file: Option<Box<dyn Growing>>,
    /// Bytes written to the file.
    written: AtomicU64,
    /// Bytes that are on disk, in the file or in the journal.
    synced: AtomicU64,
    /// Queued data could not be written, and nothing waits for that any more.
    gave_up: AtomicBool,
    /// What was not written never will be.
    lost: AtomicBool,
    /// The bases of a rewrite have all its data, so it need not be completed.
    is_replaced: AtomicBool,
    /// Cores that wait for a thread to write, a bit for each (modulo 64).
    waiting: AtomicU64,
    numbering: Option<Numbering>,
}

impl LogFile {
    /// A file of which the first `synced` bytes are on disk.
    pub fn new(file: Box<dyn Growing>, synced: u64) -> Self {
        LogFile {
            file: Some(file),
            written: AtomicU64::new(synced),
            synced: AtomicU64::new(synced),
            gave_up: AtomicBool::new(false),
            lost: AtomicBool::new(false),
            is_replaced: AtomicBool::new(false),
            waiting: AtomicU64::new(0),
            numbering: None,
        }
    }

    /// The descriptor, for the ring that syncs the file.
    pub fn fd(&self) -> Option<RawFd> {
        self.file().fd()
    }

    pub(super) fn file(&self) -> &dyn Growing {
        &**self.file.as_ref().expect("it goes with the value")
    }

    /// Syncs on this thread. Data that a writer's thread has not written yet is not synced with it.
    pub fn sync_now(&self, to: u64) -> io::Result<()> {
        let to = self.written_of(to);
        self.file().sync()?;
        self.on_synced(to);
        Ok(())
    }

    /// Notes that the first `to` bytes are on disk.
    pub fn on_synced(&self, to: u64) {
        self.synced.fetch_max(to, Ordering::SeqCst);
    }

    /// Removes what was written beyond `length`.
    pub(super) fn truncate(&self, length: u64) -> io::Result<()> {
        self.written.store(length, Ordering::Release);
        self.file().truncate(length)
    }

    /// How many of the first `to` bytes are written and can be synced.
    pub fn written_of(&self, to: u64) -> u64 {
        to.min(self.written.load(Ordering::SeqCst))
    }

    /// Appends whole commands to a file of `length` bytes. After an error the file is truncated to that length, if the disk
    /// allows it.
    pub(super) fn append(&self, bytes: &[u8], length: u64) -> io::Result<()> {
        let end = self.write_pieces([bytes, b"", b""], length)?;
        self.numbering.iter().for_each(|it| it.release_up_to(end));
        self.written.store(end, Ordering::Release);
        Ok(())
    }

    fn release(&self, ticket: Option<Ticket>) {
        if let Some((numbering, ticket)) = self.numbering.as_ref().zip(ticket) {
            numbering.release(ticket);
        }
    }

    /// Keeps an append in flight until the file is written up to `end`.
    fn release_at(&self, end: u64, ticket: Option<Ticket>) {
        if let Some((numbering, ticket)) = self.numbering.as_ref().zip(ticket) {
            numbering.release_at(end, ticket);
        }
    }

    /// Returns the new length, which the caller publishes.
    fn write_pieces(&self, pieces: [&[u8]; 3], length: u64) -> io::Result<u64> {
        let end = length + length_of(pieces) as u64;
        let pieces = pieces.into_iter().filter(|piece| !piece.is_empty());
        let mut pieces: SmallVec<IoSlice<'_>, 3> = pieces.map(IoSlice::new).collect();
        let mut rest = &mut pieces[..];
        while !rest.is_empty() {
            let error = match self.file().append_pieces(rest) {
                Ok(0) => io::ErrorKind::WriteZero.into(),
                Ok(taken) => {
                    IoSlice::advance_slices(&mut rest, taken);
                    continue;
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                Err(error) => error,
            };
            // Remove a partly written command, which would damage the next one.
            self.file().truncate(length)?;
            return Err(error);
        }
        Ok(end)
    }

    /// Notes that data could not be written, so that nothing waits for it; or that it can be again.
    pub(super) fn give_up(&self, has: bool) {
        if has {
            self.numbering
                .iter()
                .for_each(Numbering::stop_listing_queued);
        }
        self.gave_up.store(has, Ordering::SeqCst);
    }

    /// Notes that the file will not grow: later data is in another file, or lost.
    pub(super) fn ends_here(&self) {
        self.lost.store(true, Ordering::SeqCst);
        if let Some(numbering) = &self.numbering {
            numbering.release_up_to(u64::MAX);
        }
    }

    /// Takes the set of cores that wait, as bits.
    pub(super) fn take_waiting(&self) -> u64 {
        self.waiting.swap(0, Ordering::SeqCst)
    }
}

impl Drop for LogFile {
    /// Closes a large file on a thread: if it was removed, freeing its blocks takes milliseconds.
    fn drop(&mut self) {
        if let Some(file) = self.file.take()
            && self.synced.load(Ordering::Relaxed) > CLOSED_HERE_MAX
        {
            background_drop::free(Box::new(file));
        }
    }
}

/// What must have happened up to a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Written to the system: it survives the end of this process.
    Written,
    /// On disk.
    Synced,
}

/// A position in a log that replies wait for.
#[derive(Clone)]
pub struct LogPosition {
    /// The file.
    pub file: Arc<LogFile>,
    /// Bytes from its start.
    pub to: u64,
    /// What must have happened up to there.
    pub need: Need,
}

impl LogPosition {
    /// Whether the file has got as far as needed.
    pub fn is_reached(&self) -> bool {
        match self.need {
            Need::Written => self.is_written(),
            Need::Synced => self.is_synced(),
        }
    }

    /// Whether the file is on disk up to here, or as far as it ever will be.
    pub fn is_synced(&self) -> bool {
        let synced = self.file.synced.load(Ordering::Acquire);
        synced >= self.to
            || self.file.lost.load(Ordering::SeqCst) && synced >= self.file.written_of(self.to)
    }

    /// Whether the file is written up to here, or that was given up.
    pub fn is_written(&self) -> bool {
        self.file.written.load(Ordering::SeqCst) >= self.to
            || self.file.gave_up.load(Ordering::SeqCst)
    }

    /// Asks for core `core` to be woken when more is written. The caller must check once more afterwards.
    pub fn wake_when_written(&self, core: usize) {
        self.file
            .waiting
            .fetch_or(1 << (core % 64), Ordering::SeqCst);
    }

    /// Waits until it is written; only for threads that may block. False if that was given up.
    pub fn wait_until_written(&self) -> bool {
        while !self.is_written() {
            std::thread::sleep(LOOK);
        }
        !self.file.gave_up.load(Ordering::SeqCst)
    }
}

/// A shard's log.
pub struct Log {
    file: Arc<LogFile>,
    /// The length of the file with all appends, including those that are not written yet.
    length: u64,
    /// The ends of earlier files that may not be on disk yet.
    earlier: Vec<LogPosition>,
    /// What the last cross-shard transaction depends on.
    dependencies: Option<Arc<dependencies::Dependencies>>,
    /// Appends go through the journal.
    is_journaled: bool,
    /// The second of the last time annotation (`aof-timestamp-enabled`).
    last_second: i64,
    /// After a failed append: no new attempt before this time, in Unix milliseconds.
    retry_at: i64,
    /// Replies may have to wait for a write: `deferred` is set, or a dependency is not written.
    slow: bool,
    /// A thread writes the log.
    deferred: Option<Box<Deferred>>,
    /// Data that is written before all else.
    unwritten: VecDeque<unwritten::Unwritten>,
    /// How long the disk must be quick before the core writes this log itself again, in milliseconds.
    calm_ms: i64,
    /// When the core last began to do so, in Unix milliseconds.
    recovered_at: i64,
    /// The bytes since the last seal.
    unsealed: Unsealed,
    /// The next append ends with a seal.
    seals: bool,
    /// Appends begin with their moment, and are sealed regularly: see [`Log::dated`].
    is_dated: bool,
    /// Other shards have logs too, so every append needs its moment.
    has_siblings: bool,
    /// The last moment written to this file.
    stamp: Option<Stamp>,
    /// The number of the last append to this file.
    number: Option<u64>,
    /// The moments of the last append and of the last seal.
    moment_us: u64,
    sealed_us: u64,
    /// In a cluster: appends record their replication offset.
    offsets: Option<Box<OffsetWriter>>,
}

/// Lines before and after some commands, and the unsealed bytes after them.
struct Frame {
    before: SmallVec<u8, 48>,
    behind: SmallVec<u8, 48>,
    recorded: Option<Recorded>,
    unsealed: Unsealed,
    moment_us: u64,
    stamp: Option<Stamp>,
    number: Option<u64>,
    ticket: Option<Ticket>,
}

impl Log {
    /// A log that continues a file of `length` bytes, all of them on disk.
    pub fn new(file: Box<dyn Growing>, length: u64) -> Self {
        Log {
            file: Arc::new(LogFile::new(file, length)),
            length,
            earlier: Vec::new(),
            dependencies: None,
            is_journaled: false,
            last_second: 0,
            retry_at: 0,
            slow: false,
            deferred: None,
            unwritten: VecDeque::new(),
            calm_ms: CALM_MIN_MS,
            recovered_at: 0,
            unsealed: Unsealed::default(),
            seals: false,
            is_dated: false,
            has_siblings: false,
            stamp: None,
            number: None,
            moment_us: 0,
            sealed_us: 0,
            offsets: None,
        }
    }

    /// Limits the effects of damage: seals the log regularly, and writes the moments of appends.
    #[must_use]
    pub fn dated(self, shards: usize) -> Self {
        Log {
            is_dated: true,
            has_siblings: shards > 1,
            ..self
        }
    }

    /// Numbers the appends of a new log together with those of the other logs.
    #[must_use]
    pub fn numbered(mut self, order: &Arc<AppendOrder>) -> Self {
        let file = Arc::get_mut(&mut self.file).expect("a new file is not shared");
        file.numbering = Some(Numbering::new(order));
        self
    }

    /// Makes the next append end with a seal, if there is anything to seal.
    #[inline]
    fn seal_next(&mut self) {
        self.seals = true;
    }

    /// Appends whole commands, preceded by `second` if that is a new one. After an error the file is truncated to its old
    /// length, if the disk allows it, and the log keeps the commands for its next append.
    pub fn append(&mut self, bytes: &[u8], second: Option<i64>) -> io::Result<()> {
        let earlier = match self.has_unwritten() {
            true => self.write_unwritten(),
            false => Ok(()),
        };
        let mut frame = self.frame(bytes, second);
        let pieces = [&frame.before, bytes, &frame.behind];
        match earlier.and_then(|()| self.file.write_pieces(pieces, self.length)) {
            Ok(end) => {
                self.file.release(frame.ticket.take());
                self.file.written.store(end, Ordering::Release);
                self.take_over(frame, bytes.len());
                Ok(())
            }
            Err(error) => {
                if !bytes.is_empty() {
                    self.keep_unwritten(frame, bytes, true);
                }
                self.give_up_unwritten();
                Err(error)
            }
        }
    }

    /// Adds an annotation and its seal, which the writer thread or the next append writes. No write error can separate the two.
    pub(super) fn queue_sealed(&mut self, line: &[u8]) {
        self.seal_next();
        // It has no number, because a log that the epoch does not include may take a lower one meanwhile.
        let frame = self.frame_with(line, None, false);
        match self.is_deferred() {
            true => self.queue_frame(frame, line, Some(&[])),
            false => self.keep_unwritten(frame, line, false),
        }
    }

    /// Updates the state after commands were appended, or given to the thread.
    fn take_over(&mut self, frame: Frame, length: usize) {
        self.length += (frame.before.len() + length + frame.behind.len()) as u64;
        if frame.unsealed.length() == 0 {
            self.sealed_us = frame.moment_us;
        }
        if let Some((offsets, recorded)) = self.offsets.as_mut().zip(frame.recorded) {
            offsets.on_appended(&recorded);
        }
        self.moment_us = frame.moment_us;
        self.stamp = frame.stamp;
        self.number = frame.number;
        debug_assert!(frame.ticket.is_none(), "the ticket is released or queued");
        self.unsealed = frame.unsealed;
        self.seals = false;
    }

    /// The lines around whole commands: their moment, the second if it is new, their number, and a seal if one was requested or is due.
    fn frame(&mut self, bytes: &[u8], second: Option<i64>) -> Frame {
        self.frame_with(bytes, second, !bytes.is_empty())
    }

    fn frame_with(&mut self, bytes: &[u8], second: Option<i64>, is_numbered: bool) -> Frame {
        let moment_us = match self.is_dated {
            true => steady_us().max(self.moment_us),
            false => 0,
        };
        let mut before = SmallVec::new();
        let mut line = |mark: &[u8], number: &[u8]| {
            before.extend_from_slice_copy(mark);
            before.extend_from_slice_copy(number);
            before.extend_from_slice_copy(b"\r\n");
        };
        let mut stamp = self.stamp;
        if self.is_dated && !bytes.is_empty() {
            let now = Stamp {
                origin_unix_us: origin_unix_us(),
                moment_us,
            };
            if self.has_siblings || stamp.is_none_or(|last| last.unix_ms() != now.unix_ms()) {
                if stamp.is_none_or(|last| last.origin_unix_us != now.origin_unix_us) {
                    line(CLOCK_MARK, format_i64(now.origin_unix_us).as_bytes());
                }
                let since = moment_us - stamp.map_or(0, |last| last.moment_us);
                line(MOMENT_MARK, format_u64(since).as_bytes());
                stamp = Some(now);
            }
        }
        if let Some(second) =
            second.filter(|second| *second > self.last_second && !bytes.is_empty())
        {
            self.last_second = second;
            line(TIME_MARK, format_i64(second).as_bytes());
        }
        let mut behind = SmallVec::new();
        let offsets = self.offsets.as_mut().filter(|_| is_numbered);
        let recorded = offsets.map(|offsets| {
            offsets.annotate(
                bytes.len(),
                |it| before.extend_from_slice_copy(it),
                |it| behind.extend_from_slice_copy(it),
            )
        });
        let (mut number, mut ticket) = (self.number, None);
        if let Some(numbering) = self.file.numbering.as_ref().filter(|_| is_numbered) {
            let length = (bytes.len() + behind.len()) as u64;
            let begun = numbering.begin(number, length, |it| before.extend_from_slice_copy(it));
            number = Some(begun.0);
            ticket = Some(begun.1);
            self.seals |= length >= SEALED_BYTES_MIN;
        }
        let mut unsealed = self.unsealed.clone();
        unsealed.update(&before);
        unsealed.update(bytes);
        unsealed.update(&behind);
        let is_due = self.is_dated
            && (unsealed.length() >= SEAL_BYTES || moment_us - self.sealed_us >= SEAL_US);
        if (self.seals || is_due) && unsealed.length() > 0 {
            let mut seal = Vec::new();
            unsealed.seal(&mut seal);
            behind.extend_from_slice_copy(&seal);
        }
        Frame {
            before,
            behind,
            recorded,
            unsealed,
            moment_us,
            stamp,
            number,
            ticket,
        }
    }

    // A slow disk.

    /// Whether replies that depend on this log may have to wait until it is written.
    #[inline]
    pub fn is_slow(&self) -> bool {
        self.slow
    }

    /// Whether a thread writes this log.
    pub fn is_deferred(&self) -> bool {
        self.deferred.is_some()
    }

    /// Makes a writer's thread write from now on. Everything appended before is written.
    pub fn defer(&mut self, writer: Arc<Writer>, now_ms: i64) {
        assert!(self.deferred.is_none(), "one thread writes a log");
        self.calm_ms = match now_ms - self.recovered_at < self.calm_ms * RELAPSE {
            true => (self.calm_ms * 2).min(CALM_MAX_MS),
            false => CALM_MIN_MS,
        };
        self.deferred = Some(Box::new(Deferred::new(writer)));
        self.slow = true;
    }

    /// Sets how many bytes may wait for the thread. Above that, write commands are refused.
    pub fn set_buffer_limit(&self, limit: u64) {
        if let Some(deferred) = &self.deferred {
            deferred.writer.set_limit(limit);
        }
    }

    /// Gives whole commands to the thread. They have changed keys of `slots`; `None` means any slot.
    pub fn hand_on(&mut self, bytes: &[u8], second: Option<i64>, slots: Option<&[Slot]>) {
        let frame = self.frame(bytes, second);
        self.queue_frame(frame, bytes, slots);
    }

    fn queue_frame(&mut self, mut frame: Frame, bytes: &[u8], slots: Option<&[Slot]>) {
        let deferred = self.deferred.as_mut().expect("a thread writes");
        let pieces = [&frame.before, bytes, &frame.behind];
        let end = self.length + length_of(pieces) as u64;
        self.file.release_at(end, frame.ticket.take());
        deferred.push(&self.file, pieces, self.length, slots);
        self.take_over(frame, bytes.len());
    }

    /// Lets the core write the log itself again if the disk has been quick for a while and nothing waits for the thread. True
    /// if so.
    pub fn recover(&mut self, now_ms: i64) -> bool {
        let calm = Duration::from_millis(self.calm_ms as u64);
        if let Some(deferred) = &self.deferred
            && deferred.writer.is_calm(calm)
        {
            self.deferred = None;
            self.recovered_at = now_ms;
            self.drop_reached();
            return true;
        }
        false
    }

    /// Waits until the thread has written everything, or has failed.
    pub fn drain(&self) {
        if let Some(deferred) = &self.deferred {
            deferred.writer.drain();
        }
    }

    /// The longest write of the thread since the last call, in nanoseconds.
    pub fn longest_write_ns(&self) -> u64 {
        let deferred = self.deferred.as_ref();
        deferred.map_or(0, |one| one.writer.take_longest_ns())
    }

    /// Whether all changes to the keys of a slot are written.
    pub fn is_clean(&self, slot: Slot) -> bool {
        let shared = self.dependencies.iter();
        let mut awaited = shared.flat_map(|it| it.pending()).chain(&self.earlier);
        !self.slow
            || awaited.all(|it| it.is_written() || Arc::ptr_eq(&it.file, &self.file))
                && self.deferred.as_ref().is_none_or(|one| one.is_clean(slot))
    }

    /// Whether an append may be tried. After a failure that takes a while.
    #[inline]
    pub fn may_try(&self, now_ms: i64) -> bool {
        now_ms >= self.retry_at
    }

    /// Sets when an append may be tried again after a failure; zero after a success.
    pub fn retry_at(&mut self, at_ms: i64) {
        self.retry_at = at_ms;
    }

    /// Lets a failed append be tried again at once.
    pub fn retry_now(&mut self) {
        self.retry_at = self.retry_at.min(1);
    }

    /// Whether there is a file to write to.
    pub fn has_file(&self) -> bool {
        self.file.file().is_there()
    }

    /// Whether the last append has failed.
    pub fn is_stuck(&self) -> bool {
        self.retry_at > 0
    }

    /// Continues in another file. What follows counts as on disk only when everything in the old file is.
    pub fn switch_to(&mut self, file: Box<dyn Growing>) {
        if !self.is_journaled {
            self.earlier.push(self.position());
        }
        let mut file = LogFile::new(file, 0);
        file.numbering = self.file.numbering.as_ref().map(Numbering::for_next_file);
        self.file = Arc::new(file);
        self.number = None;
        self.length = 0;
        self.unsealed = Unsealed::default();
        self.stamp = None;
        self.drop_reached();
    }

    /// Closes the files that a rewrite has replaced, which frees their disk space.
    pub fn close_replaced_files(&mut self) {
        self.drop_reached();
    }

    /// The position at the end of the file, including queued data.
    pub fn position(&self) -> LogPosition {
        LogPosition {
            file: self.file.clone(),
            to: self.length,
            need: Need::Synced,
        }
    }

    /// Whether a file before the current one is not completely on disk.
    pub(super) fn has_unsynced_earlier_file(&self) -> bool {
        !self.earlier.iter().all(LogPosition::is_synced)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    /// Accepts a limited number of bytes in all, and at most seven at a time.
    struct Narrow(Mutex<(Vec<u8>, usize)>);

    impl Growing for Arc<Narrow> {
        fn append(&self, bytes: &[u8]) -> io::Result<usize> {
            let mut inner = self.0.lock().unwrap();
            let room = inner.1 - inner.0.len();
            if room == 0 {
                return Err(io::Error::from_raw_os_error(28));
            }
            let taken = bytes.len().min(7).min(room);
            inner.0.extend_from_slice(&bytes[..taken]);
            Ok(taken)
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn truncate(&self, length: u64) -> io::Result<()> {
            self.0.lock().unwrap().0.truncate(length as usize);
            Ok(())
        }

        fn fd(&self) -> Option<RawFd> {
            None
        }
    }

    fn narrow(room: usize) -> (Arc<Narrow>, Log) {
        let file = Arc::new(Narrow(Mutex::new((Vec::new(), room))));
        let log = Log::new(Box::new(file.clone()), 0);
        (file, log)
    }

    #[test]
    fn a_write_that_fails_midway_leaves_the_file_as_it_was() {
        let (file, mut log) = narrow(30);
        log.append(b"twenty bytes of text", None).unwrap();
        assert!(log.append(b"twenty bytes of text", None).is_err());
        assert_eq!(file.0.lock().unwrap().0, b"twenty bytes of text");
        assert_eq!(log.file_bytes(), 20);
        file.0.lock().unwrap().1 = 50;
        log.append(b"ten bytes.", None).unwrap();
        assert_eq!(log.file_bytes(), 50, "the failed append is repeated first");
    }

    #[test]
    fn a_failed_append_completes_its_own_file_unless_a_rewrite_has_replaced_that() {
        for has_rewrite_succeeded in [false, true] {
            let (old, mut log) = narrow(0);
            assert!(log.append(b"old", None).is_err());
            let mut earlier = EarlierFiles::default();
            earlier.add(&log);
            let (new, _) = narrow(100);
            log.switch_to(Box::new(new.clone()));
            assert!(log.append(b"new", None).is_err());
            assert_eq!(new.0.lock().unwrap().0, b"", "the order is kept");
            match has_rewrite_succeeded {
                true => earlier.mark_replaced(),
                false => old.0.lock().unwrap().1 = 100,
            }
            log.append(b"", None).unwrap();
            let expected: &[u8] = if has_rewrite_succeeded { b"" } else { b"old" };
            assert_eq!(old.0.lock().unwrap().0, expected);
            assert_eq!(new.0.lock().unwrap().0, b"new");
            assert!(!log.has_unwritten());
        }
    }

    #[test]
    fn a_thread_that_was_only_kept_from_running_shows_no_slow_disk() {
        let (mut watch, slow) = (Watch::default(), 20_000_000);
        watch.begin(1000);
        assert!(!watch.is_slow(1000, slow, 100), "the first one");
        watch.begin(1001);
        let began = std::time::Instant::now();
        while began.elapsed() < Duration::from_millis(1) {}
        assert!(!watch.is_slow(1001, slow, 100), "it has waited for nothing");
        watch.begin(1002);
        std::thread::sleep(Duration::from_millis(1));
        assert!(watch.is_slow(1002, slow, 100));
        watch.begin(1003);
        assert!(watch.is_slow(1003, 10 * slow, 100));
        watch.begin(9000);
        std::thread::sleep(Duration::from_millis(1));
        assert!(!watch.is_slow(9000, slow, 100), "long after the last one");
    }

    #[test]
    fn a_marker_that_could_not_be_written_is_sealed_before_later_commands() {
        let (file, mut log) = narrow(20);
        log.queue_sealed(b"#EPOCH:1/1\r\n");
        let end = log.position();
        assert!(log.append(b"", None).is_err());
        end.file.sync_now(end.to).unwrap();
        assert!(!end.is_synced());
        file.0.lock().unwrap().1 = 100;
        log.append(b"next", None).unwrap();
        let content = file.0.lock().unwrap().0.clone();
        assert!(content.starts_with(b"#EPOCH:1/1\r\n#SEAL:"));
        assert_eq!(&content[end.to as usize..], b"next");
    }

    #[test]
    fn a_second_is_written_once() {
        let (file, mut log) = narrow(100);
        log.append(b"a", Some(5)).unwrap();
        log.append(b"b", Some(5)).unwrap();
        log.append(b"c", Some(6)).unwrap();
        assert_eq!(file.0.lock().unwrap().0, b"#TS:5\r\nab#TS:6\r\nc");
    }

    #[test]
    fn each_append_says_when_it_was_made_and_a_seal_comes_after_some_bytes() {
        let (file, log) = narrow(1 << 20);
        let mut log = log.dated(2);
        let before = steady_us();
        for _ in 0..3 {
            log.append(&vec![b'x'; 1000], None).unwrap();
        }
        let content = file.0.lock().unwrap().0.clone();
        let text = String::from_utf8(content).unwrap();
        let numbers: Vec<u64> = text
            .split("#AT:")
            .skip(1)
            .map(|rest| rest.split('\r').next().unwrap().parse().unwrap())
            .collect();
        let after = steady_us();
        assert_eq!(numbers.len(), 3, "{text}");
        assert!(numbers[0] >= before && numbers.iter().sum::<u64>() <= after);
        let seals =
            |file: &Narrow| memchr::memmem::find_iter(&file.0.lock().unwrap().0, b"#SEAL:").count();
        let few = seals(&file);
        for _ in 0..SEAL_BYTES / 1000 {
            log.append(&vec![b'x'; 1000], None).unwrap();
        }
        assert!(seals(&file) > few);
        // A failed append leaves nothing behind that the next one would count on.
        let (file, log) = narrow(110);
        let mut log = log.dated(2);
        log.append(b"thirty bytes of text, or about", None).unwrap();
        let length = log.file_bytes();
        assert!(log.append(&[b'x'; 90], None).is_err());
        assert_eq!(file.0.lock().unwrap().0.len() as u64, length);
    }

    #[test]
    fn what_follows_a_step_waits_for_all_its_parts() {
        let (_, mut here) = narrow(100);
        let (_, mut there) = narrow(100);
        here.append(b"part", None).unwrap();
        there.append(b"part", None).unwrap();
        there.file.truncate(0).unwrap();
        link_transaction(&mut [&mut here, &mut there]);
        here.append(b"next", None).unwrap();
        assert!(here.is_pending(), "the other part is not written");
        let mut needed = Vec::new();
        here.add_pending(&mut needed);
        assert_eq!(needed.len(), 1);
        there.file.append(b"part", 0).unwrap();
        assert!(!here.is_pending() && !there.is_pending());
    }
}
