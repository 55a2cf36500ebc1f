//! Proves that a phase of a query has seen every key exactly once.
//!
//! Normally each shard confirms that its node has exactly the slots that the coordinator expects, and that none is open. Otherwise
//! the coordinator holds the nodes (`key_moves.rs`), checks their own claims, and confirms afterwards that no key has moved.

use std::time::{Duration, Instant};

use super::key_moves::{self, HOLD_MAX};
use super::links::{Network, decoded, node_request};
use slotwise_cluster::slots::SLOT_SET_BYTES;
use slotwise_cluster::{NodeId, SlotMap};
use slotwise_foundation::base::sys::entropy;
use slotwise_foundation::base::wire::{encode, wire_struct};
use slotwise_foundation::resp::ErrorReply;
use slotwise_shard::Shard;

const POLL_PAUSE_MIN: Duration = Duration::from_micros(200);

/// What must be true of a shard in each slice of a task.
#[derive(Clone, Copy)]
pub struct Expectation {
    /// The coordinator has asked the node to hold back moves of keys.
    pub is_held: bool,
    /// That of the hidden slots if the node is held, otherwise that of its own slots.
    pub digest: i64,
}

wire_struct!(Expectation { is_held, digest });

impl Expectation {
    /// Fails unless the shard meets the expectation.
    pub fn check(&self, shard: &Shard) -> Result<(), ErrorReply> {
        let map = serving_map(shard)?;
        if self.is_held && shard.interrupted_keys().next().is_some() {
            return Err(ErrorReply::QUERY_AFTER_FAILED_MIGRATE);
        }
        let is_met = match self.is_held {
            true => map.hidden_digest() == self.digest,
            false => map.own_digest() == self.digest && map.facts().open.is_empty(),
        };
        is_met.then_some(()).ok_or(ErrorReply::TOPOLOGY_CHANGED)
    }
}

/// The slot map of a primary that may serve reads of all its keys.
fn serving_map(shard: &Shard) -> Result<&SlotMap, ErrorReply> {
    let map = shard
        .slot_map
        .as_ref()
        .ok_or(ErrorReply::CLUSTER_DISABLED)?;
    map.require_readable()?;
    match &map.facts().outage {
        _ if map.facts().is_replica || map.has_frozen_slots() => Err(ErrorReply::TOPOLOGY_CHANGED),
        Some(error) => Err(error.clone()),
        None => Ok(map),
    }
}

/// What a held node says about its slots.
pub struct Claim {
    /// `None` while a MIGRATE precedes the hold.
    moves: Option<u64>,
    hidden_digest: i64,
    owned: [u8; SLOT_SET_BYTES],
    /// The owned slots that are not migrating key by key. The target of the others may own them already.
    stable: [u8; SLOT_SET_BYTES],
    /// The nodes at the other end of its open slots.
    partners: Vec<NodeId>,
}

wire_struct!(Claim {
    moves,
    hidden_digest,
    owned,
    stable,
    partners
});

impl Claim {
    /// Holds this node.
    pub fn hold(shard: &Shard, id: i64) -> Result<Claim, ErrorReply> {
        let map = serving_map(shard)?;
        let (mut stable, mut partners) = (map.own_slots().clone(), Vec::new());
        for open in &map.facts().open {
            if open.migrating_to.is_some() {
                stable.remove(open.slot);
            }
            let partner = open.migrating_to.or(open.importing_from);
            partners.extend(partner.map(|at| map.facts().nodes[usize::from(at)].id));
        }
        partners.dedup();
        Ok(Claim {
            moves: key_moves::hold(id),
            hidden_digest: map.hidden_digest(),
            owned: *map.own_slots().to_wire(),
            stable: *stable.to_wire(),
            partners,
        })
    }
}

fn cover_each_slot_once(claims: &[Claim]) -> bool {
    (0..SLOT_SET_BYTES).all(|at| {
        let (mut owned, mut stable, mut twice) = (0, 0, 0);
        for claim in claims {
            twice |= stable & claim.stable[at];
            stable |= claim.stable[at];
            owned |= claim.owned[at];
        }
        owned == u8::MAX && twice == 0
    })
}

/// Sends a request to every node that has keys, while no key moves between them.
pub(super) fn call_held(
    network: &Network,
    request: &dyn Fn(Expectation) -> Vec<u8>,
) -> Result<Vec<Vec<u8>>, ErrorReply> {
    network.map.require_readable()?;
    let id = encode(&(entropy() as i64));
    let mut nodes: Vec<_> = network.map.owner_digests().map(|(node, _)| node).collect();
    let result = hold_all(network, &mut nodes, &id).and_then(|claims| {
        let expected = |at: usize| Expectation {
            is_held: true,
            digest: claims[at].hidden_digest,
        };
        Ok((
            network.call_all(&nodes, &|at| request(expected(at)))?,
            claims,
        ))
    });
    let release = || network.call_all(&nodes, &|_| node_request("RELEASE", &id));
    let (replies, claims) = result.inspect_err(|error| {
        // After a timeout, the holds have expired.
        if error.code() != b"CLUSTERDOWN" {
            release().ok();
        }
    })?;
    for (claim, moves) in claims.iter().zip(release()?) {
        if claim.moves != Some(decoded(&moves)?) {
            return Err(ErrorReply::QUERY_DURING_MIGRATION);
        }
    }
    Ok(replies)
}

/// Holds these nodes, and adds those with which they exchange keys.
fn hold_all(
    network: &Network,
    nodes: &mut Vec<NodeId>,
    id: &[u8],
) -> Result<Vec<Claim>, ErrorReply> {
    let begun = Instant::now();
    while begun.elapsed() < HOLD_MAX {
        let mut claims = Vec::<Claim>::new();
        for reply in network.call_all(nodes, &|_| node_request("HOLD", id))? {
            claims.push(decoded(&reply)?);
        }
        for partner in claims.iter().flat_map(|it| &it.partners) {
            if !nodes.contains(partner) {
                nodes.push(*partner);
            }
        }
        if claims.len() == nodes.len() && claims.iter().all(|it| it.moves.is_some()) {
            return cover_each_slot_once(&claims)
                .then_some(claims)
                .ok_or(ErrorReply::TOPOLOGY_CHANGED);
        }
        std::thread::sleep(POLL_PAUSE_MIN.max(begun.elapsed() / 8));
    }
    Err(ErrorReply::QUERY_DURING_MIGRATION)
}
