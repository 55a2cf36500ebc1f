//! Metrics for Prometheus, with the names and labels of the widely used Redis exporter, so that dashboards and alerts
//! made for it work. Metrics that the exporter does not have begin with `slotwise_`.
//!
//! As in that exporter they are made from the text of INFO, so both show the same numbers. The bounds below limit how
//! many series user data can add.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt::Write;

use super::request_latency::{BOUNDS_US, STAGES};
use slotwise_foundation::base::sort::ColdSort;

use super::cluster::ClusterView;
use super::execution::LISTED_MAX;
use super::group::GroupStatus;
use super::lossless::LosslessInfo;
use super::metric_names::Kind::{Counter, Gauge};
use super::metric_names::{FIELDS, Field, Kind, NEWER_FIELDS, OF_PRIMARY, OF_SHARD, OWN_FIELDS};
use super::paths::{ExclusiveCause, Path};
use super::sentinel_metrics;

/// Series at most.
const SERIES_MAX: usize = 2000;
/// Commands that get series of their own, as far as there is room: the busiest ones.
const COMMANDS_MAX: usize = 100;
/// Series of one command: counters, sum, and percentiles, of which `latency-tracking-info-percentiles` may name more.
const COMMAND_SERIES: usize = 6;
/// Commands that get a histogram too, if there is room for many commands beside them.
const HISTOGRAMS_MAX: usize = 10;
/// The upper bounds of the buckets in microseconds. With the last bucket, sum and count a histogram has three series more.
const BUCKETS_US: [u64; 11] = [
    1, 4, 16, 64, 256, 1_024, 4_096, 16_384, 65_536, 262_144, 1_048_576,
];
const HISTOGRAM_SERIES: usize = BUCKETS_US.len() + 3;
/// Shards that get series of their own.
const SHARDS_MAX: usize = 128;
/// Databases, kinds of errors, and replicas that do.
const DATABASES_MAX: usize = 64;
const DATABASES_USUAL: u32 = 16;
const ERRORS_MAX: usize = 64;
const REPLICAS_MAX: usize = 64;

/// Capacity of the text at first: enough for all series, so that it does not grow while it is written.
const TEXT_BYTES: usize = 160 << 10;

/// Values that INFO does not have.
#[derive(Clone, Copy, Debug, Default)]
pub struct Beside<'a> {
    /// Entries in the slow log.
    pub slow_commands: u64,
    /// The id of the newest entry.
    pub slow_last_id: u64,
    /// How long that command took, in microseconds.
    pub slow_last_us: u64,
    /// `databases`.
    pub databases: u32,
    /// The state of the cluster.
    pub cluster: Option<&'a ClusterView>,
    /// The state of a standalone group.
    pub group: Option<&'a GroupStatus>,
    /// The state of a Sentinel.
    pub sentinel: Option<&'a slotwise_sentinel::Status>,
}

/// The two exposition formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// The text format that all versions of Prometheus read. As in the exporter, `quantile` labels are percentages.
    Plain,
    /// OpenMetrics: counters are declared without `_total`, quantiles are between 0 and 1, and `# EOF` is the last line.
    Open,
}

/// A value as it goes into the text.
#[derive(Clone, Copy)]
pub(super) enum Value<'a> {
    /// Already a number in text.
    Text(&'a str),
    Count(u64),
    Number(f64),
}

use Value::{Count, Number, Text};

/// The text of all metrics, written from front to back: the lines of one name follow each other.
pub(super) struct Metrics {
    form: Form,
    text: String,
    series: usize,
    /// The present metric's name, its type and its help text.
    name: String,
    kind: &'static str,
    help: String,
    /// The present metric has no line yet.
    is_new: bool,
}

impl Metrics {
    fn new(form: Form) -> Self {
        Metrics {
            form,
            text: String::with_capacity(TEXT_BYTES),
            series: 0,
            name: String::new(),
            kind: "",
            help: String::new(),
            is_new: false,
        }
    }

    /// Goes on to another metric. Its name and its help text come in two parts, which are joined.
    pub fn begin(&mut self, name: [&str; 2], kind: &'static str, help: [&str; 2]) {
        self.name.clear();
        self.name.extend(name);
        self.help.clear();
        self.help.extend(help);
        self.kind = kind;
        self.is_new = true;
    }

    /// Declares the present metric, which then has a line at least.
    fn declare(&mut self) {
        let name = match (self.form, self.kind) {
            (Form::Open, "counter") => self.name.trim_end_matches("_total"),
            _ => self.name.as_str(),
        };
        for piece in [
            "# HELP ",
            name,
            " ",
            self.help.as_str(),
            "\n# TYPE ",
            name,
            " ",
            self.kind,
            "\n",
        ] {
            self.text.push_str(piece);
        }
        self.is_new = false;
    }

    /// A line of the present metric.
    pub fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: Value<'_>) {
        if self.is_new {
            self.declare();
        }
        self.series += 1;
        self.text.push_str(&self.name);
        self.text.push_str(suffix);
        let mut before = '{';
        for (label, text) in labels {
            self.text.push(before);
            self.text.push_str(label);
            self.text.push_str("=\"");
            push_escaped(&mut self.text, text);
            self.text.push('"');
            before = ',';
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        self.text.push(' ');
        match value {
            Text(text) => self.text.push_str(text),
            Count(count) => self.text.push_str(itoa::Buffer::new().format(count)),
            Number(number) => {
                // Writing to a String cannot fail.
                let _ = write!(self.text, "{number}");
            }
        }
        self.text.push('\n');
    }

    /// A metric of one line.
    pub fn put(
        &mut self,
        name: &str,
        kind: Kind,
        help: &str,
        labels: &[(&str, &str)],
        value: Value<'_>,
    ) {
        self.begin([name, ""], kind.word(), [help, ""]);
        self.line("", labels, value);
    }

    fn finish(mut self) -> String {
        if self.form == Form::Open {
            self.text.push_str("# EOF\n");
        }
        self.text
    }
}

/// Appends the text of a label, escaped as the format requires.
fn push_escaped(text: &mut String, label: &str) {
    if !label
        .bytes()
        .any(|byte| matches!(byte, b'\\' | b'"' | b'\n'))
    {
        return text.push_str(label);
    }
    for one in label.chars() {
        match one {
            '\\' => text.push_str("\\\\"),
            '"' => text.push_str("\\\""),
            '\n' => text.push_str("\\n"),
            _ => text.push(one),
        }
    }
}

/// A value of INFO as a metric's: durations become seconds where its name says so, and words for good and bad 1 and 0.
fn value<'a>(field: &str, metric: &str, text: &'a str) -> Option<Value<'a>> {
    match text {
        "ok" | "up" => Some(Text("1")),
        "err" | "down" | "fail" => Some(Text("0")),
        _ => {
            text.parse::<f64>().ok()?;
            let is_in_seconds = metric.contains("seconds");
            Some(in_seconds(
                text,
                if is_in_seconds { unit(field) } else { 1.0 },
            ))
        }
    }
}

/// How many of a field's units make a second; 1 for fields that are no duration.
fn unit(name: &str) -> f64 {
    if name.ends_with("_usec") || name == "eventloop_duration_aof_sum" {
        1e6
    } else if name.ends_with("_milliseconds") || name == "search_total_query_execution_time_ms" {
        1e3
    } else {
        1.0
    }
}

/// Converts a number to seconds; `unit` of its units make one.
fn in_seconds(text: &str, unit: f64) -> Value<'_> {
    if unit == 1.0 {
        Text(text)
    } else {
        Number(text.parse::<f64>().unwrap_or(0.0) / unit)
    }
}

/// `a=1,b=2` as pairs.
fn pairs(value: &str) -> impl Iterator<Item = (&str, &str)> {
    value.split(',').filter_map(|pair| pair.split_once('='))
}

/// What stands under `name` in `a=1,b=2`.
pub(super) fn word<'a>(value: &'a str, name: &str) -> Option<&'a str> {
    let found = pairs(value).find(|(known, _)| *known == name);
    found.map(|(_, value)| value)
}

/// The number under `name` in `a=1,b=2`, as text: 0 if there is none, since a replica's address may say anything.
fn part<'a>(value: &'a str, name: &str) -> &'a str {
    let found = word(value, name).filter(|text| text.parse::<f64>().is_ok());
    found.unwrap_or("0")
}

/// The lines of INFO by what they are about: the text behind each name.
#[derive(Default)]
struct Info<'a> {
    fields: HashMap<&'a str, &'a str>,
    commands: Vec<(&'a str, &'a str)>,
    /// Percentiles of durations by command.
    percentiles: HashMap<&'a str, &'a str>,
    errors: Vec<(&'a str, &'a str)>,
    databases: Vec<(&'a str, &'a str)>,
    replicas: Vec<&'a str>,
    shards: Vec<(&'a str, &'a str)>,
    cross_shard_commands: Vec<(&'a str, &'a str)>,
    cross_shard_scripts: Vec<(&'a str, &'a str)>,
}

impl<'a> Info<'a> {
    fn read(text: &'a str) -> Info<'a> {
        let mut info = Info::default();
        for line in text.lines() {
            let Some((name, value)) = line.trim_end().split_once(':') else {
                continue;
            };
            let number_after = |word| {
                let number = name.strip_prefix(word)?;
                let is_number = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
                (!number.is_empty() && is_number(number)).then_some(number)
            };
            if let Some(command) = name.strip_prefix("cmdstat_") {
                info.commands.push((command, value));
            } else if let Some(command) = name.strip_prefix("latency_percentiles_usec_") {
                info.percentiles.insert(command, value);
            } else if let Some(code) = name.strip_prefix("errorstat_") {
                info.errors.push((code, value));
            } else if let Some(command) = name.strip_prefix("cross_shard_cmd_") {
                info.cross_shard_commands.push((command, value));
            } else if let Some(script) = name.strip_prefix("cross_shard_script_") {
                info.cross_shard_scripts.push((script, value));
            } else if let Some(shard) = number_after("shard") {
                info.shards.push((shard, value));
            } else if number_after("slave").is_some() {
                info.replicas.push(value);
            } else if number_after("db").is_some() {
                info.databases.push((name, value));
            } else {
                info.fields.insert(name, value);
            }
        }
        info
    }

    fn text(&self, name: &str) -> &'a str {
        self.fields.get(name).copied().unwrap_or_default()
    }
}

/// The metrics of a server: `info` is the text of all sections and of CLUSTER INFO. `durations` gives for a command how many of its
/// calls took at most so many microseconds, in ascending order.
pub fn render(
    info: &str,
    beside: &Beside<'_>,
    now_s: f64,
    form: Form,
    durations: impl Fn(&str) -> Vec<(u64, u64)>,
) -> String {
    let lossless = LosslessInfo::parse(info);
    let info = Info::read(info);
    let mut metrics = Metrics::new(form);
    let mut plain = |fields: &[Field], maker: &str, labels: &[(&str, &str)]| {
        for (field, metric, kind) in fields {
            let text = info.fields.get(field);
            if let Some(value) = text.and_then(|text| value(field, metric, text)) {
                metrics.begin([maker, metric], kind.word(), [field, " of INFO"]);
                metrics.line("", labels, value);
            }
        }
    };
    plain(FIELDS, "redis_", &[]);
    plain(NEWER_FIELDS, "redis_", &[]);
    plain(OWN_FIELDS, "slotwise_", &[]);
    let of_primary = [
        ("master_host", info.text("master_host")),
        ("master_port", info.text("master_port")),
        ("read_only", info.text("slave_read_only")),
    ];
    if !info.text("master_host").is_empty() {
        plain(OF_PRIMARY, "redis_", &of_primary[..2]);
        let help = "The primary of this replica, as labels";
        metrics.put("redis_slave_info", Gauge, help, &of_primary, Count(1));
    }
    metrics.put("redis_up", Gauge, "Whether the server is up", &[], Count(1));
    let uptime: f64 = info.text("uptime_in_seconds").parse().unwrap_or(0.0);
    let help = "Server start time in Unix seconds";
    let started = Number((now_s - uptime).floor());
    metrics.put("redis_start_time_seconds", Gauge, help, &[], started);
    let names = [
        "maxmemory_policy",
        "os",
        "process_id",
        "redis_build_id",
        "redis_mode",
        "redis_version",
        "role",
        "run_id",
        "tcp_port",
    ];
    let labels = names.map(|name| (name, info.text(name)));
    let help = "Server information, as labels";
    metrics.put("redis_instance_info", Gauge, help, &labels, Count(1));
    let (name, help) = (
        "redis_exporter_last_scrape_error",
        "Whether the last scrape failed",
    );
    metrics.put(name, Gauge, help, &[("err", "")], Count(0));
    if let Some(status) = beside.sentinel {
        sentinel_metrics::write(&mut metrics, status);
        return metrics.finish();
    }
    let help = "Always 1: each shard does its own network I/O";
    metrics.put("redis_config_io_threads", Gauge, help, &[], Count(1));
    let maxmemory = value("maxmemory", "", info.text("maxmemory")).unwrap_or(Count(0));
    metrics.put("redis_config_maxmemory", Gauge, "maxmemory", &[], maxmemory);
    slow_log(&mut metrics, beside);
    keyspace(&mut metrics, &info, beside.databases);
    let help = "Error replies by error code";
    metrics.begin(["redis_errors_total", ""], Counter.word(), [help, ""]);
    for (code, value) in info.errors.iter().take(ERRORS_MAX) {
        metrics.line("", &[("err", code)], Text(part(value, "count")));
    }
    replicas(&mut metrics, &info);
    if info.fields.contains_key("cluster_state") {
        lossless.write_metrics(&mut metrics);
    }
    if let Some(cluster) = beside.cluster {
        cluster.write_metrics(&mut metrics);
    }
    if let Some(group) = beside.group {
        group.write_metrics(&mut metrics);
        lossless.write_shared_metrics(&mut metrics);
    }
    shards(&mut metrics, &info);
    execution(&mut metrics, &info);
    request_latency(&mut metrics, &info);
    commands(&mut metrics, &info, durations); // last: they get the room that is left
    metrics.finish()
}

fn slow_log(metrics: &mut Metrics, beside: &Beside<'_>) {
    for (name, help, value) in [
        (
            "redis_slowlog_length",
            "Entries in the slow log",
            Count(beside.slow_commands),
        ),
        (
            "redis_slowlog_last_id",
            "ID of the newest slow log entry",
            Count(beside.slow_last_id),
        ),
        (
            "redis_last_slow_execution_duration_seconds",
            "Duration of the newest slow log entry",
            Number(beside.slow_last_us as f64 / 1e6),
        ),
    ] {
        metrics.put(name, Gauge, help, &[], value);
    }
}

/// Calls, time and errors by command, the percentiles of its durations, and a histogram of the busiest.
fn commands(metrics: &mut Metrics, info: &Info<'_>, durations: impl Fn(&str) -> Vec<(u64, u64)>) {
    let mut stats = info.commands.clone();
    stats.sort_by_cached_key(|(_, value)| Reverse(part(value, "calls").parse().unwrap_or(0u64)));
    let percentiles = info.percentiles.values().map(|value| pairs(value).count());
    let of_each = COMMAND_SERIES + percentiles.max().unwrap_or(0);
    let room = SERIES_MAX.saturating_sub(metrics.series);
    let histograms = (room / 4 / HISTOGRAM_SERIES).min(HISTOGRAMS_MAX);
    let (name, help) = (
        "redis_commands_latencies_usec",
        "Latency histogram per command",
    );
    metrics.begin([name, ""], "histogram", [help, ""]);
    for (command, value) in stats.iter().take(histograms) {
        histogram(metrics, command, part(value, "usec"), &durations(command));
    }
    let room = SERIES_MAX.saturating_sub(metrics.series) / of_each;
    stats.truncate(room.min(COMMANDS_MAX));
    stats.cold_sort();
    for (name, help, field) in [
        ("commands_total", "Calls per command", "calls"),
        (
            "commands_duration_seconds_total",
            "Total execution time per command",
            "usec",
        ),
        (
            "commands_rejected_calls_total",
            "Calls rejected before execution",
            "rejected_calls",
        ),
        (
            "commands_failed_calls_total",
            "Calls that failed during execution",
            "failed_calls",
        ),
    ] {
        metrics.begin(["redis_", name], Counter.word(), [help, ""]);
        let unit = if field == "usec" { 1e6 } else { 1.0 };
        for (command, value) in &stats {
            let value = in_seconds(part(value, field), unit);
            metrics.line("", &[("cmd", command)], value);
        }
    }
    let (name, help) = (
        "redis_latency_percentiles_usec",
        "Latency percentiles per command, in microseconds",
    );
    metrics.begin([name, ""], "summary", [help, ""]);
    for (command, value) in stats {
        let Some(percentiles) = info.percentiles.get(command) else {
            continue;
        };
        for (percentile, value) in pairs(percentiles) {
            let quantile = quantile(percentile.trim_start_matches('p'), metrics.form);
            let labels = [("cmd", command), ("quantile", &quantile)];
            metrics.line("", &labels, Text(value));
        }
        metrics.line("_sum", &[("cmd", command)], Text(part(value, "usec")));
        metrics.line("_count", &[("cmd", command)], Text(part(value, "calls")));
    }
}

/// The `quantile` label for a percentile such as `99.9`.
fn quantile(percentile: &str, form: Form) -> Cow<'_, str> {
    if form == Form::Plain {
        return percentile.into();
    }
    // Dividing by 100 would give 0.9990000000000001.
    let quantile: f64 = format!("{percentile}e-2").parse().unwrap_or(0.0);
    format!("{quantile:?}").into()
}

/// How long the calls of one command took.
fn histogram(metrics: &mut Metrics, command: &str, sum_us: &str, durations: &[(u64, u64)]) {
    let Some((_, all)) = durations.last() else {
        return; // latency-tracking is off
    };
    let mut number = itoa::Buffer::new();
    for bound in BUCKETS_US {
        let within = durations.iter().take_while(|(us, _)| *us <= bound).last();
        let count = within.map_or(0, |(_, count)| *count);
        let labels = [("cmd", command), ("le", number.format(bound))];
        metrics.line("_bucket", &labels, Count(count));
    }
    let labels = [("cmd", command), ("le", "+Inf")];
    metrics.line("_bucket", &labels, Count(*all));
    metrics.line("_sum", &labels[..1], Text(sum_us));
    metrics.line("_count", &labels[..1], Count(*all));
}

fn keyspace(metrics: &mut Metrics, info: &Info<'_>, databases: u32) {
    // Empty databases are shown too, as many as a server has by default.
    let usual: Vec<String> = (0..databases.min(DATABASES_USUAL))
        .map(|number| format!("db{number}"))
        .collect();
    let mut shown: Vec<(&str, &str)> = usual.iter().map(|name| (name.as_str(), "")).collect();
    for &(name, value) in &info.databases {
        match shown.iter().position(|(known, _)| *known == name) {
            Some(place) => shown[place].1 = value,
            None if shown.len() < DATABASES_MAX => shown.push((name, value)),
            None => break,
        }
    }
    for (name, help, field, unit) in [
        ("redis_db_keys", "Keys per database", "keys", 1.0),
        (
            "redis_db_keys_expiring",
            "Keys that will expire",
            "expires",
            1.0,
        ),
        (
            "redis_db_avg_ttl_seconds",
            "Average TTL of the keys that have one",
            "avg_ttl",
            1e3,
        ),
    ] {
        metrics.begin([name, ""], Gauge.word(), [help, ""]);
        for (db, value) in &shown {
            if !value.is_empty() || field != "avg_ttl" {
                let value = in_seconds(part(value, field), unit);
                metrics.line("", &[("db", db)], value);
            }
        }
    }
}

fn replicas(metrics: &mut Metrics, info: &Info<'_>) {
    for (name, help, field) in [
        (
            "redis_connected_slave_lag_seconds",
            "Seconds since the replica's last acknowledgment",
            "lag",
        ),
        (
            "redis_connected_slave_offset_bytes",
            "Replication offset acknowledged by the replica",
            "offset",
        ),
    ] {
        metrics.begin([name, ""], Gauge.word(), [help, ""]);
        for value in info.replicas.iter().take(REPLICAS_MAX) {
            let labels = [
                ("slave_ip", "ip"),
                ("slave_port", "port"),
                ("slave_state", "state"),
            ];
            let labels = labels.map(|(label, name)| (label, word(value, name).unwrap_or("")));
            metrics.line("", &labels, Text(part(value, field)));
        }
    }
    let help = "Whether writers have waited for the replica within the last second";
    metrics.begin(
        ["slotwise_replica_throttling", ""],
        Gauge.word(),
        [help, ""],
    );
    for value in info.replicas.iter().take(REPLICAS_MAX) {
        let [ip, port] = ["ip", "port"].map(|name| word(value, name).unwrap_or(""));
        let address = format!("{ip}:{port}");
        let mut throttling = info.text("repl_throttled_by").split(' ');
        let is_throttling = throttling.any(|throttling| throttling == address);
        let labels = [("slave_ip", ip), ("slave_port", port)];
        metrics.line("", &labels, Count(is_throttling.into()));
    }
}

fn shards(metrics: &mut Metrics, info: &Info<'_>) {
    // Each line is taken apart once, though its numbers go to as many places as it has fields.
    let shards = info.shards.iter().take(SHARDS_MAX).map(|(shard, value)| {
        let mut values = ["0"; OF_SHARD.len()];
        for (name, value) in pairs(value) {
            if let Some(place) = OF_SHARD.iter().position(|(field, ..)| *field == name) {
                values[place] = value;
            }
        }
        (*shard, values)
    });
    let shards: Vec<_> = shards.collect();
    for (place, (field, metric, kind)) in OF_SHARD.iter().enumerate() {
        let help = " of this shard in INFO shards";
        metrics.begin(["slotwise_shard_", metric], kind.word(), [field, help]);
        let unit = unit(field);
        for (shard, values) in &shards {
            let value = in_seconds(values[place], unit);
            metrics.line("", &[("shard", shard)], value);
        }
    }
}

/// Requests by execution path, and the commands and scripts that most often need several shards.
fn execution(metrics: &mut Metrics, info: &Info<'_>) {
    for (name, help, label, prefix, values) in [
        (
            "slotwise_requests_total",
            "Requests per execution path",
            "path",
            "requests_",
            &Path::NAMES[..],
        ),
        (
            "slotwise_exclusive_requests_total",
            "Requests on the exclusive path per cause",
            "cause",
            "exclusive_cause_",
            &ExclusiveCause::NAMES[..],
        ),
    ] {
        metrics.begin([name, ""], Counter.word(), [help, ""]);
        for value in values {
            if let Some(count) = info.fields.get(format!("{prefix}{value}").as_str()) {
                metrics.line("", &[(label, value)], Text(count));
            }
        }
    }
    let (name, help) = (
        "slotwise_cross_shard_commands_total",
        "Requests that needed several shards at once, for the most frequent commands",
    );
    metrics.begin([name, ""], Counter.word(), [help, ""]);
    for (command, value) in info.cross_shard_commands.iter().take(LISTED_MAX) {
        metrics.line("", &[("cmd", command)], Text(part(value, "calls")));
    }
    let (name, help) = (
        "slotwise_cross_shard_scripts_total",
        "Runs that held several shards, for the most frequent scripts and functions",
    );
    metrics.begin([name, ""], Counter.word(), [help, ""]);
    for (script, value) in info.cross_shard_scripts.iter().take(LISTED_MAX) {
        for (cause, runs) in pairs(value).filter(|(name, runs)| *name != "calls" && *runs != "0") {
            metrics.line("", &[("script", script), ("cause", cause)], Text(runs));
        }
    }
}

/// A histogram for the latency of requests, and one for each of its stages.
fn request_latency(metrics: &mut Metrics, info: &Info<'_>) {
    let help = "Time from reading a request to sending its reply, and its stages";
    metrics.begin(
        ["slotwise_request_duration_seconds", ""],
        "histogram",
        [help, ""],
    );
    let seconds = |us: u64| (us as f64 / 1e6).to_string();
    for stage in STAGES {
        let Some(value) = info.fields.get(format!("request_latency_{stage}").as_str()) else {
            continue;
        };
        for bound in BOUNDS_US {
            metrics.line(
                "_bucket",
                &[("stage", stage), ("le", &seconds(bound))],
                Text(part(value, &format!("le_{bound}"))),
            );
        }
        let labels = [("stage", stage), ("le", "+Inf")];
        metrics.line("_bucket", &labels, Text(part(value, "count")));
        metrics.line(
            "_sum",
            &labels[..1],
            Text(&seconds(part(value, "usec").parse().unwrap_or(0))),
        );
        metrics.line("_count", &labels[..1], Text(part(value, "count")));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INFO: &str = "# Server\r\nredis_version:7.2.4\r\nuptime_in_seconds:10\r\n# Stats\r\n\
        total_commands_processed:12\r\nlatest_fork_usec:1500\r\nrdb_last_bgsave_status:err\r\n\
        cmdstat_get:calls=4,usec=20,usec_per_call=5.00,rejected_calls=1,failed_calls=2\r\n\
        latency_percentiles_usec_get:p50=3.007,p99.9=9.023\r\nerrorstat_ERR:count=3\r\n\
        slave0:ip=10.0.0.2,port=6380,state=online,offset=500,lag=1\r\n\
        db0:keys=7,expires=2,avg_ttl=1500\r\nshard0:keys=7,memory=-5,ops=12,busy_usec=1500\r\n\
        requests_split:5\r\nrequests_split_perc:50.00\r\nexclusive_cause_disk:2\r\ncross_shard_cmd_copy:calls=3\r\n\
        cross_shard_script_job:calls=4,declared_keys=0,undeclared_keys=4,library_state=0\r\n\
        eventloop_duration_aof_sum:2000\r\ncluster_state:fail\r\n\
        cluster_lossless_state:on\r\ncluster_lossless_reason:no lease\r\ncluster_lossless_commit_p99_usec:1500\r\n\
        cluster_lossless_groups:1\r\ncluster_lossless_group0:primary=a,epoch=3,slots=9,copies=2,in_sync=a+b\r\n\
        expire_cycle_cpu_milliseconds:1500\r\ninstantaneous_eventloop_duration_usec:7\r\nexpired_subkeys:3\r\n";

    fn rendered(form: Form) -> String {
        let beside = Beside {
            databases: 16,
            ..Beside::default()
        };
        render(INFO, &beside, 1000.0, form, |_| {
            vec![(2, 1), (8, 3), (16, 4)]
        })
    }

    #[test]
    fn names_labels_and_units_are_those_of_the_exporter() {
        let text = rendered(Form::Plain);
        for line in [
            "redis_commands_processed_total 12",
            "redis_latest_fork_seconds 0.0015",
            "redis_rdb_last_bgsave_status 0",
            "redis_start_time_seconds 990",
            "redis_commands_total{cmd=\"get\"} 4",
            "redis_commands_duration_seconds_total{cmd=\"get\"} 0.00002",
            "redis_latency_percentiles_usec{cmd=\"get\",quantile=\"99.9\"} 9.023",
            "redis_latency_percentiles_usec_count{cmd=\"get\"} 4",
            "redis_errors_total{err=\"ERR\"} 3",
            "redis_connected_slave_offset_bytes{slave_ip=\"10.0.0.2\",slave_port=\"6380\",slave_state=\"online\"} 500",
            "redis_db_keys{db=\"db0\"} 7",
            "redis_db_avg_ttl_seconds{db=\"db0\"} 1.5",
            "redis_db_keys{db=\"db15\"} 0",
            "slotwise_shard_commands_total{shard=\"0\"} 12",
            "slotwise_shard_busy_seconds_total{shard=\"0\"} 0.0015",
            "slotwise_requests_total{path=\"split\"} 5",
            "slotwise_exclusive_requests_total{cause=\"disk\"} 2",
            "slotwise_cross_shard_commands_total{cmd=\"copy\"} 3",
            "slotwise_cross_shard_scripts_total{script=\"job\",cause=\"undeclared_keys\"} 4",
            "slotwise_log_seconds_total 0.002",
            "slotwise_expiry_seconds_total 1.5",
            "redis_expire_cycle_cpu_time_ms_total 1500",
            "redis_instantaneous_eventloop_duration_usec 7",
            "redis_expired_subkeys_total 3",
            "redis_cluster_state 0",
            "slotwise_lossless_info{state=\"on\",role=\"none\",reason=\"no lease\"} 1",
            "slotwise_lossless_unavailable 1",
            "slotwise_lossless_commit_p99_seconds 0.0015",
            "slotwise_lossless_group_copies{primary=\"a\",in_sync=\"a+b\"} 2",
            "redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"1\"} 0",
            "redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"4\"} 1",
            "redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"16\"} 4",
            "redis_commands_latencies_usec_bucket{cmd=\"get\",le=\"+Inf\"} 4",
            "redis_commands_latencies_usec_sum{cmd=\"get\"} 20",
        ] {
            assert!(text.lines().any(|known| known == line), "{line} in\n{text}");
        }
        assert_eq!(text.matches("# TYPE redis_db_keys gauge").count(), 1);
        assert_eq!(text.matches("script=\"job\"").count(), 1);
        let open = rendered(Form::Open);
        assert!(open.contains("# TYPE redis_commands counter\nredis_commands_total{"));
        assert!(open.contains("{cmd=\"get\",quantile=\"0.999\"} 9.023\n"));
        assert!(open.ends_with("\n# EOF\n"));
    }

    #[test]
    fn each_metric_is_declared_once_before_all_its_lines() {
        let (mut declared, mut present) = (Vec::new(), "");
        let text = rendered(Form::Plain);
        for line in text.lines() {
            if let Some(declaration) = line.strip_prefix("# TYPE ") {
                present = declaration.split(' ').next().unwrap();
                assert!(!declared.contains(&present), "{present}");
                declared.push(present);
            } else if !line.starts_with("# HELP ") {
                assert!(line.starts_with(present), "{line} below {present}");
            }
        }
        assert!(declared.len() > 30, "{declared:?}");
    }

    #[test]
    fn what_users_store_stays_within_its_label_and_its_bound() {
        let mut info = "errorstat_A\"\\B:count=1\r\ncluster_state:ok\r\n".to_owned();
        for number in 0..5000 {
            let copies = 5000 - number;
            info += &format!(
                "cluster_lossless_group{number}:primary=p{number},slots=1,copies={copies},in_sync=a\r\n"
            );
            info += &format!("cmdstat_c{number}:calls={number},usec=1\r\n");
            info += &format!("cross_shard_cmd_x{number}:calls=1\r\n");
            info += &format!("cross_shard_script_s{number}:calls=1,declared_keys=1\r\n");
            info += &format!("latency_percentiles_usec_c{number}:p50=1,p99=2,p99.9=3\r\n");
            info += &format!("shard{number}:keys=1\r\nslave{number}:ip=10.0.0.2,port={number}\r\n");
            info += &format!(
                "errorstat_E{number}:count=1\r\ndb{number}:keys=1,expires=0,avg_ttl=0\r\n"
            );
        }
        let beside = Beside {
            databases: 5000,
            ..Beside::default()
        };
        let text = render(&info, &beside, 0.0, Form::Plain, |_| vec![(1, 1)]);
        assert!(text.contains("{err=\"A\\\"\\\\B\"} 1"));
        assert!(text.contains("{cmd=\"c4999\"}") && !text.contains("{cmd=\"c0\"}"));
        assert!(text.contains("p4999"), "the group with a single copy");
        let series = text.lines().filter(|line| !line.starts_with('#')).count();
        assert!((1900..=SERIES_MAX).contains(&series), "{series}");
    }
}
