//! A Sentinel at work: one thread, which does what `sentinel/` decides.
//!
//! `process.rs` is the loop and carries out decisions; `servers.rs` has the connections to watched servers, `clients.rs` those
//! of clients, `serve.rs` runs their commands; `file.rs` writes the configuration file; `outside.rs` resolves names.

mod clients;
mod file;
mod outside;
mod process;
mod serve;
mod servers;

pub use file::SentinelFile;
pub use outside::sentinel_surroundings;
pub use process::{SentinelParts, SentinelProcess};
