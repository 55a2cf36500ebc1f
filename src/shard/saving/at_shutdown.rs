//! The final snapshot. No save follows it, so a value that the disk tier cannot read must not keep the other keys from being saved.

use std::sync::atomic::Ordering::Relaxed;

use slotwise_store::persistence::aof::status::LogStatus;
use slotwise_store::persistence::guard;
use slotwise_store::persistence::snapshot::{Header, Unreadable};
use slotwise_store::tier::unreadable;

use super::save_adjusted;
use crate::shards::Shards;

/// The result of [`save_finally`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FinalSave {
    /// The snapshot has all keys.
    Complete,
    /// Some values are unreadable, and all the others are in the snapshot or the AOF.
    Partial,
    /// Nothing was saved. The reason is in the log.
    Failed,
}

/// Saves all shards before the server stops.
pub fn save_finally(shards: &mut Shards<'_>) -> FinalSave {
    let config = shards.any().config.clone();
    let status = shards.any().snapshots.clone();
    let has_aof = config.appendonly && !has_aof_ended(&status.log);
    let state_aof = |header: &mut Header| header.aof_enabled = Some(has_aof);
    unreadable::forget_reports(); // those keys may have been deleted since
    if save_adjusted(shards, Unreadable::Fail, state_aof).is_some() {
        return FinalSave::Complete;
    }
    if !unreadable::has_reports() {
        return FinalSave::Failed;
    }
    if has_aof && status.log.complete.load(Relaxed) {
        log::warn!(
            "Exiting without a final snapshot. The AOF has all keys, including the unreadable ones."
        );
        return FinalSave::Partial;
    }
    log::warn!("Saving the snapshot without the keys that the disk tier can't read.");
    guard::preserve_before_read_error(&config.dir.join(&config.dbfilename));
    let saved = save_adjusted(shards, Unreadable::Skip, |header| {
        state_aof(header);
        // The data is not what the replication stream has produced, so a partial resync must not continue from it.
        header.stream = None;
        header.position = None;
    });
    let Some(saved) = saved else {
        return FinalSave::Failed;
    };
    let keys_of = |shard: &crate::Shard| -> usize {
        let databases = 0..shard.keyspace.databases();
        databases.map(|db| shard.keyspace.db(db).keys()).sum()
    };
    let all: usize = shards.iter().map(keys_of).sum();
    unreadable::set_left_out(all as u64 - saved);
    FinalSave::Partial
}

/// Whether the AOF may lack acknowledged writes that only a rewrite could add. The snapshot then says that it was saved without an AOF,
/// so that the next start does not skip it.
fn has_aof_ended(log: &LogStatus) -> bool {
    let lacks_bases = !log.complete.load(Relaxed) && log.health.has_last_rewrite_failed();
    lacks_bases || log.health.summary().needs_rewrite()
}
