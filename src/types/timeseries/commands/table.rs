//! The declarations of the `TS.*` commands.

use super::{create, follow, join, links, read, rules, select, write};
use slotwise_dispatch::client::PlanFn;
use slotwise_dispatch::handlers::module_types::{DELETES, INSERTS, READS, UPDATES};
use slotwise_dispatch::spec::{
    Access, Acl, Argument, Arity, Command, Docs, Flags, Group, KeySpec, Merge, Run,
};
use slotwise_shard::Shards;
use slotwise_shard::job::long;

/// Runs such a handler with only the shard of its key.
macro_rules! on_one_shard {
    ($handler:expr) => {
        Run::Shard(|shard, args, reply| {
            let total = shard.keyspace.shards();
            let handler: PlanFn = $handler;
            handler(&mut Shards::new(&mut [shard], total), args, reply)
        })
    };
}

const GROWS: Flags = Flags::WRITE.and(Flags::DENYOOM).and(Flags::QUICK);
const ADDS: Flags = GROWS.and(Flags::LINKED).and(Flags::PREFETCH_ELEMENTS);
const READS_LINKED: Flags = Flags::READONLY.and(Flags::LINKED);
const UPDATE: Access = Access::RW.and(Access::UPDATE);
const BOTH_ENDS: &[KeySpec] = &[KeySpec::range(1, 1, 1, UPDATE)];

const KEY: Argument = Argument::key("key");
const TIMESTAMP: Argument = Argument::string("timestamp");
const VALUE: Argument = Argument::double("value");
const RETENTION: Argument = Argument::integer("retention").token("RETENTION").optional();
const ENCODING: Argument = Argument::one_of(
    "encoding",
    &[
        Argument::word("compressed", "COMPRESSED"),
        Argument::word("uncompressed", "UNCOMPRESSED"),
    ],
)
.token("ENCODING")
.optional();
const CHUNK_SIZE: Argument = Argument::integer("size").token("CHUNK_SIZE").optional();
const POLICY: Argument = Argument::string("policy")
    .token("DUPLICATE_POLICY")
    .optional();
const IGNORE: Argument = Argument::block(
    "ignore",
    &[
        Argument::integer("time-diff"),
        Argument::double("value-diff"),
    ],
)
.token("IGNORE")
.optional();
const LABELS: Argument = Argument::block(
    "labels",
    &[Argument::string("label"), Argument::string("value")],
)
.token("LABELS")
.optional()
.multiple();
const FROM: Argument = Argument::string("from");
const TO: Argument = Argument::string("to");
const LATEST: Argument = Argument::word("latest", "LATEST").optional();
const BY_TIME: Argument = Argument::integer("timestamp")
    .token("FILTER_BY_TS")
    .optional()
    .multiple();
const BY_VALUE: Argument = Argument::block(
    "values",
    &[Argument::double("min"), Argument::double("max")],
)
.token("FILTER_BY_VALUE")
.optional();
const COUNT: Argument = Argument::integer("count").token("COUNT").optional();
const ALIGN: Argument = Argument::string("align").token("ALIGN").optional();
const AGGREGATORS: Argument = Argument::string("aggregators").token("AGGREGATION");
const DURATION: Argument = Argument::integer("duration");
const POSITION: Argument = Argument::string("position")
    .token("BUCKETTIMESTAMP")
    .optional();
const EMPTY: Argument = Argument::word("empty", "EMPTY").optional();
const AGGREGATION: Argument = Argument::block(
    "aggregation",
    &[ALIGN, AGGREGATORS, DURATION, POSITION, EMPTY],
)
.optional();
const SHOWN: Argument = Argument::one_of(
    "labels",
    &[
        Argument::word("withlabels", "WITHLABELS"),
        Argument::string("label")
            .token("SELECTED_LABELS")
            .multiple(),
    ],
)
.optional();
const FILTER: Argument = Argument::string("filter").token("FILTER").multiple();
const GROUP_BY: Argument = Argument::block(
    "groupby",
    &[
        Argument::string("label").token("GROUPBY"),
        Argument::string("reducer").token("REDUCE"),
    ],
)
.optional();

const OF_INCREMENT: &[Argument] = &[
    KEY,
    VALUE,
    TIMESTAMP.token("TIMESTAMP").optional(),
    RETENTION,
    ENCODING,
    CHUNK_SIZE,
    POLICY,
    IGNORE,
    LABELS,
];
const OF_RANGE: &[Argument] = &[KEY, FROM, TO, LATEST, BY_TIME, BY_VALUE, COUNT, AGGREGATION];
const OF_MRANGE: &[Argument] = &[
    FROM,
    TO,
    LATEST,
    BY_TIME,
    BY_VALUE,
    SHOWN,
    COUNT,
    AGGREGATION,
    FILTER,
    GROUP_BY,
    Argument::word("excludeempty", "EXCLUDEEMPTY").optional(),
];
const OF_NRANGE: &[Argument] = &[
    Argument::integer("numkeys"),
    KEY.multiple(),
    FROM,
    TO,
    LATEST,
    BY_TIME,
    BY_VALUE,
    COUNT,
    Argument::block(
        "aggregation",
        &[ALIGN, AGGREGATORS.multiple(), DURATION, POSITION, EMPTY],
    )
    .optional(),
];

/// The declarations of this crate's commands.
pub const COMMANDS: &[Command] = &[
    Command {
        name: "TS.CREATE",
        arity: Arity::AtLeast(2),
        flags: GROWS,
        acl: Acl::TIMESERIES.and(Acl::FAST),
        keys: INSERTS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Creates an empty time series.",
            arguments: &[KEY, RETENTION, ENCODING, CHUNK_SIZE, POLICY, IGNORE, LABELS],
            ..Docs::PLAIN
        },
        run: Run::Shard(create::create),
        ..Command::PLAIN
    },
    Command {
        name: "TS.ALTER",
        arity: Arity::AtLeast(2),
        flags: GROWS,
        acl: Acl::TIMESERIES,
        keys: UPDATES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(N) for N labels",
            summary: "Changes the options or replaces the labels of a time series.",
            arguments: &[KEY, RETENTION, CHUNK_SIZE, POLICY, IGNORE, LABELS],
            ..Docs::PLAIN
        },
        run: Run::Shard(create::alter),
        ..Command::PLAIN
    },
    Command {
        name: "TS.ADD",
        arity: Arity::AtLeast(4),
        flags: ADDS,
        acl: Acl::TIMESERIES,
        keys: UPDATES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) for R compaction rules",
            summary: "Adds a sample to a time series, which is created if it is missing.",
            arguments: &[
                KEY,
                TIMESTAMP,
                VALUE,
                RETENTION,
                ENCODING,
                CHUNK_SIZE,
                POLICY,
                Argument::string("override")
                    .token("ON_DUPLICATE")
                    .optional(),
                IGNORE,
                LABELS,
            ],
            ..Docs::PLAIN
        },
        run: on_one_shard!(write::add),
        across_shards: Some(write::add),
        ..Command::PLAIN
    },
    Command {
        name: "TS.MADD",
        arity: Arity::AtLeast(4),
        flags: GROWS.and(Flags::LINKED),
        acl: Acl::TIMESERIES,
        keys: &[KeySpec::range(1, -1, 3, UPDATE)],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) per sample for R compaction rules",
            summary: "Adds samples to existing time series.",
            arguments: &[Argument::block("samples", &[KEY, TIMESTAMP, VALUE]).multiple()],
            ..Docs::PLAIN
        },
        run: Run::Keys {
            plan: write::madd,
            step: 3,
            merge: Merge::Interleave,
        },
        ..Command::PLAIN
    },
    Command {
        name: "TS.INCRBY",
        arity: Arity::AtLeast(3),
        flags: ADDS,
        acl: Acl::TIMESERIES,
        keys: UPDATES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) for R compaction rules",
            summary: "Stores the newest value of a time series plus a number.",
            arguments: OF_INCREMENT,
            ..Docs::PLAIN
        },
        run: on_one_shard!(write::incrby),
        across_shards: Some(write::incrby),
        ..Command::PLAIN
    },
    Command {
        name: "TS.DECRBY",
        arity: Arity::AtLeast(3),
        flags: ADDS,
        acl: Acl::TIMESERIES,
        keys: UPDATES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) for R compaction rules",
            summary: "Stores the newest value of a time series minus a number.",
            arguments: OF_INCREMENT,
            ..Docs::PLAIN
        },
        run: on_one_shard!(write::decrby),
        across_shards: Some(write::decrby),
        ..Command::PLAIN
    },
    Command {
        name: "TS.DEL",
        arity: Arity::Exactly(4),
        flags: Flags::WRITE.and(Flags::LINKED),
        acl: Acl::TIMESERIES,
        keys: DELETES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.6.0",
            complexity: "O(N) for N chunks in the range",
            summary: "Removes the samples in a time range.",
            arguments: &[KEY, FROM, TO],
            ..Docs::PLAIN
        },
        run: on_one_shard!(write::del),
        across_shards: Some(write::del),
        ..Command::PLAIN
    },
    Command {
        name: "TS.CREATERULE",
        arity: Arity::AtLeast(6),
        flags: Flags::WRITE.and(Flags::LINKED),
        acl: Acl::TIMESERIES.and(Acl::FAST),
        // The rule copies the source's samples, so the user must be allowed to read them.
        keys: &[
            KeySpec::one(1, UPDATE.and(Access::ACCESS)),
            KeySpec::one(2, UPDATE),
        ],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) for R compaction rules",
            summary: "Makes one time series a compaction of another.",
            arguments: &[
                Argument::key("source"),
                Argument::key_of("destination", 1),
                Argument::string("aggregator").token("AGGREGATION"),
                Argument::integer("duration"),
                Argument::integer("alignment").optional(),
            ],
            ..Docs::PLAIN
        },
        run: Run::plan(rules::createrule),
        ..Command::PLAIN
    },
    Command {
        name: "TS.DELETERULE",
        arity: Arity::Exactly(3),
        flags: Flags::WRITE,
        acl: Acl::TIMESERIES.and(Acl::FAST),
        keys: BOTH_ENDS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(R) for R compaction rules",
            summary: "Removes a compaction rule, and keeps both series.",
            arguments: &[Argument::key("source"), Argument::key("destination")],
            ..Docs::PLAIN
        },
        run: Run::plan(rules::deleterule),
        ..Command::PLAIN
    },
    Command {
        name: "TS.GET",
        arity: Arity::AtLeast(2),
        flags: READS_LINKED.and(Flags::QUICK),
        acl: Acl::TIMESERIES.and(Acl::FAST),
        keys: READS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "Returns the newest sample of a time series.",
            arguments: &[KEY, LATEST],
            ..Docs::PLAIN
        },
        run: on_one_shard!(read::get),
        across_shards: Some(read::get),
        ..Command::PLAIN
    },
    Command {
        name: "TS.RANGE",
        arity: Arity::AtLeast(4),
        flags: READS_LINKED,
        acl: Acl::TIMESERIES,
        keys: READS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(N) for N samples in the range",
            summary: "Returns samples or aggregates in a time range, oldest first.",
            arguments: OF_RANGE,
            ..Docs::PLAIN
        },
        run: on_one_shard!(long!(read::range)),
        across_shards: Some(long!(read::range)),
        ..Command::PLAIN
    },
    Command {
        name: "TS.REVRANGE",
        arity: Arity::AtLeast(4),
        flags: READS_LINKED,
        acl: Acl::TIMESERIES,
        keys: READS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.4.0",
            complexity: "O(N) for N samples in the range",
            summary: "Returns samples or aggregates in a time range, newest first.",
            arguments: OF_RANGE,
            ..Docs::PLAIN
        },
        run: on_one_shard!(long!(read::revrange)),
        across_shards: Some(long!(read::revrange)),
        ..Command::PLAIN
    },
    Command {
        name: "TS.NRANGE",
        arity: Arity::AtLeast(5),
        flags: READS_LINKED.and(Flags::MOVABLE_KEYS),
        acl: Acl::TIMESERIES,
        keys: &[KeySpec::counted(1, Access::RO.and(Access::ACCESS))],
        docs: Docs {
            group: Group::TimeSeries,
            since: "8.10.0",
            complexity: "O(N*K) for N timestamps in the range and K keys",
            summary: "Joins a range of several time series by timestamp, oldest first.",
            arguments: OF_NRANGE,
            ..Docs::PLAIN
        },
        run: Run::plan(|shards, args, reply| join::nrange(shards, args, reply, false)),
        ..Command::PLAIN
    },
    Command {
        name: "TS.NREVRANGE",
        arity: Arity::AtLeast(5),
        flags: READS_LINKED.and(Flags::MOVABLE_KEYS),
        acl: Acl::TIMESERIES,
        keys: &[KeySpec::counted(1, Access::RO.and(Access::ACCESS))],
        docs: Docs {
            group: Group::TimeSeries,
            since: "8.10.0",
            complexity: "O(N*K) for N timestamps in the range and K keys",
            summary: "Joins a range of several time series by timestamp, newest first.",
            arguments: OF_NRANGE,
            ..Docs::PLAIN
        },
        run: Run::plan(|shards, args, reply| join::nrange(shards, args, reply, true)),
        ..Command::PLAIN
    },
    Command {
        name: "TS.READ",
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY.and(Flags::BLOCKING),
        acl: Acl::TIMESERIES,
        keys: READS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "8.10.0",
            complexity: "O(N) for N returned samples",
            summary: "Returns the samples from a timestamp on, and can wait for them.",
            arguments: &[
                KEY,
                TIMESTAMP,
                Argument::block(
                    "block",
                    &[
                        Argument::integer("milliseconds"),
                        Argument::integer("min-count"),
                    ],
                )
                .token("BLOCK")
                .optional(),
                Argument::integer("max-count").token("MAX_COUNT").optional(),
            ],
            ..Docs::PLAIN
        },
        run: Run::plan(follow::read),
        ..Command::PLAIN
    },
    Command {
        name: "TS.QUERYLABELS",
        arity: Arity::AtLeast(2),
        flags: Flags::READONLY.and(Flags::ANY_NODE),
        acl: Acl::TIMESERIES,
        keys: &[],
        docs: Docs {
            group: Group::TimeSeries,
            since: "8.10.0",
            complexity: "O(N) for N labels of the matching series",
            summary: "Lists the label names of the matching time series, or the values of one label.",
            arguments: &[
                Argument::one_of(
                    "subject",
                    &[
                        Argument::word("labels", "LABELS"),
                        Argument::string("label").token("VALUES"),
                    ],
                ),
                FILTER.optional(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Query(select::querylabels),
        ..Command::PLAIN
    },
    Command {
        name: "TS.INFO",
        arity: Arity::AtLeast(2),
        flags: READS_LINKED,
        acl: Acl::TIMESERIES.and(Acl::FAST),
        keys: READS,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(1), or O(N) for N chunks with DEBUG",
            summary: "Returns the size, options, labels and rules of a time series.",
            arguments: &[KEY, Argument::word("debug", "DEBUG").optional()],
            ..Docs::PLAIN
        },
        run: on_one_shard!(read::info),
        across_shards: Some(read::info),
        ..Command::PLAIN
    },
    Command {
        name: "TS.QUERYINDEX",
        arity: Arity::AtLeast(2),
        flags: Flags::READONLY.and(Flags::ANY_NODE),
        acl: Acl::TIMESERIES,
        keys: &[],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(N) for N series with the rarest required label",
            summary: "Lists the time series whose labels match.",
            arguments: &[Argument::string("filter").multiple()],
            ..Docs::PLAIN
        },
        run: Run::Query(select::queryindex),
        ..Command::PLAIN
    },
    Command {
        name: "TS.MGET",
        arity: Arity::AtLeast(3),
        flags: Flags::READONLY.and(Flags::ANY_NODE),
        acl: Acl::TIMESERIES,
        keys: &[],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(N) for N series with the rarest required label",
            summary: "Returns the newest sample of each time series whose labels match.",
            arguments: &[LATEST, SHOWN, FILTER],
            ..Docs::PLAIN
        },
        run: Run::Query(select::mget),
        ..Command::PLAIN
    },
    Command {
        name: "TS.MRANGE",
        arity: Arity::AtLeast(4),
        flags: Flags::READONLY.and(Flags::ANY_NODE),
        acl: Acl::TIMESERIES,
        keys: &[],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(N) for N samples in the range",
            summary: "Returns a range of each time series whose labels match, oldest first.",
            arguments: OF_MRANGE,
            ..Docs::PLAIN
        },
        run: Run::Query(select::mrange),
        ..Command::PLAIN
    },
    Command {
        name: "TS.MREVRANGE",
        arity: Arity::AtLeast(4),
        flags: Flags::READONLY.and(Flags::ANY_NODE),
        acl: Acl::TIMESERIES,
        keys: &[],
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.4.0",
            complexity: "O(N) for N samples in the range",
            summary: "Returns a range of each time series whose labels match, newest first.",
            arguments: OF_MRANGE,
            ..Docs::PLAIN
        },
        run: Run::Query(select::mrevrange),
        ..Command::PLAIN
    },
    Command {
        name: "TS._APPLY",
        arity: Arity::AtLeast(4),
        flags: Flags::WRITE.and(Flags::SYSTEM).and(Flags::NOSCRIPT),
        acl: Acl::TIMESERIES,
        keys: UPDATES,
        docs: Docs {
            group: Group::TimeSeries,
            since: "1.0.0",
            complexity: "O(1)",
            summary: "In an AOF, repeats a change that a series on another shard has caused.",
            arguments: &[
                KEY,
                Argument::string("other"),
                Argument::string("change").multiple(),
            ],
            ..Docs::PLAIN
        },
        run: Run::Shard(links::apply_logged),
        ..Command::PLAIN
    },
];
