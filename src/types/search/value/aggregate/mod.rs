//! The pipeline of FT.AGGREGATE and FT.HYBRID.
//!
//! Each shard runs the steps up to the first sort or grouping. The partial results are merged, and the remaining steps run on the
//! merged rows. Rows have a total order, and all reducers are commutative and associative, so the result does not depend on how
//! the documents are divided among shards.
//!
//! - `arguments.rs`: the parts of syntax that the clauses share
//! - `scope.rs`: the columns that property names refer to
//! - `parse.rs`, `parse_reducer.rs`: the clauses
//! - `plan.rs`: the parsed pipeline
//! - `order.rs`: rows, and sort keys that compare as bytes
//! - `stage.rs`: runs one segment of the pipeline
//! - `reducer.rs`: the state of one reducer in one group
//! - `exact_sum.rs`: floating-point sums without rounding errors
//! - `merge.rs`: merges partial results and runs the remaining segments, incrementally
//! - `fusion.rs`: combines the two rankings of FT.HYBRID
//! - `explain.rs`: explains the combined scores
//! - `memory.rs`: the memory limit that all aggregations share

mod arguments;
mod exact_sum;
mod explain;
mod fusion;
mod memory;
mod merge;
mod order;
mod parse;
mod parse_reducer;
mod plan;
mod reducer;
mod scope;
mod stage;
#[cfg(test)]
mod tests;

pub use explain::Explainer;
pub use fusion::{Combine, Fusion};
pub use memory::MemoryLimit;
pub use merge::{Merge, Results};
pub use order::SortKey;
pub use parse::{Builder, Environment};
pub use plan::{KEY, LeadingSort, Plan, SCORE, Source};
pub use stage::{Partial, Stage};
