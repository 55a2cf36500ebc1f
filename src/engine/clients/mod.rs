//! The clients of a core: their connections, and everything that refers to them between requests.
//!
//! Each part below owns its state. [`Clients`] combines them where an event has to find a connection, change it and put it back, which
//! may close it or move it to another core. Nothing here runs a command.
//!
//! - `connections.rs`: the connection table, socket I/O and closing; `tls.rs` decrypts and encrypts
//! - `by_id.rs`: finds connections by their client IDs
//! - `blocked.rs`: blocked clients; `wait.rs` has WAIT and WAITAOF
//! - `limits.rs`: `timeout` and `client-output-buffer-limit`; `memory.rs` has `maxmemory-clients`
//! - `in_flight.rs`: counts the buffers of connections, and finds the clients that have stalled
//! - `stalled.rs`: closes those clients when memory is short
//! - `migration.rs`: connection migration between cores
//! - `subscriptions.rs`: subscriptions and tracking; `outbox.rs` posts messages, keyspace events and invalidations
//! - `delivery.rs`: writes such pushes to their clients
//! - `publish_barrier.rs`: orders a PUBLISH after subscriptions on other cores
//! - `monitor.rs`: MONITOR, command statistics and the slow log
//! - `permissions.rs`: ACL changes and the ACL log
//! - `steps.rs`: what the handler of a client command leaves to its core

pub(crate) mod blocked;
mod by_id;
pub(crate) mod connections;
mod delivery;
pub(crate) mod in_flight;
pub(crate) mod limits;
pub(crate) mod memory;
pub(crate) mod migration;
pub(crate) mod monitor;
pub(crate) mod outbox;
pub(crate) mod permissions;
pub(crate) mod publish_barrier;
mod stalled;
pub(crate) mod steps;
pub(crate) mod subscriptions;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
pub(crate) mod wait;

use crate::clients::blocked::BlockedClients;
use crate::clients::connections::Connections;
use crate::clients::memory::ClientMemory;
use crate::clients::migration::Departures;
use crate::clients::outbox::Outbox;
use crate::clients::publish_barrier::PublishBarrier;
use crate::clients::subscriptions::Subscribers;
use crate::request::suspend::Suspended;

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Clients {
    pub connections: Connections,
    pub blocked: BlockedClients,
    pub memory: ClientMemory,
    pub moving: Departures,
    pub subscribers: Subscribers,
    pub outbox: Outbox,
    pub barrier: PublishBarrier,
    pub suspended: Suspended,
}
