//! The cost of a command, and the hook that charges it. Commands are timed only while a consumer is active.

use super::SlotCosts;
use crate::Shard;
use slotwise_foundation::resp::request::Key;

/// The cost of one or more commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    /// CPU time in nanoseconds.
    pub cpu_ns: u64,
    /// Bytes of requests.
    pub bytes_in: u64,
    /// Bytes of replies.
    pub bytes_out: u64,
}

impl Cost {
    /// Adds another one.
    pub fn add(&mut self, other: Cost) {
        self.cpu_ns += other.cpu_ns;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
    }

    /// Bytes of requests and replies.
    pub fn bytes(self) -> u64 {
        self.bytes_in + self.bytes_out
    }
}

impl Shard {
    /// Whether the cost of commands is measured, for their slots or for their keys.
    #[inline]
    pub fn is_charging(&self) -> bool {
        self.is_charging
    }

    /// Recomputes `is_charging`.
    pub(super) fn update_charging(&mut self) {
        let session = self.hot_keys.as_ref();
        let is_open = session.is_some_and(|session| session.ended(self.steady_ms).is_none());
        let is_sampled = self.load_meter.as_ref().is_some_and(|it| it.is_timing());
        self.is_charging = self.slot_costs.is_some() || is_open || is_sampled;
    }

    /// Starts or stops measuring the cost of slots, as configured.
    pub(crate) fn count_costs(&mut self) {
        if !(self.config.cluster_enabled && self.config.cluster_slot_stats_enabled) {
            self.slot_costs = None;
        } else if self.slot_costs.is_none() {
            self.slot_costs = Some(Box::new(SlotCosts::new(self.keyspace.shards())));
        }
        self.configure_load_meter();
        self.update_charging();
    }

    /// Charges a command whose first key is `key`. Returns true if HOTKEYS wants [`Shard::charge_key`] for each of its keys.
    pub fn charge(
        &mut self,
        key: &Key<'_>,
        cost: Cost,
        is_quick: bool,
        is_replicated: bool,
    ) -> bool {
        if !is_replicated {
            self.charge_load(key.slot, key.bytes, cost, is_quick);
        }
        if let Some(costs) = &mut self.slot_costs {
            costs.add(key.slot, cost); // in a cluster, all keys are in one slot
        }
        self.count_for_keys(key.slot, cost)
    }
}
