//! Connections to other servers. Their replies are parsed by `resp/value.rs`.
//!
//! - `client.rs`: the blocking client, for tools and helper threads; no core may use it
//! - `connect.rs`: opens every outgoing socket
//! - `polled.rs`: the non-blocking connection of a Sentinel's event loop

mod client;
mod connect;
mod polled;

pub use client::{Client, auth_request};
pub use connect::{Address, dial, start_connecting};
pub use polled::{Input, Polled};
