//! Everything that one core owns, as one value: keyspace, effects, watched keys, time and random numbers. Every handler gets it
//! as its argument.
//!
//! A `Shard` is `Send` and only reached through its present holder: its own core, a core that has borrowed it during its sleep,
//! or a transaction to which it was lent. None of it is in thread-local state.
//!
//! - `access.rs`: how handlers reach keys, with expiry, access clocks and hit counts
//! - `arrival.rs`: adds values from elsewhere
//! - `evict.rs`: eviction on one shard
//! - `export.rs`: copies migrating slots while commands change them
//! - `fields.rs`: expired fields of hashes
//! - `keepers.rs`: keeps the old state of entries for the walk of a snapshot and for the undo log of a script
//! - `own.rs`: the shard itself and what happens around a change: watches, effects, freeing
//! - `saving.rs`: snapshots of all shards
//! - `shards.rs`: access to several shards at once, for commands with keys on more than one
//! - `slot_costs.rs`: what each slot of a shard costs: CLUSTER SLOT-STATS beyond the number of keys (Valkey 8.0)
//! - `slots.rs`: the keys of one hash slot, for a cluster
//! - `snapshot.rs`: what a shard does while a snapshot walks it
//! - `steps.rs`: long replies, written in steps
//! - `transfers.rs`: the atomic slot migrations that a shard takes part in
//! - `undo.rs`: the undo log of a shard: undoes what a script has changed
//! - `walk.rs`: walks a shard as it was at a cut
//! - `weight.rs`: estimates how much memory the keys of a shard take, from a sample
//! - `held.rs`: shards that one core holds together
//! - `hot_keys.rs`: what the commands for each key cost during a session of HOTKEYS
//! - `hottest.rs`: the keys that clients ask for most, as each core publishes them once a second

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
