//! Boot: command line, configuration, limits, threads; and the way down.
//!
//! - `boot.rs`: from the command line to a serving process
//! - `check.rs`: `--check-config`
//! - `cpu_list.rs`: CPU lists as text
//! - `for_tools.rs`: a server's configuration, read by `slotwise-dump`
//! - `image.rs`: the defaults that differ in the container image
//! - `logs.rs`: the append-only files at start: opened once the data are in, before anybody is served
//! - `names.rs`: one program under several names
//! - `placement.rs`: how many shards, and on which CPUs
//! - `read_config.rs`: gathers the sources of the configuration from the command line and the environment
//! - `recover.rs`: bringing back the data set of a server with append-only files, and handing it to the cores
//! - `sentinel.rs`: the way into Sentinel mode: `slotwise FILE --sentinel`
//! - `start.rs`: bringing back the data: the snapshot file that a server finds when it starts
//! - `threads.rs`: the cores' threads: one for each core, each with its ring, before any of them serves
//! - `writable.rs`: whether the data directory and the log file can be written

mod boot;
mod check;
mod cpu_list;
mod for_tools;
mod image;
mod logs;
mod names;
mod placement;
mod read_config;
mod recover;
mod sentinel;
mod start;
mod threads;
mod writable;

pub use boot::main;
pub use for_tools::config_of;
