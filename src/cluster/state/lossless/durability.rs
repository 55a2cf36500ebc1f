//! Saving and restoring the state of lossless failover, and this node's incarnation.

use std::sync::Arc;

use super::Lossless;
use super::context::Context;
use crate::Action;
use crate::lossless::file::{DurableState, Proof};
use crate::lossless::keeper::Keeper;
use crate::lossless::record::{Group, Incarnation, Record};
use crate::lossless::report::NodeHealth;
use crate::state::env::Env;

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

impl Storage {
    pub fn is_saving(&self) -> bool {
        self.saving.is_some()
    }
}

impl Lossless {
    /// Draws this node's random numbers on first use.
    pub(super) fn begin_using(&mut self, env: &mut Env) {
        if !std::mem::replace(&mut self.is_used, true) {
            self.storage.disk = env.random.next_u64();
            self.storage.incarnation.lineage = env.random.next_u64();
            self.role.run = env.random.next_u64();
        }
    }

    /// Called once at startup, with the content of the file. The caller has removed a proof that does not hold.
    pub fn start(&mut self, cx: &mut Context<'_>, state: Option<DurableState>) {
        self.switch.refuses_clients = self.is_enabled;
        self.switch.was_member = cx.members.slots.iter().all(Option::is_some);
        if let Some(state) = state.filter(|state| state.member.node == self.node) {
            self.begin_using(cx.env);
            let storage = &mut self.storage;
            storage.disk = state.disk;
            if state.proof != Proof::None {
                storage.incarnation = state.member.incarnation;
                (storage.is_loading, storage.has_old_proof) = (true, true);
            }
            (storage.proof, storage.saved_proof) = (state.proof.clone(), state.proof);
            self.keeper = state.raft.map(|log| Box::new(Keeper::new(log)));
            self.assume_granted_lease(cx.env);
            if let Some(record) = state.record {
                self.latest = Some(record.clone());
                self.update_keeper(&record);
                self.adopt(cx, record);
            }
        }
        self.publish_policy(cx);
    }

    /// CLUSTER RESET: this node leaves the lossless cluster, and takes a new identity in it.
    pub(in crate::state) fn reset(&mut self, cx: &mut Context<'_>) {
        self.node = cx.members.me().id;
        if !self.is_used {
            return;
        }
        self.end_tenure(cx.env, false);
        self.abort_commands();
        let old = std::mem::take(self);
        *self = Lossless {
            node: old.node,
            is_enabled: old.is_enabled,
            timing: old.timing,
            clock: old.clock,
            role: old.role,
            commands: old.commands,
            ..Lossless::default()
        };
        self.storage.saving = old.storage.saving.map(|(_, proof)| (None, proof));
        self.storage.saved_proof = old.storage.saved_proof;
        self.switch.refuses_clients = self.is_enabled;
        self.begin_using(cx.env);
        self.save_now(cx.env);
    }

    fn save_now(&mut self, env: &Env) {
        self.storage.due_ms = Some(env.now_ms);
        self.is_dirty = true;
    }

    /// Gives up this node's place among the keepers.
    pub(super) fn renew_disk(&mut self, env: &mut Env) {
        self.storage.disk = env.random.next_u64();
        self.keeper = None;
        self.save_now(env);
    }

    /// This node's data no longer counts for its group, because the node moves to another one.
    pub(in crate::state) fn leave_group(&mut self, env: &mut Env) {
        if self.is_on() {
            self.end_tenure(env, false);
            self.copies = Default::default();
            self.storage.incarnation.lineage = env.random.next_u64();
            self.save_now(env);
        }
    }

    /// A full sync is about to discard the data.
    pub fn discard_incarnation(&mut self) {
        assert!(!self.has_proof(), "a crash would restore the incarnation");
        self.storage.incarnation.flushes += 1;
        self.copies = Default::default();
        self.is_dirty = true;
    }

    /// Whether a restart could find a proof that the node has all its data.
    fn has_proof(&self) -> bool {
        let storage = &self.storage;
        let saving = storage.saving.iter().map(|(_, proof)| proof);
        saving
            .chain([&storage.proof, &storage.saved_proof])
            .any(|proof| *proof != Proof::None)
    }

    /// Withdraws the proof until the next tick. Returns true once that is on disk, and the data files may change.
    pub fn revoke_proof(&mut self, cx: &Context<'_>) -> bool {
        self.set_proof(cx.env, Proof::None);
        !self.has_proof()
    }

    pub(super) fn set_proof(&mut self, env: &Env, proof: Proof) {
        if self.storage.proof != proof {
            self.storage.proof = proof;
            self.save_now(env);
        }
    }

    pub(super) fn tick_storage(&mut self, env: &mut Env, proof: Proof) {
        self.storage.is_loading &= env.observed.is_loading;
        if !self.storage.is_loading {
            self.set_proof(env, if self.is_on() { proof } else { Proof::None });
            let storage = &mut self.storage;
            storage.has_old_proof &= storage.saved_proof != storage.proof;
        }
        let is_retired = self.is_retired(self.node) && self.keeper.is_none();
        // A group forgets a member on all nodes at once, so one that is in sync again has been listed again.
        let member = self.identity().member;
        let has_returned = env.is_standalone()
            && (self.record()).is_some_and(|record| record.group_of(&member).is_some());
        let since_ms = &mut self.storage.retired_ms;
        *since_ms = is_retired.then(|| since_ms.unwrap_or(env.now_ms));
        if since_ms.is_some_and(|since_ms| has_returned || env.now_ms - since_ms > RETIRED_MS) {
            self.renew_disk(env);
        }
    }

    /// Adopts the latest record. A promotion in this node's group is saved first: after a crash the node must not return to the
    /// previous primary, which could then commit writes again.
    pub(super) fn adopt_when_durable(&mut self, cx: &mut Context<'_>) {
        let Some(latest) = self.latest.clone() else {
            return;
        };
        let (member, primary) = (
            self.identity().member,
            cx.members.nodes[cx.members.primary_of(cx.members.myself)].id,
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
        match &self.adopted {
            Some(adopted) if Arc::ptr_eq(adopted, &latest) => {}
            Some(adopted) if essence(adopted) == essence(&latest) || is_deposed(adopted) => {
                self.storage
                    .due_ms
                    .get_or_insert(cx.env.now_ms + LAZY_SAVE_MS);
                self.adopt(cx, latest);
            }
            _ => self.save_now(cx.env),
        }
    }

    /// The content of the file, as of now.
    pub fn durable_state(&self) -> DurableState {
        DurableState {
            member: self.identity().member,
            proof: self.storage.proof.clone(),
            disk: self.storage.disk,
            record: self.latest.clone(),
            raft: self.keeper.as_deref().map(Keeper::durable_state),
        }
    }

    /// Saves the file again if there is one, as after a change of the directory.
    pub(in crate::state) fn save_again(&mut self, env: &Env) {
        if self.latest.is_some() {
            self.save_now(env);
        }
    }

    pub(super) fn begin_save(&mut self, env: &mut Env) {
        let is_due = self
            .storage
            .due_ms
            .is_some_and(|due_ms| due_ms <= env.now_ms);
        if self.storage.saving.is_some()
            || !(is_due || self.keeper.as_deref().is_some_and(Keeper::needs_save))
        {
            return;
        }
        self.storage.due_ms = None;
        self.storage.saving = Some((self.latest.clone(), self.storage.proof.clone()));
        if let Some(keeper) = &mut self.keeper {
            keeper.begin_save();
        }
        env.act(Action::SaveLossless(self.durable_state().to_bytes()));
    }

    /// The last [`Action::SaveLossless`] is on disk.
    pub fn on_saved(&mut self, cx: &mut Context<'_>, now_ms: i64) {
        cx.env.now_ms = now_ms;
        let (record, proof) = self.storage.saving.take().expect("a save is running");
        (self.storage.saved_proof, self.is_dirty) = (proof, true);
        if let Some(keeper) = &mut self.keeper {
            keeper.end_save();
        }
        if let Some(record) = record.filter(|record| {
            self.adopted
                .as_ref()
                .is_none_or(|adopted| record.supersedes(adopted))
        }) {
            self.adopt(cx, record);
            self.adopt_when_durable(cx);
        }
    }
}
