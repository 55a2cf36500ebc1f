//! The time series: samples in time order, with labels and compaction rules.
//!
//! This crate uses only the foundation, and knows no keyspace. The commands are in `../commands/`. Start reading at `value.rs`.
//!
//! - `value.rs`: the series as a whole, its options and its duplicate policy
//! - `samples.rs`: its list of chunks; `chunk.rs`: one of them, in Redis's encodings
//! - `labels.rs`: labels and the filters on them
//! - `aggregate.rs`: time buckets and their aggregators
//! - `scan.rs`: range queries, one chunk at a time
//! - `rule.rs`: compaction rules
//! - `codec.rs`: the RDB encoding of time series
//! - `error_texts.rs`: the errors that clients see

mod aggregate;
mod chunk;
mod codec;
pub mod error_texts;
mod labels;
mod rule;
mod samples;
mod scan;
#[cfg(test)]
mod tests;
mod value;

pub use aggregate::Summary;
use chunk::Chunk;
pub use chunk::Sample;
pub use labels::{LABELS_MAX, Labels, Matcher};
use rule::OpenBucket;
pub use rule::{Compacted, Rule};
pub use samples::Samples;
pub use scan::{Aggregation, EMPTY_BUCKETS_MAX, RangeQuery, Rows, Scan};
pub use slotwise_foundation::base::key_link::Link;
pub use slotwise_foundation::config::timeseries::{
    Aggregator, Buckets, CHUNK_BYTES, DuplicatePolicy, RULES_MAX,
};
pub use value::{Added, Options, Refusal, Series};

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
