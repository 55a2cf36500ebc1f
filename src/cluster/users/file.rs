//! The file that remembers which changes a member has saved (docs/internals/formats.md).
//!
//! Without it, a restart of all members would forget that the files of a member that was away are out of date. It has digests but no
//! definitions: a change is restored only if the member's ACL file or configuration still has its definition.

use borsh::{BorshDeserialize, BorshSerialize};

use super::change::{Digest, Name, Stamp, UserChange};
use super::ledger::Ledger;
use crate::NodeId;
use crate::checked_file;

const HEADER: &[u8] = b"slotwise-users 1\n";

/// The content of the file.
#[derive(Debug, BorshSerialize, BorshDeserialize)]
pub struct SavedChanges {
    node: NodeId,
    /// The last ACL SAVE of a primary.
    save_ordered: Stamp,
    /// The changes, without their rules and commands.
    changes: Vec<UserChange>,
}

impl SavedChanges {
    pub(super) fn of(ledger: &Ledger, save_ordered: Stamp) -> Self {
        let is_saved = |change: &&UserChange| {
            !change.is_obsolete && change.digest == ledger.digest_in_files(&change.name)
        };
        let without_rules = |change: &UserChange| UserChange {
            rules: None,
            command: None,
            ..change.clone()
        };
        SavedChanges {
            node: ledger.node(),
            save_ordered,
            changes: (ledger.changes().filter(is_saved).map(without_rules)).collect(),
        }
    }

    /// Adds the changes to a new ledger, with the definitions from `rules_in_files`. Returns the last ACL SAVE of a primary.
    pub(super) fn restore(
        self,
        ledger: &mut Ledger,
        rules_in_files: impl Fn(&Name) -> Option<Vec<u8>>,
    ) -> Stamp {
        if self.node != ledger.node() {
            return Stamp::default();
        }
        for mut change in self.changes {
            change.rules = rules_in_files(&change.name);
            if Digest::of(change.rules.as_deref()) == change.digest {
                ledger.observe_stamp(change.stamp);
                ledger.override_files(change);
            }
        }
        ledger.observe_stamp(self.save_ordered);
        self.save_ordered
    }

    /// The bytes of the file.
    pub fn to_bytes(&self) -> Vec<u8> {
        checked_file::to_bytes(HEADER, self)
    }

    /// Reads the file. The error describes its defect.
    pub fn parse(bytes: &[u8]) -> Result<Self, &'static str> {
        checked_file::parse(HEADER, bytes)
    }
}
