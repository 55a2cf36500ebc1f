//! The stamp of the last write to each hash slot of a shard, by which lossless mode recognizes reads of uncommitted data.

use slotwise_foundation::base::slot::{SLOTS, Slot};

/// Stands for the stamp of a write that has not been forwarded yet. It is never committed.
const PENDING: u64 = u64::MAX;

/// See the module documentation.
#[derive(Debug)]
pub struct WriteStamps {
    /// The term in which they are recorded (`replication/commit.rs`).
    pub term: u32,
    shards: u16,
    by_slot: Box<[u64]>,
    /// The indexes in `by_slot` that are `PENDING`.
    pending: Vec<u16>,
    /// The last write that concerns all slots.
    of_all: u64,
    last: u64,
}

impl WriteStamps {
    /// All existing data counts as just written.
    pub fn new(term: u32, shards: usize) -> Self {
        WriteStamps {
            term,
            shards: shards as u16,
            by_slot: vec![0; SLOTS.div_ceil(shards)].into(),
            pending: Vec::new(),
            of_all: PENDING,
            last: PENDING,
        }
    }

    /// Records a write to one slot, or to all.
    #[inline]
    pub fn note_write(&mut self, slot: Option<Slot>) {
        self.last = PENDING;
        let Some(index) = slot.map(|slot| slot / self.shards) else {
            self.of_all = PENDING;
            return;
        };
        if std::mem::replace(&mut self.by_slot[usize::from(index)], PENDING) != PENDING {
            self.pending.push(index);
        }
    }

    /// Whether some writes have no stamp yet.
    pub fn has_pending(&self) -> bool {
        self.last == PENDING
    }

    /// Gives them one.
    pub fn assign(&mut self, stamp: u64) {
        for index in self.pending.drain(..) {
            self.by_slot[usize::from(index)] = stamp;
        }
        (self.last, self.of_all) = (stamp, self.of_all.min(stamp));
    }

    /// Whether the writes that concern all slots, such as FUNCTION LOAD, have stamps below `bound`.
    pub fn are_global_below(&self, bound: u64) -> bool {
        self.of_all < bound
    }

    /// Whether all writes to one slot, or to any, have stamps below `bound`.
    #[inline]
    pub fn are_below(&self, slot: Option<Slot>, bound: u64) -> bool {
        let of_slot = |slot: Slot| self.by_slot[usize::from(slot / self.shards)];
        self.last < bound || slot.is_some_and(|slot| of_slot(slot).max(self.of_all) < bound)
    }
}
