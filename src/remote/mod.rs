//! Blocking connections to other servers. No core may use them.
//!
//! - `address.rs`: where a server listens, and connecting to it
//! - `client.rs`: requests and replies, with or without TLS

mod address;
mod client;

pub use address::Address;
pub use client::Client;
