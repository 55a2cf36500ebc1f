//! What a core does without traffic: it ticks less and less often, and returns the memory that only traffic needs.
//!
//! An idle core still wakes for the next deadline on its shard. A core that borrows the shard and sets an earlier one wakes it.

use crate::net::Awaited;
use slotwise_foundation::base::allocator;

use crate::clients::Clients;
use crate::clients::limits::IDLE_CRON_CONNECTIONS;
use crate::context::Context;
use crate::core::{Core, TICK_MS};
use crate::replication::apply::Following;
use crate::request::exchange::Exchange;

/// The shortest and the longest interval between idle ticks. In between it is half the time since the last activity, so
/// whatever is due some time after an activity is late by at most half of that time.
const INTERVAL_MS: (i64, i64) = (1000, 10_000);
/// The interval grows no further once all cores together tick this often per second.
const TICKS_PER_SECOND: i64 = 16;
/// A busy core drops its probe after this time without a use. Setting it up again takes a system call per connection.
const PROBE_UNUSED_MS: i64 = 2 * INTERVAL_MS.1;
/// Returning the free pages in slabs takes most of a millisecond, which a few health checks must not cause.
const DISCARD_ACTIVITY: u64 = 2048;

/// Tracks a core's activity from tick to tick.
#[derive(Default)]
pub(super) struct Idle {
    /// [`activity`] at the last tick.
    activity: u64,
    /// The last tick that found activity, on the steady clock; zero before the first.
    active_ms: i64,
    /// Memory was released after that.
    has_released: bool,
    /// [`activity`] when free pages in slabs were last returned.
    discarded_at: u64,
    /// When the core last joined the idle cores of `mesh/probes.rs`.
    pub joined_ms: i64,
    /// When it last slept with a probe.
    pub probed_ms: i64,
}

impl Core {
    /// Whether there was no activity since the last tick and nothing waits for the next one.
    fn is_idle(&self) -> bool {
        activity(&self.cx) == self.idle.activity
            && !self.cx.pause.is_on()
            && !self.cx.cron.has_idle_client
            && !self.clients.suspended.has(Awaited::Memory)
            && self.clients.connections.append_gates.is_empty()
            && self.migrations.is_idle()
            && self.clients.connections.len() <= IDLE_CRON_CONNECTIONS
            && self.cx.shard.is_some()
    }

    /// Sets the time of the next tick, at the end of one.
    pub(super) fn schedule_tick(&mut self) {
        let (now_ms, is_idle) = (self.cx.clock.steady_ms(), self.is_idle());
        if activity(&self.cx) != self.idle.activity || self.idle.active_ms == 0 {
            (self.idle.activity, self.idle.active_ms) = (activity(&self.cx), now_ms);
            self.idle.has_released = false;
            if now_ms - self.idle.probed_ms > PROBE_UNUSED_MS {
                self.cx.ring.stop_probe();
            }
        }
        let idle_ms = now_ms - self.idle.active_ms;
        if idle_ms >= INTERVAL_MS.0 && !self.idle.has_released {
            self.idle.has_released =
                self.idle
                    .release_memory(&mut self.cx, &mut self.clients, &mut self.exchange);
        }
        let interval_ms = match is_idle {
            true => (idle_ms / 2).clamp(INTERVAL_MS.0, interval_max_ms(&self.cx, &self.following)),
            false => TICK_MS,
        };
        self.cx.cron.set_next(now_ms + interval_ms);
        self.limit_idle_interval();
    }

    /// Brings a slow tick forward for what has happened since it was scheduled. Called in every turn.
    #[inline]
    pub(super) fn limit_idle_interval(&mut self) {
        if !ticks_slowly(&self.cx) {
            return;
        }
        let wait_ms = match &self.cx.shard {
            Some(shard) if self.is_idle() => {
                self.cx.counters().publish_mean_expiry(&shard.keyspace);
                let left_ms = shard
                    .next_deadline()
                    .saturating_sub(self.cx.clock.unix_ms());
                left_ms
                    .saturating_add(1)
                    .clamp(TICK_MS, interval_max_ms(&self.cx, &self.following))
            }
            _ => TICK_MS,
        };
        self.cx
            .cron
            .bring_forward(self.cx.clock.steady_ms() + wait_ms);
    }
}

/// A number that changes whenever the core serves a client, another core or a primary.
fn activity(cx: &Context) -> u64 {
    let it = cx.counters();
    let counters = [&it.bytes_in, &it.bytes_out, &it.remote, &it.processed];
    counters
        .iter()
        .fold(0, |sum, it| sum.wrapping_add(it.get()))
}

/// Whether the next tick is further away than under load.
#[inline]
pub(super) fn ticks_slowly(cx: &Context) -> bool {
    cx.cron.next_ms() - cx.clock.steady_ms() > TICK_MS
}

fn interval_max_ms(cx: &Context, following: &Following) -> i64 {
    let counters = cx.counters();
    let polls = cx.index == 0
        || cx.config.timeout_seconds > 0 && counters.clients() > 0
        || counters.defrag_effort.get() > 0
        || counters.eviction_exceeding_since_ms.get() > 0
        || cx.restrictions.trouble.is_some()
        || following.is_on();
    match polls {
        true => INTERVAL_MS.0,
        false => (1000 * cx.shards as i64 / TICKS_PER_SECOND).clamp(INTERVAL_MS.0, INTERVAL_MS.1),
    }
}

impl Idle {
    /// Frees buffers and caches. False if receive buffers are in use, so that it must be repeated.
    fn release_memory(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        exchange: &mut Exchange,
    ) -> bool {
        exchange.release_memory();
        *clients.connections.spare_buffers() = Default::default();
        let is_complete = cx.ring.release_buffers();
        allocator::flush_thread_caches();
        if self.activity.abs_diff(self.discarded_at) >= DISCARD_ACTIVITY {
            self.discarded_at = self.activity;
            allocator::discard_free_regions();
            allocator::discard_unused_stack();
        }
        is_complete
    }
}
