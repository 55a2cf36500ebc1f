//! A data core: the event loop that serves clients and owns one shard.
//!
//! `Core` (`core.rs`) runs the loop and connects the parts. Each part owns its state and gets the shared `Context` (`context.rs`) as an
//! argument.
//!
//! - `access.rs`: acquires and releases shards; `drain.rs` runs the work that is queued for one
//! - `request/`: a request from its bytes to its reply, and the forward path
//! - `transaction/`: the split and exclusive paths, EXEC and scripts
//! - `clients/`: connections, blocking, pub/sub, tracking and client limits
//! - `eviction.rs`: enforces `maxmemory`; `purge.rs` returns freed pages during a burst
//! - `tiering.rs`: decides when values are compressed or moved to disk
//! - `persistence/`, `replication/`, `cluster/`: a core's share of each
//! - `idle.rs`: slower ticks and less memory while there is no traffic
//! - `messages.rs`: handles messages from other cores; `questions.rs` sends those that a command has to wait for
//! - `background.rs`: incremental work between requests; `sleep.rs`: parking and waking; `clock.rs`: the core's time
//! - `claims.rs`: turns for background work on values that workers use
//! - `search.rs`: backpressure and periodic work for search indexes
//! - `simulation.rs`: the deterministic simulator, compiled for tests only

mod access;
mod background;
mod claims;
mod clients;
mod clock;
mod cluster;
mod context;
mod core;
mod drain;
mod eviction;
mod idle;
mod messages;
mod persistence;
mod purge;
mod questions;
mod replication;
mod request;
mod search;
#[cfg(test)]
mod simulation;
mod sleep;
mod tiering;
mod transaction;

pub use self::core::{Core, CoreParts, SharedLinks};
