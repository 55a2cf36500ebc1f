//! The defaults and limits of search.

use super::{COUNT, LONG_COUNT, UINT_MAX, refused};
use crate::config::Scorer;
use crate::config::choice::{OnOom, OnTimeout};
use crate::config::directive::Change::{AtRunTime, Settled};
use crate::config::directive::Directive;
use crate::config::directive::Role::{Accepted, Honoured};
use crate::config::value::Kind;

const POSITIVE: Kind = Kind::Number(1, i64::MAX);
const THREADS: &str = "queries and indexing run on the cores of all shards";
const GARBAGE: &str = "deleted documents leave no garbage in an index";
const BACKFILL: &str = "a backfill yields to requests, and pauses while memory is full";
const CLUSTER: &str =
    "queries across a cluster manage their own connections and follow slot migrations";
const EXPIRY: &str = "queries never see expired keys or fields";
const TUNING: &str = "indexes and queries have no such setting";

const fn honored(name: &'static str, kind: Kind, default: &'static str) -> Directive {
    Directive::new(name, None, kind, default, AtRunTime, Honoured)
}

const fn ignored(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    reason: &'static str,
) -> Directive {
    Directive::new(name, None, kind, default, AtRunTime, Accepted(reason)).hidden()
}

const fn missing(name: &'static str, feature: &'static str) -> Directive {
    Directive::new(
        name,
        None,
        Kind::OPTIONAL_TEXT,
        "",
        Settled,
        refused(feature, "\"\""),
    )
    .hidden()
}

pub(super) const DIRECTIVES: &[Directive] = &[
    honored("search-default-dialect", Kind::Number(1, 4), "1"),
    honored("search-timeout", LONG_COUNT, "500"),
    honored(
        "search-on-timeout",
        Kind::Choice(OnTimeout::NAMES),
        "return",
    ),
    honored("search-max-search-results", LONG_COUNT, "1000000"),
    honored("search-max-aggregate-results", LONG_COUNT, "2147483648"),
    honored(
        "search-max-aggregate-groups",
        Kind::Number(1, 1 << 26),
        "67108864",
    ),
    honored("search-min-prefix", POSITIVE, "2"),
    honored("search-max-prefix-expansions", POSITIVE, "200"),
    honored("search-min-stem-len", Kind::Number(2, UINT_MAX), "4"),
    honored("search-bm25std-tanh-factor", Kind::Number(1, 10_000), "4"),
    honored("search-cursor-read-size", POSITIVE, "1000"),
    honored("search-cursor-max-idle", POSITIVE, "300000"),
    honored("search-index-cursor-limit", LONG_COUNT, "128"),
    honored("search-min-phonetic-term-len", POSITIVE, "3"),
    honored("search-multi-text-slop", Kind::Number(0, UINT_MAX), "100"),
    honored(
        "search-default-scorer",
        Kind::Choice(Scorer::NAMES),
        "BM25STD",
    ),
    honored("search-on-oom", Kind::Choice(OnOom::NAMES), "return"),
    missing("search-ext-load", "search extensions"),
    missing("search-friso-ini", "custom dictionaries for Chinese"),
    ignored("search-workers", COUNT, "0", THREADS),
    ignored("search-min-operation-workers", COUNT, "4", THREADS),
    ignored("search-threads", COUNT, "20", THREADS),
    ignored("search-io-threads", COUNT, "1", THREADS),
    ignored("search-no-gc", Kind::YesNo, "no", GARBAGE),
    ignored("search-gc-scan-size", LONG_COUNT, "100", GARBAGE),
    ignored("search-fork-gc-run-interval", LONG_COUNT, "30", GARBAGE),
    ignored("search-fork-gc-retry-interval", LONG_COUNT, "5", GARBAGE),
    ignored("search-fork-gc-clean-threshold", LONG_COUNT, "100", GARBAGE),
    ignored(
        "search-tiered-hnsw-buffer-limit",
        LONG_COUNT,
        "1024",
        TUNING,
    ),
    ignored("search-union-iterator-heap", LONG_COUNT, "20", TUNING),
    ignored("search-vss-max-resize", LONG_COUNT, "0", TUNING),
    ignored("search-enable-unstable-features", Kind::YesNo, "no", TUNING),
    Directive::new(
        "search-max-doctablesize",
        None,
        POSITIVE,
        "1000000",
        Settled,
        Accepted(TUNING),
    )
    .hidden(),
    ignored(
        "search-workers-priority-bias-threshold",
        LONG_COUNT,
        "1",
        THREADS,
    ),
    ignored(
        "search-_free-resource-on-thread",
        Kind::YesNo,
        "yes",
        THREADS,
    ),
    ignored(
        "search-_fallback-to-main-thread-when-block-client-unavailable",
        Kind::YesNo,
        "yes",
        THREADS,
    ),
    ignored("search-fork-gc-sleep-before-exit", LONG_COUNT, "0", GARBAGE),
    ignored("search-bg-index-sleep-gap", LONG_COUNT, "100", BACKFILL),
    ignored(
        "search-bg-index-sleep-duration-us",
        LONG_COUNT,
        "1",
        BACKFILL,
    ),
    ignored(
        "search-indexer-yield-every-ops",
        LONG_COUNT,
        "1000",
        BACKFILL,
    ),
    ignored("search-_bg-index-mem-pct-thr", LONG_COUNT, "100", BACKFILL),
    ignored("search-_bg-index-oom-pause-time", LONG_COUNT, "0", BACKFILL),
    ignored("search-conn-per-shard", LONG_COUNT, "0", CLUSTER),
    ignored("search-connect-timeout", LONG_COUNT, "10000", CLUSTER),
    ignored("search-cursor-reply-threshold", LONG_COUNT, "1", CLUSTER),
    ignored(
        "search-topology-validation-timeout",
        LONG_COUNT,
        "30000",
        CLUSTER,
    ),
    ignored("search-_min-trim-delay-ms", LONG_COUNT, "2000", CLUSTER),
    ignored("search-_max-trim-delay-ms", LONG_COUNT, "5000", CLUSTER),
    ignored(
        "search-_trimming-state-check-delay-ms",
        LONG_COUNT,
        "100",
        CLUSTER,
    ),
    ignored("search-monitor-expiration", Kind::YesNo, "yes", EXPIRY),
    ignored(
        "search-disk-buffer-percentage",
        Kind::Number(0, 100),
        "20",
        TUNING,
    ),
    ignored("search-disk-drop-read-cache", Kind::YesNo, "no", TUNING),
    ignored("search-disk-use-direct-reads", Kind::YesNo, "no", TUNING),
    ignored(
        "search-disk-max-open-files",
        Kind::Number(-1, i32::MAX as i64),
        "-1",
        TUNING,
    ),
    ignored(
        "search-_max-foreground-timeout-limit",
        LONG_COUNT,
        "60000",
        THREADS,
    ),
    ignored("search-no-mem-pools", Kind::YesNo, "no", TUNING),
    ignored("search-partial-indexed-docs", Kind::YesNo, "no", TUNING),
    ignored("search-raw-docid-encoding", Kind::YesNo, "no", TUNING),
    ignored("search-_info-on-zero-indexes", Kind::YesNo, "no", TUNING),
    ignored("search-_numeric-compress", Kind::YesNo, "no", TUNING),
    ignored("search-_numeric-ranges-parents", LONG_COUNT, "0", TUNING),
    ignored("search-_print-profile-clock", Kind::YesNo, "yes", TUNING),
    ignored(
        "search-_prioritize-intersect-union-children",
        Kind::YesNo,
        "no",
        TUNING,
    ),
    ignored("search-_simulate-in-flex", Kind::YesNo, "no", TUNING),
];
