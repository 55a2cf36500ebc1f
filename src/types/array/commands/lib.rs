//! Array commands: sparse sequences of strings.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `write.rs`.
//!
//! - `syntax.rs`: shared declarations, arguments and reply items
//! - `read.rs`, `write.rs`: access by index and at the insert position
//! - `search.rs`, `filter.rs`: ARSCAN, and ARGREP with its predicates
//! - `aggregate.rs`: AROP

mod aggregate;
mod filter;
mod read;
mod search;
mod syntax;
mod write;

use slotwise_dispatch::spec::Command;

/// The declarations of this crate's commands.
pub const COMMANDS: &[Command] = &[
    read::ARCOUNT,
    write::ARDEL,
    write::ARDELRANGE,
    read::ARGET,
    read::ARGETRANGE,
    search::ARGREP,
    read::ARINFO,
    write::ARINSERT,
    read::ARLASTITEMS,
    read::ARLEN,
    read::ARMGET,
    write::ARMSET,
    read::ARNEXT,
    aggregate::AROP,
    write::ARRING,
    search::ARSCAN,
    write::ARSEEK,
    write::ARSET,
];
