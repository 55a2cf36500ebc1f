//! Saving and restoring the state of lossless failover, and this node's incarnation.

use std::sync::Arc;

use super::Lossless;
use crate::cluster::Action;
use crate::cluster::lossless::file::{DurableState, Proof};
use crate::cluster::lossless::keeper::Keeper;
use crate::cluster::lossless::record::{Group, Incarnation, Record};
use crate::cluster::lossless::report::NodeHealth;
use crate::cluster::state::Cluster;

/// A record that changes nothing for this node's group is saved after at most this long.
const LAZY_SAVE_MS: i64 = 1000;
/// A forgotten node that was not reset can be a keeper again after this long.
const RETIRED_MS: i64 = 60_000;

/// What the file contains, and the progress of its saves.
#[derive(Default)]
pub(super) struct Storage {
    pub incarnation: Incarnation,
    pub disk: u64,
    proof: Proof,
    /// The proof in the file.
    saved_proof: Proof,
    /// The data is being loaded at startup, so the proof of the previous run still holds.
    is_loading: bool,
    /// The file contains the proof of the previous run, which a write of this run could falsify.
    pub has_old_proof: bool,
    /// When the next save is due.
    due_ms: Option<i64>,
    /// The record and the proof of the running save.
    saving: Option<(Option<Arc<Record>>, Proof)>,
    /// Since when the record excludes this node from the keepers.
    retired_ms: Option<i64>,
}

impl Cluster {
    /// Draws this node's random numbers on first use.
    pub(super) fn begin_using_lossless(&mut self) {
        if !std::mem::replace(&mut self.lossless.is_used, true) {
            self.lossless.storage.disk = self.random.next_u64();
            self.lossless.storage.incarnation.lineage = self.random.next_u64();
            self.lossless.role.run = self.random.next_u64();
        }
    }

    /// Called once at startup, with the content of the file. The caller has removed a proof that does not hold.
    pub fn start_lossless(&mut self, state: Option<DurableState>) {
        self.lossless.switch.refuses_clients = self.settings.lossless;
        if let Some(state) = state.filter(|state| state.member.node == self.my_id()) {
            self.begin_using_lossless();
            let storage = &mut self.lossless.storage;
            storage.disk = state.disk;
            if state.proof != Proof::None {
                storage.incarnation = state.member.incarnation;
                (storage.is_loading, storage.has_old_proof) = (true, true);
            }
            (storage.proof, storage.saved_proof) = (state.proof.clone(), state.proof);
            self.lossless.keeper = state.raft.map(|log| Box::new(Keeper::new(log)));
            self.assume_granted_lease();
            if let Some(record) = state.record {
                self.lossless.latest = Some(record.clone());
                self.update_keeper(&record);
                self.adopt(record);
            }
        }
        self.publish_policy();
    }

    /// CLUSTER RESET: this node leaves the lossless cluster, and takes a new identity in it.
    pub(in crate::cluster::state) fn reset_lossless(&mut self) {
        if !self.lossless.is_used {
            return;
        }
        self.end_tenure(false);
        self.abort_commands();
        let old = std::mem::take(&mut self.lossless);
        self.lossless = Lossless {
            clock: old.clock,
            role: old.role,
            commands: old.commands,
            ..Lossless::default()
        };
        self.lossless.storage.saving = old.storage.saving.map(|(_, proof)| (None, proof));
        self.lossless.storage.saved_proof = old.storage.saved_proof;
        self.lossless.switch.refuses_clients = self.settings.lossless;
        self.begin_using_lossless();
        self.save_lossless_now();
    }

    fn save_lossless_now(&mut self) {
        self.lossless.storage.due_ms = Some(self.now_ms);
        self.lossless.is_dirty = true;
    }

    /// Gives up this node's place among the keepers.
    pub(super) fn renew_disk(&mut self) {
        self.lossless.storage.disk = self.random.next_u64();
        self.lossless.keeper = None;
        self.save_lossless_now();
    }

    /// This node's data no longer counts for its group, because the node moves to another one.
    pub(in crate::cluster::state) fn leave_group(&mut self) {
        if self.is_lossless() {
            self.end_tenure(false);
            self.lossless.storage.incarnation.lineage = self.random.next_u64();
            self.save_lossless_now();
        }
    }

    /// A full sync is about to discard the data.
    pub fn discard_incarnation(&mut self) {
        assert!(!self.has_proof(), "a crash would restore the incarnation");
        self.lossless.storage.incarnation.flushes += 1;
        self.lossless.is_dirty = true;
    }

    /// Whether a restart could find a proof that the node has all its data.
    fn has_proof(&self) -> bool {
        let storage = &self.lossless.storage;
        let saving = storage.saving.iter().map(|(_, proof)| proof);
        saving
            .chain([&storage.proof, &storage.saved_proof])
            .any(|proof| *proof != Proof::None)
    }

    /// Withdraws the proof until the next tick. Returns true once that is on disk, and the data files may change.
    pub fn revoke_proof(&mut self) -> bool {
        self.set_proof(Proof::None);
        !self.has_proof()
    }

    pub(super) fn set_proof(&mut self, proof: Proof) {
        if self.lossless.storage.proof != proof {
            self.lossless.storage.proof = proof;
            self.save_lossless_now();
        }
    }

    pub(super) fn tick_storage(&mut self, proof: Proof) {
        self.lossless.storage.is_loading &= self.observed.is_loading;
        if !self.lossless.storage.is_loading {
            self.set_proof(if self.is_lossless() {
                proof
            } else {
                Proof::None
            });
            let storage = &mut self.lossless.storage;
            storage.has_old_proof &= storage.saved_proof != storage.proof;
        }
        let disk = self.lossless.storage.disk;
        let is_retired = self
            .record()
            .is_some_and(|record| record.retired.contains(&disk))
            && self.lossless.keeper.is_none();
        let since_ms = &mut self.lossless.storage.retired_ms;
        *since_ms = is_retired.then(|| since_ms.unwrap_or(self.now_ms));
        if since_ms.is_some_and(|since_ms| self.now_ms - since_ms > RETIRED_MS) {
            self.renew_disk();
        }
    }

    /// Adopts the latest record. A promotion in this node's group is saved first: after a crash the node must not return to the
    /// previous primary, which could then commit writes again.
    pub(super) fn adopt_when_durable(&mut self) {
        let Some(latest) = self.lossless.latest.clone() else {
            return;
        };
        let (member, primary) = (
            self.identity().member,
            self.nodes[self.primary_of(self.myself)].id,
        );
        let essence = |record: &Record| {
            let epoch = |group: Option<&Group>| group.map(|group| group.epoch);
            let group = record.group_of(&member).or(record.led_by(primary));
            (record.version.generation, record.phase, epoch(group))
        };
        // A deposed primary cannot resume after a crash, so one with a stalled disk redirects its clients without the save.
        let is_deposed = |adopted: &Record| {
            self.own_health() == NodeHealth::DiskStalled
                && self.led_group().is_some()
                && latest.led_by(member.node).is_none()
                && (latest.version.generation, latest.phase)
                    == (adopted.version.generation, adopted.phase)
        };
        match &self.lossless.adopted {
            Some(adopted) if Arc::ptr_eq(adopted, &latest) => {}
            Some(adopted) if essence(adopted) == essence(&latest) || is_deposed(adopted) => {
                self.lossless
                    .storage
                    .due_ms
                    .get_or_insert(self.now_ms + LAZY_SAVE_MS);
                self.adopt(latest);
            }
            _ => self.save_lossless_now(),
        }
    }

    /// The content of the file, as of now.
    pub fn durable_state(&self) -> DurableState {
        let state = &self.lossless;
        DurableState {
            member: self.identity().member,
            proof: state.storage.proof.clone(),
            disk: state.storage.disk,
            record: state.latest.clone(),
            raft: state.keeper.as_deref().map(Keeper::durable_state),
        }
    }

    /// Saves the file again if there is one, as after a change of the directory.
    pub(in crate::cluster::state) fn save_lossless_again(&mut self) {
        if self.lossless.latest.is_some() {
            self.save_lossless_now();
        }
    }

    pub(super) fn begin_lossless_save(&mut self) {
        let state = &mut self.lossless;
        let is_due = state
            .storage
            .due_ms
            .is_some_and(|due_ms| due_ms <= self.now_ms);
        if state.storage.saving.is_some()
            || !(is_due || state.keeper.as_deref().is_some_and(Keeper::needs_save))
        {
            return;
        }
        state.storage.due_ms = None;
        state.storage.saving = Some((state.latest.clone(), state.storage.proof.clone()));
        if let Some(keeper) = &mut state.keeper {
            keeper.begin_save();
        }
        self.act(Action::SaveLossless(self.durable_state().to_bytes()));
    }

    /// The last [`Action::SaveLossless`] is on disk.
    pub fn lossless_saved(&mut self, now_ms: i64) {
        self.now_ms = now_ms;
        let state = &mut self.lossless;
        let (record, proof) = state.storage.saving.take().expect("a save is running");
        (state.storage.saved_proof, state.is_dirty) = (proof, true);
        if let Some(keeper) = &mut state.keeper {
            keeper.end_save();
        }
        if let Some(record) = record.filter(|record| {
            state
                .adopted
                .as_ref()
                .is_none_or(|adopted| record.supersedes(adopted))
        }) {
            self.adopt(record);
            self.adopt_when_durable();
        }
    }
}
