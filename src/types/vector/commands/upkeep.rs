//! Links a vector set's new elements between requests.
//!
//! Work is scheduled by key name. A set that is renamed or moved keeps its short backlog until its next write or query.

use slotwise_foundation::resp::request::{Args, Key};
use slotwise_shard::Shard;
use slotwise_store::keyspace::{Downcast, KeyEntry};
use slotwise_vector::set::VectorSet;

/// The budget of one background step.
const STEP_NS: u64 = 100_000;

/// Schedules the deferred work of the command's key.
pub(super) fn schedule(shard: &mut Shard, args: &Args<'_>) {
    shard.schedule_upkeep(args.db(), args.get(1), |shard, db, key| {
        find(shard, db, key).is_some_and(|set| {
            set.maintain(STEP_NS);
            set.needs_maintenance()
        })
    });
}

/// A set for maintenance, unless a worker reads it. That is no change of its content, so snapshots, undo logs and watchers are not told.
pub(super) fn find<'a>(
    shard: &'a mut Shard,
    db: usize,
    key: &Key<'_>,
) -> Option<&'a mut VectorSet> {
    shard
        .keyspace
        .find_mut(db, key)
        .filter(|entry| !entry.is_in_use())
        .and_then(KeyEntry::boxed_to_maintain)
        .and_then(VectorSet::of_mut)
}
