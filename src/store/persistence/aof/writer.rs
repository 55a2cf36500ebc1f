//! Writes a log on a slow disk: a thread writes what the cores that hold the shard give it, so that no core waits.
//!
//! The thread starts when an append has taken long ([`super::log::is_slow`]) and ends when the disk has been quick for a while.
//! Its data is in one queue, the oldest first, each piece with the file that it belongs to; so a rewrite, which gives the log
//! another file, does not change the order. Data that it cannot write goes back to the log, and the thread ends. The queue
//! accepts any amount, but above a limit write commands are refused (`aof-buffer-limit`).

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed, Ordering::SeqCst, fence};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::health::{AppendFailure, Appender, Event};
use super::log::{LogFile, is_slow};
use crate::persistence::Status;
use crate::persistence::background::Wake;
use slotwise_foundation::base::accounting::usable_bytes;
use slotwise_foundation::base::affinity::Helper;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::sys::voluntary_waits;

/// The bytes of one append: the annotations before its commands, the commands, and the annotations behind them.
type Pieces<'a> = [&'a [u8]; 3];

/// The number of those bytes.
pub(super) fn length_of(pieces: Pieces<'_>) -> usize {
    pieces.iter().map(|piece| piece.len()).sum()
}

/// Whole commands to be written to a file.
pub(super) struct Chunk {
    /// The file.
    pub file: Arc<LogFile>,
    /// Its length before these commands.
    pub from: u64,
    /// The commands.
    pub bytes: Vec<u8>,
    /// Declared after `bytes`, so that they are freed before they count as data again.
    memory: QueuedMemory,
}

/// A chunk's share of `queued_memory`.
struct QueuedMemory {
    status: Arc<Status>,
    bytes: usize,
}

impl Chunk {
    fn extend(&mut self, pieces: Pieces<'_>) {
        self.bytes.reserve(length_of(pieces));
        for piece in pieces {
            self.bytes.extend_from_slice(piece);
        }
        let grown = usable_bytes(self.bytes.capacity(), 1) - self.memory.bytes;
        self.memory.bytes += grown;
        self.memory
            .status
            .log
            .queued_memory
            .fetch_add(grown, Relaxed);
    }
}

impl Drop for QueuedMemory {
    fn drop(&mut self) {
        self.status.log.queued_memory.fetch_sub(self.bytes, Relaxed);
    }
}

/// Data that the thread could not write.
pub(super) struct Failure {
    /// The reason.
    pub error: io::Error,
    /// All of it, the oldest first.
    pub chunks: Vec<Chunk>,
}

struct Queue {
    chunks: VecDeque<Chunk>,
    /// Bytes of all unwritten data, including what is being written.
    bytes: u64,
    /// The thread is writing.
    busy: bool,
    error: Option<io::Error>,
    /// The log was dropped: the thread ends when it has written everything.
    ended: bool,
    /// Unwritten bytes above which write commands are refused.
    limit: u64,
    /// There are more than that.
    over: bool,
    /// When a write last took long.
    slow_at: Instant,
    /// No write has taken long since then.
    was_quick: bool,
}

/// The queue, shared by the log and the thread.
pub struct Writer {
    queue: Mutex<Queue>,
    moved: Condvar,
    /// Number of bytes written.
    done: AtomicU64,
    longest_ns: AtomicU64,
    status: Arc<Status>,
    wake: Option<Wake>,
    /// The shard, whose core is woken when a write fails, and the number of shards.
    shard: usize,
    shards: usize,
}

impl Writer {
    /// Starts the thread for one of `shards` shards.
    pub fn start(status: &Arc<Status>, shard: usize, shards: usize) -> io::Result<Arc<Self>> {
        let writer = Arc::new(Writer {
            queue: Mutex::new(Queue {
                chunks: VecDeque::new(),
                bytes: 0,
                busy: false,
                error: None,
                ended: false,
                limit: u64::MAX,
                over: false,
                slow_at: Instant::now(),
                was_quick: false,
            }),
            moved: Condvar::new(),
            done: AtomicU64::new(0),
            longest_ns: AtomicU64::new(0),
            wake: status.saves.wake(),
            status: status.clone(),
            shard,
            shards,
        });
        let runs = writer.clone();
        Helper::named(format!("log-{shard}")).spawn(move || runs.run())?;
        Ok(writer)
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        // A panic ends the process, so a poisoned lock is never met.
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn wait<'a>(&self, queue: MutexGuard<'a, Queue>) -> MutexGuard<'a, Queue> {
        self.moved
            .wait(queue)
            .unwrap_or_else(PoisonError::into_inner)
    }

    // The thread.

    fn run(&self) {
        loop {
            let mut queue = self.queue();
            let chunk = loop {
                if let Some(chunk) = queue.chunks.pop_front() {
                    break chunk;
                }
                if queue.ended {
                    return;
                }
                queue = self.wait(queue);
            };
            queue.busy = true;
            drop(queue);
            let (begun, waits) = (Instant::now(), voluntary_waits());
            self.status.log.simulate_slow_write();
            let written = chunk.file.append(&chunk.bytes, chunk.from);
            let ns = begun.elapsed().as_nanos() as u64;
            self.longest_ns.fetch_max(ns, Relaxed);
            if let Err(error) = written {
                self.fail(chunk, error);
                return;
            }
            let length = chunk.bytes.len();
            self.done.fetch_add(length as u64, SeqCst);
            self.status.log.background_writes.fetch_add(1, Relaxed);
            let mut queue = self.queue();
            queue.busy = false;
            queue.bytes -= length as u64;
            if is_slow(ns, length) && waits != voluntary_waits() {
                queue.slow_at = Instant::now();
                queue.was_quick = false;
            } else {
                queue.was_quick = true;
            }
            if queue.over && queue.bytes <= queue.limit / 2 {
                self.set_over(&mut queue, false);
            }
            drop(queue);
            self.moved.notify_all();
            self.wake_waiting(&chunk.file);
        }
    }

    /// Wakes the cores that wait for a file.
    fn wake_waiting(&self, file: &LogFile) {
        fence(SeqCst); // a core that registers later sees how far the file is written
        let waiting = file.take_waiting();
        if waiting != 0
            && let Some(wake) = &self.wake
        {
            let waits = |core: &usize| waiting & (1 << (core % 64)) != 0;
            (0..self.shards).filter(waits).for_each(|core| wake(core));
        }
    }

    fn set_over(&self, queue: &mut Queue, over: bool) {
        queue.over = over;
        let behind = &self.status.log.behind;
        match over {
            true => behind.fetch_add(1, Relaxed),
            false => behind.fetch_sub(1, Relaxed),
        };
    }

    /// Handles a failed write: nothing waits for the unwritten data any more, and the log takes it back.
    fn fail(&self, chunk: Chunk, error: io::Error) {
        let errno = error.raw_os_error().unwrap_or(libc::EIO);
        let queue = self.queue();
        if !queue.ended {
            let failure = AppendFailure {
                errno,
                has_visible_writes: true,
            };
            let event = Event::AppendFailed(Appender::Log(self.shard), failure);
            self.status.log.health.report(event);
        }
        drop(queue); // the disk is slow, and cores take this lock
        self.status.log.incomplete_marker.create();
        let mut queue = self.queue();
        if queue.ended {
            log::warn!("Error writing to the AOF file while closing it: {error}");
            queue.chunks.iter().for_each(|chunk| chunk.file.ends_here());
            chunk.file.ends_here();
        }
        queue.chunks.push_front(chunk);
        queue.error = Some(error);
        queue.busy = false;
        if queue.over {
            self.set_over(&mut queue, false);
        }
        let mut files: Vec<Arc<LogFile>> = Vec::new();
        for chunk in &queue.chunks {
            if files.iter().all(|file| !Arc::ptr_eq(file, &chunk.file)) {
                files.push(chunk.file.clone());
            }
        }
        files.iter().for_each(|file| file.give_up(true));
        drop(queue);
        self.moved.notify_all();
        files.iter().for_each(|file| self.wake_waiting(file));
        if let Some(wake) = &self.wake {
            wake(self.shard);
        }
    }

    // The log.

    /// Sets how many unwritten bytes are allowed.
    pub(super) fn set_limit(&self, limit: u64) {
        self.queue().limit = limit;
    }

    fn push(&self, file: &Arc<LogFile>, pieces: Pieces<'_>, from: u64) {
        let mut queue = self.queue();
        queue.bytes += length_of(pieces) as u64;
        match queue.chunks.back_mut() {
            Some(last) if Arc::ptr_eq(&last.file, file) => last.extend(pieces),
            _ => {
                let mut chunk = Chunk {
                    file: file.clone(),
                    from,
                    bytes: Vec::new(),
                    memory: QueuedMemory {
                        status: self.status.clone(),
                        bytes: 0,
                    },
                };
                chunk.extend(pieces);
                queue.chunks.push_back(chunk);
            }
        }
        if queue.error.is_some() {
            file.give_up(true); // the log learns of it with its next append
        } else if !queue.over && queue.bytes > queue.limit {
            self.set_over(&mut queue, true);
        }
        drop(queue);
        self.moved.notify_all();
    }

    /// Whether everything is written, and no write has taken long for the last `time`.
    pub(super) fn is_calm(&self, time: Duration) -> bool {
        let queue = self.queue();
        queue.bytes == 0 && queue.was_quick && queue.slow_at.elapsed() >= time
    }

    /// Takes the unwritten data, if a write has failed.
    pub(super) fn take_failure(&self) -> Option<Failure> {
        let mut queue = self.queue();
        let error = queue.error.take()?;
        let chunks = std::mem::take(&mut queue.chunks).into();
        queue.bytes = 0;
        Some(Failure { error, chunks })
    }

    /// Waits until everything is written, or a write has failed.
    pub(super) fn drain(&self) {
        let mut queue = self.queue();
        while queue.bytes > 0 && queue.error.is_none() {
            queue = self.wait(queue);
        }
    }

    /// Bytes that are not written.
    pub(super) fn bytes(&self) -> u64 {
        self.queue().bytes
    }

    /// The longest write since the last call, in nanoseconds.
    pub(super) fn take_longest_ns(&self) -> u64 {
        self.longest_ns.swap(0, Relaxed)
    }

    fn end(&self) {
        let mut queue = self.queue();
        queue.ended = true;
        if queue.over {
            self.set_over(&mut queue, false);
        }
        drop(queue);
        self.moved.notify_all();
    }
}

/// A log's view of its writer, and which slots have unwritten changes.
pub(super) struct Deferred {
    /// The writer.
    pub writer: Arc<Writer>,
    /// Bytes given to it.
    handed: u64,
    /// For each slot, how many of these bytes must be written before all its changes are.
    slots: Vec<u64>,
    /// The same for changes that may concern any slot.
    anywhere: u64,
}

impl Deferred {
    /// The state for a writer that has just started.
    pub fn new(writer: Arc<Writer>) -> Self {
        Deferred {
            writer,
            handed: 0,
            slots: vec![0; SLOTS],
            anywhere: 0,
        }
    }

    /// Gives whole commands to the thread. They go into a file of `from` bytes and change `slots`, or any slot.
    pub fn push(
        &mut self,
        file: &Arc<LogFile>,
        pieces: Pieces<'_>,
        from: u64,
        slots: Option<&[Slot]>,
    ) {
        self.handed += length_of(pieces) as u64;
        match slots {
            Some(slots) => {
                for &slot in slots {
                    self.slots[usize::from(slot)] = self.handed;
                }
            }
            None => self.anywhere = self.handed,
        }
        self.writer.push(file, pieces, from);
    }

    /// Whether all changes of a slot are written.
    pub fn is_clean(&self, slot: Slot) -> bool {
        let done = self.writer.done.load(SeqCst);
        self.anywhere.max(self.slots[usize::from(slot)]) <= done
    }
}

impl Drop for Deferred {
    fn drop(&mut self) {
        self.writer.end();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::persistence::aof::log::{Growing, Log, LogPosition, Need};
    use slotwise_foundation::base::random::Random;
    use std::os::fd::RawFd;
    use std::sync::atomic::AtomicUsize;

    /// A file's content, on a disk that stops while a test holds its gate, and fails when told to.
    #[derive(Default)]
    struct Slow {
        content: Mutex<Vec<u8>>,
        gate: Mutex<()>,
        failures: AtomicUsize,
        /// Accepts only this many bytes at a time.
        portion: AtomicUsize,
    }

    impl Growing for Arc<Slow> {
        fn append(&self, bytes: &[u8]) -> io::Result<usize> {
            let _open = self.gate.lock().unwrap();
            let portion = match self.portion.load(Relaxed) {
                0 => bytes.len(),
                portion => portion.min(bytes.len()),
            };
            self.content
                .lock()
                .unwrap()
                .extend_from_slice(&bytes[..portion]);
            let fails = |left: usize| left.checked_sub(1);
            match self.failures.try_update(SeqCst, SeqCst, fails) {
                Ok(_) => Err(io::Error::from_raw_os_error(28)),
                Err(_) => Ok(portion),
            }
        }

        fn sync(&self) -> io::Result<()> {
            Ok(())
        }

        fn truncate(&self, length: u64) -> io::Result<()> {
            self.content.lock().unwrap().truncate(length as usize);
            Ok(())
        }

        fn fd(&self) -> Option<RawFd> {
            None
        }
    }

    fn status() -> Arc<Status> {
        Arc::new(Status::new(0))
    }

    fn deferred(status: &Arc<Status>, limit: u64) -> (Arc<Slow>, Log) {
        let file = Arc::new(Slow::default());
        let mut log = Log::new(Box::new(file.clone()), 0);
        log.defer(Writer::start(status, 0, 1).unwrap(), 0);
        log.set_buffer_limit(limit);
        (file, log)
    }

    fn content(file: &Slow) -> Vec<u8> {
        file.content.lock().unwrap().clone()
    }

    fn unwritten(log: &mut Log) -> Vec<LogPosition> {
        let mut positions = Vec::new();
        log.add_pending(&mut positions);
        positions
    }

    #[test]
    fn nobody_waits_for_a_slow_disk_but_who_asks_for_what_it_has_not_taken() {
        let status = status();
        let (file, mut log) = deferred(&status, 10);
        let stopped = file.gate.lock().unwrap();
        log.hand_on(b"first.", None, Some(&[7]));
        log.hand_on(b"second.", None, Some(&[8]));
        assert_eq!(log.file_bytes(), 13);
        let positions = unwritten(&mut log);
        assert!(
            positions.len() == 1
                && !positions[0].is_reached()
                && positions[0].need == Need::Written
        );
        assert!(!log.is_clean(7) && !log.is_clean(8) && log.is_clean(9));
        assert_eq!(
            status.trouble(|| false),
            Some(crate::persistence::Trouble::Behind)
        );
        assert!(!log.recover(1_000_000), "something is left to write");
        drop(stopped);
        log.drain();
        assert!(positions[0].is_reached() && log.is_clean(7) && log.is_clean(8));
        assert_eq!(content(&file), b"first.second.");
        assert_eq!(status.trouble(|| false), None);
        assert!(unwritten(&mut log).is_empty());
        log.hand_on(b"flush", None, None);
        log.drain();
        // Now it has been quick for long enough.
        while !log.recover(1_000_000) {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert!(!log.is_slow() && !log.is_deferred());
        log.append(b"!", None).unwrap();
        assert_eq!(content(&file), b"first.second.flush!");
    }

    #[test]
    fn a_sync_covers_what_is_written_and_no_more() {
        let status = status();
        let (file, mut log) = deferred(&status, 1000);
        log.hand_on(b"written", None, None);
        log.drain();
        let stopped = file.gate.lock().unwrap();
        log.hand_on(b" and not", None, None);
        let position = log.position();
        assert_eq!(position.file.written_of(position.to), 7);
        position.file.sync_now(position.to).unwrap();
        assert!(!position.is_synced());
        drop(stopped);
        assert!(position.wait_until_written());
        position.file.sync_now(position.to).unwrap();
        assert!(position.is_synced());
    }

    #[test]
    fn what_a_thread_cannot_write_is_appended_first_when_the_disk_is_well() {
        let status = status();
        let (file, mut log) = deferred(&status, 1000);
        file.failures.store(2, SeqCst);
        log.hand_on(b"lost?", None, None);
        log.drain();
        assert_eq!(status.log.trouble(), Some(28));
        log.hand_on(b" no.", None, None);
        let waits = log.position();
        assert!(unwritten(&mut log).is_empty(), "nobody waits for it");
        let error = log.take_back().unwrap();
        assert!(error.raw_os_error() == Some(28) && log.has_unwritten());
        assert!(!log.is_deferred() && log.file_bytes() == 0);
        assert!(log.append(b" Next.", None).is_err());
        assert_eq!(content(&file), b"");
        log.append(b"", None).unwrap();
        assert_eq!(content(&file), b"lost? no. Next.");
        assert!(!waits.is_synced() && waits.file.written_of(waits.to) == waits.to);
    }

    #[test]
    fn what_a_thread_cannot_write_to_an_earlier_file_is_appended_to_that_file() {
        let status = status();
        let (file, mut log) = deferred(&status, 1000);
        file.failures.store(1, SeqCst);
        let stopped = file.gate.lock().unwrap();
        log.hand_on(b"old", None, None);
        let old = log.position();
        let next = Arc::new(Slow::default());
        log.switch_to(Box::new(next.clone()));
        log.hand_on(b"new", None, None);
        drop(stopped);
        log.drain();
        assert!(log.take_back().is_some() && log.has_unwritten());
        log.append(b"", None).unwrap();
        assert_eq!(content(&file), b"old");
        assert_eq!(content(&next), b"new");
        old.file.sync_now(old.to).unwrap();
        assert!(old.is_synced(), "nobody waits for ever");
    }

    #[test]
    fn whatever_a_disk_does_files_hold_what_was_written_in_order() {
        for seed in 0..60 {
            model(seed);
        }
    }

    /// A log through slow and quick times, failures and changes of the file: no position is reached before the file is written
    /// up to it, and in the end all files contain what was given to them.
    fn model(seed: u64) {
        let mut random = Random::new(seed);
        let status = status();
        let mut file = Arc::new(Slow::default());
        let mut log = Log::new(Box::new(file.clone()), 0);
        let mut files = vec![(file.clone(), Vec::new())];
        let mut positions: Vec<(LogPosition, Arc<Slow>)> = Vec::new();
        let mut now = 0;
        for step in 0..200u64 {
            now += 1000;
            match random.below(12) {
                0 if !log.is_deferred() && !log.has_unwritten() => {
                    log.defer(Writer::start(&status, 0, 1).unwrap(), now);
                }
                1 => {
                    file.portion.store(random.below(5) as usize, Relaxed);
                }
                2 if log.is_deferred() && random.below(4) == 0 => {
                    file.failures.store(1, SeqCst);
                }
                3 if random.below(3) == 0 => {
                    file = Arc::new(Slow::default());
                    log.switch_to(Box::new(file.clone()));
                    files.push((file.clone(), Vec::new()));
                }
                4 => drop(log.recover(now)),
                5 => log.drain(),
                _ => {}
            }
            drop(log.take_back());
            let bytes = format!("<{step}>").into_bytes();
            if log.is_deferred() {
                let _stopped = (random.below(2) == 0).then(|| file.gate.lock().unwrap());
                log.hand_on(&bytes, None, None);
            } else {
                drop(log.append(&bytes, None)); // after a failure, the log keeps the data
            }
            files.last_mut().unwrap().1.extend_from_slice(&bytes);
            positions.push((
                LogPosition {
                    need: Need::Written,
                    ..log.position()
                },
                file.clone(),
            ));
            positions.retain(|(position, file)| {
                let written = position.file.written_of(position.to);
                let length = file.content.lock().unwrap().len() as u64;
                assert!(written <= length, "seed {seed}: {written} of {length}");
                position.to != written
            });
        }
        log.drain();
        drop(log.take_back());
        for (file, _) in &files {
            file.failures.store(0, SeqCst);
        }
        if !log.is_deferred() {
            log.append(b"", None).unwrap();
        }
        for (number, (file, expected)) in files.iter().enumerate() {
            let content = content(file);
            let content = String::from_utf8_lossy(&content);
            let expected = String::from_utf8_lossy(expected);
            assert_eq!(content, expected, "seed {seed}, file {number}");
        }
    }
}
