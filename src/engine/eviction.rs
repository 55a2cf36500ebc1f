//! Enforces `maxmemory`: decides which core evicts, and whether a command that needs memory runs, waits or is refused.
//!
//! A core sums the memory of all cores once per iteration, and again after its thread has allocated some more; in between, a
//! command costs one comparison. Each shard publishes the score of its best candidate and quantiles of its scores
//! (`shard/evict.rs`). A small excess is left to the core with the best candidate. For a larger one all cores evict, but only
//! keys that are among the coldest of the whole server; a core that has none wakes the cores that do.
//!
//! Backpressure bounds the excess: beyond a tolerance, commands wait. They are refused only when no key is left to evict.
//! An excess that removed values may account for evicts nothing and refuses nothing, whichever thread frees them.
//! A running snapshot keeps the evicted keys that it has not written yet. So eviction pauses while the snapshot's memory is full.

use std::ops::DerefMut;
use std::sync::atomic::Ordering::SeqCst;

use crate::net::Awaited;
use slotwise_foundation::base::allocator::Allocation;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Buffered;
use slotwise_foundation::config::MaxmemoryPolicy;
use slotwise_foundation::resp::request::Caller;
use slotwise_shard::mesh::message::CoreMessage;
use slotwise_shard::observe::CoreCounters;
use slotwise_shard::{Eviction, QUANTILES, Shard, ShardGuard, threshold};

use crate::clients::Clients;
use crate::clients::memory::ClientMemory;
use crate::context::Context;
use crate::core::Core;
use crate::tiering::{can_demote, data_memory, shard_with_coldest_resident};

/// The tolerated excess, for each shard.
const TOLERANCE_PER_SHARD: u64 = 1 << 20;
/// Up to this fraction of the tolerance, only the core with the best candidate evicts.
const SMALL_EXCESS_DIVISOR: u64 = 4;
/// Commands that cannot wait evict keys of any score when the excess is this fraction of the limit beyond the tolerance.
const EMERGENCY_DIVISOR: u64 = 8;
/// Bytes that a thread allocates or evicts before it reads the sum again, while memory is below and above the limit.
const RECHECK_BYTES: (u64, u64) = (256 << 10, 16 << 10);
/// Eviction continues to this fraction below the limit, at most `HEADROOM_MAX` bytes, so that not every command has to evict.
const HEADROOM_DIVISOR: u64 = 2048;
const HEADROOM_MAX: u64 = 32 << 10;
/// Without eviction, a running batch may exceed the limit by this fraction of it, at most by the tolerance.
const OVERSHOOT_DIVISOR: u64 = 8;
/// Attempts between two reads of the clock and of the other shards' scores and memory (Redis: 16 keys).
const BATCH: u32 = 16;
/// Attempts of a batch that may find only keys below the threshold before other cores take over.
const SPARED_MAX: u32 = 4;
/// Elements of large values freed in one attempt.
const FREE_ELEMENTS: usize = 256;
/// How often a shard that does not evict refreshes its published scores, in milliseconds.
const RESAMPLE_MS: i64 = 250;
/// Computing the threshold reads all shards, so it is reused for one more batch per this many shards, within this time.
const SHARDS_PER_REUSE: usize = 2;
const REUSE_MS: i64 = 100;
/// One more core is woken for each this many bytes of excess.
const EXCESS_PER_CORE: u64 = 256 << 10;

/// Whether there is memory for a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Room {
    /// It may run.
    #[default]
    Enough,
    /// Keys are being evicted: it must wait.
    Later,
    /// No key is left to evict.
    Nothing,
}

/// The excess up to which commands need not wait.
///
/// When the limit is set below the memory in use, the present excess is tolerated, and the tolerance shrinks with it: writers
/// continue at the pace of eviction instead of waiting for its end.
#[derive(Default)]
struct Tolerance {
    bytes: u64,
    bytes_min: u64,
}

impl Tolerance {
    fn new(shards: usize) -> Self {
        Tolerance {
            bytes: u64::MAX,
            bytes_min: TOLERANCE_PER_SHARD * shards as u64,
        }
    }

    fn admit(&mut self, excess: u64) -> Room {
        if excess > self.bytes {
            return Room::Later;
        }
        self.bytes = excess.max(self.bytes_min);
        Room::Enough
    }
}

/// The lowest score that may be evicted, as last computed.
#[derive(Default)]
struct Threshold {
    score: u64,
    reuses_left: usize,
    until_ms: i64,
}

impl Threshold {
    fn get(&mut self, cx: &Context) -> u64 {
        if self.reuses_left == 0 || cx.clock.steady_ms() >= self.until_ms {
            return self.compute(cx);
        }
        self.reuses_left -= 1;
        self.score
    }

    fn compute(&mut self, cx: &Context) -> u64 {
        *self = Threshold {
            score: threshold(cx.server.observatory.cores().iter().map(published_scores)),
            reuses_left: (cx.shards - 1) / SHARDS_PER_REUSE,
            until_ms: cx.clock.steady_ms() + REUSE_MS,
        };
        self.score
    }
}

/// One core's part in enforcing the limit.
pub(crate) struct Memory {
    allocation: Allocation,
    /// `maxmemory` applies.
    is_limited: bool,
    /// The sum is read again when the thread's own counter exceeds this.
    recheck_at: u64,
    /// That counter at the last decision.
    checked_at: u64,
    /// The last sum, and when it was read, in milliseconds on the steady clock.
    used: (u64, i64),
    /// The last decision. Unless there was enough, every command checks again.
    room: Room,
    /// At the last decision, values that are being freed may have accounted for the whole excess.
    awaits_freeing: bool,
    tolerance: Tolerance,
    threshold: Threshold,
    /// The core that had the best candidate at the last search.
    best_core: Option<usize>,
    /// This core has keys to evict before it may sleep.
    is_pressing: bool,
    /// Other cores have to evict in this iteration.
    has_delegated: bool,
    /// One that was asleep with the best candidate. It is not woken if its shard can be borrowed.
    sleeping: Option<usize>,
    resample_at_ms: i64,
    /// Counts the attempts to evict from held shards.
    turn: usize,
}

impl Default for Memory {
    fn default() -> Self {
        Memory {
            allocation: Allocation::of_this_thread(),
            is_limited: false,
            recheck_at: 0,
            checked_at: 0,
            used: (0, i64::MIN),
            room: Room::Enough,
            awaits_freeing: false,
            tolerance: Tolerance::default(),
            threshold: Threshold::default(),
            best_core: None,
            is_pressing: false,
            has_delegated: false,
            sleeping: None,
            resample_at_ms: 0,
            turn: 0,
        }
    }
}

impl Memory {
    /// Whether `maxmemory` applies.
    pub fn is_limited(&self) -> bool {
        self.is_limited
    }

    /// Whether it is exceeded, and nothing can be evicted.
    pub fn is_exhausted(&self) -> bool {
        self.is_limited && self.room == Room::Nothing
    }

    /// Whether commands that need memory had to wait at the last check.
    #[inline]
    pub fn delays_writes(&self) -> bool {
        self.is_limited && self.room == Room::Later
    }

    /// Whether this core has keys to evict before it may sleep.
    pub fn is_pressing(&self) -> bool {
        self.is_pressing
    }

    /// Whether keys have to be evicted from the shard of a sleeping core.
    pub fn has_sleeping(&self) -> bool {
        self.sleeping.is_some()
    }

    /// Whether a command that needs memory has to call [`Memory::make_room`] first.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.is_limited && self.room != Room::Enough || self.has_grown()
    }

    /// Whether this core has allocated so much since the last check that the limit may be exceeded.
    #[inline]
    pub fn has_grown(&self) -> bool {
        let stored = || {
            self.allocation
                .balance()
                .wrapping_sub(Buffered::of_this_thread())
        };
        self.is_limited && stored().wrapping_sub(self.recheck_at) as i64 > 0
    }

    /// The bytes that a batch may add before it exceeds the limit, or evicts more than any eviction does in advance.
    #[inline]
    pub fn room_for_batch(&mut self, cx: &Context, clients: &Clients) -> u64 {
        let (limit, now_ms) = (cx.config.maxmemory, cx.clock.steady_ms());
        if self.used.1 != now_ms {
            self.used = (data_memory(cx, used_memory(cx, &clients.memory)), now_ms);
        }
        let free = limit.saturating_sub(self.used.0);
        match cx.config.maxmemory_policy == MaxmemoryPolicy::Noeviction
            || cx.counters().evictable.get() == 0
        {
            true => free,
            false => free + headroom(limit),
        }
    }

    /// Keeps this core from using, without a check, what it has freed since the last one. Other cores may have used that room.
    #[inline]
    pub fn forget_freed(&mut self, cx: &Context) {
        if self.is_limited {
            let latest = cx.stored_balance().wrapping_add(RECHECK_BYTES.0);
            if self.recheck_at.wrapping_sub(latest) as i64 > 0 {
                self.recheck_at = latest;
            }
        }
    }

    /// Called when memory has begun to count that this core has not allocated, which [`Memory::has_grown`] cannot notice.
    pub fn check_before_next_write(&mut self) {
        if self.is_limited && self.room == Room::Enough {
            self.room = Room::Later;
        }
    }

    /// Applies the configured limit.
    pub fn memory_configured(&mut self, cx: &mut Context, clients: &mut Clients) {
        // A replica does not evict. Its primary does, and sends the deletions.
        let is_exempt = cx.role.is_replica
            && (cx.config.replica_ignore_maxmemory || cx.server.replication.is_lossless());
        self.is_limited = cx.config.maxmemory > 0 && !is_exempt;
        cx.allowance.configure(&cx.config, cx.shards);
        self.tolerance = Tolerance::new(cx.shards);
        self.threshold = Threshold::default();
        (self.recheck_at, self.resample_at_ms) = (0, 0);
        if let Some(shard) = &cx.shard {
            cx.publish_shard(shard); // until then, other cores assume that it has keys to evict
        }
        if !self.is_limited {
            self.is_pressing = false;
            record_excess(cx, 0);
            clients.retry(cx, Awaited::Memory);
        }
    }

    /// Evicts for a limited time if memory is used up, or has other cores evict.
    #[cold]
    pub fn make_room(&mut self, cx: &mut Context, clients: &mut Clients) -> Room {
        let mut shard = cx.shard.take();
        self.enforce(cx, clients, shard.as_deref_mut(), u64::MAX);
        cx.shard = shard;
        // As in Redis, a paused server evicts nothing and refuses nothing for it.
        match is_paused(cx) {
            true => Room::Enough,
            false => self.room,
        }
    }

    /// Makes room on the held shards for a write that cannot wait. False if memory is used up and no key can be evicted.
    ///
    /// The write has been admitted, so no pause or load is in force, even if the owner of a shard has yet to learn of its end.
    #[cold]
    pub fn make_room_on(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        held: &mut [impl DerefMut<Target = Shard>],
    ) -> bool {
        let margin = (cx.config.maxmemory / EMERGENCY_DIVISOR).max(self.tolerance.bytes_min);
        let emergency = self.tolerance.bytes.saturating_add(margin);
        let (count, mut fruitless) = (held.len(), 0);
        // What earlier requests have removed from any of them makes room.
        let freeing = held.iter().filter(|shard| count > 1 && shard.has_garbage());
        freeing.for_each(|shard| cx.publish_shard(shard));
        loop {
            // The shards take turns, and each evicts only keys that are cold for the whole server.
            self.turn = self.turn.wrapping_add(1);
            let shard: &mut Shard = &mut held[self.turn % count];
            cx.publish_shard(shard);
            let evicted = shard.stats.evicted;
            let was_paused = std::mem::take(&mut shard.expiry_paused);
            let expected = self.free_in_advance(cx);
            let excess = self.enforce(cx, clients, Some(shard), emergency);
            shard.expiry_paused = was_paused;
            fruitless = if shard.stats.evicted == evicted {
                fruitless + 1
            } else {
                0
            };
            // This ends soon: the excess beyond the tolerance is what the last commands have allocated.
            if self.room == Room::Enough || fruitless == count {
                // Without eviction, nothing would take back what is written beyond the memory that is being freed.
                let evicts = cx.config.maxmemory_policy != MaxmemoryPolicy::Noeviction;
                let expected = || expected.max(self.free_in_advance(cx));
                return self.room == Room::Enough
                    || self.room == Room::Later
                        && (evicts
                            || excess <= expected().saturating_add(self.tolerance.bytes_min));
            }
        }
    }

    /// Returns the memory of removed values that writes which cannot wait may use.
    ///
    /// The size of a large value is unknown. So while other writes wait, this core frees as much of such values as it has allocated
    /// since the last decision. As long as any are left, its writes therefore add no memory, and need no limit.
    fn free_in_advance(&self, cx: &Context) -> u64 {
        let freeing = &cx.server.observatory.freeing;
        let mut known = freeing.get();
        if known.most == 0 {
            return 0;
        }
        let is_in_debt = || {
            self.room == Room::Later && cx.stored_balance().wrapping_sub(self.checked_at) as i64 > 0
        };
        let shards =
            (0..cx.shards).filter(|it| cx.server.observatory.core(*it).freeing_most.get() > 0);
        for values in shards.filter_map(|it| freeing.large_values(it)) {
            while is_in_debt() && values.free_some(FREE_ELEMENTS, |_| cx.publish_memory()) > 0 {}
            if !values.is_empty() {
                return u64::MAX;
            }
            known.expected += values.unpublished_bytes.load(SeqCst);
        }
        known.expected
    }

    /// Once per iteration: evicts for a limited time if memory is used up, and resumes the commands that waited for that.
    #[inline]
    pub fn memory_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        if self.is_limited {
            self.tick_with_limit(cx, clients);
        }
    }

    #[cold]
    fn tick_with_limit(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.has_delegated = false;
        let mut shard = cx.shard.take();
        if let Some(shard) = shard.as_deref_mut()
            && cx.clock.steady_ms() >= self.resample_at_ms
            && cx.shards > 1
        {
            self.resample_at_ms = cx.clock.steady_ms() + RESAMPLE_MS;
            shard.resample();
            publish_scores(cx, shard);
        }
        let excess = self.enforce(cx, clients, shard.as_deref_mut(), u64::MAX);
        let can_free = |shard: &Shard| {
            let may_evict = !(self.awaits_freeing || cx.restrictions.snapshot_memory_full);
            !shard.expiry_paused && (shard.has_garbage() || shard.evictable() > 0 && may_evict)
        };
        self.is_pressing =
            excess > 0 && !self.has_delegated && shard.as_deref().is_some_and(can_free);
        cx.shard = shard;
        record_excess(cx, excess);
        if clients.suspended.has(Awaited::Memory) && (self.room != Room::Later || is_paused(cx)) {
            clients.retry(cx, Awaited::Memory);
        }
    }

    /// Frees memory if there is an excess, decides `room`, and returns the remaining excess.
    fn enforce(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        mut shard: Option<&mut Shard>,
        emergency: u64,
    ) -> u64 {
        let limit = cx.config.maxmemory;
        // Reading this before and after the memory covers values whose freeing ends or begins meanwhile.
        let freeing = freeing_bytes(cx, shard.as_deref());
        let mut used = used_memory(cx, &clients.memory);
        if used > limit && clients.memory.are_limited() {
            clients.limit_clients(cx); // `maxmemory-clients` comes before keys
            used = used_memory(cx, &clients.memory);
        }
        let data = data_memory(cx, used);
        used = if used.max(data) > limit && can_demote(cx) {
            cx.awaits_demotion = true; // later requests wait for that (`request/preload.rs`)
            limit
        } else {
            data
        };
        let freeing = freeing.max(freeing_bytes(cx, shard.as_deref()));
        match shard.as_deref_mut() {
            _ if used <= limit => {}
            None if used <= limit.saturating_add(freeing) => {}
            None if cx.restrictions.snapshot_memory_full => {}
            Some(shard) if !has_same_settings(cx, shard) => {}
            Some(shard) => {
                clients.connections.spare_buffers().free_if_few();
                used = self.evict(cx, &clients.memory, shard, (used, freeing), emergency)
            }
            None => {
                let core = self.better_core(cx, cx.index, 0);
                self.delegate(cx, core.into_iter());
            }
        }
        let excess = used.saturating_sub(limit);
        let own = shard.map_or(0, |it| it.freeing().most);
        self.awaits_freeing = excess <= freeing + own;
        self.room = match excess {
            1.. if !self.awaits_freeing && !may_have_victims(cx) => Room::Nothing,
            _ => self.tolerance.admit(excess),
        };
        let unchecked = limit
            .checked_sub(used)
            .map_or(RECHECK_BYTES.1, |free| free.min(RECHECK_BYTES.0));
        self.used = (used, cx.clock.steady_ms());
        self.checked_at = cx.stored_balance();
        self.recheck_at = self.checked_at.wrapping_add(unchecked);
        excess
    }

    /// Evicts from `shard` until memory is below the limit, the time is up, or other cores take over. Returns the memory used.
    /// No key is evicted for the `freeing` bytes that other threads are about to release.
    fn evict(
        &mut self,
        cx: &mut Context,
        clients: &ClientMemory,
        shard: &mut Shard,
        (mut used, mut freeing): (u64, u64),
        emergency: u64,
    ) -> u64 {
        let (limit, scale) = (cx.config.maxmemory, cx.server.observatory.scale);
        let goal = limit - headroom(limit);
        let time = scale.ticks(time_limit_ns(cx.config.maxmemory_eviction_tenacity));
        let (start, evicted_before) = (ticks(), shard.stats.evicted);
        'cycle: loop {
            let is_done = used <= goal.saturating_add(freeing) || awaits_snapshot(cx, shard);
            if is_done && !shard.has_garbage() {
                break;
            }
            let (excess, mut threshold, mut spared) =
                (used.saturating_sub(limit.saturating_add(freeing)), 0, 0);
            if cx.shards > 1
                && excess <= emergency
                && shard_with_coldest_resident(cx, shard.index).is_none()
            {
                let best = publish_scores(cx, shard);
                let is_small =
                    best == 0 || excess <= self.tolerance.bytes_min / SMALL_EXCESS_DIVISOR;
                if is_small
                    && !shard.has_garbage()
                    && let Some(core) = self.better_core(cx, shard.index, best)
                {
                    match cx.links.core(core).parking.is_filled() && !self.has_delegated {
                        true => (self.sleeping, self.has_delegated) = (Some(core), true),
                        false => self.delegate(cx, [core].into_iter()),
                    }
                    break;
                }
                threshold = self.threshold.get(cx);
            }
            let mut freed = 0u64; // since `used` was read, modulo 2^64
            for attempt in 1..=BATCH {
                if shard.has_garbage() {
                    shard.free_some(FREE_ELEMENTS);
                } else if used <= goal.saturating_add(freeing) || awaits_snapshot(cx, shard) {
                    break 'cycle;
                } else if let Some(core) = shard_with_coldest_resident(cx, shard.index) {
                    if core != shard.index || shard.expiry_paused {
                        self.delegate(cx, [core].into_iter());
                        break 'cycle;
                    }
                    #[cfg(test)]
                    super::simulation::eviction::check_eviction(cx);
                    shard.evict_resident();
                    if shard.coldest_resident_score() == 0 {
                        cx.tiers.end_shortage(); // the sweeps look for further such values
                    }
                    cx.publish_shard(shard);
                } else {
                    #[cfg(test)]
                    super::simulation::eviction::check_eviction(cx);
                    let (before, eviction) = (cx.stored_balance(), shard.evict_one(threshold));
                    freed = freed.wrapping_add(before.wrapping_sub(cx.stored_balance()));
                    // With a disk tier, any eviction may make room in the file, which ends the cycle.
                    let needs_more = freed < RECHECK_BYTES.1.min(used - goal - freeing)
                        && cx.tiers.disk.get().is_none();
                    match eviction {
                        Eviction::Evicted if needs_more && attempt < BATCH => continue,
                        Eviction::Evicted | Eviction::Missed => {}
                        Eviction::BelowThreshold => spared += 1,
                        Eviction::Nothing => {
                            used = used.saturating_add_signed(freed.wrapping_neg() as i64);
                            break 'cycle;
                        }
                    }
                }
                (used, freed) = (data_memory(cx, used_memory(cx, clients)), 0);
                freeing = freeing.max(freeing_bytes(cx, Some(shard)));
                if used <= goal || cx.tiers.disk.get().is_some() && can_demote(cx) {
                    break 'cycle;
                }
                if spared == SPARED_MAX {
                    self.delegate_to_colder(cx, shard.index, excess);
                    break 'cycle;
                }
            }
            if ticks().wrapping_sub(start) >= time {
                break;
            }
        }
        publish_scores(cx, shard);
        if shard.stats.evicted > evicted_before {
            awaits_snapshot(cx, shard); // counts the last key
            let ms = scale.ns(ticks().wrapping_sub(start)) / 1_000_000;
            let (now, from_ms) = (cx.clock.unix_ms(), cx.config.latency_monitor_threshold_ms);
            cx.server
                .observatory
                .latency
                .record("eviction-cycle", now, ms, from_ms);
        }
        used
    }

    /// A core whose candidate is better than `own`, the score of shard `except`. It is the best of all, unless the previous best
    /// still qualifies and is awake.
    fn better_core(&mut self, cx: &Context, except: usize, own: u64) -> Option<usize> {
        let score_of = |index: usize| {
            let core = cx.server.observatory.core(index);
            let score = or_coldest(core.evict_score.get());
            (index != except && core.evictable.get() > 0 && score > own).then_some((score, index))
        };
        let is_awake = |core: &usize| *core != cx.index && !cx.links.core(*core).sleep.is_asleep();
        let known = self.best_core.filter(is_awake).and_then(score_of);
        let best = known.or_else(|| (0..cx.shards).filter_map(score_of).max());
        self.best_core = best.map(|(_, index)| index);
        self.best_core
    }

    /// Wakes the cores after shard `from` that have keys above the threshold, as many as the excess needs.
    fn delegate_to_colder(&mut self, cx: &mut Context, from: usize, excess: u64) {
        let is_cold = |core: &usize| {
            let (keys, [top, ..]) = published_scores(cx.server.observatory.core(*core));
            *core != cx.index && keys > 0 && top >= self.threshold.score
        };
        let cold = (from + 1..cx.shards).chain(0..from).filter(is_cold);
        let cores: Vec<_> = cold.take(1 + (excess / EXCESS_PER_CORE) as usize).collect();
        self.delegate(cx, cores.into_iter());
        self.threshold.reuses_left /= 2; // it may be outdated
    }

    /// Wakes other cores, which then check the limit. It does so once per iteration.
    fn delegate(&mut self, cx: &mut Context, cores: impl Iterator<Item = usize>) {
        if !self.has_delegated {
            let own = cx.index;
            for core in cores.filter(|core| *core != own) {
                self.has_delegated = true;
                cx.send(core, CoreMessage::Evict);
            }
        }
    }
}

impl Core {
    /// Makes room on the held shards for a write that cannot wait, and returns whether the write has to be refused.
    ///
    /// The fragments of a batch run in any order, and other clients may take its room meanwhile. At the exact limit, a write could
    /// therefore fail before an earlier deletion has run, or after a later write has succeeded. So a batch that was admitted below
    /// the limit may exceed it by a bounded amount.
    #[cold]
    pub(super) fn is_out_of_memory(&mut self, held: &mut [ShardGuard], caller: &Caller) -> bool {
        let memory = &mut self.memory;
        if memory.make_room_on(&mut self.cx, &mut self.clients, held) {
            return false;
        }
        let limit = self.cx.config.maxmemory;
        let excess = memory.used.0.saturating_sub(limit);
        let overshoot_max = (limit / OVERSHOOT_DIVISOR).min(memory.tolerance.bytes_min);
        !caller.may_overshoot || excess > overshoot_max
    }

    /// Evicts a small excess from the shard of a sleeping core. That saves waking it, and the invalidations leave in this iteration.
    pub(super) fn evict_borrowed(&mut self) {
        let Some(core) = self.memory.sleeping.take() else {
            return;
        };
        let Some(mut held) = self.borrow_all(&[core as u16]) else {
            return self.cx.send(core, CoreMessage::Evict);
        };
        let (cx, clients) = (&mut self.cx, &mut self.clients);
        if self
            .memory
            .enforce(cx, clients, Some(&mut held[0]), u64::MAX)
            > 0
        {
            cx.send(core, CoreMessage::Evict);
        }
        self.release_shards(held);
    }
}

/// How far below the limit eviction ends.
fn headroom(limit: u64) -> u64 {
    (limit / HEADROOM_DIVISOR).min(HEADROOM_MAX)
}

/// Counts the keys that a running snapshot has kept of `shard`, and returns whether its memory is full.
fn awaits_snapshot(cx: &mut Context, shard: &mut Shard) -> bool {
    if shard.count_retained() {
        cx.set_snapshot_memory_full(true);
    }
    cx.restrictions.snapshot_memory_full
}

/// Whether a pause or a load keeps the server from evicting.
fn is_paused(cx: &Context) -> bool {
    cx.pause.until_ms() > cx.clock.steady_ms() || cx.server.persistence.loading.blocks_data()
}

/// Whether this core and a shard agree on what may be evicted. Cores apply a CONFIG SET or a new role one by one, and check the limit
/// afterwards. Until then, this core's limit could meet the previous policy of a borrowed shard.
fn has_same_settings(cx: &Context, shard: &Shard) -> bool {
    cx.config.maxmemory == shard.config.maxmemory
        && cx.config.maxmemory_policy == shard.config.maxmemory_policy
        && cx.role.is_replica == shard.is_replica
}

/// Whether some shard has keys to evict, or has not yet counted them under the current policy.
fn may_have_victims(cx: &Context) -> bool {
    let policy = cx.config.maxmemory_policy;
    let mut shards = cx.server.observatory.cores().iter().take(cx.shards);
    shards.any(|core| match core.evictable_policy.get() == policy as u64 {
        true => core.evictable.get() > 0,
        false => policy != MaxmemoryPolicy::Noeviction,
    })
}

/// How long eviction may take at a time, by `maxmemory-eviction-tenacity`, in nanoseconds.
fn time_limit_ns(tenacity: u8) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(i32::from(tenacity) - 10)) as u64,
        _ => u64::MAX,
    }
}

/// An upper bound of the memory that workers and the shards other than `held` are about to release.
fn freeing_bytes(cx: &Context, held: Option<&Shard>) -> u64 {
    let own = held.map_or(0, |it| {
        cx.server.observatory.core(it.index).freeing_most.get()
    });
    cx.server.observatory.freeing.get().most - own
}

/// Memory that counts for eviction: without what is in flight, snapshot and AOF buffers, the backlog that only slow replicas need,
/// and clients that are about to be closed.
pub(super) fn used_memory(cx: &Context, clients: &ClientMemory) -> u64 {
    cx.publish_memory();
    // Other threads change both sums meanwhile. Use the larger reading, so that freed buffers are not taken for data.
    let uncounted = || cx.server.uncounted_memory() + clients.excess_of_clients(cx);
    let before = uncounted();
    #[cfg(test)]
    super::simulation::eviction::note_accounts(cx);
    let used = cx.server.observatory.settled_memory();
    used.saturating_sub(before.max(uncounted()))
}

/// Records how long memory has been over the limit (`total_eviction_exceeded_time`).
fn record_excess(cx: &Context, excess: u64) {
    let (counters, now_ms) = (cx.counters(), cx.clock.steady_ms() as u64);
    match (counters.eviction_exceeding_since_ms.get(), excess) {
        (0, 1..) => counters.eviction_exceeding_since_ms.set(now_ms),
        (since_ms @ 1.., 0) => {
            counters
                .eviction_exceeded_ms
                .add(now_ms.saturating_sub(since_ms));
            counters.eviction_exceeding_since_ms.set(0);
        }
        _ => {}
    }
}

/// Publishes a shard's key count and scores, and returns the score of its best candidate.
fn publish_scores(cx: &Context, shard: &mut Shard) -> u64 {
    let (counters, best) = (
        cx.server.observatory.core(shard.index),
        shard.best_eviction_score(),
    );
    counters.evict_score.set(best);
    for (counter, score) in counters
        .evict_quantiles
        .iter()
        .zip(shard.score_quantiles(best))
    {
        counter.set(score);
    }
    cx.publish_shard(shard);
    best
}

/// A shard's key count and quantiles. Keys that it has not sampled yet count as the coldest, so that it is woken to do so.
fn published_scores(core: &CoreCounters) -> (u64, [u64; QUANTILES]) {
    let quantiles = core
        .evict_quantiles
        .each_ref()
        .map(|score| or_coldest(score.get()));
    (core.evictable.get(), quantiles)
}

fn or_coldest(score: u64) -> u64 {
    if score == 0 { u64::MAX } else { score }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writers_follow_the_pace_of_eviction_after_the_limit_is_lowered() {
        let mut tolerance = Tolerance::new(2);
        let rooms =
            [50, 51, 40, 41, 0, 2, 3].map(|mib: u64| tolerance.admit(mib << 20) == Room::Enough);
        assert_eq!(rooms, [true, false, true, false, true, true, false]);
    }

    #[test]
    fn tenacity_gives_the_time_that_redis_gives() {
        assert_eq!([0, 1, 10].map(time_limit_ns), [0, 50_000, 500_000]);
        assert!((570_000..580_000).contains(&time_limit_ns(11)));
        assert!((120e9..170e9).contains(&(time_limit_ns(99) as f64)));
        assert_eq!(time_limit_ns(100), u64::MAX);
    }
}
