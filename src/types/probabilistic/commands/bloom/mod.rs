//! Bloom filter commands: `BF.*`.
//!
//! - `write.rs`: creating a filter and adding items
//! - `read.rs`: membership and statistics
//! - `chunks.rs`: copying a filter in chunks

use slotwise_dispatch::spec::Command;

mod chunks;
mod read;
mod write;

/// The declarations of the `BF.*` commands.
pub const COMMANDS: &[Command] = &[
    write::RESERVE,
    write::ADD,
    write::MADD,
    write::INSERT,
    read::EXISTS,
    read::MEXISTS,
    read::CARD,
    read::INFO,
    read::DEBUG,
    chunks::SCANDUMP,
    chunks::LOADCHUNK,
];
