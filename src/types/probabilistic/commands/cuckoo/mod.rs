//! Cuckoo filter commands: `CF.*`.
//!
//! - `write.rs`: creating a filter, and inserting and deleting items
//! - `read.rs`: membership and statistics
//! - `chunks.rs`: copying a filter in chunks

use slotwise_dispatch::spec::Command;

mod chunks;
mod read;
mod write;

/// The declarations of the `CF.*` commands.
pub const COMMANDS: &[Command] = &[
    write::RESERVE,
    write::ADD,
    write::ADDNX,
    write::INSERT,
    write::INSERTNX,
    write::DEL,
    write::COMPACT,
    read::EXISTS,
    read::MEXISTS,
    read::COUNT,
    read::INFO,
    read::DEBUG,
    chunks::SCANDUMP,
    chunks::LOADCHUNK,
];
