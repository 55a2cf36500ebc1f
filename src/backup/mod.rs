//! Backups of running servers over the network, and restores into a data directory (`slotwise-dump`).
//!
//! A backup is the snapshot of a full sync. It gets its name only after it has been verified and is on disk.
//!
//! - `cluster.rs`: backs up every primary of a cluster
//! - `connection.rs`: a blocking connection to a server, with TLS and authentication
//! - `destination.rs`: the data directory that a restore writes to
//! - `index.rs`: the file that lists the nodes of a cluster backup
//! - `progress.rs`: the progress bar
//! - `restore.rs`: restores a backup, or an earlier state of an AOF
//! - `staged.rs`: a file under a temporary name, and the verification of a snapshot while it is written
//! - `transfer.rs`: receives the snapshot of one server

mod cluster;
mod connection;
mod destination;
mod index;
mod progress;
mod restore;
mod staged;
mod transfer;

pub use cluster::back_up_cluster;
pub use connection::{Access, Address};
pub use progress::Progress;
pub use restore::{RestoreOptions, Restored, restore};
pub use staged::Summary;
pub use transfer::back_up;
