//! Errors of the `CF.*` commands.

use std::ops::RangeInclusive;

use crate::cuckoo::InsertError;
use slotwise_foundation::resp::ErrorReply;

/// CF.RESERVE with a capacity that is out of range.
pub const CF_RESERVE_CAPACITY: ErrorReply =
    ErrorReply::fixed("Capacity must be in the range [2 * BUCKETSIZE, 1073741824]");
/// The same for CF.INSERT and CF.INSERTNX.
pub const CF_INSERT_CAPACITY: ErrorReply =
    ErrorReply::fixed("Capacity must be in the range [cf-bucket-size * 2, 1073741824]");
/// An insertion into a filter with `cf-max-expansions` sub-filters.
pub const CF_MAX_EXPANSIONS: ErrorReply = ErrorReply::fixed("Maximum expansions reached");
/// A filter that does not grow has no slot for an item.
pub const CF_FULL: ErrorReply = ErrorReply::fixed("Filter is full");
/// The next sub-filter would be too large.
pub const CF_CANNOT_GROW: ErrorReply = ErrorReply::fixed("ERR Insufficient memory");
/// CF.DEL on a key that is not a cuckoo filter.
pub const CF_DEL_NOT_FOUND: ErrorReply = ErrorReply::fixed("Not found");
/// The same for CF.COMPACT.
pub const CF_COMPACT_NOT_FOUND: ErrorReply = ErrorReply::fixed("Cuckoo filter was not found");
/// CF.SCANDUMP or CF.LOADCHUNK with an invalid iterator.
pub const CF_POSITION: ErrorReply = ErrorReply::fixed("Invalid position");
/// CF.LOADCHUNK with a header of the wrong length.
pub const CF_HEADER_LENGTH: ErrorReply = ErrorReply::fixed("Invalid header");
/// CF.LOADCHUNK with a corrupt header.
pub const CF_HEADER_CORRUPT: ErrorReply = ErrorReply::fixed("Couldn't create filter!");
/// CF.LOADCHUNK with a chunk that does not fit the filter.
pub const CF_CHUNK: ErrorReply = ErrorReply::fixed("Couldn't load chunk!");

/// CF.RESERVE with an option whose value is not an integer.
pub fn cf_option_not_integer(option: &str) -> ErrorReply {
    ErrorReply::text(format!("Couldn't parse {option}"))
}

/// The same with a value that is out of range.
pub fn cf_option_range(option: &str, range: &RangeInclusive<i64>) -> ErrorReply {
    let (low, high) = (range.start(), range.end());
    ErrorReply::text(format!(
        "{option}: value must be in the range [{low}, {high}]"
    ))
}

impl From<InsertError> for ErrorReply {
    fn from(error: InsertError) -> Self {
        match error {
            InsertError::Full => CF_FULL,
            InsertError::CannotGrow => CF_CANNOT_GROW,
        }
    }
}
