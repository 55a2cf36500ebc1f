//! Errors for replicas that present themselves in a way that cannot be understood.

use super::{ErrorReply, printed};

impl ErrorReply {
    /// A full sync requested from a replica that lacks a write. The code makes the requester retry.
    pub const SYNC_FROM_DIVERGED: ErrorReply = ErrorReply::fixed(
        "NOMASTERLINK Can't SYNC while diverged from my master: this replica needs a full sync first",
    );

    /// A sync requested from a restarted cluster primary, which could overwrite newer data. The code makes the requester retry.
    pub const SYNC_FROM_STALE: ErrorReply = ErrorReply::fixed(
        "NOMASTERLINK Can't SYNC yet: this master has restarted, and a replica may have newer data",
    );

    /// A replica has failed the check for the in-sync set.
    pub fn key_count_differs(own: usize, expected: usize) -> Self {
        Self::text(format!(
            "ERR This replica has {own} keys at an offset at which its primary had {expected}"
        ))
    }

    /// An option that REPLCONF does not have.
    pub fn unrecognized_replconf(option: &[u8]) -> Self {
        Self::text(
            [
                b"ERR Unrecognized REPLCONF option: ",
                printed(option, option.len()),
            ]
            .concat(),
        )
    }

    /// A part of a copy that cannot be had by itself.
    pub fn unsupported_filter(name: &[u8]) -> Self {
        let name = printed(name, name.len());
        Self::text([b"ERR Unsupported rdb-filter-only option: ", name].concat())
    }

    /// The error for a replica that announces an address of this many bytes.
    pub fn replica_address_too_long(bytes: usize) -> Self {
        Self::text(format!(
            "ERR REPLCONF ip-address provided by replica instance is too long: {bytes} bytes"
        ))
    }
}
