//! A shard, and the state that the cores share around their shards.
//!
//! `Shard` is all state that one core owns, as one value: the keyspace, its effects, watched keys, the time and random numbers. Every
//! handler gets it as its argument, and uses it to read, write, expire and evict keys. A `Shard` is `Send`, and is only accessed by its
//! current holder: its own core, a core that has borrowed it while it is parked, or a transaction to which it was lent. None of it is
//! thread-local.
//!
//! This crate uses the store, I/O, cluster, Sentinel and script crates and what lies below them. It knows no command and runs no event
//! loop. Start reading at `state.rs`, which defines `Shard`, and at `access.rs`, which has what handlers call most.
//!
//! These parts span shards:
//!
//! - `mesh/`: communication between cores: messages, queues, parked shards and wakeups
//! - `transaction/`: the planner, and the transactions that need several shards
//! - `replication/`: replication IDs, the backlog, and the merge of all shards' effects into one stream
//! - `pubsub/`: channels, patterns, client-side caching, and their messages
//! - `acl/`: users, their permissions, and the log of denials
//! - `observe/`: the counters of each core, INFO and the metrics
//! - `server_state.rs`: the handle through which every thread reaches the state of the whole server
//!
//! These parts work on the shards that a core holds:
//!
//! - `access.rs`: key lookup for handlers, with expiry, access clocks and hit counts
//! - `budget.rs`: the memory budgets of the running request
//! - `cold_reads.rs`: loads cold values
//! - `copy_on_write.rs`: copy-on-write hooks for snapshots and the undo log
//! - `copy_queue.rs`: chooses which cached copies of cold values to drop
//! - `demotion.rs`: finds idle values and makes them cold
//! - `evict.rs`: eviction on one shard
//! - `export.rs`: copies migrating slots while commands change them
//! - `field_expiry.rs`: expiry of hash fields
//! - `guard.rs`: the types through which a core acquires and releases shards
//! - `held.rs`: shards that one core holds together
//! - `ingest.rs`: values from other shards and from files
//! - `job.rs`: the work of a long command, which its handler returns for a worker thread
//! - `key_size.rs`: the mean size of a key, estimated from a sample
//! - `lazy_free.rs`: the queue of removed values
//! - `subkeys.rs`: changes of hash fields and their notifications
//! - `migrating.rs`: keys that MIGRATE may have copied to another node
//! - `moved_series.rs`: compaction rules whose ends are on two nodes
//! - `residents.rs`: the large values that cannot move to the disk tier, for eviction
//! - `saving.rs`: snapshots of all shards
//! - `search/`: its search indexes
//! - `shards.rs`: access to several shards at once, for commands with keys on more than one
//! - `load/`: load accounting by slot and by key
//! - `slots.rs`: the keys of one hash slot, for a cluster
//! - `snapshot.rs`: a shard's interface to its snapshot scan
//! - `snapshot_scan.rs`, `snapshot_scan/`: the snapshot scan, which serializes a shard as of the snapshot point
//! - `state.rs`: the `Shard` type and the side effects of a change: watches, propagation, lazy free
//! - `transfers.rs`: the atomic slot migrations that a shard takes part in
//! - `undo.rs`: the undo log, which rolls back a script
//! - `upkeep.rs`: background work on search indexes and vector sets
//! - `maintenance/`: active expiry and defragmentation

mod access;
pub mod acl;
mod budget;
mod cold_reads;
mod copy_on_write;
mod copy_queue;
pub mod demotion;
mod evict;
mod export;
mod field_expiry;
mod guard;
pub mod held;
mod ingest;
pub mod job;
mod key_size;
mod lazy_free;
mod load;
pub mod maintenance;
pub mod mesh;
mod migrating;
mod moved_series;
pub mod observe;
pub mod pubsub;
pub mod replication;
mod residents;
pub mod saving;
pub mod search;
mod server_state;
mod shards;
mod slots;
mod snapshot;
mod snapshot_scan;
mod state;
mod subkeys;
pub mod transaction;
mod transfers;
mod undo;
mod upkeep;

pub use access::{ExpiryChange, Ttl, usage};
pub use evict::{Eviction, QUANTILES, threshold};
pub use field_expiry::FieldAccess;
pub use guard::{Holder, ShardGuard, UnheldShard};
pub use key_size::{key_bytes, stored_bytes};
pub use lazy_free::Freeing;
use lazy_free::LargeValues;
use load::Hottest;
pub use load::Popular;
pub use load::{Cost, Hot, HotKeys, HotKeysOptions};
pub use server_state::{About, ServerState};
pub use shards::Shards;
pub use snapshot_scan::Progress;
pub use state::{Class, Shard, TRACKING_EVICTION_BATCH};
pub use undo::rollback;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
