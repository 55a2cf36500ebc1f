//! The state of lossless mode, parsed from CLUSTER INFO for the metrics and the dashboard.

use super::metric_names::Kind::{Counter, Gauge};
use super::metrics::Value::{Count, Number};
use super::metrics::{Metrics, word};
use slotwise_foundation::base::sort::ColdSort;

/// The most groups that get a series. Those with the fewest copies come first.
const GROUPS_MAX: usize = 64;
const FIELD_PREFIX: &str = "cluster_lossless_";
const METRIC_PREFIX: &str = "slotwise_lossless_";

/// The `cluster_lossless_*` fields of CLUSTER INFO, without that prefix.
#[derive(Debug)]
pub struct LosslessInfo<'a>(Vec<(&'a str, &'a str)>);

/// A primary with slots, and its in-sync set.
#[derive(Debug)]
pub struct GroupInfo<'a> {
    /// The primary's node ID.
    pub primary: &'a str,
    /// The number of its slots.
    pub slots: u64,
    /// The number of in-sync copies.
    pub copies: u64,
    /// The node IDs of the in-sync set, joined by `+`.
    pub in_sync: &'a str,
}

impl<'a> LosslessInfo<'a> {
    /// Finds the fields in a text that includes CLUSTER INFO.
    pub fn parse(info: &'a str) -> Self {
        let field = |line: &'a str| line.strip_prefix(FIELD_PREFIX)?.split_once(':');
        LosslessInfo(info.lines().filter_map(field).collect())
    }

    /// The lines of CLUSTER INFO that have these fields.
    pub fn lines_of(info: &str) -> String {
        let lines = info.split_inclusive('\n');
        lines.filter(|it| it.starts_with(FIELD_PREFIX)).collect()
    }

    /// The value of a field.
    pub fn text(&self, name: &str) -> Option<&'a str> {
        let found = self.0.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| *value)
    }

    /// The value of a numeric field.
    pub fn count(&self, name: &str) -> Option<u64> {
        self.text(name)?.parse().ok()
    }

    /// `off`, `starting` or `on`.
    pub fn state(&self) -> &'a str {
        self.text("state").unwrap_or("off")
    }

    /// The groups that have slots, those with the fewest copies first.
    pub fn groups(&self) -> Vec<GroupInfo<'a>> {
        let groups = self.0.iter().filter_map(|(name, value)| {
            name.strip_prefix("group")?;
            Some(GroupInfo {
                primary: word(value, "primary")?,
                slots: word(value, "slots")?.parse().ok()?,
                copies: word(value, "copies")?.parse().ok()?,
                in_sync: word(value, "in_sync")?,
            })
        });
        let mut groups: Vec<_> = groups.filter(|group| group.slots > 0).collect();
        groups.cold_sort_by_key(|group| group.copies);
        groups
    }

    /// Writes the metrics of a cluster node.
    pub(super) fn write_metrics(&self, metrics: &mut Metrics) {
        let mut put = |name, kind: &'static str, help, labels: &[(&str, &str)], value| {
            metrics.begin([METRIC_PREFIX, name], kind, [help, ""]);
            metrics.line("", labels, value);
        };
        let (state, reason) = (self.state(), self.text("reason"));
        let labels = [
            ("state", state),
            ("role", self.text("role").unwrap_or("none")),
            ("reason", reason.unwrap_or_default()),
        ];
        let help = "The state of lossless mode, as labels";
        put("info", Gauge.word(), help, &labels, Count(1));
        for (name, help, is_set) in [
            ("enabled", "Whether lossless mode is on", state == "on"),
            (
                "starting",
                "Whether lossless mode is configured but not on yet",
                state == "starting",
            ),
            (
                "unavailable",
                "Whether lossless mode is on and this node cannot serve its slots",
                state == "on" && reason.is_some(),
            ),
        ] {
            put(name, Gauge.word(), help, &[], Count(is_set.into()));
        }
        for (name, help) in [
            ("record_version", "Version of the membership record"),
            ("keepers", "Nodes that keep the membership record"),
            ("keepers_reachable", "Reachable keepers that can vote"),
            ("in_sync", "Whether this node is in its in-sync set"),
            ("groups", "Primaries with slots"),
            ("single_copy_groups", "Groups without an in-sync replica"),
        ] {
            if let Some(count) = self.count(name) {
                put(name, Gauge.word(), help, &[], Count(count));
            }
        }
        self.write_shared_metrics(metrics);
        let help = "In-sync copies per group, with the node IDs as labels";
        metrics.begin([METRIC_PREFIX, "group_copies"], Gauge.word(), [help, ""]);
        for group in self.groups().iter().take(GROUPS_MAX) {
            let labels = [("primary", group.primary), ("in_sync", group.in_sync)];
            metrics.line("", &labels, Count(group.copies));
        }
    }

    /// Writes the metrics that a member of a standalone group has too.
    pub(super) fn write_shared_metrics(&self, metrics: &mut Metrics) {
        let mut put = |name, kind: &'static str, help, value| {
            metrics.begin([METRIC_PREFIX, name], kind, [help, ""]);
            metrics.line("", &[], value);
        };
        for (name, help) in [
            ("survives_host_loss", "Whether any one host may fail"),
            ("survives_zone_loss", "Whether any one zone may fail"),
        ] {
            if let Some(count) = self.count(name) {
                put(name, Gauge.word(), help, Count(count));
            }
        }
        if let Some(health) = self.text("health") {
            let help = "Whether this node can do its job";
            put(
                "healthy",
                Gauge.word(),
                help,
                Count((health == "ok").into()),
            );
        }
        if let Some(count) = self.count("commits") {
            let help = "Batches of writes committed";
            put("commits_total", Counter.word(), help, Count(count));
        }
        for (field, name, kind, help) in [
            (
                "commit_usec",
                "commit_seconds_total",
                Counter,
                "Total commit latency",
            ),
            (
                "commit_p50_usec",
                "commit_p50_seconds",
                Gauge,
                "Median of the recent commit latencies",
            ),
            (
                "commit_p99_usec",
                "commit_p99_seconds",
                Gauge,
                "99th percentile of the recent commit latencies",
            ),
        ] {
            if let Some(us) = self.count(field) {
                put(name, kind.word(), help, Number(us as f64 / 1e6));
            }
        }
    }
}
