//! JSON documents, and JSONPath in Redis's dialect.
//!
//! To read a document, parse a [`Path`] once, call [`Path::select`] on [`Document::root`], and examine each [`Json`] value with
//! [`Json::content`] and [`Json::children`]. To change it, use [`Document::update`].
//!
//! This crate uses only the foundation, and knows no keyspace. The commands are in `../commands/`. Start reading at `document.rs`.
//!
//! - `budget.rs`: the limit on the work of one request
//! - `chunk.rs`: a run of children of a large container
//! - `container.rs`: a large array or object
//! - `decimal.rs`: fast conversions of decimal numbers
//! - `document.rs`: the value of a key, and its snapshots
//! - `edit.rs`: the primitive edits
//! - `error.rs`: why an operation is refused
//! - `format.rs`: text with indentation
//! - `load.rs`: incremental loading of untrusted text
//! - `memory.rs`: memory accounting, lazy free and defragmentation
//! - `names.rs`: the index of a large object
//! - `number.rs`: numbers, arithmetic and rounding
//! - `packed.rs`: a long array of numbers
//! - `parse.rs`: from JSON to canonical text
//! - `path/`: JSONPath
//! - `plain.rs`: a shortcut for text that is nearly canonical
//! - `serialize.rs`: incremental output of a large document
//! - `split.rs`: from long text to a tree
//! - `text.rs`: canonical text
//! - `trail.rs`: locations by name
//! - `update.rs`: the write operations
//! - `view.rs`: read access to a value
//! - `codec.rs`: the RDB encoding; `cbor.rs` converts the CBOR in which Redis 8.8 stores documents
//! - `error_texts.rs`: the errors that clients see

mod budget;
mod cbor;
mod chunk;
mod codec;
mod container;
mod decimal;
mod document;
mod edit;
mod error;
pub mod error_texts;
mod format;
mod load;
mod memory;
mod names;
mod number;
mod packed;
mod parse;
mod path;
mod plain;
mod serialize;
mod split;
#[cfg(test)]
mod tests;
mod text;
mod trail;
mod update;
mod view;

pub use budget::Budget;
pub use document::Document;
pub use error::JsonError;
pub use format::{Formatter, Style};
pub use load::Loader;
pub use number::{Arithmetic, Number, Precision};
use parse::DEPTH_MAX;
pub use parse::{BYTES_MAX, Parsed};
use path::Expected;
pub use path::{Matches, Path, Projected, Projection};
use serialize::Serializer;
use text::write_string;
pub use update::{Condition, Editor, Outcomes, UpdateLimits, Updated, clamp_index};
pub use view::{Content, Equality, Json};

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
