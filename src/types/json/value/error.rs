//! Why a JSON operation is refused. `types/json/value/error_texts.rs` has the texts.

use super::path::Expected;

/// A refused operation. The document is unchanged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JsonError {
    /// Invalid JSON, with the parser's message.
    Syntax(Box<str>),
    /// An invalid path.
    Path {
        /// The offset of the error in the path.
        position: usize,
        /// What would have been valid there.
        expected: Expected,
    },
    /// A path is too long or too deeply nested, or its evaluation exceeds the budget.
    PathTooComplex,
    /// A regular expression is too large to compile.
    PatternTooLarge,
    /// A path that matches nothing cannot name a new member.
    PathNotStatic,
    /// A path that matches nothing ends in an array index.
    IndexOutOfRange,
    /// An insertion beyond the ends of an array.
    InsertOutOfBounds,
    /// The result would be nested too deeply.
    TooDeep,
    /// The result would exceed the size limit of a document.
    TooLarge,
    /// The reply would exceed its size limit.
    ReplyTooLarge,
    /// The result of integer arithmetic does not fit 64 bits.
    Overflow,
    /// The result of floating-point arithmetic is infinite or NaN.
    NotFinite,
}
