//! A watched primary with its replicas and the other Sentinels that watch it.

use std::collections::BTreeMap;

use slotwise_foundation::resp::ErrorReply;

use super::address::Address;
use super::handover::Handover;
use super::instance::{Instance, Peer, Replica};

/// `down-after-milliseconds` if the file does not set it.
pub(super) const DOWN_AFTER_MS: i64 = 30_000;
/// `failover-timeout` if the file does not set it.
pub(super) const FAILOVER_TIMEOUT_MS: i64 = 180_000;

/// The steps of a failover, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// No failover is under way.
    None,
    /// This Sentinel wants to be elected.
    WaitStart,
    /// This Sentinel has been elected and looks for a replica.
    SelectReplica,
    /// The replica has to be told to become a primary.
    SendPromotion,
    /// The replica has been told and has not reported that it is a primary.
    WaitPromotion,
    /// The replica is a primary; the others are told to follow it.
    Reconfigure,
    /// Only this Sentinel's own view has yet to change.
    UpdateConfig,
}

impl Step {
    /// The word of SENTINEL MASTER.
    pub fn word(self) -> &'static str {
        match self {
            Step::None => "none",
            Step::WaitStart => "wait_start",
            Step::SelectReplica => "select_slave",
            Step::SendPromotion => "send_slaveof_noone",
            Step::WaitPromotion => "wait_promotion",
            Step::Reconfigure => "reconf_slaves",
            Step::UpdateConfig => "update_config",
        }
    }
}

/// A failover, or what the last one has left.
#[derive(Debug)]
pub(super) struct Failover {
    pub step: Step,
    /// When the step began.
    pub step_since: i64,
    /// The epoch in which this Sentinel wants to lead it.
    pub epoch: u64,
    /// When the last attempt began, of this Sentinel or of the one that it voted for.
    pub tried_at: i64,
    /// Since when this Sentinel has been waiting for those that may begin first.
    pub turn_since: i64,
    /// The attempt for which the log has said when the next one may begin.
    pub delay_logged: i64,
    /// The replica that takes over.
    pub promoted: Option<String>,
    /// An operator has asked for the failover, so no election is needed.
    pub is_forced: bool,
    pub handover: Option<Handover>,
    /// The old primary has answered the transaction that makes it a replica.
    pub is_demoted: bool,
}

/// A watched primary.
#[derive(Debug)]
pub(super) struct Primary {
    pub name: String,
    pub it: Instance,
    /// Enough Sentinels say that it is down.
    pub is_agreed_down: bool,
    pub agreed_since: i64,
    /// Since when it is known to have been restarted. It does not count as working before it answers.
    pub rebooted_at: Option<i64>,
    pub quorum: u32,
    pub parallel_syncs: i64,
    pub down_after_ms: i64,
    pub failover_timeout_ms: i64,
    pub reboot_down_after_ms: i64,
    pub auth_user: Option<String>,
    pub auth_pass: Option<String>,
    pub notification_script: Option<String>,
    pub client_reconfig_script: Option<String>,
    /// Commands that have other names on its servers, by their names in lower case.
    pub renamed: BTreeMap<String, String>,
    /// The epoch of the failover that made it the primary.
    pub config_epoch: u64,
    /// This Sentinel's own vote, and its epoch.
    pub vote: Option<String>,
    pub vote_epoch: u64,
    pub failover: Failover,
    /// By `host:port`.
    pub replicas: BTreeMap<String, Replica>,
    /// By id.
    pub peers: BTreeMap<String, Peer>,
}

impl Primary {
    pub fn new(name: &str, it: Instance, quorum: u32, down_after_ms: i64, timeout_ms: i64) -> Self {
        Primary {
            name: name.to_owned(),
            it,
            is_agreed_down: false,
            agreed_since: 0,
            rebooted_at: None,
            quorum,
            parallel_syncs: 1,
            down_after_ms,
            failover_timeout_ms: timeout_ms,
            reboot_down_after_ms: 0,
            auth_user: None,
            auth_pass: None,
            notification_script: None,
            client_reconfig_script: None,
            renamed: BTreeMap::new(),
            config_epoch: 0,
            vote: None,
            vote_epoch: 0,
            failover: Failover {
                step: Step::None,
                step_since: 0,
                epoch: 0,
                tried_at: 0,
                turn_since: 0,
                delay_logged: 0,
                promoted: None,
                is_forced: false,
                handover: None,
                is_demoted: false,
            },
            replicas: BTreeMap::new(),
            peers: BTreeMap::new(),
        }
    }

    /// Whether a failover is under way.
    pub fn fails_over(&self) -> bool {
        self.failover.step != Step::None
    }

    /// `ok`, `sdown` or `odown`, as INFO reports it.
    pub fn state(&self) -> &'static str {
        match (self.is_agreed_down, self.it.is_down) {
            (true, _) => "odown",
            (_, true) => "sdown",
            _ => "ok",
        }
    }

    /// Sentinels that are not down, including this one.
    pub fn usable_sentinels(&self) -> usize {
        self.peers.values().filter(|peer| !peer.it.is_down).count() + 1
    }

    /// The reply to SENTINEL CKQUORUM.
    pub fn check_quorum(&self) -> Result<String, ErrorReply> {
        let usable = self.usable_sentinels();
        let lacks_quorum = usable < self.quorum as usize;
        let lacks_majority = usable < self.peers.len().div_ceil(2) + 1;
        if lacks_quorum || lacks_majority {
            return Err(ErrorReply::no_quorum(usable, lacks_quorum, lacks_majority));
        }
        Ok(format!(
            "OK {usable} usable Sentinels. Quorum and failover authorization can be reached"
        ))
    }

    /// The replica that takes over, if it is still known.
    pub fn promoted(&self) -> Option<&Replica> {
        self.replicas.get(self.failover.promoted.as_ref()?)
    }

    /// The address for clients: that of the promoted replica as soon as it is a primary.
    pub fn current_address(&self) -> &Address {
        match self.promoted() {
            Some(replica) if self.failover.step >= Step::Reconfigure => &replica.it.address,
            _ => &self.it.address,
        }
    }

    /// The name of a command on its servers.
    pub fn command<'a>(&'a self, name: &'a str) -> &'a str {
        let renamed = self.renamed.get(&name.to_ascii_lowercase());
        renamed.map_or(name, String::as_str)
    }
}
