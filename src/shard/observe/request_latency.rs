//! The latency that clients see, from reading a request to sending its reply. A pipeline counts once for each send.

use std::fmt::Write;

use crate::ServerState;
use slotwise_foundation::base::clock::TickScale;

use super::counters::Counter;
use super::histogram::Histogram;
use super::info::Facts;
use super::lines::Lines;

/// The names of the whole time and of its parts.
pub const STAGES: [&str; 5] = ["total", "queue", "execution", "disk", "commit"];
/// The upper bounds of the buckets in INFO and in the metrics, in microseconds.
pub(super) const BOUNDS_US: [u64; 9] = [
    16, 64, 256, 1_024, 4_096, 16_384, 65_536, 262_144, 1_048_576,
];

/// What the unanswered requests of one connection have spent, in clock ticks.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timing {
    /// When they were read; zero if nothing is measured.
    pub read_at: u64,
    /// What their core had spent writing logs by then.
    pub logging_before: u64,
    /// When their current wait for the disk or for replicas began.
    pub waits_since: u64,
    /// Running, on the slowest of their shards.
    pub execution: u64,
    /// Waiting for the disk.
    pub disk: u64,
    /// Waiting for replicas.
    pub commit: u64,
}

impl Timing {
    /// The length of the wait that ends `now`. A wait that overlaps it counts from here on.
    pub fn end_wait(&mut self, now: u64) -> u64 {
        now.saturating_sub(std::mem::replace(&mut self.waits_since, now).max(self.read_at))
    }
}

/// One core's histogram and sum for each stage, in nanoseconds.
#[derive(Debug, Default)]
pub struct RequestLatency([(Histogram, Counter); STAGES.len()]);

impl RequestLatency {
    /// Records replies that are sent `now`, when their core has spent `logging` ticks writing logs. Unexplained time counts as queueing.
    #[inline]
    pub fn record(&self, timing: &Timing, now: u64, logging: u64, scale: TickScale) {
        let total = now.saturating_sub(timing.read_at);
        let execution = timing.execution.min(total);
        let disk =
            (timing.disk + logging.saturating_sub(timing.logging_before)).min(total - execution);
        let commit = timing.commit.min(total - execution - disk);
        let stages = [
            total,
            total - execution - disk - commit,
            execution,
            disk,
            commit,
        ];
        for ((histogram, sum), ns) in self.0.iter().zip(stages.map(|it| scale.ns(it))) {
            histogram.record(ns);
            sum.add(ns);
        }
    }

    /// Forgets all requests.
    pub fn reset(&self) {
        for (histogram, sum) in &self.0 {
            histogram.reset();
            sum.set(0);
        }
    }

    /// The counts of all cores for each stage.
    pub fn totals(server: &ServerState) -> [Vec<u64>; STAGES.len()] {
        std::array::from_fn(|stage| {
            let mut total = Vec::new();
            for core in server.observatory.cores() {
                core.request_latency.0[stage].0.add_to(&mut total);
            }
            total
        })
    }
}

pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    for (stage, counts) in RequestLatency::totals(facts.server).iter().enumerate() {
        let ns = facts
            .server
            .observatory
            .sum(|core| core.request_latency.0[stage].1.get());
        let mut value = format!("count={},usec={}", counts.iter().sum::<u64>(), ns / 1000);
        for percentile in [50.0, 99.0, 99.9] {
            _ = write!(
                value,
                ",p{percentile}={:.3}",
                Histogram::percentile(counts, percentile) as f64 / 1000.0
            );
        }
        let buckets = Histogram::by_power_of_two_us(counts);
        for bound in BOUNDS_US {
            _ = write!(
                value,
                ",le_{bound}={}",
                buckets
                    .iter()
                    .rfind(|it| it.0 <= bound)
                    .map_or(0, |it| it.1)
            );
        }
        lines.put(&format!("request_latency_{}", STAGES[stage]), value);
    }
}
