//! Atomic slot migration on the control core (docs/internals/design/migration.md).
//!
//! - `channel.rs`: a connection to the other node, and the thread that writes to it
//! - `commands.rs`: the subcommands of CLUSTER that start, show and cancel migrations
//! - `driver.rs`: performs the steps of the state machine, and reports what happens
//! - `probe.rs`: asks a Redis or Valkey target which modules it has
//! - `reader.rs`: the thread that reads a connection
//! - `securing.rs`: the wait of an import for its disk and its replicas

mod channel;
mod commands;
mod driver;
mod probe;
mod reader;
mod securing;

pub(super) use commands::run_subcommand;
pub(super) use driver::{Driver, limits, trim_slots};
