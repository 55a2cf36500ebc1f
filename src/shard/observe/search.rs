//! The state of the search indexes for INFO, the metrics and the dashboard. Each core publishes that of its shard at its ticks, and
//! when INFO asks.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};

use super::counters::Observatory;
use super::info::{Facts, Lines};
use crate::Shard;
use crate::search::SearchStats;
use slotwise_search::catalog::Usage;
use slotwise_search::schema::{Field, FieldKind, Schema, VectorAlgorithm};

/// One index on one shard.
#[derive(Debug)]
struct Published {
    /// The ID of its definition.
    id: u64,
    schema: Arc<Schema>,
    stats: SearchStats,
    usage: Arc<Usage>,
    /// The type of each field that has indexing failures, and their number.
    failures: Vec<(&'static str, u64)>,
}

/// In the order of their IDs.
type Indexes = Vec<Published>;

/// The indexes of one shard.
#[derive(Debug, Default)]
pub struct PublishedIndexes(Mutex<Arc<Indexes>>);

impl PublishedIndexes {
    /// Replaces them.
    pub fn publish(&self, shard: &Shard) {
        let indexes = shard.local_indexes().map(|local| {
            let (schema, failures) = (&local.definition.schema, local.failures.iter());
            Published {
                id: local.definition.id,
                schema: schema.clone(),
                stats: shard.index_stats(local),
                usage: local.definition.usage.clone(),
                failures: failures
                    .map(|(field, it)| (schema.fields[*field].kind.name(), it.count))
                    .collect(),
            }
        });
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(indexes.collect());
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
            for Published { schema, stats, .. } in core.indexes.get().iter() {
                all.entry(schema.name.clone()).or_default().add(stats);
            }
        }
        all
    }

    /// The number of documents in the index with this ID.
    pub fn search_documents(&self, id: u64) -> u64 {
        let mut sum = 0;
        for core in self.cores() {
            let indexes = core.indexes.get();
            let position = indexes.binary_search_by_key(&id, |index| index.id);
            sum += position.map_or(0, |position| indexes[position].stats.documents);
        }
        sum
    }

    /// The schema of each index, by name.
    pub fn search_schemas(&self) -> BTreeMap<Vec<u8>, Arc<Schema>> {
        let mut all = BTreeMap::new();
        for core in self.cores() {
            let indexes = core.indexes.get();
            all.extend(
                indexes
                    .iter()
                    .map(|it| (it.schema.name.clone(), it.schema.clone())),
            );
        }
        all
    }
}

/// INFO's section `search`.
pub(super) fn write(lines: &mut Lines, facts: &Facts<'_>) {
    let (indexes, mut sum) = (
        facts.server.observatory.search_indexes(),
        SearchStats::default(),
    );
    indexes.values().for_each(|stats| sum.add(stats));
    let shared = facts.server.observatory.core(0).indexes.get();
    let cursor_reads: u64 = shared
        .iter()
        .map(|it| it.usage.cursor_reads.load(Relaxed))
        .sum();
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
        (
            "errors_for_index_with_max_failures",
            indexes.values().map(|it| it.failures).max().unwrap_or(0),
        ),
        ("total_queries_processed", sum.queries),
        ("total_query_commands", sum.queries + cursor_reads),
        ("total_query_execution_time_ms", sum.query_us / 1000),
        ("total_query_timeouts", sum.timeouts),
        ("backfill_keys_remaining", sum.unscanned),
        ("vectors_unlinked", sum.vectors.unlinked),
        ("recall_neighbors_expected", sum.vectors.recall_expected),
        ("recall_neighbors_found", sum.vectors.recall_found),
    ] {
        lines.put(&format!("search_{name}"), value);
    }
    let dialects = shared
        .iter()
        .fold(0, |all, it| all | it.usage.dialects.load(Relaxed));
    for dialect in 1..=4 {
        lines.put(
            &format!("search_dialect_{dialect}"),
            dialects >> dialect & 1,
        );
    }
    write_fields(lines, &facts.server.observatory, &shared);
}

/// Writes a line for each type of field that is in use.
fn write_fields(lines: &mut Lines, observatory: &Observatory, indexes: &Indexes) {
    let mut failures = BTreeMap::<_, u64>::new();
    for core in observatory.cores() {
        for (kind, count) in core.indexes.get().iter().flat_map(|it| &it.failures) {
            *failures.entry(*kind).or_default() += count;
        }
    }
    let mut kinds = BTreeMap::<_, (u64, BTreeMap<_, u64>)>::new();
    for field in indexes.iter().flat_map(|it| &it.schema.fields) {
        let (count, options) = kinds.entry(field.kind.name()).or_default();
        *count += 1;
        option_labels(field).for_each(|label| *options.entry(label).or_default() += 1);
    }
    for (kind, (count, options)) in kinds {
        let name = kind.to_ascii_lowercase();
        let mut text = format!("{}{}={count}", &kind[..1], &name[1..]);
        text.extend(
            options
                .iter()
                .map(|(label, count)| format!(",{label}={count}")),
        );
        let errors = failures.get(kind).unwrap_or(&0);
        lines.put_joined(
            "search_fields_",
            &name,
            format_args!("{text},IndexErrors={errors}"),
        );
    }
}

fn option_labels(field: &Field) -> impl Iterator<Item = &'static str> {
    let of_kind = match &field.kind {
        FieldKind::Tag { case_sensitive, .. } => case_sensitive.then_some("CaseSensitive"),
        FieldKind::Vector(vector) => Some(match vector.algorithm {
            VectorAlgorithm::Flat => "Flat",
            VectorAlgorithm::Hnsw { .. } => "HNSW",
            VectorAlgorithm::Vamana { .. } => "SVS_VAMANA",
        }),
        _ => None,
    };
    let options = &field.options;
    [
        options.sortable.then_some("Sortable"),
        options.no_index.then_some("NoIndex"),
        of_kind,
    ]
    .into_iter()
    .flatten()
}
