//! The cost of each slot of a shard: CLUSTER SLOT-STATS beyond the number of keys (Valkey 8.0).
//!
//! It is only measured if `cluster-slot-stats-enabled` is set; then the core that runs a command on the shard adds to its slot.
//! A slot that moves to another node begins at zero when it comes back.

use super::Cost;
use slotwise_foundation::base::slot::{SLOTS, Slot};

/// The costs of all slots of one shard.
#[derive(Clone, Debug)]
pub struct SlotCosts {
    shards: usize,
    /// By slot divided by the number of shards.
    costs: Vec<Cost>,
}

impl SlotCosts {
    /// Costs of zero, for one of `shards` shards.
    pub fn new(shards: usize) -> Self {
        SlotCosts {
            shards,
            costs: vec![Cost::default(); SLOTS.div_ceil(shards)],
        }
    }

    /// The cost of one of the shard's slots.
    pub fn of(&self, slot: Slot) -> Cost {
        self.costs[usize::from(slot) / self.shards]
    }

    /// Adds to the cost of one of the shard's slots.
    pub fn add(&mut self, slot: Slot, cost: Cost) {
        self.costs[usize::from(slot) / self.shards].add(cost);
    }

    /// Resets all slots of shard `index` for which `stays` is false.
    pub fn retain(&mut self, index: usize, stays: impl Fn(Slot) -> bool) {
        for (at, cost) in self.costs.iter_mut().enumerate() {
            let slot = at * self.shards + index;
            if slot < SLOTS && !stays(slot as Slot) {
                *cost = Cost::default();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_is_charged_alone_and_forgotten_when_it_goes() {
        let mut costs = SlotCosts::new(3);
        let one = Cost {
            cpu_ns: 5,
            bytes_in: 7,
            bytes_out: 9,
        };
        costs.add(16_382, one);
        costs.add(16_382, one);
        costs.add(2, one);
        assert_eq!(costs.of(16_382).bytes_out, 18);
        assert_eq!(costs.of(5), Cost::default());
        costs.retain(2, |slot| slot == 2);
        assert_eq!((costs.of(2), costs.of(16_382)), (one, Cost::default()));
    }
}
