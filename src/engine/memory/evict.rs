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

use crate::engine::clients::Clients;
use crate::engine::clients::memory::ClientMemory;
use crate::engine::context::Context;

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
pub(crate) struct Memory {
    /// What the core's thread has allocated.
    allocation: Allocation,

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
    /// Whether `maxmemory` applies.
    pub fn is_limited(&self) -> bool {
        self.limited
    }

    /// Whether this core has keys to evict before it may sleep.
    pub fn is_pressing(&self) -> bool {
        self.pressing
    }

    /// Whether commands wait for memory.
    pub fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Applies the configured limit.
    pub fn memory_configured(&mut self, cx: &mut Context, clients: &mut Clients) {
        // A replica does not evict. Its primary does, and sends the deletions.
        let leaves_it = cx.role.is_replica && cx.config.replica_ignore_maxmemory;
        self.limited = cx.config.maxmemory > 0 && !leaves_it;
        self.ceiling = 0;
        self.tolerated = u64::MAX;
        if !self.limited {
            self.pressing = false;
            self.note_excess(cx, 0);
            self.resume_waiting(cx, clients);
        }
    }

    /// Whether the sum must be read before a command that needs memory runs here.
    #[inline]
    pub fn is_short(&self) -> bool {
        self.limited
            && (self.closed || self.allocation.balance().wrapping_sub(self.ceiling) as i64 > 0)
    }

    /// Whether a client's command may run, when memory may be short.
    #[cold]
    pub fn room_for(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        command: &Registered,
        client: &Client,
    ) -> Room {
        if !client.authenticated || !needs_memory(command, client) {
            return Room::Enough;
        }
        self.make_room(cx, clients)
    }

    /// Evicts for a limited time if memory is used up, or asks another core to.
    pub fn make_room(&mut self, cx: &mut Context, clients: &mut Clients) -> Room {
        let mut shard = cx.shard.take();
        let room = self.make_room_with(cx, clients, shard.as_deref_mut());
        cx.shard = shard;
        room
    }

    /// Makes room on a shard for a command that cannot wait for it. False if memory is used up and no key can be evicted.
    #[cold]
    pub fn make_room_on(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        shard: &mut Shard,
    ) -> bool {
        loop {
            let evicted = shard.stats.evicted;
            let room = self.make_room_with(cx, clients, Some(shard));
            // This ends soon: the excess beyond the tolerated one is what the last commands have allocated.
            if room != Room::Later || shard.stats.evicted == evicted {
                return room != Room::Nothing;
            }
        }
    }

    /// Makes room before a script runs, which holds all shards.
    #[cold]
    pub fn make_room_for_script(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        shard: &mut Shard,
    ) -> Room {
        self.make_room_with(cx, clients, Some(shard))
    }

    fn make_room_with(
        &mut self,
        cx: &mut Context,
        clients: &mut Clients,
        mut shard: Option<&mut Shard>,
    ) -> Room {
        let mut over = excess_without_clients(cx, clients);
        if over > 0
            && let Some(shard) = &mut shard
        {
            over = self.evict_from(cx, &mut clients.memory, shard, over);
        }
        let room = self.judge(cx, over, shard.is_some_and(|shard| shard.expiry_paused));
        self.closed = room != Room::Enough;
        self.set_ceiling(cx, &mut clients.memory, over);
        room
    }

    /// What an excess means for commands that need memory.
    fn judge(&mut self, cx: &Context, over: u64, paused: bool) -> Room {
        if over == 0 {
            self.tolerated = excess_max(cx);
            return Room::Enough;
        }
        if paused || cx.pause.until_ms() > cx.clock.steady_ms() {
            return Room::Enough; // as in Redis: a paused server evicts nothing and refuses nothing for it
        }
        if cx.observatory.sum(|core| core.evictable.get()) == 0 {
            return Room::Nothing;
        }
        if over > self.tolerated {
            return Room::Later;
        }
        self.tolerated = over.max(excess_max(cx));
        Room::Enough
    }

    fn set_ceiling(&mut self, cx: &Context, memory: &mut ClientMemory, over: u64) {
        let room = if over > 0 {
            ROOM_OVER
        } else {
            cx.config
                .maxmemory
                .saturating_sub(used_memory(cx, memory))
                .min(ROOM_MAX)
        };
        self.ceiling = self.allocation.balance().wrapping_add(room);
    }

    /// Evicts keys of a shard at hand until memory is below the limit, the time is up, or another core has better candidates.
    /// Returns the remaining excess.
    fn evict_from(
        &mut self,
        cx: &mut Context,
        memory: &mut ClientMemory,
        shard: &mut Shard,
        mut over: u64,
    ) -> u64 {
        let limit = cx.config.maxmemory;
        let goal = limit - (limit / SPARE_SHARE).min(SPARE_MAX);
        let scale = cx.observatory.scale;
        let time = scale.ticks(time_limit_ns(cx.config.maxmemory_eviction_tenacity));
        let (start, evicted_before) = (ticks(), shard.stats.evicted);
        let mut used = limit + over;
        // Messages about evicted keys are sent at the end of this turn. Their memory must not cause more evictions.
        let said = shard.news.outbox_bytes();
        while used > goal {
            if self.leaves_to_another(cx, shard, over) {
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
                used = used_memory(cx, memory).saturating_sub(saying);
                if used <= goal {
                    break;
                }
            }
            over = used.saturating_sub(limit);
            if nothing || ticks().wrapping_sub(start) >= time {
                break;
            }
        }
        let counters = cx.observatory.core(shard.index);
        cx.publish_shard(shard);
        counters.evict_score.set(shard.worst_score());
        if shard.stats.evicted > evicted_before {
            let ms = scale.ns(ticks().wrapping_sub(start)) / 1_000_000;
            let threshold = cx.config.latency_monitor_threshold_ms;
            cx.observatory
                .latency
                .record("eviction-cycle", cx.clock.unix_ms(), ms, threshold);
        }
        over
    }

    /// Whether another shard has a better candidate for eviction, and there is time to leave it to that core. If so, that core
    /// is woken.
    fn leaves_to_another(&mut self, cx: &mut Context, shard: &mut Shard, over: u64) -> bool {
        if cx.shards == 1 || shard.has_garbage() {
            return false;
        }
        let own = shard.worst_score();
        if own > 0 && over > excess_max(cx) / LEAVE_SHARE {
            return false;
        }
        let Some(worse) = core_with_worse(cx, shard.index, own) else {
            return false;
        };
        self.ask_to_evict(cx, worse);
        true
    }

    /// Wakes another core, which checks its memory every turn.
    fn ask_to_evict(&mut self, cx: &mut Context, core: usize) {
        if core != cx.index && !self.asked {
            self.asked = true;
            cx.send(core, CoreMessage::Evict);
        }
    }

    /// Once a turn: evicts for a limited time if memory is used up, and resumes the commands that waited for that.
    #[inline]
    pub fn memory_tick(&mut self, cx: &mut Context, clients: &mut Clients) {
        if self.limited {
            self.memory_tick_with_limit(cx, clients);
        }
    }

    #[cold]
    fn memory_tick_with_limit(&mut self, cx: &mut Context, clients: &mut Clients) {
        self.asked = false;
        let mut over = excess_without_clients(cx, clients);
        self.pressing = false;
        if over > 0 {
            let mut shard = cx.shard.take();
            match &mut shard {
                Some(shard) => {
                    over = self.evict_from(cx, &mut clients.memory, shard, over);
                    self.pressing = over > 0
                        && !shard.expiry_paused
                        && (shard.has_garbage() || shard.evictable() > 0)
                        && !self.leaves_to_another(cx, shard, over);
                }
                None => {
                    if let Some(worse) = core_with_worse(cx, cx.index, 0) {
                        self.ask_to_evict(cx, worse);
                    }
                }
            }
            cx.shard = shard;
        }
        self.note_excess(cx, over);
        self.set_ceiling(cx, &mut clients.memory, over);
        let room = self.judge(cx, over, false);
        self.closed = room != Room::Enough;
        if self.has_waiting() && room != Room::Later {
            self.resume_waiting(cx, clients);
        }
    }

    /// Records how long memory has been over the limit (`total_eviction_exceeded_time`).
    fn note_excess(&mut self, cx: &Context, over: u64) {
        match (self.since_ms, over) {
            (0, 0) => return,
            (0, _) => self.since_ms = cx.clock.steady_ms(),
            (since, 0) => {
                let passed = (cx.clock.steady_ms() - since).max(0) as u64;
                self.since_ms = 0;
                cx.counters().eviction_exceeded_ms.add(passed);
            }
            _ => return,
        }
        cx.counters()
            .eviction_exceeding_since_ms
            .set(self.since_ms as u64);
    }

    /// Makes a connection's command wait for memory. It is tried again when some has been freed.
    pub fn wait_for_memory(&mut self, connection: &mut Connection) {
        connection.state.wait_for(Awaited::Memory);
        self.waiting.push(connection.place.index);
    }

    fn resume_waiting(&mut self, cx: &mut Context, clients: &mut Clients) {
        for index in std::mem::take(&mut self.waiting) {
            let connection = clients.connections.take_at(index as usize);
            clients.wake_up(cx, connection, Awaited::Memory);
        }
    }
}

/// Whether there is memory for a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Room {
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

/// Excess that is always tolerated.
fn excess_max(cx: &Context) -> u64 {
    EXCESS_PER_SHARD * cx.shards as u64
}

/// Memory that counts for eviction: without the part of the backlog that only slow replicas need, and without what clients
/// hold that are about to be closed.
fn used_memory(cx: &Context, memory: &ClientMemory) -> u64 {
    cx.publish_memory();
    // Other cores change both sums while they are read. Use the larger reading, so that freed client memory is not taken
    // for data.
    let before = memory.excess_of_clients(cx);
    let used = cx.observatory.used_memory();
    let of_clients = before.max(memory.excess_of_clients(cx));
    let uncounted = cx.observatory.replication.uncounted_bytes() + of_clients;
    used.saturating_sub(uncounted)
}

/// Bytes above the limit.
fn excess(cx: &Context, memory: &ClientMemory) -> u64 {
    used_memory(cx, memory).saturating_sub(cx.config.maxmemory)
}

/// The same after closing clients that exceed `maxmemory-clients`: that comes before evicting keys.
fn excess_without_clients(cx: &mut Context, clients: &mut Clients) -> u64 {
    let over = excess(cx, &clients.memory);
    if over == 0 || !clients.memory.are_limited() {
        return over;
    }
    clients.limit_clients(cx);
    excess(cx, &clients.memory)
}

/// The core that has published the best candidate, if that is better than `own`. A core that has keys but has published
/// none yet comes first, so that it does.
fn core_with_worse(cx: &Context, except: usize, own: u64) -> Option<usize> {
    (0..cx.shards)
        .filter(|&core| core != except)
        .filter_map(|index| {
            let core = cx.observatory.core(index);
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
