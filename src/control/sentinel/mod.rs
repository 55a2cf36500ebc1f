//! A Sentinel at work: one thread, which does what `sentinel/` decides.
//!
//! `process.rs` is the loop and carries out decisions; `servers.rs` has the connections to watched servers. `port.rs` accepts
//! clients, `clients.rs` has their connections, `serve.rs` runs their commands, and `monitor.rs` answers the Sentinel's own.
//! `file.rs` writes the configuration file; `outside.rs` resolves names.

mod clients;
mod file;
mod monitor;
mod outside;
mod port;
mod process;
mod serve;
mod servers;

pub use file::SentinelFile;
pub use outside::sentinel_surroundings;
pub(super) use port::{OWN_TOKENS, Port, Service, Transport};
pub use process::{SentinelParts, SentinelProcess};
