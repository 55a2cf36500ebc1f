//! Errors for access to keys that a command does not name: whole databases, and the patterns of SORT BY.

use super::ErrorReply;

impl ErrorReply {
    /// The user's `db=` rule excludes the database (Valkey 9.1).
    pub const NO_DATABASE_PERMISSION: ErrorReply =
        ErrorReply::fixed("NOPERM No permissions to access database");
    /// SORT BY without the right to read every key.
    pub const SORT_BY_DENIED: ErrorReply =
        ErrorReply::fixed("ERR BY option of SORT denied due to insufficient ACL permissions.");
}
