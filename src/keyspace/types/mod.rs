//! The implementations of `ValueType`: `hash.rs`, `list.rs`, `set.rs`, `stream.rs` and `zset.rs`.

mod hash;
mod list;
mod set;
mod stream;
mod zset;
