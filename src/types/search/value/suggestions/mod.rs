//! Suggestion dictionaries (`FT.SUG*`): scored strings that are completed by prefix.
//!
//! - `codec.rs`: the RDB encoding
//! - `tree.rs`: the ordered, copy-on-write tree
//! - `dictionary.rs`: the value, with snapshots, undo, lazy free and defragmentation
//! - `completion.rs`: the best matches of a prefix

mod codec;
mod completion;
mod dictionary;
#[cfg(test)]
mod tests;
mod tree;

pub use completion::Completion;
pub use dictionary::Suggestions;
pub use tree::{Suggestion, TEXT_BYTES_MAX};
