//! JSONPath in the dialect of Redis 8.10, which is not RFC 9535. docs/reference/json.md lists the syntax.
//!
//! - `compute.rs`: evaluates the tests, operators and functions of expressions
//! - `expression.rs`: parses expressions
//! - `parser.rs`: from text to segments
//! - `pattern.rs`: the regular expressions of `=~`
//! - `projection.rs`: an expression in place of a path
//! - `select.rs`: evaluates segments
//! - `syntax.rs`: the parsed form of a path

mod compute;
mod expression;
mod parser;
mod pattern;
mod projection;
mod select;
mod syntax;
#[cfg(test)]
mod tests;

pub use parser::Expected;
pub use projection::{Projected, Projection};
pub(super) use select::Location;
pub use select::Matches;
pub(super) use syntax::LastStep;
pub use syntax::Path;
