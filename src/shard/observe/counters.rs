//! Counters with one writer: a plain load and store each, visible to every core.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::Hottest;
use crate::acl::DenialLog;
use slotwise_foundation::base::clock::{TickScale, unix_ms};

use super::active_clients::ActiveClients;
use super::allocator::AllocatorSampler;
use super::commands::{CommandTotals, CountersByCommand};
use super::errors::ErrorKinds;
use super::freeing::FreeingSum;
use super::keyspace::Histograms;
use super::latency::LatencyEvents;
use super::primary_link::LinkStats;
use super::rates::Rates;
use super::slowlog::{SlowCommands, SlowLog, SlowTotals};
use super::striped::StripedSum;

/// A number that one core writes and any core may read.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Adds; only the owning core may.
    #[inline]
    pub fn add(&self, n: u64) {
        self.set(self.get().wrapping_add(n));
    }

    /// Subtracts, down to zero; only the owning core may.
    pub fn subtract(&self, n: u64) {
        self.set(self.get().saturating_sub(n));
    }

    /// Subtracts modulo 2^64, for a gauge that may have been raised on another core. Only its sum over all cores has a meaning
    /// ([`clamped_sum`]). Only the owning core may call this.
    pub fn subtract_wrapping(&self, n: u64) {
        self.set(self.get().wrapping_sub(n));
    }

    /// Sets; only the owning core may.
    #[inline]
    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    /// Raises to `value` if that is more; only the owning core may.
    pub fn raise(&self, value: u64) {
        if value > self.get() {
            self.set(value);
        }
    }

    /// The number, possibly a moment old.
    #[inline]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A sum of counters that wrap. They are not read at the same moment, so a sum can include a subtraction without its addition. A
/// negative one counts as zero.
pub(super) fn clamped_sum(sum: u64) -> u64 {
    sum.cast_signed().max(0).cast_unsigned()
}

macro_rules! core_counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// What one core counts.
        #[repr(align(128))]
        #[derive(Debug, Default)]
        pub struct CoreCounters {
            $($(#[$doc])* pub $name: Counter,)*
            /// By place in the command table.
            pub commands: CountersByCommand,
            /// Those that were logged as slow.
            pub slow_commands: SlowCommands,
            /// Keys by database.
            pub keys: Vec<Counter>,
            /// Keys with an expiry by database.
            pub expires: Vec<Counter>,
            /// The mean deadline of those keys by database, in Unix milliseconds.
            pub mean_expiry_ms: Vec<Counter>,
            /// Histograms of the sizes of values by database.
            pub(super) sizes: Vec<Histograms>,
            /// Each client that began a WATCH on this core holds a clone until the watch ends, wherever that happens.
            pub watchers: Arc<()>,
            /// Quantiles of the shard's eviction scores, zero until it has sampled: `shard/evict.rs`.
            pub evict_quantiles: [Counter; crate::QUANTILES],
            /// The clients from which it has read recently.
            pub active_clients: ActiveClients,
            /// Errors by kind.
            pub error_kinds: ErrorKinds,
            /// Requests by execution path.
            pub paths: super::PathCounters,
            /// The latency that its clients see.
            pub request_latency: super::RequestLatency,
            /// The search indexes of its shard.
            pub indexes: super::search::PublishedIndexes,
        }

        /// The sum of each counter over all cores.
        #[derive(Debug, Default)]
        pub struct Totals {
            $($(#[$doc])* pub $name: u64,)*
        }

        impl Observatory {
            /// Adds up all counters, core by core. With many cores that is several times faster than counter by counter.
            pub fn totals(&self) -> Totals {
                let mut totals = Totals::default();
                for core in &self.cores {
                    $(totals.$name = totals.$name.wrapping_add(core.$name.get());)*
                }
                totals
            }
        }

        impl CoreCounters {
            /// Sets to zero what CONFIG RESETSTAT does; gauges stay.
            pub fn reset(&self) {
                for counter in [$(&self.$name),*] {
                    if !self.is_gauge(counter) {
                        counter.set(0);
                    }
                }
                self.commands.reset();
                self.slow_commands.by_command().clear();
                self.error_kinds.reset();
                self.paths.reset();
                self.request_latency.reset();
            }
        }
    };
}

core_counters! {
    /// Commands run here, for any shard.
    processed,
    /// Clock ticks that they took.
    command_ticks,
    /// Commands run on this core's shard for another core's connection.
    remote,
    /// Commands run by this core on a borrowed shard.
    borrowed,
    /// Connections accepted.
    accepted,
    /// Clients that another core served before.
    taken_over,
    /// Clients that have come from other cores, minus those that have left for one (a gauge that wraps).
    net_arrivals,
    /// Connections refused over `maxclients`.
    refused,
    /// Connections opened here, minus those closed here (a gauge that wraps). See [`CoreCounters::clients`].
    connected,
    /// Clients blocked now (a gauge).
    blocked,
    /// Clients blocked now that have a time-out (a gauge).
    timed,
    /// Bytes read from clients.
    bytes_in,
    /// Bytes written to clients.
    bytes_out,
    /// Error replies.
    errors,
    /// Loop turns.
    turns,
    /// Times asleep.
    sleeps,
    /// System calls on the ring.
    enters,
    /// Batches sent to other cores.
    batches,
    /// Cross-shard transactions begun here.
    transactions,
    /// Commands begun here that had to wait for the shards of other cores.
    waits,
    /// Times that a request of a client of this core has waited for this core's shard.
    key_waits,
    /// Times that this core's shard was lent to a transaction.
    lends,
    /// How long it was away for them, in nanoseconds.
    lent_ns,
    /// Scripts that have started again with all shards, because they needed others than those of their keys.
    scripts_again,
    /// Reads that found their key.
    hits,
    /// Reads that did not.
    misses,
    /// Keys expired.
    expired,
    /// Fields of hashes expired.
    expired_fields,
    /// Keys deleted by active expiry.
    expired_active,
    /// Fields deleted by active expiry.
    expired_fields_active,
    /// Keys evicted.
    evicted,
    /// Values and databases freed in steps.
    lazy_freed,
    /// Allocations that active defragmentation has moved.
    defrag_hits,
    /// Allocations that it has examined and left.
    defrag_misses,
    /// Keys of which it has moved something.
    defrag_key_hits,
    /// Keys of which it has moved nothing.
    defrag_key_misses,
    /// Milliseconds for which its cycles have lasted.
    defrag_ms,
    /// The same for the running cycle (a gauge).
    defrag_cycle_ms,
    /// Percent of the core's time that the running cycle may take (a gauge).
    defrag_effort,
    /// Keys of values waiting to be freed (a gauge).
    garbage,
    /// The bytes that freeing these values is expected to release (a gauge).
    freeing_expected,
    /// The most bytes that it may release (a gauge).
    freeing_most,
    /// The eviction score of the coldest large value on its shard that cannot move to disk; zero for none (a gauge).
    resident_score,
    /// What its thread has added to the memory in flight, modulo 2^64 (a gauge).
    buffered,
    /// Times that a request has waited because the allowance for memory in flight was used up.
    in_flight_waits,
    /// Changes to data.
    changes,
    /// Size of the file that the shard's log appends to.
    log_bytes,
    /// Bytes that wait to be appended to it (a gauge).
    log_buffer,
    /// Output that has waited for the journal.
    journal_waits,
    /// Links to other servers that MIGRATE keeps (a gauge).
    migrate_links,
    /// Bytes that this core's interpreter of EVAL uses (a gauge).
    lua_eval_bytes,
    /// Bytes that its interpreter of functions uses (a gauge).
    lua_function_bytes,
    /// Bytes allocated by this core's thread since it began to serve, less what it freed, modulo 2^64 (a gauge).
    allocated,
    /// Bytes of the receive buffers that `allocated` leaves out (a gauge).
    receive_buffer_bytes,
    /// Bytes of the queues that are shared with io_uring (a gauge).
    ring_queue_bytes,
    /// One more than the index of the last database with keys (a gauge).
    databases_used,
    /// Longest loop turn in nanoseconds, by the clock. On a core shared with other processes it includes their time.
    longest_turn_ns,
    /// Most commands in one loop turn. The engine raises.
    commands_of_turn_max,
    /// Nanoseconds of appending to logs. The engine adds.
    log_ns,
    /// Nanoseconds of periodic work. The engine and the control core add.
    cron_ns,
    /// Bytes of the largest unfinished input (a gauge).
    input_max,
    /// Bytes of the largest output queue (a gauge).
    output_max,
    /// Bytes that the outputs of its clients hold by reference (a gauge).
    output_shared,
    /// The part of those that nothing else refers to (a gauge).
    output_unshared,
    /// Clients closed for an unfinished request beyond `client-query-buffer-limit`.
    input_limit_closed,
    /// Clients closed for replies beyond `client-output-buffer-limit`.
    output_limit_closed,
    /// Errors of commands that a primary has sent.
    unexpected_errors,
    /// Watched keys (a gauge).
    watched,
    /// Clients that have begun to track keys here, minus those that have stopped here (a gauge that wraps).
    tracking_clients,
    /// Keys remembered for them on this shard (a gauge).
    tracking_keys,
    /// The number of these keys, each counted once for every client (a gauge).
    tracking_items,
    /// Prefixes that any client of the server tracks (a gauge).
    tracking_prefixes,
    /// Clients that have become subscribers here, minus those that have ceased to be here (a gauge that wraps).
    pubsub_clients,
    /// Channels with subscribers on any core, as this core's shard knows them (a gauge).
    pubsub_channels,
    /// Patterns with subscribers on any core (a gauge).
    pubsub_patterns,
    /// Shard channels with subscribers on any core (a gauge).
    pubsub_shard_channels,
    /// Nanoseconds in loop turns, sleep left out. The engine adds at the end of a turn.
    busy_ns,
    /// Receives that brought bytes from clients. The engine adds.
    reads,
    /// Loop turns with such a receive.
    reading_turns,
    /// The value of `turns` at the last one.
    last_reading_turn,
    /// Pipelines: the requests of a client that start between two receives.
    pipelines,
    /// The requests in them.
    pipelined,
    /// Sends to clients. The engine adds.
    writes,
    /// AUTH and HELLO refused. The engine adds, here and to the next four.
    auth_denied,
    /// Commands refused because the user may not run them.
    command_denied,
    /// Commands refused because the user may not use a key.
    key_denied,
    /// Commands refused because the user may not use a channel.
    channel_denied,
    /// Clients whose certificate names a user that may not log in.
    certificate_denied,
    /// Commands refused because the user may not access a database.
    database_denied,
    /// Clients closed because all of them took too much memory (`maxmemory-clients`), or because they had stalled. The engine adds.
    evicted_clients,
    /// Active expiry stopped because its time was up. The engine adds.
    expire_capped,
    /// Microseconds of active expiry. The engine adds.
    expire_us,
    /// Expired keys among those that active expiry checked last, in hundredths of a percent (a gauge). The engine sets.
    expired_stale,
    /// Milliseconds since the deadline of the oldest key or hash field that active expiry may not have deleted yet (a gauge).
    expire_lag_ms,
    /// Size class of the largest client that `maxmemory-clients` may close, from 1; zero for none (a gauge).
    largest_client,
    /// Bytes that a key takes on average, estimated from some of them (a gauge). The engine sets it now and then.
    key_bytes,
    /// Bytes of memory of the hash tables themselves (a gauge). The engine sets it now and then.
    table_bytes,
    /// Blocking keys (a gauge). The engine sets.
    blocking_keys,
    /// Those of them whose deletion also wakes a client (a gauge).
    blocking_keys_gone,
    /// Keys that `maxmemory-policy` may evict, and values still being freed (a gauge).
    evictable,
    /// The `maxmemory-policy` under which they were counted.
    evictable_policy,
    /// How suitable for eviction the best known key of this shard is, zero when none is known (a gauge): `shard/evict.rs`.
    evict_score,
    /// Milliseconds for which memory stayed over `maxmemory`, as this core saw it.
    eviction_exceeded_ms,
    /// Since when memory has been over `maxmemory`, in milliseconds on the steady clock; zero when it is not (a gauge).
    eviction_exceeding_since_ms,
}

impl CoreCounters {
    fn new(commands: usize, databases: usize) -> Self {
        let mut counters = CoreCounters {
            commands: CountersByCommand::new(commands),
            ..Default::default()
        };
        counters.keys.resize_with(databases, Default::default);
        counters.expires.resize_with(databases, Default::default);
        counters
            .mean_expiry_ms
            .resize_with(databases, Default::default);
        counters.sizes.resize_with(databases, Default::default);
        counters
    }

    /// Ends the startup of the calling core, whose ring has receive `buffers` and `queues` of these sizes. Returns what its
    /// thread has allocated so far.
    pub fn end_startup(&self, (buffers, queues): (usize, usize)) -> u64 {
        self.receive_buffer_bytes.set(buffers as u64);
        self.ring_queue_bytes.set(queues as u64);
        slotwise_foundation::base::accounting::end_startup(buffers as u64)
    }

    /// Counts a receive from a client.
    #[inline]
    pub fn count_read(&self, bytes: usize) {
        self.bytes_in.add(bytes as u64);
        self.reads.add(1);
        let turn = self.turns.get();
        self.reading_turns
            .add(u64::from(self.last_reading_turn.get() != turn));
        self.last_reading_turn.set(turn);
    }

    /// The number of clients that this core serves.
    pub fn clients(&self) -> u64 {
        clamped_sum(self.connected.get().wrapping_add(self.net_arrivals.get()))
    }

    fn is_gauge(&self, counter: &Counter) -> bool {
        [
            &self.connected,
            &self.net_arrivals,
            &self.blocked,
            &self.timed,
            &self.garbage,
            &self.freeing_expected,
            &self.freeing_most,
            &self.resident_score,
            &self.buffered,
            &self.defrag_cycle_ms,
            &self.defrag_effort,
            &self.lua_eval_bytes,
            &self.lua_function_bytes,
            &self.allocated,
            &self.receive_buffer_bytes,
            &self.ring_queue_bytes,
            &self.databases_used,
            &self.watched,
            &self.tracking_clients,
            &self.tracking_keys,
            &self.tracking_items,
            &self.tracking_prefixes,
            &self.pubsub_clients,
            &self.pubsub_channels,
            &self.pubsub_patterns,
            &self.pubsub_shard_channels,
            &self.changes,
            &self.expired_stale,
            &self.expire_lag_ms,
            &self.largest_client,
            &self.output_shared,
            &self.output_unshared,
            &self.key_bytes,
            &self.table_bytes,
            &self.blocking_keys,
            &self.blocking_keys_gone,
            &self.evictable,
            &self.evictable_policy,
            &self.evict_score,
            &self.eviction_exceeding_since_ms,
        ]
        .iter()
        .any(|gauge| std::ptr::eq(*gauge, counter))
    }
}

/// The metrics of the server: the counters of all cores, and the logs of slow and denied commands.
#[derive(Debug)]
pub struct Observatory {
    cores: Vec<CoreCounters>,
    /// The sum of the cores' `allocated`.
    allocated: StripedSum,
    /// Bytes of memory for connections: input, output and the state of clients.
    pub client_bytes: StripedSum,
    /// The memory of search cursors that nobody reads. It counts toward `maxmemory`.
    pub stalled_bytes: StripedSum,
    /// The number of stalled clients that may be closed for their buffers.
    pub stalled_clients: StripedSum,
    /// The size of those buffers.
    pub stalled_client_bytes: StripedSum,
    /// The memory in flight that is freed only when a client reads or sends.
    pub client_held_bytes: StripedSum,
    /// The memory that removed values are about to release.
    pub freeing: FreeingSum,
    /// The allocator's statistics.
    pub allocator: AllocatorSampler,
    /// Turns ticks into time.
    pub scale: TickScale,
    /// Slow commands.
    pub slow_log: SlowLog,
    /// Commands with a large request.
    pub large_requests: SlowLog,
    /// Commands with a large reply.
    pub large_replies: SlowLog,
    /// Slow events.
    pub latency: LatencyEvents,
    /// The keys that clients ask for most.
    pub hottest: Arc<Hottest>,
    /// The most requested hash tags.
    pub hot_tags: Hottest,
    /// How much happens each second.
    pub rates: Rates,
    memory_peak: AtomicU64,
    /// When the peak was noticed, in Unix seconds.
    pub(super) memory_peak_time: AtomicI64,
    denials: Mutex<DenialLog>,
    primary_link: Mutex<LinkStats>,
}

impl Observatory {
    /// Counters of the cores of `shards` shards, and of the control core.
    pub fn new(shards: usize, commands: usize, databases: usize) -> Self {
        Observatory {
            cores: (0..=shards)
                .map(|_| CoreCounters::new(commands, databases))
                .collect(),
            allocated: StripedSum::new(shards + 1),
            client_bytes: StripedSum::new(shards + 1),
            stalled_bytes: StripedSum::new(shards + 1),
            stalled_clients: StripedSum::new(shards + 1),
            stalled_client_bytes: StripedSum::new(shards + 1),
            client_held_bytes: StripedSum::new(shards + 1),
            freeing: FreeingSum::new(shards),
            allocator: AllocatorSampler::default(),
            scale: TickScale::measured(),
            slow_log: SlowLog::default(),
            large_requests: SlowLog::default(),
            large_replies: SlowLog::default(),
            latency: LatencyEvents::default(),
            hottest: Arc::new(Hottest::new(shards)),
            hot_tags: Hottest::new(shards),
            rates: Rates::default(),
            memory_peak: AtomicU64::new(0),
            memory_peak_time: AtomicI64::new(unix_ms() / 1000),
            denials: Mutex::default(),
            primary_link: Mutex::default(),
        }
    }

    /// One core's counters; the control core is the last.
    #[inline]
    pub fn core(&self, index: usize) -> &CoreCounters {
        &self.cores[index]
    }

    /// The counters of all cores.
    pub fn cores(&self) -> &[CoreCounters] {
        &self.cores
    }

    /// A counter summed over all cores.
    pub fn sum(&self, of: impl Fn(&CoreCounters) -> u64) -> u64 {
        self.cores.iter().map(of).fold(0, u64::wrapping_add)
    }

    /// The number of clients of all cores, including those that are on their way from one core to another.
    pub fn connected_clients(&self) -> u64 {
        clamped_sum(self.sum(|core| core.connected.get()))
    }

    /// The highest value of a counter on any core.
    pub fn max(&self, of: impl Fn(&CoreCounters) -> u64) -> u64 {
        self.cores.iter().map(of).max().unwrap_or(0)
    }

    /// Keys in all databases, as the cores last said.
    pub fn keys(&self) -> u64 {
        self.sum(|core| {
            core.keys[..core.databases_used.get() as usize]
                .iter()
                .map(Counter::get)
                .sum()
        })
    }

    /// Statistics of the link to the primary. The control core updates them.
    pub fn primary_link(&self) -> MutexGuard<'_, LinkStats> {
        self.primary_link
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// The log of denials. Only denials and ACL LOG lock it.
    pub fn denials(&self) -> MutexGuard<'_, DenialLog> {
        // The lock guards a plain list that is whole after every statement.
        self.denials.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Publishes what a core's thread has allocated; only that core may.
    #[inline]
    pub fn set_allocated(&self, core: usize, bytes: u64) {
        let counter = &self.cores[core].allocated;
        self.allocated.add(core, bytes.wrapping_sub(counter.get()));
        counter.set(bytes);
    }

    /// Bytes allocated in all for data and clients, without what the cores had before they served. Cores free each
    /// other's memory, so single counters may be negative.
    pub fn used_memory(&self) -> u64 {
        self.settled_memory() + self.in_flight_memory()
    }

    /// The memory that requests hold only for a moment, which does not count toward `maxmemory`.
    pub fn in_flight_memory(&self) -> u64 {
        let workers = slotwise_foundation::base::accounting::in_flight_bytes();
        (self.sum(|core| core.buffered.get()).wrapping_add(workers) as i64).max(0) as u64
    }

    /// The part of `used_memory` that is not in flight.
    pub fn settled_memory(&self) -> u64 {
        let background = slotwise_foundation::base::accounting::background_bytes();
        let cores = self.allocated.get();
        (cores.wrapping_add(background) as i64).max(0) as u64 + slotwise_io::tls::library_bytes()
    }

    /// The highest memory use that was noticed.
    pub fn memory_peak(&self) -> u64 {
        let used = self.used_memory();
        let peak = self.memory_peak.fetch_max(used, Ordering::Relaxed);
        if used > peak {
            self.memory_peak_time
                .store(unix_ms() / 1000, Ordering::Relaxed);
        }
        peak.max(used)
    }

    /// One command's durations over all cores, as `Histogram` counts them; empty when it never ran.
    pub fn durations(&self, command: usize) -> Vec<u64> {
        let mut total = Vec::new();
        for core in &self.cores {
            let Some(command) = core.commands.get(command) else {
                continue;
            };
            if let Some(latency) = command.latency() {
                latency.add_to(&mut total);
            }
        }
        total
    }

    /// The statistics of slow commands on all cores, by index in the command table.
    pub(super) fn slow_totals(&self) -> BTreeMap<usize, SlowTotals> {
        let mut totals = BTreeMap::<usize, SlowTotals>::new();
        for core in &self.cores {
            for (command, slow) in core.slow_commands.by_command().iter() {
                totals.entry(*command).or_default().merge(slow);
            }
        }
        totals
    }

    /// What is counted of each command, by its place in the table.
    pub fn command_totals(&self) -> Vec<CommandTotals> {
        let mut totals = vec![CommandTotals::default(); self.cores[0].commands.len()];
        for core in &self.cores {
            for (index, command) in core.commands.used() {
                let total = &mut totals[index];
                total.calls += command.calls.get();
                total.ticks += command.ticks.get();
                total.rejected += command.rejected.get();
                total.failed += command.failed.get();
                total.cross_shard += command.cross_shard.get();
            }
        }
        totals
    }
}
