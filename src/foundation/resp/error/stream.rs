//! Errors of stream commands.

use super::ErrorReply;

texts! {
    /// MAXCOUNT of XREAD or XREADGROUP.
    MAXCOUNT_NOT_POSITIVE = "ERR MAXCOUNT must be a positive integer";
    /// MAXSIZE of XREAD or XREADGROUP.
    MAXSIZE_NOT_POSITIVE = "ERR MAXSIZE must be a positive integer";
    /// The limit for all streams is below that for one.
    MAXCOUNT_BELOW_COUNT = "ERR MAXCOUNT must be greater than or equal to COUNT";
    /// A stream id that cannot be read.
    INVALID_STREAM_ID = "ERR Invalid stream ID specified as stream command argument";
    /// `(` before the highest id.
    INVALID_START_ID = "ERR invalid start ID for the interval";
    /// `(` before the lowest id.
    INVALID_END_ID = "ERR invalid end ID for the interval";
    /// XADD and XTRIM with two strategies.
    MAXLEN_AND_MINID = "ERR syntax error, MAXLEN and MINID options at the same time are not compatible";
    /// XADD and XTRIM.
    TRIM_MAXLEN_NEGATIVE = "ERR The MAXLEN argument must be >= 0.";
    /// XADD and XTRIM.
    TRIM_LIMIT_NEGATIVE = "ERR The LIMIT argument must be >= 0.";
    /// XADD with LIMIT but nothing to trim.
    TRIM_LIMIT_ALONE = "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy";
    /// LIMIT with an exact threshold.
    TRIM_LIMIT_EXACT = "ERR syntax error, LIMIT cannot be used without the special ~ option";
    /// XTRIM without MAXLEN and MINID.
    TRIM_STRATEGY_MISSING = "ERR syntax error, XTRIM must be called with a trimming strategy";
    /// The number behind IDS is none that ids can have: XDELEX, XACKDEL ...
    IDS_NUMBER_POSITIVE = "ERR Number of IDs must be a positive integer";
    /// ... or there are fewer.
    IDS_NUMBER = "ERR The `numids` parameter must match the number of arguments";
    /// XNACK without a mode.
    XNACK_MODE = "ERR mode must be SILENT, FAIL, or FATAL";
    /// The same two of XNACK.
    XNACK_NUMBER = "ERR numids must be a positive integer";
    /// See [`ErrorReply::XNACK_NUMBER`].
    XNACK_IDS = "ERR number of IDs doesn't match numids";
    /// XNACK without IDS.
    XNACK_IDS_MISSING = "ERR syntax error, expected IDS keyword";
    /// XNACK with a number of deliveries below 0.
    XNACK_RETRYCOUNT = "ERR Invalid RETRYCOUNT value, must be >= 0";
    /// XADD 0-0.
    STREAM_ID_ZERO = "ERR The ID specified in XADD must be greater than 0-0";
    /// XADD with an id that is not above the last one.
    STREAM_ID_SMALL = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    /// XADD after the highest id.
    STREAM_EXHAUSTED = "ERR The stream has exhausted the last possible ID, unable to add more items";
    /// XADD of more than 1 GiB.
    ELEMENTS_TOO_LARGE = "ERR Elements are too large to be stored";
    /// XSETID ENTRIESADDED.
    ENTRIES_ADDED_NEGATIVE = "ERR entries_added must be positive";
    /// XSETID MAXDELETEDID.
    SETID_BELOW_GIVEN_DELETED = "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id";
    /// XSETID.
    SETID_BELOW_DELETED = "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id";
    /// XSETID.
    SETID_BELOW_TOP = "ERR The ID specified in XSETID is smaller than the target stream top item";
    /// XSETID ENTRIESADDED.
    SETID_FEWER_THAN_LENGTH = "ERR The entries_added specified in XSETID is smaller than the target stream length";
    /// XREAD GROUP.
    GROUP_IN_XREAD = "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.";
    /// XREAD NOACK.
    NOACK_IN_XREAD = "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.";
    /// XREAD CLAIM.
    CLAIM_IN_XREAD = "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.";
    /// XREADGROUP CLAIM.
    CLAIM_NOT_INTEGER = "ERR min-idle-time is not an integer";
    /// XREADGROUP CLAIM.
    CLAIM_NEGATIVE = "ERR min-idle-time must be a positive integer";
    /// XREADGROUP without GROUP.
    XREADGROUP_NEEDS_GROUP = "ERR Missing GROUP option for XREADGROUP";
    /// XREADGROUP with `$`.
    LAST_ID_IN_XREADGROUP = "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.";
    /// XREADGROUP with `+`.
    LAST_ENTRY_IN_XREADGROUP = "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.";
    /// XREAD with `>`.
    NEW_ID_IN_XREAD = "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.";
    /// XGROUP on a missing key.
    XGROUP_NEEDS_KEY = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option to create an empty stream automatically.";
    /// XGROUP CREATE and SETID.
    ENTRIES_READ_NEGATIVE = "ERR value for ENTRIESREAD must be positive or -1";
    /// XGROUP CREATE with a name that is taken.
    BUSY_GROUP = "BUSYGROUP Consumer Group name already exists";
    /// XAUTOCLAIM COUNT.
    XAUTOCLAIM_COUNT = "ERR COUNT must be > 0";
}
