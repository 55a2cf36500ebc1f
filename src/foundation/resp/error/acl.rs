//! Errors about roles, and about access to keys that a command does not name: whole databases, and the patterns of SORT BY.

use super::{ErrorReply, printed};

impl ErrorReply {
    /// The user's `db=` rule excludes the database (Valkey 9.1).
    pub const NO_DATABASE_PERMISSION: ErrorReply =
        ErrorReply::fixed("NOPERM No permissions to access database");
    /// SORT BY without the right to read every key.
    pub const SORT_BY_DENIED: ErrorReply =
        ErrorReply::fixed("ERR BY option of SORT denied due to insufficient ACL permissions.");

    /// ACL SETROLE with a name that a role cannot have.
    pub fn role_name(reason: &str) -> Self {
        Self::text([b"ERR ", reason.as_bytes()].concat())
    }

    /// ACL SETROLE with a rule that cannot be applied.
    pub fn role_modifier(rule: &[u8], reason: &str) -> Self {
        let start = b"ERR Error in ACL SETROLE modifier '";
        let rule = printed(rule, usize::MAX);
        Self::text([&start[..], rule, b"': ", reason.as_bytes()].concat())
    }

    /// ACL DELROLE of a role that a user holds.
    pub fn role_in_use(name: &[u8]) -> Self {
        let end = b"' is assigned to one or more users. Remove it from them first.";
        Self::text([&b"ERR Role '"[..], name, end].concat())
    }
}
