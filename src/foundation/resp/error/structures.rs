//! The replies for the errors of data structures.

use super::ErrorReply;
use crate::structures::hyperloglog::Corrupted;
use slotwise_probabilistic::bloom::AddError;
use slotwise_probabilistic::cuckoo::InsertError;
use slotwise_probabilistic::t_digest::Overflow;

impl From<AddError> for ErrorReply {
    fn from(error: AddError) -> Self {
        match error {
            AddError::Full => ErrorReply::BF_FULL,
            AddError::CannotGrow => ErrorReply::BF_CANNOT_GROW,
        }
    }
}

impl From<InsertError> for ErrorReply {
    fn from(error: InsertError) -> Self {
        match error {
            InsertError::Full => ErrorReply::CF_FULL,
            InsertError::CannotGrow => ErrorReply::CF_CANNOT_GROW,
        }
    }
}

impl From<Corrupted> for ErrorReply {
    fn from(_: Corrupted) -> Self {
        ErrorReply::HLL_CORRUPTED
    }
}

impl From<Overflow> for ErrorReply {
    fn from(_: Overflow) -> Self {
        ErrorReply::TDIGEST_OVERFLOW
    }
}
