//! The text of INFO, section by section: a pure function of counters and facts.
//!
//! Names and order of the fields are Redis 8's, because tools read them. Fields for parts that this build does not
//! have (forks) stand with the value they have in a Redis that does not use them. `shards` and `execution` are ours.

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, LazyLock};

use crate::ServerState;
use crate::replication::report::Report;
use slotwise_foundation::base::system::{self, CpuTime, Whose};
use slotwise_foundation::config::Config;
use slotwise_store::persistence::Status;
use slotwise_store::persistence::status::Purpose;

use super::certificates;
use super::commands::CommandTotals;
use super::counters::{CoreCounters, Totals, clamped_sum};
use super::keyspace::{keysizes, keyspace};
use super::latencies::{self, Durations};
pub(super) use super::lines::Lines;
use super::lines::{FieldValue, Fixed, Human};
use super::memory::{MemoryFacts, STARTUP_BYTES, defrag_stats, ratio};
use super::rates::Rate;
use super::sample::Sample;

/// A section of INFO.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // the names are INFO's
pub enum Section {
    Server,
    Clients,
    Memory,
    Persistence,
    Threads,
    Stats,
    Replication,
    Cpu,
    Modules,
    Commandstats,
    Errorstats,
    Latencystats,
    Cluster,
    Group,
    Keyspace,
    Keysizes,
    Shards,
    Execution,
    Requests,
    Tiering,
    Tls,
    Search,
    Debug,
}

use Section::*;

/// Sections in the order of INFO, with their words and whether `default` and `all` hold them.
const SECTIONS: &[(Section, &str, bool, bool)] = &[
    (Server, "server", true, true),
    (Clients, "clients", true, true),
    (Memory, "memory", true, true),
    (Persistence, "persistence", true, true),
    (Threads, "threads", true, true),
    (Stats, "stats", true, true),
    (Replication, "replication", true, true),
    (Cpu, "cpu", true, true),
    (Modules, "modules", true, true),
    (Commandstats, "commandstats", false, true),
    (Errorstats, "errorstats", true, true),
    (Latencystats, "latencystats", false, true),
    (Cluster, "cluster", true, true),
    (Group, "group", true, true),
    (Keyspace, "keyspace", true, true),
    (Keysizes, "keysizes", true, true),
    (Shards, "shards", false, true),
    (Execution, "execution", false, true),
    (Requests, "requests", false, true),
    (Tiering, "tiering", false, true),
    (Tls, "tls", false, true),
    (Search, "search", false, false),
    (Debug, "debug", false, false), // only when asked for by name (INFO, 7.2)
];

/// The sections that the words name, in the order of INFO; unknown words are ignored. No words mean the default.
pub fn sections<'a>(words: impl ExactSizeIterator<Item = &'a [u8]>) -> Vec<Section> {
    let words: Vec<Vec<u8>> = words.map(<[u8]>::to_ascii_lowercase).collect();
    let asked = |name: &str| words.iter().any(|word| word == name.as_bytes());
    let (default, all, everything) = (
        words.is_empty() || asked("default"),
        asked("all"),
        asked("everything"),
    );
    SECTIONS
        .iter()
        .filter(|(_, name, in_default, in_all)| {
            (everything && *name != "debug")
                || asked(name)
                || (*name == "search" && asked("modules"))
                || (default && *in_default)
                || (all && *in_all)
        })
        .map(|(section, ..)| *section)
        .collect()
}

/// All sections.
pub fn every_section() -> Vec<Section> {
    SECTIONS.iter().map(|(section, ..)| *section).collect()
}

/// What INFO shows besides counters.
pub struct Facts<'a> {
    /// Counters of all cores.
    pub server: &'a ServerState,
    /// The configuration.
    pub config: &'a Config,
    /// Names of the commands by their place in the table.
    pub commands: &'a [&'a str],
    /// Unix microseconds.
    pub now_us: i64,
    /// The same moment on the steady clock, in milliseconds, from which durations are computed.
    pub steady_ms: i64,
    /// Name of the operating system.
    pub system: &'static str,
    /// Where memory goes.
    pub memory: MemoryFacts,
    /// CPU time of the children of the process, and of its first thread.
    pub cpu: [CpuTime; 2],
    /// The state of replication.
    pub replication: Option<&'a Report>,
    /// Durations that were added up less than a second ago, if they are at hand.
    pub durations: Option<&'a Durations>,
    /// The reader may see the names of hot keys, and so those of hash tags.
    pub shows_tags: bool,
    /// What is counted of each command, added up when a section first asks for it.
    totals: OnceCell<Vec<CommandTotals>>,
    /// The same for the counters of the cores.
    sums: OnceCell<Totals>,
}

impl<'a> Facts<'a> {
    /// Asks the system for its part.
    pub fn now(
        server: &'a ServerState,
        config: &'a Config,
        commands: &'a [&'a str],
        (now_us, steady_ms): (i64, i64),
    ) -> Self {
        static SYSTEM_NAME: LazyLock<String> = LazyLock::new(system::system_name);
        let sample = Sample::recent();
        Facts {
            server,
            config,
            commands,
            now_us,
            steady_ms,
            system: &SYSTEM_NAME,
            memory: MemoryFacts::of(server, &sample),
            cpu: [sample.children_cpu, sample.main_thread_cpu],
            replication: None,
            durations: None,
            shows_tags: false,
            totals: OnceCell::new(),
            sums: OnceCell::new(),
        }
    }

    pub(super) fn command_totals(&self) -> &[CommandTotals] {
        self.totals
            .get_or_init(|| self.server.observatory.command_totals())
    }

    fn sums(&self) -> &Totals {
        self.sums.get_or_init(|| self.server.observatory.totals())
    }

    fn rate(&self) -> Rate {
        self.server.observatory.rates.now(self.steady_ms)
    }
}

/// The sections as text.
pub fn render(sections: &[Section], facts: &Facts<'_>) -> String {
    let mut lines = Lines::default();
    for section in sections {
        let (heading, write): (_, fn(&mut Lines, &Facts<'_>)) = match section {
            Server => ("Server", server),
            Clients => ("Clients", clients),
            Memory => ("Memory", memory),
            Persistence => ("Persistence", persistence),
            Threads => ("Threads", threads),
            Stats => ("Stats", stats),
            Replication => ("Replication", replication),
            Cpu => ("CPU", cpu),
            Modules => ("Modules", modules),
            Commandstats => ("Commandstats", command_stats),
            Errorstats => ("Errorstats", error_stats),
            Latencystats => ("Latencystats", latencies::latency_stats),
            Cluster => ("Cluster", |lines, facts| {
                lines.put("cluster_enabled", u8::from(facts.config.cluster_enabled));
            }),
            Group if !facts.config.is_group() => continue,
            Group => ("Group", super::group::write),
            Keyspace => ("Keyspace", keyspace),
            Keysizes => ("Keysizes", keysizes),
            Shards => ("Shards", shards),
            Execution => ("Execution", super::execution::write),
            Requests => ("Requests", super::request_latency::write),
            Tiering => ("Tiering", super::tiering::write),
            Tls => ("TLS", certificates::write),
            Search => ("Search", super::search::write),
            Debug => ("Debug", debug),
        };
        lines.heading(heading);
        write(&mut lines, facts);
    }
    lines.into_text()
}

fn modules(lines: &mut Lines, facts: &Facts<'_>) {
    for module in slotwise_store::keyspace::built_in_modules() {
        let (name, version) = (module.name(), facts.config.compat_version.of_module(module));
        let rest = "api=1,filters=0,usedby=[],using=[],options=[]";
        lines.put("module", format_args!("name={name},ver={version},{rest}"));
    }
}

/// Bytes with a unit, as Redis writes them for people.
pub fn human(bytes: u64) -> String {
    let mut text = String::new();
    Human(bytes).append_to(&mut text);
    text
}

fn server(lines: &mut Lines, facts: &Facts<'_>) {
    let (server, config) = (facts.server, facts.config);
    let uptime_s = (facts.steady_ms - server.started_ms).max(0) / 1000;
    lines.put("redis_version", facts.config.compat_version.in_full());
    lines.all(&[
        ("server_name", "slotwise"),
        ("slotwise_version", env!("CARGO_PKG_VERSION")),
        ("redis_git_sha1", "00000000"),
        ("redis_git_dirty", "0"),
        (
            "redis_mode",
            match (server.about.is_sentinel, config.cluster_enabled) {
                (true, _) => "sentinel",
                (_, true) => "cluster",
                _ => "standalone",
            },
        ),
    ]);
    lines.put("os", facts.system);
    lines.put("arch_bits", usize::BITS);
    lines.all(&[
        ("multiplexing_api", server.about.io_backend),
        ("io_backend", server.about.io_backend),
        ("atomicvar_api", "rust-builtin"),
    ]);
    lines.put("process_id", std::process::id());
    lines.put("process_supervised", config.supervised.name());
    lines.put("run_id", &server.run_id);
    lines.put("tcp_port", config.first_port());
    lines.put("server_time_usec", facts.now_us);
    lines.put("uptime_in_seconds", uptime_s);
    lines.put("uptime_in_days", uptime_s / 86_400);
    lines.put("hz", config.hz);
    lines.put("configured_hz", config.hz);
    lines.put("lru_clock", (facts.now_us / 1_000_000) & 0x00ff_ffff);
    if !config.availability_zone.is_empty() {
        lines.put("availability_zone", &config.availability_zone);
    }
    lines.put("executable", &server.about.executable);
    lines.put("config_file", &server.about.config_file);
    lines.put("io_threads_active", 0);
    let links = &server.replication;
    match links.stop_waits_until_ms.load(Relaxed) {
        0 => {}
        until => lines.put("shutdown_in_milliseconds", (until - facts.steady_ms).max(0)),
    }
    let mut listeners = 0;
    for (name, port) in [("tcp", config.port), ("tls", config.tls_port)] {
        if port != 0 {
            let binds = config.bind.iter();
            let binds: String = binds.map(|address| format!(",bind={address}")).collect();
            lines.put(
                &format!("listener{listeners}"),
                format!("name={name}{binds},port={port}"),
            );
            listeners += 1;
        }
    }
    if let Some(path) = &config.unixsocket {
        lines.put(
            &format!("listener{listeners}"),
            format!("name=unix,bind={}", path.display()),
        );
    }
}

fn clients(lines: &mut Lines, facts: &Facts<'_>) {
    let server = facts.server;
    let largest = |of: fn(&super::CoreCounters) -> u64| {
        server.observatory.cores().iter().map(of).max().unwrap_or(0)
    };
    lines.put("connected_clients", clamped_sum(facts.sums().connected));
    let links = &server.replication.cluster_links;
    lines.put("cluster_connections", links.load(Relaxed));
    lines.put("maxclients", facts.config.maxclients);
    lines.put(
        "client_recent_max_input_buffer",
        largest(|core| core.input_max.get()),
    );
    lines.put(
        "client_recent_max_output_buffer",
        largest(|core| core.output_max.get()),
    );
    lines.put("blocked_clients", facts.sums().blocked);
    lines.put(
        "tracking_clients",
        clamped_sum(facts.sums().tracking_clients),
    );
    lines.put("pubsub_clients", clamped_sum(facts.sums().pubsub_clients));
    lines.put(
        "watching_clients",
        server
            .observatory
            .sum(|core| Arc::strong_count(&core.watchers) as u64 - 1),
    );
    lines.put("clients_in_timeout_table", facts.sums().timed);
    let active = super::active_clients::active_clients(&server.observatory, facts.steady_ms);
    lines.put("active_clients", active);
    lines.put("total_watched_keys", facts.sums().watched);
    lines.put("total_blocking_keys", facts.sums().blocking_keys);
    lines.put(
        "total_blocking_keys_on_nokey",
        facts.sums().blocking_keys_gone,
    );
}

/// Memory of scripts and functions: the interpreters of all cores, and the texts that all share.
fn scripting(lines: &mut Lines, facts: &Facts<'_>) {
    let scripts = &facts.server.scripts;
    let eval = facts.sums().lua_eval_bytes;
    let functions = facts.sums().lua_function_bytes + facts.server.scripts.stateful_bytes();
    let libraries = scripts.libraries();
    let library_bytes = libraries.bytes() as u64;
    lines.put("used_memory_lua", eval);
    lines.put("used_memory_vm_eval", eval);
    lines.put("used_memory_lua_human", Human(eval));
    lines.put("used_memory_scripts_eval", scripts.bytes());
    lines.put("number_of_cached_scripts", scripts.count());
    lines.put("number_of_functions", libraries.functions());
    lines.put("number_of_libraries", libraries.len());
    lines.put("used_memory_vm_functions", functions);
    lines.put("used_memory_vm_total", eval + functions);
    lines.put("used_memory_vm_total_human", Human(eval + functions));
    lines.put("used_memory_functions", library_bytes);
    lines.bytes("used_memory_scripts", scripts.bytes() + library_bytes);
}

fn memory(lines: &mut Lines, facts: &Facts<'_>) {
    let memory = &facts.memory;
    let allocator = &memory.allocator;
    lines.bytes("used_memory", memory.used);
    lines.bytes("used_memory_rss", memory.resident);
    lines.bytes("used_memory_peak", memory.peak);
    let peak_time = facts.server.observatory.memory_peak_time.load(Relaxed);
    lines.put("used_memory_peak_time", peak_time);
    lines.put(
        "used_memory_peak_perc",
        (Fixed(memory.peak_percentage(), 2), "%"),
    );
    lines.put("used_memory_overhead", memory.overhead());
    lines.put("used_memory_startup", STARTUP_BYTES);
    lines.put("used_memory_dataset", memory.dataset());
    lines.put(
        "used_memory_dataset_perc",
        (Fixed(memory.dataset_percentage(), 2), "%"),
    );
    lines.put("allocator_allocated", allocator.allocated);
    lines.put("allocator_active", allocator.active);
    lines.put("allocator_resident", allocator.resident);
    lines.put("allocator_muzzy", allocator.muzzy);
    lines.bytes("total_system_memory", memory.machine);
    lines.put(
        "cgroup_memory_limit",
        facts.server.cgroup_memory_limit.load(Relaxed),
    );
    scripting(lines, facts);
    lines.bytes("maxmemory", facts.config.maxmemory);
    let source = match (facts.config.maxmemory, facts.config.is_maxmemory_auto()) {
        (_, false) => "config",
        (0, true) => "none",
        (_, true) => "cgroup",
    };
    lines.put("maxmemory_source", source);
    lines.put("maxmemory_policy", facts.config.maxmemory_policy.name());
    for (name, whole, part) in [
        ("allocator_frag", allocator.active, allocator.allocated),
        ("allocator_rss", allocator.resident, allocator.active),
        ("rss_overhead", memory.resident, allocator.resident),
        ("mem_fragmentation", memory.resident, memory.used),
    ] {
        let (times, bytes) = ratio(whole, part);
        lines.put_joined(name, "_ratio", Fixed(times, 2));
        lines.put_joined(name, "_bytes", bytes);
    }
    let links = &facts.server.replication;
    let beyond = links.beyond_backlog_bytes.load(Relaxed);
    lines.put("mem_not_counted_for_evict", facts.server.uncounted_memory());
    lines.put("mem_replication_backlog", memory.backlog);
    lines.put("mem_total_replication_buffers", memory.backlog + beyond);
    lines.put("mem_replica_full_sync_buffer", 0); // the primary buffers writes during a full sync
    lines.put("mem_clients_slaves", memory.replicas);
    lines.put("mem_clients_normal", memory.clients);
    lines.put("mem_clients_normal_shared", facts.sums().output_shared);
    lines.put("mem_clients_normal_unshared", facts.sums().output_unshared);
    for (name, bytes) in [
        ("output_buffer", &links.migration_unsent_bytes),
        ("input_buffer", &links.migration_unapplied_bytes),
        ("input_buffer_peak", &links.migration_unapplied_peak),
    ] {
        lines.put_joined("mem_cluster_slot_migration_", name, bytes.load(Relaxed));
    }
    let cluster_links = links.cluster_link_bytes.load(Relaxed);
    lines.put("mem_cluster_links", cluster_links);
    let queued = facts.server.persistence.log.buffered_memory();
    lines.put("mem_aof_buffer", queued);
    lines.put(
        "mem_allocator",
        slotwise_foundation::base::allocator::name(),
    );
    lines.put("mem_overhead_db_hashtable_rehashing", 0); // tables grow without a second copy
    let defrag_effort = facts
        .server
        .observatory
        .max(|core| core.defrag_effort.get());
    lines.put("active_defrag_running", defrag_effort);
    lines.put("lazyfree_pending_objects", facts.sums().garbage);
    lines.put("lazyfreed_objects", facts.sums().lazy_freed);
    lines.put(
        "mem_replication_unmerged",
        links.unmerged_bytes.load(Relaxed),
    );
    let in_flight = facts.server.observatory.in_flight_memory().min(memory.used);
    lines.put("mem_stored", memory.used - in_flight);
    lines.put("mem_in_flight", in_flight);
    lines.put("mem_in_flight_limit", facts.config.in_flight_allowance());
    lines.put("mem_in_flight_waits", facts.sums().in_flight_waits);
    for (name, bytes) in memory.outside_used_memory(facts.sums()) {
        lines.put(name, bytes);
    }
}

fn persistence(lines: &mut Lines, facts: &Facts<'_>) {
    let snapshots = &*facts.server.persistence;
    let loading = snapshots.loading.blocks_data();
    lines.put("loading", u8::from(loading));
    lines.put("async_loading", u8::from(snapshots.loading.is_async()));
    let saves = &snapshots.saves;
    // Read first: if the save has ended, the fields below show its result.
    let under_way = saves.under_way();
    let is_saving = matches!(under_way, Some((purpose, _)) if purpose != Purpose::Rewrite);
    let (copied, (done, total)) = match &under_way {
        Some((_, feed)) => (feed.copied(), feed.progress()),
        None => (0, (0, 0)),
    };
    lines.put("current_cow_peak", copied);
    lines.put("current_cow_size", copied);
    lines.put("current_cow_size_age", 0);
    let share = 100.0 * done as f64 / total.max(1) as f64;
    lines.put("current_fork_perc", Fixed(share, 2));
    lines.put("current_save_keys_processed", done);
    lines.put("current_save_keys_total", total);
    lines.put(
        "rdb_changes_since_last_save",
        snapshots.unsaved(facts.sums().changes),
    );
    lines.put("rdb_bgsave_in_progress", u8::from(is_saving));
    lines.put("rdb_last_save_time", snapshots.saved_at.load(Relaxed));
    let status = if saves.has_failed() { "err" } else { "ok" };
    lines.put("rdb_last_bgsave_status", status);
    lines.put("rdb_last_bgsave_time_sec", saves.last_seconds());
    let seconds = under_way
        .filter(|_| is_saving)
        .map_or(-1, |(_, feed)| feed.began().elapsed().as_secs() as i64);
    lines.put("rdb_current_bgsave_time_sec", seconds);
    lines.put("rdb_saves", snapshots.begun.load(Relaxed));
    lines.put("rdb_saves_consecutive_failures", saves.failures());
    lines.put("rdb_last_cow_size", saves.copied.load(Relaxed));
    lines.put(
        "rdb_last_load_keys_expired",
        snapshots.keys_expired.load(Relaxed),
    );
    lines.put(
        "rdb_last_load_keys_loaded",
        snapshots.keys_loaded.load(Relaxed),
    );
    let log = &snapshots.log;
    let rewrites = &log.rewrites;
    let is_wanted = facts.config.appendonly;
    lines.put("aof_enabled", u8::from(is_wanted));
    // BGSAVE is refused until the rewrite's snapshot has ended too.
    let under_way =
        rewrites.is_under_way() || matches!(saves.under_way(), Some((Purpose::Rewrite, _)));
    lines.put("aof_rewrite_in_progress", u8::from(under_way));
    lines.put("aof_rewrite_scheduled", u8::from(rewrites.is_scheduled()));
    lines.put(
        "backup_in_progress",
        u8::from(facts.server.persistence.backup().state.is_running()),
    );
    lines.put("aof_last_rewrite_time_sec", rewrites.last_seconds());
    lines.put(
        "aof_current_rewrite_time_sec",
        rewrites.seconds(facts.steady_ms),
    );
    let outcome = if log.health.has_last_rewrite_failed() {
        "err"
    } else {
        "ok"
    };
    lines.put("aof_last_bgrewrite_status", outcome);
    lines.put("aof_rewrites", rewrites.begun.load(Relaxed));
    lines.put(
        "aof_rewrites_consecutive_failures",
        log.health.rewrite_failures(),
    );
    let well = log.trouble().is_none();
    lines.put("aof_last_write_status", if well { "ok" } else { "err" });
    lines.all(&[
        ("aof_last_cow_size", "0"),
        ("module_fork_in_progress", "0"),
        ("module_fork_last_cow_size", "0"),
    ]);
    if log.on.load(Relaxed) {
        lines.put("aof_current_size", facts.server.aof_bytes());
        lines.put("aof_base_size", log.base_bytes.load(Relaxed));
        lines.put("aof_pending_rewrite", u8::from(rewrites.is_scheduled()));
        lines.put(
            "aof_buffer_length",
            facts.sums().log_buffer + log.journal.queued_bytes() as u64,
        );
        lines.put("aof_pending_bio_fsync", log.pending_syncs.load(Relaxed));
        lines.put("aof_delayed_fsync", log.delayed_syncs.load(Relaxed));
        lines.put(
            "aof_recoverable_since_ms",
            log.recoverable_since_ms.load(Relaxed),
        );
    }
    if loading {
        loading_progress(lines, facts, snapshots);
    }
}

/// How far loading has come, and when it will end at this rate.
fn loading_progress(lines: &mut Lines, facts: &Facts<'_>, snapshots: &Status) {
    let started = snapshots.load_started_at.load(Relaxed);
    let total = snapshots.load_total.load(Relaxed);
    let done = snapshots.load_done.load(Relaxed).min(total);
    let elapsed = (facts.now_us / 1_000_000 - started).max(0) as u64;
    let left = if done == 0 {
        1
    } else {
        (u128::from(elapsed) * u128::from(total - done) / u128::from(done)) as u64
    };
    lines.put("loading_start_time", started);
    lines.put("loading_total_bytes", total);
    lines.put(
        "loading_rdb_used_mem",
        snapshots.load_used_memory.load(Relaxed),
    );
    lines.put("loading_loaded_bytes", done);
    let share = 100.0 * done as f64 / total.max(1) as f64;
    lines.put("loading_loaded_perc", Fixed(share, 2));
    lines.put("loading_eta_seconds", left);
}

fn stats(lines: &mut Lines, facts: &Facts<'_>) {
    let server = facts.server;
    let rate = facts.rate();
    lines.put("total_connections_received", facts.sums().accepted);
    lines.put("total_commands_processed", facts.sums().processed);
    lines.put("instantaneous_ops_per_sec", rate.commands);
    let (bytes_in, bytes_out) = server.net_bytes();
    lines.put("total_net_input_bytes", bytes_in);
    lines.put("total_net_output_bytes", bytes_out);
    let links = &server.replication;
    lines.put("total_net_repl_input_bytes", links.bytes_in.load(Relaxed));
    lines.put("total_net_repl_output_bytes", links.bytes_out.load(Relaxed));
    for (name, kb) in [
        ("instantaneous_input_kbps", rate.kb_in),
        ("instantaneous_output_kbps", rate.kb_out),
        ("instantaneous_input_repl_kbps", rate.repl_kb_in),
        ("instantaneous_output_repl_kbps", rate.repl_kb_out),
    ] {
        lines.put(name, Fixed(kb, 2));
    }
    lines.put("rejected_connections", facts.sums().refused);
    lines.put("sync_full", links.syncs_full.load(Relaxed));
    lines.put("sync_partial_ok", links.syncs_partial.load(Relaxed));
    lines.put(
        "sync_partial_err",
        links.syncs_partial_refused.load(Relaxed),
    );
    lines.put("expired_subkeys", facts.sums().expired_fields);
    lines.put("expired_subkeys_active", facts.sums().expired_fields_active);
    lines.put("expired_keys", facts.sums().expired);
    lines.put("expired_keys_active", facts.sums().expired_active);
    // The control core expires nothing.
    let shards = server.observatory.cores().len().saturating_sub(1).max(1);
    let stale = facts.sums().expired_stale as f64 / 100.0 / shards as f64;
    lines.put("expired_stale_perc", Fixed(stale, 2));
    lines.put("expired_time_cap_reached_count", facts.sums().expire_capped);
    lines.put(
        "expire_cycle_cpu_milliseconds",
        facts.sums().expire_us / 1000,
    );
    let lags = server.observatory.cores().iter();
    let lag = lags.map(|core| core.expire_lag_ms.get()).max();
    lines.put("expire_lag_milliseconds", lag.unwrap_or(0));
    lines.put("evicted_keys", facts.sums().evicted);
    lines.put("evicted_clients", facts.sums().evicted_clients);
    lines.put("evicted_scripts", server.scripts.evicted());
    lines.put(
        "client_query_buffer_limit_disconnections",
        facts.sums().input_limit_closed,
    );
    lines.put(
        "client_output_buffer_limit_disconnections",
        facts.sums().output_limit_closed,
    );
    // Every core counts the time when it is awake; one that slept has missed some.
    let now_ms = facts.steady_ms;
    let exceeded = |of: fn(&CoreCounters, i64) -> u64| {
        server
            .observatory
            .cores()
            .iter()
            .map(|core| of(core, now_ms))
            .max()
            .unwrap_or(0)
    };
    let current = exceeded(
        |core, now_ms| match core.eviction_exceeding_since_ms.get() {
            0 => 0,
            since => (now_ms as u64).saturating_sub(since),
        },
    );
    let limit = facts.config.maxmemory;
    let current = if limit > 0 && facts.memory.used > limit {
        current
    } else {
        0
    };
    let past = exceeded(|core, _| core.eviction_exceeded_ms.get());
    lines.put("total_eviction_exceeded_time", past + current);
    lines.put("current_eviction_exceeded_time", current);
    lines.put("keyspace_hits", facts.sums().hits);
    lines.put("keyspace_misses", facts.sums().misses);
    slow_stats(lines, facts);
    // Every core knows of all subscriptions.
    let known = server.observatory.core(0);
    lines.put("pubsub_channels", known.pubsub_channels.get());
    lines.put("pubsub_patterns", known.pubsub_patterns.get());
    lines.put("pubsubshard_channels", known.pubsub_shard_channels.get());
    lines.all(&[("latest_fork_usec", "0"), ("total_forks", "0")]);
    lines.put("migrate_cached_sockets", facts.sums().migrate_links);
    lines.put("slave_expires_tracked_keys", 0);
    for (name, value) in defrag_stats(&server.observatory, facts.sums()) {
        lines.put(name, value);
    }
    lines.put("tracking_total_keys", facts.sums().tracking_keys);
    lines.put("tracking_total_items", facts.sums().tracking_items);
    lines.put("tracking_total_prefixes", known.tracking_prefixes.get());
    lines.put("unexpected_error_replies", facts.sums().unexpected_errors);
    lines.put("total_error_replies", facts.sums().errors);
    lines.put("dump_payload_sanitizations", 0);
    lines.put("total_reads_processed", facts.sums().reads);
    lines.put("total_writes_processed", facts.sums().writes);
    lines.all(&[
        ("io_threaded_reads_processed", "0"),
        ("io_threaded_writes_processed", "0"),
        ("io_threaded_total_prefetch_batches", "0"),
        ("io_threaded_total_prefetch_entries", "0"),
        ("reply_buffer_shrinks", "0"),
        ("reply_buffer_expands", "0"),
    ]);
    lines.put("eventloop_cycles", facts.sums().turns);
    lines.put("eventloop_duration_sum", facts.sums().busy_ns / 1000);
    let ticks = facts.sums().command_ticks;
    lines.put(
        "eventloop_duration_cmd_sum",
        server.observatory.scale.ns(ticks) / 1000,
    );
    lines.put("instantaneous_eventloop_cycles_per_sec", rate.turns);
    lines.put("instantaneous_eventloop_duration_usec", rate.turn_us);
    lines.put(
        "eventloop_cycles_with_clients_processing",
        facts.sums().reading_turns,
    );
    lines.put("total_client_processing_events", facts.sums().reads);
    let (pipelined, pipelines) = (facts.sums().pipelined, facts.sums().pipelines);
    lines.put("avg_pipeline_length_sum", pipelined);
    lines.put("avg_pipeline_length_cnt", pipelines);
    let mean = pipelined as f64 / pipelines.max(1) as f64;
    lines.put("avg_pipeline_length", Fixed(mean, 2));
    lines.put("acl_access_denied_auth", facts.sums().auth_denied);
    lines.put("acl_access_denied_cmd", facts.sums().command_denied);
    lines.put("acl_access_denied_key", facts.sums().key_denied);
    lines.put("acl_access_denied_channel", facts.sums().channel_denied);
    lines.put(
        "acl_access_denied_tls_cert",
        facts.sums().certificate_denied,
    );
    lines.put("acl_access_denied_db", facts.sums().database_denied);
}

fn replication(lines: &mut Lines, facts: &Facts<'_>) {
    super::replication::write(lines, facts.replication, facts.config);
    if facts
        .replication
        .is_some_and(|report| report.link.is_some())
    {
        let stats = *facts.server.observatory.primary_link();
        stats.write(lines, facts.steady_ms);
    }
}

fn cpu(lines: &mut Lines, facts: &Facts<'_>) {
    // The kernel adds up all threads, so only this section asks.
    let times = [system::cpu_time(Whose::Process), facts.cpu[0], facts.cpu[1]];
    for (suffix, time) in ["", "_children", "_main_thread"].iter().zip(times) {
        lines.put_joined("used_cpu_sys", suffix, Fixed(time.system.as_secs_f64(), 6));
        lines.put_joined("used_cpu_user", suffix, Fixed(time.user.as_secs_f64(), 6));
    }
}

fn slow_stats(lines: &mut Lines, facts: &Facts<'_>) {
    let mut all = super::slowlog::SlowTotals::default();
    for slow in facts.server.observatory.slow_totals().values() {
        all.merge(slow);
    }
    lines.put("slowlog_commands_count", all.count);
    lines.put("slowlog_commands_time_ms_max", Fixed(all.max_ms, 2));
    lines.put("slowlog_commands_time_ms_sum", Fixed(all.sum_ms, 2));
}

fn command_stats(lines: &mut Lines, facts: &Facts<'_>) {
    // Parsers that were written for earlier versions may expect exactly five values.
    let is_redis_8_8 =
        facts.config.compat_version == slotwise_foundation::config::CompatVersion::Redis8_8;
    let slow_totals = facts.server.observatory.slow_totals();
    for (index, (name, total)) in facts
        .commands
        .iter()
        .zip(facts.command_totals())
        .enumerate()
    {
        let CommandTotals {
            calls,
            ticks,
            rejected,
            failed,
            ..
        } = *total;
        if calls == 0 && rejected == 0 && failed == 0 {
            continue;
        }
        let us = facts.server.observatory.scale.ns(ticks) / 1000;
        let us_per_call = if calls == 0 {
            0.0
        } else {
            us as f64 / calls as f64
        };
        let slow = slow_totals.get(&index).filter(|_| is_redis_8_8);
        let slow = slow.map_or_else(String::new, |it| {
            format!(
                ",slowlog_count={},slowlog_time_ms_sum={:.2},slowlog_time_ms_max={:.2}",
                it.count, it.sum_ms, it.max_ms
            )
        });
        lines.put(
            &format!("cmdstat_{}", plain(name)),
            format_args!(
                "calls={calls},usec={us},usec_per_call={us_per_call:.2},rejected_calls={rejected},failed_calls={failed}{slow}"
            ),
        );
    }
}

/// A name that a script or `rename-command` has made up, without the signs that end a name or begin a heading.
pub(super) fn plain(name: &str) -> String {
    name.replace(['#', ':', '\n', '\r'], "_")
}

fn error_stats(lines: &mut Lines, facts: &Facts<'_>) {
    let mut total = BTreeMap::new();
    for core in facts.server.observatory.cores() {
        core.error_kinds.add_to(&mut total);
    }
    for (code, count) in total {
        lines.put(
            &format!("errorstat_{}", plain(&String::from_utf8_lossy(&code))),
            format!("count={count}"),
        );
    }
}

/// The core of each shard is an I/O thread: it serves its own clients.
fn threads(lines: &mut Lines, facts: &Facts<'_>) {
    let cores = facts.server.observatory.cores();
    let rows = cores[..cores.len() - 1].iter().zip(0..);
    lines.table(
        ["io_thread_", ":clients=", ",reads=", ",writes="],
        rows.map(|(core, index)| [index, core.clients(), core.reads.get(), core.writes.get()]),
    );
}

/// Not in Redis: one line for each shard, and one for the control core.
fn debug(lines: &mut Lines, facts: &Facts<'_>) {
    let server = facts.server;
    let worst = |of: fn(&CoreCounters) -> u64| -> u64 {
        server.observatory.cores().iter().map(of).max().unwrap_or(0)
    };
    lines.put("eventloop_duration_aof_sum", facts.sums().log_ns / 1000);
    lines.put("eventloop_duration_cron_sum", facts.sums().cron_ns / 1000);
    lines.put(
        "eventloop_duration_max",
        worst(|core| core.longest_turn_ns.get()) / 1000,
    );
    lines.put(
        "eventloop_cmd_per_cycle_max",
        worst(|core| core.commands_of_turn_max.get()),
    );
}

fn shards(lines: &mut Lines, facts: &Facts<'_>) {
    let cores = facts.server.observatory.cores();
    let shards = cores.len().saturating_sub(1);
    lines.put("shards", shards);
    for (index, core) in cores.iter().enumerate() {
        let name = if index < shards {
            format!("shard{index}")
        } else {
            "control".to_string()
        };
        let keys: u64 = core.keys.iter().map(super::Counter::get).sum();
        lines.put(
            &name,
            format!(
                "keys={keys},memory={},connections={},ops={},remote_ops={},borrowed_ops={},transactions={},waits={},\
                 key_waits={},lends={},lent_usec={},scripts_again={},batches={},turns={},sleeps={},enters={},longest_turn_usec={},\
                 busy_usec={},taken_over={}",
                match index < shards {
                    true => keys * core.key_bytes.get(),
                    false => (core.allocated.get() as i64).max(0) as u64,
                },
                core.clients(),
                core.processed.get(),
                core.remote.get(),
                core.borrowed.get(),
                core.transactions.get(),
                core.waits.get(),
                core.key_waits.get(),
                core.lends.get(),
                core.lent_ns.get() / 1000,
                core.scripts_again.get(),
                core.batches.get(),
                core.turns.get(),
                core.sleeps.get(),
                core.enters.get(),
                core.longest_turn_ns.get() / 1000,
                core.busy_ns.get() / 1000,
                core.taken_over.get(),
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(words: &[&str]) -> Vec<Section> {
        sections(
            words
                .iter()
                .map(|word| word.as_bytes())
                .collect::<Vec<_>>()
                .into_iter(),
        )
    }

    #[test]
    fn words_choose_sections_and_unknown_ones_choose_none() {
        assert_eq!(
            names(&["KEYSPACE", "server", "nonsense"]),
            [Server, Keyspace]
        );
        assert_eq!(names(&["nonsense"]), []);
        let default = names(&[]);
        assert_eq!(default, names(&["default"]));
        assert!(default.contains(&Modules) && !default.contains(&Commandstats));
        let all = names(&["all"]);
        assert!(default.iter().all(|section| all.contains(section)));
        assert!(!all.contains(&Search) && all.contains(&Commandstats) && all.contains(&Shards));
        assert!(all.contains(&Execution) && !default.contains(&Execution));
        // All except those that have to be named.
        assert_eq!(names(&["everything"]).len(), SECTIONS.len() - 1);
        assert_eq!(names(&["debug"]), [Debug]);
        assert!(names(&["commandstats", "default"]).len() == default.len() + 1);
    }

    #[test]
    fn fields_come_from_the_counters_of_all_cores() {
        let server = ServerState::new(2, 3, 16, 1_700_000_000_000, "f".repeat(40));
        let config = Config::default();
        for index in 0..2 {
            let core = server.observatory.core(index);
            core.processed.add(5);
            core.connected.set(2);
            core.keys[3].set(10);
            core.expires[3].set(4);
            core.databases_used.set(4);
            core.mean_expiry_ms[3].set(1_700_000_090_000 + 1000 * (index as u64 + 1));
            server.observatory.set_allocated(index, 1024 * 1024);
            core.commands[1].ran(
                server.observatory.scale.ticks(2_000_000),
                server.observatory.scale,
                true,
            );
            core.error_kinds.count(b"WRONGTYPE");
        }
        server.observatory.core(0).commands[2].rejected.add(1);
        let mut facts = Facts::now(
            &server,
            &config,
            &["get", "set", "client|id"],
            (1_700_000_090_000_000, 1_700_000_090_000),
        );
        facts.memory.resident = 4 << 20;
        let text = render(&names(&["everything"]), &facts);
        for line in [
            "redis_version:8.8.0",
            "server_name:slotwise",
            "uptime_in_seconds:90",
            "connected_clients:4",
            "used_memory:2097152",
            "used_memory_human:2.00M",
            "mem_fragmentation_ratio:2.00",
            "total_commands_processed:10",
            "repl_backlog_size:1048576",
            "errorstat_WRONGTYPE:count=2",
            "cmdstat_client|id:calls=0,usec=0,usec_per_call=0.00,rejected_calls=1,failed_calls=0",
            "db3:keys=20,expires=8,avg_ttl=1500,subexpiry=0",
            "cluster_enabled:0",
            "shards:2",
        ] {
            assert!(
                text.contains(&format!("\r\n{line}\r\n")),
                "{line} is missing in\n{text}"
            );
        }
        assert!(text.contains("cmdstat_set:calls=2,usec="));
        assert!(text.contains("latency_percentiles_usec_set:p50="));
        assert!(text.starts_with("# Server\r\n") && text.contains("\r\n\r\n# Clients\r\n"));
    }

    #[test]
    fn bytes_for_people_have_two_digits_behind_the_point() {
        assert_eq!(human(0), "0B");
        assert_eq!(human(1023), "1023B");
        assert_eq!(human(1536), "1.50K");
        assert_eq!(human(5 << 30), "5.00G");
    }
}
