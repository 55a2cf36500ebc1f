//! The last change of one user or role.
//!
//! Of two changes of one name, the one with the later stamp wins. Two copies of the same change merge by the union of their sets. So
//! all members arrive at the same result, in whatever order they learn of the changes.

use std::collections::BTreeSet;

use borsh::{BorshDeserialize, BorshSerialize};

use crate::NodeId;

/// Users and roles have separate names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub enum Kind {
    /// A role.
    Role,
    /// A user.
    User,
}

/// Identifies a user or a role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize)]
pub struct Name {
    /// Which of the two it is.
    pub kind: Kind,
    /// The name that ACL commands use.
    pub text: Vec<u8>,
}

/// The first 64 bits of a SHA-256. The default stands for a user or role that does not exist.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub struct Digest([u8; 8]);

impl Digest {
    /// The digest of a definition, or of its absence.
    pub fn of(rules: Option<&[u8]>) -> Self {
        rules.map_or_else(Digest::default, |rules| Digest::of_arguments([rules]))
    }

    /// The digest of a command's arguments.
    pub fn of_arguments<'a>(arguments: impl IntoIterator<Item = &'a [u8]>) -> Self {
        let mut context = ring::digest::Context::new(&ring::digest::SHA256);
        for argument in arguments {
            context.update(&(argument.len() as u64).to_le_bytes());
            context.update(argument);
        }
        let hash = context.finish();
        Digest(*hash.as_ref().first_chunk().expect("a SHA-256 has 32 bytes"))
    }
}

/// Orders changes and saves. It is a Lamport clock within the epoch of a primary.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, BorshSerialize, BorshDeserialize,
)]
pub struct Stamp {
    pub(super) epoch: u64,
    /// Counts what the primary has done. So its changes win against those that a replica has made at the same time.
    pub(super) by_primary: u64,
    /// Counts what replicas have done since then.
    pub(super) by_replicas: u64,
    /// Orders what two replicas have done at the same time.
    pub(super) author: u64,
}

impl Stamp {
    /// Precedes everything that happens in `epoch`.
    pub(super) fn start_of(epoch: u64) -> Self {
        Stamp {
            epoch,
            ..Stamp::default()
        }
    }
}

/// The command that has caused a change. Procedures that go from member to member send the same command to each of them.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct UserCommand {
    pub digest: Digest,
    /// The members that have received it.
    pub received_by: BTreeSet<NodeId>,
}

/// See the module documentation.
#[derive(Clone, Debug, PartialEq, Eq, BorshSerialize, BorshDeserialize)]
pub(super) struct UserChange {
    pub name: Name,
    pub stamp: Stamp,
    /// The new definition. `None` deletes the user or role.
    pub rules: Option<Vec<u8>>,
    /// The digest of `rules`.
    pub digest: Digest,
    pub command: Option<UserCommand>,
    /// Earlier definitions, the oldest first.
    pub earlier: Vec<Digest>,
    /// What members had in their files when they applied the change: always for its author, and for others if `earlier` lacks it.
    pub configured: BTreeSet<(NodeId, Digest)>,
    /// The definitions of `configured` that another member has been given since. A rolling edit was under way, so they are the newest.
    pub rolled_out: BTreeSet<Digest>,
    /// The files of some member had the name when it applied the change.
    pub was_configured: bool,
    /// The members that have saved the new definition to their files, or loaded it from them.
    pub saved_by: BTreeSet<NodeId>,
    /// The members whose files have been edited since the change.
    pub edited_by: BTreeSet<NodeId>,
    /// The files of all members have been edited, so the change does not apply to new members either.
    pub is_obsolete: bool,
}

impl UserChange {
    /// Whether the definition in the files of `node` counts as older than this change.
    ///
    /// A member that had other files when it applied the change has been edited since, even if its neighbors had that edit before.
    /// Only a change that locks the user out holds against such an edit.
    pub fn supersedes(&self, node: NodeId, definition: Digest) -> bool {
        let is_recorded = self.configured.iter().any(|(member, _)| *member == node);
        let is_configured = match is_recorded && !self.locks_out() {
            true => self.configured.contains(&(node, definition)),
            false => self.is_configured_anywhere(definition),
        };
        self.earlier.contains(&definition)
            || is_configured && !self.rolled_out.contains(&definition)
    }

    /// Whether some member had this definition in its files when it applied the change.
    pub fn is_configured_anywhere(&self, definition: Digest) -> bool {
        self.configured
            .iter()
            .any(|(_, digest)| *digest == definition)
    }

    /// Whether it deletes or disables a user, or deletes a role.
    fn locks_out(&self) -> bool {
        (self.rules.as_ref()).is_none_or(|rules| rules.starts_with(b"off "))
    }

    /// Whether the files of this member are at least as new as this change.
    pub fn is_settled_on(&self, node: &NodeId) -> bool {
        self.is_obsolete || self.saved_by.contains(node) || self.edited_by.contains(node)
    }

    /// Adds what another copy of this change knows. Returns whether any of it was new.
    pub fn absorb(&mut self, copy: UserChange) -> bool {
        let before = self.entry_count();
        self.configured.extend(copy.configured);
        self.rolled_out.extend(copy.rolled_out);
        self.saved_by.extend(copy.saved_by);
        self.edited_by.extend(copy.edited_by);
        self.was_configured |= copy.was_configured;
        self.is_obsolete |= copy.is_obsolete;
        self.entry_count() > before
    }

    /// Counts the entries of the sets and the flags that are true. [`UserChange::absorb`] can only increase it.
    fn entry_count(&self) -> usize {
        self.configured.len()
            + self.rolled_out.len()
            + self.saved_by.len()
            + self.edited_by.len()
            + usize::from(self.was_configured)
            + usize::from(self.is_obsolete)
    }

    /// Roughly the size of its encoding.
    pub fn bytes(&self) -> usize {
        self.name.text.len()
            + self.rules.as_ref().map_or(0, Vec::len)
            + self.earlier.len() * size_of::<Digest>()
            + self.entry_count() * size_of::<(NodeId, Digest)>()
    }
}
