//! Replication as the control core performs it. What is decided is decided in `replication/`.
//!
//! `role.rs` changes between primary and replica, `failover.rs` is FAILOVER. `replicas/` is for a server that others follow,
//! `primary/` for one that follows another. `divergence.rs` handles a replica that failed to apply a write.

mod divergence;
mod failover;
mod primary;
mod replicas;
mod role;

pub(in crate::control) use failover::Failover;
pub(in crate::control) use primary::link::dial;
pub(in crate::control) use replicas::full_sync::Copies;
pub(in crate::control) use replicas::replica::Replicas;
pub(in crate::control) use replicas::stream::Replication;
pub(in crate::control) use replicas::wait::Waits;
