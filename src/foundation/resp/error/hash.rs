//! Errors of HIMPORT and the hash field expiry commands.

use super::ErrorReply;

impl ErrorReply {
    /// HIMPORT PREPARE with a repeated field.
    pub const FIELDSET_DUPLICATE: ErrorReply =
        ErrorReply::fixed("ERR duplicate field name in fieldset");
    /// HIMPORT SET with a fieldset that its connection has not prepared.
    pub const NO_SUCH_FIELDSET: ErrorReply = ErrorReply::fixed("ERR no such fieldset");
    /// HIMPORT SET with too many or too few values.
    pub const FIELDSET_VALUES: ErrorReply =
        ErrorReply::fixed("ERR value count does not match fieldset field count");
    /// HTTL, HPERSIST or HGETDEL without FIELDS after the key.
    pub const FIELDS_MISSING: ErrorReply =
        ErrorReply::fixed("ERR Mandatory argument FIELDS is missing or not at the right position");
    /// The same commands with a field count that does not match the arguments.
    pub const FIELDS_NUMBER: ErrorReply =
        ErrorReply::fixed("ERR The `numfields` parameter must match the number of arguments");
    /// The same commands with an invalid field count.
    pub const FIELDS_NUMBER_POSITIVE: ErrorReply =
        ErrorReply::fixed("ERR Number of fields must be a positive integer");
    /// HEXPIRE with an invalid field count.
    pub const FIELDS_NUMBER_LOW: ErrorReply =
        ErrorReply::fixed("ERR Parameter `numFields` should be greater than 0");
    /// HGETEX or HSETEX with an invalid field count.
    pub const FIELDS_NUMBER_INVALID: ErrorReply = ErrorReply::fixed("ERR invalid number of fields");
    /// HEXPIRE, HGETEX or HSETEX without FIELDS.
    pub const FIELDS_ABSENT: ErrorReply = ErrorReply::fixed("ERR missing FIELDS argument");
    /// The same commands with FIELDS twice.
    pub const FIELDS_TWICE: ErrorReply =
        ErrorReply::fixed("ERR FIELDS keyword specified multiple times");
    /// The same commands with fewer fields than announced.
    pub const FIELDS_TOO_FEW: ErrorReply = ErrorReply::fixed("ERR wrong number of arguments");
    /// HEXPIRE with no field after FIELDS.
    pub const FIELDS_EMPTY: ErrorReply =
        ErrorReply::fixed("ERR FIELDS requires at least numfields and one field argument");
    /// A negative expiry time.
    pub const FIELD_TIME_NEGATIVE: ErrorReply =
        ErrorReply::fixed("ERR invalid expire time, must be >= 0");
    /// EX, PX, EXAT or PXAT as the last argument.
    pub const FIELD_TIME_MISSING: ErrorReply = ErrorReply::fixed("ERR missing expire time");
    /// HEXPIRE with different conditions.
    pub const HEXPIRE_CONDITIONS: ErrorReply =
        ErrorReply::fixed("ERR Multiple condition flags specified");
    /// HSETEX with two conditions.
    pub const FIELD_CONDITIONS: ErrorReply =
        ErrorReply::fixed("ERR Only one of FXX or FNX arguments can be specified");
    /// HSETEX with two expiry options.
    pub const FIELD_EXPIRIES: ErrorReply = ErrorReply::fixed(
        "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified",
    );
    /// HGETEX with two expiry options.
    pub const HGETEX_EXPIRIES: ErrorReply = ErrorReply::fixed(
        "ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified",
    );
}
