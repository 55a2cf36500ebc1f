//! Follows the cgroup memory limit, from which the memory budgets and the default `maxmemory` are derived.
//!
//! The limit can change while the server runs, as with `docker update` or the resize of a Kubernetes pod. The kernel does not announce
//! that, so the sampler reads the limit again at intervals.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use slotwise_foundation::base::clock::steady_ms;
use slotwise_foundation::base::pool::Pending;
use slotwise_foundation::base::{budget, control_group, system};
use slotwise_foundation::config::{AUTO_MAXMEMORY_PERCENT, Config};
use slotwise_shard::ServerState;
use slotwise_shard::mesh::message::CoreAsk;

use super::context::Context;

/// The time between two readings. It is longer than the sampler's thread waits for a job, so an idle server does not keep that thread.
const INTERVAL_MS: i64 = 3000;
/// Memory counts as full within this fraction of `maxmemory`, because eviction keeps it slightly below the limit.
const FULL_DIVISOR: u64 = 64;

/// The periodic reading of the limit.
pub(super) struct MemoryLimit {
    /// When the next reading is due, in milliseconds on the steady clock.
    due_ms: i64,
    /// The reading that the sampler is taking.
    reading: Option<Pending<io::Result<u64>>>,
    /// The last derived `maxmemory` of which the log has said that it was reached.
    reached_maxmemory: u64,
}

impl MemoryLimit {
    pub(super) fn new() -> Self {
        MemoryLimit {
            due_ms: steady_ms() + INTERVAL_MS,
            reading: None,
            reached_maxmemory: 0,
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
            // Cores and shards compute their budgets when they get another configuration, which they recognize by its address.
            cx.config = Arc::new(cx.config.with_cgroup_limit(limit));
            apply_memory_limit(&cx.config, &cx.server, limit);
            cx.ask_all(CoreAsk::Configure(cx.config.clone()), None);
        }
        self.warn_if_full(cx);
    }

    /// Warns once when the data has reached a derived `maxmemory`, since the operator may not know that there is one.
    fn warn_if_full(&mut self, cx: &Context) {
        let maxmemory = cx.config.maxmemory;
        if maxmemory == 0 || maxmemory == self.reached_maxmemory || !cx.config.is_maxmemory_auto() {
            return;
        }
        let stored = cx.server.stored_memory();
        if stored >= maxmemory - maxmemory / FULL_DIVISOR {
            self.reached_maxmemory = maxmemory;
            log::warn!(
                "The data takes {stored} bytes, and has reached the default maxmemory of {maxmemory} bytes, \
                 so maxmemory-policy {} applies. Raise the memory limit of the container, delete keys, or set maxmemory.",
                cx.config.maxmemory_policy.name()
            );
        }
    }
}

/// Makes `limit` the cgroup memory limit of this process. Zero stands for no limit.
///
/// `config` must come from [`Config::with_cgroup_limit`] with the same limit.
pub fn apply_memory_limit(config: &Config, server: &ServerState, limit: u64) {
    budget::set_process_limits(&[
        limit,
        system::machine_bytes(),
        system::address_space_bytes(),
    ]);
    server.cgroup_memory_limit.store(limit, Relaxed);
    if limit == 0 {
        return;
    }
    if config.is_maxmemory_auto() {
        log::info!(
            "maxmemory is not set, so it is {} bytes: {AUTO_MAXMEMORY_PERCENT} % of the cgroup memory limit of {limit} bytes. \
             At that size maxmemory-policy {} applies. Set 'maxmemory 0' for no limit.",
            config.maxmemory,
            config.maxmemory_policy.name()
        );
        return;
    }
    // The kernel ends a server that outgrows its control group, with all its data in memory, before `maxmemory` evicts a key.
    let advised = limit.saturating_sub(40 << 20) / 5 * 3; // the rule of docs/memory.md
    if config.maxmemory > advised {
        log::warn!(
            "maxmemory is {} bytes, but the cgroup memory limit of this process (set by a container, or by systemd's \
             MemoryMax= or MemoryHigh=) is {limit}. Above that limit the kernel throttles the server, or its OOM killer ends it. \
             To leave room for bursts and snapshots, subtract 40 MB from the limit and set maxmemory to 60 % of the rest \
             ({advised}), or raise the limit.",
            config.maxmemory
        );
    }
}
