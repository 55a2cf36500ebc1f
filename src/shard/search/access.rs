//! The methods of `Shard` that define, refresh and open indexes.
//!
//! A write only records its key (`keyspace/changes.rs`). The key is indexed between requests, or before the next query at the latest.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::document::Documents;
use super::local::LocalIndex;
use super::{DB, Indexes};
use crate::Shard;
use slotwise_foundation::base::relocate::{Cursor, Relocate, Relocator};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::ErrorReply;
use slotwise_search::catalog::{Catalog, Definition, Dictionaries};
use slotwise_search::{Index, error_texts};
use slotwise_vector::VectorStats;

/// With more changed keys than this, writers index them.
const BACKLOG_MAX: usize = 4096;
/// Fewer changed keys are not worth waking the shard's core.
const WAKE_BACKLOG: usize = 32;
/// Writers index their keys at once for this long after a query has had to wait, so that it cannot starve.
const EAGER_MS: i64 = 100;
/// A backfill over at most this many keys is short enough for any command to wait for it.
const SMALL_KEYS_MAX: usize = 10_000;
/// How long the use of a temporary index on another node may stay unknown.
const REMOTE_USE_DELAY_MS: i64 = 3000;

/// What a command does about a large index that is being rebuilt.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Freshness {
    /// It waits.
    Wait,
    /// It fails, because it cannot yield.
    Refuse,
    /// It takes the index as it is.
    Partial,
}

/// The state of one or more indexes on one or more shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct SearchStats {
    /// Indexed documents.
    pub documents: u64,
    /// Their memory in the indexes.
    pub bytes: u64,
    /// Failed attempts to index a document.
    pub failures: u64,
    /// The keys that backfills have yet to visit; at least 1 while one runs.
    pub unscanned: u64,
    /// The sums over all VECTOR fields.
    pub vectors: VectorStats,
    /// Finished queries. The first shard reports these and the next two for all.
    pub queries: u64,
    /// Their total latency.
    pub query_us: u64,
    /// Queries that have timed out.
    pub timeouts: u64,
}

wire_struct!(SearchStats {
    documents,
    bytes,
    failures,
    unscanned,
    vectors,
    queries,
    query_us,
    timeouts
});

impl SearchStats {
    /// Adds those of another index or shard.
    pub fn add(&mut self, other: &SearchStats) {
        self.documents += other.documents;
        self.bytes += other.bytes;
        self.failures += other.failures;
        self.unscanned += other.unscanned;
        self.add_vectors(&other.vectors);
        self.queries += other.queries;
        self.query_us += other.query_us;
        self.timeouts += other.timeouts;
    }

    fn add_vectors(&mut self, other: &VectorStats) {
        let sum = &mut self.vectors;
        sum.vectors += other.vectors;
        sum.unlinked += other.unlinked;
        sum.tombstones += other.tombstones;
        sum.bytes += other.bytes;
        sum.distance_computations += other.distance_computations;
        sum.recall_found += other.recall_found;
        sum.recall_expected += other.recall_expected;
    }
}

impl Shard {
    /// The definitions of search.
    pub fn catalog(&self) -> &Catalog {
        &self.keyspace.catalog
    }

    /// Whether other primaries have the same catalog.
    pub fn shares_catalog(&self) -> bool {
        self.slot_map
            .as_ref()
            .is_some_and(|map| map.shares_catalog())
    }

    /// The spelling dictionaries.
    pub fn dictionaries(&self) -> &Dictionaries {
        &self.catalog().dictionaries
    }

    /// Whether it has a search index.
    #[inline]
    pub fn has_indexes(&self) -> bool {
        self.indexes.is_some()
    }

    /// Adds the definitions of a file.
    pub fn load_catalog(&mut self, loaded: &Catalog) {
        if !loaded.is_empty() {
            self.keyspace.extend_catalog(loaded);
            self.rebuild_indexes();
        }
    }

    /// Replaces all indexes by those of the catalog, after database 0 has changed as a whole.
    pub(crate) fn rebuild_indexes(&mut self) {
        self.index_epoch += 1;
        let is_paused = self.are_backfills_paused();
        if let Some(indexes) = self.indexes.take() {
            indexes
                .by_id
                .into_values()
                .for_each(|local| self.discard_index(local));
            self.keyspace.track_changes(DB, Vec::new());
        }
        if self.catalog().indexes.is_empty() || !self.builds_indexes {
            return;
        }
        let (mut indexes, mut ids) = (Box::<Indexes>::default(), Vec::new());
        for definition in self.catalog().indexes.values() {
            let mut local = LocalIndex::new(definition.clone(), &self.config);
            local.is_rebuilding = true;
            indexes.insert(local);
            ids.push(definition.id);
        }
        indexes.begin_backfill(&ids);
        indexes.is_paused = is_paused;
        self.keyspace.track_changes(DB, indexes.prefixes());
        self.indexes = Some(indexes);
    }

    /// Creates or alters this shard's part of an index. Unless it `backfills`, only later writes see the definition.
    pub fn define_index(&mut self, definition: &Arc<Definition>, backfills: bool) {
        if !self.builds_indexes {
            return;
        }
        if !backfills {
            self.index_changes(&|| false);
        }
        let indexes = self.indexes.get_or_insert_default();
        if let Some(local) = indexes.by_id.get_mut(&definition.id) {
            local.index.set_schema(definition.schema.clone());
            local.definition = definition.clone();
        } else {
            indexes.insert(LocalIndex::new(definition.clone(), &self.config));
            indexes.update_tracking(&mut self.keyspace, &definition.schema.prefixes);
        }
        if backfills && self.keyspace.db(DB).keys() > 0 {
            indexes.begin_backfill(&[definition.id]);
        }
    }

    /// Makes queries wait for the running backfill of the index with this ID.
    pub fn require_backfill(&mut self, id: u64) {
        if let Some(local) = self.indexes.as_mut().and_then(|it| it.by_id.get_mut(&id)) {
            local.is_rebuilding = local.backfill.is_some();
        }
    }

    /// Frees this shard's part of an index lazily.
    pub fn drop_index(&mut self, definition: &Definition) {
        let Some(mut indexes) = self.indexes.take() else {
            return;
        };
        if let Some(local) = indexes.remove(definition.id) {
            self.discard_index(local);
        }
        indexes.update_tracking(&mut self.keyspace, &definition.schema.prefixes);
        self.indexes = Some(indexes).filter(|indexes| !indexes.by_id.is_empty());
    }

    /// Indexes the key that has changed last. False if there is none.
    pub(crate) fn index_one_change(&mut self) -> bool {
        let Some(indexes) = &mut self.indexes else {
            return false;
        };
        let key = self.keyspace.pop_change(DB);
        key.map(|key| indexes.refresh(&self.keyspace, &key, self.now))
            .is_some()
    }

    /// Indexes changed keys until the time `is_over`. True if none is left.
    pub fn index_changes(&mut self, is_over: &dyn Fn() -> bool) -> bool {
        while self.index_one_change() && !is_over() {}
        self.keyspace.changed_keys(DB) == 0
    }

    /// Backpressure, after a write of at most `keys` keys. Under `maxmemory` the indexes must grow with the write that was admitted.
    pub fn limit_index_backlog(&mut self, keys: usize, is_memory_short: bool) {
        // Invalid documents tend to come in runs. They are quick to refuse, and FT.INFO should count each.
        let is_eager = is_memory_short
            || self
                .indexes
                .as_ref()
                .is_some_and(|it| self.steady_ms < it.eager_until_ms || !it.was_valid);
        let backlog_max = if is_eager { 0 } else { BACKLOG_MAX };
        for _ in 0..self
            .keyspace
            .changed_keys(DB)
            .saturating_sub(backlog_max)
            .min(keys + 1)
        {
            self.index_one_change();
        }
    }

    /// Whether writers index their keys themselves, or soon will.
    pub fn is_indexing_behind(&self) -> bool {
        self.indexes.as_ref().is_some_and(|it| {
            self.steady_ms < it.eager_until_ms || self.keyspace.changed_keys(DB) > BACKLOG_MAX / 2
        })
    }

    /// Whether the indexes have background work. If it has to be `urgent`, a few changed keys do not count.
    #[inline]
    pub(crate) fn has_index_work(&self, urgent: bool) -> bool {
        let backlog_min = if urgent { WAKE_BACKLOG } else { 1 };
        self.indexes
            .as_ref()
            .is_some_and(|it| it.has_work() || self.keyspace.changed_keys(DB) >= backlog_min)
    }

    /// Takes one step of that work. Every other step begins with a backfill, which writes would otherwise starve.
    pub(crate) fn maintain_indexes(&mut self, is_over: &dyn Fn() -> bool) {
        let Some(indexes) = &mut self.indexes else {
            return;
        };
        indexes.steps += 1;
        if indexes.steps.is_multiple_of(2)
            && let Some(number) = indexes.next_backfill()
        {
            indexes.backfill(number, &self.keyspace, self.now, is_over);
        } else if self.index_changes(is_over)
            && let Some(indexes) = &mut self.indexes
            // Queries find vectors before they are linked, and some wait for a backfill.
            && indexes.backfills_are_idle()
        {
            while indexes.maintain(&self.keyspace, self.now) && !is_over() {}
        }
    }

    /// Pauses or resumes all backfills. Rebuilds pause too, unless `maxmemory` is the derived one: they belong to loading, and a data
    /// set that is larger than that limit has to load.
    pub fn pause_backfills(&mut self, is_memory_full: bool) {
        if let Some(indexes) = &mut self.indexes {
            let is_rebuilding = || indexes.by_id.values().any(|local| local.is_rebuilding);
            indexes.is_paused =
                is_memory_full && !(self.config.is_maxmemory_auto() && is_rebuilding());
        }
    }

    /// Whether they are paused.
    pub fn are_backfills_paused(&self) -> bool {
        self.indexes
            .as_ref()
            .is_some_and(|indexes| indexes.is_paused)
    }

    /// Brings an index up to date until the time `is_over`. True if it can be read now.
    pub fn refresh_index(
        &mut self,
        definition: &Definition,
        freshness: Freshness,
        is_over: &dyn Fn() -> bool,
    ) -> Result<bool, ErrorReply> {
        let is_current = self.index_changes(is_over);
        let (keyspace, now) = (&self.keyspace, self.now);
        let indexes = self.indexes.as_mut().ok_or(error_texts::INDEX_DROPPED)?;
        let local = indexes
            .by_id
            .get_mut(&definition.id)
            .ok_or(error_texts::INDEX_DROPPED)?;
        if !is_current {
            indexes.eager_until_ms = self.steady_ms + EAGER_MS;
            return Ok(false);
        }
        while local.expire_one(keyspace, now) {
            if is_over() {
                return Ok(false);
            }
        }
        let Some(backfill) = local.backfill else {
            return Ok(true);
        };
        let waits = match freshness {
            Freshness::Wait | Freshness::Refuse if local.is_rebuilding && indexes.is_paused => {
                return Err(error_texts::INDEX_LACKS_MEMORY);
            }
            _ if keyspace.db(DB).keys() <= SMALL_KEYS_MAX => !indexes.is_paused,
            Freshness::Refuse if local.is_rebuilding => return Err(error_texts::INDEX_LOADING),
            Freshness::Wait => local.is_rebuilding,
            Freshness::Refuse | Freshness::Partial => false,
        };
        Ok(!waits || indexes.backfill(backfill, keyspace, now, is_over))
    }

    /// An index as it is, with its documents.
    pub fn local_index(
        &self,
        definition: &Definition,
    ) -> Result<(&LocalIndex, Documents<'_>), ErrorReply> {
        let local = self
            .indexes
            .as_ref()
            .and_then(|indexes| indexes.by_id.get(&definition.id));
        let local = local.ok_or(error_texts::INDEX_DROPPED)?;
        Ok((
            local,
            Documents {
                keyspace: &self.keyspace,
                definition: &local.definition,
                slot_totals: local.slot_totals.as_ref(),
                now: self.now,
            },
        ))
    }

    /// An index that is brought up to date without yielding.
    pub fn search_index(&mut self, definition: &Definition) -> Result<&Index, ErrorReply> {
        self.refresh_index(definition, Freshness::Refuse, &|| false)?;
        Ok(&self.local_index(definition)?.0.index)
    }

    /// Called after a query, which may have left a sample for measuring recall.
    pub fn end_index_query(&mut self, definition: &Definition) {
        if let Some(indexes) = &mut self.indexes {
            indexes.schedule_maintenance(definition.id);
        }
    }

    /// The state of one of its indexes.
    pub fn index_stats(&self, local: &LocalIndex) -> SearchStats {
        let scanned = local
            .backfill
            .zip(self.indexes.as_ref())
            .map(|(number, indexes)| indexes.scanned(number));
        let usage = &local.definition.usage;
        let mut stats = SearchStats {
            documents: local.index.len() as u64,
            bytes: local.heap_bytes() as u64,
            failures: local.failures.values().map(|it| it.count).sum(),
            unscanned: scanned.map_or(0, |scanned| {
                self.keyspace.db(DB).keys().saturating_sub(scanned).max(1) as u64
            }),
            ..SearchStats::default()
        };
        if self.index == 0 {
            [stats.queries, stats.query_us, stats.timeouts] =
                [&usage.queries, &usage.query_us, &usage.timeouts].map(|it| it.load(Relaxed));
        }
        let vectors =
            (0..local.definition.fields.len()).filter_map(|field| local.index.vector_index(field));
        vectors.for_each(|index| stats.add_vectors(&index.stats()));
        stats
    }

    /// The temporary indexes that have been idle for too long. Their time only runs while keys can expire here.
    pub fn expired_indexes(&self) -> Vec<Arc<Definition>> {
        let definitions = self.catalog().indexes.values();
        if self.is_replica || self.expiry_paused {
            definitions.for_each(|it| it.touch(self.now));
            return Vec::new();
        }
        // In a cluster one node decides, after the others have had time to report their use.
        let now = match self.slot_map.as_ref().filter(|map| map.shares_catalog()) {
            Some(map) if map.first_owner() != Some(map.my_id()) || map.facts().is_down => {
                return Vec::new();
            }
            Some(_) => self.now - REMOTE_USE_DELAY_MS,
            None => self.now,
        };
        definitions
            .filter(|it| it.time_to_live_ms(now) == Some(0) && !self.is_purging(it))
            .cloned()
            .collect()
    }

    /// All its indexes.
    pub fn local_indexes(&self) -> impl Iterator<Item = &LocalIndex> {
        self.indexes
            .iter()
            .flat_map(|indexes| indexes.by_id.values())
    }

    /// Continues to defragment the first index from `id` on. True after the last.
    pub fn relocate_indexes(
        &mut self,
        (id, cursor): &mut (u64, Cursor),
        relocator: &mut Relocator,
    ) -> bool {
        let Some((found, local)) = self
            .indexes
            .as_mut()
            .and_then(|it| it.by_id.range_mut(*id..).next())
        else {
            return true;
        };
        if std::mem::replace(id, *found) != *found {
            *cursor = Cursor::default();
        }
        if local.index.relocate(cursor, relocator) {
            (*id, *cursor) = (found + 1, Cursor::default());
        }
        false
    }

    /// Panics unless each index equals one that is built from the keys.
    #[cfg(any(test, debug_assertions))]
    pub fn check_indexes(&mut self) {
        assert_eq!(self.local_indexes().count(), self.catalog().indexes.len());
        for definition in self.catalog().indexes.clone().values() {
            let mut rebuilt = LocalIndex::new(definition.clone(), &self.config);
            for entry in self
                .keyspace
                .entries(DB)
                .filter(|it| definition.schema.covers(it.key()))
            {
                rebuilt.refresh(entry.key(), Some(entry), self.now);
            }
            self.pause_backfills(false);
            let index = self
                .search_index(definition)
                .expect("the catalog has the index");
            index.check();
            assert_eq!(index.difference(&rebuilt.index), None, "{definition:?}");
        }
    }
}
