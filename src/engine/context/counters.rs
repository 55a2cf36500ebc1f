//! Publishes a core's counters for INFO, metrics and the other cores.

use std::sync::atomic::Ordering::{Relaxed, SeqCst};

use crate::net::Connection;
use slotwise_dispatch::table::Registered;
use slotwise_foundation::base::clock::ticks;
use slotwise_foundation::base::in_flight::Buffered;
use slotwise_foundation::base::sys::page_bytes;
use slotwise_foundation::config::PropagationErrors;
use slotwise_foundation::resp::request::Caller;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_shard::observe::{CommandCounters, CoreCounters};
use slotwise_shard::pubsub::Topic;
use slotwise_shard::{Freeing, Shard};

use crate::context::Context;

impl Context {
    /// This core's counters.
    #[inline]
    pub fn counters(&self) -> &CoreCounters {
        self.server.observatory.core(self.index)
    }

    /// Counts requests of a client that are about to start.
    #[inline]
    pub fn count_requests(&self, connection: &mut Connection, count: usize) {
        let counters = self.counters();
        counters
            .pipelines
            .add(u64::from(connection.is_before_pipeline()));
        counters.pipelined.add(count as u64);
        connection.commands += count as u64;
    }

    /// Counts a client from which this core has just read in `active_clients`.
    #[inline]
    pub fn count_as_active(&self, connection: &mut Connection) {
        let active = &self.counters().active_clients;
        active.count_read(connection.active_period(), self.clock.steady_ms());
    }

    /// This core's counters for a command.
    pub fn counters_of(&self, command: &Registered) -> &CommandCounters {
        &self.counters().commands[usize::from(command.id)]
    }

    /// Counts an error reply.
    #[cold]
    pub fn count_error(&self, error: &ErrorReply) {
        self.counters().errors.add(1);
        self.counters().error_kinds.count(error.code());
    }

    /// The handler has failed: replaces its output by the error.
    #[cold]
    pub fn failed(
        &self,
        command: &'static Registered,
        error: &ErrorReply,
        out: &mut Vec<u8>,
        start: usize,
    ) {
        out.truncate(start);
        if error.code() == b"OOM" {
            out.shrink_to(2 * start); // the memory of the discarded reply must not cause evictions
        }
        Reply::new(out, false).error(error);
        self.count_error(error);
        self.counters_of(command).failed.add(1);
    }

    /// Like [`Context::failed`]. If the caller is the primary, this replica has diverged.
    #[cold]
    pub fn failed_for(
        &self,
        caller: &Caller,
        command: &'static Registered,
        error: &ErrorReply,
        out: &mut Vec<u8>,
        start: usize,
    ) {
        self.failed(command, error, out, start);
        if caller.primary {
            self.feed_failed(&command.name, error);
        }
    }

    /// A command of the stream has failed: this replica and its primary may differ from here on. See
    /// `control/replication/divergence.rs` for the consequences.
    #[cold]
    pub fn feed_failed(&self, command: &str, error: &ErrorReply) {
        self.server.replication.diverged.store(true, Relaxed);
        self.counters().unexpected_errors.add(1);
        // The error text may repeat arguments.
        let text = match self.config.hide_user_data_from_log {
            true => error.code(),
            false => error.as_bytes(),
        };
        log::warn!(
            "== CRITICAL == This replica is sending an error to its master: '{}' after processing the command '{command}'",
            String::from_utf8_lossy(text)
        );
        assert!(
            self.config.propagation_error_behavior == PropagationErrors::Ignore
                || !self.config.replica_read_only,
            "This replica panicked sending an error to its master after processing the command '{command}'"
        );
    }

    /// Nanoseconds since this reading of the tick counter.
    #[inline]
    pub fn ns_since(&self, start: u64) -> u64 {
        self.server
            .observatory
            .scale
            .ns(ticks().wrapping_sub(start))
    }

    /// Nanoseconds from the beginning of the turn to the end of its last command.
    #[inline]
    pub fn turn_ns(&self) -> u64 {
        let spent = self.clock.last().saturating_sub(self.clock.begun());
        self.server.observatory.scale.ns(spent)
    }

    /// Marks the end of startup. Earlier allocations do not count as `used_memory`, or a small cache on many cores could hold nothing.
    pub fn begin_serving(&mut self) {
        slotwise_foundation::base::in_flight::publish_thread();
        self.allocated_at_start = self.counters().end_startup(self.ring.memory());
    }

    /// Provides more receive buffers if they are needed. Like the first ones they are never freed, and must not displace keys.
    ///
    /// A short request touches one page of its buffer. If most requests fill theirs, the buffers stay within a share of the allowance.
    /// Otherwise a core may use a quarter of it, because a later burst can still fill them all.
    pub fn grow_buffers(&mut self) {
        let cores = match self.allowance.read_bytes > page_bytes() {
            true => self.shards,
            false => self.shards.min(2),
        };
        if self.counters().receive_buffer_bytes.get() >= (self.allowance.limit / cores / 2) as u64 {
            return self.ring.note_behind();
        }
        let before = self.allocation.balance();
        self.ring.grow_buffers();
        let grown = self.allocation.balance().wrapping_sub(before);
        self.allocated_at_start = self.allocated_at_start.wrapping_add(grown);
        self.counters().receive_buffer_bytes.add(grown);
    }

    /// What this thread has allocated that is not in flight, modulo 2^64.
    #[inline]
    pub fn stored_balance(&self) -> u64 {
        self.allocation
            .balance()
            .wrapping_sub(Buffered::of_this_thread())
    }

    /// Adds what `work` allocates to `memory`, and subtracts what it frees.
    pub fn count_in<T>(&self, memory: &mut Buffered, work: impl FnOnce() -> T) -> T {
        let (before, result) = (self.stored_balance(), work());
        memory.add(self.stored_balance().wrapping_sub(before) as usize);
        result
    }

    /// Publishes how much memory this thread has allocated, in both accounts.
    #[inline]
    pub fn publish_memory(&self) {
        let stored = self.stored_balance().wrapping_sub(self.allocated_at_start);
        self.server.observatory.set_allocated(self.index, stored);
        self.counters().buffered.set(Buffered::of_this_thread());
    }

    /// Publishes what other cores read: key counts, memory.
    pub fn publish(&self) {
        self.counters().enters.set(self.ring.enters());
        match &self.shard {
            Some(shard) => self.publish_shard(shard),
            None => self.publish_memory(),
        }
    }

    /// Publishes a shard's counts for INFO and metrics. Called by the core that holds the shard, which is also charged for
    /// the memory that its work on the shard allocated or freed.
    pub fn publish_shard(&self, shard: &Shard) {
        let counters = self.server.observatory.core(shard.index);
        let (expected, most) = (&counters.freeing_expected, &counters.freeing_most);
        let old = Freeing {
            expected: expected.get(),
            most: most.get(),
        };
        let new = shard.freeing();
        // Other cores must never see the memory of removed values without the estimate that covers it.
        if new.most > old.most {
            self.server.observatory.freeing.replace(old, new);
            self.publish_memory();
        } else {
            self.publish_memory();
            self.server.observatory.freeing.replace(old, new);
        }
        if new.most > 0 {
            shard.large_garbage().unpublished_bytes.store(0, SeqCst);
        }
        expected.set(new.expected);
        most.set(new.most);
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
            .set(shard.blocked.wake_on_delete() as u64);
        let tracking = &shard.pushes.tracking;
        counters.tracking_keys.set(tracking.keys() as u64);
        counters.tracking_items.set(tracking.items() as u64);
        counters.tracking_prefixes.set(tracking.prefixes() as u64);
        let audience = &shard.pushes.audience;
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
        let policy = shard.config.maxmemory_policy;
        counters.resident_score.set(shard.coldest_resident_score());
        counters.evictable_policy.set(policy as u64);
        counters.publish_keyspace(&shard.keyspace);
        if shard.wake_for_deadline_before.is_some() {
            counters.publish_mean_expiry(&shard.keyspace); // its idle core will not do so soon
        }
    }
}
