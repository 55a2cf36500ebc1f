//! A purge deletes the documents of a large index in batches, before the index is dropped. `engine/search.rs` drives it.
//!
//! It visits each document once, and spares those that were written after it began.

use std::ops::Range;

use super::local::LocalIndex;
use crate::Shard;
use slotwise_search::DocId;
use slotwise_search::catalog::Definition;

/// The progress on one shard.
pub(super) struct Purge {
    /// The version of the index at the start.
    version: u64,
    unvisited: Range<DocId>,
}

impl Shard {
    fn local_index_mut(&mut self, definition: &Definition) -> Option<&mut LocalIndex> {
        self.indexes.as_mut()?.by_id.get_mut(&definition.id)
    }

    /// Begins a purge, unless one is running or the index is not available.
    pub fn begin_purge(&mut self, definition: &Definition) {
        if self.search_index(definition).is_ok()
            && let Some(local) = self.local_index_mut(definition)
        {
            local.purge.get_or_insert(Purge {
                version: local.index.version(),
                unvisited: 0..local.index.id_limit(),
            });
        }
    }

    /// Whether a purge has begun and not ended. Dropping or rebuilding the index ends it.
    pub fn is_purging(&self, definition: &Definition) -> bool {
        self.local_index(definition)
            .is_ok_and(|(local, _)| local.purge.is_some())
    }

    /// The IDs that a purge has yet to visit. `None` if there is none, or if keys must not be deleted now.
    pub fn unpurged(&self, definition: &Definition) -> Option<usize> {
        let purge = self.local_index(definition).ok()?.0.purge.as_ref()?;
        let is_migrating = self.slot_map.as_ref().is_some_and(|map| map.holds_writes());
        (!self.is_replica && !self.expiry_paused && !is_migrating).then_some(purge.unvisited.len())
    }

    /// Visits up to `count` IDs, and returns the keys to delete.
    pub fn next_purged_keys(&mut self, definition: &Definition, count: usize) -> Vec<Box<[u8]>> {
        while self.index_one_change() {}
        let Some(LocalIndex {
            index,
            purge: Some(purge),
            ..
        }) = self.local_index_mut(definition)
        else {
            return Vec::new();
        };
        let ids = purge.unvisited.by_ref().take(count);
        ids.filter_map(|id| index.key_as_of(id, purge.version))
            .map(Box::from)
            .collect()
    }

    /// Ends a purge, complete or not.
    pub fn end_purge(&mut self, definition: &Definition) {
        if let Some(local) = self.local_index_mut(definition) {
            local.purge = None;
        }
    }
}
