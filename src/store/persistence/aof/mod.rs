//! The append-only files: each shard has its own, one manifest names them all.
//!
//! `hold.rs` keeps other servers away from them, `taken.rs` detects files of other formats beside them.
//!
//! - `annotation.rs`: parses transaction marks and epoch markers
//! - `census.rs`: counts the numbered appends, to tell a process crash from a loss on the disk
//! - `dropped.rs`: sets aside what recovery removes or would overwrite
//! - `epoch.rs`: tracks which logs were written, and marks epochs in them
//! - `health.rs`: the state machine for disk errors
//! - `incomplete.rs`: marks the files as incomplete when an append fails
//! - `journal/`: the shared journal in front of the logs, for `appendfsync always`
//! - `log.rs`: writes one shard's log, and knows how far it is written and how far it is synced
//! - `manifest.rs`: the manifest: which files form the data set, and how they were written
//! - `offsets.rs`: the annotations with a cluster node's replication position
//! - `order.rs`: numbers the appends of all logs
//! - `pending.rs`: what recovery could not change on a full disk
//! - `prefix.rs`: finds the consistent appends after the last epoch
//! - `reader.rs`: reads a log
//! - `recovery.rs`: decides which part of the logs is the data set
//! - `redis_set.rs`: the append-only directory of Redis
//! - `retention.rs`: keeps the files that a rewrite replaces, for point-in-time restore
//! - `rewrite.rs`: rewrites the append-only files
//! - `seal.rs`: seals
//! - `set.rs`: the set of append-only files that is being written, and how a new set replaces it
//! - `status.rs`: the state of the append-only files: whether they are written, and how far
//! - `writer.rs`: a log on a slow disk

pub mod annotation;
pub mod census;
pub mod dropped;
pub mod epoch;
pub mod health;
pub mod hold;
pub mod incomplete;
pub mod journal;
pub mod log;
pub mod manifest;
pub mod offsets;
pub mod order;
pub mod pending;
pub mod prefix;
pub mod reader;
pub mod recovery;
pub mod redis_set;
pub mod retention;
pub mod rewrite;
pub mod seal;
pub mod set;
pub mod status;
pub mod taken;
pub mod writer;
