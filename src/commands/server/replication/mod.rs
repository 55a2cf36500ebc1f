//! Replication: the commands of replicas and of operators. The control core does the rest.
//!
//! - `failover.rs`: FAILOVER: makes one of this primary's replicas the primary
//! - `psync.rs`: PSYNC and SYNC: the connection of a client becomes that of a replica, and moves to the control core
//! - `replconf.rs`: REPLCONF: what a replica says of itself before it asks for the stream
//! - `replicaof.rs`: REPLICAOF and its older name: whose replica this server is
//! - `role.rs`: ROLE: primary or replica, and of whom

mod failover;
mod psync;
mod replconf;
mod replicaof;
mod role;

#[cfg(test)]
mod tests;

use slotwise_foundation::resp::ErrorReply;

use slotwise_dispatch::client::Step;
use slotwise_dispatch::spec::Command;

pub(crate) const COMMANDS: &[Command] = &[
    failover::FAILOVER,
    psync::PSYNC,
    replconf::REPLCONF,
    replicaof::REPLICAOF,
    replicaof::SLAVEOF,
    role::ROLE,
    psync::SYNC,
];

type Outcome = Result<Step, ErrorReply>;
