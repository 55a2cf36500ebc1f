//! Vector sets: named unit vectors with JSON attributes, in an HNSW graph.
//!
//! - `value.rs`: the set
//! - `elements.rs`: names and attributes, and their order
//! - `projection.rs`: the matrix of REDUCE
//! - `similar.rs`: the search of VSIM
//! - `filter.rs`, `attributes.rs`: FILTER expressions, and the JSON fields that they read
//! - `stored.rs`: the elements in the form in which they are saved and loaded

mod attributes;
mod elements;
mod filter;
mod projection;
mod similar;
mod stored;
#[cfg(test)]
mod tests;
mod value;

pub use super::row::Quantization;
pub use elements::Element;
pub use filter::{FILTER_BYTES_MAX, Filter, FilterError};
pub use projection::{PROJECTION_ENTRIES_MAX, Projection};
pub use similar::{Similar, SimilarOptions};
pub use stored::{Export, Import, StoredVector};
pub use value::{DEFAULT_EF, Shape, VectorSet};
