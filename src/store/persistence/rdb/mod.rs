//! The snapshot format of Redis (RDB): values as bytes and back, in DUMP payloads and in whole files.
//!
//! ```text
//!   file    = "REDIS" digits{4} ( AUX | FUNCTION | MODULE_AUX | SELECT | RESIZE | entry )* EOF checksum(u64 LE)
//!   entry   = [ EXPIRE_MS i64 LE ] [ IDLE length | FREQ u8 ] type(u8) key(string) value
//!   payload = type(u8) value version(u16 LE) checksum(u64 LE)           DUMP, RESTORE
//! ```
//!
//! We write version 10 with the value types of Redis 7.0, because every server since then reads them. If fields of hashes expire
//! it is version 12, or Valkey's for a server that is a Valkey 9. We read every version up to that of Redis 8.10, and that of
//! Valkey 9, and convert older encodings while reading.
//!
//! `slotwise_foundation::codec` encodes strings and each value type. Here `value.rs` dispatches to those, `payload.rs` handles DUMP payloads,
//! `dumping.rs` those of large values incrementally, `read.rs` whole files, and `outline.rs` only checks whether a file can be read.
//!
//! The reader trusts nothing: no length allocates more than the bytes that are there, every packed form is walked to its end,
//! and errors are reported with their offset ([`Problem`]).

mod dumping;
mod outline;
mod payload;
mod read;
mod value;

#[cfg(test)]
mod tests;

pub use dumping::{Dumping, Restoring};
pub use outline::Outline;
pub use payload::{
    PayloadError, dump, dump_bytes, dump_for, dump_functions, has_checksum, portable, restore,
    restore_functions, seal,
};
pub use problem::{Problem, What};
pub use read::{Event, Loaded, Reader, UnsupportedAux};
pub use slotwise_foundation::base::lzf::Compressor;
pub use slotwise_foundation::codec::{Limits, code, module};
use slotwise_foundation::codec::{input, problem, write};
pub use value::{Content, Raw, WriteValue};
pub use write::{Dialect, Newer, Usage, Writer};
