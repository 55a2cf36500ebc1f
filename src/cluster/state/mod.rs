//! One node's part in the cluster, as a state machine: it is told what happens and returns what is to be done.
//!
//! Nothing here blocks, reads a clock or opens a socket. The caller passes the time, random numbers come from a seed,
//! and what is to be done is collected until [`Cluster::end_turn`] returns it as one [`Turn`]: first a save of
//! nodes.conf if there is anything to save, then everything else. So all that is sent agrees with the file, and however
//! many packets a turn brings, the file is written once.
//!
//! `receive.rs` reads packets; `claims.rs`, `failure.rs`, `vote.rs` and `election.rs` hold the rules that keep two
//! nodes from serving one slot for long; `commands.rs` is what an operator can ask for.
//!
//! - `context.rs`: what the migration jobs and the rebalancer can read and request
//! - `cron.rs`: work done ten times a second
//! - `epoch.rs`: epochs
//! - `gossip.rs`: what a packet tells of other nodes, and what its sender adds about itself (specification, 3.3 and
//!   1.6)
//! - `health.rs`: whether the cluster is up, which decides what clients get (specification, 5.6)
//! - `jobs/`: atomic slot migration
//! - `links.rs`: links
//! - `lossless/`: lossless failover
//! - `manual.rs`: manual failover: the primary pauses writes until the replica has all of them (specification, 5.3)
//! - `members.rs`: which nodes take part in distributed queries
//! - `membership.rs`: members of the cluster
//! - `migration.rs`: replicas move to primaries that have lost all of theirs (specification, 5.5)
//! - `node.rs`: one node as this one knows it (specification, 2.2)
//! - `order.rs`: the order of a turn's actions, in which the cores get them
//! - `rebalance/`: automatic rebalancing
//! - `restart.rs`: a primary that restarts with less data than a replica yields to it
//! - `restore.rs`: from nodes.conf and back, and what changes with the settings (specification, section 6 and 4.5)
//! - `roles.rs`: primaries and their replicas, and replica groups (specification, 4.2 and 5.4)
//! - `send.rs`: packets to send: the header, the gossip in a ping, and the receivers
//! - `slots.rs`: the owners of slots as this node knows them
//! - `table.rs`: all known nodes

mod claims;
mod commands;
mod context;
mod cron;
mod election;
mod epoch;
mod failure;
mod gossip;
mod health;
mod jobs;
mod links;
mod lossless;
mod manual;
mod members;
mod membership;
mod migration;
mod node;
mod order;
mod rebalance;
mod receive;
mod restart;
mod restore;
mod roles;
mod send;
mod slots;
mod table;
mod vote;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

pub use commands::{Failover, SetSlot};
pub use context::Context;
pub use jobs::{JOBS_MAX, Jobs, Totals};
pub use links::Link;
pub use node::Node;
pub use rebalance::Rebalancer;
pub use table::{NodeKey, Nodes};

use super::action::{Action, LinkId, Save, Turn};
use super::node_id::NodeId;
use super::packet::KINDS;
use super::settings::Settings;
use super::slot_map::SlotMap;
use super::slots::SlotSet;
use crate::base::random::Random;
use crate::base::seldom::Seldom;
use crate::base::slot::{SLOTS, Slot};
use crate::persistence::loading::StartupData;

/// Most nodes that are kept, those in handshake included. Further ones in gossip are ignored.
pub const NODES_MAX: usize = 65_000;

/// Most handshakes that unknown nodes can have under way at a time.
pub const HANDSHAKES_MAX: usize = 1024;

/// What decisions need to know of the rest of the server. It is passed before a tick or a packet, whenever it has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Observed {
    /// A primary's replication offset, or what a replica has processed.
    pub repl_offset: u64,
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

/// What is left to do at the end of a turn.
#[derive(Clone, Copy, Debug, Default)]
struct Todo {
    save: bool,
    is_durable: bool,
    health: bool,
    election: bool,
    manual: bool,
    map: bool,
    /// All nodes get a PONG, so that they soon know what has changed.
    pong: bool,
}

/// One node's part in the cluster.
pub struct Cluster {
    pub(in crate::cluster) settings: Settings,
    pub(in crate::cluster) nodes: Nodes,
    pub(in crate::cluster) links: BTreeMap<LinkId, Link>,
    pub(in crate::cluster) myself: NodeKey,
    /// The owner of each slot.
    pub(in crate::cluster) slots: Box<[Option<NodeKey>; SLOTS]>,
    /// Slots whose owner has stopped claiming them: any node may take them, and UPDATE does not name their owner.
    unclaimed: SlotSet,
    /// Claims are ignored until this time, because a client's transaction is reassigning slots.
    claims_deferred_until_ms: i64,
    pub(in crate::cluster) migrating: BTreeMap<Slot, NodeKey>,
    pub(in crate::cluster) importing: BTreeMap<Slot, NodeKey>,
    pub(in crate::cluster) current_epoch: u64,
    pub(in crate::cluster) last_vote_epoch: u64,
    pub(in crate::cluster) health: health::Health,
    election: election::Election,
    manual: manual::Manual,
    restart: Option<restart::Restart>,
    jobs: Jobs,
    lossless: lossless::Lossless,
    rebalance: Rebalancer,
    /// Nodes that gossip must not add again before the given time.
    forgotten: BTreeMap<NodeId, i64>,
    pub(in crate::cluster) counters: Counters,
    pub(in crate::cluster) observed: Observed,
    random: Random,
    now_ms: i64,
    next_link: u64,
    ticks: u64,
    /// Nodes that the last tick found unreachable: those that still are go into every ping.
    suspects: Vec<NodeKey>,
    /// Counts packets with gossip.
    gossip_round: u64,
    todo: Todo,
    /// The next tick saves, durably.
    owes_save: bool,
    /// Bounds the log lines that a stranger can cause who only reaches the bus.
    strangers: Seldom,
    actions: Vec<Action>,
    /// The map that shards have, or are about to get.
    published: Option<Arc<SlotMap>>,
}

impl Cluster {
    /// This node.
    pub fn me(&self) -> &Node {
        &self.nodes[self.myself]
    }

    fn me_mut(&mut self) -> &mut Node {
        &mut self.nodes[self.myself]
    }

    /// This node's name.
    pub fn my_id(&self) -> NodeId {
        self.me().id
    }

    /// All nodes that are known.
    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    /// The highest epoch that this node has seen.
    pub fn current_epoch(&self) -> u64 {
        self.current_epoch
    }

    /// The epoch of the last vote that this node gave.
    pub fn last_vote_epoch(&self) -> u64 {
        self.last_vote_epoch
    }

    /// Whether the cluster is down as this node sees it.
    pub fn is_down(&self) -> bool {
        self.health.is_down || self.outage().is_some()
    }

    /// The slot's owner.
    pub fn owner(&self, slot: Slot) -> Option<NodeKey> {
        self.slots[usize::from(slot)]
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The state of replication that it was last told.
    pub fn observed(&self) -> Observed {
        self.observed
    }

    /// Takes over the state of replication.
    pub fn observe(&mut self, observed: Observed) {
        // A replica that needs a full sync may have missed the CLUSTER SETSLOT that closed a slot.
        if observed.is_loading
            && !self.observed.is_loading
            && self.me().is_replica()
            && !self.is_lossless()
        {
            self.close_slots();
        }
        self.observed = observed;
        if self.manual.waits_for_offset() {
            self.todo.manual = true;
        }
    }

    /// Ends a turn and returns all that is to be done, in the order in which it has to be done.
    pub fn end_turn(&mut self, now_ms: i64) -> Turn {
        self.now_ms = now_ms;
        self.restart_step();
        // A step may make the next one due at once. Steps that have to wait are tried again in a later turn.
        for _ in 0..3 {
            let (manual, election) = (self.todo.manual, self.todo.election);
            (self.todo.manual, self.todo.election) = (false, false);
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
        if self.todo.map {
            self.with_jobs(self.now_ms, |jobs, cx| jobs.check_owners(cx));
        }
        if self.todo.health {
            self.check_health();
        }
        if self.todo.pong {
            self.broadcast_pong();
        }
        if self.todo.map {
            self.publish_map();
        }
        self.owes_save &= !(self.todo.save && self.todo.is_durable);
        let save = self.todo.save.then(|| Save {
            text: self.conf().to_text(self.settings.tls),
            is_durable: self.todo.is_durable,
        });
        self.todo = Todo {
            manual: self.todo.manual,
            election: self.todo.election,
            ..Todo::default()
        };
        Turn {
            save,
            actions: order::in_order(std::mem::take(&mut self.actions)),
        }
    }

    /// Sends the shards a new map, if it has changed.
    fn publish_map(&mut self) {
        let map = self.slot_map();
        if self.published.as_deref() != Some(&map) {
            let map = Arc::new(map);
            self.published = Some(map.clone());
            self.act(Action::PublishMap(map));
        }
    }

    fn act(&mut self, action: Action) {
        self.actions.push(action);
    }

    fn note(&mut self, level: log::Level, text: String) {
        self.actions.push(Action::Log(level, text));
    }

    /// Logs a line that a stranger can cause who only reaches the bus. Such lines are bounded.
    fn note_stranger(&mut self, text: &str) {
        if let Some(more) = self.strangers.due_at(self.now_ms) {
            self.note(log::Level::Warn, format!("{text}{more}"));
        }
    }

    /// nodes.conf has changed and is saved at the end of the turn.
    fn save_soon(&mut self) {
        self.todo.save = true;
    }

    /// nodes.conf has changed, and no other node may see that before it is on disk.
    fn save_durably(&mut self) {
        self.todo.save = true;
        self.todo.is_durable = true;
    }

    /// nodes.conf has changed by what another node claims of itself, and is saved durably with the next tick. The other node
    /// repeats the claim with every ping, so a crash before the tick loses no more than a packet; only promises of this node
    /// have to be saved at once. While slots are moved one by one this joins their saves, where Redis syncs for each.
    fn save_by_tick(&mut self) {
        self.owes_save = true;
    }

    /// The end of the turn checks again whether the cluster is up.
    fn check_health_soon(&mut self) {
        self.todo.health = true;
        self.todo.map = true;
    }
}
