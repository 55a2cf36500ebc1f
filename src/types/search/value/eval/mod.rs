//! Query evaluation on one shard, and the merging of the shards' results.
//!
//! Documents are evaluated in ID order, in windows of up to 4,096. Each clause turns a bitmap of candidates into a bitmap of
//! matches, and scores accumulate term by term in an array. Compared with a tree of iterators, there is no dispatch per
//! document, and counting is nearly free.
//!
//! Between steps, a query keeps only the next ID and its results. Each step binds the query to the index again, so the index
//! may change freely. A document that exists and matches throughout is found exactly once.
//!
//! Budgets are in estimated nanoseconds. No clock is read, so evaluation is deterministic.
//!
//! - `statistics.rs`: the first phase
//! - `scan.rs`: the stages of the second phase
//! - `plan.rs`: binds a query to the index
//! - `window.rs`, `filter.rs`, `proximity.rs`, `neighbors.rs`: matching
//! - `exclusions.rs`: makes negated patterns and vector ranges exact
//! - `recheck.rs`: tests single documents as they are now
//! - `score.rs`, `penalty.rs`: the scorers
//! - `prune.rs`, `bounds.rs`: find the matches that need no score
//! - `shortlist.rs`: the first documents of an order, with which a search can stop early
//! - `batch.rs`: the matches and scores of one window
//! - `search.rs`, `best.rs`: one shard's search, and its best results
//! - `hits.rs`: the order of results, and their merge
//! - `profile.rs`: FT.PROFILE

mod batch;
mod best;
mod bounds;
mod exclusions;
mod filter;
mod hits;
mod neighbors;
mod penalty;
mod plan;
mod profile;
mod proximity;
mod prune;
mod recheck;
mod scan;
mod score;
mod search;
mod shortlist;
mod statistics;
mod window;

pub use hits::{Hit, Hits, Order, Selection};
pub use profile::Profile;
pub use scan::{Match, Scan};
pub use score::Explanation;
pub use search::{Holdings, Loader, Search};
pub use statistics::{Statistics, Survey};

/// The usual budget of a step, in estimated nanoseconds.
pub const STEP_BUDGET: usize = 400_000;

/// The cost of finding a term or key in a hash table.
const LOOKUP_COST: usize = 100;
/// The cost of reading a field through a `Source`.
const READ_COST: usize = 500;

#[inline]
fn spend(budget: &mut usize, cost: usize) {
    *budget = budget.saturating_sub(cost);
}
