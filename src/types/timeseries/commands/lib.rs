//! Time series commands: `TS.*`.
//!
//! This crate uses the dispatch crate and what lies below it, including the values in `../value/`. Start reading at `table.rs`.
//!
//! - `table.rs`: the declarations, which share most of their arguments
//! - `create.rs`: creating and altering a series; `write.rs`: adding and removing samples
//! - `rules.rs`: creating and deleting compaction rules, and RENAME of a series that has some
//! - `links.rs`: changing and propagating the other end of a rule, which may be on another shard
//! - `read.rs`: queries of one series; `request.rs` parses them, and `output.rs` writes samples and labels
//! - `follow.rs`: TS.READ, which can wait for samples; `join.rs`: TS.NRANGE, which joins series by time
//! - `select.rs`: each shard's part of a query by labels; `merge.rs`: the reply from these parts

mod create;
mod follow;
mod join;
mod links;
mod merge;
mod output;
mod read;
mod request;
mod rules;
mod select;
mod table;
mod write;

pub use links::{apply_deferred, linked_shards, resume_deferred};
pub use rules::{Renaming, check_rule_access};
pub use table::COMMANDS;
