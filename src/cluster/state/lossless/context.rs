//! What lossless failover receives from the cluster. The record decides roles and slot owners, so it can change the membership. It
//! reaches elections and migration jobs only by a [`Request`], which is applied when its call returns.

use super::Lossless;
use crate::NodeId;
use crate::lossless::message::Presence;
use crate::standalone::Profile;
use crate::state::Cluster;
use crate::state::commands::FORGET_MS;
use crate::state::env::Env;
use crate::state::membership::Membership;
use slotwise_foundation::base::slot::Slot;

/// A change to another part of the cluster state.
pub(super) enum Request {
    /// The mode has been turned on or off.
    DropElection,
    /// This node has been promoted.
    EndManualFailover,
    /// This node replicates another primary.
    AnnouncePrimary,
    /// The slot is imported key by key, so its keys are no leftovers of a migration job.
    ForgetCopies(Slot),
    /// Complete a CLUSTER FORGET.
    Forget(NodeId),
    /// A member of a standalone group has reported.
    NotePresence(NodeId, Presence),
    /// It has sent its profile.
    NoteProfile(NodeId, Profile),
    /// A member asks this one to replace the primary of this epoch.
    ReplacePrimary(u64),
}

/// The inputs and outputs of one call.
pub struct Context<'a> {
    pub(super) env: &'a mut Env,
    pub(super) members: &'a mut Membership,
    /// An atomic migration is running.
    pub(super) has_jobs: bool,
    /// A manual failover is running, or this primary may yield to a replica after its restart.
    pub(super) is_failing_over: bool,
    requests: Vec<Request>,
}

impl Context<'_> {
    pub(super) fn request(&mut self, request: Request) {
        self.requests.push(request);
    }
}

impl Cluster {
    /// Whether the membership record governs the cluster.
    pub fn is_lossless(&self) -> bool {
        self.lossless.is_on()
    }

    /// This node's part in lossless failover.
    pub fn lossless(&self) -> &Lossless {
        &self.lossless
    }

    /// Calls lossless failover, and applies its requests.
    pub fn with_lossless<T>(
        &mut self,
        call: impl FnOnce(&mut Lossless, &mut Context<'_>) -> T,
    ) -> T {
        let mut cx = Context {
            has_jobs: !self.jobs.active().is_empty(),
            is_failing_over: self.manual.is_running() || self.may_be_stale(),
            env: &mut self.env,
            members: &mut self.members,
            requests: Vec::new(),
        };
        let result = call(&mut self.lossless, &mut cx);
        for request in cx.requests {
            match request {
                Request::DropElection => self.drop_election(),
                Request::EndManualFailover => self.end_manual_failover(),
                Request::AnnouncePrimary => self.on_new_primary(),
                Request::ForgetCopies(slot) => {
                    self.with_jobs(self.env.now_ms, |jobs, cx| jobs.forget_copies_in(cx, slot))
                }
                Request::NotePresence(node, presence) => self.on_presence(node, presence),
                Request::NoteProfile(node, profile) => self.on_profile(node, profile),
                Request::ReplacePrimary(epoch) => self.on_replace(epoch),
                Request::Forget(node) => {
                    if let Some(key) = self.members.nodes.find(&node)
                        && self.me().primary != Some(key)
                    {
                        self.forget(key, FORGET_MS);
                    }
                }
            }
        }
        result
    }

    /// Does the work that the events of this turn have caused.
    pub(in crate::state) fn end_lossless_turn(&mut self) {
        if !self.lossless.is_used || !(self.lossless.is_dirty || self.env.todo.map) {
            return;
        }
        while self.with_lossless(Lossless::step) {
            // A new record may let a migration propose its next step.
            if self.env.todo.map {
                self.with_jobs(self.env.now_ms, |jobs, cx| jobs.check_owners(cx));
            }
        }
        self.with_lossless(Lossless::publish_changes);
    }
}
