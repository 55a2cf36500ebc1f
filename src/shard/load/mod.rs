//! Load accounting by slot and by key.
//!
//! - `cost.rs`: the cost of a command, and the one hook that passes it to the next three
//! - `slot_costs.rs`: totals per slot, for CLUSTER SLOT-STATS
//! - `meter.rs`: sampled CPU time and size per slot, for the rebalancer
//! - `hot_keys.rs`: totals per key, during a HOTKEYS session
//! - `popular.rs`: samples the keys of a core's requests; it is always on, so it times nothing
//! - `hottest.rs`: the most requested keys, which each core publishes once a second

mod cost;
mod hot_keys;
mod hottest;
mod meter;
mod popular;
mod slot_costs;

pub use cost::Cost;
pub use hot_keys::{HotKeys, HotKeysOptions};
pub use hottest::{Hot, Hottest};
pub(super) use meter::LoadMeter;
pub use popular::Popular;
pub(super) use slot_costs::SlotCosts;
