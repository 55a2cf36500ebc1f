//! What the server counts. Each core writes only its own counters; a report reads those of all cores.
//!
//! - `active_clients.rs`: the clients that have sent something recently
//! - `allocator.rs`: the allocator's statistics, which the control core measures
//! - `certificates.rs`: INFO's section `tls`: when the certificates in use expire
//! - `cluster.rs`: the health and load of the whole cluster, for the metrics and the dashboard
//! - `commands.rs`: the counters of each command
//! - `counters.rs`: counters with one writer: a plain load and store each, visible to every core
//! - `errors.rs`: errors by their first word, as INFO errorstats counts them
//! - `execution.rs`: the INFO section `execution`
//! - `group.rs`: the state of a standalone group, its INFO section and its metrics
//! - `histogram.rs`: a histogram of durations with a relative error below four percent
//! - `info.rs`: the text of INFO, section by section: a pure function of counters and facts
//! - `keyspace.rs`: the INFO sections `keyspace` and `keysizes`
//! - `latency.rs`: latency events
//! - `lines.rs`: the text of INFO as it is written
//! - `local_time.rs`: local time, for logs and reports
//! - `lossless.rs`: the state of lossless mode, for the metrics and the dashboard
//! - `lost_replicas.rs`: the replicas that a primary outside cluster mode has lost
//! - `memory.rs`: where memory goes, for INFO and MEMORY STATS
//! - `metric_names.rs`: which field of INFO becomes which metric
//! - `metrics.rs`: metrics for Prometheus, with the names and labels of the widely used Redis exporter
//! - `paths.rs`: requests by execution path, and the scripts that need several shards
//! - `primary_link.rs`: statistics of a replica's link to its primary
//! - `rates.rs`: rates: how much happens each second now
//! - `replication.rs`: INFO's section on replication, from the report of the control core
//! - `sample.rs`: the figures of INFO that come from /proc
//! - `search.rs`: the state of the search indexes
//! - `sentinel_metrics.rs`: the metrics that only a Sentinel has
//! - `slowlog.rs`: the command logs: the last commands that took long, or whose request or reply was large
//! - `freeing.rs`: the memory that removed values are about to release
//! - `striped.rs`: a sum that every core both changes and reads
//! - `tiering.rs`: the section on cold values
//! - `window.rs`: what the control core publishes for the thread that serves metrics and the dashboard
//! - `request_latency.rs`: the time from reading a request to sending its reply
//! - `latencies.rs`: INFO's section on latencies: percentiles of the durations of each command

mod active_clients;
mod allocator;
mod certificates;
mod cluster;
mod commands;
mod counters;
mod errors;
mod execution;
mod freeing;
mod group;
mod histogram;
pub mod info;
mod keyspace;
pub mod latencies;
pub mod latency;
mod lines;
mod local_time;
mod lossless;
mod lost_replicas;
mod memory;
mod metric_names;
pub mod metrics;
mod paths;
mod primary_link;
mod rates;
mod replication;
mod request_latency;
mod sample;
mod search;
mod sentinel_metrics;
pub mod slowlog;
mod striped;
mod tiering;
mod window;

pub use cluster::{ClusterView, Health, NodeView};
pub use commands::{CommandCounters, CommandTotals};
pub use counters::{CoreCounters, Counter, Observatory};
pub use group::GroupState;
pub use histogram::Histogram;
pub use local_time::local_time;
pub use lossless::LosslessInfo;
pub use lost_replicas::LostReplicas;
pub use memory::{MemoryFacts, STARTUP_BYTES, ratio};
pub use paths::{ExclusiveCause, Path, PathCounters, PathTotals, ScriptCause, most_frequent};
pub use request_latency::{RequestLatency, Timing};
pub use window::Shown;
pub(crate) use {allocator::Conditions, group::GroupStatus, rates::Look, window::Window};
