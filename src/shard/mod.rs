//! All state that one core owns, as one value: keyspace, effects, watched keys, time and random numbers. Every handler gets it as
//! its argument.
//!
//! A `Shard` is `Send`, and is only accessed by its current holder: its own core, a core that has borrowed it while it is parked,
//! or a transaction to which it was lent. None of it is thread-local.
//!
//! - `access.rs`: key lookup for handlers, with expiry, access clocks and hit counts
//! - `budget.rs`: the memory budgets of the running request
//! - `copy_on_write.rs`: copy-on-write hooks for snapshots and the undo log
//! - `evict.rs`: eviction on one shard
//! - `export.rs`: copies migrating slots while commands change them
//! - `field_expiry.rs`: expiry of hash fields
//! - `held.rs`: shards that one core holds together
//! - `hot_keys.rs`: the cost of each key during a HOTKEYS session
//! - `hottest.rs`: the most requested keys, which each core publishes once a second
//! - `ingest.rs`: values from other shards and from files
//! - `key_size.rs`: the mean size of a key, estimated from a sample
//! - `subkeys.rs`: changes of hash fields and their notifications
//! - `long_reply.rs`: long replies, written incrementally
//! - `migrating.rs`: keys that MIGRATE may have copied to another node
//! - `saving.rs`: snapshots of all shards
//! - `search/`: its search indexes
//! - `shards.rs`: access to several shards at once, for commands with keys on more than one
//! - `load_meter.rs`: sampled CPU time and size per slot, for the rebalancer
//! - `slot_costs.rs`: CPU and network use per slot, for CLUSTER SLOT-STATS
//! - `slots.rs`: the keys of one hash slot, for a cluster
//! - `snapshot.rs`: a shard's interface to its snapshot scan
//! - `snapshot_scan.rs`: the snapshot scan, which serializes a shard as of the snapshot point
//! - `state.rs`: the `Shard` type and the side effects of a change: watches, propagation, lazy free
//! - `transfers.rs`: the atomic slot migrations that a shard takes part in
//! - `undo.rs`: the undo log, which rolls back a script
//! - `upkeep.rs`: background work on values

mod access;
mod budget;
#[cfg(test)]
mod change_tests;
mod copy_on_write;
mod evict;
mod export;
mod field_expiry;
pub mod held;
mod hot_keys;
mod hottest;
mod ingest;
mod key_size;
mod load_meter;
mod long_reply;
mod migrating;
pub mod saving;
pub mod search;
mod shards;
mod slot_costs;
mod slots;
mod snapshot;
mod snapshot_scan;
mod state;
mod subkeys;
mod transfers;
mod undo;
mod upkeep;

pub use access::{ExpiryChange, Ttl, usage};
pub use evict::{Eviction, QUANTILES, threshold};
pub use field_expiry::FieldAccess;
pub use hot_keys::{Cost, HotKeys, HotKeysOptions};
pub use hottest::{Hot, Hottest};
pub use key_size::key_bytes;
pub use long_reply::{BatchLimit, Elements, IncrementalReply, REPLY_BATCH_BYTES};
pub use shards::Shards;
pub use slot_costs::SlotCost;
#[cfg(test)]
pub use snapshot_scan::Progress;
pub use state::{Class, Shard, TRACKING_EVICTION_BATCH};
pub use undo::rollback;
