//! JSONPath in the dialect of Redis 8.8, which is not RFC 9535. docs/json.md lists the syntax.
//!
//! - `parser.rs`: from text to segments
//! - `pattern.rs`: the regular expressions of `=~`
//! - `select.rs`: evaluation
//! - `syntax.rs`: the parsed form of a path

mod parser;
mod pattern;
mod select;
mod syntax;
#[cfg(test)]
mod tests;

pub use parser::Expected;
pub(super) use select::Location;
pub use select::Matches;
pub(super) use syntax::LastStep;
pub use syntax::Path;
