//! Samples the CPU time and the size of a shard's slots for the rebalancer.
//!
//! Commands are timed in randomly chosen event-loop iterations, so that the others pay nothing. A slot's size is extrapolated from
//! the first keys of its table, which gives the same estimate until the keys change.

use std::ops::Range;

use super::Cost;
use crate::Shard;
use crate::key_size::stored_bytes;
use slotwise_cluster::SlotSet;
use slotwise_cluster::rebalance::message::{Loads, SlotLoad};
use slotwise_foundation::base::slot::Slot;
use slotwise_foundation::config::RebalanceMode;

/// Within each second, the sampling period grows by one after this many timed commands, divided by the rebalancer's interval in
/// seconds, up to a limit. A long interval collects enough samples at a lower rate.
const COMMANDS_PER_STEP: u64 = 1024;
const INTERVAL_SECONDS_MAX: i64 = 16;
const PERIOD_MAX: u64 = 128;
/// Estimated costs of networking and parsing, which a command's own time does not include.
const REQUEST_NS: u64 = 1000;
const BYTES_PER_NS: u64 = 2;
/// A constant-time command that takes longer was interrupted.
const QUICK_NS_MAX: u64 = 5000;
const SAMPLED_KEYS: usize = 16;
/// A single sampled key of this size counts only once.
const OUTLIER_BYTES: usize = 1 << 20;
const KEY_NAME_MAX: usize = 128;

/// The CPU time of a shard's slots since they were last measured.
#[derive(Debug, Default)]
pub struct LoadMeter {
    /// By table index.
    cpu_ns: Vec<u64>,
    /// How many iterations the current one stands for; zero if it is not timed.
    period: u64,
    /// The commands that were timed in `second`.
    commands: u64,
    second: i64,
    /// The table index of the hottest slot, and a majority vote among its keys, weighted by time.
    hottest: usize,
    leader: Vec<u8>,
    lead_ns: u64,
}

impl LoadMeter {
    pub(super) fn is_timing(&self) -> bool {
        self.period > 0
    }

    fn add(&mut self, index: usize, key: &[u8], ns: u64) {
        self.commands += 1;
        self.cpu_ns[index] += ns;
        if self.cpu_ns[index] > 2 * self.cpu_ns[self.hottest] {
            (self.hottest, self.lead_ns) = (index, 0);
        }
        if index != self.hottest {
            return;
        }
        let name = &key[..key.len().min(KEY_NAME_MAX)];
        if self.leader == name {
            self.lead_ns += ns;
        } else {
            if ns > self.lead_ns {
                name.clone_into(&mut self.leader);
            }
            self.lead_ns = self.lead_ns.abs_diff(ns);
        }
    }
}

impl Shard {
    /// Starts or stops sampling, as configured.
    pub(super) fn configure_load_meter(&mut self) {
        if self.config.cluster_enabled && self.config.cluster_rebalance != RebalanceMode::Off {
            self.load_meter
                .get_or_insert_default()
                .cpu_ns
                .resize(self.keyspace.slots(), 0);
        } else {
            self.load_meter = None;
        }
    }

    /// Decides whether the commands of the next iteration are timed.
    #[inline]
    pub fn sample_load(&mut self) {
        let Some(meter) = &mut self.load_meter else {
            return;
        };
        if meter.second != self.steady_ms / 1000 {
            (meter.second, meter.commands) = (self.steady_ms / 1000, meter.commands / 2);
        }
        let seconds =
            (self.config.cluster_rebalance_interval_ms / 1000).clamp(1, INTERVAL_SECONDS_MAX);
        let period = PERIOD_MAX.min(1 + meter.commands * seconds as u64 / COMMANDS_PER_STEP);
        meter.period = if self.random.below(period) == 0 {
            period
        } else {
            0
        };
        self.update_charging();
    }

    /// Counts a command whose first key is `key`, if this iteration is timed.
    pub(super) fn charge_load(&mut self, slot: Slot, key: &[u8], cost: Cost, is_quick: bool) {
        if let Some(meter) = self.load_meter.as_mut().filter(|it| it.is_timing()) {
            let own_ns = if is_quick {
                cost.cpu_ns.min(QUICK_NS_MAX)
            } else {
                cost.cpu_ns
            };
            let ns = own_ns + REQUEST_NS + cost.bytes() / BYTES_PER_NS;
            meter.add(self.keyspace.table_index(slot), key, ns * meter.period);
        }
    }

    /// The loads of this shard's slots in a range, with the total CPU time since their last measurement.
    pub fn measure_slots(&mut self, range: Range<Slot>) -> Loads {
        let mut loads = Loads::default();
        let (shards, own) = (self.keyspace.shards(), self.index);
        // The nodes of a mixed cluster do not share definitions, so an index would not follow its slots.
        let mixed = self.slot_map.as_ref().filter(|map| map.prevents_sharing());
        let needed = || {
            mixed
                .into_iter()
                .flat_map(|_| self.catalog().indexes.values().map(|it| it.slot))
        };
        let has_all_slots = mixed.is_some_and(|map| map.has_all_slots());
        let needs_all = has_all_slots && needed().any(|slot| slot.is_none());
        let indexed: SlotSet = needed().flatten().collect();
        for slot in range.filter(|slot| usize::from(*slot) % shards == own) {
            let (index, bytes) = (self.keyspace.table_index(slot), self.estimate_bytes(slot));
            let Some(meter) = &mut self.load_meter else {
                break;
            };
            let cpu_ns = std::mem::take(&mut meter.cpu_ns[index]);
            if index == meter.hottest && std::mem::take(&mut meter.lead_ns) > cpu_ns / 4 {
                loads.hot_keys.push((slot, meter.leader.clone()));
            }
            loads.slots.push(SlotLoad {
                is_indexed: needs_all || indexed.contains(slot),
                slot,
                cpu_ns,
                bytes,
            });
        }
        loads
    }

    fn estimate_bytes(&self, slot: Slot) -> u64 {
        let (keys, index) = (self.slot_len(slot), self.keyspace.table_index(slot));
        let (mut count, mut sum, mut largest, mut cursor) = (0, 0, 0, 0);
        while count < keys.min(SAMPLED_KEYS) {
            cursor = self.keyspace.scan(0, index, cursor, |entry| {
                let bytes = stored_bytes(entry);
                (count, sum, largest) = (count + 1, sum + bytes, largest.max(bytes));
            });
            if cursor == 0 {
                break;
            }
        }
        let typical = match largest >= OUTLIER_BYTES {
            true => (sum - largest).checked_div(count - 1),
            false => sum.checked_div(count),
        };
        (sum + keys.saturating_sub(count) * typical.unwrap_or_default()) as u64
    }
}
