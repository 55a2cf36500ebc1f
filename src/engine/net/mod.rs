//! The client side of a data core: a connection with its input, its replies in order and its output.
//!
//! - `batch.rs`: requests of one connection that run on several shards at once, and their replies in order
//! - `connection.rs`: a connection as its core keeps it
//! - `exposure.rs`: the shards whose writes a connection's next output may reveal
//! - `group.rs`: the batches of several connections that travel together
//! - `kept_input.rs`: the input that cannot run yet, and the growth of its buffer
//! - `long_input.rs`: long arguments of the request at the head of a connection's input
//! - `output.rs`: replies on their way to a client: filled at one end, sent from the other, in blocks
//! - `pacing.rs`: what backpressure keeps for each connection
//! - `rewind.rs`: takes back the requests that follow one that has blocked
//! - `shared.rs`: bytes that are sent without a copy for each client
//! - `spares.rs`: objects that are kept for reuse
//! - `state.rs`: the state machine of a connection

mod batch;
mod connection;
mod exposure;
mod group;
mod kept_input;
mod long_input;
mod output;
mod pacing;
mod rewind;
mod shared;
mod spares;
mod state;

pub use batch::{Batch, Origin, RunningQuery, Summary};
pub use connection::{
    AwaitedGates, Awaiting, Blocking, Connection, Counted, Leaving, Sent, Written,
};
pub use exposure::Exposure;
pub use group::{Group, Pool};
#[cfg(test)]
pub use long_input::LONG_MIN;
pub use long_input::{LongInput, LongStreak};
pub use output::{Hold, Output};
pub use pacing::ExpectedReplies;
pub use shared::Shared;
pub use spares::SpareBuffers;
pub use state::Awaited;
