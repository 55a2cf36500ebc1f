//! The parts of lossless failover that do not depend on the node table. `state/lossless/` connects them to the bus, and
//! docs/internals/design/failover.md explains the protocol.
//!
//! - `change.rs`: the changes of the record, and their conditions
//! - `file.rs`: the state that survives a restart, and its file format
//! - `keeper.rs`: a voter of the Raft group that replicates the record
//! - `keeper_tests.rs`: keepers on a faulty network
//! - `message.rs`: the messages on the bus
//! - `placement.rs`: which nodes are keepers
//! - `policy.rs`: the interface to replication
//! - `proposals.rs`: this node's changes on their way into the record
//! - `raft_log.rs`: the storage that the Raft library reads
//! - `record.rs`: the membership record
//! - `report.rs`: each node's verdict on its own health
//! - `suspicion.rs`: failure detection on replicas and keepers
//! - `tenure.rs`: a primary's lease and in-sync set
//! - `timing.rs`: the intervals that derive from `cluster-lossless-timeout`

pub(super) mod change;
pub mod file;
pub(super) mod keeper;
pub mod message;
pub(super) mod placement;
pub mod policy;
pub(super) mod proposals;
mod raft_log;
pub(super) mod record;
pub mod report;
pub(super) mod suspicion;
pub(super) mod tenure;
pub(super) mod timing;

pub use proposals::Ticket;
pub use record::InSyncBasis;

#[cfg(test)]
mod keeper_tests;
#[cfg(test)]
mod tests;
