//! Metrics, the dashboard and probes, over HTTP (`http-port`).
//!
//! All of it is served by a thread of its own, which reads the counters of all cores and asks none of them. What only a core
//! knows (the list of clients, the migration log) is asked over an ordinary connection, logged in as the user of
//! the dashboard, whose permissions hold.
//!
//! - `reading.rs`: the counters of one moment, and what has happened since another one
//! - `history.rs`: the last hour
//! - `timeline.rs`: recent events
//! - `door.rs`: who may look, and commands asked as a client
//! - `exposure.rs`: keeps the HTTP port as closed as the client ports
//! - `details.rs`: replies of such commands for the dashboard
//! - `cluster.rs`: the cluster view
//! - `group.rs`: the view of a standalone group
//! - `probes.rs`: the health checks of Kubernetes and load balancers
//! - `problems.rs`: the status banner: what is wrong, and the remedy
//! - `incident.rs`: the cluster nodes or group members that are at fault
//! - `runbook.rs`: the section of the manual that the banner links to
//! - `serve.rs`: requests and what they get

mod cluster;
mod details;
mod door;
mod exposure;
mod group;
mod history;
mod incident;
mod probes;
mod problems;
mod reading;
mod runbook;
mod serve;
mod timeline;

pub use serve::{descriptors, start};
