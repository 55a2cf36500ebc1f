//! What the migration jobs and the rebalancer receive from the cluster. They can only read the node table: each change that they need
//! is a [`Request`], which is applied when their call returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::env::Todo;
use super::membership::Membership;
use super::{Cluster, Counters, Jobs, Node, NodeKey, Nodes, Observed, Rebalancer};
use crate::lossless::change::Change;
use crate::lossless::record::Record;
use crate::migration::JobId;
use crate::packet::Kind;
use crate::rebalance::message::Status;
use crate::{Action, LinkId, NodeId, Settings, SlotSet};
use slotwise_foundation::base::random::Random;
use slotwise_foundation::base::slot::Slot;

/// A change outside the state of the part that asks for it.
pub(super) enum Request {
    /// Take imported slots under a new epoch.
    ClaimSlots(Box<SlotSet>),
    /// Take a slot that no node claims.
    AdoptSlot(Slot),
    /// Take an epoch that exceeds `above` and all known ones, and leave `skips` unused.
    NewEpoch {
        above: u64,
        skips: u64,
    },
    Ping(LinkId),
    Propose(Box<Change>),
    /// Tell the rebalancer that a job has begun.
    JobStarted {
        is_automatic: bool,
    },
    /// Tell it that one has ended, with the reason if an automatic job has failed.
    JobEnded(JobId, Option<String>),
}

/// The node table and this node's status at the start of one call, and the outputs of that call.
pub struct Context<'a> {
    pub(super) now_ms: i64,
    pub(super) settings: &'a Settings,
    pub(super) observed: Observed,
    pub(super) nodes: &'a Nodes,
    pub(super) myself: NodeKey,
    members: &'a Membership,
    pub(super) migrating: &'a BTreeMap<Slot, NodeKey>,
    pub(super) importing: &'a BTreeMap<Slot, NodeKey>,

    pub(super) is_down: bool,
    /// A manual failover is in progress.
    pub(super) is_failing_over: bool,
    pub(super) may_be_stale: bool,
    pub(super) is_turning_lossless: bool,
    pub(super) awaits_confirmation: bool,
    pub(super) record: Option<Arc<Record>>,
    pub(super) leads_group: bool,
    /// The jobs whose proposal to open or complete a handoff is undecided.
    pub(super) proposed_handoffs: Vec<JobId>,

    pub(super) random: &'a mut Random,
    pub(super) counters: &'a mut Counters,
    pub(super) todo: &'a mut Todo,
    actions: &'a mut Vec<Action>,
    requests: Vec<Request>,
}

impl<'a> Context<'a> {
    pub(super) fn me(&self) -> &'a Node {
        &self.nodes[self.myself]
    }

    pub(super) fn my_id(&self) -> NodeId {
        self.me().id
    }

    pub(super) fn primary_of(&self, key: NodeKey) -> NodeKey {
        self.nodes[key].primary.unwrap_or(key)
    }

    pub(super) fn owner(&self, slot: Slot) -> Option<NodeKey> {
        self.members.owner(slot)
    }

    /// Whether no node claims the slot.
    pub(super) fn is_free(&self, slot: Slot) -> bool {
        self.members.is_free(slot)
    }

    pub(super) fn is_lossless(&self) -> bool {
        self.record.is_some()
    }

    pub(super) fn request(&mut self, request: Request) {
        self.requests.push(request);
    }

    pub(super) fn propose(&mut self, change: Change) {
        self.proposed_handoffs.extend(handoff_of(&change));
        self.request(Request::Propose(Box::new(change)));
    }

    pub(super) fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    pub(super) fn note(&mut self, level: log::Level, text: String) {
        self.act(Action::Log(level, text));
    }

    pub(super) fn save_durably(&mut self) {
        (self.todo.save, self.todo.is_durable) = (true, true);
    }
}

/// The job whose handoff a change opens or completes.
fn handoff_of(change: &Change) -> Option<JobId> {
    match change {
        Change::OpenHandoff(handoff) => Some(handoff.job),
        Change::CompleteHandoff(id) => Some(*id),
        _ => None,
    }
}

impl Cluster {
    /// This node's migrations.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// Its rebalancer.
    pub fn rebalancer(&self) -> &Rebalancer {
        &self.rebalance
    }

    /// The rebalancer's coordinator and its status, as far as this node knows them.
    pub fn rebalance_status(&self) -> (Option<NodeId>, Status) {
        self.rebalance
            .status(&self.members.nodes, self.env.settings.rebalance)
    }

    /// Whether an import has to wait before it asks for the handoff, because the record has no group for this node yet.
    pub fn lacks_group(&self) -> bool {
        self.is_lossless() && self.lossless.led_group().is_none()
    }

    /// Calls the migration jobs, and applies their requests.
    pub fn with_jobs<T>(
        &mut self,
        now_ms: i64,
        call: impl FnOnce(&mut Jobs, &mut Context<'_>) -> T,
    ) -> T {
        self.with_rebalancer(now_ms, |_, cx, jobs| call(jobs, cx))
    }

    /// The same for the rebalancer, which starts and cancels jobs.
    pub fn with_rebalancer<T>(
        &mut self,
        now_ms: i64,
        call: impl FnOnce(&mut Rebalancer, &mut Context<'_>, &mut Jobs) -> T,
    ) -> T {
        let (rebalancer, mut cx, jobs) = self.split(now_ms);
        let result = call(rebalancer, &mut cx, jobs);
        let requests = cx.requests;
        for request in requests {
            self.apply_request(request);
        }
        result
    }

    fn split(&mut self, now_ms: i64) -> (&mut Rebalancer, Context<'_>, &mut Jobs) {
        self.env.now_ms = now_ms;
        let ids = self.jobs.active().iter().map(|job| job.id);
        let proposed_handoffs = ids
            .filter(|id| self.lossless.is_pending(|it| handoff_of(it) == Some(*id)))
            .collect();
        let cx = Context {
            now_ms,
            settings: &self.env.settings,
            observed: self.env.observed,
            nodes: &self.members.nodes,
            myself: self.members.myself,
            members: &self.members,
            migrating: &self.members.migrating,
            importing: &self.members.importing,
            is_down: self.is_down(),
            is_failing_over: self.manual.is_running(),
            may_be_stale: self.may_be_stale(),
            is_turning_lossless: self.lossless.is_turning_on(),
            awaits_confirmation: self.lossless.awaits_confirmation(&self.members),
            record: self.lossless.record().cloned(),
            leads_group: self.lossless.led_group().is_some(),
            proposed_handoffs,
            random: &mut self.env.random,
            counters: &mut self.env.counters,
            todo: &mut self.env.todo,
            actions: &mut self.env.actions,
            requests: Vec::new(),
        };
        (&mut self.rebalance, cx, &mut self.jobs)
    }

    fn apply_request(&mut self, request: Request) {
        match request {
            Request::ClaimSlots(slots) => {
                slots
                    .iter()
                    .for_each(|slot| self.members.take_slot(&mut self.env, slot));
                // Always a new epoch: voters then refuse a replica of this node that does not know of the slots, and send it an UPDATE.
                self.members
                    .take_epoch_after(&mut self.env, self.members.highest_epoch());
                self.check_health();
                // The cores must have the slots before any node redirects clients here.
                self.publish_map();
                self.broadcast_pong();
            }
            Request::AdoptSlot(slot) => {
                self.members.take_slot(&mut self.env, slot);
                self.env.todo.pong = true;
            }
            Request::NewEpoch { above, skips } => {
                self.members.take_epoch_after(
                    &mut self.env,
                    self.members
                        .highest_epoch()
                        .max(above)
                        .saturating_add(skips),
                );
                self.env.todo.pong = true;
            }
            Request::Ping(link) => self.send_gossip(link, Kind::Ping),
            Request::Propose(change) => self.lossless.propose(*change),
            Request::JobStarted { is_automatic } => {
                self.rebalance.note_job_start(self.env.now_ms, is_automatic)
            }
            Request::JobEnded(id, failure) => self.rebalance.note_job_end(id, failure),
        }
    }
}
