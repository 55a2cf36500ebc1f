//! Keeps memory within `maxmemory`: when keys are evicted, by which core, and what happens to commands that need memory.
//!
//! Every core sums up the memory used by all cores once a turn, and again whenever its own thread has allocated some more; in
//! between, a command that may need memory costs one comparison with the thread's own counter. Each core publishes how good a
//! candidate its best key for eviction is. The core with the best candidate of all evicts. A core that needs memory and sees a
//! better candidate elsewhere wakes that core, and evicts its own keys only when the excess gets close to what is tolerated. A
//! command that would exceed that waits until keys were evicted somewhere; it is refused only when no shard has a key left to
//! evict.
//!
//! When the limit has just been set below the memory in use, the present excess is tolerated, and the tolerance shrinks with
//! it: writers continue at the pace of eviction instead of waiting for its end.

use crate::base::allocator::Allocation;
use crate::base::clock::ticks;
use crate::command::admit::needs_memory;
use crate::command::client::Client;
use crate::command::table::Registered;
use crate::mesh::message::CoreMessage;
use crate::net::{Awaited, Connection};
use crate::shard::{Eviction, Shard};

use crate::engine::core::Core;

/// How far beyond the limit memory may go, for each shard.
const EXCESS_PER_SHARD: u64 = 1 << 20;
/// A core that sees a better candidate elsewhere leaves eviction to that core, up to this share of the tolerated excess.
const LEAVE_SHARE: u64 = 4;
/// Most bytes that a thread allocates before it reads the sum again: several cores share the room that is left.
const ROOM_MAX: u64 = 256 << 10;
/// The same while memory is over the limit.
const ROOM_OVER: u64 = 16 << 10;
/// Eviction continues to this many bytes below the limit, so that not every command has to evict.
const SPARE_MAX: u64 = 32 << 10;
/// The same as a part of the limit, for small ones.
const SPARE_SHARE: u64 = 2048;
/// Attempts between two reads of the clock (Redis: 16 keys).
const ATTEMPTS: u32 = 16;
/// Elements of big values freed at once while memory is short.
const FREE_STEP: usize = 256;

/// What this core knows about the limit.
pub(in crate::engine) struct Memory {
    /// What the core's thread has allocated.
    allocation: Allocation,
    /// Bytes allocated before the core began to serve. They do not count as `used_memory` and cause no evictions: otherwise a
    /// small cache on many cores could hold nothing.
    held_before: u64,
    /// `maxmemory` is set.
    limited: bool,
    /// When the thread's own counter exceeds this, the sum must be read again.
    ceiling: u64,
    /// Commands that need memory have to wait or are refused, so each of them checks again.
    closed: bool,
    /// Excess that does not make writers wait.
    tolerated: u64,
    /// This core has keys to evict before it may sleep.
    pressing: bool,
    /// Connections whose command waits for memory.
    waiting: Vec<u32>,
    /// Another core was asked to evict in this turn.
    asked: bool,
    /// When memory exceeded the limit, in milliseconds on the steady clock; zero while it does not.
    since_ms: i64,
}

impl Default for Memory {
    fn default() -> Self {
        Memory {
            allocation: Allocation::of_this_thread(),
            held_before: 0,
            limited: false,
            ceiling: 0,
            closed: false,
            tolerated: 0,
            pressing: false,
            waiting: Vec::new(),
            asked: false,
            since_ms: 0,
        }
    }
}

impl Memory {
    /// Marks the start of service: allocations from now on are for data and clients.
    pub(in crate::engine) fn begin_serving(&mut self) {
        self.held_before = self.allocation.balance();
    }

    /// Bytes that the core's thread holds for data and clients.
    #[inline]
    pub(in crate::engine) fn held(&self) -> u64 {
        self.allocation.balance().wrapping_sub(self.held_before)
    }

    /// Whether `maxmemory` applies.
    pub(in crate::engine) fn is_limited(&self) -> bool {
        self.limited
    }

    /// Whether this core has keys to evict before it may sleep.
    pub(in crate::engine) fn is_pressing(&self) -> bool {
        self.pressing
    }

    /// Whether commands wait for memory.
    pub(in crate::engine) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }
}

/// Whether there is memory for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::engine) enum Room {
    /// It may run.
    Enough,
    /// Keys are being evicted: it must wait.
    Later,
    /// No key is left to evict.
    Nothing,
}

/// How long eviction may take at a time, by `maxmemory-eviction-tenacity`, in nanoseconds.
fn time_limit_ns(tenacity: u8) -> u64 {
    match tenacity {
        0..=10 => 50_000 * u64::from(tenacity),
        11..=99 => (500_000.0 * 1.15f64.powi(i32::from(tenacity) - 10)) as u64,
        _ => u64::MAX,
    }
}

impl Core {
    /// Applies the configured limit.
    pub(in crate::engine) fn memory_configured(&mut self) {
        // A replica does not evict. Its primary does, and sends the deletions.
        let leaves_it = self.role.is_replica && self.config.replica_ignore_maxmemory;
        self.memory.limited = self.config.maxmemory > 0 && !leaves_it;
        self.memory.ceiling = 0;
        self.memory.tolerated = u64::MAX;
        if !self.memory.limited {
            self.memory.pressing = false;
            self.note_excess(0);
            self.resume_waiting();
        }
    }

    /// Whether the sum must be read before a command that needs memory runs here.
    #[inline]
    pub(in crate::engine) fn is_short(&self) -> bool {
        self.memory.limited
            && (self.memory.closed
                || self
                    .memory
                    .allocation
                    .balance()
                    .wrapping_sub(self.memory.ceiling) as i64
                    > 0)
    }

    /// Whether a client's command may run, when memory may be short.
    #[cold]
    pub(in crate::engine) fn room_for(&mut self, command: &Registered, client: &Client) -> Room {
        if !client.authenticated || !needs_memory(command, client) {
            return Room::Enough;
        }
        self.make_room()
    }

    /// Evicts for a limited time if memory is used up, or asks another core to.
    pub(in crate::engine) fn make_room(&mut self) -> Room {
        let mut shard = self.shard.take();
        let room = self.make_room_with(shard.as_deref_mut());
        self.shard = shard;
        room
    }

    /// Makes room on a shard for a command that cannot wait for it. False if memory is used up and no key can be evicted.
    #[cold]
    pub(in crate::engine) fn make_room_on(&mut self, shard: &mut Shard) -> bool {
        loop {
            let evicted = shard.stats.evicted;
            let room = self.make_room_with(Some(shard));
            // This ends soon: the excess beyond the tolerated one is what the last commands have allocated.
            if room != Room::Later || shard.stats.evicted == evicted {
                return room != Room::Nothing;
            }
        }
    }

    /// Makes room before a script runs, which holds all shards.
    #[cold]
    pub(in crate::engine) fn make_room_for_script(&mut self, shard: &mut Shard) -> Room {
        self.make_room_with(Some(shard))
    }

    fn make_room_with(&mut self, mut shard: Option<&mut Shard>) -> Room {
        let mut over = self.excess_without_clients();
        if over > 0
            && let Some(shard) = &mut shard
        {
            over = self.evict_from(shard, over);
        }
        let room = self.judge(over, shard.is_some_and(|shard| shard.expiry_paused));
        self.memory.closed = room != Room::Enough;
        self.set_ceiling(over);
        room
    }

    /// What an excess means for commands that need memory.
    fn judge(&mut self, over: u64, paused: bool) -> Room {
        if over == 0 {
            self.memory.tolerated = self.excess_max();
            return Room::Enough;
        }
        if paused || self.pauses.until_ms() > self.clock.steady_ms() {
            return Room::Enough; // as in Redis: a paused server evicts nothing and refuses nothing for it
        }
        if self.observatory.sum(|core| core.evictable.get()) == 0 {
            return Room::Nothing;
        }
        if over > self.memory.tolerated {
            return Room::Later;
        }
        self.memory.tolerated = over.max(self.excess_max());
        Room::Enough
    }

    /// Excess that is always tolerated.
    fn excess_max(&self) -> u64 {
        EXCESS_PER_SHARD * self.shards as u64
    }

    /// Memory that counts for eviction: without the part of the backlog that only slow replicas need, and without what clients
    /// hold that are about to be closed.
    fn used_memory(&self) -> u64 {
        self.publish_memory();
        // Other cores change both sums while they are read. Use the larger reading, so that freed client memory is not taken
        // for data.
        let before = self.excess_of_clients();
        let used = self.observatory.used_memory();
        let of_clients = before.max(self.excess_of_clients());
        let uncounted = self.observatory.replication.uncounted_bytes() + of_clients;
        used.saturating_sub(uncounted)
    }

    /// Bytes above the limit.
    fn excess(&self) -> u64 {
        self.used_memory().saturating_sub(self.config.maxmemory)
    }

    /// The same after closing clients that exceed `maxmemory-clients`: that comes before evicting keys.
    fn excess_without_clients(&mut self) -> u64 {
        let over = self.excess();
        if over == 0 || !self.clients.are_limited() {
            return over;
        }
        self.limit_clients();
        self.excess()
    }

    fn set_ceiling(&mut self, over: u64) {
        let room = if over > 0 {
            ROOM_OVER
        } else {
            self.config
                .maxmemory
                .saturating_sub(self.used_memory())
                .min(ROOM_MAX)
        };
        self.memory.ceiling = self.memory.allocation.balance().wrapping_add(room);
    }

    /// Evicts keys of a shard at hand until memory is below the limit, the time is up, or another core has better candidates.
    /// Returns the remaining excess.
    fn evict_from(&mut self, shard: &mut Shard, mut over: u64) -> u64 {
        let limit = self.config.maxmemory;
        let goal = limit - (limit / SPARE_SHARE).min(SPARE_MAX);
        let scale = self.observatory.scale;
        let time = scale.ticks(time_limit_ns(self.config.maxmemory_eviction_tenacity));
        let (start, evicted_before) = (ticks(), shard.stats.evicted);
        let mut used = limit + over;
        // Messages about evicted keys are sent at the end of this turn. Their memory must not cause more evictions.
        let said = shard.news.outbox_bytes();
        while used > goal {
            if self.leaves_to_another(shard, over) {
                break;
            }
            let mut nothing = false;
            for _ in 0..ATTEMPTS {
                if shard.has_garbage() {
                    shard.free_some(FREE_STEP);
                } else if shard.evict_one() == Eviction::Nothing {
                    nothing = true;
                    break;
                }
                let saying = shard.news.outbox_bytes().saturating_sub(said) as u64;
                used = self.used_memory().saturating_sub(saying);
                if used <= goal {
                    break;
                }
            }
            over = used.saturating_sub(limit);
            if nothing || ticks().wrapping_sub(start) >= time {
                break;
            }
        }
        let counters = self.observatory.core(shard.index);
        crate::engine::background::publish_shard(counters, shard);
        counters.evict_score.set(shard.worst_score());
        if shard.stats.evicted > evicted_before {
            let ms = scale.ns(ticks().wrapping_sub(start)) / 1_000_000;
            let threshold = self.config.latency_monitor_threshold_ms;
            self.observatory
                .latency
                .record("eviction-cycle", self.clock.unix_ms(), ms, threshold);
        }
        over
    }

    /// Whether another shard has a better candidate for eviction, and there is time to leave it to that core. If so, that core
    /// is woken.
    fn leaves_to_another(&mut self, shard: &mut Shard, over: u64) -> bool {
        if self.shards == 1 || shard.has_garbage() {
            return false;
        }
        let own = shard.worst_score();
        if own > 0 && over > self.excess_max() / LEAVE_SHARE {
            return false;
        }
        let Some(worse) = self.core_with_worse(shard.index, own) else {
            return false;
        };
        self.ask_to_evict(worse);
        true
    }

    /// The core that has published the best candidate, if that is better than `own`. A core that has keys but has published
    /// none yet comes first, so that it does.
    fn core_with_worse(&self, except: usize, own: u64) -> Option<usize> {
        (0..self.shards)
            .filter(|&core| core != except)
            .filter_map(|index| {
                let core = self.observatory.core(index);
                let score = match (core.evictable.get(), core.evict_score.get()) {
                    (0, _) => return None,
                    (_, 0) => u64::MAX,
                    (_, score) => score,
                };
                (score > own).then_some((score, index))
            })
            .max()
            .map(|(_, index)| index)
    }

    /// Wakes another core, which checks its memory every turn.
    fn ask_to_evict(&mut self, core: usize) {
        if core != self.index && !self.memory.asked {
            self.memory.asked = true;
            self.links.core(core).mail(CoreMessage::Evict);
            self.wake(core);
        }
    }

    /// Once a turn: evicts for a limited time if memory is used up, and resumes the commands that waited for that.
    #[inline]
    pub(in crate::engine) fn memory_tick(&mut self) {
        if self.memory.limited {
            self.memory_tick_with_limit();
        }
    }

    #[cold]
    fn memory_tick_with_limit(&mut self) {
        self.memory.asked = false;
        let mut over = self.excess_without_clients();
        self.memory.pressing = false;
        if over > 0 {
            let mut shard = self.shard.take();
            match &mut shard {
                Some(shard) => {
                    over = self.evict_from(shard, over);
                    self.memory.pressing = over > 0
                        && !shard.expiry_paused
                        && (shard.has_garbage() || shard.evictable() > 0)
                        && !self.leaves_to_another(shard, over);
                }
                None => {
                    if let Some(worse) = self.core_with_worse(self.index, 0) {
                        self.ask_to_evict(worse);
                    }
                }
            }
            self.shard = shard;
        }
        self.note_excess(over);
        self.set_ceiling(over);
        let room = self.judge(over, false);
        self.memory.closed = room != Room::Enough;
        if self.memory.has_waiting() && room != Room::Later {
            self.resume_waiting();
        }
    }

    /// Records how long memory has been over the limit (`total_eviction_exceeded_time`).
    fn note_excess(&mut self, over: u64) {
        let memory = &mut self.memory;
        match (memory.since_ms, over) {
            (0, 0) => return,
            (0, _) => memory.since_ms = self.clock.steady_ms(),
            (since, 0) => {
                let passed = (self.clock.steady_ms() - since).max(0) as u64;
                memory.since_ms = 0;
                self.observatory
                    .core(self.index)
                    .eviction_exceeded_ms
                    .add(passed);
            }
            _ => return,
        }
        self.observatory
            .core(self.index)
            .eviction_exceeding_since_ms
            .set(self.memory.since_ms as u64);
    }

    /// Makes a connection's command wait for memory. It is tried again when some has been freed.
    pub(in crate::engine) fn wait_for_memory(&mut self, connection: &mut Connection) {
        connection.state.wait_for(Awaited::Memory);
        self.memory.waiting.push(connection.place.index);
    }

    fn resume_waiting(&mut self) {
        for index in std::mem::take(&mut self.memory.waiting) {
            if let Some(mut connection) = self.connections.take_at(index as usize) {
                connection.state.end_wait(Awaited::Memory);
                self.resume(&mut connection);
                self.put_back(connection);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenacity_gives_the_time_that_redis_gives() {
        assert_eq!([0, 1, 10].map(time_limit_ns), [0, 50_000, 500_000]);
        assert!((570_000..580_000).contains(&time_limit_ns(11)));
        assert!((120e9..170e9).contains(&(time_limit_ns(99) as f64)));
        assert_eq!(time_limit_ns(100), u64::MAX);
    }
}
