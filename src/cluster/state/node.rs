//! One node as this one knows it (specification, 2.2).

use super::super::action::LinkId;
use super::super::address::{Address, ClientAddress};
use super::super::flags::NodeFlags;
use super::super::members::Access;
use super::super::migration::Secret;
use super::super::node_id::NodeId;
use super::super::slots::SlotSet;
use super::table::NodeKey;

/// The introduction to a node that this one has met and that has not shown yet that it knows this one.
#[derive(Clone, Copy, Debug)]
pub struct Introduction {
    /// When that node last had a link to this one, or was last sent MEET.
    pub last_ms: i64,
    /// How often this node may still send it MEET.
    pub left: u8,
}

/// A node. Times are Unix milliseconds of this node's clock, 0 for never.
#[derive(Clone, Debug)]
pub struct Node {
    /// Its name; a temporary one during a handshake.
    pub id: NodeId,
    /// What it is.
    pub flags: NodeFlags,
    /// The epoch of its slots; without meaning for a replica.
    pub config_epoch: u64,
    /// Its slots.
    pub slots: SlotSet,
    /// How many they are.
    pub slot_count: usize,
    /// Its replicas.
    pub replicas: Vec<NodeKey>,
    /// Its primary; may be unknown for a replica.
    pub primary: Option<NodeKey>,
    /// Where it is.
    pub address: Address,
    /// Where clients reach it, if elsewhere.
    pub client_address: ClientAddress,
    /// Its announced host name; empty if there is none.
    pub hostname: String,
    /// Its announced human name; empty if there is none.
    pub node_name: String,
    /// Its replica group.
    pub shard_id: NodeId,
    /// The internal secret that it announces, if it is a Redis 8.
    pub secret: Option<Secret>,
    /// Whether it takes part in distributed queries.
    pub access: Access,
    /// Whether it can take part in lossless failover; `None` before its first packet.
    pub supports_lossless: Option<bool>,
    /// When it came into the table.
    pub created_ms: i64,
    /// When the ping that has no answer yet was sent.
    pub ping_sent_ms: i64,
    /// When the last ping that it has answered was sent.
    pub answered_ping_ms: i64,
    /// When it last answered this node, or another one as gossip says.
    pub pong_received_ms: i64,
    /// When anything last came from it.
    pub data_received_ms: i64,
    /// When it was found to have failed.
    pub fail_ms: i64,
    /// With the flag NO_ADDRESS: since when.
    pub displaced_ms: i64,
    /// When it last turned from a replica of this node into a primary.
    pub promoted_ms: Option<i64>,
    /// When it last took a slot from another node.
    pub took_slots_ms: Option<i64>,
    /// Which of its replicas last got this node's vote, and when.
    pub last_vote: Option<(NodeId, i64)>,
    /// Since when it has no working replica, as a replica that might move to it sees it.
    pub orphaned_ms: Option<i64>,
    /// Its last replication offset.
    pub repl_offset: u64,
    /// When that changed.
    pub offset_changed_ms: i64,
    /// Who says that it cannot be reached, and when they last said so.
    pub reports: Vec<(NodeKey, i64)>,
    /// The link that this node opened to it.
    pub outbound: Option<LinkId>,
    /// The link that it opened to this node.
    pub inbound: Option<LinkId>,
    /// Set while it may not know this node, though the two have met.
    pub introduction: Option<Introduction>,
    /// The number of the last packet with gossip about it.
    pub gossiped_in: u64,
}

impl Node {
    /// A node of which nothing else is known.
    pub fn new(id: NodeId, shard_id: NodeId, flags: NodeFlags, now_ms: i64) -> Self {
        Node {
            id,
            flags,
            config_epoch: 0,
            slots: SlotSet::default(),
            slot_count: 0,
            replicas: Vec::new(),
            primary: None,
            address: Address::NONE,
            client_address: ClientAddress::default(),
            hostname: String::new(),
            node_name: String::new(),
            shard_id,
            secret: None,
            access: Access::Unknown(0),
            supports_lossless: None,
            created_ms: now_ms,
            ping_sent_ms: 0,
            answered_ping_ms: 0,
            pong_received_ms: 0,
            data_received_ms: 0,
            fail_ms: 0,
            displaced_ms: now_ms,
            promoted_ms: None,
            took_slots_ms: None,
            last_vote: None,
            orphaned_ms: None,
            repl_offset: 0,
            offset_changed_ms: now_ms,
            reports: Vec::new(),
            outbound: None,
            inbound: None,
            introduction: None,
            gossiped_in: 0,
        }
    }

    /// Whether it is a primary.
    pub fn is_primary(&self) -> bool {
        self.flags.has(NodeFlags::PRIMARY)
    }

    /// Whether it is a replica. A node that only another node's line in nodes.conf mentions is neither.
    pub fn is_replica(&self) -> bool {
        self.flags.has(NodeFlags::REPLICA)
    }

    /// Whether it votes: a primary with slots.
    pub fn is_voter(&self) -> bool {
        self.is_primary() && self.slot_count > 0
    }

    /// Whether its name is not known yet.
    pub fn is_in_handshake(&self) -> bool {
        self.flags.has(NodeFlags::HANDSHAKE)
    }

    /// Whether it has failed, as a majority agrees.
    pub fn has_failed(&self) -> bool {
        self.flags.has(NodeFlags::FAIL)
    }

    /// Whether it is this node.
    pub fn is_myself(&self) -> bool {
        self.flags.has(NodeFlags::MYSELF)
    }

    /// How it is called in a line of the log.
    pub fn name_for_log(&self) -> String {
        format!("{} ({})", self.id, self.node_name)
    }
}
