//! Nearest-neighbor search, for the vector fields of search indexes and for vector sets. See docs/internals/design/vectors.md.
//!
//! Long operations take a *budget* in estimated nanoseconds and reduce it. Every call makes progress, even without budget.
//!
//! This crate uses only the foundation, and knows no keyspace. The commands are in `../commands/`. Start reading at `index.rs` for indexes,
//! and at `set/value.rs` for vector sets.
//!
//! - `kernels.rs`: the SIMD loops
//! - `space.rs`: element types, metrics and exact distances
//! - `row.rs`: the stored, usually quantized form of a vector
//! - `chunks.rs`: arrays that grow in copy-on-write chunks
//! - `packed.rs`: the same for bit-packed integers
//! - `layers.rs`: the bidirectional links of an HNSW graph
//! - `graph.rs`: its nodes, and their deferred insertion and removal
//! - `linking.rs`: the choice of links, and their repair
//! - `traversal.rs`: the resumable search of one layer
//! - `index.rs`, `index_search.rs`: the index of a vector field, and its queries
//! - `set/`: vector sets
//! - `codec.rs`: the RDB encoding of vector sets
//! - `error_texts.rs`: the errors that clients see

mod chunks;
mod codec;
pub mod error_texts;
mod graph;
mod index;
mod index_search;
mod kernels;
mod layers;
mod linking;
mod packed;
mod row;
pub mod set;
mod space;
#[cfg(test)]
mod tests;
mod traversal;

pub use index::{Algorithm, HnswOptions, VectorIndex, VectorStats};
pub use index_search::{Neighbor, Target, VectorQuery, VectorSearch};
pub use space::{ElementType, Metric, Space, VectorError};

/// The most elements in a vector.
pub const DIMENSION_MAX: usize = 65_536;
/// The largest accepted `M`.
pub const M_MAX: usize = 4096;
/// The largest accepted search or construction effort.
pub const EF_MAX: usize = 1_000_000;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
