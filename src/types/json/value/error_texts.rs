//! Errors of the `JSON.*` commands, as in Redis 8.8. Several have no error code there.

use crate::{Expected, JsonError};
use slotwise_foundation::resp::ErrorReply;

/// The key holds another type.
pub const JSON_WRONG_TYPE: ErrorReply = ErrorReply::fixed("Existing key has wrong Redis type");
/// The key must exist.
pub const JSON_NO_KEY: ErrorReply =
    ErrorReply::fixed("ERR could not perform this operation on a key that doesn't exist");
/// A path other than the root for a missing key.
pub const JSON_NOT_AT_ROOT: ErrorReply =
    ErrorReply::fixed("ERR new objects must be created at the root");
/// A legacy path matches nothing.
pub const JSON_NO_PATH: ErrorReply = ErrorReply::fixed("ERR Path does not exist");
/// A legacy path matches no number.
pub const JSON_NO_NUMBER: ErrorReply =
    ErrorReply::fixed("ERR Path does not exist or does not contains a number");
/// A legacy path matches no boolean.
pub const JSON_NO_BOOL: ErrorReply = ErrorReply::fixed("ERR Path does not exist or not a bool");
/// A legacy path matches no string.
pub const JSON_NO_STRING: ErrorReply = ErrorReply::fixed("ERR Path does not exist or not a string");
/// A legacy path matches no array.
pub const JSON_NO_ARRAY: ErrorReply = ErrorReply::fixed("ERR Path does not exist or not an array");
/// A legacy path matches no object.
pub const JSON_NO_OBJECT: ErrorReply =
    ErrorReply::fixed("ERR Path does not exist or not an object");
/// JSON.STRLEN of another value, or JSON.STRAPPEND with one.
pub const JSON_EXPECTED_STRING: ErrorReply =
    ErrorReply::fixed("WRONGTYPE wrong type of path value - expected string");
/// JSON.ARRINDEX in another value.
pub const JSON_EXPECTED_ARRAY: ErrorReply =
    ErrorReply::fixed("WRONGTYPE wrong type of path value - expected array");
/// JSON.OBJLEN of another value.
pub const JSON_EXPECTED_OBJECT: ErrorReply =
    ErrorReply::fixed("WRONGTYPE wrong type of path value - expected object");
/// The operand of arithmetic is JSON, but not a number.
pub const JSON_BAD_OPERAND: ErrorReply = ErrorReply::fixed("bad input number");
/// An argument is not UTF-8.
pub const JSON_NOT_UTF8: ErrorReply = ErrorReply::fixed("Couldn't parse as UTF-8 string");
/// An index is not an integer.
pub const JSON_NOT_INTEGER: ErrorReply = ErrorReply::fixed("Couldn't parse as integer");
/// An unknown type after FPHA.
pub const JSON_FPHA: ErrorReply = ErrorReply::fixed("ERR invalid FPHA type");
/// An unknown FORMAT of a value.
pub const JSON_INPUT_FORMAT: ErrorReply = ErrorReply::fixed("ERR wrong format");
/// FORMAT BSON.
pub const JSON_BSON: ErrorReply = ErrorReply::fixed("ERR FORMAT BSON is not supported");
/// An unknown FORMAT of a reply.
pub const JSON_REPLY_FORMAT: ErrorReply = ErrorReply::fixed("ERR wrong reply format");
/// The FORMAT of a reply needs RESP3.
pub const JSON_FORMAT_RESP2: ErrorReply =
    ErrorReply::fixed("ERR FORMAT argument is not supported on RESP2");
/// JSON.ARRPOP with an expanded format and a legacy path.
pub const JSON_FORMAT_LEGACY: ErrorReply =
    ErrorReply::fixed("Legacy paths are supported only with FORMAT STRINGS");
/// An unknown subcommand of JSON.DEBUG.
pub const JSON_DEBUG_SUBCOMMAND: ErrorReply =
    ErrorReply::fixed("ERR unknown subcommand - try `JSON.DEBUG HELP`");

/// An invalid operand. Unlike for a value that is stored, Redis adds an error code to the parser's message.
pub fn json_operand(error: JsonError) -> ErrorReply {
    match error {
        JsonError::Syntax(message) => ErrorReply::text(format!("ERR {message}")),
        error => error.into(),
    }
}

impl From<JsonError> for ErrorReply {
    fn from(error: JsonError) -> ErrorReply {
        ErrorReply::fixed(match error {
            JsonError::Syntax(message) => return ErrorReply::text(message.into_string()),
            JsonError::Path { position, expected } => {
                return ErrorReply::text(format!(
                    "Error occurred at position {position} of the path: expected {}",
                    describe(expected)
                ));
            }
            JsonError::PathNotStatic => "Err wrong static path",
            JsonError::IndexOutOfRange => "ERR array index out of range",
            JsonError::InsertOutOfBounds => "ERR index out of bounds",
            JsonError::TooDeep => "ERR recursion limit exceeded",
            JsonError::Overflow => "ERR numeric overflow",
            JsonError::NotFinite => "ERR result is not a number",
            // Redis has none of these limits.
            JsonError::PathTooComplex => "ERR JSONPath is too complex for this document",
            JsonError::PatternTooLarge => "ERR regular expression is too large",
            JsonError::TooLarge => {
                "ERR JSON document exceeds maximum allowed size (proto-max-bulk-len or maxmemory)"
            }
            JsonError::ReplyTooLarge => "ERR JSON reply is too large",
        })
    }
}

fn describe(expected: Expected) -> &'static str {
    match expected {
        Expected::Name => "a name or '*'",
        Expected::Selector => "a quoted name, an index, a slice, a filter or '*'",
        Expected::QuotedName => "a quoted name",
        Expected::Index => "an index",
        Expected::Step => "a positive step",
        Expected::ClosingBracket => "']'",
        Expected::Operand => "'@', '$', a number, a quoted string, true, false or null",
        Expected::Operator => "an operator or a closing bracket",
        Expected::Segment => "'.', '[' or the end",
    }
}
