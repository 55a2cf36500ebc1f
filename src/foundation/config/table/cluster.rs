//! The cluster, standalone groups, and TLS.

use super::{COUNT, PORT, only};
use crate::config::choice::{EndpointType, RebalanceMode, TlsAuthClients};
use crate::config::directive::Change::{AtRunTime, AtStart, Settled};
use crate::config::directive::Directive;
use crate::config::directive::Role::{Accepted, Honoured};
use crate::config::value::{Kind, Value};

/// Longest host name, with its end: RFC 1035 as Redis counts it.
const HOSTNAME_BYTES: usize = 256;
const HOSTNAME: Kind = Kind::Text {
    unset_when_empty: true,
    check: |name| match name {
        name if name.len() >= HOSTNAME_BYTES => Err("Hostnames must be less than 256 characters"),
        name if name
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.')) =>
        {
            Ok(())
        }
        _ => Err("Hostnames may only contain alphanumeric characters, hyphens or dots"),
    },
};
const NODE_NAME: Kind = Kind::Text {
    unset_when_empty: true,
    check: |name| {
        // Blanks, quotes and commas would corrupt nodes.conf.
        let bad = b"!#$%&()*+:;<>?@[]^{|}~,=\"'\\\x7f";
        if name.iter().any(|byte| *byte <= b' ' || bad.contains(byte)) {
            return Err("Announced human node name contained invalid character");
        }
        Ok(())
    },
};
const GROUP_NAME: Kind = Kind::Text {
    unset_when_empty: true,
    check: |name| {
        // These would corrupt the lines of INFO and Sentinel's events.
        let is_valid = |byte: &u8| byte.is_ascii_graphic() && !b",=".contains(byte);
        match name.len() < HOSTNAME_BYTES && name.iter().all(is_valid) {
            true => Ok(()),
            false => Err("a group name has up to 255 ASCII characters, and no space, ',' or '='"),
        }
    },
};
const TEXT: Kind = Kind::OPTIONAL_TEXT;

/// The code of `cluster-replica-no-failover if-empty`, which Valkey 9.2 adds.
const FAILOVER_UNLESS_EMPTY: u8 = 2;

pub(super) const DIRECTIVES: &[Directive] = &[
    // Standalone groups.
    Directive::new("group-name", None, GROUP_NAME, "", Settled, Honoured),
    Directive::new(
        "group-members",
        None,
        Kind::Addresses,
        "",
        AtRunTime,
        Honoured,
    ),
    Directive::new("group-sentinel-port", None, PORT, "0", Settled, Honoured),
    Directive::new(
        "group-sentinel-public",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    // Cluster.
    Directive::new(
        "cluster-enabled",
        None,
        Kind::YesNo,
        "no",
        AtStart,
        Honoured,
    ),
    Directive::new(
        "cluster-config-file",
        None,
        Kind::TEXT,
        "nodes.conf",
        AtStart,
        Honoured,
    ),
    Directive::new(
        "cluster-node-timeout",
        None,
        Kind::Number(0, i64::MAX),
        "15000",
        AtRunTime,
        Honoured,
    ),
    Directive::new("cluster-port", None, PORT, "0", AtStart, Honoured),
    Directive::new("cluster-announce-ip", None, TEXT, "", AtRunTime, Honoured),
    Directive::new(
        "cluster-announce-port",
        None,
        PORT,
        "0",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-announce-tls-port",
        None,
        PORT,
        "0",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-announce-bus-port",
        None,
        PORT,
        "0",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-announce-hostname",
        None,
        HOSTNAME,
        "",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-announce-human-nodename",
        None,
        NODE_NAME,
        "",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-preferred-endpoint-type",
        None,
        Kind::Choice(EndpointType::NAMES),
        "ip",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-replica-validity-factor",
        Some("cluster-slave-validity-factor"),
        COUNT,
        "10",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-migration-barrier",
        None,
        COUNT,
        "1",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-allow-replica-migration",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-require-full-coverage",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-replica-no-failover",
        Some("cluster-slave-no-failover"),
        Kind::Choice(&[("yes", 1), ("no", 0), ("if-empty", FAILOVER_UNLESS_EMPTY)]),
        "no",
        AtRunTime,
        only(
            |value| *value == Value::Choice(FAILOVER_UNLESS_EMPTY),
            "a failover that only empty replicas decline",
            "no",
        ),
    )
    .refused_in_cluster_only(),
    Directive::new(
        "cluster-lossless",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-lossless-timeout",
        None,
        Kind::Number(100, 60_000),
        "400",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-rebalance",
        None,
        Kind::Choice(RebalanceMode::NAMES),
        "off",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-rebalance-interval",
        None,
        Kind::Number(100, 86_400_000),
        "60000",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-rebalance-cpu-threshold",
        None,
        Kind::Number(0, 100),
        "50",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-allow-reads-when-down",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-allow-pubsubshard-when-down",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-bus-port-protected-mode",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-link-sendbuf-limit",
        None,
        Kind::Memory(0, u64::MAX),
        "0",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-slot-stats-enabled",
        None,
        Kind::SlotStats,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-maint-notifications",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "cluster-ping-interval",
        None,
        Kind::Number(0, i64::MAX),
        "0",
        AtRunTime,
        Honoured,
    )
    .hidden(),
    // TLS.
    Directive::new("tls-port", None, PORT, "0", AtRunTime, Honoured),
    Directive::new("tls-cluster", None, Kind::YesNo, "no", AtRunTime, Honoured),
    Directive::new(
        "tls-replication",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "tls-auth-clients",
        None,
        Kind::Choice(TlsAuthClients::NAMES),
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "tls-prefer-server-ciphers",
        None,
        Kind::YesNo,
        "no",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "tls-session-caching",
        None,
        Kind::YesNo,
        "yes",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "tls-session-cache-size",
        None,
        COUNT,
        "20480",
        AtRunTime,
        Honoured,
    ),
    Directive::new(
        "tls-session-cache-timeout",
        None,
        COUNT,
        "300",
        AtRunTime,
        Honoured,
    ),
    Directive::new("tls-cert-file", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new("tls-key-file", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new("tls-key-file-pass", None, TEXT, "", AtRunTime, Honoured).sensitive(),
    Directive::new("tls-client-cert-file", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new("tls-client-key-file", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new(
        "tls-client-key-file-pass",
        None,
        TEXT,
        "",
        AtRunTime,
        Honoured,
    )
    .sensitive(),
    Directive::new(
        "tls-dh-params-file",
        None,
        TEXT,
        "",
        AtRunTime,
        Accepted("DHE ciphers use OpenSSL's built-in parameters"),
    )
    .volatile(),
    Directive::new("tls-ca-cert-file", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new("tls-ca-cert-dir", None, TEXT, "", AtRunTime, Honoured).volatile(),
    Directive::new("tls-protocols", None, TEXT, "", AtRunTime, Honoured),
    Directive::new("tls-ciphers", None, TEXT, "", AtRunTime, Honoured),
    Directive::new("tls-ciphersuites", None, TEXT, "", AtRunTime, Honoured),
];
