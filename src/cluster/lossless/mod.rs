//! Lossless failover (docs/design/failover.md).
//!
//! - `policy.rs`: the interface to replication

pub mod policy;
