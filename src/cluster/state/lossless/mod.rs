//! A node's part in lossless failover (docs/design/failover.md). While the mode is on, the membership record decides roles and slot
//! owners, and gossip only spreads addresses and failure reports.
//!
//! - `commands.rs`: the CLUSTER subcommands that change the record
//! - `comparison.rs`: a restarted member lets one with more data go first
//! - `consensus.rs`: running the keeper, proposing changes, and learning new records
//! - `durability.rs`: saving and restoring the state, and this node's incarnation
//! - `failover.rs`: heartbeats, promotions, and the resulting replication policy
//! - `handover.rs`: this node's health, and giving way to a replica
//! - `info.rs`: the fields of CLUSTER INFO
//! - `switch.rs`: turning the mode on and off
//! - `topology.rs`: applying a record to the node table
//! - `transport.rs`: sending and dispatching messages

mod commands;
mod comparison;
mod consensus;
mod durability;
mod failover;
mod handover;
mod info;
mod switch;
mod topology;
mod transport;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Cluster;
use crate::cluster::lossless::change::Change;
use crate::cluster::lossless::file::Proof;
use crate::cluster::lossless::keeper::Keeper;
use crate::cluster::lossless::message::Message;
use crate::cluster::lossless::policy::ReplicationStatus;
use crate::cluster::lossless::proposals::Proposals;
use crate::cluster::lossless::record::{Group, Identity, Member, Phase, Record, Version};
use crate::cluster::lossless::report::Reports;
use crate::cluster::lossless::timing::Timing;
use crate::cluster::{LinkId, NodeId};

/// The state of lossless failover.
#[derive(Default)]
pub(super) struct Lossless {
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
    role: failover::Role,
    handover: handover::Handover,
    switch: switch::Switch,
    commands: commands::Commands,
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

impl Cluster {
    /// Whether the membership record governs the cluster.
    pub fn is_lossless(&self) -> bool {
        self.record().is_some()
    }

    /// The record, while the mode is on.
    pub(super) fn record(&self) -> Option<&Arc<Record>> {
        self.lossless
            .adopted
            .as_ref()
            .filter(|record| record.phase == Phase::On)
    }

    fn identity(&self) -> Identity {
        let member = Member {
            node: self.my_id(),
            incarnation: self.lossless.storage.incarnation,
        };
        Identity {
            member,
            run: self.lossless.role.run,
        }
    }

    /// The group of which this process is the primary.
    pub(super) fn led_group(&self) -> Option<&Group> {
        self.record()?
            .led_by(self.my_id())
            .filter(|group| group.primary == self.identity())
    }

    /// The group of this node or its primary, whether or not this node is in sync.
    fn own_group(&self) -> Option<&Group> {
        self.record()?
            .led_by(self.nodes[self.primary_of(self.myself)].id)
    }

    fn timing(&self) -> Timing {
        Timing {
            lease_ms: self.settings.lossless_timeout_ms,
            node_timeout_ms: self.settings.timeout_ms(),
        }
    }

    /// Proposes a change, unless it is pending already.
    pub(super) fn propose(&mut self, change: Change) {
        if !self.is_pending(|other| *other == change) {
            let (by, now_ms) = (self.identity(), self.lossless.clock.now_ms);
            self.lossless.proposals.push(by, change, None, now_ms);
            self.lossless.is_dirty = true;
        }
    }

    /// Whether this node has proposed such a change, and does not know the outcome.
    pub(super) fn is_pending(&self, matches: impl Fn(&Change) -> bool) -> bool {
        self.lossless.proposals.pending().any(matches)
    }

    /// When [`Cluster::lossless_tick`] has to be called next. `None` while the mode is off.
    pub fn lossless_due_ms(&self) -> Option<i64> {
        let state = &self.lossless;
        let has_record = [&state.latest, &state.adopted]
            .into_iter()
            .flatten()
            .any(|record| record.phase != Phase::Off);
        (self.settings.lossless || has_record || state.role.is_ending())
            .then_some(state.clock.due_ms)
    }

    /// Runs the timers. `boot_ms` is the clock of leases, and `proof` says why the data would survive a crash now.
    pub fn lossless_tick(
        &mut self,
        now_ms: i64,
        boot_ms: i64,
        replication: &ReplicationStatus,
        proof: Proof,
    ) {
        self.now_ms = now_ms;
        let (tick_ms, clock) = (self.timing().tick_ms(), &mut self.lossless.clock);
        clock.now_ms += (now_ms - clock.ticked_ms).clamp(0, 2 * tick_ms);
        clock.ticked_ms = now_ms;
        // A new record causes an extra call, which must not speed up the periodic work.
        let is_periodic = clock.now_ms >= clock.next_ms;
        if is_periodic {
            clock.ticks += 1;
            clock.next_ms = (clock.next_ms + tick_ms).max(clock.now_ms + tick_ms / 2);
        }
        clock.due_ms = now_ms + clock.next_ms - clock.now_ms;
        self.lossless.is_dirty = true;
        self.tick_storage(proof);
        if is_periodic {
            self.tick_keeper();
            self.tick_topology();
        }
        self.tick_switch();
        self.tick_role(boot_ms, replication);
        self.tick_handover(replication);
        self.tick_commands();
    }

    /// Makes the next tick due at once.
    fn tick_soon(&mut self) {
        self.lossless.clock.due_ms = self.now_ms;
    }

    /// Does the work that the events of this turn have caused.
    pub(super) fn end_lossless_turn(&mut self) {
        if !self.lossless.is_used || !(self.lossless.is_dirty || self.todo.map) {
            return;
        }
        while std::mem::take(&mut self.lossless.is_dirty) {
            self.send_proposal();
            while let Some(message) = self.lossless.loopback.pop_front() {
                self.dispatch(self.my_id(), message);
            }
            self.advance_keeper();
            if self.todo.map {
                self.with_jobs(self.now_ms, |jobs, cx| jobs.check_owners(cx)); // a new record may let a migration propose its next step
            }
        }
        self.broadcast_status_change();
        self.broadcast_report_change();
        self.publish_policy();
        self.begin_lossless_save();
    }
}
