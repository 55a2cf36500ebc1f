//! Texts for producers that may repeat themselves (XADD with IDMP, XCFGSET, XIDMPRECORD), as in Redis 8.6.

use super::ErrorReply;

impl ErrorReply {
    /// XADD with IDMP and an id for the entry.
    pub const IDMP_WITH_ID: ErrorReply = ErrorReply::fixed(
        "ERR syntax error, IDMP/IDMPAUTO can be used only with auto-generated IDs",
    );
    /// XADD with more than one producer.
    pub const IDMP_TWICE: ErrorReply =
        ErrorReply::fixed("ERR syntax error, IDMP/IDMPAUTO specified multiple times");
    /// XADD with a producer without a name ...
    pub const IDMP_PRODUCER_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR syntax error, IDMP requires a non-empty producer ID");
    /// ... or that names nothing.
    pub const IDMP_ID_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR syntax error, IDMP requires a non-empty idempotent ID");
    /// The first of these, of IDMPAUTO.
    pub const IDMPAUTO_PRODUCER_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR syntax error, IDMPAUTO requires a non-empty producer ID");
    /// XCFGSET that sets nothing ...
    pub const XCFGSET_NOTHING: ErrorReply =
        ErrorReply::fixed("ERR At least one parameter must be specified");
    /// ... or something twice ...
    pub const IDMP_DURATION_TWICE: ErrorReply =
        ErrorReply::fixed("ERR IDMP-DURATION specified multiple times");
    /// ... of what there is ...
    pub const IDMP_MAXSIZE_TWICE: ErrorReply =
        ErrorReply::fixed("ERR IDMP-MAXSIZE specified multiple times");
    /// ... or something to what it cannot be.
    pub const IDMP_DURATION: ErrorReply =
        ErrorReply::fixed("ERR IDMP-DURATION must be between 1 and 86400 seconds");
    /// See [`ErrorReply::IDMP_DURATION`].
    pub const IDMP_MAXSIZE: ErrorReply =
        ErrorReply::fixed("ERR IDMP-MAXSIZE must be between 1 and 10000 entries");
    /// XIDMPRECORD of a producer without a name.
    pub const XIDMPRECORD_PRODUCER_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR producer ID must be non-empty");
    /// XIDMPRECORD without the producer's id for the entry.
    pub const XIDMPRECORD_ID_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR idempotent ID must be non-empty");
    /// XIDMPRECORD of an entry that is not there.
    pub const XIDMPRECORD_NO_ENTRY: ErrorReply = ErrorReply::fixed("ERR No such message in stream");
    /// XIDMPRECORD of a second entry under one id.
    pub const XIDMPRECORD_TAKEN: ErrorReply =
        ErrorReply::fixed("ERR IID already exists for this producer with a different stream ID");
}
