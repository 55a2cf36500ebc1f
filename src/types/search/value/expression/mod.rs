//! The expression language of APPLY, FILTER and FT.CREATE's FILTER.
//!
//! - `parse.rs`: the grammar and its limits.
//! - `evaluate.rs`: the syntax tree and the operators.
//! - `functions.rs`: the function table, and the functions of text and coordinates.
//! - `time.rs`: the functions of dates.

mod evaluate;
mod functions;
mod parse;
#[cfg(test)]
mod tests;
mod time;

pub use evaluate::Expression;
pub use functions::MATCHED_TERMS_MAX;
pub use parse::MATCHED_TERMS;
