//! Errors of the `TS.*` commands.

use slotwise_foundation::resp::ErrorReply;

macro_rules! errors {
    ($($name:ident = $text:literal;)*) => {
        $(
            #[doc = concat!("`", $text, "`")]
            pub const $name: ErrorReply = ErrorReply::fixed(concat!("ERR TSDB: ", $text));
        )*
    };
}

errors! {
    TS_NO_KEY = "the key does not exist";
    TS_KEY_EXISTS = "key already exists";
    TS_NOT_SERIES = "the key is not a TSDB key";
    TS_VALUE = "invalid value";
    TS_TIMESTAMP = "invalid timestamp";
    TS_TIMESTAMP_NEGATIVE = "invalid timestamp, must be a nonnegative integer";
    TS_TOO_OLD = "Timestamp is older than retention";
    TS_DUPLICATE = "Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode";
    TS_MIXED_NAN = "Error at upsert, the policies MIN, MAX and SUM cannot combine NaN with a number";
    TS_INCREMENT = "invalid increase/decrease value";
    TS_INCREMENT_TOO_OLD = "timestamp must be equal to or higher than the maximum existing timestamp";
    TS_INCREMENT_NAN = "cannot increment/decrement NaN value";
    TS_DELETE_BEYOND_RETENTION = "When a series has compactions, deleting samples or compaction buckets beyond the series retention period is not possible";
    TS_RETENTION = "Couldn't parse RETENTION";
    TS_CHUNK_SIZE = "Couldn't parse CHUNK_SIZE";
    TS_CHUNK_SIZE_RANGE = "CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]";
    TS_ENCODING = "unknown ENCODING parameter";
    TS_POLICY_MISSING = "Couldn't parse DUPLICATE_POLICY";
    TS_POLICY = "Unknown DUPLICATE_POLICY";
    TS_IGNORE = "Couldn't parse IGNORE";
    TS_IGNORE_NEGATIVE = "IGNORE arguments cannot be negative";
    TS_LABELS = "Couldn't parse LABELS";
    TS_TOO_MANY_LABELS = "more than 4096 labels";
    TS_SAME_KEYS = "the source key and destination key should be different";
    TS_SOURCE_HAS_SOURCE = "the source key already has a source rule";
    TS_DESTINATION_HAS_RULE = "the destination key already has a dst rule";
    TS_DESTINATION_HAS_SOURCE = "the destination key already has a src rule";
    TS_TOO_MANY_RULES = "the source key already has 1024 rules";
    TS_RULE_ALIGNMENT = "Couldn't parse alignTimestamp";
    TS_NO_RULE = "compaction rule does not exist";
    TS_ONLY_IN_AOF = "this command is only valid in an append-only file";
    TS_GET_OPTION = "wrong 3rd argument";
    TS_FROM = "wrong fromTimestamp";
    TS_TO = "wrong toTimestamp";
    TS_COUNT = "Couldn't parse COUNT";
    TS_COUNT_RANGE = "Invalid COUNT value";
    TS_AGGREGATION = "Couldn't parse AGGREGATION";
    TS_AGGREGATOR = "Unknown aggregation type";
    TS_TOO_MANY_AGGREGATORS = "Too many aggregation types";
    TS_BUCKET_DURATION = "bucketDuration must be greater than zero";
    TS_BUCKET_TIMESTAMP = "unknown BUCKETTIMESTAMP parameter";
    TS_TOO_MANY_BUCKETS = "EMPTY would add more than 10000000 values; use longer buckets, a shorter range or COUNT";
    TS_ALIGN = "unknown ALIGN parameter";
    TS_ALIGN_ALONE = "ALIGN parameter can only be used with AGGREGATION";
    TS_ALIGN_START = "start alignment can only be used with explicit start timestamp";
    TS_ALIGN_END = "end alignment can only be used with explicit end timestamp";
    TS_TIMES_MISSING = "FILTER_BY_TS one or more arguments are missing";
    TS_VALUES_MISSING = "FILTER_BY_VALUE one or more arguments are missing";
    TS_MIN = "Couldn't parse MIN";
    TS_MAX = "Couldn't parse MAX";
    TS_FILTER = "failed parsing labels";
    TS_FILTER_MISSING = "missing FILTER argument";
    TS_FILTER_EMPTY = "missing labels for filter argument";
    TS_FILTER_TOO_LONG = "a filter is limited to 65536 timestamps, or 4096 expressions of 1 MiB in total";
    TS_NO_MATCHER = "please provide at least one matcher";
    TS_SELECTED_LABELS = "SELECTED_LABELS should have at least 1 parameter";
    TS_BOTH_LABEL_OPTIONS = "cannot accept WITHLABELS and SELECT_LABELS together";
    TS_GROUP_BY = "GROUPBY must be followed by a label, REDUCE and a reducer";
    TS_REDUCER = "Invalid reducer type";
    TS_GROUPED_AGGREGATORS = "GROUPBY is not allowed when multiple aggregators are specified";
    TS_COUNT_MISSING = "COUNT argument is missing";
    TS_AGGREGATOR_EMPTY = "Empty aggregation type in list";
    TS_RULE_AGGREGATORS = "CREATERULE requires exactly one aggregation type";
    TS_GROUPED_EXCLUDE_EMPTY = "EXCLUDEEMPTY is not allowed with GROUPBY";
    TS_LABELS_SUBTYPE = "unknown subtype, must be one of LABELS|VALUES";
    TS_FILTER_EXPECTED = "unknown argument, expected FILTER";
    TS_NUMKEYS = "numkeys must be a positive integer";
    TS_TOO_MANY_KEYS = "more than 1024 keys";
    TS_AGGREGATORS_PER_KEY = "the number of AGGREGATION arguments must be equal to numkeys";
    TS_BLOCK_TIMEOUT = "BLOCK milliseconds must be a non-negative integer";
    TS_MIN_COUNT = "BLOCK min_count must be a positive integer";
    TS_MAX_COUNT = "MAX_COUNT must be a positive integer";
    TS_MIN_ABOVE_MAX = "BLOCK min_count must be <= MAX_COUNT";
    TS_CANNOT_BLOCK = "blocking TS.READ (with BLOCK) is not allowed inside MULTI, EVAL, or a deny-blocking context";
}

/// A query by labels matches a series that the user may not read.
pub const TS_NO_PERMISSION: ErrorReply = ErrorReply::fixed(
    "NOPERM TSDB: current user doesn't have read permission to one or more keys that match the specified filter",
);
/// RENAME or RESTORE of a source by a user with a `%W~` pattern.
pub const TS_RULES_DENIED: ErrorReply = ErrorReply::fixed(
    "NOPERM A user with write-only keys cannot rename or restore a series that has compaction rules. Delete the rules first",
);
/// The user may not write a destination of `ts-compaction-policy`.
pub const TS_POLICY_DENIED: ErrorReply = ErrorReply::fixed(
    "NOPERM TSDB: current user doesn't have write permission to the keys that ts-compaction-policy derives from this key",
);
