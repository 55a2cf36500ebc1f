//! A primary that restarts yields its slots to a replica that is provably newer.
//!
//! Until it has compared its data with its replicas', it serves neither clients nor replicas, since a full sync would
//! overwrite the better copy. To yield, it sends FAIL about itself and votes for the replica. Redis and Valkey accept that
//! packet from any known node, so an ordinary election follows, whatever the other nodes are.

use std::collections::BTreeMap;

use super::super::flags::NodeFlags;
use super::super::node_id::NodeId;
use super::super::packet::{self, Extension, Extensions, Header, Kind, MessageFlags};
use super::Cluster;
use super::health::WRITABLE_MS;
use super::table::NodeKey;
use slotwise_store::persistence::loading::StartupData;

/// The interval at which FAIL is repeated, because other nodes clear the flag of a node that answers.
const REPEAT_MS: i64 = 1000;
/// The least time that a replica gets to take over.
const YIELD_MS_MIN: i64 = 5000;

/// What a replica's last ping says about its data.
#[derive(Clone, Copy, Debug)]
struct Report {
    offset: u64,
    history_date: Option<u64>,
    flags: MessageFlags,
}

/// The state of a restarted primary that does not serve yet.
#[derive(Debug)]
pub(super) struct Restart {
    started_ms: i64,
    reports: BTreeMap<NodeId, Report>,
    /// When each node was first and last sent FAIL.
    told_ms: BTreeMap<NodeId, (i64, i64)>,
    is_yielding: bool,
    /// When it stops yielding. Set once a majority of the voters has confirmed the FAIL: it could not serve without one.
    deadline_ms: Option<i64>,
}

impl Restart {
    pub(super) fn new(now_ms: i64) -> Self {
        Restart {
            started_ms: now_ms,
            reports: BTreeMap::new(),
            told_ms: BTreeMap::new(),
            is_yielding: false,
            deadline_ms: None,
        }
    }
}

impl Cluster {
    /// Whether this node compares its data with its replicas' after a restart.
    fn checks_restart(&self) -> bool {
        self.me().is_voter() && !self.me().replicas.is_empty() && !self.is_lossless()
    }

    /// Whether this primary has restarted and a replica may have newer data. It must serve neither clients nor replicas.
    pub fn may_be_stale(&self) -> bool {
        self.restart.is_some() && self.checks_restart()
    }

    /// Whether this primary wants a replica to take over.
    pub(super) fn is_yielding(&self) -> bool {
        self.may_be_stale() && self.restart.as_ref().is_some_and(|it| it.is_yielding)
    }

    /// While this primary compares its data after a restart: the node with the best copy among those that have reported.
    pub fn best_copy_after_restart(&self) -> Option<NodeId> {
        let restart = self.restart.as_ref().filter(|_| self.checks_restart())?;
        let own = match self.env.observed.startup {
            StartupData::Loading | StartupData::Complete => return None,
            StartupData::Nothing => None,
            StartupData::Repaired | StartupData::UpTo(_) => Some(self.my_id()),
        };
        let replicas = self.me().replicas.iter();
        let newer = replicas.filter(|key| self.has_newer_data(restart, **key));
        let best = newer
            .map(|key| &self.members.nodes[*key])
            .max_by_key(|node| node.repl_offset);
        best.map(|node| node.id).or(own)
    }

    /// Records what a ping says about the data of a replica.
    pub(super) fn on_replica_report(
        &mut self,
        sender: NodeKey,
        header: &Header,
        extensions: Extensions<'_>,
    ) {
        let node = &self.members.nodes[sender];
        if let Some(restart) = &mut self.restart
            && node.primary == Some(self.members.myself)
        {
            let report = Report {
                offset: header.offset,
                history_date: extensions.iter().find_map(|it| match it {
                    Extension::HistoryDate(date) => Some(date),
                    _ => None,
                }),
                flags: header.message,
            };
            restart.reports.insert(node.id, report);
        }
    }

    /// Keeps the reports current. Called in every tick.
    pub(super) fn poll_replicas(&mut self) {
        if self.may_be_stale() {
            for key in self.me().replicas.clone() {
                self.exchange_state(key);
            }
        }
    }

    /// Decides whether to wait, yield or serve. Called in every turn.
    pub(super) fn restart_step(&mut self) {
        let Some(mut restart) = self.restart.take() else {
            return;
        };
        if self.checks_restart() && self.continue_restart(&mut restart) {
            self.restart = Some(restart);
            return;
        }
        self.env.check_health_soon();
        // A node clears FAIL only when its own ping is answered. Gossip can postpone that ping, but a new link cannot.
        for id in restart.told_ms.keys() {
            if let Some(link) = self
                .members
                .nodes
                .find(id)
                .and_then(|key| self.members.nodes[key].inbound)
            {
                self.members.close_link(&mut self.env, link);
            }
        }
    }

    /// Returns false when this node may serve its own data.
    fn continue_restart(&mut self, restart: &mut Restart) -> bool {
        match self.env.observed.startup {
            StartupData::Loading => return true,
            StartupData::Complete => return false,
            StartupData::Nothing | StartupData::Repaired | StartupData::UpTo(_) => {}
        }
        let replicas = || self.me().replicas.iter().copied();
        let (barred, successors): (Vec<_>, Vec<_>) = replicas()
            .filter(|key| self.has_newer_data(restart, *key))
            .partition(|key| self.members.nodes[*key].flags.has(NodeFlags::NO_FAILOVER));
        // Replicas that have restarted can differ by any amount, so the first to load its files must not win for that reason.
        let has_kept_running = |key: &NodeKey| {
            let report = restart.reports[&self.members.nodes[*key].id];
            !report.flags.has(MessageFlags::FROM_FILES)
        };
        let is_decided = restart.is_yielding && !successors.is_empty()
            || successors.iter().any(has_kept_running);
        if !is_decided && replicas().any(|key| self.awaits_report(restart, key)) {
            return true;
        }
        let reason = if !successors.is_empty() {
            if restart.deadline_ms.is_none_or(|end| self.env.now_ms < end) {
                self.yield_to(restart, &successors);
                return true;
            }
            "did not take over in time"
        } else if !barred.is_empty() {
            "has cluster-replica-no-failover set"
        } else {
            if self.env.observed.startup == StartupData::Repaired {
                let offset = self.env.observed.repl_offset;
                self.env.note(
                    log::Level::Warn,
                    format!("The repaired AOF, which ends at offset {offset}, is the best reachable copy. This node remains the primary."),
                );
            } else if let StartupData::UpTo(offset @ 1..) = self.env.observed.startup {
                self.env.note(
                    log::Level::Info,
                    format!("No replica that kept running has data beyond offset {offset}. This node remains the primary."),
                );
            }
            return false;
        };
        self.env.note(
            log::Level::Warn,
            format!("A replica has newer data, but {reason}. This node remains the primary, and a full sync will discard that data."),
        );
        false
    }

    /// Whether a replica is provably newer than this node's files.
    fn has_newer_data(&self, restart: &Restart, key: NodeKey) -> bool {
        let Some(report) = restart.reports.get(&self.members.nodes[key].id) else {
            return false;
        };
        let observed = &self.env.observed;
        let is_from_files = report.flags.has(MessageFlags::FROM_FILES);
        let offset = match observed.startup {
            // If both have started from files, the primary's may be a restored backup.
            StartupData::UpTo(_) if is_from_files => return false,
            StartupData::UpTo(offset) => offset,
            StartupData::Repaired => observed.repl_offset,
            _ => return report.offset > 0 || report.history_date.is_some() || is_from_files,
        };
        // A primary that has continued with less data has used some offsets twice, in different histories.
        match report.history_date.zip(observed.history_date) {
            Some((theirs, own)) if theirs != own => theirs > own && report.offset >= offset,
            _ => report.offset > offset,
        }
    }

    /// Whether a replica may still turn out to have newer data.
    fn awaits_report(&self, restart: &Restart, key: NodeKey) -> bool {
        let node = &self.members.nodes[key];
        let lacks_data = matches!(
            self.env.observed.startup,
            StartupData::Nothing | StartupData::Repaired
        );
        let is_reachable = !node.flags.has(NodeFlags::PFAIL | NodeFlags::FAIL);
        if let Some(report) = restart.reports.get(&node.id) {
            return lacks_data && is_reachable && report.flags.has(MessageFlags::LOADING);
        }
        // A replica that is not running does not delay a primary that has data.
        let is_running = (node.outbound).is_some_and(|link| self.members.links[&link].is_connected);
        let waited_ms = self.env.now_ms - restart.started_ms;
        waited_ms < WRITABLE_MS
            || is_reachable
                && (lacks_data || is_running)
                && waited_ms < self.env.settings.timeout_ms()
    }

    /// Sends FAIL to the voters, and to the successors once a majority has it, so that no vote request overtakes it.
    fn yield_to(&mut self, restart: &mut Restart, successors: &[NodeKey]) {
        if !std::mem::replace(&mut restart.is_yielding, true) {
            let nodes = successors.iter().map(|key| &self.members.nodes[*key]);
            let best = nodes.max_by_key(|node| node.repl_offset);
            let name = best.expect("there is a successor").name_for_log();
            self.env.note(
                log::Level::Warn,
                format!("This primary restarted with less data than its replica {name}. Requesting a failover."),
            );
        }
        let voters = self
            .members
            .nodes
            .iter()
            .filter(|(_, node)| node.is_voter());
        let voters: Vec<NodeKey> = voters.map(|(key, _)| key).collect();
        let mut confirmed = 0;
        for key in &voters {
            confirmed +=
                usize::from(*key == self.members.myself || self.send_own_failure(restart, *key));
        }
        if confirmed <= voters.len() / 2 {
            return;
        }
        // With everything at stake there is time for a second election, which Redis begins after two election timeouts.
        let elections = match self.env.observed.startup {
            StartupData::Nothing | StartupData::Repaired => 3,
            _ => 1,
        };
        let wait_ms = (elections * self.env.settings.election_ms()).max(YIELD_MS_MIN);
        restart.deadline_ms.get_or_insert(self.env.now_ms + wait_ms);
        for key in successors {
            self.send_own_failure(restart, *key);
        }
    }

    /// Sends FAIL about this node if that is due. Returns whether the receiver has answered a ping that followed one.
    fn send_own_failure(&mut self, restart: &mut Restart, key: NodeKey) -> bool {
        let (node, now_ms) = (&self.members.nodes[key], self.env.now_ms);
        let told = restart.told_ms.get(&node.id).copied();
        let is_due = told.is_none_or(|(_, last_ms)| now_ms - last_ms >= REPEAT_MS);
        let is_idle = node.ping_sent_ms == 0;
        let is_linked = self.members.has_answered(key);
        let is_confirmed =
            told.is_some_and(|(first_ms, _)| is_idle || node.answered_ping_ms > first_ms);
        if is_due && is_idle && is_linked {
            let first_ms = told.map_or(now_ms, |(first_ms, _)| first_ms);
            restart.told_ms.insert(node.id, (first_ms, now_ms));
            let packet = packet::fail(&self.header(), self.my_id());
            self.members.send_to(&mut self.env, key, Kind::Fail, packet);
            self.exchange_state(key);
        }
        is_confirmed
    }
}
