//! Queries and index definitions across the nodes of a cluster. docs/internals/design/cluster-queries.md describes the protocol.
//!
//! - `catalog.rs`: orders changes of the catalog, and copies them to all primaries
//! - `coordinator.rs`: runs each phase of a query on all primaries
//! - `coverage.rs`: proves that a phase has seen every key exactly once
//! - `flushes.rs`: restores or deletes the definitions that one primary has flushed
//! - `fuzzing.rs`: the exchange of messages without a network, for `tests/fuzz`
//! - `handoff.rs`: gives the target of an automatic migration the definitions
//! - `key_moves.rs`: makes MIGRATE and queries take turns
//! - `links.rs`: connections to other nodes
//! - `participant.rs`: FT._NODE, which answers the requests of other nodes
//! - `request.rs`: a query in the form in which other nodes get it
//! - `workers.rs`: the threads that wait for other nodes

mod catalog;
mod coordinator;
mod coverage;
mod flushes;
pub mod fuzzing;
mod handoff;
mod key_moves;
mod links;
mod participant;
mod request;
mod workers;

pub(crate) use catalog::{forward_change, is_shared_change, tick};
pub(super) use coordinator::distribute;
pub(crate) use handoff::send_definitions;
pub(crate) use key_moves::{KeyMove, expire_holds, note_map_change};
pub(crate) use links::{NODE_USER, Network, has_older_nodes, node_user, secret};
pub(super) use participant::NODE;
pub(super) use request::IndexIdentity;
pub use workers::Signal;
