//! Vector set commands. As in Redis, writes are propagated verbatim and have no keyspace events of their own.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `write.rs`.
//!
//! - `write.rs`: VADD, VREM and VSETATTR
//! - `similar.rs`: VSIM
//! - `inspect.rs`: the commands about the set or one element
//! - `list.rs`: VRANGE and VRANDMEMBER
//! - `arguments.rs`: vectors and options
//! - `upkeep.rs`: background linking

mod arguments;
mod inspect;
mod list;
mod similar;
mod upkeep;
mod write;

use slotwise_dispatch::spec::Command;

/// The declarations of this crate's commands.
pub const COMMANDS: &[Command] = &[
    write::VADD,
    write::VREM,
    write::VSETATTR,
    similar::VSIM,
    inspect::VCARD,
    inspect::VDIM,
    inspect::VINFO,
    inspect::VISMEMBER,
    inspect::VGETATTR,
    inspect::VEMB,
    inspect::VLINKS,
    list::VRANGE,
    list::VRANDMEMBER,
];
