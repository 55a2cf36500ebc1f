//! Errors of expressions, FT.AGGREGATE, FT.CURSOR and FT.HYBRID.

use std::ops::RangeInclusive;

use slotwise_foundation::resp::ErrorReply;

slotwise_foundation::error_texts! {
    /// A group has no document to load from.
    LOAD_AFTER_GROUPBY = "SEARCH_QUERY_BAD LOAD cannot be applied after projectors or reducers";
    /// `LIMIT 5 0`.
    LIMIT_OFFSET_WITHOUT_COUNT = "SEARCH_LIMIT_OVER The `offset` of the LIMIT must be 0 when `num` is 0";
}

/// FT.CURSOR DEL of an unknown cursor. As in Redis, this error and the next have no code.
pub const CURSOR_UNKNOWN: ErrorReply = ErrorReply::fixed("Cursor does not exist");
/// FT.CURSOR with an ID that is not a number.
pub const CURSOR_ID: ErrorReply = ErrorReply::fixed("Bad cursor ID");

/// A request exceeds one of the limits in docs/reference/search-aggregation.md.
pub fn aggregate_limit(what: &str, limit: usize) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_LIMIT_OVER Too many {what}: the limit is {limit}"
    ))
}

/// An expression cannot continue with `rest`.
pub fn expression_syntax(offset: usize, rest: &[u8]) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_EXPR Syntax error at offset {offset} near '{}'",
        ErrorReply::excerpt(rest)
    ))
}

/// An unknown symbol or function.
pub fn expression_unknown(what: &str, name: &[u8]) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_EXPR Unknown {what} '{}'",
        ErrorReply::excerpt(name)
    ))
}

/// A function has too few or too many arguments.
pub fn expression_arity(name: &str, arity: &RangeInclusive<usize>, given: usize) -> ErrorReply {
    let expected = match (arity.start(), arity.end()) {
        (min, max) if min == max => min.to_string(),
        (min, max) => format!("between {min} and {max}"),
    };
    ErrorReply::text(format!(
        "SEARCH_EXPR Function '{name}' expects {expected} arguments, but got {given}"
    ))
}

/// LIMIT exceeds `search-max-aggregate-results`.
pub fn aggregate_rows(limit: usize) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_LIMIT_OVER LIMIT exceeds maximum of {limit}"
    ))
}

/// FT.CURSOR READ of a cursor that has ended or expired.
pub fn cursor_not_found(id: u64) -> ErrorReply {
    ErrorReply::text(format!("Cursor not found, id: {id}"))
}

/// REDUCE names no reducer.
pub fn reducer_unknown(name: &[u8]) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_PARSE_ARGS No such reducer: {}",
        ErrorReply::excerpt(name)
    ))
}

/// Neither the schema nor an earlier step defines a property.
pub fn property_unknown(name: &[u8]) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_PROP_NOT_FOUND Property not loaded nor in pipeline: `{}`",
        ErrorReply::excerpt(name)
    ))
}

/// GROUPBY defines a property twice.
pub fn property_repeated(name: &[u8]) -> ErrorReply {
    ErrorReply::text(format!(
        "SEARCH_PARSE_ARGS Property `{}` specified more than once",
        ErrorReply::excerpt(name)
    ))
}
