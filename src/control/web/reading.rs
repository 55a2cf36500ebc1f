//! The counters of one moment, and what has happened since another one.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};

use slotwise_dispatch::table::commands;
use slotwise_foundation::base::sort::ColdSort;
use slotwise_search::schema::Schema;
use slotwise_shard::ServerState;
use slotwise_shard::observe::latencies::Durations;
use slotwise_shard::observe::{
    CommandTotals, ExclusiveCause, Histogram, Observatory, Path, PathTotals, RequestLatency,
    ScriptCause, most_frequent,
};
use slotwise_shard::search::{DB, SearchStats};

/// The most commands or scripts that a list shows.
const COMMANDS_SHOWN: usize = 8;
/// The same for search indexes.
const INDEXES_SHOWN: usize = 20;

/// Counters of all cores at one moment.
#[derive(Clone, Debug, Default)]
pub(super) struct Reading {
    at_ms: i64,
    bytes_in: u64,
    bytes_out: u64,
    hits: u64,
    misses: u64,
    expired: u64,
    evicted: u64,
    errors: u64,
    /// Requests and nanoseconds of work of each core.
    cores: Vec<(u64, u64)>,
    commands: Vec<CommandTotals>,
    paths: PathTotals,
    indexes: BTreeMap<Vec<u8>, SearchStats>,
    schemas: BTreeMap<Vec<u8>, Arc<Schema>>,
    /// Durations of all commands together.
    durations: Vec<u64>,
    /// The same for requests as clients see them, by stage.
    stages: [Vec<u64>; 5],
    /// Durations by command, shared with scrapes: with many cores it takes long to add them up.
    pub of_commands: Arc<Durations>,
}

/// What a second was like, for the curves.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Second {
    /// When it ended, Unix seconds.
    pub at_s: i64,
    /// Requests each second.
    pub requests: f64,
    /// Share of the reads that found their key; none without reads.
    pub hit_rate: Option<f64>,
    /// Bytes in use.
    pub memory: u64,
    /// The part of that which is in flight.
    pub in_flight: u64,
    /// Connected clients.
    pub clients: u64,
    /// Durations below which half, 99 and 99.9 percent of the commands stayed, microseconds.
    pub latency_us: [f64; 3],
    /// The 99th percentile of the latency that clients see and of its stages, in microseconds.
    pub stages_us: [f64; 5],
    /// Bytes each second.
    pub bytes_in: f64,
    /// The same for what left.
    pub bytes_out: f64,
    /// Keys each second.
    pub expired: f64,
    /// The same for those that had to go for others.
    pub evicted: f64,
    /// Error replies each second.
    pub errors: f64,
    /// Utilization from 0 to 1: the mean of the cores, and that of the busiest one.
    pub load: [f64; 2],
    /// The bytes that the slowest online replica has not acknowledged; none without one.
    pub replica_lag: Option<u64>,
}

impl Reading {
    /// Reads the counters.
    pub fn take(server: &ServerState, now_ms: i64) -> Reading {
        let commands = server.observatory.command_totals();
        let mut durations: Vec<u64> = Vec::new();
        let mut of_commands = Durations::new();
        let ran = commands.iter().enumerate().filter(|(_, one)| one.calls > 0);
        for (id, _) in ran {
            let of_command = server.observatory.durations(id);
            durations.resize(durations.len().max(of_command.len()), 0);
            for (sum, count) in durations.iter_mut().zip(&of_command) {
                *sum += count;
            }
            of_commands.insert(id, of_command);
        }
        let shards = server.observatory.cores().len().saturating_sub(1);
        let cores = server.observatory.cores()[..shards].iter();
        let (bytes_in, bytes_out) = server.net_bytes();
        Reading {
            at_ms: now_ms,
            stages: RequestLatency::totals(server),
            bytes_in,
            bytes_out,
            hits: server.observatory.sum(|core| core.hits.get()),
            misses: server.observatory.sum(|core| core.misses.get()),
            expired: server.observatory.sum(|core| core.expired.get()),
            evicted: server.observatory.sum(|core| core.evicted.get()),
            errors: server.observatory.sum(|core| core.errors.get()),
            cores: cores
                .map(|core| (core.processed.get(), core.busy_ns.get()))
                .collect(),
            commands,
            paths: PathTotals::of(&server.observatory),
            indexes: server.observatory.search_indexes(),
            schemas: server.observatory.search_schemas(),
            durations,
            of_commands: Arc::new(of_commands),
        }
    }

    fn seconds_since(&self, before: &Reading) -> f64 {
        ((self.at_ms - before.at_ms) as f64 / 1000.0).max(0.001)
    }

    /// What has happened since `before`.
    pub fn since(&self, before: &Reading, server: &ServerState) -> Second {
        let seconds = self.seconds_since(before);
        let rate = |now: u64, then: u64| now.saturating_sub(then) as f64 / seconds;
        let requests = |reading: &Reading| reading.cores.iter().map(|(count, _)| count).sum();
        let (hits, misses) = (
            self.hits.saturating_sub(before.hits),
            self.misses.saturating_sub(before.misses),
        );
        let latency = |percentile| percentile_us(&self.durations, &before.durations, percentile);
        let loads = self.loads_since(before);
        let mean_load = loads.iter().sum::<f64>() / loads.len().max(1) as f64;
        let shown = server.window.look();
        Second {
            at_s: self.at_ms / 1000,
            requests: rate(requests(self), requests(before)),
            hit_rate: (hits + misses > 0).then(|| hits as f64 / (hits + misses) as f64),
            memory: server.observatory.used_memory(),
            in_flight: server.observatory.in_flight_memory(),
            clients: server.observatory.connected_clients(),
            latency_us: [latency(50.0), latency(99.0), latency(99.9)],
            stages_us: std::array::from_fn(|it| {
                percentile_us(&self.stages[it], &before.stages[it], 99.0)
            }),
            bytes_in: rate(self.bytes_in, before.bytes_in),
            bytes_out: rate(self.bytes_out, before.bytes_out),
            expired: rate(self.expired, before.expired),
            evicted: rate(self.evicted, before.evicted),
            errors: rate(self.errors, before.errors),
            load: [mean_load, loads.into_iter().fold(0.0, f64::max)],
            replica_lag: shown.and_then(|it| it.replication.as_ref()?.lag_bytes()),
        }
    }

    /// The share of the time since `before` that each core worked.
    fn loads_since(&self, before: &Reading) -> Vec<f64> {
        let elapsed_ns = self.seconds_since(before) * 1e9;
        let cores = self.cores.iter().zip(&before.cores);
        let busy_ns = cores.map(|((_, now), (_, then))| now.saturating_sub(*then));
        busy_ns
            .map(|ns| (ns as f64 / elapsed_ns).min(1.0))
            .collect()
    }

    /// Each core's requests a second, and the share of its time that it worked.
    pub fn cores_since(&self, before: &Reading, observatory: &Observatory) -> Value {
        let seconds = self.seconds_since(before);
        let loads = self.loads_since(before).into_iter();
        let cores = loads.enumerate().map(|(index, load)| {
            let (count, count_before) = (self.cores[index].0, before.cores[index].0);
            let keys = observatory.core(index).keys.iter();
            json!({
                "requests": (count.saturating_sub(count_before) as f64 / seconds).round(),
                "busy": load,
                "keys": keys.map(|keys| keys.get()).sum::<u64>(),
            })
        });
        cores.collect()
    }

    /// The commands that took the most time: name, calls a second, mean microseconds.
    pub fn commands_since(&self, before: &Reading, observatory: &Observatory) -> Value {
        let seconds = self.seconds_since(before);
        let mut busiest: Vec<(usize, u64, u64)> = Vec::new();
        for (id, now) in self.commands.iter().enumerate() {
            let then = before.commands.get(id).copied().unwrap_or_default();
            let calls = now.calls.saturating_sub(then.calls);
            if calls > 0 {
                busiest.push((id, calls, now.ticks.saturating_sub(then.ticks)));
            }
        }
        busiest.cold_sort_by_key(|(_, _, ticks)| std::cmp::Reverse(*ticks));
        let busiest = busiest.into_iter().take(COMMANDS_SHOWN);
        let shown = busiest.map(|(id, calls, ticks)| {
            let us = observatory.scale.ns(ticks) as f64 / 1000.0;
            json!({
                "name": commands().by_id(id as u16).name,
                "calls": (calls as f64 / seconds).round(),
                "us": us / calls as f64,
            })
        });
        shown.collect()
    }

    /// The largest search indexes that are visible, with their queries since `before`.
    pub fn indexes_since(
        &self,
        before: &Reading,
        observatory: &Observatory,
        is_visible: impl Fn(&Schema) -> bool,
    ) -> Value {
        let ratio = |part: u64, whole: u64| (whole > 0).then(|| part as f64 / whole as f64);
        let keys = observatory.sum(|core| core.keys.get(DB).map_or(0, |it| it.get()));
        let mut largest: Vec<_> = self.indexes.iter().collect();
        largest.retain(|(name, _)| self.schemas.get(*name).is_some_and(|it| is_visible(it)));
        largest.cold_sort_by_key(|(_, stats)| std::cmp::Reverse(stats.bytes));
        let shown = largest.into_iter().take(INDEXES_SHOWN).map(|(name, now)| {
            let then = before.indexes.get(name).copied().unwrap_or_default();
            let queries = now.queries.saturating_sub(then.queries);
            json!({
                "name": String::from_utf8_lossy(&name[..name.len().min(100)]),
                "documents": now.documents,
                "bytes": now.bytes,
                "indexed": ratio(keys.saturating_sub(now.unscanned), keys).unwrap_or(1.0),
                "failures": now.failures,
                "queries": (queries as f64 / self.seconds_since(before)).round(),
                "us": ratio(now.query_us.saturating_sub(then.query_us), queries),
                "recall": ratio(now.vectors.recall_found, now.vectors.recall_expected),
            })
        });
        shown.collect()
    }

    /// Requests per second by execution path and by cause, and of the commands and scripts that most often needed several shards.
    pub fn execution_since(&self, before: &Reading) -> Value {
        let seconds = self.seconds_since(before);
        let rates = |names: &[&str], counts: &[u64]| -> Value {
            let rates = counts.iter().map(|count| *count as f64 / seconds);
            names.iter().copied().zip(rates).collect()
        };
        let totals = self.paths.since(&before.paths);
        let calls = self.commands.iter().zip(&before.commands);
        let calls = calls.map(|(now, then)| now.cross_shard.saturating_sub(then.cross_shard));
        let top = most_frequent(commands().all().iter().zip(calls), COMMANDS_SHOWN);
        let top_commands = top.into_iter().map(|(command, calls)| {
            json!({
                "name": command.name,
                "calls": calls as f64 / seconds,
                "has_keys": !command.spec.keys.is_empty(),
            })
        });
        let top_scripts = totals.top_scripts(COMMANDS_SHOWN).into_iter();
        let top_scripts = top_scripts.map(
            |(name, runs)| json!({ "name": name, "causes": rates(&ScriptCause::NAMES, &runs) }),
        );
        json!({
            "paths": rates(&Path::NAMES, &totals.paths),
            "causes": rates(&ExclusiveCause::NAMES, &totals.causes),
            "commands": top_commands.collect::<Value>(),
            "scripts": top_scripts.collect::<Value>(),
        })
    }
}

impl Second {
    /// For the dashboard: an array, since there are thousands.
    pub fn json(&self) -> Value {
        json!([
            self.at_s,
            self.requests.round(),
            self.hit_rate,
            self.memory,
            self.clients,
            self.latency_us[0],
            self.latency_us[1],
            self.latency_us[2],
            self.bytes_in.round(),
            self.bytes_out.round(),
            self.expired.round(),
            self.evicted.round(),
            self.errors.round(),
            (self.load[0] * 1000.0).round() / 1000.0,
            (self.load[1] * 1000.0).round() / 1000.0,
            self.stages_us[0],
            self.stages_us[1],
            self.stages_us[2],
            self.stages_us[3],
            self.stages_us[4],
            self.memory.saturating_sub(self.in_flight),
            self.in_flight,
            self.replica_lag,
        ])
    }
}

/// A percentile of the durations that a histogram has gained; zero without any.
fn percentile_us(now: &[u64], before: &[u64], percentile: f64) -> f64 {
    let mut counts = now.to_vec();
    counts
        .iter_mut()
        .zip(before)
        .for_each(|(now, then)| *now = now.saturating_sub(*then));
    Histogram::percentile(&counts, percentile) as f64 / 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_is_the_difference_of_two_readings() {
        let server = ServerState::new(2, commands().all().len(), 16, 0, String::new());
        let before = Reading::take(&server, 10_000);
        server.observatory.core(0).processed.add(300);
        server.observatory.core(1).processed.add(100);
        server.observatory.core(1).hits.add(3);
        server.observatory.core(1).busy_ns.add(1_000_000_000);
        server.observatory.core(0).misses.add(1);
        let get = commands().find(b"get").expect("there is GET").id;
        let command = &server.observatory.core(0).commands[usize::from(get)];
        for _ in 0..10 {
            command.ran(
                server.observatory.scale.ticks(5000),
                server.observatory.scale,
                true,
            );
        }
        let after = Reading::take(&server, 12_000);
        let second = after.since(&before, &server);
        assert_eq!((second.at_s, second.requests), (12, 200.0));
        assert_eq!(second.hit_rate, Some(0.75));
        assert_eq!(second.load, [0.25, 0.5]);
        assert!((4.0..6.0).contains(&second.latency_us[1]), "{second:?}");
        let cores = after.cores_since(&before, &server.observatory);
        assert_eq!(cores[0]["requests"], 150.0);
        assert_eq!(cores.as_array().map(Vec::len), Some(2));
        let busiest = after.commands_since(&before, &server.observatory);
        assert_eq!(busiest[0]["name"], "get");
        assert_eq!(busiest[0]["calls"], 5.0);
        let quiet = after.since(&after.clone(), &server);
        assert_eq!((quiet.requests, quiet.hit_rate), (0.0, None));
    }

    #[test]
    fn execution_paths_show_only_what_happened_between_two_readings() {
        let server = ServerState::new(2, commands().all().len(), 16, 0, String::new());
        let core = server.observatory.core(1);
        let command = |name: &[u8]| &core.commands[usize::from(commands().find(name).unwrap().id)];
        core.paths.count(Path::Local, 1000);
        core.paths.count_script("old", ScriptCause::DeclaredKeys);
        command(b"rename").cross_shard.add(1000);
        let before = Reading::take(&server, 10_000);
        core.paths.count(Path::Local, 6);
        core.paths.count_exclusive(ExclusiveCause::CrossShard, 4);
        core.paths.count_script("new", ScriptCause::LibraryState);
        command(b"copy").cross_shard.add(2);
        assert_eq!(
            Reading::take(&server, 12_000).execution_since(&before),
            json!({
                "paths": { "local": 3.0, "forward": 0.0, "split": 0.0, "exclusive": 2.0 },
                "causes": { "cross_shard": 2.0, "repeated_slot": 0.0, "disk": 0.0, "hops": 0.0, "idle": 0.0 },
                "commands": [{ "name": "copy", "calls": 1.0, "has_keys": true }],
                "scripts": [{
                    "name": "new",
                    "causes": { "declared_keys": 0.0, "undeclared_keys": 0.0, "library_state": 0.5 },
                }],
            })
        );
    }
}
