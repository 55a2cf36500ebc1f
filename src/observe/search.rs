//! The state of the search indexes for INFO, the metrics and the dashboard. Each core publishes that of its shard at its ticks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use super::counters::Observatory;
use super::info::{Facts, Lines};
use crate::search::schema::Schema;
use crate::shard::search::SearchStats;

type Indexes = Vec<(Arc<Schema>, SearchStats)>;

/// The indexes of one shard.
#[derive(Debug, Default)]
pub struct PublishedIndexes(Mutex<Arc<Indexes>>);

impl PublishedIndexes {
    /// Replaces them.
    pub fn publish(&self, indexes: Indexes) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(indexes);
    }

    fn get(&self) -> Arc<Indexes> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

impl Observatory {
    /// Each index by name, summed over the shards.
    pub fn search_indexes(&self) -> BTreeMap<Vec<u8>, SearchStats> {
        let mut all = BTreeMap::<_, SearchStats>::new();
        for core in self.cores() {
            for (schema, stats) in core.indexes.get().iter() {
                all.entry(schema.name.clone()).or_default().add(stats);
            }
        }
        all
    }

    /// The number of documents in one index.
    pub fn search_documents(&self, name: &[u8]) -> u64 {
        let mut sum = 0;
        for core in self.cores() {
            let indexes = core.indexes.get();
            sum += indexes
                .iter()
                .find(|it| it.0.name == name)
                .map_or(0, |it| it.1.documents);
        }
        sum
    }

    /// The schema of each index, by name.
    pub fn search_schemas(&self) -> BTreeMap<Vec<u8>, Arc<Schema>> {
        let mut all = BTreeMap::new();
        for core in self.cores() {
            let indexes = core.indexes.get();
            all.extend(indexes.iter().map(|(it, _)| (it.name.clone(), it.clone())));
        }
        all
    }
}

/// INFO's section `search`.
pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let (indexes, mut sum) = (facts.observatory.search_indexes(), SearchStats::default());
    indexes.values().for_each(|stats| sum.add(stats));
    for (name, value) in [
        ("number_of_indexes", indexes.len() as u64),
        (
            "number_of_active_indexes_indexing",
            indexes.values().filter(|it| it.unscanned > 0).count() as u64,
        ),
        ("total_num_docs_in_indexes", sum.documents),
        ("used_memory_indexes", sum.bytes),
        ("used_memory_vector_index", sum.vectors.bytes),
        ("errors_indexing_failures", sum.failures),
        ("total_queries_processed", sum.queries),
        ("total_query_execution_time_ms", sum.query_us / 1000),
        ("total_query_timeouts", sum.timeouts),
        ("backfill_keys_remaining", sum.unscanned),
        ("vectors_unlinked", sum.vectors.unlinked),
        ("recall_neighbors_expected", sum.vectors.recall_expected),
        ("recall_neighbors_found", sum.vectors.recall_found),
    ] {
        lines.put(&format!("search_{name}"), value);
    }
}
