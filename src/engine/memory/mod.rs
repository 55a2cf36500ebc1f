//! Deletes keys without a command: `expire.rs` those that have expired, `fields.rs` expired fields of hashes, `evict.rs` those
//! that have to make room below `maxmemory`.
//!
//! `defrag.rs` schedules active defragmentation.

pub(crate) mod defrag;
pub(crate) mod evict;
pub(crate) mod expire;
mod fields;
