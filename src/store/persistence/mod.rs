//! What outlives the process: the snapshot format, and the files.
//!
//! `rdb/` is the format; `snapshot.rs` writes a keyspace in it while nothing changes, `background.rs` while the server keeps
//! running (with `cold_keys.rs`, `parts.rs`, `spill.rs`, `packing.rs`); `load.rs` reads a file back, `flow.rs` sends its keys to the cores that
//! own them; `aof/` is the append-only files; `file.rs` is the only place where a server creates files; `status.rs` publishes the state
//! of all that, and `loading.rs` which load is in progress; `guard.rs` preserves snapshots that were never loaded. `streams.rs`,
//! `compression.rs` and `output_file.rs` are the inputs and outputs of `slotwise-dump`. `backup.rs` has the state of BACKUP, and
//! `position.rs` the replication position that the files of a cluster node store. `snapshot_input.rs` decompresses the snapshot files
//! of Valkey. `safety_copy.rs` is the snapshot that a replica keeps when its primary has lost data, and `imports.rs` tracks unsaved slot
//! imports. `faulty_disk.rs` and `power_disk.rs` are disks in memory for the unit tests of this crate and of higher ones.

pub mod aof;
pub mod background;
pub mod backup;
pub mod cold_keys;
pub mod compression;
#[cfg(any(test, debug_assertions))]
pub mod faulty_disk;
pub mod file;
pub mod flow;
pub mod guard;
pub mod imports;
pub mod load;
pub mod loading;
pub mod output_file;
mod packing;
pub mod parts;
pub mod position;
#[cfg(any(test, debug_assertions))]
pub mod power_disk;
pub mod rdb;
pub mod safety_copy;
pub mod snapshot;
pub mod snapshot_input;
mod spill;
pub mod status;
pub mod streams;

pub use status::{Status, Trouble};
