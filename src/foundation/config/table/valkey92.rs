//! The directives that Valkey 9.2 adds. Those that tune Valkey's internals are accepted, and those that ask for a missing feature are
//! refused. A pattern of CONFIG GET matches none of them.

use super::{COUNT, UINT_MAX, only, refused};
use crate::config::directive::Change::{AtRunTime, Settled};
use crate::config::directive::Directive;
use crate::config::directive::Role::{self, Accepted};
use crate::config::value::{Kind, Value};

const TEXT: Kind = Kind::OPTIONAL_TEXT;

const NEVER_FORKS: Role = Accepted("snapshots and full syncs never fork");
const NO_HOT_KEY_DETECTION: Role =
    Accepted("it only matters with a hotkeys-top-k, which is refused");
const NO_SECOND_CERTIFICATE: Role =
    Accepted("it only matters with a tls-alt-cert-file, which is refused");

pub(super) const DIRECTIVES: &[Directive] = &[
    // Snapshots and replication.
    Directive::new(
        "forkless-infrastructure-enabled",
        None,
        Kind::YesNo,
        "no",
        Settled,
        NEVER_FORKS,
    )
    .hidden(),
    Directive::new(
        "forkless-policy",
        None,
        Kind::Choice(&[("require-fork", 0), ("prefer-forkless", 1)]),
        "require-fork",
        AtRunTime,
        NEVER_FORKS,
    )
    .hidden(),
    Directive::new(
        "bgsave-default-method",
        None,
        Kind::Choice(&[("fork", 0), ("forkless", 1)]),
        "fork",
        AtRunTime,
        NEVER_FORKS,
    )
    .hidden(),
    Directive::new(
        "repl-compression",
        None,
        Kind::Choice(&[("no", 0), ("yes", 1), ("lz4", 2), ("zstd", 3)]),
        "no",
        AtRunTime,
        only(
            |value| *value != Value::Choice(0),
            "compression of the replication stream",
            "no",
        ),
    )
    .hidden(),
    // Clients.
    Directive::new(
        "priority-preemptive-poll-interval-us",
        None,
        COUNT,
        "2000",
        AtRunTime,
        Accepted("the cluster bus and the links to replicas have a thread of their own"),
    )
    .hidden(),
    Directive::new(
        "priority-subnets",
        None,
        TEXT,
        "",
        AtRunTime,
        Accepted("all clients have the same priority"),
    )
    .hidden(),
    Directive::new(
        "maxclients-reserved",
        None,
        Kind::Number(0, UINT_MAX),
        "0",
        AtRunTime,
        refused("connections that are reserved for priority-subnets", "0"),
    )
    .hidden(),
    Directive::new(
        "maxmemory-scripts",
        None,
        Kind::MemoryOrPercent,
        "0",
        AtRunTime,
        Accepted("the scripts of EVAL are limited by their number"),
    )
    .hidden(),
    Directive::new(
        "hotkeys-top-k",
        None,
        Kind::Number(0, 1000),
        "0",
        AtRunTime,
        refused("hot key detection without HOTKEYS START", "0"),
    )
    .hidden(),
    Directive::new(
        "hotkeys-sampling-percentage",
        None,
        Kind::Number(1, 100),
        "1",
        AtRunTime,
        NO_HOT_KEY_DETECTION,
    )
    .hidden(),
    Directive::new(
        "hotkeys-window-seconds",
        None,
        Kind::Number(1, 300),
        "1",
        AtRunTime,
        NO_HOT_KEY_DETECTION,
    )
    .hidden(),
    // Cluster and TLS.
    Directive::new(
        "cluster-replica-priority",
        None,
        COUNT,
        "0",
        AtRunTime,
        refused("priorities among the replicas of a cluster node", "0"),
    )
    .refused_in_cluster_only()
    .hidden(),
    Directive::new(
        "tls-alt-cert-file",
        None,
        TEXT,
        "",
        AtRunTime,
        refused("a second server certificate", ""),
    )
    .hidden(),
    Directive::new(
        "tls-alt-key-file",
        None,
        TEXT,
        "",
        AtRunTime,
        NO_SECOND_CERTIFICATE,
    )
    .hidden(),
    Directive::new(
        "tls-alt-key-file-pass",
        None,
        TEXT,
        "",
        AtRunTime,
        NO_SECOND_CERTIFICATE,
    )
    .sensitive()
    .hidden(),
];
