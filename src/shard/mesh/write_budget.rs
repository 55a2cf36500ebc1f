//! The bytes that writers may still add to the replication stream, and the writes that wait for them.
//!
//! The control core publishes the [`Room`] that the replicas have left (`replication/throttle.rs`). Bytes that this figure does not
//! include yet are *pending*, and a write may begin if it fits in addition to them. Its bytes are pending without a gap:
//!
//! ```text
//! admitted          forwarded by its shard          merged         the next room is published
//!    |--- reserved by its core ---|
//!                             |--- charged by the flow (`flow.rs`) ---|
//! ```
//!
//! Writes that do not fit wait in one queue for all cores (`fair_queue.rs`). Its lock is taken only while there are such writes, and never
//! by the control core. `engine/replication/write_meter.rs` is a data core's side.

use super::Place;
use super::fair_queue::FairQueue;
use super::sync::Ordering::{Relaxed, SeqCst};
use super::sync::{AtomicU64, AtomicUsize, Mutex, Padded, lock};
use crate::replication::throttle::Room;
use slotwise_foundation::base::hash::hash;

/// A script that has not been measured is assumed to write this fraction of the room, so that only a few begin together.
const UNKNOWN_SCRIPT_DIVISOR: u64 = 8;
/// The bounds of that assumption.
const UNKNOWN_SCRIPT_BYTES_MIN: u64 = 16 << 10;
const UNKNOWN_SCRIPT_BYTES_MAX: u64 = 4 << 20;
/// Scripts share this many estimates, by the hash of their names.
const SCRIPT_ESTIMATES: usize = 64;
/// A run that writes less than the estimate of its script lowers that by this fraction.
const SCRIPT_DECAY_DIVISOR: u64 = 8;

/// A connection whose next write waits.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// The index of its core.
    pub core: usize,
    /// Its place there.
    pub place: Place,
}

struct Writers {
    waiting: FairQueue<Writer>,
    /// For each core: its connections for which bytes have been reserved, until it collects them.
    granted: Vec<Vec<(Place, u64)>>,
}

/// See the module documentation.
pub struct WriteBudget {
    /// An encoded [`Room`]. Only the holder of the stream changes it.
    room: Padded<AtomicU64>,
    pending: Padded<AtomicU64>,
    /// The length of the queue.
    waiting: AtomicUsize,
    writers: Mutex<Writers>,
    /// Zero where no script has been measured.
    script_bytes: [AtomicU64; SCRIPT_ESTIMATES],
}

impl WriteBudget {
    /// A budget without a limit, for this many data cores.
    pub fn new(cores: usize) -> Self {
        WriteBudget {
            room: Padded(AtomicU64::new(encode(Room::UNLIMITED))),
            pending: Padded::default(),
            waiting: AtomicUsize::default(),
            writers: Mutex::new(Writers {
                waiting: FairQueue::default(),
                granted: vec![Vec::new(); cores],
            }),
            script_bytes: std::array::from_fn(|_| AtomicU64::default()),
        }
    }

    /// Publishes the room. An unchanged one causes no write to the memory that all cores read.
    pub(super) fn set_room(&self, room: Room) {
        if self.room() != room {
            self.room.0.store(encode(room), SeqCst);
        }
    }

    #[inline]
    fn room(&self) -> Room {
        decode(self.room.0.load(SeqCst))
    }

    /// Whether writers may have to wait for any replica.
    #[inline]
    pub fn is_limited(&self) -> bool {
        self.room() != Room::UNLIMITED
    }

    /// Whether so little is left that each write has to ask for its bytes.
    #[inline]
    pub fn is_scarce(&self) -> bool {
        let room = self.room();
        room.is_tight || self.has_waiting() || self.pending.0.load(SeqCst) > room.bytes / 2
    }

    /// Whether no write could begin now, however small.
    pub fn is_exhausted(&self) -> bool {
        !self.fits(1, self.pending.0.load(SeqCst))
    }

    /// Whether any write waits.
    #[inline]
    pub fn has_waiting(&self) -> bool {
        self.waiting.load(Relaxed) > 0
    }

    /// Makes bytes pending, whether or not they fit.
    #[inline]
    pub fn reserve(&self, bytes: u64) {
        self.pending.0.fetch_add(bytes, SeqCst);
    }

    /// Ends a reservation.
    pub fn release(&self, bytes: u64) {
        self.pending.0.fetch_sub(bytes, SeqCst);
    }

    /// Reserves the bytes of a write, if they fit and it is that write's turn.
    pub fn take(&self, bytes: u64) -> bool {
        match self.has_waiting() {
            false => self.reserve_if_fitting(bytes),
            true => {
                (lock(&self.writers).waiting).pass(bytes, |bytes| self.reserve_if_fitting(bytes))
            }
        }
    }

    /// Queues a write. Its core has to call [`WriteBudget::collect`] from time to time.
    pub fn wait(&self, writer: Writer, bytes: u64) {
        let mut writers = lock(&self.writers);
        writers.waiting.push(writer, bytes);
        self.waiting.store(writers.waiting.len(), Relaxed);
    }

    /// Reserves the bytes of the waiting writes that fit, and returns those of this core.
    pub fn collect(&self, core: usize) -> Vec<(Place, u64)> {
        let mut writers = lock(&self.writers);
        while let Some((writer, bytes)) =
            writers.waiting.pop(|bytes| self.reserve_if_fitting(bytes))
        {
            writers.granted[writer.core].push((writer.place, bytes));
        }
        self.waiting.store(writers.waiting.len(), Relaxed);
        std::mem::take(&mut writers.granted[core])
    }

    /// Removes writes from the queue.
    pub fn withdraw(&self, has_left: impl Fn(&Writer) -> bool) {
        let mut writers = lock(&self.writers);
        writers.waiting.retain(|writer| !has_left(writer));
        self.waiting.store(writers.waiting.len(), Relaxed);
    }

    /// The bytes that a script is expected to write. Its name is its text, its digest or that of its function.
    pub fn script_bytes(&self, name: &[u8]) -> u64 {
        match self.script_estimate(name).load(Relaxed) {
            0 => (self.room().bytes / UNKNOWN_SCRIPT_DIVISOR)
                .clamp(UNKNOWN_SCRIPT_BYTES_MIN, UNKNOWN_SCRIPT_BYTES_MAX),
            bytes => bytes,
        }
    }

    /// Notes the bytes that a script has written.
    pub fn note_script(&self, name: &[u8], bytes: u64) {
        let estimate = self.script_estimate(name);
        let before = estimate.load(Relaxed);
        let after = (before - before / SCRIPT_DECAY_DIVISOR).max(bytes).max(1);
        if after != before {
            estimate.store(after, Relaxed);
        }
    }

    fn script_estimate(&self, name: &[u8]) -> &AtomicU64 {
        &self.script_bytes[hash(name) as usize % SCRIPT_ESTIMATES]
    }

    fn reserve_if_fitting(&self, bytes: u64) -> bool {
        let mut pending = self.pending.0.load(SeqCst);
        while self.fits(bytes, pending) {
            match (self.pending.0).compare_exchange(pending, pending + bytes, SeqCst, SeqCst) {
                Ok(_) => return true,
                Err(changed) => pending = changed,
            }
        }
        false
    }

    /// `pending` must have been read before this call. Merged bytes stay pending until the room includes them, so none are missed then.
    fn fits(&self, bytes: u64, pending: u64) -> bool {
        let room = self.room();
        pending + bytes <= room.bytes || room.is_drained && pending <= room.bytes / 4
    }
}

fn encode(room: Room) -> u64 {
    room.bytes << 2 | u64::from(room.is_tight) << 1 | u64::from(room.is_drained)
}

#[inline]
fn decode(bits: u64) -> Room {
    Room {
        bytes: bits >> 2,
        is_tight: bits & 2 != 0,
        is_drained: bits & 1 != 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tight(bytes: u64, is_drained: bool) -> Room {
        Room {
            bytes,
            is_tight: true,
            is_drained,
        }
    }

    fn writer(core: usize, index: u32) -> Writer {
        let generation = 0;
        let place = Place { index, generation };
        Writer { core, place }
    }

    #[test]
    fn waiting_writes_of_all_cores_are_released_only_as_far_as_they_fit() {
        let budget = WriteBudget::new(2);
        assert!(!budget.is_limited() && !budget.is_scarce());
        budget.set_room(tight(0, false));
        assert!(budget.is_exhausted() && !budget.take(100));
        (0..10).for_each(|index| budget.wait(writer(index as usize % 2, index), 100));
        budget.set_room(tight(350, false));
        assert_eq!([0, 1].map(|core| budget.collect(core).len()), [2, 1]);
        budget.withdraw(|writer| writer.place.index == 3);
        budget.release(100);
        assert_eq!(budget.collect(0), [(writer(0, 4).place, 100)]);
        budget.set_room(Room::UNLIMITED);
        assert_eq!([0, 1].map(|core| budget.collect(core).len()), [2, 3]);
        assert!(!budget.has_waiting());
    }

    #[test]
    fn writes_beyond_the_room_begin_one_at_a_time_when_the_replicas_have_caught_up() {
        let budget = WriteBudget::new(1);
        budget.set_room(tight(100, false));
        assert!(!budget.take(1000));
        budget.set_room(tight(100, true));
        assert!(budget.take(1000) && !budget.take(1000));
        budget.release(1000);
        assert!(budget.take(1000));
    }

    #[test]
    fn the_estimate_of_a_script_rises_at_once_and_falls_slowly() {
        let budget = WriteBudget::new(1);
        budget.set_room(tight(8 << 20, false));
        assert_eq!(budget.script_bytes(b"name"), 1 << 20);
        for (written, expected) in [(0, 1), (800, 800), (0, 700)] {
            budget.note_script(b"name", written);
            assert_eq!(budget.script_bytes(b"name"), expected);
        }
    }
}
