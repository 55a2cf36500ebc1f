//! A shard's search indexes, which follow its keys in database 0. docs/internals/design/search.md describes how.
//!
//! - `access.rs`: the methods of `Shard` that define, refresh and open indexes
//! - `document.rs`: a hash or a JSON value as a document
//! - `indexes.rs`: all indexes of a shard, with their pending work
//! - `local.rs`: one index on one shard
//! - `purge.rs`: the incremental deletion of the documents of an index

mod access;
mod document;
mod indexes;
mod local;
mod purge;

pub use access::{Freshness, SearchStats};
pub use document::{Document, Documents};
pub(super) use indexes::Indexes;
pub use local::{Failures, LocalIndex};
pub use slotwise_search::selector::Selector;

/// The only database that can have indexes, as in Redis.
pub const DB: usize = 0;
