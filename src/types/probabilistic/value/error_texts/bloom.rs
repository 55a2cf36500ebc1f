//! Errors of the `BF.*` commands.

use std::ops::RangeInclusive;

use crate::bloom::AddError;
use slotwise_foundation::resp::ErrorReply;

/// The key of a Bloom or cuckoo filter does not exist.
pub const FILTER_NOT_FOUND: ErrorReply = ErrorReply::fixed("ERR not found");
/// The filter to create exists.
pub const FILTER_EXISTS: ErrorReply = ErrorReply::fixed("ERR item exists");
/// The filter to create is too large.
pub const FILTER_TOO_LARGE: ErrorReply =
    ErrorReply::fixed("ERR Insufficient memory to create filter");
/// BF.INSERT or CF.INSERT with an unknown option.
pub const FILTER_UNKNOWN_OPTION: ErrorReply = ErrorReply::fixed("Unknown argument received");
/// BF.INSERT or a cuckoo filter command with an invalid capacity.
pub const FILTER_CAPACITY: ErrorReply = ErrorReply::fixed("Bad capacity");
/// BF.RESERVE with an error rate that is not a number.
pub const BF_RESERVE_RATE: ErrorReply = ErrorReply::fixed("ERR bad error rate");
/// The same with one that is out of range.
pub const BF_RESERVE_RATE_RANGE: ErrorReply =
    ErrorReply::fixed("ERR error rate must be in the range (0.000000, 1.000000)");
/// BF.RESERVE with a capacity that is not an integer.
pub const BF_RESERVE_CAPACITY: ErrorReply = ErrorReply::fixed("ERR bad capacity");
/// BF.RESERVE with EXPANSION as its last argument.
pub const BF_RESERVE_NO_EXPANSION: ErrorReply = ErrorReply::fixed("ERR no expansion");
/// BF.RESERVE with an expansion that is not an integer.
pub const BF_RESERVE_EXPANSION: ErrorReply = ErrorReply::fixed("ERR bad expansion");
/// BF.RESERVE with both NONSCALING and EXPANSION.
pub const BF_NONSCALING_EXPANSION: ErrorReply =
    ErrorReply::fixed("Nonscaling filters cannot expand");
/// BF.INSERT with an invalid error rate.
pub const BF_INSERT_RATE: ErrorReply = ErrorReply::fixed("Bad error rate");
/// BF.INSERT with an invalid expansion.
pub const BF_INSERT_EXPANSION: ErrorReply = ErrorReply::fixed("Bad expansion");
/// A new item for a non-scaling filter at its capacity.
pub const BF_FULL: ErrorReply = ErrorReply::fixed("ERR non scaling filter is full");
/// The next sub-filter would be too large.
pub const BF_CANNOT_GROW: ErrorReply = ErrorReply::fixed("ERR problem inserting into filter");
/// BF.INFO with an unknown field.
pub const BF_INFO_FIELD: ErrorReply = ErrorReply::fixed("Invalid information value");
/// BF.SCANDUMP with an iterator that is not an integer.
pub const BF_SCANDUMP_ITERATOR: ErrorReply = ErrorReply::fixed("Second argument must be numeric");
/// The same for BF.LOADCHUNK.
pub const BF_LOADCHUNK_ITERATOR: ErrorReply =
    ErrorReply::fixed("ERR Second argument must be numeric");
/// BF.LOADCHUNK with a corrupt header, or an iterator below the chunk's length.
pub const BF_CHUNK_CORRUPT: ErrorReply = ErrorReply::fixed("ERR received bad data");
/// BF.LOADCHUNK with a chunk that starts outside the filter.
pub const BF_CHUNK_OFFSET: ErrorReply = ErrorReply::fixed("ERR invalid offset - no link found");
/// BF.LOADCHUNK with a chunk that ends outside its sub-filter.
pub const BF_CHUNK_LENGTH: ErrorReply =
    ErrorReply::fixed("ERR invalid chunk - Too big for current filter");

/// BF.RESERVE with a parameter that is out of range.
pub fn bf_range(parameter: &str, range: &RangeInclusive<i64>) -> ErrorReply {
    let (low, high) = (range.start(), range.end());
    ErrorReply::text(format!(
        "ERR {parameter} must be in the range [{low}, {high}]"
    ))
}

impl From<AddError> for ErrorReply {
    fn from(error: AddError) -> Self {
        match error {
            AddError::Full => BF_FULL,
            AddError::CannotGrow => BF_CANNOT_GROW,
        }
    }
}
