//! One node's part in the cluster, as a state machine: it is told what happens and returns what is to be done.
//!
//! Nothing here blocks, reads a clock or opens a socket. The caller passes the time, random numbers come from a seed,
//! and what is to be done is collected until [`Cluster::end_turn`] returns it as one [`Turn`]: first a save of
//! nodes.conf if there is anything to save, then everything else. So all that is sent agrees with the file, and however
//! many packets a turn brings, the file is written once.
//!
//! Membership, lossless failover, the migration jobs and the rebalancer own their state. [`Cluster`] passes events to them, and
//! runs the failover of the default mode.
//!
//! `receive.rs` reads packets; `claims.rs`, `failure.rs`, `vote.rs` and `election.rs` hold the rules that keep two
//! nodes from serving one slot for long; `commands.rs` is what an operator can ask for.
//!
//! - `context.rs`: what the migration jobs and the rebalancer can read and request
//! - `cron.rs`: work done ten times a second
//! - `electable.rs`: the replicas that could replace this primary
//! - `env.rs`: the inputs and outputs of a turn, which all parts share
//! - `foreign.rs`: a lossless node refuses the nodes of other clusters
//! - `forgetting.rs`: CLUSTER FORGET, which must not leave the slots of a handoff without an owner
//! - `gossip.rs`: what a packet tells of other nodes (specification, 3.3)
//! - `health.rs`: whether the cluster is up, which decides what clients get (specification, 5.6)
//! - `jobs/`: atomic slot migration
//! - `links.rs`: the events of links that the driver reports
//! - `lossless/`: lossless failover
//! - `manual.rs`: manual failover: the primary pauses writes until the replica has all of them (specification, 5.3)
//! - `membership/`: the known nodes, with their links, roles and slots
//! - `migration.rs`: replicas move to primaries that have lost all of theirs (specification, 5.5)
//! - `node.rs`: one node as this one knows it (specification, 2.2)
//! - `order.rs`: the order of a turn's actions, in which the cores get them
//! - `rebalance/`: automatic rebalancing
//! - `restart.rs`: a primary that restarts with less data than a replica yields to it
//! - `restore.rs`: from nodes.conf and back, and what changes with the settings (specification, section 6 and 4.5)
//! - `search.rs`: the search for a silent node by its host name
//! - `send.rs`: the header of packets, and published messages
//! - `slots.rs`: the slot map for the shards
//! - `standalone/`: a member of a standalone group
//! - `table.rs`: all known nodes

mod claims;
mod commands;
mod context;
mod cron;
mod electable;
mod election;
mod env;
mod failure;
mod foreign;
mod forgetting;
mod gossip;
mod health;
mod jobs;
mod links;
mod lossless;
mod manual;
mod membership;
mod migration;
mod node;
mod order;
mod rebalance;
mod receive;
mod restart;
mod restore;
mod search;
mod send;
mod slots;
mod standalone;
mod table;
mod vote;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::action::{Action, Save, Turn};
use super::node_id::NodeId;
use super::packet::KINDS;
use super::settings::Settings;
use super::slot_map::SlotMap;
use env::{Env, Todo};
use membership::Membership;
use slotwise_foundation::base::seldom::Seldom;
use slotwise_foundation::base::slot::Slot;
use slotwise_store::persistence::loading::StartupData;

pub use commands::{Failover, SetSlot};
pub use context::Context;
pub use jobs::{JOBS_MAX, Jobs, Totals};
pub use membership::Link;
pub use node::Node;
pub use rebalance::Rebalancer;
pub use table::{NodeKey, Nodes};

/// Most nodes that are kept, those in handshake included. Further ones in gossip are ignored.
pub const NODES_MAX: usize = 65_000;

/// Most handshakes that unknown nodes can have under way at a time.
pub const HANDSHAKES_MAX: usize = 1024;

/// What decisions need to know of the rest of the server. It is passed before a tick or a packet, whenever it has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    /// A primary's replication offset, or what a replica has processed.
    pub repl_offset: u64,
    /// The date of the replication ID of its data, if that has one.
    pub history_date: Option<u64>,
    /// A replica is connected or connecting to a primary.
    pub is_replicating: bool,
    /// A replica follows its primary, so that the offsets of both count the same bytes.
    pub is_linked: bool,
    /// The data are being loaded: this node cannot serve clients before that is done.
    pub is_loading: bool,
    /// This replica failed to apply a write of its primary.
    pub has_diverged: bool,
    /// This replica has data of its primary, from its stream or from files.
    pub has_data: bool,
    /// What this node loaded at startup.
    pub startup: StartupData,
    /// When a replica last heard of its primary: the last byte on a link that is up, or the moment it went down, in
    /// milliseconds. `None` before it has followed that primary: the age of its data, if it has any, is not known.
    pub primary_seen_ms: Option<i64>,
}

/// Packets by kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Sent.
    pub sent: [u64; KINDS],
    /// Received.
    pub received: [u64; KINDS],
    /// Links closed because too much waited to be sent (cluster-link-sendbuf-limit).
    pub links_over_limit: u64,
}

/// One node's part in the cluster.
pub struct Cluster {
    pub(crate) env: Env,
    members: Membership,
    /// Claims are ignored until this time, because a client's transaction is reassigning slots.
    claims_deferred_until_ms: i64,
    pub(crate) last_vote_epoch: u64,
    pub(crate) health: health::Health,
    election: election::Election,
    manual: manual::Manual,
    restart: Option<restart::Restart>,
    jobs: Jobs,
    /// The nodes to forget when their handoff has ended.
    deferred_forgets: BTreeMap<NodeId, forgetting::Removal>,
    /// Limits the log lines about host names that lead to the wrong node.
    outdated_names: Seldom,
    lossless: lossless::Lossless,
    rebalance: Rebalancer,
    standalone: standalone::Standalone,
    /// The map that shards have, or are about to get.
    published: Option<Arc<SlotMap>>,
}

impl Cluster {
    /// The known nodes, with their links, roles and slots.
    pub fn members(&self) -> &Membership {
        &self.members
    }

    /// This node.
    pub fn me(&self) -> &Node {
        self.members.me()
    }

    /// The slot's owner.
    pub fn owner(&self, slot: Slot) -> Option<NodeKey> {
        self.members.owner(slot)
    }

    /// This node's name.
    pub fn my_id(&self) -> NodeId {
        self.me().id
    }

    /// All nodes that are known.
    pub fn nodes(&self) -> &Nodes {
        &self.members.nodes
    }

    /// The highest epoch that this node has seen.
    pub fn current_epoch(&self) -> u64 {
        self.members.current_epoch
    }

    /// The epoch of the last vote that this node gave.
    pub fn last_vote_epoch(&self) -> u64 {
        self.last_vote_epoch
    }

    /// Whether the cluster is down as this node sees it.
    pub fn is_down(&self) -> bool {
        match self.group() {
            Some(_) => self.group_outage().is_some(),
            None => self.health.is_down || self.lossless.outage().is_some(),
        }
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.env.settings
    }

    /// The state of replication that it was last told.
    pub fn observed(&self) -> Observed {
        self.env.observed
    }

    /// Takes over the state of replication.
    pub fn observe(&mut self, observed: Observed) {
        // A replica that needs a full sync may have missed the CLUSTER SETSLOT that closed a slot.
        if observed.is_loading
            && !self.env.observed.is_loading
            && self.me().is_replica()
            && !self.is_lossless()
        {
            self.members.close_slots(&mut self.env);
        }
        self.env.observed = observed;
        if self.manual.waits_for_offset() {
            self.env.todo.manual = true;
        }
    }

    /// Reports whether a shutdown only redirects clients or saves its final snapshot. A replica must not be promoted then.
    pub fn observe_exit(&mut self, is_stopping: bool) {
        let is_exiting = is_stopping && self.me().is_replica();
        if std::mem::replace(&mut self.env.is_exiting, is_exiting) != is_exiting {
            (self.env.todo.map, self.env.todo.pong) = (true, true);
        }
    }

    /// Ends a turn and returns all that is to be done, in the order in which it has to be done.
    pub fn end_turn(&mut self, now_ms: i64) -> Turn {
        self.env.now_ms = now_ms;
        self.restart_step();
        // A step may make the next one due at once. Steps that have to wait are tried again in a later turn.
        for _ in 0..3 {
            let (manual, election) = (self.env.todo.manual, self.env.todo.election);
            (self.env.todo.manual, self.env.todo.election) = (false, false);
            if !(manual || election) {
                break;
            }
            if self.me().is_replica() {
                if manual {
                    self.manual_step();
                }
                self.election_step();
            }
        }
        self.end_lossless_turn();
        if self.env.todo.map {
            self.with_jobs(self.env.now_ms, |jobs, cx| jobs.check_owners(cx));
        }
        if self.env.todo.health {
            self.check_health();
        }
        if self.env.todo.pong {
            self.broadcast_pong();
        }
        if self.env.todo.map {
            self.publish_map();
        }
        self.env.owes_save &= !(self.env.todo.save && self.env.todo.is_durable);
        let save = self.env.todo.save.then(|| Save {
            text: self.conf().to_text(self.env.settings.tls),
            is_durable: self.env.todo.is_durable,
        });
        self.env.todo = Todo {
            manual: self.env.todo.manual,
            election: self.env.todo.election,
            ..Todo::default()
        };
        Turn {
            save,
            actions: order::in_order(std::mem::take(&mut self.env.actions)),
        }
    }

    /// Sends the shards a new map, if it has changed.
    fn publish_map(&mut self) {
        let map = self.slot_map();
        if self.published.as_deref() != Some(&map) {
            let map = Arc::new(map);
            self.published = Some(map.clone());
            self.env.act(Action::PublishMap(map));
        }
    }
}
