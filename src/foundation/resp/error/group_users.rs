//! Errors of the users that the members of a standalone group share.

use super::ErrorReply;

texts! {
    /// A request for data on a member that has restarted.
    GROUP_USERS_MISSING = "LOADING This member has restarted, and waits for the current users of its group. INFO group shows which members it can reach";
    /// A change of the users on a member that has no contact with a serving primary.
    GROUP_USERS_NO_PRIMARY = "MASTERDOWN No user was changed, because this member is not in contact with a working primary. See INFO group, and repeat the command";
    /// A change of the users that the in-sync members have not confirmed.
    GROUP_USERS_UNCONFIRMED = "MASTERDOWN The other members have not confirmed this change of the users, so it may or may not last. Repeat the command when the group works again";
    /// A definition that cannot be sent to the other members.
    GROUP_USERS_UNSHAREABLE = "ERR No user was changed. In a group, the rules of a user or role must be shorter than 8 MB, and an ACL file must be able to hold them";
}

impl ErrorReply {
    /// ACL SAVE on a primary, if another member has not saved.
    pub fn group_users_unsaved(member: &str, reason: &str) -> Self {
        Self::text(format!(
            "ERR The users are saved on this member, but not on {member}: {reason}"
        ))
    }
}
