//! The names of metrics: which field of INFO becomes which metric of the usual Redis exporter, or one of our own.

/// How Prometheus has to read a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Counter,
    Gauge,
}

impl Kind {
    pub fn word(self) -> &'static str {
        match self {
            Counter => "counter",
            Gauge => "gauge",
        }
    }
}

use Kind::{Counter, Gauge};

/// A field of INFO, its metric, and the kind. A name that ends with `_total` is a counter and any other a gauge, even
/// where the exporter differs: Prometheus's own tools check that rule.
pub(super) type Field = (&'static str, &'static str, Kind);

pub(super) const FIELDS: &[Field] = &[
    ("uptime_in_seconds", "uptime_in_seconds", Gauge),
    ("process_id", "process_id", Gauge),
    ("io_threads_active", "io_threads_active", Gauge),
    ("connected_clients", "connected_clients", Gauge),
    ("cluster_connections", "cluster_connections", Gauge),
    ("maxclients", "config_maxclients", Gauge),
    (
        "client_recent_max_input_buffer",
        "client_recent_max_input_buffer_bytes",
        Gauge,
    ),
    (
        "client_recent_max_output_buffer",
        "client_recent_max_output_buffer_bytes",
        Gauge,
    ),
    ("blocked_clients", "blocked_clients", Gauge),
    ("tracking_clients", "tracking_clients", Gauge),
    ("pubsub_clients", "pubsub_clients", Gauge),
    (
        "clients_in_timeout_table",
        "clients_in_timeout_table",
        Gauge,
    ),
    ("used_memory", "memory_used_bytes", Gauge),
    ("used_memory_rss", "memory_used_rss_bytes", Gauge),
    ("used_memory_peak", "memory_used_peak_bytes", Gauge),
    ("used_memory_overhead", "memory_used_overhead_bytes", Gauge),
    ("used_memory_startup", "memory_used_startup_bytes", Gauge),
    ("used_memory_dataset", "memory_used_dataset_bytes", Gauge),
    ("used_memory_lua", "memory_used_lua_bytes", Gauge),
    ("used_memory_scripts", "memory_used_scripts_bytes", Gauge),
    (
        "number_of_cached_scripts",
        "number_of_cached_scripts",
        Gauge,
    ),
    ("number_of_functions", "number_of_functions", Gauge),
    ("number_of_libraries", "number_of_libraries", Gauge),
    ("total_system_memory", "total_system_memory_bytes", Gauge),
    ("maxmemory", "memory_max_bytes", Gauge),
    ("allocator_allocated", "allocator_allocated_bytes", Gauge),
    ("allocator_active", "allocator_active_bytes", Gauge),
    ("allocator_resident", "allocator_resident_bytes", Gauge),
    ("allocator_frag_ratio", "allocator_frag_ratio", Gauge),
    ("allocator_frag_bytes", "allocator_frag_bytes", Gauge),
    ("allocator_rss_ratio", "allocator_rss_ratio", Gauge),
    ("allocator_rss_bytes", "allocator_rss_bytes", Gauge),
    ("mem_fragmentation_ratio", "mem_fragmentation_ratio", Gauge),
    ("mem_fragmentation_bytes", "mem_fragmentation_bytes", Gauge),
    (
        "mem_not_counted_for_evict",
        "mem_not_counted_for_eviction_bytes",
        Gauge,
    ),
    ("mem_clients_slaves", "mem_clients_slaves", Gauge),
    ("mem_clients_normal", "mem_clients_normal", Gauge),
    (
        "lazyfree_pending_objects",
        "lazyfree_pending_objects",
        Gauge,
    ),
    ("active_defrag_running", "active_defrag_running", Gauge),
    ("loading", "loading_dump_file", Gauge),
    (
        "rdb_changes_since_last_save",
        "rdb_changes_since_last_save",
        Gauge,
    ),
    ("rdb_bgsave_in_progress", "rdb_bgsave_in_progress", Gauge),
    (
        "rdb_last_save_time",
        "rdb_last_save_timestamp_seconds",
        Gauge,
    ),
    ("rdb_last_bgsave_status", "rdb_last_bgsave_status", Gauge),
    (
        "rdb_last_bgsave_time_sec",
        "rdb_last_bgsave_duration_sec",
        Gauge,
    ),
    (
        "rdb_current_bgsave_time_sec",
        "rdb_current_bgsave_duration_sec",
        Gauge,
    ),
    ("rdb_last_cow_size", "rdb_last_cow_size_bytes", Gauge),
    ("aof_enabled", "aof_enabled", Gauge),
    ("aof_rewrite_in_progress", "aof_rewrite_in_progress", Gauge),
    ("aof_rewrite_scheduled", "aof_rewrite_scheduled", Gauge),
    (
        "aof_last_rewrite_time_sec",
        "aof_last_rewrite_duration_sec",
        Gauge,
    ),
    (
        "aof_current_rewrite_time_sec",
        "aof_current_rewrite_duration_sec",
        Gauge,
    ),
    ("aof_last_cow_size", "aof_last_cow_size_bytes", Gauge),
    ("aof_current_size", "aof_current_size_bytes", Gauge),
    ("aof_base_size", "aof_base_size_bytes", Gauge),
    ("aof_pending_rewrite", "aof_pending_rewrite", Gauge),
    ("aof_buffer_length", "aof_buffer_length", Gauge),
    ("aof_pending_bio_fsync", "aof_pending_bio_fsync", Gauge),
    ("aof_delayed_fsync", "aof_delayed_fsync", Gauge),
    (
        "aof_last_bgrewrite_status",
        "aof_last_bgrewrite_status",
        Gauge,
    ),
    ("aof_last_write_status", "aof_last_write_status", Gauge),
    ("module_fork_in_progress", "module_fork_in_progress", Gauge),
    (
        "module_fork_last_cow_size",
        "module_fork_last_cow_size",
        Gauge,
    ),
    (
        "total_connections_received",
        "connections_received_total",
        Counter,
    ),
    (
        "total_commands_processed",
        "commands_processed_total",
        Counter,
    ),
    (
        "rejected_connections",
        "rejected_connections_total",
        Counter,
    ),
    ("total_net_input_bytes", "net_input_bytes_total", Counter),
    ("total_net_output_bytes", "net_output_bytes_total", Counter),
    ("sync_full", "replica_resyncs_full", Gauge),
    ("sync_partial_ok", "replica_partial_resync_accepted", Gauge),
    ("sync_partial_err", "replica_partial_resync_denied", Gauge),
    ("expired_keys", "expired_keys_total", Counter),
    ("expired_stale_perc", "expired_stale_percentage", Gauge),
    (
        "expired_time_cap_reached_count",
        "expired_time_cap_reached_total",
        Counter,
    ),
    ("evicted_keys", "evicted_keys_total", Counter),
    ("keyspace_hits", "keyspace_hits_total", Counter),
    ("keyspace_misses", "keyspace_misses_total", Counter),
    ("pubsub_channels", "pubsub_channels", Gauge),
    ("pubsub_patterns", "pubsub_patterns", Gauge),
    ("latest_fork_usec", "latest_fork_seconds", Gauge),
    (
        "migrate_cached_sockets",
        "migrate_cached_sockets_total",
        Counter,
    ),
    (
        "slave_expires_tracked_keys",
        "slave_expires_tracked_keys",
        Gauge,
    ),
    ("active_defrag_hits", "defrag_hits", Gauge),
    ("active_defrag_misses", "defrag_misses", Gauge),
    ("active_defrag_key_hits", "defrag_key_hits", Gauge),
    ("active_defrag_key_misses", "defrag_key_misses", Gauge),
    ("tracking_total_keys", "tracking_total_keys", Gauge),
    ("tracking_total_items", "tracking_total_items", Gauge),
    ("tracking_total_prefixes", "tracking_total_prefixes", Gauge),
    (
        "unexpected_error_replies",
        "unexpected_error_replies",
        Gauge,
    ),
    ("total_error_replies", "total_error_replies", Gauge),
    (
        "dump_payload_sanitizations",
        "dump_payload_sanitizations",
        Gauge,
    ),
    ("total_reads_processed", "total_reads_processed", Gauge),
    ("total_writes_processed", "total_writes_processed", Gauge),
    (
        "io_threaded_reads_processed",
        "io_threaded_reads_processed",
        Gauge,
    ),
    (
        "io_threaded_writes_processed",
        "io_threaded_writes_processed",
        Gauge,
    ),
    ("connected_slaves", "connected_slaves", Gauge),
    ("master_repl_offset", "master_repl_offset", Gauge),
    ("second_repl_offset", "second_repl_offset", Gauge),
    ("repl_backlog_active", "repl_backlog_is_active", Gauge),
    ("repl_backlog_size", "replication_backlog_bytes", Gauge),
    (
        "repl_backlog_first_byte_offset",
        "repl_backlog_first_byte_offset",
        Gauge,
    ),
    ("repl_backlog_histlen", "repl_backlog_history_bytes", Gauge),
    ("slave_priority", "slave_priority", Gauge),
    ("used_cpu_sys", "cpu_sys_seconds_total", Counter),
    ("used_cpu_user", "cpu_user_seconds_total", Counter),
    (
        "used_cpu_sys_children",
        "cpu_sys_children_seconds_total",
        Counter,
    ),
    (
        "used_cpu_user_children",
        "cpu_user_children_seconds_total",
        Counter,
    ),
    (
        "used_cpu_sys_main_thread",
        "cpu_sys_main_thread_seconds_total",
        Counter,
    ),
    (
        "used_cpu_user_main_thread",
        "cpu_user_main_thread_seconds_total",
        Counter,
    ),
    ("cluster_enabled", "cluster_enabled", Gauge),
    ("cluster_state", "cluster_state", Gauge),
    ("cluster_slots_assigned", "cluster_slots_assigned", Gauge),
    ("cluster_slots_ok", "cluster_slots_ok", Gauge),
    ("cluster_slots_pfail", "cluster_slots_pfail", Gauge),
    ("cluster_slots_fail", "cluster_slots_fail", Gauge),
    ("cluster_known_nodes", "cluster_known_nodes", Gauge),
    ("cluster_size", "cluster_size", Gauge),
    ("cluster_current_epoch", "cluster_current_epoch", Gauge),
    ("cluster_my_epoch", "cluster_my_epoch", Gauge),
    (
        "cluster_stats_messages_sent",
        "cluster_messages_sent_total",
        Counter,
    ),
    (
        "cluster_stats_messages_received",
        "cluster_messages_received_total",
        Counter,
    ),
    (
        "cluster_slot_migration_active_tasks",
        "cluster_slot_migration_active_tasks",
        Gauge,
    ),
    (
        "cluster_slot_migration_active_trim_running",
        "cluster_slot_migration_active_trim_running",
        Gauge,
    ),
    (
        "cluster_slot_migration_paused_slots",
        "cluster_slot_migration_paused_slots",
        Gauge,
    ),
    (
        "cluster_slot_migration_backlog_bytes",
        "cluster_slot_migration_backlog_bytes",
        Gauge,
    ),
    (
        "cluster_slot_migration_stats_completed",
        "cluster_slot_migration_stats_completed",
        Gauge,
    ),
    (
        "cluster_slot_migration_stats_failed",
        "cluster_slot_migration_stats_failed",
        Gauge,
    ),
    (
        "cluster_slot_migration_stats_sent_bytes",
        "cluster_slot_migration_stats_sent_bytes",
        Gauge,
    ),
    (
        "cluster_slot_migration_stats_received_bytes",
        "cluster_slot_migration_stats_received_bytes",
        Gauge,
    ),
];

/// Fields of INFO for which only newer versions of the exporter have a metric, which dashboards made for them show.
pub(super) const NEWER_FIELDS: &[Field] = &[
    ("maxclients", "max_clients", Gauge),
    ("total_watched_keys", "total_watched_keys", Gauge),
    ("total_blocking_keys", "total_blocking_keys", Gauge),
    (
        "total_blocking_keys_on_nokey",
        "total_blocking_keys_on_nokey",
        Gauge,
    ),
    ("used_memory_vm_eval", "memory_used_vm_eval_bytes", Gauge),
    (
        "used_memory_scripts_eval",
        "memory_used_scripts_eval_bytes",
        Gauge,
    ),
    (
        "used_memory_vm_functions",
        "memory_used_vm_functions_bytes",
        Gauge,
    ),
    (
        "used_memory_functions",
        "memory_used_functions_bytes",
        Gauge,
    ),
    ("used_memory_vm_total", "memory_used_vm_total", Counter),
    ("mem_cluster_links", "mem_cluster_links_bytes", Gauge),
    ("mem_aof_buffer", "mem_aof_buffer_bytes", Gauge),
    (
        "mem_replication_backlog",
        "mem_replication_backlog_bytes",
        Gauge,
    ),
    (
        "mem_total_replication_buffers",
        "mem_total_replication_buffers_bytes",
        Gauge,
    ),
    ("lazyfreed_objects", "lazyfreed_objects", Gauge),
    ("async_loading", "async_loading", Gauge),
    ("rdb_saves", "rdb_saves_total", Counter),
    (
        "rdb_last_load_keys_expired",
        "rdb_last_load_expired_keys",
        Gauge,
    ),
    (
        "rdb_last_load_keys_loaded",
        "rdb_last_load_loaded_keys",
        Gauge,
    ),
    (
        "current_eviction_exceeded_time",
        "current_eviction_exceeded_time_ms",
        Gauge,
    ),
    (
        "total_eviction_exceeded_time",
        "eviction_exceeded_time_ms_total",
        Counter,
    ),
    ("pubsubshard_channels", "pubsubshard_channels", Gauge),
    (
        "instantaneous_eventloop_cycles_per_sec",
        "instantaneous_eventloop_cycles_per_sec",
        Gauge,
    ),
    (
        "instantaneous_eventloop_duration_usec",
        "instantaneous_eventloop_duration_usec",
        Gauge,
    ),
    ("eventloop_cycles", "eventloop_cycles_total", Counter),
    (
        "eventloop_duration_sum",
        "eventloop_duration_sum_usec_total",
        Counter,
    ),
    (
        "eventloop_duration_cmd_sum",
        "eventloop_duration_cmd_sum_usec_total",
        Counter,
    ),
    (
        "total_net_repl_input_bytes",
        "net_repl_input_bytes_total",
        Counter,
    ),
    (
        "total_net_repl_output_bytes",
        "net_repl_output_bytes_total",
        Counter,
    ),
    ("expired_subkeys", "expired_subkeys_total", Counter),
    (
        "expire_cycle_cpu_milliseconds",
        "expire_cycle_cpu_time_ms_total",
        Counter,
    ),
    ("evicted_clients", "evicted_clients_total", Counter),
    (
        "client_query_buffer_limit_disconnections",
        "client_query_buffer_limit_disconnections_total",
        Counter,
    ),
    (
        "client_output_buffer_limit_disconnections",
        "client_output_buffer_limit_disconnections_total",
        Counter,
    ),
    (
        "reply_buffer_shrinks",
        "reply_buffer_shrinks_total",
        Counter,
    ),
    (
        "reply_buffer_expands",
        "reply_buffer_expands_total",
        Counter,
    ),
    (
        "acl_access_denied_auth",
        "acl_access_denied_auth_total",
        Counter,
    ),
    (
        "acl_access_denied_cmd",
        "acl_access_denied_cmd_total",
        Counter,
    ),
    (
        "acl_access_denied_key",
        "acl_access_denied_key_total",
        Counter,
    ),
    (
        "acl_access_denied_channel",
        "acl_access_denied_channel_total",
        Counter,
    ),
];

/// Fields that the exporter does not have. Their metrics begin with `slotwise_`.
pub(super) const OWN_FIELDS: &[Field] = &[
    ("mem_stored", "mem_stored_bytes", Gauge),
    ("mem_in_flight", "mem_in_flight_bytes", Gauge),
    ("mem_in_flight_limit", "mem_in_flight_limit_bytes", Gauge),
    ("mem_in_flight_waits", "mem_in_flight_waits_total", Counter),
    ("tier_memory_data_bytes", "tier_memory_data_bytes", Gauge),
    ("tier_accesses", "tier_accesses_total", Counter),
    ("tier_compressed_values", "tier_compressed_values", Gauge),
    (
        "tier_compressed_value_bytes",
        "tier_compressed_value_bytes",
        Gauge,
    ),
    (
        "tier_compressed_stored_bytes",
        "tier_compressed_stored_bytes",
        Gauge,
    ),
    (
        "tier_compressed_cached_bytes",
        "tier_compressed_cached_bytes",
        Gauge,
    ),
    (
        "tier_compressed_loads",
        "tier_compressed_loads_total",
        Counter,
    ),
    (
        "tier_compressed_load_usec",
        "tier_compressed_load_seconds_total",
        Counter,
    ),
    ("tier_disk_values", "tier_disk_values", Gauge),
    ("tier_disk_value_bytes", "tier_disk_value_bytes", Gauge),
    ("tier_disk_stored_bytes", "tier_disk_stored_bytes", Gauge),
    ("tier_disk_cached_bytes", "tier_disk_cached_bytes", Gauge),
    (
        "tier_disk_capacity_bytes",
        "tier_disk_capacity_bytes",
        Gauge,
    ),
    ("tier_disk_used_bytes", "tier_disk_used_bytes", Gauge),
    ("tier_disk_full", "tier_disk_full", Gauge),
    ("tier_disk_write_status", "tier_disk_write_status", Gauge),
    ("tier_disk_loads", "tier_disk_loads_total", Counter),
    (
        "tier_disk_blocking_loads",
        "tier_disk_blocking_loads_total",
        Counter,
    ),
    (
        "tier_disk_read_errors",
        "tier_disk_read_errors_total",
        Counter,
    ),
    (
        "tier_disk_write_errors",
        "tier_disk_write_errors_total",
        Counter,
    ),
    (
        "tier_disk_written_bytes",
        "tier_disk_written_bytes_total",
        Counter,
    ),
    (
        "tier_disk_compacted_bytes",
        "tier_disk_compacted_bytes_total",
        Counter,
    ),
    (
        "tier_disk_load_usec",
        "tier_disk_load_seconds_total",
        Counter,
    ),
    ("replica_diverged", "replica_diverged", Gauge),
    ("replica_safety_copy", "replica_safety_copy", Gauge),
    (
        "replica_safety_copy_failed",
        "replica_safety_copy_failed",
        Gauge,
    ),
    (
        "repl_throttled_milliseconds",
        "replication_throttled_seconds_total",
        Counter,
    ),
    ("eventloop_duration_aof_sum", "log_seconds_total", Counter),
    (
        "expire_cycle_cpu_milliseconds",
        "expiry_seconds_total",
        Counter,
    ),
    ("expire_lag_milliseconds", "expiry_lag_seconds", Gauge),
    ("search_number_of_indexes", "search_indexes", Gauge),
    (
        "search_total_num_docs_in_indexes",
        "search_documents",
        Gauge,
    ),
    ("search_used_memory_indexes", "search_memory_bytes", Gauge),
    (
        "search_errors_indexing_failures",
        "search_indexing_failures_total",
        Counter,
    ),
    (
        "search_total_queries_processed",
        "search_queries_total",
        Counter,
    ),
    (
        "search_total_query_execution_time_ms",
        "search_query_seconds_total",
        Counter,
    ),
    (
        "search_total_query_timeouts",
        "search_query_timeouts_total",
        Counter,
    ),
    (
        "search_backfill_keys_remaining",
        "search_backfill_keys_remaining",
        Gauge,
    ),
    ("search_vectors_unlinked", "search_vectors_unlinked", Gauge),
    (
        "search_recall_neighbors_expected",
        "search_recall_expected_total",
        Counter,
    ),
    (
        "search_recall_neighbors_found",
        "search_recall_found_total",
        Counter,
    ),
];

/// Fields of INFO with which a replica describes its link to the primary. Their metrics have the primary's address as labels.
pub(super) const OF_PRIMARY: &[Field] = &[
    ("master_link_status", "master_link_up", Gauge),
    (
        "master_last_io_seconds_ago",
        "master_last_io_seconds_ago",
        Gauge,
    ),
    ("master_sync_in_progress", "master_sync_in_progress", Gauge),
    ("slave_repl_offset", "slave_repl_offset", Gauge),
];

/// The fields of each line of the section `shards`.
pub(super) const OF_SHARD: &[Field] = &[
    ("keys", "keys", Gauge),
    ("memory", "memory_bytes", Gauge),
    ("connections", "connections", Gauge),
    ("ops", "commands_total", Counter),
    ("remote_ops", "remote_commands_total", Counter),
    ("borrowed_ops", "borrowed_commands_total", Counter),
    ("transactions", "transactions_total", Counter),
    ("sleeps", "sleeps_total", Counter),
    ("turns", "turns_total", Counter),
    ("busy_usec", "busy_seconds_total", Counter),
    ("longest_turn_usec", "longest_turn_seconds", Gauge),
];
