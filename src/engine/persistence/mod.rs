//! What a core does for its files.
//!
//! `log.rs` writes the changes of a turn into the append-only file and holds back replies until the disk has them; `gates.rs`
//! decides when they may be sent; `journal_gates.rs` holds them for `appendfsync always`;
//! `slow_disk.rs` passes writing to a thread when the disk is slow; `rewrite.rs`
//! begins new append-only files; `snapshot.rs` scans the keys for a save; `load.rs`
//! loads files at the start, `reload.rs` those of DEBUG RELOAD.

mod gates;
pub(crate) mod journal_gates;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod reload;
pub(crate) mod rewrite;
pub(crate) mod slow_disk;
pub(crate) mod snapshot;
