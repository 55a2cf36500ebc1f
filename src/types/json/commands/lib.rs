//! JSON commands: `JSON.*`.
//!
//! With a path that starts with `$`, a command replies with an array of one result for each match. With a legacy path, a read
//! replies for the first match and a write for the last. The order of the checks, and so the error, is that of Redis 8.8.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `set.rs`.
//!
//! - `access.rs`: arguments and keys, and the propagation of writes
//! - `array.rs`: the commands for arrays
//! - `get.rs`: JSON.GET, JSON.MGET and JSON.RESP
//! - `inspect.rs`: types, lengths, names and memory
//! - `long.rs`: passing long requests to a worker
//! - `output.rs`: values as replies
//! - `query.rs`: a path or a projection, for the commands that return values
//! - `scalar.rs`: the writes to numbers, booleans and strings
//! - `set.rs`: the commands that store, merge, delete and clear values

mod access;
mod array;
mod get;
mod inspect;
mod long;
mod output;
mod query;
mod scalar;
mod set;

use slotwise_dispatch::spec::Command;

/// The declarations of this crate's commands.
pub const COMMANDS: &[Command] = &[
    array::ARRAPPEND,
    array::ARRINDEX,
    array::ARRINSERT,
    array::ARRPOP,
    array::ARRTRIM,
    get::GET,
    get::MGET,
    get::RESP,
    inspect::ARRLEN,
    inspect::DEBUG,
    inspect::OBJKEYS,
    inspect::OBJLEN,
    inspect::STRLEN,
    inspect::TYPE,
    scalar::NUMINCRBY,
    scalar::NUMMULTBY,
    scalar::NUMPOWBY,
    scalar::STRAPPEND,
    scalar::TOGGLE,
    set::CLEAR,
    set::DEL,
    set::FORGET,
    set::MERGE,
    set::MSET,
    set::SET,
];
