//! The databases of one shard, by slot: where each key is, its value, and when it expires.
//!
//! - `blocked.rs`: blocked keys
//! - `changes.rs`: the names of changed keys, for derived data
//! - `cold.rs`: values that are compressed or on disk
//! - `databases.rs`: the array of databases, and their totals
//! - `db.rs`: one shard's databases
//! - `deadlines.rs`: the index by which due keys are found
//! - `defrag.rs`: one pass of active defragmentation over all keys
//! - `digest.rs`: the digest of DEBUG DIGEST
//! - `evict.rs`: finds keys to evict: which slot to search, and the best candidates so far
//! - `expiry.rs`: finds due keys, and values with due parts
//! - `hidden.rs`: slots whose keys clients do not see during a migration
//! - `labels.rs`: the label index of time series
//! - `per_slot.rs`: an array by slot that is small while few slots are in use
//! - `listing.rs`: lists the keys of one instant incrementally
//! - `sizes.rs`: histograms of the sizes of values
//! - `slots.rs`: moves whole slots when the number of shards changes
//! - `types/`: the list of value types, and their implementations of `ValueType`
//! - `value.rs`: values other than strings
//! - `value_type.rs`: what a value type must provide
//! - `watch.rs`: watched keys: which clients' EXEC must fail because a key changed

pub mod blocked;
mod changes;
pub mod cold;
mod databases;
mod db;
mod deadlines;
mod defrag;
mod digest;
mod evict;
mod expiry;
mod hidden;
mod labels;
pub mod listing;
mod per_slot;
pub mod sizes;
mod slots;
mod types;
mod value;
mod value_type;
pub mod watch;

pub use databases::SCANNED_DATABASES;
pub use db::{Db, FoundKey, Hint, KeyEntry, KeyLookup, Keyspace};
pub use defrag::DefragPass;
pub use digest::Digest;
pub use evict::{Candidate, EvictionScope, Pool, SmallDatabases, Weights};
pub use labels::{series_in, series_in_mut};
pub use slots::SlotTables;
pub use types::Value;
pub(crate) use types::{for_each_type, with_type};
pub use value::{Downcast, LAZY_FREE_STRING_BYTES, LazyFree, built_in_modules};
pub use value_type::{FromEntry, Peer, ValueType};
