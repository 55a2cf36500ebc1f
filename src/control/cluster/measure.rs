//! Measures this node for its summary, and its slots for the rebalancer.

use std::sync::atomic::Ordering::Relaxed;

use super::Bus;
use crate::context::Context;
use crate::replication::Replication;
use slotwise_cluster::rebalance::message::{Loads, Resources};
use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::slot::{SLOTS, Slot};
use slotwise_foundation::base::system;
use slotwise_foundation::config::RebalanceMode;
use slotwise_shard::mesh::message::{CoreAsk, CoreMessage};
use slotwise_store::tier::{Stat, Tier};

/// Marks the requests to the cores.
const TICKET: u64 = 1 << 58;
/// The slots that a core measures at a time, between its requests.
const SLOTS_PER_STEP: usize = 128;
/// The interval over which a summary averages utilization.
const UTILIZATION_MS: i64 = 1000;

/// The busy time of each core at some moment.
struct BusyTimes {
    at_ms: i64,
    ns: Vec<u64>,
}

impl BusyTimes {
    fn read(cx: &Context) -> Self {
        let ns = (0..cx.links.shards()).map(|core| cx.server.observatory.core(core).busy_ns.get());
        BusyTimes {
            at_ms: steady_ms(),
            ns: ns.collect(),
        }
    }

    /// Reads the times again. Returns the mean and the highest utilization in between, in percent.
    fn advance(&mut self, cx: &Context) -> (u8, u8) {
        let old = std::mem::replace(self, Self::read(cx));
        let ns_per_percent = (self.at_ms - old.at_ms).max(1) as u64 * 10_000;
        let percents = self
            .ns
            .iter()
            .zip(&old.ns)
            .map(|(new, old)| (new.saturating_sub(*old) / ns_per_percent).min(100));
        let mean = percents.clone().sum::<u64>() / self.ns.len() as u64;
        (mean as u8, percents.max().unwrap_or_default() as u8)
    }
}

/// A measurement of all slots that is under way.
#[derive(Default)]
struct Sweep {
    loads: Loads,
    next_slot: usize,
    /// The cores that have not answered the current step.
    missing: usize,
}

pub(super) struct Meter {
    /// The memory of the host.
    host_bytes: u64,
    utilization: (u8, u8),
    since_summary: BusyTimes,
    since_sweep: BusyTimes,
    sweep: Option<Sweep>,
}

impl Meter {
    pub fn new(cx: &Context) -> Self {
        Meter {
            host_bytes: system::machine_bytes(),
            utilization: (0, 0),
            since_summary: BusyTimes::read(cx),
            since_sweep: BusyTimes::read(cx),
            sweep: None,
        }
    }

    /// Begins a measurement of all slots, unless one is under way.
    pub fn begin_sweep(&mut self, cx: &Context) {
        if self.sweep.is_none() {
            self.sweep.insert(Sweep::default()).step(cx);
        }
    }

    /// Takes a core's answer, and returns the whole measurement after the last one.
    pub fn on_measured(&mut self, cx: &Context, part: &Loads) -> Option<Loads> {
        let sweep = self.sweep.as_mut()?;
        sweep.loads.slots.extend(&part.slots);
        sweep.loads.hot_keys.extend_from_slice(&part.hot_keys);
        sweep.missing -= 1;
        if sweep.missing == 0 && sweep.next_slot < SLOTS {
            sweep.step(cx);
        }
        let mut loads = self.sweep.take_if(|it| it.missing == 0)?.loads;
        let elapsed_ms = (steady_ms() - self.since_sweep.at_ms).max(1) as u64;
        for load in &mut loads.slots {
            load.cpu_ns = load.cpu_ns.saturating_mul(1000) / elapsed_ms;
        }
        loads.busiest_core_percent = self.since_sweep.advance(cx).1;
        Some(loads)
    }
}

impl Sweep {
    fn step(&mut self, cx: &Context) {
        let (shards, first) = (cx.links.shards(), self.next_slot);
        (self.next_slot, self.missing) = (SLOTS.min(first + SLOTS_PER_STEP * shards), shards);
        for core in 0..shards {
            let ask = CoreAsk::MeasureSlots(first as Slot..self.next_slot as Slot);
            cx.tell_core(
                core,
                CoreMessage::Ask {
                    from: shards as u16,
                    ticket: TICKET,
                    ask,
                },
            );
        }
    }
}

/// The lower of two limits, of which the second is absent if it is zero.
fn lower_limit(limit: u64, optional: u64) -> u64 {
    if optional == 0 {
        limit
    } else {
        limit.min(optional)
    }
}

impl Bus {
    /// Tells the state machine what its summary reports.
    pub(super) fn observe_resources(
        &mut self,
        cx: &Context,
        replication: &Replication,
        now_ms: i64,
    ) {
        let meter = &mut self.meter;
        if now_ms - meter.since_summary.at_ms >= UTILIZATION_MS {
            meter.utilization = meter.since_summary.advance(cx);
            if cx.config.cluster_rebalance == RebalanceMode::Off {
                meter.since_sweep = BusyTimes::read(cx); // the shards are not sampling
            }
        }
        let tiers = &cx.server.persistence.tiers;
        let disk_bytes = tiers.disk.get().map_or(0, |disk| disk.usable_bytes());
        let cgroup_bytes = cx.server.cgroup_memory_limit.load(Relaxed);
        let available_bytes = lower_limit(meter.host_bytes, cgroup_bytes);
        let resources = Resources {
            cores: cx.links.shards() as u16,
            cpu_percent: meter.utilization.0,
            busiest_core_percent: meter.utilization.1,
            used_bytes: cx.server.observatory.used_memory()
                + tiers.stats.sum(Tier::Disk, Stat::ValueBytes),
            limit_bytes: lower_limit(available_bytes, cx.config.maxmemory) + disk_bytes,
            keys: super::asks::published_keys(cx) as u64,
        };
        let replicas = self
            .cluster
            .me()
            .replicas
            .iter()
            .map(|key| &self.cluster.nodes()[*key]);
        let lags = replicas.filter_map(|node| {
            let port = node.address.client_port(cx.config.tls_replication);
            Some((
                node.id,
                replication.unacknowledged_by(node.address.ip.as_str(), port)?,
            ))
        });
        let lags = lags.collect();
        self.cluster
            .with_rebalancer(now_ms, |it, _, _| it.observe_resources(resources, lags));
    }
}
