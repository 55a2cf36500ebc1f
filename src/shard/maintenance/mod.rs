//! Incremental background work on one shard. The shard's core calls it between requests.
//!
//! - `defrag.rs`: active defragmentation
//! - `expire.rs`: active expiry of keys
//! - `fields.rs`: active expiry of hash fields

mod defrag;
mod expire;
mod fields;

pub use defrag::Defrag;
pub use expire::Expiry;
