//! All changes that a member knows, and whether each overrides the member's own files.
//!
//! A change that is made while the member runs always overrides them. After a restart, the member has to tell files that are older
//! than a change from files that an operator has edited since. They count as older if they have a definition that the change is known
//! to supersede, unless they have already been seen with a newer one.
//!
//! Whenever a change is added or amended, it gets the next *sequence number* of this member. Another member therefore needs only one
//! number to say what it has received from this one.

use std::collections::{BTreeMap, BTreeSet};

use super::change::{Digest, Name, Stamp, UserChange, UserCommand};
use super::exchange::Standing;
use crate::NodeId;
use slotwise_foundation::base::crc64::crc64;

/// How many earlier definitions a change names. Beyond that, the oldest and the newest are kept.
pub(super) const EARLIER_MAX: usize = 64;
/// How many deletions are kept although no member needs them any more. They protect against a replacement that has old files.
pub(super) const DELETIONS_KEPT: usize = 10_000;

/// What a command on this member has done to one user or role.
#[derive(Clone, Debug)]
pub struct Edit {
    name: Name,
    rules: Option<Vec<u8>>,
    digest: Digest,
    /// The definition that was in force before.
    previous: Digest,
    command: Option<Digest>,
}

impl Edit {
    /// `command` identifies the command, if another member should answer a repetition of it in the same way.
    pub fn new(
        name: Name,
        previous: Option<&[u8]>,
        rules: Option<Vec<u8>>,
        command: Option<Digest>,
    ) -> Self {
        Edit {
            name,
            digest: Digest::of(rules.as_deref()),
            rules,
            previous: Digest::of(previous),
            command,
        }
    }
}

struct Entry {
    change: UserChange,
    sequence: u64,
    overrides_files: bool,
}

/// A definition in this member's files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Configured {
    /// What it means now.
    pub digest: Digest,
    /// What the same text may mean with the other value of `acl-pubsub-default`. Changing that directive is no edit of the definition.
    pub with_other_default: Digest,
}

/// See the module documentation.
pub struct Ledger {
    node: NodeId,
    files: BTreeMap<Name, Configured>,
    entries: BTreeMap<Name, Entry>,
    by_sequence: BTreeMap<u64, Name>,
    /// The sequence numbers of the deletions.
    deletions: BTreeSet<u64>,
    head: u64,
    latest: Stamp,
    /// Changes with a later stamp were made while this member was running. `None` until it has caught up after its startup.
    horizon: Option<Stamp>,
}

impl Ledger {
    /// A ledger without changes. `files` has each definition in this member's files.
    pub fn new(node: NodeId, files: BTreeMap<Name, Configured>) -> Self {
        Ledger {
            node,
            files,
            entries: BTreeMap::new(),
            by_sequence: BTreeMap::new(),
            deletions: BTreeSet::new(),
            head: 0,
            latest: Stamp::default(),
            horizon: None,
        }
    }

    pub(super) fn node(&self) -> NodeId {
        self.node
    }

    /// The highest sequence number.
    pub fn head(&self) -> u64 {
        self.head
    }

    /// The latest stamp that this member has seen.
    pub(super) fn latest(&self) -> Stamp {
        self.latest
    }

    pub(super) fn observe_stamp(&mut self, stamp: Stamp) {
        self.latest = self.latest.max(stamp);
    }

    /// A stamp that is later than all that this member has seen.
    pub(super) fn next_stamp(&mut self, standing: &Standing) -> Stamp {
        let mut stamp = self.latest.max(Stamp::start_of(standing.epoch));
        if standing.is_leading {
            stamp.by_primary = stamp.by_primary.saturating_add(1);
            stamp.by_replicas = 0;
        } else {
            stamp.by_replicas = stamp.by_replicas.saturating_add(1);
        }
        stamp.author = crc64(self.node.as_bytes());
        self.latest = stamp;
        stamp
    }

    /// Whether this member has learned what happened before its startup.
    pub fn has_caught_up(&self) -> bool {
        self.horizon.is_some()
    }

    pub(super) fn end_catching_up(&mut self, epoch: u64) {
        self.horizon = Some(self.latest.max(Stamp::start_of(epoch)));
    }

    /// Whether the stamp is from a time at which this member was running and up to date.
    pub(super) fn has_witnessed(&self, stamp: Stamp) -> bool {
        self.horizon.is_some_and(|horizon| stamp > horizon)
    }

    pub(super) fn digest_in_files(&self, name: &Name) -> Digest {
        self.files.get(name).copied().unwrap_or_default().digest
    }

    /// The definition that overrides this member's files, if one does. The inner `None` is a deletion.
    pub fn overriding(&self, name: &Name) -> Option<Option<&[u8]>> {
        let entry = self.entries.get(name)?;
        (entry.overrides_files).then_some(entry.change.rules.as_deref())
    }

    pub(super) fn changes(&self) -> impl Iterator<Item = &UserChange> {
        self.entries.values().map(|entry| &entry.change)
    }

    /// The changes that follow a sequence number, each with its own.
    pub(super) fn after(&self, sequence: u64) -> impl Iterator<Item = (u64, &UserChange)> {
        let later = self.by_sequence.range(sequence.saturating_add(1)..);
        later.map(|(sequence, name)| (*sequence, &self.entries[name].change))
    }

    /// Whether `command` has produced the definition `current` on another member, and has not been sent to this one yet.
    pub fn is_repetition(&self, name: &Name, command: Digest, current: Option<&[u8]>) -> bool {
        self.entries.get(name).is_some_and(|entry| {
            let last = entry.change.command.as_ref();
            last.is_some_and(|last| {
                last.digest == command && !last.received_by.contains(&self.node)
            }) && entry.change.rules.as_deref() == current
        })
    }

    /// Records a command of this member. Even one that has changed nothing here is recorded, since other members can have other files.
    pub fn record(&mut self, standing: &Standing, edits: Vec<Edit>) {
        let stamp = self.next_stamp(standing);
        for edit in edits {
            let last = self.entries.get(&edit.name).map(|entry| &entry.change);
            let same = last.filter(|last| last.digest == edit.digest);
            if edit.command.is_none() && same.is_some_and(|same| same.edited_by.is_empty()) {
                continue;
            }
            let (configured, outdated) = self.inherited_definitions(last);
            let mut change = UserChange {
                stamp,
                command: self.command_of(&edit, same.and_then(|same| same.command.clone())),
                earlier: earlier_definitions(outdated, &edit),
                name: edit.name,
                rules: edit.rules,
                digest: edit.digest,
                configured,
                rolled_out: BTreeSet::new(),
                was_configured: false,
                saved_by: BTreeSet::new(),
                edited_by: BTreeSet::new(),
                is_obsolete: false,
            };
            self.note_own_files(&mut change);
            self.override_files(change);
        }
    }

    /// Divides what the last change of a name knows for the next one. What other members have in their files can still turn out to be
    /// a rolling edit, and is returned first. All else is outdated.
    fn inherited_definitions(
        &self,
        last: Option<&UserChange>,
    ) -> (BTreeSet<(NodeId, Digest)>, Vec<Digest>) {
        let Some(last) = last else {
            return Default::default();
        };
        let is_undecided = |(node, _): &(NodeId, Digest)| {
            *node != self.node && last.edited_by.is_empty() && last.saved_by.is_empty()
        };
        let (undecided, decided): (BTreeSet<_>, BTreeSet<_>) =
            last.configured.iter().copied().partition(is_undecided);
        let mut outdated = last.earlier.clone();
        outdated.extend(decided.into_iter().map(|(_, digest)| digest));
        outdated.push(last.digest);
        (undecided, outdated)
    }

    /// The command to remember for an edit. `kept` has led to the same definition, and a command without effect does not displace it.
    fn command_of(&self, edit: &Edit, kept: Option<UserCommand>) -> Option<UserCommand> {
        let mut command = kept.or(edit.command.map(|digest| UserCommand {
            digest,
            received_by: BTreeSet::new(),
        }))?;
        if Some(command.digest) == edit.command {
            command.received_by.insert(self.node);
        }
        Some(command)
    }

    /// Takes a change from another member. Returns whether it is new, so that the definition in force may have to change.
    /// `members` are all members, if they are known.
    pub(super) fn merge(&mut self, mut change: UserChange, members: Option<&[NodeId]>) -> bool {
        self.observe_stamp(change.stamp);
        let name = change.name.clone();
        let in_files = self.digest_in_files(&name);
        match self.entries.get_mut(&name) {
            Some(known) if known.change.stamp > change.stamp => return false,
            Some(known) if known.change.stamp == change.stamp => {
                if !known.change.absorb(change) {
                    return false;
                }
                let gives_way =
                    known.overrides_files && known.change.rolled_out.contains(&in_files);
                if gives_way {
                    known.overrides_files = false;
                    known.change.edited_by.insert(self.node);
                }
                note_if_obsolete(&mut known.change, members);
                self.renumber(&name);
                return gives_way;
            }
            _ => {}
        }
        let is_settled = change.is_settled_on(&self.node) || change.rolled_out.contains(&in_files);
        let is_stale = in_files != change.digest && change.supersedes(self.node, in_files);
        if !is_settled && (is_stale || self.has_witnessed(change.stamp)) {
            self.override_files(change);
            return true;
        }
        if !is_settled || in_files != change.digest && !change.is_obsolete {
            change.edited_by.insert(self.node);
            if !is_settled && in_files != change.digest && change.is_configured_anywhere(in_files) {
                change.rolled_out.insert(in_files);
            }
            note_if_obsolete(&mut change, members);
        }
        self.insert(change, false);
        true
    }

    /// Adds a change that is in force on this member, and notes in it what this member's files have.
    pub(super) fn override_files(&mut self, mut change: UserChange) {
        let in_files = self.digest_in_files(&change.name);
        // Equal digests do not show that the change is saved: an operator may have edited the files since they were last read.
        if in_files != change.digest && !change.supersedes(self.node, in_files) {
            self.note_own_files(&mut change);
        }
        change.was_configured |= in_files != Digest::default();
        self.insert(change, true);
    }

    fn note_own_files(&self, change: &mut UserChange) {
        let in_files = self.files.get(&change.name).copied().unwrap_or_default();
        let meanings = [in_files.digest, in_files.with_other_default];
        change
            .configured
            .extend(meanings.map(|digest| (self.node, digest)));
    }

    /// Takes note of the new content of this member's files, after they have been written or loaded.
    pub fn replace_files(&mut self, files: BTreeMap<Name, Configured>) {
        self.files = files;
        let mut amended = Vec::new();
        for (name, entry) in &mut self.entries {
            let in_files = self.files.get(name).copied().unwrap_or_default().digest;
            let change = &mut entry.change;
            if in_files == change.digest && !change.is_settled_on(&self.node) {
                change.saved_by.insert(self.node);
                amended.push(name.clone());
            }
        }
        for name in amended {
            self.renumber(&name);
        }
    }

    /// Whether a change is in force here that this member's files lack.
    pub(super) fn has_unsaved_changes(&self) -> bool {
        self.entries.iter().any(|(name, entry)| {
            entry.overrides_files && entry.change.digest != self.digest_in_files(name)
        })
    }

    /// Forgets the oldest deletions, so that temporary users do not fill the memory. All `members` have the changes up to `spread`,
    /// so none of them can send an earlier definition again. A deletion stays as long as the files of any member need it.
    pub(super) fn prune_deletions(&mut self, members: &[NodeId], spread: u64) {
        while self.deletions.len() > DELETIONS_KEPT
            && let Some(sequence) = self.deletions.first().copied()
            && sequence <= spread
        {
            self.deletions.remove(&sequence);
            let name = &self.by_sequence[&sequence];
            let change = &self.entries[name].change;
            if !change.was_configured || members.iter().all(|node| change.is_settled_on(node)) {
                self.entries.remove(name);
                self.by_sequence.remove(&sequence);
            }
        }
    }

    fn insert(&mut self, change: UserChange, overrides_files: bool) {
        let name = change.name.clone();
        let entry = Entry {
            change,
            sequence: self.entries.get(&name).map_or(0, |entry| entry.sequence),
            overrides_files,
        };
        self.entries.insert(name.clone(), entry);
        self.renumber(&name);
    }

    /// Gives an entry the next sequence number, so that it is sent to the other members.
    fn renumber(&mut self, name: &Name) {
        let entry = self.entries.get_mut(name).expect("the name has an entry");
        self.by_sequence.remove(&entry.sequence);
        self.deletions.remove(&entry.sequence);
        self.head += 1;
        entry.sequence = self.head;
        self.by_sequence.insert(self.head, name.clone());
        if entry.change.rules.is_none() {
            self.deletions.insert(self.head);
        }
    }
}

fn note_if_obsolete(change: &mut UserChange, members: Option<&[NodeId]>) {
    change.is_obsolete |=
        members.is_some_and(|members| members.iter().all(|node| change.edited_by.contains(node)));
}

/// The definitions that `edit` supersedes. `inherited` are those of earlier changes, which a member may have saved or been given since.
fn earlier_definitions(inherited: Vec<Digest>, edit: &Edit) -> Vec<Digest> {
    let mut earlier = Vec::new();
    for digest in inherited.iter().chain([&edit.previous]) {
        if *digest != edit.digest && !earlier.contains(digest) {
            earlier.push(*digest);
        }
    }
    let excess = earlier.len().saturating_sub(EARLIER_MAX);
    if excess > 0 {
        earlier.drain(EARLIER_MAX / 2..EARLIER_MAX / 2 + excess);
    }
    earlier
}
