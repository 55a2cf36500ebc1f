//! What a core does between requests: expiry, freeing, time-outs, limits. All of it in small steps.

use crate::base::clock::ticks;
use crate::config::BufferLimits;
use crate::mesh::message::ClientKind;
use crate::net::Connection;
use crate::observe::CoreCounters;
use crate::pubsub::Topic;
use crate::shard::{FORGET_STEP, Shard};

use crate::engine::core::{Core, FAREWELL_MS, IDLE_TICK_MS, TICK_MS};

/// Elements freed in one step of a turn.
const FREE_STEP: usize = 256;
/// After this long without input from the client, its unused input buffer is freed (as in Redis).
const INPUT_IDLE_MS: i64 = 2000;
/// Connections checked in one tick.
const CRON_CONNECTIONS: usize = 256;

/// Publishes a shard's counts for INFO and metrics. Called by the core that holds the shard.
pub(super) fn publish_shard(counters: &CoreCounters, shard: &Shard) {
    counters.changes.set(shard.effects.changes());
    counters.hits.set(shard.stats.hits);
    counters.misses.set(shard.stats.misses);
    counters.expired.set(shard.stats.expired);
    counters.expired_fields.set(shard.stats.expired_fields);
    counters.evicted.set(shard.stats.evicted);
    counters.lazy_freed.set(shard.stats.lazy_freed);
    counters.watched.set(shard.watched.len() as u64);
    counters.blocking_keys.set(shard.blocked.len() as u64);
    counters
        .blocking_keys_gone
        .set(shard.blocked.when_gone() as u64);
    let tracking = &shard.news.tracking;
    counters.tracking_keys.set(tracking.keys() as u64);
    counters.tracking_items.set(tracking.items() as u64);
    counters.tracking_prefixes.set(tracking.prefixes() as u64);
    let audience = &shard.news.audience;
    counters
        .pubsub_channels
        .set(audience.len(Topic::Channel) as u64);
    counters
        .pubsub_patterns
        .set(audience.len(Topic::Pattern) as u64);
    counters
        .pubsub_shard_channels
        .set(audience.len(Topic::Shard) as u64);
    let freed_later = if shard.has_garbage() {
        shard.garbage_len()
    } else {
        0
    };
    counters.garbage.set(freed_later as u64);
    counters
        .evictable
        .set((shard.evictable() + freed_later) as u64);
    counters.publish_keyspace(&shard.keyspace);
}

/// When the core does its regular work.
#[derive(Default)]
pub(super) struct Cron {
    /// The next tick, in milliseconds on the steady clock.
    next_ms: i64,
    /// The connection that was checked last.
    from: usize,
    /// Bytes received and sent by clients up to the last tick.
    traffic: u64,
}

impl Cron {
    /// The next tick, in milliseconds on the steady clock.
    pub(super) fn next_ms(&self) -> i64 {
        self.next_ms
    }

    /// Sets the time of the next tick.
    pub(super) fn set_next(&mut self, at_ms: i64) {
        self.next_ms = at_ms;
    }

    /// Makes the next tick come at `at_ms` at the latest.
    pub(super) fn bring_forward(&mut self, at_ms: i64) {
        self.next_ms = self.next_ms.min(at_ms);
    }
}

impl Core {
    /// Whether there is work to do before the core may sleep.
    pub(super) fn has_background_work(&self) -> bool {
        self.shard.as_ref().is_some_and(|shard| {
            shard.has_garbage()
                || self.expiry.is_pressing()
                || self.memory.is_pressing()
                || self.transactions.has_all_shards_tasks()
                || self.slots.has_some_to_drop()
                || self.migrations.copies()
                || !self.long_replies.is_empty()
        }) || self.can_walk()
    }

    /// Does a bounded piece of background work.
    pub(super) fn between_requests(&mut self) {
        if let Some(shard) = &mut self.shard
            && shard.has_garbage()
        {
            shard.free_some(FREE_STEP);
        }
        if self
            .shard
            .as_ref()
            .is_some_and(|shard| shard.walk().is_some())
        {
            self.walk_on();
        }
        if self.slots.has_some_to_drop() {
            self.drop_some_keys();
        }
        if self.migrations.copies() {
            self.copy_on();
        }
        if !self.long_replies.is_empty() {
            self.write_on();
        }
        self.memory_tick();
        self.limit_tracking();
        if self.clients.are_limited() {
            self.limit_clients();
        }
        let rewrites = &self.observatory.snapshots.log.rewrites;
        let saves = &self.observatory.snapshots.saves;
        if self.index == 0 && rewrites.is_due() && !saves.is_saving() {
            self.cron.next_ms = self.clock.steady_ms(); // a rewrite was requested, and its client may be watching INFO
        }
        if self.clock.steady_ms() >= self.cron.next_ms {
            let begun = ticks();
            self.tick();
            let ns = self.observatory.scale.ns(ticks().wrapping_sub(begun));
            self.counters().cron_ns.add(ns);
            let interval = if self.is_idle() {
                IDLE_TICK_MS
            } else {
                TICK_MS
            };
            self.cron.traffic = self.traffic_now();
            self.cron.next_ms = self.clock.steady_ms() + interval;
            self.tick_at_end_of_pause();
        } else if self.expiry.is_pressing() {
            self.expire_some();
        }
        if self.transactions.has_all_shards_tasks() {
            self.start_all_shards_tasks();
        }
        if let Some(shard) = self.shard.take() {
            self.end_unit(shard); // a deletion may be what a blocked client waits for
        }
    }

    /// Enforces `tracking-table-max-keys`. If this shard cannot, wakes the core whose shard tracks the most keys.
    fn limit_tracking(&mut self) {
        let Some(shard) = &mut self.shard else {
            return;
        };
        if !shard.news.has_trackers() {
            return;
        }
        shard.limit_tracking(FORGET_STEP);
        if shard
            .news
            .tracking
            .exceeds(shard.config.tracking_table_max_keys)
        {
            let tracked = |core: &usize| self.observatory.core(*core).tracking_keys.get();
            match (0..self.shards).max_by_key(tracked) {
                Some(core) if core != self.index => self.wake(core),
                _ => self.cron.bring_forward(self.clock.steady_ms() + TICK_MS),
            }
        }
    }

    fn tick(&mut self) {
        if self.pauses.is_on() && self.pauses.until_ms() <= self.clock.steady_ms() {
            self.end_pause();
        }
        if let Some(shard) = &mut self.shard {
            shard.blocked.signal_due(self.clock.unix_ms());
            let bytes = shard.weigh();
            self.observatory.core(self.index).key_bytes.set(bytes);
        }
        if self.index == 0 {
            self.saves_tick();
            self.rewrites_tick();
            self.stream_tick();
        }
        self.feed_tick();
        self.begin_expiry();
        self.logs_tick();
        self.links_tick();
        self.look_after_connections();
        self.publish_popular_keys();
    }

    /// Makes a tick due when the pause is over, since a tick ends it.
    pub(super) fn tick_at_end_of_pause(&mut self) {
        if self.pauses.is_on() {
            self.cron.bring_forward(self.pauses.until_ms());
        }
    }

    /// A number that changes whenever a client or another core is active: bytes received and sent, and requests from other
    /// cores.
    fn traffic_now(&self) -> u64 {
        let counters = self.counters();
        let bytes = counters
            .bytes_in
            .get()
            .wrapping_add(counters.bytes_out.get());
        bytes.wrapping_add(counters.remote.get())
    }

    /// Whether there was no activity since the last tick and nothing waits for the next one.
    pub(super) fn is_idle(&self) -> bool {
        self.traffic_now() == self.cron.traffic
            && !self.pauses.is_on()
            && !self.memory.has_waiting()
            && self.migrations.is_idle()
            && self.connections.len() <= CRON_CONNECTIONS
            && self
                .shard
                .as_ref()
                .is_some_and(|shard| !shard.keyspace.has_volatile() && !shard.blocked.has_timed())
    }

    /// Checks some connections each tick: idle clients, output limits.
    fn look_after_connections(&mut self) {
        let count = self.connections.len();
        for _ in 0..CRON_CONNECTIONS.min(count) {
            self.cron.from = (self.cron.from + 1) % count;
            let Some(mut connection) = self.connections.take_at(self.cron.from) else {
                continue;
            };
            let timeout = i64::from(self.config.timeout_seconds) * 1000;
            let idle = self.clock.steady_ms() - connection.client.active_ms;
            if timeout > 0
                && idle > timeout
                && !connection.client.monitor
                && !connection.state.is_waiting()
                && connection.client.kind() == ClientKind::Normal
            {
                log::debug!("Closing idle client {}", connection.client.peer);
                self.shut_down(&mut connection);
            }
            if connection.state.is_half_closed()
                && idle > FAREWELL_MS
                && connection.output.is_sending()
            {
                self.shut_down(&mut connection);
            }
            self.limit_output(&mut connection);
            self.free_orphans(&mut connection);
            if idle > INPUT_IDLE_MS {
                connection.trim_input();
            }
            self.count_client(&mut connection);
            self.put_back(connection);
        }
    }

    /// The `client-output-buffer-limit` of a client.
    pub(super) fn output_limits(&self, connection: &Connection) -> BufferLimits {
        let class = match connection.client.kind() {
            ClientKind::Normal => 0,
            ClientKind::Replica | ClientKind::Primary => 1,
            ClientKind::PubSub => 2,
        };
        self.config.client_output_buffer_limit[class]
    }

    /// Closes a client whose unsent output exceeds `client-output-buffer-limit`.
    pub(super) fn limit_output(&mut self, connection: &mut Connection) {
        if connection.client.primary {
            return; // it gets no replies, so its output stays small
        }
        let limits = self.output_limits(connection);
        let owed = connection.output.owed() as u64;
        let hard = limits.hard_bytes > 0 && owed >= limits.hard_bytes;
        let soft = limits.soft_bytes > 0 && owed >= limits.soft_bytes;
        if !soft {
            connection.over_soft_since_ms = 0;
        } else if connection.over_soft_since_ms == 0 {
            connection.over_soft_since_ms = self.clock.steady_ms();
        }
        let soft_for = self.clock.steady_ms() - connection.over_soft_since_ms;
        let too_long = soft && soft_for > limits.soft_seconds as i64 * 1000;
        if hard || too_long {
            self.close_for_output(connection, owed);
        }
    }

    /// Closes a client because it has `owed` bytes of unsent output.
    pub(super) fn close_for_output(&mut self, connection: &mut Connection, owed: u64) {
        if !connection.state.is_closed() {
            log::warn!(
                "Client {} ({}) closed for overcoming of output buffer limits: {owed} bytes are unread",
                connection.client.id,
                connection.client.peer
            );
            self.counters().output_limit_closed.add(1);
            self.shut_down(connection);
        }
    }
}
