//! Errors of bitmap commands.

use super::ErrorReply;

texts! {
    /// SETBIT, GETBIT and BITFIELD past `proto-max-bulk-len`.
    BIT_OFFSET = "ERR bit offset is not an integer or out of range";
    /// SETBIT with a value other than 0 and 1.
    BIT_VALUE = "ERR bit is not an integer or out of range";
    /// BITPOS with a bit other than 0 and 1.
    BIT_ARGUMENT = "ERR The bit argument must be 1 or 0.";
    /// BITOP NOT of several keys.
    BITOP_NOT = "ERR BITOP NOT must be called with a single source key.";
    /// BITFIELD with a type it does not know.
    BITFIELD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.";
    /// BITFIELD OVERFLOW with a word it does not know.
    BITFIELD_OVERFLOW = "ERR Invalid OVERFLOW type specified";
    /// BITFIELD_RO with something else than GET.
    BITFIELD_READS = "ERR BITFIELD_RO only supports the GET subcommand";
}
