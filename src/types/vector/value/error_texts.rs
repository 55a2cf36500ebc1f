//! Errors of the vector set commands, as in Redis 8.8.

use crate::set::{FILTER_BYTES_MAX, FilterError, PROJECTION_ENTRIES_MAX};
use slotwise_foundation::resp::ErrorReply;

/// A malformed vector, or one with too many elements.
pub const VECTOR_SPECIFICATION: ErrorReply = ErrorReply::fixed("ERR invalid vector specification");
/// VADD with an unknown or incomplete option.
pub const VECTOR_ADD_OPTION: ErrorReply = ErrorReply::fixed("ERR invalid option after element");
/// VADD with another quantization than the set's.
pub const VECTOR_QUANTIZATION: ErrorReply =
    ErrorReply::fixed("ERR asked quantization mismatch with existing vector set");
/// VADD with another M than the set's.
pub const VECTOR_M: ErrorReply =
    ErrorReply::fixed("ERR asked M value mismatch with existing vector set");
/// REDUCE on a set that was created without it.
pub const VECTOR_NO_PROJECTION: ErrorReply =
    ErrorReply::fixed("ERR cannot add projection to existing set without projection");
/// VDIM of a missing key.
pub const VECTOR_NO_KEY: ErrorReply = ErrorReply::fixed("ERR key does not exist");
/// VSIM ELE with a missing element.
pub const VECTOR_NO_ELEMENT: ErrorReply = ErrorReply::fixed("ERR element not found in set");
/// VSIM with an unknown or incomplete option.
pub const VECTOR_SIM_OPTION: ErrorReply = ErrorReply::fixed("ERR syntax error in VSIM command");
/// VRANDMEMBER with a malformed count.
pub const VECTOR_RANDOM_COUNT: ErrorReply = ErrorReply::fixed("ERR COUNT value is not an integer");
/// VRANGE from `+` or to `-`.
pub const VECTOR_RANGE_ORDER: ErrorReply =
    ErrorReply::fixed("ERR '-' can only be used as first argument, '+' only as second");

/// An invalid value for the argument `what`.
pub fn vector_argument(what: &str) -> ErrorReply {
    ErrorReply::text(format!("ERR invalid {what}"))
}

/// A vector whose dimension is not the set's.
pub fn vector_dimension(found: usize, expected: usize) -> ErrorReply {
    ErrorReply::text(format!(
        "ERR Vector dimension mismatch - got {found} but set has {expected}"
    ))
}

/// A vector whose dimension does not fit the set's projection.
pub fn vector_input_dimension(found: usize, expected: usize) -> ErrorReply {
    ErrorReply::text(format!(
        "ERR Input dimension mismatch for projection - got {found} but projection expects {expected}"
    ))
}

/// REDUCE with too large a matrix.
pub fn vector_projection_size() -> ErrorReply {
    ErrorReply::text(format!(
        "ERR the product of the input and REDUCE dimensions exceeds {PROJECTION_ENTRIES_MAX}"
    ))
}

/// An invalid FILTER `expression`.
pub fn vector_filter(error: FilterError, expression: &[u8]) -> ErrorReply {
    match error {
        FilterError::Syntax(at) => ErrorReply::text(
            [
                b"ERR syntax error in FILTER expression near: ",
                &expression[at..],
            ]
            .concat(),
        ),
        FilterError::TooLong => ErrorReply::text(format!(
            "ERR FILTER expression exceeds {FILTER_BYTES_MAX} bytes"
        )),
    }
}
