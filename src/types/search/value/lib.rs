//! The search engine, without I/O: one shard's index, the query language, and its evaluation.
//!
//! A query is parsed once ([`Query`]). Each shard then reports its corpus statistics ([`Survey`]), and evaluates the query with
//! the merged statistics ([`Search`] or [`Scan`]), so results and scores do not depend on the shard count. All phases run in
//! bounded steps, between which the index may change. docs/reference/search-queries.md describes the language.
//!
//! This crate uses the foundation and the values of JSON and vectors. `shard/search/` keeps the indexes of a shard current, and the
//! commands are in `../commands/`. Start reading at `schema.rs`, and continue with `index/` and `eval/`.
//!
//! - `schema.rs`: the definition of an index
//! - `catalog.rs`: all definitions, aliases and spelling dictionaries
//! - `aliases.rs`: the aliases, by their own names and by their indexes
//! - `stamps.rs`: the versions of the catalog's entries in a cluster
//! - `selector.rs`: where a value is in a hash or a JSON document
//! - `cursors.rs`: the open cursors of an index
//! - `arguments.rs`: reads the options of a command
//! - `document.rs`: the traits through which documents are read
//! - `error.rs`: errors
//! - `text/`: tokens, stems and patterns
//! - `geometry.rs`: edges on a plane or a sphere
//! - `shape.rs`: points and polygons
//! - `index/`: the index of one shard
//! - `query/`: the query language
//! - `eval/`: matching, scoring and merging
//! - `highlight.rs`: HIGHLIGHT and SUMMARIZE
//! - `aggregate/`: the pipeline of FT.AGGREGATE and FT.HYBRID
//! - `value.rs`: the values of expressions and aggregation rows
//! - `expression/`: the language of APPLY and FILTER
//! - `suggestions/`: suggestion dictionaries, which are values of their own
//! - `codec/`: the RDB encoding of index definitions
//! - `error_texts.rs`: the errors that clients see

pub mod aggregate;
mod aliases;
pub mod arguments;
pub mod catalog;
pub mod codec;
pub mod cursors;
mod document;
mod error;
pub mod error_texts;
mod eval;
pub mod expression;
mod geometry;
mod highlight;
mod index;
mod query;
pub mod schema;
pub mod selector;
mod shape;
pub mod stamps;
pub mod suggestions;
#[cfg(test)]
mod tests;
mod text;
pub mod value;

pub use document::{ARRAY_AS_SHAPE, DocId, Document, FieldValue, SortValue, Source, compare_keys};
use error::{Error, IndexingError};
pub use eval::{
    Explanation, Hit, Hits, Holdings, Loader, Match, Order, Profile, Scan, Search, Selection,
    Statistics, Survey,
};
pub use highlight::Summary;
pub use index::text::FieldMask;
pub use index::{Index, IndexInfo, Revision, VisibleCount};
use query::Knn;
pub use query::{Filter, Query, QueryOptions, Scorer, TagScoring};
use schema::{Language, Schema};
pub use text::{MinLengths, edit_distance, fold, fold_word};

#[cfg(test)]
slotwise_foundation::prepare_unit_tests!();
