//! The commands on keys and their values: one folder for each core type, and what several of them share.
//!
//! - `bitmap/`: bitmaps: strings as arrays of bits
//! - `deadline.rs`: when a key or a field of a hash expires, as clients write it
//! - `decimal.rs`: floating-point arguments in a notation that every replica accepts
//! - `flush.rs`: whole databases: counting, emptying and exchanging them
//! - `generic/`: commands on keys of any type
//! - `geo/`: geo indexes: sorted sets whose scores are places
//! - `hash/`: hash commands: fields with their values under one key, and when they expire
//! - `hyperloglog/`: HyperLogLog commands: estimates of how many different elements were seen
//! - `list/`: list commands: elements in an order that their clients choose
//! - `scan.rs`: what HSCAN and SSCAN have in common: the cursor, the options and when a call has shown enough
//! - `set/`: set commands: different members without an order
//! - `sorted_set/`: sorted set commands, declarations beside their handlers, a file for each thing one does
//! - `stream/`: stream commands: entries under ids that rise, and groups of consumers that read them
//! - `string/`: string commands: values that are bytes, numbers among them
//! - `wait.rs`: what commands have in common that take something from the first of several keys that has any, or wait
//!   for that

pub(crate) mod bitmap;
pub mod deadline;
pub(crate) mod decimal;
pub mod flush;
pub mod generic;
pub(crate) mod geo;
pub mod hash;
pub(crate) mod hyperloglog;
pub mod list;
pub mod scan;
pub mod set;
pub(crate) mod sorted_set;
pub mod stream;
pub mod string;
pub mod wait;
