//! The dashboard's status banner: what is wrong at the moment, and what the operator can do about it.
//!
//! Every check reads the present state only, so a problem disappears as soon as its cause does. The banner needs only the
//! permission for INFO, so it names no keys, users or paths.

use std::sync::atomic::Ordering::Relaxed;

use serde_json::{Value as Json, json};

use slotwise_cluster::rebalance::message::{State, Status as RebalanceStatus};
use slotwise_cluster::standalone::{GroupView, USERS};
use slotwise_foundation::base::sort::ColdSort;
use slotwise_foundation::base::sys;
use slotwise_foundation::config::Config;
use slotwise_sentinel::Status;
use slotwise_shard::ServerState;
use slotwise_shard::observe::info::human;
use slotwise_shard::observe::{
    ClusterView, GroupState, Health, LosslessInfo, LostReplicas, MemoryFacts, Shown,
};
use slotwise_shard::replication::report::{LinkState, Report};
use slotwise_store::tier::{Stat, Tier, Tiers};

use super::group;
use super::incident::{self, Incident};
use Severity::{Critical, Notice, Warning};

/// The share of `maxmemory` or `maxclients` from which the limit is near.
const NEAR_PERCENT: u64 = 90;
/// Fragmentation is reported from this many unused bytes in the allocator's pages, if they also exceed half of the allocated
/// bytes. The ratio alone is always high on a small server.
const FRAGMENTED_BYTES_MIN: u64 = 64 << 20;
const SLOTS: u64 = 16384;
/// Replicas acknowledge once a second. The alert SlotwiseReplicaLagging has the same limit.
const REPLICA_SILENCE_MAX_S: u64 = 10;

/// How urgent a problem is, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// Requests fail, or data is at risk.
    Critical,
    /// That may happen soon.
    Warning,
    /// It may be intended.
    Notice,
}

#[derive(Debug)]
struct Problem {
    severity: Severity,
    summary: String,
    remedy: &'static str,
    /// An unhealthy cluster node or group member explains it, if there is one.
    is_symptom: bool,
    /// Set for an incident: the summaries of its symptoms.
    consequences: Option<Vec<String>>,
}

#[derive(Debug, Default)]
struct Problems(Vec<Problem>);

/// The present problems for the dashboard, the most urgent first. `shows_addresses` says whether the user may run CLUSTER NODES.
pub(super) fn find(
    server: &ServerState,
    shown: &Shown,
    memory: &MemoryFacts,
    shows_addresses: bool,
) -> Json {
    let mut problems = Problems::default();
    let config = &*shown.config;
    let mut clients = server.observatory.connected_clients();
    let mut incident = None;
    if let (Some(info), Some(view)) = (&shown.cluster_info, &shown.cluster) {
        let lossless = LosslessInfo::parse(info);
        problems.check_lossless(&lossless);
        problems.check_cluster(info);
        problems.check_failure_domains(&lossless, false);
        if lossless.state() != "on" {
            problems.check_silent_primaries(view);
            problems.name_best_copies(view);
            problems.check_groups(view); // otherwise the in-sync sets decide
        }
        problems.check_open_slots(view);
        problems.check_rebalancer(&view.rebalance);
        incident = Incident::find(view, &lossless);
    }
    if let (Some(info), Some(view)) = (&shown.cluster_info, &shown.group) {
        problems.check_standalone_group(view, &LosslessInfo::parse(info));
        incident = Incident::in_group(view).filter(|_| view.epoch > 0);
    }
    if let Some(report) = &shown.replication {
        problems.check_replication(report, config);
        problems.check_safety_copy(report);
        problems.check_replicas(report, &shown.lost_replicas);
        clients += report.replicas.len() as u64; // they count for maxclients
    }
    if let Some(incident) = incident {
        problems.merge_symptoms(incident);
    }
    match &shown.sentinel {
        Some(status) => problems.check_sentinel(status),
        None => {
            problems.check_availability(server);
            problems.check_persistence(server, config);
            let uncounted = server.replication.uncounted_bytes();
            let tiers = &server.persistence.tiers;
            problems.check_disk_tier(tiers);
            // With a disk tier, memory is meant to be nearly full.
            if tiers.disk.get().is_none() || !tiers.can_demote(server.observatory.cores().len() - 1)
            {
                problems.check_maxmemory(memory.used.saturating_sub(uncounted), config);
            }
            problems.check_fragmentation(memory.allocator.allocated, memory.allocator.active);
        }
    }
    problems.check_maxclients(clients, u64::from(config.maxclients));
    problems.0.cold_sort_by_key(|problem| problem.severity);
    let named = |text: &str| match &shown.cluster {
        Some(view) => incident::name_nodes(text, view, shows_addresses),
        None => text.to_owned(),
    };
    problems.0.iter().map(|it| it.json(&named)).collect()
}

impl Problem {
    fn json(&self, named: &dyn Fn(&str) -> String) -> Json {
        let severity = match self.severity {
            Critical => "critical",
            Warning => "warning",
            Notice => "notice",
        };
        let mut json =
            json!({ "severity": severity, "summary": named(&self.summary), "remedy": self.remedy });
        if let Some(consequences) = &self.consequences {
            json["consequences"] = consequences.iter().map(|text| named(text)).collect();
        }
        json
    }
}

impl Problems {
    fn add(&mut self, severity: Severity, summary: impl Into<String>, remedy: &'static str) {
        self.0.push(Problem {
            severity,
            summary: summary.into(),
            remedy,
            is_symptom: false,
            consequences: None,
        });
    }

    /// Adds a problem that an unhealthy cluster node or group member can cause.
    fn symptom(&mut self, severity: Severity, summary: impl Into<String>, remedy: &'static str) {
        self.add(severity, summary, remedy);
        self.0.last_mut().expect("just added").is_symptom = true;
    }

    /// Replaces all symptoms by one problem. If requests fail, its remedy is the one that ends the outage.
    fn merge_symptoms(&mut self, incident: Incident) {
        let mut symptoms: Vec<_> = self.0.extract_if(.., |it| it.is_symptom).collect();
        symptoms.cold_sort_by_key(|it| it.severity);
        let own = if incident.has_missing_nodes {
            Warning
        } else {
            Notice
        };
        let outage = symptoms.first().filter(|it| it.severity == Critical);
        let problem = Problem {
            severity: symptoms.first().map_or(own, |it| it.severity.min(own)),
            summary: incident.summary,
            remedy: outage.map_or(incident.remedy, |it| it.remedy),
            is_symptom: false,
            consequences: Some(symptoms.into_iter().map(|it| it.summary).collect()),
        };
        self.0.insert(0, problem);
    }

    /// `info` is the text of CLUSTER INFO.
    fn check_cluster(&mut self, info: &str) {
        let field = |name: &str| {
            let mut lines = info.lines();
            lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
        };
        let count = |name| field(name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let is_down = field("cluster_state") == Some("fail");
        let failed: u64 = count("cluster_slots_fail");
        let unassigned = SLOTS.saturating_sub(count("cluster_slots_assigned"));
        let (cause, remedy) = if failed > 0 {
            (
                format!("{failed} slots belong to a failed primary"),
                "Restart that primary, or run CLUSTER FAILOVER FORCE on its replica with the best copy.",
            )
        } else if is_down && count("cluster_slots_pfail") > 0 {
            (
                "this node cannot reach a majority of the primaries".to_owned(),
                "Check the other nodes and the network, including the cluster bus port. If the majority is stopped and lost \
                 for good, run CLUSTER FAILOVER TAKEOVER on the replicas of the lost primaries: it can lose writes.",
            )
        } else if unassigned > 0 {
            (
                format!("{unassigned} of {SLOTS} slots are not assigned"),
                "Assign them with redis-cli --cluster create for a new cluster, or redis-cli --cluster fix for an existing one.",
            )
        } else if is_down && field("cluster_lossless_reason").is_none() {
            (
                "this node is waiting to hear from the other nodes".to_owned(),
                "This takes a few seconds after a restart or a network partition. If it lasts, check CLUSTER NODES and the log.",
            )
        } else {
            return;
        };
        match is_down {
            true => self.symptom(Critical, format!("The cluster is down: {cause}."), remedy),
            false => self.symptom(
                Warning,
                format!("The cluster serves only some keys: {cause}."),
                remedy,
            ),
        }
    }

    fn check_standalone_group(&mut self, view: &GroupView, info: &LosslessInfo<'_>) {
        let outage = group::outage(view).unwrap_or_default();
        match GroupState::of(view) {
            GroupState::Forming if view.source.is_some() => self.add(
                Warning,
                outage,
                "This member still replicates a server outside the group. To finish the move, wait until all members have its data, \
                 and stop that server and its Sentinels. Only then send REPLICAOF NO ONE to one member.",
            ),
            GroupState::Forming => self.add(
                Critical,
                outage,
                "All members must run, with the same group-name, group-members and password, and reach each other's client and \
                 bus ports. At most one may have data.",
            ),
            GroupState::Down => {
                self.symptom(
                    Critical,
                    outage,
                    "Start the missing members and check the network, including the bus port. Only if they are stopped and lost for \
                     good, send SENTINEL FAILOVER <name> TAKEOVER to the Sentinel port of the member with the best copy: it can lose \
                     writes.",
                );
                if let Some(address) = &view.best_copy {
                    self.symptom(
                        Warning,
                        format!("The best reachable copy of the data is on {address}."),
                        "Start all members before you use TAKEOVER.",
                    );
                }
            }
            GroupState::Ok => {
                let copies = view.members.iter().filter(|it| it.is_up && it.is_in_sync);
                if copies.count() < 2 {
                    self.symptom(
                        Warning,
                        "Only the primary has all the data, so the group cannot fail over.",
                        "Start the other members.",
                    );
                }
                self.check_failure_domains(info, true);
            }
        }
        self.check_health(info, "member");
        self.check_differences(view);
    }

    fn check_differences(&mut self, view: &GroupView) {
        for difference in &view.differences {
            let values: Vec<String> = (difference.values.iter())
                .map(|(address, value)| format!("{address} has {value}"))
                .collect();
            let remedy = match difference.setting {
                USERS => {
                    "A failover would change who can log in. Compare ACL LIST and ACL ROLES on the members, and their ACL files and \
                     passwords."
                }
                _ => {
                    "A failover would change how the group keeps its data. Give all members the same value, with CONFIG SET and in \
                     their configuration files."
                }
            };
            let setting = difference.setting;
            let values = values.join(", ");
            self.add(
                Warning,
                format!("The members differ in {setting}: {values}."),
                remedy,
            );
        }
    }

    fn check_failure_domains(&mut self, info: &LosslessInfo<'_>, is_group: bool) {
        let (what, remedy) = match is_group {
            true => ("the group", "Spread the members over three or more."),
            false => (
                "some slots",
                "Spread the nodes over three or more, and keep each replica apart from its primary.",
            ),
        };
        for domain in ["host", "zone"] {
            if info.count(&format!("survives_{domain}_loss")) == Some(0) {
                self.symptom(
                    Notice,
                    format!("The loss of one {domain} would stop {what}."),
                    remedy,
                );
            }
        }
    }

    /// Until such a primary is marked as failed, CLUSTER INFO reports the cluster as up.
    fn check_silent_primaries(&mut self, view: &ClusterView) {
        let nodes = view.nodes.iter();
        let silent = nodes.filter(|it| matches!(it.health, Health::Silent | Health::Unreachable));
        let ranges = silent.flat_map(|node| &node.slots);
        let slots: u64 = ranges
            .map(|(first, last)| u64::from(last - first) + 1)
            .sum();
        if slots > 0 {
            self.symptom(
                Warning,
                format!(
                    "Requests for {slots} slots may fail. After cluster-node-timeout, a replica takes over if there is one."
                ),
                "Check the primaries of these slots.",
            );
        }
    }

    fn name_best_copies(&mut self, view: &ClusterView) {
        for node in &view.nodes {
            if let Some(best) = node.best_copy {
                self.symptom(
                    Warning,
                    format!("The best reachable copy of the data of {} is on {best}.", node.id),
                    "Start all nodes of the group. If its slots stay down and a replica is named, run CLUSTER FAILOVER FORCE there.",
                );
            }
        }
    }

    /// A cluster without any replica is taken to be intended.
    fn check_groups(&mut self, view: &ClusterView) {
        let alone = view.nodes.iter().filter(|node| node.lacks_replica);
        let ids: Vec<String> = alone.map(|node| node.id.to_string()).collect();
        let (count, names) = (ids.len(), incident::list(&ids));
        if count > 0 && view.count(|node| node.is_replica) > 0 {
            let all = view.count(|node| !node.slots.is_empty());
            self.symptom(
                Warning,
                format!("Primaries without a healthy replica: {count} of {all} ({names}). They cannot fail over."),
                "Start or add a replica for each, so that it can fail over.",
            );
        }
    }

    fn check_open_slots(&mut self, view: &ClusterView) {
        let slots = match &view.open_slots[..] {
            [] => return,
            [only] => format!("Slot {} is", only.slot),
            [first, rest @ ..] => format!("Slot {} and {} more are", first.slot, rest.len()),
        };
        self.add(
            Warning,
            format!("{slots} open for key-by-key migration."),
            "This is normal during redis-cli --cluster reshard. If that was interrupted, run redis-cli --cluster fix.",
        );
    }

    fn check_rebalancer(&mut self, status: &RebalanceStatus) {
        if status.state == State::Blocked {
            self.symptom(
                Notice,
                format!("The rebalancer is blocked. {}", status.reason),
                "It resumes automatically when the cause is gone.",
            );
        }
        for (slot, what) in [
            (status.hot_slot, "too hot for any core"),
            (status.large_slot, "larger than any node's share"),
        ] {
            if let Some(slot) = slot {
                self.add(
                    Notice,
                    format!("Slot {slot} is {what}."),
                    "The rebalancer cannot split a slot. Use more keys or hash tags.",
                );
            }
        }
    }

    fn check_replicas(&mut self, report: &Report, lost: &LostReplicas) {
        if let Some(replica) = report
            .replicas
            .iter()
            .find(|it| it.lag_s > REPLICA_SILENCE_MAX_S)
        {
            let (ip, port) = (&replica.ip, replica.port);
            self.symptom(
                Warning,
                format!("The replica {ip}:{port} has stopped acknowledging writes."),
                "Check its load and its network. It is disconnected after repl-timeout.",
            );
        }
        for address in report.throttling_replicas() {
            self.add(
                Warning,
                format!("Writes are slowed down, because the replica {address} cannot keep up."),
                "Check its CPU, disk and network. Writes return to full speed when it has caught up.",
            );
        }
        let summary = match lost.latest() {
            None => return,
            Some((1, address)) => format!("The replica {address} has disconnected."),
            Some((count, address)) => {
                format!("{count} replicas have disconnected, most recently {address}.")
            }
        };
        self.add(
            Warning,
            summary,
            "Restart or replace it, unless it was removed on purpose. This warning ends after an hour.",
        );
    }

    fn check_lossless(&mut self, info: &LosslessInfo<'_>) {
        let reason = info.text("reason").map(|text| text.trim_end_matches('.'));
        match (info.state(), reason) {
            ("starting", Some(reason)) => self.add(
                Critical,
                format!("Lossless mode is not on yet: {reason}."),
                "Every node must be reachable and have cluster-lossless yes. All slots must be assigned, and none migrating.",
            ),
            (_, Some(reason)) => self.symptom(
                Critical,
                format!("This node cannot serve its slots: {reason}."),
                "Start the missing nodes and check the network. Use CLUSTER FAILOVER TAKEOVER only if they are stopped and lost for \
                 good: it can lose writes.",
            ),
            _ if info.count("in_sync") == Some(0) => self.symptom(
                Warning,
                "This node is not in sync, so it cannot take over.",
                "It rejoins the in-sync set when it has caught up. If this lasts, check INFO replication and the log.",
            ),
            _ => {}
        }
        if let Some(node) = info.text("best_copy").filter(|_| reason.is_some()) {
            self.symptom(
                Critical,
                format!("The best reachable copy of this group's data is on {node}."),
                "Start all nodes of the group. If its slots stay down, and the missing nodes are stopped and lost for good, run \
                 CLUSTER FAILOVER TAKEOVER on the node that is named then: it can lose writes.",
            );
        }
        self.check_health(info, "node");
        let count = |name| info.count(name).unwrap_or(0);
        let (keepers, reachable) = (count("keepers"), count("keepers_reachable"));
        if reachable < keepers {
            let (severity, consequence) = match reachable > keepers / 2 {
                true => (Warning, "Failovers need a majority of them."),
                false => (Critical, "Failovers and slot changes are impossible."),
            };
            self.symptom(
                severity,
                format!("Reachable keepers: {reachable} of {keepers}. {consequence}"),
                "Start the missing nodes and check the network, including the cluster bus port.",
            );
        }
        let (single, groups) = (count("single_copy_groups"), count("groups"));
        if single > 0 {
            let alone = info.groups().into_iter().filter(|group| group.copies < 2);
            let names = incident::list(
                &alone
                    .map(|group| group.primary.to_owned())
                    .collect::<Vec<_>>(),
            );
            self.symptom(
                Warning,
                format!("Groups with a single copy of their data: {single} of {groups} (on {names}). They cannot fail over."),
                "Start or add a replica for each. The table of in-sync sets lists them first.",
            );
        }
    }

    /// `noun` is what this server is called.
    fn check_health(&mut self, info: &LosslessInfo<'_>, noun: &str) {
        if let Some(health @ ("disk-error" | "disk-stalled")) = info.text("health") {
            self.symptom(
                Critical,
                format!("This {noun}'s disk is failing ({health})."),
                "Free space or repair the disk. The log has the error.",
            );
        }
        if info.text("health") == Some("commits-stalled") {
            self.symptom(
                Critical,
                format!("This {noun}'s commits are stalled."),
                "It hands over to an in-sync replica. Restart it if it does not recover.",
            );
        }
    }

    fn check_replication(&mut self, report: &Report, config: &Config) {
        let Some(link) = &report.link else {
            let needed = config.min_replicas_to_write;
            if let Some(good) = report.good_replicas.filter(|good| *good < needed) {
                self.symptom(
                    Critical,
                    format!(
                        "Writes are refused: {good} of the {needed} required replicas are in sync."
                    ),
                    "Check the replicas and their links, or lower min-replicas-to-write.",
                );
            }
            return;
        };
        let primary = format!("{}:{}", link.host, link.port);
        match link.state {
            LinkState::Connected => {}
            LinkState::Sync => self.symptom(
                Warning,
                format!("A full sync from the primary {primary} is in progress."),
                "Wait for it to finish. If it keeps restarting, check the logs of both servers.",
            ),
            _ => self.symptom(
                Critical,
                format!("The link to the primary {primary} is down."),
                "Check that the primary is running and reachable, and that masterauth is correct. The log has the last error.",
            ),
        }
        if report.diverged {
            self.add(
                Critical,
                "This replica has diverged: it failed to apply a write from its primary.",
                "Find the command in the log (== CRITICAL ==) and remove the cause. Then run CLIENT KILL TYPE master here to \
                 start a full sync.",
            );
        }
    }

    fn check_safety_copy(&mut self, report: &Report) {
        if report.safety_copy.copy.is_some() {
            self.add(
                Critical,
                "A primary returned with less data. This server has kept the earlier data in a safety copy.",
                "INFO replication names the file. Restore it as the runbook describes, or delete it to end this warning.",
            );
        }
        if report.safety_copy.has_failed {
            self.add(
                Critical,
                "A primary returned with less data, and this server wrote no safety copy before the last full sync.",
                "The log has the reason. Look for a copy on the other replicas. CONFIG RESETSTAT clears this message.",
            );
        }
    }

    fn check_availability(&mut self, server: &ServerState) {
        if server.persistence.loading.blocks_data() {
            self.add(
                Warning,
                "The data set is loading.",
                "Wait for it to finish. Until then, commands fail with LOADING.",
            );
        }
        if server.scripts.is_busy() {
            self.add(
                Critical,
                "A script is running past busy-reply-threshold. Commands fail with BUSY.",
                "Run SCRIPT KILL or FUNCTION KILL. If the script has written, only SHUTDOWN NOSAVE stops it.",
            );
        }
    }

    fn check_persistence(&mut self, server: &ServerState, config: &Config) {
        let (saves, log) = (&server.persistence.saves, &server.persistence.log);
        if saves.has_failed() {
            let summary = match config.stop_writes_on_bgsave_error && !config.save.is_empty() {
                true => "The last snapshot failed. Writes are refused.",
                false => "The last snapshot failed.",
            };
            self.add(
                Critical,
                summary,
                "Check the free space and permissions of the data directory, then run BGSAVE. The log has the error.",
            );
        }
        if let Some(errno) = log.trouble() {
            let error = sys::error_text(errno);
            self.add(
                Critical,
                format!("The AOF cannot be written: {error}. Writes are refused."),
                "Free space or repair the disk. Writes resume automatically.",
            );
        } else if log.behind.load(Relaxed) > 0 {
            self.add(
                Critical,
                "The disk is too slow for the AOF. Writes are refused.",
                "Check the disk and LATENCY HISTORY aof-write, or raise aof-buffer-limit. Writes resume automatically.",
            );
        }
        if config.appendonly && log.health.has_last_rewrite_failed() {
            self.add(
                Warning,
                "The last AOF rewrite failed.",
                "Check the free space and permissions of the data directory, then run BGREWRITEAOF. The log has the error.",
            );
        }
    }

    fn check_disk_tier(&mut self, tiers: &Tiers) {
        let Some(disk) = tiers.disk.get() else {
            return;
        };
        if let errors @ 1.. = tiers.stats.sum(Tier::Disk, Stat::ReadErrors) {
            let summary = format!(
                "{errors} reads from the disk tier have failed. Commands and snapshots that need those values fail."
            );
            self.add(
                Critical,
                summary,
                "Fail over to a replica, and check the disk. CONFIG RESETSTAT clears this message.",
            );
        }
        if disk.is_failing() {
            self.add(
                Critical,
                "Writes to the disk tier fail, so values stay in memory.".to_owned(),
                "Check the disk of tier-dir. The log has the error.",
            );
        } else if let Some(percent) = percent_if_near(
            tiers.stats.sum(Tier::Disk, Stat::StoredBytes),
            disk.usable_bytes(),
        ) {
            let summary = format!(
                "Values take {percent} % of the disk tier's usable size. When it is full, maxmemory-policy applies."
            );
            self.add(
                Warning,
                summary,
                "Delete keys, or restart with a larger tier-max-size.",
            );
        }
    }

    fn check_maxmemory(&mut self, used: u64, config: &Config) {
        let limit = config.maxmemory;
        let Some(percent) = percent_if_near(used, limit) else {
            return;
        };
        let policy = config.maxmemory_policy.name();
        let (severity, consequence, remedy) = if policy.starts_with("allkeys") {
            (
                Notice,
                "Keys are evicted at the limit.",
                "This is normal for a cache. Raise maxmemory if the hit rate is too low.",
            )
        } else if policy.starts_with("volatile") {
            (
                Warning,
                "At the limit, keys with a TTL are evicted. When none are left, writes fail with OOM.",
                "Raise maxmemory, delete keys, or give more keys a TTL.",
            )
        } else {
            (
                if used >= limit { Critical } else { Warning },
                "At the limit, writes fail with OOM.",
                "Raise maxmemory, delete keys, or set a maxmemory-policy that evicts.",
            )
        };
        let limit = human(limit);
        let summary = format!("Memory use is {percent} % of maxmemory ({limit}). {consequence}");
        self.add(severity, summary, remedy);
    }

    fn check_fragmentation(&mut self, allocated: u64, active: u64) {
        let unused = active.saturating_sub(allocated);
        if unused >= FRAGMENTED_BYTES_MIN && unused > allocated / 2 {
            let (unused, active) = (human(unused), human(active));
            self.add(
                Warning,
                format!("Memory fragmentation is high: {unused} of the {active} in the allocator's pages is unused."),
                "New values of similar sizes will reuse the space. Active defragmentation returns it to the system if \
                 activedefrag is yes and it exceeds active-defrag-ignore-bytes.",
            );
        }
    }

    fn check_maxclients(&mut self, clients: u64, limit: u64) {
        if percent_if_near(clients, limit).is_none() {
            return;
        }
        let (severity, consequence) = match clients >= limit {
            true => (Critical, "New connections are refused."),
            false => (Warning, "At the limit, new connections are refused."),
        };
        self.add(
            severity,
            format!("Connections: {clients}, with maxclients {limit}. {consequence}"),
            "Look for a connection leak with CLIENT LIST, set timeout to close idle clients, or raise maxclients.",
        );
    }

    fn check_sentinel(&mut self, status: &Status) {
        if status.is_unsaved {
            self.add(
                Critical,
                "The configuration file cannot be saved. This Sentinel takes no part in elections.",
                "Check the free space and permissions of the file and its directory.",
            );
        }
        if status.is_tilted {
            self.add(
                Warning,
                "This Sentinel is in TILT mode: it monitors but does not act.",
                "The clock jumped or the process stalled. TILT ends after 30 seconds; if it recurs, check the machine's load.",
            );
        }
        for primary in &status.primaries {
            let (name, address) = (&primary.name, &primary.address);
            if primary.state != "ok" {
                self.add(
                    Critical,
                    format!("The primary {name} ({address}) is down."),
                    "If no failover follows, look for -failover-abort in the logs of the Sentinels, or restart the primary.",
                );
            }
            if !primary.has_quorum {
                let up = primary.sentinels_up;
                let needed = (primary.sentinels / 2 + 1).max(primary.quorum as usize);
                self.add(
                    Critical,
                    format!("{name} cannot fail over: {up} of the {needed} required Sentinels are reachable."),
                    "Start the missing Sentinels and check the network between them. SENTINEL RESET forgets removed ones.",
                );
            }
            if primary.replicas_up == 0 {
                self.add(
                    Warning,
                    format!("{name} has no reachable replica to promote."),
                    "Start a replica of this primary. Sentinel discovers it within ten seconds.",
                );
            }
        }
    }
}

/// `used` as a percentage of `limit`, if that is near. A limit of zero means none.
fn percent_if_near(used: u64, limit: u64) -> Option<u64> {
    let percent = used.saturating_mul(100).checked_div(limit)?;
    (percent >= NEAR_PERCENT).then_some(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(check: impl FnOnce(&mut Problems)) -> Option<(Severity, String)> {
        let mut problems = Problems::default();
        check(&mut problems);
        let problem = problems.0.pop()?;
        Some((problem.severity, problem.summary))
    }

    #[test]
    fn a_cluster_problem_names_its_cause() {
        let of = |state, assigned, pfail, fail| {
            let info = format!(
                "cluster_state:{state}\r\ncluster_slots_assigned:{assigned}\r\ncluster_slots_pfail:{pfail}\r\n\
                 cluster_slots_fail:{fail}\r\n"
            );
            found(|problems| problems.check_cluster(&info))
        };
        assert_eq!(of("ok", SLOTS, 0, 0), None);
        assert_eq!(of("ok", SLOTS, 5461, 0), None, "a suspicion is no failure");
        for (problem, severity, cause) in [
            (of("fail", 16000, 0, 0), Critical, "384 of 16384 slots"),
            (of("fail", SLOTS, 0, 5461), Critical, "5461 slots belong"),
            (of("fail", SLOTS, 10922, 0), Critical, "a majority"),
            (of("fail", SLOTS, 0, 0), Critical, "is waiting"),
            (of("ok", SLOTS, 0, 5461), Warning, "only some keys"),
        ] {
            let problem = problem.expect(cause);
            assert!(
                problem.0 == severity && problem.1.contains(cause),
                "{problem:?}"
            );
        }
    }

    #[test]
    fn a_lossless_problem_names_its_cause() {
        let of = |fields: &str| {
            let info = format!(" {fields}").replace(' ', "\r\ncluster_lossless_");
            found(|problems| problems.check_lossless(&LosslessInfo::parse(&info)))
        };
        assert_eq!(of(""), None);
        assert_eq!(of("state:on in_sync:1 keepers:3 keepers_reachable:3"), None);
        for (fields, severity, cause) in [
            ("state:starting reason:why", Critical, "not on yet: why"),
            ("state:on reason:why", Critical, "its slots: why"),
            ("state:on in_sync:0", Warning, "not in sync"),
            ("state:on health:disk-stalled", Critical, "disk is failing"),
            ("keepers:3 keepers_reachable:2", Warning, "2 of 3"),
            ("keepers:3 keepers_reachable:1", Critical, "1 of 3"),
            ("groups:4 single_copy_groups:1", Warning, "1 of 4"),
        ] {
            let (level, summary) = of(fields).expect(cause);
            assert!(level == severity && summary.contains(cause), "{summary}");
        }
    }

    #[test]
    fn fragmentation_must_be_high_both_in_bytes_and_as_a_ratio() {
        let is_high = |allocated_mb: u64, active_mb: u64| {
            found(|problems| problems.check_fragmentation(allocated_mb << 20, active_mb << 20))
                .is_some()
        };
        assert!(is_high(100, 200));
        assert!(!is_high(5, 50) && !is_high(10_000, 11_000) && !is_high(0, 0));
    }
}
