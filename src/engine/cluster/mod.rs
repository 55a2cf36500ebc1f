//! Cluster mode on a core: `slots.rs` follows the map of slots, `migrate.rs` moves
//! keys to other servers over the links in `target_links.rs`, `restore.rs` decodes large values incrementally, and
//! `transfer.rs` does the work of atomic slot migrations.
//! `exec.rs` supports CLUSTER subcommands within EXEC, and `trim.rs` makes TRIMSLOTS incremental.
//! `migrate_wait.rs` has the waits of MIGRATE in lossless mode.

pub(crate) mod exec;
pub(crate) mod migrate;
pub(crate) mod migrate_wait;
pub(crate) mod restore;
pub(crate) mod slots;
pub(crate) mod target_links;
pub(crate) mod transfer;
mod trim;
