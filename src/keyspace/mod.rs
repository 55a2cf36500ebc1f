//! The databases of one shard, by slot: where each key is, its value, and when it expires.
//!
//! - `blocked.rs`: blocked keys
//! - `db.rs`: one shard's databases
//! - `evict.rs`: finds keys to evict: which slot to search, and the best candidates so far
//! - `hidden.rs`: slots whose keys clients do not see during a migration
//! - `sizes.rs`: histograms of the sizes of values
//! - `slots.rs`: moves whole slots when the number of shards changes
//! - `value.rs`: values other than strings
//! - `watch.rs`: watched keys: which clients' EXEC must fail because a key changed

pub mod blocked;
mod db;
mod evict;
mod hidden;
pub mod sizes;
mod slots;
mod value;
pub mod watch;

pub use db::{Db, FoundKey, Hint, KeyEntry, KeyPlace, Keyspace};
pub use evict::{Among, Candidate, Pool, Weights};
pub use slots::SlotTables;
pub use value::{Kind, Remains, TEXT_AT_ONCE_MAX, Value};
