//! The state machine of atomic slot migration (docs/internals/design/migration.md).
//!
//! Invariants: the source pauses the slots before it lets the target take them, and resumes only if the target cannot have taken
//! them or can no longer win them. The target takes them only with every write applied. Keys of slots that this replica group
//! does not own stay hidden until they are deleted.
//!
//! - `common.rs`: what both sides share: events, timeouts, the end of a job, trimming
//! - `export.rs`: the source
//! - `import.rs`: the target
//! - `lost.rs`: slots that the claim of another node has taken
//! - `recorded.rs`: the handoff in a lossless cluster
//! - `replica.rs`: replicas of either
//! - `takeover.rs`: the target, until its claim is accepted

mod common;
mod export;
mod import;
mod lost;
mod recorded;
mod replica;
mod takeover;

pub use common::{JOBS_MAX, Jobs, Totals};
