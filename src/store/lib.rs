//! The data of one shard and its files: the keyspace, the record of its changes, cold values, snapshots and append-only files (AOF).
//!
//! This crate uses the foundation and the values of the module types, which it joins with the core types in one `Value` enum. It runs no
//! command. `recovery/` decides which files to load at startup, and the engine decides when to write.
//!
//! Start reading at `keyspace/db.rs` for the data in memory, and at `persistence/aof/log.rs` for a write on its way to the disk.
//!
//! - `keyspace/`: the databases: keys, values, expiry times, and the choice of keys to evict
//! - `effect/`: effects, which are the commands that reproduce a shard's writes in the AOF and on replicas
//! - `tier/`: the storage of cold values, compressed in memory or on disk
//! - `persistence/`: the formats and files of RDB snapshots, the AOF and its journal

pub mod effect;
pub mod keyspace;
pub mod persistence;
pub mod tier;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
