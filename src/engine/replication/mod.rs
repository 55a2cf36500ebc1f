//! A core's side of replication.
//!
//! `role.rs` changes between primary and replica; `apply.rs` runs the primary's stream; `full_sync.rs` replaces our data by a
//! copy of the primary's; `cuts.rs` marks the offset of a copy for our replicas in our own stream; `handover.rs` passes a
//! replica's connection to the control core.
//! `member.rs` decides whether a member of a standalone group serves requests.
//! `backpressure.rs` makes writers wait while the control core is behind with the stream, and `write_meter.rs` while a replica is.
//! `waiting_client.rs` notices such a writer that has given up. `relay.rs` sends the stream while the control core sleeps.

pub(crate) mod apply;
pub(crate) mod backpressure;
pub(crate) mod cuts;
pub(crate) mod full_sync;
pub(crate) mod handover;
pub(crate) mod member;
mod relay;
pub(crate) mod role;
mod waiting_client;
pub(crate) mod write_meter;
