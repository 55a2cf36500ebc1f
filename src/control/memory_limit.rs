//! Follows the cgroup memory limit, from which the memory budgets are derived.
//!
//! The limit can change while the server runs, as with `docker update` or the resize of a Kubernetes pod. The kernel does not announce
//! that, so the sampler reads the limit again at intervals.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::pool::Pending;
use slotwise_foundation::base::{budget, control_group, system};
use slotwise_foundation::config::Config;
use slotwise_shard::ServerState;
use slotwise_shard::mesh::message::CoreAsk;

use super::context::Context;

/// The time between two readings. It is longer than the sampler's thread waits for a job, so an idle server does not keep that thread.
const INTERVAL_MS: i64 = 3000;

/// The periodic reading of the limit.
pub(super) struct MemoryLimit {
    /// When the next reading is due, in milliseconds on the steady clock.
    due_ms: i64,
    /// The reading that the sampler is taking.
    reading: Option<Pending<io::Result<u64>>>,
}

impl MemoryLimit {
    pub(super) fn new() -> Self {
        MemoryLimit {
            due_ms: steady_ms() + INTERVAL_MS,
            reading: None,
        }
    }

    /// Begins a reading if one is due, and applies a finished one. To be called regularly.
    pub(super) fn follow(&mut self, cx: &mut Context, now_ms: i64) {
        let Some(reading) = &self.reading else {
            if now_ms >= self.due_ms {
                self.reading = Some(cx.sampler.compute(control_group::try_memory_bytes));
            }
            return;
        };
        let Some(outcome) = reading.take() else {
            return;
        };
        self.reading = None;
        self.due_ms = now_ms + INTERVAL_MS;
        let before = cx.server.cgroup_memory_limit.load(Relaxed);
        if let Ok(limit) = outcome
            && limit != before
        {
            log::info!(
                "The cgroup memory limit has changed from {before} to {limit} bytes (0 means no limit)."
            );
            apply_memory_limit(&cx.config, &cx.server, limit);
            // Cores and shards compute their budgets when they get another configuration, which they recognize by its address.
            cx.config = Arc::new(Config::clone(&cx.config));
            cx.ask_all(CoreAsk::Configure(cx.config.clone()), None);
        }
    }
}

/// Makes `limit` the cgroup memory limit of this process. Zero stands for no limit.
pub fn apply_memory_limit(config: &Config, server: &ServerState, limit: u64) {
    budget::set_process_limits(&[
        limit,
        system::machine_bytes(),
        system::address_space_bytes(),
    ]);
    server.cgroup_memory_limit.store(limit, Relaxed);
    // The kernel ends a server that outgrows its control group, with all its data in memory, before `maxmemory` evicts a key.
    let advised = limit.saturating_sub(40 << 20) / 5 * 3; // the rule of docs/memory.md
    if limit > 0 && config.maxmemory > advised {
        log::warn!(
            "maxmemory is {} bytes, but the cgroup memory limit of this process (set by a container, or by systemd's \
             MemoryMax= or MemoryHigh=) is {limit}. Above that limit the kernel throttles the server, or its OOM killer ends it. \
             To leave room for bursts and snapshots, subtract 40 MB from the limit and set maxmemory to 60 % of the rest \
             ({advised}), or raise the limit.",
            config.maxmemory
        );
    }
}
