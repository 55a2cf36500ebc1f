//! All state that one core owns, as one value: keyspace, effects, watched keys, time and random numbers. Every handler gets it as
//! its argument.
//!
//! A `Shard` is `Send`, and is only accessed by its current holder: its own core, a core that has borrowed it while it is parked,
//! or a transaction to which it was lent. None of it is thread-local.
//!
//! - `access.rs`: key lookup for handlers, with expiry, access clocks and hit counts
//! - `arrival.rs`: values from other shards and from files
//! - `evict.rs`: eviction on one shard
//! - `export.rs`: copies migrating slots while commands change them
//! - `fields.rs`: expiry of hash fields
//! - `keepers.rs`: copy-on-write hooks for snapshots and the undo log
//! - `own.rs`: the `Shard` type and the side effects of a change: watches, propagation, lazy free
//! - `saving.rs`: snapshots of all shards
//! - `shards.rs`: access to several shards at once, for commands with keys on more than one
//! - `slot_costs.rs`: CPU and network use per slot, for CLUSTER SLOT-STATS
//! - `slots.rs`: the keys of one hash slot, for a cluster
//! - `snapshot.rs`: a shard's interface to its snapshot scan
//! - `steps.rs`: long replies, written incrementally
//! - `transfers.rs`: the atomic slot migrations that a shard takes part in
//! - `undo.rs`: the undo log, which rolls back a script
//! - `walk.rs`: the snapshot scan, which serializes a shard as of the snapshot point
//! - `weight.rs`: the mean size of a key, estimated from a sample
//! - `held.rs`: shards that one core holds together
//! - `hot_keys.rs`: the cost of each key during a HOTKEYS session
//! - `hottest.rs`: the most requested keys, which each core publishes once a second

mod access;
mod arrival;
#[cfg(test)]
mod change_tests;
mod evict;
mod export;
mod fields;
pub mod held;
mod hot_keys;
mod hottest;
mod keepers;
mod own;
pub mod saving;
mod shards;
mod slot_costs;
mod slots;
mod snapshot;
mod steps;
mod transfers;
mod undo;
mod walk;
mod weight;

pub use access::{ExpiryChange, Ttl, usage};
pub use evict::{Eviction, QUANTILES, threshold};
pub use hot_keys::{Cost, HotKeys, HotKeysWanted};
pub use hottest::{Hot, Hottest};
pub use own::{Class, FORGET_STEP, Shard};
pub use shards::Shards;
pub use slot_costs::SlotCost;
pub use steps::{Elements, Full, STEP_BYTES, Steps};
pub use undo::take_back;
#[cfg(test)]
pub use walk::Progress;
pub use weight::key_bytes;
