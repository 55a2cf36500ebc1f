//! Backups of running servers over the network, and restores into a data directory (`slotwise-dump`).
//!
//! A backup is the snapshot of a full sync. It gets its name only after it has been verified and is on disk.
//!
//! - `check.rs`: checks a cluster backup
//! - `cluster.rs`: backs up every primary of a cluster
//! - `connection.rs`: a blocking connection to a server, with TLS and authentication
//! - `destination.rs`: the data directory that a restore writes to
//! - `index.rs`: the file that lists the nodes of a cluster backup
//! - `memory.rs`: reports that memory has run out, or is about to
//! - `preflight/`: checks a running Redis or Valkey before a migration
//! - `preload.rs`: restores a backup when a server starts
//! - `progress.rs`: the progress bar
//! - `restore.rs`: restores a backup, or an earlier state of an AOF
//! - `settings.rs`: the file names and limits of the server that a restore is for
//! - `transfer.rs`: receives the snapshot of one server
//! - `verifier.rs`: verifies a snapshot while it is copied

mod check;
mod cluster;
mod connection;
mod destination;
mod index;
mod memory;
mod preflight;
mod preload;
mod progress;
mod restore;
mod settings;
mod transfer;
mod verifier;

pub use check::check_cluster;
pub use cluster::back_up_cluster;
pub use connection::{Access, Address};
pub use destination::refuse_interrupted_restore;
pub use index::{is_cluster_backup, refuse_incomplete};
pub use memory::{ReportingAllocator, warn_near_memory_limit};
pub use preflight::{Preflight, preflight};
pub use preload::preload;
pub use progress::Progress;
pub use restore::{RestoreOptions, Restored, restore};
pub use settings::{ServerConfig, Settings};
pub use transfer::back_up;
pub use verifier::Summary;
