//! Errors of BACKUP.

use super::ErrorReply;

impl ErrorReply {
    /// START or CLEANUP during a backup.
    pub const BACKUP_RUNNING: ErrorReply = ErrorReply::fixed(
        "ERR A backup is already in progress. End it with BACKUP SEAL or BACKUP ABORT",
    );
    /// START while there is a sealed backup.
    pub const BACKUP_EXISTS: ErrorReply =
        ErrorReply::fixed("ERR A sealed backup exists. Copy its files, then run BACKUP CLEANUP");
    /// The backup's files could be mistaken for those of an AOF.
    pub const BACKUP_DIRECTORY: ErrorReply =
        ErrorReply::fixed("ERR backupdirname must differ from appenddirname");
    /// A replica's own writes are not in its replication stream.
    pub const BACKUP_OF_WRITABLE_REPLICA: ErrorReply = ErrorReply::fixed(
        "ERR BACKUP cannot record the local writes of a writable replica. Use slotwise-dump backup",
    );
    /// SEAL in another state than `incrementing`.
    pub const NO_BACKUP_TO_SEAL: ErrorReply =
        ErrorReply::fixed("ERR No backup ready to seal. BACKUP STATUS must report 'incrementing'");
    /// ABORT without a backup.
    pub const NO_BACKUP: ErrorReply = ErrorReply::fixed("ERR No backup in progress");

    /// The backup's files cannot be written or deleted.
    pub fn backup_failed(reason: impl std::fmt::Display) -> Self {
        Self::text(format!("ERR Backup failed: {reason}"))
    }
}
