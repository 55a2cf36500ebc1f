//! Errors of the array commands.

use crate::RegexError;
use slotwise_foundation::resp::ErrorReply;

/// An index that is not an integer from 0 to 2^64 - 2.
pub const ARRAY_INDEX: ErrorReply = ErrorReply::fixed("ERR invalid array index");
/// ARSET would pass the highest index.
pub const ARRAY_OVERFLOW: ErrorReply = ErrorReply::fixed("ERR array index overflow");
/// ARINSERT would pass the highest index.
pub const ARRAY_INSERT_OVERFLOW: ErrorReply = ErrorReply::fixed("ERR insert index overflow");
/// ARGETRANGE with too many indexes.
pub const ARRAY_RANGE: ErrorReply = ErrorReply::fixed("ERR range exceeds maximum of 1000000 items");
/// A LIMIT below 1.
pub const ARRAY_LIMIT: ErrorReply = ErrorReply::fixed("ERR LIMIT must be positive");
/// ARRING with a size that is not an integer.
pub const ARRAY_SIZE: ErrorReply = ErrorReply::fixed("ERR invalid size");
/// ARRING with a size below 1.
pub const ARRAY_SIZE_POSITIVE: ErrorReply = ErrorReply::fixed("ERR size must be positive");
/// ARLASTITEMS with a count that is not an integer.
pub const ARRAY_COUNT: ErrorReply = ErrorReply::fixed("ERR invalid COUNT");
/// AROP with an unknown operation.
pub const ARRAY_OPERATION: ErrorReply = ErrorReply::fixed("ERR unknown operation");
/// AROP MATCH without exactly one value.
pub const ARRAY_MATCH_VALUE: ErrorReply = ErrorReply::fixed("ERR MATCH requires a value argument");
/// ARGREP with too many predicates.
pub const ARRAY_PREDICATES: ErrorReply =
    ErrorReply::fixed("ERR too many predicates, maximum is 250");
/// ARGREP with too long a pattern.
pub const ARRAY_REGEX_LENGTH: ErrorReply =
    ErrorReply::fixed("ERR regular expression is too long, maximum is 2048 bytes");

impl From<RegexError> for ErrorReply {
    fn from(error: RegexError) -> Self {
        let reason = match error {
            RegexError::Empty => return ErrorReply::fixed("ERR regular expression is empty"),
            RegexError::TooComplex => {
                return ErrorReply::fixed("ERR regular expression is too complex");
            }
            RegexError::Backreference => {
                return ErrorReply::fixed(
                    "ERR regular expression backreferences are not supported",
                );
            }
            RegexError::InvalidBackreference => "Invalid back reference",
            RegexError::Flags => "Invalid regexp",
            RegexError::MissingParenthesis => "Missing ')'",
            RegexError::MissingBracket => "Missing ']'",
            RegexError::MissingBrace => "Missing '}'",
            RegexError::Bounds => "Invalid contents of {}",
            RegexError::BoundTooLarge => "Maximum repetition in {} larger than 255",
            RegexError::Repetition => "Invalid use of repetition operators",
            RegexError::Range => "Invalid character range",
            RegexError::Class => "Unknown character class name",
            RegexError::Collation => "Unknown collating element",
            RegexError::TrailingBackslash => "Trailing backslash",
        };
        ErrorReply::text(format!("ERR invalid regular expression: {reason}"))
    }
}
