//! A copy of what a Sentinel knows, for the metrics and the dashboard, which are served by another thread.

use super::own::Own;
use super::primary::Primary;
use super::state::Sentinel;

/// The state of a Sentinel at one moment.
#[derive(Clone, Debug, Default)]
pub struct Status {
    /// It is in TILT mode: it monitors but does not act.
    pub is_tilted: bool,
    /// The last attempt to save its configuration file failed, so it takes no part in elections.
    pub is_unsaved: bool,
    /// Notification and reconfiguration scripts that are running.
    pub running_scripts: usize,
    /// Such scripts in the queue, including the running ones.
    pub queued_scripts: usize,
    /// The monitored primaries, ordered by name.
    pub primaries: Vec<PrimaryStatus>,
}

/// The state of one monitored primary.
#[derive(Clone, Debug, Default)]
pub struct PrimaryStatus {
    /// Its name in `sentinel monitor`.
    pub name: String,
    /// `host:port`.
    pub address: String,
    /// `ok`, `sdown` or `odown`, as in INFO.
    pub state: &'static str,
    /// This Sentinel is running a failover for it.
    pub is_failing_over: bool,
    /// Known replicas.
    pub replicas: usize,
    /// Those of them that are not down.
    pub replicas_up: usize,
    /// Known Sentinels, including this one.
    pub sentinels: usize,
    /// Those of them that are not down.
    pub sentinels_up: usize,
    /// SENTINEL CKQUORUM would succeed.
    pub has_quorum: bool,
    /// The text of the reply to SENTINEL CKQUORUM.
    pub quorum_message: String,
    /// The configured quorum.
    pub quorum: u32,
    /// `down-after-milliseconds`.
    pub down_after_ms: i64,
    /// `failover-timeout`.
    pub failover_timeout_ms: i64,
    /// `parallel-syncs`.
    pub parallel_syncs: i64,
    /// The epoch of the failover that made it the primary.
    pub config_epoch: u64,
}

impl Sentinel {
    /// Its present state. Only the caller, who writes the configuration file, knows `is_unsaved`.
    pub fn status(&self, is_unsaved: bool) -> Status {
        let own = &self.own;
        let primaries = self.primaries.values();
        Status {
            is_tilted: own.tilt_since.is_some(),
            is_unsaved,
            running_scripts: own.scripts.running(),
            queued_scripts: own.scripts.all().len(),
            primaries: primaries.map(|primary| status_of(own, primary)).collect(),
        }
    }
}

fn status_of(own: &Own, primary: &Primary) -> PrimaryStatus {
    let address = &primary.it.address;
    let replicas = primary.replicas.values();
    let quorum = primary.check_quorum();
    PrimaryStatus {
        name: primary.name.clone(),
        address: format!("{}:{}", address.shown(own.announce_hostnames), address.port),
        state: primary.state(),
        is_failing_over: primary.fails_over(),
        replicas: replicas.len(),
        replicas_up: replicas.filter(|replica| !replica.it.is_down).count(),
        sentinels: primary.peers.len() + 1,
        sentinels_up: primary.usable_sentinels(),
        has_quorum: quorum.is_ok(),
        quorum_message: quorum
            .unwrap_or_else(|error| String::from_utf8_lossy(error.as_bytes()).into_owned()),
        quorum: primary.quorum,
        down_after_ms: primary.down_after_ms,
        failover_timeout_ms: primary.failover_timeout_ms,
        parallel_syncs: primary.parallel_syncs,
        config_epoch: primary.config_epoch,
    }
}
