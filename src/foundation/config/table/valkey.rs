//! What a valkey.conf of 9.1 has beside the directives of Redis 7.2. A pattern of CONFIG GET matches only those that Redis 8.8 has too.

use core::net::{Ipv4Addr, Ipv6Addr};

use super::redis8::ONE_CONNECTION;
use super::{COUNT, INT_MAX, LONG_COUNT, PORT, only, refused};
use crate::config::choice::{LogFormat, LogTimestampFormat, TlsAuthClientsUser};
use crate::config::directive::Change::{AtRunTime, Settled};
use crate::config::directive::Directive;
use crate::config::directive::Role::{self, Accepted, Honoured};
use crate::config::value::{Kind, Value};

const TEXT: Kind = Kind::OPTIONAL_TEXT;
const IPV4: Kind = Kind::Text {
    unset_when_empty: true,
    check: |text| check_address::<Ipv4Addr>(text, "Invalid IPv4 address"),
};
const IPV6: Kind = Kind::Text {
    unset_when_empty: true,
    check: |text| check_address::<Ipv6Addr>(text, "Invalid IPv6 address"),
};

fn check_address<A: std::str::FromStr>(
    text: &[u8],
    error: &'static str,
) -> Result<(), &'static str> {
    let is_valid =
        std::str::from_utf8(text).is_ok_and(|text| text.is_empty() || text.parse::<A>().is_ok());
    is_valid.then_some(()).ok_or(error)
}

const OWN_CORE: Role =
    Accepted("a dedicated thread accepts connections, so a burst of them delays no client");
const FOR_DEBUGGING: Role = Accepted("it exists to debug Valkey itself");
const PLAIN_TCP: Role = Accepted("connections are plain TCP, which Multipath TCP falls back to");
const WHOLE_REPLIES: Role = Accepted("each core sends the replies of its own connections");
const NO_RDMA: Role = Accepted("it only matters with an rdma-port, which is refused");

pub(super) const DIRECTIVES: &[Directive] = &[
    Directive::new("unixsocketgroup", None, TEXT, "", Settled, Honoured).hidden(),
    Directive::new(
        "max-new-connections-per-cycle",
        None,
        Kind::Number(1, 1000),
        "10",
        AtRunTime,
        OWN_CORE,
    ),
    Directive::new(
        "max-new-tls-connections-per-cycle",
        None,
        Kind::Number(1, 1000),
        "1",
        AtRunTime,
        OWN_CORE,
    ),
    Directive::new(
        "client-default-resp",
        None,
        Kind::Number(2, 3),
        "2",
        Settled,
        only(
            |value| matches!(value, Value::Number(3)),
            "RESP3 as the default protocol",
            "2",
        ),
    )
    .hidden(),
    Directive::new(
        "rdma-port",
        None,
        PORT,
        "0",
        AtRunTime,
        refused("RDMA", "0"),
    )
    .hidden(),
    Directive::new("rdma-bind", None, Kind::Addresses, "", AtRunTime, NO_RDMA).hidden(),
    Directive::new(
        "rdma-rx-size",
        None,
        Kind::Memory(64 << 10, 16 << 20),
        "1mb",
        Settled,
        NO_RDMA,
    )
    .hidden(),
    Directive::new(
        "rdma-completion-vector",
        None,
        Kind::Number(-1, 1024),
        "-1",
        Settled,
        NO_RDMA,
    )
    .hidden(),
    Directive::new(
        "events-per-io-thread",
        None,
        COUNT,
        "2",
        AtRunTime,
        Accepted("every shard serves its own connections"),
    )
    .hidden(),
    Directive::new(
        "prefetch-batch-max-size",
        None,
        Kind::Number(0, 128),
        "16",
        AtRunTime,
        Accepted("each core prefetches the data for its pending requests"),
    )
    .hidden(),
    Directive::new(
        "extended-redis-compatibility",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Accepted("the server always identifies itself as Redis"),
    )
    .hidden(),
    Directive::new(
        "availability-zone",
        None,
        Kind::TEXT,
        "",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    // Log.
    Directive::new(
        "hide-user-data-from-log",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "log-format",
        None,
        Kind::Choice(LogFormat::NAMES),
        "legacy",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "log-timestamp-format",
        None,
        Kind::Choice(LogTimestampFormat::NAMES),
        "legacy",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "commandlog-request-larger-than",
        None,
        Kind::MemoryOrUnlimited,
        "1048576",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "commandlog-large-request-max-len",
        None,
        LONG_COUNT,
        "128",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "commandlog-reply-larger-than",
        None,
        Kind::MemoryOrUnlimited,
        "1048576",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "commandlog-large-reply-max-len",
        None,
        LONG_COUNT,
        "128",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "active-defrag-cycle-us",
        None,
        Kind::Number(0, 100_000),
        "500",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    // Replication and cluster.
    Directive::new(
        "cluster-message-gossip-perc",
        None,
        Kind::Number(1, 100),
        "10",
        AtRunTime,
        Accepted("each packet gossips about a tenth of the nodes"),
    )
    .hidden(),
    Directive::new(
        "dual-channel-replication-enabled",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        ONE_CONNECTION,
    )
    .hidden(),
    Directive::new(
        "import-mode",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        refused("an import mode, in which keys do not expire", "no"),
    )
    .hidden(),
    Directive::new(
        "cluster-blacklist-ttl",
        None,
        LONG_COUNT,
        "60",
        AtRunTime,
        only(
            |value| !matches!(value, Value::Number(60)),
            "a CLUSTER FORGET ban other than 60 seconds",
            "60",
        ),
    )
    .refused_in_cluster_only()
    .hidden(),
    Directive::new(
        "cluster-manual-failover-timeout",
        None,
        Kind::Number(1, INT_MAX),
        "5000",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-announce-client-ipv4",
        None,
        IPV4,
        "",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-announce-client-ipv6",
        None,
        IPV6,
        "",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-announce-client-port",
        None,
        PORT,
        "0",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-announce-client-tls-port",
        None,
        PORT,
        "0",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-databases",
        None,
        Kind::Number(1, INT_MAX),
        "1",
        Settled,
        only(
            |value| !matches!(value, Value::Number(1)),
            "more than one database in a cluster",
            "1",
        ),
    )
    .refused_in_cluster_only()
    .hidden(),
    Directive::new(
        "cluster-slot-migration-log-max-len",
        None,
        LONG_COUNT,
        "1000",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "slot-migration-max-failover-repl-bytes",
        None,
        Kind::MemoryOrUnlimited,
        "0",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    Directive::new(
        "cluster-config-save-behavior",
        None,
        Kind::Choice(&[("sync", 0), ("best-effort", 1)]),
        "sync",
        AtRunTime,
        Accepted("nodes.conf is always synced to disk before a change takes effect"),
    )
    .hidden(),
    Directive::new(
        "hash-seed",
        None,
        TEXT,
        "",
        Settled,
        Accepted("the hash seed is chosen at startup, and the order of SCAN does not depend on it"),
    )
    .hidden(),
    Directive::new(
        "tls-auto-reload-interval",
        None,
        COUNT,
        "0",
        AtRunTime,
        Accepted("certificates are reloaded within a second after their files change"),
    )
    .hidden(),
    Directive::new("mptcp", None, Kind::YesNo, "no", Settled, PLAIN_TCP).hidden(),
    Directive::new("repl-mptcp", None, Kind::YesNo, "no", Settled, PLAIN_TCP).hidden(),
    Directive::new(
        "tls-auth-clients-user",
        None,
        Kind::Choice(TlsAuthClientsUser::NAMES),
        "off",
        AtRunTime,
        only(
            |value| *value == Value::Choice(TlsAuthClientsUser::Uri as u8),
            "authentication by the URI of a certificate",
            "CN",
        ),
    ),
    // Snapshots and replies.
    Directive::new(
        "rdb-version-check",
        None,
        Kind::Choice(&[("strict", 0), ("relaxed", 1)]),
        "strict",
        AtRunTime,
        Accepted("an RDB file of an unknown version is always refused"),
    )
    .hidden(),
    Directive::new(
        "min-io-threads-avoid-copy-reply",
        None,
        COUNT,
        "7",
        AtRunTime,
        WHOLE_REPLIES,
    )
    .hidden(),
    Directive::new(
        "min-string-size-avoid-copy-reply",
        None,
        COUNT,
        "16384",
        AtRunTime,
        WHOLE_REPLIES,
    )
    .hidden(),
    Directive::new(
        "min-string-size-avoid-copy-reply-threaded",
        None,
        COUNT,
        "65536",
        AtRunTime,
        WHOLE_REPLIES,
    )
    .hidden(),
    // For tests of Valkey itself.
    Directive::new(
        "io-threads-always-active",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        FOR_DEBUGGING,
    )
    .hidden(),
    Directive::new(
        "debug-context",
        None,
        Kind::TEXT,
        "",
        AtRunTime,
        FOR_DEBUGGING,
    )
    .hidden(),
    Directive::new(
        "enable-debug-assert",
        None,
        Kind::YesNo,
        "no",
        Settled,
        FOR_DEBUGGING,
    )
    .hidden(),
    Directive::new("req-res-logfile", None, TEXT, "", Settled, FOR_DEBUGGING).hidden(),
];
