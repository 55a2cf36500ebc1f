//! Decides about the definitions that FLUSHALL or FLUSHDB has removed from one primary.
//!
//! An entry is needed while another owner of slots has both the entry and keys. The reconciliation then restores it on the flushed
//! node. Otherwise it is deleted in the whole cluster.

use super::catalog::merge_request;
use crate::sharing::Entry;
use slotwise_cluster::NodeId;
use slotwise_dispatch::distributed::links::{Network, decoded, node_request};
use slotwise_dispatch::distributed::request::stamps_of;
use slotwise_dispatch::query::{Phase, Slice};
use slotwise_foundation::base::wire::{encode, wire_struct};
use slotwise_foundation::resp::ErrorReply;
use slotwise_search::stamps::Stamps;
use slotwise_shard::Shard;
use slotwise_shard::search::DB;

/// Nothing is restored this soon after a flush, because the client may be flushing all primaries.
const GRACE_MS: i64 = 500;

/// A node's answer to FLUSHED.
#[derive(Default)]
struct Report {
    undecided: Stamps,
    is_recent: bool,
    has_keys: bool,
}

wire_struct!(Report {
    undecided,
    is_recent,
    has_keys
});

/// Whether this node should reconcile at every tick, to get its definitions back as soon as the grace period ends.
pub(super) fn is_urgent(shard: &Shard) -> bool {
    let catalog = shard.catalog();
    (0..2 * GRACE_MS).contains(&(shard.now - catalog.flushed.at_ms))
        && !catalog.undecided().is_empty()
}

/// Answers FLUSHED.
pub(super) fn report(shard: &Shard) -> Phase {
    let undecided = shard.catalog().undecided();
    let is_recent = (0..GRACE_MS).contains(&(shard.now - shard.catalog().flushed.at_ms));
    Phase::scatter_locally(
        || has_keys,
        move |shards, _, reply| {
            let has_keys = shards.contains(&true);
            reply.bulk(&encode(&Report {
                undecided,
                is_recent,
                has_keys,
            }));
            Ok(Phase::DONE)
        },
    )
}

fn has_keys(shard: &mut Shard, _: &Slice) -> Result<Option<bool>, ErrorReply> {
    Ok(Some(shard.keyspace.db(DB).keys() > 0))
}

fn report_of(network: &Network, node: NodeId) -> Result<Report, ErrorReply> {
    match network.call(node, node_request("FLUSHED", b"")) {
        // An earlier version, whose flushes delete definitions at once.
        Err(error) if error == ErrorReply::NODE_MESSAGE => Ok(Report {
            has_keys: true,
            ..Report::default()
        }),
        reply => decoded(&reply?),
    }
}

/// Deletes the entries that `node` has flushed and no other node needs, and adds their tombstones to its `stamps`. Returns whether
/// the restoration of the others should wait.
pub(super) fn settle(
    network: &Network,
    node: NodeId,
    stamps: &mut Stamps,
) -> Result<bool, ErrorReply> {
    let report = report_of(network, node)?;
    let (count, mut unneeded) = (report.undecided.len(), report.undecided);
    for (owner, _) in network.map.owner_digests() {
        if owner == node
            || unneeded.is_empty()
            || report_of(network, owner).is_ok_and(|it| !it.has_keys)
        {
            continue;
        }
        match stamps_of(network, owner, Vec::new()) {
            Ok(theirs) => unneeded.retain(|name, _| !theirs.get(name).is_some_and(|it| it.is_live)),
            Err(_) => unneeded.clear(), // an unreachable owner may need all of them
        }
    }
    let waits = report.is_recent && unneeded.len() < count;
    if !unneeded.is_empty() {
        let entries = unneeded.iter().map(|(name, stamp)| Entry {
            name: name.clone(),
            stamp: *stamp,
            content: Some(Vec::new()),
            delta: None,
        });
        network.call(node, merge_request(&encode(&entries.collect::<Vec<_>>())))?;
        stamps.extend(unneeded);
    }
    Ok(waits)
}
