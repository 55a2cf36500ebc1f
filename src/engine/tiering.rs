//! Decides when a core demotes values (`shard/demotion.rs`), and whether requests wait for that.
//!
//! | Pressure | Sweeps |
//! |---|---|
//! | none | compress, with a small share of a busy core's time unless memory grows quickly |
//! | the cached copies of compressed values exceed their budget | drop copies, as a background job |
//! | memory is above the demotion threshold | do everything, as a background job |
//!
//! Above `maxmemory`, requests that need memory wait, and nothing is evicted. That ends when every shard is *exhausted*: its sweeps
//! free too little. Then `maxmemory-policy` applies, and sweeps only check from time to time whether that has changed.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::net::Awaited;
use slotwise_dispatch::query::Slice;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::config::MaxmemoryPolicy;
use slotwise_foundation::resp::request::{Args, KeyHash};
use slotwise_shard::demotion::{Findings, Goals, Sweep, watermark};
use slotwise_shard::mesh::locks::Lock;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::{Shard, Shards};
use slotwise_store::keyspace::EvictionScope;
use slotwise_store::tier::{Disk, Stat, Tier, Tiers, unreadable};

use crate::clients::Clients;
use crate::context::Context;
use crate::core::TICK_MS;
use crate::eviction::used_memory;

/// Cached copies may take this fraction of the uncompressed size of all compressed values, and at least the second size.
const CACHE_DIVISOR: u64 = 10;
const CACHE_BYTES_MIN: u64 = 1 << 20;
/// While this fraction of `maxmemory` is free, indexed documents stay in memory, and so do copies up to the same size.
const SPARED_DIVISOR: u64 = 16;
/// Keys whose values are small or on disk are not evicted for large values while they take less than this fraction of `maxmemory`.
const SMALL_DIVISOR: u64 = 4;
/// A full cache keeps this fraction of `maxmemory` for copies.
const COPIES_DIVISOR: u64 = 4;
/// Pressure ends this fraction below where it began. A sweep must also free this fraction of its shard's share to count as useful.
const MARGIN_DIVISOR: u64 = 64;
/// An unused value is demoted by the third sweep at the latest, and by one more if compressing it fails.
const USELESS_SWEEPS_MAX: u32 = 5;
/// After this many sweeps above `maxmemory` that only drop copies, readers must be taking back what is freed.
const SWEEPS_OVER_LIMIT_MAX: u32 = 16;
/// Once memory has grown by this fraction and this size since the last sweep, compression becomes a background job.
const GROWTH_DIVISOR: u64 = 8;
const GROWTH_BYTES_MIN: u64 = 16 << 20;
/// Without pressure, a core that has requests takes a step this often.
const PACE_MS: i64 = 4;
/// The pause between sweeps without pressure: a second, or a millisecond for this many keys.
const REST_MS: i64 = 1000;
const KEYS_PER_REST_MS: u64 = 500;
/// How often a core under pressure wakes the others, so that they do their part.
const WAKE_MS: i64 = 5;
/// How often preloaded values lose their protection.
const AWAITED_MS: i64 = 2000;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Pressure {
    #[default]
    None,
    Cache,
    Memory,
}

/// One core's schedule. Times are on the steady clock.
#[derive(Default)]
pub(crate) struct Tiering {
    /// A tier has been configured at some time.
    pub is_on: bool,
    pub disk: Option<Arc<Disk>>,
    pressure: Pressure,
    /// Cached copies have to go.
    trims_cache: bool,
    /// What a useful sweep frees under that pressure.
    useful_bytes: u64,
    /// The size of all cached copies, now and at the end of the last sweep.
    cached_bytes: (u64, u64),
    /// The memory in use, and the least that was since the end of the last sweep and since all shards last began to try.
    used: u64,
    used_after_sweep: u64,
    used_at_retry: u64,
    /// What the last sweep has found, and this shard's part of `Tiers::small_bytes`.
    last: Findings,
    small_bytes: u64,
    useless_sweeps: u32,
    sweeps_over_limit: u32,
    /// The shortage in which this shard counts as exhausted.
    exhausted_in: Option<u32>,
    /// What was decided at the start of the running sweep.
    sweep: Option<Goals>,
    /// Summarizes the shard and the settings at the start of the last sweep; `None` if that has left work.
    swept_state: Option<[u64; 4]>,
    dictionaries: u64,
    /// The core's counter of commands at the last step.
    processed: u64,
    /// Its counter of received bytes at the last measurement.
    received: u64,
    next_step_ms: Option<i64>,
    paced_ms: i64,
    rests_until_ms: i64,
    waits_until_ms: i64,
    measured_ms: i64,
    woken_ms: i64,
    retried_ms: i64,
    expired_awaited_ms: i64,
}

impl Tiering {
    /// Applies the configuration.
    pub fn configure(&mut self, cx: &mut Context) {
        self.disk = cx.tiers.disk.get().cloned();
        unreadable::hide_names(cx.config.hide_user_data_from_log);
        self.is_on |= cx.config.value_compression || self.disk.is_some();
        self.disk.iter().for_each(|it| {
            it.read_delay_us
                .store(cx.config.tier_read_delay_us, Relaxed)
        });
        cx.shard
            .iter_mut()
            .for_each(|it| it.enable_tiers(&cx.tiers));
        (self.measured_ms, self.rests_until_ms, self.swept_state) = (0, 0, None);
        cx.tiers.end_shortage();
    }

    /// Whether a step is due.
    #[inline]
    pub fn is_due(&self, cx: &Context) -> bool {
        self.next_step_ms
            .is_some_and(|it| it <= cx.clock.steady_ms())
    }

    /// How long the core may sleep.
    #[inline]
    pub fn sleep_limit(&self, cx: &Context) -> Duration {
        let wait_ms = self
            .next_step_ms
            .map(|it| (it - cx.clock.steady_ms()).max(1) as u64);
        wait_ms.map_or(Duration::MAX, Duration::from_millis)
    }

    fn is_urgent(&self) -> bool {
        self.pressure > Pressure::None && self.useless_sweeps < USELESS_SWEEPS_MAX
    }

    fn is_growing(&self) -> bool {
        self.used - self.used_after_sweep > (self.used / GROWTH_DIVISOR).max(GROWTH_BYTES_MIN)
    }

    /// Updates the pressure, and whether requests wait.
    fn measure(&mut self, cx: &mut Context, used: u64) {
        let (stats, maxmemory) = (&cx.tiers.stats, cx.config.maxmemory);
        (self.used, self.used_after_sweep) = (used, self.used_after_sweep.min(used));
        let level = used.saturating_sub(self.disk.as_ref().map_or(0, |it| it.backlog() as u64));
        let data = data_memory(cx, used);
        let level = level.max(data);
        let cached = stats.sum(Tier::Compressed, Stat::CachedBytes);
        let budget =
            (stats.sum(Tier::Compressed, Stat::ValueBytes) / CACHE_DIVISOR).max(CACHE_BYTES_MIN);
        let bound = |limit, pressure| {
            if self.pressure == pressure {
                lowered(limit)
            } else {
                limit
            }
        };
        let (pressure, limit) = match watermark(&cx.config) {
            limit if level > bound(limit, Pressure::Memory) => (Pressure::Memory, limit),
            _ if cached > bound(budget, Pressure::Cache) => (Pressure::Cache, budget),
            _ => (Pressure::None, u64::MAX),
        };
        self.cached_bytes.0 = cached + stats.sum(Tier::Disk, Stat::CachedBytes);
        self.trims_cache = match pressure {
            Pressure::Memory if is_full_cache(cx) => {
                cached > budget || copies_memory(cx) > maxmemory / COPIES_DIVISOR
            }
            Pressure::Memory => {
                cached > budget
                    || self.cached_bytes.0 > maxmemory / SPARED_DIVISOR
                    || self.is_near_limit(cx)
            }
            _ => pressure == Pressure::Cache,
        };
        if let Some(shard) = &mut cx.shard {
            if pressure < self.pressure {
                shard.end_pressure();
            }
            self.publish_small_bytes(&cx.tiers, shard);
        }
        let has_cached_more =
            self.cached_bytes.0.saturating_sub(self.cached_bytes.1) > limit / MARGIN_DIVISOR;
        // Growth beyond the limit is for eviction to take back, unless it consists of copies.
        let level = level - data.saturating_sub(maxmemory);
        if self.renew_shortage(cx, level) || pressure != self.pressure || has_cached_more {
            self.useless_sweeps = 0;
        }
        (self.pressure, self.useful_bytes) = (pressure, limit / MARGIN_DIVISOR / cx.shards as u64);
        let is_over_limit = maxmemory > 0 && used.max(data) > maxmemory;
        if !is_over_limit {
            self.sweeps_over_limit = 0;
        }
        cx.awaits_demotion = is_over_limit && can_demote(cx);
        self.measured_ms = cx.clock.steady_ms();
        if let Some(disk) = &self.disk
            && disk.is_failing()
            && self.measured_ms >= self.retried_ms + REST_MS
        {
            self.retried_ms = self.measured_ms;
            disk.retry_writes();
        }
    }

    fn is_near_limit(&self, cx: &Context) -> bool {
        self.used > cx.config.maxmemory - cx.config.maxmemory / SPARED_DIVISOR
    }

    /// Has all shards try again if memory was sufficient, or has grown. True if this one has to.
    fn renew_shortage(&mut self, cx: &Context, level: u64) -> bool {
        self.used_at_retry = self.used_at_retry.min(level);
        let has_grown = lowered(level) > self.used_at_retry;
        if has_grown || level <= lowered(watermark(&cx.config)) {
            (self.used_at_retry, self.sweeps_over_limit) = (level, 0);
            cx.tiers.end_shortage();
        }
        self.exhausted_in
            .take_if(|it| *it != cx.tiers.shortage())
            .is_some()
            || has_grown
    }

    /// Publishes what the last sweep has measured, less the share of the keys that are gone since.
    fn publish_small_bytes(&mut self, tiers: &Tiers, shard: &Shard) {
        let left =
            shard.keyspace.population(EvictionScope::All) as f64 / self.last.visited.max(1) as f64;
        let bytes = (self.last.small_bytes as f64 * left.min(1.0)) as u64;
        if bytes != self.small_bytes {
            tiers.small_bytes.fetch_add(
                bytes.wrapping_sub(std::mem::replace(&mut self.small_bytes, bytes)),
                Relaxed,
            );
        }
    }

    fn schedule(&mut self, cx: &Context) {
        let has_work = |shard: &Shard| self.swept_state != Some(state_of(cx, shard));
        self.next_step_ms = match self.sweep {
            _ if self.is_urgent() => Some(0),
            _ if self.pressure == Pressure::None && !cx.config.value_compression => None,
            _ if cx.config.value_compression && self.is_growing() => Some(0),
            Some(_) if cx.counters().processed.get() == self.processed => Some(0),
            Some(_) => Some(self.paced_ms + PACE_MS),
            None if self.pressure > Pressure::None => Some(self.rests_until_ms),
            None => cx
                .shard
                .as_deref()
                .is_some_and(has_work)
                .then_some(self.rests_until_ms),
        }
        .map(|at_ms| at_ms.max(self.waits_until_ms));
    }

    fn step(&mut self, cx: &Context, shard: &mut Shard, slice: &Slice) {
        let now_ms = cx.clock.steady_ms();
        let before = (
            self.sweep,
            self.swept_state,
            self.dictionaries,
            self.expired_awaited_ms,
        );
        if self.sweep.is_none() {
            self.swept_state = Some(state_of(cx, shard));
            let expires_awaited = now_ms >= self.expired_awaited_ms + AWAITED_MS;
            if expires_awaited {
                self.expired_awaited_ms = now_ms;
            }
            let retries = std::mem::replace(&mut self.dictionaries, cx.tiers.dictionaries())
                != self.dictionaries;
            self.sweep = Some(Goals {
                retries,
                expires_awaited,
                ..Goals::default()
            });
        }

        self.processed = cx.counters().processed.get();
        let goals = Goals {
            compresses: self.pressure != Pressure::Cache,
            trims_cache: self.trims_cache,
            spills: self.pressure == Pressure::Memory,
            spills_indexed: self.is_near_limit(cx),
            ..self.sweep.unwrap_or_default()
        };
        let is_locked = |key| is_locked(cx, key);
        match shard.sweep(
            goals,
            cx.links.locks.has_any().then_some(&is_locked),
            &|| slice.is_over(),
        ) {
            // No sweep has begun.
            Sweep::Trimmed => {
                (
                    self.sweep,
                    self.swept_state,
                    self.dictionaries,
                    self.expired_awaited_ms,
                ) = before
            }
            Sweep::Running => self.paced_ms = now_ms,
            Sweep::Waiting => self.waits_until_ms = now_ms + 1,
            Sweep::Complete(findings) => {
                self.last = findings;
                cx.publish_shard(shard);
                self.publish_small_bytes(&cx.tiers, shard);
                self.end_sweep(cx, findings);
            }
        }
    }

    fn end_sweep(&mut self, cx: &Context, findings: Findings) {
        let now_ms = cx.clock.steady_ms();
        (self.sweep, self.cached_bytes.1) = (None, self.cached_bytes.0);
        self.used_after_sweep = self.used;
        self.swept_state.take_if(|_| findings.remaining > 0);
        let rest_ms = if self.pressure == Pressure::None {
            REST_MS
        } else {
            TICK_MS
        };
        self.rests_until_ms = now_ms + rest_ms.max((findings.visited / KEYS_PER_REST_MS) as i64);
        self.waits_until_ms = now_ms + 1; // hot values of a small shard need time to be used again
        if self.disk.as_ref().is_some_and(|it| it.backlog() > 0) && cx.awaits_demotion {
            return; // the queued writes will free memory
        }
        self.useless_sweeps = match findings.freed {
            freed if freed > self.useful_bytes => 0,
            // The first sweep may have begun before the pressure.
            freed if freed + findings.remaining <= self.useful_bytes && self.useless_sweeps > 0 => {
                USELESS_SWEEPS_MAX
            }
            _ => self.useless_sweeps.saturating_add(1),
        };
        self.sweeps_over_limit = match findings.freed - findings.dropped > self.useful_bytes {
            true => 0,
            false => self.sweeps_over_limit + u32::from(cx.awaits_demotion),
        };
        let is_useless = self.useless_sweeps >= USELESS_SWEEPS_MAX
            || self.sweeps_over_limit >= SWEEPS_OVER_LIMIT_MAX;
        match (
            self.pressure == Pressure::Memory && is_useless,
            self.exhausted_in,
        ) {
            (true, None) => cx
                .tiers
                .count_exhausted(*self.exhausted_in.insert(cx.tiers.shortage()), 1),
            (false, Some(shortage)) if self.useless_sweeps == 0 => {
                self.exhausted_in = None;
                cx.tiers.count_exhausted(shortage, -1);
            }
            _ => {}
        }
    }

    /// Measures the pressure, at most once a millisecond, and schedules the next step.
    #[inline(never)]
    pub(super) fn watch_tiers(&mut self, cx: &mut Context, clients: &mut Clients) {
        cx.shard.iter_mut().for_each(|it| it.publish_accesses());
        let now_ms = cx.clock.steady_ms();
        if now_ms != self.measured_ms {
            self.measure(cx, used_memory(cx, &clients.memory));
            let is_active = std::mem::replace(&mut self.received, cx.counters().bytes_in.get())
                != self.received;
            let needs_help = cx.awaits_demotion || is_active && self.pressure > Pressure::None;
            if needs_help && now_ms >= self.woken_ms + WAKE_MS {
                self.woken_ms = now_ms;
                for core in 0..cx.shards {
                    if cx.links.core(core).sleep.is_asleep() {
                        cx.send(core, CoreMessage::Evict);
                    }
                }
            }
        }
        if !cx.awaits_demotion && clients.suspended.has(Awaited::Demotion) {
            clients.retry(cx, Awaited::Demotion);
        }
        self.schedule(cx);
    }

    /// Sweeps for one slice.
    pub(super) fn demote_some(&mut self, cx: &mut Context, clients: &mut Clients, slice: &Slice) {
        if let Some(mut shard) = cx.shard.take() {
            self.step(cx, &mut shard, slice);
            cx.shard = Some(shard);
            self.measured_ms = 0;
            self.watch_tiers(cx, clients);
        }
    }
}

/// Whether demotion takes the place of eviction.
pub(super) fn can_demote(cx: &Context) -> bool {
    let has_copies = || cx.tiers.stats.sum(Tier::Compressed, Stat::Copies) > 0;
    (cx.config.value_compression || cx.tiers.disk.get().is_some() || has_copies())
        && cx.tiers.can_demote(cx.shards)
}

/// Whether the file is full, and the policy keeps making room in it.
fn is_full_cache(cx: &Context) -> bool {
    cx.tiers.is_file_full()
        && cx.server.observatory.sum(|core| core.evictable.get()) > 0
        && cx.config.maxmemory_policy != MaxmemoryPolicy::Noeviction
}

/// The memory of all cached copies. Size classes add up to a quarter to their length.
fn copies_memory(cx: &Context) -> u64 {
    cx.tiers.cached_bytes() / 4 * 5
}

/// The part of the `used` memory for which keys are evicted.
///
/// Evicting a key whose value is on disk frees so little that a burst of reads, or one stalled client, would cost all keys. So
/// neither counts with a disk tier. A full cache sets a fixed share aside for copies instead.
pub(super) fn data_memory(cx: &Context, used: u64) -> u64 {
    let Some(disk) = cx.tiers.disk.get() else {
        return used;
    };
    let for_copies = if is_full_cache(cx) {
        cx.config.maxmemory / COPIES_DIVISOR
    } else {
        0
    };
    used.saturating_sub(
        copies_memory(cx) + cx.server.observatory.stalled_bytes.get() + disk.backlog() as u64,
    ) + for_copies
}

/// If memory is short because of values that cannot move to disk: the shard with the coldest of them. `own` wins a tie.
pub(super) fn shard_with_coldest_resident(cx: &Context, own: usize) -> Option<usize> {
    let disk = cx.tiers.disk.get()?;
    if disk.is_full() || cx.tiers.small_bytes.load(Relaxed) > cx.config.maxmemory / SMALL_DIVISOR {
        return None;
    }
    let scores = (0..cx.shards).map(|it| {
        (
            cx.server.observatory.core(it).resident_score.get(),
            it == own,
            it,
        )
    });
    scores.max().filter(|it| it.0 > 0).map(|it| it.2)
}

fn lowered(limit: u64) -> u64 {
    limit - limit / MARGIN_DIVISOR
}

/// See [`Shard::demotes_at_once`].
#[cold]
pub(super) fn demote_keys(
    cx: &Context,
    shards: &mut Shards<'_>,
    command: &Registered,
    args: &Args<'_>,
) {
    cx.publish_memory();
    let is_memory_short =
        cx.config.maxmemory > 0 && cx.server.observatory.settled_memory() > cx.config.maxmemory;
    command.for_each_key(args, |key| {
        if let Some(shard) = shards.get(&key).filter(|_| !is_locked(cx, key.hashed())) {
            shard.demote_key(args.db(), &key, is_memory_short);
        }
    });
}

fn is_locked(cx: &Context, key: KeyHash) -> bool {
    cx.links.locks.has_any() && cx.links.locks.waiters(Lock::against_writes(key)).is_some()
}

/// Changes when there may be new values to compress.
fn state_of(cx: &Context, shard: &Shard) -> [u64; 4] {
    let keys = shard.keyspace.population(EvictionScope::All) as u64;
    [
        shard.effects.changes(),
        keys,
        cx.tiers.stats.sum(Tier::Compressed, Stat::Values), // a reload may change nothing else
        cx.tiers.dictionaries(),
    ]
}
