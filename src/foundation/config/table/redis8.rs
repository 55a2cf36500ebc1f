//! The directives that Redis 7.4 to 8.10 added to those of 7.2, and one that 7.0 dropped.
//! A pattern of CONFIG GET matches those that it matches in Redis 8.8.

use super::{INT_MAX, LONG_COUNT, LONG_MAX, base_name, refused};
use crate::config::directive::Change::{AtRunTime, Settled};
use crate::config::directive::Directive;
use crate::config::directive::Role::{self, Accepted, Honoured};
use crate::config::value::Kind;

const FIXED_ARRAYS: Role = Accepted("the layout of arrays is fixed");
pub(super) const ONE_CONNECTION: Role =
    Accepted("a full sync and the writes made during it always use one connection");

const NO_TEMPLATES: Role = Accepted("hash templates are loaded as ordinary hashes");
const BACKUP_DIRECTORY: Kind = Kind::Text {
    unset_when_empty: false,
    check: |name| match name {
        b"" | b"." | b".." => Err("backupdirname must name a subdirectory"),
        name => base_name(name, "backupdirname can't be a path, just a dirname"),
    },
};
const PRELOAD_FILE: Kind = Kind::Text {
    unset_when_empty: false,
    check: |value| match value.is_empty()
        || value.starts_with(b"aof:/")
        || value.starts_with(b"rdb:/")
    {
        true => Ok(()),
        false => Err("preload-file must be aof:PATH or rdb:PATH, with an absolute path"),
    },
};
const CLUSTER_QUERIES: Role = Accepted("cluster queries have their own protocol");

const fn hidden(name: &'static str, kind: Kind, default: &'static str, role: Role) -> Directive {
    Directive::new(name, None, kind, default, AtRunTime, role).hidden()
}

pub(super) const DIRECTIVES: &[Directive] = &[
    hidden("hash-min-template-entries", LONG_COUNT, "0", NO_TEMPLATES),
    hidden("hash-max-template-entries", LONG_COUNT, "0", NO_TEMPLATES),
    hidden(
        "hash-rdb-load-min-template-entries",
        LONG_COUNT,
        "0",
        NO_TEMPLATES,
    ),
    hidden(
        "hash-rdb-load-max-template-entries",
        LONG_COUNT,
        "0",
        NO_TEMPLATES,
    ),
    hidden(
        "hash-rdb-load-template-disassembly-threshold",
        LONG_COUNT,
        "0",
        NO_TEMPLATES,
    ),
    hidden("backupdirname", BACKUP_DIRECTORY, "backupdir", Honoured),
    hidden("backup-sealed-ttl", LONG_COUNT, "0", Honoured),
    Directive::new("preload-file", None, PRELOAD_FILE, "", Settled, Honoured).hidden(),
    hidden("ts-libmr-protocol", Kind::TEXT, "INTERNAL", CLUSTER_QUERIES),
    hidden(
        "gopher-enabled",
        Kind::YesNo,
        "no",
        refused("the Gopher protocol of Redis 6", "no"),
    ),
    hidden("ts-topology-events", Kind::YesNo, "yes", CLUSTER_QUERIES),
    Directive::new(
        "slowlog-entry-max-argc",
        None,
        Kind::Number(2, INT_MAX),
        "32",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "slowlog-entry-max-string-len",
        None,
        Kind::Number(1, i64::MAX),
        "128",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "key-memory-histograms",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Accepted("INFO keysizes reports lengths, not memory usage"),
    ),
    Directive::new(
        "lookahead",
        None,
        Kind::Number(1, INT_MAX),
        "16",
        AtRunTime,
        Accepted("each core prefetches the data for its pending requests"),
    ),
    Directive::new(
        "array-slice-size",
        None,
        Kind::Number(256, 65536),
        "4096",
        AtRunTime,
        FIXED_ARRAYS,
    ),
    Directive::new(
        "array-sparse-kmax",
        None,
        Kind::Number(0, 256),
        "10",
        AtRunTime,
        FIXED_ARRAYS,
    ),
    Directive::new(
        "array-sparse-kmin",
        None,
        Kind::Number(0, 256),
        "5",
        AtRunTime,
        FIXED_ARRAYS,
    ),
    Directive::new(
        "stream-idmp-duration",
        None,
        Kind::Number(1, 86_400),
        "100",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "stream-idmp-maxsize",
        None,
        Kind::Number(1, 10_000),
        "100",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "vset-force-single-threaded-execution",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Accepted("only a long VSIM leaves its shard, and it stays atomic"),
    ),
    Directive::new(
        "aof-load-corrupt-tail-max-size",
        None,
        Kind::Memory(0, LONG_MAX),
        "0",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "replica-full-sync-buffer-limit",
        None,
        Kind::Memory(0, LONG_MAX),
        "0",
        AtRunTime,
        ONE_CONNECTION,
    ),
    Directive::new(
        "cluster-compatibility-sample-ratio",
        None,
        Kind::Number(0, 100),
        "0",
        AtRunTime,
        Accepted("cluster compatibility is not sampled"),
    ),
    Directive::new(
        "cluster-slot-migration-handoff-max-lag-bytes",
        None,
        Kind::Memory(0, LONG_MAX),
        "1mb",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-slot-migration-write-pause-timeout",
        None,
        LONG_COUNT,
        "10000",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-slot-migration-max-archived-tasks",
        None,
        Kind::Number(1, INT_MAX),
        "32",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-slot-migration-sync-buffer-drain-timeout",
        None,
        LONG_COUNT,
        "60000",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "repl-rdb-channel",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        ONE_CONNECTION,
    )
    .hidden(),
    Directive::new(
        "lazyexpire-nested-arbitrary-keys",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "lua-enable-deprecated-api",
        Some("lua-enable-insecure-api"),
        Kind::YesNo,
        "no",
        AtRunTime,
        Accepted("scripts always have a restricted getfenv and setfenv, and never newproxy"),
    )
    .hidden(),
];
