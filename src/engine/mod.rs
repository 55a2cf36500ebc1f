//! A data core at work.
//!
//! `core.rs` is what a core owns, and its loop; `connections.rs` keeps its connections; `sleep.rs` decides when it
//! sleeps and what wakes it; `background.rs` is what it does between requests; `questions.rs` asks other cores,
//! `answers.rs` answers them. The rest is in folders by topic, each with a map of its own: `request/` (a GET from
//! its bytes to its reply), `transaction/` (EXEC, scripts, commands over several shards), `clients/` (blocking, WAIT,
//! messages, permissions), `memory/` (expiry, eviction), `persistence/`, `replication/` and `cluster/`.
//!
//! - `clock.rs`: the time as a core knows it
//! - `simulation.rs`: the deterministic simulator, compiled for tests only

mod background;
mod clients;
mod clock;
mod cluster;
mod context;
mod core;
mod memory;
mod messages;
mod persistence;
mod questions;
mod replication;
mod request;
#[cfg(test)]
mod simulation;
mod sleep;
mod transaction;

pub use self::core::{Core, CoreParts, SharedLinks};
