//! Errors of HyperLogLog commands.

use super::ErrorReply;
use crate::structures::hyperloglog::Corrupted;

texts! {
    /// A HyperLogLog command on another string.
    HLL_WRONG_TYPE = "WRONGTYPE Key is not a valid HyperLogLog string value.";
    /// A HyperLogLog command on one whose registers do not add up.
    HLL_CORRUPTED = "INVALIDOBJ Corrupted HLL object detected";
    /// PFDEBUG DECODE of a dense HyperLogLog.
    HLL_NOT_SPARSE = "ERR HLL encoding is not sparse";
    /// PFDEBUG on a missing key.
    PFDEBUG_NO_KEY = "ERR The specified key does not exist";
}

impl From<Corrupted> for ErrorReply {
    fn from(_: Corrupted) -> Self {
        ErrorReply::HLL_CORRUPTED
    }
}
