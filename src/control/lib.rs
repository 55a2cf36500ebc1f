//! The control core: the thread that owns no keys and does what concerns the whole server.
//!
//! It accepts connections, applies changes of the configuration, runs replication, and shuts the server down. It also does the I/O for the
//! state machines of the cluster and Sentinel crates, and serves HTTP. It uses the commands, the recovery crate and everything below them.
//! It does not use the engine: the two exchange messages (`shard/mesh/`).
//!
//! Start reading at `core.rs`, which has the loop.
//!
//! - `accept.rs`: accepted connections: limits, protected mode, and which core serves them
//! - `admin.rs`: runs changes of the configuration and of the users one at a time
//! - `balance.rs`: on how many cores clients are served, and which clients move for that
//! - `config.rs`: CONFIG SET and CONFIG REWRITE: the process first, then all cores
//! - `context.rs`: what all parts share: configuration, ring, broadcasts to the cores, the client pause
//! - `core.rs`: the control core's own loop: accepted connections, questions from the cores, signals, the clock
//! - `descriptors.rs`: the file descriptor budget and the open file limit
//! - `heartbeat.rs`: detects cores that hang
//! - `linger.rs`: a stopping cluster primary redirects its clients after its handover
//! - `listen.rs`: the sockets the server listens on: one for each address, never shared with another process
//! - `logging.rs`: the log, in Redis's line format: `pid:role date time level message`
//! - `memory_limit.rs`: follows the cgroup memory limit
//! - `oom.rs`: the score by which the kernel picks a process to kill when the machine has no memory left
//!   (`oom-score-adj`)
//! - `retention.rs`: decides when retained AOF files are checked against their limits
//! - `shutdown.rs`: SHUTDOWN: waiting for replicas, the last snapshot, the stop
//! - `title.rs`: the process's title, which follows the configuration (`set-proc-title`)
//! - `tls.rs`: TLS on the control core
//! - `users.rs`: changes of users
//! - `window.rs`: what the control core publishes for the thread that serves metrics and the dashboard
//! - `backup/`: the BACKUP command
//! - `cluster/`: the cluster bus
//! - `config_files/`: loading and saving the configuration file and the ACL file
//! - `discovery/`: the Sentinel port of a standalone group's member
//! - `group_users/`: the users that the members of a standalone group share
//! - `replication/`: replication as the control core performs it
//! - `sentinel/`: a Sentinel at work: one thread, which does what the Sentinel crate decides
//! - `web/`: the HTTP server for metrics, probes and the dashboard

mod accept;
mod admin;
mod backup;
mod balance;
mod cluster;
mod config;
mod config_files;
mod context;
mod core;
pub mod descriptors;
mod discovery;
mod group_users;
mod heartbeat;
mod linger;
mod listen;
pub mod logging;
mod memory_limit;
mod oom;
mod replication;
mod retention;
mod sentinel;
mod shutdown;
mod title;
mod tls;
mod users;
pub mod web;
mod window;

pub use self::core::{Control, ControlParts};
pub use cluster::{ClusterBoot, bus_login_obstacle, withdraw_proof};
pub use config_files::{ConfigFile, ConfigSources, TakeLine, configured_users};
pub use listen::{Listener, listen};
pub use memory_limit::apply_memory_limit;
pub use oom::OomScore;
pub use sentinel::{SentinelFile, SentinelParts, SentinelProcess, sentinel_surroundings};
pub use title::ProcessTitle;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!(slotwise_dispatch::table::declare(&[
    slotwise_commands::COMMANDS
]));
