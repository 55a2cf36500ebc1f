//! Errors of sorted set commands.

use super::ErrorReply;

texts! {
    /// ZADD with NX and XX.
    ZADD_XX_NX = "ERR XX and NX options at the same time are not compatible";
    /// ZADD with GT, LT, NX together.
    ZADD_GT_LT_NX = "ERR GT, LT, and/or NX options at the same time are not compatible";
    /// ZADD INCR with several pairs.
    ZADD_INCR_PAIRS = "ERR INCR option supports a single increment-element pair";
    /// ZADD INCR and ZINCRBY to NaN.
    SCORE_NAN = "ERR resulting score is not a number (NaN)";
    /// Score bounds that do not parse.
    MIN_MAX_NOT_FLOAT = "ERR min or max is not a float";
    /// Lexical bounds that do not parse.
    MIN_MAX_NOT_LEX = "ERR min or max not valid string range item";
    /// ZRANGE LIMIT without BYSCORE or BYLEX.
    LIMIT_NEEDS_BY = "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX";
    /// ZRANGE WITHSCORES with BYLEX.
    WITHSCORES_BYLEX = "ERR syntax error, WITHSCORES not supported in combination with BYLEX";
    /// ZUNION and friends, WEIGHTS.
    WEIGHT_NOT_FLOAT = "ERR weight value is not a float";
}
