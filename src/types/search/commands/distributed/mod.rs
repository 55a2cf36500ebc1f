//! Index definitions across the nodes of a cluster, and the command that answers other nodes. `dispatch/distributed/` has the
//! connections and the coordinator. docs/internals/design/cluster-queries.md describes the protocol.
//!
//! - `catalog.rs`: orders changes of the catalog, and copies them to all primaries
//! - `flushes.rs`: restores or deletes the definitions that one primary has flushed
//! - `fuzzing.rs`: the exchange of messages without a network, for `tests/fuzz`
//! - `handoff.rs`: gives the target of an automatic migration the definitions
//! - `participant.rs`: FT._NODE, which answers the requests of other nodes

mod catalog;
mod flushes;
pub mod fuzzing;
mod handoff;
mod participant;

pub use catalog::{forward_change, is_shared_change, tick};
pub use handoff::send_definitions;
pub(crate) use participant::NODE;
