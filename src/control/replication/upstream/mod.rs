//! The link to the primary that this server follows.
//!
//! `link.rs` connects and reads the stream; `full_sync.rs` takes in a full sync; `flows.rs` reads the stream of another
//! Slotwise over several connections.

pub(in crate::control::replication) mod flows;
pub(in crate::control::replication) mod full_sync;
pub(in crate::control::replication) mod link;
