//! A data core: the event loop that serves clients and owns one shard.
//!
//! The engine reads requests, decides on which shards they run, calls their handlers, writes the logs, and sends the replies when they may
//! leave. It uses the commands, the recovery crate and everything below them. It does not use the control crate: the two exchange messages
//! (`shard/mesh/`).
//!
//! Start reading at `core.rs`, which has the loop. `request/pipeline.rs` then shows a request's way in, and `output/mod.rs` a reply's way
//! out. `Core` connects the parts. Each part owns its state and gets the shared `Context` (`context.rs`) as an argument.
//!
//! - `access.rs`: acquires and releases shards; `drain.rs` runs the work that is queued for one
//! - `request/`: a request from its bytes to its reply, and the forward path
//! - `output/`: when a reply may leave, and the code that sends it
//! - `transaction/`: the split and exclusive paths, EXEC and scripts
//! - `clients/`: connections, blocking, pub/sub, tracking and client limits
//! - `eviction.rs`: enforces `maxmemory`; `purge.rs` returns freed pages during a burst
//! - `tiering.rs`: decides when values are compressed or moved to disk
//! - `persistence/`, `replication/`, `cluster/`: a core's share of each
//! - `idle.rs`: slower ticks and less memory while there is no traffic
//! - `messages.rs`: handles messages from other cores; `questions.rs` sends those that a command has to wait for
//! - `background.rs`: incremental work between requests; `sleep.rs`: parking and waking; `clock.rs`: the core's time
//! - `claims.rs`: lets snapshots, eviction and expiry reach a value that worker threads use without a break
//! - `search.rs`: backpressure and periodic work for search indexes
//! - `invariants.rs`: what debug builds assert at the end of each iteration
//! - `simulation.rs`: the deterministic simulator, compiled for tests only
//! - `net/`: the state of one connection: its buffers, its pipeline batch, and what it waits for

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
#[cfg(debug_assertions)]
mod invariants;
mod messages;
mod net;
mod output;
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

pub use self::core::{Core, CoreParts};

#[cfg(all(test, not(debug_assertions)))]
compile_error!(
    "the simulator needs debug assertions: set CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true"
);

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!(slotwise_dispatch::table::declare(&[
    slotwise_commands::COMMANDS,
    slotwise_types::COMMANDS
]));
