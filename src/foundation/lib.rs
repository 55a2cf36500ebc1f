//! The building blocks of all other crates: basic utilities, the protocol, the configuration, and the core data structures with their RDB
//! encodings.
//!
//! This crate uses no other crate of Slotwise. It knows no keyspace, shard or connection. Except in `base/`, its code reads no clock and
//! opens no file or socket.
//!
//! To see how bytes become a request, start reading at `resp/parser.rs`. To see how a key is stored, start at `structures/entry.rs`.
//!
//! - `base/`: hash slots, hashing, numbers, glob patterns, clocks, threads, the allocator and system calls
//! - `structures/`: the hash table, and the structures behind strings, hashes, lists, sets, sorted sets and streams
//! - `resp/`: the protocol: it parses requests, writes RESP2 and RESP3 replies, and has the error texts
//! - `config/`: the directives, their parsing, and the resulting `Config`
//! - `codec/`: the RDB encodings of the core types, and the traits with which module types encode themselves
//!
//! Support for the tests of higher crates, such as the hooks of the simulator, is compiled with debug assertions, here and in the other
//! crates. With a Cargo feature instead, `cargo build` and `cargo test` would each compile the whole server.

pub mod base;
pub mod codec;
pub mod config;
pub mod resp;
pub mod structures;

// Only builds with debug assertions use it (`base/hash.rs`).
use xxhash_rust as _;

#[cfg(test)]
prepare_unit_tests!();
