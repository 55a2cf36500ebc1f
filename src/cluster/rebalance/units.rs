//! Groups a primary's slots into *units*, the runs of consecutive slots that the planner moves together.
//!
//! Aligned blocks keep CLUSTER SLOTS short. A heavy block is divided, and a hot slot is a unit of its own.

use std::ops::AddAssign;

use crate::SlotSet;
use slotwise_foundation::base::slot::{SLOTS, Slot};

/// A primary of average size has at least this many units, which bounds the remaining imbalance.
const UNITS_PER_NODE: usize = 32;
const BLOCK_SLOTS_MAX: usize = 64;
/// A slot is hot if it takes this part of an average core's load.
const HOT_CORE_SHARE: f64 = 0.05;
/// Added to the size of each slot, so that a nearly empty cluster is balanced by slot count.
const SLOT_BYTES: f64 = 1024.0;

/// The load of some slots.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    /// CPU nanoseconds per second.
    pub cpu: f64,
    /// The size of the keys.
    pub bytes: f64,
    pub slots: usize,
    /// A search index needs these slots on their node, so they never move.
    pub is_indexed: bool,
}

impl Load {
    /// The quantity that is balanced as memory.
    pub fn memory(&self) -> f64 {
        self.bytes + self.slots as f64 * SLOT_BYTES
    }
}

impl AddAssign for Load {
    fn add_assign(&mut self, other: Load) {
        self.cpu += other.cpu;
        self.bytes += other.bytes;
        self.slots += other.slots;
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Unit {
    pub first: Slot,
    pub load: Load,
    /// It is one slot that matters to its core. The load of other units counts as spread over all cores.
    pub is_hot: bool,
    /// It moves only if its node is drained.
    pub is_pinned: bool,
}

impl Unit {
    pub fn slots(&self) -> std::ops::Range<Slot> {
        self.first..self.first + self.load.slots as Slot
    }
}

/// How large units may be.
pub struct Granularity {
    block_slots: usize,
    cpu_max: f64,
    memory_max: f64,
    hot_cpu: f64,
}

impl Granularity {
    pub fn new(total: Load, nodes: usize, cores: usize) -> Self {
        let units = UNITS_PER_NODE * nodes.max(1);
        // The slack keeps noise from dividing ordinary blocks.
        let part = 1.5 / units as f64;
        Granularity {
            block_slots: 1 << (total.slots / units).clamp(1, BLOCK_SLOTS_MAX).ilog2(),
            cpu_max: total.cpu * part,
            memory_max: total.memory() * part,
            hot_cpu: (total.cpu * HOT_CORE_SHARE / cores.max(1) as f64)
                .max(8.0 * total.cpu / SLOTS as f64),
        }
    }

    /// `loads` is indexed by slot.
    pub fn divide(&self, slots: &SlotSet, loads: &[Load], pinned: &SlotSet) -> Vec<Unit> {
        let mut units: Vec<Unit> = Vec::new();
        for first in slots.iter() {
            let load = loads[usize::from(first)];
            let next = Unit {
                first,
                load,
                is_hot: load.cpu > self.hot_cpu,
                is_pinned: pinned.contains(first),
            };
            match units.last_mut().filter(|last| self.can_join(last, &next)) {
                Some(last) => last.load += load,
                None => units.push(next),
            }
        }
        units
    }

    fn can_join(&self, last: &Unit, next: &Unit) -> bool {
        last.slots().end == next.first
            && !usize::from(next.first).is_multiple_of(self.block_slots)
            && !(last.is_hot || next.is_hot)
            && last.is_pinned == next.is_pinned
            && last.load.is_indexed == next.load.is_indexed
            && last.load.cpu + next.load.cpu <= self.cpu_max
            && last.load.memory() + next.load.memory() <= self.memory_max
    }
}
