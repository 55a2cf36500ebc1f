//! Test fixtures for commands, and the tests that span all command groups.
//!
//! - `desk.rs`: runs client commands without a server
//! - `harness.rs`: runs commands against shards without sockets
//! - `walk_tests.rs`, `undo_tests.rs`, `sketch_tests.rs`: snapshots and script rollback during random writes
//! - `worker_tests.rs`: long commands on a worker, during a snapshot

#[cfg(test)]
pub(super) mod desk;
#[cfg(test)]
pub(crate) mod harness;
#[cfg(test)]
mod sketch_tests;
#[cfg(test)]
mod undo_tests;
#[cfg(test)]
mod walk_tests;
#[cfg(test)]
mod worker_tests;
