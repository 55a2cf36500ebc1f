//! Queries across the nodes of a cluster. `types/search/commands/distributed/` has the side of the nodes that answer.
//! docs/internals/design/cluster-queries.md describes the protocol.
//!
//! - `coordinator.rs`: runs each phase of a query on all primaries
//! - `coverage.rs`: proves that a phase has seen every key exactly once
//! - `key_moves.rs`: makes MIGRATE and queries take turns
//! - `links.rs`: connections to other nodes
//! - `request.rs`: a query in the form in which other nodes get it
//! - `workers.rs`: the threads that wait for other nodes

mod coordinator;
pub mod coverage;
pub mod key_moves;
pub mod links;
pub mod request;
pub mod workers;

pub(crate) use coordinator::distribute;
pub use key_moves::{KeyMove, expire_holds, note_map_change};
pub use links::{NODE_USER, Network, has_older_nodes, node_user, secret};
pub use request::IndexIdentity;
pub use workers::Signal;
