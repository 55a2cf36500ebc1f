//! The replicas of this server.
//!
//! `stream.rs` is the stream that they follow; `replica.rs` keeps one replica's connection; `psync.rs` answers PSYNC;
//! `full_sync.rs` schedules full syncs, which `transfer.rs` sends; `sender.rs` writes the stream to a socket;
//! `input.rs` reads acknowledgements; `wait.rs` is WAIT and WAITAOF; `report.rs` is what INFO and ROLE say of replicas.
//! `verification.rs` checks the copy of a replica that joins the in-sync set. `limits.rs` slows writers down for a replica that is
//! behind, or drops it.

pub(in crate::replication) mod full_sync;
mod input;
mod limits;
mod psync;
pub(in crate::replication) mod replica;
pub(in crate::replication) mod report;
mod sender;
pub(in crate::replication) mod stream;
pub(in crate::replication) mod transfer;
mod verification;
pub(in crate::replication) mod wait;
