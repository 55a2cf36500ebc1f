//! The nodes that this one knows, with their links, roles and slots. It depends on no other part of the cluster state.
//!
//! - `bans.rs`: the removed nodes that gossip must not add again
//! - `conf.rs`: the node table in nodes.conf, and the settings that this node announces
//! - `epoch.rs`: the current epoch, and this node's configuration epoch
//! - `failure.rs`: failure reports, and the flags PFAIL and FAIL
//! - `gossip.rs`: the gossip and extensions in pings
//! - `handshake.rs`: handshakes, addresses, and the removal of nodes
//! - `links.rs`: the two links to each node
//! - `pings.rs`: periodic pings, and the detection of silent nodes
//! - `roles.rs`: primaries, their replicas, and replica groups
//! - `secrets.rs`: which nodes take part in distributed queries
//! - `slots.rs`: slot owners and open slots

mod bans;
mod conf;
mod epoch;
mod failure;
mod gossip;
mod handshake;
mod links;
mod pings;
mod roles;
mod secrets;
mod slots;

use std::collections::BTreeMap;

use super::{Node, NodeKey, Nodes};
use crate::address::Address;
use crate::packet::Kind;
use crate::{LinkId, NodeId, SlotSet};
use slotwise_foundation::base::slot::{SLOTS, Slot};

pub use links::{Binding, Link, Purpose};

/// This node's view of the cluster.
pub struct Membership {
    pub(super) nodes: Nodes,
    pub(super) myself: NodeKey,
    /// Another node has shown this one its address since startup.
    has_learned_address: bool,
    /// In a standalone group: the listed address at which this node has reached itself.
    pub(super) listed_address: Option<Address>,
    pub(crate) links: BTreeMap<LinkId, Link>,
    next_link: u64,
    /// The owner of each slot.
    pub(super) slots: Box<[Option<NodeKey>; SLOTS]>,
    /// Slots whose owner has stopped claiming them: any node may take them, and UPDATE does not name their owner.
    pub(super) unclaimed: SlotSet,
    pub(super) migrating: BTreeMap<Slot, NodeKey>,
    pub(super) importing: BTreeMap<Slot, NodeKey>,
    pub(super) current_epoch: u64,
    /// The nodes that an operator has removed.
    pub(super) forgotten: BTreeMap<NodeId, bans::Ban>,
    /// Nodes of other clusters, which gossip must not add again before the given time.
    foreign: BTreeMap<NodeId, i64>,
    ticks: u64,
    /// Nodes that the last tick found unreachable: those that still are go into every ping.
    suspects: Vec<NodeKey>,
    /// Counts packets with gossip.
    gossip_round: u64,
    /// Pings and pongs that wait for their header.
    queued: Vec<(LinkId, Kind)>,
}

impl Membership {
    pub fn new(me: Node) -> Self {
        let mut nodes = Nodes::default();
        Membership {
            myself: nodes.insert(me),
            nodes,
            links: BTreeMap::new(),
            next_link: 0,
            slots: Box::new([None; SLOTS]),
            unclaimed: SlotSet::default(),
            has_learned_address: false,
            listed_address: None,
            migrating: BTreeMap::new(),
            importing: BTreeMap::new(),
            current_epoch: 0,
            forgotten: BTreeMap::new(),
            foreign: BTreeMap::new(),
            ticks: 0,
            suspects: Vec::new(),
            gossip_round: 0,
            queued: Vec::new(),
        }
    }

    /// This node.
    pub fn me(&self) -> &Node {
        &self.nodes[self.myself]
    }

    pub fn me_mut(&mut self) -> &mut Node {
        &mut self.nodes[self.myself]
    }
}
