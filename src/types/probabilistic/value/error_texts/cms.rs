//! Errors of the `CMS.*` commands.

use slotwise_foundation::resp::ErrorReply;

/// The key does not exist.
pub const CMS_NO_KEY: ErrorReply = ErrorReply::fixed("CMS: key does not exist");
/// The key to create exists.
pub const CMS_KEY_EXISTS: ErrorReply = ErrorReply::fixed("CMS: key already exists");
/// CMS.INITBYDIM with a width that is not a positive integer.
pub const CMS_WIDTH: ErrorReply = ErrorReply::fixed("CMS: invalid width");
/// The same for the depth.
pub const CMS_DEPTH: ErrorReply = ErrorReply::fixed("CMS: invalid depth");
/// CMS.INITBYPROB with an error outside (0, 1).
pub const CMS_ERROR: ErrorReply = ErrorReply::fixed("CMS: invalid overestimation value");
/// The same for the probability.
pub const CMS_PROBABILITY: ErrorReply = ErrorReply::fixed("CMS: invalid prob value");
/// The number of counters is zero or overflows.
pub const CMS_DIMENSIONS: ErrorReply = ErrorReply::fixed("CMS: invalid init arguments");
/// The sketch to create is too large.
pub const CMS_TOO_LARGE: ErrorReply =
    ErrorReply::fixed("CMS: Insufficient memory to create the key");
/// An increment is not an integer.
pub const CMS_INCREMENT: ErrorReply = ErrorReply::fixed("CMS: Cannot parse number");
/// An increment is negative.
pub const CMS_INCREMENT_NEGATIVE: ErrorReply = ErrorReply::fixed("CMS: Number cannot be negative");
/// An item's counters are all saturated.
pub const CMS_INCREMENT_OVERFLOW: ErrorReply = ErrorReply::fixed("CMS: INCRBY overflow");
/// CMS.MERGE with a key count that is not an integer.
pub const CMS_NUMKEYS: ErrorReply = ErrorReply::fixed("CMS: invalid numkeys");
/// The same with one that is not positive.
pub const CMS_NUMKEYS_POSITIVE: ErrorReply =
    ErrorReply::fixed("CMS: Number of keys must be positive");
/// The same with one that does not match the keys.
pub const CMS_KEY_COUNT: ErrorReply = ErrorReply::fixed("CMS: wrong number of keys");
/// The same with one that does not match the keys and weights.
pub const CMS_WEIGHT_COUNT: ErrorReply = ErrorReply::fixed("CMS: wrong number of keys/weights");
/// A weight is not an integer.
pub const CMS_WEIGHT: ErrorReply = ErrorReply::fixed("CMS: invalid weight value");
/// A source has other dimensions than the destination.
pub const CMS_UNEQUAL: ErrorReply = ErrorReply::fixed("CMS: width/depth is not equal");
/// A merged counter would be negative or too large.
pub const CMS_MERGE_OVERFLOW: ErrorReply = ErrorReply::fixed("CMS: MERGE overflow");
