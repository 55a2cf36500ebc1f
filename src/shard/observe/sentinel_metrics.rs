//! The metrics that only a Sentinel has. Those that begin with `redis_` have the names and labels of redis_exporter.

use slotwise_sentinel::{PrimaryStatus, Status};

use super::metric_names::Kind::Gauge;
use super::metrics::Metrics;
use super::metrics::Value::Count;

/// A gauge with one series per primary: its name, its help text and its value.
type OfPrimary = (&'static str, &'static str, fn(&PrimaryStatus) -> u64);

const OF_PRIMARY: &[OfPrimary] = &[
    (
        "redis_sentinel_master_slaves",
        "Known replicas of the primary",
        |primary| primary.replicas as u64,
    ),
    (
        "redis_sentinel_master_ok_slaves",
        "Replicas of the primary that are not down",
        |primary| primary.replicas_up as u64,
    ),
    (
        "redis_sentinel_master_sentinels",
        "Known Sentinels of the primary, including this one",
        |primary| primary.sentinels as u64,
    ),
    (
        "redis_sentinel_master_ok_sentinels",
        "Sentinels of the primary that are not down",
        |primary| primary.sentinels_up as u64,
    ),
    (
        "redis_sentinel_master_config_epoch",
        "Configuration epoch of the primary, which rises with each failover",
        |primary| primary.config_epoch,
    ),
    (
        "redis_sentinel_master_setting_ckquorum",
        "Configured quorum",
        |primary| u64::from(primary.quorum),
    ),
    (
        "redis_sentinel_master_setting_down_after_milliseconds",
        "down-after-milliseconds",
        |primary| primary.down_after_ms as u64,
    ),
    (
        "redis_sentinel_master_setting_failover_timeout",
        "failover-timeout in milliseconds",
        |primary| primary.failover_timeout_ms as u64,
    ),
    (
        "redis_sentinel_master_setting_parallel_syncs",
        "parallel-syncs",
        |primary| primary.parallel_syncs as u64,
    ),
];

pub(super) fn write(metrics: &mut Metrics, status: &Status) {
    for (name, help, value) in [
        (
            "redis_sentinel_masters",
            "Monitored primaries",
            status.primaries.len(),
        ),
        (
            "redis_sentinel_tilt",
            "Whether the Sentinel is in TILT mode",
            usize::from(status.is_tilted),
        ),
        (
            "redis_sentinel_running_scripts",
            "Scripts that are running",
            status.running_scripts,
        ),
        (
            "redis_sentinel_scripts_queue_length",
            "Scripts in the queue",
            status.queued_scripts,
        ),
        (
            "slotwise_sentinel_config_save_status",
            "Whether the last save of the configuration file succeeded",
            usize::from(!status.is_unsaved),
        ),
    ] {
        metrics.put(name, Gauge, help, &[], Count(value as u64));
    }

    let (name, help) = ("redis_sentinel_master_status", "Whether the primary is up");
    metrics.begin([name, ""], Gauge.word(), [help, ""]);
    for primary in &status.primaries {
        let [address, name] = labels(primary);
        let labels = [address, name, ("master_status", primary.state)];
        metrics.line("", &labels, Count(u64::from(primary.state == "ok")));
    }

    let name = "redis_sentinel_master_ckquorum_status";
    let help = "Whether enough Sentinels are reachable for a failover";
    metrics.begin([name, ""], Gauge.word(), [help, ""]);
    for primary in &status.primaries {
        let [_, name] = labels(primary);
        let labels = [name, ("message", primary.quorum_message.as_str())];
        metrics.line("", &labels, Count(u64::from(primary.has_quorum)));
    }

    for (name, help, value) in OF_PRIMARY {
        metrics.begin([name, ""], Gauge.word(), [help, ""]);
        for primary in &status.primaries {
            metrics.line("", &labels(primary), Count(value(primary)));
        }
    }
}

fn labels(primary: &PrimaryStatus) -> [(&'static str, &str); 2] {
    [
        ("master_address", &primary.address),
        ("master_name", &primary.name),
    ]
}
