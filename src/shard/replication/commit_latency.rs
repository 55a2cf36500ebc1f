//! Measures how long batches of writes wait for the in-sync replicas.

use std::collections::VecDeque;

/// The number of commits from which the percentiles are computed.
const RECENT: usize = 1024;
/// Later batches are not measured while this many wait.
const PENDING_MAX: usize = 4096;

/// What CLUSTER INFO reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CommitStats {
    /// Committed batches.
    pub count: u64,
    /// The sum of their latencies.
    pub total_us: u64,
    /// The median of recent latencies.
    pub p50_us: u64,
    /// Their 99th percentile.
    pub p99_us: u64,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct CommitLatency {
    merged: u64,
    /// The end offset and the time of each uncommitted batch.
    pending: VecDeque<(u64, u64)>,
    recent: VecDeque<u64>,
    count: u64,
    total_us: u64,
}

impl CommitLatency {
    /// Notes the offset of the last write in the stream.
    pub fn on_merged(&mut self, offset: u64, now_us: u64) {
        if std::mem::replace(&mut self.merged, offset) < offset && self.pending.len() < PENDING_MAX
        {
            self.pending.push_back((offset, now_us));
        }
    }

    /// Notes the offset that all in-sync replicas have acknowledged.
    pub fn on_committed(&mut self, offset: u64, now_us: u64) {
        let count = self.pending.partition_point(|(end, _)| *end <= offset);
        for (_, merged_us) in self.pending.drain(..count) {
            self.count += 1;
            self.total_us += now_us - merged_us;
            self.recent.truncate(RECENT - 1);
            self.recent.push_front(now_us - merged_us);
        }
    }

    /// Drops the batches that will never be committed.
    pub fn forget_pending(&mut self) {
        self.pending.clear();
    }

    /// The totals and the percentiles.
    pub fn stats(&self) -> CommitStats {
        let mut sorted = Vec::from(self.recent.clone());
        sorted.sort_unstable();
        let percentile = |rank: usize| sorted.get(sorted.len() * rank / 100).map_or(0, |us| *us);
        CommitStats {
            count: self.count,
            total_us: self.total_us,
            p50_us: percentile(50),
            p99_us: percentile(99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_beyond_the_limit_are_not_measured() {
        let mut latency = CommitLatency::default();
        let measured = PENDING_MAX as u64;
        for offset in 1..=measured + 100 {
            latency.on_merged(offset, 0);
        }
        latency.on_committed(measured + 100, 7);
        assert_eq!(latency.stats().count, measured);

        latency.on_merged(measured + 101, 10);
        latency.on_committed(measured + 101, 13);
        assert_eq!(latency.stats().total_us, 7 * measured + 3);
    }
}
