//! Where memory goes, for INFO and MEMORY STATS: our own counters beside those of the allocator and the system.

use std::sync::atomic::Ordering::Relaxed;

use crate::ServerState;
use slotwise_foundation::base::{accounting, allocator};

use super::counters::{Observatory, Totals};
use super::sample::Sample;

/// The part of `used_memory` that the server needs for itself before it serves: nothing. So a small `maxmemory` is
/// there for data, however many cores the server has.
pub const STARTUP_BYTES: u64 = 0;

/// Where memory goes, in bytes unless said otherwise.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct MemoryFacts {
    /// Allocated by all cores.
    pub used: u64,
    /// The highest value of `used` so far.
    pub peak: u64,
    /// For connections.
    pub clients: u64,
    /// The backlog that is kept for replicas, up to `repl-backlog-size`.
    pub backlog: u64,
    /// The backlog beyond that, for slow replicas, and their connections.
    pub replicas: u64,
    /// Hash tables without their content.
    pub tables: u64,
    /// In memory, as the system sees it.
    pub resident: u64,
    /// The part of that which is mapped from files.
    pub files: u64,
    /// Of the machine.
    pub machine: u64,
    /// The allocator's own statistics.
    pub allocator: allocator::Statistics,
    /// Keys in all databases.
    pub keys: u64,
}

impl MemoryFacts {
    /// Reads all counters, and asks the system.
    pub fn now(server: &ServerState) -> Self {
        Self::of(server, &Sample::now())
    }

    /// Reads all counters, and takes the rest from a sample.
    pub(super) fn of(server: &ServerState, sample: &Sample) -> Self {
        let (used, shards) = (
            server.observatory.used_memory(),
            server.observatory.cores().len() - 1,
        );
        MemoryFacts {
            used,
            peak: server.observatory.memory_peak(),
            clients: server.observatory.client_bytes.get(),
            backlog: server.replication.backlog_bytes.load(Relaxed),
            replicas: server.replication.replica_memory(),
            tables: server.observatory.sum(|core| core.table_bytes.get()),
            resident: sample.resident_bytes,
            files: sample.file_bytes,
            machine: sample.machine_bytes,
            allocator: server
                .observatory
                .allocator
                .for_report(shards, used, sample.resident_bytes),
            keys: server.observatory.keys(),
        }
    }

    /// The fields of INFO for memory that neither `used_memory` nor another field of Redis shows.
    pub(super) fn outside_used_memory(&self, sums: &Totals) -> [(&'static str, u64); 6] {
        [
            ("mem_startup", accounting::startup_bytes()),
            ("mem_receive_buffers", sums.receive_buffer_bytes),
            ("mem_io_uring_queues", sums.ring_queue_bytes),
            ("mem_mapped_files", self.files),
            ("allocator_thread_caches", self.allocator.thread_caches),
            ("allocator_metadata", self.allocator.metadata),
        ]
    }

    /// Everything but the data.
    pub fn overhead(&self) -> u64 {
        self.clients + self.backlog + self.replicas + self.tables
    }

    /// The data.
    pub fn dataset(&self) -> u64 {
        self.used.saturating_sub(self.overhead())
    }

    /// The data as a percentage of what is used beyond the start.
    pub fn dataset_percentage(&self) -> f64 {
        percentage(self.dataset(), self.used)
    }

    /// What is used as a percentage of the peak.
    pub fn peak_percentage(&self) -> f64 {
        percentage(self.used, self.peak)
    }

    /// Memory used beyond the start for each key.
    pub fn bytes_per_key(&self) -> u64 {
        self.used.checked_div(self.keys).unwrap_or(0)
    }
}

/// The fields of INFO stats about active defragmentation. Shards work in parallel, so times are those of the longest.
pub(super) fn defrag_stats(all: &Observatory, sums: &Totals) -> [(&'static str, u64); 6] {
    [
        ("active_defrag_hits", sums.defrag_hits),
        ("active_defrag_misses", sums.defrag_misses),
        ("active_defrag_key_hits", sums.defrag_key_hits),
        ("active_defrag_key_misses", sums.defrag_key_misses),
        (
            "total_active_defrag_time",
            all.max(|core| core.defrag_ms.get()),
        ),
        (
            "current_active_defrag_time",
            all.max(|core| core.defrag_cycle_ms.get()),
        ),
    ]
}

fn percentage(part: u64, whole: u64) -> f64 {
    if whole == 0 {
        0.0
    } else {
        part as f64 * 100.0 / whole as f64
    }
}

/// `whole` divided by `part`, and the bytes between them: fragmentation in its several meanings.
pub fn ratio(whole: u64, part: u64) -> (f64, i64) {
    let times = if part == 0 {
        0.0
    } else {
        whole as f64 / part as f64
    };
    (times, whole as i64 - part as i64)
}
