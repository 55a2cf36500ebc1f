//! Errors of the `TOPK.*` commands.

use slotwise_foundation::resp::ErrorReply;

/// The key does not exist.
pub const TOPK_NO_KEY: ErrorReply = ErrorReply::fixed("TopK: key does not exist");
/// The key to create exists.
pub const TOPK_KEY_EXISTS: ErrorReply = ErrorReply::fixed("TopK: key already exists");
/// TOPK.RESERVE with a k that is not a positive 32-bit integer.
pub const TOPK_K: ErrorReply = ErrorReply::fixed("TopK: invalid k");
/// The same for the width.
pub const TOPK_WIDTH: ErrorReply = ErrorReply::fixed("TopK: invalid width");
/// The same for the depth.
pub const TOPK_DEPTH: ErrorReply = ErrorReply::fixed("TopK: invalid depth");
/// TOPK.RESERVE with a decay outside (0, 1].
pub const TOPK_DECAY: ErrorReply =
    ErrorReply::fixed("TopK: invalid decay value. must be '<= 1' & '> 0'");
/// The sketch to create is too large.
pub const TOPK_TOO_LARGE: ErrorReply =
    ErrorReply::fixed("ERR Insufficient memory to create topk data structure");
/// An invalid increment. Redis's text has these spaces.
pub const TOPK_INCREMENT: ErrorReply = ErrorReply::fixed(
    "TopK: increment must be an integer greater or equal to 0                            and smaller or equal to 100,000",
);
/// TOPK.LIST with an unknown option.
pub const TOPK_LIST_OPTION: ErrorReply = ErrorReply::fixed("WITHCOUNT keyword expected");
