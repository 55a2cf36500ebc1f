//! Test fixtures for commands, and the tests that need the whole command table.
//!
//! - `desk.rs`: runs client commands without a server
//! - `walk_tests.rs`, `undo_tests.rs`, `sketch_tests.rs`: snapshots and script rollback during random writes
//! - `worker_tests.rs`: long commands on a worker, during a snapshot
//! - `change_tests.rs`: which keys a shard reports as changed
//! - `json_tests.rs`, `search_tests.rs`, `probabilistic_tests.rs`: the commands of module types, among those of the core
//! - `table_tests.rs`, `trace_tests.rs`, `prefetch_tests.rs`, `script_lookup_tests.rs`: the dispatch crate with real commands

#[cfg(test)]
mod change_tests;
#[cfg(test)]
pub(crate) mod desk;
#[cfg(test)]
mod json_tests;
#[cfg(test)]
mod prefetch_tests;
#[cfg(test)]
mod probabilistic_tests;
#[cfg(test)]
mod script_lookup_tests;
#[cfg(test)]
mod search_tests;
#[cfg(test)]
mod sketch_tests;
#[cfg(test)]
mod table_tests;
#[cfg(test)]
mod trace_tests;
#[cfg(test)]
mod undo_tests;
#[cfg(test)]
mod walk_tests;
#[cfg(test)]
mod worker_tests;
