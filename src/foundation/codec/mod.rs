//! The RDB encoding of strings and of the core value types, and the traits with which each module type encodes itself.
//! `store/persistence/rdb/` builds files and DUMP payloads from these encodings.
//!
//! - `code.rs`: the numbers of the format
//! - `input.rs`: the input of all decoders
//! - `limits.rs`: the configured limits of the compact encodings
//! - `module.rs`: [`module::ModuleCodec`], the encoding of the types of Redis modules
//! - `old.rs`: ziplists and zipmaps, which are read but no longer written
//! - `problem.rs`: what can be wrong with bytes from outside
//! - `string_reader.rs`: decodes one long string incrementally
//! - `template.rs`: the hash templates of Redis 8.10, which are read as hashes
//! - `value.rs`: [`Codec`], what a value type provides to be written and read
//! - `write.rs`: the writer of records, lengths and strings
//! - `hash.rs`, `list.rs`, `set.rs`, `stream.rs`, `zset.rs`: all RDB code of one type each

pub mod code;
mod hash;
pub mod input;
mod limits;
mod list;
pub mod module;
mod old;
pub mod problem;
mod set;
mod stream;
mod string_reader;
pub mod template;
mod value;
pub mod write;
mod zset;

pub use limits::Limits;
pub use value::{BATCH_BYTES, BATCH_ELEMENTS, Codec, Part};
