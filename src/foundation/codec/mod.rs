//! The RDB encoding of strings and of each value type. `persistence/rdb/` builds files and DUMP payloads from it.
//!
//! - `cbor.rs`: converts the CBOR in which Redis 8.8 stores JSON to text
//! - `code.rs`: the numbers of the format
//! - `input.rs`: the input of all decoders
//! - `limits.rs`: the configured limits of the compact encodings
//! - `search/`: the definitions of search indexes
//! - `module.rs`: [`module::ModuleCodec`], the encoding of the types of Redis modules
//! - `old.rs`: ziplists and zipmaps, which are read but no longer written
//! - `problem.rs`: what can be wrong with bytes from outside
//! - `string_reader.rs`: decodes one long string incrementally
//! - `template.rs`: the hash templates of Redis 8.10, which are read as hashes
//! - `value.rs`: [`Codec`], what a value type provides to be written and read
//! - `write.rs`: the writer of records, lengths and strings
//! - `suggestions.rs`: the encoding of suggestion dictionaries
//! - `series.rs`: the encoding of time series
//! - `sketch/`: the encodings of the probabilistic types
//! - `array.rs`, `hash.rs`, `json.rs`, `list.rs`, `set.rs`, `stream.rs`, `vector_set.rs`, `zset.rs`: all RDB code of one type each

mod array;
mod cbor;
pub mod code;
mod hash;
pub mod input;
mod json;
mod limits;
mod list;
pub mod module;
mod old;
pub mod problem;
pub mod search;
mod series;
mod set;
mod sketch;
mod stream;
mod string_reader;
mod suggestions;
pub mod template;
mod value;
mod vector_set;
pub mod write;
mod zset;

pub use limits::Limits;
pub use value::{BATCH_BYTES, Codec, Part};
