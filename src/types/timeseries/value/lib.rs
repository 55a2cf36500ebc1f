//! The time series: samples in time order, with labels and compaction rules.
//!
//! - `value.rs`: the series as a whole, its options and its duplicate policy
//! - `samples.rs`: its list of chunks; `chunk.rs`: one of them, in Redis's encodings
//! - `labels.rs`: labels and the filters on them
//! - `aggregate.rs`: time buckets and their aggregators
//! - `scan.rs`: range queries, one chunk at a time
//! - `rule.rs`: compaction rules

mod aggregate;
mod chunk;
mod labels;
mod rule;
mod samples;
mod scan;
#[cfg(test)]
mod tests;
mod value;

pub use aggregate::{Aggregator, Buckets, Summary};
pub use chunk::{Chunk, ChunkState, Sample};
pub use labels::{LABELS_MAX, Labels, Matcher};
pub use rule::{Compacted, OpenBucket, RULES_MAX, Rule};
pub use samples::Samples;
pub use scan::{Aggregation, EMPTY_BUCKETS_MAX, RangeQuery, Rows, Scan, TooManyBuckets};
pub use slotwise_foundation::base::key_link::Link;
pub use value::{Added, CHUNK_BYTES, DuplicatePolicy, Options, Refusal, Series};
