//! The probabilistic types, with the hashes and memory layouts of Redis, so that a value gives the same answers on both servers.
//!
//! This crate uses only the foundation, and knows no keyspace. The commands are in `../commands/`. Start reading at `container.rs`.
//!
//! - `array.rs`: a fixed-size byte array that can preserve its old content
//! - `container.rs`: [`Sketch`], the parameters and arrays of any of the types, with snapshots, undo and freeing
//! - `bloom.rs`, `cuckoo.rs`, `count_min.rs`, `top_k.rs`, `t_digest.rs`: one type each
//! - `distribution.rs`: quantiles, ranks and means, estimated from the centroids of a t-digest
//! - `codec/`: the RDB encodings
//! - `error_texts/`: the errors that clients see
//!
//! The result of every write depends only on its arguments and on what the RDB encoding stores, so replicas stay identical.

mod array;
pub mod bloom;
mod codec;
mod container;
mod count_min;
pub mod cuckoo;
mod distribution;
pub mod error_texts;
pub mod t_digest;
#[cfg(test)]
mod tests;
pub mod top_k;

use array::{ARRAY_BYTES_MAX, Array};
pub use bloom::Bloom;
pub use container::{ChunkError, Sketch, State};
use container::{Position, View};
pub use count_min::CountMin;
pub use cuckoo::Cuckoo;
pub use distribution::Distribution;
pub use t_digest::TDigest;
pub use top_k::TopK;

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
