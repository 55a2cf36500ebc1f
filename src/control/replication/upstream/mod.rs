//! The link to the primary that this server follows.
//!
//! `link.rs` connects and reads the stream; `full_sync.rs` takes in a full sync. `safety_copy.rs` saves the old data
//! first if the primary has lost some, and `lineage.rs` tracks what that decision needs.

pub(in crate::replication) mod full_sync;
pub(in crate::replication) mod lineage;
pub(in crate::replication) mod link;
pub(in crate::replication) mod safety_copy;
