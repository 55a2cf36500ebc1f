//! [`Config`]: the configuration in force, with a typed field for each directive that code reads.
//!
//! A `Config` never changes. CONFIG SET builds another one (`set.rs`), and whoever holds an `Arc` of the old one goes
//! on reading consistent values until it takes the new one. The fields are a projection of the values behind CONFIG
//! GET, made once when the `Config` is built, so that hot code reads a number and not a name.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use super::choice::{
    AppendFsync, ChannelDefault, CompatVersion, DisklessLoad, EndpointType, IoBackend, LogFormat,
    LogLevel, LogTimestampFormat, MaxmemoryPolicy, OnOom, OnTimeout, OomScoreAdj, Pin,
    PropagationErrors, ProtectedAction, ProtectedMode, RdbVersion, RebalanceMode, SnapshotFiles,
    Supervised, SyslogFacility, TlsAuthClients, TlsAuthClientsUser,
};
use super::directive::{self, Directive};
use super::special::{
    BufferLimits, SHUTDOWN_FAILOVER, SHUTDOWN_FORCE, SHUTDOWN_NOSAVE, SHUTDOWN_NOW, SHUTDOWN_SAFE,
    SHUTDOWN_SAVE, SLOT_STATS_CPU, SLOT_STATS_NET,
};
use super::table::timeseries::DefaultRule;
use super::value::{Kind, Value};
use crate::config::Scorer;
use crate::config::timeseries::DuplicatePolicy;

/// `maxmemory auto` stands for this share of the cgroup's memory limit. The rest is left for buffers and the program itself.
pub const AUTO_MAXMEMORY_PERCENT: u64 = 80;

/// A command that goes by another name (`rename-command`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RenamedCommand {
    /// The name in the table of commands, in lower case.
    pub command: String,
    /// The name that clients must use; `None` when nobody can call it any more.
    pub new_name: Option<String>,
}

/// Memory for all clients together (`maxmemory-clients`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientMemory {
    /// This many bytes; 0 means no limit.
    Bytes(u64),
    /// This part of `maxmemory`, from 1 to 100.
    Percent(u8),
}

/// How the server stops (SHUTDOWN, `shutdown-on-sigterm`, `shutdown-on-sigint`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShutdownWay {
    /// Whether a snapshot is written first; unless said, when there are save points.
    pub save: Option<bool>,
    /// Without waiting for replicas.
    pub now: bool,
    /// Also when the snapshot cannot be written.
    pub force: bool,
    /// Not while this cluster node owns slots, unless `force`.
    pub safe: bool,
    /// A cluster primary first hands over to a replica.
    pub failover: bool,
}

/// The optional metrics that CLUSTER SLOT-STATS reports (`cluster-slot-stats-enabled`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlotMetrics {
    /// CPU time.
    pub cpu: bool,
    /// Bytes received and sent.
    pub net: bool,
}

/// How a field is made from a value. The types agree because the table says which type a directive has; the test
/// `every_honoured_directive_has_a_field` builds them all, at both bounds.
trait FromValue: Sized {
    fn from_value(value: &Value) -> Option<Self>;
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<$type> {
                match value {
                    Value::Number(number) => <$type>::try_from(*number).ok(),
                    Value::Memory(bytes) | Value::DerivedMemory(bytes) => <$type>::try_from(*bytes).ok(),
                    Value::Events(bits) => <$type>::try_from(*bits).ok(),
                    _ => None,
                }
            }
        }
    )*};
}
numbers!(u8, u16, u32, u64, usize, i32, i64);

macro_rules! enums {
    ($($type:ty),*) => {$(
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<$type> {
                if let Value::Choice(code) = value { Some(<$type>::from_code(*code)) } else { None }
            }
        }
    )*};
}
enums!(
    AppendFsync,
    ChannelDefault,
    DisklessLoad,
    EndpointType,
    IoBackend,
    LogFormat,
    LogLevel,
    LogTimestampFormat,
    MaxmemoryPolicy,
    OnOom,
    OnTimeout,
    Scorer,
    OomScoreAdj,
    Pin,
    PropagationErrors,
    ProtectedAction,
    ProtectedMode,
    SnapshotFiles,
    CompatVersion,
    RdbVersion,
    RebalanceMode,
    Supervised,
    SyslogFacility,
    TlsAuthClients,
    TlsAuthClientsUser
);

macro_rules! variants {
    ($($type:ty: $pattern:pat => $result:expr),* $(,)?) => {$(
        impl FromValue for $type {
            fn from_value(value: &Value) -> Option<$type> {
                if let $pattern = value { Some($result) } else { None }
            }
        }
    )*};
}
variants! {
    f64: Value::Text(text) => crate::base::number::parse_f64(text)?,
    SlotMetrics: Value::Choice(flags) => SlotMetrics { cpu: flags & SLOT_STATS_CPU != 0, net: flags & SLOT_STATS_NET != 0 },
    Vec<u8>: Value::Text(text) => text.clone(),
    String: Value::Text(text) => String::from_utf8_lossy(text).into_owned(),
    PathBuf: Value::Text(text) => PathBuf::from(OsString::from_vec(text.clone())),
    Option<PathBuf>: Value::Text(text) => (!text.is_empty()).then(|| OsString::from_vec(text.clone()).into()),
    Vec<String>: Value::Addresses(all) => all.iter().map(|one| String::from_utf8_lossy(one).into_owned()).collect(),
    Vec<(u64, u64)>: Value::SavePoints(points) => points.clone(),
    [BufferLimits; 3]: Value::BufferLimits(limits) => *limits,
    [i32; 3]: Value::OomValues(values) => *values,
    Option<(Vec<u8>, u16)>: Value::Primary(primary) => primary.clone(),
    Vec<f64>: Value::Percentiles(percentiles) => percentiles.clone(),
    DuplicatePolicy: Value::Choice(index) => DuplicatePolicy::ALL.get(usize::from(*index))?.0,
    Vec<DefaultRule>: Value::Text(text) => DefaultRule::parse_list(text)?,
}

impl FromValue for bool {
    fn from_value(value: &Value) -> Option<bool> {
        match value {
            Value::YesNo(yes) => Some(*yes),
            Value::Choice(flags) => Some(*flags != 0),
            _ => None,
        }
    }
}

impl FromValue for ShutdownWay {
    fn from_value(value: &Value) -> Option<ShutdownWay> {
        let Value::Choice(flags) = value else {
            return None;
        };
        let save = match (flags & SHUTDOWN_SAVE != 0, flags & SHUTDOWN_NOSAVE != 0) {
            (false, false) => None,
            (save, _) => Some(save),
        };
        Some(ShutdownWay {
            save,
            now: flags & SHUTDOWN_NOW != 0,
            force: flags & SHUTDOWN_FORCE != 0,
            safe: flags & SHUTDOWN_SAFE != 0,
            failover: flags & SHUTDOWN_FAILOVER != 0,
        })
    }
}

impl FromValue for ClientMemory {
    fn from_value(value: &Value) -> Option<ClientMemory> {
        match value {
            Value::Memory(bytes) => Some(ClientMemory::Bytes(*bytes)),
            Value::Percent(percent) => Some(ClientMemory::Percent(*percent)),
            _ => None,
        }
    }
}

macro_rules! fields {
    ($($(#[$doc:meta])* $field:ident: $type:ty = $name:literal;)*) => {
        /// The configuration in force. See the head of this file.
        #[derive(Clone, Debug)]
        pub struct Config {
            /// One value for each directive of [`directive::all`], in the same order.
            values: Vec<Value>,
            /// Commands that go by another name.
            pub renamed_commands: Vec<RenamedCommand>,
            $($(#[$doc])* pub $field: $type,)*
        }

        impl Config {
            /// The directives that have a field.
            pub const FIELDS: &'static [&'static str] = &[$($name),*];

            pub(super) fn from_values(values: Vec<Value>, renamed_commands: Vec<RenamedCommand>) -> Config {
                assert_eq!(values.len(), directive::all().len(), "one value for each directive");
                Config { $($field: project(&values, $name),)* renamed_commands, values }
            }
        }
    };
}

fn project<T: FromValue>(values: &[Value], name: &str) -> T {
    let place = directive::find(name.as_bytes()).expect("fields bear the names of directives");
    T::from_value(&values[place])
        .expect("the table gives each directive a type and bounds that fit its field")
}

fields! {
    /// Addresses to listen on; `*` and `::*` mean all of a family, a `-` in front that the address may be missing.
    bind: Vec<String> = "bind";
    /// TCP port; 0 means no TCP at all.
    port: u16 = "port";
    /// Which clients are served while the default user has no password.
    protected_mode: ProtectedMode = "protected-mode";
    /// Length of the queue of connections not yet accepted.
    tcp_backlog: i32 = "tcp-backlog";
    /// Seconds between keep-alive probes; 0 means none.
    tcp_keepalive_seconds: u32 = "tcp-keepalive";
    /// Seconds after which an idle client is closed; 0 means never.
    timeout_seconds: u32 = "timeout";
    /// Port of the metrics and the page; 0 for none.
    http_port: u16 = "http-port";
    /// The addresses where they are served.
    http_bind: Vec<String> = "http-bind";
    /// Path of the unix socket, if any.
    unixsocket: Option<PathBuf> = "unixsocket";
    /// Mode of the unix socket; 0 leaves it to the umask.
    unixsocketperm: u32 = "unixsocketperm";

    /// Group of the unix socket; empty for the process's.
    unixsocketgroup: String = "unixsocketgroup";
    /// Where the server runs, as clients ask INFO for it.
    availability_zone: String = "availability-zone";

    /// Number of shards; 0 derives it from the CPUs and the memory.
    shards: u32 = "shards";
    /// Whether each shard is tied to a CPU of its own when there are enough.
    pin: Pin = "pin";
    /// CPUs to use, as in `0-3,6`; empty means those of the affinity mask.
    server_cpulist: String = "server_cpulist";
    /// What moves bytes between clients and the server.
    io_backend: IoBackend = "io-backend";
    /// Whether clients move between cores, as there are CPUs for these.
    move_clients: bool = "move-clients";
    /// Whether a core may run a small batch on the shard of a sleeping core.
    borrow: bool = "borrow";

    /// Connections at most.
    maxclients: u32 = "maxclients";
    /// Which keyspace events are published, as the bits that Redis gives the letters; 0 means none.
    notify_keyspace_events: u32 = "notify-keyspace-events";
    /// Keys that are remembered for tracking clients at most; 0 means no limit.
    tracking_table_max_keys: u64 = "tracking-table-max-keys";
    /// Bytes of unread replies: for normal clients, replicas and subscribers.
    client_output_buffer_limit: [BufferLimits; 3] = "client-output-buffer-limit";
    /// Bytes of one client's unfinished input at most.
    client_query_buffer_limit: u64 = "client-query-buffer-limit";
    /// Bytes of one argument at most.
    proto_max_bulk_len: u64 = "proto-max-bulk-len";
    /// Bytes of a request's reply or temporary results at most; 0 derives it from the other limits.
    request_memory_limit: u64 = "request-memory-limit";
    /// The memory in flight from which requests get backpressure; 0 derives it from the other limits.
    in_flight_memory_limit: u64 = "in-flight-memory-limit";
    /// Memory for all clients together.
    maxmemory_clients: ClientMemory = "maxmemory-clients";

    /// Number of databases.
    databases: u32 = "databases";
    /// Bytes of memory before eviction begins; 0 means no limit.
    maxmemory: u64 = "maxmemory";
    /// Idle values are compressed.
    value_compression: bool = "value-compression";
    /// The directory of the disk tier, if that is on.
    tier_dir: Option<PathBuf> = "tier-dir";
    /// The size of its file.
    tier_max_size: u64 = "tier-max-size";
    /// Smaller values never become cold.
    tier_min_value_size: u64 = "tier-min-value-size";
    /// For tests: the values of each command become cold after it.
    tier_stress: bool = "tier-stress";
    /// For tests: microseconds that are added to each read from the disk tier.
    tier_read_delay_us: u64 = "tier-read-delay";
    /// For tests: up to this many documents are deleted atomically with their search index.
    atomic_drop_max: u64 = "atomic-drop-max";
    /// What is evicted.
    maxmemory_policy: MaxmemoryPolicy = "maxmemory-policy";
    /// Keys looked at to find one to evict.
    maxmemory_samples: u32 = "maxmemory-samples";
    /// Whether the stream says UNLINK of what is evicted, rather than DEL.
    lazyfree_lazy_eviction: bool = "lazyfree-lazy-eviction";
    /// The same for what has expired.
    lazyfree_lazy_expire: bool = "lazyfree-lazy-expire";
    /// The same for what a command has deleted that is no DEL itself.
    lazyfree_lazy_server_del: bool = "lazyfree-lazy-server-del";
    /// How much time eviction may take, 0 to 100.
    maxmemory_eviction_tenacity: u8 = "maxmemory-eviction-tenacity";
    /// How many hits saturate the LFU counter.
    lfu_log_factor: u32 = "lfu-log-factor";
    /// Minutes after which the LFU counter loses one; 0 means at each look.
    lfu_decay_minutes: u32 = "lfu-decay-time";
    /// Whether the allocator has threads that give unused memory back to the system.
    jemalloc_bg_thread: bool = "jemalloc-bg-thread";
    /// Whether active defragmentation is on.
    activedefrag: bool = "activedefrag";
    /// Fragmented bytes from which it starts.
    active_defrag_ignore_bytes: u64 = "active-defrag-ignore-bytes";
    /// Percent of fragmentation from which it starts.
    active_defrag_threshold_lower: u64 = "active-defrag-threshold-lower";
    /// Percent of fragmentation from which it takes the most time.
    active_defrag_threshold_upper: u64 = "active-defrag-threshold-upper";
    /// Percent of a core's time that it takes at the lower threshold.
    active_defrag_cycle_min: u64 = "active-defrag-cycle-min";
    /// Percent of a core's time that it takes at the upper threshold.
    active_defrag_cycle_max: u64 = "active-defrag-cycle-max";
    /// Microseconds for which it runs before requests are served again.
    active_defrag_cycle_us: u64 = "active-defrag-cycle-us";
    /// Allocations that it examines between two reads of the clock.
    active_defrag_max_scan_fields: usize = "active-defrag-max-scan-fields";
    /// How much time active expiry may take, 1 to 10.
    active_expire_effort: u8 = "active-expire-effort";

    /// Fields of a hash kept as a listpack, at most.
    hash_max_listpack_entries: usize = "hash-max-listpack-entries";
    /// Bytes of a field or value in such a hash, at most.
    hash_max_listpack_value: usize = "hash-max-listpack-value";
    /// Size of a list's nodes: entries when positive, -1 to -5 for 4 KB to 64 KB.
    list_max_listpack_size: i32 = "list-max-listpack-size";
    /// Nodes at each end of a list that stay uncompressed; 0 means all.
    list_compress_depth: u32 = "list-compress-depth";
    /// Members of a set of integers kept as an intset, at most.
    set_max_intset_entries: usize = "set-max-intset-entries";
    /// Members of a set kept as a listpack, at most.
    set_max_listpack_entries: usize = "set-max-listpack-entries";
    /// Bytes of a member in such a set, at most.
    set_max_listpack_value: usize = "set-max-listpack-value";
    /// Members of a sorted set kept as a listpack, at most.
    zset_max_listpack_entries: usize = "zset-max-listpack-entries";
    /// Bytes of a member in such a sorted set, at most.
    zset_max_listpack_value: usize = "zset-max-listpack-value";
    /// Whose order of texts SORT ALPHA follows; empty means the environment's.
    locale_collate: String = "locale-collate";
    /// Bytes a sparse HyperLogLog may have, header included.
    hll_sparse_max_bytes: u64 = "hll-sparse-max-bytes";

    /// Bytes of a stream's node, at most; 0 means no limit.
    stream_node_max_bytes: u64 = "stream-node-max-bytes";
    /// Entries in such a node, at most; 0 means no limit.
    stream_node_max_entries: u64 = "stream-node-max-entries";
    /// Seconds for which a stream remembers what producers have added, unless XCFGSET has told it otherwise.
    stream_idmp_duration: u32 = "stream-idmp-duration";
    /// How much of each producer it remembers.
    stream_idmp_maxsize: u32 = "stream-idmp-maxsize";

    /// The dialect of a query without DIALECT.
    search_default_dialect: u8 = "search-default-dialect";
    /// The timeout of a query without TIMEOUT; 0 for none.
    search_timeout_ms: u64 = "search-timeout";
    /// What a query does then.
    search_on_timeout: OnTimeout = "search-on-timeout";
    /// The last result that FT.SEARCH can return.
    search_max_search_results: usize = "search-max-search-results";
    /// The same for FT.AGGREGATE.
    search_max_aggregate_results: usize = "search-max-aggregate-results";
    /// The most groups of one GROUPBY.
    search_max_aggregate_groups: usize = "search-max-aggregate-groups";
    /// The shortest prefix in a query.
    search_min_prefix: usize = "search-min-prefix";
    /// The most terms to which a prefix or pattern expands.
    search_max_prefix_expansions: usize = "search-max-prefix-expansions";
    /// The shortest word that is stemmed.
    search_min_stem_len: usize = "search-min-stem-len";
    /// The shortest word that is indexed with its phonetic code.
    search_min_phonetic_len: usize = "search-min-phonetic-term-len";
    /// The distance in words between the strings of a JSON array.
    search_multi_text_slop: u32 = "search-multi-text-slop";
    /// The scorer of a query without SCORER.
    search_default_scorer: Scorer = "search-default-scorer";
    /// What a query does while memory is full.
    search_on_oom: OnOom = "search-on-oom";
    /// The divisor of the scorer BM25STD.TANH.
    search_tanh_factor: u32 = "search-bm25std-tanh-factor";
    /// The rows in a read of a cursor without COUNT.
    search_cursor_read_size: usize = "search-cursor-read-size";
    /// The longest idle time of a cursor.
    search_cursor_max_idle_ms: u64 = "search-cursor-max-idle";
    /// The most cursors of an index.
    search_index_cursor_limit: usize = "search-index-cursor-limit";

    /// The default retention of a time series; 0 for none.
    ts_retention_ms: i64 = "ts-retention-policy";
    /// Its default encoding.
    ts_is_compressed: bool = "ts-encoding";
    /// Its default chunk size.
    ts_chunk_bytes: u32 = "ts-chunk-size-bytes";
    /// Its default duplicate policy.
    ts_duplicate_policy: DuplicatePolicy = "ts-duplicate-policy";
    /// The default time difference of IGNORE.
    ts_ignore_time_ms: i64 = "ts-ignore-max-time-diff";
    /// The default value difference of IGNORE.
    ts_ignore_value: f64 = "ts-ignore-max-val-diff";
    /// The rules of a series that is created by adding a sample.
    ts_compaction_policy: Vec<DefaultRule> = "ts-compaction-policy";

    /// The default error rate of a Bloom filter.
    bf_error_rate: f64 = "bf-error-rate";
    /// Its default capacity.
    bf_initial_size: u32 = "bf-initial-size";
    /// Its default expansion; 0 means that it does not scale.
    bf_expansion_factor: u16 = "bf-expansion-factor";
    /// The default bucket size of a cuckoo filter.
    cf_bucket_size: u8 = "cf-bucket-size";
    /// Its default capacity.
    cf_initial_size: u32 = "cf-initial-size";
    /// Its default limit of evictions per insertion.
    cf_max_iterations: u16 = "cf-max-iterations";
    /// Its default expansion; 0 means that it does not scale.
    cf_expansion_factor: u16 = "cf-expansion-factor";
    /// The number of sub-filters from which a cuckoo filter refuses insertions.
    cf_max_expansions: usize = "cf-max-expansions";

    /// The version of Redis that clients are told.
    compat_version: CompatVersion = "compat-version";
    /// Whether the process detaches from its terminal.
    daemonize: bool = "daemonize";
    /// Path of the file with the process id, if any.
    pidfile: Option<PathBuf> = "pidfile";
    /// Who is told that the server is ready.
    supervised: Supervised = "supervised";
    /// The working directory, absolute.
    dir: PathBuf = "dir";
    /// Whether and how the OOM score is set.
    oom_score_adj: OomScoreAdj = "oom-score-adj";
    /// OOM scores of a primary, a replica and a child.
    oom_score_adj_values: [i32; 3] = "oom-score-adj-values";
    /// Whether `ps` shows a title of ours.
    set_proc_title: bool = "set-proc-title";
    /// What it says.
    proc_title_template: String = "proc-title-template";
    /// Whether transparent huge pages are turned off for the process.
    disable_thp: bool = "disable-thp";
    /// Who may change modules.
    enable_module_command: ProtectedAction = "enable-module-command";
    /// Whether the system's log gets our lines too.
    syslog_enabled: bool = "syslog-enabled";
    /// How they are called there.
    syslog_ident: String = "syslog-ident";
    /// What they are taken for there.
    syslog_facility: SyslogFacility = "syslog-facility";
    /// Who may use DEBUG.
    enable_debug_command: ProtectedAction = "enable-debug-command";
    /// Who may change protected directives with CONFIG SET.
    enable_protected_configs: ProtectedAction = "enable-protected-configs";

    /// How much is logged.
    loglevel: LogLevel = "loglevel";
    /// How its lines are made up.
    log_format: LogFormat = "log-format";
    /// How they tell the time.
    log_timestamp_format: LogTimestampFormat = "log-timestamp-format";
    /// Whether lines leave out what clients have sent: keys, arguments.
    hide_user_data_from_log: bool = "hide-user-data-from-log";
    /// Path of the log; `None` means standard output.
    logfile: Option<PathBuf> = "logfile";
    /// Whether a crash writes a report.
    crash_log_enabled: bool = "crash-log-enabled";
    /// Microseconds from which a command enters the slow log; 0 takes all, negative none.
    slowlog_log_slower_than_us: i64 = "slowlog-log-slower-than";
    /// Entries of the slow log at most.
    slowlog_max_len: u64 = "slowlog-max-len";
    /// Arguments that a log entry keeps, including the note about the omitted ones.
    slowlog_entry_max_argc: usize = "slowlog-entry-max-argc";
    /// Bytes that it keeps of each argument.
    slowlog_entry_max_string_len: usize = "slowlog-entry-max-string-len";
    /// SCAN and RANDOMKEY delete expired keys inside transactions and scripts too.
    lazyexpire_nested_arbitrary_keys: bool = "lazyexpire-nested-arbitrary-keys";
    /// Bytes from which a request is logged as large; 0 takes all, negative none.
    commandlog_request_larger_than: i64 = "commandlog-request-larger-than";
    /// Entries of that log at most.
    commandlog_large_request_max_len: u64 = "commandlog-large-request-max-len";
    /// Bytes from which a reply is logged as large; 0 takes all, negative none.
    commandlog_reply_larger_than: i64 = "commandlog-reply-larger-than";
    /// Entries of that log at most.
    commandlog_large_reply_max_len: u64 = "commandlog-large-reply-max-len";
    /// Milliseconds from which an event enters the latency history; 0 means never.
    latency_monitor_threshold_ms: u64 = "latency-monitor-threshold";
    /// Whether latencies are counted by command.
    latency_tracking: bool = "latency-tracking";
    /// The percentiles that INFO latencystats shows.
    latency_tracking_info_percentiles: Vec<f64> = "latency-tracking-info-percentiles";

    /// The default user's password; empty means none.
    requirepass: Vec<u8> = "requirepass";
    /// The file that users are loaded from and saved to.
    aclfile: Option<PathBuf> = "aclfile";
    /// Which channels a new user may use.
    acl_pubsub_default: ChannelDefault = "acl-pubsub-default";
    /// Entries of the log of denials at most.
    acllog_max_len: u64 = "acllog-max-len";

    /// Whether strings in snapshots are compressed.
    rdbcompression: bool = "rdbcompression";
    /// Whether snapshots bear a checksum, and whether it is verified.
    rdbchecksum: bool = "rdbchecksum";
    /// Load a snapshot even if index definitions or other auxiliary module data are lost.
    rdb_skip_unsupported_module_data: bool = "rdb-skip-unsupported-module-data";
    /// Whether a snapshot goes to the disk bit by bit as it is written.
    rdb_save_incremental_fsync: bool = "rdb-save-incremental-fsync";
    /// Microseconds that the writer of a snapshot waits for each key.
    rdb_key_save_delay_us: i64 = "rdb-key-save-delay";
    /// Whether writes are refused when the last snapshot has failed.
    stop_writes_on_bgsave_error: bool = "stop-writes-on-bgsave-error";
    /// The memory of a background snapshot for each shard; zero to derive the total.
    snapshot_memory_limit: u64 = "snapshot-memory-limit";
    /// Bytes for each shard that may wait to be written to its log before commands that write are refused.
    aof_buffer_limit: u64 = "aof-buffer-limit";
    /// Whether shards write snapshots into one file.
    snapshot_files: SnapshotFiles = "snapshot-files";
    /// In which version of the format snapshots are written.
    rdb_version: RdbVersion = "rdb-version";
    /// What SIGTERM stops the server with.
    shutdown_on_sigterm: ShutdownWay = "shutdown-on-sigterm";
    /// What SIGINT stops the server with.
    shutdown_on_sigint: ShutdownWay = "shutdown-on-sigint";
    /// Microseconds that loading waits after each key; of a negative number, one after so many keys. For tests.
    key_load_delay_us: i32 = "key-load-delay";
    /// Name of the snapshot's file, in the working directory.
    dbfilename: String = "dbfilename";
    /// Whether every change is written to the append-only files.
    appendonly: bool = "appendonly";
    /// What the names of the append-only files begin with.
    appendfilename: String = "appendfilename";
    /// Their directory, within the working directory.
    appenddirname: String = "appenddirname";
    /// The directory of BACKUP, within the working directory.
    backupdirname: String = "backupdirname";
    /// Seconds after which a sealed backup is deleted; 0 for never.
    backup_sealed_ttl_s: i64 = "backup-sealed-ttl";
    /// A backup to restore at startup, as `aof:PATH` or `rdb:PATH`; empty for none.
    preload_file: String = "preload-file";
    /// When what is written to them is on disk.
    appendfsync: AppendFsync = "appendfsync";
    /// Whether no sync is asked for while they are rewritten or a snapshot is.
    no_appendfsync_on_rewrite: bool = "no-appendfsync-on-rewrite";
    /// Growth in percent after which they are rewritten; 0 means never.
    auto_aof_rewrite_percentage: u64 = "auto-aof-rewrite-percentage";
    /// Bytes below which they are not rewritten by themselves.
    auto_aof_rewrite_min_size: u64 = "auto-aof-rewrite-min-size";
    /// Whether a start goes on when a file ends within a command.
    aof_load_truncated: bool = "aof-load-truncated";
    /// Startup repairs a corrupt AOF if that drops fewer bytes than this.
    aof_load_corrupt_tail_max_size: u64 = "aof-load-corrupt-tail-max-size";
    /// Whether they bear the time.
    aof_timestamp_enabled: bool = "aof-timestamp-enabled";
    /// How long AOF files are retained after a rewrite has replaced them; 0 disables retention.
    aof_retention_s: u64 = "aof-retention-seconds";
    /// Limit on the total size of retained AOF files, in bytes.
    aof_retention_max_size: u64 = "aof-retention-max-size";
    /// Seconds and changes after which a snapshot is written.
    save: Vec<(u64, u64)> = "save";
    /// Milliseconds after which a running script answers BUSY to others.
    busy_reply_threshold_ms: u64 = "busy-reply-threshold";
    /// The primary to replicate, as host and port; `None` for a primary.
    replicaof: Option<(Vec<u8>, u16)> = "replicaof";
    /// The password that the primary asks for; empty means none.
    masterauth: Vec<u8> = "masterauth";
    /// The user to be there; empty means the default user.
    masteruser: Vec<u8> = "masteruser";
    /// Replicas that must be well for writes to be accepted; 0 asks for none.
    min_replicas_to_write: u32 = "min-replicas-to-write";
    /// Seconds since its last acknowledgement up to which a replica is well; 0 asks for none.
    min_replicas_max_lag: u32 = "min-replicas-max-lag";
    /// Whether a replica without its primary answers from what it has.
    replica_serve_stale_data: bool = "replica-serve-stale-data";
    /// Whether a replica refuses writes of clients.
    replica_read_only: bool = "replica-read-only";
    /// What Sentinel prefers when it promotes; 0 means never.
    replica_priority: u32 = "replica-priority";
    /// Whether Sentinel tells of this replica.
    replica_announced: bool = "replica-announced";
    /// The address a primary lists for this replica; empty means that of the connection.
    replica_announce_ip: Vec<u8> = "replica-announce-ip";
    /// The port it lists; 0 means ours.
    replica_announce_port: u16 = "replica-announce-port";
    /// Whether a replica leaves eviction to its primary.
    replica_ignore_maxmemory: bool = "replica-ignore-maxmemory";
    /// Whether a replica frees its old data in the background before a full sync.
    replica_lazy_flush: bool = "replica-lazy-flush";
    /// Whether a replica goes on when what it receives cannot be kept on disk.
    replica_ignore_disk_write_errors: bool = "replica-ignore-disk-write-errors";
    /// What an error of a command ends that came from a primary or a log.
    propagation_error_behavior: PropagationErrors = "propagation-error-behavior";
    /// Bytes of the stream kept for replicas that come back.
    repl_backlog_size: u64 = "repl-backlog-size";
    /// Seconds without replicas after which the backlog is given up; 0 means never.
    repl_backlog_ttl_s: i64 = "repl-backlog-ttl";
    /// Whether writers wait for an asynchronous replica that is behind, so that it is not dropped.
    repl_throttling_enabled: bool = "repl-throttling-enabled";
    /// Seconds of silence after which a link is closed.
    repl_timeout_s: u32 = "repl-timeout";
    /// Seconds between the PINGs in the stream.
    repl_ping_replica_period_s: u32 = "repl-ping-replica-period";
    /// Whether the stream is sent in fewer and larger packets.
    repl_disable_tcp_nodelay: bool = "repl-disable-tcp-nodelay";
    /// Whether full copies go straight to the sockets.
    repl_diskless_sync: bool = "repl-diskless-sync";
    /// Seconds that such a copy waits for more replicas.
    repl_diskless_sync_delay_s: u32 = "repl-diskless-sync-delay";
    /// Replicas that make it begin earlier; 0 means that none do.
    repl_diskless_sync_max_replicas: u32 = "repl-diskless-sync-max-replicas";
    /// Whether a full copy is loaded straight from the socket.
    repl_diskless_load: DisklessLoad = "repl-diskless-load";
    /// Whether a snapshot that only a full copy was written for is removed.
    rdb_del_sync_files: bool = "rdb-del-sync-files";
    /// Seconds that a stop waits for replicas.
    shutdown_timeout_s: u32 = "shutdown-timeout";
    /// The address that outgoing connections come from; empty leaves it to the system.
    bind_source_addr: String = "bind-source-addr";
    /// Whether this server is a node of a cluster.
    cluster_enabled: bool = "cluster-enabled";
    /// The file in which it remembers the cluster, in the working directory.
    cluster_config_file: String = "cluster-config-file";
    /// The port of its bus; 0 means its client port and 10000.
    cluster_port: u16 = "cluster-port";
    /// Milliseconds after which a node that does not answer counts as unreachable.
    cluster_node_timeout_ms: i64 = "cluster-node-timeout";
    /// Redis dialect: bytes that the target may have left to apply when the source pauses the slots.
    migration_handoff_max_lag_bytes: u64 = "cluster-slot-migration-handoff-max-lag-bytes";
    /// Valkey dialect: bytes that the source may have left to send at that moment; -1 for any number.
    migration_max_failover_repl_bytes: i64 = "slot-migration-max-failover-repl-bytes";
    /// How long a migration may make writers wait without interruption.
    migration_write_pause_timeout_ms: i64 = "cluster-slot-migration-write-pause-timeout";
    /// How long the target may take to catch up after the snapshot.
    migration_drain_timeout_ms: i64 = "cluster-slot-migration-sync-buffer-drain-timeout";
    /// Finished Redis-dialect migrations that are remembered.
    migration_max_archived_tasks: u64 = "cluster-slot-migration-max-archived-tasks";
    /// Finished Valkey-dialect migrations that are remembered.
    migration_log_max_len: u64 = "cluster-slot-migration-log-max-len";
    /// Whether it is counted what each slot costs.
    cluster_slot_stats_enabled: bool = "cluster-slot-stats-enabled";
    /// Which of these costs are reported.
    cluster_slot_metrics: SlotMetrics = "cluster-slot-stats-enabled";
    /// Whether clients that have sent CLIENT MAINT_NOTIFICATIONS are told which node has replaced a failed primary.
    cluster_maint_notifications: bool = "cluster-maint-notifications";
    /// Milliseconds after which a node is asked again; 0 means half of the time-out.
    cluster_ping_interval_ms: i64 = "cluster-ping-interval";
    /// The address that other nodes and clients are told; empty leaves it to be learned.
    cluster_announce_ip: String = "cluster-announce-ip";
    /// The port that they are told; 0 means that of `port`.
    cluster_announce_port: u16 = "cluster-announce-port";
    /// The port of the bus that nodes are told; 0 means the one that is used.
    cluster_announce_bus_port: u16 = "cluster-announce-bus-port";
    /// The address that only IPv4 clients are told; empty means the one above.
    cluster_announce_client_ipv4: String = "cluster-announce-client-ipv4";
    /// The same for IPv6 clients.
    cluster_announce_client_ipv6: String = "cluster-announce-client-ipv6";
    /// The port that only clients are told; 0 means the one that nodes are told.
    cluster_announce_client_port: u16 = "cluster-announce-client-port";
    /// The same for clients with TLS.
    cluster_announce_client_tls_port: u16 = "cluster-announce-client-tls-port";
    /// Milliseconds after which a manual failover is aborted.
    cluster_manual_failover_timeout_ms: i64 = "cluster-manual-failover-timeout";
    /// The host name that clients are told; empty means none.
    cluster_announce_hostname: String = "cluster-announce-hostname";
    /// A name for logs; empty means none.
    cluster_announce_human_nodename: String = "cluster-announce-human-nodename";
    /// What clients are told about nodes.
    cluster_preferred_endpoint_type: EndpointType = "cluster-preferred-endpoint-type";
    /// How old a replica's data may be when it stands for election, in time-outs; 0 means any age.
    cluster_replica_validity_factor: i64 = "cluster-replica-validity-factor";
    /// Working replicas that a primary keeps when others move away.
    cluster_migration_barrier: i64 = "cluster-migration-barrier";
    /// Whether replicas move to primaries without any, and empty primaries become replicas.
    cluster_allow_replica_migration: bool = "cluster-allow-replica-migration";
    /// Whether a slot without owner stops the whole cluster.
    cluster_require_full_coverage: bool = "cluster-require-full-coverage";
    /// Whether a replica never takes over by itself.
    cluster_replica_no_failover: bool = "cluster-replica-no-failover";
    /// Whether this node agrees to lossless failover.
    cluster_lossless: bool = "cluster-lossless";
    /// The length of a primary's lease in that mode, in milliseconds.
    cluster_lossless_timeout_ms: i64 = "cluster-lossless-timeout";
    /// The name of this server's standalone group; empty if it is in none.
    group_name: String = "group-name";
    /// The addresses of its members, as written. `member_addresses` parses them.
    group_members: Vec<String> = "group-members";
    /// The port on which a member answers as a Sentinel; 0 for the default.
    group_sentinel_port: u16 = "group-sentinel-port";
    /// Whether that port tells where the primary is without a password.
    group_sentinel_public: bool = "group-sentinel-public";
    /// Whether this node takes part in automatic rebalancing.
    cluster_rebalance: RebalanceMode = "cluster-rebalance";
    /// The time between its measurements, in milliseconds.
    cluster_rebalance_interval_ms: i64 = "cluster-rebalance-interval";
    /// CPU time is balanced only while some core is at least this busy, in percent.
    cluster_rebalance_cpu_threshold: u16 = "cluster-rebalance-cpu-threshold";
    /// Whether reads are answered while the cluster is down.
    cluster_allow_reads_when_down: bool = "cluster-allow-reads-when-down";
    /// Whether sharded channels work while the cluster is down.
    cluster_allow_pubsubshard_when_down: bool = "cluster-allow-pubsubshard-when-down";
    /// Whether the bus is as protected as the client port.
    cluster_bus_port_protected_mode: bool = "cluster-bus-port-protected-mode";
    /// Bytes that may wait to be sent on a link of the bus; 0 means without limit.
    cluster_link_sendbuf_limit: u64 = "cluster-link-sendbuf-limit";
    /// TCP port for clients that speak TLS; 0 means none.
    tls_port: u16 = "tls-port";
    /// Whether the links of replication, in both directions, speak TLS.
    tls_replication: bool = "tls-replication";
    /// Whether the cluster's bus does.
    tls_cluster: bool = "tls-cluster";
    /// Which clients must show a certificate.
    tls_auth_clients: TlsAuthClients = "tls-auth-clients";
    /// What of it names their user.
    tls_auth_clients_user: TlsAuthClientsUser = "tls-auth-clients-user";
    /// The server's certificate and those that lead to its authority.
    tls_cert_file: Option<PathBuf> = "tls-cert-file";
    /// Its key.
    tls_key_file: Option<PathBuf> = "tls-key-file";
    /// The password of that file; empty means none.
    tls_key_file_pass: Vec<u8> = "tls-key-file-pass";
    /// The certificate shown to other servers, if it is another one.
    tls_client_cert_file: Option<PathBuf> = "tls-client-cert-file";
    /// Its key.
    tls_client_key_file: Option<PathBuf> = "tls-client-key-file";
    /// The password of that file; empty means none.
    tls_client_key_file_pass: Vec<u8> = "tls-client-key-file-pass";
    /// Trusted certificates.
    tls_ca_cert_file: Option<PathBuf> = "tls-ca-cert-file";
    /// A directory of such, named by their hashes.
    tls_ca_cert_dir: Option<PathBuf> = "tls-ca-cert-dir";
    /// Versions of TLS; empty means all that are good.
    tls_protocols: String = "tls-protocols";
    /// Ciphers of TLS 1.2; empty means all that are good.
    tls_ciphers: String = "tls-ciphers";
    /// Ciphers of TLS 1.3; empty means all.
    tls_ciphersuites: String = "tls-ciphersuites";
    /// Whether the server's order of ciphers counts, not the client's.
    tls_prefer_server_ciphers: bool = "tls-prefer-server-ciphers";
    /// Whether clients may resume sessions.
    tls_session_caching: bool = "tls-session-caching";
    /// Sessions that are remembered; 0 means without limit.
    tls_session_cache_size: usize = "tls-session-cache-size";
    /// Seconds after which they are forgotten.
    tls_session_cache_timeout_s: u64 = "tls-session-cache-timeout";
    /// The port for clients with TLS that nodes and clients are told; 0 means that of `tls-port`.
    cluster_announce_tls_port: u16 = "cluster-announce-tls-port";
    /// How often background work runs each second, as INFO shows it.
    hz: u32 = "hz";
}

impl Default for Config {
    /// Every directive at its default, with `/` as the working directory.
    fn default() -> Config {
        Config::from_values(default_values(b"/"), Vec::new())
    }
}

impl Config {
    /// The value of the directive at `place` of [`directive::all`].
    pub(super) fn value(&self, place: usize) -> &Value {
        &self.values[place]
    }

    pub(super) fn values(&self) -> &[Value] {
        &self.values
    }

    /// The value of a directive as CONFIG GET shows it; `None` when there is no such directive.
    pub fn show(&self, name: &str) -> Option<Vec<u8>> {
        let place = directive::find(name.as_bytes())?;
        Some(self.values[place].show(&directive::all()[place].kind))
    }

    /// The same configuration with another working directory: what the system says after the change of directory.
    pub fn with_directory(&self, absolute: &[u8]) -> Config {
        let place = directive::find(b"dir").expect("the table has it");
        let mut values = self.values.clone();
        values[place] = Value::Text(absolute.to_vec());
        Config::from_values(values, self.renamed_commands.clone())
    }

    /// Whether `maxmemory` follows the cgroup's memory limit, because it has not been set to a number.
    pub fn is_maxmemory_auto(&self) -> bool {
        let place = directive::find(b"maxmemory").expect("the table has it");
        matches!(self.values[place], Value::DerivedMemory(_))
    }

    /// The same configuration for a process whose cgroup has this memory limit. Zero stands for no limit.
    pub fn with_cgroup_limit(&self, limit: u64) -> Config {
        let place = directive::find(b"maxmemory").expect("the table has it");
        let mut values = self.values.clone();
        if let Value::DerivedMemory(bytes) = &mut values[place] {
            *bytes = (u128::from(limit) * u128::from(AUTO_MAXMEMORY_PERCENT) / 100) as u64;
        }
        Config::from_values(values, self.renamed_commands.clone())
    }

    /// The same with another primary, or none: REPLICAOF.
    pub fn with_primary(&self, primary: Option<(Vec<u8>, u16)>) -> Config {
        let place = directive::find(b"replicaof").expect("the table has it");
        let mut values = self.values.clone();
        values[place] = Value::Primary(primary);
        Config::from_values(values, self.renamed_commands.clone())
    }
}

/// The default of every directive; `working_directory` is that of `dir`.
pub(super) fn default_values(working_directory: &[u8]) -> Vec<Value> {
    directive::all()
        .iter()
        .map(|one| default_value(one, working_directory))
        .collect()
}

/// The default of one directive.
pub(super) fn default_value(one: &Directive, working_directory: &[u8]) -> Value {
    let words: Vec<Vec<u8>> = match one.kind.takes_many_words() {
        true => one
            .default
            .split_whitespace()
            .map(|word| word.as_bytes().to_vec())
            .collect(),
        false => vec![one.default.as_bytes().to_vec()],
    };
    let start = match one.kind {
        Kind::Directory => Value::Text(working_directory.to_vec()),
        _ => Value::YesNo(false),
    };
    Value::parse(&one.kind, &words, &start).expect("defaults are within their bounds")
}
