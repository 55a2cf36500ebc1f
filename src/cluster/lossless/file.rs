//! The state of lossless failover that survives a restart, and its file format (docs/internals/formats.md).

use std::sync::Arc;

use borsh::{BorshDeserialize, BorshSerialize};

use super::keeper::RaftLog;
use super::record::{Member, Phase, Record};
use crate::checked_file;

const HEADER: &[u8] = b"slotwise-raft 1\n";

/// Why a node that restarts has every write that it has acknowledged.
#[derive(Clone, Debug, Default, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub enum Proof {
    /// It may not have them.
    #[default]
    None,
    /// The AOF has them, unless the kernel has restarted.
    WrittenAof {
        /// The kernel's boot ID.
        boot_id: String,
    },
    /// The AOF has them on disk.
    SyncedAof,
    /// The snapshot that was saved at shutdown has them.
    Snapshot {
        /// The length of the file.
        bytes: u64,
        /// Its last eight bytes.
        checksum: [u8; 8],
    },
}

/// The content of the file.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub struct DurableState {
    pub(crate) member: Member,
    /// The condition under which the node keeps its incarnation.
    pub proof: Proof,
    pub(crate) disk: u64,
    pub(crate) record: Option<Arc<Record>>,
    pub(crate) raft: Option<RaftLog>,
}

impl DurableState {
    /// Whether the next start is in lossless mode, even if this run has not adopted the record yet.
    pub fn is_on(&self) -> bool {
        self.record.as_ref().is_some_and(|it| it.phase == Phase::On)
    }

    /// The bytes of the file.
    pub fn to_bytes(&self) -> Vec<u8> {
        checked_file::to_bytes(HEADER, self)
    }

    /// Reads the file. The error describes its defect.
    pub fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        let is_valid = |state: &Self| {
            state.record.as_deref().is_none_or(Record::is_valid)
                && state.raft.as_ref().is_none_or(RaftLog::is_valid)
        };
        Some(checked_file::parse(HEADER, bytes)?)
            .filter(is_valid)
            .ok_or(checked_file::INVALID_CONTENT)
    }
}
