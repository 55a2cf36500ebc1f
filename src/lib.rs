//! Slotwise: a thread-per-core, Redis-compatible in-memory server.
//!
//! This library is internal. Its binaries, benchmarks and tests use it, and it has no stable interface.
//!
//! The modules are listed in dependency order: each may use only those above it (`tests/tidy.rs` checks that).
//! docs/internals/architecture.md describes how they work together.

/// Hash slots, hashing, random numbers, glob patterns, number formatting and system calls.
pub use slotwise_foundation::base;

/// Socket I/O and wakeups for one core, over io_uring or epoll.
pub(crate) mod ring;

/// In-memory data structures: hash table, listpack, intset, quicklist, sorted set, stream.
pub use slotwise_foundation::structures;

/// The protocol: parsing requests, writing RESP2 and RESP3 replies, and all error messages.
pub use slotwise_foundation::resp;

/// Directives, their parsing, and the resulting `Config`.
pub use slotwise_foundation::config;

/// The search engine: indexes, queries, expressions and aggregation.
pub use slotwise_search as search;

/// TLS without I/O: certificates, handshakes and records.
pub mod tls;

/// Connections to other servers: a blocking client, and a non-blocking connection.
pub(crate) mod remote;

/// Effects: the commands that reproduce a shard's writes in the AOF and on replicas.
pub(crate) mod effect;

/// The RDB encoding of strings and of each value type.
pub(crate) mod codec;

/// The storage of cold values: compressed in memory, or on disk.
pub mod tier;

/// Databases: values and their encodings, expiry, eviction, watched keys.
pub mod keyspace;

/// ACL users, their permissions, and the ACL log.
pub(crate) mod acl;

/// The RDB and AOF formats and their files.
pub mod persistence;

/// The cluster bus, slot ownership and failover, as a state machine without I/O.
pub mod cluster;

/// Sentinel's monitoring, leader election and failover, as a state machine without I/O.
pub mod sentinel;

/// Replication IDs, the backlog, and the merge of the shards' effects into one stream.
pub(crate) mod replication;

/// Channels, patterns, client-side caching, and their messages.
pub(crate) mod pubsub;

/// Lua scripts and function libraries: the sandbox, the scripting API, and bytecode analysis.
pub use slotwise_script as script;

/// Communication between cores: messages, rings, transaction queues, parked shards and wakeups.
pub(crate) mod mesh;

/// `Shard`, the state that one core owns and every command handler receives.
pub(crate) mod shard;

/// Per-core counters, INFO and metrics.
pub(crate) mod observe;

/// Active expiry and defragmentation of one shard.
pub(crate) mod maintenance;

/// The planner, and cross-shard transactions.
pub(crate) mod transaction;

/// The command table, admission checks, client state, and the handlers by group.
pub mod command;

/// Loading at startup: choosing the files, finding a consistent state, and replaying it.
pub mod recovery;

/// Backups of running servers over the network, and restores into a data directory (`slotwise-dump`).
pub mod backup;

/// A connection: its state machine, pipeline batch and buffers.
pub(crate) mod net;

/// A data core: the event loop, request execution and background work.
pub(crate) mod engine;

/// The HTTP server for metrics, probes and the dashboard.
pub(crate) mod web;

/// The control core: accepting connections, configuration changes, saves, replication and signals.
pub(crate) mod control;

/// The built-in CLI, `slotwise-cli`: single commands and `--stat`.
pub(crate) mod cli;

/// Startup, CPU placement and shutdown.
pub mod server;

#[cfg(all(test, not(debug_assertions)))]
compile_error!(
    "the simulator needs debug assertions: set CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true"
);

/// The simulator needs the allocation counters.
#[cfg(all(test, not(asan), not(miri)))]
#[global_allocator]
static ALLOCATOR: base::allocator::Jemalloc = base::allocator::Jemalloc;
