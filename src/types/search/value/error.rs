//! Errors of queries, definitions and indexing.

use std::fmt;

/// An invalid query or definition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The error code of Redis 8.8, such as `SEARCH_SYNTAX`.
    pub code: &'static str,
    /// The text after the code.
    pub message: String,
}

impl Error {
    /// An error with any code.
    pub fn new(code: &'static str, message: impl Into<String>) -> Error {
        Error {
            code,
            message: message.into(),
        }
    }

    /// A malformed query.
    pub fn syntax(message: impl Into<String>) -> Error {
        Error::new("SEARCH_SYNTAX", message)
    }

    /// An invalid argument.
    pub fn argument(message: impl Into<String>) -> Error {
        Error::new("SEARCH_PARSE_ARGS", message)
    }

    /// An exceeded limit.
    pub fn limit(message: impl Into<String>) -> Error {
        Error::new("SEARCH_LIMIT_OVER", message)
    }
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} {}",
            self.code,
            self.message.replace(['\r', '\n'], " ")
        )
    }
}

/// Why a document is not in the index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexingError {
    /// The position of the field with the invalid value.
    pub field: usize,
    /// The reason, for FT.INFO.
    pub message: String,
}

/// The start of client input, on one line, for an error message.
pub(super) fn excerpt(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(100)]).replace(char::is_control, " ")
}
