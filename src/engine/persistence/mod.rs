//! What a core does for its files. The replies that wait for them are held in `engine/output/`.
//!
//! - `log.rs`: appends the changes of an iteration to the append-only file
//! - `slow_disk.rs`: passes the writing to a thread when the disk is slow
//! - `rewrite.rs`: begins new append-only files
//! - `snapshot.rs`: scans the keys for a save
//! - `load.rs`: loads files at the start; `reload.rs` loads those of DEBUG RELOAD

pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod reload;
pub(crate) mod rewrite;
pub(crate) mod slow_disk;
pub(crate) mod snapshot;
