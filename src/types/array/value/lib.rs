//! Arrays: sparse sequences of strings with 64-bit indexes.
//!
//! This crate uses only the foundation, and knows no keyspace. The commands are in `../commands/`. Start reading at `value.rs`.
//!
//! - `element.rs`: one element in a 64-bit word
//! - `slice.rs`: the elements of 4,096 consecutive indexes
//! - `directory.rs`: the ordered map of slices
//! - `span.rs`: a range of indexes with a direction
//! - `value.rs`: the value of a key, with its insert position and its snapshot state
//! - `number.rs`: arithmetic on elements, for AROP
//! - `regex.rs`, `posix.rs`: the regular expressions of ARGREP, and their syntax
//! - `prefilter.rs`: skips text in which no match can start
//! - `codec.rs`: the RDB encoding of arrays
//! - `error_texts.rs`: the errors that clients see

mod codec;
mod directory;
mod element;
pub mod error_texts;
mod number;
mod posix;
mod prefilter;
mod regex;
mod slice;
mod span;
mod value;

pub use element::{Content, Element};
use element::{INLINE_MAX, with_point};
pub use number::Number;
pub use posix::RegexError;
pub use regex::Regex;
pub use slice::{SLICE_SIZE, dense_bytes};
pub use span::{INDEX_MAX, Span};
pub use value::Array;

#[cfg(test)]
mod tests;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
