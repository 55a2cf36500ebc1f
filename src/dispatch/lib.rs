//! What a command is, and whether a request may run: declarations, the command table and admission.
//!
//! This crate has no handlers. `commands/` and `types/` declare their commands with the types of this crate, and each program passes these
//! declarations to the table when it starts. The engine then finds a request's command here, admits it, and calls its handler. This crate
//! uses the shard crate and what lies below it.
//!
//! Start reading at `spec.rs`, which defines a declaration, and continue with `table.rs` and `admit.rs`.
//!
//! - `spec.rs`: the declaration of a command; `spec_parts.rs` has parts that several declarations share
//! - `behavior.rs`: the special treatment that a command needs, and what its reply can reveal
//! - `versions.rs`: the parts of declarations that depend on `compat-version`
//! - `table.rs`: all commands, and the look-up of a name
//! - `admit.rs`: the checks that a request must pass, in their fixed order
//! - `permit.rs`: whether a user may run a request
//! - `revocation.rs`: whether a change of the users ends a client's subscriptions or its MONITOR
//! - `keys.rs`: which arguments of a request are its keys
//! - `routing.rs`: describes a request to the cluster's routing rules
//! - `script_lookup.rs`: finds the script or function that a request names
//! - `client.rs`: the state of a client, and what the handler of a client command may ask of its core
//! - `fieldsets.rs`: the lists of fields that clients have named with HIMPORT
//! - `cold.rs`: loads the cold values that a request needs
//! - `prefetch.rs`: prefetches the elements that the requests of a pipeline will read
//! - `reply_size.rs`: predicts the size of a reply, for backpressure
//! - `budget.rs`: runs a handler with a budget for its reply
//! - `merge.rs`: joins the replies of several shards into one
//! - `query.rs`: runs commands that read all shards in phases, and yield between them
//! - `distributed/`: extends such queries to all nodes of a cluster
//! - `charge.rs`: charges the cost of a request to its slot and its keys
//! - `trace.rs`: records a request for MONITOR and the command logs; `secrets.rs` finds the passwords that these must hide
//! - `handlers/`: what the handlers of several crates share
//! - `harness.rs`: runs commands against shards without sockets, for unit tests

pub mod admit;
mod behavior;
mod budget;
pub mod charge;
pub mod client;
mod cold;
pub mod distributed;
pub mod fieldsets;
pub mod handlers;
#[cfg(any(test, debug_assertions))]
pub mod harness;
pub mod keys;
pub mod merge;
pub mod permit;
pub mod prefetch;
pub mod query;
mod reply_size;
pub mod revocation;
pub mod routing;
pub mod script_lookup;
pub mod secrets;
pub mod spec;
mod spec_parts;
pub mod table;
pub mod trace;
mod versions;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
