//! t-digest commands: `TDIGEST.*`.
//!
//! - `write.rs`: creating a digest, adding observations, and merging digests
//! - `read.rs`: estimates and statistics

use slotwise_dispatch::spec::Command;

mod read;
mod write;

/// The declarations of the `TDIGEST.*` commands.
pub const COMMANDS: &[Command] = &[
    write::CREATE,
    write::ADD,
    write::RESET,
    write::MERGE,
    read::MIN,
    read::MAX,
    read::QUANTILE,
    read::CDF,
    read::RANK,
    read::REVRANK,
    read::BYRANK,
    read::BYREVRANK,
    read::TRIMMED_MEAN,
    read::INFO,
];
