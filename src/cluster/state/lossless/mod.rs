//! A node's part in lossless failover (docs/internals/design/failover.md). While the mode is on, the membership record decides roles and slot
//! owners, and gossip only spreads addresses and failure reports.
//!
//! - `commands.rs`: the CLUSTER subcommands that change the record
//! - `comparison.rs`: a restarted member lets one with more data go first
//! - `consensus.rs`: running the keeper, proposing changes, and learning new records
//! - `context.rs`: what this part receives from the cluster, and what it can request
//! - `copies.rs`: the best copy of a group that needs a takeover
//! - `durability.rs`: saving and restoring the state, and this node's incarnation
//! - `failover.rs`: heartbeats, promotions, and the resulting replication policy
//! - `handover.rs`: this node's health, and giving way to a replica
//! - `info.rs`: the fields of CLUSTER INFO
//! - `split.rs`: slot commands that interrupt a key-by-key migration
//! - `switch.rs`: turning the mode on and off
//! - `topology.rs`: applying a record to the node table
//! - `transport.rs`: sending and dispatching messages
//! - `users.rs`: what depends on the shared users of a standalone group

mod commands;
mod comparison;
mod consensus;
mod context;
mod copies;
mod durability;
mod failover;
mod handover;
mod info;
mod split;
mod switch;
mod topology;
mod transport;
mod users;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::env::Env;
use super::membership::Membership;
use crate::lossless::change::Change;
use crate::lossless::file::Proof;
use crate::lossless::keeper::Keeper;
use crate::lossless::message::Message;
use crate::lossless::policy::ReplicationStatus;
use crate::lossless::proposals::Proposals;
use crate::lossless::record::{Group, Identity, InSyncBasis, Member, Phase, Record, Version};
use crate::lossless::report::Reports;
use crate::lossless::timing::Timing;
use crate::{LinkId, NodeId};
use context::Context;

/// The state of lossless failover.
#[derive(Default)]
pub struct Lossless {
    /// This node's ID.
    node: NodeId,
    /// `cluster-lossless`.
    is_enabled: bool,
    timing: Timing,
    /// The node has had the setting, a file or a message of this mode. Until then nothing here runs.
    is_used: bool,
    /// Something has happened since the last turn.
    is_dirty: bool,
    /// The newest record that this node has seen.
    latest: Option<Arc<Record>>,
    /// The record on which it acts. It lags behind `latest` while a change of this node's group is being saved.
    adopted: Option<Arc<Record>>,
    /// `adopted` names nodes that are not in the node table yet.
    has_unknown_nodes: bool,
    keeper: Option<Box<Keeper>>,
    proposals: Proposals,
    /// On the Raft leader: when the record has to be sent to all nodes.
    broadcast_ms: Option<i64>,
    peers: BTreeMap<NodeId, transport::Peer>,
    /// The links of unknown nodes that have been sent the record, with its version.
    corrected: Vec<(LinkId, Version)>,
    reports: Reports,
    /// Messages of this node to itself.
    loopback: VecDeque<Message>,
    clock: Clock,
    storage: durability::Storage,
    comparison: comparison::Comparison,
    copies: copies::Copies,
    role: failover::Role,
    handover: handover::Handover,
    switch: switch::Switch,
    commands: commands::Commands,
    users: users::Users,
}

/// The clock of timeouts. It counts only time in which this node ran, so that after a pause it does not suspect healthy nodes.
#[derive(Default)]
struct Clock {
    now_ms: i64,
    /// The number of whole tick intervals, and when the next one ends.
    ticks: u64,
    next_ms: i64,
    /// The driver's time at the last tick, and of the next one.
    ticked_ms: i64,
    due_ms: i64,
}

impl Lossless {
    pub(super) fn new(node: NodeId) -> Self {
        Lossless {
            node,
            ..Lossless::default()
        }
    }

    /// Whether the membership record governs the cluster.
    pub fn is_on(&self) -> bool {
        self.record().is_some()
    }

    /// The record, while the mode is on.
    pub(super) fn record(&self) -> Option<&Arc<Record>> {
        self.adopted
            .as_ref()
            .filter(|record| record.phase == Phase::On)
    }

    /// The current inputs of the in-sync set, while the mode is on.
    pub fn in_sync_basis(&self) -> Option<InSyncBasis> {
        Some(InSyncBasis {
            record_version: self.record()?.version,
            own_copy: self.identity().member,
        })
    }

    fn identity(&self) -> Identity {
        let member = Member {
            node: self.node,
            incarnation: self.storage.incarnation,
        };
        Identity {
            member,
            run: self.role.run,
        }
    }

    /// The group of which this process is the primary.
    pub(super) fn led_group(&self) -> Option<&Group> {
        self.record()?
            .led_by(self.node)
            .filter(|group| group.primary == self.identity())
    }

    /// The group of this node or its primary, whether or not this node is in sync.
    fn own_group(&self, members: &Membership) -> Option<&Group> {
        self.record()?
            .led_by(members.nodes[members.primary_of(members.myself)].id)
    }

    /// Proposes a change, unless it is pending already.
    pub(super) fn propose(&mut self, change: Change) {
        if !self.is_pending(|other| *other == change) {
            let (by, now_ms) = (self.identity(), self.clock.now_ms);
            self.proposals.push(by, change, None, now_ms);
            self.is_dirty = true;
        }
    }

    /// Whether this node has proposed such a change, and does not know the outcome.
    pub(super) fn is_pending(&self, matches: impl Fn(&Change) -> bool) -> bool {
        self.proposals.pending().any(matches)
    }

    /// When [`Lossless::tick`] has to be called next. `None` while the mode is off.
    pub fn due_ms(&self) -> Option<i64> {
        let has_record = [&self.latest, &self.adopted]
            .into_iter()
            .flatten()
            .any(|record| record.phase != Phase::Off);
        (self.is_enabled || has_record || self.role.is_ending()).then_some(self.clock.due_ms)
    }

    /// Runs the timers. `boot_ms` is the clock of leases, and `proof` says why the data would survive a crash now.
    pub fn tick(
        &mut self,
        cx: &mut Context<'_>,
        now_ms: i64,
        boot_ms: i64,
        replication: &ReplicationStatus,
        proof: Proof,
    ) {
        cx.env.now_ms = now_ms;
        self.timing.shortest_lease_ms = self.reports.shortest_lease_ms(self.timing.lease_ms);
        let (tick_ms, clock) = (self.timing.tick_ms(), &mut self.clock);
        clock.now_ms += (now_ms - clock.ticked_ms).clamp(0, 2 * tick_ms);
        clock.ticked_ms = now_ms;
        // A new record causes an extra call, which must not speed up the periodic work.
        let is_periodic = clock.now_ms >= clock.next_ms;
        if is_periodic {
            clock.ticks += 1;
            clock.next_ms = (clock.next_ms + tick_ms).max(clock.now_ms + tick_ms / 2);
        }
        clock.due_ms = now_ms + clock.next_ms - clock.now_ms;
        self.is_dirty = true;
        self.tick_storage(cx.env, proof);
        if is_periodic {
            self.tick_keeper(cx);
            self.tick_topology(cx);
        }
        self.tick_switch(cx);
        self.tick_role(cx, boot_ms, replication);
        self.tick_handover(cx, replication);
        self.tick_commands(cx);
    }

    /// Makes the next tick due at once.
    fn tick_soon(&mut self, env: &Env) {
        self.clock.due_ms = env.now_ms;
    }

    /// Does the work that earlier events have caused. Returns false if there was none.
    fn step(&mut self, cx: &mut Context<'_>) -> bool {
        if !std::mem::take(&mut self.is_dirty) {
            return false;
        }
        self.send_proposal(cx);
        while let Some(message) = self.loopback.pop_front() {
            self.dispatch(cx, self.node, message);
        }
        self.advance_keeper(cx);
        true
    }

    /// Publishes and saves the results of a turn.
    fn publish_changes(&mut self, cx: &mut Context<'_>) {
        self.broadcast_status_change(cx);
        self.broadcast_report_change(cx);
        self.publish_policy(cx);
        self.begin_save(cx.env);
    }
}
