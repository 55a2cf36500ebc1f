//! The commands about the server, its clients and other servers.
//!
//! - `admin/`: the group `server`: what the server is, how it is set up, what it has counted, and how it stops
//! - `acl/`: ACL: users and what they may do
//! - `cluster/`: the cluster: CLUSTER, and the commands by which clients are served slots that are not simply this
//!   node's
//! - `connection/`: connection commands: who the client is, which protocol and database it uses
//! - `pubsub.rs`: publish and subscribe
//! - `replication/`: replication: the commands of replicas and of operators
//! - `scripting/`: scripts and functions: EVAL and its variants, SCRIPT, FCALL, FUNCTION
//! - `sentinel.rs`: the commands of a Sentinel: SENTINEL, and the others that it serves
//! - `transactions.rs`: transaction commands

pub mod acl;
pub mod admin;
pub mod cluster;
pub mod connection;
pub mod pubsub;
pub mod replication;
pub mod scripting;
pub mod sentinel;
pub mod transactions;
