//! FT.INFO: the schema of an index, and its size, progress and failures summed over the shards.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use super::describe::{Entries, describe_names, describe_schema, describe_stop_words};
use super::matching::open;
use super::{INDEX, command, docs};
use slotwise_dispatch::query::{Origin, Outcome, Part, Phase, Slice};
use slotwise_dispatch::spec::{Arity, Command, Flags, Run};
use slotwise_foundation::base::wire::wire_struct;
use slotwise_foundation::resp::request::Args;
use slotwise_foundation::resp::{ErrorReply, Reply};
use slotwise_search::IndexInfo;
use slotwise_search::catalog::Definition;
use slotwise_shard::Shard;
use slotwise_shard::search::{DB, Failures, Freshness, SearchStats};

pub(super) const INFO: Command = command(
    "FT.INFO",
    Arity::Exactly(2),
    Flags::READONLY,
    Run::Query(info),
    docs(
        "1.0.0",
        "O(N) in the number of fields",
        "Returns the schema and the statistics of an index.",
        &[INDEX],
    ),
);

/// What one or more shards know about an index.
#[derive(Default)]
struct Report {
    sizes: IndexInfo,
    stats: SearchStats,
    failures: BTreeMap<usize, Failures>,
    /// All keys of the database.
    keys: u64,
    is_paused: bool,
}

wire_struct!(Report {
    sizes,
    stats,
    failures,
    keys,
    is_paused
});

impl Part for Report {}

fn info(origin: &mut Origin<'_>, args: &Args<'_>, _: &mut Reply<'_>) -> Outcome {
    let definition = open(origin, args, args.get(1))?;
    let all_cursors: usize = origin
        .shard
        .catalog()
        .indexes
        .values()
        .map(|it| it.cursors.count())
        .sum();
    let cursors = [
        ("global_idle", all_cursors),
        ("global_total", all_cursors),
        (
            "index_capacity",
            origin.shard.config.search_index_cursor_limit,
        ),
        ("index_total", definition.cursors.count()),
    ];
    let shared = definition.clone();
    let task = move |shard: &mut Shard, slice: &Slice| Report::of(shard, &shared, slice);
    Ok(Phase::scatter(
        move || task.clone(),
        move |parts, _, reply| {
            let report = parts.iter().fold(Report::default(), Report::add);
            Entries::write(reply, |map| {
                describe_schema(&definition.schema, map);
                report.write_sizes(map);
                report.write_progress(map);
                map.integer("number_of_uses", definition.usage.uses.load(Relaxed));
                write_garbage_collection(map);
                Entries::write(map.key("cursor_stats"), |map| {
                    cursors
                        .iter()
                        .for_each(|(key, count)| map.key(key).count(*count))
                });
                describe_stop_words(&definition.schema, map);
                write_dialects(&definition, map);
                report.write_failures(&definition, map);
                // Some clients read Redis's fields by position, so the additional ones come last.
                report.write_vectors(map);
                write_queries(&definition, map);
            });
            Ok(Phase::DONE)
        },
    ))
}

fn ratio(part: u64, whole: u64) -> f64 {
    part as f64 / whole.max(1) as f64
}

impl Report {
    fn of(
        shard: &mut Shard,
        definition: &Definition,
        slice: &Slice,
    ) -> Result<Option<Report>, ErrorReply> {
        if !shard.refresh_index(definition, Freshness::Partial, &|| slice.is_over())? {
            return Ok(None);
        }
        let (local, documents) = shard.local_index(definition)?;
        let mut sizes = local.index.info();
        sizes.documents -= documents.hidden_totals().0;
        let stats = shard.index_stats(local);
        Ok(Some(Report {
            sizes,
            stats,
            failures: local.failures.clone(),
            keys: shard.keyspace.db(DB).keys() as u64,
            is_paused: stats.unscanned > 0 && shard.are_backfills_paused(),
        }))
    }

    fn add(mut self, other: &Report) -> Report {
        self.sizes.add(&other.sizes);
        self.stats.add(&other.stats);
        other
            .failures
            .iter()
            .for_each(|(field, failures)| self.failures.entry(*field).or_default().add(failures));
        self.keys += other.keys;
        self.is_paused |= other.is_paused;
        self
    }

    fn write_sizes(&self, map: &mut Entries<'_, '_>) {
        let sizes = &self.sizes;
        let inverted = sizes.text_bytes + sizes.tag_bytes + sizes.numeric_bytes;
        map.integer("num_docs", sizes.documents);
        map.integer("max_doc_id", sizes.id_limit);
        map.integer("num_terms", sizes.terms);
        map.integer("num_records", sizes.records);
        map.key("inverted_sz_mb").double(ratio(inverted, 1 << 20));
        map.key("vector_index_sz_mb")
            .double(ratio(sizes.vector_bytes, 1 << 20));
        map.integer("total_inverted_index_blocks", 0);
        for (key, bytes) in [
            ("offset_vectors_sz_mb", 0), // positions have no memory of their own
            ("doc_table_size_mb", sizes.document_bytes),
            ("sortable_values_size_mb", sizes.sortable_bytes),
            ("key_table_size_mb", sizes.key_table_bytes),
            ("tag_overhead_sz_mb", 0), // the dictionaries count toward inverted_sz_mb
            ("text_overhead_sz_mb", 0),
            ("total_index_memory_sz_mb", self.stats.bytes),
            ("geoshapes_sz_mb", sizes.shape_bytes),
        ] {
            map.key(key).double(ratio(bytes, 1 << 20));
        }
        map.key("records_per_doc_avg")
            .double(ratio(sizes.records, sizes.documents));
        map.key("bytes_per_record_avg").double(ratio(
            if sizes.records > 0 { inverted } else { 0 },
            sizes.records,
        ));
        map.key("offsets_per_term_avg")
            .double(ratio(sizes.positions, sizes.records));
        map.key("offset_bits_per_record_avg").double(0.0);
    }

    fn write_progress(&self, map: &mut Entries<'_, '_>) {
        let SearchStats {
            failures,
            unscanned,
            ..
        } = self.stats;
        map.integer("hash_indexing_failures", failures);
        map.key("total_indexing_time").double(0.0);
        map.integer("indexing", (unscanned > 0).into());
        map.key("percent_indexed")
            .double(1.0 - ratio(unscanned, self.keys).min(1.0));
    }

    fn write_vectors(&self, map: &mut Entries<'_, '_>) {
        let vectors = self.stats.vectors;
        map.integer("vectors_unlinked", vectors.unlinked);
        map.integer(
            "vector_distance_computations",
            vectors.distance_computations,
        );
        map.integer("vector_recall_neighbors", vectors.recall_expected);
        if vectors.recall_expected > 0 {
            map.key("vector_recall")
                .double(ratio(vectors.recall_found, vectors.recall_expected));
        }
    }

    fn write_failures(&self, definition: &Definition, map: &mut Entries<'_, '_>) {
        let (mut all, none) = (Failures::default(), Failures::default());
        self.failures
            .values()
            .for_each(|failures| all.add(failures));
        Entries::write(map.key("Index Errors"), |map| {
            describe_failures(&all, map);
            map.key("background indexing status")
                .simple(if self.is_paused { "OOM failure" } else { "OK" });
        });
        let reply = map.key("field statistics");
        reply.array(definition.schema.fields.len());
        for (position, field) in definition.schema.fields.iter().enumerate() {
            let failures = self.failures.get(&position).unwrap_or(&none);
            Entries::write(reply, |map| {
                describe_names(field, map);
                Entries::write(map.key("Index Errors"), |map| {
                    describe_failures(failures, map)
                });
            });
        }
    }
}

fn describe_failures(failures: &Failures, map: &mut Entries<'_, '_>) {
    let (reason, key) = failures
        .last
        .as_ref()
        .map_or(("N/A", &b"N/A"[..]), |(_, reason, key)| (reason, key));
    map.integer("indexing failures", failures.count);
    map.key("last indexing error").bulk(reason.as_bytes());
    map.key("last indexing error key").bulk(key);
}

/// Removal is exact, so there is never garbage to collect.
fn write_garbage_collection(map: &mut Entries<'_, '_>) {
    map.integer("cleaning", 0);
    Entries::write(map.key("gc_stats"), |map| {
        for key in [
            "bytes_collected",
            "total_ms_run",
            "total_cycles",
            "average_cycle_time_ms",
            "last_run_time_ms",
            "gc_numeric_trees_missed",
            "gc_blocks_denied",
        ] {
            map.key(key).double(0.0);
        }
    });
}

fn write_queries(definition: &Definition, map: &mut Entries<'_, '_>) {
    let usage = &definition.usage;
    let queries = usage.queries.load(Relaxed);
    map.integer("queries", queries);
    map.key("query_latency_avg_ms")
        .double(ratio(usage.query_us.load(Relaxed), queries * 1000));
    map.integer("query_timeouts", usage.timeouts.load(Relaxed));
}

fn write_dialects(definition: &Definition, map: &mut Entries<'_, '_>) {
    let dialects = definition.usage.dialects.load(Relaxed);
    Entries::write(map.key("dialect_stats"), |map| {
        (1..=4).for_each(|dialect| {
            map.integer(&format!("dialect_{dialect}"), dialects >> dialect & 1)
        });
    });
}
