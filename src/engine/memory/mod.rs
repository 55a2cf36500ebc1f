//! Deletes keys without a command: `expire.rs` those that have expired, `fields.rs` expired fields of hashes, `evict.rs` those
//! that have to make room below `maxmemory`.

pub(crate) mod evict;
pub(crate) mod expire;
mod fields;
