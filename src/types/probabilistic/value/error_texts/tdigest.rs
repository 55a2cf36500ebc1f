//! Errors of the `TDIGEST.*` commands.

use crate::t_digest::Overflow;
use slotwise_foundation::resp::ErrorReply;

/// The key does not exist.
pub const TDIGEST_NO_KEY: ErrorReply = ErrorReply::fixed("ERR T-Digest: key does not exist");
/// The digest to create exists.
pub const TDIGEST_KEY_EXISTS: ErrorReply = ErrorReply::fixed("ERR T-Digest: key already exists");
/// An unknown option.
pub const TDIGEST_KEYWORD: ErrorReply = ErrorReply::fixed("ERR T-Digest: wrong keyword");
/// A compression that is not an integer.
pub const TDIGEST_COMPRESSION: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: error parsing compression parameter");
/// A compression that is not positive.
pub const TDIGEST_COMPRESSION_POSITIVE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: compression parameter needs to be a positive integer");
/// TDIGEST.CREATE with a compression that is too large.
pub const TDIGEST_TOO_LARGE: ErrorReply = ErrorReply::fixed("ERR T-Digest: allocation failed");
/// The same for TDIGEST.MERGE.
pub const TDIGEST_MERGE_TOO_LARGE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: allocation of destination digest failed");
/// An observation that is not a number.
pub const TDIGEST_OBSERVATION: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: error parsing val parameter");
/// An infinite observation.
pub const TDIGEST_OBSERVATION_INFINITE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: val parameter needs to be a finite number");
/// The number of observations would exceed 2^63 - 1.
pub const TDIGEST_OVERFLOW: ErrorReply = ErrorReply::fixed("ERR T-Digest: overflow detected");
/// TDIGEST.MERGE with a key count that is not an integer.
pub const TDIGEST_NUMKEYS: ErrorReply = ErrorReply::fixed("ERR T-Digest: error parsing numkeys");
/// The same with one that is not positive.
pub const TDIGEST_NUMKEYS_POSITIVE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: numkeys needs to be a positive integer");
/// TDIGEST.RANK or TDIGEST.REVRANK with a value that is not a number.
pub const TDIGEST_VALUE: ErrorReply = ErrorReply::fixed("ERR T-Digest: error parsing value");
/// The same for TDIGEST.CDF.
pub const TDIGEST_CDF: ErrorReply = ErrorReply::fixed("ERR T-Digest: error parsing cdf");
/// A rank that is not an integer.
pub const TDIGEST_RANK: ErrorReply = ErrorReply::fixed("ERR T-Digest: error parsing rank");
/// A negative rank.
pub const TDIGEST_RANK_NEGATIVE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: rank needs to be non negative");
/// A quantile that is not a number.
pub const TDIGEST_QUANTILE: ErrorReply = ErrorReply::fixed("ERR T-Digest: error parsing quantile");
/// A quantile outside [0, 1].
pub const TDIGEST_QUANTILE_RANGE: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: quantile should be in [0,1]");
/// TDIGEST.TRIMMED_MEAN with a lower bound that is not a number.
pub const TDIGEST_LOW_CUT: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: error parsing low_cut_percentile");
/// The same for the upper bound.
pub const TDIGEST_HIGH_CUT: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: error parsing high_cut_percentile");
/// A bound outside [0, 1].
pub const TDIGEST_CUT_RANGE: ErrorReply = ErrorReply::fixed(
    "ERR T-Digest: low_cut_percentile and high_cut_percentile should be in [0,1]",
);
/// Bounds in the wrong order.
pub const TDIGEST_CUT_ORDER: ErrorReply =
    ErrorReply::fixed("ERR T-Digest: low_cut_percentile should be lower than high_cut_percentile");

impl From<Overflow> for ErrorReply {
    fn from(_: Overflow) -> Self {
        TDIGEST_OVERFLOW
    }
}
