//! The link to the primary that this server follows.
//!
//! `link.rs` connects and reads the stream; `full_sync.rs` takes in a full sync.

pub(in crate::replication) mod full_sync;
pub(in crate::replication) mod link;
