//! Errors of suggestion dictionaries and spell checking.

use slotwise_foundation::resp::error::{ErrorReply, printed};

slotwise_foundation::error_texts! {
    /// FT.SUGADD with a score that is not a number, or that INCR would make NaN.
    SUGGESTION_SCORE = "ERR invalid score";
    /// FT.SPELLCHECK DISTANCE.
    SPELLCHECK_DISTANCE = "ERR bad distance given, distance must be a natural number between 1 to 4";
    /// FT.SPELLCHECK TERMS.
    SPELLCHECK_TERMS = "ERR bad format, exclude/include operation was not given";
}

/// FT.SPELLCHECK names a dictionary without terms.
pub fn dictionary_unknown(name: &[u8]) -> ErrorReply {
    ErrorReply::text([b"Dict does not exist: ", printed(name, 128)].concat())
}
