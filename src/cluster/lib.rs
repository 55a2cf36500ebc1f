//! The cluster as a state machine: gossip, slot ownership, failover, slot migration, rebalancing, and the consensus of lossless mode.
//!
//! Everything here is pure. Bytes, the time and random numbers come in. Packets to send, links to open, a configuration to save and roles
//! to change go out as values, which `control/cluster/` carries out. So a cluster of hundreds of nodes runs in one test (`simulation/`).
//!
//! This crate uses the foundation, and the store for replication positions and for the values that a slot migration carries. Start reading
//! at `state/mod.rs`, which has the entry points. docs/internals/design/cluster.md describes the design.
//!
//! - `action.rs`: what the cluster wants done: values that the driver carries out
//! - `address.rs`: where a node is: its address as text with room for any IPv6 address, and its ports
//! - `checked_file.rs`: the layout of the small files that hold one value and a checksum
//! - `flags.rs`: what a node is, as 16 bits of the wire and as the words of CLUSTER NODES (specification, 2.1)
//! - `members.rs`: the nodes as distributed queries see them
//! - `node_id.rs`: the name of a node on the bus and in nodes.conf
//! - `nodes_conf.rs`: reads and writes the text of nodes.conf
//! - `notices.rs`: the maintenance notifications that tell clients which node has replaced a failed primary
//! - `route.rs`: where a request goes: served here, or sent elsewhere with an error (specification, 7.3)
//! - `settings.rs`: what an operator decides about the cluster
//! - `simulation.rs`: whole clusters in one test
//! - `slot_map.rs`: what shards know of the cluster: who owns which slot, as one immutable value behind an `Arc`
//! - `slots.rs`: sets of hash slots as the bus writes them: one bit for each of 16384 slots, 2048 bytes
//! - `login/`: the login with which a link of the bus begins
//! - `lossless/`: the membership record of lossless failover, and its replication
//! - `migration/`: the jobs, messages and status replies of atomic slot migration
//! - `packet/`: the packets of the cluster bus, version 1
//! - `rebalance/`: the planner and the messages of automatic rebalancing
//! - `render/`: what CLUSTER's subcommands show, from what the node knows (specification, 8.2 to 8.7)
//! - `standalone/`: the values of a standalone group, which is a primary and its replicas that fail over by themselves without cluster mode
//! - `state/`: one node's part in the cluster, as a state machine
//! - `users/`: the users and roles that the members of a standalone group share

mod action;
pub mod address;
mod checked_file;
mod flags;
pub mod login;
pub mod lossless;
pub mod members;
pub mod migration;
pub mod node_id;
pub mod nodes_conf;
pub mod notices;
pub mod packet;
pub mod rebalance;
pub mod render;
pub mod route;
mod settings;
pub mod slot_map;
pub mod slots;
pub mod standalone;
pub mod state;
pub mod users;

#[cfg(test)]
mod simulation;

pub use action::{Action, LinkId, Save};
pub use flags::NodeFlags;
pub use node_id::NodeId;
pub use settings::Settings;
pub use slot_map::SlotMap;
pub use slots::SlotSet;
pub use state::{Cluster, Observed};

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
